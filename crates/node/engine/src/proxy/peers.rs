//! Chooses the nodes that serve a proxy port, and reports when they fail.

use slotward_clients::proxy::{PeerStatus, Upstream};
use slotward_clients::registry::mark;
use slotward_topology::{Liveness, Shard, SlotMap};
use slotward_types::NodeId;
use smallvec::SmallVec;
use tokio::time::{Instant, sleep, timeout};

use super::{RETRY_DELAY_MAX, RETRY_TIMEOUT};
use crate::node::Node;

/// The master of a non-clustered group, if it is known.
pub(super) fn group_master(node: &Node) -> Option<Upstream> {
    let role = node.role.load();
    let map = node.cluster.slot_map.load();
    if role.is_master() {
        Some(Upstream::Local)
    } else if role.is_managed() {
        Some(upstream_for(&map, map.topology().shard_of(map.me()?)?.master.node))
    } else {
        node.replication.master_address().map(|(host, port)| Upstream::Address(host, port))
    }
}

/// The node of a non-clustered group that serves a client's reads.
pub(super) fn group_reader(node: &Node, client_id: u64) -> Option<Upstream> {
    let map = node.cluster.slot_map.load();
    match map.me().and_then(|me| map.topology().shard_of(me)) {
        Some(shard) => {
            Some(upstream_for(&map, reader_for(node, &map, shard.master.node, client_id)))
        }
        None => Some(Upstream::Local),
    }
}

fn upstream_for(map: &SlotMap, id: NodeId) -> Upstream {
    if map.me() == Some(id) { Upstream::Local } else { Upstream::Member(id) }
}

/// Chooses an in-sync replica of `master`: this node, one in its zone, or any. Falls back to
/// `master`. A client keeps its replica, so that its reads do not go back in time.
pub(super) fn reader_for(node: &Node, map: &SlotMap, master: NodeId, client_id: u64) -> NodeId {
    let live = node.live.load();
    let Some(shard) = map.topology().shard_of(master) else { return master };
    let mut ranked: SmallVec<_, 4> = readable_replicas(node, map, shard)
        .map(|replica| {
            ((map.me() != Some(replica.id), replica.zone != live.settings.zone), replica.id)
        })
        .collect();
    let Some(nearest) = ranked.iter().map(|(distance, _)| *distance).min() else { return master };
    ranked.retain(|(distance, _)| *distance == nearest);
    ranked[client_id as usize % ranked.len()].1
}

/// The replicas of a shard that may serve a read port.
pub(super) fn readable_replicas<'m>(
    node: &'m Node,
    map: &'m SlotMap,
    shard: &'m Shard,
) -> impl Iterator<Item = &'m slotward_topology::Node> {
    let topology = map.topology();
    // Only a master redirects reads of keys that have migrated.
    let has_open_slots = topology.moves.open_slots_of(shard.id).next().is_some();
    shard.replicas().filter_map(|id| topology.nodes.get(&id)).filter(move |replica| {
        let health = node.cluster.health.load().of(replica.id);
        !has_open_slots
            && health.liveness == Liveness::Online
            && !health.loading
            && shard.in_sync.members.contains(&replica.member())
    })
}

/// The shards that own or import slots.
pub(super) fn shards_with_data(map: &SlotMap) -> Vec<&Shard> {
    let topology = map.topology();
    let has_data = |shard: &&Shard| match shard.slots.slots().next() {
        Some(slot) => map.master_for(slot).is_some(),
        None => topology.moves.open_slots_of(shard.id).next().is_some(),
    };
    topology.shards.values().filter(has_data).collect()
}

fn has_routes(node: &Node) -> bool {
    !shards_with_data(&node.cluster.slot_map.load()).is_empty()
}

/// Gives a cluster node that has just started time to learn the topology.
pub async fn wait_for_routes(node: &Node) {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    while !has_routes(node) && Instant::now() < deadline {
        sleep(RETRY_DELAY_MAX).await;
    }
}

/// Completes when the node has failed and is no master, or has not been replaced in time. A frozen
/// node never closes its connections.
pub(super) async fn failed(node: &Node, id: NodeId) {
    let mut peers = node.network.proxy.peers.subscribe();
    loop {
        let is_master = peers.borrow_and_update().failed.get(&id).copied();
        match is_master {
            None => drop(peers.changed().await),
            Some(true) if timeout(RETRY_TIMEOUT, peers.changed()).await.is_ok() => {}
            Some(_) => return,
        }
    }
}

/// Publishes the status of the other nodes. Call periodically.
pub fn tick(node: &Node) {
    let settings = &node.live.load().settings;
    if settings.proxy_port == 0
        && settings.proxy_read_port == 0
        && node.network.proxy.peers.is_closed()
    {
        return;
    }
    let map = node.cluster.slot_map.load();
    let failed = map.topology().nodes.keys().copied().filter(|id| {
        map.me() != Some(*id) && node.cluster.health.load().of(*id).liveness == Liveness::Failed
    });
    let is_master = |id| map.topology().shard_of(id).is_some_and(|shard| shard.master.node == id);
    let status = PeerStatus {
        master: group_master(node),
        has_routes: has_routes(node),
        failed: failed.map(|id| (id, is_master(id))).collect(),
    };
    if *node.network.proxy.peers.borrow() != status {
        let has_routes = status.has_routes;
        if node.network.proxy.peers.send_replace(status).has_routes && !has_routes {
            // The node has left its cluster, so its clients must reconnect to another.
            node.clients.kill_flagged(mark::PROXY_CLIENT);
        }
    }
}
