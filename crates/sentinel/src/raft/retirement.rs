//! Planned removal of a sentinel. It gives up its vote before it stops, so that the group can shrink
//! by any number without losing its majority.
//!
//! A retired sentinel stays a learner. It thus knows that it must no longer renew leases. It stays
//! retired across restarts: a replaced machine that boots once more must not become a voter whose
//! absence then counts against the majority.

use std::path::Path;
use std::sync::MutexGuard;

use slotward_proto::raft::HelloReply;
use slotward_topology::GENERATION_STEP;

use super::group::{Group, ProposeError};
use super::{Member, host, raft_id};
use crate::disk;

const FILE: &str = "retired";
const RETIRED: &[u8] = b"yes\n";

/// Whether this sentinel has given up its vote.
#[derive(Debug)]
pub(super) struct Retirement {
    is_retired: bool,
    on_disk: bool,
    /// Whether an operator has decided, and the group has yet to follow.
    is_ordered: bool,
}

impl Retirement {
    /// A missing or unreadable file means that the sentinel votes.
    pub(super) fn read(dir: &Path) -> Retirement {
        let is_retired = disk::read(dir, FILE).is_ok_and(|text| text.as_deref() == Some(RETIRED));
        Retirement { is_retired, on_disk: is_retired, is_ordered: false }
    }
}

impl Group {
    fn retirement(&self) -> MutexGuard<'_, Retirement> {
        self.inner.retirement.lock().expect("the lock is not poisoned")
    }

    /// Starts or cancels this sentinel's retirement.
    pub(crate) fn set_retired(&self, is_retired: bool) {
        let mut retirement = self.retirement();
        retirement.is_retired = is_retired;
        retirement.is_ordered = true;
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.retirement().is_retired
    }

    /// Retires this sentinel if it was removed while it was down, and the group is complete without
    /// it. `leader` is a reply that does not list it.
    pub(super) fn retire_if_replaced(&self, leader: &HelloReply) {
        let status = self.status();
        let was_member = !status.members.is_empty()
            && status.term / GENERATION_STEP == leader.term / GENERATION_STEP;
        // With a restored directory, it takes the place of the member at its address.
        let has_place = leader.members.iter().any(|it| it.grpc_address == self.me().grpc);
        let is_complete = leader.voter_count >= 3 && !leader.voter_count.is_multiple_of(2);
        if !was_member || has_place || !is_complete || self.inner.embedded.is_some() {
            return;
        }
        let mut retirement = self.retirement();
        if !retirement.is_ordered && !std::mem::replace(&mut retirement.is_retired, true) {
            tracing::warn!(
                "this sentinel was removed from its group, and has no vote. Stop it, or make it a \
                 voter again with `slotward cluster add {}`",
                self.me().resp
            );
        }
    }

    /// The group has followed the operator's decision, so a later removal counts again.
    pub(super) fn on_settled(&self) {
        self.retirement().is_ordered = false;
    }

    /// Persists a change. After an error, the next call tries again.
    pub(super) async fn store_retirement(&self) {
        let is_retired = self.is_retired();
        if self.retirement().on_disk == is_retired {
            return;
        }
        let dir = self.inner.dir.clone();
        let write = move || disk::replace(&dir, FILE, if is_retired { RETIRED } else { b"no\n" });
        if host::write_file(write).await.is_ok() {
            self.retirement().on_disk = is_retired;
        }
    }

    /// As leader, makes a retired sentinel a learner.
    pub(super) async fn demote(&self, member: Member) -> Result<(), ProposeError> {
        let id = raft_id(&member);
        let mut voters = self.status().voters;
        if id == self.raft_id() {
            return Ok(());
        }
        if !voters.remove(&id) {
            return self.add_member(member, false).await;
        }
        tracing::info!(voters = voters.len(), "removing a retired sentinel from the voters");
        self.set_voters(voters).await
    }
}
