//! A one-byte lock with a queue of async waiters in a side table.
//!
//! Unlocking frees the lock and wakes the first waiter, which competes with running threads. They
//! keep the lock busy during the wakeup, so a queue does not slow them down and soon dissolves. A
//! waiter that loses can ask for a direct handoff, which bounds its wait.
//!
//! **Invariant:** while there is a queue, the lock is held or the first waiter has been woken.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// The lock is held, or granted to a waiter that has not claimed it yet.
const LOCKED: u8 = 1;
/// The lock has a wait queue. Changes only under the queue's mutex.
const QUEUED: u8 = 2;
/// The first waiter is about to try again, so unlocking need not wake it. Changes only under the
/// queue's mutex.
const WOKEN: u8 = 4;
/// Granted but not yet claimed.
const GRANTED: u8 = 8;
/// Replaces `GRANTED` while a barrier action holds the lock. Unlocking restores the grant.
const BORROWED: u8 = 16;

/// Queues are spread over this many mutexes.
const QUEUE_SHARDS: usize = 64;
/// Spin iterations before giving up, about the duration of a few short commands.
pub(super) const SPINS: usize = 100;

/// The state of a lock.
#[derive(Default)]
pub(crate) struct LockByte(AtomicU8);

impl LockByte {
    /// Takes the lock if it is free and has no waiters.
    #[inline]
    pub(crate) fn try_acquire(&self) -> bool {
        self.0.compare_exchange(0, LOCKED, Ordering::Acquire, Ordering::Relaxed).is_ok()
    }

    /// Takes the lock if it is free, ahead of any waiters.
    pub(super) fn try_barge(&self) -> bool {
        let acquire = |state| (state & LOCKED == 0).then_some(state | LOCKED);
        self.0.try_update(Ordering::Acquire, Ordering::Relaxed, acquire).is_ok()
    }

    /// Like `try_barge`, but spins briefly if the holder may be about to unlock.
    pub(super) fn try_barge_spinning(&self) -> bool {
        for _ in 0..SPINS {
            if self.try_barge() {
                return true;
            }
            // A sleeping waiter has already spun in vain on this holder.
            let state = self.0.load(Ordering::Relaxed);
            if state & (QUEUED | WOKEN) == QUEUED || state & GRANTED != 0 {
                return false;
            }
            std::hint::spin_loop();
        }
        false
    }

    /// Whether the lock is held.
    pub(crate) fn is_locked(&self) -> bool {
        self.0.load(Ordering::Relaxed) & LOCKED != 0
    }

    /// Whether a waiter is queued (as opposed to spinning).
    pub(crate) fn has_queue(&self) -> bool {
        self.0.load(Ordering::Relaxed) & QUEUED != 0
    }

    /// Takes the lock if it has an unclaimed grant.
    pub(super) fn try_borrow(&self) -> bool {
        let borrow = |state| (state & GRANTED != 0).then_some(state ^ (GRANTED | BORROWED));
        self.0.try_update(Ordering::Acquire, Ordering::Relaxed, borrow).is_ok()
    }

    /// Unlocks if there are no waiters.
    #[inline]
    pub(super) fn try_release(&self) -> bool {
        self.0.compare_exchange(LOCKED, 0, Ordering::Release, Ordering::Relaxed).is_ok()
    }

    /// Unlocks if no waiter needs a wakeup.
    fn try_release_without_wakeup(&self) -> bool {
        let release = |state| match state {
            _ if state & BORROWED != 0 => Some(state ^ (GRANTED | BORROWED)),
            _ if state & (QUEUED | WOKEN) == QUEUED => None,
            _ => Some(state & !LOCKED),
        };
        self.0.try_update(Ordering::Release, Ordering::Relaxed, release).is_ok()
    }

    fn claim_grant(&self) {
        let claim = |state| (state & GRANTED != 0).then_some(state & !GRANTED);
        // If the bit is clear, the lock is borrowed and will be returned shortly.
        while self.0.try_update(Ordering::Acquire, Ordering::Relaxed, claim).is_err() {
            std::hint::spin_loop();
        }
    }

    /// Takes the lock if it is free. Otherwise changes its flags while it is still held, so that
    /// the holder sees them when it unlocks.
    fn acquire_or_update(&self, update: impl Fn(u8) -> u8) -> Result<(), u8> {
        let change = |state| if state & LOCKED == 0 { state | LOCKED } else { update(state) };
        match self.0.update(Ordering::Acquire, Ordering::Relaxed, change) {
            before if before & LOCKED == 0 => Ok(()),
            before => Err(before),
        }
    }
}

struct Waiter {
    is_granted: AtomicBool,
    wants_handoff: AtomicBool,
    /// Locked only under the queue's mutex.
    waker: Mutex<Waker>,
}

type Queues = BTreeMap<u16, VecDeque<Arc<Waiter>>>;

/// The wait queues of a set of locks, by lock number.
pub(crate) struct WaitQueues(Box<[Mutex<Queues>]>);

impl WaitQueues {
    pub(crate) fn new() -> Self {
        Self((0..QUEUE_SHARDS).map(|_| Mutex::default()).collect())
    }

    /// Pairs the lock of this number with its queue.
    pub(super) fn lock<'a>(&'a self, number: u16, byte: &'a LockByte) -> RawLock<'a> {
        RawLock { byte, queues: &self.0[usize::from(number) % QUEUE_SHARDS], number }
    }
}

/// A lock and its queue.
#[derive(Clone, Copy)]
pub(super) struct RawLock<'a> {
    byte: &'a LockByte,
    queues: &'a Mutex<Queues>,
    number: u16,
}

impl RawLock<'_> {
    /// Unlocks, and wakes the first waiter or hands the lock to it.
    #[cold]
    pub(super) fn unlock_contended(self) {
        if self.byte.try_release_without_wakeup() {
            return;
        }
        // With both the lock and the mutex held, no other thread changes the byte.
        let mut queues = self.queues.lock();
        let Some(queue) = queues.get_mut(&self.number) else {
            // The last waiter has just been cancelled.
            return self.byte.0.store(0, Ordering::Release);
        };
        let first = queue.front().expect("empty queues are removed");
        let waker = first.waker.lock().clone();
        if first.wants_handoff.load(Ordering::Relaxed) {
            let waiter = queue.pop_front().expect("the queue has a first waiter");
            let queued = if queue.is_empty() { 0 } else { QUEUED };
            if queued == 0 {
                queues.remove(&self.number);
            }
            self.byte.0.store(LOCKED | GRANTED | queued, Ordering::Release);
            waiter.is_granted.store(true, Ordering::Release);
        } else {
            self.byte.0.store(QUEUED | WOKEN, Ordering::Release);
        }
        drop(queues);
        waker.wake();
    }

    /// Enqueues a waiter, or takes the lock and returns `None` if it is free.
    fn enqueue(self, waker: &Waker) -> Option<Arc<Waiter>> {
        let mut queues = self.queues.lock();
        self.byte.acquire_or_update(|state| state | QUEUED).err()?;
        let waiter = Arc::new(Waiter {
            is_granted: AtomicBool::new(false),
            wants_handoff: AtomicBool::new(false),
            waker: Mutex::new(waker.clone()),
        });
        queues.entry(self.number).or_default().push_back(Arc::clone(&waiter));
        Some(waiter)
    }

    /// Tries to take the lock for a queued waiter, which leaves the queue if it succeeds.
    fn retry(self, waiter: &Arc<Waiter>, waker: &Waker, is_patient: bool) -> bool {
        let mut has_lock = self.byte.try_barge_spinning();
        let mut queues = self.queues.lock();
        if waiter.is_granted.load(Ordering::Acquire) {
            drop(queues);
            self.byte.claim_grant();
            return true;
        }
        let is_first = Arc::ptr_eq(&queues[&self.number][0], waiter);
        if is_first && !has_lock {
            match self.byte.acquire_or_update(|state| state & !WOKEN) {
                Ok(()) => has_lock = true,
                // Only a waiter that has lost a race asks for a handoff. The previous winner thus
                // runs for at least one wakeup, instead of one command.
                Err(state) if state & WOKEN != 0 && !is_patient => {
                    waiter.wants_handoff.store(true, Ordering::Relaxed);
                }
                Err(_) => {}
            }
        }
        if !has_lock {
            waiter.waker.lock().clone_from(waker);
            return false;
        }
        self.remove(&mut queues, waiter);
        if is_first {
            self.byte.0.fetch_and(!WOKEN, Ordering::Relaxed);
        }
        true
    }

    fn remove(self, queues: &mut Queues, waiter: &Arc<Waiter>) {
        let queue = queues.get_mut(&self.number).expect("the waiter is in its queue");
        queue.retain(|other| !Arc::ptr_eq(other, waiter));
        if queue.is_empty() {
            queues.remove(&self.number);
            self.byte.0.fetch_and(!(QUEUED | WOKEN), Ordering::Relaxed);
        }
    }

    /// Removes a waiter, and passes its wakeup or grant to the next one.
    fn cancel(self, waiter: &Arc<Waiter>) {
        let mut queues = self.queues.lock();
        if waiter.is_granted.load(Ordering::Acquire) {
            drop(queues);
            self.byte.claim_grant();
            return self.unlock_contended();
        }
        self.remove(&mut queues, waiter);
        let is_woken = self.byte.0.load(Ordering::Relaxed) & WOKEN != 0;
        let first = queues.get(&self.number).and_then(VecDeque::front).filter(|_| is_woken);
        let waker = first.map(|first| first.waker.lock().clone());
        drop(queues);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// A wait for a lock. Dropping it leaves the queue.
pub(super) struct RawWait<'a> {
    lock: RawLock<'a>,
    waiter: Option<Arc<Waiter>>,
    /// Whether running threads may keep overtaking this waiter.
    pub(super) is_patient: bool,
}

impl<'a> RawWait<'a> {
    pub(super) fn new(lock: RawLock<'a>) -> Self {
        RawWait { lock, waiter: None, is_patient: false }
    }

    /// Ready once the caller holds the lock.
    pub(super) fn poll(&mut self, context: &Context<'_>) -> Poll<()> {
        match &self.waiter {
            None => self.waiter = self.lock.enqueue(context.waker()),
            Some(waiter) if self.lock.retry(waiter, context.waker(), self.is_patient) => {
                self.waiter = None;
            }
            Some(_) => {}
        }
        if self.waiter.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for RawWait<'_> {
    fn drop(&mut self) {
        if let Some(waiter) = self.waiter.take() {
            self.lock.cancel(&waiter);
        }
    }
}
