//! Validates AOF files without loading them.

use std::io::{self, Seek};

use slotward_keyspace::EncodingLimits;
use slotward_rdb::{Event, ReadLimits, Reader};

use crate::aof::annotation::TIMESTAMP_PREFIX;
use crate::aof::checksum::Verifier;
use crate::aof::content::{CommandFile, has_rdb_magic, is_emptied_base};
use crate::disk::{Disk, FileSource};

/// Accept any database index.
const DATABASES: u16 = u16::MAX;

/// The result of checking one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AofCheckReport {
    /// The file size.
    pub bytes: u64,
    /// Number of keys in the RDB preamble.
    pub keys: u64,
    /// Number of complete commands.
    pub commands: u64,
    /// Number of databases needed to load the file.
    pub databases: u64,
    /// Whether the file is valid.
    pub verdict: Verdict,
    /// Whether checksums cover all commands of an intact file.
    pub is_verified: bool,
    /// The offset from which the checksums show an edit.
    pub edited_at: Option<u64>,
}

impl AofCheckReport {
    fn new(bytes: u64) -> AofCheckReport {
        AofCheckReport {
            bytes,
            keys: 0,
            commands: 0,
            databases: 1,
            verdict: Verdict::Intact,
            is_verified: false,
            edited_at: None,
        }
    }
}

/// The validity of an AOF file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The whole file is valid.
    Intact,
    /// The last command is incomplete, as after a crash.
    Torn {
        /// Offset of the incomplete command.
        at: u64,
    },
    /// The file contains data that is not a valid command, or does not match its checksum.
    Damaged {
        /// Offset of the corruption. Everything before it is valid.
        at: u64,
        /// What is wrong there.
        why: String,
    },
    /// The rest of the file is newer than the requested timestamp.
    PastTimestamp {
        /// Offset of the first newer annotation.
        at: u64,
    },
    /// The RDB preamble is unreadable. Truncation cannot repair this.
    BadPreamble {
        /// The RDB error.
        why: String,
    },
}

impl Verdict {
    /// The offset at which to truncate the file to make it valid.
    pub fn truncate_at(&self) -> Option<u64> {
        match self {
            Verdict::Intact | Verdict::BadPreamble { .. } => None,
            Verdict::Torn { at } | Verdict::Damaged { at, .. } | Verdict::PastTimestamp { at } => {
                Some(*at)
            }
        }
    }
}

/// Checks a file up to its end, or up to the first annotation after `until` (Unix seconds).
///
/// # Errors
/// If the file cannot be read.
pub fn check(disk: &dyn Disk, name: &str, until: Option<i64>) -> io::Result<AofCheckReport> {
    let mut source = disk.open(name)?;
    let bytes = source.len()?;
    let mut report = AofCheckReport::new(bytes);
    if is_emptied_base(name, bytes) {
        report.verdict = Verdict::BadPreamble { why: "the file is empty".to_owned() };
        return Ok(report);
    }
    let mut from = 0;
    if has_rdb_magic(&mut *source)? {
        match count_keys(source, &mut report) {
            Ok((file, end)) => {
                source = file;
                from = end;
            }
            Err(why) => {
                report.verdict = Verdict::BadPreamble { why };
                return Ok(report);
            }
        }
    }
    let mut file = CommandFile::new(source, from, DATABASES)?;
    let mut verifier = Verifier::default();
    while file.read_chunk()? {
        loop {
            let at = file.parser().offset().0;
            match file.parser().next_unit() {
                Ok(None) => break,
                Ok(Some(unit)) if until.is_some_and(|until| is_after(unit.bytes(), until)) => {
                    report.verdict = Verdict::PastTimestamp { at };
                    return Ok(report);
                }
                Ok(Some(unit)) => {
                    if let Err(error) = verifier.on_unit(&unit) {
                        report.verdict = Verdict::Damaged { at: error.at, why: error.to_string() };
                        return Ok(report);
                    }
                    report.commands += unit.len() as u64;
                    let highest = unit.commands().map(|(db, _)| db).fold(unit.db, u16::max);
                    report.databases = report.databases.max(u64::from(highest) + 1);
                }
                Err(error) => {
                    report.verdict = Verdict::Damaged { at, why: file.explain(&error) };
                    return Ok(report);
                }
            }
        }
    }
    report.edited_at = verifier.edited_at();
    if let Some((at, range)) = file.damage() {
        report.verdict = Verdict::Damaged { at, why: range.to_string() };
        return Ok(report);
    }
    match (file.torn_at(), file.tail_damage()?) {
        (Some(at), Some(damage)) => {
            report.verdict = Verdict::Damaged { at, why: damage.to_string() };
        }
        (Some(at), None) => report.verdict = Verdict::Torn { at },
        (None, _) => report.is_verified = verifier.is_verified(),
    }
    Ok(report)
}

/// Whether `unit` is a timestamp annotation later than `until`.
fn is_after(unit: &[u8], until: i64) -> bool {
    let timestamp = unit.strip_prefix(TIMESTAMP_PREFIX.as_bytes()).map(<[u8]>::trim_ascii);
    let timestamp = timestamp.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
    timestamp.is_some_and(|timestamp: i64| timestamp > until)
}

/// Counts the keys in the RDB preamble. Returns the offset of its end.
fn count_keys(
    source: Box<dyn FileSource>,
    report: &mut AofCheckReport,
) -> Result<(Box<dyn FileSource>, u64), String> {
    let limits = EncodingLimits::default();
    let mut reader = Reader::new(source, &limits, ReadLimits::NONE);
    loop {
        match reader.next_event() {
            Ok(Event::Entry(_)) => report.keys += 1,
            Ok(Event::Select(db)) => report.databases = report.databases.max(db.saturating_add(1)),
            Ok(Event::End) => break,
            Ok(_) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    let (mut source, rest) = reader.into_rest();
    let at = source.stream_position().map_err(|error| error.to_string())?;
    Ok((source, at - rest.len() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryDisk;
    use crate::truncate_with_backup;

    const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n";

    #[test]
    fn invalid_tail_is_detected_truncated_and_backed_up() {
        let len = SET.len() as u64;
        for (why, tail, until, want) in [
            ("nothing", &b""[..], None, Verdict::Intact),
            ("a torn tail", b"*3\r\n$3", None, Verdict::Torn { at: len }),
            (
                "something later",
                b"#TS:7\r\n*1\r\n$4\r\nPING\r\n",
                Some(6),
                Verdict::PastTimestamp { at: len },
            ),
            ("nothing later", b"#TS:7\r\n", Some(7), Verdict::Intact),
        ] {
            let disk = MemoryDisk::new();
            disk.put("log", &[SET, tail].concat());
            let report = check(&disk, "log", until).unwrap();
            assert_eq!((report.commands, &report.verdict), (1, &want), "{why}");
            if let Some(at) = want.truncate_at() {
                let kept = truncate_with_backup(&disk, "log", at).unwrap();
                assert_eq!(disk.get("log").unwrap(), SET, "{why}");
                assert_eq!(disk.get(&kept).unwrap(), tail, "{why}");
            }
        }
        let disk = MemoryDisk::new();
        disk.put("log", &[SET, b"!!!", SET].concat());
        let verdict = check(&disk, "log", None).unwrap().verdict;
        assert!(matches!(verdict, Verdict::Damaged { at, .. } if at == len), "{verdict:?}");
    }
}
