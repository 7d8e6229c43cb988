//! Incremental defragmentation of a slot.
//!
//! Moving an allocation is not a write: keys keep their buckets, so snapshots, scans, watches and
//! replicas are unaffected.

use slotward_types::{Defrag, Relocate, Slot};

use super::Db;
use crate::collections::DefragStep;

/// Buckets visited per step.
const BUCKETS_PER_STEP: u32 = 4;

/// Progress through one table. The table may change between steps; a key that moves to a visited
/// bucket is left for the next pass.
#[derive(Debug, Default)]
pub struct DefragCursor {
    bucket: u32,
    /// Large values that need more steps, with their positions.
    unfinished: Vec<(Box<[u8]>, u128)>,
    /// Number of keys with at least one allocation moved.
    pub key_hits: u64,
    /// Number of keys left in place.
    pub key_misses: u64,
}

impl Db<'_> {
    /// Defragments a few keys of the slot, or about `elements_max` elements of one large value.
    /// Returns whether more steps are needed.
    pub fn defragment(
        &mut self,
        slot: Slot,
        cursor: &mut DefragCursor,
        elements_max: usize,
        defrag: &mut Defrag,
    ) -> bool {
        self.end_borrow();
        match cursor.unfinished.pop() {
            Some((key, position)) => {
                let step = DefragStep { position, budget: elements_max.max(1) };
                let next = self.defragment_value(&key, step, defrag);
                cursor.unfinished.extend(next.map(|position| (key, position)));
            }
            None => self.defragment_buckets(slot, cursor, defrag),
        }
        let buckets = self.table_at(self.index, slot).map_or(0, |table| table.buckets());
        !cursor.unfinished.is_empty() || cursor.bucket < buckets
    }

    fn defragment_buckets(&mut self, slot: Slot, cursor: &mut DefragCursor, defrag: &mut Defrag) {
        const FIRST_STEP: DefragStep = DefragStep { position: 0, budget: 16 };
        let Some(table) = self.table_mut(self.index, slot) else { return };
        let slots = &self.keyspace.slots;
        if cursor.bucket == 0
            && let Some(cell) = slots.expiry_index(self.index, slot)
            // SAFETY: the slot is held, and the reference ends with this statement.
            && let Some(expiry_index) = unsafe { &mut *cell }
        {
            expiry_index.relocate(defrag);
            expiry_index.defragment(defrag);
        }
        let end = cursor.bucket + BUCKETS_PER_STEP;
        for bucket in cursor.bucket..end.min(table.buckets()) {
            table.defragment(bucket, defrag, |entry, defrag| {
                let hits = defrag.hits;
                let bytes = entry.view().memory();
                if let Some(position) = entry.defragment(FIRST_STEP, defrag) {
                    cursor.unfinished.push((entry.view().key().into(), position));
                }
                if let Some(series) = entry.view().series().filter(|_| defrag.hits > hits) {
                    self.keyspace.series.reinsert(self.index, entry.view().key(), series.labels());
                }
                self.count_bytes(self.index, bytes, entry.view().memory());
                *if defrag.hits > hits { &mut cursor.key_hits } else { &mut cursor.key_misses } +=
                    1;
            });
        }
        cursor.bucket = end;
        slots.record_size(self.index, slot, table);
    }

    fn defragment_value(
        &mut self,
        key: &[u8],
        step: DefragStep,
        defrag: &mut Defrag,
    ) -> Option<u128> {
        let key = self.key(key);
        let mut occupied = self.find_mut(&key)?;
        let bytes = occupied.view().memory();
        let mut next = None;
        occupied.update(|mut entry| {
            next = entry.defragment(step, defrag);
            entry
        });
        self.count_bytes(self.index, bytes, occupied.view().memory());
        next
    }
}
