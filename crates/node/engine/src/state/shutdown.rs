//! Shutdown coordination.

use std::os::fd::OwnedFd;

use parking_lot::Mutex;
use slotward_runtime::clock;
use slotward_types::{Millis, ReplOffset};
use tokio::sync::watch;

/// The shutdown stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Stage {
    /// No shutdown is requested.
    #[default]
    Running,
    /// Requested by a signal or `SHUTDOWN`: the node leaves its shard gracefully.
    Requested,
    /// An immediate shutdown is requested.
    Immediate,
    /// Workers stop.
    Stopping,
}

/// Options of a shutdown request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShutdownOptions {
    /// Skip all waiting.
    pub now: bool,
    /// Whether to save the data; `None` saves if save points are configured.
    pub save: Option<bool>,
    /// Shut down even if saving fails.
    pub force: bool,
}

/// Broadcasts the shutdown stage.
#[derive(Debug, Default)]
pub struct Shutdown(
    watch::Sender<Stage>,
    Mutex<ShutdownOptions>,
    Mutex<Option<ReplicaCatchUp>>,
    /// The connections of the clients that requested shutdown.
    Mutex<Vec<OwnedFd>>,
);

/// The wait for replicas to catch up.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaCatchUp {
    /// The offset that replicas must reach.
    pub target_offset: ReplOffset,
    /// The deadline, on the monotonic clock.
    pub deadline: Millis,
}

impl Shutdown {
    /// Requests shutdown. A repeated request, or `now`, makes it immediate.
    pub fn request(&self, options: ShutdownOptions) {
        *self.1.lock() = options;
        self.0.send_modify(|stage| {
            let next = match stage {
                Stage::Running if !options.now => Stage::Requested,
                _ => Stage::Immediate,
            };
            *stage = next.max(*stage);
        });
    }

    /// Keeps the requesting client's connection open until the process exits. The close is the
    /// reply to `SHUTDOWN`, after which a script may start another server on the same ports.
    pub fn keep_open(&self, connection: OwnedFd) {
        self.3.lock().push(connection);
    }

    /// Leaks the requesting clients' connections, so that only process exit closes them.
    pub fn leak_connections(&self) {
        std::mem::forget(std::mem::take(&mut *self.3.lock()));
    }

    /// Sets or clears the wait for replicas, and returns the previous one.
    pub fn set_catch_up(&self, catch_up: Option<ReplicaCatchUp>) -> Option<ReplicaCatchUp> {
        std::mem::replace(&mut *self.2.lock(), catch_up)
    }

    /// The current or last wait for replicas.
    pub fn catch_up(&self) -> Option<ReplicaCatchUp> {
        *self.2.lock()
    }

    /// Milliseconds left to wait for replicas, if shutdown has reached that step.
    pub fn remaining_ms(&self) -> Option<u64> {
        self.catch_up().map(|catch_up| catch_up.deadline.since(clock::boot_now()).0)
    }

    /// The options of the latest request.
    pub fn options(&self) -> ShutdownOptions {
        *self.1.lock()
    }

    /// Aborts the shutdown after an error.
    pub fn fail(&self) {
        self.0.send_replace(Stage::Running);
        self.3.lock().clear();
    }

    /// Cancels the request. Returns false if there is none or it is too late.
    pub fn cancel(&self) -> bool {
        let cancelled = self.0.send_if_modified(|stage| {
            let requested = *stage == Stage::Requested;
            if requested {
                *stage = Stage::Running;
            }
            requested
        });
        if cancelled {
            self.3.lock().clear();
        }
        cancelled
    }

    /// Makes it too late to cancel the request. Returns false if it has been cancelled.
    pub fn commit(&self) -> bool {
        self.0.send_if_modified(|stage| {
            let is_requested = *stage >= Stage::Requested;
            if is_requested {
                *stage = Stage::Immediate.max(*stage);
            }
            is_requested
        })
    }

    /// Waits until shutdown is requested.
    pub async fn requested(&self) {
        self.wait_for_stage(|stage| stage >= Stage::Requested).await;
    }

    /// Waits until an immediate shutdown is requested.
    pub async fn immediate_requested(&self) {
        self.wait_for_stage(|stage| stage >= Stage::Immediate).await;
    }

    /// Waits until the request is cancelled.
    pub async fn cancelled(&self) {
        self.wait_for_stage(|stage| stage == Stage::Running).await;
    }

    /// Begins the shutdown: workers stop.
    pub fn begin(&self) {
        self.0.send_replace(Stage::Stopping);
    }

    /// Whether shutdown has been requested.
    pub fn is_requested(&self) -> bool {
        *self.0.borrow() >= Stage::Requested
    }

    /// Whether the workers are stopping.
    pub fn is_stopping(&self) -> bool {
        *self.0.borrow() == Stage::Stopping
    }

    /// Waits until the workers start to stop.
    pub async fn stopping(&self) {
        self.wait_for_stage(|stage| stage == Stage::Stopping).await;
    }

    async fn wait_for_stage(&self, predicate: impl Fn(Stage) -> bool) {
        // Cannot fail: `self` owns the sender.
        let mut stages = self.0.subscribe();
        let _infallible = stages.wait_for(|stage| predicate(*stage)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_request_is_immediate_and_cannot_be_cancelled() {
        let shutdown = Shutdown::default();
        assert!(!shutdown.cancel(), "no shutdown was requested");
        shutdown.request(ShutdownOptions::default());
        assert!(shutdown.cancel() && !shutdown.cancel());
        shutdown.request(ShutdownOptions::default());
        shutdown.request(ShutdownOptions::default());
        assert_eq!(*shutdown.0.borrow(), Stage::Immediate);
        assert!(!shutdown.cancel(), "too late");
        shutdown.begin();
        shutdown.request(ShutdownOptions { now: true, ..ShutdownOptions::default() });
        assert_eq!(*shutdown.0.borrow(), Stage::Stopping);
    }
}
