//! Tests for slot locks: fairness, cancellation and concurrency.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

fn poll<G>(wait: &mut LockWait<'_, G>, count: &Arc<WakeCounter>) -> Option<G> {
    let waker = Waker::from(Arc::clone(count));
    match Pin::new(wait).poll(&mut Context::from_waker(&waker)) {
        Poll::Ready(guard) => Some(guard),
        Poll::Pending => None,
    }
}

fn slot(number: u64) -> Slot {
    Slot::new(number).unwrap()
}

#[test]
fn failed_try_lock_does_not_unlock() {
    let keyspace = Keyspace::new(1, 1);
    let guard = keyspace.try_lock(Slot::ZERO).expect("the slot is unlocked");
    for attempt in 0..3 {
        assert!(keyspace.try_lock(Slot::ZERO).is_none(), "attempt {attempt}: it is held");
    }
    drop(guard);
    assert!(keyspace.try_lock(Slot::ZERO).is_some());
}

#[test]
fn failed_try_lock_marks_the_slot_contended() {
    let keyspace = Keyspace::new(1, 1);
    let guard = keyspace.try_lock(Slot::ZERO).expect("the slot is unlocked");
    assert!(!keyspace.is_contended(Slot::ZERO));
    assert!(keyspace.try_lock(Slot::ZERO).is_none());
    let answers = (0..100).filter(|_| keyspace.is_contended(Slot::ZERO)).count();
    assert_eq!(answers, 64);
    drop(guard);
}

/// Makes `wait` lose one race, after which the next unlock grants it the slot.
fn lose_race<'a>(
    keyspace: &'a Keyspace,
    held: SlotGuard<'a>,
    wait: &mut LockWait<'a, SlotGuard<'a>>,
) -> SlotGuard<'a> {
    let slot = held.slot();
    drop(held);
    let held = keyspace.try_lock(slot).expect("a running thread overtakes the waiter");
    assert!(poll(wait, &Arc::default()).is_none());
    held
}

#[test]
fn waiters_are_woken_in_fifo_order() {
    let keyspace = Keyspace::new(1, 0);
    let woken: Vec<Arc<WakeCounter>> = (0..3).map(|_| Arc::default()).collect();
    let held = keyspace.try_lock(slot(5)).unwrap();
    let mut waits: Vec<_> = (0..3).map(|_| keyspace.lock(slot(5))).collect();
    for (wait, count) in waits.iter_mut().zip(&woken) {
        assert!(poll(wait, count).is_none());
    }
    assert!(keyspace.try_lock(slot(6)).is_some(), "another slot is free");
    drop(held);
    for index in 0..3 {
        for _ in 0..10 {
            assert!(keyspace.try_lock(slot(5)).is_some(), "the slot is usable during a wakeup");
        }
        assert!(keyspace.try_lock_background(slot(5)).is_none());
        let counts: Vec<usize> = woken.iter().map(|count| count.0.load(Ordering::SeqCst)).collect();
        assert_eq!(counts, [0, 1, 2].map(|other| usize::from(other <= index)));
        drop(poll(&mut waits[index], &woken[index]).expect("it is this one's turn"));
    }
    assert!(!keyspace.lock_byte(slot(5)).has_queue());
}

#[test]
fn a_waiter_is_overtaken_only_while_it_is_patient() {
    let keyspace = Keyspace::new(1, 0);
    let mut held = keyspace.try_lock(slot(5)).unwrap();
    let mut wait = keyspace.lock(slot(5));
    wait.set_patient(true);
    assert!(poll(&mut wait, &Arc::default()).is_none());
    for _ in 0..3 {
        held = lose_race(&keyspace, held, &mut wait);
    }
    wait.set_patient(false);
    drop(lose_race(&keyspace, held, &mut wait));
    assert!(keyspace.try_lock(slot(5)).is_none(), "it is granted");
    drop(poll(&mut wait, &Arc::default()).expect("granted"));
    assert!(keyspace.try_lock(slot(5)).is_some());
}

#[test]
fn cancelled_waiter_passes_on_its_wakeup_or_grant() {
    for is_granted in [false, true] {
        let keyspace = Keyspace::new(1, 0);
        let count = Arc::new(WakeCounter::default());
        let mut held = keyspace.try_lock(slot(5)).unwrap();
        let [mut first, mut second, mut third] = [(); 3].map(|()| keyspace.lock(slot(5)));
        let _unpolled = keyspace.lock(slot(5));
        assert!(poll(&mut first, &Arc::default()).is_none());
        assert!(poll(&mut second, &Arc::default()).is_none());
        assert!(poll(&mut third, &count).is_none());
        drop(first);
        if is_granted {
            held = lose_race(&keyspace, held, &mut second);
        }
        drop(held);
        assert_eq!(count.0.load(Ordering::SeqCst), 0);
        drop(second);
        assert_eq!(count.0.load(Ordering::SeqCst), 1);
        drop(poll(&mut third, &count).expect("it is the third's turn"));

        let held = keyspace.try_lock(slot(5)).unwrap();
        let mut only = keyspace.lock(slot(5));
        assert!(poll(&mut only, &count).is_none());
        drop(only);
        drop(held);
        assert!(keyspace.try_lock_background(slot(5)).is_some(), "the queue is gone");
    }
}

#[test]
fn a_granted_slot_can_be_borrowed_under_the_barrier() {
    let keyspace = Keyspace::new(1, 0);
    let count = Arc::new(WakeCounter::default());
    let held = keyspace.try_lock(slot(5)).unwrap();
    let mut wait = keyspace.lock(slot(5));
    assert!(poll(&mut wait, &count).is_none());
    drop(lose_race(&keyspace, held, &mut wait));
    drop(keyspace.borrow_slot(slot(5)));
    let borrowed = keyspace.try_borrow_slot(slot(5)).expect("the grant is unclaimed");
    assert!(keyspace.try_borrow_slot(slot(5)).is_none(), "it is held");
    drop(borrowed);
    assert!(keyspace.try_lock(slot(5)).is_none(), "it is still granted");
    drop(poll(&mut wait, &count).expect("granted"));
    drop(keyspace.borrow_slot(slot(5)));
    assert!(keyspace.try_lock(slot(5)).is_some());
}

#[test]
fn one_operation_at_a_time_locks_in_any_order() {
    let keyspace = Keyspace::new(1, 0);
    let count = Arc::new(WakeCounter::default());
    let turn = keyspace.try_lock_any_order().unwrap();
    assert!(keyspace.try_lock_any_order().is_none());
    assert!(keyspace.try_lock(Slot::ZERO).is_some(), "it is no slot's lock");
    let mut wait = keyspace.lock_any_order();
    assert!(poll(&mut wait, &count).is_none());
    drop(turn);
    assert_eq!(count.0.load(Ordering::SeqCst), 1);
    drop(poll(&mut wait, &count).expect("the turn is free"));
    assert!(keyspace.try_lock_any_order().is_some());
}

#[test]
#[should_panic(expected = "is not above")]
fn slots_are_taken_in_ascending_order() {
    let keyspace = Keyspace::new(1, 0);
    let mut locked = Locked::from(keyspace.try_lock(slot(5)).unwrap());
    locked.push(keyspace.try_lock(slot(4)).unwrap());
}

#[test]
fn locked_set_finds_each_slot() {
    let keyspace = Keyspace::new(1, 0);
    let mut locked = Locked::new();
    assert!(!locked.holds(slot(0)));
    for number in [3, 5, 900] {
        locked.push(keyspace.try_lock(slot(number)).unwrap());
    }
    assert_eq!(locked.slots().map(Slot::get).collect::<Vec<_>>(), [3, 5, 900]);
    assert!(locked.holds(slot(3)) && locked.holds(slot(5)) && locked.holds(slot(900)));
    assert!(!locked.holds(slot(4)));
    drop(locked);
    assert!(keyspace.try_lock(slot(5)).is_some());
}

#[test]
fn all_lock_methods_are_mutually_exclusive() {
    let rounds = 2000;
    let keyspace = Keyspace::new(1, 0);
    let inside = AtomicUsize::new(0);
    let total = AtomicUsize::new(0);
    let visit = || {
        assert_eq!(inside.fetch_add(1, Ordering::Relaxed), 0, "two threads hold one slot");
        total.fetch_add(1, Ordering::Relaxed);
        inside.fetch_sub(1, Ordering::Relaxed);
    };
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let (keyspace, visit) = (&keyspace, &visit);
            scope.spawn(move || {
                let count = Arc::new(WakeCounter::default());
                for round in 0..rounds {
                    // Some threads cancel a wait first; all acquire the lock afterwards.
                    if (round + thread) % 3 == 0 {
                        let mut wait = keyspace.lock(slot(5));
                        if let Some(_guard) = (0..3).find_map(|_| poll(&mut wait, &count)) {
                            visit();
                        }
                    }
                    if thread == 3 && round % 7 == 0 {
                        let _borrowed = keyspace.borrow_slot(slot(5));
                        visit();
                    }
                    let _guard = keyspace.lock_blocking(slot(5));
                    visit();
                }
            });
        }
    });
    assert!(total.load(Ordering::Relaxed) >= 4 * rounds);
    assert!(keyspace.try_lock(slot(5)).is_some());
}
