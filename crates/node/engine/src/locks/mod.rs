//! Locking several slots: all at once if they are free, or else under the multi-slot lock.
//!
//! A task that waits for a slot while holding another must hold the multi-slot lock: shared, with
//! slots taken in ascending order, or exclusive, in any order. This rules out deadlock. A barrier
//! action holds the lock exclusively, so no task outside the barrier can hold a slot while the
//! action runs.
//!
//! A task that has all its slots no longer waits, and is inside the barrier, so it does not need
//! the lock. Without contention, multi-slot commands therefore share nothing but their slots.

pub(crate) mod slot_waiters;
pub(crate) mod snapshot_refs;

use slotward_keyspace::{AnyOrderGuard, Locked, SlotGuard};
use slotward_runtime::barrier::BarrierGuard;
use slotward_types::Slot;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard};

use crate::locks::slot_waiters::LockId;
use crate::node::Node;
use crate::worker::Worker;

/// The multi-slot lock in shared mode: slots must be locked in ascending order.
pub type SharedGuard = OwnedRwLockReadGuard<()>;

/// The multi-slot lock in exclusive mode: slots may be locked in any order.
pub struct ExclusiveGuard {
    _guard: OwnedRwLockWriteGuard<()>,
    /// Contenders queue for this first. The multi-slot lock is strictly fair, so a queue on it
    /// would cost each of them a handoff between threads.
    _turn: AnyOrderGuard<'static>,
}

impl ExclusiveGuard {
    /// Acquires the lock. The caller holds no slot, and is outside the barrier.
    pub async fn acquire(worker: &Worker) -> ExclusiveGuard {
        let keyspace = worker.node.keyspace;
        let try_turn = || keyspace.try_lock_any_order();
        let turn = match try_turn() {
            Some(turn) => turn,
            None => {
                worker.wait_for_lock(LockId::AnyOrder, try_turn, keyspace.lock_any_order()).await.1
            }
        };
        let guard = worker.node.barrier.multi_slot_lock().clone().write_owned().await;
        worker.stats.exclusive_locks.add(1);
        ExclusiveGuard { _guard: guard, _turn: turn }
    }

    /// Acquires the lock if that needs no waiting.
    pub(crate) fn try_acquire(worker: &Worker) -> Option<ExclusiveGuard> {
        let turn = worker.node.keyspace.try_lock_any_order()?;
        let guard = worker.node.barrier.multi_slot_lock().clone().try_write_owned().ok()?;
        worker.stats.exclusive_locks.add(1);
        Some(ExclusiveGuard { _guard: guard, _turn: turn })
    }
}

async fn lock_shared(node: &Node) -> SharedGuard {
    node.barrier.multi_slot_lock().clone().read_owned().await
}

/// Locks slots, given in ascending order. Drop the returned guards in reverse order.
pub(crate) async fn lock<'w>(
    worker: &'w Worker,
    slots: &[Slot],
) -> (BarrierGuard<'w>, Locked<'static>) {
    if slots.len() < 2 {
        return lock_in_order(worker, slots).await;
    }
    {
        let barrier_guard = worker.participant.enter();
        if let Some(locked) = try_lock(&worker.node, slots) {
            return (barrier_guard, locked);
        }
    }
    let _shared = lock_shared(&worker.node).await;
    lock_in_order(worker, slots).await
}

/// Like [`lock`], for the exclusive holder of the multi-slot lock.
pub(crate) async fn lock_under<'w>(
    _exclusive: &ExclusiveGuard,
    worker: &'w Worker,
    slots: &[Slot],
) -> (BarrierGuard<'w>, Locked<'static>) {
    lock_in_order(worker, slots).await
}

async fn lock_in_order<'w>(
    worker: &'w Worker,
    slots: &[Slot],
) -> (BarrierGuard<'w>, Locked<'static>) {
    let mut locked = Locked::new();
    let Some((last, preceding)) = slots.split_last() else {
        return (worker.participant.enter(), locked);
    };
    for slot in preceding {
        let (_barrier_guard, guard) = worker.lock(*slot).await;
        locked.push(guard);
    }
    let (barrier_guard, guard) = worker.lock(*last).await;
    locked.push(guard);
    (barrier_guard, locked)
}

/// Locks another slot. The caller holds the multi-slot lock exclusively and is inside the barrier.
pub async fn lock_one_more<'w>(
    worker: &'w Worker,
    slot: Slot,
    barrier_guard: &mut Option<BarrierGuard<'w>>,
    locked: &mut Locked<'static>,
) {
    // Release the worker's barrier flag, which its other connections use in the meantime.
    let long_guard = worker.node.barrier.long_guard();
    *barrier_guard = None;
    let (new_guard, guard) = worker.lock(slot).await;
    *barrier_guard = Some(new_guard);
    drop(long_guard);
    locked.insert_unordered(guard);
}

/// Locks slots, given in ascending order, if all are free. The caller is inside the barrier.
#[inline]
pub(crate) fn try_lock(node: &Node, slots: &[Slot]) -> Option<Locked<'static>> {
    try_lock_all(slots, |slot| node.keyspace.try_lock(slot))
}

/// Tries to lock slots, given in ascending order, from a barrier action, which already holds the
/// multi-slot lock.
///
/// # Panics
/// If no barrier action is running.
pub(crate) fn try_lock_in_action(node: &Node, slots: &[Slot]) -> Option<Locked<'static>> {
    assert!(node.barrier.is_raised(), "must be called from a barrier action");
    // A waiter cannot claim its grant while the action runs.
    try_lock_all(slots, |slot| {
        node.keyspace.try_borrow_slot(slot).or_else(|| node.keyspace.try_lock(slot))
    })
}

/// Locks slots, given in ascending order, from outside the barrier. This requires the multi-slot
/// lock even for one slot.
pub async fn lock_outside_barrier(
    node: &Node,
    slots: impl Iterator<Item = Slot>,
) -> (SharedGuard, Locked<'static>) {
    let multi_slot = lock_shared(node).await;
    let mut locked = Locked::new();
    for slot in slots {
        locked.push(node.keyspace.lock(slot).await);
    }
    (multi_slot, locked)
}

#[inline]
fn try_lock_all(
    slots: &[Slot],
    try_lock: impl Fn(Slot) -> Option<SlotGuard<'static>>,
) -> Option<Locked<'static>> {
    let mut locked = Locked::new();
    for slot in slots {
        locked.push(try_lock(*slot)?);
    }
    Some(locked)
}
