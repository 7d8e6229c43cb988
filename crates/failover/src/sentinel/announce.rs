//! Pub/Sub events in the Redis Sentinel format.

use slotward_topology::{Node, Shard, Topology};

use super::SentinelEffect;

/// `master <name> <host> <port>`, or for a replica
/// `slave <host>:<port> <host> <port> @ <name> <master's host> <master's port>`.
pub(super) fn instance(topology: &Topology, shard: &Shard, node: &Node) -> String {
    let host = &node.host;
    let port = node.port;
    match topology.nodes.get(&shard.master.node) {
        Some(master) if master.id != node.id => format!(
            "slave {host}:{port} {host} {port} @ {} {} {}",
            shard.name, master.host, master.port
        ),
        _ => format!("master {} {host} {port}", shard.name),
    }
}

pub(super) fn publish(
    effects: &mut Vec<SentinelEffect>,
    channel: &'static str,
    message: impl Into<String>,
) {
    effects.push(SentinelEffect::Publish { channel, message: message.into() });
}

/// Publishes an event about a shard's master.
pub(super) fn publish_master(
    effects: &mut Vec<SentinelEffect>,
    channel: &'static str,
    topology: &Topology,
    shard: &Shard,
    suffix: &str,
) {
    if let Some(master) = topology.nodes.get(&shard.master.node) {
        let text = instance(topology, shard, master);
        publish(effects, channel, format!("{text}{suffix}"));
    }
}

/// Announces a new epoch. If the master changed, also publishes `+switch-master`, and `+slave` for
/// each replica.
pub(super) fn publish_new_epoch(
    effects: &mut Vec<SentinelEffect>,
    before: &Topology,
    old: &Shard,
    after: &Topology,
    new: &Shard,
) {
    publish(effects, "+new-epoch", new.epoch.to_string());
    if old.master.node == new.master.node {
        return;
    }
    let (Some(from), Some(to)) =
        (before.nodes.get(&old.master.node), after.nodes.get(&new.master.node))
    else {
        return;
    };
    let switch = format!("{} {} {} {} {}", new.name, from.host, from.port, to.host, to.port);
    publish(effects, "+switch-master", switch);
    for node in new.replicas().filter_map(|id| after.nodes.get(&id)) {
        publish(effects, "+slave", instance(after, new, node));
    }
}

/// Publishes the data lost in a failover: an estimate at promotion, and the exact amount once the
/// old master has reported its final offset.
pub(super) fn publish_data_loss(
    effects: &mut Vec<SentinelEffect>,
    old: &Shard,
    topology: &Topology,
    shard: &Shard,
) {
    for takeover in shard.takeovers.iter().filter(|takeover| !old.takeovers.contains(takeover)) {
        let address = topology.nodes.get(&takeover.from.node);
        let address = address.map_or_else(|| "?".to_owned(), |n| format!("{}:{}", n.host, n.port));
        let cut = takeover.cut;
        let message = format!(
            "{} epoch {} from {address} {} taken {} end {} lost {} {}",
            shard.name,
            takeover.epoch,
            takeover.from.node,
            cut.taken,
            cut.end,
            cut.lost_bytes(),
            if cut.exact { "exactly" } else { "at-least" },
        );
        publish(effects, "+left-behind", message);
    }
}
