//! Identifies lost writes in rollback files.
//!
//! Each master saves a slot's lost writes before it replaces the slot. If the slot changes its master
//! in between, two files contain them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::Entry;

const PREFIX: &str = "#REGION-WRITE ";

/// A write's position in its slot's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteId {
    slot: u16,
    era: u64,
    count: u64,
}

impl WriteId {
    /// The ID of an entry of the region log.
    pub fn of(entry: &Entry<'_>) -> WriteId {
        WriteId { slot: entry.slot.get(), era: entry.position.era.0, count: entry.position.count }
    }

    /// The line that precedes the write in a rollback file.
    pub fn to_annotation(self) -> String {
        format!("{PREFIX}{} {} {}\r\n", self.slot, self.era, self.count)
    }

    /// Parses [`WriteId::to_annotation`]. Returns `None` for other bytes.
    pub fn from_annotation(bytes: &[u8]) -> Option<WriteId> {
        let mut words = str::from_utf8(bytes).ok()?.strip_prefix(PREFIX)?.split_whitespace();
        Some(WriteId {
            slot: words.next()?.parse().ok()?,
            era: words.next()?.parse().ok()?,
            count: words.next()?.parse().ok()?,
        })
    }
}

/// The writes read so far. A file has consecutive writes of a slot, so a range is enough.
#[derive(Debug, Default)]
pub struct SeenWrites(BTreeMap<(u16, u64), RangeInclusive<u64>>);

impl SeenWrites {
    /// Records a write. Returns whether it is new.
    pub fn insert(&mut self, WriteId { slot, era, count }: WriteId) -> bool {
        let Some(seen) = self.0.get_mut(&(slot, era)) else {
            self.0.insert((slot, era), count..=count);
            return true;
        };
        let is_new = !seen.contains(&count);
        *seen = *seen.start()..=count.max(*seen.end());
        is_new
    }
}
