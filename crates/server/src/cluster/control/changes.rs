//! Translates `CLUSTER MEET|ADDSLOTS|REPLICATE|…` into log entries.

use std::net::ToSocketAddrs;
use std::sync::Arc;

use slotward_failover::{Entry, FailoverMode, NodeRole};
use slotward_keyspace::{DbIndex, DbSet};
use slotward_topology::{Features, Liveness, Member, OpenSlot, Shard, SlotRanges, Topology};
use slotward_types::{Epoch, NodeId, Slot};

use super::{ClusterChange, agent};
use crate::node::Node;

/// The node state used to validate a change.
pub(super) struct ChangeContext<'a> {
    pub(super) node: &'a Node,
    pub(super) topology: Option<&'a Arc<Topology>>,
    pub(super) me: Member,
    pub(super) role: NodeRole,
    /// The features supported by all sentinels.
    pub(super) features: Features,
}

/// The action to take for a change.
#[derive(Debug)]
pub(super) enum Plan {
    /// Propose `entry` and send `reply` once it is applied. `then_empty` also flushes the data.
    Propose { entry: Box<Entry>, reply: String, then_empty: bool },
    /// Request a failover.
    Failover(FailoverMode),
    /// There is nothing to do.
    Done(String),
}

fn propose(entry: Entry) -> Result<Plan, String> {
    Ok(Plan::Propose { entry: Box::new(entry), reply: "OK".to_owned(), then_empty: false })
}

/// Translates a change into an entry, or rejects it based on local state.
pub(super) fn plan(view: &ChangeContext<'_>, change: ClusterChange) -> Result<Plan, String> {
    let node = view.me;
    match change {
        ClusterChange::Meet { host, port, cport: _ } => {
            let known = view.topology.and_then(|topology| known_host(topology, &host, port));
            let host = known.unwrap_or(host);
            propose(Entry::Meet { by: node.node, host, port })
        }
        ClusterChange::AddSlots(slots) => add_slots(view, to_ranges(slots)),
        ClusterChange::DelSlots(slots) => del_slots(view, to_ranges(slots)),
        ClusterChange::OpenSlot { slot, open } => open_slot(view, slot, open),
        ClusterChange::FlushSlots => flush_slots(view),
        ClusterChange::GiveSlots { slots, to } => {
            propose(Entry::GiveSlots { by: node, slots: to_ranges(slots), to })
        }
        ClusterChange::MoveSlots { slots, to } => move_slots(view, slots, to),
        ClusterChange::CancelMove(id) => propose(Entry::CancelMove { id }),
        ClusterChange::Replicate(master) => {
            if view.role != NodeRole::Replica && has_keys(view.node) {
                return Err(
                    "ERR To set a master the node must be empty and without assigned slots."
                        .to_owned(),
                );
            }
            propose(Entry::Replicate { node, master })
        }
        ClusterChange::Forget(other) => forget(view, other),
        ClusterChange::Reset { hard: _ } => reset(view),
        ClusterChange::BumpEpoch => bump_epoch(view),
        ClusterChange::SetConfigEpoch(epoch) => {
            propose(Entry::SetConfigEpoch { node, epoch: Epoch(epoch) })
        }
        ClusterChange::SetCommon { kind, version, payload } => {
            propose(Entry::SetCommon { kind, version, payload })
        }
        ClusterChange::Failover { force, takeover: _ } => failover(view, force),
    }
}

fn to_ranges(slots: Vec<Slot>) -> SlotRanges {
    slots.into_iter().collect()
}

pub(super) fn has_keys(node: &Node) -> bool {
    (0..node.keyspace.databases()).any(|db| node.keyspace.dbsize(DbIndex(db)) > 0)
}

/// Returns the registered host of the node at this address, if any: `host` itself, or an IP address
/// that it resolves to.
pub(super) fn known_host(topology: &Topology, host: &str, port: u16) -> Option<String> {
    if topology.node_at(host, port).is_some() {
        return Some(host.to_owned());
    }
    let resolved = (host, port).to_socket_addrs().into_iter().flatten();
    let mut known = resolved.map(|address| address.ip().to_string());
    known.find(|ip| topology.node_at(ip, port).is_some())
}

/// `DELSLOTS`. In Redis it clears any slot's owner locally, and `redis-cli --cluster fix` relies on
/// that for a lost shard's slots and for partially migrated ones. Here, such slots keep their owner
/// until an `ADDSLOTS` on this node takes them.
fn del_slots(view: &ChangeContext<'_>, slots: SlotRanges) -> Result<Plan, String> {
    let owner = slots
        .slots()
        .next()
        .zip(view.topology)
        .and_then(|(first, topology)| topology.owner_of(first));
    let foreign = owner
        .filter(|owner| owner.slots.includes(&slots) && !owner.members.contains(&view.me.node));
    let Some(owner) = foreign else { return propose(Entry::DelSlots { node: view.me, slots }) };
    let is_lost = owner.is_lost(&super::health(view.node));
    let run = view.topology.and_then(|topology| topology.nodes.get(&owner.master.node));
    if is_lost && run.is_some_and(|run| run.member() == owner.master) {
        return propose(Entry::DelSlots { node: owner.master, slots });
    }
    let is_half_moved =
        |slot| view.node.open_slots.is_or_was_open(slot) || has_keys_in(view.node, slot);
    if is_lost || (view.role != NodeRole::Replica && slots.slots().all(is_half_moved)) {
        view.node.open_slots.disown(&slots);
        return Ok(Plan::Done("OK".to_owned()));
    }
    propose(Entry::DelSlots { node: view.me, slots })
}

fn add_slots(view: &ChangeContext<'_>, slots: SlotRanges) -> Result<Plan, String> {
    if view.node.open_slots.take_disowned(&slots) {
        return propose(Entry::GiveSlots { by: view.me, slots, to: view.me.node });
    }
    propose(Entry::AddSlots { node: view.me, slots })
}

/// Whether the node holds keys of this slot, in any database.
pub(crate) fn has_keys_in(node: &Node, slot: Slot) -> bool {
    (0..node.keyspace.databases())
        .any(|db| node.keyspace.next_used_slot(DbIndex(db), slot) == Some(slot))
}

/// With older sentinels, the slot's state is kept only on this node.
fn open_slot(view: &ChangeContext<'_>, slot: Slot, open: Option<OpenSlot>) -> Result<Plan, String> {
    if open.is_some() && !view.features.includes(Features::OPEN_SLOTS) {
        return Ok(Plan::Done("OK".to_owned()));
    }
    propose(Entry::SetOpenSlot { by: view.me, slot: slot.get(), open })
}

/// Refuses to forget a live master that is importing a slot: it has the only copy of the migrated
/// keys.
fn forget(view: &ChangeContext<'_>, other: NodeId) -> Result<Plan, String> {
    let imported = view.topology.and_then(|topology| {
        let shard = topology.shard_of(other).filter(|shard| shard.master.node == other)?;
        topology.moves.open_at(shard.id).find(|(_, open)| matches!(open, OpenSlot::Importing(_)))
    });
    match imported {
        Some((slot, _)) if super::health(view.node).of(other).liveness != Liveness::Failed => {
            Err(format!(
                "ERR The node is importing slot {slot}: finish that with redis-cli --cluster fix"
            ))
        }
        _ => propose(Entry::Forget { by: view.me.node, node: other }),
    }
}

fn flush_slots(view: &ChangeContext<'_>) -> Result<Plan, String> {
    if has_keys(view.node) {
        return Err("ERR DB must be empty to perform CLUSTER FLUSHSLOTS.".to_owned());
    }
    let shard = view.topology.and_then(|topology| topology.shard_of(view.me.node));
    match shard.filter(|shard| shard.master == view.me && !shard.slots.is_empty()) {
        Some(shard) => propose(Entry::DelSlots { node: view.me, slots: shard.slots.clone() }),
        None => Ok(Plan::Done("OK".to_owned())),
    }
}

fn reset(view: &ChangeContext<'_>) -> Result<Plan, String> {
    // A just-forgotten replica is in no shard, but its data is still only a copy.
    let is_forgotten =
        view.role == NodeRole::Unassigned && view.node.replication.history().is_some();
    if view.role != NodeRole::Replica && !is_forgotten && has_keys(view.node) {
        return Err(
            "ERR CLUSTER RESET can't be called with master nodes containing keys".to_owned()
        );
    }
    let entry = Box::new(Entry::Reset { node: view.me });
    Ok(Plan::Propose { entry, reply: "OK".to_owned(), then_empty: true })
}

fn move_slots(view: &ChangeContext<'_>, slots: SlotRanges, to: NodeId) -> Result<Plan, String> {
    let topology = view.topology.ok_or("ERR this node has no cluster topology yet")?;
    let first = slots.slots().next().ok_or("ERR no slots to move")?;
    let source = topology.owner_of(first);
    let source = source.ok_or_else(|| format!("ERR Slot {first} has no node served"))?;
    let target = topology.shard_of(to).ok_or("ERR the target is in no shard")?;
    propose(Entry::BeginMove {
        slots,
        source: source.id,
        source_epoch: source.epoch,
        target: target.id,
        target_epoch: target.epoch,
    })
}

fn bump_epoch(view: &ChangeContext<'_>) -> Result<Plan, String> {
    let Some(topology) = view.topology else {
        return Err("ERR this node has no cluster topology yet".to_owned());
    };
    let highest = topology.current_epoch();
    let has_highest = |shard: &&Shard| topology.config_epoch(shard) == highest;
    let alone = topology.shards.values().filter(has_highest).count() == 1;
    if alone && topology.shard_of(view.me.node).is_some_and(|shard| has_highest(&shard)) {
        return Ok(Plan::Done(format!("STILL {highest}")));
    }
    let reply = format!("BUMPED {}", highest.next());
    // A replica has the epoch of its master.
    let node = topology.shard_of(view.me.node).map_or(view.me, |shard| shard.master);
    let entry = Box::new(Entry::BumpEpoch { node });
    Ok(Plan::Propose { entry, reply, then_empty: false })
}

fn failover(view: &ChangeContext<'_>, force: bool) -> Result<Plan, String> {
    let shard = view.topology.and_then(|topology| topology.shard_of(view.me.node));
    let is_halted =
        view.role == NodeRole::Halted && shard.is_some_and(|shard| shard.master != view.me);
    if view.role != NodeRole::Replica && !is_halted {
        return Err("ERR You should send CLUSTER FAILOVER to a replica".to_owned());
    }
    let is_outside = shard.is_some_and(|shard| !shard.in_sync.members.contains(&view.me));
    if force && is_outside && !view.features.includes(Features::FORCED_PROMOTION) {
        return Err("ERR this node is not in the in-sync set, and promoting it needs the feature forced-promotion: upgrade all sentinels first".to_owned());
    }
    if !force && !view.node.replication.is_in_sync() {
        return Err("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE".to_owned());
    }
    Ok(Plan::Failover(agent::mode(force)))
}

/// Flushes the data of a node that has left its shard.
pub(super) async fn flush_data(node: &Node) {
    let flush = || {
        let detached = node.keyspace.flush(DbSet::All);
        node.tracking.flush();
        detached
    };
    let detached = node.barrier.run(flush).await;
    node.lazy_free.drop_later(detached);
}
