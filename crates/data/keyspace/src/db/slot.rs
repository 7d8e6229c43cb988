//! Per-slot operations: scans and random keys.

use slotward_tier::Record;
use slotward_types::Slot;

use super::{Db, ExpiryPolicy};
use crate::{DbIndex, Key};

use crate::entry::EntryView;
use crate::table::{bucket_of, mix};
use crate::tiering::{OffloadedEntries, OffloadedEntry};
use crate::value::{EntryRef, KeyRef};

impl Db<'_> {
    /// Number of this database's keys in the slot, including expired ones.
    pub fn slot_len(&self, slot: Slot) -> usize {
        self.table_at(self.index, slot).map_or(0, |table| table.len())
    }

    /// Number of this database's keys with a TTL in the slot.
    pub fn slot_volatile_len(&mut self, slot: Slot) -> usize {
        self.expiry_index(self.index, slot).map_or(0, |expiry_index| expiry_index.key_count())
    }

    /// Memory used by the slot's hash table in this database, excluding entries.
    pub fn table_bytes(&self, slot: Slot) -> usize {
        self.table_at(self.index, slot).map_or(0, |table| table.heap_bytes())
    }

    /// A key of any database, even if it has expired. Records no access. Its value must be
    /// [loaded](Db::load).
    pub fn stored_in(&self, db: DbIndex, key: &Key<'_>) -> Option<EntryRef<'_>> {
        self.table_at(db, key.slot)?.find(key.hash, key.bytes).map(EntryView::entry_ref)
    }

    /// The idle seconds and the LFU counter of such a key. The access rule tracks one, and the other is 0.
    pub fn access_in(&self, db: DbIndex, key: &Key<'_>) -> Option<(u32, u8)> {
        let access = self.table_at(db, key.slot)?.find(key.hash, key.bytes)?.access();
        Some((self.clock.idle_seconds(access), self.clock.count(access)))
    }

    /// Visits the slot's keys in all databases, including expired ones. No value may be offloaded.
    pub fn for_each_stored(&self, slot: Slot, visit: &mut dyn FnMut(DbIndex, EntryRef<'_>)) {
        self.assert_held(slot);
        for db in self.keyspace.slots.databases_in(slot) {
            for entry in self.table_at(db, slot).into_iter().flat_map(|table| table.iter()) {
                visit(db, entry.entry_ref());
            }
        }
    }

    fn is_visible(&self, entry: EntryView<'_>) -> bool {
        self.policy == ExpiryPolicy::Ignore
            || !entry.is_expired(self.now) && !entry.is_fully_expired(self.now)
    }

    /// Visits the bucket at `cursor` (0 to start) and returns the next cursor, or 0 when done.
    /// Entries present throughout a scan are visited at least once, even if the table resizes.
    /// Expired keys are skipped but not removed.
    pub fn scan_keys(&mut self, slot: Slot, cursor: u64, visit: &mut dyn FnMut(KeyRef<'_>)) -> u64 {
        self.end_borrow();
        self.scan_entries(slot, cursor, |entry| visit(entry.key_ref()))
    }

    /// Like [`Db::scan_keys`], with the values. Blocks on those that are offloaded.
    pub fn scan_slot(
        &mut self,
        slot: Slot,
        cursor: u64,
        visit: &mut dyn FnMut(EntryRef<'_>),
    ) -> u64 {
        self.scan_slot_if(slot, cursor, &|_| true, visit)
    }

    /// Like [`Db::scan_slot`], for only the keys that `filter` accepts.
    pub fn scan_slot_if(
        &mut self,
        slot: Slot,
        cursor: u64,
        filter: &dyn Fn(KeyRef<'_>) -> bool,
        visit: &mut dyn FnMut(EntryRef<'_>),
    ) -> u64 {
        self.end_borrow();
        self.scan_entries(slot, cursor, |entry| match entry.record() {
            _ if !filter(entry.key_ref()) => {}
            Some(record) => visit(entry.with_loaded(self.read_record(record)).view().entry_ref()),
            None => visit(entry.entry_ref()),
        })
    }

    /// Like [`Db::scan_slot`], but adds offloaded keys to `offloaded` instead of reading them.
    pub fn scan_resident(
        &mut self,
        slot: Slot,
        cursor: u64,
        offloaded: &mut OffloadedEntries,
        visit: &mut dyn FnMut(EntryRef<'_>),
    ) -> u64 {
        self.end_borrow();
        self.scan_entries(slot, cursor, |entry| match OffloadedEntry::of(entry) {
            Some(entry) => offloaded.add(self.index, entry),
            None => visit(entry.entry_ref()),
        })
    }

    fn scan_entries(&self, slot: Slot, cursor: u64, mut visit: impl FnMut(EntryView<'_>)) -> u64 {
        let Some(table) = self.table_at(self.index, slot) else { return 0 };
        if let Some(next) = (table.buckets() > 1).then(|| table.scan_next(cursor)) {
            table.prefetch_entries(bucket_of(table.buckets(), next));
        }
        table.scan(cursor, |entry| {
            if self.is_visible(entry) {
                visit(entry);
            }
        })
    }

    /// Sums the size, in memory and in the tier, of about `budget` entries from `cursor` (0 to start). Returns the bytes and
    /// the next cursor, which is 0 when done.
    pub fn measure_slot(&mut self, slot: Slot, mut cursor: u64, budget: usize) -> (usize, u64) {
        self.end_borrow();
        let Some(table) = self.table_at(self.index, slot) else { return (0, 0) };
        let mut bytes = if cursor == 0 { table.heap_bytes() } else { 0 };
        let mut scanned = 0;
        loop {
            cursor = table.scan(cursor, |entry| {
                bytes += entry.memory() + entry.record().map_or(0, Record::bytes);
                scanned += 1;
            });
            if cursor == 0 || scanned >= budget {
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
        mut threshold: usize,
    ) -> (Option<(Vec<u8>, usize)>, u64) {
        self.end_borrow();
        let Some(table) = self.table_at(self.index, slot) else { return (None, 0) };
        let mut largest = None;
        let mut scanned = 0;
        loop {
            cursor = table.scan(cursor, |entry| {
                scanned += 1;
                if entry.memory() > threshold {
                    threshold = entry.memory();
                    largest = Some((entry.key().to_vec(), threshold));
                }
            });
            if cursor == 0 || scanned >= budget {
                return (largest, cursor);
            }
        }
    }

    /// Returns a key selected by `random`, or `None` if the slot has no visible keys.
    pub fn random_in_slot(&mut self, slot: Slot, random: u64) -> Option<KeyRef<'_>> {
        /// Random samples to try before a linear scan, which only a mostly expired slot needs.
        const SAMPLES_MAX: u64 = 32;
        self.end_borrow();
        let table = self.table_at(self.index, slot)?;
        let samples = (0..SAMPLES_MAX).filter_map(|draw| table.random(mix(random ^ mix(draw))));
        samples.chain(table.iter()).find(|entry| self.is_visible(*entry)).map(EntryView::key_ref)
    }
}
