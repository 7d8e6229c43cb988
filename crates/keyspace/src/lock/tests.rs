//! Tests for slot locks: fairness, cancellation and concurrency.

use std::sync::atomic::AtomicUsize;

use super::*;

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

fn poll<'a>(wait: &mut LockWait<'a>, count: &Arc<WakeCounter>) -> Option<SlotGuard<'a>> {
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

#[test]
fn waiters_are_served_in_fifo_order() {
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
        assert!(keyspace.try_lock(slot(5)).is_none(), "try_lock does not jump the queue");
        for later in index + 1..3 {
            assert!(poll(&mut waits[later], &woken[later]).is_none());
        }
        assert_eq!(woken[index].0.load(Ordering::SeqCst), 1);
        drop(poll(&mut waits[index], &woken[index]).expect("it is this one's turn"));
    }
    assert!(keyspace.try_lock(slot(5)).is_some());
}

#[test]
fn cancelled_waiter_passes_on_its_grant() {
    let keyspace = Keyspace::new(1, 0);
    let count = Arc::new(WakeCounter::default());
    let held = keyspace.try_lock(slot(5)).unwrap();
    let mut first = keyspace.lock(slot(5));
    let mut second = keyspace.lock(slot(5));
    let mut third = keyspace.lock(slot(5));
    let _unpolled = keyspace.lock(slot(5));
    assert!(poll(&mut first, &count).is_none());
    assert!(poll(&mut second, &count).is_none());
    assert!(poll(&mut third, &count).is_none());
    drop(first);
    drop(held);
    // The second waiter receives the grant but is dropped without polling.
    drop(second);
    drop(poll(&mut third, &count).expect("it is the third's turn"));

    let held = keyspace.try_lock(slot(5)).unwrap();
    let mut only = keyspace.lock(slot(5));
    assert!(poll(&mut only, &count).is_none());
    drop(only);
    drop(held);
    assert!(keyspace.try_lock(slot(5)).is_some(), "an abandoned queue leaves the slot free");
}

#[test]
fn a_granted_slot_can_be_borrowed_under_the_barrier() {
    let keyspace = Keyspace::new(1, 0);
    let count = Arc::new(WakeCounter::default());
    let held = keyspace.try_lock(slot(5)).unwrap();
    let mut wait = keyspace.lock(slot(5));
    assert!(poll(&mut wait, &count).is_none());
    drop(held);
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
    let rounds = if cfg!(miri) { 20 } else { 2000 };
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
                        if let Some(_guard) = poll(&mut wait, &count) {
                            visit();
                        }
                        if let Some(_guard) = poll_granted(&mut wait, &count) {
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

/// Polls only if the future is still queued: a completed future must not be polled.
fn poll_granted<'a>(wait: &mut LockWait<'a>, count: &Arc<WakeCounter>) -> Option<SlotGuard<'a>> {
    wait.waiter.is_some().then(|| poll(wait, count)).flatten()
}
