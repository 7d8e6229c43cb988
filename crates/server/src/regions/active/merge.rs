//! Executes a delta as ordinary commands, so that it reaches replicas, files, indexes, keyspace
//! notifications and blocked clients like any write.

use std::sync::atomic::Ordering;
use std::time::Instant;

use anyhow::ensure;
use slotward_allocator::TransientScope;
use slotward_commands::{KeyspaceStore, push_edit};
use slotward_crdt::{Delta, Edit, Merged, Note, Store};
use slotward_keyspace::{Db, DbIndex, EncodingLimits, ExpiryPolicy, Locked};
use slotward_resp::OwnedArgs;
use slotward_topology::SlotRanges;
use slotward_types::Slot;
use tokio::task::yield_now;

use super::session::Session;
use crate::execution::apply::Applier;
use crate::execution::blocking;
use crate::execution::eviction::{self, MemoryStatus};
use crate::persistence::rollback;
use crate::platform::clock;
use crate::platform::working_memory::WorkingMemory;
use crate::services::regions::active::REGIONS;

/// Merges may exceed `maxmemory` by this fraction, since both regions fill up at the same time.
const MARGIN_DIVISOR: u64 = 10;

/// What a delta changes.
struct Plan {
    commands: Vec<(DbIndex, OwnedArgs)>,
    merged: Merged,
    /// The size of the names and values that it writes.
    added_bytes: u64,
}

impl Session {
    fn store<'a>(
        &self,
        locked: &'a mut Locked<'static>,
        limits: &'a EncodingLimits,
    ) -> KeyspaceStore<'a> {
        let now = clock::unix_now();
        KeyspaceStore(Db::new(
            self.node.keyspace,
            locked,
            DbIndex(0),
            now,
            ExpiryPolicy::Ignore,
            limits,
        ))
    }

    /// Merges a delta, if it is still accepted once its slot is locked.
    pub(super) async fn merge(
        &self,
        applier: &mut Applier<'_>,
        delta: &Delta,
        is_accepted: &dyn Fn() -> bool,
    ) -> anyhow::Result<()> {
        let node = &self.node;
        if delta.is_copy() && is_accepted() {
            self.save_earlier_keys(delta.slot).await?;
        }
        let may_evict = self.make_room().await;
        loop {
            self.wait_until(|| self.is_writable()).await?;
            let (_barrier, guard) = self.worker.lock(delta.slot).await;
            if !is_accepted() {
                return Ok(());
            }
            if self.is_writable() {
                let mut locked = Locked::from(guard);
                let is_applied = node.owns(delta.slot)
                    && self.merge_locked(applier, delta, may_evict, &mut locked)?;
                self.receiver.borrow_mut().on_delta(delta.slot, is_applied);
                return Ok(());
            }
        }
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

    fn merge_locked(
        &self,
        applier: &mut Applier<'_>,
        delta: &Delta,
        may_evict: bool,
        locked: &mut Locked<'static>,
    ) -> anyhow::Result<bool> {
        let node = &self.node;
        let slot = delta.slot;
        let mut memory = WorkingMemory::default();
        let plan = {
            let _transient = TransientScope::enter();
            memory.measure(|| self.plan(delta, locked))?
        };
        let Some(Plan { commands, merged, added_bytes }) = plan else { return Ok(false) };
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
        applier.run_locked(&commands, locked);
        merged.notes.iter().for_each(|note| self.metadata().apply(note));
        let notes: Vec<_> = merged.notes.iter().map(Note::encode).collect();
        node.append_with_notes(Some(slot), &commands, &notes);
        node.regions.active.conflicts.fetch_add(merged.conflicts, Ordering::Relaxed);
        node.regions.stats.slots_copied.fetch_add(delta.is_copy().into(), Ordering::Relaxed);
        // A blocked pop writes, so it must follow the merge in the log. One that needs another
        // slot is served by the node's timer.
        if node.keyspace.has_ready() {
            drop(blocking::serve(&self.worker, locked));
        }
        applier.outcome()?;
        Ok(true)
    }

    fn plan(&self, delta: &Delta, locked: &mut Locked<'static>) -> anyhow::Result<Option<Plan>> {
        let live = self.node.live.load();
        let store = self.store(locked, &live.data.limits);
        let mut commands = Vec::new();
        let mut added_bytes = 0;
        let mut emit = |edit: Edit| {
            for (name, value) in &edit.set {
                added_bytes += (1 + name.member.len() + value.len()) as u64;
            }
            push_edit(edit, &mut commands);
        };
        let recovery = self.recovery.borrow();
        let merged =
            self.metadata().merge(delta, &store, &recovery, REGIONS, self.now(), &mut emit)?;
        let last_db = commands.iter().map(|(db, _)| db.0).max().unwrap_or(0);
        ensure!(
            last_db < self.node.keyspace.databases(),
            "the other region uses database {last_db}, which this node lacks: raise `databases`"
        );
        Ok(merged.map(|merged| Plan { commands, merged, added_bytes }))
    }

    /// A delta that only removes data always fits.
    fn has_room(&self, added_bytes: u64, may_evict: bool) -> bool {
        let maxmemory = self.node.live.load().maxmemory;
        if maxmemory == 0 || added_bytes == 0 || (may_evict && added_bytes < maxmemory) {
            return true;
        }
        // Like a client's write, a delta is admitted by the memory before it. Its values may well
        // replace others.
        let limit = maxmemory + maxmemory / MARGIN_DIVISOR;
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
        let has_earlier_keys = {
            let (_barrier, guard) = self.worker.lock(slot).await;
            let live = self.node.live.load();
            let keys = self.store(&mut Locked::from(guard), &live.data.limits).keys(slot);
            metadata.read(slot, |state| !keys.iter().all(|key| state.has_records(key)))
        };
        if has_earlier_keys == Some(true) {
            let slots: SlotRanges = self.owned_slots().slots().filter(is_blank).collect();
            rollback::save_replaced_slots(&self.node, &slots).await?;
            saved.extend(&slots);
        }
        Ok(())
    }
}
