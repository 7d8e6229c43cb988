//! Sentinel state that survives a restart.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotward_types::NodeId;

use crate::Address;

/// The persistent state of a sentinel.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistentState {
    /// The current epoch.
    pub epoch: u64,
    /// The groups by name.
    pub groups: BTreeMap<String, PersistedGroup>,
}

/// The persistent state of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistedGroup {
    /// The master's address.
    pub master: Address,
    /// The epoch in which the master was promoted.
    pub config_epoch: u64,
    /// This sentinel's last vote and its epoch.
    pub vote: Option<(NodeId, u64)>,
    /// The replicas' addresses.
    pub replicas: Vec<Address>,
    /// The Slotward nodes whose last reported role is master.
    #[serde(default)]
    pub slotward_masters: Vec<Address>,
    /// The other sentinels.
    pub sentinels: Vec<(NodeId, Address)>,
}

impl PersistedGroup {
    /// A group of which only the master's address is known.
    pub fn from_master(master: Address) -> PersistedGroup {
        PersistedGroup {
            master,
            config_epoch: 0,
            vote: None,
            replicas: Vec::new(),
            slotward_masters: Vec::new(),
            sentinels: Vec::new(),
        }
    }
}
