//! A node that lost its directory has a new identity. It automatically replaces the failed node
//! registered at the same address.

use slotward_topology::{Health, Liveness, Node, Topology};
use slotward_types::NodeId;

use super::ClusterChange;

/// Returns the next change that `me` should request, if there is a node to replace. Each step is
/// committed before the next, so the process resumes after a restart.
///
/// A failed master is not replaced: the lost directory may have held the only copy of its keys.
pub(super) fn next_step(me: NodeId, topology: &Topology, health: &Health) -> Option<ClusterChange> {
    let myself = topology.nodes.get(&me).filter(|node| node.is_cluster())?;
    let is_predecessor = |node: &&Node| {
        node.id != me
            && (&node.host, node.port) == (&myself.host, myself.port)
            && health.of(node.id).liveness == Liveness::Failed
    };
    let predecessor = topology.nodes.values().find(is_predecessor)?;
    let Some(shard) = topology.shard_of(predecessor.id) else {
        return Some(ClusterChange::Forget(predecessor.id));
    };
    let master = topology.nodes.get(&shard.master.node)?;
    // A failed master cannot be replicated. A failover may be in progress.
    if health.of(master.id).liveness == Liveness::Failed {
        return None;
    }
    if topology.shard_of(me).is_some() {
        return Some(ClusterChange::Forget(predecessor.id));
    }
    if myself.met {
        return Some(ClusterChange::Replicate(master.id));
    }
    Some(ClusterChange::Meet { host: master.host.clone(), port: master.port, cport: None })
}

#[cfg(test)]
mod tests {
    use slotward_topology::{ClientEndpoints, NodeHealth, NodeKind, ShardId};
    use slotward_types::{Epoch, Incarnation};

    use super::super::orphans::tests::{id, shard};
    use super::*;

    /// Nodes 1 (master), 2 and 3 of a shard, and 4, which has the address of node `replaced`.
    fn cluster(replaced: u8, met: bool) -> (Topology, Health) {
        let mut topology =
            Topology { shards: [shard(1, &[1, 2, 3])].into(), ..Topology::default() };
        for number in 1..=4 {
            let port = 7000 + u16::from(if number == 4 { replaced } else { number });
            let node = Node {
                id: id(number),
                incarnation: Incarnation(1),
                host: "h".to_owned(),
                port,
                tls_port: 0,
                cport: 1,
                kind: NodeKind::Cluster,
                met: number < 4 || met,
                zone: String::new(),
                priority: 100,
                for_clients: ClientEndpoints::default(),
                config_epoch: Epoch(0),
                safety: Default::default(),
            };
            topology.nodes.insert(id(number), node);
        }
        let failed = NodeHealth { liveness: Liveness::Failed, ..NodeHealth::default() };
        (topology, Health([(id(replaced), failed)].into()))
    }

    #[test]
    fn wiped_node_replaces_its_old_identity() {
        let step = |topology: &Topology, health: &Health| next_step(id(4), topology, health);
        let (mut topology, health) = cluster(2, false);
        assert!(matches!(step(&topology, &health), Some(ClusterChange::Meet { port: 7001, .. })));
        topology.nodes.get_mut(&id(4)).unwrap().met = true;
        assert!(
            matches!(step(&topology, &health), Some(ClusterChange::Replicate(to)) if to == id(1))
        );
        topology.shards.get_mut(&ShardId(1)).unwrap().members.insert(id(4));
        assert!(
            matches!(step(&topology, &health), Some(ClusterChange::Forget(old)) if old == id(2))
        );
        topology.shards.get_mut(&ShardId(1)).unwrap().members.remove(&id(2));
        topology.nodes.remove(&id(2));
        assert!(step(&topology, &health).is_none(), "it is done");
    }

    #[test]
    fn other_nodes_are_not_replaced() {
        let (topology, _) = cluster(2, true);
        assert!(next_step(id(4), &topology, &Health::default()).is_none(), "that one is alive");
        let (topology, health) = cluster(1, true);
        assert!(next_step(id(4), &topology, &health).is_none(), "no replica has taken over yet");
        let (topology, mut health) = cluster(2, true);
        health.0.insert(id(1), health.of(id(2)));
        assert!(next_step(id(4), &topology, &health).is_none(), "its master has failed, too");
        let (mut topology, health) = cluster(2, true);
        topology.nodes.get_mut(&id(4)).unwrap().port = 7009;
        assert!(next_step(id(4), &topology, &health).is_none(), "it is at another address");
    }
}
