//! Node registration, and claiming and releasing groups of plain nodes.
//!
//! ```text
//!              claim                 its master registers
//! unknown ─────────────► claimed ────────────────────────► shard
//!    released ──────────►   │ release                        │ release
//!        ▲──────────────────┴────────────────────────────────┘
//! ```
//!
//! A group has exactly one authority at any log index: Redis Sentinel-style monitoring stops when
//! it is claimed, and the log's management stops when it is released. So a registration in flight
//! when a claim is dropped cannot create a second master beside one elected in the meantime.

use slotward_topology::{FormerMaster, Member, NodeKind, ReleasedGroup, Topology};
use slotward_types::{Epoch, NodeId};

use super::{ApplyResult, create_shard, refused};
use crate::entry::{Change, Registration, Rejected};

pub(super) fn register(topology: &mut Topology, new: &Registration) -> ApplyResult {
    if let Some(known) = topology.nodes.get(&new.member.node)
        && known.incarnation > new.member.incarnation
    {
        return Err(Rejected::StaleIncarnation);
    }
    let group = match &new.kind {
        NodeKind::Plain { group } => Some(group.clone()),
        NodeKind::Cluster => None,
    };
    check_kind(topology, new)?;
    if group.as_ref().is_some_and(|group| topology.unmanaged.released.contains_key(group)) {
        return refused("the sentinels have released this group: its nodes are plain servers");
    }
    let mut changes = forget_stale_node(topology, new);
    let known = topology.nodes.get(&new.member.node);
    let node = new.to_node(known);
    if known != Some(&node) {
        topology.nodes.insert(node.id, node);
        changes.push(Change::Node(new.member.node));
    }
    if let Some(group) = group {
        changes.extend(join_group(topology, new.member, group));
    }
    Ok(changes)
}

/// Rejects a shard member that switches between cluster and plain mode, and a plain group with the
/// name of a cluster shard.
fn check_kind(topology: &Topology, new: &Registration) -> Result<(), Rejected> {
    if let Some(known) = topology.nodes.get(&new.member.node)
        && known.kind != new.kind
        && topology.shard_of(new.member.node).is_some()
    {
        if let (NodeKind::Plain { group: old }, NodeKind::Plain { group: new }) =
            (&known.kind, &new.kind)
        {
            return refused(&format!(
                "the node belongs to the group {old}, which cannot be renamed to {new}: set shard-name back to {old}"
            ));
        }
        return refused("the node is in a shard; it cannot change between cluster and plain group");
    }
    let NodeKind::Plain { group } = &new.kind else { return Ok(()) };
    if group.is_empty() {
        return refused("the group of a plain node needs a name");
    }
    let same_name = topology.shards.values().find(|shard| shard.name == *group);
    let plain = |node: &NodeId| topology.nodes.get(node).is_some_and(|node| !node.is_cluster());
    if same_name.is_some_and(|shard| !shard.members.iter().all(plain)) {
        return refused("a shard of the cluster has the group's name");
    }
    Ok(())
}

/// Removes a stale node registered at the same address, if it is in no shard and never joined
/// through `CLUSTER MEET`. This happens when a node restarts with an empty directory.
fn forget_stale_node(topology: &mut Topology, new: &Registration) -> Vec<Change> {
    let stale = topology
        .node_at(&new.host, new.port)
        .filter(|node| node.id != new.member.node && !node.met)
        .map(|node| node.id)
        .filter(|&node| topology.shard_of(node).is_none());
    stale.map_or_else(Vec::new, |node| {
        topology.nodes.remove(&node);
        vec![Change::NodeForgotten(node)]
    })
}

fn join_group(topology: &mut Topology, member: Member, group: String) -> Vec<Change> {
    match topology.shards.values_mut().find(|shard| shard.name == group) {
        Some(shard) if shard.members.contains(&member.node) => Vec::new(),
        Some(shard) => {
            shard.members.insert(member.node);
            vec![Change::Members(shard.id)]
        }
        None => {
            topology.unmanaged.claimed.remove(&group);
            let epoch = topology.current_epoch().next();
            vec![Change::ShardCreated(create_shard(topology, member, Some(group), epoch))]
        }
    }
}

/// Claims a group for takeover, clearing any earlier release.
pub(super) fn claim(topology: &mut Topology, group: &str) -> ApplyResult {
    if group.is_empty() || topology.shards.values().any(|shard| shard.name == group) {
        return refused("the group name is empty or already used by a shard");
    }
    topology.unmanaged.released.remove(group);
    if !topology.unmanaged.claimed.insert(group.to_owned()) {
        return Ok(Vec::new());
    }
    Ok(vec![Change::Group(group.to_owned())])
}

/// Releases a group and records its last master. That master continues without a lease, since no
/// more promotions can happen, and the other nodes replicate it.
pub(super) fn release(topology: &mut Topology, group: &str, epoch: Epoch) -> ApplyResult {
    let group_shard = topology.shards.values().find(|shard| shard.name == group);
    let Some(shard) = group_shard else {
        return if topology.unmanaged.claimed.remove(group) {
            topology.unmanaged.released.insert(group.to_owned(), ReleasedGroup::default());
            Ok(vec![Change::Group(group.to_owned())])
        } else if topology.unmanaged.released.contains_key(group) {
            Ok(Vec::new())
        } else {
            refused("No such master with that name")
        };
    };
    if topology.plain_group(group).is_none() {
        return refused(
            "a shard of a cluster cannot be released: CLUSTER FORGET removes its nodes",
        );
    }
    if shard.epoch != epoch {
        return Err(Rejected::StaleEpoch(shard.epoch));
    }
    let id = shard.id;
    let members = shard.members.clone();
    let master = topology.nodes.get(&shard.master.node).map(|node| FormerMaster {
        member: shard.master,
        host: node.host.clone(),
        port: node.port,
        tls_port: node.tls_port,
    });
    topology.shards.remove(&id);
    topology.nodes.retain(|node, _| !members.contains(node));
    topology.unmanaged.released.insert(group.to_owned(), ReleasedGroup { epoch, master });
    let removed_nodes = members.into_iter().map(Change::NodeForgotten);
    Ok([Change::ShardDissolved(id), Change::Group(group.to_owned())]
        .into_iter()
        .chain(removed_nodes)
        .collect())
}

/// Asserts the invariants that hold after every entry.
pub(super) fn check_invariants(topology: &Topology) {
    let unmanaged = &topology.unmanaged;
    for group in unmanaged.claimed.iter().chain(unmanaged.released.keys()) {
        assert!(topology.plain_group(group).is_none(), "{group} is both managed and unmanaged");
    }
    let both = unmanaged.claimed.iter().find(|group| unmanaged.released.contains_key(*group));
    assert!(both.is_none(), "{both:?} is claimed and released");
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use slotward_topology::{ClientEndpoints, ShardId, UnmanagedGroups};
    use slotward_types::Incarnation;

    use super::super::apply;
    use super::*;
    use crate::entry::{Entry, PromotionBasis};

    fn incarnation_of(number: u8, incarnation: u64) -> Member {
        Member { node: NodeId::from_bytes([number; 20]), incarnation: Incarnation(incarnation) }
    }

    fn register(member: Member) -> Entry {
        let port = 7000 + u16::from(member.node.as_bytes()[0]);
        Entry::Register(Registration {
            member,
            host: "h".to_owned(),
            port,
            cport: 1,
            tls_port: 0,
            kind: NodeKind::Plain { group: "mymaster".to_owned() },
            zone: String::new(),
            priority: 100,
            for_clients: ClientEndpoints::default(),
        })
    }

    fn claim() -> Entry {
        Entry::Claim { group: "mymaster".to_owned() }
    }

    fn release(epoch: u64) -> Entry {
        Entry::Release { group: "mymaster".to_owned(), epoch: Epoch(epoch) }
    }

    struct Log(Topology);

    impl Log {
        fn apply(&mut self, entry: &Entry) -> ApplyResult {
            let before = self.0.clone();
            let outcome = apply(&mut self.0, before.version + 1, entry);
            assert!(outcome.is_ok() || self.0 == before, "a refused entry left a trace: {entry:?}");
            outcome
        }
    }

    #[test]
    fn release_removes_group_and_records_master() {
        let mut log = Log(Topology::default());
        for number in 1..=3 {
            log.apply(&register(incarnation_of(number, 1))).unwrap();
        }
        let (shard, to) = (ShardId(1), incarnation_of(2, 1));
        let by = incarnation_of(1, 1);
        log.apply(&Entry::Serve { shard, epoch: Epoch(1), by }).unwrap();
        let members = BTreeSet::from([by, to]);
        log.apply(&Entry::SetInSync { shard, epoch: Epoch(1), version: 1, by, members }).unwrap();
        let promote =
            |epoch| Entry::Promote { shard, epoch, to, basis: PromotionBasis::Gone, cut: None };
        log.apply(&promote(Epoch(1))).unwrap();
        // Proposed before the failover, so its epoch is stale.
        assert_eq!(log.apply(&release(1)), Err(Rejected::StaleEpoch(Epoch(2))));
        log.apply(&release(2)).unwrap();
        assert!(log.0.shards.is_empty() && log.0.nodes.is_empty());
        let released = &log.0.unmanaged.released["mymaster"];
        let master = released.master.as_ref().unwrap();
        assert_eq!((released.epoch, master.member, master.port), (Epoch(2), to, 7002));
        assert_eq!(
            log.apply(&promote(Epoch(2))),
            Err(Rejected::UnknownShard),
            "a failover comes late"
        );
        assert_eq!(log.apply(&release(2)), Ok(Vec::new()), "the release is sent to each sentinel");
        for (why, member) in
            [("who was away", incarnation_of(3, 1)), ("restarted", incarnation_of(1, 2))]
        {
            assert!(log.apply(&register(member)).is_err(), "{why}");
        }
        log.apply(&claim()).unwrap();
        log.apply(&register(incarnation_of(3, 2))).unwrap();
        assert_eq!(log.0.plain_group("mymaster").unwrap().master, incarnation_of(3, 2));
        assert_eq!(log.0.unmanaged, UnmanagedGroups::default(), "it is taken over again");
    }

    #[test]
    fn registration_after_release_is_rejected() {
        let mut log = Log(Topology::default());
        assert!(log.apply(&release(0)).is_err(), "an unknown group");
        log.apply(&claim()).unwrap();
        assert_eq!(log.apply(&claim()), Ok(Vec::new()));
        log.apply(&release(0)).unwrap();
        assert!(log.apply(&register(incarnation_of(1, 1))).is_err());
        assert_eq!(log.0.unmanaged.released["mymaster"].master, None);
        log.apply(&claim()).unwrap();
        log.apply(&register(incarnation_of(1, 1))).unwrap();
        assert!(log.apply(&claim()).is_err(), "the log has it");
    }

    #[test]
    fn a_shard_of_a_cluster_is_not_released() {
        let mut log = Log(Topology::default());
        let Entry::Register(plain) = register(incarnation_of(1, 1)) else { unreachable!() };
        log.apply(&Entry::Register(Registration { kind: NodeKind::Cluster, ..plain })).unwrap();
        let slots = slotward_topology::SlotRanges::full();
        log.apply(&Entry::AddSlots { node: incarnation_of(1, 1), slots }).unwrap();
        let entry = Entry::Release { group: "shard-1".to_owned(), epoch: Epoch(1) };
        assert!(log.apply(&entry).unwrap_err().to_string().contains("CLUSTER FORGET"));
    }
}
