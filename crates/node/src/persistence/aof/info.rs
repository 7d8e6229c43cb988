//! The AOF fields of `INFO persistence`.

use std::sync::atomic::Ordering;

use crate::node::Node;
use crate::state::aof::{ALL_SYNCED, Phase};

fn flag(value: bool) -> String {
    u8::from(value).to_string()
}

fn status(is_ok: bool) -> String {
    if is_ok { "ok" } else { "err" }.to_owned()
}

fn seconds(value: Option<u64>) -> String {
    value.map_or_else(|| "-1".to_owned(), |seconds| seconds.to_string())
}

/// Redis starts its initial AOF after a running snapshot completes; we write both concurrently.
/// Clients wait for the AOF by polling until the in-progress and scheduled fields are both 0.
fn is_starting_during_snapshot(node: &Node) -> bool {
    node.persistence.aof.phase() == Phase::Starting
        && node.persistence.saves.state().running.is_some()
}

/// A field name and its getter.
type Field = (&'static str, fn(&Node) -> String);

/// Fields that are always reported.
const FIELDS: &[Field] = &[
    ("aof_enabled", |node| flag(node.persistence.aof.phase() != Phase::Off)),
    ("aof_rewrite_in_progress", |node| flag(node.persistence.aof.is_rewriting())),
    ("aof_rewrite_scheduled", |node| {
        flag(
            node.persistence.aof.rewrites.lock().is_scheduled()
                || is_starting_during_snapshot(node),
        )
    }),
    ("aof_last_rewrite_time_sec", |node| {
        seconds(node.persistence.aof.rewrites.lock().last_duration_s)
    }),
    ("aof_current_rewrite_time_sec", |node| {
        seconds(node.persistence.aof.rewrites.lock().running_seconds())
    }),
    ("aof_last_bgrewrite_status", |node| status(!node.persistence.aof.rewrites.lock().has_failed)),
    ("aof_rewrites", |node| node.persistence.aof.rewrites.lock().count.to_string()),
    ("aof_rewrites_consecutive_failures", |node| {
        node.persistence.aof.rewrites.lock().failures().to_string()
    }),
    ("aof_last_write_status", |node| status(node.persistence.aof.write_error().is_none())),
    // Rewrites do not fork, so there is no copy-on-write.
    ("aof_last_cow_size", |_| "0".to_owned()),
];

/// Fields reported only while the AOF is enabled.
const ENABLED_FIELDS: &[Field] = &[
    ("aof_current_size", |node| node.persistence.aof.stats.current_size().to_string()),
    ("aof_base_size", |node| node.persistence.aof.stats.base_size().to_string()),
    ("aof_pending_rewrite", |node| flag(node.persistence.aof.rewrites.lock().is_scheduled())),
    ("aof_buffer_length", |node| {
        let written = node.persistence.aof.written_offset.load(Ordering::Relaxed);
        node.replication.offset().0.saturating_sub(written).to_string()
    }),
    ("aof_pending_bio_fsync", |node| {
        flag(node.persistence.aof.unsynced_since.load(Ordering::Relaxed) != ALL_SYNCED)
    }),
    ("aof_delayed_fsync", |node| {
        node.persistence.aof.stats.delayed_syncs.load(Ordering::Relaxed).to_string()
    }),
];

/// The current fields and values.
pub fn fields(node: &Node) -> impl Iterator<Item = (&'static str, String)> {
    let extra = if node.persistence.aof.phase() == Phase::Off { &[] } else { ENABLED_FIELDS };
    FIELDS.iter().chain(extra).map(move |(name, value)| (*name, value(node)))
}
