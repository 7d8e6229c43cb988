//! Replica migration to orphaned masters (`cluster-migration-barrier`).
//!
//! Every node computes the same result from the sentinels' broadcasts, so no coordination is
//! needed.

use std::collections::BTreeMap;

use slotward_topology::{Health, Liveness, Shard, ShardId, Topology};
use slotward_types::{Millis, NodeId};

/// Minimum time without replicas before a migration: they may only be restarting.
const ORPHAN_GRACE: Millis = Millis(5000);

/// Masters without replicas.
#[derive(Debug, Default)]
pub(super) struct Orphans {
    orphaned_since: BTreeMap<ShardId, Millis>,
}

impl Orphans {
    /// Returns the orphaned master that `me` should replicate, if `me` is selected. Candidates come
    /// from the masters with the most replicas, which keep at least `barrier`. A different zone
    /// from the orphan's is preferred, then the lowest id.
    pub(super) fn migration_target(
        &mut self,
        now: Millis,
        me: NodeId,
        topology: &Topology,
        health: &Health,
        barrier: usize,
    ) -> Option<NodeId> {
        let is_online = |node: &NodeId| health.of(*node).liveness == Liveness::Online;
        let replicas = |shard: &Shard| shard.replicas().filter(is_online).count();
        let is_orphan = |shard: &&Shard| {
            // A master that never had replicas is not orphaned.
            !shard.slots.is_empty()
                && shard.members.len() > 1
                && is_online(&shard.master.node)
                && replicas(shard) == 0
        };
        let orphans: Vec<&Shard> = topology.shards.values().filter(is_orphan).collect();
        self.orphaned_since.retain(|id, _| orphans.iter().any(|shard| shard.id == *id));
        for shard in &orphans {
            self.orphaned_since.entry(shard.id).or_insert(now);
        }
        let orphan = orphans
            .iter()
            .find(|shard| now.since(self.orphaned_since[&shard.id]) >= ORPHAN_GRACE)?;
        let most_replicas = topology.shards.values().map(replicas).max()?;
        if most_replicas < 2 || most_replicas <= barrier {
            return None;
        }
        let donors = topology.shards.values().filter(|shard| replicas(shard) == most_replicas);
        let zone = |node: &NodeId| topology.nodes.get(node).map_or("", |node| &node.zone);
        let orphan_zone = zone(&orphan.master.node);
        let replicas = donors.flat_map(Shard::replicas);
        let is_same_zone = |node: &NodeId| !orphan_zone.is_empty() && zone(node) == orphan_zone;
        let selected = replicas.filter(is_online).min_by_key(|node| (is_same_zone(node), *node))?;
        (selected == me).then_some(orphan.master.node)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use slotward_topology::{
        ClientEndpoints, InSyncSet, Member, Node, NodeHealth, NodeKind, Phase, SlotRanges,
    };
    use slotward_types::{Epoch, Incarnation};

    use super::*;

    pub(crate) fn id(number: u8) -> NodeId {
        NodeId::from_bytes([number; 20])
    }

    pub(crate) fn shard(number: u64, members: &[u8]) -> (ShardId, Shard) {
        let master = Member { node: id(members[0]), incarnation: Incarnation(1) };
        let slot = number as u16;
        let shard = Shard {
            id: ShardId(number),
            name: String::new(),
            epoch: Epoch(number),
            master,
            waived: false,
            members: members.iter().map(|member| id(*member)).collect(),
            in_sync: InSyncSet { version: 1, members: [master].into() },
            slots: SlotRanges::try_from(vec![(slot, slot)]).unwrap(),
            phase: Phase::Served,
            takeovers: Vec::new(),
        };
        (shard.id, shard)
    }

    fn migrations(shards: &[&[u8]], failed: &[u8], barrier: usize) -> Vec<(u8, u8)> {
        migrations_among(BTreeMap::new(), shards, failed, barrier)
    }

    /// The migrations five seconds after the nodes in `failed` went down.
    fn migrations_among(
        nodes: BTreeMap<NodeId, Node>,
        shards: &[&[u8]],
        failed: &[u8],
        barrier: usize,
    ) -> Vec<(u8, u8)> {
        let shards = shards.iter().zip(1..).map(|(members, number)| shard(number, members));
        let topology = Topology { shards: shards.collect(), nodes, ..Topology::default() };
        let lost = NodeHealth { liveness: Liveness::Failed, ..NodeHealth::default() };
        let health = Health(failed.iter().map(|node| (id(*node), lost)).collect());
        let selected = |me: u8| {
            let mut orphans = Orphans::default();
            let mut at =
                |ms| orphans.migration_target(Millis(ms), id(me), &topology, &health, barrier);
            assert_eq!(at(1000), None, "migration must wait for the grace period");
            assert_eq!(at(5999), None);
            at(6000).map(|to| (me, to.as_bytes()[0]))
        };
        (1..20).filter_map(selected).collect()
    }

    #[test]
    fn one_replica_migrates_to_an_orphaned_master() {
        let shards: &[&[u8]] = &[&[1, 2], &[3, 4, 5], &[6, 7, 8]];
        for (why, failed, barrier, want) in [
            ("every master has a replica", &[][..], 1, vec![]),
            ("the lowest id in the largest shards", &[2], 1, vec![(4, 1)]),
            ("a failed replica does not migrate", &[2, 4], 1, vec![(7, 1)]),
            ("no shard has a spare replica", &[2, 4, 7], 1, vec![]),
            ("barrier 2 leaves no spare replica", &[2], 2, vec![]),
            ("a donor needs two replicas even with barrier 0", &[2, 4, 7], 0, vec![]),
            ("the master has failed too", &[1, 2], 1, vec![]),
        ] {
            assert_eq!(migrations(shards, failed, barrier), want, "{why}");
        }
        assert_eq!(migrations(&[&[1], &[3, 4, 5]], &[], 1), [], "the master never had a replica");
    }

    #[test]
    fn migration_prefers_another_zone() {
        let node = |number: u8, zone: &str| Node {
            id: id(number),
            incarnation: Incarnation(1),
            host: String::new(),
            port: 1,
            tls_port: 0,
            cport: 1,
            kind: NodeKind::Cluster,
            met: true,
            zone: zone.to_owned(),
            priority: 100,
            for_clients: ClientEndpoints::default(),
            config_epoch: Epoch(0),
            safety: Default::default(),
        };
        for (zones, want) in [("ababab", 4), ("aaaaaa", 4), ("abbabb", 5), ("      ", 4)] {
            let zones = (1..).zip(zones.split("").filter(|zone| !zone.is_empty()));
            let nodes = zones.map(|(number, zone)| (id(number), node(number, zone.trim())));
            let shards: &[&[u8]] = &[&[1, 2], &[3, 4, 5, 6]];
            assert_eq!(migrations_among(nodes.collect(), shards, &[2], 1), [(want, 1)]);
        }
    }
}
