//! Locking several slots: first the multi-slot lock, then the slots in ascending order.
//!
//! A task that waits for a slot while holding another must hold the multi-slot lock: shared, with
//! slots taken in ascending order, or exclusive, in any order. This rules out deadlock. A barrier
//! action holds the lock exclusively, so no task outside the barrier can hold a slot while the
//! action runs.

use slotward_keyspace::{Locked, SlotGuard};
use slotward_types::Slot;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard};

use crate::execution::worker::Worker;
use crate::node::Node;
use crate::platform::barrier::{Barrier, BarrierGuard};

/// A guard of the multi-slot lock.
pub(crate) enum MultiSlotGuard {
    /// Not held: at most one slot is needed.
    None,
    /// Shared: slots must be locked in ascending order.
    Shared { _guard: OwnedRwLockReadGuard<()> },
    /// Exclusive: slots may be locked in any order.
    Exclusive { _guard: OwnedRwLockWriteGuard<()> },
}

impl MultiSlotGuard {
    /// Acquires the lock in shared mode.
    async fn shared(barrier: &Barrier) -> MultiSlotGuard {
        MultiSlotGuard::Shared { _guard: barrier.multi_slot_lock().clone().read_owned().await }
    }

    /// Acquires the lock exclusively.
    pub(crate) async fn exclusive(barrier: &Barrier) -> MultiSlotGuard {
        MultiSlotGuard::Exclusive { _guard: barrier.multi_slot_lock().clone().write_owned().await }
    }

    /// Tries to acquire the lock exclusively, without waiting.
    pub(crate) fn try_exclusive(barrier: &Barrier) -> Option<MultiSlotGuard> {
        let guard = barrier.multi_slot_lock().clone().try_write_owned().ok()?;
        Some(MultiSlotGuard::Exclusive { _guard: guard })
    }

    /// Whether the lock is held exclusively.
    pub(crate) fn is_exclusive(&self) -> bool {
        matches!(self, MultiSlotGuard::Exclusive { .. })
    }
}

/// Locks slots, given in ascending order. Drop the returned guards in reverse order.
pub(crate) async fn lock<'w>(
    worker: &'w Worker,
    slots: &[Slot],
) -> (MultiSlotGuard, BarrierGuard<'w>, Locked<'static>) {
    let multi_slot = match slots.len() {
        0 | 1 => MultiSlotGuard::None,
        _ => MultiSlotGuard::shared(&worker.node.barrier).await,
    };
    let (barrier_guard, locked) = lock_under(&multi_slot, worker, slots).await;
    (multi_slot, barrier_guard, locked)
}

/// Like [`lock`], for a caller that already has its multi-slot guard.
///
/// # Panics
/// If several slots are requested without the multi-slot lock.
pub(crate) async fn lock_under<'w>(
    multi_slot: &MultiSlotGuard,
    worker: &'w Worker,
    slots: &[Slot],
) -> (BarrierGuard<'w>, Locked<'static>) {
    let is_held = !matches!(multi_slot, MultiSlotGuard::None);
    assert!(is_held || slots.len() < 2, "locking several slots requires the multi-slot lock");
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
pub(crate) async fn lock_one_more<'w>(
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
pub(crate) fn try_lock(node: &Node, slots: &[Slot]) -> Option<(MultiSlotGuard, Locked<'static>)> {
    let multi_slot = match slots.len() {
        0 | 1 => MultiSlotGuard::None,
        _ => MultiSlotGuard::Shared {
            _guard: node.barrier.multi_slot_lock().clone().try_read_owned().ok()?,
        },
    };
    Some((multi_slot, try_lock_all(slots, |slot| node.keyspace.try_lock(slot))?))
}

/// Tries to lock slots, given in ascending order, from a barrier action, which already holds the
/// multi-slot lock.
///
/// # Panics
/// If no barrier action is running.
pub(crate) fn try_lock_in_action(node: &Node, slots: &[Slot]) -> Option<Locked<'static>> {
    assert!(node.barrier.is_raised(), "must be called from a barrier action");
    // A contended slot always has a grant, so waiting until it is free would starve the action.
    try_lock_all(slots, |slot| {
        node.keyspace.try_borrow_slot(slot).or_else(|| node.keyspace.try_lock(slot))
    })
}

/// Locks slots, given in ascending order, from outside the barrier. This requires the multi-slot
/// lock even for one slot.
pub(crate) async fn lock_outside_barrier(
    node: &Node,
    slots: impl Iterator<Item = Slot>,
) -> (MultiSlotGuard, Locked<'static>) {
    let multi_slot = MultiSlotGuard::shared(&node.barrier).await;
    let mut locked = Locked::new();
    for slot in slots {
        locked.push(node.keyspace.lock(slot).await);
    }
    (multi_slot, locked)
}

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
