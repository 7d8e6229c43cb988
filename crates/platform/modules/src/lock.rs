//! The lock that confines a module's code to one thread at a time.
//!
//! It is taken after slot locks. A thread that calls from one module into another releases the
//! first one's lock meanwhile, so two modules cannot deadlock.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::api::memory;
use crate::module::Module;
use crate::thread::run_on;
use crate::value::Garbage;

/// With this many values queued, a thread that adds more pauses. The lock's holder would otherwise
/// be kept freeing them for the whole of a `FLUSHALL`.
const GARBAGE_BACKLOG: usize = 256;
const GARBAGE_PAUSE: Duration = Duration::from_micros(200);
/// How long a snapshot waits for a suspended command. That command may be waiting for this thread.
const IDLE_WAIT_MAX: Duration = Duration::from_millis(200);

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
    /// The callbacks that have started and not ended, such as commands that wait for a slot. They may
    /// point to any value, so none is freed meanwhile.
    pub(crate) open_calls: AtomicUsize,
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
        // The previous holder may not have got to them, and the next callback must not meet them.
        module.free_queued();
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

    /// Whether a callback that starts now could meet a lock that another one holds.
    pub(crate) fn may_hold_locks(&self) -> bool {
        self.traits.has_locks && self.lock.open_calls.load(Ordering::Relaxed) > 0
    }

    /// Like `locked`, but first gives a suspended command some time to release its own locks.
    pub(crate) fn locked_when_idle<R>(&'static self, work: impl FnOnce() -> R) -> R {
        let may_wait = running().is_none();
        let started_at = Instant::now();
        loop {
            let previous = switch_to(Some(self));
            if !(may_wait && self.may_hold_locks()) || started_at.elapsed() > IDLE_WAIT_MAX {
                let result = work();
                switch_to(previous);
                return result;
            }
            switch_to(previous);
            std::thread::sleep(GARBAGE_PAUSE);
        }
    }

    /// Runs the module's code on the thread where it belongs. The caller holds the module's lock.
    pub(crate) fn on_own_thread<R>(&'static self, work: impl FnOnce() -> R) -> R {
        let is_nested = self.lock.open_calls.load(Ordering::Relaxed) > 1;
        let may_deadlock = self.traits.has_locks && (is_nested || self.disabled.get().is_some());
        run_on(self.thread.as_ref(), may_deadlock, || {
            RUNNING.set(Some(self));
            work()
        })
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
            // Another module's lock may stay held, since nothing here waits.
            let previous = RUNNING.replace(Some(self));
            let has_freed = self.free_queued();
            RUNNING.set(previous);
            if !has_freed {
                return;
            }
        }
    }

    /// The caller holds the module's lock. Returns `false` if the values must wait for a callback.
    fn free_queued(&'static self) -> bool {
        if self.lock.open_calls.load(Ordering::Relaxed) > 0 {
            return false;
        }
        let garbage = std::mem::take(&mut *self.lock.garbage.lock());
        if !garbage.is_empty() {
            // Measured apart, so that the running command's values are not credited with them.
            memory::measure(|| self.on_own_thread(|| garbage.into_iter().for_each(Garbage::free)));
        }
        true
    }
}
