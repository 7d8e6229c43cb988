//! Hands out the file's ranges to segments.
//!
//! Disk space is reserved before a segment begins. A full disk therefore stops offloading, instead
//! of failing a write, and leaves compaction the room that it needs to free more.

use std::collections::BTreeSet;

use crate::plants::{Plant, planted};
use crate::store::{AppendError, Purpose};

/// Spare segments that only compaction may take.
const RESERVED_FOR_COMPACTION: usize = 1;
/// Spare segments to keep, so that an append rarely waits for an allocation.
const SPARES_WANTED: usize = RESERVED_FOR_COMPACTION + 2;

/// A change that the file needs, at a position.
pub(crate) enum SpaceChange {
    Allocate(u64),
    Release(u64),
}

pub(crate) struct Space {
    segment_bytes: u64,
    pub(crate) capacity_bytes: u64,
    /// The size to which the disk would let the file grow.
    pub(crate) disk_bytes: u64,
    /// The size of all segments and spares.
    pub(crate) allocated_bytes: u64,
    /// Positions with disk space, but without a segment.
    spares: BTreeSet<u64>,
    /// Positions before `end` without disk space.
    holes: BTreeSet<u64>,
    end: u64,
    /// Whether the last allocation has failed.
    pub(crate) is_disk_full: bool,
    /// A tier that is never used takes no disk space.
    is_used: bool,
}

impl Space {
    pub(crate) fn new(segment_bytes: u64, capacity_bytes: u64) -> Space {
        Space {
            segment_bytes,
            capacity_bytes,
            disk_bytes: u64::MAX,
            allocated_bytes: 0,
            spares: BTreeSet::new(),
            holes: BTreeSet::new(),
            end: 0,
            is_disk_full: false,
            is_used: false,
        }
    }

    /// The size that both the capacity and the disk allow.
    pub(crate) fn limit_bytes(&self) -> u64 {
        self.capacity_bytes.min(self.disk_bytes)
    }

    fn may_grow(&self) -> bool {
        self.allocated_bytes + self.segment_bytes <= self.capacity_bytes
    }

    /// Whether [`Space::take`] would succeed.
    pub(crate) fn check(&self, purpose: Purpose) -> Result<(), AppendError> {
        let is_above_capacity = self.allocated_bytes > self.capacity_bytes;
        let has_spare = match purpose {
            Purpose::Offload if planted(Plant::TakesLastSpare) => !self.spares.is_empty(),
            Purpose::Offload => self.spares.len() > RESERVED_FOR_COMPACTION && !is_above_capacity,
            Purpose::Compaction => !self.spares.is_empty(),
        };
        if has_spare {
            Ok(())
        } else if self.may_grow() && !self.is_disk_full {
            Err(AppendError::Busy)
        } else {
            Err(AppendError::Full)
        }
    }

    /// Takes the position for a new segment.
    pub(crate) fn take(&mut self, purpose: Purpose) -> Result<u64, AppendError> {
        self.is_used = true;
        self.check(purpose)?;
        Ok(self.spares.pop_first().expect("checked above"))
    }

    pub(crate) fn give_back(&mut self, position: u64) {
        self.spares.insert(position);
    }

    /// The next change, if any. The caller makes it, and then calls [`Space::finish`].
    pub(crate) fn next_change(&mut self) -> Option<SpaceChange> {
        let is_above_capacity = self.allocated_bytes > self.capacity_bytes;
        let spares_max = if is_above_capacity { RESERVED_FOR_COMPACTION } else { SPARES_WANTED };
        if self.spares.len() > spares_max {
            return self.spares.pop_last().map(SpaceChange::Release);
        }
        let is_short = self.is_used && self.spares.len() < SPARES_WANTED && self.may_grow();
        is_short.then(|| SpaceChange::Allocate(self.holes.first().copied().unwrap_or(self.end)))
    }

    pub(crate) fn finish(&mut self, change: SpaceChange) {
        match change {
            SpaceChange::Allocate(position) => {
                self.holes.remove(&position);
                self.end = self.end.max(position + self.segment_bytes);
                self.spares.insert(position);
                self.allocated_bytes += self.segment_bytes;
                self.is_disk_full = false;
            }
            SpaceChange::Release(position) => {
                self.holes.insert(position);
                self.allocated_bytes -= self.segment_bytes;
            }
        }
    }
}
