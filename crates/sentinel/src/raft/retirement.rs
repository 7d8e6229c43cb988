//! Planned removal of a sentinel. It gives up its vote before it stops, so that the group can shrink
//! by any number without losing its majority.
//!
//! A retired sentinel stays a learner. It thus knows that it must no longer renew leases.

use std::sync::atomic::Ordering;

use super::RaftId;
use super::group::{Group, ProposeError};

impl Group {
    /// Starts or cancels this sentinel's retirement. A restart cancels it too.
    pub(crate) fn set_retired(&self, is_retired: bool) {
        self.inner.is_retired.store(is_retired, Ordering::Relaxed);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.inner.is_retired.load(Ordering::Relaxed)
    }

    /// As leader, turns another voter into a learner.
    pub(super) async fn demote(&self, id: RaftId) -> Result<(), ProposeError> {
        let mut voters = self.status().voters;
        if id == self.raft_id() || !voters.remove(&id) {
            return Ok(());
        }
        tracing::info!(voters = voters.len(), "removing a retired sentinel from the voters");
        self.set_voters(voters).await
    }
}
