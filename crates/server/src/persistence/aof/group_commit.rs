//! Group commit for `appendfsync always`.
//!
//! Clients send their next commands as soon as they get their replies. If the next fsync started
//! before these arrived, clients would split into two alternating groups, each also waiting for the
//! other's fsync.

use std::time::{Duration, Instant};

use super::Aof;

/// The writer waits for clients for `fsync_time / WAIT_DIVISOR`, at most `WAIT_MAX`.
const WAIT_DIVISOR: u32 = 2;
const WAIT_MAX: Duration = Duration::from_millis(3);
/// After this many consecutive timeouts, the writer waits only occasionally.
const MISSES_MAX: u32 = 3;
const PROBE_INTERVAL: u32 = 64;

/// Tracks how many clients to wait for before the next fsync.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    fsync_start: Option<Instant>,
    /// The total number of fsync waiters so far, sampled at the start of the last two fsyncs.
    recent_arrivals: [u64; 2],
    /// The deadline and the arrival count to wait for.
    wait_target: Option<(Instant, u64)>,
    misses: u32,
}

impl GroupCommit {
    /// Called when an fsync starts. It covers all current waiters.
    pub(super) fn on_fsync_start(&mut self, aof: &Aof) {
        self.recent_arrivals = [self.recent_arrivals[1], aof.arrivals()];
        self.fsync_start = Some(Instant::now());
    }

    /// Called when an fsync ends. The clients it released are expected to write again soon.
    pub(super) fn on_fsync_end(&mut self, aof: &Aof) {
        let clients_served = self.recent_arrivals[1] - self.recent_arrivals[0];
        let fsync_time =
            self.fsync_start.take().map_or(Duration::ZERO, |fsync_start| fsync_start.elapsed());
        let should_wait = self.misses < MISSES_MAX || self.misses.is_multiple_of(PROBE_INTERVAL);
        if clients_served > 1 && should_wait {
            let wait = (fsync_time / WAIT_DIVISOR).min(WAIT_MAX);
            self.wait_target = Some((Instant::now() + wait, aof.arrivals() + clients_served));
        } else {
            self.misses = self.misses.wrapping_add(u32::from(!should_wait));
        }
    }

    /// Waits for the expected clients, if any.
    pub(super) fn wait_for_clients(&mut self, aof: &Aof) {
        let Some((deadline, count)) = self.wait_target.take() else { return };
        aof.wake_writer_at(count);
        while aof.arrivals() < count {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                self.misses = self.misses.wrapping_add(1);
                return;
            }
            std::thread::park_timeout(remaining);
        }
        self.misses = 0;
    }
}
