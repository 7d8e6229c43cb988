//! Periodic work on the Raft group: unfinished membership changes, and log compaction by size.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use tokio::time::timeout;

use super::RaftId;
use super::group::Group;

const INTERVAL: Duration = Duration::from_millis(500);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// The log is also held in memory, so it is compacted beyond this size, regardless of the entry
/// count.
const LOG_BYTES_MAX: usize = 8 << 20;

impl Group {
    /// Runs as long as the sentinel does.
    pub(super) async fn run_maintenance(self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.store_features().await;
            self.compact().await;
            if self.status().is_leader {
                // A timeout is retried in the next iteration.
                let _result = timeout(CHANGE_TIMEOUT, self.finish_membership_change()).await;
            }
        }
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
            let stale_ids: BTreeSet<RaftId> = membership.learner_ids().filter(is_stale).collect();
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
