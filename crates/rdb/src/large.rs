//! Streams large values in chunks, to avoid a full serialized copy in memory.

use slotward_keyspace::{DbIndex, Frozen, Item, Value};
use slotward_types::UnixMillis;

use crate::member_ttls::{SET_ID, ZSET_ID, write_header, write_member};
use crate::modules::END;
use crate::output::Output;
use crate::values::{write_list_node, write_type_and_key, write_value};
use crate::wire::kind;
use crate::writer::{Dialect, Writer};

/// A key with a frozen value.
#[derive(Debug)]
pub struct LargeEntry {
    /// The database.
    pub db: DbIndex,
    /// The key.
    pub key: Vec<u8>,
    /// The frozen value.
    pub value: Frozen,
    /// The expiry time, if any.
    pub expires_at: Option<UnixMillis>,
}

/// Number of bytes buffered before each flush.
const FLUSH_BYTES: usize = 256 << 10;

impl Writer {
    /// Writes a large entry, passing the output to `sink` in chunks.
    ///
    /// # Errors
    /// Propagates errors from `sink`.
    pub fn large_entry<E>(
        &mut self,
        entry: &LargeEntry,
        mut sink: impl FnMut(Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.begin_entry(entry.db, entry.expires_at);
        let mut flush = |writer: &mut Writer| {
            if writer.pending_bytes() < FLUSH_BYTES { Ok(()) } else { sink(writer.take()) }
        };
        let key = &entry.key;
        match &entry.value {
            Frozen::Set(set) if !set.expiry_times().is_empty() => {
                write_header(self.out(), key, SET_ID, set.len());
                for member in set.iter() {
                    write_member(self.out(), member, None, set.expiry_times().get(member));
                    flush(self)?;
                }
                self.out().number(END);
            }
            Frozen::ZSet(zset) if !zset.expiry_times().is_empty() => {
                write_header(self.out(), key, ZSET_ID, zset.len());
                for (member, score) in zset.iter() {
                    write_member(self.out(), member, Some(score), zset.expiry_times().get(member));
                    flush(self)?;
                }
                self.out().number(END);
            }
            Frozen::Set(set) => {
                write_type_and_key(self.out(), kind::SET, key);
                self.out().length(set.len());
                for member in set.iter() {
                    self.out().string(member);
                    flush(self)?;
                }
            }
            Frozen::ZSet(zset) => {
                write_type_and_key(self.out(), kind::ZSET, key);
                self.out().length(zset.len());
                for (member, score) in zset.iter() {
                    self.out().string(member);
                    self.out().double(score);
                    flush(self)?;
                }
            }
            Frozen::Hash(hash) => {
                let format = HashFormat::begin(self.out(), key, hash.len(), hash.next_expiry());
                for (field, value, expires_at) in hash.iter() {
                    format.field(self.out(), Item::of(field), Item::of(value), expires_at);
                    flush(self)?;
                }
            }
            Frozen::Copy(Value::List(list)) => {
                write_type_and_key(self.out(), kind::LIST_QUICKLIST_2, key);
                let nodes = list.nodes();
                self.out().length(nodes.len());
                let mut index = 0;
                for node in nodes {
                    index += write_list_node(self.out(), list, index, &node);
                    flush(self)?;
                }
            }
            Frozen::Copy(value) => write_value(self.out(), key, &value.as_ref()),
        }
        flush(self)
    }
}

/// The RDB encoding of a hash's fields.
pub(crate) enum HashFormat {
    /// No field has a TTL.
    Plain,
    /// Expiry times are stored as `time - earliest + 1`; 0 means no TTL.
    Redis { earliest: UnixMillis },
    /// The expiry time follows the value; -1 means no TTL.
    Valkey,
}

impl HashFormat {
    /// Writes the hash's header.
    pub(crate) fn begin(
        out: &mut Output,
        key: &[u8],
        len: usize,
        earliest: Option<UnixMillis>,
    ) -> HashFormat {
        let format = match (earliest, out.dialect) {
            (None, _) => HashFormat::Plain,
            (Some(earliest), Dialect::Redis) => HashFormat::Redis { earliest },
            (Some(_), Dialect::Valkey) => HashFormat::Valkey,
        };
        match &format {
            HashFormat::Plain => write_type_and_key(out, kind::HASH, key),
            HashFormat::Redis { earliest } => {
                write_type_and_key(out, kind::HASH_EXPIRING, key);
                out.raw(&earliest.0.to_le_bytes());
            }
            // Valkey reuses a type byte that has a different meaning in Redis.
            HashFormat::Valkey => write_type_and_key(out, kind::HASH_EXPIRING_PRE_GA, key),
        }
        out.length(len);
        format
    }

    /// Writes a field.
    pub(crate) fn field(
        &self,
        out: &mut Output,
        field: Item<'_>,
        value: Item<'_>,
        expires_at: Option<UnixMillis>,
    ) {
        if let HashFormat::Redis { earliest } = self {
            out.length(expires_at.map_or(0, |expires_at| (expires_at.0 - earliest.0) as usize + 1));
        }
        out.item(field);
        out.item(value);
        if let HashFormat::Valkey = self {
            out.raw(&expires_at.map_or(-1, |expires_at| expires_at.0).to_le_bytes());
        }
    }
}
