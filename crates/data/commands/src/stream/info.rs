//! `XINFO`.

use slotward_keyspace::{Stream, StreamConsumer, StreamEntry, StreamGroup, StreamId};
use slotward_resp::Reply;
use slotward_types::UnixMillis;

use super::group_not_found;
use super::idempotent::limits_of;
use super::range::{reply_entries, reply_entry, reply_id};
use crate::call::Call;
use crate::error::CmdError;

/// Default length limit of each list in a `FULL` reply.
const FULL_COUNT: usize = 10;

fn syntax_error(call: &Call<'_>) -> CmdError {
    let subcommand = String::from_utf8_lossy(call.arg(1)).into_owned();
    let text = format!(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try XINFO HELP."
    );
    CmdError::Other(text.into())
}

pub(super) fn xinfo_stream(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    let argc = call.argv.len();
    call.db.stream(&key)?.ok_or(CmdError::NoSuchKey)?;
    let mut count = FULL_COUNT;
    if argc > 3 {
        let is_full = matches!(argc, 4 | 6)
            && call.is_keyword(3, "FULL")
            && (argc == 4 || call.is_keyword(4, "COUNT"));
        if !is_full {
            return Err(syntax_error(call));
        }
        if argc == 6 {
            count = usize::try_from(call.int(5)?).unwrap_or(FULL_COUNT);
        }
    }
    let now = call.now();
    let stream = call.db.stream(&key)?.ok_or(CmdError::NoSuchKey)?;
    let reply = &mut *call.reply;
    reply.map(if argc > 3 { 15 } else { 16 });
    reply_counters(reply, stream);
    reply_idempotency(reply, stream, call.settings.idmp_limits, now);
    if argc > 3 {
        reply_full(reply, stream, count);
        return Ok(());
    }
    number(reply, "groups", stream.groups().len() as i64);
    let log = stream.log();
    let entry_or_null = |reply: &mut Reply, entry: Option<StreamEntry<'_>>| match entry {
        Some(entry) => reply_entry(reply, &entry),
        None => reply.null(),
    };
    reply.bulk(b"first-entry");
    entry_or_null(reply, log.range(StreamId::MIN, StreamId::MAX).next());
    reply.bulk(b"last-entry");
    entry_or_null(reply, log.range_back(StreamId::MIN, StreamId::MAX).next());
    Ok(())
}

fn number(reply: &mut Reply, name: &str, number: i64) {
    reply.bulk(name.as_bytes());
    reply.integer(number);
}

fn number_or_null(reply: &mut Reply, name: &str, number: Option<i64>) {
    reply.bulk(name.as_bytes());
    match number {
        Some(number) => reply.integer(number),
        None => reply.null(),
    }
}

fn id(reply: &mut Reply, name: &str, id: StreamId) {
    reply.bulk(name.as_bytes());
    reply_id(reply, id);
}

fn reply_counters(reply: &mut Reply, stream: &Stream) {
    let log = stream.log();
    number(reply, "length", log.reported_len() as i64);
    // Blocks correspond to Redis's stream nodes. The block index is not a radix tree, so its node
    // count is approximate.
    number(reply, "radix-tree-keys", log.block_count() as i64);
    number(reply, "radix-tree-nodes", log.block_count() as i64 + 1);
    id(reply, "last-generated-id", log.last_id());
    id(reply, "max-deleted-entry-id", log.max_deleted_id());
    number(reply, "entries-added", log.entries_added() as i64);
    id(reply, "recorded-first-entry-id", log.first_id());
}

fn reply_idempotency(reply: &mut Reply, stream: &Stream, defaults: (u32, usize), now: UnixMillis) {
    let (state, (duration_s, iids_max)) = (stream.idempotency(), limits_of(stream, defaults));
    let (producers, iids) = state.map_or((0, 0), |state| state.tracked(now));
    number(reply, "idmp-duration", duration_s.into());
    number(reply, "idmp-maxsize", iids_max as i64);
    number(reply, "pids-tracked", producers as i64);
    number(reply, "iids-tracked", iids as i64);
    number(reply, "iids-added", state.map_or(0, |state| state.iids_added() as i64));
    number(reply, "iids-duplicates", state.map_or(0, |state| state.duplicates() as i64));
}

/// Writes the `FULL` details: entries, groups, consumers and pending entries. A count of 0 means no
/// limit.
fn reply_full(reply: &mut Reply, stream: &Stream, count: usize) {
    reply.bulk(b"entries");
    reply_entries(reply, stream.log().range(StreamId::MIN, StreamId::MAX), count);
    reply.bulk(b"groups");
    reply.array(stream.groups().len());
    let max = if count == 0 { usize::MAX } else { count };
    for (name, group) in stream.groups() {
        reply.map(8);
        reply.bulk(b"name");
        reply.bulk(name);
        reply_progress(reply, stream, group);
        number(reply, "pel-count", group.pending_count() as i64);
        number(reply, "nacked-count", group.released_count() as i64);
        reply.bulk(b"pending");
        reply.array(group.pending_count().min(max));
        for (id, pending) in group.pending_from(StreamId::MIN).take(max) {
            reply.array(4);
            reply_id(reply, id);
            reply.bulk(group.owner(pending).map_or(b"", StreamConsumer::name));
            reply.integer(pending.delivered_at.0);
            reply.integer(pending.deliveries as i64);
        }
        reply.bulk(b"consumers");
        reply.array(group.consumers().len());
        group.consumers().for_each(|consumer| reply_consumer(reply, group, consumer, max));
    }
}

fn reply_consumer(reply: &mut Reply, group: &StreamGroup, consumer: &StreamConsumer, max: usize) {
    reply.map(5);
    reply.bulk(b"name");
    reply.bulk(consumer.name());
    number(reply, "seen-time", consumer.seen_at.0);
    number(reply, "active-time", consumer.active_at.map_or(-1, |at| at.0));
    number(reply, "pel-count", consumer.pending_count() as i64);
    reply.bulk(b"pending");
    reply.array(consumer.pending_count().min(max));
    for id in consumer.pending_from(StreamId::MIN).take(max) {
        let pending = group.pending(id).expect("the entry is in the group's PEL");
        reply.array(3);
        reply_id(reply, id);
        reply.integer(pending.delivered_at.0);
        reply.integer(pending.deliveries as i64);
    }
}

/// Writes a group's read position and lag.
fn reply_progress(reply: &mut Reply, stream: &Stream, group: &StreamGroup) {
    id(reply, "last-delivered-id", group.last_id);
    number_or_null(reply, "entries-read", group.entries_read.map(|read| read as i64));
    let late = group.consumer(super::LATE_CONSUMER).map_or(0, StreamConsumer::pending_count);
    number_or_null(reply, "lag", stream.lag(group).map(|lag| lag.saturating_add(late as i64)));
}

pub(super) fn xinfo_groups(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    let stream = call.db.stream(&key)?.ok_or(CmdError::NoSuchKey)?;
    let reply = &mut *call.reply;
    reply.array(stream.groups().len());
    for (name, group) in stream.groups() {
        reply.map(6);
        reply.bulk(b"name");
        reply.bulk(name);
        number(reply, "consumers", group.consumers().len() as i64);
        number(reply, "pending", group.pending_count() as i64);
        reply_progress(reply, stream, group);
    }
    Ok(())
}

pub(super) fn xinfo_consumers(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    let name = call.arg(3);
    let now = call.now();
    let stream = call.db.stream(&key)?.ok_or(CmdError::NoSuchKey)?;
    let group = stream.group(name).ok_or_else(|| group_not_found(key.bytes, name))?;
    let reply = &mut *call.reply;
    let elapsed_ms = |at: UnixMillis| now.0.saturating_sub(at.0);
    reply.array(group.consumers().len());
    for consumer in group.consumers() {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(consumer.name());
        number(reply, "pending", consumer.pending_count() as i64);
        number(reply, "idle", elapsed_ms(consumer.seen_at).max(0));
        number(reply, "inactive", consumer.active_at.map_or(-1, elapsed_ms));
    }
    Ok(())
}
