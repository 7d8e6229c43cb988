//! Pub/Sub events about failures and failovers, on Redis Sentinel's channels.

use slotward_topology::Shard;
use slotward_types::NodeId;

use super::SentinelEffect;

/// Publishes an event about a node.
pub(super) fn publish(effects: &mut Vec<SentinelEffect>, channel: &'static str, node: NodeId) {
    effects.push(SentinelEffect::Publish { channel, node, details: String::new() });
}

/// Publishes the start of a failover. Only the leader starts one, so it is elected already.
pub(super) fn publish_failover_start(effects: &mut Vec<SentinelEffect>, shard: &Shard) {
    for channel in ["+try-failover", "+elected-leader", "+failover-state-select-slave"] {
        publish(effects, channel, shard.master.node);
    }
}
