//! Loom models of the slot lock and the worker barrier. The crate contains only tests.
//!
//! The models run the product's own source files, which `build.rs` copies and which are compiled
//! here against loom's primitives. Loom runs a model once for each interleaving, up to a number of
//! preemptions. Set `LOOM_MAX_PREEMPTIONS` for a deeper search.
//!
//! **Invariant:** each model fails with at least one planted bug.

#![cfg(test)]

mod barrier;
mod lock;
mod shim;

use std::cell::Cell;
use std::ops::{Deref, DerefMut};

/// A planted bug. `build.rs` has the code of each.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Plant {
    /// Unlocking does not publish the holder's writes.
    RelaxedUnlock,
    /// A woken waiter that loses the race goes back to sleep with `WOKEN` set.
    LoserStaysWoken,
    /// A handoff clears `QUEUED` although waiters remain.
    HandoffForgetsQueue,
    /// A cancelled waiter does not pass its wakeup on.
    CancelKeepsWakeup,
    /// A waiter claims its grant while a barrier action has borrowed the lock.
    ClaimsBorrowedLock,
    /// An action may read the participants' flags before they can see the raised barrier.
    RaiseIsNotSeqCst,
    /// Dropping a guard does not publish the command's writes.
    RelaxedExit,
    /// The barrier may be lowered between a participant's check and its wait.
    NotifiesWithoutMutex,
    /// A participant that has yielded does not check for the next action.
    ResumesWithoutCheck,
    /// An action waits only for the first participant.
    IgnoresLaterFlags,
}

thread_local! {
    /// All threads of a model are coroutines on the test's thread, so they share this.
    static PLANT: Cell<Option<Plant>> = const { Cell::new(None) };
}

fn planted(plant: Plant) -> bool {
    PLANT.get() == Some(plant)
}

/// Panics if any interleaving of the model has a data race, a deadlock or a failed assertion.
/// Each further preemption multiplies the time, so the larger models get fewer.
fn check(plant: Option<Plant>, preemptions_max: usize, model: fn()) {
    PLANT.set(plant);
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound.get_or_insert(preemptions_max);
    builder.check(model);
}

/// The data that the lock or the barrier protects.
#[derive(Default)]
struct Data(loom::cell::UnsafeCell<()>);

impl Data {
    /// Fails with "Causality violation" unless all earlier accesses happen before this one.
    fn write(&self) {
        self.0.with_mut(|_| ());
    }

    /// Fails likewise unless all earlier writes happen before this read.
    fn read(&self) {
        self.0.with(|_| ());
    }
}

/// Skips a destructor once the model has failed. Loom's primitives would then panic again, which
/// aborts the process.
struct LeakOnPanic<T>(Option<T>);

impl<T> LeakOnPanic<T> {
    fn new(value: T) -> Self {
        LeakOnPanic(Some(value))
    }
}

impl<T> Deref for LeakOnPanic<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("taken only on drop")
    }
}

impl<T> DerefMut for LeakOnPanic<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("taken only on drop")
    }
}

impl<T> Drop for LeakOnPanic<T> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::mem::forget(self.0.take());
        }
    }
}

/// Runs `main` on this thread and each of `others` on its own, and waits for all of them.
fn run_threads<const N: usize>(main: impl FnOnce(), others: [Box<dyn FnOnce()>; N]) {
    let threads = others.map(loom::thread::spawn);
    main();
    for thread in threads {
        thread.join().expect("a panic ends the whole model");
    }
}
