//! Slot moves in the Raft log (rule 11): a move records both shards' epochs, and is cancelled if
//! either changes.
//!
//! Every sentinel applies these entries in the same order. Of a commit, a cancel and a failover
//! that race, the first in the log therefore decides the move, and a later commit or cancel finds
//! no move with its ID.

use slotward_topology::{
    CommittedMove, MOVES_MAX, Member, Move, MoveId, Phase, ShardId, SlotRanges, Topology,
};
use slotward_types::Epoch;

use super::{ApplyResult, refused, registered_node, shard_at_epoch, shard_mut};
use crate::entry::{Change, Rejected};
use crate::plant::{Plant, planted};

/// Starts a move. Ownership does not change until [`commit`].
pub(super) fn begin(
    topology: &mut Topology,
    slots: &SlotRanges,
    source: ShardId,
    source_epoch: Epoch,
    target: ShardId,
    target_epoch: Epoch,
) -> ApplyResult {
    let to = shard_at_epoch(topology, target, target_epoch)?.master.node;
    let owned = &shard_at_epoch(topology, source, source_epoch)?.slots;
    if let Some(slot) = owned.first_missing(slots) {
        return refused(&format!("Slot {slot} is not owned by the source shard"));
    }
    if source == target {
        return refused("the target already owns the slots");
    }
    if slots.is_empty() {
        return refused("no slots to move");
    }
    if !topology.nodes[&to].is_cluster() {
        return refused("a plain group owns no slots");
    }
    // Two moves of one slot could both commit, which would give it two owners.
    ensure_not_moving(topology, slots)?;
    // The keys of an open slot are split between two shards, so a copy of the source would lack
    // some.
    let open = |shard| topology.moves.open_slots_of(shard).find(|(slot, _)| slots.contains(*slot));
    if let Some((slot, _)) = open(source).or_else(|| open(target)) {
        return refused(&format!(
            "Slot {slot} is being moved key by key: finish that with redis-cli --cluster fix"
        ));
    }
    if topology.moves.running.len() >= MOVES_MAX {
        return refused("too many slot moves are running");
    }
    // IDs are never reused, so a delayed commit or cancel cannot affect a later move.
    topology.moves.ever += 1;
    let id = MoveId(topology.moves.ever);
    let slot_move = Move { slots: slots.clone(), source, source_epoch, target, target_epoch };
    topology.moves.running.insert(id, slot_move);
    Ok(vec![Change::MoveBegun(id)])
}

/// Fails if any of the slots is being moved.
pub(super) fn ensure_not_moving(topology: &Topology, slots: &SlotRanges) -> Result<(), Rejected> {
    let moving =
        topology.moves.running.values().find_map(|slot_move| slot_move.slots.first_common(slots));
    moving.map_or(Ok(()), |slot| Err(Rejected::SlotMoving(slot.get())))
}

/// The only place where slots change from one owner to another with their data.
pub(super) fn commit(
    topology: &mut Topology,
    id: MoveId,
    source_epoch: Epoch,
    target_epoch: Epoch,
    by: Member,
) -> ApplyResult {
    registered_node(topology, by)?;
    let id = move_to_commit(topology, id, by);
    let slot_move = topology.moves.running.get(&id).ok_or(Rejected::UnknownMove(id))?.clone();
    check_epochs(topology, &slot_move, source_epoch, target_epoch)?;
    let target = shard_mut(topology, slot_move.target);
    // Only the incarnation that staged the copy knows that it is complete.
    if target.master != by {
        return Err(Rejected::NotMaster);
    }
    // The shard now holds data even if it has not accepted a write, so only its in-sync set may be
    // promoted.
    target.phase = Phase::Served;
    target.slots.extend(&slot_move.slots);
    shard_mut(topology, slot_move.source).slots.remove(&slot_move.slots);
    topology.moves.running.remove(&id);
    // A node can skip topology versions, and a move disappears from `running` whether it is
    // committed or cancelled. This record tells the target which it was.
    let arrival = CommittedMove { shard: slot_move.target, slots: slot_move.slots };
    topology.moves.arrived.insert(id, arrival);
    Ok(vec![
        Change::MoveCommitted(id),
        Change::Slots(slot_move.source),
        Change::Slots(slot_move.target),
    ])
}

/// Whether a move ends with the epoch of either shard (rule 11).
fn ends_with_epoch() -> bool {
    !planted(Plant::MoveCommitWithoutEpochs)
}

/// Checks that the commit names the move's starting epochs, and that both are still current.
///
/// A new master of the source knows nothing of the pause, and accepts writes that the copy lacks. A
/// new master of the target may lack the copy, and deletes whatever it has of it.
fn check_epochs(
    topology: &mut Topology,
    slot_move: &Move,
    source_epoch: Epoch,
    target_epoch: Epoch,
) -> Result<(), Rejected> {
    if !ends_with_epoch() {
        return Ok(());
    }
    if source_epoch != slot_move.source_epoch {
        return Err(Rejected::StaleEpoch(slot_move.source_epoch));
    }
    if target_epoch != slot_move.target_epoch {
        return Err(Rejected::StaleEpoch(slot_move.target_epoch));
    }
    shard_at_epoch(topology, slot_move.source, source_epoch)?;
    shard_at_epoch(topology, slot_move.target, target_epoch)?;
    Ok(())
}

/// Returns the move to commit: always `id`, unless a bug is planted.
fn move_to_commit(topology: &Topology, id: MoveId, by: Member) -> MoveId {
    if planted(Plant::MoveCommitWithoutId) {
        let is_own_shard =
            |target| topology.shards.get(target).is_some_and(|shard| shard.master == by);
        let mut running = topology.moves.running.iter();
        return running
            .find(|(_, slot_move)| is_own_shard(&slot_move.target))
            .map_or(id, |(&other, _)| other);
    }
    id
}

/// Ends a move that has not been committed. Anyone may propose this at any time, because the source
/// keeps the slots and all their keys until a commit.
pub(super) fn cancel(topology: &mut Topology, id: MoveId) -> ApplyResult {
    match topology.moves.running.remove(&id) {
        Some(_) => Ok(vec![Change::MoveCancelled(id)]),
        None => Err(Rejected::UnknownMove(id)),
    }
}

/// Runs after every entry. Cancels moves whose source or target epoch changed, and prunes slots
/// that have left their shard from the records of committed moves.
///
/// The entry that changes an epoch thus ends the move too, and no topology shows a new master with
/// a move of its predecessor.
pub(super) fn prune_stale(topology: &mut Topology) -> Vec<Change> {
    let mut cancelled = Vec::new();
    if ends_with_epoch() {
        let shards = &topology.shards;
        let in_epoch =
            |id: ShardId, epoch: Epoch| shards.get(&id).is_some_and(|shard| shard.epoch == epoch);
        topology.moves.running.retain(|&id, slot_move| {
            let is_current = in_epoch(slot_move.source, slot_move.source_epoch)
                && in_epoch(slot_move.target, slot_move.target_epoch);
            if !is_current {
                cancelled.push(Change::MoveCancelled(id));
            }
            is_current
        });
    }
    let shards = &topology.shards;
    topology.moves.arrived.retain(|_, arrival| match shards.get(&arrival.shard) {
        Some(shard) if shard.slots.includes(&arrival.slots) => true,
        Some(shard) => {
            arrival.slots = arrival.slots.intersection(&shard.slots);
            !arrival.slots.is_empty()
        }
        None => false,
    });
    cancelled
}

/// Asserts the invariants that hold after every entry.
pub(super) fn check_invariants(topology: &Topology) {
    let moves = &topology.moves;
    assert!(moves.running.len() <= MOVES_MAX, "too many running moves");
    let mut moving = SlotRanges::new();
    for (id, slot_move) in &moves.running {
        assert!(id.0 <= moves.ever, "move {id} was never begun");
        assert!(!moving.intersects(&slot_move.slots), "a slot of move {id} moves twice");
        moving.extend(&slot_move.slots);
        if !ends_with_epoch() {
            continue;
        }
        let source = &topology.shards[&slot_move.source];
        let target = &topology.shards[&slot_move.target];
        assert!(source.slots.includes(&slot_move.slots), "the source of move {id} lacks its slots");
        assert!(
            (source.epoch, target.epoch) == (slot_move.source_epoch, slot_move.target_epoch),
            "move {id} outlived an epoch (rule 11)"
        );
    }
    let mut arrived = SlotRanges::new();
    for (id, arrival) in &moves.arrived {
        assert!(
            id.0 <= moves.ever && !moves.running.contains_key(id),
            "move {id} is committed, but still running or never started"
        );
        assert!(!arrived.intersects(&arrival.slots), "a slot of move {id} arrived twice");
        arrived.extend(&arrival.slots);
    }
}

#[cfg(test)]
mod tests;
