//! Slots that move key by key (`CLUSTER SETSLOT`).

use slotward_topology::{Member, OpenSlot, Phase, SlotRanges, Topology};
use slotward_types::{NodeId, Slot};

use super::{
    ApplyResult, create_shard_for, mastered_by, moves, refused, registered_node, shard_mut,
};
use crate::entry::{Change, Rejected};

/// Marks a slot as migrating or importing in the shard of `by`, or as stable.
pub(super) fn set_open(
    topology: &mut Topology,
    by: Member,
    slot: u16,
    open: Option<OpenSlot>,
) -> ApplyResult {
    let id = mastered_by(topology, by)?.ok_or(Rejected::NotMaster)?;
    let Ok(number) = Slot::new(slot.into()) else { return refused("Invalid or out of range slot") };
    if topology.moves.open.get(&(id, slot)).copied() == open {
        return Ok(Vec::new());
    }
    let Some(open) = open else {
        topology.moves.open.remove(&(id, slot));
        return Ok(vec![Change::Slots(id)]);
    };
    moves::ensure_not_moving(topology, &SlotRanges::from_iter([number]))?;
    match (open, topology.shards[&id].slots.contains(number)) {
        (OpenSlot::Migrating(_), false) => {
            return refused(&format!("I'm not the owner of hash slot {slot}"));
        }
        (OpenSlot::Importing(_), true) => {
            return refused(&format!("I'm already the owner of hash slot {slot}"));
        }
        // The shard is about to hold keys, so only its in-sync members may be promoted.
        (OpenSlot::Importing(_), false) => shard_mut(topology, id).phase = Phase::Served,
        (OpenSlot::Migrating(_), true) => {}
    }
    topology.moves.open.insert((id, slot), open);
    // Count this as a move, so that nodes can detect an older topology (`Topology::is_behind`).
    topology.moves.ever += 1;
    Ok(vec![Change::Slots(id)])
}

/// Runs after every entry. Ends a key-by-key migration when the slot changes owner or the other
/// shard is removed.
pub(super) fn close_finished_migrations(topology: &mut Topology) {
    let shards = &topology.shards;
    topology.moves.open.retain(|(id, slot), open| {
        let (OpenSlot::Migrating(other) | OpenSlot::Importing(other)) = *open;
        let shard = shards.get(id).zip(Slot::new((*slot).into()).ok());
        shards.contains_key(&other)
            && shard.is_some_and(|(shard, slot)| {
                shard.slots.contains(slot) == matches!(open, OpenSlot::Migrating(_))
            })
    });
}

/// Assigns slots to a node, removing them from any previous owner.
pub(super) fn reassign(
    topology: &mut Topology,
    by: Member,
    slots: &SlotRanges,
    to: NodeId,
) -> ApplyResult {
    registered_node(topology, by)?;
    let node = topology.nodes.get(&to).ok_or(Rejected::UnknownNode(to))?;
    if !node.is_cluster() {
        return refused("This instance has cluster support disabled");
    }
    let to = Member { node: to, incarnation: node.incarnation };
    let Ok(mastered) = mastered_by(topology, to) else {
        return refused("Target node is not a master");
    };
    moves::ensure_not_moving(topology, slots)?;
    let mut changes = Vec::new();
    let id = mastered.unwrap_or_else(|| create_shard_for(topology, to, &mut changes));
    for shard in topology.shards.values_mut().filter(|shard| shard.id != id) {
        if shard.slots.intersects(slots) {
            shard.slots.remove(&shard.slots.intersection(slots));
            changes.push(Change::Slots(shard.id));
        }
    }
    let shard = shard_mut(topology, id);
    if !shard.slots.includes(slots) {
        // The shard now holds data, even if it has had no other write.
        shard.phase = Phase::Served;
        shard.slots.extend(slots);
        changes.push(Change::Slots(id));
    }
    Ok(changes)
}
