//! Key-by-key slot migration with `CLUSTER SETSLOT`, `MIGRATE` and `ASK`, as used by `redis-cli`.
//!
//! The owner serves the keys it still has and redirects the rest to the target, which serves
//! clients that send `ASKING`. The state is part of the topology, so it survives failovers and
//! restarts. Without sentinels, it is local and lost on restart.
//!
//! **Invariant:** a migrating slot is never served on the fast path, so no new key can be created
//! here and missed by the migration.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotward_engine::node::Node;
use slotward_engine::state::open_slots::{OpenSlotState, Origin};
use slotward_keyspace::DbIndex;
use slotward_runtime::clock;
use slotward_topology::{OpenSlot, SlotMap, SlotMarker, SlotRanges};
use slotward_types::Slot;

/// A key that `MIGRATE` is sending. It counts as present even if a client deletes it: `ASK` would
/// lead to the old copy.
pub struct InFlightKey {
    node: Arc<Node>,
    key: (DbIndex, Vec<u8>),
}

impl InFlightKey {
    /// The caller must hold the lock of the key's slot.
    pub fn new(node: &Arc<Node>, db: DbIndex, name: &[u8]) -> InFlightKey {
        let key = (db, name.to_vec());
        node.cluster.open_slots.in_flight.lock().insert(key.clone());
        InFlightKey { node: Arc::clone(node), key }
    }

    /// False once another `MIGRATE` of the same key has ended.
    pub fn is_exclusive(&self) -> bool {
        self.node.cluster.open_slots.in_flight.lock().contains(&self.key)
    }
}

impl Drop for InFlightKey {
    fn drop(&mut self) {
        self.node.cluster.open_slots.in_flight.lock().remove(&self.key);
    }
}

/// Sets a slot's migration state, or clears it with `None`.
pub fn set(node: &Node, slot: Slot, open: Option<OpenSlotState>) {
    let mut slots = node.cluster.open_slots.open.lock();
    match open {
        Some(open) if slots.get(&slot) == Some(&(open, Origin::Topology)) => None,
        Some(open) => slots.insert(slot, (open, Origin::ThisNode)),
        None => slots.remove(&slot),
    };
    // `redis-cli --cluster fix` follows its `DELSLOTS` at the other nodes with a `SETSLOT`.
    node.cluster.open_slots.disowned.lock().remove(&SlotRanges::from_iter([slot]));
    let map = node.cluster.slot_map.load();
    let is_migrating = matches!(open, Some(OpenSlotState::Migrating(_)));
    log_slots(node, &map, &slots);
    node.cluster
        .served_slots
        .set_slot(slot, map.is_mine(slot) && !is_migrating && !is_down(node, &map));
    drop(slots);
    node.tracking.on_slots_changed(|slot| node.may_track(slot));
}

/// Publishes a slot map, and which slots are served here.
pub(crate) fn publish(node: &Node, map: &Arc<SlotMap>) {
    let mut slots = node.cluster.open_slots.open.lock();
    // Use shard ownership rather than the current role, so that a reconfirmed master continues its
    // migrations.
    let shard = map.me().and_then(|me| map.topology().shard_of(me));
    let is_ours = |slot: &Slot| shard.is_some_and(|shard| shard.slots.contains(*slot));
    if let Some(shard) = shard {
        let has_gained = node.cluster.moves.replica_slots.on_topology(
            clock::boot_now(),
            node.replication.link.fresh_as_of(),
            shard.id,
            &shard.slots,
        );
        // The master has saved the moved keys before the commit, but its disk may not survive it.
        if has_gained
            && node.replication.is_following()
            && node.live.load().settings.slot_migration_save
        {
            node.request_save();
        }
    }
    slots.retain(|slot, (open, origin)| {
        let is_migrating = matches!(open, OpenSlotState::Migrating(_));
        if is_migrating && !is_ours(slot) {
            *node.cluster.open_slots.last_migrated.lock() = Some(*slot);
            node.cluster.moves.record_removal(*slot);
        }
        // States from the topology are read anew below. A local one ends with the change of owner.
        let is_unfinished = if is_migrating { is_ours(slot) } else { !is_ours(slot) };
        *origin == Origin::ThisNode && is_unfinished
    });
    if let Some(shard) = shard.filter(|shard| Some(shard.master.node) == map.me()) {
        let master = |id| map.topology().shards.get(&id).map(|other| other.master.node);
        slots.extend(map.topology().moves.open_slots_of(shard.id).filter_map(|(slot, open)| {
            let open = match open {
                OpenSlot::Migrating(to) => OpenSlotState::Migrating(master(to)?),
                OpenSlot::Importing(from) => OpenSlotState::Importing(master(from)?),
            };
            Some((slot, (open, Origin::Topology)))
        }));
    }
    let unservable =
        node.cluster.moves.unservable_slots(map.topology(), shard.map(|shard| shard.id));
    let mut served = if is_down(node, map) { SlotRanges::default() } else { map.my_slots() };
    // An open slot leaves the fast path, so that each command is routed by where its keys are.
    served.remove(&slots.keys().copied().collect());
    served.remove(&unservable);
    log_slots(node, map, &slots);
    let importing =
        slots.iter().filter(|(_, (open, _))| matches!(open, OpenSlotState::Importing(_)));
    let importing = importing.map(|(slot, _)| *slot).collect();
    node.pubsub.feeds.on_slots_changed(map.version(), map.my_slots(), importing);
    node.cluster.served_slots.rebuild(&served);
    // Under the lock: a command that finds a slot closed must also find its new owner.
    node.cluster.slot_map.store(Arc::clone(map));
    node.observe.slot_costs.reset(|slot| !is_ours(&slot));
}

/// Records the shard's slots in the replication log, for replicas and backups.
fn log_slots(node: &Node, map: &SlotMap, open: &BTreeMap<Slot, (OpenSlotState, Origin)>) {
    let shard = map.me().and_then(|me| map.topology().shard_of(me));
    let owned = shard.map(|shard| shard.slots.clone()).unwrap_or_default();
    let importing = open.keys().copied().filter(|slot| !owned.contains(*slot)).collect();
    node.replication.on_slots(&SlotMarker { version: map.topology().version, owned, importing });
}

/// Whether the cluster is down because full coverage is required and missing.
fn is_down(node: &Node, map: &SlotMap) -> bool {
    node.live.load().settings.cluster_require_full_coverage && !map.is_covered()
}
