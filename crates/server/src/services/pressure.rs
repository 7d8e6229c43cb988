//! Backpressure on writers while snapshots buffer too much in memory.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Above this, writers are delayed so that snapshots can catch up.
const BYTES_MAX: u64 = 64 << 20;
/// Maximum delay per batch: a hung disk must not stall all clients.
const WAIT_MAX: Duration = Duration::from_millis(100);
const WAIT_STEP: Duration = Duration::from_millis(1);

/// Bytes that writers have encoded for running snapshots, ahead of the keyspace scan, and that are
/// not yet consumed.
#[derive(Debug, Default)]
pub(crate) struct Pressure(AtomicU64);

impl Pressure {
    pub(crate) fn add(&self, bytes: u64) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn sub(&self, bytes: u64) {
        self.0.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// The size of the backlog.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Whether the backlog exceeds half the limit.
    pub(crate) fn is_half_full(&self) -> bool {
        self.0.load(Ordering::Relaxed) > BYTES_MAX / 2
    }

    /// Whether the backlog exceeds the limit.
    #[inline]
    pub(crate) fn is_over_limit(&self) -> bool {
        self.0.load(Ordering::Relaxed) > BYTES_MAX
    }

    /// Waits up to [`WAIT_MAX`] for the backlog to fall to the limit. Returns the time waited.
    pub(crate) async fn wait_for_capacity(&self) -> Duration {
        let mut waited = Duration::ZERO;
        while self.is_over_limit() && waited < WAIT_MAX {
            tokio::time::sleep(WAIT_STEP).await;
            waited += WAIT_STEP;
        }
        waited
    }
}
