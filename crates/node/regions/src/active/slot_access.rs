//! A link's hold on slots. Much work is done on other threads or in slices, so that heartbeats and slot
//! moves go on, and the node does not count as stuck.

use std::sync::Arc;
use std::time::Duration;

use slotward_allocator::TransientScope;
use slotward_commands::KeyspaceStore;
use slotward_crdt::SlotState;
use slotward_engine::Node;
use slotward_engine::locks::{self, ExclusiveGuard};
use slotward_engine::worker::Worker;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_runtime::barrier::{BarrierGuard, LongBarrierGuard};
use slotward_runtime::clock;
use slotward_runtime::working_memory::WorkingMemory;
use slotward_types::Slot;
use tokio::time::timeout;

/// More elements, bytes or slots than this take more than some milliseconds.
pub(super) const SHORT_ELEMENTS_MAX: usize = 8192;
pub(super) const SHORT_BYTES_MAX: usize = 512 << 10;
pub(super) const SHORT_SLOTS_MAX: usize = 256;
/// A slot that stays locked for longer, as by a script, is left for later.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_millis(50);

/// Keeps barrier actions from running while slots are locked.
pub(super) struct Hold<'w> {
    node: &'w Node,
    /// One of the two is held. Only a long hold may wait. Like a suspended script, it delays barrier
    /// actions.
    short: Option<BarrierGuard<'w>>,
    long: Option<LongBarrierGuard>,
}

impl<'w> Hold<'w> {
    pub(super) fn new(node: &'w Node, barrier: BarrierGuard<'w>) -> Hold<'w> {
        Hold { node, short: Some(barrier), long: None }
    }

    pub(super) fn make_long(&mut self) {
        self.long.get_or_insert_with(|| self.node.barrier.long_guard());
        self.short = None;
    }

    pub(super) fn is_long(&self) -> bool {
        self.long.is_some()
    }
}

/// Locks the slots that `wanted` returns, until it returns none but those that are locked. Gives up if
/// that would keep some slots waiting for a slow one.
pub(super) async fn lock_all<'w>(
    worker: &'w Worker,
    mut wanted: impl FnMut() -> Vec<Slot>,
) -> Option<(Hold<'w>, Locked<'static>)> {
    let node = &worker.node;
    let mut exclusive = None;
    loop {
        let mut barrier = Some(worker.participant.enter());
        let mut locked = Locked::new();
        let contended = loop {
            let mut missing = wanted();
            missing.retain(|slot| !locked.holds(*slot));
            if missing.is_empty() {
                return Some((Hold::new(node, barrier?), locked));
            }
            let mut try_lock = |slot: &Slot| {
                node.keyspace.try_lock(*slot).map(|guard| locked.insert_unordered(guard)).is_some()
            };
            // Most commands are done by the second attempt.
            missing.retain(|slot| !try_lock(slot));
            missing.retain(|slot| !try_lock(slot));
            if !missing.is_empty() && exclusive.is_none() {
                break missing;
            }
            for slot in missing {
                let lock = locks::lock_one_more(worker, slot, &mut barrier, &mut locked);
                timeout(LOCK_TIMEOUT, lock).await.ok()?;
            }
        };
        drop((locked, barrier));
        for slot in contended {
            drop(timeout(LOCK_TIMEOUT, worker.lock(slot)).await.ok()?);
        }
        exclusive = Some(timeout(LOCK_TIMEOUT, ExclusiveGuard::acquire(worker)).await.ok()?);
    }
}

fn with_store<R>(
    node: &Node,
    locked: &mut Locked<'static>,
    read: impl FnOnce(&mut KeyspaceStore<'_>) -> R,
) -> R {
    let limits = &node.live.load().data.limits;
    let now = clock::unix_now();
    read(&mut KeyspaceStore(Db::new(
        node.keyspace,
        locked,
        DbIndex(0),
        now,
        ExpiryPolicy::Ignore,
        limits,
    )))
}

/// Whether a delta of this slot takes long to build or to merge.
pub(super) fn is_large(
    node: &Node,
    locked: &mut Locked<'static>,
    slot: Slot,
    has_all_keys: bool,
) -> bool {
    let changed = node.regions.active.metadata().read(slot, SlotState::changed_elements);
    if changed > Some(SHORT_ELEMENTS_MAX) {
        return true;
    }
    has_all_keys
        && with_store(node, locked, |KeyspaceStore(view)| {
            let databases = (0..node.keyspace.databases()).map(DbIndex);
            databases.filter(|db| node.keyspace.is_slot_used(*db, slot)).any(|db| {
                view.select(db);
                let (bytes, cursor) = view.measure_slot(slot, 0, SHORT_ELEMENTS_MAX);
                cursor != 0 || bytes > SHORT_BYTES_MAX
            })
        })
}

/// Reads a locked slot. A large one is read on another thread, which needs a long hold. No keys are
/// evicted for the result while the second value lives.
pub(super) async fn read<R: Send + 'static>(
    node: &Arc<Node>,
    locked: &mut Locked<'static>,
    is_large: bool,
    read: impl FnOnce(&Node, &KeyspaceStore<'_>) -> R + Send + 'static,
) -> anyhow::Result<(R, WorkingMemory)> {
    let run = |node: &Node, locked: &mut Locked<'static>| {
        let _transient = TransientScope::enter();
        let mut memory = WorkingMemory::default();
        let result = memory.measure(|| with_store(node, locked, |store| read(node, store)));
        (result, memory)
    };
    if !is_large {
        return Ok(run(node, locked));
    }
    let (node, mut moved) = (node.clone(), std::mem::take(locked));
    let (result, moved) =
        slotward_tasks::spawn_blocking(move || (run(&node, &mut moved), moved)).await?;
    *locked = moved;
    Ok(result)
}
