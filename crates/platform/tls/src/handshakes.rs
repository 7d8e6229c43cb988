//! Limits concurrent handshakes with unauthenticated peers.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::Instant;

/// Maximum number of concurrent handshakes. At the limit, the oldest is aborted after its grace
/// period, so that stalled peers cannot block others.
const COUNT_MAX: usize = 1024;
/// Time within which a cooperative peer completes a handshake.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
/// Interval between checks for free capacity.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The handshakes in progress on one port.
#[derive(Debug, Default)]
pub struct Handshakes(VecDeque<(Instant, AbortHandle)>);

impl Handshakes {
    /// Waits until another handshake may start.
    pub async fn wait_for_capacity(&mut self) {
        let pending = &mut self.0;
        while pending.front().is_some_and(|(_, task)| task.is_finished()) {
            pending.pop_front();
        }
        while pending.len() >= COUNT_MAX {
            pending.retain(|(_, task)| !task.is_finished());
            match pending.front() {
                Some((since, task)) if since.elapsed() > GRACE_PERIOD => {
                    task.abort();
                    pending.pop_front();
                }
                Some(_) if pending.len() >= COUNT_MAX => tokio::time::sleep(POLL_INTERVAL).await,
                _ => {}
            }
        }
    }

    /// Registers a handshake's task.
    pub fn add(&mut self, task: AbortHandle) {
        self.0.push_back((Instant::now(), task));
    }
}
