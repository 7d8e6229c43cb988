//! The parts of `std` and `parking_lot` that the modelled files use, implemented with loom.

pub(crate) mod std {
    pub(crate) use ::std::{collections, mem, task};

    pub(crate) mod hint {
        /// Loom's version yields, which would hide the runs in which a bounded spin gives up.
        pub(crate) fn spin_loop() {}
    }

    pub(crate) mod thread {
        pub(crate) use loom::thread::yield_now;
    }

    pub(crate) mod time {
        use std::cell::Cell;
        use std::ops::Add;
        pub(crate) use std::time::Duration;

        /// Half of the barrier's first window, so an attempt yields once and then times out.
        const TICK: Duration = Duration::from_micros(500);

        thread_local! {
            static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
        }

        /// A clock that advances when it is read, because loom must be able to repeat a run.
        #[derive(Clone, Copy, PartialEq, PartialOrd)]
        pub(crate) struct Instant(Duration);

        impl Instant {
            pub(crate) fn now() -> Instant {
                NOW.set(NOW.get() + TICK);
                Instant(NOW.get())
            }
        }

        impl Add<Duration> for Instant {
            type Output = Instant;

            fn add(self, duration: Duration) -> Instant {
                Instant(self.0 + duration)
            }
        }
    }

    pub(crate) mod sync {
        pub(crate) use std::sync::Arc;

        pub(crate) mod atomic {
            pub(crate) use loom::sync::atomic::{AtomicU8, Ordering};

            /// Loom lets a `SeqCst` load miss an earlier `SeqCst` store, but it models `SeqCst`
            /// fences. These types add one after each such store, as x86-64 does.
            macro_rules! fenced_atomic {
                ($name:ident, $value:ty) => {
                    #[derive(Debug, Default)]
                    pub(crate) struct $name(loom::sync::atomic::$name);

                    impl $name {
                        pub(crate) fn load(&self, ordering: Ordering) -> $value {
                            self.0.load(ordering)
                        }

                        pub(crate) fn store(&self, value: $value, ordering: Ordering) {
                            self.0.store(value, ordering);
                            if ordering == Ordering::SeqCst {
                                loom::sync::atomic::fence(Ordering::SeqCst);
                            }
                        }
                    }
                };
            }

            fenced_atomic!(AtomicBool, bool);
            fenced_atomic!(AtomicU64, u64);

            impl AtomicBool {
                pub(crate) fn new(value: bool) -> Self {
                    AtomicBool(value.into())
                }
            }

            #[derive(Debug, Default)]
            pub(crate) struct AtomicUsize(loom::sync::atomic::AtomicUsize);

            impl AtomicUsize {
                pub(crate) fn load(&self, ordering: Ordering) -> usize {
                    self.0.load(ordering)
                }

                pub(crate) fn fetch_add(&self, value: usize, ordering: Ordering) {
                    self.0.fetch_add(value, ordering);
                }

                /// Destructors call this, and must not use loom once the model has failed.
                pub(crate) fn fetch_sub(&self, value: usize, ordering: Ordering) {
                    if !std::thread::panicking() {
                        self.0.fetch_sub(value, ordering);
                    }
                }
            }
        }
    }
}

pub(crate) mod parking_lot {
    use std::ops::{Deref, DerefMut};

    use loom::sync::{RwLockReadGuard, RwLockWriteGuard};

    use crate::LeakOnPanic;

    const NOT_POISONED: &str = "a panic ends the whole model";

    #[derive(Debug, Default)]
    pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Mutex(loom::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            MutexGuard(LeakOnPanic::new(Some(self.0.lock().expect(NOT_POISONED))))
        }
    }

    /// Empty only during [`Condvar::wait`].
    pub(crate) struct MutexGuard<'a, T>(LeakOnPanic<Option<loom::sync::MutexGuard<'a, T>>>);

    impl<T> Deref for MutexGuard<'_, T> {
        type Target = T;

        fn deref(&self) -> &T {
            self.0.as_ref().expect("the mutex is held")
        }
    }

    impl<T> DerefMut for MutexGuard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            self.0.as_mut().expect("the mutex is held")
        }
    }

    #[derive(Debug, Default)]
    pub(crate) struct Condvar(loom::sync::Condvar);

    impl Condvar {
        pub(crate) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
            let held = guard.0.take().expect("the mutex is held");
            *guard.0 = Some(self.0.wait(held).expect(NOT_POISONED));
        }

        pub(crate) fn notify_all(&self) {
            self.0.notify_all();
        }
    }

    #[derive(Debug, Default)]
    pub(crate) struct RwLock<T>(loom::sync::RwLock<T>);

    impl<T> RwLock<T> {
        pub(crate) fn read(&self) -> LeakOnPanic<RwLockReadGuard<'_, T>> {
            LeakOnPanic::new(self.0.read().expect(NOT_POISONED))
        }

        pub(crate) fn write(&self) -> LeakOnPanic<RwLockWriteGuard<'_, T>> {
            LeakOnPanic::new(self.0.write().expect(NOT_POISONED))
        }
    }
}
