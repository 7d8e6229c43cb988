//! Cluster changes requested by clients.

use std::any::Any;
use std::time::{Duration, Instant};

use slotward_clients::registry::Client;
use slotward_failover::Rejected;
use slotward_topology::{MoveId, SharedStateKind, SlotRanges};
use slotward_types::{NodeId, Slot};

use crate::node::subsystem::LocalFuture;

/// Timeout and interval for retrying a change after a version conflict.
const CONFLICT_RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const CONFLICT_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// A cluster change requested by a client.
#[derive(Debug)]
pub enum ClusterChange {
    /// `MEET`. The peer's embedded sentinel listens on the bus port.
    Meet {
        /// The other node's host.
        host: String,
        /// Its client port.
        port: u16,
        /// Its bus port, if given.
        cport: Option<u16>,
    },
    /// `CLUSTER ADDSLOTS`.
    AddSlots(Vec<Slot>),
    /// `CLUSTER DELSLOTS`.
    DelSlots(Vec<Slot>),
    /// `CLUSTER FLUSHSLOTS`.
    FlushSlots,
    /// `SETSLOT … NODE`: assigns the slots to node `to`. With no slots, only makes that node a
    /// master.
    AssignSlots {
        /// The slots.
        slots: Vec<Slot>,
        /// Their new owner.
        to: NodeId,
    },
    /// Moves whole slots to the shard of node `to`.
    MoveSlots {
        /// The slots.
        slots: SlotRanges,
        /// The target master.
        to: NodeId,
    },
    /// Cancels this slot move.
    CancelMove(MoveId),
    /// `SETSLOT … MIGRATING|IMPORTING|STABLE`.
    OpenSlot {
        /// The slot.
        slot: Slot,
        /// Its state, or `None` for stable.
        open: Option<slotward_topology::OpenSlot>,
    },
    /// `CLUSTER REPLICATE`.
    Replicate(NodeId),
    /// `CLUSTER FORGET`.
    Forget(NodeId),
    /// Even a hard reset keeps the node's ID, which cannot be confused with another node's.
    Reset {
        /// Whether the node also takes a new ID.
        #[allow(dead_code, reason = "hard and soft resets are identical")]
        hard: bool,
    },
    /// Resets a node that is in no shard, even if it has keys.
    Discard,
    /// `CLUSTER BUMPEPOCH`.
    BumpEpoch,
    /// `CLUSTER SET-CONFIG-EPOCH`.
    SetConfigEpoch(u64),
    /// Replaces cluster-wide state if it is still at `version` (compare-and-swap).
    SetCommon {
        /// Which state.
        kind: SharedStateKind,
        /// The version that the change is based on.
        version: u64,
        /// The new state.
        payload: Vec<u8>,
    },
    /// The Raft log cannot be bypassed: a takeover is a forced failover.
    Failover {
        /// Whether the master need not agree.
        force: bool,
        /// With `force`: whether to go on even if the master cannot be stopped.
        accepts_split_brain: bool,
    },
}

/// The reason a cluster change failed.
#[derive(Debug, PartialEq, Eq)]
pub struct ClusterChangeError {
    /// The complete error reply.
    pub text: String,
    /// The change conflicted with a concurrent one and should be retried.
    pub is_conflict: bool,
}

impl From<String> for ClusterChangeError {
    fn from(text: String) -> ClusterChangeError {
        ClusterChangeError { text, is_conflict: false }
    }
}

impl From<&str> for ClusterChangeError {
    fn from(text: &str) -> ClusterChangeError {
        text.to_owned().into()
    }
}

impl From<Rejected> for ClusterChangeError {
    fn from(rejected: Rejected) -> ClusterChangeError {
        let is_conflict = matches!(rejected, Rejected::StaleCommon { .. });
        ClusterChangeError { text: rejected.to_string(), is_conflict }
    }
}

/// Retry state for a change that may conflict with concurrent ones.
pub struct ConflictRetry(Instant);

impl ConflictRetry {
    /// Starts the retry deadline.
    pub fn begin() -> ConflictRetry {
        ConflictRetry(Instant::now() + CONFLICT_RETRY_TIMEOUT)
    }

    /// Whether to retry after this error. Sleeps first, so that this node can learn of the
    /// conflicting change.
    pub async fn should_retry(&self, error: &ClusterChangeError) -> bool {
        if !error.is_conflict || Instant::now() >= self.0 {
            return false;
        }
        tokio::time::sleep(CONFLICT_RETRY_INTERVAL).await;
        true
    }
}

/// What commands need from the node's side of the control plane.
pub trait ControlPlane: Any + Send + Sync {
    /// Requests a change on behalf of a client. Returns the simple string reply.
    fn change_for<'a>(
        &'a self,
        client: &'a Client,
        change: ClusterChange,
    ) -> LocalFuture<'a, Result<String, ClusterChangeError>>;
}

/// Refuses every change.
pub(super) struct NoControlPlane;

impl ControlPlane for NoControlPlane {
    fn change_for<'a>(
        &'a self,
        _: &'a Client,
        _: ClusterChange,
    ) -> LocalFuture<'a, Result<String, ClusterChangeError>> {
        Box::pin(std::future::ready(Err("ERR This instance has cluster support disabled".into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_conflicts_are_retried() {
        let stale = Rejected::StaleCommon { kind: SharedStateKind::Users, version: 3 };
        assert!(ClusterChangeError::from(stale).is_conflict);
        assert!(!ClusterChangeError::from(Rejected::StaleVersion(3)).is_conflict);
        assert!(!ClusterChangeError::from("ERR the users have version 3, it says").is_conflict);
    }
}
