//! Summarizes the data at a mark in the replication stream. See [`slotward_verify`].

use std::sync::{Arc, Weak};
use std::time::Instant;

use anyhow::ensure;
use parking_lot::Mutex;
use slotward_clients::pause::Paused;
use slotward_commands::DigestScope;
use slotward_engine::node::Node;
use slotward_keyspace::{
    DbIndex, EntryRef, LargeEntry, SnapshotId, SnapshotSink, WalkCursor, WalkStep,
};
use slotward_runtime::pressure::{PendingEntry, Pressure};
use slotward_runtime::threads::Yielder;
use slotward_types::slot_of;
use slotward_verify::{KeyDigest, Mark, Summary};

use crate::ReplicaSubsystem;
use crate::verification::Outcome;

/// Entries scanned between barrier checks.
const SCAN_ENTRIES: usize = 128;

/// On a master: starts a summary of those of the mark's slots that it owns, and sends the mark on.
pub async fn start_as_master(
    node: &Arc<Node>,
    mut mark: Mark,
    crosses_regions: bool,
) -> anyhow::Result<()> {
    // No write runs during the barrier action, so the snapshot has exactly those before the mark.
    let begin = || {
        let role = node.role.load();
        // In a handover, the successor waits for the end of the log, which must not move.
        let may_append = node.role.may_reply(role) && node.pause.hold_mode() == Paused::Nothing;
        ensure!(
            role.is_master() && may_append && !node.persistence.loading.is_active(),
            "the node is not a serving master"
        );
        if node.is_cluster() {
            mark.slots = mark.slots.slots().filter(|slot| node.owns(*slot)).collect();
        }
        node.replication.append_control(&[b"PING", mark.to_text().as_bytes()]);
        if crosses_regions {
            node.subsystem::<ReplicaSubsystem>()
                .verification
                .add_region_mark(&mark, node.count_units().block);
        }
        Ok(Job::begin(node, mark))
    };
    Ok(node.barrier.run(begin).await?.spawn()?)
}

/// On a replica that has applied everything before the mark, and nothing after it.
pub(super) async fn start_as_replica(node: &Arc<Node>, mark: Mark) {
    if let Err(error) = node.barrier.run(|| Job::begin(node, mark)).await.spawn() {
        tracing::warn!("cannot start a thread to verify the data: {error}");
    }
}

/// A running snapshot.
struct Job {
    node: Arc<Node>,
    snapshot: SnapshotId,
    sink: Arc<Sink>,
}

impl Job {
    /// Call inside a barrier action.
    fn begin(node: &Arc<Node>, mark: Mark) -> Job {
        let sink = Arc::new(Sink {
            summary: Mutex::new(Summary::new(
                mark.slots.clone(),
                node.comparable_positions(&mark.slots),
            )),
            scope: node.digest_scope(),
            mark,
            large_entries: Mutex::default(),
            pressure: node.persistence.pressure.clone(),
        });
        Job { node: node.clone(), snapshot: node.keyspace.begin_snapshot(sink.clone()), sink }
    }

    fn spawn(self) -> std::io::Result<()> {
        let node = self.node.clone();
        let id = self.sink.mark.id;
        let outcome = Arc::<Outcome>::default();
        let destination = Arc::downgrade(&outcome);
        std::thread::Builder::new()
            .name("verify".to_owned())
            .spawn(move || self.run(&destination))?;
        node.subsystem::<ReplicaSubsystem>().verification.add_job(id, outcome);
        Ok(())
    }

    fn run(self, destination: &Weak<Outcome>) {
        let participant = self.node.barrier.participant();
        let mut cursor = WalkCursor::within(self.sink.mark.slots.slots().collect());
        let mut yielder = Yielder::new();
        while let Some(outcome) = destination.upgrade() {
            let step = {
                let _barrier_guard = participant.enter();
                self.node.keyspace.walk_snapshot(self.snapshot, &mut cursor, SCAN_ENTRIES)
            };
            self.sink.add_large_entries();
            if step == WalkStep::Done {
                // The job is wanted for as long as anything but this thread refers to its outcome.
                let is_wanted = || Arc::strong_count(&outcome) > 1;
                if !self.finish(is_wanted) {
                    return;
                }
                let summary = std::mem::take(&mut *self.sink.summary.lock());
                *outcome.lock() = Some((summary, Instant::now()));
                return;
            }
            yielder.after_walk(step);
        }
    }

    /// Hashes the entries that the scan has left. Returns false if it has stopped early.
    fn finish(&self, is_wanted: impl Fn() -> bool) -> bool {
        let keyspace = self.node.keyspace;
        let remaining = keyspace.end_snapshot(self.snapshot);
        let outcome = self.node.finish_snapshot(|| {
            remaining.read(keyspace, |db, entry| {
                self.sink.group(db, &mut std::iter::once(*entry));
                is_wanted().then_some(()).ok_or(())
            })
        });
        outcome.is_ok()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        drop(self.node.keyspace.end_snapshot(self.snapshot));
    }
}

/// Receives entries from the scan, and from writers that are about to modify them.
struct Sink {
    mark: Mark,
    scope: DigestScope,
    summary: Mutex<Summary>,
    large_entries: Mutex<Vec<(LargeEntry, PendingEntry)>>,
    pressure: Arc<Pressure>,
}

impl Sink {
    /// Hashes the values that would take too long under their slot's lock.
    fn add_large_entries(&self) {
        self.pressure.record_progress();
        let entries = std::mem::take(&mut *self.large_entries.lock());
        for (entry, _pending) in entries {
            if let Some(key) = KeyDigest::of_large_entry(&self.mark, self.scope, entry) {
                self.summary.lock().add(key);
            }
            self.pressure.record_progress();
        }
    }
}

impl SnapshotSink for Sink {
    fn group(&self, db: DbIndex, entries: &mut dyn Iterator<Item = EntryRef<'_>>) {
        for entry in entries.filter(|entry| self.includes(entry.key)) {
            if let Some(key) = KeyDigest::of_entry(&self.mark, self.scope, db, &entry) {
                self.summary.lock().add(key);
            }
        }
    }

    fn large(&self, entry: LargeEntry) {
        if self.includes(&entry.key) {
            self.large_entries.lock().push((entry, self.pressure.add_large_entry()));
        }
    }

    fn includes(&self, key: &[u8]) -> bool {
        self.mark.slots.contains(slot_of(key))
    }
}
