//! The lock that confines a module's code to one thread at a time.
//!
//! It is taken after slot locks. A thread that calls from one module into another releases the
//! first one's lock meanwhile, so two modules cannot deadlock.

use std::cell::Cell;
use std::time::Duration;

use parking_lot::Mutex;

use crate::module::Module;
use crate::value::Garbage;

/// With this many values queued, a thread that adds more pauses. The lock's holder would otherwise
/// be kept freeing them for the whole of a `FLUSHALL`.
const GARBAGE_BACKLOG: usize = 256;
const GARBAGE_PAUSE: Duration = Duration::from_micros(200);

thread_local! {
    static RUNNING: Cell<Option<&'static Module>> = const { Cell::new(None) };
}

/// The module whose lock this thread holds. Safe to call from a signal handler.
pub(crate) fn running() -> Option<&'static Module> {
    RUNNING.get()
}

#[derive(Default)]
pub(crate) struct ModuleLock {
    mutex: Mutex<()>,
    /// Values that were dropped while the mutex was held. Its holder frees them.
    garbage: Mutex<Vec<Garbage>>,
}

/// Exchanges the lock that this thread holds, and returns the previous module.
fn switch_to(next: Option<&'static Module>) -> Option<&'static Module> {
    let previous = RUNNING.get();
    if previous.map(std::ptr::from_ref) == next.map(std::ptr::from_ref) {
        return previous;
    }
    if let Some(module) = RUNNING.take() {
        // SAFETY: this thread locked the mutex below, and forgot the guard.
        unsafe { module.lock.mutex.force_unlock() };
        module.free_garbage();
    }
    if let Some(module) = next {
        std::mem::forget(module.lock.mutex.lock());
        RUNNING.set(next);
    }
    previous
}

impl Module {
    /// Runs `work` under the module's lock, which this thread may already hold.
    pub(crate) fn locked<R>(&'static self, work: impl FnOnce() -> R) -> R {
        let previous = switch_to(Some(self));
        let result = work();
        switch_to(previous);
        result
    }

    /// Whether the module's lock becomes free within `timeout`.
    pub fn is_free_within(&'static self, timeout: Duration) -> bool {
        let is_free = self.lock.mutex.try_lock_for(timeout).is_some();
        self.free_garbage();
        is_free
    }

    /// Frees a value now, or as soon as the lock is released. So `DEL`, expiry and eviction do not
    /// wait for a module's commands, and may drop values under any lock.
    pub(crate) fn discard(&'static self, value: Garbage) {
        let mut garbage = self.lock.garbage.lock();
        garbage.push(value);
        let has_backlog = garbage.len() >= GARBAGE_BACKLOG;
        drop(garbage);
        if has_backlog && running().is_none() {
            drop(self.lock.mutex.try_lock_for(GARBAGE_PAUSE));
        }
        self.free_garbage();
    }

    /// Every release of the mutex is followed by this check, so no value stays queued.
    fn free_garbage(&'static self) {
        while !self.lock.garbage.lock().is_empty() {
            let Some(_guard) = self.lock.mutex.try_lock() else { return };
            let garbage = std::mem::take(&mut *self.lock.garbage.lock());
            // Another module's lock may stay held, since nothing here waits.
            let previous = RUNNING.replace(Some(self));
            garbage.into_iter().for_each(Garbage::free);
            RUNNING.set(previous);
        }
    }
}
