//! Slot locks: one byte each, with fair FIFO handoff.
//!
//! A slot with waiters is never free: unlocking grants it to the first waiter, which claims it on
//! its next poll. So there is no barging, and contention never puts a worker thread to sleep. Wait
//! queues live in a side table; a bit in the lock byte indicates that one exists.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;

use parking_lot::Mutex;
use slotward_types::Slot;

use crate::keyspace::Keyspace;

/// The slot is held, or granted to a waiter that has not claimed it yet.
const LOCKED: u8 = 1;
/// The slot has a wait queue. Changes only under the queue's mutex.
const QUEUED: u8 = 2;
/// Granted but not yet claimed.
const GRANTED: u8 = 4;
/// Replaces `GRANTED` while a barrier action holds the slot. Unlocking restores the grant.
const BORROWED: u8 = 8;

/// Queues are spread over this many mutexes.
const QUEUE_SHARDS: usize = 64;
/// Spin iterations before giving up, about the duration of a short command.
const SPINS: usize = 100;

/// A slot's lock byte.
#[derive(Default)]
pub(crate) struct LockByte(AtomicU8);

impl LockByte {
    /// Takes the lock if it is free.
    #[inline]
    pub(crate) fn try_acquire(&self) -> bool {
        self.0.compare_exchange(0, LOCKED, Ordering::Acquire, Ordering::Relaxed).is_ok()
    }

    fn try_acquire_spinning(&self) -> bool {
        for _ in 0..SPINS {
            match self.0.load(Ordering::Relaxed) {
                0 if self.try_acquire() => return true,
                // Queued waiters have priority.
                state if state & QUEUED != 0 => return false,
                _ => std::hint::spin_loop(),
            }
        }
        false
    }

    /// Whether a waiter is queued (as opposed to spinning).
    pub(crate) fn has_queue(&self) -> bool {
        self.0.load(Ordering::Relaxed) & QUEUED != 0
    }

    /// Takes the lock if it has an unclaimed grant.
    fn try_borrow(&self) -> bool {
        let borrow = |state| (state & GRANTED != 0).then_some(state ^ (GRANTED | BORROWED));
        self.0.fetch_update(Ordering::Acquire, Ordering::Relaxed, borrow).is_ok()
    }

    /// Restores the grant if the lock is borrowed.
    fn try_return(&self) -> bool {
        let restore = |state| (state & BORROWED != 0).then_some(state ^ (GRANTED | BORROWED));
        self.0.fetch_update(Ordering::Release, Ordering::Relaxed, restore).is_ok()
    }

    /// Claims a granted lock.
    fn claim_grant(&self) {
        loop {
            let state = self.0.load(Ordering::Relaxed);
            // If the bit is clear, the slot is borrowed and will be returned shortly.
            if state & GRANTED != 0
                && self
                    .0
                    .compare_exchange_weak(
                        state,
                        state & !GRANTED,
                        Ordering::Acquire,
                        Ordering::Relaxed,
                    )
                    .is_ok()
            {
                return;
            }
            std::hint::spin_loop();
        }
    }
}

#[derive(Default)]
struct Waiter {
    granted: AtomicBool,
    /// Locked only under the queue's mutex, or by the waiter itself.
    waker: Mutex<Option<Waker>>,
}

type Queue = BTreeMap<Slot, VecDeque<Arc<Waiter>>>;

/// The per-slot wait queues.
pub(crate) struct WaitQueues(Box<[Mutex<Queue>]>);

impl WaitQueues {
    pub(crate) fn new() -> Self {
        Self((0..QUEUE_SHARDS).map(|_| Mutex::default()).collect())
    }

    fn shard(&self, slot: Slot) -> &Mutex<Queue> {
        &self.0[slot.index() % QUEUE_SHARDS]
    }

    /// Enqueues a waiter, or acquires the lock and returns `None` if it is free.
    fn enqueue(&self, slot: Slot, lock: &LockByte, waker: &Waker) -> Option<Arc<Waiter>> {
        let mut queue = self.shard(slot).lock();
        loop {
            if lock.try_acquire() {
                return None;
            }
            // Set the bit while the lock is held, so that the holder sees the queue on unlock.
            let queued = lock.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |state| {
                (state & LOCKED != 0).then_some(state | QUEUED)
            });
            if queued.is_ok() {
                break;
            }
        }
        let waiter = Arc::new(Waiter::default());
        *waiter.waker.lock() = Some(waker.clone());
        queue.entry(slot).or_default().push_back(Arc::clone(&waiter));
        Some(waiter)
    }

    /// Slow path of unlocking: grants the slot to the first waiter, if any.
    #[cold]
    fn hand_over(&self, slot: Slot, lock: &LockByte) {
        if lock.try_return() {
            return;
        }
        let mut queue = self.shard(slot).lock();
        let Some(waiters) = queue.get_mut(&slot) else {
            // The last waiter cancelled after the caller's check.
            lock.0.store(0, Ordering::Release);
            return;
        };
        let waiter = waiters.pop_front().expect("empty queues are removed");
        let queued = if waiters.is_empty() {
            queue.remove(&slot);
            0
        } else {
            QUEUED
        };
        lock.0.store(LOCKED | GRANTED | queued, Ordering::Release);
        waiter.granted.store(true, Ordering::Release);
        let waker = waiter.waker.lock().take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Removes a waiter from the queue. Returns `false` if it has already been granted the lock.
    fn cancel(&self, slot: Slot, lock: &LockByte, waiter: &Arc<Waiter>) -> bool {
        let mut queue = self.shard(slot).lock();
        if waiter.granted.load(Ordering::Acquire) {
            return false;
        }
        let waiters = queue.get_mut(&slot).expect("a waiter that was not granted is in its queue");
        waiters.retain(|other| !Arc::ptr_eq(other, waiter));
        if waiters.is_empty() {
            queue.remove(&slot);
            lock.0.fetch_and(!QUEUED, Ordering::Relaxed);
        }
        true
    }
}

impl Keyspace {
    /// Locks the slot if it has no waiters and becomes free within a short spin.
    #[inline]
    pub fn try_lock(&self, slot: Slot) -> Option<SlotGuard<'_>> {
        let lock = self.lock_byte(slot);
        let acquired = lock.try_acquire() || {
            self.snapshots.request_yield(slot);
            self.slots.mark_contended(slot);
            lock.try_acquire_spinning()
        };
        // Construct the guard lazily: dropping it would unlock the slot.
        acquired.then(|| SlotGuard { keyspace: self, slot })
    }

    /// Like `try_lock`, for background work that can retry later. Does not signal contention to the
    /// holder.
    pub(crate) fn try_lock_background(&self, slot: Slot) -> Option<SlotGuard<'_>> {
        self.lock_byte(slot).try_acquire_spinning().then(|| SlotGuard { keyspace: self, slot })
    }

    /// Whether the slot was contended during the last 64 calls, in which case it should be held as
    /// briefly as possible. The caller holds the slot.
    #[inline]
    pub fn is_contended(&self, slot: Slot) -> bool {
        self.slots.is_contended(slot)
    }

    /// Waits for the slot. Waiters are served in the order of their first poll.
    pub fn lock(&self, slot: Slot) -> LockWait<'_> {
        LockWait { keyspace: self, slot, waiter: None }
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
        let lock = self.lock_byte(slot);
        if lock.0.compare_exchange(LOCKED, 0, Ordering::Release, Ordering::Relaxed).is_err() {
            self.queues().hand_over(slot, lock);
        }
    }

    /// Like `try_lock`, for an action under the worker barrier. It also takes a slot with an
    /// unclaimed grant, which the grantee cannot claim until the guard is dropped.
    pub fn try_borrow_slot(&self, slot: Slot) -> Option<SlotGuard<'_>> {
        let lock = self.lock_byte(slot);
        (lock.try_acquire() || lock.try_borrow()).then(|| SlotGuard { keyspace: self, slot })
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

/// A held slot. Dropping it unlocks the slot or hands it to the first waiter.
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

/// A future that locks a slot. Cancel safe: on drop, the waiter is dequeued and any grant passes to
/// the next waiter.
#[must_use = "a future does nothing unless polled"]
pub struct LockWait<'a> {
    keyspace: &'a Keyspace,
    slot: Slot,
    waiter: Option<Arc<Waiter>>,
}

impl<'a> Future for LockWait<'a> {
    type Output = SlotGuard<'a>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<SlotGuard<'a>> {
        let (keyspace, slot) = (self.keyspace, self.slot);
        let lock = keyspace.lock_byte(slot);
        if let Some(waiter) = &self.waiter {
            // Register the waker before checking, so that a concurrent grant cannot lose the
            // wakeup.
            *waiter.waker.lock() = Some(context.waker().clone());
            if !waiter.granted.load(Ordering::Acquire) {
                return Poll::Pending;
            }
            lock.claim_grant();
            self.waiter = None;
        } else {
            self.waiter = keyspace.queues().enqueue(slot, lock, context.waker());
            if self.waiter.is_some() {
                return Poll::Pending;
            }
        }
        Poll::Ready(SlotGuard { keyspace, slot })
    }
}

impl Drop for LockWait<'_> {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter.take() else { return };
        let lock = self.keyspace.lock_byte(self.slot);
        if !self.keyspace.queues().cancel(self.slot, lock, &waiter) {
            lock.claim_grant();
            self.keyspace.unlock(self.slot);
        }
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

    #[inline]
    pub(crate) fn belongs_to(&self, keyspace: &Keyspace) -> bool {
        self.first.as_ref().is_none_or(|guard| guard.belongs_to(keyspace))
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
