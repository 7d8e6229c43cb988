//! Writing an RDB stream.

use slotward_keyspace::{DbIndex, EntryRef, Frozen, LargeEntry};
use slotward_types::{UnixMillis, WriteParts};

use crate::crc64::crc64;
use crate::large::write_table;
use crate::module_data;
use crate::output::Output;
use crate::values::write_value;
use crate::wire::{
    MAGIC, MAGIC_VALKEY, VERSION_VALKEY_MIN, VERSION_WITH_FIELD_TTL, VERSION_WRITTEN, op,
};

/// The auxiliary field with a chunk of a vector index's graph. It is never compressed: that would gain
/// little, and damage to it would then be damage to the file's structure.
pub const VECTOR_GRAPH_AUX: &str = "slotward-vector-graph";

/// After a chunk above this size, the next buffer is preallocated to match.
const LARGE_CHUNK_BYTES: usize = 64 << 10;

/// The auxiliary fields written before a stream's entries.
#[derive(Debug, Clone, Default)]
pub struct Preamble {
    /// The advertised Redis version.
    pub redis_version: String,
    /// Creation time.
    pub created_at: UnixMillis,
    /// Memory used by the data set.
    pub memory_bytes: u64,
    /// The replication position of the snapshot, if any.
    pub replication: Option<ReplicationAux>,
    /// Whether this is an AOF base.
    pub is_aof_base: bool,
    /// Additional auxiliary fields. Readers ignore unknown names.
    pub extra_aux: Vec<(&'static str, String)>,
}

/// A data set's position in the replication stream.
#[derive(Debug, Clone, Copy)]
pub struct ReplicationAux {
    /// The replication ID.
    pub id: slotward_types::ReplId,
    /// The replication offset that the data set includes.
    pub offset: slotward_types::ReplOffset,
    /// The database selected at that offset.
    pub db: Option<u16>,
}

/// Selects the format where Redis and Valkey differ: hashes with field TTLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Dialect {
    /// As Redis since 7.4.
    #[default]
    Redis,
    /// As Valkey since 9.0.
    Valkey,
}

/// Options for writing a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RdbOptions {
    /// Compress long strings with LZF, at a CPU cost (`rdbcompression`).
    pub compress: bool,
    /// End with a checksum (`rdbchecksum`).
    pub checksum: bool,
    /// The format for hashes with field TTLs.
    pub dialect: Dialect,
    /// Whether field TTLs may occur. If so, older servers reject the stream.
    pub field_ttls: bool,
}

impl Default for RdbOptions {
    fn default() -> Self {
        RdbOptions { compress: true, checksum: true, dialect: Dialect::Redis, field_ttls: false }
    }
}

impl RdbOptions {
    /// The magic bytes and the lowest version that supports the content.
    fn header(self) -> Vec<u8> {
        let (magic, version) = match (self.field_ttls, self.dialect) {
            (false, _) => (&MAGIC[..], format!("{VERSION_WRITTEN:04}")),
            (true, Dialect::Redis) => (&MAGIC[..], format!("{VERSION_WITH_FIELD_TTL:04}")),
            (true, Dialect::Valkey) => (&MAGIC_VALKEY[..], format!("{VERSION_VALKEY_MIN:03}")),
        };
        [magic, version.as_bytes()].concat()
    }
}

/// Entries serialized separately and added to a stream with [`Writer::append`], which also does the
/// compression.
pub struct Section {
    out: Output<'static>,
    /// The database selected at the end of the section.
    db: Option<DbIndex>,
    /// The database selected by the section's first bytes, and their number.
    first_select: Option<(DbIndex, usize)>,
    entries: u64,
}

impl Section {
    /// Creates an empty section.
    pub fn new(options: RdbOptions) -> Section {
        Section::with_output(Output::deferred(options.compress), options)
    }

    /// Creates an empty section that does the compression itself.
    pub fn compressing(options: RdbOptions) -> Section {
        Section::with_output(Output::new(options.compress), options)
    }

    fn with_output(out: Output<'static>, options: RdbOptions) -> Section {
        Section { out: out.with_dialect(options.dialect), db: None, first_select: None, entries: 0 }
    }

    /// Moves the entries of another section to the end of this one.
    pub fn append(&mut self, other: &mut Section) {
        // A loader's batch ends at each `SELECT`, so a needless one is left out.
        let first_select = other.first_select.take();
        if let Some((db, _)) = first_select {
            self.select(db);
        }
        self.out.append(&mut other.out, first_select.map_or(0, |(_, len)| len));
        self.entries += std::mem::take(&mut other.entries);
        self.db = other.db.take().or(self.db);
    }

    /// Adds a key. Databases may be interleaved.
    pub fn entry(&mut self, db: DbIndex, entry: &EntryRef<'_>) {
        self.begin_entry(db, entry.expires_at);
        write_value(&mut self.out, entry.key, &entry.value);
    }

    /// Writes the database and expiry opcodes that precede a key.
    fn begin_entry(&mut self, db: DbIndex, expires_at: Option<UnixMillis>) {
        self.select(db);
        if let Some(at) = expires_at {
            self.out.byte(op::EXPIRES_MS);
            self.out.raw(&at.0.to_le_bytes());
        }
        self.entries += 1;
    }

    fn select(&mut self, db: DbIndex) {
        if self.db.replace(db) != Some(db) {
            let is_first = self.is_empty();
            self.out.byte(op::SELECT);
            self.out.length(usize::from(db.0));
            if is_first {
                self.first_select = Some((db, self.len()));
            }
        }
    }

    /// Takes the contents, leaving the section empty.
    #[must_use]
    pub fn take(&mut self) -> Section {
        self.out.bytes.shrink_to_fit();
        let out = self.out.empty_like();
        let empty = Section { out, db: None, first_select: None, entries: 0 };
        std::mem::replace(self, empty)
    }

    /// The bytes of an uncompressed section, for [`Writer::append_encoded`], and the number of its keys.
    pub fn into_bytes(self) -> (Vec<u8>, u64) {
        (self.out.bytes, self.entries)
    }

    /// Size in bytes.
    pub fn len(&self) -> usize {
        self.out.bytes.len()
    }

    /// Whether the section is empty.
    pub fn is_empty(&self) -> bool {
        self.out.bytes.is_empty()
    }
}

/// Writes a stream to a memory buffer, which [`Writer::take`] drains at any time.
pub struct Writer {
    section: Section,
    crc: Option<u64>,
}

impl Writer {
    /// A stream that begins with this preamble.
    pub fn new(preamble: &Preamble, options: RdbOptions) -> Writer {
        let section = Section::compressing(options);
        let mut writer = Writer { section, crc: options.checksum.then_some(0) };
        writer.section.out.raw(&options.header());
        writer.aux("redis-ver", preamble.redis_version.as_bytes());
        writer.aux("redis-bits", b"64");
        writer.aux("ctime", (preamble.created_at.0 / 1000).to_string().as_bytes());
        writer.aux("used-mem", preamble.memory_bytes.to_string().as_bytes());
        if let Some(stream) = preamble.replication {
            if let Some(db) = stream.db {
                writer.aux("repl-stream-db", db.to_string().as_bytes());
            }
            writer.aux("repl-id", stream.id.to_string().as_bytes());
            writer.aux("repl-offset", stream.offset.to_string().as_bytes());
        }
        writer.aux("aof-base", if preamble.is_aof_base { b"1" } else { b"0" });
        for (name, value) in &preamble.extra_aux {
            writer.aux(name, value.as_bytes());
        }
        writer
    }

    /// Writes an auxiliary field. Readers ignore unknown names.
    pub fn aux(&mut self, name: &str, value: &[u8]) {
        let out = &mut self.section.out;
        out.byte(op::AUX);
        out.string(name.as_bytes());
        if name == VECTOR_GRAPH_AUX {
            out.length(value.len());
            out.raw(value);
        } else {
            out.string(value);
        }
    }

    /// Writes a function library's source code. Libraries precede the keys.
    pub fn function(&mut self, text: &[u8]) {
        self.section.out.byte(op::FUNCTION);
        self.section.out.string(text);
    }

    /// Writes module auxiliary data: type name, encoding version and parts. `after_keys` marks it
    /// to be loaded after the keys.
    pub fn module_data(
        &mut self,
        module_type: (&str, u64),
        after_keys: bool,
        write: impl FnOnce(&mut dyn WriteParts),
    ) {
        module_data::write(&mut self.section.out, module_type, after_keys, write);
    }

    /// Writes a database's size hint before its first key, so that the reader can preallocate.
    pub fn resize(&mut self, db: DbIndex, keys: u64, volatile: u64) {
        self.section.select(db);
        let out = &mut self.section.out;
        out.byte(op::RESIZE);
        out.length(keys as usize);
        out.length(volatile as usize);
    }

    /// Writes a key. Databases may be interleaved.
    pub fn entry(&mut self, db: DbIndex, entry: &EntryRef<'_>) {
        self.section.entry(db, entry);
    }

    /// Writes a large entry, and passes the output to `sink` in chunks.
    ///
    /// # Errors
    /// Propagates errors from `sink`.
    pub fn large_entry<E: Send>(
        &mut self,
        entry: LargeEntry,
        mut sink: impl FnMut(Vec<u8>) -> Result<(), E> + Send,
    ) -> Result<(), E> {
        self.section.begin_entry(entry.db, entry.expires_at);
        let crc = &mut self.crc;
        let mut result = Ok(());
        let mut drain = |chunk: Vec<u8>| {
            *crc = crc.map(|crc| crc64(crc, &chunk));
            result = sink(chunk);
            result.is_ok()
        };
        let mut out = self.section.out.stream_to(&mut drain);
        match entry.value {
            Frozen::Table(table) => write_table(&mut out, &entry.key, table),
            Frozen::Lent(value) => write_value(&mut out, &entry.key, &value.get()),
        }
        self.section.out.bytes = out.bytes;
        result
    }

    /// Moves the entries of a section to the end of the stream.
    pub fn append(&mut self, section: &mut Section) {
        self.section.append(section);
    }

    /// Adds the result of [`Section::into_bytes`].
    pub fn append_encoded(&mut self, bytes: &[u8], entries: u64) {
        self.section.out.raw(bytes);
        self.section.entries += entries;
        self.section.db = None;
    }

    /// Number of keys written.
    pub fn entries(&self) -> u64 {
        self.section.entries
    }

    /// Number of buffered bytes.
    pub fn pending_bytes(&self) -> usize {
        self.section.len()
    }

    /// The bytes written since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        let bytes = &mut self.section.out.bytes;
        // The next chunk will likely have a similar size.
        let next =
            Vec::with_capacity(if bytes.len() > LARGE_CHUNK_BYTES { bytes.capacity() } else { 0 });
        let bytes = std::mem::replace(bytes, next);
        if let Some(crc) = &mut self.crc {
            *crc = crc64(*crc, &bytes);
        }
        bytes
    }

    /// Ends the stream and returns its final bytes. Nothing may be written afterwards.
    pub fn finish(&mut self) -> Vec<u8> {
        self.section.out.byte(op::END);
        let mut bytes = self.take();
        // Zero stands for "not computed".
        bytes.extend_from_slice(&self.crc.unwrap_or(0).to_le_bytes());
        bytes
    }
}
