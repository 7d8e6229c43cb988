//! RDB encoding and decoding of values.
//!
//! Writes formats that Redis 7.0 can read, except for arrays (8.8) and hash field TTLs. Small
//! collections keep their packed encoding, except string sets, whose listpack format is newer.
//! Reads the formats of all versions.

use slotward_keyspace::{
    EncodingLimits, Expiring, Hash, IntSet, Item, List, ListNode, Pack, Set, SortedSet, Str,
    StrBuf, Value, ValueRef,
};

use slotward_types::UnixMillis;

use crate::array_values;
use crate::error::RdbError;
use crate::input::AnyInput;
use crate::large::HashFormat;
use crate::loadable_values;
use crate::member_ttls;
use crate::module_values;
use crate::modules;
use crate::output::Output;
use crate::packed::{ziplist, zipmap};
use crate::stream_values;
use crate::wire::kind;

/// A single-element list node above this size is written as a plain node.
const PLAIN_ABOVE_BYTES: usize = 8 << 10;

/// Writes the type byte, the key and the value.
pub(crate) fn write_value(out: &mut Output<'_>, key: &[u8], value: &ValueRef<'_>) {
    match value {
        ValueRef::String(value) => {
            write_type_and_key(out, kind::STRING, key);
            match value {
                Str::Int(number) => out.int(*number),
                Str::Bytes(bytes) => out.string(bytes),
            }
        }
        ValueRef::List(list) => {
            write_type_and_key(out, kind::LIST_QUICKLIST_2, key);
            write_list(out, list);
        }
        ValueRef::Hash(hash) => write_hash(out, key, hash),
        ValueRef::Set(set) if set.next_expiry().is_some() => member_ttls::write_set(out, key, set),
        ValueRef::ZSet(zset) if zset.next_expiry().is_some() => {
            member_ttls::write_zset(out, key, zset)
        }
        ValueRef::Set(set) => write_set(out, key, set),
        ValueRef::ZSet(zset) => write_zset(out, key, zset),
        ValueRef::Stream(stream) => stream_values::write(out, key, stream),
        ValueRef::Array(array) => {
            write_type_and_key(out, kind::ARRAY, key);
            array_values::write(out, array);
        }
        ValueRef::VectorSet(set) => module_values::write_vector_set(out, key, set),
        ValueRef::Sketch(sketch) => module_values::write_sketch(out, key, sketch),
        ValueRef::Json(document) => module_values::write_json(out, key, document),
        ValueRef::Series(series) => module_values::write_series(out, key, series),
        ValueRef::Suggestions(suggestions) => {
            module_values::write_suggestions(out, key, suggestions)
        }
        ValueRef::Module(value) => loadable_values::write(out, key, value),
    }
}

pub(crate) fn write_type_and_key(out: &mut Output<'_>, value_kind: u8, key: &[u8]) {
    out.byte(value_kind);
    if out.has_keys {
        out.string(key);
    }
}

fn write_list(out: &mut Output<'_>, list: &List) {
    let nodes = list.nodes();
    out.length(nodes.len());
    let mut index = 0;
    for node in nodes {
        index += write_list_node(out, list, index, &node);
    }
}

/// Writes the list node that starts at element `index` and returns its element count.
fn write_list_node(out: &mut Output<'_>, list: &List, index: usize, node: &ListNode<'_>) -> usize {
    if node.count() == 1 && node.listpack_len() > PLAIN_ABOVE_BYTES {
        out.length(kind::NODE_PLAIN as usize);
        let element = list.get(index).expect("node index is in range");
        element.with_bytes(|bytes| out.string(bytes));
    } else {
        out.length(kind::NODE_PACKED as usize);
        let mut listpack = Vec::with_capacity(node.listpack_len());
        node.write_listpack(&mut listpack);
        out.string(&listpack);
    }
    node.count()
}

/// Writes the sequence as a listpack.
pub(crate) fn write_pack(out: &mut Output<'_>, pack: &Pack) {
    // A stream's block is as large as its largest entry.
    const COPY_BYTES_MAX: usize = 1 << 20;
    if pack.used_bytes() > COPY_BYTES_MAX {
        return out.string_in_pieces(pack.used_bytes(), &|write| pack.write_listpack_pieces(write));
    }
    let mut listpack = Vec::new();
    pack.write_listpack(&mut listpack);
    out.string(&listpack);
}

fn write_hash(out: &mut Output<'_>, key: &[u8], hash: &Hash) {
    if let Some(pack) = hash.as_pack() {
        write_type_and_key(out, kind::HASH_LISTPACK, key);
        return write_pack(out, pack);
    }
    let format = HashFormat::begin(out, key, hash.len(), hash.next_expiry());
    for (field, value) in hash.iter() {
        let expires_at = match format {
            HashFormat::Plain => None,
            _ => field.with_bytes(|field| hash.member_expiry(field)),
        };
        format.field(out, field, value, expires_at);
    }
}

fn write_set(out: &mut Output<'_>, key: &[u8], set: &Set) {
    if let Some(ints) = set.as_ints() {
        write_type_and_key(out, kind::SET_INTSET, key);
        let mut intset = Vec::new();
        ints.write_intset(&mut intset);
        return out.string(&intset);
    }
    write_type_and_key(out, kind::SET, key);
    out.length(set.len());
    set.iter().for_each(|member| out.item(member));
}

fn write_zset(out: &mut Output<'_>, key: &[u8], zset: &SortedSet) {
    if let Some(pack) = zset.as_pack() {
        write_type_and_key(out, kind::ZSET_LISTPACK, key);
        return write_pack(out, pack);
    }
    write_type_and_key(out, kind::ZSET, key);
    out.length(zset.len());
    for (member, score) in zset.iter() {
        out.item(member);
        out.double(score);
    }
}

/// The result of decoding a value.
pub(crate) enum DecodedValue {
    /// A value.
    Value(Value),
    /// An empty collection, which is not a valid value.
    Empty,
    /// A value of an unsupported module type, with the type's name.
    Module(String),
}

/// Reads a value of this kind.
pub(crate) fn read_value(
    input: &mut AnyInput<'_>,
    value_kind: u8,
    limits: &EncodingLimits,
) -> Result<DecodedValue, RdbError> {
    let value = match value_kind {
        kind::STRING => {
            let bytes = input.string()?;
            Some(Value::String(match Item::of(&bytes).as_int() {
                Some(number) => StrBuf::Int(number),
                None => StrBuf::Bytes(bytes),
            }))
        }
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => {
            let list = read_list(input, value_kind, limits)?;
            (!list.is_empty()).then(|| Value::List(list))
        }
        kind::HASH
        | kind::HASH_ZIPMAP
        | kind::HASH_ZIPLIST
        | kind::HASH_LISTPACK
        | kind::HASH_VALKEY
        | kind::HASH_EXPIRING_PRE_GA
        | kind::HASH_EXPIRING_LISTPACK_PRE_GA
        | kind::HASH_EXPIRING
        | kind::HASH_EXPIRING_LISTPACK => {
            let hash = read_hash(input, value_kind, limits)?;
            (!hash.is_empty()).then(|| Value::Hash(hash))
        }
        kind::SET
        | kind::SET_INTSET
        | kind::SET_LISTPACK
        | kind::SET_EXPIRING_LISTPACK
        | kind::SET_EXPIRING => {
            let set = read_set(input, value_kind, limits)?;
            (!set.is_empty()).then(|| Value::Set(set))
        }
        kind::ZSET | kind::ZSET_TEXT | kind::ZSET_ZIPLIST | kind::ZSET_LISTPACK => {
            let zset = read_zset(input, value_kind, limits)?;
            (!zset.is_empty()).then(|| Value::ZSet(zset))
        }
        kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            Some(Value::Stream(Box::new(stream_values::read(input, value_kind)?)))
        }
        kind::ARRAY => {
            let array = array_values::read(input)?;
            (!array.is_empty()).then_some(Value::Array(array))
        }
        kind::MODULE_2 => return module_values::read(input, limits),
        kind::MODULE => {
            // The legacy module format has no opcodes, so the value cannot be skipped.
            let module = modules::type_name(input.length()?);
            return Err(RdbError::ModuleValue { key: String::new(), module });
        }
        _ => return Err(RdbError::Corrupt("invalid value type")),
    };
    Ok(value.map_or(DecodedValue::Empty, DecodedValue::Value))
}

fn pack(bytes: Vec<u8>) -> Result<Pack, RdbError> {
    Pack::from_untrusted(&bytes).map_err(|_| RdbError::Corrupt("invalid listpack"))
}

fn read_list(
    input: &mut AnyInput<'_>,
    value_kind: u8,
    limits: &EncodingLimits,
) -> Result<List, RdbError> {
    let mut list = List::new();
    match value_kind {
        kind::LIST => {
            for _ in 0..input.length()? {
                list.push_back(&input.string()?, limits);
            }
        }
        kind::LIST_ZIPLIST => push_ziplist(&mut list, &input.string()?, limits)?,
        kind::LIST_QUICKLIST => {
            for _ in 0..input.length()? {
                push_ziplist(&mut list, &input.string()?, limits)?;
            }
        }
        _ => {
            for _ in 0..input.length()? {
                match input.length()? {
                    kind::NODE_PLAIN => list.push_back(&input.string()?, limits),
                    kind::NODE_PACKED => list
                        .append_listpack(&input.string()?, limits)
                        .map_err(|_| RdbError::Corrupt("invalid listpack"))?,
                    _ => return Err(RdbError::Corrupt("invalid quicklist node")),
                }
            }
        }
    }
    Ok(list)
}

fn push_ziplist(list: &mut List, bytes: &[u8], limits: &EncodingLimits) -> Result<(), RdbError> {
    for item in ziplist(bytes)? {
        item.with_bytes(|bytes| list.push_back(bytes, limits));
    }
    Ok(())
}

fn read_hash(
    input: &mut AnyInput<'_>,
    value_kind: u8,
    limits: &EncodingLimits,
) -> Result<Hash, RdbError> {
    const CORRUPT: RdbError = RdbError::Corrupt("invalid hash");
    let mut hash = Hash::new();
    match value_kind {
        kind::HASH => {
            let len = input.length()?;
            hash = Hash::for_len(len as usize, limits);
            for _ in 0..len {
                let field = input.string()?;
                let value = input.string()?;
                if !hash.insert(&field, &value, limits) {
                    return Err(CORRUPT);
                }
            }
        }
        kind::HASH_ZIPMAP => fill_hash(&mut hash, &zipmap(&input.string()?)?, limits)?,
        kind::HASH_ZIPLIST => fill_hash(&mut hash, &ziplist(&input.string()?)?, limits)?,
        kind::HASH_LISTPACK => {
            let pack = pack(input.string()?)?;
            return Hash::from_pack(pack, limits).map_err(|_| CORRUPT);
        }
        kind::HASH_VALKEY => {
            let len = input.length()?;
            hash = Hash::for_len(len as usize, limits);
            for _ in 0..len {
                let field = input.string()?;
                let value = input.string()?;
                let at = i64::from_le_bytes(input.array()?);
                add_field(&mut hash, &field, &value, (at != -1).then_some(at), limits)?;
            }
        }
        kind::HASH_EXPIRING | kind::HASH_EXPIRING_PRE_GA => {
            // The released format stores `time - earliest + 1`; the pre-release one stores absolute
            // times.
            let base = match value_kind {
                kind::HASH_EXPIRING => i64::from_le_bytes(input.array()?).checked_sub(1),
                _ => Some(0),
            };
            let base = base.ok_or(CORRUPT)?;
            let len = input.length()?;
            hash = Hash::for_len(len as usize, limits);
            for _ in 0..len {
                let at = match input.length()? {
                    0 => None,
                    at => Some(
                        i64::try_from(at)
                            .ok()
                            .and_then(|at| at.checked_add(base))
                            .ok_or(CORRUPT)?,
                    ),
                };
                let field = input.string()?;
                let value = input.string()?;
                add_field(&mut hash, &field, &value, at, limits)?;
            }
        }
        _ => {
            if value_kind == kind::HASH_EXPIRING_LISTPACK {
                let _earliest: [u8; 8] = input.array()?;
            }
            let pack = pack(input.string()?)?;
            let items: Vec<Item<'_>> = pack.iter().collect();
            let (triples, []) = items.as_chunks::<3>() else { return Err(CORRUPT) };
            for [field, value, at] in triples {
                let at = at.as_int().ok_or(CORRUPT)?;
                let at = (at != 0).then_some(at);
                field.with_bytes(|field| {
                    value.with_bytes(|value| add_field(&mut hash, field, value, at, limits))
                })?;
            }
        }
    }
    Ok(hash)
}

/// Adds a field with an optional expiry time. Rejects negative times, which no client can set.
fn add_field(
    hash: &mut Hash,
    field: &[u8],
    value: &[u8],
    at: Option<i64>,
    limits: &EncodingLimits,
) -> Result<(), RdbError> {
    let is_new = hash.insert(field, value, limits);
    if !is_new || at.is_some_and(|at| at < 0) {
        return Err(RdbError::Corrupt("invalid hash"));
    }
    if at.is_some() {
        hash.set_member_expiry(field, at.map(UnixMillis));
    }
    Ok(())
}

/// Reads all field names, then all values.
pub(crate) fn read_compact_hash(
    input: &mut AnyInput<'_>,
    value_kind: u8,
    limits: &EncodingLimits,
) -> Result<DecodedValue, RdbError> {
    const CORRUPT: RdbError = RdbError::Corrupt("invalid compact hash");
    let fields: Vec<_> = match input.length()? {
        0 => pack(input.string()?)?.iter().map(Item::to_vec).collect(),
        1 => (0..input.length()?).map(|_| input.string()).collect::<Result<_, _>>()?,
        _ => return Err(CORRUPT),
    };
    let values: Vec<_> = match value_kind {
        // The first item is the ID of the source's template.
        kind::HASH_COMPACT_LISTPACK => {
            pack(input.string()?)?.iter().skip(1).map(Item::to_vec).collect()
        }
        _ => fields.iter().map(|_| input.string()).collect::<Result<_, _>>()?,
    };
    let mut hash = Hash::for_len(fields.len(), limits);
    let is_valid = !fields.is_empty()
        && fields.len() == values.len()
        && fields.iter().zip(&values).all(|(field, value)| hash.insert(field, value, limits));
    if is_valid { Ok(DecodedValue::Value(Value::Hash(hash))) } else { Err(CORRUPT) }
}

fn fill_hash(hash: &mut Hash, items: &[Item<'_>], limits: &EncodingLimits) -> Result<(), RdbError> {
    const CORRUPT: RdbError = RdbError::Corrupt("invalid hash");
    let (pairs, []) = items.as_chunks::<2>() else { return Err(CORRUPT) };
    for [field, value] in pairs {
        let is_new = field.with_bytes(|field| value.with_bytes(|v| hash.insert(field, v, limits)));
        if !is_new {
            return Err(CORRUPT);
        }
    }
    Ok(())
}

fn read_set(
    input: &mut AnyInput<'_>,
    value_kind: u8,
    limits: &EncodingLimits,
) -> Result<Set, RdbError> {
    const CORRUPT: RdbError = RdbError::Corrupt("invalid set");
    match value_kind {
        kind::SET_EXPIRING_LISTPACK | kind::SET_EXPIRING => {
            member_ttls::read_redis_set(input, value_kind, limits)
        }
        kind::SET_INTSET => {
            let ints = IntSet::from_untrusted(&input.string()?).map_err(|_| CORRUPT)?;
            Ok(Set::from_ints(ints, limits))
        }
        kind::SET_LISTPACK => {
            let pack = pack(input.string()?)?;
            Set::from_pack(pack, limits).map_err(|_| CORRUPT)
        }
        _ => {
            let mut set = Set::new();
            let len = input.length()?;
            for index in 0..len {
                let member = input.string()?;
                if index == 0 {
                    set = Set::for_len(len as usize, &member, limits);
                }
                if !set.insert(&member, limits) {
                    return Err(CORRUPT);
                }
            }
            Ok(set)
        }
    }
}

fn read_zset(
    input: &mut AnyInput<'_>,
    value_kind: u8,
    limits: &EncodingLimits,
) -> Result<SortedSet, RdbError> {
    const CORRUPT: RdbError = RdbError::Corrupt("invalid sorted set");
    let mut zset = SortedSet::new();
    let add = |zset: &mut SortedSet, member: &[u8], score: f64| {
        let is_new = !score.is_nan() && zset.insert(member, score, limits).is_none();
        if is_new { Ok(()) } else { Err(CORRUPT) }
    };
    match value_kind {
        kind::ZSET_LISTPACK => {
            let pack = pack(input.string()?)?;
            return SortedSet::from_pack(pack, limits).map_err(|_| CORRUPT);
        }
        kind::ZSET_ZIPLIST => {
            let bytes = input.string()?;
            let items = ziplist(&bytes)?;
            let (pairs, []) = items.as_chunks::<2>() else { return Err(CORRUPT) };
            for [member, score] in pairs {
                let score = double(*score).ok_or(CORRUPT)?;
                member.with_bytes(|member| add(&mut zset, member, score))?;
            }
        }
        _ => {
            let len = input.length()?;
            zset = SortedSet::for_len(len as usize, limits);
            for _ in 0..len {
                let member = input.string()?;
                let score = if value_kind == kind::ZSET {
                    input.binary_double()?
                } else {
                    input.text_double()?
                };
                add(&mut zset, &member, score)?;
            }
        }
    }
    Ok(zset)
}

fn double(item: Item<'_>) -> Option<f64> {
    match item {
        Item::Int(number) => Some(number as f64),
        Item::Bytes(bytes) => std::str::from_utf8(bytes).ok()?.parse().ok(),
    }
}
