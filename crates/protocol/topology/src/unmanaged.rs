//! Groups of plain nodes whose failover is not managed through the sentinels' Raft log.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotward_types::Epoch;

use crate::topology::Member;

/// The log's record of groups that it does not manage, keyed by monitored name.
///
/// **Invariant:** a group is a shard, claimed, released, or unknown to the log; never two of these.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UnmanagedGroups {
    /// Groups about to become managed. No sentinel changes their masters in the meantime.
    pub claimed: BTreeSet<String>,
    /// Groups whose nodes are plain servers again. Notifies nodes that are still connected to the
    /// sentinels.
    pub released: BTreeMap<String, ReleasedGroup>,
}

/// A group's state at the time of its release.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReleasedGroup {
    /// The group's last epoch in the log.
    pub epoch: Epoch,
    /// The group's master at release; `None` if the group was claimed but never became managed.
    pub master: Option<FormerMaster>,
}

/// The last master that the log chose for a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerMaster {
    /// The master's id and incarnation.
    pub member: Member,
    /// The host.
    pub host: String,
    /// The client port.
    pub port: u16,
    /// The TLS port, or 0 if there is none.
    pub tls_port: u16,
}

impl FormerMaster {
    /// Returns the port for a TLS or plaintext connection.
    pub fn port_for(&self, tls: bool) -> u16 {
        if tls && self.tls_port != 0 { self.tls_port } else { self.port }
    }
}
