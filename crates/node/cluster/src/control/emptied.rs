//! As in Redis, a master that loses its last slot becomes a replica of the new owner, together with
//! its replicas.

use slotward_topology::{Shard, ShardId, SlotRanges, Topology};
use slotward_types::{Millis, NodeId};

/// Minimum time without slots before migrating: the operator may be about to remove the node.
const EMPTY_GRACE: Millis = Millis(1000);

/// Tracks whether this node's shard has lost all its slots.
#[derive(Debug, Default)]
pub(super) struct EmptyShardTracker {
    /// The shard's last non-empty slot set.
    last_slots: Option<(ShardId, SlotRanges)>,
    empty_since: Option<Millis>,
}

impl EmptyShardTracker {
    /// Must be called for every new topology.
    pub(super) fn on_topology(&mut self, now: Millis, me: NodeId, topology: &Topology) {
        match topology.shard_of(me) {
            Some(shard) if !shard.slots.is_empty() => {
                *self = EmptyShardTracker {
                    last_slots: Some((shard.id, shard.slots.clone())),
                    empty_since: None,
                };
            }
            Some(shard) if self.new_owner(shard, topology).is_some() => {
                self.empty_since.get_or_insert(now);
            }
            // Forget slots that became unassigned: any shard may take them later.
            _ => *self = EmptyShardTracker::default(),
        }
    }

    /// Returns the master that `me` should replicate, if `me` is a master that lost its slots.
    pub(super) fn migration_target(
        &self,
        now: Millis,
        me: NodeId,
        topology: &Topology,
    ) -> Option<NodeId> {
        let grace_elapsed =
            self.empty_since.is_some_and(|empty_since| now.since(empty_since) >= EMPTY_GRACE);
        let shard =
            topology.shard_of(me).filter(|shard| grace_elapsed && shard.master.node == me)?;
        let is_importing =
            topology.moves.running.values().any(|slot_move| slot_move.target == shard.id);
        self.new_owner(shard, topology).filter(|_| !is_importing)
    }

    /// The master that now owns the shard's former slots.
    fn new_owner(&self, shard: &Shard, topology: &Topology) -> Option<NodeId> {
        let (_, last_slots) = self.last_slots.as_ref().filter(|(id, _)| *id == shard.id)?;
        last_slots
            .slots()
            .find_map(|slot| topology.owner_of(slot))
            .map(|new_owner| new_owner.master.node)
    }
}

#[cfg(test)]
mod tests {
    use slotward_topology::Move;
    use slotward_types::Epoch;

    use super::super::orphans::tests::{id, shard};
    use super::*;

    /// Shards 1 and 2; the first had two slots.
    fn two_shards() -> Topology {
        let mut topology =
            Topology { shards: [shard(1, &[1, 3]), shard(2, &[2])].into(), ..Topology::default() };
        topology.shards.get_mut(&ShardId(1)).unwrap().slots = ranges(8, 9);
        topology
    }

    fn ranges(first: u16, last: u16) -> SlotRanges {
        SlotRanges::try_from(vec![(first, last)]).unwrap()
    }

    /// The migrations of nodes 1 to 3, 0.9 s and 1 s after shard 2 took these slots from shard 1.
    fn migrations(taken: SlotRanges, change: impl Fn(&mut Topology)) -> (Vec<u8>, Vec<(u8, u8)>) {
        let (two_shards, mut after) = (two_shards(), two_shards());
        after.shards.get_mut(&ShardId(1)).unwrap().slots.remove(&ranges(8, 9));
        after.shards.get_mut(&ShardId(2)).unwrap().slots.extend(&taken);
        change(&mut after);
        let follows = |me: u8, at| {
            let mut emptied = EmptyShardTracker::default();
            emptied.on_topology(Millis(1), id(me), &two_shards);
            emptied.on_topology(Millis(5000), id(me), &after);
            emptied.on_topology(Millis(5500), id(me), &after);
            Some((me, emptied.migration_target(Millis(at), id(me), &after)?.as_bytes()[0]))
        };
        let early = (1..=3).filter_map(|me| follows(me, 5900)).map(|(me, _)| me).collect();
        (early, (1..=3).filter_map(|me| follows(me, 6000)).collect())
    }

    #[test]
    fn emptied_master_replicates_the_new_owner() {
        let nothing = |_: &mut Topology| {};
        assert_eq!(migrations(ranges(8, 9), nothing), (vec![], vec![(1, 2)]));
        assert_eq!(migrations(ranges(9, 9), nothing).1, [(1, 2)], "one slot is unassigned");
        assert_eq!(migrations(SlotRanges::default(), nothing).1, [], "they were given up");
        let refill = |after: &mut Topology| {
            let (source, target) = (ShardId(2), ShardId(1));
            let (source_epoch, target_epoch) = (Epoch(2), Epoch(1));
            let slot_move =
                Move { slots: ranges(2, 2), source, source_epoch, target, target_epoch };
            after.moves.running.insert(Default::default(), slot_move);
        };
        assert_eq!(migrations(ranges(8, 9), refill).1, [], "it gets others");
        let promoted = |after: &mut Topology| {
            let shard = after.shards.get_mut(&ShardId(1)).unwrap();
            shard.master.node = id(3);
        };
        assert_eq!(migrations(ranges(8, 9), promoted).1, [(3, 2)], "its successor knows it too");
    }
}
