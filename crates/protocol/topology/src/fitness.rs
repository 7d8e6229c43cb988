//! What a node is good for. Placement, replica migration, the tools and the replies to clients all
//! ask here, so that none of them counts on a node that another would not.

use slotward_types::NodeId;

use crate::topology::{Health, Liveness, Shard, Topology};

/// What a node can be used for now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fitness {
    /// It runs, but has left the cluster or has not joined it.
    Removed,
    /// It is unreachable.
    Down,
    /// It reads its files. It has no contact with the sentinels until it is done.
    Loading,
    /// It is in no shard, or has not received its shard's data.
    Empty,
    /// It receives a full sync.
    Syncing,
    /// It has its shard's data: it is the master, or a replica that a failover cannot count on.
    Serving,
    /// It is a replica that can take over.
    Promotable,
}

/// A node's place in the topology.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It has not joined the cluster.
    Outside,
    /// It has joined, and is in no shard.
    Unassigned,
    /// It is a shard's master.
    Master,
    /// It is a replica that the sentinels may promote: in the in-sync set, with a priority.
    Candidate,
    /// It is any other replica.
    Replica,
}

/// What is known about a node, from the sentinels or from the node itself.
#[derive(Debug, Clone, Copy)]
pub struct NodeFacts {
    /// Its place in the topology.
    pub standing: Standing,
    /// Whether the sentinels hear from it.
    pub is_online: bool,
    /// Whether it has said that it reads its files.
    pub is_loading: bool,
    /// Whether a full sync is in progress.
    pub is_syncing: bool,
    /// Whether its link to a master is not up.
    pub is_detached: bool,
    /// Whether it has never had its shard's data.
    pub is_empty: bool,
}

impl Fitness {
    /// Classifies a node.
    pub fn of(facts: NodeFacts) -> Fitness {
        match facts.standing {
            _ if facts.is_loading && !facts.is_online => Fitness::Loading,
            _ if !facts.is_online => Fitness::Down,
            Standing::Outside => Fitness::Removed,
            Standing::Unassigned => Fitness::Empty,
            Standing::Master => Fitness::Serving,
            _ if facts.is_syncing => Fitness::Syncing,
            // Its master is about to remove it from the in-sync set.
            Standing::Candidate if facts.is_detached => Fitness::Serving,
            Standing::Candidate => Fitness::Promotable,
            Standing::Replica if facts.is_empty => Fitness::Empty,
            Standing::Replica => Fitness::Serving,
        }
    }

    /// Whether clients may be sent to the node for its shard's keys.
    pub fn has_data(self) -> bool {
        matches!(self, Fitness::Serving | Fitness::Promotable)
    }

    /// Whether the node is a running member. It is, or is about to be, a copy of its shard.
    pub fn is_running(self) -> bool {
        !matches!(self, Fitness::Removed | Fitness::Down)
    }

    /// The name in the cluster's status.
    pub fn name(self) -> &'static str {
        match self {
            Fitness::Removed => "removed",
            Fitness::Down => "down",
            Fitness::Loading => "loading",
            Fitness::Empty => "empty",
            Fitness::Syncing => "syncing",
            Fitness::Serving => "serving",
            Fitness::Promotable => "promotable",
        }
    }
}

impl Topology {
    /// The node's fitness, as the sentinels see it.
    pub fn fitness(&self, health: &Health, id: NodeId) -> Fitness {
        let node = self.nodes.get(&id);
        let standing = match self.shard_of(id) {
            None if node.is_some_and(|node| node.met) => Standing::Unassigned,
            None => Standing::Outside,
            Some(shard) if shard.master.node == id => Standing::Master,
            Some(shard) => {
                let eligible = node.filter(|node| node.priority > 0);
                if eligible.is_some_and(|node| shard.in_sync.members.contains(&node.member())) {
                    Standing::Candidate
                } else {
                    Standing::Replica
                }
            }
        };
        let health = health.of(id);
        Fitness::of(NodeFacts {
            standing,
            is_online: health.liveness == Liveness::Online,
            is_loading: false,
            is_syncing: health.loading,
            is_detached: health.detached,
            is_empty: health.empty,
        })
    }

    /// Whether clients may be told to read from this replica. One that is out of sync and cut off
    /// from a running master may have restarted, and then answers no read until it has synced.
    pub fn offers_replica(&self, health: &Health, id: NodeId) -> bool {
        let is_left_behind = |shard: &Shard| {
            let in_sync = &shard.in_sync.members;
            // Until its first heartbeat is known, a node has no offset.
            (health.of(id).detached || health.of(id).offset.0 == 0)
                && health.of(shard.master.node).liveness == Liveness::Online
                && self.nodes.get(&id).is_none_or(|node| !in_sync.contains(&node.member()))
        };
        self.fitness(health, id).has_data() && !self.shard_of(id).is_some_and(is_left_behind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_linked_candidate_is_promotable() {
        use Standing::{Candidate, Master, Outside, Replica, Unassigned};
        for (standing, state, want) in [
            (Candidate, "", Fitness::Promotable),
            (Candidate, "detached", Fitness::Serving),
            (Candidate, "detached syncing", Fitness::Syncing),
            (Candidate, "offline", Fitness::Down),
            (Candidate, "offline loading", Fitness::Loading),
            (Replica, "", Fitness::Serving),
            (Replica, "detached empty", Fitness::Empty),
            (Replica, "detached empty syncing", Fitness::Syncing),
            (Master, "detached empty", Fitness::Serving),
            (Unassigned, "detached", Fitness::Empty),
            (Outside, "detached", Fitness::Removed),
        ] {
            let facts = NodeFacts {
                standing,
                is_online: !state.contains("offline"),
                is_loading: state.contains("loading"),
                is_syncing: state.contains("syncing"),
                is_detached: state.contains("detached"),
                is_empty: state.contains("empty"),
            };
            assert_eq!(Fitness::of(facts), want, "{standing:?} {state}");
        }
    }
}
