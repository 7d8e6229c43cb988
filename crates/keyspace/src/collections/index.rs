//! The hash table of a large collection, with memory accounting for its records.

use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, Weak};

use slotward_types::Defrag;

use parking_lot::Mutex;

use super::DefragStep;
use super::frozen::{FrozenRecords, RetiredRecords};
use super::record::Record;
use crate::hash::collection_seed;
use crate::table::{Iter, Table};

/// Records by key.
pub(crate) struct Index<R: Record> {
    table: Table<R>,
    /// Total allocation size of the records.
    record_bytes: usize,
    /// Records kept alive for frozen views. Upgradable only while a view exists: see
    /// [`Index::freeze`].
    retired: Mutex<Weak<RetiredRecords<R>>>,
}

impl<R: Record> Index<R> {
    pub(crate) fn new() -> Self {
        let retired = Mutex::new(Weak::new());
        Index { table: Table::new(collection_seed()), record_bytes: 0, retired }
    }

    /// Returns a point-in-time view of the records that can be read later, on any thread.
    #[allow(unsafe_code)]
    pub(crate) fn freeze(&self) -> FrozenRecords<R> {
        let mut weak = self.retired.lock();
        let retired = weak.upgrade().unwrap_or_else(|| {
            let retired = Arc::default();
            *weak = Arc::downgrade(&retired);
            retired
        });
        // SAFETY: every mutation, and `drop`, checks `retired_list` first and retires shared
        // records instead of changing or freeing them.
        unsafe { FrozenRecords::new(self.table.copy_groups(), retired) }
    }

    /// Returns the list of retired records if a frozen view exists.
    #[inline]
    pub(crate) fn retired_list(&mut self) -> Option<Arc<RetiredRecords<R>>> {
        // Fast path: there are almost never readers, so the weak pointer is unset.
        if self.retired.get_mut().ptr_eq(&Weak::new()) { None } else { self.upgrade_retired() }
    }

    #[cold]
    fn upgrade_retired(&mut self) -> Option<Arc<RetiredRecords<R>>> {
        let retired = self.retired.get_mut().upgrade();
        if retired.is_none() {
            // The readers' accesses must happen before the mutation that follows.
            fence(Ordering::Acquire);
            *self.retired.get_mut() = Weak::new();
        }
        retired
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.table.heap_bytes() + self.record_bytes
    }

    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        self.table.hash(key)
    }

    #[inline]
    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<R::View<'_>> {
        self.table.find(hash, key)
    }

    /// Prefetches the records for `keys`. All buckets are prefetched first, so that the first is
    /// cached by the time its record pointer is needed.
    pub(crate) fn prefetch(&self, keys: &[&[u8]]) {
        const BATCH_SIZE: usize = 16;
        for keys in keys.chunks(BATCH_SIZE) {
            let mut hashes = [0; BATCH_SIZE];
            for (hash, key) in hashes.iter_mut().zip(keys) {
                *hash = self.hash(key);
                self.table.prefetch_bucket(*hash);
            }
            hashes[..keys.len()].iter().for_each(|hash| self.table.prefetch_entry(*hash));
        }
    }

    /// Replaces the record for `key` with the result of `change`, which must keep the key. Returns
    /// `false` if there is no such record.
    #[inline]
    pub(crate) fn update(&mut self, hash: u64, key: &[u8], change: impl FnOnce(R) -> R) -> bool {
        let retired_list = self.retired_list();
        let Some(mut occupied) = self.table.find_mut(hash, key) else { return false };
        let bytes = &mut self.record_bytes;
        occupied.update(|record| {
            *bytes -= record.size();
            let record = change(match &retired_list {
                None => record,
                Some(retired) => {
                    let copy = record.duplicate();
                    retired.retire(record);
                    copy
                }
            });
            *bytes += record.size();
            record
        });
        true
    }

    /// Inserts a record. Its key must not be present.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, record: R) {
        self.record_bytes += record.size();
        self.table.insert(hash, record);
    }

    pub(crate) fn remove(&mut self, hash: u64, key: &[u8]) -> Option<R> {
        let record = self.table.remove(hash, key)?;
        self.record_bytes -= record.size();
        let Some(retired) = self.retired_list() else { return Some(record) };
        let copy = record.duplicate();
        retired.retire(record);
        Some(copy)
    }

    pub(crate) fn scan(&self, cursor: u64, visit: impl FnMut(R::View<'_>)) -> u64 {
        self.table.scan(cursor, visit)
    }

    pub(crate) fn random(&self, random: u64) -> Option<R::View<'_>> {
        self.table.random(random)
    }

    pub(crate) fn iter(&self) -> Iter<'_, R> {
        self.table.iter()
    }

    /// Number of buckets.
    pub(crate) fn buckets(&self) -> usize {
        self.table.buckets() as usize
    }

    /// Defragments some buckets, but not their records. Returns the next position.
    pub(crate) fn defragment_buckets(
        &mut self,
        step: DefragStep,
        defrag: &mut Defrag,
    ) -> Option<u128> {
        let (buckets, next) = step.range(self.buckets(), 1);
        buckets.for_each(|bucket| self.table.defragment(bucket as u32, defrag, |_, _| {}));
        next
    }

    /// Runs one step of defragmentation. Returns the next position if more steps are needed.
    pub(crate) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        self.defragment_with(step, defrag, R::relocate)
    }

    /// Like [`Index::defragment`], with a custom action for each record.
    pub(crate) fn defragment_with(
        &mut self,
        step: DefragStep,
        defrag: &mut Defrag,
        mut visit: impl FnMut(&mut R, &mut Defrag),
    ) -> Option<u128> {
        // A frozen view points to the records.
        if self.retired_list().is_some() {
            return None;
        }
        let (buckets, next) = step.range(self.buckets(), 8);
        buckets.for_each(|bucket| self.table.defragment(bucket as u32, defrag, &mut visit));
        next
    }
}

impl<R: Record> Drop for Index<R> {
    fn drop(&mut self) {
        if let Some(retired) = self.retired_list() {
            retired.retire_all(std::mem::replace(&mut self.table, Table::new(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::record::MemberRecord;

    #[test]
    fn frozen_records_are_unaffected_by_writes() {
        let mut index = Index::new();
        let names: Vec<String> = (0..500).map(|number| format!("member {number}")).collect();
        for name in &names {
            index.insert(index.hash(name.as_bytes()), MemberRecord::new(name.as_bytes()));
        }
        let sorted = |records: &FrozenRecords<MemberRecord>| {
            let mut members: Vec<Vec<u8>> = records.iter().map(<[u8]>::to_vec).collect();
            members.sort();
            members
        };
        let first = index.freeze();
        let all = sorted(&first);
        for name in &names[..250] {
            assert!(index.remove(index.hash(name.as_bytes()), name.as_bytes()).is_some());
        }
        let second = index.freeze();
        drop(index);
        assert_eq!((sorted(&first), sorted(&second).len()), (all, 250));
        drop(first);
        assert_eq!(sorted(&second).len(), 250);
    }
}
