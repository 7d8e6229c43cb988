//! RDB encoding of the stream data type.
//!
//! Written in the Redis 7.0 format, which all later servers load. It lacks a consumer's active
//! time, so the seen time is used on load. A stream that has used `IDMP` or `XNACK` needs the
//! format of Redis 8.8.

use slotward_keyspace::{Idempotency, Stream, StreamGroup, StreamId};
use slotward_types::UnixMillis;

use crate::error::RdbError;
use crate::input::AnyInput;
use crate::output::Output;
use crate::values::{write_pack, write_type_and_key};
use crate::wire::kind;
use crate::writer::Dialect;

const CORRUPT: RdbError = RdbError::Corrupt("invalid stream value");
/// Encodes an unknown `entries_read`.
pub(crate) const ENTRIES_READ_UNKNOWN: u64 = u64::MAX;

/// Writes a stream with its type byte and key.
pub(crate) fn write(out: &mut Output<'_>, key: &[u8], stream: &Stream) {
    let is_extended = out.dialect == Dialect::Redis
        && (stream.idempotency().is_some()
            || stream.groups().any(|(_, group)| group.released_count() > 0));
    write_type_and_key(out, if is_extended { kind::STREAM_5 } else { kind::STREAM_2 }, key);
    let log = stream.log();
    let blocks = log.blocks();
    out.length(blocks.len());
    for (first, pack) in blocks {
        out.string(&first.to_bytes());
        write_pack(out, pack);
    }
    out.number(log.reported_len());
    write_id(out, log.last_id());
    write_id(out, log.first_id());
    write_id(out, log.max_deleted_id());
    out.number(log.entries_added());
    let groups = stream.groups();
    out.length(groups.len());
    for (name, group) in groups {
        write_group(out, name, group, is_extended);
    }
    if is_extended {
        write_idempotency(out, stream.idempotency().unwrap_or(&Idempotency::default()));
    }
}

fn write_idempotency(out: &mut Output<'_>, state: &Idempotency) {
    out.number(state.duration_s().into());
    out.length(state.iids_max());
    out.length(state.producers().len());
    for (producer, iids) in state.producers() {
        out.string(producer);
        out.length(iids.len());
        for (iid, id) in iids {
            out.string(iid);
            write_id(out, id);
        }
    }
    out.number(state.iids_added());
    out.number(state.duplicates());
}

pub(crate) fn write_id(out: &mut Output<'_>, id: StreamId) {
    out.number(id.ms);
    out.number(id.seq);
}

fn write_group(out: &mut Output<'_>, name: &[u8], group: &StreamGroup, is_extended: bool) {
    out.string(name);
    write_id(out, group.last_id);
    out.number(group.entries_read.unwrap_or(ENTRIES_READ_UNKNOWN));
    out.length(group.pending_count());
    for (id, pending) in group.pending_from(StreamId::MIN) {
        out.raw(&id.to_bytes());
        out.raw(&pending.delivered_at.0.to_le_bytes());
        out.number(pending.deliveries);
    }
    let consumers = group.consumers();
    out.length(consumers.len());
    for consumer in consumers {
        out.string(consumer.name());
        out.raw(&consumer.seen_at.0.to_le_bytes());
        if is_extended {
            out.raw(&consumer.active_at.map_or(-1, |at| at.0).to_le_bytes());
        }
        out.length(consumer.pending_count());
        consumer.pending_from(StreamId::MIN).for_each(|id| out.raw(&id.to_bytes()));
    }
    if is_extended {
        let released = group.released();
        out.length(released.len());
        released.iter().for_each(|id| out.raw(&id.to_bytes()));
    }
}

/// Reads a stream in any format version. Each version extends the previous one.
pub(crate) fn read(input: &mut AnyInput<'_>, value_kind: u8) -> Result<Stream, RdbError> {
    let mut stream = Stream::new();
    let log = stream.log_mut();
    for _ in 0..input.length()? {
        let first: [u8; 16] = input.string()?.try_into().map_err(|_| CORRUPT)?;
        let first = StreamId::from_bytes(first);
        log.push_block(first, &input.string()?).map_err(|_| CORRUPT)?;
    }
    let length = input.length()?;
    let last_id = read_id(input)?;
    let last_entry = log.range_back(StreamId::MIN, StreamId::MAX).next();
    if length > i64::MAX as u64 || last_entry.is_some_and(|entry| entry.id > last_id) {
        return Err(CORRUPT);
    }
    log.set_reported_len(length);
    if value_kind == kind::STREAM {
        // These counters did not exist before Redis 7.0, so assume that nothing was deleted.
        log.set_counters(last_id, length, StreamId::MIN);
    } else {
        let _first = read_id(input)?;
        let max_deleted = read_id(input)?;
        log.set_counters(last_id, input.length()?, max_deleted);
    }
    for _ in 0..input.length()? {
        read_group(input, value_kind, &mut stream)?;
    }
    if value_kind >= kind::STREAM_4 {
        let state = read_idempotency(input)?;
        if !state.is_unused() {
            *stream.idempotency_mut() = state;
        }
    }
    Ok(stream)
}

fn read_idempotency(input: &mut AnyInput<'_>) -> Result<Idempotency, RdbError> {
    let duration_s = input.length()?;
    let iids_max = input.length()?;
    if !(1..=Idempotency::DURATION_S_MAX.into()).contains(&duration_s)
        || !(1..=Idempotency::IIDS_MAX as u64).contains(&iids_max)
    {
        return Err(CORRUPT);
    }
    let mut state = Idempotency::default();
    state.configure(Some(duration_s as u32), Some(iids_max as usize));
    for _ in 0..input.length()? {
        let producer = input.string()?;
        for _ in 0..input.length()? {
            state.load(&producer, &input.string()?, read_id(input)?);
        }
    }
    state.set_counters(input.length()?, input.length()?);
    Ok(state)
}

pub(crate) fn read_id(input: &mut AnyInput<'_>) -> Result<StreamId, RdbError> {
    Ok(StreamId::new(input.length()?, input.length()?))
}

pub(crate) fn read_timestamp(input: &mut AnyInput<'_>) -> Result<UnixMillis, RdbError> {
    Ok(UnixMillis(i64::from_le_bytes(input.array()?)))
}

fn read_group(
    input: &mut AnyInput<'_>,
    value_kind: u8,
    stream: &mut Stream,
) -> Result<(), RdbError> {
    let name = input.string()?;
    let last_id = read_id(input)?;
    let entries_read = match value_kind {
        kind::STREAM => stream.log().position_of(last_id),
        _ => Some(input.length()?).filter(|read| *read != ENTRIES_READ_UNKNOWN),
    };
    let mut group = StreamGroup::new(last_id, entries_read);
    for _ in 0..input.length()? {
        let id = StreamId::from_bytes(input.array()?);
        let delivered_at = read_timestamp(input)?;
        let deliveries = input.length()?;
        if group.pending(id).is_some() {
            return Err(CORRUPT);
        }
        group.release(id, delivered_at, deliveries);
    }
    for _ in 0..input.length()? {
        let name = input.string()?;
        let seen_at = read_timestamp(input)?;
        if !group.add_consumer(&name, seen_at) {
            return Err(CORRUPT);
        }
        let active_at = if value_kind >= kind::STREAM_3 { read_timestamp(input)? } else { seen_at };
        if let Some(consumer) = group.consumer_mut(&name) {
            consumer.active_at = (active_at.0 >= 0).then_some(active_at);
        }
        for _ in 0..input.length()? {
            let id = StreamId::from_bytes(input.array()?);
            // Each entry must be in the group's PEL and have only one owner.
            let pending = *group.pending(id).ok_or(CORRUPT)?;
            if group.owner(&pending).is_some() {
                return Err(CORRUPT);
            }
            group.assign(id, &name, pending.delivered_at, pending.deliveries);
        }
    }
    if value_kind == kind::STREAM_5 {
        // Released entries are already in the PEL, without an owner. This gives their order.
        for _ in 0..input.length()? {
            let id = StreamId::from_bytes(input.array()?);
            let pending = *group
                .pending(id)
                .filter(|pending| group.owner(pending).is_none())
                .ok_or(CORRUPT)?;
            group.release(id, pending.delivered_at, pending.deliveries);
        }
    }
    if stream.add_group(&name, group) { Ok(()) } else { Err(CORRUPT) }
}
