//! `XCLAIM`, `XAUTOCLAIM`, and the propagation of deliveries.

use std::ops::Range;

use slotward_keyspace::{
    ExpiryPolicy, Key, PendingEntry, Stream, StreamGroup, StreamId, StreamLog,
};
use slotward_resp::Reply;
use slotward_types::UnixMillis;

use super::ids::{self, parse_start};
use super::no_such_key_or_group;
use super::range::{id_text, reply_entry, reply_id};
use crate::call::Call;
use crate::effects::{Effects, EventClass};
use crate::error::CmdError;
use crate::number::parse_integer;

/// Refuses to claim `count` entries for very long names, which are propagated once per entry.
pub(super) fn check_name_copies(
    call: &mut Call<'_>,
    key: &Key<'_>,
    names: [&[u8]; 2],
    count: usize,
) -> Result<(), CmdError> {
    const ORDINARY_BYTES_MAX: usize = 8 << 10;
    let bytes = key.bytes.len() + names[0].len() + names[1].len();
    if bytes <= ORDINARY_BYTES_MAX {
        return Ok(());
    }
    let entries = call.db.stream(key)?.map_or(0, |stream| stream.log().len());
    call.settings.memory_limit.check_items(entries.min(count as u64), bytes as u64)
}

/// A call's changes to a consumer group, as commands to propagate.
pub(super) struct GroupChanges<'a> {
    key: &'a [u8],
    group: &'a [u8],
    commands: Vec<Vec<Vec<u8>>>,
}

impl<'a> GroupChanges<'a> {
    pub(super) fn new(key: &'a [u8], group: &'a [u8]) -> GroupChanges<'a> {
        GroupChanges { key, group, commands: Vec::new() }
    }

    fn push(&mut self, args: &[&[u8]]) {
        self.commands.push(args.iter().map(|word| word.to_vec()).collect());
    }

    /// Records a pending entry's state. If the entry does not exist on replay, it is removed from
    /// the PEL.
    pub(super) fn record_claim(
        &mut self,
        consumer: &[u8],
        id: StreamId,
        pending: &PendingEntry,
        last_id: StreamId,
    ) {
        let id = id_text(id);
        let last_id = id_text(last_id);
        let time = pending.delivered_at.0.to_string();
        let count = pending.deliveries.to_string();
        self.push(&[
            b"XCLAIM",
            self.key,
            self.group,
            consumer,
            b"0",
            id.as_bytes(),
            b"TIME",
            time.as_bytes(),
            b"RETRYCOUNT",
            count.as_bytes(),
            b"FORCE",
            b"JUSTID",
            b"LASTID",
            last_id.as_bytes(),
        ]);
    }

    /// Records an entry's removal from the PEL.
    pub(super) fn record_ack(&mut self, id: StreamId) {
        let id = id_text(id);
        self.push(&[b"XACK", self.key, self.group, id.as_bytes()]);
    }

    /// Records the group's read position.
    pub(super) fn record_position(&mut self, group: &StreamGroup) {
        let id = id_text(group.last_id);
        let read = group.entries_read.map_or("-1".to_owned(), |read| read.to_string());
        self.push(&[
            b"XGROUP",
            b"SETID",
            self.key,
            self.group,
            id.as_bytes(),
            b"ENTRIESREAD",
            read.as_bytes(),
        ]);
    }

    /// Records the creation of a consumer.
    pub(super) fn record_consumer(&mut self, consumer: &[u8]) {
        self.push(&[b"XGROUP", b"CREATECONSUMER", self.key, self.group, consumer]);
    }

    /// Propagates the recorded commands.
    pub(super) fn propagate(self, effects: &mut Effects) {
        effects.propagate_nothing();
        for command in &self.commands {
            effects.propagate(command.iter().map(Vec::as_slice));
        }
        effects.add_changes(self.commands.len() as u64);
    }
}

/// Updates the consumer's seen time, creating it if needed. Returns whether it was created.
pub(super) fn touch_consumer(group: &mut StreamGroup, name: &[u8], now: UnixMillis) -> bool {
    let is_new = group.add_consumer(name, now);
    if let Some(consumer) = group.consumer_mut(name) {
        consumer.seen_at = now;
    }
    is_new
}

/// The options of `XCLAIM`.
struct ClaimOptions {
    ids: Range<usize>,
    delivered_at: UnixMillis,
    deliveries: Option<u64>,
    force: bool,
    just_id: bool,
    last_id: StreamId,
}

impl ClaimOptions {
    fn parse(call: &Call<'_>) -> Result<ClaimOptions, CmdError> {
        let now = call.now();
        let argc = call.argv.len();
        let is_id = |index: &usize| ids::parse(call.arg(*index), 0).is_ok();
        let ids_end = (5..argc).find(|index| !is_id(index)).unwrap_or(argc);
        let mut claim = ClaimOptions {
            ids: 5..ids_end,
            delivered_at: now,
            deliveries: None,
            force: false,
            just_id: false,
            last_id: StreamId::MIN,
        };
        let number =
            |index: usize, text| parse_integer(call.arg(index)).ok_or(CmdError::text(text));
        let mut time = None;
        let mut index = ids_end;
        while index < argc {
            let has_more = index + 1 < argc;
            if call.is_keyword(index, "FORCE") {
                claim.force = true;
            } else if call.is_keyword(index, "JUSTID") {
                claim.just_id = true;
            } else if has_more && call.is_keyword(index, "IDLE") {
                let idle = number(index + 1, "ERR Invalid IDLE option argument for XCLAIM")?;
                time = Some(now.0.saturating_sub(idle));
                index += 1;
            } else if has_more && call.is_keyword(index, "TIME") {
                time = Some(number(index + 1, "ERR Invalid TIME option argument for XCLAIM")?);
                index += 1;
            } else if has_more && call.is_keyword(index, "RETRYCOUNT") {
                let text = "ERR Invalid RETRYCOUNT option argument for XCLAIM";
                // Version 0.2 logged counts above `i64::MAX`.
                let logged = str::from_utf8(call.arg(index + 1)).ok().and_then(|n| n.parse().ok());
                claim.deliveries = match logged {
                    Some(count) if call.db.policy() == ExpiryPolicy::Ignore => Some(count),
                    _ => u64::try_from(number(index + 1, text)?).ok(),
                };
                index += 1;
            } else if has_more && call.is_keyword(index, "LASTID") {
                claim.last_id = call.stream_id(index + 1)?;
                index += 1;
            } else {
                let option = String::from_utf8_lossy(call.arg(index)).into_owned();
                let text = format!("ERR Unrecognized XCLAIM option '{option}'");
                return Err(CmdError::Other(text.into()));
            }
            index += 1;
        }
        // Negative or future times default to now, except in replicated commands.
        let is_replayed = call.db.policy() == ExpiryPolicy::Ignore;
        if let Some(time) = time.filter(|time| is_replayed || (0..=now.0).contains(time)) {
            claim.delivered_at = UnixMillis(time);
        }
        Ok(claim)
    }
}

/// The state of a claim in progress.
struct Claimer<'c, 'd> {
    consumer: &'c [u8],
    now: UnixMillis,
    just_id: bool,
    reply: &'c mut Reply,
    count: usize,
    changes: &'c mut GroupChanges<'d>,
}

impl Claimer<'_, '_> {
    /// Assigns an existing entry to the consumer.
    fn assign(
        &mut self,
        log: &StreamLog,
        group: &mut StreamGroup,
        id: StreamId,
        at: UnixMillis,
        deliveries: u64,
    ) {
        group.assign(id, self.consumer, at, deliveries);
        if let Some(consumer) = group.consumer_mut(self.consumer) {
            consumer.active_at = Some(self.now);
        }
        match log.get(id).filter(|_| !self.just_id) {
            Some(entry) => reply_entry(self.reply, &entry),
            None => reply_id(self.reply, id),
        }
        self.count += 1;
        let pending = group.pending(id).expect("an assigned entry is pending");
        self.changes.record_claim(self.consumer, id, pending, group.last_id);
    }
}

/// Parses the `min-idle-time` argument.
fn parse_min_idle(call: &Call<'_>, text: &'static str) -> Result<i64, CmdError> {
    Ok(parse_integer(call.arg(4)).ok_or(CmdError::text(text))?.max(0))
}

fn is_idle(pending: &PendingEntry, now: UnixMillis, min_idle_ms: i64) -> bool {
    min_idle_ms == 0 || now.0.saturating_sub(pending.delivered_at.0) >= min_idle_ms
}

/// Checks the size of these entries, which may be repeated, before any is claimed.
fn check_reply_size(call: &mut Call<'_>, key: &Key<'_>, ids: &[StreamId]) -> Result<(), CmdError> {
    let limit = call.settings.memory_limit;
    let may_exceed = |stream: &&Stream| stream.heap_bytes().saturating_mul(ids.len()) > limit.bytes;
    let Some(stream) = call.db.stream(key)?.filter(may_exceed) else { return Ok(()) };
    let mut scratch = Reply::default();
    let mut bytes = 0;
    for entry in ids.iter().filter_map(|id| stream.log().get(*id)) {
        scratch.truncate(0);
        reply_entry(&mut scratch, &entry);
        bytes += scratch.len();
        limit.check(bytes)?;
    }
    Ok(())
}

pub(super) fn xclaim(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let name = call.arg(2);
    let consumer = call.arg(3);
    let now = call.now();
    if call.db.stream(&key)?.is_none_or(|stream| stream.group(name).is_none()) {
        return Err(no_such_key_or_group(key.bytes, name, ""));
    }
    let min_idle_ms = parse_min_idle(call, "ERR Invalid min-idle-time argument for XCLAIM")?;
    let claim = ClaimOptions::parse(call)?;
    let ids = call.stream_ids(claim.ids.clone())?;
    check_name_copies(call, &key, [name, consumer], ids.len())?;
    if !claim.just_id {
        check_reply_size(call, &key, &ids)?;
    }
    let mut changes = GroupChanges::new(key.bytes, name);
    let head = call.reply.deferred_array();
    let stream = call.db.stream_mut(&key)?.ok_or(CmdError::NoSuchKey)?;
    let mut claimer = Claimer {
        consumer,
        now,
        just_id: claim.just_id,
        reply: call.reply,
        count: 0,
        changes: &mut changes,
    };
    let is_new = stream.with_group(name, |log, group| {
        let advances = claim.last_id > group.last_id;
        if advances {
            group.last_id = claim.last_id;
        }
        let is_new = touch_consumer(group, consumer, now);
        if is_new {
            claimer.changes.record_consumer(consumer);
        }
        for id in ids {
            claim_one(&mut claimer, log, group, id, &claim, min_idle_ms);
        }
        if advances {
            claimer.changes.record_position(group);
        }
        is_new
    });
    let count = claimer.count;
    call.reply.set_len(head, count);
    finish(call, key.bytes, is_new == Some(true), changes);
    Ok(())
}

fn finish(call: &mut Call<'_>, key: &[u8], is_new: bool, changes: GroupChanges<'_>) {
    call.db.mark_unchanged();
    if is_new {
        call.notify(EventClass::STREAM, "xgroup-createconsumer", key);
    }
    changes.propagate(call.effects);
}

fn claim_one(
    claimer: &mut Claimer<'_, '_>,
    log: &StreamLog,
    group: &mut StreamGroup,
    id: StreamId,
    claim: &ClaimOptions,
    min_idle_ms: i64,
) {
    let pending = group.pending(id).copied();
    if !log.contains(id) {
        if group.acknowledge(id) {
            claimer.changes.record_ack(id);
        }
        return;
    }
    let count = match pending {
        None if !claim.force => return,
        None => 1,
        Some(pending) => {
            let is_owned = group.owner(&pending).is_some();
            if is_owned && !is_idle(&pending, claimer.now, min_idle_ms) {
                return;
            }
            pending.deliveries
        }
    };
    let new_count = if claim.just_id { count } else { count.saturating_add(1) };
    let deliveries = claim.deliveries.unwrap_or(new_count);
    claimer.assign(log, group, id, claim.delivered_at, deliveries);
}

/// Number of pending entries scanned per requested entry.
const ATTEMPTS_FACTOR: usize = 10;
const COUNT_DEFAULT: usize = 100;
/// As in Redis, the byte size of the ID list must fit a machine word.
const COUNT_MAX: i64 = i64::MAX / 16;

pub(super) fn xautoclaim(call: &mut Call<'_>) -> Result<(), CmdError> {
    let min_idle_ms = parse_min_idle(call, "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = parse_start(call.arg(5))?;
    let mut max = COUNT_DEFAULT;
    let mut just_id = false;
    let mut index = 6;
    while index < call.argv.len() {
        if call.is_keyword(index, "COUNT") && index + 1 < call.argv.len() {
            let count = parse_integer(call.arg(index + 1)).filter(|n| (1..=COUNT_MAX).contains(n));
            max = count.ok_or(CmdError::text("ERR COUNT must be > 0"))? as usize;
            index += 1;
        } else if call.is_keyword(index, "JUSTID") {
            just_id = true;
        } else {
            return Err(CmdError::Syntax);
        }
        index += 1;
    }
    let key = call.key(1);
    let name = call.arg(2);
    let consumer = call.arg(3);
    let now = call.now();
    if call.db.stream(&key)?.is_none_or(|stream| stream.group(name).is_none()) {
        return Err(no_such_key_or_group(key.bytes, name, ""));
    }
    check_name_copies(call, &key, [name, consumer], max)?;
    let mut changes = GroupChanges::new(key.bytes, name);
    call.reply.array(3);
    let cursor = call.reply.len();
    let head = call.reply.deferred_array();
    let stream = call.db.stream_mut(&key)?.ok_or(CmdError::NoSuchKey)?;
    let mut claimer =
        Claimer { consumer, now, just_id, reply: call.reply, count: 0, changes: &mut changes };
    let outcome = stream.with_group(name, |log, group| {
        let is_new = touch_consumer(group, consumer, now);
        if is_new {
            claimer.changes.record_consumer(consumer);
        }
        let (next, deleted) = claim_idle(&mut claimer, log, group, start, max, min_idle_ms);
        (is_new, next, deleted)
    });
    let count = claimer.count;
    let (is_new, next, deleted) = outcome.expect("the group exists");
    call.reply.set_len(head, count);
    insert_id(call.reply, cursor, next);
    call.reply.array(deleted.len());
    deleted.iter().for_each(|id| reply_id(call.reply, *id));
    finish(call, key.bytes, is_new, changes);
    Ok(())
}

/// Inserts an ID into the reply at byte offset `at`.
fn insert_id(reply: &mut Reply, at: usize, id: StreamId) {
    let tail = reply.as_bytes()[at..].to_vec();
    reply.truncate(at);
    reply_id(reply, id);
    reply.raw(&tail);
}

/// Claims idle entries starting at `start`. Returns the next cursor and the IDs of deleted entries.
fn claim_idle(
    claimer: &mut Claimer<'_, '_>,
    log: &StreamLog,
    group: &mut StreamGroup,
    start: StreamId,
    max: usize,
    min_idle_ms: i64,
) -> (StreamId, Vec<StreamId>) {
    let mut deleted = Vec::new();
    let mut from = Some(start);
    let mut attempts = max.saturating_mul(ATTEMPTS_FACTOR);
    while attempts > 0 && claimer.count + deleted.len() < max {
        attempts -= 1;
        let Some(at) = from else { break };
        let Some((id, pending)) = group.pending_from(at).next() else { break };
        let pending = *pending;
        from = id.next();
        if !log.contains(id) {
            group.acknowledge(id);
            claimer.changes.record_ack(id);
            deleted.push(id);
        } else if group.owner(&pending).is_none() || is_idle(&pending, claimer.now, min_idle_ms) {
            let count = pending.deliveries;
            let count = if claimer.just_id { count } else { count.saturating_add(1) };
            claimer.assign(log, group, id, claimer.now, count);
        }
    }
    let next = from.and_then(|from| group.pending_from(from).next());
    (next.map_or(StreamId::MIN, |(id, _)| id), deleted)
}
