//! Slot locks and their guards. Contention never puts a worker thread to sleep: see [`raw`].

mod raw;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;

use slotward_types::Slot;

use crate::keyspace::Keyspace;
pub(crate) use raw::{LockByte, WaitQueues};
use raw::{RawLock, RawWait, SPINS};

impl Keyspace {
    /// Locks the slot if it becomes free within a short spin.
    #[inline]
    pub fn try_lock(&self, slot: Slot) -> Option<SlotGuard<'_>> {
        let lock = self.lock_byte(slot);
        let acquired = lock.try_acquire() || {
            self.snapshots.request_yield(slot);
            self.slots.mark_contended(slot);
            lock.try_barge_spinning()
        };
        // Construct the guard lazily: dropping it would unlock the slot.
        acquired.then(|| SlotGuard { keyspace: self, slot })
    }

    /// Like `try_lock`, for background work that can retry later. Neither overtakes waiters nor
    /// signals contention to the holder.
    pub(crate) fn try_lock_background(&self, slot: Slot) -> Option<SlotGuard<'_>> {
        let lock = self.lock_byte(slot);
        (!lock.has_queue() && lock.try_barge_spinning()).then(|| SlotGuard { keyspace: self, slot })
    }

    /// Whether the slot was contended during the last 64 calls, in which case it should be held as
    /// briefly as possible. The caller holds the slot.
    #[inline]
    pub fn is_contended(&self, slot: Slot) -> bool {
        self.slots.is_contended(slot)
    }

    /// Waits for the slot. Waiters are served in the order of their first poll. Running threads may
    /// overtake each of them once; see also [`LockWait::set_patient`].
    pub fn lock(&self, slot: Slot) -> LockWait<'_, SlotGuard<'_>> {
        LockWait {
            raw: RawWait::new(self.raw_lock(slot)),
            keyspace: self,
            slot,
            guard: |keyspace, slot| SlotGuard { keyspace, slot },
        }
    }

    /// Takes the turn to lock slots in any order, if it becomes free within a short spin. Two
    /// operations that both did so could deadlock.
    pub fn try_lock_any_order(&self) -> Option<AnyOrderGuard<'_>> {
        self.any_order.try_barge_spinning().then(|| AnyOrderGuard(self))
    }

    /// Waits for the turn to lock slots in any order, as [`Keyspace::lock`] waits for a slot.
    pub fn lock_any_order(&self) -> LockWait<'_, AnyOrderGuard<'_>> {
        LockWait {
            raw: RawWait::new(self.raw_any_order_lock()),
            keyspace: self,
            slot: Slot::ZERO,
            guard: |keyspace, _| AnyOrderGuard(keyspace),
        }
    }

    fn raw_lock(&self, slot: Slot) -> RawLock<'_> {
        self.queues().lock(slot.get(), self.lock_byte(slot))
    }

    fn raw_any_order_lock(&self) -> RawLock<'_> {
        self.queues().lock(Slot::COUNT, &self.any_order)
    }

    /// Blocks the current thread until the slot is locked.
    pub fn lock_blocking(&self, slot: Slot) -> SlotGuard<'_> {
        struct Unpark(Thread);
        impl Wake for Unpark {
            fn wake(self: Arc<Self>) {
                self.0.unpark();
            }
        }
        if let Some(guard) = self.try_lock(slot) {
            return guard;
        }
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let mut wait = self.lock(slot);
        loop {
            if let Poll::Ready(guard) = Pin::new(&mut wait).poll(&mut Context::from_waker(&waker)) {
                return guard;
            }
            std::thread::park();
        }
    }

    #[inline]
    pub(crate) fn unlock(&self, slot: Slot) {
        if !self.lock_byte(slot).try_release() {
            self.raw_lock(slot).unlock_contended();
        }
    }

    /// Like `try_lock`, for an action under the worker barrier. It also takes a slot with an
    /// unclaimed grant, which the grantee cannot claim until the guard is dropped.
    pub fn try_borrow_slot(&self, slot: Slot) -> Option<SlotGuard<'_>> {
        let lock = self.lock_byte(slot);
        (lock.try_barge() || lock.try_borrow()).then(|| SlotGuard { keyspace: self, slot })
    }

    /// Like `try_borrow_slot`, but waits for a holder that is not a worker, such as the snapshot
    /// thread.
    pub(crate) fn borrow_slot(&self, slot: Slot) -> SlotGuard<'_> {
        let mut spins = 0;
        loop {
            if let Some(guard) = self.try_borrow_slot(slot) {
                return guard;
            }
            if spins < SPINS {
                spins += 1;
                std::hint::spin_loop();
            } else {
                std::thread::yield_now();
            }
        }
    }
}

/// A held slot. Dropping it unlocks the slot.
#[must_use]
pub struct SlotGuard<'a> {
    keyspace: &'a Keyspace,
    slot: Slot,
}

impl SlotGuard<'_> {
    /// The slot that is held.
    #[inline]
    pub fn slot(&self) -> Slot {
        self.slot
    }

    #[inline]
    pub(crate) fn belongs_to(&self, keyspace: &Keyspace) -> bool {
        std::ptr::eq(self.keyspace, keyspace)
    }
}

impl Drop for SlotGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.keyspace.unlock(self.slot);
    }
}

impl std::fmt::Debug for SlotGuard<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SlotGuard({})", self.slot)
    }
}

/// The turn to lock slots in any order: see [`Keyspace::try_lock_any_order`].
#[must_use]
pub struct AnyOrderGuard<'a>(&'a Keyspace);

impl Drop for AnyOrderGuard<'_> {
    fn drop(&mut self) {
        self.0.raw_any_order_lock().unlock_contended();
    }
}

/// A future that takes a lock and returns its guard. Cancel safe: on drop, the next waiter takes
/// its place.
#[must_use = "a future does nothing unless polled"]
pub struct LockWait<'a, G> {
    raw: RawWait<'a>,
    keyspace: &'a Keyspace,
    slot: Slot,
    guard: fn(&'a Keyspace, Slot) -> G,
}

impl<G> LockWait<'_, G> {
    /// Sets whether running threads may keep overtaking this waiter. That is faster than a handoff,
    /// which leaves the lock unused until the waiter's thread runs. The caller must bound it.
    pub fn set_patient(&mut self, is_patient: bool) {
        self.raw.is_patient = is_patient;
    }
}

impl<G> Future for LockWait<'_, G> {
    type Output = G;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<G> {
        self.raw.poll(context).map(|()| (self.guard)(self.keyspace, self.slot))
    }
}

/// The slots held by one operation. Holding a single slot does not allocate.
#[derive(Debug, Default)]
pub struct Locked<'k> {
    /// The lowest slot.
    first: Option<SlotGuard<'k>>,
    rest: Vec<SlotGuard<'k>>,
}

impl<'k> Locked<'k> {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a slot.
    ///
    /// # Panics
    /// If the slot is not above all held slots (lock ordering prevents deadlocks), or belongs to
    /// another keyspace.
    pub fn push(&mut self, guard: SlotGuard<'k>) {
        let Some(first) = &self.first else {
            self.first = Some(guard);
            return;
        };
        let last = self.rest.last().unwrap_or(first);
        assert!(last.slot < guard.slot, "{guard:?} is not above {last:?}");
        assert!(guard.belongs_to(first.keyspace), "slots of two keyspaces in one operation");
        self.rest.push(guard);
    }

    /// Adds a slot acquired with `try_lock`. Any order is allowed, since `try_lock` cannot
    /// deadlock.
    ///
    /// # Panics
    /// If the slot belongs to another keyspace.
    pub fn insert_unordered(&mut self, guard: SlotGuard<'k>) {
        let Some(first) = &mut self.first else {
            self.first = Some(guard);
            return;
        };
        assert!(guard.belongs_to(first.keyspace), "slots of two keyspaces in one operation");
        let guard = if guard.slot < first.slot { std::mem::replace(first, guard) } else { guard };
        let at = self.rest.partition_point(|other| other.slot < guard.slot);
        self.rest.insert(at, guard);
    }

    /// Whether the slot is held.
    #[inline]
    pub fn holds(&self, slot: Slot) -> bool {
        self.guard(slot).is_some()
    }

    /// The guard of a slot, if it is held.
    #[inline]
    pub fn guard(&self, slot: Slot) -> Option<&SlotGuard<'k>> {
        match &self.first {
            Some(first) if first.slot == slot => Some(first),
            _ => self.guard_in_rest(slot),
        }
    }

    fn guard_in_rest(&self, slot: Slot) -> Option<&SlotGuard<'k>> {
        let index = self.rest.binary_search_by_key(&slot, |guard| guard.slot).ok()?;
        Some(&self.rest[index])
    }

    /// The slots that are held, ascending.
    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.first.iter().chain(&self.rest).map(|guard| guard.slot)
    }

    /// The guards, ascending.
    pub fn into_guards(self) -> impl Iterator<Item = SlotGuard<'k>> {
        self.first.into_iter().chain(self.rest)
    }

    #[inline]
    pub(crate) fn belongs_to(&self, keyspace: &Keyspace) -> bool {
        self.first.as_ref().is_none_or(|guard| guard.belongs_to(keyspace))
    }
}

impl<'k> FromIterator<SlotGuard<'k>> for Locked<'k> {
    fn from_iter<I: IntoIterator<Item = SlotGuard<'k>>>(guards: I) -> Self {
        let mut locked = Locked::new();
        guards.into_iter().for_each(|guard| locked.insert_unordered(guard));
        locked
    }
}

impl<'k> From<SlotGuard<'k>> for Locked<'k> {
    #[inline]
    fn from(guard: SlotGuard<'k>) -> Self {
        Self { first: Some(guard), rest: Vec::new() }
    }
}

#[cfg(test)]
mod tests;
