//! Looking at a log without loading it: what is whole, what is not, and cutting what is not.

use std::io::{self, Read, Seek, SeekFrom, Write};

use slotward_keyspace::EncodingLimits;
use slotward_rdb::{Event, ReadLimits, Reader};

use crate::aof::content::{CommandFile, begins_as_rdb};
use crate::disk::{Disk, FileSource};

/// Commands may be for as many databases as there can be.
const DATABASES: u16 = u16::MAX;

/// What was found in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checked {
    /// How long it is.
    pub bytes: u64,
    /// Keys of the data set at its beginning.
    pub keys: u64,
    /// Commands that are whole.
    pub commands: u64,
    /// How many databases a server needs for it.
    pub databases: u64,
    /// Whether all of it is.
    pub verdict: Verdict,
}

/// Whether a file is whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It is.
    Intact,
    /// Its last command is not complete, as after a crash.
    Torn {
        /// Where that begins.
        at: u64,
    },
    /// There is something that is no command.
    Damaged {
        /// Where; before it everything is whole.
        at: u64,
        /// What is wrong.
        why: String,
    },
    /// What follows happened later than was asked for.
    TooLate {
        /// Where that begins.
        at: u64,
    },
    /// The data set at its beginning cannot be read: nothing can be done about that here.
    BadDataSet {
        /// What is wrong.
        why: String,
    },
}

impl Verdict {
    /// Where the file is to be cut to be whole.
    pub fn cut_at(&self) -> Option<u64> {
        match self {
            Verdict::Intact | Verdict::BadDataSet { .. } => None,
            Verdict::Torn { at } | Verdict::Damaged { at, .. } | Verdict::TooLate { at } => {
                Some(*at)
            }
        }
    }
}

/// Reads a file to its end, or to the first thing that happened after second `until` of the calendar.
///
/// # Errors
/// When it cannot be read at all.
pub fn check(disk: &dyn Disk, name: &str, until: Option<i64>) -> io::Result<Checked> {
    let mut source = disk.open(name)?;
    let bytes = source.len()?;
    let mut checked =
        Checked { bytes, keys: 0, commands: 0, databases: 1, verdict: Verdict::Intact };
    let mut from = 0;
    if begins_as_rdb(&mut *source)? {
        match count_keys(source, &mut checked) {
            Ok((file, end)) => (source, from) = (file, end),
            Err(why) => {
                checked.verdict = Verdict::BadDataSet { why };
                return Ok(checked);
            }
        }
    }
    let mut file = CommandFile::new(source, from, DATABASES)?;
    while file.read_on()? {
        loop {
            let at = file.parser().offset().0;
            match file.parser().next_unit() {
                Ok(None) => break,
                Ok(Some(unit)) if until.is_some_and(|until| is_after(unit.bytes(), until)) => {
                    checked.verdict = Verdict::TooLate { at };
                    return Ok(checked);
                }
                Ok(Some(unit)) => {
                    checked.commands += unit.len() as u64;
                    let highest = unit.commands().map(|(db, _)| db).fold(unit.db, u16::max);
                    checked.databases = checked.databases.max(u64::from(highest) + 1);
                }
                Err(error) => {
                    checked.verdict = Verdict::Damaged { at, why: error.to_string() };
                    return Ok(checked);
                }
            }
        }
    }
    if let Some(at) = file.torn_at() {
        checked.verdict = Verdict::Torn { at };
    }
    Ok(checked)
}

/// Whether this is an annotation with a later time.
fn is_after(unit: &[u8], until: i64) -> bool {
    let second = unit.strip_prefix(b"#TS:").map(<[u8]>::trim_ascii);
    let second = second.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
    second.is_some_and(|second: i64| second > until)
}

/// Reads the data set at the beginning of a file; where it ends.
fn count_keys(
    source: Box<dyn FileSource>,
    checked: &mut Checked,
) -> Result<(Box<dyn FileSource>, u64), String> {
    let limits = EncodingLimits::default();
    let mut reader = Reader::new(source, &limits, ReadLimits::NONE);
    loop {
        match reader.next_event() {
            Ok(Event::Entry(_)) => checked.keys += 1,
            Ok(Event::Select(db)) => {
                checked.databases = checked.databases.max(db.saturating_add(1))
            }
            Ok(Event::End) => break,
            Ok(_) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    let (mut source, rest) = reader.into_rest();
    let at = source.stream_position().map_err(|error| error.to_string())?;
    Ok((source, at - rest.len() as u64))
}

/// Cuts a file; what follows is kept in another one, whose name this gives.
///
/// # Errors
/// When the disk fails; the file is as it was then.
pub fn cut(disk: &dyn Disk, name: &str, at: u64) -> io::Result<String> {
    let kept_as = format!("{name}.from-{at}");
    let mut source = disk.open(name)?;
    source.seek(SeekFrom::Start(at))?;
    let mut kept = disk.create(&kept_as)?;
    let mut piece = vec![0; 1 << 20];
    loop {
        match source.read(&mut piece)? {
            0 => break,
            read => kept.write_all(&piece[..read])?,
        }
    }
    kept.sync()?;
    disk.sync_names()?;
    let mut file = disk.append(name)?;
    file.cut(at)?;
    file.sync()?;
    Ok(kept_as)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryDisk;

    const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n";

    #[test]
    fn what_is_wrong_is_found_and_cut_and_kept() {
        let len = SET.len() as u64;
        for (why, tail, until, want) in [
            ("nothing", &b""[..], None, Verdict::Intact),
            ("a torn end", b"*3\r\n$3", None, Verdict::Torn { at: len }),
            (
                "something later",
                b"#TS:7\r\n*1\r\n$4\r\nPING\r\n",
                Some(6),
                Verdict::TooLate { at: len },
            ),
            ("nothing later", b"#TS:7\r\n", Some(7), Verdict::Intact),
        ] {
            let disk = MemoryDisk::new();
            disk.put("log", &[SET, tail].concat());
            let checked = check(&disk, "log", until).unwrap();
            assert_eq!((checked.commands, &checked.verdict), (1, &want), "{why}");
            if let Some(at) = want.cut_at() {
                let kept = cut(&disk, "log", at).unwrap();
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
