//! A sentinel's view as the input of [`slotward_topology::survival`].

use slotward_failover::SentinelId;
use slotward_topology::survival::{Layout, Place, ShardLayout, VoterLayout};
use slotward_topology::{Fitness, Shard};
use slotward_types::{NodeId, host_port};

use crate::control::SentinelView;
use crate::raft::{Member, RaftId};
use crate::status::shard_state;

impl SentinelView {
    /// What the node is good for. One without a stream cannot be asked to do anything.
    pub(crate) fn fitness(&self, node: NodeId) -> Fitness {
        if self.nodes.get(&node).is_some_and(|status| status.connected && !status.sdown) {
            self.topology.fitness(&self.health, node)
        } else {
            Fitness::Down
        }
    }

    /// The addresses of the voters to which the node reports no stream.
    pub(crate) fn unreached_voters(&self, node: NodeId) -> Vec<String> {
        let beat = self.nodes.get(&node).and_then(|status| status.heartbeat.as_ref());
        let Some(beat) = beat.filter(|beat| !beat.sentinels.is_empty()) else { return Vec::new() };
        let unreached = self.voters().filter(|(id, _)| !beat.sentinels.contains(&SentinelId(*id)));
        unreached.map(|(_, member)| member.resp.clone()).collect()
    }

    /// A sentinel's zone: its setting, or else that of its node, or of a node on its host.
    pub(crate) fn zone_of(&self, id: RaftId, member: &Member) -> &str {
        if let Some(zone) = self.zones.get(&id).filter(|zone| !zone.is_empty()) {
            return zone;
        }
        let Some((host, port)) = host_port::parse(&member.resp) else { return "" };
        let neighbours = || self.topology.nodes.values().filter(|node| node.host == host);
        if let Some(own) = neighbours().find(|node| node.port == port) {
            return &own.zone;
        }
        let zone = neighbours().next().map_or("", |node| &node.zone);
        if neighbours().all(|node| node.zone == zone) { zone } else { "" }
    }

    fn voters(&self) -> impl Iterator<Item = (RaftId, &Member)> {
        self.group.voters.iter().filter_map(|id| Some((*id, self.group.members.get(id)?)))
    }

    /// The shards with data, and the voters.
    pub(crate) fn layout(&self) -> Layout {
        let has_data = |shard: &&Shard| {
            let master = self.topology.nodes.get(&shard.master.node);
            !shard.slots.is_empty() || master.is_some_and(|node| !node.is_cluster())
        };
        let voter = |(id, member): (RaftId, &Member)| VoterLayout {
            place: Place {
                address: member.resp.clone(),
                zone: self.zone_of(id, member).to_owned(),
            },
            is_up: !self.is_down(id),
            is_leader: self.group.leader == Some(id),
        };
        let shards = self.topology.shards.values().filter(has_data);
        Layout {
            shards: shards.map(|shard| self.shard_layout(shard)).collect(),
            voters: self.voters().map(voter).collect(),
        }
    }

    fn shard_layout(&self, shard: &Shard) -> ShardLayout {
        let is_serving = shard_state(self, shard) == "ok";
        ShardLayout::new(&self.topology, shard, |node| {
            let is_failed_master = node == shard.master.node && !is_serving;
            let fitness = if is_failed_master { Fitness::Down } else { self.fitness(node) };
            (fitness, self.unreached_voters(node))
        })
    }
}
