//! Groups of plain nodes whose master the sentinels' log does not choose.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotward_types::Epoch;

use crate::topology::Member;

/// What the log remembers of groups that it does not manage, by the names under which they are watched.
///
/// **Invariant:** a group is a shard, claimed, released, or unknown to the log; never two of these.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Unmanaged {
    /// Groups that are about to be taken over. Until they are, nobody changes their masters.
    pub claimed: BTreeSet<String>,
    /// Groups whose nodes are plain servers again. A node that still has the sentinels learns it here.
    pub released: BTreeMap<String, Released>,
}

/// How a group was released.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Released {
    /// The last epoch that it had in the log.
    pub epoch: Epoch,
    /// Its master at that moment; none if it was claimed and never taken over.
    pub master: Option<FormerMaster>,
}

/// The last master that the log chose for a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerMaster {
    /// The run of the node that was master.
    pub member: Member,
    /// Where it is reached: the host…
    pub host: String,
    /// …the port…
    pub port: u16,
    /// …and the port for TLS; 0 if there is none.
    pub tls_port: u16,
}

impl FormerMaster {
    /// The port for who speaks TLS, or does not.
    pub fn port_for(&self, tls: bool) -> u16 {
        if tls && self.tls_port != 0 { self.tls_port } else { self.port }
    }
}
