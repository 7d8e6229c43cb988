//! The status as it will be after a change, for previews and for the check of a plan.

use slotward_topology::{VoterCandidate, choose_voters, to_ranges};

use super::report::{NodeReport, Report, SentinelReport, ShardReport};
use crate::apply::is_same_address;

fn synced(node: NodeReport, role: &str) -> NodeReport {
    NodeReport { role: role.to_owned(), link: Some("up".to_owned()), promotable: true, ..node }
}

impl Report {
    /// The node at this address joins the cluster.
    pub(crate) fn meet(&mut self, address: &str) {
        let known =
            self.nodes().find(|node| node.is_online() && is_same_address(&node.address, address));
        let new = NodeReport {
            id: address.to_owned(),
            address: address.to_owned(),
            state: "online".to_owned(),
            ..NodeReport::default()
        };
        self.put(NodeReport { met: true, ..known.cloned().unwrap_or(new) });
    }

    /// Replaces the member with this node's ID, or adds the node to no shard.
    pub(crate) fn put(&mut self, node: NodeReport) {
        let mut members = self.shards.iter_mut().flat_map(|shard| &mut shard.members);
        match members.find(|member| member.id == node.id) {
            Some(member) => *member = node,
            None => {
                self.remove(&node);
                self.unassigned.push(node);
            }
        }
    }

    /// The node becomes an in-sync replica in the shard of `master`.
    pub(crate) fn follow(&mut self, node: NodeReport, master: &NodeReport) {
        // A master takes its replicas along.
        let led = self.shards.iter().find(|shard| shard.members[0].id == node.id);
        for node in led.map_or(vec![node], |shard| shard.members.clone()) {
            self.remove(&node);
            self.shard_of(master).members.push(synced(node, "replica"));
        }
    }

    /// The replica catches up with its master.
    pub(crate) fn sync(&mut self, node: NodeReport) {
        if node.role == "replica" {
            self.put(synced(node, "replica"));
        }
    }

    /// Slots move between the shards of these nodes.
    pub(crate) fn move_slots(&mut self, from: &NodeReport, to: &NodeReport, ranges: &[(u16, u16)]) {
        let expand = |ranges: &[(u16, u16)]| {
            Vec::from_iter(ranges.iter().flat_map(|(first, last)| *first..=*last))
        };
        let mut moved = expand(ranges);
        let source = self.shard_of(from);
        let kept =
            expand(&source.slots).into_iter().filter(|slot| moved.binary_search(slot).is_err());
        source.slots = to_ranges(kept);
        let target = self.shard_of(to);
        moved.extend(expand(&target.slots));
        moved.sort_unstable();
        moved.dedup();
        target.slots = to_ranges(moved.into_iter());
    }

    /// The replica becomes its shard's master.
    pub(crate) fn hand_over(&mut self, to: NodeReport) {
        let members = &mut self.shard_of(&to).members;
        members.retain(|node| node.id != to.id);
        if let Some(old) = members.first_mut() {
            *old = synced(old.clone(), "replica");
        }
        members.insert(0, synced(to, "master"));
    }

    /// The node leaves.
    pub(crate) fn remove(&mut self, node: &NodeReport) {
        self.unassigned.retain(|other| other.id != node.id);
        self.shards.iter_mut().for_each(|shard| shard.members.retain(|other| other.id != node.id));
        self.shards.retain(|shard| !shard.members.is_empty());
    }

    /// Returns the node's shard, creating it if the node is unassigned.
    pub(crate) fn shard_of(&mut self, node: &NodeReport) -> &mut ShardReport {
        let found = self
            .shards
            .iter()
            .position(|shard| shard.members.iter().any(|other| other.id == node.id));
        let index = found.unwrap_or_else(|| {
            self.remove(node);
            let name = node.address.clone();
            let members = vec![synced(node.clone(), "master")];
            self.shards.push(ShardReport {
                name,
                members,
                state: "ok".to_owned(),
                ..ShardReport::default()
            });
            self.shards.len() - 1
        });
        &mut self.shards[index]
    }

    /// All nodes connect to the sentinel at this address.
    pub(crate) fn connect(&mut self, sentinel: &str) {
        for node in self.shards.iter_mut().flat_map(|shard| &mut shard.members) {
            node.unreached.retain(|address| address != sentinel);
        }
    }

    /// The leader of embedded sentinels selects the voters among the nodes that are left.
    pub(crate) fn choose_embedded_voters(&mut self) {
        let nodes: Vec<&NodeReport> = self.members().collect();
        let candidate = |node: &&NodeReport| {
            let is_own = |one: &SentinelReport| is_same_address(&one.address, &node.address);
            VoterCandidate {
                place: node.place(),
                is_available: node.is_online(),
                is_voter: self.sentinels.iter().any(|one| one.voter && is_own(one)),
                is_leader: self.leader.as_ref() == Some(&node.address),
            }
        };
        let voters = choose_voters(&nodes.iter().map(candidate).collect::<Vec<_>>());
        let sentinel = |node: &NodeReport| SentinelReport {
            address: node.address.clone(),
            zone: node.zone.clone(),
            down: !node.is_online(),
            voter: true,
            ..SentinelReport::default()
        };
        self.sentinels = voters.into_iter().map(|index| sentinel(nodes[index])).collect();
    }
}
