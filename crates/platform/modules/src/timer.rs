//! The timers that modules have started. The server asks for the next one, and runs it like a command.

use std::collections::BTreeMap;
use std::ffi::c_void;
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use crate::api::Context;
use crate::library::loaded;
use crate::module::Module;

pub(crate) type TimerCallback = extern "C" fn(Context, *mut c_void);

/// A module's timers. An ID is the microseconds of [`uptime`] at which its timer is due.
pub(crate) type Timers = BTreeMap<u64, TimerAction>;

#[derive(Clone, Copy)]
pub(crate) struct TimerAction {
    pub(crate) callback: TimerCallback,
    /// The address that the callback gets.
    pub(crate) data: usize,
    pub(crate) db: u16,
}

/// A timer that has been started. It may be stopped before it runs.
#[derive(Clone, Copy)]
pub struct Timer {
    /// Its module.
    pub module: &'static Module,
    /// The database that was selected when it was started.
    pub db: u16,
    pub(crate) id: u64,
}

impl Timer {
    /// The time until it is due.
    pub fn remaining(&self) -> Duration {
        Duration::from_micros(self.id).saturating_sub(uptime())
    }
}

static LISTENER: OnceLock<Box<dyn Fn() + Send + Sync>> = OnceLock::new();

/// A monotonic clock.
pub(crate) fn uptime() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// The earliest timer of all loaded modules.
pub fn next_timer() -> Option<Timer> {
    let first_of = |module: &'static Module| {
        let timers = module.timers.lock();
        let (id, action) = timers.first_key_value()?;
        Some(Timer { module, db: action.db, id: *id })
    };
    let enabled = loaded().into_iter().filter(|module| module.disabled.get().is_none());
    enabled.filter_map(first_of).min_by_key(|timer| timer.id)
}

/// Has `listener` called whenever [`next_timer`] may have become earlier. Only the first call counts.
pub fn watch_timers(listener: impl Fn() + Send + Sync + 'static) {
    LISTENER.get_or_init(|| Box::new(listener));
}

pub(crate) fn notify_listener() {
    if let Some(listener) = LISTENER.get() {
        listener();
    }
}
