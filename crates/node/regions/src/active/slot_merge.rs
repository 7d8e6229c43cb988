//! Executes one slot's deltas as ordinary commands, so that they reach replicas, files, indexes,
//! keyspace notifications and blocked clients like any write. Any thread can do that.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::ensure;
use slotward_commands::{ExpiredData, KeyspaceStore};
use slotward_crdt::{Access, Delta, Edit, KeyName, MergeOptions, Merged, Report};
use slotward_engine::apply::Applier;
use slotward_engine::{Node, blocking};
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_resp::OwnedArgs;
use slotward_runtime::clock;
use slotward_runtime::working_memory::WorkingMemory;
use slotward_types::{Slot, UnixMillis};
use tokio::task::yield_now;

use super::reads;
use super::room::Room;
use super::slot_access::{self, SHORT_BYTES_MAX, SHORT_ELEMENTS_MAX};

const COMMANDS_PER_SLICE: usize = 32;

/// What a delta changes.
struct Plan {
    commands: Vec<(DbIndex, OwnedArgs)>,
    /// What they remove that had expired before `now`.
    expired: Vec<ExpiredData>,
    now: UnixMillis,
    /// The use of the keys that they create, where it is known.
    accesses: Vec<(KeyName, Access)>,
    merged: Merged,
    /// By how much the data grows, if there is a `maxmemory`.
    added_bytes: u64,
}

impl Plan {
    fn new(
        node: &Node,
        store: &KeyspaceStore<'_>,
        delta: &Delta,
        loss: Option<Report>,
        restored_len_max: usize,
    ) -> anyhow::Result<Option<Plan>> {
        let has_limit = node.live.load().maxmemory > 0;
        let mut commands = Vec::new();
        let mut expired = Vec::new();
        let mut accesses = Vec::new();
        let mut growth = 0;
        let now = clock::unix_now();
        let mut emit = |edit: Edit| {
            if has_limit {
                growth += store.growth(&edit);
            }
            expired.extend(store.expired_data(&edit, now));
            store.push_edit(&edit, &mut commands);
            accesses.extend(edit.access.map(|access| (edit.key, access)));
        };
        let active = &node.regions.active;
        let options = MergeOptions { now: active.timestamp(now), restored_len_max };
        let merged = active.metadata().merge(delta, store, loss, options, &mut emit)?;
        let last_db = commands.iter().map(|(db, _)| db.0).max().unwrap_or(0);
        ensure!(
            last_db < node.keyspace.databases(),
            "the other region uses database {last_db}, which this node lacks: raise `databases`"
        );
        let added_bytes = growth.max(0) as u64;
        Ok(merged.map(|merged| Plan { commands, expired, now, accesses, merged, added_bytes }))
    }
}

/// Commands and encoded notes that have taken effect, and must be logged before their slots are released.
#[derive(Default)]
pub(super) struct Unlogged {
    commands: Vec<(DbIndex, OwnedArgs)>,
    notes: Vec<Vec<u8>>,
    memory: Vec<WorkingMemory>,
}

impl Unlogged {
    pub(super) fn append(&mut self, mut other: Unlogged) {
        self.commands.append(&mut other.commands);
        self.notes.append(&mut other.notes);
        self.memory.append(&mut other.memory);
    }

    /// Logs one transaction, and serves the clients that are blocked in these slots.
    pub(super) fn log(self, applier: &Applier<'_>, locked: &mut Locked<'static>) {
        if self.notes.is_empty() {
            return;
        }
        let worker = applier.worker();
        let only_slot = locked.slots().next().filter(|_| locked.slots().nth(1).is_none());
        let commands = Vec::from_iter(self.commands.iter().map(|(db, it)| (*db, it.as_args())));
        worker.node.append_with_attachments(only_slot, &commands, &self.notes);
        // A blocked pop writes, so it must follow the merge in the log. One that needs another
        // slot is served by the node's timer.
        if worker.node.keyspace.has_ready() {
            drop(blocking::serve(worker, locked));
        }
    }
}

/// How far a slot's merge has come.
pub(super) enum Outcome {
    /// The next delta needs more time than a short hold has.
    Pending,
    Applied,
    /// A delta does not fit the slot's state.
    Refused,
    OutOfMemory,
    Failed(anyhow::Error),
}

/// A locked slot, and the deltas for it.
pub(super) struct SlotMerge {
    pub(super) slot: Slot,
    pub(super) locked: Locked<'static>,
    pub(super) deltas: VecDeque<Arc<Delta>>,
    pub(super) loss: Option<Report>,
    pub(super) unlogged: Unlogged,
    pub(super) outcome: Outcome,
}

impl SlotMerge {
    /// Merges the deltas. Unless `takes_time`, it does not wait, and stops before a large one.
    pub(super) async fn run(&mut self, applier: &mut Applier<'_>, room: Room, takes_time: bool) {
        self.outcome =
            self.merge_all(applier, room, takes_time).await.unwrap_or_else(Outcome::Failed);
    }

    /// Logs what was merged, and releases the slot unless more is to come.
    pub(super) fn log_alone(&mut self, applier: &Applier<'_>) {
        std::mem::take(&mut self.unlogged).log(applier, &mut self.locked);
        if !matches!(self.outcome, Outcome::Pending) {
            self.locked = Locked::new();
        }
    }

    async fn merge_all(
        &mut self,
        applier: &mut Applier<'_>,
        room: Room,
        takes_time: bool,
    ) -> anyhow::Result<Outcome> {
        let node = &applier.worker().node;
        while let Some(delta) = self.deltas.front().cloned() {
            let is_large = delta.bytes() > SHORT_BYTES_MAX
                || slot_access::is_large(node, &mut self.locked, self.slot, delta.has_all_keys());
            if is_large && !takes_time {
                return Ok(Outcome::Pending);
            }
            let is_copy = delta.is_copy();
            let (loss, len_max) =
                (self.loss, if takes_time { usize::MAX } else { SHORT_ELEMENTS_MAX });
            let (plan, memory) =
                slot_access::read(node, &mut self.locked, takes_time, move |node, store| {
                    Plan::new(node, store, &delta, loss, len_max)
                })
                .await?;
            let Some(plan) = plan? else { return Ok(Outcome::Refused) };
            // Even a small delta may make this region restore a large key.
            if plan.merged.needs_more_time {
                return Ok(Outcome::Pending);
            }
            if !room.admits(node, plan.added_bytes) {
                return Ok(Outcome::OutOfMemory);
            }
            self.deltas.pop_front();
            self.unlogged.memory.push(memory);
            self.execute(applier, plan, takes_time).await;
            node.regions.stats.slots_copied.fetch_add(is_copy.into(), Ordering::Relaxed);
            applier.outcome()?;
        }
        Ok(Outcome::Applied)
    }

    /// From here on, the merge is completed and logged whatever happens to the lease, like a script that
    /// has written. The role cannot change before the slot is released.
    async fn execute(&mut self, applier: &mut Applier<'_>, mut plan: Plan, takes_time: bool) {
        let node = &applier.worker().node;
        let pause = async || {
            if takes_time {
                yield_now().await;
            }
        };
        for slice in plan.expired.chunks(COMMANDS_PER_SLICE) {
            expire(node, &mut self.locked, slice, plan.now);
            pause().await;
        }
        for slice in plan.commands.chunks(COMMANDS_PER_SLICE) {
            let commands = Vec::from_iter(slice.iter().map(|(db, it)| (*db, it.as_args())));
            applier.run_locked(&commands, &mut self.locked);
            pause().await;
        }
        reads::restore(node, &mut self.locked, &plan.accesses);
        self.unlogged.commands.append(&mut plan.commands);
        let active = &node.regions.active;
        for note in plan.merged.notes {
            active.metadata().apply(&note);
            self.unlogged.notes.push(note.encode_short());
            pause().await;
        }
        if plan.merged.conflicts > 0 {
            active.conflicts.fetch_add(plan.merged.conflicts, Ordering::Relaxed);
        }
    }
}

/// Removes and reports data that had expired before `now`. The caller logs its deletion.
fn expire(node: &Node, locked: &mut Locked<'static>, expired: &[ExpiredData], now: UnixMillis) {
    let limits = &node.live.load().data.limits;
    let mut db = Db::new(node.keyspace, locked, DbIndex(0), now, ExpiryPolicy::Delete, limits);
    expired.iter().for_each(|data| data.expire(&mut db));
    node.take_expired(&mut db);
}
