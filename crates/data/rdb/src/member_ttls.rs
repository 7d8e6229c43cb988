//! Sets and sorted sets whose members have TTLs.
//!
//! They are written as module types, which other servers refuse by name: the number of members, then
//! each member, its score in a sorted set, and its expiry time plus one, or 0. The set types of Redis
//! 8.12 are only read, because no server was available to test writing them.

use slotward_keyspace::{EncodingLimits, Expiring, Item, Pack, Set, SortedSet, Value};
use slotward_types::{ReadParts, UnixMillis, WriteParts};

use crate::error::RdbError;
use crate::input::AnyInput;
use crate::modules::{END, PartReader, PartWriter, module_type_id};
use crate::output::Output;
use crate::values::write_type_and_key;
use crate::wire::kind;

pub(crate) const SET_ID: u64 = module_type_id(b"sw-setttl", 0);
pub(crate) const ZSET_ID: u64 = module_type_id(b"sw-zstttl", 0);

const CORRUPT: RdbError = RdbError::Corrupt("invalid set with member TTLs");
const EXPIRY_TIME_MAX: u64 = (1 << 48) - 1;

pub(crate) fn write_set(out: &mut Output<'_>, key: &[u8], set: &Set) {
    write(out, key, SET_ID, set, set.iter().map(|member| (member, None)));
}

pub(crate) fn write_zset(out: &mut Output<'_>, key: &[u8], zset: &SortedSet) {
    write(out, key, ZSET_ID, zset, zset.iter().map(|(member, score)| (member, Some(score))));
}

fn write<'a>(
    out: &mut Output<'_>,
    key: &[u8],
    type_id: u64,
    collection: &dyn Expiring,
    members: impl Iterator<Item = (Item<'a>, Option<f64>)>,
) {
    write_header(out, key, type_id, collection.member_count());
    for (member, score) in members {
        member.with_bytes(|member| {
            write_member(out, member, score, collection.member_expiry(member))
        });
    }
    out.number(END);
}

/// Begins a value. Its `len` members and [`END`] must follow.
pub(crate) fn write_header(out: &mut Output<'_>, key: &[u8], type_id: u64, len: usize) {
    write_type_and_key(out, kind::MODULE_2, key);
    out.number(type_id);
    PartWriter(out).number(len as u64);
}

pub(crate) fn write_member(
    out: &mut Output<'_>,
    member: &[u8],
    score: Option<f64>,
    expires_at: Option<UnixMillis>,
) {
    let mut parts = PartWriter(out);
    parts.string(member);
    score.into_iter().for_each(|score| parts.double(score));
    parts.number(expires_at.map_or(0, |at| at.0 as u64 + 1));
}

/// Reads one of the two module types.
pub(crate) fn read(
    parts: &mut PartReader<'_, '_>,
    type_id: u64,
    limits: &EncodingLimits,
) -> Result<Value, RdbError> {
    let mut set = Set::new();
    let mut zset = SortedSet::new();
    for _ in 0..Some(parts.number()?).filter(|count| *count > 0).ok_or(CORRUPT)? {
        let member = parts.string()?;
        if type_id == SET_ID {
            add(&mut set, &member, parts.number()?.checked_sub(1), limits)?;
            continue;
        }
        let score = parts.double()?;
        if score.is_nan() || zset.insert(&member, score, limits).is_some() {
            return Err(CORRUPT);
        }
        zset.set_member_expiry(&member, checked_time(parts.number()?.checked_sub(1))?);
    }
    Ok(if type_id == SET_ID { Value::Set(set) } else { Value::ZSet(zset) })
}

/// Reads a set of Redis 8.12.
pub(crate) fn read_redis_set(
    input: &mut AnyInput<'_>,
    value_kind: u8,
    limits: &EncodingLimits,
) -> Result<Set, RdbError> {
    let mut set = Set::new();
    let earliest = u64::from_le_bytes(input.array()?);
    if value_kind == kind::SET_EXPIRING {
        for _ in 0..input.length()? {
            let at = input.length()?.checked_sub(1).map(|offset| offset.saturating_add(earliest));
            add(&mut set, &input.string()?, at, limits)?;
        }
        return Ok(set);
    }
    let pack = Pack::from_untrusted(&input.string()?).map_err(|_| CORRUPT)?;
    let mut items = pack.iter();
    while let Some(member) = items.next() {
        let at = items.next().and_then(|at| at.as_int()).ok_or(CORRUPT)? as u64;
        add(&mut set, &member.to_vec(), (at != 0).then_some(at), limits)?;
    }
    Ok(set)
}

fn add(
    set: &mut Set,
    member: &[u8],
    at: Option<u64>,
    limits: &EncodingLimits,
) -> Result<(), RdbError> {
    if !set.insert(member, limits) {
        return Err(CORRUPT);
    }
    set.set_member_expiry(member, checked_time(at)?);
    Ok(())
}

pub(crate) fn checked_time(at: Option<u64>) -> Result<Option<UnixMillis>, RdbError> {
    if at > Some(EXPIRY_TIME_MAX) { Err(CORRUPT) } else { Ok(at.map(|at| UnixMillis(at as i64))) }
}
