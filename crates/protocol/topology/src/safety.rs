//! The settings that a shard's guarantees depend on. Each node reports its own, and a setting
//! applies to a shard if any member has it. A failover thus never weakens a guarantee.

use serde::{Deserialize, Serialize};
use slotward_types::NodeId;

use crate::topology::{Shard, Topology};

/// The settings that apply to a whole shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ShardSettings {
    /// `write-acks insync`
    pub waits_in_sync: bool,
    /// `insync-durable yes`
    pub is_durable: bool,
    /// `stale-replica-failover yes`
    pub stale_failover: bool,
}

impl ShardSettings {
    /// The settings that either has.
    #[must_use]
    pub fn union(self, other: ShardSettings) -> ShardSettings {
        ShardSettings {
            waits_in_sync: self.waits_in_sync || other.waits_in_sync,
            is_durable: self.is_durable || other.is_durable,
            stale_failover: self.stale_failover || other.stale_failover,
        }
    }
}

/// What a node has reported to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SafetyReport {
    /// The number of reports so far.
    pub version: u64,
    /// The node's own settings.
    pub settings: ShardSettings,
    /// Whether the node serves only under a lease from the sentinels. They can then stop it without
    /// reaching any member of its in-sync set.
    pub needs_sentinels: bool,
}

impl Topology {
    /// The reported settings of these members of a shard.
    fn settings_of<'a>(&self, members: impl Iterator<Item = &'a NodeId>) -> ShardSettings {
        let nodes = members.filter_map(|id| self.nodes.get(id));
        nodes.map(|node| node.safety.settings).fold(ShardSettings::default(), ShardSettings::union)
    }

    /// The settings that apply to a shard.
    pub fn shard_settings(&self, shard: &Shard) -> ShardSettings {
        self.settings_of(shard.members.iter())
    }

    /// The settings that apply to `node` because other members of its shard have them.
    pub fn inherited_settings(&self, node: NodeId) -> ShardSettings {
        let members = self.shard_of(node).into_iter().flat_map(|shard| &shard.members);
        self.settings_of(members.filter(|id| **id != node))
    }

    /// Whether the shard's master has committed to serving only under a lease from the sentinels.
    pub fn master_needs_sentinels(&self, shard: &Shard) -> bool {
        self.nodes.get(&shard.master.node).is_some_and(|master| master.safety.needs_sentinels)
    }
}
