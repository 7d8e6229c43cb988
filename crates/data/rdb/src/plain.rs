//! Converts between `DUMP` payloads and plain elements, for tools that have no keyspace.

use slotward_keyspace::{EncodingLimits, Expiring, Item, Value};
use slotward_types::UnixMillis;

use crate::dump::{restore, with_versioned_footer};
use crate::input::ReadLimits;
use crate::large::HashFormat;
use crate::modules::{self, END, STRING};
use crate::output::Output;
use crate::wire::{VERSION_VALKEY_MIN, VERSION_WRITTEN, kind};
use crate::writer::Dialect;

/// A hash field with its value and expiry time.
pub type PlainField = (Vec<u8>, Vec<u8>, Option<UnixMillis>);

/// The contents of a key. Servers reject empty collections and duplicate members.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs)]
pub enum PlainValue {
    List(Vec<Vec<u8>>),
    Set(Vec<Vec<u8>>),
    SortedSet(Vec<(Vec<u8>, f64)>),
    Hash(Vec<PlainField>),
    Json(Vec<u8>),
}

/// Whether a payload holds a collection whose members have all expired.
pub fn is_dump_expired(payload: &[u8], now: UnixMillis) -> bool {
    decode(payload).is_some_and(|value| {
        value.as_ref().as_expiring().is_some_and(|members| members.is_fully_expired(now))
    })
}

fn decode(payload: &[u8]) -> Option<Value> {
    restore(payload, &EncodingLimits::default(), ReadLimits::default()).ok()
}

impl PlainValue {
    /// Returns the fields of a payload, if it holds a hash in a known format.
    pub fn from_hash_dump(payload: &[u8]) -> Option<PlainValue> {
        let Value::Hash(hash) = decode(payload)? else { return None };
        let fields = hash.iter().map(|(name, value)| {
            (name.to_vec(), value.to_vec(), name.with_bytes(|name| hash.member_expiry(name)))
        });
        Some(PlainValue::Hash(fields.collect()))
    }

    /// Returns the payload for a server of this dialect.
    pub fn dump(&self, dialect: Dialect) -> Vec<u8> {
        let mut out = Output::new(false).with_dialect(dialect).without_keys();
        let mut version = VERSION_WRITTEN;
        match self {
            PlainValue::List(items) | PlainValue::Set(items) => {
                out.byte(if matches!(self, PlainValue::List(_)) { kind::LIST } else { kind::SET });
                out.length(items.len());
                items.iter().for_each(|item| out.string(item));
            }
            PlainValue::SortedSet(members) => {
                out.byte(kind::ZSET);
                out.length(members.len());
                for (member, score) in members {
                    out.string(member);
                    out.double(*score);
                }
            }
            PlainValue::Hash(fields) => {
                let next_expiry = fields.iter().filter_map(|field| field.2).min();
                if next_expiry.is_some() && dialect == Dialect::Valkey {
                    version = VERSION_VALKEY_MIN;
                }
                let format = HashFormat::begin(&mut out, b"", fields.len(), next_expiry);
                for (name, value, expires_at) in fields {
                    format.field(&mut out, Item::Bytes(name), Item::Bytes(value), *expires_at);
                }
            }
            PlainValue::Json(text) => {
                let name = slotward_json::TYPE_NAME.as_bytes();
                out.byte(kind::MODULE_2);
                out.number(modules::module_type_id(name, slotward_json::VERSION));
                out.number(STRING);
                out.string(text);
                out.number(END);
            }
        }
        with_versioned_footer(version, out.bytes)
    }
}
