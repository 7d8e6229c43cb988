//! The AOF fields of `INFO persistence`.

use std::sync::atomic::Ordering;

use slotward_engine::node::Node;
use slotward_engine::state::aof::{ALL_SYNCED, Phase};

use crate::aof::state::AofState;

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
    ("aof_rewrite_in_progress", |node| flag(AofState::of(node).is_rewriting())),
    ("aof_rewrite_scheduled", |node| {
        flag(
            AofState::of(node).rewrites.lock().is_scheduled(&node.persistence.aof)
                || is_starting_during_snapshot(node),
        )
    }),
    ("aof_last_rewrite_time_sec", |node| {
        seconds(AofState::of(node).rewrites.lock().last_duration_s)
    }),
    ("aof_current_rewrite_time_sec", |node| {
        seconds(AofState::of(node).rewrites.lock().running_seconds())
    }),
    ("aof_last_bgrewrite_status", |node| status(!AofState::of(node).rewrites.lock().has_failed)),
    ("aof_rewrites", |node| AofState::of(node).rewrites.lock().count.to_string()),
    ("aof_rewrites_consecutive_failures", |node| {
        AofState::of(node).rewrites.lock().failures().to_string()
    }),
    ("aof_last_write_status", |node| status(node.persistence.aof.write_error().is_none())),
    // Rewrites do not fork, so there is no copy-on-write.
    ("aof_last_cow_size", |_| "0".to_owned()),
];

/// Fields reported only while the AOF is enabled.
const ENABLED_FIELDS: &[Field] = &[
    ("aof_current_size", |node| AofState::of(node).stats.current_size().to_string()),
    ("aof_base_size", |node| AofState::of(node).stats.base_size().to_string()),
    ("aof_pending_rewrite", |node| {
        flag(AofState::of(node).rewrites.lock().is_scheduled(&node.persistence.aof))
    }),
    ("aof_buffer_length", |node| {
        let written = node.persistence.aof.written_offset.load(Ordering::Relaxed);
        node.replication.offset().0.saturating_sub(written).to_string()
    }),
    ("aof_pending_bio_fsync", |node| {
        flag(node.persistence.aof.unsynced_since.load(Ordering::Relaxed) != ALL_SYNCED)
    }),
    ("aof_delayed_fsync", |node| {
        AofState::of(node).stats.delayed_syncs.load(Ordering::Relaxed).to_string()
    }),
];

/// The current fields and values.
pub fn fields(node: &Node) -> impl Iterator<Item = (&'static str, String)> {
    let extra = if node.persistence.aof.phase() == Phase::Off { &[] } else { ENABLED_FIELDS };
    FIELDS.iter().chain(extra).map(move |(name, value)| (*name, value(node)))
}
