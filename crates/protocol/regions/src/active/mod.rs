//! A region's membership in a group of active regions.
//!
//! ```text
//! own phase:     Joining -> Active -> Leaving -> Left -> none
//! other regions: Live -> Closing -> Removed
//! ```
//!
//! No transaction spans the regions' Raft logs. A region first commits its intent, and then asks the
//! others until they have followed, so the operator's command can be interrupted at any point. Lists
//! of members only move forward, and merge in any order.

mod status;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use slotward_crdt::{Identity, REGIONS_MAX, RegionId};

pub use self::status::{ActiveMaster, ActiveStatus, PeerLag};

/// A step in a region's own membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Records its writes, and asks to be admitted.
    Joining,
    /// Exchanges writes.
    Active,
    /// Refuses writes, and waits until the other regions have all earlier ones.
    Leaving,
    /// Asks the other regions to forget it.
    Left,
}

impl Phase {
    /// Whether clients may write.
    pub fn is_writable(self) -> bool {
        matches!(self, Phase::Joining | Phase::Active)
    }

    /// The name in `INFO` and in the tools.
    pub fn name(self) -> &'static str {
        match self {
            Phase::Joining => "joining",
            Phase::Active => "active",
            Phase::Leaving | Phase::Left => "leaving",
        }
    }
}

/// How the other regions treat a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Standing {
    /// They exchange writes with it.
    Live,
    /// They close their links to it, but still count it (rule 14 of active-active replication).
    Closing,
    /// All links are closed, and its ID is free.
    Removed,
}

/// The latest region to have an ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    /// Its index in vectors.
    pub id: RegionId,
    /// The number of regions that have had this ID before.
    pub generation: u64,
    /// A random number, which changes whenever a region joins.
    pub token: u64,
    /// Its `region-name`.
    pub name: String,
    /// Whether it is being removed.
    pub standing: Standing,
    /// One bit for each region that has closed its links to it.
    pub closed_by: u8,
    /// The addresses that the operator gave for it. They are not passed on.
    pub seeds: Vec<String>,
    /// The addresses that its nodes announced.
    pub addresses: Vec<String>,
}

impl Member {
    /// A region that has no ID of its own yet.
    pub fn new(token: u64, name: String, addresses: Vec<String>) -> Member {
        Member {
            id: RegionId::FOUNDER,
            generation: 0,
            token,
            name,
            standing: Standing::Live,
            closed_by: 0,
            seeds: Vec::new(),
            addresses,
        }
    }

    fn is_closed_by(&self, region: RegionId) -> bool {
        self.closed_by >> region.index() & 1 == 1
    }
}

/// Why a region cannot be admitted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// No ID is free.
    #[error("the group already has {REGIONS_MAX} regions, which is the limit")]
    Full,
    /// The field is the name.
    #[error(
        "a region is already named {0}: set region-name or, if that one is lost, run slotward cluster leave --region {0} --force in another"
    )]
    NameTaken(String),
    /// The field is the name of a region.
    #[error("region {0} is still joining, leaving or being removed: see slotward cluster regions")]
    Busy(String),
    /// The region was admitted, and has been removed since.
    #[error("this region was removed: run slotward cluster leave --force, and join again")]
    Removed,
}

/// A region runs a release that this one does not talk to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a region is too old: upgrade all of its nodes to 0.5.0 first, and let an active region reach merge version 3"
)]
pub struct TooOld;

/// The part of a membership that a master's links depend on.
pub type Roster = Vec<(RegionId, u64, Standing)>;

/// One region's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Membership {
    /// A random ID that all members share.
    pub group: u64,
    /// The version of the merge rules. Releases 0.4.0 and 0.5.0 found a group at 2, which is raised
    /// before any write is exchanged.
    pub merge_version: u8,
    /// How far the region is in joining or leaving.
    pub phase: Phase,
    /// This region's ID. Until it is admitted, that is a guess.
    pub id: RegionId,
    /// This region's [token](Member::token).
    pub token: u64,
    /// This region's name.
    pub name: String,
    /// All regions, including this one, by ID.
    pub members: Vec<Member>,
}

impl Membership {
    /// The merge version of this build.
    pub const MERGE_VERSION: u8 = 3;

    /// Checks the merge version of another region or node.
    ///
    /// # Errors
    ///
    /// If it merges by earlier rules.
    pub fn check_version(version: u8) -> Result<(), TooOld> {
        if version >= Membership::MERGE_VERSION { Ok(()) } else { Err(TooOld) }
    }

    /// The state of an independent region just before another joins it.
    pub fn founding(founder: Member) -> Membership {
        Membership {
            group: founder.token,
            merge_version: Membership::MERGE_VERSION,
            phase: Phase::Active,
            id: founder.id,
            token: founder.token,
            name: founder.name.clone(),
            members: vec![Member { seeds: Vec::new(), ..founder }],
        }
    }

    /// What this region's metadata is marked with.
    pub fn identity(&self) -> Identity {
        Identity { token: self.token, region: self.id }
    }

    /// See [`Roster`].
    pub fn roster(&self) -> impl Iterator<Item = (RegionId, u64, Standing)> {
        self.members.iter().map(|member| (member.id, member.token, member.standing))
    }

    /// The regions that must acknowledge a write before its metadata is dropped.
    pub fn counted(&self) -> Vec<RegionId> {
        self.members.iter().filter(|it| it.standing != Standing::Removed).map(|it| it.id).collect()
    }

    /// The other regions that this one exchanges writes with.
    pub fn peers(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|it| it.standing == Standing::Live && it.id != self.id)
    }

    /// Their names, separated by commas.
    pub fn peer_names(&self) -> String {
        Vec::from_iter(self.peers().map(|peer| peer.name.as_str())).join(",")
    }

    /// One of them.
    pub fn peer(&self, id: RegionId) -> Option<&Member> {
        self.peers().find(|peer| peer.id == id)
    }

    /// The regions whose removal is not complete.
    pub fn closing(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.standing == Standing::Closing)
    }

    /// The region with an ID.
    pub fn member_mut(&mut self, id: RegionId) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.id == id)
    }

    /// Whether `other` is a state of one of the [peers](Membership::peers).
    pub fn is_peer(&self, other: &Membership) -> bool {
        self.group == other.group
            && self.peer(other.id).is_some_and(|peer| peer.token == other.token)
    }

    fn insert(&mut self, member: Member) {
        self.members.retain(|other| other.id != member.id);
        self.members.push(Member { seeds: Vec::new(), ..member });
        self.members.sort_by_key(|member| member.id);
    }

    /// Gives a region the lowest free ID, unless it has one. Returns that ID.
    fn add(&mut self, new: Member) -> Result<RegionId, Refusal> {
        if let Some(known) = self.members.iter().find(|member| member.token == new.token) {
            return if known.standing == Standing::Live {
                Ok(known.id)
            } else {
                Err(Refusal::Removed)
            };
        }
        let own = (self.phase != Phase::Active).then_some(&self.name);
        if let Some(name) = own.or(self.closing().next().map(|member| &member.name)) {
            return Err(Refusal::Busy(name.clone()));
        }
        if self.name == new.name || self.peers().any(|peer| peer.name == new.name) {
            return Err(Refusal::NameTaken(new.name));
        }
        let id = RegionId::all().find(|id| !self.counted().contains(id)).ok_or(Refusal::Full)?;
        let generation = self.member_mut(id).map_or(0, |earlier| earlier.generation + 1);
        self.insert(Member { id, generation, ..new });
        Ok(id)
    }

    /// Admits a region, if this is the member with the lowest ID. No ID is therefore given twice: when
    /// that member is removed, the next one learns what all others know before it admits any.
    ///
    /// # Errors
    ///
    /// If the region cannot join now.
    pub fn admit(&mut self, new: Member) -> Result<(), Refusal> {
        if self.peers().all(|peer| self.id < peer.id) {
            self.add(new)?;
        }
        Ok(())
    }

    /// The state of a region that joins this one's group. It is active if it has been admitted.
    ///
    /// # Errors
    ///
    /// If the region cannot join now.
    pub fn for_joining(&self, new: Member) -> Result<Membership, Refusal> {
        let is_admitted = self.members.iter().any(|member| member.token == new.token);
        let mut next = self.clone();
        next.members.iter_mut().for_each(|member| member.seeds.clear());
        let id = next.add(new.clone())?;
        let phase = if is_admitted { Phase::Active } else { Phase::Joining };
        Ok(Membership { phase, id, token: new.token, name: new.name, ..next })
    }

    /// Learns what a peer knows about the other members.
    pub fn merge(&mut self, other: &Membership) {
        if !self.is_peer(other) {
            return;
        }
        self.merge_version = self.merge_version.max(other.merge_version);
        let own = self.id;
        for theirs in other.members.iter().filter(|member| member.id != own) {
            match self.member_mut(theirs.id) {
                Some(ours) if ours.generation > theirs.generation => {}
                Some(ours) if ours.generation == theirs.generation => {
                    ours.standing = ours.standing.max(theirs.standing);
                    ours.closed_by |= theirs.closed_by;
                }
                _ => self.insert(theirs.clone()),
            }
        }
        self.complete_removals();
    }

    /// Begins to remove a peer.
    pub fn remove(&mut self, id: RegionId) {
        if let Some(member) = self.member_mut(id) {
            member.standing = member.standing.max(Standing::Closing);
        }
        self.complete_removals();
    }

    /// Whether this region has yet to confirm that it has closed its links to some region.
    pub fn has_links_to_close(&self) -> bool {
        self.closing().any(|member| !member.is_closed_by(self.id))
    }

    /// Call once all of this region's masters work with the current roster.
    pub fn confirm_closed(&mut self) {
        for member in self.members.iter_mut().filter(|it| it.standing == Standing::Closing) {
            member.closed_by |= 1 << self.id.index();
        }
        self.complete_removals();
    }

    fn complete_removals(&mut self) {
        let live: Vec<RegionId> = self.peers().map(|peer| peer.id).chain([self.id]).collect();
        for member in &mut self.members {
            if live.iter().all(|region| member.is_closed_by(*region)) {
                member.standing = Standing::Removed;
            }
        }
    }
}
