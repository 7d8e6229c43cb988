//! `XDEL`, `XDELEX`, `XACK`, `XACKDEL`.

use std::ops::Range;

use slotward_keyspace::{Key, RefPolicy, Stream, StreamId};

use super::active::report_references;
use super::add::references;
use crate::call::Call;
use crate::changes::Changes;
use crate::effects::EventClass;
use crate::error::CmdError;

/// Per-ID result codes of `XDELEX` and `XACKDEL`.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const REFERENCED: i64 = 2;

pub(super) fn xdel(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    if call.db.stream(&key)?.is_none() {
        call.reply.integer(0);
        return Ok(());
    }
    let ids = call.stream_ids(2..call.argv.len())?;
    let stream = call.db.stream_mut(&key)?.ok_or(CmdError::NoSuchKey)?;
    let removed = ids
        .iter()
        .filter(|id| stream.remove(**id, RefPolicy::Keep))
        .inspect(|id| call.effects.elements.entry_removed(&key, **id))
        .count();
    if removed == 0 {
        call.db.mark_unchanged();
    } else {
        call.effects.add_changes(removed as u64);
        call.notify(EventClass::STREAM, "xdel", key.bytes);
    }
    call.reply.integer(removed as i64);
    Ok(())
}

pub(super) fn xack(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let group = call.arg(2);
    if call.db.stream(&key)?.is_none_or(|stream| stream.group(group).is_none()) {
        call.reply.integer(0);
        return Ok(());
    }
    let ids = call.stream_ids(3..call.argv.len())?;
    let stream = call.db.stream_mut(&key)?.ok_or(CmdError::NoSuchKey)?;
    let acknowledged = stream.with_group(group, |_, state| {
        let acknowledged = ids.iter().filter(|id| state.acknowledge(**id));
        acknowledged.inspect(|id| call.effects.elements.acknowledged(&key, group, **id)).count()
    });
    // As in Redis, PEL changes do not trigger `WATCH`.
    call.db.mark_unchanged();
    let acknowledged = acknowledged.unwrap_or(0);
    call.effects.add_changes(acknowledged as u64);
    call.reply.integer(acknowledged as i64);
    Ok(())
}

/// Parses `[KEEPREF|DELREF|ACKED] IDS numids id…`, in any order, starting at `index`.
fn parse_ids(call: &Call<'_>, mut index: usize) -> Result<(RefPolicy, Range<usize>), CmdError> {
    let mut ref_policy = None;
    let mut ids = None;
    while index < call.argv.len() {
        if let (None, Some(references)) = (ref_policy, references(call, index)) {
            ref_policy = Some(references);
            index += 1;
        } else if ids.is_none() && call.is_keyword(index, "IDS") && index + 2 < call.argv.len() {
            let range = call.counted_ids(index + 1)?;
            index = range.end;
            ids = Some(range);
        } else {
            return Err(CmdError::Syntax);
        }
    }
    let ids = ids.ok_or(CmdError::text("ERR IDS option is required"))?;
    Ok((ref_policy.unwrap_or_default(), ids))
}

/// Removes an entry, if its references allow it.
fn remove(
    stream: &mut Stream,
    key: &Key<'_>,
    id: StreamId,
    references: RefPolicy,
    changes: &mut Changes,
) -> i64 {
    if references == RefPolicy::Remove {
        report_references(stream, key, id, changes);
    }
    if references == RefPolicy::Acked && stream.is_referenced(id) {
        REFERENCED
    } else if stream.remove(id, references) {
        changes.entry_removed(key, id);
        DELETED
    } else {
        NOT_FOUND
    }
}

fn reply_outcomes(call: &mut Call<'_>, outcomes: &[i64]) {
    call.reply.array(outcomes.len());
    outcomes.iter().for_each(|outcome| call.reply.integer(*outcome));
}

pub(super) fn xdelex(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    call.db.stream(&key)?;
    let (references, range) = parse_ids(call, 2)?;
    let count = range.len();
    let ids = call.stream_ids(range);
    let Some(stream) = call.db.stream_mut(&key)? else {
        reply_outcomes(call, &vec![NOT_FOUND; count]);
        return Ok(());
    };
    let ids = match ids {
        Ok(ids) => ids,
        Err(error) => {
            call.db.mark_unchanged();
            return Err(error);
        }
    };
    let len_before = stream.log().len();
    let pending = pending_count(stream);
    let outcomes: Vec<i64> = ids
        .iter()
        .map(|id| remove(stream, &key, *id, references, &mut call.effects.elements))
        .collect();
    let removed = len_before - stream.log().len();
    let pending_removed = pending - pending_count(stream);
    if removed == 0 && pending_removed == 0 {
        call.db.mark_unchanged();
    }
    call.effects.add_changes(removed.max(u64::from(pending_removed > 0)));
    if removed > 0 {
        call.notify(EventClass::STREAM, "xdel", key.bytes);
    }
    reply_outcomes(call, &outcomes);
    Ok(())
}

fn pending_count(stream: &Stream) -> usize {
    stream.groups().map(|(_, group)| group.pending_count()).sum()
}

pub(super) fn xackdel(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let group = call.arg(2);
    let has_group = call.db.stream(&key)?.is_some_and(|stream| stream.group(group).is_some());
    let (references, range) = parse_ids(call, 3)?;
    if !has_group {
        reply_outcomes(call, &vec![NOT_FOUND; range.len()]);
        return Ok(());
    }
    let ids = call.stream_ids(range)?;
    let stream = call.db.stream_mut(&key)?.ok_or(CmdError::NoSuchKey)?;
    let len_before = stream.log().len();
    let mut acknowledged = 0;
    let mut outcomes = Vec::with_capacity(ids.len());
    for id in ids {
        if stream.with_group(group, |_, group| group.acknowledge(id)) != Some(true) {
            outcomes.push(NOT_FOUND);
            continue;
        }
        acknowledged += 1;
        call.effects.elements.acknowledged(&key, group, id);
        // An acknowledged entry counts as deleted even if it was deleted earlier.
        outcomes
            .push(remove(stream, &key, id, references, &mut call.effects.elements).max(DELETED));
    }
    let removed = len_before - stream.log().len();
    if removed == 0 {
        call.db.mark_unchanged();
    } else {
        call.notify(EventClass::STREAM, "xdel", key.bytes);
    }
    call.effects.add_changes(acknowledged);
    reply_outcomes(call, &outcomes);
    Ok(())
}
