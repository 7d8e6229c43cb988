//! The primary role. Each region stores its state in its own Raft log, changes it by
//! compare-and-swap, and reacts to the other region's state.
//!
//! ```text
//! follower:  Following -> Claiming ---------------> Primary        (or back to Following)
//! primary:   Primary ---------------> Yielding -------------> Following   (or back to Primary)
//! ```
//!
//! The regions share no log, so each acts on a state of the other that may be outdated or arrive
//! out of order. Every step must be safe even then.
//!
//! # A planned switch
//!
//! 1. The follower commits `Claiming` with a new attempt number ([`Region::claim`]).
//! 2. The primary commits `Yielding` for that attempt ([`Region::on_peer`]). Each of its masters
//!    pauses writes, then reports a [`Checkpoint`] of its slots.
//! 3. Once its own checkpoint is equal, the follower commits `Primary` in a higher term
//!    ([`Region::take_over`]).
//! 4. The old primary sees the higher term, and follows.
//!
//! At most one region accepts writes. The follower's log decides each attempt once: `Claiming` is
//! replaced either by `Primary` or by `Following`. The primary stops before that decision, and
//! resumes only when it sees that the attempt was abandoned (rule 15). If the link fails in
//! between, the primary stays stopped, whatever the outcome was.
//!
//! No write is lost. The primary's checkpoint is final, because all masters have paused, including
//! newly promoted ones (rule 17), and no slot can move to a master that has not (rule 18). Equal
//! checkpoints mean equal data, and both are held by the in-sync sets (rules 1 and 16).
//!
//! # A forced switch
//!
//! [`Region::force`] takes a higher term without consent. It cannot stop the old primary: both
//! regions accept writes until that one hears of the term. What holds instead:
//!
//! - Their writes do not mix, because data crosses only within a term ([`Region::serves`]).
//! - One primary remains once they are in contact. The regions never take the same term, and the
//!   lower term follows the higher. If the lower was forced later, it takes a still higher term
//!   instead ([`Region::on_peer`]).
//! - The loser's extra writes are found by their eras (rule 9), and are saved to rollback files
//!   before their slots are replaced ([`Resync`], rule 11).

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotward_topology::{Features, NodeKind, Topology};
use slotward_types::{NodeId, UnixMillis};

use crate::active::Membership;
use crate::plant::{Plant, planted};
use crate::positions::Checkpoint;

const FORMAT_VERSION: u8 = 1;
/// The version of a payload with active regions, which follow the pairs. No release has written 2.
const FORMAT_VERSION_ACTIVE: u8 = 3;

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
///
/// A follower that is ahead of its primary may hold the only copy of those writes, so they are
/// discarded only after a forced switch or `follow --replace` (rule 11).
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
    /// Whether this region accepts writes, and its part in a planned switch.
    pub role: Role,
    /// Increases with each switch. The primary with the higher term wins.
    pub term: u64,
    /// Whether this region takes odd terms. The other takes even ones, so there are no ties.
    has_odd_terms: bool,
    /// The number of the latest switch request in this term. It ties a consent or an abandonment to
    /// one request, so that a delayed one cannot decide a later request.
    pub attempt: u64,
    /// Whether this term began with a forced switch.
    pub is_forced: bool,
    /// The handling of diverged slots.
    pub resync: Resync,
    /// The value of `resync` for the region that this one took over from.
    peer_resync: Resync,
    /// The Unix time of the last known forced switch, in milliseconds. Never decreases. It only
    /// chooses between two primaries, so a wrong clock can change the winner but cannot leave two.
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

/// The initial states of two regions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair {
    /// The region whose data is kept. It takes the odd terms.
    pub primary: Region,
    /// The region that copies the other. It takes the even terms.
    pub follower: Region,
}

impl Region {
    /// The states of a new primary and its follower.
    pub fn pair(id: u64, primary_name: &str, follower_name: &str, with_users: bool) -> Pair {
        let primary = Region {
            pair: id,
            role: Role::Primary,
            term: 1,
            has_odd_terms: true,
            attempt: 0,
            is_forced: false,
            resync: Resync::Never,
            with_users,
            peer_resync: Resync::Never,
            forced_at: 0,
            name: primary_name.to_owned(),
            peer_name: follower_name.to_owned(),
            seeds: Vec::new(),
            peer_addresses: Vec::new(),
        };
        let follower = Region {
            role: Role::Following,
            has_odd_terms: false,
            name: follower_name.to_owned(),
            peer_name: primary_name.to_owned(),
            ..primary.clone()
        };
        Pair { primary, follower }
    }

    /// Whether both are the same step of a switch, whatever their addresses and [`Resync`].
    pub fn is_same_step(&self, other: &Region) -> bool {
        self.pair == other.pair
            && self.term == other.term
            && self.role == other.role
            && self.attempt == other.attempt
    }

    /// Whether `other` is a state of the other region of this pair.
    ///
    /// The parity tells the two apart, so a region that reaches its own nodes through a wrong
    /// address does not take itself for the other.
    pub fn is_peer(&self, other: &Region) -> bool {
        self.pair == other.pair && self.has_odd_terms != other.has_odd_terms
    }

    /// Whether this region may send data to a region in the state `peer`.
    ///
    /// The terms must be equal. A primary of an older term has been replaced without knowing it,
    /// and a region in an older term has yet to learn its role and its [`Resync`]. A yielding
    /// primary still serves, because the follower needs its last units.
    pub fn serves(&self, peer: &Region) -> bool {
        self.is_peer(peer) && self.term == peer.term && !self.role.is_follower()
    }

    /// Rule 18: whether slots may move, and functions, indexes and users may change.
    ///
    /// Masters pause one by one. A slot that moved from a paused master to one that has not paused
    /// yet could be written after its checkpoint was taken. Definitions are in no checkpoint at
    /// all, so a late change would be lost.
    pub fn allows_changes(&self) -> bool {
        self.role != Role::Yielding || planted(Plant::MovesDuringSwitch)
    }

    /// Requests a planned switch.
    pub fn claim(&self) -> Option<Region> {
        if self.role != Role::Following {
            return None;
        }
        Some(Region { role: Role::Claiming, attempt: self.attempt + 1, ..self.clone() })
    }

    /// Abandons a switch. Only the follower may (rule 15).
    ///
    /// A yielding primary cannot tell a follower that gave up from one that took over and then lost
    /// the link. If it resumed on a timeout, both could accept writes.
    pub fn on_timeout(&self) -> Option<Region> {
        match self.role {
            Role::Claiming => Some(Region { role: Role::Following, ..self.clone() }),
            Role::Yielding if planted(Plant::ResumesOnTimeout) => {
                Some(Region { role: Role::Primary, ..self.clone() })
            }
            _ => None,
        }
    }

    /// Completes a planned switch if this region has all writes. `last` is the primary's
    /// checkpoint, taken after all of its masters entered the state `peer`. The in-sync sets must
    /// hold both checkpoints (rules 1 and 16).
    pub fn take_over(&self, own: &Checkpoint, peer: &Region, last: &Checkpoint) -> Option<Region> {
        // Once this region has abandoned the attempt, the primary may have resumed writes.
        if self.role != Role::Claiming {
            return None;
        }
        // The same goes for a consent to an earlier attempt. A consent to this one still holds,
        // however late it arrives: unless it is forced, the primary resumes only after this region
        // has left `Claiming`.
        let has_consent =
            peer.role == Role::Yielding && peer.serves(self) && peer.attempt == self.attempt;
        if !has_consent || own != last {
            return None;
        }
        // The old primary has no write that this region lacks, so it has nothing to discard.
        Some(self.promoted(Resync::Never))
    }

    /// Takes over without consent. `peer_resync` tells the old primary what to do with the writes
    /// that this region lacks.
    ///
    /// A yielding primary may be forced too, so that it can resume if the follower is lost during a
    /// switch. So may a primary, to take back a forced switch that it has not heard of yet.
    pub fn force(&self, now: UnixMillis, peer_resync: Resync) -> Region {
        // This command is later than every forced switch known here, whatever the clocks say.
        let forced_at = now.0.max(self.forced_at + 1);
        Region { forced_at, ..self.promoted(peer_resync) }
    }

    /// The primary of this region's next term. The other region may be choosing a term at the same
    /// time, but its parity differs.
    fn promoted(&self, peer_resync: Resync) -> Region {
        let is_own_term = (self.term % 2 == 1) == self.has_odd_terms;
        let step = if is_own_term { 2 } else { 1 };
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
        if !self.is_peer(peer) {
            return None;
        }
        match peer.term.cmp(&self.term) {
            // The state is outdated, or the other region has yet to hear of this term.
            Ordering::Less => None,
            Ordering::Equal => self.on_same_term(peer),
            Ordering::Greater => self.on_higher_term(peer),
        }
    }

    fn on_higher_term(&self, peer: &Region) -> Option<Region> {
        // The other region follows a term that this one has forgotten, as after a restore from
        // older files. Following it in turn would leave no primary.
        if peer.role.is_follower() {
            return None;
        }
        // Both became primary without knowing of each other, and this one was forced later. Parity
        // alone gave the other the higher term, so this one outbids it and the later command wins.
        // The other cannot outbid it again: `forced_at` stays the same, and is later on one side at
        // most.
        if self.role == Role::Primary && self.forced_at > peer.forced_at {
            let caught_up = Region { term: peer.term, ..self.clone() };
            return Some(caught_up.promoted(self.peer_resync));
        }
        Some(Region {
            role: Role::Following,
            term: peer.term,
            attempt: 0,
            is_forced: peer.is_forced,
            resync: peer.peer_resync,
            forced_at: peer.forced_at.max(self.forced_at),
            ..self.clone()
        })
    }

    /// The primary's half of a planned switch. A follower has nothing to learn from its own term.
    fn on_same_term(&self, peer: &Region) -> Option<Region> {
        let role = match (self.role, peer.role) {
            // Only a new attempt pauses writes, not a delayed claim that was already abandoned.
            (Role::Primary | Role::Yielding, Role::Claiming) if peer.attempt > self.attempt => {
                Role::Yielding
            }
            // Rule 15: the follower has committed the end of this attempt, so it can no longer take
            // over with this consent. A state with a lower attempt predates the claim, and proves
            // nothing.
            (Role::Yielding, Role::Following) if peer.attempt >= self.attempt => Role::Primary,
            _ => return None,
        };
        Some(Region { role, attempt: peer.attempt, ..self.clone() })
    }
}

/// The regions of a sentinel group, which may manage a cluster and several non-clustered groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Regions {
    /// Primaries and followers.
    pub pairs: BTreeMap<NodeKind, Region>,
    /// Regions that accept writes alongside another.
    pub active: BTreeMap<NodeKind, Membership>,
}

impl Regions {
    /// The regions in a topology.
    pub fn of(topology: &Topology) -> Regions {
        Regions::decode(&topology.regions.payload).unwrap_or_default()
    }

    /// The region that a node belongs to.
    pub fn of_node(topology: &Topology, node: NodeId) -> Option<Region> {
        Regions::of(topology).pairs.remove(&topology.nodes.get(&node)?.kind)
    }

    /// The active region that a node belongs to.
    pub fn membership_of(topology: &Topology, node: NodeId) -> Option<Membership> {
        Regions::of(topology).active.remove(&topology.nodes.get(&node)?.kind)
    }

    /// Whether a cluster or group has a second region of either kind.
    pub fn contains(&self, kind: &NodeKind) -> bool {
        self.pairs.contains_key(kind) || self.active.contains_key(kind)
    }

    /// The feature without which a payload cannot be read.
    pub fn needed_feature(payload: &[u8]) -> Features {
        match payload.first() {
            Some(&FORMAT_VERSION_ACTIVE) => Features::ACTIVE_ACTIVE_V2,
            _ => Features::REGIONS,
        }
    }

    /// Decodes the payload in the Raft log.
    pub fn decode(payload: &[u8]) -> Option<Regions> {
        let (pairs, active) = match payload {
            [FORMAT_VERSION, rest @ ..] => (postcard::from_bytes(rest).ok()?, BTreeMap::new()),
            [FORMAT_VERSION_ACTIVE, rest @ ..] => postcard::from_bytes(rest).ok()?,
            _ => return None,
        };
        Some(Regions { pairs, active })
    }

    /// Encodes the payload for the Raft log.
    pub fn encode(&self) -> Vec<u8> {
        let payload = if self.active.is_empty() {
            postcard::to_vec(&(FORMAT_VERSION, &self.pairs))
        } else {
            postcard::to_vec(&(FORMAT_VERSION_ACTIVE, &self.pairs, &self.active))
        };
        payload.expect("regions are serializable")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_of_two_forced_switches_wins() {
        let Pair { primary, follower } = Region::pair(1, "east", "west", false);
        let claiming = follower.claim().unwrap();
        let yielding = primary.on_peer(&claiming).unwrap();
        for (first, second) in [
            (&yielding, &claiming),
            (&claiming, &yielding),
            (&follower, &primary),
            (&primary, &follower),
        ] {
            let first = first.force(UnixMillis(10), Resync::Rewind);
            let second = second.force(UnixMillis(20), Resync::Rewind);
            let second = second.on_peer(&first).unwrap_or(second);
            let first = first.on_peer(&second).unwrap();
            assert!(second.serves(&first) && first.resync == Resync::Rewind);
        }
    }
}
