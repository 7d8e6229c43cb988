//! What a client asks of the cluster.

use std::time::{Duration, Instant};

use slotward_failover::Rejected;
use slotward_topology::{CommonKind, MoveId, SlotRanges};
use slotward_types::{NodeId, Slot};

/// How long a change that was made for an older version is made anew, and how often.
const OVERTAKEN_FOR: Duration = Duration::from_secs(10);
const OVERTAKEN_PAUSE: Duration = Duration::from_millis(5);

/// A change of the cluster that a client asks for.
#[derive(Debug)]
pub(crate) enum ClusterChange {
    /// `MEET`; the bus port is where a sentinel that lives in that node is found.
    Meet {
        host: String,
        port: u16,
        cport: Option<u16>,
    },
    AddSlots(Vec<Slot>),
    DelSlots(Vec<Slot>),
    FlushSlots,
    /// `SETSLOT … NODE`: the slots have this master now; without slots it becomes one.
    GiveSlots {
        slots: Vec<Slot>,
        to: NodeId,
    },
    /// Slots go whole to the shard of this node.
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
    /// A hard reset keeps the node's id, which nobody can mistake for another's.
    Reset {
        #[allow(dead_code, reason = "both ways are the same")]
        hard: bool,
    },
    BumpEpoch,
    SetConfigEpoch(u64),
    /// What all nodes have alike, anew, in the place of this version.
    SetCommon {
        kind: CommonKind,
        version: u64,
        payload: Vec<u8>,
    },
    /// The log cannot be bypassed: a takeover is a forced failover.
    Failover {
        force: bool,
        #[allow(dead_code, reason = "is forced")]
        takeover: bool,
    },
}

/// Why the cluster was not changed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NotChanged {
    /// The reply's whole text.
    pub(crate) text: String,
    /// Somebody else has changed the same before: the change is to be made anew.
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

/// A change that may have to be made more than once, since others change the same.
pub(crate) struct Attempts(Instant);

impl Attempts {
    /// The first begins.
    pub(crate) fn begin() -> Attempts {
        Attempts(Instant::now() + OVERTAKEN_FOR)
    }

    /// Whether to try again after this refusal; returns when this node may have learnt of the other change.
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
