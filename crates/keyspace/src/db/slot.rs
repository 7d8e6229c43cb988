//! Per-slot operations: scans and random keys.

use slotward_types::Slot;

use super::{Db, ExpiryPolicy};
use crate::collections::Hash;
use crate::entry::EntryView;
use crate::table::mix;
use crate::value::EntryRef;

impl Db<'_> {
    /// Number of this database's keys in the slot, including expired ones.
    pub fn slot_len(&self, slot: Slot) -> usize {
        self.table_at(self.index, slot).map_or(0, |table| table.len())
    }

    /// Memory used by the slot's hash table in this database, excluding entries.
    pub fn table_bytes(&self, slot: Slot) -> usize {
        self.table_at(self.index, slot).map_or(0, |table| table.heap_bytes())
    }

    fn shows(&self, entry: EntryView<'_>) -> bool {
        let is_over = |hash: &Hash| hash.is_all_due(self.now);
        self.policy == ExpiryPolicy::Ignore
            || !entry.is_due(self.now) && !entry.hash().is_some_and(is_over)
    }

    /// Visits the home group at `cursor` (0 to start) and returns the next cursor, or 0 when done.
    /// Entries present throughout a scan are visited at least once, even if the table resizes.
    /// Expired keys are skipped but not removed.
    pub fn scan_slot(
        &mut self,
        slot: Slot,
        cursor: u64,
        visit: &mut dyn FnMut(EntryRef<'_>),
    ) -> u64 {
        self.settle();
        let Some(table) = self.table_at(self.index, slot) else { return 0 };
        table.scan(cursor, |entry| {
            if self.shows(entry) {
                visit(entry.entry_ref());
            }
        })
    }

    /// Sums the memory of about `budget` entries from `cursor` (0 to start). Returns the bytes and
    /// the next cursor, which is 0 when done.
    pub fn measure_slot(&mut self, slot: Slot, mut cursor: u64, budget: usize) -> (usize, u64) {
        self.settle();
        let Some(table) = self.table_at(self.index, slot) else { return (0, 0) };
        let (mut bytes, mut seen) = (if cursor == 0 { table.heap_bytes() } else { 0 }, 0);
        loop {
            cursor = table.scan(cursor, |entry| {
                bytes += entry.memory();
                seen += 1;
            });
            if cursor == 0 || seen >= budget {
                return (bytes, cursor);
            }
        }
    }

    /// Scans about `budget` entries from `cursor` (0 to start). Returns the largest key above
    /// `threshold` bytes, if any, and the next cursor, which is 0 when done.
    pub fn largest_in_slot(
        &mut self,
        slot: Slot,
        mut cursor: u64,
        budget: usize,
        mut least: usize,
    ) -> (Option<(Vec<u8>, usize)>, u64) {
        self.settle();
        let Some(table) = self.table_at(self.index, slot) else { return (None, 0) };
        let (mut largest, mut seen) = (None, 0);
        loop {
            cursor = table.scan(cursor, |entry| {
                seen += 1;
                if entry.memory() > least {
                    least = entry.memory();
                    largest = Some((entry.key().to_vec(), least));
                }
            });
            if cursor == 0 || seen >= budget {
                return (largest, cursor);
            }
        }
    }

    /// Returns an entry selected by `random`, or `None` if the slot has no visible keys.
    pub fn random_in_slot(&mut self, slot: Slot, random: u64) -> Option<EntryRef<'_>> {
        /// Random samples to try before a linear scan, which only a mostly expired slot needs.
        const DRAWS: u64 = 32;
        self.settle();
        let table = self.table_at(self.index, slot)?;
        let drawn = (0..DRAWS).filter_map(|draw| table.random(mix(random ^ mix(draw))));
        drawn.chain(table.iter()).find(|entry| self.shows(*entry)).map(EntryView::entry_ref)
    }
}
