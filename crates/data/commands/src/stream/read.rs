//! `XREAD`, `XREADGROUP`.

use std::collections::BTreeSet;

use slotward_keyspace::{
    Key, Kind, Stream, StreamEntry, StreamGroup, StreamId, StreamLog, WakeMask,
};
use slotward_resp::{Deferred, Protocol, Reply};
use slotward_types::UnixMillis;

use super::claim::{GroupChanges, check_name_copies, touch_consumer};
use super::range::{id_text, reply_entry, reply_fields, reply_id};
use super::{LATE_CONSUMER, is_late, no_such_key_or_group};
use crate::blocking::WaitFor;
use crate::call::Call;
use crate::changes::Changes;
use crate::effects::EventClass;
use crate::error::CmdError;

/// The group and consumer of `XREADGROUP`.
#[derive(Clone, Copy)]
struct Reader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
}

/// The options of `XREAD` and `XREADGROUP`.
struct Options<'a> {
    /// Maximum entries per stream; 0 = no limit.
    count: usize,
    /// Maximum entries across all streams.
    count_max: usize,
    /// Maximum reply size in bytes. The first entry is always returned.
    bytes_max: usize,
    /// The minimum idle time of `CLAIM`, in milliseconds.
    claim_idle_ms: Option<i64>,
    reader: Option<Reader<'a>>,
    no_ack: bool,
    /// The `BLOCK` deadline; `Some(None)` blocks forever.
    block: Option<Option<UnixMillis>>,
    /// Index of the first key, and the number of keys.
    first_key: usize,
    key_count: usize,
}

impl<'a> Options<'a> {
    /// Maximum entries per stream.
    fn stream_limit(&self) -> usize {
        if self.count == 0 { usize::MAX } else { self.count }
    }

    fn parse(call: &Call<'a>, is_xreadgroup: bool) -> Result<Options<'a>, CmdError> {
        let argc = call.argv.len();
        let mut options = Options {
            count: 0,
            count_max: usize::MAX,
            bytes_max: usize::MAX,
            claim_idle_ms: None,
            reader: None,
            no_ack: false,
            block: None,
            first_key: 0,
            key_count: 0,
        };
        let mut index = 1;
        while index < argc {
            let remaining = argc - index - 1;
            if remaining > 0 && call.is_keyword(index, "BLOCK") {
                options.block = Some(call.timeout_millis(index + 1)?);
                index += 1;
            } else if remaining > 0 && call.is_keyword(index, "COUNT") {
                options.count = call.int(index + 1)?.max(0) as usize;
                index += 1;
            } else if remaining > 0 && call.is_keyword(index, "MAXCOUNT") {
                options.count_max = parse_positive(call, index + 1, INVALID_MAXCOUNT)?;
                index += 1;
            } else if remaining > 0 && call.is_keyword(index, "MAXSIZE") {
                options.bytes_max = parse_positive(call, index + 1, INVALID_MAXSIZE)?;
                index += 1;
            } else if remaining > 0 && call.is_keyword(index, "CLAIM") {
                if !is_xreadgroup {
                    return Err(group_only_error("CLAIM"));
                }
                options.claim_idle_ms = Some(parse_claim_idle(call, index + 1)?);
                index += 1;
            } else if remaining > 0 && call.is_keyword(index, "STREAMS") {
                if !remaining.is_multiple_of(2) {
                    return Err(unbalanced_error(is_xreadgroup));
                }
                options.first_key = index + 1;
                options.key_count = remaining / 2;
                break;
            } else if remaining > 1 && call.is_keyword(index, "GROUP") {
                if !is_xreadgroup {
                    return Err(group_only_error("GROUP"));
                }
                let group = call.arg(index + 1);
                let consumer = call.arg(index + 2);
                options.reader = Some(Reader { group, consumer });
                index += 2;
            } else if call.is_keyword(index, "NOACK") {
                if !is_xreadgroup {
                    return Err(group_only_error("NOACK"));
                }
                options.no_ack = true;
            } else {
                return Err(CmdError::Syntax);
            }
            index += 1;
        }
        if options.first_key == 0 {
            return Err(CmdError::Syntax);
        }
        if options.count > options.count_max {
            return Err(CmdError::text("ERR MAXCOUNT must be greater than or equal to COUNT"));
        }
        if is_xreadgroup && options.reader.is_none() {
            return Err(CmdError::text("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(options)
    }
}

const INVALID_MAXCOUNT: &str = "ERR MAXCOUNT must be a positive integer";
const INVALID_MAXSIZE: &str = "ERR MAXSIZE must be a positive integer";

fn parse_positive(call: &Call<'_>, index: usize, text: &'static str) -> Result<usize, CmdError> {
    let number = call.int(index).ok().and_then(|number| usize::try_from(number).ok());
    number.filter(|number| *number > 0).ok_or(CmdError::text(text))
}

fn parse_claim_idle(call: &Call<'_>, index: usize) -> Result<i64, CmdError> {
    let idle =
        call.int(index).map_err(|_| CmdError::text("ERR min-idle-time is not an integer"))?;
    if idle < 0 {
        return Err(CmdError::text("ERR min-idle-time must be a positive integer"));
    }
    Ok(idle)
}

/// The remaining entry and byte budget of a reply.
struct Budget {
    /// Remaining number of entries.
    count: usize,
    /// Maximum length of the reply buffer.
    len_max: usize,
    has_written: bool,
}

impl Budget {
    fn new(options: &Options<'_>, reply: &Reply) -> Budget {
        let len_max = reply.len().saturating_add(options.bytes_max);
        Budget { count: options.count_max, len_max, has_written: false }
    }

    /// Whether the budget is exhausted.
    fn is_exhausted(&self, reply: &Reply) -> bool {
        self.count == 0 || self.has_written && reply.len() >= self.len_max
    }

    /// Writes an entry if it fits the budget, and returns whether it did.
    fn write(&mut self, reply: &mut Reply, write: impl FnOnce(&mut Reply)) -> bool {
        if self.is_exhausted(reply) {
            return false;
        }
        let start = reply.len();
        write(reply);
        if self.has_written && reply.len() > self.len_max {
            reply.truncate(start);
            // Stop here, even if a later entry would fit.
            self.count = 0;
            return false;
        }
        self.has_written = true;
        self.count -= 1;
        true
    }
}

fn unbalanced_error(is_xreadgroup: bool) -> CmdError {
    let (name, words) = if is_xreadgroup {
        ("xreadgroup", "an ID or '>'")
    } else {
        ("xread", "an ID, '+', or '$'")
    };
    let text = format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key {words} must be specified."
    );
    CmdError::Other(text.into())
}

fn group_only_error(option: &str) -> CmdError {
    let text = format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    );
    CmdError::Other(text.into())
}

fn meaningless_id_error(id: &str) -> CmdError {
    let text = format!(
        "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history \
         of this consumer by specifying a proper ID, or use the > ID to get new messages. The {id} \
         ID would just return an empty result set."
    );
    CmdError::Other(text.into())
}

/// Represents `>`: entries not yet delivered to the group.
const UNDELIVERED: StreamId = StreamId::MAX;

/// Returns the keys whose slots are locked, each with the ID to read after.
fn parse_ids<'a>(
    call: &mut Call<'a>,
    options: &Options<'_>,
) -> Result<Vec<(Key<'a>, StreamId)>, CmdError> {
    let mut after = Vec::with_capacity(options.key_count);
    for index in options.first_key..options.first_key + options.key_count {
        let key = call.key(index);
        let text = call.arg(index + options.key_count);
        if !call.is_locked(&key) {
            continue;
        }
        let stream = call.db.stream(&key)?;
        if let Some(reader) = options.reader
            && stream.is_none_or(|stream| stream.group(reader.group).is_none())
        {
            let suffix = " in XREADGROUP with GROUP option";
            return Err(no_such_key_or_group(key.bytes, reader.group, suffix));
        }
        let from = match (text, options.reader.is_some()) {
            (b"$", true) => return Err(meaningless_id_error("$")),
            (b"+", true) => return Err(meaningless_id_error("+")),
            (b"$", false) => stream.map_or(StreamId::MIN, |stream| stream.log().last_id()),
            (b"+", false) => stream.map_or(StreamId::MIN, |stream| id_before_last(stream.log())),
            (b">", true) => UNDELIVERED,
            (b">", false) => {
                return Err(CmdError::text(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                     <group> <consumer> option.",
                ));
            }
            (text, _) => super::ids::parse(text, 0)?,
        };
        after.push((key, from));
    }
    Ok(after)
}

/// Returns the ID just before the last entry.
fn id_before_last(log: &StreamLog) -> StreamId {
    match log.range_back(StreamId::MIN, StreamId::MAX).next() {
        Some(last) => last.id.previous().unwrap_or(StreamId::MIN),
        None => log.last_id(),
    }
}

fn last_entry_id(log: &StreamLog) -> Option<StreamId> {
    log.range_back(StreamId::MIN, StreamId::MAX).next().map(|entry| entry.id)
}

pub(super) fn xread(call: &mut Call<'_>) -> Result<(), CmdError> {
    let options = Options::parse(call, false)?;
    let after = parse_ids(call, &options)?;
    let mut budget = Budget::new(&options, call.reply);
    let head = call.reply.deferred_array();
    let mut served = 0;
    let reply_start = call.reply.len();
    for (key, after) in &after {
        // A key may be repeated.
        call.settings.memory_limit.check(call.reply.len() - reply_start)?;
        if budget.is_exhausted(call.reply) {
            break;
        }
        let Some(stream) = call.db.stream(key)? else { continue };
        if last_entry_id(stream.log()).is_none_or(|last| last <= *after) {
            continue;
        }
        let start = after.next().expect("a later entry exists");
        let begin = call.reply.len();
        begin_stream(call.reply, key.bytes);
        let entries = call.reply.deferred_array();
        let mut count = 0;
        for entry in stream.log().range(start, StreamId::MAX).take(options.stream_limit()) {
            if !budget.write(call.reply, |reply| reply_entry(reply, &entry)) {
                break;
            }
            count += 1;
        }
        if count == 0 {
            call.reply.truncate(begin);
            break;
        }
        call.reply.set_len(entries, count);
        served += 1;
    }
    end_streams(call.reply, head, served);
    if served == 0 {
        wait(call, &options, WakeMask::of(Kind::Stream), &after);
    }
    Ok(())
}

/// Blocks the client if `BLOCK` was given.
fn wait(
    call: &mut Call<'_>,
    options: &Options<'_>,
    wanted: WakeMask,
    after: &[(Key<'_>, StreamId)],
) {
    let Some(until) = options.block else { return };
    let keys = options.first_key..options.first_key + options.key_count;
    // Resolve `$` now, so that a retry does not skip entries added in the meantime.
    let ids_at = keys.end;
    let is_relative_id = |index: usize| index >= ids_at && matches!(call.arg(index), b"$" | b"+");
    let again = (ids_at..call.argv.len()).any(is_relative_id).then(|| {
        let texts: Vec<_> = after.iter().map(|(_, id)| id_text(*id)).collect();
        let argv = call.argv.iter().enumerate();
        let resolved = argv.map(|(index, arg)| match index.checked_sub(ids_at) {
            Some(number) if is_relative_id(index) && texts.len() == options.key_count => {
                texts[number].as_bytes()
            }
            _ => arg,
        });
        resolved.collect()
    });
    let retry_at = after.iter().filter_map(|(key, _)| next_claim_time(call, options, key)).min();
    call.effects.wait_for(WaitFor {
        retry_at,
        keys,
        wake_mask: wanted,
        deadline: until,
        retry_args: again,
        accepts_partial: false,
    });
}

/// The earliest time at which `CLAIM` may find an entry, including one that is delivered later.
fn next_claim_time(
    call: &mut Call<'_>,
    options: &Options<'_>,
    key: &Key<'_>,
) -> Option<UnixMillis> {
    /// Limits the polling of a client with a tiny `min-idle-time`.
    const DELAY_MS_MIN: i64 = 20;
    let idle_ms = options.claim_idle_ms?;
    let reader = options.reader?;
    let now = call.now();
    let oldest = call.db.stream_mut(key).ok()??.with_group(reader.group, |_, group| {
        let id = group.claimable(now).next()?;
        Some(group.pending(id)?.delivered_at)
    });
    call.db.mark_unchanged();
    Some(UnixMillis(oldest?.unwrap_or(now).0.saturating_add(idle_ms).max(now.0 + DELAY_MS_MIN)))
}

fn begin_stream(reply: &mut Reply, key: &[u8]) {
    if reply.protocol() == Protocol::Resp2 {
        reply.array(2);
    }
    reply.bulk(key);
}

fn end_streams(reply: &mut Reply, head: Deferred, served: usize) {
    match (served, reply.protocol()) {
        (0, _) => reply.null_array(),
        (served, Protocol::Resp2) => reply.set_len(head, served),
        (served, Protocol::Resp3) => reply.set_map_len(head, served),
    }
}

/// Refuses a read that would repeat too much data.
fn check_group_read(
    call: &mut Call<'_>,
    reader: Reader<'_>,
    streams: &[(Key<'_>, StreamId)],
    count: usize,
) -> Result<(), CmdError> {
    let mut histories = BTreeSet::new();
    let mut repeated_bytes = 0;
    for (key, after) in streams {
        check_name_copies(call, key, [reader.group, reader.consumer], count)?;
        if *after != UNDELIVERED && !histories.insert(key.bytes) {
            repeated_bytes += call.db.stream(key)?.map_or(0, Stream::heap_bytes);
        }
    }
    call.settings.memory_limit.check(repeated_bytes)
}

pub(super) fn xreadgroup(call: &mut Call<'_>) -> Result<(), CmdError> {
    let options = Options::parse(call, true)?;
    let after = parse_ids(call, &options)?;
    let reader = options.reader.expect("XREADGROUP requires GROUP");
    check_group_read(call, reader, &after, options.stream_limit())?;
    let head = call.reply.deferred_array();
    let mut served = 0;
    let mut budget = Budget::new(&options, call.reply);
    call.effects.propagate_nothing();
    for (key, after) in &after {
        if budget.is_exhausted(call.reply) {
            break;
        }
        served += usize::from(read_one(call, &options, reader, (key, *after), &mut budget)?);
    }
    end_streams(call.reply, head, served);
    if served == 0 {
        // Also wake up if the group or its key is deleted.
        wait(call, &options, WakeMask::ANY, &after);
    }
    Ok(())
}

/// Reads one stream for a group. Returns false if nothing was written to the reply.
fn read_one(
    call: &mut Call<'_>,
    options: &Options<'_>,
    reader: Reader<'_>,
    (key, after): (&Key<'_>, StreamId),
    budget: &mut Budget,
) -> Result<bool, CmdError> {
    let now = call.now();
    let mut delivery = Delivery {
        reader,
        now,
        no_ack: options.no_ack,
        claim_idle_ms: options.claim_idle_ms,
        max: options.stream_limit(),
        key,
        elements: &mut call.effects.elements,
        budget,
        changes: GroupChanges::new(key.bytes, reader.group),
    };
    let stream: &mut Stream = call.db.stream_mut(key)?.ok_or(CmdError::NoSuchKey)?;
    let reply = &mut *call.reply;
    let outcome = stream.with_group(reader.group, |log, group| {
        let is_new = touch_consumer(group, reader.consumer, now);
        if is_new {
            delivery.changes.record_consumer(reader.consumer);
        }
        let begin = reply.len();
        begin_stream(reply, key.bytes);
        let head = reply.deferred_array();
        let count = &mut 0;
        if after == UNDELIVERED {
            delivery.claim(reply, log, group, count);
            delivery.deliver_late(reply, log, group, count);
            delivery.deliver_new(reply, log, group, count);
        } else {
            delivery.redeliver(reply, log, group, after, count);
        }
        // A history read reports an empty list; a stream without new entries is omitted.
        let has_entries = after != UNDELIVERED || *count > 0;
        if has_entries {
            reply.set_len(head, *count);
        } else {
            reply.truncate(begin);
        }
        (is_new, has_entries)
    });
    // As in Redis, PEL changes do not trigger `WATCH`.
    call.db.mark_unchanged();
    let (is_new, has_entries) = outcome.expect("the group exists");
    delivery.changes.propagate(call.effects);
    if is_new {
        call.notify(EventClass::STREAM, "xgroup-createconsumer", key.bytes);
    }
    Ok(has_entries)
}

/// The state of a delivery to a consumer.
struct Delivery<'a, 'b> {
    reader: Reader<'a>,
    now: UnixMillis,
    no_ack: bool,
    claim_idle_ms: Option<i64>,
    max: usize,
    budget: &'b mut Budget,
    changes: GroupChanges<'a>,
    key: &'b Key<'a>,
    elements: &'b mut Changes,
}

impl Delivery<'_, '_> {
    /// Claims idle or released entries and writes each with its idle time and previous delivery
    /// count. Deleted entries are removed from the PEL.
    fn claim(
        &mut self,
        reply: &mut Reply,
        log: &StreamLog,
        group: &mut StreamGroup,
        count: &mut usize,
    ) {
        let Some(idle_ms) = self.claim_idle_ms else { return };
        let mut claimable = Vec::new();
        let mut deleted = Vec::new();
        for id in group.claimable(UnixMillis(self.now.0.saturating_sub(idle_ms))) {
            if claimable.len() == self.max.min(self.budget.count) {
                break;
            }
            if log.contains(id) { claimable.push(id) } else { deleted.push(id) }
        }
        for id in deleted {
            assert!(group.acknowledge(id), "claimable entries are pending");
            self.changes.record_ack(id);
        }
        for id in claimable {
            let entry = log.get(id).expect("the entry exists");
            let pending = *group.pending(id).expect("claimable entries are pending");
            let since = if is_late(group, id) { self.now } else { pending.delivered_at };
            let idle_ms = self.now.0.saturating_sub(since.0).max(0);
            let write_entry = |reply: &mut Reply| {
                reply.array(4);
                reply_fields(reply, &entry);
                reply.integer(idle_ms);
                reply.integer(pending.deliveries as i64);
            };
            if !self.budget.write(reply, write_entry) {
                return;
            }
            *count += 1;
            self.assign(group, id, pending.deliveries.saturating_add(1));
        }
    }

    /// Returns whether the entry fits the budget.
    fn write_first_delivery(&mut self, reply: &mut Reply, entry: &StreamEntry<'_>) -> bool {
        let with_claim = self.claim_idle_ms.is_some();
        let is_written = self.budget.write(reply, |reply| {
            if !with_claim {
                return reply_entry(reply, entry);
            }
            reply.array(4);
            reply_fields(reply, entry);
            reply.integer(0);
            reply.integer(0);
        });
        if is_written && self.no_ack {
            self.elements.acknowledged(self.key, self.reader.group, entry.id);
        }
        is_written
    }

    /// Delivers the entries of [`LATE_CONSUMER`].
    fn deliver_late(
        &mut self,
        reply: &mut Reply,
        log: &StreamLog,
        group: &mut StreamGroup,
        count: &mut usize,
    ) {
        while *count < self.max
            && self.reader.consumer != LATE_CONSUMER
            && let Some(id) = group
                .consumer(LATE_CONSUMER)
                .and_then(|late| late.pending_from(StreamId::MIN).next())
        {
            // A group that was moved back comes to the entry anyway.
            let entry = log.get(id).filter(|_| id <= group.last_id);
            if entry.is_some_and(|entry| !self.write_first_delivery(reply, &entry)) {
                return;
            }
            *count += usize::from(entry.is_some());
            if entry.is_some() && !self.no_ack {
                self.assign(group, id, 1);
            } else {
                group.acknowledge(id);
                self.changes.record_ack(id);
            }
        }
    }

    /// Delivers entries that the group has not yet read.
    fn deliver_new(
        &mut self,
        reply: &mut Reply,
        log: &StreamLog,
        group: &mut StreamGroup,
        count: &mut usize,
    ) {
        let old_count = *count;
        let start = group.last_id.next().unwrap_or(StreamId::MAX);
        for entry in log.range(start, StreamId::MAX).take(self.max - old_count) {
            if !self.write_first_delivery(reply, &entry) {
                break;
            }
            group.entries_read = match group.entries_read {
                Some(read)
                    if group.last_id >= log.first_id() && !log.has_gaps_from(group.last_id) =>
                {
                    Some(read.saturating_add(1).min(i64::MAX as u64))
                }
                _ => log.position_of(entry.id),
            };
            group.last_id = entry.id;
            *count += 1;
            if !self.no_ack {
                self.assign(group, entry.id, 1);
            }
        }
        if *count > old_count {
            self.changes.record_position(group);
        }
    }

    fn assign(&mut self, group: &mut StreamGroup, id: StreamId, deliveries: u64) {
        let consumer = self.reader.consumer;
        group.assign(id, consumer, self.now, deliveries);
        if let Some(consumer) = group.consumer_mut(consumer) {
            consumer.active_at = Some(self.now);
        }
        let pending = group.pending(id).expect("an assigned entry is pending");
        self.changes.record_claim(consumer, id, pending, group.last_id);
    }

    /// Redelivers the consumer's pending entries. Deleted entries have null fields.
    fn redeliver(
        &mut self,
        reply: &mut Reply,
        log: &StreamLog,
        group: &mut StreamGroup,
        after: StreamId,
        count: &mut usize,
    ) {
        let consumer = self.reader.consumer;
        let mut from = after.next();
        while let Some(start) = from.filter(|_| *count < self.max) {
            let next = group.consumer(consumer).and_then(|c| c.pending_from(start).next());
            let Some(id) = next else { break };
            from = id.next();
            let entry = log.get(id);
            let written = self.budget.write(reply, |reply| match &entry {
                Some(entry) => reply_entry(reply, entry),
                None => {
                    reply.array(2);
                    reply_id(reply, id);
                    reply.null_array();
                }
            });
            if !written {
                return;
            }
            *count += 1;
            if entry.is_none() {
                continue;
            }
            let pending = group.pending(id).expect("the entry is in the group's PEL");
            let deliveries = pending.deliveries.saturating_add(1);
            group.assign(id, consumer, self.now, deliveries);
            let pending = group.pending(id).expect("an assigned entry is pending");
            self.changes.record_claim(consumer, id, pending, group.last_id);
        }
    }
}
