//! Executes a delta as ordinary commands, so that it reaches replicas, files, indexes, keyspace
//! notifications and blocked clients like any write.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use anyhow::ensure;
use slotward_commands::{ExpiredData, KeyspaceStore};
use slotward_crdt::{Delta, Edit, MergeOptions, Merged, Report, SlotState, Store};
use slotward_keyspace::DbIndex;
use slotward_node::Node;
use slotward_node::execution::apply::Applier;
use slotward_node::execution::blocking;
use slotward_node::execution::eviction::{self, MemoryStatus};
use slotward_node::persistence::rollback;
use slotward_node_base::platform::clock;
use slotward_node_base::platform::working_memory::WorkingMemory;
use slotward_resp::OwnedArgs;
use slotward_topology::SlotRanges;
use slotward_types::{Slot, UnixMillis};
use tokio::task::yield_now;

use super::session::{Peer, Session};
use super::slot_access::HeldSlot;

/// Merges may exceed `maxmemory` by this fraction, since both regions fill up at the same time.
const MARGIN_DIVISOR: u64 = 10;

const COMMANDS_PER_SLICE: usize = 32;

/// What a delta changes.
struct Plan {
    commands: Vec<(DbIndex, OwnedArgs)>,
    /// What they remove that had expired before `now`.
    expired: Vec<ExpiredData>,
    now: UnixMillis,
    merged: Merged,
    /// By how much the data grows, if there is a `maxmemory`.
    added_bytes: u64,
}

impl Plan {
    /// Even a small delta may need a long hold, if it makes this region restore a large key.
    async fn under(
        held: &mut HeldSlot<'_>,
        delta: Delta,
        loss: Option<Report>,
    ) -> anyhow::Result<(Option<Plan>, WorkingMemory)> {
        let delta = Arc::new(delta);
        loop {
            let (delta, len_max) = (delta.clone(), held.elements_max());
            let (plan, memory) =
                held.read(move |node, store| Plan::new(node, store, &delta, loss, len_max)).await?;
            match plan? {
                Some(plan) if plan.merged.needs_more_time => held.make_long(),
                plan => return Ok((plan, memory)),
            }
        }
    }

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
        let mut growth = 0;
        let now = clock::unix_now();
        let mut emit = |edit: Edit| {
            if has_limit {
                growth += store.growth(&edit);
            }
            expired.extend(store.expired_data(&edit, now));
            store.push_edit(&edit, &mut commands);
        };
        let active = &node.regions.active;
        let options =
            MergeOptions { now: active.timestamp(now), has_v3: active.has_v3(), restored_len_max };
        let merged = active.metadata().merge(delta, store, loss, options, &mut emit)?;
        let last_db = commands.iter().map(|(db, _)| db.0).max().unwrap_or(0);
        ensure!(
            last_db < node.keyspace.databases(),
            "the other region uses database {last_db}, which this node lacks: raise `databases`"
        );
        let added_bytes = growth.max(0) as u64;
        Ok(merged.map(|merged| Plan { commands, expired, now, merged, added_bytes }))
    }
}

impl Session {
    /// Merges a delta, if it is still accepted once its slot is locked.
    pub(super) async fn merge(
        &self,
        peer: &Peer,
        applier: &mut Applier<'_>,
        delta: Delta,
        is_accepted: &dyn Fn() -> bool,
    ) -> anyhow::Result<()> {
        let node = &self.node;
        let slot = delta.slot;
        if delta.is_copy() && is_accepted() {
            self.save_earlier_keys(slot).await?;
        }
        let may_evict = self.make_room().await;
        let mut held = loop {
            // One long hold after another would keep a barrier action from ever running.
            self.wait_until(|| self.is_writable() && !node.barrier.has_pending_action()).await?;
            let (barrier, guard) = self.worker.lock(slot).await;
            if self.is_writable() {
                break HeldSlot::new(self, barrier, guard);
            }
        };
        if !is_accepted() {
            return Ok(());
        }
        let is_applied =
            node.owns(slot) && self.merge_held(applier, delta, may_evict, &mut held).await?;
        peer.receiver.borrow_mut().on_delta(slot, is_applied);
        Ok(())
    }

    /// Evicts as a client's write would. Returns whether eviction can make room for more.
    async fn make_room(&self) -> bool {
        let live = self.node.live.load_full();
        while live.maxmemory > 0 && self.node.memory_counted() > live.maxmemory {
            match eviction::evict_slice(&self.worker) {
                MemoryStatus::Evicting => yield_now().await,
                MemoryStatus::Available => break,
                MemoryStatus::Waiting | MemoryStatus::Full => return false,
            }
        }
        live.eviction_policy.is_some()
    }

    async fn merge_held(
        &self,
        applier: &mut Applier<'_>,
        delta: Delta,
        may_evict: bool,
        held: &mut HeldSlot<'_>,
    ) -> anyhow::Result<bool> {
        let node = &self.node;
        let slot = delta.slot;
        let is_copy = delta.is_copy();
        held.prepare_for(is_copy, delta.bytes());
        let loss = self
            .metadata()
            .clock(slot)
            .and_then(|clock| self.recovery.borrow().loss(slot, &clock, &self.regions));
        let (plan, _memory) = Plan::under(held, delta, loss).await?;
        let Some(Plan { commands, expired, now, merged, added_bytes }) = plan else {
            return Ok(false);
        };
        if !self.has_room(added_bytes, may_evict) {
            self.stopped.borrow_mut().insert(slot, Instant::now());
            return Ok(false);
        }
        self.stopped.borrow_mut().remove(&slot);
        if merged.notes.is_empty() {
            return Ok(true);
        }

        let commands: Vec<_> =
            commands.iter().map(|(db, command)| (*db, command.as_args())).collect();
        // From here on, the merge is completed and logged whatever happens to the lease, like a script
        // that has written. The role cannot change before the slot is released.
        for slice in expired.chunks(COMMANDS_PER_SLICE) {
            held.expire(slice, now);
            held.pause().await;
        }
        for slice in commands.chunks(COMMANDS_PER_SLICE) {
            applier.run_locked(slice, &mut held.locked);
            held.pause().await;
        }
        let mut notes = Vec::new();
        for note in merged.notes {
            self.metadata().apply(&note);
            notes.push(note.encode());
            held.pause().await;
        }
        node.append_with_attachments(Some(slot), &commands, &notes);
        node.regions.active.conflicts.fetch_add(merged.conflicts, Ordering::Relaxed);
        node.regions.stats.slots_copied.fetch_add(is_copy.into(), Ordering::Relaxed);
        // A blocked pop writes, so it must follow the merge in the log. One that needs another
        // slot is served by the node's timer.
        if node.keyspace.has_ready() {
            drop(blocking::serve(&self.worker, &mut held.locked));
        }
        applier.outcome()?;
        Ok(true)
    }

    /// A delta that removes as much as it adds always fits.
    fn has_room(&self, added_bytes: u64, may_evict: bool) -> bool {
        let maxmemory = self.node.live.load().maxmemory;
        if maxmemory == 0 || added_bytes == 0 || (may_evict && added_bytes < maxmemory) {
            return true;
        }
        // Like a client's write, a delta is admitted by the memory before it.
        // Metadata must not stop the merges that would let it be collected.
        let active = &self.node.regions.active;
        let metadata = active.displacing_part(active.metadata_bytes());
        let limit = maxmemory + maxmemory / MARGIN_DIVISOR + metadata;
        added_bytes < limit
            && (self.node.memory_counted() <= limit || self.node.measure_memory() <= limit)
    }

    /// Before a blank slot's first copy, saves keys that predate the membership to a rollback file.
    /// The other region may never have had them.
    async fn save_earlier_keys(&self, slot: Slot) -> anyhow::Result<()> {
        let metadata = self.metadata();
        let is_blank = |slot: &Slot| metadata.clock(*slot).is_some_and(|clock| clock.is_blank());
        let mut saved = self.saved.lock().await;
        if !is_blank(&slot) || saved.contains(slot) {
            return Ok(());
        }
        let (has_earlier_keys, _) = {
            let (barrier, guard) = self.worker.lock(slot).await;
            let mut held = HeldSlot::new(self, barrier, guard);
            held.prepare_for(true, 0);
            let state = metadata.read(slot, SlotState::clone);
            held.read(move |_, store| {
                state.map(|state| !store.keys(slot).iter().all(|key| state.has_records(key)))
            })
            .await?
        };
        if has_earlier_keys == Some(true) {
            let slots: SlotRanges = self.owned_slots().slots().filter(is_blank).collect();
            rollback::save_replaced_slots(&self.node, &slots).await?;
            saved.extend(&slots);
        }
        Ok(())
    }
}
