//! Keeps the records of large values that have returned to memory. If such a value is offloaded again
//! after a small change, a [`Patch`] of its old record takes the place of a write.
//!
//! A base is only a hint. The patch is computed from its contents, so an outdated one does no harm,
//! and any may be dropped at any time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::format::Item;
use crate::patch::Patch;
use crate::plants::{Plant, planted};
use crate::segment::{Location, Record, Segment};
use crate::store::{AppendError, Purpose, Store};

/// Smaller records are written again, which costs no more than the read for a patch.
const BASE_BYTES_MIN: usize = 4 << 10;
/// A patch, and its change of the value's size, are at most this fraction of the record. That bounds
/// the write amplification.
const PATCH_DIVISOR: usize = 8;
/// The share of the node's memory from which patches are merged, and from which no more are made.
const MERGE_PERCENT: u64 = 10;
const PATCHES_PERCENT_MAX: u64 = 12;
/// Bases give way once they and the live records use this share of the store.
const FILL_PERCENT_MAX: u64 = 80;
/// Any number of bases may be outdated at once, and workers wait for their lock.
const OUTDATED_PER_TRIM: usize = 256;

/// A record that counts as live in its segment, although no key refers to it.
#[derive(Debug)]
struct Base(Location);

impl Base {
    fn new(location: Location) -> Base {
        location.segment.live_bytes.fetch_add(location.bytes() as u64, Ordering::Relaxed);
        Base(location)
    }

    /// A record with the contents of `item`, if the base is prefetched and differs little from it.
    fn patched(&self, item: &Item<'_>) -> Option<Record> {
        let prefetch = self.0.find_prefetch()?;
        let old = Item::decode(prefetch.record()?);
        let bytes_max = self.0.bytes() / PATCH_DIVISOR;
        // Compaction and snapshots take the key from the disk.
        let is_other_key = old.key != item.key && !planted(Plant::PatchesOtherKey);
        if is_other_key || old.value.len().abs_diff(item.value.len()) > bytes_max {
            return None;
        }
        let mut record = Record::at(Location { form: item.form, ..self.0.clone() });
        if old.expires_at != item.expires_at {
            record.mark_new_expiry();
        }
        if (old.form, old.value) != (item.form, item.value) {
            record.set_patch(Arc::new(Patch::between(old.value, item.value, bytes_max)?));
        }
        Some(record)
    }
}

impl Drop for Base {
    fn drop(&mut self) {
        self.0.segment.live_bytes.fetch_sub(self.0.bytes() as u64, Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct Age {
    hash: u64,
    /// The bytes that the store had offloaded when the base was kept.
    kept_at: u64,
}

/// The bases of a store. Dropping them takes time in proportion to their number.
#[derive(Debug, Default)]
pub struct Bases {
    /// By the key's hash, each with its place in `order`.
    by_hash: BTreeMap<u64, (u64, Base)>,
    /// Oldest first.
    order: BTreeMap<u64, Age>,
    bytes: u64,
}

impl Bases {
    fn insert(&mut self, hash: u64, base: Base, kept_at: u64) {
        self.take(hash);
        let place = self.order.last_key_value().map_or(0, |(last, _)| last + 1);
        self.bytes += base.0.bytes() as u64;
        self.order.insert(place, Age { hash, kept_at });
        self.by_hash.insert(hash, (place, base));
    }

    fn take(&mut self, hash: u64) -> Option<Base> {
        let (place, base) = self.by_hash.remove(&hash)?;
        self.order.remove(&place);
        self.bytes -= base.0.bytes() as u64;
        Some(base)
    }

    /// Drops the bases in a segment, and takes no more. A record that came back to life behind
    /// compaction would keep the whole segment.
    pub(crate) fn exclude(&mut self, segment: &Segment) {
        segment.is_retiring.store(true, Ordering::Relaxed);
        let inside = self.by_hash.iter().filter(|(_, (_, base))| base.0.segment.id == segment.id);
        for hash in Vec::from_iter(inside.map(|(hash, _)| *hash)) {
            self.take(hash);
        }
    }
}

impl Store {
    /// Keeps a record as the base of the key with this hash. Its [`Record`] must have been dropped,
    /// since a location can have only one.
    pub fn keep_base(&self, hash: u64, location: Location) {
        if location.bytes() < BASE_BYTES_MIN {
            return;
        }
        let mut bases = self.bases.lock();
        if !location.segment.is_retiring.load(Ordering::Relaxed) {
            bases.insert(hash, Base::new(location), self.offloaded_bytes());
        }
        drop(bases);
        self.trim_bases();
    }

    /// Drops the oldest bases until the rest fit, and some that have outlasted a store's worth of
    /// writes. A deleted key leaves its base behind, so those may well be of no use.
    pub(crate) fn trim_bases(&self) {
        let fill_max = self.shared.space.lock().limit_bytes() / 100 * FILL_PERCENT_MAX;
        let bytes_max = fill_max.saturating_sub(self.live_bytes()).min(self.memory_share(100));
        let kept_at_min = self.offloaded_bytes().saturating_sub(fill_max);
        let mut bases = self.bases.lock();
        let mut dropped = 0;
        while let Some(&Age { hash, kept_at }) = bases.order.values().next() {
            let is_outdated = kept_at < kept_at_min && dropped < OUTDATED_PER_TRIM;
            if bases.bytes <= bytes_max && !is_outdated {
                break;
            }
            bases.take(hash);
            dropped += 1;
        }
    }

    /// Removes all bases, once no key is left that could use one.
    pub fn detach_bases(&self) -> Bases {
        std::mem::take(&mut *self.bases.lock())
    }

    /// The record to prefetch before the key with this hash is offloaded, if there is one.
    pub fn base_of(&self, hash: u64) -> Option<Location> {
        self.bases.lock().by_hash.get(&hash).map(|(_, base)| base.0.clone())
    }

    /// Stores the item of the key with this hash, as a patch if possible. Never waits for the device.
    ///
    /// # Errors
    /// If there is no room for it.
    pub fn offload(&self, hash: u64, item: &Item<'_>) -> Result<Record, AppendError> {
        let base = self.bases.lock().take(hash);
        // Merging must be able to write the whole value.
        let may_patch = item.record_bytes() <= self.geometry().record_bytes_max()
            && self.patch_bytes() < self.memory_share(PATCHES_PERCENT_MAX);
        match base.filter(|_| may_patch).and_then(|base| base.patched(item)) {
            Some(record) => Ok(record),
            None => self.append(Purpose::Offload, item),
        }
    }

    /// Appends a record again, and merges its patch. `stored` is what the disk has for it.
    ///
    /// # Errors
    /// If there is no room for it.
    pub fn rewrite(&self, record: &Record, stored: Item<'_>) -> Result<Record, AppendError> {
        let item = Item { form: record.form(), ..stored };
        let Some(patch) = record.patch() else { return self.append(Purpose::Compaction, &item) };
        // Merged records are larger, so those of one segment might not fit in the last spare.
        if self.is_full() {
            let mut moved = self.append(Purpose::Compaction, &item)?;
            if !planted(Plant::CompactionDropsPatch) {
                moved.set_patch(patch);
            }
            return Ok(moved);
        }
        self.append(Purpose::Compaction, &Item { value: &patch.apply(item.value), ..item })
    }

    /// Whether patches use so much memory that some should be merged, and there is room for that.
    pub fn should_merge(&self) -> bool {
        self.patch_bytes() > self.memory_share(MERGE_PERCENT) && !self.is_full()
    }

    /// The records whose merging frees the most memory for the bytes that it writes, best first.
    pub fn records_to_merge(&self) -> Vec<Location> {
        /// Bounds the memory of the search.
        const RECORDS_MAX: usize = 4096;
        let mut found = Vec::new();
        for segment in self.segments() {
            found.extend(segment.patches.lock().iter().map(|(&offset, (units, patch))| {
                let location =
                    Location { segment: segment.clone(), offset, units: *units, form: 0 };
                (location.bytes() / patch.memory(), location)
            }));
            found.sort_by_key(|(amplification, _)| *amplification);
            found.truncate(RECORDS_MAX);
        }
        found.into_iter().map(|(_, location)| location).collect()
    }

    /// The size of all bases.
    pub fn base_bytes(&self) -> u64 {
        self.bases.lock().bytes
    }

    /// The memory of all patches.
    pub fn patch_bytes(&self) -> u64 {
        self.shared.counters.patch_bytes.load(Ordering::Relaxed)
    }

    fn memory_share(&self, percent: u64) -> u64 {
        self.memory_bytes.load(Ordering::Relaxed) / 100 * percent
    }
}
