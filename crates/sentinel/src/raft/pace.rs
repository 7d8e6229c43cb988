//! Keeps a Raft group cheap while it has a leader.
//!
//! openraft checks its two timers five times per heartbeat. Its ticks are needed only to start an
//! election, so they run only while the leader is overdue. The leader's heartbeats are sent from
//! here, at the times at which the sentinels wake up anyway.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use slotward_tasks::Ticker;

use super::group::Group;

/// The heartbeat interval in milliseconds: as configured, unless the election timeout is too short
/// for that.
///
/// A follower waits for the maximum election timeout and then for at least the minimum, so for more
/// than three of these intervals.
pub(super) fn heartbeat_ms(configured_ms: u64, election_min_ms: u64) -> u64 {
    configured_ms.min(election_min_ms * 2 / 3).max(1)
}

/// The time of the last message that this member accepted from a leader.
#[derive(Default)]
pub(super) struct LeaderContact(Mutex<Option<Instant>>);

impl LeaderContact {
    pub(super) fn record(&self, received_at: Instant) {
        *self.0.lock().expect("the lock is not poisoned") = Some(received_at);
    }

    fn is_within(&self, limit: Duration) -> bool {
        self.0.lock().expect("the lock is not poisoned").is_some_and(|at| at.elapsed() < limit)
    }
}

impl Group {
    /// Runs as long as Raft does.
    ///
    /// Ticks resume at most 2.5 intervals after the leader's last message, so no election is late.
    pub(super) async fn pace(self) {
        let interval = Duration::from_millis(self.raft().config().heartbeat_interval);
        let mut ticker = Ticker::new(interval);
        loop {
            ticker.tick().await;
            let is_leader = self.inner.status.borrow().is_leader;
            let has_leader = is_leader || self.inner.leader_contact.is_within(interval * 3 / 2);
            self.raft().runtime_config().tick(!has_leader);
            if is_leader && self.raft().trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }
}
