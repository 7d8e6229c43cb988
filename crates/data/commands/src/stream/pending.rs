//! `XPENDING`.

use slotward_keyspace::{StreamGroup, StreamId};
use slotward_resp::Reply;
use slotward_types::UnixMillis;

use super::ids::{parse_end, parse_start};
use super::no_such_key_or_group;
use super::range::reply_id;
use crate::call::Call;
use crate::error::CmdError;

/// The filter of the extended `XPENDING` form.
struct PendingFilter<'a> {
    start: StreamId,
    end: StreamId,
    count: usize,
    min_idle_ms: i64,
    consumer: Option<&'a [u8]>,
}

impl<'a> PendingFilter<'a> {
    /// Parses `[IDLE ms] start end count [consumer]`. Returns `None` for the summary form.
    fn parse(call: &Call<'a>) -> Result<Option<PendingFilter<'a>>, CmdError> {
        let argc = call.argv.len();
        match argc {
            3 => return Ok(None),
            6..=9 => {}
            _ => return Err(CmdError::Syntax),
        }
        let mut at = 3;
        let mut min_idle_ms = 0;
        if call.is_keyword(3, "IDLE") {
            min_idle_ms = call.int(4)?;
            if argc < 8 {
                return Err(CmdError::Syntax);
            }
            at = 5;
        }
        let count = call.int(at + 2)?.max(0) as usize;
        let start = parse_start(call.arg(at))?;
        let end = parse_end(call.arg(at + 1))?;
        Ok(Some(PendingFilter { start, end, count, min_idle_ms, consumer: call.argv.get(at + 3) }))
    }
}

pub(super) fn xpending(call: &mut Call<'_>) -> Result<(), CmdError> {
    let filter = PendingFilter::parse(call)?;
    let key = call.key(1);
    let name = call.arg(2);
    let now = call.now();
    let stream = call.db.stream(&key)?;
    let group = stream.and_then(|stream| stream.group(name));
    let group = group.ok_or_else(|| no_such_key_or_group(key.bytes, name, ""))?;
    match filter {
        None => reply_summary(call.reply, group),
        Some(filter) => reply_details(call.reply, group, &filter, now),
    }
    Ok(())
}

fn reply_summary(reply: &mut Reply, group: &StreamGroup) {
    reply.array(4);
    reply.integer(group.pending_count() as i64);
    let mut pending = group.pending_from(StreamId::MIN);
    let Some((first, _)) = pending.next() else {
        reply.null();
        reply.null();
        reply.null_array();
        return;
    };
    let last = pending.next_back().map_or(first, |(id, _)| id);
    reply_id(reply, first);
    reply_id(reply, last);
    let head = reply.deferred_array();
    let mut count = 0;
    for consumer in group.consumers().filter(|consumer| consumer.pending_count() > 0) {
        reply.array(2);
        reply.bulk(consumer.name());
        reply.bulk_integer(consumer.pending_count() as i64);
        count += 1;
    }
    reply.set_len(head, count);
}

fn reply_details(
    reply: &mut Reply,
    group: &StreamGroup,
    filter: &PendingFilter<'_>,
    now: UnixMillis,
) {
    let head = reply.deferred_array();
    let mut count = 0;
    // Writes one entry and returns whether to continue.
    let mut visit = |id: StreamId| {
        if id > filter.end || count == filter.count {
            return false;
        }
        let pending = group.pending(id).expect("the entry is in the group's PEL");
        let owner = group.owner(pending);
        let idle_ms = now.0.saturating_sub(pending.delivered_at.0);
        if filter.min_idle_ms == 0 || idle_ms >= filter.min_idle_ms {
            reply.array(4);
            reply_id(reply, id);
            reply.bulk(owner.map_or(b"", |consumer| consumer.name()));
            // An unowned entry has no idle time.
            reply.integer(if owner.is_some() { idle_ms.max(0) } else { -1 });
            reply.integer(pending.deliveries as i64);
            count += 1;
        }
        true
    };
    match filter.consumer {
        None => {
            let mut ids = group.pending_from(filter.start).map(|(id, _)| id);
            while ids.next().is_some_and(&mut visit) {}
        }
        Some(name) => {
            let consumer = group.consumer(name);
            let mut ids =
                consumer.into_iter().flat_map(|consumer| consumer.pending_from(filter.start));
            while ids.next().is_some_and(&mut visit) {}
        }
    }
    reply.set_len(head, count);
}
