//! Helpers shared by `HSCAN`, `SSCAN` and `ZSCAN`.

use crate::call::Call;
use crate::error::CmdError;
use slotward_types::glob_match;

/// The options of a scan of a collection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScanOptions<'a> {
    pattern: Option<&'a [u8]>,
    /// Approximate number of elements visited per call.
    count: usize,
    /// Omit the values or scores.
    pub(crate) no_values: bool,
}

/// The scanned type, which determines the valid options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScanKind {
    Hash,
    Set,
    ZSet,
}

const NOT_A_HASH: CmdError = CmdError::text("ERR NOVALUES option can only be used in HSCAN");

const FINGERPRINT_BITS: u32 = 16;
const RESTART_BITS: u32 = 2;
const RESTARTS_MAX: u64 = (1 << RESTART_BITS) - 1;

/// A cursor into a collection.
///
/// Each process orders its tables by its own hash seed, so a position means nothing after a
/// failover, a slot move or a restart. The cursor therefore names the seed, and any other process
/// starts again. That repeats members, which a scan may do, but omits none.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cursor {
    /// The next bucket, or 0 at the start and at the end.
    pub(crate) position: u64,
    /// How often the iteration has started again.
    restarts: u64,
    fingerprint: u16,
}

impl Cursor {
    /// Parses the cursor at argument 2.
    ///
    /// # Errors
    /// If it is not a number.
    pub(crate) fn parse(call: &Call<'_>) -> Result<Cursor, CmdError> {
        let text = std::str::from_utf8(call.arg(2)).ok();
        let number: u64 =
            text.and_then(|text| text.parse().ok()).ok_or(CmdError::text("ERR invalid cursor"))?;
        let fingerprint = call.db.key(b"cursor").hash as u16;
        let restarts = (number >> FINGERPRINT_BITS) & RESTARTS_MAX;
        if number != 0 && number as u16 != fingerprint {
            return Ok(Cursor { position: 0, restarts: restarts + 1, fingerprint });
        }
        Ok(Cursor { position: number >> (FINGERPRINT_BITS + RESTART_BITS), restarts, fingerprint })
    }

    /// Whether the page ends here, after `scanned` members.
    ///
    /// A client that sends each call to another replica would start again forever. It gets all
    /// members in one page instead.
    pub(crate) fn ends_page(self, scanned: usize, options: &ScanOptions<'_>) -> bool {
        self.position == 0 || (scanned >= options.count && self.restarts <= RESTARTS_MAX)
    }

    fn encode(self) -> u64 {
        if self.position == 0 {
            return 0;
        }
        let high = self.position << RESTART_BITS | self.restarts;
        high << FINGERPRINT_BITS | u64::from(self.fingerprint)
    }
}

impl<'a> ScanOptions<'a> {
    /// Parses the options, starting at argument 3.
    ///
    /// # Errors
    /// If an option is invalid.
    pub(crate) fn parse(call: &Call<'a>, kind: ScanKind) -> Result<Self, CmdError> {
        let mut options = ScanOptions { pattern: None, count: 10, no_values: false };
        let mut index = 3;
        while index < call.argv.len() {
            if call.is_keyword(index, "NOVALUES") {
                if kind != ScanKind::Hash {
                    return Err(NOT_A_HASH);
                }
                options.no_values = true;
                index += 1;
                continue;
            }
            if kind == ScanKind::ZSet && call.is_keyword(index, "NOSCORES") {
                options.no_values = true;
                index += 1;
                continue;
            }
            if index + 1 == call.argv.len() {
                return Err(CmdError::Syntax);
            }
            if call.is_keyword(index, "COUNT") {
                let count = call.int(index + 1)?;
                options.count =
                    usize::try_from(count).ok().filter(|n| *n > 0).ok_or(CmdError::Syntax)?;
            } else if call.is_keyword(index, "MATCH") {
                slotward_types::check_glob(call.arg(index + 1))?;
                options.pattern = Some(call.arg(index + 1)).filter(|pattern| *pattern != b"*");
            } else {
                return Err(CmdError::Syntax);
            }
            index += 2;
        }
        Ok(options)
    }

    /// Whether `name` passes the `MATCH` filter.
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob_match(pattern, name))
    }
}

/// Writes the scan reply for a missing key.
pub(crate) fn reply_empty_scan(call: &mut Call<'_>) {
    call.reply.array(2);
    call.reply.bulk(b"0");
    call.reply.array(0);
}

/// Replies with the next cursor and the elements.
pub(crate) fn reply_scan_page(call: &mut Call<'_>, cursor: Cursor, found: &[Vec<u8>]) {
    call.reply.array(2);
    call.reply.bulk(cursor.encode().to_string().as_bytes());
    call.reply.array(found.len());
    found.iter().for_each(|text| call.reply.bulk(text));
}
