//! Cluster changes requested by clients.

use std::time::{Duration, Instant};

use slotward_failover::Rejected;
use slotward_topology::{CommonKind, MoveId, SlotRanges};
use slotward_types::{NodeId, Slot};

/// Timeout and interval for retrying a change after a version conflict.
const OVERTAKEN_FOR: Duration = Duration::from_secs(10);
const OVERTAKEN_PAUSE: Duration = Duration::from_millis(5);

/// A cluster change requested by a client.
#[derive(Debug)]
pub(crate) enum ClusterChange {
    /// `MEET`. That node's embedded sentinel listens on the bus port.
    Meet {
        host: String,
        port: u16,
        cport: Option<u16>,
    },
    AddSlots(Vec<Slot>),
    DelSlots(Vec<Slot>),
    FlushSlots,
    /// `SETSLOT … NODE`: assigns the slots to this node. With no slots, just makes it a master.
    GiveSlots {
        slots: Vec<Slot>,
        to: NodeId,
    },
    /// Moves whole slots to this node's shard.
    MoveSlots {
        slots: SlotRanges,
        to: NodeId,
    },
    CancelMove(MoveId),
    /// `SETSLOT … MIGRATING|IMPORTING|STABLE`.
    OpenSlot {
        slot: Slot,
        open: Option<slotward_topology::OpenSlot>,
    },
    Replicate(NodeId),
    Forget(NodeId),
    /// Even a hard reset keeps the node's ID, which cannot be confused with another node's.
    Reset {
        #[allow(dead_code, reason = "hard and soft resets are identical")]
        hard: bool,
    },
    BumpEpoch,
    SetConfigEpoch(u64),
    /// Replaces cluster-wide state if it is still at `version` (compare-and-swap).
    SetCommon {
        kind: CommonKind,
        version: u64,
        payload: Vec<u8>,
    },
    /// The Raft log cannot be bypassed: a takeover is a forced failover.
    Failover {
        force: bool,
        #[allow(dead_code, reason = "a takeover is a forced failover")]
        takeover: bool,
    },
}

/// The reason a cluster change failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NotChanged {
    /// The complete error reply.
    pub(crate) text: String,
    /// The change conflicted with a concurrent one and should be retried.
    pub(crate) is_overtaken: bool,
}

impl From<String> for NotChanged {
    fn from(text: String) -> NotChanged {
        NotChanged { text, is_overtaken: false }
    }
}

impl From<&str> for NotChanged {
    fn from(text: &str) -> NotChanged {
        text.to_owned().into()
    }
}

impl From<Rejected> for NotChanged {
    fn from(rejected: Rejected) -> NotChanged {
        let is_overtaken = matches!(rejected, Rejected::StaleCommon { .. });
        NotChanged { text: rejected.to_string(), is_overtaken }
    }
}

/// Retry state for a change that may conflict with concurrent ones.
pub(crate) struct Attempts(Instant);

impl Attempts {
    /// Starts the retry deadline.
    pub(crate) fn begin() -> Attempts {
        Attempts(Instant::now() + OVERTAKEN_FOR)
    }

    /// Whether to retry after this error. Sleeps first, so that this node can learn of the
    /// conflicting change.
    pub(crate) async fn again(&self, refusal: &NotChanged) -> bool {
        if !refusal.is_overtaken || Instant::now() >= self.0 {
            return false;
        }
        tokio::time::sleep(OVERTAKEN_PAUSE).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_was_overtaken_tries_again() {
        let stale = Rejected::StaleCommon { kind: CommonKind::Users, version: 3 };
        assert!(NotChanged::from(stale).is_overtaken);
        assert!(!NotChanged::from(Rejected::StaleVersion(3)).is_overtaken);
        assert!(!NotChanged::from("ERR the users have version 3, it says").is_overtaken);
    }
}
