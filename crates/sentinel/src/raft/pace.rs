//! Sends the leader's heartbeats at the times at which the sentinels wake up anyway, which keeps an
//! idle group cheap.

use std::time::Duration;

use super::group::Group;
use super::host::Ticker;

/// The heartbeat interval in milliseconds: as configured, unless the election timeout is too short
/// for that.
///
/// A follower waits for the maximum election timeout and then for at least the minimum, so for more
/// than three of these intervals.
pub(super) fn heartbeat_ms(configured_ms: u64, election_min_ms: u64) -> u64 {
    configured_ms.min(election_min_ms * 2 / 3).max(1)
}

impl Group {
    /// Runs as long as Raft does.
    pub(super) async fn send_heartbeats(self) {
        let interval = Duration::from_millis(self.raft().config().heartbeat_interval);
        let mut ticker = Ticker::new(interval);
        loop {
            ticker.tick().await;
            let is_leader = self.inner.status.borrow().is_leader;
            if is_leader && self.raft().trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }
}
