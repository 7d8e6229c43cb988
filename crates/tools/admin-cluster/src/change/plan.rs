//! Plans for changes to a running cluster: pure functions of the state that its nodes report.

use std::fmt;

use anyhow::ensure;
use serde::Serialize;
use slotward_topology::cluster_nodes::NodeLine;
use slotward_topology::rebalance::{self, Owner, Transfer};
use slotward_topology::to_ranges;
use slotward_types::host_port;

use super::super::placement;

/// One step of a plan. Nodes are identified by address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub(super) enum Step {
    /// A node joins the cluster.
    Meet { node: String },
    /// A node becomes a replica of a master.
    Follow { node: String, master: String },
    /// A node outside cluster mode joins a group.
    Attend { node: String, group: String },
    /// A replica gets all data, and joins the in-sync set.
    Sync { node: String },
    /// Slots move from one master to another.
    Move { from: String, to: String, slots: Vec<(u16, u16)> },
    /// A replica takes over from its master.
    TakeOver { node: String, from: String },
    /// A node leaves the cluster.
    Forget { node: String },
    /// A command restarts a node.
    Restart { node: String, command: String },
    /// A node is shut down.
    Stop { node: String },
    /// A sentinel becomes a voter.
    Admit { sentinel: String },
    /// A sentinel gives up its vote.
    Retire { sentinel: String },
}

impl Step {
    /// The node whose role the step changes, or that gets its slots.
    pub(super) fn subject(&self) -> Option<&str> {
        match self {
            Step::Meet { node }
            | Step::Follow { node, .. }
            | Step::Attend { node, .. }
            | Step::Sync { node }
            | Step::Move { to: node, .. }
            | Step::TakeOver { node, .. }
            | Step::Restart { node, .. } => Some(node),
            Step::Forget { .. } | Step::Stop { .. } | Step::Admit { .. } | Step::Retire { .. } => {
                None
            }
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Meet { node } => write!(f, "{node} joins the cluster"),
            Step::Follow { node, master } => write!(f, "{node} follows {master}"),
            Step::Move { from, to, slots } => {
                let count: usize =
                    slots.iter().map(|(first, last)| usize::from(last - first) + 1).sum();
                let plural = if count == 1 { "slot goes" } else { "slots go" };
                write!(f, "{count} {plural} from {from} to {to}:")?;
                slots.iter().try_for_each(|(first, last)| {
                    if first == last { write!(f, " {first}") } else { write!(f, " {first}-{last}") }
                })
            }
            Step::TakeOver { node, from } => write!(f, "{node} takes over from {from}"),
            Step::Forget { node } => write!(f, "{node} leaves the cluster"),
            Step::Restart { node, command } => write!(f, "{node} is restarted: {command}"),
            Step::Attend { node, group } => write!(f, "{node} joins {group}"),
            Step::Sync { node } => write!(f, "{node} gets in sync"),
            Step::Stop { node } => write!(f, "{node} is shut down"),
            Step::Admit { sentinel } => write!(f, "the sentinel {sentinel} becomes a voter"),
            Step::Retire { sentinel } => write!(f, "the sentinel {sentinel} gives up its vote"),
        }
    }
}

/// The masters of a cluster that are up.
pub(super) fn masters(lines: &[NodeLine]) -> impl Iterator<Item = &NodeLine> {
    lines.iter().filter(|line| line.has_flag("master") && !line.has_flag("fail"))
}

/// The steps of [`rebalance::balance`].
pub(super) fn balance(
    owners: &mut [Owner],
    loads: &[f64],
    tolerance: f64,
) -> anyhow::Result<Vec<Step>> {
    let step =
        |Transfer { from, to, slots }| Step::Move { from, to, slots: to_ranges(slots.into_iter()) };
    Ok(rebalance::balance(owners, loads, tolerance)?.into_iter().map(step).collect())
}

/// Moves `count` slots to a node, taken from the sources in proportion to their slot counts.
///
/// # Errors
/// Fails if the sources have too few slots.
pub(super) fn move_count(from: &[Owner], to: &str, count: usize) -> anyhow::Result<Vec<Step>> {
    let all: usize = from.iter().map(|owner| owner.slots.len()).sum();
    ensure!(count <= all, "{count} slots were requested, but there are only {all}");
    let mut seen = 0;
    let mut taken = 0;
    let mut steps = Vec::new();
    for owner in from {
        seen += owner.slots.len();
        let part = count * seen / all.max(1) - taken;
        taken += part;
        let last = owner.slots[owner.slots.len() - part..].iter().copied();
        if part > 0 {
            let slots = to_ranges(last);
            steps.push(Step::Move { from: owner.address.clone(), to: to.to_owned(), slots });
        }
    }
    Ok(steps)
}

/// Moves these slots to a node from their current owners.
///
/// # Errors
/// Fails if one of the slots has no master.
pub(super) fn move_slots(owners: &[Owner], to: &str, slots: &[u16]) -> anyhow::Result<Vec<Step>> {
    let mut left = slots.len();
    let mut steps = Vec::new();
    for owner in owners {
        let owned: Vec<u16> =
            owner.slots.iter().copied().filter(|slot| slots.contains(slot)).collect();
        left -= owned.len();
        if owner.address != to && !owned.is_empty() {
            let from = owner.address.clone();
            let slots = to_ranges(owned.into_iter());
            steps.push(Step::Move { from, to: to.to_owned(), slots });
        }
    }
    ensure!(left == 0, "{left} of these slots have no master");
    Ok(steps)
}

/// Plans adding a replica to `master`, or to the master chosen by [placement].
pub(super) fn add_replica(
    lines: &[NodeLine],
    node: &str,
    master: Option<&NodeLine>,
    zone: impl Fn(&NodeLine) -> String,
) -> anyhow::Result<Vec<Step>> {
    let known = lines.iter().find(|line| line.address == node);
    ensure!(known.is_none_or(|line| line.slots.is_empty()), "{node} has slots: it is a master");
    let new_node = known.cloned().unwrap_or_else(|| NodeLine::new_node(node));
    // A member that runs but counts as down may have lost track of its sentinels.
    let meet = known.is_none_or(NodeLine::is_down).then(|| Step::Meet { node: node.to_owned() });
    let current_master = known.and_then(|line| line.master.as_ref());
    if current_master
        .is_some_and(|current_master| master.is_none_or(|master| master.id == *current_master))
    {
        return Ok(Vec::from_iter(meet));
    }
    let master = match master {
        Some(master) => master,
        None => placement::masters_for(&[new_node], lines, zone)?[0],
    };
    let follow = Step::Follow { node: node.to_owned(), master: master.address.clone() };
    Ok(meet.into_iter().chain([follow]).collect())
}

/// Makes the replicas of each master that gets its first slots sync before those slots arrive.
pub(super) fn sync_before_slots(lines: &[NodeLine], steps: &mut Vec<Step>) {
    for master in masters(lines).filter(|line| line.slots.is_empty()) {
        let is_arrival =
            |step: &Step| matches!(step, Step::Move { to, .. } if *to == master.address);
        let Some(first) = steps.iter().position(is_arrival) else { continue };
        let replicas = master.replicas(lines).filter(|line| !line.is_down());
        let syncs = replicas.map(|line| Step::Sync { node: line.address.clone() });
        let missing: Vec<Step> = syncs.filter(|step| !steps.contains(step)).collect();
        steps.splice(first..first, missing);
    }
}

/// Plans a node's removal: `moves` drains its slots, and its replicas are reassigned. Those that are
/// down cannot be, and leave with it.
pub(super) fn remove(
    lines: &[NodeLine],
    node: &NodeLine,
    moves: Vec<Step>,
    zone: impl Fn(&NodeLine) -> String,
) -> anyhow::Result<Vec<Step>> {
    let mut steps = moves;
    let others: Vec<NodeLine> = lines.iter().filter(|line| line.id != node.id).cloned().collect();
    let (down, replicas): (Vec<NodeLine>, Vec<NodeLine>) =
        node.replicas(lines).cloned().partition(NodeLine::is_down);
    // A node that has lost its directory shares its address with its former self.
    let forget = |node: &NodeLine| {
        let is_shared = lines.iter().any(|line| line.id != node.id && line.address == node.address);
        Step::Forget { node: if is_shared { &node.id } else { &node.address }.clone() }
    };
    steps.extend(down.iter().map(forget));
    let masters = placement::masters_for(&replicas, &others, zone)?;
    steps.extend(replicas.into_iter().zip(masters).map(|(replica, master)| Step::Follow {
        node: replica.address,
        master: master.address.clone(),
    }));
    steps.push(forget(node));
    Ok(steps)
}

/// Plans a rolling restart with `command`, substituting `{node}`, `{host}` and `{port}`: replicas
/// first, then each master after failing over to one of its replicas. `lines` has the running nodes.
///
/// # Errors
/// Fails if a master with slots has no replica, unless an outage is allowed.
pub(super) fn upgrade(
    lines: &[NodeLine],
    command: &str,
    allow_outage: bool,
) -> anyhow::Result<Vec<Step>> {
    let restart = |line: &NodeLine| {
        let (host, port) = host_port::split(&line.address).unwrap_or((&line.address, ""));
        let filled = command.replace("{node}", &line.address).replace("{host}", host);
        Step::Restart { node: line.address.clone(), command: filled.replace("{port}", port) }
    };
    let replicas = lines.iter().filter(|line| !line.has_flag("master"));
    let mut steps: Vec<Step> = replicas.map(restart).collect();
    for master in lines.iter().filter(|line| line.has_flag("master")) {
        match master.replicas(lines).next() {
            Some(replica) => steps.push(Step::TakeOver {
                node: replica.address.clone(),
                from: master.address.clone(),
            }),
            None => ensure!(
                allow_outage || master.slots.is_empty(),
                "{} has no replica that could take over; --allow-outage restarts it anyway",
                master.address
            ),
        }
        steps.push(restart(master));
    }
    Ok(steps)
}

#[cfg(test)]
mod tests;
