//! Rebuilding a group that has lost its majority or its log, from the topology that the nodes keep.
//!
//! One sentinel installs a snapshot with that topology, in which it is the only voter. Its term and index are the next
//! multiple of [`GENERATION_STEP`], so it supersedes every log of the group. The others join as after a lost disk.
//!
//! **Invariant:** a member of an older generation never learns the new term through its own
//! requests. Otherwise returning members could elect a leader under the old membership.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::alias::{StoredMembershipOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use openraft::vote::RaftLeaderId;
use openraft::{LogId, Membership, Snapshot, SnapshotMeta, Vote};
use slotward_topology::{GENERATION_STEP, Topology};
use tokio::time::timeout;
use tonic::Status;

use super::formation::GroupId;
use super::group::{Group, raft_id};
use super::{RaftId, TypeConfig, stored};

/// The snapshot's nominal leader. No sentinel has this id.
const NO_LEADER: RaftId = 0;
const ELECTION_TIMEOUT: Duration = Duration::from_secs(8);

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

impl Group {
    /// Starts a new generation of the group with this topology, or with this sentinel's own if that is newer.
    ///
    /// # Errors
    /// When the disk fails, or this sentinel is not elected afterwards.
    pub(crate) async fn rebuild(&self, node_topology: Topology) -> Result<(), Status> {
        let replies = self.broadcast_hello().await;
        let peer_group = replies.values().find_map(|(_, reply)| GroupId::parse(&reply.group));
        let fresh = GroupId(u128::from_le_bytes(slotward_system::random_bytes()?));
        let name = self.name().or(peer_group).unwrap_or(fresh);
        self.bind_to_group(name).await?;
        // It is about to be the only voter.
        self.set_retired(false);

        let local = self.inner.machine.topology();
        let is_newer = local.version > node_topology.version && !local.is_behind(&node_topology);
        let mut topology =
            if is_newer { Topology::clone(&local) } else { node_topology.into_log(&local) };
        let terms = replies.values().map(|(_, reply)| reply.term);
        let highest = terms.chain([self.status().term, local.version, topology.version]).max();
        let start = (highest.unwrap_or(0) / GENERATION_STEP + 1) * GENERATION_STEP;
        topology.version = start;

        let is_same_group = |group: &str| GroupId::parse(group).is_none_or(|group| group == name);
        let others = replies.into_values().filter(|(_, reply)| is_same_group(&reply.group));
        let members = others.map(|(member, _)| member).chain([self.me().clone()]);
        let members: std::collections::BTreeMap<_, _> =
            members.map(|member| (raft_id(&member), member)).collect();
        let membership =
            Membership::new(vec![[self.raft_id()].into()], members).map_err(internal)?;

        let vote: VoteOf<TypeConfig> = Vote::new_committed(start, NO_LEADER);
        let last_log_id = Some(LogId::new(vote.leader_id().to_committed(), start));
        let last_membership = StoredMembershipOf::<TypeConfig>::new(last_log_id, membership);
        let snapshot = Snapshot {
            meta: SnapshotMeta { last_log_id, last_membership },
            snapshot: stored::encode(&topology, &self.history())?,
        };
        tracing::warn!(
            generation = topology.generation(),
            "rebuilding the group from the topology of the nodes"
        );
        // The status shows the new term only later. Until then, the old leader would learn it from a reply.
        self.record_term(start);
        self.raft().install_full_snapshot(vote, snapshot).await.map_err(internal)?;
        let mut status = self.watch();
        let elected = status.wait_for(|status| status.is_leader && status.term > start);
        let is_elected = timeout(ELECTION_TIMEOUT, elected).await.is_ok_and(|seen| seen.is_ok());
        if is_elected { Ok(()) } else { Err(internal("the rebuilt group has elected no leader")) }
    }

    /// Records the term of another member.
    pub(super) fn record_term(&self, term: u64) {
        self.inner.highest_term.fetch_max(term, Ordering::Relaxed);
    }

    /// Whether `term` belongs to an older generation than the newest one seen.
    pub(super) fn is_superseded(&self, term: u64) -> bool {
        let local = self.inner.status.borrow().term;
        term / GENERATION_STEP
            < self.inner.highest_term.load(Ordering::Relaxed).max(local) / GENERATION_STEP
    }

    /// Rejects entries that conflict with committed ones, which means that a majority restored from
    /// backups elected the leader. This sentinel keeps the newer log, and nodes that have seen it
    /// report the others as outdated.
    pub(super) fn check_not_rolled_back(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), Status> {
        let committed = self.inner.log.committed().max(self.inner.machine.applied());
        let mut ids =
            request.prev_log_id.into_iter().chain(request.entries.iter().map(RaftEntry::log_id));
        if committed.is_some_and(|local| ids.any(|id| id.index() <= local.index() && id > local)) {
            self.inner.rollback_log.lock().expect("the lock is not poisoned").warn(|| {
"the leader lacks entries that the group has committed: most sentinels were restored from old directories. \
Run `slotward cluster recover`".to_owned()
});
            return Err(Status::failed_precondition("the leader's log lacks committed entries"));
        }
        Ok(())
    }

    /// Refuses a request of an older generation.
    pub(super) fn check_generation(&self, vote: &VoteOf<TypeConfig>) -> Result<(), Status> {
        if self.is_superseded(vote.leader_id().term) {
            return Err(Status::failed_precondition("the group was rebuilt: join it again"));
        }
        Ok(())
    }
}
