//! What a sentinel must know again after a restart.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotward_types::NodeId;

use crate::Address;

/// All of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// The highest epoch that it knows.
    pub epoch: u64,
    /// The groups by name.
    pub groups: BTreeMap<String, GroupMemory>,
}

/// What it knows of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMemory {
    /// Where the master is.
    pub master: Address,
    /// The epoch in which it became that.
    pub config_epoch: u64,
    /// For whom this sentinel last voted, and in which epoch.
    pub vote: Option<(NodeId, u64)>,
    /// Where the replicas are.
    pub replicas: Vec<Address>,
    /// The other sentinels.
    pub sentinels: Vec<(NodeId, Address)>,
}

impl GroupMemory {
    /// A group of which only the master's address is known.
    pub fn of(master: Address) -> GroupMemory {
        GroupMemory {
            master,
            config_epoch: 0,
            vote: None,
            replicas: Vec::new(),
            sentinels: Vec::new(),
        }
    }
}
