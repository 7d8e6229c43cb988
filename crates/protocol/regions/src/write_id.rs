//! Identifies lost writes in rollback files.
//!
//! Each master saves a slot's lost writes before it replaces the slot. If the slot changes its master
//! in between, two files contain them.

use std::collections::BTreeMap;

use crate::Entry;

const PREFIX: &str = "#REGION-WRITE ";

/// A write's position in its slot's lineage.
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

/// The writes read so far, as runs of consecutive counts for each slot and era.
#[derive(Debug, Default)]
pub struct SeenWrites(BTreeMap<(u16, u64), BTreeMap<u64, u64>>);

impl SeenWrites {
    /// Records a write. Returns whether it is new.
    pub fn insert(&mut self, WriteId { slot, era, count }: WriteId) -> bool {
        let runs = self.0.entry((slot, era)).or_default();
        match runs.range_mut(..=count).next_back() {
            Some((_, last)) if count <= *last => return false,
            Some((_, last)) if count - 1 == *last => *last = count,
            _ => _ = runs.insert(count, count),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_that_were_read_are_duplicates() {
        let mut seen = SeenWrites::default();
        let mut read = |slot, counts: &[u64]| -> Vec<u64> {
            let id = |count| WriteId { slot, era: 7, count }.to_annotation();
            let parsed = |count| WriteId::from_annotation(id(count).as_bytes()).unwrap();
            counts.iter().copied().filter(|count| seen.insert(parsed(*count))).collect()
        };
        assert_eq!(read(1, &[3, 4, 8]), [3, 4, 8]);
        assert_eq!(read(1, &[1, 2, 3, 4, 5, 7, 8, 9]), [1, 2, 5, 7, 9]);
        assert_eq!(read(1, &[1, 5, 6, 7, 9]), [6]);
        assert_eq!(read(2, &[3]), [3]);
    }
}
