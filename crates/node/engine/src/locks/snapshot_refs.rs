//! Backpressure on writers of large values that a snapshot has not encoded yet.
//!
//! A writer that would have to copy such a value waits instead, with no slot locked. It copies after
//! all if the snapshot is stuck, so a hung disk costs memory but not availability.

use std::time::{Duration, Instant};

use slotward_commands::CommandId;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Key, Locked, SnapshotRef};
use slotward_resp::Args;
use slotward_runtime::clock;

use crate::commands::call::Exec;
use crate::node::Node;
use crate::worker::Worker;

/// A smaller value is copied at once, unless snapshots already hold too much.
const COPY_BYTES_MAX: usize = 16 << 20;
/// Maximum wait for one value.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// A snapshot without output for this long is stuck.
const STALL_MAX: Duration = Duration::from_secs(1);
const WAIT_STEP: Duration = Duration::from_millis(1);

/// The snapshot reference that a writer of this key should wait for, if any.
fn snapshot_ref_of_key(
    node: &Node,
    locked: &mut Locked<'static>,
    db: DbIndex,
    key: &Key<'_>,
) -> Option<SnapshotRef> {
    let live = node.live.load();
    let now = clock::unix_now();
    let mut db = Db::new(node.keyspace, locked, db, now, ExpiryPolicy::Ignore, &live.data.limits);
    let reference = db.holds(key.slot).then(|| db.snapshot_ref_of(key))??;
    let is_costly = reference.copy_bytes > COPY_BYTES_MAX
        || reference.copy_bytes > 0 && node.snapshots_hold_too_much();
    is_costly.then_some(reference)
}

/// The keys whose values a command may edit.
fn edited_keys<'a>(node: &Node, id: CommandId, argv: Args<'a>) -> Vec<Key<'a>> {
    let info = node.commands.info(id);
    let mut indexes = Vec::new();
    let may_edit = match info.exec {
        Exec::Script(invocation) => !invocation.read_only,
        _ => info.edits_values,
    };
    // The handler reports invalid key arguments.
    if !may_edit || node.commands.registry().key_indexes(id, argv, &mut indexes).is_err() {
        return Vec::new();
    }
    let keys = indexes.into_iter().filter_map(|index| argv.get(index));
    keys.map(|key| node.keyspace.key(key)).collect()
}

/// The snapshot reference that a command should wait for, if any. `only_key` spares a search for its keys.
#[cold]
pub(crate) fn find(
    node: &Node,
    locked: &mut Locked<'static>,
    (id, db, argv): (CommandId, DbIndex, Args<'_>),
    only_key: Option<Key<'_>>,
) -> Option<SnapshotRef> {
    match only_key {
        Some(_) if !node.commands.info(id).edits_values => None,
        Some(key) => snapshot_ref_of_key(node, locked, db, &key),
        None => edited_keys(node, id, argv)
            .iter()
            .find_map(|key| snapshot_ref_of_key(node, locked, db, key)),
    }
}

/// Waits until the value is returned, or lets writers copy it. `must_stop` ends the wait early.
pub(crate) async fn wait(node: &Node, reference: SnapshotRef, must_stop: impl Fn() -> bool) {
    let (started_at, _waiter) = (Instant::now(), node.persistence.pressure.add_waiter());
    while reference.is_outstanding() {
        if must_stop()
            || started_at.elapsed() > WAIT_MAX
            || node.persistence.pressure.idle_time() > STALL_MAX
        {
            reference.give_up();
            break;
        }
        tokio::time::sleep(WAIT_STEP).await;
    }
    record_wait(node, started_at);
}

/// Waits for the snapshot references of commands whose slots are not locked yet.
pub(crate) async fn wait_for_all<'a>(
    worker: &Worker,
    mut db: DbIndex,
    commands: impl Iterator<Item = (CommandId, Args<'a>)>,
) {
    let node = &worker.node;
    let keys = commands.flat_map(|(id, argv)| {
        db = node.database_after(db, id, argv);
        edited_keys(node, id, argv).into_iter().map(move |key| (db, key))
    });
    for (db, key) in keys {
        // A locked slot is skipped: its holder may be a script that the caller must report as busy.
        let reference = {
            let _barrier_guard = worker.participant.enter();
            let guard = node.keyspace.try_lock(key.slot);
            guard.and_then(|guard| snapshot_ref_of_key(node, &mut Locked::from(guard), db, &key))
        };
        if let Some(reference) = reference {
            wait(node, reference, || false).await;
        }
    }
}

/// Delays a writer that has made snapshots retain old data, until they have caught up. This also
/// bounds the copies of scripts that do not declare their keys.
pub(crate) async fn throttle(node: &Node) {
    let (started_at, _waiter) = (Instant::now(), node.persistence.pressure.add_waiter());
    while must_throttle(node) && started_at.elapsed() < WAIT_MAX {
        tokio::time::sleep(WAIT_STEP).await;
    }
    record_wait(node, started_at);
}

/// Whether [`throttle`] would wait.
pub(crate) fn must_throttle(node: &Node) -> bool {
    node.persistence.pressure.has_large_entries()
        && node.persistence.pressure.idle_time() < STALL_MAX
        && node.snapshots_hold_too_much()
}

fn record_wait(node: &Node, started_at: Instant) {
    let waited_ms = started_at.elapsed().as_millis() as u64;
    node.observe.record_latency(&node.live.load().settings, "snapshot-pressure", waited_ms);
}
