//! Replica migration to orphaned masters (`cluster-migration-barrier`).
//!
//! Every node computes the same result from the sentinels' broadcasts, so no coordination is
//! needed.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use slotward_topology::survival::{Layout, ShardLayout};
use slotward_topology::{Fitness, Health, Shard, ShardId, Topology};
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
    /// from the masters with the most promotable replicas, which keep at least `barrier`. A different
    /// zone from the orphan's is preferred, then the lowest id.
    pub(super) fn migration_target(
        &mut self,
        now: Millis,
        me: NodeId,
        topology: &Topology,
        health: &Health,
        barrier: usize,
    ) -> Option<NodeId> {
        let fitness = |node: NodeId| topology.fitness(health, node);
        let is_orphan = |shard: &&Shard| {
            // A master that never had replicas is not orphaned, nor is one whose replica is syncing.
            !shard.slots.is_empty()
                && shard.members.len() > 1
                && fitness(shard.master.node).is_running()
                && !shard.replicas().any(|node| fitness(node).is_running())
        };
        let orphans: Vec<&Shard> = topology.shards.values().filter(is_orphan).collect();
        self.orphaned_since.retain(|id, _| orphans.iter().any(|shard| shard.id == *id));
        for shard in &orphans {
            self.orphaned_since.entry(shard.id).or_insert(now);
        }
        let orphan = orphans
            .iter()
            .find(|shard| now.since(self.orphaned_since[&shard.id]) >= ORPHAN_GRACE)?;
        let zone = |node: &NodeId| topology.nodes.get(node).map_or("", |node| &node.zone);
        let orphan_zone = zone(&orphan.master.node);
        let mut candidates = Vec::new();
        for donor in
            topology.shards.values().filter(|shard| fitness(shard.master.node).is_running())
        {
            let promotable: Vec<NodeId> =
                donor.replicas().filter(|node| fitness(*node) == Fitness::Promotable).collect();
            if promotable.len() <= barrier.max(1) {
                continue;
            }
            for node in promotable.iter().filter(|node| is_spare(topology, health, donor, **node)) {
                let is_same_zone = !orphan_zone.is_empty() && zone(node) == orphan_zone;
                candidates.push((Reverse(promotable.len()), is_same_zone, *node));
            }
        }
        let (_, _, selected) = candidates.into_iter().min()?;
        (selected == me).then_some(orphan.master.node)
    }
}

/// Whether the shard survives as much without this replica as with it.
fn is_spare(topology: &Topology, health: &Health, shard: &Shard, replica: NodeId) -> bool {
    let layout = |without: Option<NodeId>| {
        let fitness = |node| {
            if Some(node) == without { Fitness::Removed } else { topology.fitness(health, node) }
        };
        let shard = ShardLayout::new(topology, shard, |node| (fitness(node), Vec::new()));
        Layout { shards: vec![shard], voters: Vec::new() }
    };
    layout(Some(replica)).new_risks(&layout(None)).is_empty()
}

#[cfg(test)]
pub(super) mod tests {
    use slotward_topology::{
        ClientEndpoints, InSyncSet, Liveness, Member, Node, NodeHealth, NodeKind, Phase, SlotRanges,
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

    fn node(number: u8, zone: &str) -> Node {
        Node {
            id: id(number),
            incarnation: Incarnation(1),
            host: format!("h{number}"),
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
        }
    }

    fn migrations(shards: &[&[u8]], failed: &[u8], barrier: usize) -> Vec<(u8, u8)> {
        migrations_among("", shards, failed, barrier)
    }

    /// The migrations five seconds after the nodes in `failed` went down. `zones` has a letter for
    /// each node. Nodes from 10 on are not in sync.
    fn migrations_among(
        zones: &str,
        shards: &[&[u8]],
        failed: &[u8],
        barrier: usize,
    ) -> Vec<(u8, u8)> {
        let shards = shards.iter().zip(1..).map(|(members, number)| shard(number, members));
        let zone =
            |number: u8| zones.get(usize::from(number) - 1..usize::from(number)).unwrap_or("");
        let nodes = (1..20).map(|number| (id(number), node(number, zone(number)))).collect();
        let mut topology = Topology { shards: shards.collect(), nodes, ..Topology::default() };
        for shard in topology.shards.values_mut() {
            let in_sync = shard.members.iter().filter(|node| **node < id(10));
            shard.in_sync.members.extend(in_sync.map(|node| topology.nodes[node].member()));
        }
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
        for (zones, want) in [("ababab", 4), ("aaaaaa", 4), ("abbabc", 5), ("", 4)] {
            let shards: &[&[u8]] = &[&[1, 2], &[3, 4, 5, 6]];
            assert_eq!(migrations_among(zones, shards, &[2], 1), [(want, 1)]);
        }
    }

    #[test]
    fn a_donor_survives_as_much_as_before() {
        assert_eq!(migrations(&[&[1, 2], &[3, 4, 10]], &[2], 1), [], "the other is not in sync");
        assert_eq!(
            migrations(&[&[1, 10], &[3, 4, 5]], &[], 1),
            [],
            "the orphan's replica is syncing"
        );
        let shards: &[&[u8]] = &[&[1, 2], &[3, 4, 5]];
        assert_eq!(migrations_among("abaca", shards, &[2], 1), [(5, 1)], "4 is the copy elsewhere");
    }
}
