//! Periodic work on the Raft group: unfinished membership changes, log compaction by size, and
//! giving up leadership on a hung disk.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, timeout};

use super::RaftId;
use super::group::Group;
use super::host::Ticker;
use super::log::STALL_TIME;

const INTERVAL: Duration = Duration::from_millis(500);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// The log is also held in memory, so it is compacted beyond this size, regardless of the entry
/// count.
const LOG_BYTES_MAX: usize = 8 << 20;

impl Group {
    /// Runs as long as the sentinel does.
    pub(super) async fn run_maintenance(self) {
        let mut ticker = Ticker::new(INTERVAL);
        loop {
            ticker.tick().await;
            self.store_features().await;
            self.compact().await;
            if self.status().is_leader {
                // A timeout is retried in the next iteration.
                let _result = timeout(CHANGE_TIMEOUT, self.finish_membership_change()).await;
            }
        }
    }

    /// Whether a write of the log is taking so long that another sentinel should be used.
    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.inner.log.is_stalled()
    }

    /// As leader, hands over once another voter has long stored entries that this disk has not. If
    /// all disks are equally slow, no voter is ahead for long. Runs as long as the sentinel does.
    pub(super) async fn watch_disk(self) {
        let mut ahead_since: Option<Instant> = None;
        let mut ticker = Ticker::new(INTERVAL);
        loop {
            ticker.tick().await;
            let ahead = self.voters_ahead_of_disk();
            if ahead.is_empty() || !self.status().is_leader {
                ahead_since = None;
            } else if ahead_since.get_or_insert_with(Instant::now).elapsed() >= STALL_TIME {
                tracing::warn!("this sentinel's disk does not respond: transferring leadership");
                self.transfer_leadership(|id| ahead.contains(&id)).await;
                ahead_since = None;
            }
        }
    }

    /// The members that have acknowledged entries for which this one's disk is still busy.
    fn voters_ahead_of_disk(&self) -> BTreeSet<RaftId> {
        if self.inner.log.busy_for() < INTERVAL {
            return BTreeSet::new();
        }
        let durable_index = self.inner.log.durable_index();
        let replication = self.raft().metrics().borrow_watched().replication.clone();
        let matched = replication.into_iter().flatten();
        let ahead = matched.filter(|(_, last)| last.is_some_and(|id| id.index() > durable_index));
        ahead.map(|(id, _)| id).filter(|id| *id != self.raft_id()).collect()
    }

    /// Leaves joint consensus. openraft relies on the original caller for this step, and that
    /// caller may be gone. Until then every commit also needs a majority of the old voters.
    async fn finish_membership_change(&self) {
        let stored = self.raft().metrics().borrow_watched().membership_config.clone();
        let membership = stored.membership();
        let change = if let [_, .., new_voters] = &membership.get_joint_config()[..] {
            ChangeMembers::ReplaceAllVoters(new_voters.clone())
        } else {
            // A learner at the address of a voter is the sentinel that this voter has replaced.
            let address = |id: &RaftId| membership.get_node(id).map(|member| &member.grpc);
            let is_replaced =
                |id: &RaftId| membership.voter_ids().any(|voter| address(&voter) == address(id));
            let is_stale = |id: &RaftId| is_replaced(id) && !self.is_known_peer(*id);
            let stale_ids: BTreeSet<RaftId> =
                membership.non_write_voter_ids().filter(is_stale).collect();
            if stale_ids.is_empty() {
                return;
            }
            ChangeMembers::RemoveNodes(stale_ids)
        };
        match self.raft().change_membership(change, self.inner.embedded.is_some()).await {
            Ok(_) => tracing::info!("finished an interrupted membership change"),
            Err(error) => {
                tracing::debug!("cannot finish a membership change: {error}")
            }
        }
    }

    fn is_known_peer(&self, id: RaftId) -> bool {
        self.known_peers().iter().any(|member| super::raft_id(member) == id)
    }

    async fn compact(&self) {
        if self.inner.log.bytes() <= LOG_BYTES_MAX {
            return;
        }
        // These fail only when Raft has stopped, which is reported elsewhere.
        let snapshot = self.raft().metrics().borrow_watched().snapshot;
        match snapshot.filter(|snapshot| Some(*snapshot) > self.inner.log.purged()) {
            Some(snapshot) => drop(self.raft().trigger().purge_log(snapshot.index()).await),
            None => drop(self.raft().trigger().snapshot().await),
        }
    }
}
