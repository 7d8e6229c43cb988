//! Reads the commands of an AOF file and detects a torn tail.

use std::io::{self, Read, Seek, SeekFrom};

use slotward_replication::{StreamError, StreamLimits, StreamParser};
use slotward_types::ReplOffset;

use crate::aof::tail::{TailDamage, find_conversion, find_damage};
use crate::damage::DamagedRange;
use crate::disk::FileSource;

/// Read buffer size.
const CHUNK_BYTES: usize = 1 << 20;
/// Magic prefixes of RDB files. The last marks whole-file compression, which the RDB reader
/// reports.
const RDB_MAGICS: [&[u8]; 3] = [b"REDIS", b"VALKE", b"VCS"];

/// Whether the file starts with an RDB magic.
///
/// # Errors
/// If the file cannot be read.
pub fn has_rdb_magic(source: &mut dyn FileSource) -> io::Result<bool> {
    let mut magic = [0; 5];
    source.seek(SeekFrom::Start(0))?;
    let mut read = 0;
    while read < magic.len() {
        match source.read(&mut magic[read..]) {
            Ok(0) => break,
            Ok(count) => read += count,
            // The reader of commands reports it.
            Err(error) if DamagedRange::of(&error).is_some() => break,
            Err(error) => return Err(error),
        }
    }
    source.seek(SeekFrom::Start(0))?;
    Ok(RDB_MAGICS.iter().any(|known| magic[..read].starts_with(known)))
}

/// An AOF file, read one unit (a command, transaction or annotation) at a time.
pub struct CommandFile {
    source: Box<dyn FileSource>,
    parser: StreamParser,
    chunk: Vec<u8>,
    /// The offset of the first command.
    from: u64,
    /// The current read offset.
    offset: u64,
    /// Start of the trailing zeros that a crash may leave.
    data_end: u64,
    len: u64,
    damage: Option<DamagedRange>,
}

impl CommandFile {
    /// Creates a reader that starts at offset `from`.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn new(
        mut source: Box<dyn FileSource>,
        from: u64,
        databases: u16,
    ) -> io::Result<CommandFile> {
        let len = source.len()?;
        let data_end = end_of_data(&mut *source, from, len)?;
        source.seek(SeekFrom::Start(from))?;
        let limits = StreamLimits { databases, annotated: true };
        let parser = StreamParser::new(ReplOffset(from), 0, limits);
        let chunk = vec![0; CHUNK_BYTES];
        Ok(CommandFile { source, parser, chunk, from, offset: from, data_end, len, damage: None })
    }

    /// Feeds the next chunk to the parser. Returns `false` at EOF, or at [damage](Self::damage).
    /// Consume the parsed units before calling this again.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn read_chunk(&mut self) -> io::Result<bool> {
        let read_len = (self.data_end - self.offset).min(CHUNK_BYTES as u64) as usize;
        let read = match self.source.read(&mut self.chunk[..read_len]) {
            Ok(read) => read,
            Err(error) => {
                self.damage = Some(DamagedRange::of(&error).ok_or(error)?);
                0
            }
        };
        self.parser.feed(&self.chunk[..read]);
        self.offset += read as u64;
        Ok(read > 0)
    }

    /// The unit parser. Its offsets are file offsets.
    pub fn parser(&mut self) -> &mut StreamParser {
        &mut self.parser
    }

    /// The damage that has ended reading, and the offset of the first unit that it affects. Check
    /// this before [`CommandFile::torn_at`].
    pub fn damage(&self) -> Option<(u64, DamagedRange)> {
        self.damage.map(|range| (self.parser.offset().0, range))
    }

    /// Returns the offset to truncate at if the tail is incomplete. Valid only after EOF.
    pub fn torn_at(&self) -> Option<u64> {
        let valid_len = self.parser.offset().0;
        (valid_len < self.len).then_some(valid_len)
    }

    /// Why an incomplete tail is more than one torn write, if it is. Valid only after EOF.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn tail_damage(self) -> io::Result<Option<TailDamage>> {
        let CommandFile { mut source, parser, from, data_end, .. } = self;
        let start = parser.offset().0;
        // It holds a copy of the tail, which may be large.
        drop(parser);
        let mut tail = vec![0; (data_end - start) as usize];
        source.seek(SeekFrom::Start(start))?;
        source.read_exact(&mut tail)?;
        Ok(find_damage(&tail, start - from))
    }

    /// Describes an error of the parser, by its cause if that is known. Reading cannot continue.
    pub fn explain(&mut self, error: &StreamError) -> String {
        let start = SeekFrom::Start(self.parser.offset().0);
        let read = self.source.seek(start).and_then(|_| self.source.read(&mut self.chunk));
        let cause = read.ok().and_then(|read| find_conversion(&self.chunk[..read]));
        cause.map_or_else(|| error.to_string(), |cause| cause.to_string())
    }
}

/// Whether this is a base that should hold an RDB, and has been cut to nothing. It would otherwise
/// pass as an empty list of commands.
pub fn is_emptied_base(name: &str, bytes: u64) -> bool {
    bytes == 0 && name.ends_with(".base.rdb")
}

/// Returns the offset of the file's trailing zeros. Commands end with a line feed, so the zeros are
/// not data: a crash persisted the file length but not the contents.
fn end_of_data(source: &mut dyn FileSource, from: u64, len: u64) -> io::Result<u64> {
    let mut end = len;
    let mut chunk = vec![0; 64 << 10];
    while end > from {
        let start = end.saturating_sub(chunk.len() as u64).max(from);
        let chunk = &mut chunk[..(end - start) as usize];
        source.seek(SeekFrom::Start(start))?;
        match source.read_exact(chunk) {
            // Reading stops there, before any zeros.
            Err(error) if DamagedRange::of(&error).is_some() => return Ok(end),
            read => read?,
        }
        if let Some(last) = chunk.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as u64 + 1);
        }
        end = start;
    }
    Ok(end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;
    use crate::memory::MemoryDisk;
    use slotward_resp::encode_command;

    fn commands(texts: &[&str]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for text in texts {
            let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
            encode_command(&mut bytes, words);
        }
        bytes
    }

    /// Returns the command count and the offset of a torn tail.
    fn read(bytes: &[u8]) -> (usize, Option<u64>) {
        let disk = MemoryDisk::new();
        disk.put("log", bytes);
        let mut file = CommandFile::new(disk.open("log").unwrap(), 0, 16).unwrap();
        let mut count = 0;
        while file.read_chunk().unwrap() {
            while let Some(unit) = file.parser().next_unit().unwrap() {
                count += unit.len();
            }
        }
        (count, file.torn_at())
    }

    #[test]
    fn every_kind_of_torn_tail_is_detected() {
        let valid_len = commands(&["SELECT 0", "SET a 1"]);
        let at = valid_len.len() as u64;
        let with = |tail: &[u8]| [&valid_len, tail].concat();
        for (why, bytes, want) in [
            ("nothing is missing", with(b""), (1, None)),
            ("half a command", with(b"*3\r\n$3\r\nSE"), (1, Some(at))),
            ("half a transaction", with(&commands(&["MULTI", "SET b 1"])), (1, Some(at))),
            ("zeros", with(&[0; 5000]), (1, Some(at))),
            ("zeros in a value", with(b"*2\r\n$3\r\nDEL\r\n$5\r\nab\0\0\0\0\0\0"), (1, Some(at))),
            ("an annotation", with(b"#TS:1\r\n"), (1, None)),
            ("half an annotation", with(b"#TS:1"), (1, Some(at))),
            ("nothing but zeros", vec![0; 200_000], (0, Some(0))),
            ("nothing", Vec::new(), (0, None)),
        ] {
            assert_eq!(read(&bytes), want, "{why}");
        }
    }

    #[test]
    fn rdb_is_distinguished_from_commands() {
        let disk = MemoryDisk::new();
        for (bytes, want) in
            [(&b"REDIS0011"[..], true), (b"VALKEY080", true), (b"*1\r\n", false), (b"", false)]
        {
            disk.put("file", bytes);
            assert_eq!(has_rdb_magic(&mut *disk.open("file").unwrap()).unwrap(), want, "{bytes:?}");
        }
    }
}
