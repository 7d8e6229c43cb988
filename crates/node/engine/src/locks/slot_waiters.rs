//! The tasks of one worker that wait for the same lock.
//!
//! Only the oldest joins the lock's queue, so that queue has at most one entry per worker. Once it
//! has the lock, the others are woken from their own thread, which costs no system call.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use slotward_types::Slot;

/// Each departure wakes this many waiters. With one, each would take a whole round; with all, a
/// lock that another worker has taken meanwhile would put them all back to sleep.
const WAKEUPS_PER_DEPARTURE: usize = 2;

/// A lock that tasks wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LockId {
    Slot(Slot),
    /// The turn to lock slots in any order.
    AnyOrder,
}

/// A lock, and the waiter's number in order of arrival.
type Ticket = (LockId, u64);

/// A worker's waiters for all locks.
#[derive(Default)]
pub(crate) struct SlotWaiters {
    last_number: Cell<u64>,
    waiting: RefCell<BTreeSet<Ticket>>,
    /// The waiters that are behind another, and have not been woken yet.
    sleeping: RefCell<BTreeMap<Ticket, Waker>>,
}

/// A task's place among the waiters. Dropping it wakes the next ones.
pub(crate) struct Place<'w> {
    waiters: &'w SlotWaiters,
    ticket: Ticket,
}

fn tickets_of(lock: LockId) -> std::ops::RangeInclusive<Ticket> {
    (lock, 0)..=(lock, u64::MAX)
}

impl SlotWaiters {
    /// Takes the last place for this lock.
    pub(crate) fn join(&self, lock: LockId) -> Place<'_> {
        self.last_number.update(|number| number + 1);
        let ticket = (lock, self.last_number.get());
        self.waiting.borrow_mut().insert(ticket);
        Place { waiters: self, ticket }
    }
}

impl Place<'_> {
    /// Whether no older task of this worker waits for the lock.
    pub(crate) fn is_first(&self) -> bool {
        self.waiters.waiting.borrow().range(tickets_of(self.ticket.0)).next() == Some(&self.ticket)
    }

    /// Registers to be woken when an older waiter leaves.
    pub(crate) fn sleep(&self, waker: &Waker) {
        self.waiters.sleeping.borrow_mut().insert(self.ticket, waker.clone());
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.waiters.waiting.borrow_mut().remove(&self.ticket);
        let mut sleeping = self.waiters.sleeping.borrow_mut();
        sleeping.remove(&self.ticket);
        // The oldest are woken, so the new first waiter is never left asleep.
        let oldest = sleeping.extract_if(tickets_of(self.ticket.0), |_, _| true);
        oldest.take(WAKEUPS_PER_DEPARTURE).for_each(|(_, waker)| waker.wake());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Flag(AtomicBool);

    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_departure_wakes_the_oldest_waiters_of_its_lock() {
        let (waiters, lock) = (SlotWaiters::default(), LockId::Slot(Slot::ZERO));
        let first = waiters.join(lock);
        let locks = [LockId::AnyOrder, lock, lock, lock];
        let others = locks.map(|lock| (waiters.join(lock), Arc::new(Flag::default())));
        for (place, flag) in others.iter().rev() {
            place.sleep(&Waker::from(Arc::clone(flag)));
        }
        let are_first = || others.each_ref().map(|(place, _)| place.is_first());
        assert_eq!(are_first(), [true, false, false, false]);
        drop(first);
        assert_eq!(are_first(), [true, true, false, false]);
        let woken = others.each_ref().map(|(_, flag)| flag.0.load(Ordering::Relaxed));
        assert_eq!(woken, [false, true, true, false]);
    }
}
