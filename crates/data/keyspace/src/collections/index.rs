//! The hash table of a large collection, with memory accounting and expiry times for its records.
#![allow(unsafe_code)]

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use slotward_types::{Defrag, UnixMillis};

use super::DefragStep;
use super::by_time::ByTime;
use super::frozen_table::{FrozenRecords, Readers};
use super::record::{Record, borrow_raw};
use crate::hash::collection_seed;
use crate::table::{Iter, Table};

/// Defragmentation positions from here on refer to [`ByTime`].
const BY_TIME_POSITION: u128 = 1 << 64;

/// Records by key.
pub(crate) struct Index<R: Record> {
    ledger: Ledger<R>,
    table: Table<R>,
    /// Set while frozen views may exist.
    readers: OnceLock<Arc<Mutex<Readers<R>>>>,
}

/// What is known about the table's records as a whole.
struct Ledger<R> {
    /// Their total allocation size.
    record_bytes: usize,
    by_time: ByTime<R>,
}

impl<R: Record> Ledger<R> {
    #[inline]
    fn add(&mut self, record: &R) {
        self.record_bytes += record.size();
        // SAFETY: each record that leaves the table is passed to `remove`.
        unsafe { self.by_time.insert(record) };
    }

    #[inline]
    fn remove(&mut self, record: &R) {
        self.record_bytes -= record.size();
        self.by_time.remove(record);
    }
}

impl<R: Record> Clone for Index<R> {
    fn clone(&self) -> Self {
        let mut copy = Index::new();
        for raw in (0..self.table.buckets()).flat_map(|bucket| self.table.raws(bucket)) {
            // SAFETY: the record is in the table, which is borrowed.
            let (record, key) = unsafe { (borrow_raw::<R>(raw), R::key(raw)) };
            copy.insert(copy.hash(key), record.with_expiry(record.expires_at()));
        }
        copy
    }
}

impl<R: Record> Index<R> {
    pub(crate) fn new() -> Self {
        let ledger = Ledger { record_bytes: 0, by_time: ByTime::EMPTY };
        Index { ledger, table: Table::new(collection_seed()), readers: OnceLock::new() }
    }

    /// Returns a point-in-time view of the records that can be read later, on any thread.
    pub(crate) fn freeze(&self) -> FrozenRecords<R> {
        let readers = self.readers.get_or_init(|| Arc::new(Mutex::new(Readers::new())));
        // SAFETY: all changes go through `change`, and `defragment` and `drop` check for readers.
        unsafe { FrozenRecords::new(readers.clone(), &self.table, self.by_time().time_at(0)) }
    }

    /// Whether a frozen view exists, so that records must not be changed in place or moved.
    #[inline]
    pub(crate) fn is_frozen(&mut self) -> bool {
        if self.readers.get().is_some_and(|readers| readers.lock().is_empty()) {
            self.readers.take();
        }
        self.readers.get().is_some()
    }

    /// Runs a change of the table, which must report its records to the readers, if any.
    #[inline]
    fn change<T>(
        &mut self,
        change: impl FnOnce(&mut Table<R>, &mut Ledger<R>, Option<&mut Readers<R>>) -> T,
    ) -> T {
        self.is_frozen();
        let mut readers = self.readers.get().map(|readers| readers.lock());
        let result = change(&mut self.table, &mut self.ledger, readers.as_deref_mut());
        if let Some(readers) = &mut readers {
            readers.track(&self.table);
        }
        result
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let Ledger { record_bytes, by_time } = &self.ledger;
        size_of::<Self>() + self.table.heap_bytes() + record_bytes + by_time.heap_bytes()
    }

    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        self.table.hash(key)
    }

    #[inline]
    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<R::View<'_>> {
        self.table.find(hash, key)
    }

    /// The records that have a TTL.
    #[inline]
    pub(super) fn by_time(&self) -> &ByTime<R> {
        &self.ledger.by_time
    }

    /// The expiry time of the record for `key`, if any.
    #[inline]
    pub(crate) fn expiry(&self, key: &[u8]) -> Option<UnixMillis> {
        if self.by_time().len() == 0 {
            return None;
        }
        // SAFETY: the record is in the table, which is borrowed.
        unsafe { borrow_raw::<R>(self.table.find_raw(self.hash(key), key)?) }.expires_at()
    }

    /// Sets or clears the expiry time of the record for `key`, which may replace the record.
    pub(crate) fn set_expiry(&mut self, key: &[u8], at: Option<UnixMillis>) {
        self.update(self.hash(key), key, |record, _| {
            (record.expires_at() != at).then(|| record.with_expiry(at))
        });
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

    /// Replaces the record for `key` with the one that `update` returns, if any, which must have the
    /// same key. If its second argument is set, `update` may overwrite the value or score in place
    /// instead. Returns `false` if there is no such record.
    #[inline]
    pub(crate) fn update(
        &mut self,
        hash: u64,
        key: &[u8],
        update: impl FnOnce(&mut R, bool) -> Option<R>,
    ) -> bool {
        self.change(|table, ledger, readers| {
            let Some(mut occupied) = table.find_mut(hash, key) else { return false };
            // SAFETY: the record stays in the table until it is replaced below.
            let mut record = unsafe { borrow_raw::<R>(occupied.raw()) };
            let Some(new) = update(&mut record, readers.is_none()) else { return true };
            ledger.remove(&record);
            ledger.add(&new);
            match readers {
                None => drop(occupied.replace(new)),
                Some(readers) => {
                    readers.on_insert(hash, &new);
                    readers.on_remove(hash, occupied.replace(new));
                }
            }
            true
        })
    }

    /// Inserts a record. Its key must not be present.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, record: R) {
        self.change(|table, ledger, readers| {
            ledger.add(&record);
            readers.into_iter().for_each(|readers| readers.on_insert(hash, &record));
            table.insert(hash, record);
        });
    }

    /// Removes the record for `key`. Returns whether it existed.
    pub(crate) fn remove(&mut self, hash: u64, key: &[u8]) -> bool {
        self.change(|table, ledger, readers| {
            let record = match readers {
                None => table.remove(hash, key),
                // This merges no buckets.
                Some(_) => table.find_mut(hash, key).map(|occupied| occupied.remove()),
            };
            let Some(record) = record else { return false };
            ledger.remove(&record);
            if let Some(readers) = readers {
                readers.on_remove(hash, record);
            }
            true
        })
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

    /// Runs one step of defragmentation. Returns the next position if more steps are needed.
    pub(crate) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        self.defragment_with(step, defrag, |Index { table, ledger, .. }, step, defrag| {
            let (buckets, next) = step.range(table.buckets() as usize, 8);
            for bucket in buckets {
                table.defragment(bucket as u32, defrag, |record, defrag| {
                    if let Some(new) = record.relocated(defrag) {
                        ledger.remove(record);
                        ledger.add(&new);
                        *record = new;
                    }
                });
            }
            next
        })
    }

    /// Like [`Index::defragment`], with custom steps for the buckets and records.
    pub(crate) fn defragment_with(
        &mut self,
        step: DefragStep,
        defrag: &mut Defrag,
        records: impl FnOnce(&mut Self, DefragStep, &mut Defrag) -> Option<u128>,
    ) -> Option<u128> {
        if self.is_frozen() {
            return None;
        }
        if let Some(position) = step.position.checked_sub(BY_TIME_POSITION) {
            let next = self.ledger.by_time.defragment(DefragStep { position, ..step }, defrag);
            return next.map(|position| BY_TIME_POSITION + position);
        }
        match self.by_time().len() {
            0 => records(self, step, defrag),
            _ => records(self, step.with_ttls(), defrag).or(Some(BY_TIME_POSITION)),
        }
    }

    /// Defragments some buckets, but not their records. Returns the next position.
    pub(crate) fn defragment_buckets(
        &mut self,
        step: DefragStep,
        defrag: &mut Defrag,
    ) -> Option<u128> {
        if self.is_frozen() {
            return None;
        }
        let (buckets, next) = step.range(self.buckets(), 1);
        buckets.for_each(|bucket| self.table.defragment(bucket as u32, defrag, |_, _| {}));
        next
    }
}

impl<R: Record> Drop for Index<R> {
    fn drop(&mut self) {
        if let Some(readers) = self.readers.take() {
            readers.lock().adopt(std::mem::replace(&mut self.table, Table::new(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::collections::record::FieldRecord;
    use crate::table::mix;

    type Model = BTreeMap<Vec<u8>, (Vec<u8>, Option<UnixMillis>)>;

    /// Makes one of all kinds of changes. The table grows and shrinks in turns.
    fn change(index: &mut Index<FieldRecord>, model: &mut Model, step: u64) {
        let field = format!("field {}", mix(step) % 3000).into_bytes();
        let (hash, value) = (index.hash(&field), step.to_le_bytes());
        if step / 6000 % 2 == 1 || step.is_multiple_of(5) {
            assert_eq!(index.remove(hash, &field), model.remove(&field).is_some());
        } else if step % 5 == 1 {
            let at = (!step.is_multiple_of(3)).then_some(UnixMillis(step as i64 % 100));
            index.set_expiry(&field, at);
            model.entry(field).and_modify(|entry| entry.1 = at);
        } else {
            if !index.update(hash, &field, |_, _| Some(FieldRecord::new(&field, &value))) {
                index.insert(hash, FieldRecord::new(&field, &value));
            }
            model.insert(field, (value.to_vec(), None));
        }
    }

    /// Reads a view, and calls `meanwhile` while each record is borrowed.
    fn read(frozen: FrozenRecords<FieldRecord>, mut meanwhile: impl FnMut()) -> Model {
        let (len, mut model) = (frozen.len(), Model::new());
        frozen.read(|found, at| {
            meanwhile();
            assert!(model.insert(found.field.to_vec(), (found.value.to_vec(), at)).is_none());
            true
        });
        assert_eq!(model.len(), len);
        model
    }

    #[test]
    fn frozen_records_are_unaffected_by_writes() {
        for first_freeze in [300, 5000, 7000] {
            let (mut index, mut model, mut steps) = (Index::new(), Model::new(), 0..);
            steps.by_ref().take(first_freeze).for_each(|step| change(&mut index, &mut model, step));
            let (first, first_model) = (index.freeze(), model.clone());
            steps.by_ref().take(500).for_each(|step| change(&mut index, &mut model, step));
            let (second, second_model) = (index.freeze(), model.clone());
            let writes =
                || steps.by_ref().take(7).for_each(|step| change(&mut index, &mut model, step));
            assert!(read(first, writes) == first_model);
            assert!(read(index.clone().freeze(), || {}) == model);
            let ttls = model.values().filter(|(_, at)| at.is_some()).count();
            assert_eq!(index.by_time().len(), ttls);
            drop(index);
            assert!(read(second, || {}) == second_model);
        }
    }
}
