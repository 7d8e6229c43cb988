//! Encoding of hashes, sets and sorted sets member by member.

use slotward_keyspace::{FrozenTable, Item, Kind};
use slotward_types::UnixMillis;

use crate::member_ttls::{SET_ID, ZSET_ID, write_header, write_member};
use crate::modules::END;
use crate::output::Output;
use crate::values::write_type_and_key;
use crate::wire::kind;
use crate::writer::Dialect;

/// Writes the type byte, the key and the members.
pub(crate) fn write_table(out: &mut Output<'_>, key: &[u8], table: FrozenTable) {
    let is_set = table.kind() == Kind::Set;
    if table.kind() == Kind::Hash {
        let format = HashFormat::begin(out, key, table.len(), table.next_expiry());
        table.read(&mut |field| {
            format.field(out, Item::of(field.name), Item::of(field.value), field.expires_at);
            out.is_open
        });
    } else if table.next_expiry().is_some() {
        write_header(out, key, if is_set { SET_ID } else { ZSET_ID }, table.len());
        table.read(&mut |member| {
            write_member(out, member.name, member.score, member.expires_at);
            out.is_open
        });
        out.number(END);
    } else {
        write_type_and_key(out, if is_set { kind::SET } else { kind::ZSET }, key);
        out.length(table.len());
        table.read(&mut |member| {
            out.string(member.name);
            member.score.into_iter().for_each(|score| out.double(score));
            out.is_open
        });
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
        out: &mut Output<'_>,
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
        out: &mut Output<'_>,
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
