//! Derives history events by comparing the topologies before and after a log entry.

use std::collections::BTreeSet;

use slotward_topology::{
    Deployment, Shard, SharedState, SharedStateKind, Sharing, SlotRanges, Topology,
};
use slotward_types::NodeId;

use super::{ClusterEvent, EventKind, SlotTransfer, address, address_of};

/// Maximum number of names listed in an event. The rest are only counted.
const NAMES_MAX: usize = 8;

/// Returns the events that lead from one topology to the next. `is_down` reports whether a node is
/// unreachable from this sentinel.
pub(crate) fn changes(
    before: &Topology,
    after: &Topology,
    is_down: impl Fn(NodeId) -> bool,
) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    diff_nodes(before, after, &mut events);
    for shard in after.shards.values() {
        match before.shards.get(&shard.id) {
            Some(old) if old == shard => {}
            Some(old) => diff_shard(before, old, after, shard, &is_down, &mut events),
            None => {
                let master = address_of(after, shard.master.node);
                let text = format!("{master} is the master of the new shard {}", shard.name);
                let event = ClusterEvent::new(EventKind::Placed, text).with_address(master);
                events.push(event.with_shard(shard));
            }
        }
    }
    diff_slots(before, after, &mut events);
    diff_moves(before, after, &mut events);
    events.extend(super::regions::changes(before, after));
    diff_deployments(before, after, &mut events);
    if before.timing != after.timing {
        let text = "the failover timing has changed";
        events.push(ClusterEvent::new(EventKind::Settings, text));
    }
    events.iter_mut().for_each(|event| event.version = after.version);
    events
}

fn diff_nodes(before: &Topology, after: &Topology, events: &mut Vec<ClusterEvent>) {
    for node in after.nodes.values() {
        let name = address(node);
        let Some(old) = before.nodes.get(&node.id) else {
            let text = format!("{name} registered");
            events.push(ClusterEvent::new(EventKind::Joined, text).with_address(name));
            continue;
        };
        if address(old) != name {
            let text = format!("{} changed its address to {name}", address(old));
            events.push(ClusterEvent::new(EventKind::Readdressed, text).with_address(name.clone()));
        }
        if old.incarnation != node.incarnation {
            let text = format!("{name} restarted");
            events.push(ClusterEvent::new(EventKind::Restarted, text).with_address(name));
        }
    }
    for node in before.nodes.values().filter(|node| !after.nodes.contains_key(&node.id)) {
        let text = format!("{} was removed from the cluster", address(node));
        events.push(ClusterEvent::new(EventKind::Forgotten, text).with_node(node));
    }
}

fn diff_shard(
    before: &Topology,
    old: &Shard,
    after: &Topology,
    shard: &Shard,
    is_down: &impl Fn(NodeId) -> bool,
    events: &mut Vec<ClusterEvent>,
) {
    let master = address_of(after, shard.master.node);
    let mut emit = |kind, node: NodeId, text: String| {
        let event = ClusterEvent::new(kind, text).with_address(address_of(after, node));
        events.push(event.with_shard(shard));
    };
    if old.epoch != shard.epoch && old.master.node == shard.master.node {
        let text = format!("{master} remains master in epoch {}", shard.epoch);
        emit(EventKind::Confirmed, shard.master.node, text);
    }
    for &node in shard.members.difference(&old.members) {
        let text = format!("{} replicates {master}", address_of(after, node));
        emit(EventKind::Placed, node, text);
    }
    for &node in old.members.difference(&shard.members) {
        let text = format!("{} has left {}", address_of(before, node), shard.name);
        emit(EventKind::Left, node, text);
    }
    let in_sync_nodes = |shard: &Shard| -> BTreeSet<NodeId> {
        shard.in_sync.members.iter().map(|member| member.node).collect()
    };
    let previous = in_sync_nodes(old);
    let current = in_sync_nodes(shard);
    for &node in current.difference(&previous).filter(|node| **node != shard.master.node) {
        let text = format!("{} is in sync and promotable", address_of(after, node));
        emit(EventKind::Promotable, node, text);
    }
    for &node in previous.difference(&current).filter(|node| shard.members.contains(node)) {
        let text = format!("{} is no longer promotable", address_of(after, node));
        emit(EventKind::NotPromotable, node, text);
    }
    if old.master.node != shard.master.node {
        events.push(promotion_event(before, old, after, shard, is_down));
    }
    for takeover in shard.takeovers.iter().filter(|takeover| {
        let is_known = |old: &&slotward_topology::PromotionRecord| old.epoch == takeover.epoch;
        let known = old.takeovers.iter().find(is_known);
        takeover.cut.exact && known.is_some_and(|known| !known.cut.exact)
    }) {
        let from = address_of(after, takeover.from.node);
        let lost = takeover.cut.lost_bytes();
        let text = match lost {
            0 => format!("no writes were lost in the failover from {from}"),
            _ => {
                format!("the failover from {from} lost {lost} bytes of unreplicated writes")
            }
        };
        let event = ClusterEvent::new(EventKind::Lost, text).with_address(from);
        let epoch = Some(takeover.epoch.0);
        events.push(ClusterEvent { lost_bytes: Some(lost), epoch, ..event.with_shard(shard) });
    }
}

fn promotion_event(
    before: &Topology,
    old: &Shard,
    after: &Topology,
    shard: &Shard,
    is_down: &impl Fn(NodeId) -> bool,
) -> ClusterEvent {
    let to = address_of(after, shard.master.node);
    let from = address_of(before, old.master.node);
    let takeover = shard.last_promotion().filter(|takeover| takeover.epoch == shard.epoch);
    let cut = takeover.map(|takeover| takeover.cut);
    // Derive the reason from the log where possible, so that all sentinels report the same one.
    let has_restarted =
        after.nodes.get(&old.master.node).is_some_and(|node| node.member() != old.master);
    let why = match cut.map(|cut| cut.exact) {
        Some(true) => "which handed over",
        _ if has_restarted => "which has restarted",
        None if !is_down(old.master.node) => "which handed over",
        _ => "which is unreachable",
    };
    let lost = match cut.map(|cut| (cut.lost_bytes(), cut.exact)) {
        None | Some((0, false)) => String::new(),
        Some((0, true)) => "; no writes were lost".to_owned(),
        Some((bytes, true)) => format!("; {bytes} bytes of its writes were lost"),
        Some((bytes, false)) => format!("; at least {bytes} bytes of its writes were lost"),
    };
    let text = format!("{to} replaced master {from}, {why}{lost}");
    let event = ClusterEvent::new(EventKind::Promoted, text).with_address(to).with_shard(shard);
    ClusterEvent { lost_bytes: cut.map(|cut| cut.lost_bytes()), ..event }
}

/// Adds events for slot ownership changes.
fn diff_slots(before: &Topology, after: &Topology, events: &mut Vec<ClusterEvent>) {
    let name = |shard: &Shard| Some(shard.name.clone());
    let changed =
        |shard: &&Shard| before.shards.get(&shard.id).is_none_or(|old| old.slots != shard.slots);
    let mut emit = |transfer: SlotTransfer, shard: &Shard| {
        events.push(ClusterEvent::slots_moved(transfer).with_shard(shard));
    };
    for shard in after.shards.values().filter(changed) {
        let mut gained = shard.slots.clone();
        if let Some(old) = before.shards.get(&shard.id) {
            gained.remove(&old.slots);
        }
        for old in before.shards.values() {
            let slots = old.slots.intersection(&gained);
            if !slots.is_empty() {
                gained.remove(&slots);
                emit(SlotTransfer { slots, from: name(old), to: name(shard) }, shard);
            }
        }
        if !gained.is_empty() {
            emit(SlotTransfer { slots: gained, from: None, to: name(shard) }, shard);
        }
    }
    for old in before.shards.values() {
        let current = after.shards.get(&old.id);
        if current.is_some_and(|current| current.slots == old.slots) {
            continue;
        }
        let mut released = old.slots.clone();
        for shard in after.shards.values().filter(|shard| shard.slots.intersects(&old.slots)) {
            released.remove(&shard.slots);
        }
        if !released.is_empty() {
            emit(SlotTransfer { slots: released, from: name(old), to: None }, old);
        }
    }
}

fn diff_moves(before: &Topology, after: &Topology, events: &mut Vec<ClusterEvent>) {
    let previous = &before.moves.running;
    let current = &after.moves.running;
    let name = |topology: &Topology, id| {
        topology.shards.get(&id).map_or_else(|| "?".to_owned(), |shard| shard.name.clone())
    };
    let mut emit = |kind, shard: Option<&Shard>, text: String| {
        let event = ClusterEvent::new(kind, text);
        events.push(match shard {
            Some(shard) => event.with_shard(shard),
            None => event,
        });
    };
    for (id, slot_move) in current.iter().filter(|(id, _)| !previous.contains_key(id)) {
        let from = name(after, slot_move.source);
        let to = name(after, slot_move.target);
        let text =
            format!("slots {} started moving from {from} to {to} (move {id})", slot_move.slots);
        emit(EventKind::SlotsMoving, after.shards.get(&slot_move.target), text);
    }
    let owns_slots = |slots: &SlotRanges, shard| {
        after.shards.get(&shard).is_some_and(|shard: &Shard| shard.slots.includes(slots))
    };
    for (id, slot_move) in previous.iter().filter(|(id, _)| !current.contains_key(id)) {
        if !owns_slots(&slot_move.slots, slot_move.target) {
            let from = name(before, slot_move.source);
            let text = format!("slots {} stay with {from} (move {id} cancelled)", slot_move.slots);
            emit(EventKind::SlotsStayed, after.shards.get(&slot_move.source), text);
        }
    }
}

/// Adds the events for changed users, settings, functions, indexes and keys.
fn diff_deployments(before: &Topology, after: &Topology, events: &mut Vec<ClusterEvent>) {
    let diff = |deployment, kind| {
        diff_shared_state(before.state_of(deployment, kind), after.state_of(deployment, kind), kind)
    };
    let Sharing::Separate(states) = &after.sharing else {
        return events.extend(
            SharedStateKind::ALL.map(|kind| diff(Deployment::Cluster, kind)).into_iter().flatten(),
        );
    };
    events.extend(diff(Deployment::Cluster, SharedStateKind::AuthKeys));
    for &deployment in states.keys() {
        let group = match deployment {
            Deployment::Cluster => None,
            Deployment::Group(shard) => after.shards.get(&shard),
            Deployment::Node(_) => continue,
        };
        let changes = SharedStateKind::PER_DEPLOYMENT.map(|kind| diff(deployment, kind));
        events.extend(changes.into_iter().flatten().map(|event| match group {
            Some(shard) => event.with_shard(shard),
            None => event,
        }));
    }
}

/// Returns the event for a change to cluster-wide state. Lists only names, because values may be
/// secret.
fn diff_shared_state(
    old: &SharedState,
    new: &SharedState,
    kind: SharedStateKind,
) -> Option<ClusterEvent> {
    if old.version == new.version {
        return None;
    }
    let (event, column) = match kind {
        SharedStateKind::Functions => {
            return Some(ClusterEvent::new(EventKind::Functions, "the functions have changed"));
        }
        SharedStateKind::Indexes => {
            return Some(ClusterEvent::new(EventKind::Indexes, "the search indexes have changed"));
        }
        SharedStateKind::Regions => return None,
        SharedStateKind::AuthKeys => {
            return Some(ClusterEvent::new(
                EventKind::Settings,
                "the member authentication keys have changed",
            ));
        }
        // ACL lines have the form `user NAME …`, configuration lines `NAME …`.
        SharedStateKind::Users => (EventKind::Users, 1),
        SharedStateKind::Settings => (EventKind::Settings, 0),
    };
    let lines = |payload| -> BTreeSet<&[u8]> { <[u8]>::split(payload, |b| *b == b'\n').collect() };
    let previous = lines(&old.payload);
    let current = lines(&new.payload);
    let word = |line: &&[u8]| {
        let word = line.split(|byte| *byte == b' ').nth(column)?;
        (!word.is_empty()).then(|| String::from_utf8_lossy(word).into_owned())
    };
    let names: BTreeSet<String> =
        previous.symmetric_difference(&current).filter_map(word).collect();
    let omitted_count = names.len().saturating_sub(NAMES_MAX);
    let mut name_list = names.into_iter().take(NAMES_MAX).collect::<Vec<_>>().join(", ");
    if omitted_count > 0 {
        name_list += &format!(" and {omitted_count} more");
    }
    let text = match old.version {
        // Before the first version, each node used its local state.
        0 => format!("these {kind} are now cluster-wide: {name_list}"),
        _ => format!("{kind} have changed: {name_list}"),
    };
    Some(ClusterEvent::new(event, text))
}

#[cfg(test)]
mod tests {
    use slotward_topology::{ClientEndpoints, DivergencePoint, Member, NodeKind};
    use slotward_types::{Epoch, Incarnation, ReplOffset};

    use super::*;
    use crate::entry::{Entry, PromotionBasis, Registration};
    use crate::state::apply;

    fn member(number: u8) -> Member {
        Member { node: NodeId::from_bytes([number; 20]), incarnation: Incarnation(1) }
    }

    fn register(number: u8) -> Entry {
        Entry::Register(Registration {
            member: member(number),
            host: "h".to_owned(),
            port: number.into(),
            cport: 0,
            tls_port: 0,
            kind: NodeKind::Cluster,
            zone: String::new(),
            priority: 100,
            for_clients: ClientEndpoints::default(),
        })
    }

    fn slots(first: u16, last: u16) -> SlotRanges {
        SlotRanges::try_from(vec![(first, last)]).unwrap()
    }

    /// Checks the events of each entry, formatted as `kind: text`.
    #[test]
    fn each_entry_produces_its_events() {
        let mut topology = Topology::default();
        let meet = |port| Entry::Meet { by: member(1).node, host: "h".to_owned(), port };
        let add = |number, slots| Entry::AddSlots { node: member(number), slots };
        let common = |kind, version, text: &str| Entry::SetCommon {
            kind,
            version,
            payload: text.as_bytes().to_vec(),
        };
        let cut = DivergencePoint { taken: ReplOffset(90), end: ReplOffset(100), exact: false };
        let (shard, epoch) = (slotward_topology::ShardId(1), Epoch(1));
        let steps: [(Entry, &[&str]); 12] = [
            (register(1), &["Joined: h:1 registered"]),
            (register(2), &["Joined: h:2 registered"]),
            (meet(2), &[]),
            (
                add(1, slots(0, 9)),
                &[
                    "Placed: h:1 is the master of the new shard shard-1",
                    "SlotsMoved: shard-1 was assigned slots 0-9",
                ],
            ),
            (
                Entry::Replicate { node: member(2), master: member(1).node },
                &["Placed: h:2 replicates h:1"],
            ),
            (
                Entry::SetInSync {
                    shard,
                    epoch,
                    version: 1,
                    by: member(1),
                    members: [member(1), member(2)].into(),
                },
                &["Promotable: h:2 is in sync and promotable"],
            ),
            (
                Entry::Promote {
                    shard,
                    epoch,
                    to: member(2),
                    basis: PromotionBasis::RanOut,
                    cut: Some(cut),
                },
                &[
                    "Promoted: h:2 replaced master h:1, which is unreachable; at least 10 bytes of its writes were lost",
                ],
            ),
            (
                Entry::ReportEnd { shard, epoch: Epoch(2), by: member(1), end: ReplOffset(120) },
                &["Lost: the failover from h:1 lost 30 bytes of unreplicated writes"],
            ),
            (
                Entry::DelSlots { node: member(2), slots: slots(8, 9) },
                &["SlotsMoved: shard-1 released slots 8-9"],
            ),
            (
                common(SharedStateKind::Settings, 0, "maxmemory 1gb\nmasterauth secret\n"),
                &["Settings: these settings are now cluster-wide: masterauth, maxmemory"],
            ),
            (
                common(SharedStateKind::Settings, 1, "maxmemory 2gb\nmasterauth secret\n"),
                &["Settings: settings have changed: maxmemory"],
            ),
            (
                common(SharedStateKind::Users, 0, "user alice on\nuser default on\n"),
                &["Users: these users are now cluster-wide: alice, default"],
            ),
        ];
        for (index, (entry, want)) in (1..).zip(steps) {
            let before = topology.clone();
            apply(&mut topology, index, &entry).unwrap_or_else(|why| panic!("{entry:?}: {why}"));
            let events = changes(&before, &topology, |node| node == member(1).node);
            let actual: Vec<String> =
                events.iter().map(|event| format!("{:?}: {}", event.kind, event.text)).collect();
            assert_eq!(actual, want, "{entry:?}");
            assert!(events.iter().all(|event| event.version == index));
        }
    }

    #[test]
    fn consecutive_slot_transfers_merge_into_one_event() {
        let transfer = |slot, from: &str| {
            ClusterEvent::slots_moved(SlotTransfer {
                slots: slots(slot, slot),
                from: Some(from.to_owned()),
                to: Some("b".to_owned()),
            })
        };
        let mut event = transfer(1, "a");
        assert!(event.try_merge(&transfer(2, "a")) && event.try_merge(&transfer(4, "a")));
        assert!(!event.try_merge(&transfer(5, "c")), "of another shard");
        assert_eq!(event.text, "slots 1-2 4 moved from a to b");
    }
}
