//! The file format of the Raft log: numbered segments of checksummed records.
//!
//! ```text
//! segment  "SWRL" version:u32  number:u64   record*
//! record   length:u32  crc32c:u32  kind:u8  index:u64  durable:u64  payload[length]
//! ```
//!
//! All numbers are little-endian; the checksum covers everything after itself. `durable` is the
//! segment's fsynced offset at the time the record was written. It distinguishes a torn tail from
//! corruption: a crash can only tear unsynced data, so a bad record is a torn tail unless a later
//! record shows that it was fsynced.
//!
//! A segment ends with a seal record once its successor is durable, so that loss of the last
//! segment is detected.
//!
//! **Invariant:** each segment begins with the records that are needed from older ones (the last
//! vote, purge and commit), so a segment may be deleted when all its entries are purged.

use std::collections::VecDeque;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crc::{CRC_32_ISCSI, Crc, Table};
use slotward_encryption::{EncryptedDisk, key_store};
use slotward_persistence::{Disk, FileSink, copy_with_holes, truncate_with_backup};
use slotward_system::Directory;

const CRC32C: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);
const MAGIC: &[u8; 4] = b"SWRL";
/// Begins the name of a segment.
pub(crate) const SEGMENT_PREFIX: &str = "log-";
const VERSION: u32 = 1;
const SEGMENT_HEADER_BYTES: usize = 16;
const RECORD_HEADER_BYTES: usize = 25;
/// Segment size that triggers rotation.
const SEGMENT_BYTES: u64 = 4 << 20;
/// An upper bound for a header and the records that start a segment.
const FIRST_WRITE_BYTES_MAX: u64 = 256;
const RECORD_BYTES_MAX: usize = 64 << 20;

/// The record type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A log entry at `index`.
    Entry,
    /// The latest vote.
    Vote,
    /// Deletes the entries from `index` on.
    Truncate,
    /// Deletes the entries up to `index`. The payload is the id of the last one.
    Purge,
    /// The last known committed log id.
    Committed,
    /// The segment is complete: the next one is on disk.
    Sealed,
}

impl Kind {
    const fn byte(self) -> u8 {
        match self {
            Kind::Entry => 1,
            Kind::Vote => 2,
            Kind::Truncate => 3,
            Kind::Purge => 4,
            Kind::Committed => 5,
            Kind::Sealed => 6,
        }
    }

    const fn from_byte(byte: u8) -> Option<Kind> {
        Some(match byte {
            1 => Kind::Entry,
            2 => Kind::Vote,
            3 => Kind::Truncate,
            4 => Kind::Purge,
            5 => Kind::Committed,
            6 => Kind::Sealed,
            _ => return None,
        })
    }
}

/// One record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    /// The record type.
    pub(crate) kind: Kind,
    /// The log index, or zero if not applicable.
    pub(crate) index: u64,
    /// The record's encoded content.
    pub(crate) payload: Vec<u8>,
}

const SEAL: Record = Record { kind: Kind::Sealed, index: 0, payload: Vec::new() };

/// An error opening or writing the log.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum WalError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{path}: damaged at offset {offset}, with intact records after it; this is not a torn tail. \
         Restore the file, or remove this sentinel's directory and let it rejoin its group"
    )]
    Damaged { path: PathBuf, offset: u64 },
    #[error(
        "{path}: the segment has lost its contents; this is not a torn tail. \
         Restore the file, or remove this sentinel's directory and let it rejoin its group"
    )]
    Emptied { path: PathBuf },
    #[error("{path}: not a log segment of this version")]
    NotASegment { path: PathBuf },
    #[error(
        "{path}: log segment is missing. Restore it, or remove this sentinel's directory and let it rejoin its group"
    )]
    Missing { path: PathBuf },
    #[error(
        "{path}: the log begins at entry {first} and the entries from {wanted} on are missing. \
         Restore them, or remove this sentinel's directory and let it rejoin its group"
    )]
    Gap { path: PathBuf, first: u64, wanted: u64 },
}

/// The log's files, open for appending.
pub(crate) struct Wal {
    dir: PathBuf,
    file: Box<dyn FileSink>,
    active: Segment,
    bytes: u64,
    durable: u64,
    sealed: VecDeque<Segment>,
    /// The last vote, purge and commit, which start each new segment.
    preamble: [Option<Record>; 3],
    purged: Option<u64>,
    poisoned: bool,
}

#[derive(Debug, Clone, Copy)]
struct Segment {
    number: u64,
    index_max: Option<u64>,
}

impl Wal {
    /// Opens the log in the existing `dir` for appending, and returns its records in order.
    /// Truncates a torn tail, and keeps it in another file.
    pub(crate) fn open(dir: &Path) -> Result<(Wal, Vec<Record>), WalError> {
        let numbers = segment_numbers(dir)?;
        let mut records = Vec::new();
        let mut segments = VecDeque::new();
        let mut tail = Tail::Clean(0);
        // A segment is durable before its predecessor is sealed or deleted.
        let mut was_durable = numbers.first().is_some_and(|first| *first > 1);
        for (position, &number) in numbers.iter().enumerate() {
            let path = segment_path(dir, number);
            let bytes = read_file(&path).map_err(io_error(&path))?;
            let from = records.len();
            tail = read_segment(&path, number, &bytes, &mut records)?;
            if was_durable && matches!(tail, Tail::PartialHeader(_)) {
                return Err(WalError::Emptied { path });
            }
            let torn = !matches!(tail, Tail::Clean(_)) && !is_torn_seal(&bytes, tail.offset());
            if torn && position + 1 < numbers.len() {
                return Err(WalError::Damaged { path, offset: tail.offset() });
            }
            let sealed = records[from..].iter().position(|record| record.kind == Kind::Sealed);
            was_durable = sealed.is_some();
            if let Some(sealed) = sealed {
                if from + sealed + 1 < records.len() || !matches!(tail, Tail::Clean(_)) {
                    return Err(WalError::Damaged { path, offset: bytes.len() as u64 });
                }
                if position + 1 == numbers.len() {
                    return Err(WalError::Missing { path: segment_path(dir, number + 1) });
                }
                records.pop();
            }
            let index_max = index_max(&records[from..]);
            segments.push_back(Segment { number, index_max });
        }
        let wal = Wal::resume(dir, segments, tail, &records)?;
        Ok((wal, records))
    }

    fn resume(
        dir: &Path,
        mut sealed: VecDeque<Segment>,
        tail: Tail,
        records: &[Record],
    ) -> Result<Wal, WalError> {
        let mut preamble = [None, None, None];
        records.iter().for_each(|record| update_preamble(&mut preamble, record));
        let purged =
            records.iter().filter(|record| record.kind == Kind::Purge).map(|r| r.index).max();
        let Some(last) = sealed.pop_back() else {
            let (file, bytes) = create_segment(dir, 1, &preamble)?;
            let active = Segment { number: 1, index_max: None };
            let durable = bytes;
            let dir = dir.to_owned();
            let poisoned = false;
            return Ok(Wal {
                dir,
                file,
                active,
                bytes,
                durable,
                sealed,
                preamble,
                purged,
                poisoned,
            });
        };
        let path = segment_path(dir, last.number);
        let name = segment_name(last.number);
        if let Tail::Torn(offset) | Tail::PartialHeader(offset) = tail {
            let kept_in =
                truncate_with_backup(&disk(dir), &name, offset).map_err(io_error(&path))?;
            tracing::warn!(file = %path.display(), offset, kept_in, "truncated the torn tail of the log");
        }
        let file = disk(dir).append(&name).map_err(io_error(&path))?;
        let mut wal = Wal {
            dir: dir.to_owned(),
            file,
            active: last,
            bytes: tail.offset(),
            durable: tail.offset(),
            sealed,
            preamble,
            purged,
            poisoned: false,
        };
        match tail {
            // A killed process may have left records and renames that are only in the page cache.
            // Raft acknowledges an entry that it already has without writing it again.
            Tail::Clean(_) => {
                wal.sync()?;
                slotward_system::sync_directory(dir).map_err(io_error(dir))?;
            }
            // The truncated part may have included the records that must start a segment.
            Tail::Torn(_) => wal.rotate()?,
            Tail::PartialHeader(_) => {
                key_store().remove(&path).map_err(io_error(&path))?;
                (wal.file, wal.bytes) = create_segment(dir, last.number, &wal.preamble)?;
                wal.durable = wal.bytes;
            }
        }
        Ok(wal)
    }

    /// Appends `records`; they are durable after the next [`Wal::sync`].
    ///
    /// # Errors
    /// A failed write or fsync poisons the log: it is unknown how much reached the disk, so all
    /// later writes fail.
    pub(crate) fn append(&mut self, records: &[Record]) -> Result<(), WalError> {
        self.check_not_poisoned()?;
        if self.bytes >= SEGMENT_BYTES {
            self.sync()?;
            self.rotate().inspect_err(|_| self.poisoned = true)?;
        }
        let mut bytes = Vec::new();
        for record in records {
            encode(&mut bytes, record, self.durable);
            update_preamble(&mut self.preamble, record);
            if record.kind == Kind::Entry {
                self.active.index_max = self.active.index_max.max(Some(record.index));
            }
            if record.kind == Kind::Purge {
                self.purged = self.purged.max(Some(record.index));
            }
        }
        let path = segment_path(&self.dir, self.active.number);
        self.file
            .write_all(&bytes)
            .inspect_err(|_| self.poisoned = true)
            .map_err(io_error(&path))?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Makes everything appended so far durable.
    pub(crate) fn sync(&mut self) -> Result<(), WalError> {
        self.check_not_poisoned()?;
        let path = segment_path(&self.dir, self.active.number);
        self.file.sync().inspect_err(|_| self.poisoned = true).map_err(io_error(&path))?;
        self.durable = self.bytes;
        Ok(())
    }

    /// Closes the log cleanly, with a final record that marks all earlier ones as durable so that
    /// their corruption is detected.
    pub(crate) fn finish(&mut self) -> Result<(), WalError> {
        self.sync()?;
        let Some(record) = self.preamble.iter().flatten().last().cloned() else { return Ok(()) };
        self.append(&[record])?;
        self.sync()
    }

    /// Deletes the segments whose entries are all purged, oldest first.
    pub(crate) fn delete_purged(&mut self) -> Result<(), WalError> {
        while let Some(oldest) = self.sealed.front().copied() {
            if oldest.index_max > self.purged {
                break;
            }
            let path = segment_path(&self.dir, oldest.number);
            key_store().remove(&path).map_err(io_error(&path))?;
            self.sealed.pop_front();
        }
        Ok(())
    }

    fn rotate(&mut self) -> Result<(), WalError> {
        assert_eq!(self.durable, self.bytes, "a segment must be fsynced before rotation");
        let number = self.active.number + 1;
        let (file, bytes) = create_segment(&self.dir, number, &self.preamble)?;
        let path = segment_path(&self.dir, self.active.number);
        let mut seal = Vec::new();
        encode(&mut seal, &SEAL, self.durable);
        let written = self.file.write_all(&seal).and_then(|()| self.file.sync());
        written.map_err(io_error(&path))?;
        self.sealed.push_back(self.active);
        self.active = Segment { number, index_max: None };
        self.file = file;
        self.bytes = bytes;
        self.durable = bytes;
        self.delete_purged()
    }

    fn check_not_poisoned(&self) -> Result<(), WalError> {
        if self.poisoned {
            let source = io::Error::other("an earlier write failed; restart the sentinel");
            return Err(WalError::Io { path: self.dir.clone(), source });
        }
        Ok(())
    }
}

/// The state of a segment's end.
enum Tail {
    /// The last record is complete and ends at this offset.
    Clean(u64),
    /// A crash left a partial record at this offset.
    Torn(u64),
    /// The segment header is incomplete.
    PartialHeader(u64),
}

impl Tail {
    const fn offset(&self) -> u64 {
        match self {
            Tail::Clean(offset) | Tail::Torn(offset) | Tail::PartialHeader(offset) => *offset,
        }
    }
}

fn read_segment(
    path: &Path,
    number: u64,
    bytes: &[u8],
    records: &mut Vec<Record>,
) -> Result<Tail, WalError> {
    if bytes.len() < SEGMENT_HEADER_BYTES {
        return Ok(Tail::PartialHeader(0));
    }
    if bytes[..SEGMENT_HEADER_BYTES] != segment_header(number) {
        return Err(WalError::NotASegment { path: path.to_owned() });
    }
    let mut at = SEGMENT_HEADER_BYTES;
    while at < bytes.len() {
        match decode(&bytes[at..]) {
            Some((record, _, len)) => {
                records.push(record);
                at += len;
            }
            None if synced_later(bytes, at) => {
                return Err(WalError::Damaged { path: path.to_owned(), offset: at as u64 });
            }
            None => return Ok(Tail::Torn(at as u64)),
        }
    }
    Ok(Tail::Clean(at as u64))
}

/// Whether the bytes from `offset` are a torn seal record. Everything before it was durable when
/// the next segment was created.
fn is_torn_seal(bytes: &[u8], offset: u64) -> bool {
    let mut seal = Vec::new();
    encode(&mut seal, &SEAL, offset);
    let rest = &bytes[offset as usize..];
    let matched = rest.iter().zip(&seal).take_while(|(a, b)| a == b).count();
    rest.len() <= seal.len() && rest[matched..].iter().all(|byte| *byte == 0)
}

/// Whether a later record shows that the invalid one at `bad` was fsynced.
fn synced_later(bytes: &[u8], bad_offset: usize) -> bool {
    (bad_offset + 1..bytes.len().saturating_sub(RECORD_HEADER_BYTES - 1)).any(|at| {
        let durable = u64::from_le_bytes(bytes[at + 17..at + 25].try_into().expect("8 bytes"));
        // A cheap filter before the checksum, which garbage rarely passes. The record's own offset is
        // no bound, because the damage may have removed bytes.
        let is_plausible = durable > bad_offset as u64 && durable <= u64::from(u32::MAX);
        is_plausible && decode(&bytes[at..]).is_some()
    })
}

fn decode(bytes: &[u8]) -> Option<(Record, u64, usize)> {
    let header = bytes.get(..RECORD_HEADER_BYTES)?;
    let length = u32::from_le_bytes(header[..4].try_into().ok()?) as usize;
    let crc = u32::from_le_bytes(header[4..8].try_into().ok()?);
    let kind = Kind::from_byte(header[8])?;
    let index = u64::from_le_bytes(header[9..17].try_into().ok()?);
    let durable = u64::from_le_bytes(header[17..25].try_into().ok()?);
    if length > RECORD_BYTES_MAX {
        return None;
    }
    let end = RECORD_HEADER_BYTES + length;
    let payload = bytes.get(RECORD_HEADER_BYTES..end)?;
    if CRC32C.checksum(&bytes[8..end]) != crc {
        return None;
    }
    Some((Record { kind, index, payload: payload.to_vec() }, durable, end))
}

fn encode(out: &mut Vec<u8>, record: &Record, durable: u64) {
    assert!(record.payload.len() <= RECORD_BYTES_MAX, "a record fits its length field");
    let start = out.len();
    out.extend_from_slice(&(record.payload.len() as u32).to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out.push(record.kind.byte());
    out.extend_from_slice(&record.index.to_le_bytes());
    out.extend_from_slice(&durable.to_le_bytes());
    out.extend_from_slice(&record.payload);
    let crc = CRC32C.checksum(&out[start + 8..]);
    out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
}

fn segment_header(number: u64) -> [u8; SEGMENT_HEADER_BYTES] {
    let mut header = [0; SEGMENT_HEADER_BYTES];
    header[..4].copy_from_slice(MAGIC);
    header[4..8].copy_from_slice(&VERSION.to_le_bytes());
    header[8..].copy_from_slice(&number.to_le_bytes());
    header
}

fn create_segment(
    dir: &Path,
    number: u64,
    preamble: &[Option<Record>],
) -> Result<(Box<dyn FileSink>, u64), WalError> {
    let path = segment_path(dir, number);
    let mut bytes = segment_header(number).to_vec();
    preamble.iter().flatten().for_each(|record| encode(&mut bytes, record, 0));
    let create = || {
        // The lock on the directory keeps other processes from creating it in between.
        if fs::exists(&path)? {
            return Err(io::Error::from(io::ErrorKind::AlreadyExists));
        }
        let mut file = disk(dir).create(&segment_name(number))?;
        file.write_all(&bytes)?;
        file.sync()?;
        slotward_system::sync_directory(dir)?;
        Ok(file)
    };
    Ok((create().map_err(io_error(&path))?, bytes.len() as u64))
}

fn update_preamble(preamble: &mut [Option<Record>; 3], record: &Record) {
    let index = match record.kind {
        Kind::Vote => 0,
        Kind::Purge => 1,
        Kind::Committed => 2,
        Kind::Entry | Kind::Truncate | Kind::Sealed => return,
    };
    preamble[index] = Some(record.clone());
}

fn index_max(records: &[Record]) -> Option<u64> {
    records.iter().filter(|record| record.kind == Kind::Entry).map(|record| record.index).max()
}

fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(segment_name(number))
}

fn segment_name(number: u64) -> String {
    format!("{SEGMENT_PREFIX}{number:016}")
}

fn disk(dir: &Path) -> EncryptedDisk {
    key_store().disk(Directory::private(dir))
}

/// Reads a segment. Encrypted parts that fail authentication become zeros, which are no valid record,
/// so that `durable` tells a torn tail from corruption there too.
fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = key_store().open(path)?;
    let mut bytes = Vec::new();
    // A crash can tear the first write. The first frame of a converted segment holds much more.
    let is_unfinished = file.torn_at() == Some(0) && file.len()? <= FIRST_WRITE_BYTES_MAX;
    if !is_unfinished {
        copy_with_holes(&mut *file, &mut bytes)?;
    }
    Ok(bytes)
}

fn segment_numbers(dir: &Path) -> Result<Vec<u64>, WalError> {
    let mut numbers = Vec::new();
    for file in fs::read_dir(dir).map_err(io_error(dir))? {
        let name = file.map_err(io_error(dir))?.file_name();
        let digits = name.to_str().and_then(|name| name.strip_prefix(SEGMENT_PREFIX));
        numbers.extend(digits.and_then(|digits| digits.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    for pair in numbers.windows(2) {
        if pair[1] != pair[0] + 1 {
            return Err(WalError::Missing { path: segment_path(dir, pair[0] + 1) });
        }
    }
    Ok(numbers)
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> WalError + use<> {
    let path = path.to_owned();
    move |source| WalError::Io { path, source }
}

#[cfg(test)]
mod tests;
