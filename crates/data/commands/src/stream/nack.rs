//! `XNACK`: releases pending entries back to their group.

use std::ops::Range;

use slotward_types::UnixMillis;

use super::no_such_key_or_group;
use crate::call::Call;
use crate::error::CmdError;

/// The effect on the delivery count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Decrement the count.
    Silent,
    /// Leave the count unchanged.
    Fail,
    /// Set the count to the maximum, to prevent retries.
    Fatal,
}

/// The largest delivery count that fits a reply, so that it reaches any retry limit.
const FATAL_DELIVERIES: u64 = i64::MAX as u64;

/// Parsed `SILENT|FAIL|FATAL IDS numids id… [RETRYCOUNT count] [FORCE]`.
struct Options {
    mode: Mode,
    ids: Range<usize>,
    deliveries: Option<u64>,
    force: bool,
}

impl Options {
    fn parse(call: &Call<'_>) -> Result<Options, CmdError> {
        let mode = [("SILENT", Mode::Silent), ("FAIL", Mode::Fail), ("FATAL", Mode::Fatal)]
            .into_iter()
            .find(|(word, _)| call.is_keyword(3, word));
        let (_, mode) = mode.ok_or(CmdError::text("ERR mode must be SILENT, FAIL, or FATAL"))?;
        let mut options = Options { mode, ids: 0..0, deliveries: None, force: false };
        let mut index = 4;
        while let Some(word) = call.argv.get(index) {
            let has_more = index + 1 < call.argv.len();
            if call.is_keyword(index, "FORCE") {
                options.force = true;
                index += 1;
            } else if has_more && call.is_keyword(index, "RETRYCOUNT") {
                let count = u64::try_from(call.int(index + 1)?).ok();
                options.deliveries = Some(
                    count.ok_or(CmdError::text("ERR Invalid RETRYCOUNT value, must be >= 0"))?,
                );
                index += 2;
            } else if has_more && call.is_keyword(index, "IDS") && options.ids.is_empty() {
                let count = call.int(index + 1).ok().filter(|count| *count > 0);
                let count = count.ok_or(CmdError::text("ERR numids must be a positive integer"))?;
                options.ids = index + 2..index + 2 + count as usize;
                index = options.ids.end;
                if index > call.argv.len() {
                    return Err(CmdError::text("ERR number of IDs doesn't match numids"));
                }
            } else {
                let word = String::from_utf8_lossy(word);
                return Err(CmdError::Other(
                    format!("ERR Unrecognized XNACK option '{word}'").into(),
                ));
            }
        }
        if options.ids.is_empty() {
            return Err(CmdError::text("ERR syntax error, expected IDS keyword"));
        }
        Ok(options)
    }

    /// Returns the new delivery count.
    fn deliveries(&self, old_count: u64) -> u64 {
        self.deliveries.unwrap_or(match self.mode {
            Mode::Silent => old_count.saturating_sub(1),
            Mode::Fail => old_count,
            Mode::Fatal => FATAL_DELIVERIES,
        })
    }
}

pub(super) fn xnack(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let name = call.arg(2);
    if call.db.stream(&key)?.is_none_or(|stream| stream.group(name).is_none()) {
        return Err(no_such_key_or_group(key.bytes, name, ""));
    }
    let options = Options::parse(call)?;
    let ids = call.stream_ids(options.ids.clone())?;
    let stream = call.db.stream_mut(&key)?.ok_or(CmdError::NoSuchKey)?;
    let released = stream.with_group(name, |log, group| {
        let mut released = 0;
        for id in ids {
            let old_count = match group.pending(id) {
                Some(pending) => pending.deliveries,
                None if options.force && log.contains(id) => 0,
                None => continue,
            };
            // A delivery time of 0 makes the entry claimable at any `min-idle-time`.
            group.release(id, UnixMillis(0), options.deliveries(old_count));
            released += 1;
        }
        released
    });
    let released = released.unwrap_or(0);
    if released == 0 {
        call.db.mark_unchanged();
    }
    call.effects.add_changes(released);
    call.reply.integer(released as i64);
    Ok(())
}
