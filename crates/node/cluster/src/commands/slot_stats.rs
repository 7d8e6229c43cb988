//! `CLUSTER SLOT-STATS`: per-slot key counts and resource usage.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use slotward_commands::{Arg, CmdError};
use slotward_engine::commands::call::{HandlerFuture, NodeCall};
use slotward_engine::commands::rows::{SLOTS_PER_TURN, text_error};
use slotward_keyspace::DbIndex;
use slotward_runtime::clock;
use slotward_types::Slot;

use super::cluster::{require_cluster_mode, slot};

pub(super) const SLOT_STATS_ARGS: &[Arg] = &[Arg::one_of(
    "filter",
    &[
        Arg::block("slotsrange", &[Arg::integer("start-slot"), Arg::integer("end-slot")])
            .token("SLOTSRANGE"),
        Arg::block(
            "orderby",
            &[
                Arg::string("metric"),
                Arg::integer("limit").token("LIMIT").optional(),
                Arg::one_of("order", &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")])
                    .optional(),
            ],
        )
        .token("ORDERBY"),
    ],
)];

/// Per-slot metrics. The key count is always reported. Memory requires a scan, so it is reported
/// only when sorting by it. The rest require `cluster-slot-stats-enabled`.
const METRICS: [&str; 5] =
    ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out", "memory-bytes"];
const KEYS: usize = 0;
const MEMORY: usize = 4;

/// Entries measured per acquisition of a slot's lock.
const ENTRIES_PER_LOCK: usize = 1000;

/// A slot and its [`METRICS`].
type SlotRow = (Slot, [u64; METRICS.len()]);

/// Selects the slots to report.
#[derive(Debug)]
struct Filter {
    slot_range: RangeInclusive<u16>,
    /// The sort metric, and whether the order is ascending.
    order: Option<(usize, bool)>,
    count: usize,
}

fn parse(call: &NodeCall<'_>, stats_enabled: bool) -> Result<Filter, CmdError> {
    if call.is_word(2, "SLOTSRANGE") && call.argv.len() == 5 {
        let first = slot(call, 3)?;
        let last = slot(call, 4)?;
        if first > last {
            let text =
                format!("ERR Start slot number {first} is greater than end slot number {last}");
            return Err(text_error(text));
        }
        let slot_range = first.get()..=last.get();
        return Ok(Filter { slot_range, order: None, count: Slot::COUNT.into() });
    }
    if !call.is_word(2, "ORDERBY") {
        return Err(CmdError::text(
            "ERR unknown subcommand or wrong number of arguments for 'slot-stats'. Try CLUSTER HELP.",
        ));
    }
    let metric = METRICS.iter().position(|metric| call.is_word(3, metric));
    let metric = metric.filter(|metric| stats_enabled || [KEYS, MEMORY].contains(metric));
    let metric = metric.ok_or(CmdError::text("ERR Unrecognized sort metric for ORDERBY."))?;
    let mut ascending = None;
    let mut count = None;
    let mut at = 4;
    while at < call.argv.len() {
        let is_repeated = if call.is_word(at, "LIMIT") && at + 1 < call.argv.len() {
            at += 1;
            let limit = call.int(at).ok().and_then(|limit| usize::try_from(limit).ok());
            let limit = limit.filter(|limit| (1..=usize::from(Slot::COUNT)).contains(limit));
            let limit = limit.ok_or(CmdError::text(
                "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
            ))?;
            count.replace(limit).is_some()
        } else if call.is_word(at, "ASC") || call.is_word(at, "DESC") {
            ascending.replace(call.is_word(at, "ASC")).is_some()
        } else {
            return Err(CmdError::Syntax);
        };
        if is_repeated {
            return Err(CmdError::text("ERR Multiple filters of the same type are disallowed."));
        }
        at += 1;
    }
    Ok(Filter {
        slot_range: 0..=Slot::COUNT,
        order: Some((metric, ascending.unwrap_or(false))),
        count: count.unwrap_or(Slot::COUNT.into()),
    })
}

/// Sorts by a metric. The sort is stable.
fn sort_rows(rows: &mut [SlotRow], metric: usize, ascending: bool) {
    if ascending {
        rows.sort_by_key(|(_, metrics)| metrics[metric])
    } else {
        rows.sort_by_key(|(_, metrics)| Reverse(metrics[metric]))
    }
}

/// Measures the memory used by a slot's keys. Yields between batches, so that a large slot does not
/// stall other clients.
async fn slot_memory_bytes(call: &mut NodeCall<'_>, slot: Slot) -> u64 {
    let mut total = 0;
    for db in (0..call.node.keyspace.databases()).map(DbIndex) {
        let mut cursor = 0;
        loop {
            let batch =
                call.in_slot(slot, db, |view, _| view.measure_slot(slot, cursor, ENTRIES_PER_LOCK));
            let (bytes, next) = batch.await;
            total += bytes as u64;
            maybe_yield(call).await;
            if next == 0 {
                break;
            }
            cursor = next;
        }
    }
    total
}

async fn maybe_yield(call: &NodeCall<'_>) {
    if call.locked.is_none() {
        tokio::task::yield_now().await;
    }
}

/// `CLUSTER SLOT-STATS SLOTSRANGE start end | ORDERBY metric [LIMIT count] [ASC|DESC]`
pub(super) fn slot_stats<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        require_cluster_mode(call)?;
        let stats_enabled = call.live.settings.cluster_slot_stats_enabled.measures_commands();
        let Filter { slot_range, order, count } = parse(call, stats_enabled)?;
        let by_memory = matches!(order, Some((MEMORY, _)));
        let map = call.node.cluster.slot_map.load_full();
        let shard = map.me().and_then(|me| map.topology().shard_of(me));
        let is_ours = |slot: &Slot| shard.is_some_and(|shard| shard.slots.contains(*slot));
        let keyspace = call.node.keyspace;
        let mut databases: Vec<_> = (0..keyspace.databases()).map(DbIndex).collect();
        databases.retain(|db| keyspace.dbsize(*db) > 0);
        let mut rows: Vec<SlotRow> = Vec::new();
        for slot in Slot::all().filter(|slot| slot_range.contains(&slot.get()) && is_ours(slot)) {
            let mut keys = 0;
            for db in databases.iter().filter(|db| keyspace.is_slot_used(**db, slot)) {
                keys += call.in_slot(slot, *db, |view, _| view.slot_len(slot) as u64).await;
            }
            let bytes = if by_memory && keys > 0 { slot_memory_bytes(call, slot).await } else { 0 };
            let [ticks, bytes_in, bytes_out] = call.node.observe.slot_costs.of(slot);
            rows.push((slot, [keys, clock::ticks_to_micros(ticks), bytes_in, bytes_out, bytes]));
            if rows.len().is_multiple_of(SLOTS_PER_TURN) {
                maybe_yield(call).await;
            }
        }
        if let Some((metric, ascending)) = order {
            sort_rows(&mut rows, metric, ascending);
        }
        rows.truncate(count);
        let is_shown = |metric: &usize| match *metric {
            KEYS => true,
            MEMORY => by_memory,
            _ => stats_enabled,
        };
        let shown_metrics: Vec<usize> = (0..METRICS.len()).filter(is_shown).collect();
        call.reply.array(rows.len());
        for (slot, metrics) in rows {
            call.reply.array(2);
            call.reply.integer(slot.get().into());
            call.reply.map(shown_metrics.len());
            for metric in &shown_metrics {
                call.reply.bulk(METRICS[*metric].as_bytes());
                call.reply.integer(metrics[*metric] as i64);
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ties_are_ordered_by_slot() {
        let line = |slot, keys| (Slot::new(slot).unwrap(), [keys, 0, 0, 0, 0]);
        let rows = [line(1, 5), line(2, 7), line(3, 5), line(4, 7)];
        let ranked = |ascending| {
            let mut rows = rows;
            sort_rows(&mut rows, 0, ascending);
            rows.map(|(slot, _)| slot.get())
        };
        assert_eq!(ranked(false), [2, 4, 1, 3]);
        assert_eq!(ranked(true), [1, 3, 2, 4]);
    }
}
