//! Script source and its metadata: digest, shebang flags and key access.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use sha1::{Digest, Sha1};
use slotward_resp::{Args, CommandDecoder, Decoded, Limits};

use crate::keys::{self, KeyPositionsFn};

/// A SHA1 digest in lowercase hexadecimal, which identifies a script.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sha([u8; 40]);

impl Sha {
    /// Computes the digest of `text`.
    pub fn of(text: &[u8]) -> Sha {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut hex = [0; 40];
        for (pair, byte) in hex.as_chunks_mut::<2>().0.iter_mut().zip(Sha1::digest(text)) {
            pair[0] = DIGITS[usize::from(byte >> 4)];
            pair[1] = DIGITS[usize::from(byte & 15)];
        }
        Sha(hex)
    }

    /// Parses a client-supplied digest, ignoring case. `None` if the length is wrong.
    #[inline]
    pub fn parse(text: &[u8]) -> Option<Sha> {
        let mut hex: [u8; 40] = text.try_into().ok()?;
        hex.make_ascii_lowercase();
        Some(Sha(hex))
    }

    /// The hex digits.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The hex digits as a string; invalid UTF-8 from a client becomes replacement characters.
    pub fn to_text(&self) -> String {
        String::from_utf8_lossy(&self.0).into_owned()
    }
}

impl std::fmt::Debug for Sha {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.to_text())
    }
}

/// The flags declared by a script or function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScriptFlags(u8);

impl ScriptFlags {
    /// No flags.
    pub const NONE: ScriptFlags = ScriptFlags(0);
    /// Does not write.
    pub const NO_WRITES: ScriptFlags = ScriptFlags(1);
    /// May run when out of memory.
    pub const ALLOW_OOM: ScriptFlags = ScriptFlags(2);
    /// May run on a stale replica.
    pub const ALLOW_STALE: ScriptFlags = ScriptFlags(4);
    /// Must not run in cluster mode.
    pub const NO_CLUSTER: ScriptFlags = ScriptFlags(8);
    /// May access keys in multiple slots in cluster mode.
    pub const CROSS_SLOT: ScriptFlags = ScriptFlags(16);

    const NAMES: &'static [(ScriptFlags, &'static str)] = &[
        (ScriptFlags::NO_WRITES, "no-writes"),
        (ScriptFlags::ALLOW_OOM, "allow-oom"),
        (ScriptFlags::ALLOW_STALE, "allow-stale"),
        (ScriptFlags::NO_CLUSTER, "no-cluster"),
        (ScriptFlags::CROSS_SLOT, "allow-cross-slot-keys"),
    ];

    /// The flag of this name, if there is one.
    pub fn by_name(name: &[u8]) -> Option<ScriptFlags> {
        let named = ScriptFlags::NAMES.iter();
        named
            .clone()
            .find(|(_, known)| known.as_bytes().eq_ignore_ascii_case(name))
            .map(|(flag, _)| *flag)
    }

    /// The union of both sets.
    #[must_use]
    pub const fn union(self, other: ScriptFlags) -> ScriptFlags {
        ScriptFlags(self.0 | other.0)
    }

    /// Whether all of `other` are in the set.
    #[inline]
    pub const fn contains(self, other: ScriptFlags) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        ScriptFlags::NAMES
            .iter()
            .filter(move |(flag, _)| self.contains(*flag))
            .map(|(_, name)| *name)
    }
}

/// A script submitted by `EVAL` or `SCRIPT LOAD`.
#[derive(Debug)]
pub struct Script {
    sha: Sha,
    text: Box<[u8]>,
    flags: Option<ScriptFlags>,
    code_offset: usize,
    uses_only_declared_keys: bool,
    /// Removed from the script cache: interpreters that compiled it must no longer run it.
    removed: AtomicBool,
    /// Logical time of last use, for LRU eviction.
    last_used: AtomicU64,
}

impl Script {
    /// Creates a script. `keys_of` returns each command's key positions.
    ///
    /// # Errors
    /// Returns the error message for the client if the shebang has an unknown engine or flag.
    pub fn new(text: &[u8], keys_of: KeyPositionsFn<'_>) -> Result<Script, String> {
        let (flags, code_offset) = if text.starts_with(b"#!") {
            let (flags, code_offset) = parse_shebang(text)?;
            (Some(flags), code_offset)
        } else {
            (None, 0)
        };
        Ok(Script {
            sha: Sha::of(text),
            text: text.into(),
            flags,
            code_offset,
            uses_only_declared_keys: keys::uses_only_declared_keys(&text[code_offset..], keys_of),
            removed: AtomicBool::new(false),
            last_used: AtomicU64::new(0),
        })
    }

    /// The script's digest.
    pub fn sha(&self) -> &Sha {
        &self.sha
    }

    /// The full source, including any shebang.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// The source to compile. Starts at the newline after `#!lua`, to preserve line numbers.
    pub fn code(&self) -> &[u8] {
        &self.text[self.code_offset..]
    }

    /// The shebang flags; `None` without a shebang, as before Redis 7.
    pub fn flags(&self) -> Option<ScriptFlags> {
        self.flags
    }

    /// Whether the script provably accesses only its declared keys.
    pub fn uses_only_declared_keys(&self) -> bool {
        self.uses_only_declared_keys
    }

    /// Marks the script as removed from the cache.
    pub fn mark_removed(&self) {
        self.removed.store(true, Ordering::Release);
    }

    /// Whether the script was removed from the cache.
    #[inline]
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Acquire)
    }

    /// Records a use at time `at` of any monotonic clock.
    #[inline]
    pub fn record_use(&self, at: u64) {
        self.last_used.store(at, Ordering::Relaxed);
    }

    /// The logical time of the script's last use.
    pub fn last_use(&self) -> u64 {
        self.last_used.load(Ordering::Relaxed)
    }
}

/// Splits a shebang line with the quoting rules of inline commands. `None` if quotes are
/// unbalanced.
pub(crate) fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut buffer = [line, b"\n"].concat();
    let mut spans = Vec::new();
    let decoded =
        CommandDecoder::default().decode(&mut buffer, 0, &mut spans, &Limits::default()).ok()?;
    let Decoded::Command { .. } = decoded else { return None };
    Some(Args::new(&buffer, &spans).iter().map(<[u8]>::to_vec).collect())
}

/// Parses `#!lua flags=…`. Returns the flags and the end of the line.
fn parse_shebang(text: &[u8]) -> Result<(ScriptFlags, usize), String> {
    let end = text.iter().position(|byte| *byte == b'\n').ok_or("Invalid script shebang")?;
    let words = words(&text[..end]).ok_or("Invalid engine in script shebang")?;
    let (engine, words) = words.split_first().ok_or("Invalid engine in script shebang")?;
    let lossy = String::from_utf8_lossy;
    if engine != b"#!lua" {
        return Err(format!("Unexpected engine in script shebang: {}", lossy(engine)));
    }
    let mut flags = ScriptFlags::NONE;
    for word in words {
        let Some(names) = word.strip_prefix(b"flags=") else {
            return Err(format!("Unknown lua shebang option: {}", lossy(word)));
        };
        for name in names.split(|byte| *byte == b',').filter(|_| !names.is_empty()) {
            let flag = ScriptFlags::by_name(name)
                .ok_or_else(|| format!("Unexpected flag in script shebang: {}", lossy(name)))?;
            flags = flags.union(flag);
        }
    }
    Ok((flags, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shebang_declares_flags() {
        let flags = |text: &str| {
            Script::new(text.as_bytes(), &|_| None).map(|script| {
                script.flags().map(|flags| flags.names().collect::<Vec<_>>().join(" "))
            })
        };
        for (why, text, want) in [
            ("no shebang", "return 1", Ok(None)),
            ("no flags", "#!lua\nreturn 1", Ok(Some(""))),
            ("empty flags", "#!lua flags=\nreturn 1", Ok(Some(""))),
            (
                "two flags",
                "#!lua flags=no-writes,allow-stale\nreturn 1",
                Ok(Some("no-writes allow-stale")),
            ),
            ("no line break", "#!lua", Err("Invalid script shebang")),
            (
                "another engine",
                "#!not-lua\n",
                Err("Unexpected engine in script shebang: #!not-lua"),
            ),
            ("an option", "#!lua badger=data\n", Err("Unknown lua shebang option: badger=data")),
            ("a flag", "#!lua flags=bad\n", Err("Unexpected flag in script shebang: bad")),
        ] {
            let want = want.map(|names| names.map(str::to_owned)).map_err(str::to_owned);
            assert_eq!(flags(text), want, "{why}");
        }
    }

    #[test]
    fn a_script_is_identified_by_its_digest() {
        let sha = Sha::of(b"return 1");
        assert_eq!(sha.to_text(), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(Sha::parse(sha.to_text().to_uppercase().as_bytes()), Some(sha));
        assert_eq!(Sha::parse(b"e0e1"), None);
    }
}
