//! Key-by-key slot migration with `CLUSTER SETSLOT`, `MIGRATE` and `ASK`, as used by `redis-cli`.
//!
//! The owner serves the keys it still has and redirects the rest to the target, which serves
//! clients that send `ASKING`. The state is part of the topology, so it survives failovers and
//! restarts. Without sentinels, or with version 0.2 sentinels, it is local and lost on restart.
//!
//! **Invariant:** a migrating slot is never served on the fast path, so no new key can be created
//! here and missed by the migration.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_commands::{CmdError, CommandId, Flags};
use slotward_keyspace::{Db, DbIndex, Locked};
use slotward_node_base::platform::clock;
use slotward_resp::Args;
use slotward_topology::{OpenSlot, Route, SlotMap, SlotMarker, SlotRanges};
use slotward_types::{NodeId, Slot};

use super::fan_out::MigrationGate;
use crate::execution::context::ExecutionContext;
use crate::node::Node;

/// A slot's migration state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenSlotState {
    /// Migrating to the given node.
    Migrating(NodeId),
    /// Importing from the given node.
    Importing(NodeId),
}

/// The migrating and importing slots.
#[derive(Debug, Default)]
pub struct OpenSlots {
    open: Mutex<BTreeMap<Slot, (OpenSlotState, Origin)>>,
    /// Slots of another shard that were passed to the last `DELSLOTS` on this node.
    disowned: Mutex<SlotRanges>,
    /// The last slot that changed its owner while it was migrating.
    last_migrated: Mutex<Option<Slot>>,
    in_flight: Mutex<BTreeSet<(DbIndex, Vec<u8>)>>,
    /// Keeps keys from moving during a fan-out query.
    pub gate: MigrationGate,
}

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

/// Where the state of a slot is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Topology,
    ThisNode,
}

impl OpenSlots {
    fn get(&self, slot: Slot) -> Option<OpenSlotState> {
        self.open.lock().get(&slot).map(|(open, _)| *open)
    }

    /// The node that the slot is migrating to.
    pub(crate) fn migration_target(&self, slot: Slot) -> Option<NodeId> {
        if let OpenSlotState::Migrating(to) = self.get(slot)? { Some(to) } else { None }
    }

    /// Whether the slot is migrating or importing.
    pub fn is_open(&self, slot: Slot) -> bool {
        self.get(slot).is_some()
    }

    /// Whether the slot is migrating or importing, or was the last to migrate away.
    pub(crate) fn is_or_was_open(&self, slot: Slot) -> bool {
        self.is_open(slot) || *self.last_migrated.lock() == Some(slot)
    }

    /// Lets the next `ADDSLOTS` take these slots from their owner.
    pub(crate) fn disown(&self, slots: &SlotRanges) {
        *self.disowned.lock() = slots.clone();
    }

    /// Whether an `ADDSLOTS` may take these slots from their owner. Consumes the permission.
    pub(crate) fn take_disowned(&self, slots: &SlotRanges) -> bool {
        !slots.is_empty() && std::mem::take(&mut *self.disowned.lock()).includes(slots)
    }

    /// Whether no slot is migrating or importing.
    pub fn is_empty(&self) -> bool {
        self.open.lock().is_empty()
    }

    /// The migrating slots by target, and the importing slots.
    pub(crate) fn by_direction(&self) -> (BTreeMap<NodeId, SlotRanges>, SlotRanges) {
        let mut migrating = BTreeMap::<_, SlotRanges>::new();
        let mut importing = SlotRanges::new();
        for (slot, (open, _)) in self.open.lock().iter() {
            match open {
                OpenSlotState::Migrating(to) => migrating.entry(*to).or_default().insert(*slot),
                OpenSlotState::Importing(_) => importing.insert(*slot),
            }
        }
        (migrating, importing)
    }

    /// The suffix of this node's own line in `CLUSTER NODES`.
    pub fn nodes_suffix(&self) -> String {
        let mut text = String::new();
        for (slot, (open, _)) in self.open.lock().iter() {
            let result = match open {
                OpenSlotState::Migrating(to) => write!(text, " [{slot}->-{to}]"),
                OpenSlotState::Importing(from) => write!(text, " [{slot}-<-{from}]"),
            };
            result.expect("writing to a String cannot fail");
        }
        text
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
}

/// Publishes a slot map, and which slots are served here.
pub(crate) fn publish(node: &Node, map: &Arc<SlotMap>) {
    let mut slots = node.cluster.open_slots.open.lock();
    // Use shard ownership rather than the current role, so that a reconfirmed master continues its
    // migrations.
    let shard = map.me().and_then(|me| map.topology().shard_of(me));
    let is_ours = |slot: &Slot| shard.is_some_and(|shard| shard.slots.contains(*slot));
    if let Some(shard) = shard {
        node.cluster.moves.replica_slots.on_topology(
            clock::boot_now(),
            node.replication.staleness(),
            &shard.slots,
        );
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

impl ExecutionContext<'_> {
    /// Routes a command on a slot outside the fast path. Returns the client's error if it may not
    /// run here.
    #[cold]
    pub(crate) fn route_command(
        &mut self,
        id: CommandId,
        argv: Args<'_>,
        flags: Flags,
        slot: Slot,
        locked: &mut Locked<'static>,
    ) -> Result<(), CmdError> {
        let is_asking = std::mem::take(&mut self.conn.asking);
        self.route_keys(self.keys_of(id, argv), flags, is_asking, slot, locked)
    }

    /// Routes a node-level command. The one that writes keys (`MIGRATE`) may run on either side of
    /// an open slot: `redis-cli --cluster fix` sends imported keys back.
    pub(crate) fn route_node_command(
        &mut self,
        slots: &[Slot],
        flags: Flags,
    ) -> Result<(), CmdError> {
        match *slots {
            [slot]
                if flags.contains(Flags::WRITE) && self.node.cluster.open_slots.is_open(slot) =>
            {
                Ok(())
            }
            // `WATCH` after an `ASK` redirect.
            [slot]
                if self.conn.asking
                    && flags.contains(Flags::NOT_QUEUED)
                    && self.node.cluster.open_slots.is_open(slot) =>
            {
                self.conn.asking = false;
                Ok(())
            }
            _ => self.route_all(slots, flags),
        }
    }

    /// Routes a command being queued in a transaction. Does not wait for the slot's lock, since
    /// `EXEC` rechecks all keys.
    pub(crate) fn route_queued(
        &mut self,
        id: CommandId,
        argv: Args<'_>,
        flags: Flags,
        slots: &[Slot],
    ) -> Result<(), CmdError> {
        match *slots {
            [slot]
                if !self.node.cluster.served_slots.contains(slot)
                    && self.node.cluster.open_slots.is_open(slot) =>
            {
                let Some(guard) = self.node.keyspace.try_lock(slot) else { return Ok(()) };
                let keys = self.keys_of(id, argv);
                let is_asking = self.conn.asking;
                self.route_keys(keys, flags, is_asking, slot, &mut Locked::from(guard))
            }
            _ => self.route_all(slots, flags),
        }
    }

    /// Routes all commands of a transaction, under the locks of their slots.
    pub(crate) fn route_transaction<'a>(
        &mut self,
        queue: impl Iterator<Item = (CommandId, Args<'a>)>,
        slots: &[Slot],
        flags: Flags,
        locked: &mut Locked<'static>,
    ) -> Result<(), CmdError> {
        let is_asking = std::mem::take(&mut self.conn.asking);
        match *slots {
            [slot] if !self.node.cluster.served_slots.contains(slot) => {
                let keys = queue.flat_map(|(id, argv)| self.keys_of(id, argv)).collect();
                self.route_keys(keys, flags, is_asking, slot, locked)
            }
            _ => self.route_all(slots, flags),
        }
    }

    /// Checks whether a command or transaction may access these keys in a slot outside the fast
    /// path.
    fn route_keys(
        &mut self,
        mut keys: Vec<&[u8]>,
        flags: Flags,
        is_asking: bool,
        slot: Slot,
        locked: &mut Locked<'static>,
    ) -> Result<(), CmdError> {
        let Some(open) = self.node.cluster.open_slots.get(slot) else {
            return self.route(slot, flags);
        };
        keys.sort_unstable();
        keys.dedup();
        let node = self.node;
        let admission = self.admission;
        let limits = &admission.live.data.limits;
        let mut db = Db::new(
            node.keyspace,
            locked,
            self.conn.db,
            admission.now,
            admission.expiry_policy,
            limits,
        );
        let exists = |key: &&&[u8]| {
            db.expires_at(&node.keyspace.key(key)).is_some()
                || node.cluster.open_slots.in_flight.lock().contains(&(self.conn.db, key.to_vec()))
        };
        let found = keys.iter().filter(exists).count();
        let is_asking = is_asking || flags.contains(Flags::ASKING);
        if found == 0 && matches!(open, OpenSlotState::Migrating(_)) && self.conn.awaits_in_sync {
            // `ASK` implies that the keys have migrated. A successor that still had them would undo
            // the client's next write.
            self.conn.pin_role_in_slot(admission.role);
            self.conn.depend_on_log(Some(node.replication.slot_offset(slot)));
        }
        match open {
            // Missing keys have either migrated or do not exist. New keys are created on the target
            // too, so that the source only ever runs out of them.
            OpenSlotState::Migrating(to) if found == 0 && !keys.is_empty() => {
                let map = node.cluster.slot_map.load();
                let target = map.topology().nodes.get(&to).ok_or(CmdError::text(TRY_AGAIN))?;
                let client = self.conn.client.viewpoint(&admission.live.settings);
                Err(CmdError::Other(Route::ask(slot, target, &client).into()))
            }
            // Without `ASKING`, the client has not been to the owner, which may still have the
            // keys.
            OpenSlotState::Importing(_) if !is_asking => self.route(slot, flags),
            // The missing keys may be on the other node, so neither can run the command.
            _ if found < keys.len() && keys.len() > 1 => Err(CmdError::text(TRY_AGAIN)),
            _ => Ok(()),
        }
    }

    /// Returns a command's keys. Extraction errors are left for its handler to report.
    pub(crate) fn keys_of<'a>(&self, id: CommandId, argv: Args<'a>) -> Vec<&'a [u8]> {
        let mut indexes = Vec::new();
        let _ = self.node.commands.registry().key_indexes(id, argv, &mut indexes);
        indexes.into_iter().filter_map(|index| argv.get(index)).collect()
    }
}

/// The error for keys that are split between the source and the target.
const TRY_AGAIN: &str = "TRYAGAIN Multiple keys request during rehashing of slot";
