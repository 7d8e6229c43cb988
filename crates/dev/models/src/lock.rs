//! Models of the slot lock: holders exclude each other, and no wakeup is lost.
//!
//! A lost wakeup leaves a waiter asleep, which loom reports as a deadlock. [`Slot`] repeats the few
//! lines with which `Keyspace` calls the lock. Not modelled: spins of more than one round, and locks
//! that share a queue's mutex.

#[allow(dead_code, unused_parens, unreachable_pub, clippy::all, reason = "linted in its own crate")]
mod raw {
    use crate::shim::{parking_lot, std};

    include!(concat!(env!("OUT_DIR"), "/lock.rs"));
}

use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use loom::sync::Notify;

use self::raw::{LockByte, RawLock, RawWait, WaitQueues};
use crate::{Data, LeakOnPanic, Plant, check, run_threads};

struct Slot {
    byte: LockByte,
    queues: WaitQueues,
    data: Data,
}

impl Slot {
    /// Leaks the slot, because waiters borrow it and loom has no scoped threads.
    fn new() -> &'static Slot {
        let slot =
            Slot { byte: LockByte::default(), queues: WaitQueues::new(), data: Data::default() };
        Box::leak(Box::new(slot))
    }

    /// A slot that this thread holds.
    fn held() -> &'static Slot {
        let slot = Slot::new();
        assert!(slot.try_lock());
        slot
    }

    fn raw(&self) -> RawLock<'_> {
        self.queues.lock(0, &self.byte)
    }

    fn try_lock(&self) -> bool {
        self.byte.try_acquire() || self.byte.try_barge_spinning()
    }

    fn try_borrow(&self) -> bool {
        self.byte.try_barge() || self.byte.try_borrow()
    }

    fn write_and_unlock(&self) {
        self.data.write();
        if !self.byte.try_release() {
            self.raw().unlock_contended();
        }
    }

    fn run_command(&'static self) {
        if !self.try_lock() {
            let mut waiter = Waiter::new(self);
            if !waiter.poll() {
                return waiter.run_command();
            }
        }
        self.write_and_unlock();
    }

    /// Adds a waiter to a slot that this thread holds.
    fn queue(&'static self) -> Waiter {
        let mut waiter = Waiter::new(self);
        assert!(!waiter.poll());
        waiter
    }

    /// Like `queue`, but also overtakes the waiter, so that it asks for a handoff.
    fn queue_for_handoff(&'static self) -> Waiter {
        let mut waiter = self.queue();
        self.write_and_unlock();
        assert!(self.try_lock());
        // A new waker, so that the wakeup above cannot stand in for a lost one.
        waiter.signal = Arc::default();
        assert!(!waiter.poll());
        waiter
    }

    fn assert_idle(&self) {
        assert!(self.byte.try_acquire(), "a flag is left set");
        self.data.write();
    }
}

/// Loom also ends a wait for it spuriously, as an executor may poll a task without a wakeup.
#[derive(Default)]
struct Signal(Notify);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.0.notify();
    }
}

/// A task that waits for the slot. Dropping it cancels the wait.
struct Waiter {
    slot: &'static Slot,
    wait: LeakOnPanic<RawWait<'static>>,
    signal: Arc<Signal>,
}

impl Waiter {
    fn new(slot: &'static Slot) -> Waiter {
        Waiter { slot, wait: LeakOnPanic::new(RawWait::new(slot.raw())), signal: Arc::default() }
    }

    fn poll(&mut self) -> bool {
        let waker = Waker::from(self.signal.clone());
        self.wait.poll(&Context::from_waker(&waker)).is_ready()
    }

    /// Continues after a poll that was pending.
    fn run_command(mut self) {
        self.signal.0.wait();
        while !self.poll() {
            self.signal.0.wait();
        }
        self.slot.write_and_unlock();
    }
}

/// Three threads compete for a free slot.
fn contention() {
    let slot = Slot::new();
    let command = || slot.run_command();
    run_threads(command, [Box::new(command), Box::new(command)]);
    slot.assert_idle();
}

/// The holder unlocks and locks again, which races with the waiter that it has woken.
fn overtaking<const IS_PATIENT: bool>() {
    let slot = Slot::held();
    let mut waiter = slot.queue();
    waiter.wait.is_patient = IS_PATIENT;
    let holder = || {
        slot.write_and_unlock();
        slot.run_command();
        slot.run_command();
    };
    run_threads(holder, [Box::new(|| waiter.run_command())]);
    slot.assert_idle();
}

/// The holder hands the lock to the first of two waiters, and tries to take it again.
fn handoff() {
    let slot = Slot::held();
    let first = slot.queue_for_handoff();
    let second = slot.queue();
    let holder = || {
        slot.write_and_unlock();
        if slot.try_lock() {
            slot.write_and_unlock();
        }
    };
    run_threads(holder, [Box::new(|| first.run_command()), Box::new(|| second.run_command())]);
    slot.assert_idle();
}

/// The first of two waiters is cancelled while the holder wakes it, or hands the lock to it.
fn cancellation<const WANTS_HANDOFF: bool>() {
    let slot = Slot::held();
    let first = if WANTS_HANDOFF { slot.queue_for_handoff() } else { slot.queue() };
    let second = slot.queue();
    let holder = || slot.write_and_unlock();
    run_threads(holder, [Box::new(|| drop(first)), Box::new(|| second.run_command())]);
    slot.assert_idle();
}

/// A barrier action borrows a granted lock while the grantee claims it, or is cancelled.
fn borrowing<const IS_CANCELLED: bool>() {
    let slot = Slot::held();
    let waiter = slot.queue_for_handoff();
    let action = || {
        slot.write_and_unlock();
        if slot.try_borrow() {
            slot.write_and_unlock();
        }
    };
    let grantee = || if IS_CANCELLED { drop(waiter) } else { waiter.run_command() };
    run_threads(action, [Box::new(grantee)]);
    slot.assert_idle();
}

#[test]
fn holders_exclude_each_other() {
    check(None, 2, contention);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn relaxed_unlock_is_found() {
    check(Some(Plant::RelaxedUnlock), 2, contention);
}

#[test]
fn overtaken_waiter_is_woken_again() {
    check(None, 2, overtaking::<false>);
    check(None, 2, overtaking::<true>);
}

#[test]
#[should_panic(expected = "deadlock")]
fn loser_that_stays_woken_is_found() {
    check(Some(Plant::LoserStaysWoken), 2, overtaking::<false>);
}

#[test]
fn handoff_reaches_only_the_first_waiter() {
    check(None, 2, handoff);
}

#[test]
#[should_panic(expected = "deadlock")]
fn handoff_that_forgets_the_queue_is_found() {
    check(Some(Plant::HandoffForgetsQueue), 2, handoff);
}

#[test]
fn cancelled_waiter_passes_its_turn_on() {
    check(None, 3, cancellation::<false>);
    check(None, 3, cancellation::<true>);
}

#[test]
#[should_panic(expected = "deadlock")]
fn cancellation_that_keeps_the_wakeup_is_found() {
    check(Some(Plant::CancelKeepsWakeup), 3, cancellation::<false>);
}

#[test]
fn borrowed_lock_returns_to_its_grantee() {
    check(None, 3, borrowing::<false>);
    check(None, 3, borrowing::<true>);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn claim_of_a_borrowed_lock_is_found() {
    check(Some(Plant::ClaimsBorrowedLock), 3, borrowing::<false>);
}
