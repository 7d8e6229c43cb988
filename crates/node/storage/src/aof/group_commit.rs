//! Group commit for `appendfsync always`.
//!
//! Clients send their next commands as soon as they get their replies. If the next fsync started
//! before these arrived, clients would split into two alternating groups, each also waiting for the
//! other's fsync.

use std::time::{Duration, Instant};

use slotward_engine::state::aof::Aof;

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
    /// The total number of fsync waiters when the last fsync started.
    arrivals_at_start: u64,
    /// The waiters that arrived between the starts of the last two fsyncs.
    clients_served: u64,
    wait_target: Option<WaitTarget>,
    misses: u32,
}

/// The writer waits until the total number of waiters reaches `arrivals`, or until the deadline.
#[derive(Debug)]
struct WaitTarget {
    deadline: Instant,
    arrivals: u64,
}

impl GroupCommit {
    /// Called when an fsync starts. It covers all current waiters.
    pub(super) fn on_fsync_start(&mut self, aof: &Aof) {
        let arrivals = aof.arrivals();
        self.clients_served = arrivals - self.arrivals_at_start;
        self.arrivals_at_start = arrivals;
        self.fsync_start = Some(Instant::now());
    }

    /// Called when an fsync ends. The clients it released are expected to write again soon.
    pub(super) fn on_fsync_end(&mut self, aof: &Aof) {
        let fsync_time =
            self.fsync_start.take().map_or(Duration::ZERO, |fsync_start| fsync_start.elapsed());
        let should_wait = self.misses < MISSES_MAX || self.misses.is_multiple_of(PROBE_INTERVAL);
        if self.clients_served > 1 && should_wait {
            let wait = (fsync_time / WAIT_DIVISOR).min(WAIT_MAX);
            self.wait_target = Some(WaitTarget {
                deadline: Instant::now() + wait,
                arrivals: aof.arrivals() + self.clients_served,
            });
        } else {
            self.misses = self.misses.wrapping_add(u32::from(!should_wait));
        }
    }

    /// Waits for the expected clients, if any.
    pub(super) fn wait_for_clients(&mut self, aof: &Aof) {
        let Some(WaitTarget { deadline, arrivals }) = self.wait_target.take() else { return };
        aof.wake_writer_at(arrivals);
        while aof.arrivals() < arrivals {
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
