//! `ZPOPMIN`, `ZPOPMAX`, `ZMPOP`.

use std::ops::Range;

use slotward_crdt::Kind as ElementKind;
use slotward_keyspace::{End, Key};
use slotward_resp::Protocol;

use crate::call::Call;
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::list::{parse_numkeys, reply_item};
use crate::number::parse_integer;
use crate::zset::bounds::delete_if_emptied;

pub(super) fn zpopmin(call: &mut Call<'_>) -> Result<(), CmdError> {
    pop(call, End::Front)
}

pub(super) fn zpopmax(call: &mut Call<'_>) -> Result<(), CmdError> {
    pop(call, End::Back)
}

fn pop(call: &mut Call<'_>, end: End) -> Result<(), CmdError> {
    let count = match call.argv.len() {
        2 => 1,
        3 => {
            let count = parse_integer(call.arg(2)).filter(|count| *count >= 0);
            count.ok_or(CmdError::MustBePositive)? as usize
        }
        _ => return Err(CmdError::Syntax),
    };
    let nested = call.argv.len() == 3 && call.reply.protocol() == Protocol::Resp3;
    let key = call.key(1);
    let len = call.db.zset(&key)?.map_or(0, |set| set.len());
    let count = count.min(len);
    call.reply.array(if nested { count } else { count * 2 });
    if count > 0 {
        pop_members(call, &key, end, count, nested)?;
    }
    Ok(())
}

/// Pops `count` members and writes them. `count` must not exceed the set's length.
pub(super) fn pop_members(
    call: &mut Call<'_>,
    key: &Key<'_>,
    end: End,
    count: usize,
    nested: bool,
) -> Result<(), CmdError> {
    let Some(set) = call.db.zset_mut(key)? else { return Ok(()) };
    let reply = &mut *call.reply;
    for _ in 0..count {
        set.pop_with(end, |item, score| {
            if nested {
                reply.array(2);
            }
            reply_item(reply, item);
            reply.double(score);
            if call.effects.elements.are_tracked() {
                item.with_bytes(|member| {
                    call.effects.elements.removed(key, ElementKind::SortedSet, member)
                });
            }
        });
    }
    let emptied = set.is_empty();
    call.effects.add_changes(count as u64);
    let event = if end == End::Front { "zpopmin" } else { "zpopmax" };
    call.notify(EventClass::ZSET, event, key.bytes);
    delete_if_emptied(call, key, emptied);
    Ok(())
}

pub(super) fn zmpop(call: &mut Call<'_>) -> Result<(), CmdError> {
    let (keys, end, count) = parse_pop_many(call, 1)?;
    if !pop_first_non_empty(call, keys, end, count)? {
        call.reply.null_array();
    }
    Ok(())
}

/// Parses `numkeys key… MIN|MAX [COUNT count]` at `index`. Returns the key range, the end to pop
/// from and the count.
pub(super) fn parse_pop_many(
    call: &Call<'_>,
    index: usize,
) -> Result<(Range<usize>, End, usize), CmdError> {
    let keys_end = parse_numkeys(call, index)?;
    let end = match call.argv.get(keys_end) {
        Some(word) if word.eq_ignore_ascii_case(b"MIN") => End::Front,
        Some(word) if word.eq_ignore_ascii_case(b"MAX") => End::Back,
        _ => return Err(CmdError::Syntax),
    };
    let count = match call.argv.len() - keys_end {
        1 => 1,
        3 if call.is_keyword(keys_end + 1, "COUNT") => {
            let count = call.int(keys_end + 2).ok().filter(|count| *count > 0);
            count.ok_or(CmdError::text("ERR count should be greater than 0"))? as usize
        }
        _ => return Err(CmdError::Syntax),
    };
    Ok((index + 1..keys_end, end, count))
}

/// Pops from the first non-empty sorted set. Returns false if there is none.
pub(super) fn pop_first_non_empty(
    call: &mut Call<'_>,
    keys: Range<usize>,
    end: End,
    count: usize,
) -> Result<bool, CmdError> {
    for index in keys {
        let key = call.key(index);
        if !call.is_locked(&key) {
            continue;
        }
        let Some(len) = call.db.zset(&key)?.map(|set| set.len()) else { continue };
        let count = count.min(len);
        call.reply.array(2);
        call.reply.bulk(key.bytes);
        call.reply.array(count);
        pop_members(call, &key, end, count, true)?;
        let name: &[u8] = if end == End::Front { b"ZPOPMIN" } else { b"ZPOPMAX" };
        call.effects.propagate([name, key.bytes, count.to_string().as_bytes()]);
        return Ok(true);
    }
    Ok(false)
}
