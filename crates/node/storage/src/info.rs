//! `INFO persistence`.

use std::fmt::Write;
use std::sync::atomic::Ordering;

use slotward_engine::Node;
use slotward_engine::commands::info_value::Value::{self, Decimal};
use slotward_engine::commands::info_value::count;
use slotward_engine::state::saves::ActiveSave;
use slotward_runtime::clock;

use crate::{Storage, aof};

type Field = (&'static str, fn(&Node) -> Value<'_>);

/// Appends the section's lines.
pub(crate) fn write(node: &Node, out: &mut String) {
    let loading = if node.persistence.loading.is_active() { LOADING } else { &[] };
    for (name, value) in PERSISTENCE.iter().chain(loading) {
        value(node).write_line(name, out);
    }
    for (name, value) in aof::fields(node) {
        let _infallible = write!(out, "{name}:{value}\r\n");
    }
}

const PERSISTENCE: &[Field] = &[
    ("loading", |node| Value::from(node.persistence.loading.is_active())),
    ("async_loading", |node| {
        let is_serving = !node.persistence.loading.is_active();
        Value::from(node.replication.is_syncing() && is_serving)
    }),
    ("current_cow_peak", |node| {
        active_save_field(node, |save| count(&save.progress.cow_bytes)).unwrap_or(0.into())
    }),
    ("current_cow_size", |node| {
        active_save_field(node, |save| count(&save.progress.cow_bytes)).unwrap_or(0.into())
    }),
    ("current_cow_size_age", |_| 0.into()),
    ("current_fork_perc", |node| {
        let done = active_save_field(node, |save| Decimal(save.progress.fraction_done() * 100.0));
        done.unwrap_or(Decimal(0.0))
    }),
    ("current_save_keys_processed", |node| {
        active_save_field(node, |save| count(&save.progress.keys)).unwrap_or(0.into())
    }),
    ("current_save_keys_total", |node| {
        active_save_field(node, |save| count(&save.progress.keys_total)).unwrap_or(0.into())
    }),
    ("rdb_changes_since_last_save", |node| {
        node.persistence.saves.unsaved_changes(node.stats.changes()).into()
    }),
    ("rdb_bgsave_in_progress", |node| {
        let for_replicas = !node.subsystem::<Storage>().replica_snapshots.lock().is_empty();
        Value::from(for_replicas || node.persistence.saves.state().running.is_some())
    }),
    ("rdb_last_save_time", |node| node.persistence.saves.state().last_save_s.into()),
    ("slotward_last_backup_time", |node| {
        node.subsystem::<Storage>().last_backup_s.load(Ordering::Relaxed).into()
    }),
    ("slotward_disk_free_bytes", |node| {
        node.persistence.saves.state().disk_free_bytes.map_or((-1).into(), Value::from)
    }),
    ("slotward_disk_status", |node| node.persistence.disk.status().name().into()),
    ("slotward_disk_healthy", |node| node.persistence.disk.status().is_healthy().into()),
    ("slotward_disk_error", |node| node.persistence.disk.cause().into()),
    ("rdb_last_bgsave_status", |node| {
        if node.persistence.saves.has_failed() { "err" } else { "ok" }.into()
    }),
    ("rdb_last_bgsave_time_sec", |node| node.persistence.saves.state().last_duration_s.into()),
    ("rdb_current_bgsave_time_sec", |node| {
        let elapsed_s =
            active_save_field(node, |save| (clock::unix_now().0 / 1000 - save.started_at_s).into());
        elapsed_s.unwrap_or((-1).into())
    }),
    ("rdb_saves", |node| node.persistence.saves.state().count.into()),
    ("rdb_saves_consecutive_failures", |node| count(&node.persistence.saves.failures)),
    ("rdb_last_cow_size", |node| node.persistence.saves.state().last_cow_bytes.into()),
    ("rdb_last_load_keys_expired", |node| {
        count(&node.persistence.loading.current().progress.expired_keys)
    }),
    ("rdb_last_load_keys_loaded", |node| count(&node.persistence.loading.current().progress.keys)),
    ("module_fork_in_progress", |_| 0.into()),
    ("module_fork_last_cow_size", |_| 0.into()),
];

/// Fields shown only while loading.
const LOADING: &[Field] = &[
    ("loading_start_time", |node| (node.persistence.loading.current().started_at_ms / 1000).into()),
    ("loading_total_bytes", |node| node.persistence.loading.current().bytes_total.into()),
    ("loading_rdb_used_mem", |_| 0.into()),
    ("loading_loaded_bytes", |node| count(&node.persistence.loading.current().progress.bytes)),
    ("loading_loaded_perc", |node| {
        Decimal(node.persistence.loading.current().fraction_done() * 100.0)
    }),
    ("loading_eta_seconds", |node| node.persistence.loading.current().seconds_left().into()),
];

/// A property of the save in progress, if any.
fn active_save_field(
    node: &Node,
    field: fn(&ActiveSave) -> Value<'static>,
) -> Option<Value<'static>> {
    node.persistence.saves.state().running.as_ref().map(field)
}
