//! Worker stalls detected by the watchdog.

use std::sync::atomic::{AtomicBool, Ordering};

/// The state of the slowest worker.
#[derive(Debug, Default)]
pub struct Stalls {
    is_blocked: AtomicBool,
    is_stuck: AtomicBool,
}

impl Stalls {
    /// Whether a worker has yet to run the watchdog's last probe. A blocked worker reads no replica
    /// acknowledgements.
    pub fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed)
    }

    /// Whether a worker has been blocked for `worker-timeout-ms`.
    pub fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Relaxed)
    }

    /// Publishes what the watchdog has found.
    pub fn set(&self, is_blocked: bool, is_stuck: bool) {
        self.is_blocked.store(is_blocked, Ordering::Relaxed);
        self.is_stuck.store(is_stuck, Ordering::Relaxed);
    }
}
