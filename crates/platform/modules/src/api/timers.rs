//! Starts and stops timers.

use std::ffi::c_int;
use std::sync::atomic::Ordering;

use super::Context;
use super::context::situation;
use super::ffi::{ERR, OK, Out};
use crate::lock::running;
use crate::timer::{self, TimerAction, TimerCallback};

functions! {
    CreateTimer => create,
    StopTimer => stop,
    GetTimerInfo => describe,
}

/// About 30 years. A longer period could overflow.
const PERIOD_MS_MAX: i64 = 1 << 40;

fn now_micros() -> u64 {
    timer::uptime().as_micros() as u64
}

extern "C" fn create(
    _: Context,
    period_ms: i64,
    callback: Option<TimerCallback>,
    data: usize,
) -> u64 {
    let (Some(module), Some(callback)) = (running(), callback) else { return 0 };
    let action = TimerAction { callback, data, db: situation().db };
    module.waits_for_slots.store(true, Ordering::Relaxed);
    let mut timers = module.timers.lock();
    // Modules take the ID 0 for "no timer".
    let mut id = 1 + now_micros() + period_ms.clamp(0, PERIOD_MS_MAX) as u64 * 1000;
    while timers.contains_key(&id) {
        id += 1;
    }
    timers.insert(id, action);
    if timers.first_key_value().is_some_and(|(first, _)| *first == id) {
        timer::notify_listener();
    }
    id
}

extern "C" fn stop(_: Context, id: u64, data: Out<usize>) -> c_int {
    let action = running().and_then(|module| module.timers.lock().remove(&id));
    data.set_some(action.map(|action| action.data))
}

extern "C" fn describe(_: Context, id: u64, remaining_ms: Out<u64>, data: Out<usize>) -> c_int {
    let Some(action) = running().and_then(|module| module.timers.lock().get(&id).copied()) else {
        return ERR;
    };
    remaining_ms.set(id.saturating_sub(now_micros()) / 1000);
    data.set(action.data);
    OK
}
