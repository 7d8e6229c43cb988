//! Command observability: command logs, `MONITOR`, latency monitoring and hot keys.
//!
//! Every command ends in `ExecutionContext::finish_command`, which compares its duration and reply size
//! with the [`LogThresholds`]. Only commands that reach them take the slow path in the engine;
//! while `MONITOR` or `HOTKEYS` is active, all do.
//!
//! **Invariant:** arguments that the command table marks as secret are never exposed.

mod audit;
mod histogram;
mod history;
pub mod hot_keys;
mod info;
pub mod latency;
pub mod logs;
mod monitor;
mod notices;
pub mod slot_costs;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_runtime::clock;
use slotward_types::UnixMillis;

use crate::registry::{Client, mark};
use audit::Audit;
use history::History;
use hot_keys::Session;
use latency::{Latency, Sample};
use logs::CommandLog;
use monitor::Monitors;
use notices::Notices;
use slot_costs::SlotCosts;

pub use histogram::{Durations, Histogram};
pub use logs::Cost;

/// A node's observability state.
#[derive(Debug, Default)]
pub struct Observe {
    /// By [`Cost`].
    pub logs: [CommandLog; 3],
    /// `LATENCY`.
    pub latency: Latency,
    /// Microseconds spent in the current second, by [`BackgroundBurst`].
    burst_micros: [AtomicU64; 2],
    /// The audit log.
    pub audit: Audit,
    /// Recent samples of the statistics.
    pub history: Mutex<History>,
    /// The clients of `MONITOR`.
    pub monitors: Monitors,
    notices: Notices,
    /// The current or last session of `HOTKEYS`.
    pub hot_keys: Mutex<Option<Session>>,
    /// The number of monitors and running hot key sessions.
    pub watchers: AtomicUsize,
    /// `CLUSTER SLOT-STATS`.
    pub slot_costs: SlotCosts,
}

/// Background work whose many short cycles can saturate a worker.
#[derive(Debug, Clone, Copy)]
pub enum BackgroundBurst {
    /// Key eviction.
    Eviction,
    /// Active expiry.
    Expiry,
}

impl BackgroundBurst {
    /// The latency event for one cycle, named as in Redis.
    fn cycle_event(self) -> &'static str {
        match self {
            BackgroundBurst::Eviction => "eviction-cycle",
            BackgroundBurst::Expiry => "expire-cycle",
        }
    }

    /// The latency event for all cycles within a second.
    fn storm_event(self) -> &'static str {
        match self {
            BackgroundBurst::Eviction => "eviction-storm",
            BackgroundBurst::Expiry => "expire-storm",
        }
    }
}

/// Thresholds at which a command is considered for logging.
#[derive(Debug, Clone, Copy)]
pub struct LogThresholds {
    /// Duration in ticks.
    pub ticks: u64,
    /// Reply size.
    pub reply_bytes: usize,
    /// Size of the client's whole input batch.
    input_bytes: usize,
}

impl LogThresholds {
    /// Derives the thresholds from the settings.
    pub fn of(settings: &Settings) -> LogThresholds {
        let latency = settings.latency_monitor_threshold.saturating_mul(1000);
        let slow = u64::try_from(settings.slowlog_log_slower_than).ok();
        let micros = slow.into_iter().chain((latency > 0).then_some(latency)).min();
        let per_micro = clock::ticks_per_micro();
        let ticks = micros.map_or(u64::MAX, |micros| (micros as f64 * per_micro) as u64);
        let bytes = |limit: i64| usize::try_from(limit).unwrap_or(usize::MAX);
        LogThresholds {
            ticks: if slot_stats_enabled(settings) { 0 } else { ticks },
            reply_bytes: bytes(settings.commandlog_reply_larger_than),
            input_bytes: bytes(settings.commandlog_request_larger_than),
        }
    }

    /// Adjusts the thresholds for a batch of `bytes`: every command of a large batch is inspected.
    pub fn for_input(self, bytes: usize) -> LogThresholds {
        if bytes >= self.input_bytes { LogThresholds { ticks: 0, ..self } } else { self }
    }
}

/// Whether per-slot statistics are enabled.
pub fn slot_stats_enabled(settings: &Settings) -> bool {
    settings.cluster_enabled && settings.cluster_slot_stats_enabled.measures_commands()
}

impl Observe {
    /// The thresholds in effect, given the configured ones.
    #[inline]
    pub fn thresholds(&self, configured: LogThresholds) -> LogThresholds {
        if !self.has_watchers() { configured } else { LogThresholds { ticks: 0, ..configured } }
    }

    /// Whether `MONITOR` or `HOTKEYS` needs every command.
    #[inline]
    pub fn has_watchers(&self) -> bool {
        self.watchers.load(Ordering::Relaxed) > 0
    }

    /// Records a latency sample if it reaches the threshold.
    pub fn record_latency(&self, settings: &Settings, event: &'static str, ms: u64) {
        let threshold = settings.latency_monitor_threshold;
        if threshold > 0 && ms >= threshold {
            self.latency.record(event, Sample { at_s: clock::unix_now().0 / 1000, ms });
        }
    }

    /// Records a background cycle that occupied a worker for `elapsed`. It counts both on its own
    /// and towards the current second's total, because in a burst each cycle is short.
    pub fn record_cycle(&self, settings: &Settings, burst: BackgroundBurst, elapsed: Duration) {
        self.record_latency(settings, burst.cycle_event(), elapsed.as_millis() as u64);
        self.burst_micros[burst as usize].fetch_add(elapsed.as_micros() as u64, Ordering::Relaxed);
    }

    /// Records and resets the per-second totals.
    pub fn end_second(&self, settings: &Settings) {
        for burst in [BackgroundBurst::Eviction, BackgroundBurst::Expiry] {
            let micros = self.burst_micros[burst as usize].swap(0, Ordering::Relaxed);
            self.record_latency(settings, burst.storm_event(), micros / 1000);
        }
    }

    /// Puts a connection in `MONITOR` mode.
    pub fn add_monitor(&self, client: &Client) {
        if self.monitors.add(client) {
            self.watchers.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes a closed or reset connection out of `MONITOR` mode.
    pub fn remove_monitor(&self, client: &Client) {
        if client.has_flag(mark::MONITOR) && self.monitors.remove(client) {
            self.watchers.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Stops a hot key session that has reached its duration. Call periodically.
    pub fn tick(&self, now: UnixMillis) {
        if self.has_watchers()
            && let Some(session) = &mut *self.hot_keys.lock()
            && session.is_finished(now)
        {
            self.stop_session(session, now);
        }
    }

    /// Ends a session of `HOTKEYS`.
    pub fn stop_session(&self, session: &mut Session, now: UnixMillis) {
        if session.stopped_at.is_none() {
            session.stop(now, process_cpu_time());
            self.watchers.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// User and system CPU time of the process, in seconds.
pub fn process_cpu_time() -> [f64; 2] {
    let used = clock::cpu_seconds();
    [used.user, used.system]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Clients;
    use slotward_runtime::stream::Peer;

    #[test]
    fn every_command_is_inspected_while_monitored() {
        let (observe, configured) =
            (Observe::default(), LogThresholds { ticks: 9, reply_bytes: 8, input_bytes: 7 });
        let client = Clients::default().register(-1, Peer::Named("".into()), UnixMillis(0), 0);
        assert_eq!(observe.thresholds(configured).ticks, 9);
        observe.add_monitor(&client);
        observe.add_monitor(&client);
        assert_eq!(observe.thresholds(configured).ticks, 0);
        observe.remove_monitor(&client);
        assert_eq!(observe.thresholds(configured).ticks, 9, "it was counted once");
        assert_eq!(configured.for_input(7).ticks, 0, "a client with much input is observed");
    }
}
