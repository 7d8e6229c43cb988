//! Translates `CLUSTER MEET|ADDSLOTS|REPLICATE|…` into log entries.

use std::net::ToSocketAddrs;
use std::sync::Arc;

use slotward_engine::node::Node;
use slotward_failover::{Entry, FailoverMode, NodeRole, Proposer, StateEdit};
use slotward_keyspace::{DbIndex, DbSet};
use slotward_storage::saves;
use slotward_topology::{Deployment, Liveness, Member, OpenSlot, Shard, SlotRanges, Topology};
use slotward_types::{Epoch, NodeId, Slot};

use super::ClusterChange;

/// The node state used to validate a change.
pub(super) struct ChangeContext<'a> {
    pub(super) node: &'a Node,
    pub(super) topology: Option<&'a Arc<Topology>>,
    pub(super) me: Member,
    pub(super) role: NodeRole,
    pub(super) has_sentinels: bool,
}

/// The action to take for a change.
#[derive(Debug)]
pub(super) enum Plan {
    /// Propose `entry` and send `reply` once it is applied. `then_flush` also flushes the data.
    Propose { entry: Box<Entry>, reply: String, then_flush: bool },
    /// Request a failover.
    Failover(FailoverMode),
    /// There is nothing to do.
    Done(String),
}

fn propose(entry: Entry) -> Result<Plan, String> {
    Ok(Plan::Propose { entry: Box::new(entry), reply: "OK".to_owned(), then_flush: false })
}

/// Translates a change into an entry, or rejects it based on local state.
pub(super) fn plan(ctx: &ChangeContext<'_>, change: ClusterChange) -> Result<Plan, String> {
    let node = ctx.me;
    match change {
        ClusterChange::Meet { host, port, cport: _ } => {
            let known = ctx.topology.and_then(|topology| known_host(topology, &host, port));
            let host = known.unwrap_or(host);
            propose(Entry::Meet { by: node.node, host, port })
        }
        ClusterChange::AddSlots(slots) => add_slots(ctx, to_ranges(slots)),
        ClusterChange::DelSlots(slots) => del_slots(ctx, to_ranges(slots)),
        ClusterChange::OpenSlot { slot, open } => open_slot(ctx, slot, open),
        ClusterChange::FlushSlots => flush_slots(ctx),
        ClusterChange::AssignSlots { slots, to } => {
            propose(Entry::GiveSlots { by: node, slots: to_ranges(slots), to })
        }
        ClusterChange::MoveSlots { slots, to } => move_slots(ctx, slots, to),
        ClusterChange::CancelMove(id) => propose(Entry::CancelMove { id }),
        ClusterChange::Replicate(master) => {
            if ctx.role != NodeRole::Replica && has_keys(ctx.node) {
                return Err(
                    "ERR To set a master the node must be empty and without assigned slots."
                        .to_owned(),
                );
            }
            propose(Entry::Replicate { node, master })
        }
        ClusterChange::Forget(other) => forget(ctx, other),
        ClusterChange::Reset { hard: _ } => reset(ctx),
        ClusterChange::Discard if ctx.role == NodeRole::Unassigned => Ok(reset_and_flush(ctx)),
        ClusterChange::Discard => Err("ERR this node is in a shard".to_owned()),
        ClusterChange::BumpEpoch => bump_epoch(ctx),
        ClusterChange::SetConfigEpoch(epoch) => {
            propose(Entry::SetConfigEpoch { node, epoch: Epoch(epoch) })
        }
        ClusterChange::SetCommon { kind, version, payload } => {
            // A node that has no topology yet guesses. The sentinels check the deployment.
            let deployment = ctx.topology.and_then(|topology| topology.deployment_of(node.node));
            let by =
                Proposer { member: node, deployment: deployment.unwrap_or(Deployment::Cluster) };
            propose(Entry::ChangeState { by, kind, version, edit: StateEdit::Replace(payload) })
        }
        ClusterChange::Failover { force, accepts_split_brain } => {
            failover(ctx, force, accepts_split_brain)
        }
    }
}

fn to_ranges(slots: Vec<Slot>) -> SlotRanges {
    slots.into_iter().collect()
}

pub(super) fn has_keys(node: &Node) -> bool {
    node.keyspace.total_keys() > 0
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
fn del_slots(ctx: &ChangeContext<'_>, slots: SlotRanges) -> Result<Plan, String> {
    let owner = slots
        .slots()
        .next()
        .zip(ctx.topology)
        .and_then(|(first, topology)| topology.owner_of(first));
    let other_owner =
        owner.filter(|owner| owner.slots.includes(&slots) && !owner.members.contains(&ctx.me.node));
    let Some(owner) = other_owner else { return propose(Entry::DelSlots { node: ctx.me, slots }) };
    let is_lost = owner.is_lost(&super::health(ctx.node));
    let master_node = ctx.topology.and_then(|topology| topology.nodes.get(&owner.master.node));
    if is_lost && master_node.is_some_and(|master_node| master_node.member() == owner.master) {
        return propose(Entry::DelSlots { node: owner.master, slots });
    }
    let is_half_moved =
        |slot| ctx.node.cluster.open_slots.is_or_was_open(slot) || has_keys_in(ctx.node, slot);
    if is_lost || (ctx.role != NodeRole::Replica && slots.slots().all(is_half_moved)) {
        ctx.node.cluster.open_slots.disown(&slots);
        return Ok(Plan::Done("OK".to_owned()));
    }
    propose(Entry::DelSlots { node: ctx.me, slots })
}

fn add_slots(ctx: &ChangeContext<'_>, slots: SlotRanges) -> Result<Plan, String> {
    if ctx.node.cluster.open_slots.take_disowned(&slots) {
        return propose(Entry::GiveSlots { by: ctx.me, slots, to: ctx.me.node });
    }
    propose(Entry::AddSlots { node: ctx.me, slots })
}

/// Whether the node holds keys of this slot, in any database.
pub fn has_keys_in(node: &Node, slot: Slot) -> bool {
    (0..node.keyspace.databases())
        .any(|db| node.keyspace.next_used_slot(DbIndex(db), slot) == Some(slot))
}

/// Without sentinels, the slot's state is kept only on this node.
fn open_slot(ctx: &ChangeContext<'_>, slot: Slot, open: Option<OpenSlot>) -> Result<Plan, String> {
    if open.is_some() && !ctx.has_sentinels {
        return Ok(Plan::Done("OK".to_owned()));
    }
    propose(Entry::SetOpenSlot { by: ctx.me, slot: slot.get(), open })
}

/// Refuses to forget a live master that is importing a slot: it has the only copy of the migrated
/// keys.
fn forget(ctx: &ChangeContext<'_>, other: NodeId) -> Result<Plan, String> {
    let imported = ctx.topology.and_then(|topology| {
        let shard = topology.shard_of(other).filter(|shard| shard.master.node == other)?;
        topology
            .moves
            .open_slots_of(shard.id)
            .find(|(_, open)| matches!(open, OpenSlot::Importing(_)))
    });
    match imported {
        Some((slot, _)) if super::health(ctx.node).of(other).liveness != Liveness::Failed => {
            Err(format!(
                "ERR The node is importing slot {slot}: finish that with redis-cli --cluster fix"
            ))
        }
        _ => propose(Entry::Forget { by: ctx.me.node, node: other }),
    }
}

fn flush_slots(ctx: &ChangeContext<'_>) -> Result<Plan, String> {
    if has_keys(ctx.node) {
        return Err("ERR DB must be empty to perform CLUSTER FLUSHSLOTS.".to_owned());
    }
    let shard = ctx.topology.and_then(|topology| topology.shard_of(ctx.me.node));
    match shard.filter(|shard| shard.master == ctx.me && !shard.slots.is_empty()) {
        Some(shard) => propose(Entry::DelSlots { node: ctx.me, slots: shard.slots.clone() }),
        None => Ok(Plan::Done("OK".to_owned())),
    }
}

fn reset(ctx: &ChangeContext<'_>) -> Result<Plan, String> {
    // A just-forgotten replica is in no shard, but its data is still only a copy.
    let is_forgotten =
        ctx.role == NodeRole::Unassigned && ctx.node.replication.shard_epoch().is_some();
    if ctx.role != NodeRole::Replica && !is_forgotten && has_keys(ctx.node) {
        return Err(
            "ERR CLUSTER RESET can't be called with master nodes containing keys".to_owned()
        );
    }
    Ok(reset_and_flush(ctx))
}

fn reset_and_flush(ctx: &ChangeContext<'_>) -> Plan {
    let entry = Box::new(Entry::Reset { node: ctx.me });
    Plan::Propose { entry, reply: "OK".to_owned(), then_flush: true }
}

fn move_slots(ctx: &ChangeContext<'_>, slots: SlotRanges, to: NodeId) -> Result<Plan, String> {
    let topology = ctx.topology.ok_or("ERR this node has no cluster topology yet")?;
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

fn bump_epoch(ctx: &ChangeContext<'_>) -> Result<Plan, String> {
    let Some(topology) = ctx.topology else {
        return Err("ERR this node has no cluster topology yet".to_owned());
    };
    let highest = topology.current_epoch();
    let has_highest = |shard: &&Shard| topology.config_epoch(shard) == highest;
    let is_unique = topology.shards.values().filter(has_highest).count() == 1;
    if is_unique && topology.shard_of(ctx.me.node).is_some_and(|shard| has_highest(&shard)) {
        return Ok(Plan::Done(format!("STILL {highest}")));
    }
    let reply = format!("BUMPED {}", highest.next());
    // A replica has the epoch of its master.
    let node = topology.shard_of(ctx.me.node).map_or(ctx.me, |shard| shard.master);
    let entry = Box::new(Entry::BumpEpoch { node });
    Ok(Plan::Propose { entry, reply, then_flush: false })
}

fn failover(
    ctx: &ChangeContext<'_>,
    force: bool,
    accepts_split_brain: bool,
) -> Result<Plan, String> {
    let shard = ctx.topology.and_then(|topology| topology.shard_of(ctx.me.node));
    let is_halted =
        ctx.role == NodeRole::Halted && shard.is_some_and(|shard| shard.master != ctx.me);
    if ctx.role != NodeRole::Replica && !is_halted {
        return Err("ERR You should send CLUSTER FAILOVER to a replica".to_owned());
    }
    if !force && !ctx.node.replication.is_link_up() {
        return Err("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE".to_owned());
    }
    let disk = ctx.node.persistence.disk.status();
    if !force && !disk.is_healthy() {
        return Err(format!(
            "ERR this node's disk is {}: {}",
            disk.name(),
            ctx.node.persistence.disk.cause()
        ));
    }
    let myself = ctx.topology.and_then(|topology| topology.nodes.get(&ctx.me.node));
    if !force && myself.is_some_and(|myself| ctx.node.cluster.directory.is_dns_stale(&myself.host))
    {
        return Err("TRYAGAIN DNS does not return this node's address yet".to_owned());
    }
    Ok(Plan::Failover(match (force, accepts_split_brain) {
        (false, _) => FailoverMode::HandOver,
        (true, false) => FailoverMode::Takeover,
        (true, true) => FailoverMode::UnfencedTakeover,
    }))
}

/// Flushes the data of a node that has left its shard.
pub(super) async fn flush_data(node: &Arc<Node>) {
    let had_keys = has_keys(node);
    let flush = || {
        let detached = node.keyspace.flush(DbSet::All);
        node.reset_region_state(|| ());
        node.tracking.flush();
        detached
    };
    let detached = node.barrier.run(flush).await;
    node.housekeeping.lazy_free.drop_later(detached);
    if had_keys {
        // The flush is not in the replication log. A restart must not bring the keys back.
        node.persistence.aof.schedule_rewrite();
        saves::on_flush_all(node);
    }
}
