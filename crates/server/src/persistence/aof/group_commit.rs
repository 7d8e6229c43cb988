//! Group commit for `appendfsync always`.
//!
//! Clients send their next commands as soon as they get their replies. If the next fsync started
//! before these arrived, clients would split into two alternating groups, each also waiting for the
//! other's fsync.

use std::time::{Duration, Instant};

use super::Aof;

/// The writer waits for the fsync duration divided by this, up to `WAIT_MAX`.
const WAIT_DIVISOR: u32 = 2;
const WAIT_MAX: Duration = Duration::from_millis(3);
/// After this many consecutive timeouts, the writer waits only occasionally.
const MISSES_MAX: u32 = 3;
const PROBE_INTERVAL: u32 = 64;

/// Tracks how many clients to wait for before the next fsync.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    started: Option<Instant>,
    /// The arrival count at the start of each of the last two fsyncs.
    recent_arrivals: [u64; 2],
    /// The deadline and the arrival count to wait for.
    expected: Option<(Instant, u64)>,
    misses: u32,
}

impl GroupCommit {
    /// Called when an fsync starts. It covers all current waiters.
    pub(super) fn on_fsync_start(&mut self, aof: &Aof) {
        self.recent_arrivals = [self.recent_arrivals[1], aof.arrivals()];
        self.started = Some(Instant::now());
    }

    /// Called when an fsync ends. The clients it released are expected to write again soon.
    pub(super) fn on_fsync_end(&mut self, aof: &Aof) {
        let served = self.recent_arrivals[1] - self.recent_arrivals[0];
        let fsync_time = self.started.take().map_or(Duration::ZERO, |started| started.elapsed());
        let should_wait = self.misses < MISSES_MAX || self.misses.is_multiple_of(PROBE_INTERVAL);
        if served > 1 && should_wait {
            let wait = (fsync_time / WAIT_DIVISOR).min(WAIT_MAX);
            self.expected = Some((Instant::now() + wait, aof.arrivals() + served));
        } else {
            self.misses = self.misses.wrapping_add(u32::from(!should_wait));
        }
    }

    /// Waits for the expected clients, if any.
    pub(super) fn wait_for_clients(&mut self, aof: &Aof) {
        let Some((until, count)) = self.expected.take() else { return };
        aof.wake_writer_at(count);
        while aof.arrivals() < count {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                self.misses = self.misses.wrapping_add(1);
                return;
            }
            std::thread::park_timeout(left);
        }
        self.misses = 0;
    }
}
