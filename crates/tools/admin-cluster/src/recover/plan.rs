//! Computes the recovery steps from a survey. Performs no I/O.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use slotward_topology::to_ranges;
use slotward_types::Slot;

use super::survey::{Node, Probe, Ranges, Shard, Status, StoredTopology, Survey, Unreachable};

/// Probe results by address.
pub(super) type Probes = BTreeMap<String, Probe>;

/// A node affected by a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Target {
    pub(super) id: String,
    pub(super) address: String,
}

/// A master and the slots that it gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct SlotAssignment {
    pub(super) node: Target,
    pub(super) slots: Ranges,
}

/// Reassigns a lost shard's slots to other nodes, without their keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Recreation {
    pub(super) shard: String,
    pub(super) heirs: Vec<SlotAssignment>,
    /// Spare nodes that become replicas of the first new owner.
    pub(super) replicas: Vec<Target>,
    /// The dead nodes, the master last.
    pub(super) forget: Vec<Target>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub(super) enum Action {
    Rebuild { node: String, version: u64 },
    Promote { shard: String, node: Target },
    Recreate(Recreation),
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Step {
    #[serde(flatten)]
    pub(super) action: Action,
    /// The step's data loss, as a sentence.
    pub(super) loses: String,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// Problems that no step solves, with advice.
    pub(super) blocked: Vec<String>,
    /// The nodes that a rebuild leaves out.
    pub(super) unreachable: Vec<Unreachable>,
    /// Nodes that may still serve, and that the steps would not stop.
    pub(super) unfenced: Vec<String>,
    /// The cluster is likely to change by itself: a longer wait may save data.
    pub(super) in_flux: bool,
}

impl Plan {
    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty() && self.blocked.is_empty()
    }

    pub(super) fn actions(&self) -> impl Iterator<Item = &Action> {
        self.steps.iter().map(|step| &step.action)
    }

    pub(super) fn rebuilds(&self) -> bool {
        self.actions().any(|action| matches!(action, Action::Rebuild { .. }))
    }
}

impl From<&Node> for Target {
    fn from(node: &Node) -> Target {
        Target { id: node.id.clone(), address: node.address.clone() }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Rebuild { node, version } => write!(
                f,
                "Rebuild the sentinel group from the topology of {node} (version {version})."
            ),
            Action::Promote { shard, node } => {
                write!(f, "Promote {} to master of {shard}.", node.address)
            }
            Action::Recreate(Recreation { shard, heirs, replicas, forget }) => {
                let heirs = heirs.iter().map(|SlotAssignment { node, slots }| {
                    format!("{} gets {} slots", node.address, expand_ranges(slots).count())
                });
                let replicas =
                    replicas.iter().map(|node| format!("{} becomes its replica", node.address));
                let forget = forget
                    .iter()
                    .map(|node| format!("node {:.8} ({}) is forgotten", node.id, node.address));
                let parts: Vec<String> = heirs.chain(replicas).chain(forget).collect();
                write!(f, "Give up {shard}, which has no live node: {}.", parts.join(", "))
            }
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n   {}", self.action, self.loses)
    }
}

pub(super) fn expand_ranges(slots: &[(u16, u16)]) -> impl Iterator<Item = u16> {
    slots.iter().flat_map(|(first, last)| *first..=*last)
}

/// Plans the next steps. A rebuild is planned on its own, since later steps depend on the new
/// group's view.
pub(super) fn plan(survey: &Survey) -> Plan {
    let mut plan = Plan::default();
    let Some((node, newest)) = survey.newest() else {
        plan.blocked.push(format!("no node returns a topology: {}", survey.errors()));
        return plan;
    };
    let is_newer = survey.is_newer(newest);
    let is_blank = survey.status.as_ref().is_some_and(|status| status.shards.is_empty());
    if !survey.has_quorum() || survey.is_ahead() || (is_newer && is_blank) {
        let loses = rebuild_risk(&survey.unreachable, &later_masters(survey, newest));
        let action = Action::Rebuild { node: node.clone(), version: newest.version };
        plan.steps.push(Step { action, loses });
        plan.unreachable.clone_from(&survey.unreachable);
        let silent = survey.unreachable.iter().map(|node| &node.address);
        plan.unfenced.extend(silent.filter(|it| !survey.is_vacated(it)).cloned());
        return plan;
    }
    match &survey.status {
        Some(status) if !is_newer => {
            plan_shards(&mut plan, status, &survey.probes);
            plan.unfenced =
                plan.actions().filter_map(|it| unfenced_master(survey, status, it)).collect();
        }
        _ => {
            plan.blocked.push("the sentinels return no current status: try again".to_owned());
            plan.in_flux = true;
        }
    }
    plan
}

/// The address of the master that the action replaces, if it may go on serving.
fn unfenced_master(survey: &Survey, status: &Status, action: &Action) -> Option<String> {
    let (Action::Promote { shard, .. } | Action::Recreate(Recreation { shard, .. })) = action
    else {
        return None;
    };
    let shard = status.shards.iter().find(|it| it.name == *shard)?;
    let master = shard.members.first()?;
    let is_fenced = match shard.fencing.as_deref()? {
        "possible" => true,
        "unknown" => {
            survey.vacant.contains(&master.address) || is_replaced(master, status, &survey.probes)
        }
        _ => false,
    };
    (!is_fenced).then(|| master.address.clone())
}

/// The serving masters that the sentinels have adopted since they lost this topology.
fn later_masters<'a>(survey: &'a Survey, topology: &StoredTopology) -> Vec<&'a str> {
    let serving =
        survey.status.iter().flat_map(|status| &status.shards).filter(|shard| shard.serves());
    let masters = serving.filter_map(|shard| shard.members.first());
    let later = masters.filter(|master| topology.nodes.iter().all(|node| node.id != master.id));
    later.map(|master| master.address.as_str()).collect()
}

/// What a rebuild may lose, if some nodes could not be asked for their topology, or are not in it.
fn rebuild_risk(unreachable: &[Unreachable], later_masters: &[&str]) -> String {
    if !later_masters.is_empty() {
        let others =
            if unreachable.is_empty() { String::new() } else { rebuild_risk(unreachable, &[]) };
        let names = later_masters.join(", ");
        let later =
            format!("The keys written to {names} since then go to a rollback file. {others}");
        return later.trim_end().to_owned();
    }
    if unreachable.is_empty() {
        return "Every node has replied, and none has a newer topology. No keys are lost."
            .to_owned();
    }
    let addresses: Vec<&str> = unreachable.iter().map(|node| node.address.as_str()).collect();
    format!(
        "Unreachable nodes may know of later failovers or slot moves ({}). The rebuild would undo \
         those: clients would no longer find the keys that were moved or written since, and the \
         nodes would put them into rollback files when they return. Start these nodes first if you \
         can. Otherwise make sure that they and the missing sentinels are down, and not just cut off.",
        addresses.join(", ")
    )
}

/// Reports serving masters that cannot persist their data. They hand over by themselves if they can.
fn report_disk_faults(plan: &mut Plan, status: &Status) {
    for shard in status.shards.iter().filter(|shard| shard.serves()) {
        let Some((master, replicas)) = shard.members.split_first() else { continue };
        let Some(fault) = master.disk_fault() else { continue };
        let is_successor = |node: &Node| node.is_live() && node.disk_fault().is_none();
        let advice = if replicas.iter().any(is_successor) {
            plan.in_flux = true;
            "a replica takes over once it is in sync"
        } else {
            "repair it, or add a replica with a healthy disk, which then takes over"
        };
        let name = &shard.name;
        let address = &master.address;
        plan.blocked.push(format!("{name}: the disk of its master {address} is {fault}: {advice}"));
    }
}

fn plan_shards(plan: &mut Plan, status: &Status, probes: &Probes) {
    report_disk_faults(plan, status);
    let mut lost = Vec::new();
    for shard in status.shards.iter().filter(|shard| !shard.serves()) {
        let name = &shard.name;
        let is_loading = |node: &&Node| probes.get(&node.address).is_some_and(|it| it.loading);
        let detached = shard.members.iter().find(|node| {
            !node.is_live() && may_be_running(node, probes) && !is_replaced(node, status, probes)
        });
        let is_cluster = !shard.slots.is_empty() || shard.members.iter().any(|node| node.met);
        plan.in_flux |= detached.is_some();
        if let Some(node) = shard.members.iter().find(is_loading) {
            plan.blocked.push(format!("{name}: {} is loading its data: wait for it", node.address));
        } else if let Some(best) = best_copy(shard) {
            // An automatic failover is possible.
            plan.in_flux |= best.promotable && best.id != shard.master;
            plan.steps.push(promotion(shard, best, detached));
        } else if let Some(node) = detached {
            plan.blocked.push(format!(
                "{name}: {} runs but is not connected to the sentinels: restore the connection, or stop it",
                node.address
            ));
        } else if !is_cluster {
            plan.blocked.push(format!("{name}: no node of this group runs: start one"));
        } else if shard.all_failed() {
            lost.push(shard);
        } else {
            plan.blocked.push(format!("{name}: its nodes are not marked as failed yet: try again"));
            plan.in_flux = true;
        }
    }
    let owned: usize = status.shards.iter().map(|shard| expand_ranges(&shard.slots).count()).sum();
    if lost.is_empty() && (1..usize::from(Slot::COUNT)).contains(&owned) {
        let missing = usize::from(Slot::COUNT) - owned;
        plan.blocked.push(format!(
            "{missing} slots have no owner: assign them with redis-cli --cluster fix"
        ));
    }
    for step in recreations(status, probes, &lost) {
        match step {
            Ok(step) => plan.steps.push(step),
            Err(problem) => plan.blocked.push(problem),
        }
    }
}

/// Whether the process at this node's address may be this node.
fn may_be_running(node: &Node, probes: &Probes) -> bool {
    let probe = probes.get(&node.address);
    probe.is_some_and(|probe| probe.id.as_ref().is_none_or(|id| *id == node.id))
}

/// Whether a shard has slots and no live node.
pub(super) fn is_lost(shard: &Shard, probes: &Probes) -> bool {
    !shard.slots.is_empty()
        && shard.all_failed()
        && !shard.members.iter().any(|node| may_be_running(node, probes))
}

/// Whether another node has this one's address, which means that its data directory is gone.
pub(super) fn is_replaced(node: &Node, status: &Status, probes: &Probes) -> bool {
    let registered = status.nodes().filter(|other| other.address == node.address);
    let probed_id = probes.get(&node.address).and_then(|probe| probe.id.as_ref());
    registered
        .filter(|other| other.is_live())
        .map(|other| &other.id)
        .chain(probed_id)
        .any(|id| *id != node.id)
}

/// The connected member with the newest data. A tie goes to a healthy disk.
fn best_copy(shard: &Shard) -> Option<&Node> {
    let connected = shard.members.iter().rev().filter(|node| node.is_live());
    connected.max_by_key(|node| {
        (node.history_epoch, node.offset, node.disk_fault().is_none(), node.promotable)
    })
}

fn promotion(shard: &Shard, best: &Node, detached: Option<&Node>) -> Step {
    let absent = || shard.members.iter().filter(|node| !node.is_live());
    let offset = best.offset.unwrap_or(0);
    let lag_bytes = absent()
        .filter(|node| node.history_epoch >= best.history_epoch)
        .filter_map(|node| node.offset?.checked_sub(offset))
        .max();
    let mut loses = match (absent().next(), lag_bytes) {
        (None, _) => "No member has newer data.".to_owned(),
        _ if offset == 0 => "It reports offset 0: all keys of the shard may be lost.".to_owned(),
        (_, Some(bytes @ 1..)) => format!("At least {bytes} bytes of writes are lost."),
        _ => "Writes that it has not received are lost; the sentinels know of none.".to_owned(),
    };
    if let Some(node) = detached {
        let address = &node.address;
        loses += &format!(" {address} runs without its sentinels and may have newer data.");
    }
    if let Some(fault) = best.disk_fault() {
        loses +=
            &format!(" Its disk is {fault}, so it hands over once a healthy replica is in sync.");
    }
    Step { action: Action::Promote { shard: shard.name.clone(), node: best.into() }, loses }
}

/// Empty nodes in no shard. One at the address of a member of a shard that is not `lost` is left for that shard.
fn spares(status: &Status, probes: &Probes, lost: &[&Shard]) -> Vec<Target> {
    let kept = status.shards.iter().filter(|shard| lost.iter().all(|it| it.name != shard.name));
    let reserved: Vec<&String> =
        kept.flat_map(|shard| &shard.members).map(|node| &node.address).collect();
    let mut spares: Vec<Target> = Vec::new();
    for (address, probe) in probes.iter().filter(|(_, probe)| probe.empty) {
        let Some(id) = &probe.id else { continue };
        let spare = match status.node(id) {
            Some(node) if node.is_live() && status.shard_of(id).is_none() => node.into(),
            None if probe.alone => Target { id: id.clone(), address: address.clone() },
            _ => continue,
        };
        if !reserved.contains(&&spare.address) && spares.iter().all(|other| other.id != *id) {
            spares.push(spare);
        }
    }
    spares
}

/// For each lost shard, the step that re-creates it, or why there is none.
pub(super) fn recreations(
    status: &Status,
    probes: &Probes,
    lost: &[&Shard],
) -> Vec<Result<Step, String>> {
    // An interrupted recovery leaves a dead shard without slots, and slots without an owner.
    let mut owned = vec![false; usize::from(Slot::COUNT)];
    let all_slots = status.shards.iter().flat_map(|shard| expand_ranges(&shard.slots));
    all_slots.for_each(|slot| owned[usize::from(slot)] = true);
    let mut unowned = to_ranges((0..Slot::COUNT).filter(|slot| !owned[usize::from(*slot)]));
    let slots_of = |shard: &&Shard| {
        if shard.slots.is_empty() { std::mem::take(&mut unowned) } else { shard.slots.clone() }
    };
    let slots: Vec<Ranges> = lost.iter().map(slots_of).collect();

    // The new members of each shard, the master first.
    let mut member_lists = vec![Vec::new(); lost.len()];
    let mut spares = spares(status, probes, lost);
    let with_slots = || (0..lost.len()).filter(|index| !slots[*index].is_empty());
    for index in with_slots() {
        for member in &lost[index].members {
            member_lists[index]
                .extend(spares.extract_if(.., |spare| spare.address == member.address));
        }
    }
    for spare in spares {
        if let Some(index) = with_slots().min_by_key(|index| member_lists[*index].len()) {
            member_lists[index].push(spare);
        }
    }
    let all = lost.iter().zip(slots).zip(member_lists);
    all.map(|((shard, slots), new_members)| recreation(status, shard, slots, new_members)).collect()
}

fn recreation(
    status: &Status,
    shard: &Shard,
    slots: Ranges,
    new_members: Vec<Target>,
) -> Result<Step, String> {
    let count = expand_ranges(&slots).count();
    let (importers, slots) = split_imported(status, &slots);
    let mut new_members = new_members.into_iter().filter(|_| !slots.is_empty());
    let mut heirs = match new_members.next() {
        Some(node) => vec![SlotAssignment { node, slots: slots.clone() }],
        None => spread(status, &slots),
    };
    let except = if importers.is_empty() { "" } else { ", except those that had been migrated" };
    heirs.extend(importers);
    if heirs.is_empty() && count > 0 {
        return Err(format!("{}: no node can take its slots: start an empty one", shard.name));
    }
    let mut loses = match count {
        0 => "No keys are lost: it has no slots.".to_owned(),
        _ => format!("All keys of its {count} slots are lost{except}."),
    };
    for node in shard.members.iter().filter(|node| node.connected) {
        loses +=
            &format!(" {} may only hang or be cut off: make sure that it is down.", node.address);
    }
    let forget = shard.members.iter().rev().map(Target::from).collect();
    let shard = shard.name.clone();
    let action =
        Action::Recreate(Recreation { shard, heirs, replicas: new_members.collect(), forget });
    Ok(Step { action, loses })
}

/// Slots that were leaving key by key go to their targets, which have some of the keys. Also returns the other slots.
fn split_imported(status: &Status, slots: &[(u16, u16)]) -> (Vec<SlotAssignment>, Ranges) {
    let mut importers = Vec::new();
    let mut rest = expand_ranges(slots).collect::<Vec<_>>();
    for shard in status.shards.iter().filter(|shard| shard.serves()) {
        let slots = to_ranges(rest.extract_if(.., |slot| shard.importing.contains(slot)));
        let master = shard.members.first().filter(|_| !slots.is_empty());
        importers.extend(master.map(|master| SlotAssignment { node: master.into(), slots }));
    }
    (importers, to_ranges(rest.into_iter()))
}

/// Splits slots evenly across the serving masters.
fn spread(status: &Status, slots: &[(u16, u16)]) -> Vec<SlotAssignment> {
    let serving = status.shards.iter().filter(|shard| shard.serves() && !shard.slots.is_empty());
    let masters: Vec<&Node> = serving.filter_map(|shard| shard.members.first()).collect();
    let slots: Vec<u16> = expand_ranges(slots).collect();
    let parts = slots.chunks(slots.len().div_ceil(masters.len().max(1)).max(1));
    let assignment = |(node, part): (&Node, &[u16])| SlotAssignment {
        node: node.into(),
        slots: to_ranges(part.iter().copied()),
    };
    masters.into_iter().zip(parts).map(assignment).collect()
}

#[cfg(test)]
mod tests;
