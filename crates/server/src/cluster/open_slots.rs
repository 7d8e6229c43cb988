//! Slots that are moved by hand, key by key: `CLUSTER SETSLOT`, `MIGRATE`, `ASK`, as `redis-cli` does it.
//!
//! The owner still serves what it has, and sends clients for the rest to the node that the slot goes to;
//! that one serves those who say `ASKING`. The state is part of the topology, so it survives failovers and restarts.
//! Without sentinels, or with some of version 0.2, it is known only here and forgotten when the node ends.
//!
//! **Invariant:** a slot that leaves is not among those that are served without a question, so that no key
//! is created here behind the back of who moves them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_commands::{CmdError, CommandId, Flags};
use slotward_keyspace::{Db, DbIndex, Locked};
use slotward_resp::Args;
use slotward_topology::{OpenSlot, Route, SlotMap, SlotRanges};
use slotward_types::{NodeId, Slot};

use crate::execution::execute::ExecutionContext;
use crate::node::Node;
use crate::platform::clock;

/// Where a slot goes, or comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Open {
    /// It leaves for this node.
    Migrating(NodeId),
    /// It comes from this node.
    Importing(NodeId),
}

/// The slots that are moved by hand.
#[derive(Debug, Default)]
pub(crate) struct OpenSlots {
    open: Mutex<BTreeMap<Slot, (Open, Origin)>>,
    /// Slots of another shard that the last `DELSLOTS` here has named.
    disowned: Mutex<SlotRanges>,
    /// The last slot that changed its owner while it was migrating.
    last_left: Mutex<Option<Slot>>,
    in_flight: Mutex<BTreeSet<(DbIndex, Vec<u8>)>>,
}

/// A key that `MIGRATE` is sending. It counts as present even if a client deletes it: `ASK` would lead to the old copy.
pub(crate) struct InFlight {
    node: Arc<Node>,
    key: (DbIndex, Vec<u8>),
}

impl InFlight {
    /// To be called under the lock of the key's slot.
    pub(crate) fn new(node: &Arc<Node>, db: DbIndex, name: &[u8]) -> InFlight {
        let key = (db, name.to_vec());
        node.open_slots.in_flight.lock().insert(key.clone());
        InFlight { node: Arc::clone(node), key }
    }

    /// False once another `MIGRATE` of the same key has ended.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.node.open_slots.in_flight.lock().contains(&self.key)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.node.open_slots.in_flight.lock().remove(&self.key);
    }
}

/// Where the state of a slot is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Topology,
    ThisNode,
}

impl OpenSlots {
    fn get(&self, slot: Slot) -> Option<Open> {
        self.open.lock().get(&slot).map(|(open, _)| *open)
    }

    /// Whether the slot is moved by hand.
    pub(crate) fn is_open(&self, slot: Slot) -> bool {
        self.get(slot).is_some()
    }

    /// Whether the slot is moved by hand, or is the last that has left in this way.
    pub(crate) fn is_or_was_open(&self, slot: Slot) -> bool {
        self.is_open(slot) || *self.last_left.lock() == Some(slot)
    }

    /// Lets the next `ADDSLOTS` take these slots from their owner.
    pub(crate) fn disown(&self, slots: &SlotRanges) {
        *self.disowned.lock() = slots.clone();
    }

    /// Whether an `ADDSLOTS` may take these slots from their owner. It may once.
    pub(crate) fn take_disowned(&self, slots: &SlotRanges) -> bool {
        !slots.is_empty() && std::mem::take(&mut *self.disowned.lock()).includes(slots)
    }

    /// Whether no slot is moved by hand.
    pub(crate) fn is_empty(&self) -> bool {
        self.open.lock().is_empty()
    }

    /// What stands behind the node's own line in `CLUSTER NODES`.
    pub(crate) fn shown(&self) -> String {
        let mut text = String::new();
        for (slot, (open, _)) in self.open.lock().iter() {
            let written = match open {
                Open::Migrating(to) => write!(text, " [{slot}->-{to}]"),
                Open::Importing(from) => write!(text, " [{slot}-<-{from}]"),
            };
            written.expect("a string takes everything");
        }
        text
    }
}

/// Moves a slot by hand from now on, or (`None`) no more.
pub(crate) fn set(node: &Node, slot: Slot, open: Option<Open>) {
    let mut slots = node.open_slots.open.lock();
    match open {
        Some(open) if slots.get(&slot) == Some(&(open, Origin::Topology)) => None,
        Some(open) => slots.insert(slot, (open, Origin::ThisNode)),
        None => slots.remove(&slot),
    };
    // `redis-cli --cluster fix` follows its `DELSLOTS` at the other nodes with a `SETSLOT`.
    node.open_slots.disowned.lock().remove(&SlotRanges::from_iter([slot]));
    let map = node.slot_map.load();
    let leaves = matches!(open, Some(Open::Migrating(_)));
    log_slots(node, &map, &slots);
    node.served.put(slot, map.is_mine(slot) && !leaves && !is_down(node, &map));
}

/// Publishes which slots are served here.
pub(crate) fn publish(node: &Node, map: &SlotMap) {
    let mut slots = node.open_slots.open.lock();
    // Not by who may serve at this moment: a master that is confirmed anew goes on with what it does.
    let shard = map.me().and_then(|me| map.topology().shard_of(me));
    let is_ours = |slot: &Slot| shard.is_some_and(|shard| shard.slots.contains(*slot));
    if let Some(shard) = shard {
        node.moves.replica_slots.on_topology(
            clock::boot_now(),
            node.replication.staleness(),
            &shard.slots,
        );
    }
    slots.retain(|slot, (open, origin)| {
        if matches!(open, Open::Migrating(_)) && !is_ours(slot) {
            *node.open_slots.last_left.lock() = Some(*slot);
            node.moves.note_removal(*slot);
        }
        *origin == Origin::ThisNode && matches!(open, Open::Migrating(_)) == is_ours(slot)
    });
    if let Some(shard) = shard.filter(|shard| Some(shard.master.node) == map.me()) {
        let master = |id| map.topology().shards.get(&id).map(|other| other.master.node);
        slots.extend(map.topology().moves.open_at(shard.id).filter_map(|(slot, open)| {
            let open = match open {
                OpenSlot::Migrating(to) => Open::Migrating(master(to)?),
                OpenSlot::Importing(from) => Open::Importing(master(from)?),
            };
            Some((slot, (open, Origin::Topology)))
        }));
    }
    let closed = node.moves.closed(map.topology(), shard.map(|shard| shard.id));
    let is_down = is_down(node, map);
    let is_served = |slot| {
        !is_down && map.is_mine(slot) && !slots.contains_key(&slot) && !closed.contains(slot)
    };
    log_slots(node, map, &slots);
    node.served.set(is_served);
    node.observe.slot_costs.reset(|slot| !is_ours(&slot));
}

/// Has the log say whose keys are this shard's, for a backup that follows it.
fn log_slots(node: &Node, map: &SlotMap, open: &BTreeMap<Slot, (Open, Origin)>) {
    let shard = map.me().and_then(|me| map.topology().shard_of(me));
    let owned = shard.map(|shard| shard.slots.clone()).unwrap_or_default();
    let importing = open.keys().copied().filter(|slot| !owned.contains(*slot)).collect();
    node.replication.on_slots(map.topology().version, &owned, &importing);
}

/// Whether nothing is to be served because slots lack a master.
fn is_down(node: &Node, map: &SlotMap) -> bool {
    node.live.load().settings.cluster_require_full_coverage && !map.is_covered()
}

impl ExecutionContext<'_> {
    /// Whether a command may run on a slot that is not simply served, and if not, what its client is told.
    #[cold]
    pub(crate) fn route_command(
        &mut self,
        (id, argv, flags): (CommandId, Args<'_>, Flags),
        slot: Slot,
        locked: &mut Locked<'static>,
    ) -> Result<(), CmdError> {
        let is_asking = std::mem::take(&mut self.conn.asking);
        self.route_keys(self.keys_of(id, argv), flags, is_asking, slot, locked)
    }

    /// The same for a command that the node handles itself. One that writes keys moves them (`MIGRATE`), and works on
    /// either side of an open slot: `redis-cli --cluster fix` sends imported keys back.
    pub(crate) fn route_node_command(&self, slots: &[Slot], flags: Flags) -> Result<(), CmdError> {
        match *slots {
            [slot] if flags.has(Flags::WRITE) && self.node.open_slots.is_open(slot) => Ok(()),
            _ => self.route_all(slots, flags),
        }
    }

    /// The same for a command that is being queued. Those who use the slot now are not waited for: `EXEC` looks
    /// at all keys again.
    pub(crate) fn route_queued(
        &mut self,
        (id, argv, flags): (CommandId, Args<'_>, Flags),
        slots: &[Slot],
    ) -> Result<(), CmdError> {
        match *slots {
            [slot] if !self.node.served.contains(slot) && self.node.open_slots.is_open(slot) => {
                let Some(guard) = self.node.keyspace.try_lock(slot) else { return Ok(()) };
                let (keys, is_asking) = (self.keys_of(id, argv), self.conn.asking);
                self.route_keys(keys, flags, is_asking, slot, &mut Locked::from(guard))
            }
            _ => self.route_all(slots, flags),
        }
    }

    /// The same for all commands of a transaction, under the locks of their slots.
    pub(crate) fn route_transaction<'a>(
        &mut self,
        queue: impl Iterator<Item = (CommandId, Args<'a>)>,
        slots: &[Slot],
        flags: Flags,
        locked: &mut Locked<'static>,
    ) -> Result<(), CmdError> {
        let is_asking = std::mem::take(&mut self.conn.asking);
        match *slots {
            [slot] if !self.node.served.contains(slot) => {
                let keys = queue.flat_map(|(id, argv)| self.keys_of(id, argv)).collect();
                self.route_keys(keys, flags, is_asking, slot, locked)
            }
            _ => self.route_all(slots, flags),
        }
    }

    /// Whether commands that run as one may use these keys of a slot that is not simply served.
    fn route_keys(
        &mut self,
        mut keys: Vec<&[u8]>,
        flags: Flags,
        is_asking: bool,
        slot: Slot,
        locked: &mut Locked<'static>,
    ) -> Result<(), CmdError> {
        let Some(open) = self.node.open_slots.get(slot) else { return self.route(slot, flags) };
        keys.sort_unstable();
        keys.dedup();
        let (node, view) = (self.node, self.admission);
        let limits = &view.live.data.limits;
        let mut db = Db::new(node.keyspace, locked, self.conn.db, view.now, view.policy, limits);
        let is_there = |key: &&&[u8]| {
            db.expires_at(&node.keyspace.key(key)).is_some()
                || node.open_slots.in_flight.lock().contains(&(self.conn.db, key.to_vec()))
        };
        let found = keys.iter().filter(is_there).count();
        let is_asking = is_asking || flags.has(Flags::ASKING);
        if found == 0 && matches!(open, Open::Migrating(_)) && self.conn.awaits_set {
            // `ASK` says that the keys have left. A successor that still had them would undo what the client does next.
            self.conn.guard_in_slot(view.word);
            self.conn.tell_up_to(Some(node.replication.end_of(slot)));
        }
        match open {
            Open::Migrating(to) if found == 0 && !keys.is_empty() => {
                let map = node.slot_map.load();
                let target = map.topology().nodes.get(&to).ok_or(CmdError::text(TRY_AGAIN))?;
                let client = self.conn.client.viewpoint(&view.live.settings);
                Err(CmdError::Other(Route::ask(slot, target, &client).into()))
            }
            Open::Importing(_) if !is_asking => self.route(slot, flags),
            _ if found < keys.len() && keys.len() > 1 => Err(CmdError::text(TRY_AGAIN)),
            _ => Ok(()),
        }
    }

    /// The keys that a command names. Where they are not found, its handler will say what is wrong.
    pub(crate) fn keys_of<'a>(&self, id: CommandId, argv: Args<'a>) -> Vec<&'a [u8]> {
        let mut indexes = Vec::new();
        let _ = self.node.commands.registry().keys_of(id, argv, &mut indexes);
        indexes.into_iter().filter_map(|index| argv.get(index)).collect()
    }
}

/// What a client is told whose keys are partly here, partly there.
const TRY_AGAIN: &str = "TRYAGAIN Multiple keys request during rehashing of slot";
