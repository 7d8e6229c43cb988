//! The primary role. Each region stores its state in its own Raft log, changes it by
//! compare-and-swap, and reacts to the other region's state.
//!
//! ```text
//! follower:  Following -> Claiming ---------------> Primary        (or back to Following)
//! primary:   Primary ---------------> Yielding -------------> Following   (or back to Primary)
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotward_topology::{NodeKind, Topology};
use slotward_types::{NodeId, UnixMillis};

use crate::plant::{Plant, planted};
use crate::positions::Checkpoint;

const FORMAT_VERSION: u8 = 1;

/// A region's role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Accepts writes.
    Primary,
    /// A primary that has stopped writes for a switch.
    Yielding,
    /// Applies the primary's writes.
    #[serde(rename = "follower")]
    Following,
    /// A follower that has requested a switch.
    Claiming,
}

impl Role {
    /// Whether the region applies the other's writes.
    pub fn is_follower(self) -> bool {
        matches!(self, Role::Following | Role::Claiming)
    }

    /// The name in `INFO` and in the tools.
    pub fn name(self) -> &'static str {
        match self {
            Role::Primary => "primary",
            Role::Yielding => "yielding",
            Role::Following => "follower",
            Role::Claiming => "claiming",
        }
    }
}

/// The handling of slots with writes that the primary lacks. Reset once no such slot is left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Resync {
    /// They stop.
    Never,
    /// They are replaced if the lineages are related, as after a forced switch.
    Rewind,
    /// They are replaced.
    Replace,
}

/// One region's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Region {
    /// A random ID that both regions share.
    pub pair: u64,
    /// The role.
    pub role: Role,
    /// Increases with each switch. The primary with the higher term wins.
    pub term: u64,
    /// Whether this region takes odd terms. The other takes even ones, so there are no ties.
    has_odd_terms: bool,
    /// The number of the latest switch request in this term.
    pub attempt: u64,
    /// Whether this term began with a forced switch.
    pub is_forced: bool,
    /// The handling of diverged slots.
    pub resync: Resync,
    /// The value of `resync` for the region that this one took over from.
    peer_resync: Resync,
    /// The Unix time of the last known forced switch, in milliseconds. Never decreases.
    forced_at: i64,
    /// Whether users cross too.
    pub with_users: bool,
    /// This region's name.
    pub name: String,
    /// The other region's name.
    pub peer_name: String,
    /// The addresses that the operator gave for the other region.
    pub seeds: Vec<String>,
    /// The addresses that the other region's nodes announced.
    pub peer_addresses: Vec<String>,
}

impl Region {
    /// The states of a new primary and its follower, given their names.
    pub fn pair(id: u64, names: [&str; 2], with_users: bool) -> [Region; 2] {
        [0, 1].map(|side| Region {
            pair: id,
            role: [Role::Primary, Role::Following][side],
            term: 1,
            has_odd_terms: side == 0,
            attempt: 0,
            is_forced: false,
            resync: Resync::Never,
            with_users,
            peer_resync: Resync::Never,
            forced_at: 0,
            name: names[side].to_owned(),
            peer_name: names[1 - side].to_owned(),
            seeds: Vec::new(),
            peer_addresses: Vec::new(),
        })
    }

    /// Whether `other` is a state of the other region of this pair.
    pub fn is_peer(&self, other: &Region) -> bool {
        self.pair == other.pair && self.has_odd_terms != other.has_odd_terms
    }

    /// Whether this region may send data to a region in the state `peer`.
    pub fn serves(&self, peer: &Region) -> bool {
        self.is_peer(peer) && self.term == peer.term && !self.role.is_follower()
    }

    /// Rule 18: whether slots may move, and functions, indexes and users may change.
    pub fn allows_changes(&self) -> bool {
        self.role != Role::Yielding || planted(Plant::MovesDuringSwitch)
    }

    /// Requests a planned switch.
    pub fn claim(&self) -> Option<Region> {
        (self.role == Role::Following).then(|| Region {
            role: Role::Claiming,
            attempt: self.attempt + 1,
            ..self.clone()
        })
    }

    /// Abandons a switch. Rule 15: only the follower can, because it may already have taken over.
    pub fn on_timeout(&self) -> Option<Region> {
        match self.role {
            Role::Claiming => Some(Region { role: Role::Following, ..self.clone() }),
            Role::Yielding if planted(Plant::ResumesOnTimeout) => {
                Some(Region { role: Role::Primary, ..self.clone() })
            }
            _ => None,
        }
    }

    /// Completes a planned switch if this region has all writes. `last` was taken after all of the
    /// primary's masters entered the state `peer`. The in-sync sets hold both checkpoints (rule 16).
    pub fn take_over(
        &self,
        own: &Checkpoint,
        (peer, last): (&Region, &Checkpoint),
    ) -> Option<Region> {
        let has_consent = self.role == Role::Claiming
            && peer.role == Role::Yielding
            && peer.serves(self)
            && peer.attempt == self.attempt;
        (has_consent && own == last).then(|| self.promoted(Resync::Never))
    }

    /// Takes over without consent. `peer_resync` applies to the old primary.
    pub fn force(&self, now: UnixMillis, peer_resync: Resync) -> Option<Region> {
        (self.role != Role::Primary).then(|| Region {
            forced_at: now.0.max(self.forced_at + 1),
            ..self.promoted(peer_resync)
        })
    }

    fn promoted(&self, peer_resync: Resync) -> Region {
        let step = if (self.term % 2 == 1) == self.has_odd_terms { 2 } else { 1 };
        Region {
            role: Role::Primary,
            term: self.term + step,
            attempt: 0,
            is_forced: peer_resync != Resync::Never,
            peer_resync,
            resync: Resync::Never,
            ..self.clone()
        }
    }

    /// The next state after hearing of the other region's, which may be outdated.
    pub fn on_peer(&self, peer: &Region) -> Option<Region> {
        if !self.is_peer(peer) || peer.term < self.term {
            return None;
        }
        if peer.term > self.term {
            // Both were forced without knowing of each other. The later command wins.
            if self.role == Role::Primary
                && !peer.role.is_follower()
                && self.forced_at > peer.forced_at
            {
                return Some(Region { term: peer.term, ..self.clone() }.promoted(self.peer_resync));
            }
            let next = Region {
                role: Role::Following,
                term: peer.term,
                attempt: 0,
                is_forced: peer.is_forced,
                resync: peer.peer_resync,
                forced_at: peer.forced_at.max(self.forced_at),
                ..self.clone()
            };
            return (!peer.role.is_follower()).then_some(next);
        }
        let role = match (self.role, peer.role) {
            (Role::Primary | Role::Yielding, Role::Claiming) if peer.attempt > self.attempt => {
                Role::Yielding
            }
            (Role::Yielding, Role::Following) if peer.attempt >= self.attempt => Role::Primary,
            _ => return None,
        };
        Some(Region { role, attempt: peer.attempt, ..self.clone() })
    }
}

/// The regions of a sentinel group, which may manage a cluster and several non-clustered groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Regions(pub BTreeMap<NodeKind, Region>);

impl Regions {
    /// The regions in a topology.
    pub fn of(topology: &Topology) -> Regions {
        Regions::decode(&topology.regions.payload).unwrap_or_default()
    }

    /// The region that a node belongs to.
    pub fn of_node(topology: &Topology, node: NodeId) -> Option<Region> {
        Regions::of(topology).0.remove(&topology.nodes.get(&node)?.kind)
    }

    /// Decodes the payload in the Raft log.
    pub fn decode(payload: &[u8]) -> Option<Regions> {
        postcard::from_bytes(payload.strip_prefix(&[FORMAT_VERSION])?).ok().map(Regions)
    }

    /// Encodes the payload for the Raft log.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(&(FORMAT_VERSION, &self.0)).expect("regions are serializable")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_of_two_forced_switches_wins() {
        let [primary, follower] = Region::pair(1, ["east", "west"], false);
        let claiming = follower.claim().unwrap();
        let yielding = primary.on_peer(&claiming).unwrap();
        for (first, second) in [(&yielding, &claiming), (&claiming, &yielding)] {
            let first = first.force(UnixMillis(10), Resync::Rewind).unwrap();
            let second = second.force(UnixMillis(20), Resync::Rewind).unwrap();
            let second = second.on_peer(&first).unwrap_or(second);
            let first = first.on_peer(&second).unwrap();
            assert!(second.serves(&first) && first.resync == Resync::Rewind);
        }
    }
}
