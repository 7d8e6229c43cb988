//! Timestamps, versions, and what a slot knows about each region.

use std::ops::{Index, IndexMut};

use serde::{Deserialize, Serialize};
use slotward_types::UnixMillis;

use crate::plant::{Plant, planted};

/// The maximum number of regions in a group. It is the length of a vector, and part of the formats.
pub const REGIONS_MAX: usize = 5;
/// The low bits of a timestamp order the writes of one millisecond.
const LOGICAL_BITS: u32 = 14;
/// How far a region's received timestamp may lead the slowest region's.
const RECEIVED_LEAD_MAX: u64 = 5000 << LOGICAL_BITS;

/// A reading of a hybrid logical clock. Zero precedes all writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The first timestamp of a millisecond.
    pub fn at(time: UnixMillis) -> Timestamp {
        Timestamp((time.0.max(0) as u64) << LOGICAL_BITS)
    }

    /// The physical part.
    pub fn millis(self) -> UnixMillis {
        UnixMillis((self.0 >> LOGICAL_BITS) as i64)
    }
}

/// A region's index in vectors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u8")]
pub struct RegionId(u8);

impl RegionId {
    /// The region whose data the others copy when they join.
    pub const FOUNDER: RegionId = RegionId(0);
    /// The first region to join.
    pub const SECOND: RegionId = RegionId(1);

    /// All IDs, ascending.
    pub fn all() -> impl Iterator<Item = RegionId> + Clone {
        (0..REGIONS_MAX as u8).map(RegionId)
    }

    /// The ID as an index.
    pub fn index(self) -> usize {
        self.0.into()
    }
}

impl TryFrom<u8> for RegionId {
    type Error = &'static str;

    fn try_from(id: u8) -> Result<RegionId, &'static str> {
        if usize::from(id) < REGIONS_MAX { Ok(RegionId(id)) } else { Err("invalid region") }
    }
}

/// The regions that exchange writes, including the local one.
pub type RegionSet = [RegionId];

/// Identifies a write within its slot. A write has a higher version than any that it has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// When the write was made.
    pub time: Timestamp,
    /// Where it was made. This breaks ties.
    pub region: RegionId,
}

/// One timestamp per region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Vector([Timestamp; REGIONS_MAX]);

impl Vector {
    /// The vector with only this entry.
    pub(crate) fn of(version: Version) -> Vector {
        let mut vector = Vector::default();
        vector.insert(version);
        vector
    }

    pub(crate) fn covers(&self, version: Version) -> bool {
        version.time <= self[version.region]
    }

    pub(crate) fn includes(&self, other: &Vector) -> bool {
        self.0.iter().zip(&other.0).all(|(own, other)| own >= other)
    }

    pub(crate) fn merge(&mut self, other: &Vector) {
        for (own, other) in self.0.iter_mut().zip(&other.0) {
            *own = (*own).max(*other);
        }
    }

    pub(crate) fn intersection(self, other: Vector) -> Vector {
        Vector(std::array::from_fn(|index| self.0[index].min(other.0[index])))
    }

    pub(crate) fn insert(&mut self, version: Version) {
        self[version.region] = self[version.region].max(version.time);
    }

    /// Clears the entries up to `stable`.
    pub(crate) fn collect(&mut self, stable: Timestamp) {
        for time in self.0.iter_mut().filter(|time| **time <= stable) {
            *time = Timestamp(0);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.latest() == Timestamp(0)
    }

    /// A hash of all entries.
    pub fn fingerprint(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(self.0.map(|time| time.0.to_le_bytes()).as_flattened())
    }

    /// The highest entry.
    pub fn latest(&self) -> Timestamp {
        self.0.iter().copied().max().unwrap_or_default()
    }

    /// The lowest entry of these regions.
    pub fn earliest(&self, regions: &RegionSet) -> Timestamp {
        regions.iter().map(|region| self[*region]).min().unwrap_or_default()
    }

    pub(crate) fn versions(self) -> impl Iterator<Item = Version> {
        let all = RegionId::all().map(move |region| Version { time: self[region], region });
        all.filter(|version| version.time > Timestamp(0))
    }
}

impl Index<RegionId> for Vector {
    type Output = Timestamp;

    fn index(&self, region: RegionId) -> &Timestamp {
        &self.0[region.index()]
    }
}

impl IndexMut<RegionId> for Vector {
    fn index_mut(&mut self, region: RegionId) -> &mut Timestamp {
        &mut self.0[region.index()]
    }
}

/// What heartbeats have established. Writes do not change it, so most slots have the same.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Progress {
    /// This region has all of each region's writes up to that region's entry.
    pub heard: Vector,
    /// Each region has all writes up to its entry.
    pub received: Vector,
    /// Each region knows that all regions have the writes up to its entry.
    pub acknowledged: Vector,
    /// All regions have the writes up to here, and every write that is concurrent with them.
    pub stable: Timestamp,
}

impl Progress {
    pub(crate) fn merge(&mut self, other: &Progress) {
        self.heard.merge(&other.heard);
        self.received.merge(&other.received);
        self.acknowledged.merge(&other.acknowledged);
        self.stable = self.stable.max(other.stable);
    }

    /// Promises that the region's later writes follow `now`, and draws the conclusions.
    pub(crate) fn heartbeat(&mut self, own: RegionId, regions: &RegionSet, now: Timestamp) {
        self.heard[own] = self.heard[own].max(now);
        // Advancing closes runs (rule 6). If writes cross in one direction only, nothing becomes
        // stable, and each counter would collect runs without a bound.
        let lead = self.received[own].0.saturating_sub(self.received.earliest(regions).0);
        if lead <= RECEIVED_LEAD_MAX {
            self.received[own] = self.received[own].max(self.heard.earliest(regions));
        }
        self.acknowledged[own] = self.acknowledged[own].max(self.received.earliest(regions));
        // Rule 7.
        let stable = if planted(Plant::CollectsWhenReceived) {
            self.received[own]
        } else if planted(Plant::CollectsWhenAcknowledged) {
            self.acknowledged[own]
        } else {
            self.acknowledged.earliest(regions)
        };
        self.stable = self.stable.max(stable);
    }
}

/// A region within a group of active regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// A random number that changes when the region joins. Metadata with another is worthless.
    pub token: u64,
    /// The region's ID in its group.
    pub region: RegionId,
}

/// The point at which a new master took over a slot that the other regions have yet to confirm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resumed {
    /// The region's last write that the master had.
    pub(crate) written: Timestamp,
    /// The master's writes follow this timestamp.
    pub(crate) floor: Timestamp,
    /// Whether it had no metadata at all, as after `join` or a restart without files.
    pub(crate) is_blank: bool,
}

/// A slot's knowledge of writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clock {
    /// The region that the slot belongs to.
    pub identity: Identity,
    /// Each region's last write that the slot includes.
    pub vector: Vector,
    /// What heartbeats have established.
    pub progress: Progress,
    /// The writes since the last change of master, or the last copy, follow this timestamp.
    pub(crate) floor: Timestamp,
    pub(crate) resumed: Option<Resumed>,
}

impl Clock {
    pub(crate) fn blank(identity: Identity, now: Timestamp) -> Clock {
        Clock {
            identity,
            vector: Vector::default(),
            progress: Progress::default(),
            floor: now,
            resumed: Some(Resumed { written: Timestamp(0), floor: now, is_blank: true }),
        }
    }

    /// Suspends the exchange of deltas, because a new master may lack writes (rule 12).
    pub(crate) fn resume(&mut self, now: Timestamp) {
        self.floor = self.next_version(now).time;
        // An earlier point that was never confirmed still marks where writes may be missing.
        let written = self.vector[self.identity.region];
        self.resumed.get_or_insert(Resumed { written, floor: self.floor, is_blank: false });
    }

    /// Whether the slot may exchange deltas.
    pub fn is_confirmed(&self) -> bool {
        self.resumed.is_none()
    }

    /// If the slot is not confirmed: the region's last write that its new master had.
    pub fn written_before_resume(&self) -> Option<Timestamp> {
        self.resumed.map(|resumed| resumed.written)
    }

    /// If the slot is not confirmed: the time at which its new master took over.
    pub fn resumed_at(&self) -> Option<UnixMillis> {
        self.resumed.map(|resumed| resumed.floor.millis())
    }

    /// Whether the slot has never been compared with another region.
    pub fn is_blank(&self) -> bool {
        self.resumed.is_some_and(|resumed| resumed.is_blank)
    }

    pub(crate) fn next_version(&self, now: Timestamp) -> Version {
        let region = self.identity.region;
        let promised = self.progress.heard[region].max(self.progress.stable).max(self.floor);
        let last = self.vector.latest().max(promised);
        Version { time: now.max(Timestamp(last.0.saturating_add(1))), region }
    }

    /// The time up to which every region has been heard.
    pub fn expiry_horizon(&self, regions: &RegionSet) -> UnixMillis {
        self.progress.heard.earliest(regions).millis()
    }

    /// Whether all regions have this one's writes, and have said so after `since`.
    pub fn is_drained(&self, regions: &RegionSet, since: Timestamp) -> bool {
        let written = self.vector[self.identity.region];
        self.is_confirmed() && self.progress.received.earliest(regions) >= written.max(since)
    }
}
