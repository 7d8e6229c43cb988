//! `MEMORY DOCTOR`: reports the largest memory consumers, with advice.

use std::sync::atomic::Ordering;

use slotward_clients::totals::ClientTotals;
use slotward_engine::commands::call::{HandlerFuture, NodeCall};
use slotward_keyspace::{DbIndex, ExpiryPolicy};
use slotward_runtime::memory::{self, human_bytes};
use slotward_types::Slot;

use super::keyspace::next_visible_slot;

/// Consumers smaller than `used_memory / SHARE_DIVISOR` are not reported.
const SHARE_DIVISOR: u64 = 10;
/// Minimum size of a reported consumer.
const BYTES_MIN: u64 = 1 << 20;
/// The resident memory that code and stacks may take.
const PROCESS_BYTES: u64 = 32 << 20;
/// Minimum memory growth since startup for producing a report.
const GROWTH_BYTES_MIN: u64 = 5 << 20;
/// More cached scripts than this suggest that values are interpolated into their source.
const SCRIPTS_MAX: usize = 1000;
/// A higher mean buffer size suggests clients that do not read replies or send too much at once.
const CLIENT_BYTES_MAX: u64 = 200 << 10;
/// Keys scanned per acquisition of a slot's lock.
const KEYS_PER_LOCK: usize = 256;
/// Batches scanned before yielding to the worker's other connections.
const BATCHES_PER_TURN: usize = 16;

/// The node's memory usage by consumer.
struct MemoryStats {
    usage: memory::Usage,
    peak_bytes: u64,
    /// The counted memory above `maxmemory`.
    excess_bytes: u64,
    clients: ClientTotals,
    replica_bytes: u64,
    backlog_bytes: u64,
    script_count: usize,
    /// Script and function source code, plus interpreter memory.
    script_bytes: u64,
    /// Deleted values waiting to be freed in the background.
    lazyfree_pending: u64,
    largest_key: Option<LargeKey>,
}

struct LargeKey {
    db: DbIndex,
    name: Vec<u8>,
    bytes: usize,
}

/// A finding's title, and a check that returns its message if it applies.
type Finding = (&'static str, fn(&MemoryStats) -> Option<String>);

const FINDINGS: &[Finding] = &[
    ("Limit", |stats| {
        stats.is_significant(stats.excess_bytes).then(|| {
            format!(
                "Usage exceeds maxmemory by {}. Writes are refused unless maxmemory-policy can evict keys.",
                human_bytes(stats.excess_bytes)
            )
        })
    }),
    ("Big key", |stats| {
        stats.largest_key.as_ref().map(|key| {
            let name = key.name[..key.name.len().min(100)].escape_ascii();
            let bytes = human_bytes(key.bytes as u64);
            let db = key.db.0;
            format!(
                "\"{name}\" in database {db} holds {bytes}. Split it into smaller keys to spread it over shards."
            )
        })
    }),
    ("Client buffers", |stats| {
        let (bytes, (largest_bytes, id)) = (stats.clients.memory_bytes, stats.clients.largest);
        let is_significant = stats.is_significant(bytes)
            || bytes / stats.clients.connections.max(1) > CLIENT_BYTES_MAX;
        is_significant.then(|| {
            format!(
                "{} connections hold {}, and the largest, id={id}, has {}. client-output-buffer-limit \
                 and maxmemory-clients set limits.",
                stats.clients.connections,
                human_bytes(bytes),
                human_bytes(largest_bytes),
            )
        })
    }),
    ("Replica buffers", |stats| {
        stats.is_significant(stats.replica_bytes).then(|| {
            format!(
                "{} are buffered for replicas that are slow or have high latency.",
                human_bytes(stats.replica_bytes)
            )
        })
    }),
    ("Replication backlog", |stats| {
        stats.is_significant(stats.backlog_bytes).then(|| {
            format!(
                "It holds {}, so that reconnecting replicas need no full sync. repl-backlog-size sets its size.",
                human_bytes(stats.backlog_bytes)
            )
        })
    }),
    ("Scripts", |stats| {
        let is_significant =
            stats.is_significant(stats.script_bytes) || stats.script_count > SCRIPTS_MAX;
        is_significant.then(|| {
            format!(
                "{} scripts and their interpreters hold {}. Pass values as arguments instead of \
                 embedding them in scripts. SCRIPT FLUSH clears the cache.",
                stats.script_count,
                human_bytes(stats.script_bytes)
            )
        })
    }),
    ("Lazy freeing", |stats| {
        (stats.lazyfree_pending > 0).then(|| {
            format!(
                "{} large deleted values are still being freed in the background.",
                stats.lazyfree_pending
            )
        })
    }),
    ("Fragmentation", |stats| {
        let overhead = stats.usage.resident.saturating_sub(stats.usage.allocated);
        (overhead > PROCESS_BYTES.max(stats.usage.allocated / 5 * 2)).then(|| {
            format!(
                "RSS exceeds used memory by {}. activedefrag yes compacts the data, and MEMORY PURGE releases free pages.",
                human_bytes(overhead)
            )
        })
    }),
    ("Peak", |stats| {
        (stats.peak_bytes > stats.usage.allocated / 2 * 3).then(|| {
            format!(
                "Usage peaked at {} and is now {}.",
                human_bytes(stats.peak_bytes),
                human_bytes(stats.usage.allocated)
            )
        })
    }),
];

impl MemoryStats {
    fn is_significant(&self, bytes: u64) -> bool {
        bytes >= report_threshold(&self.usage)
    }

    fn report(&self) -> String {
        let found: Vec<String> = FINDINGS
            .iter()
            .filter_map(|(name, check)| Some(format!(" * {name}: {}\n\n", check(self)?)))
            .collect();
        let used = human_bytes(self.usage.allocated);
        if found.is_empty() {
            return format!("{used} are in use, and nothing needs attention.\n");
        }
        format!("{used} are in use. Findings:\n\n{}", found.concat())
    }
}

fn report_threshold(usage: &memory::Usage) -> u64 {
    (usage.allocated / SHARE_DIVISOR).max(BYTES_MIN)
}

pub(super) fn doctor<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let node = call.node.clone();
        let usage = memory::usage();
        if usage.allocated.saturating_sub(node.memory.at_start) < GROWTH_BYTES_MIN {
            let text = "There is too little data for a memory analysis.\n";
            call.reply.verbatim("txt", text.as_bytes());
            return Ok(());
        }
        let (scripts, source_bytes, _) = node.scripts.counts();
        let function_bytes: usize = node.scripts.functions.load().sources().map(<[u8]>::len).sum();
        let vm_bytes = node.scripts.memory_bytes.load(Ordering::Relaxed);
        let has_replicas = !node.replication.replicas.all().is_empty();
        let stats = MemoryStats {
            usage,
            peak_bytes: node.memory.peak_bytes.load(Ordering::Relaxed).max(usage.allocated),
            excess_bytes: match call.live.maxmemory {
                0 => 0,
                limit => node.measure_memory().saturating_sub(limit),
            },
            clients: node.clients.totals(),
            replica_bytes: if has_replicas { node.replica_lag_bytes() } else { 0 },
            backlog_bytes: node.replication.memory_bytes(),
            script_count: scripts,
            script_bytes: (source_bytes + function_bytes) as u64 + vm_bytes as u64,
            lazyfree_pending: node.housekeeping.lazy_free.pending()
                + node.keyspace.lazy_free_len() as u64,
            largest_key: largest_key(call, report_threshold(&usage)).await,
        };
        call.reply.verbatim("txt", stats.report().as_bytes());
        Ok(())
    })
}

/// Returns the largest key if it exceeds `min_bytes`. Scans all keys in batches.
async fn largest_key(call: &mut NodeCall<'_>, min_bytes: u64) -> Option<LargeKey> {
    let keyspace = call.node.keyspace;
    if keyspace.memory_used() < min_bytes {
        return None;
    }
    let mut largest = None;
    let mut min_bytes = min_bytes as usize;
    let mut batches = 0;
    for db in (0..keyspace.databases()).map(DbIndex) {
        let mut next = Some(Slot::ZERO);
        let mut cursor = 0;
        while let Some(slot) = next.and_then(|from| next_visible_slot(call.node, db, from)) {
            let (found, next_cursor) = call
                .in_slot_with_policy(ExpiryPolicy::Ignore, slot, db, |view, _| {
                    view.largest_in_slot(slot, cursor, KEYS_PER_LOCK, min_bytes)
                })
                .await;
            if let Some((name, bytes)) = found {
                min_bytes = bytes;
                largest = Some(LargeKey { db, name, bytes });
            }
            cursor = next_cursor;
            next = if next_cursor == 0 {
                Slot::new(u64::from(slot.get()) + 1).ok()
            } else {
                Some(slot)
            };
            batches += 1;
            if batches % BATCHES_PER_TURN == 0 && call.locked.is_none() {
                tokio::task::yield_now().await;
            }
        }
    }
    largest
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    /// A node that uses 100 MB and has no large consumer.
    fn healthy_stats() -> MemoryStats {
        let usage = memory::Usage {
            muzzy: 0,
            allocated: 100 * MB,
            active: 101 * MB,
            mapped: 102 * MB,
            resident: 105 * MB,
        };
        MemoryStats {
            usage,
            peak_bytes: 110 * MB,
            excess_bytes: 0,
            clients: ClientTotals {
                connections: 10,
                memory_bytes: MB,
                largest: (MB / 2, 7),
                ..ClientTotals::default()
            },
            replica_bytes: MB,
            backlog_bytes: MB,
            script_count: 20,
            script_bytes: MB,
            lazyfree_pending: 0,
            largest_key: None,
        }
    }

    #[test]
    fn reports_large_consumers() {
        type Change = fn(&mut MemoryStats);
        let changes: [(Change, &str, &str); 9] = [
            (|stats| stats.excess_bytes = 20 * MB, "Limit", "by 20.00M"),
            (
                |stats| {
                    let name = b"a\xffb".to_vec();
                    stats.largest_key = Some(LargeKey { db: DbIndex(3), name, bytes: 30 << 20 });
                },
                "Big key",
                "\"a\\xffb\" in database 3 holds 30.00M",
            ),
            (
                |stats| stats.clients.memory_bytes = 20 * MB,
                "Client buffers",
                "20.00M, and the largest, id=7",
            ),
            (|stats| stats.replica_bytes = 20 * MB, "Replica buffers", "20.00M"),
            (|stats| stats.backlog_bytes = 20 * MB, "Replication backlog", "20.00M"),
            (|stats| stats.script_count = 5000, "Scripts", "5000 scripts"),
            (|stats| stats.lazyfree_pending = 2, "Lazy freeing", "2 large deleted values"),
            (|stats| stats.usage.resident = 150 * MB, "Fragmentation", "by 50.00M"),
            (|stats| stats.peak_bytes = 200 * MB, "Peak", "peaked at 200.00M"),
        ];
        assert!(!healthy_stats().report().contains(" * "), "{}", healthy_stats().report());
        for (change, name, detail) in changes {
            let mut stats = healthy_stats();
            change(&mut stats);
            let text = stats.report();
            assert!(text.contains(&format!("\n\n * {name}: ")), "{text}");
            assert!(text.contains(detail) && text.matches(" * ").count() == 1, "{text}");
        }
    }
}
