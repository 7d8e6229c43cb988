//! Reads a large collection's table as of one moment, on any thread, while its owner changes it.
//!
//! Freezing copies nothing. A reader scans the live table in small steps, and the owner reports each
//! change: a record added ahead of the reader is skipped, and one removed ahead of it is saved.
//!
//! **Invariants:** while a reader exists, the owner changes the table only under the lock, never
//! changes or frees a record itself, and merges no buckets. Without merges, the scan cursor divides
//! the hashes exactly into read and unread ones.
#![allow(unsafe_code)]

use std::collections::BTreeSet;
use std::mem::ManuallyDrop;
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_types::{UnixMillis, note_retained, prefetch};

use super::record::{Record, borrow_raw};
use crate::table::{Table, bucket_of};

/// A reader takes about this many records per lock acquisition.
const BATCH_RECORDS: usize = 128;
const PREFETCH_DISTANCE: usize = 8;

/// The state that a table's owner shares with its readers.
pub(super) struct Readers<R: Record> {
    /// A copy of the owner's handle, which keeps it current.
    table: ManuallyDrop<Table<R>>,
    /// Whether the owner is gone, and has left the table to the readers.
    owns_table: bool,
    readers: Vec<Reader<R>>,
    last_id: u64,
}

struct Reader<R> {
    id: u64,
    /// The scan cursor; `None` at the end.
    cursor: Option<u32>,
    /// Unread records that are newer than the reader.
    added: BTreeSet<u64>,
    /// Unread records that have left the table.
    saved: Vec<Arc<R>>,
    /// The records that are being read, outside the lock, and those of them that have left the table.
    batch: Vec<u64>,
    pinned: Vec<Arc<R>>,
}

impl<R> Reader<R> {
    fn is_unread(&self, hash: u64) -> bool {
        self.cursor.is_some_and(|cursor| (hash as u32).reverse_bits() >= cursor.reverse_bits())
    }
}

impl<R: Record> Readers<R> {
    pub(super) fn new() -> Self {
        let table = ManuallyDrop::new(Table::new(0));
        Readers { table, owns_table: false, readers: Vec::new(), last_id: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.readers.is_empty()
    }

    /// Call after each change of the table, before the lock is released.
    pub(super) fn track(&mut self, table: &Table<R>) {
        // SAFETY: the copy is only read, under the lock, and is dropped only in place of the
        // original: see `adopt`.
        self.table = ManuallyDrop::new(unsafe { std::ptr::read(table) });
    }

    /// Takes over the table of an owner that is being dropped.
    pub(super) fn adopt(&mut self, table: Table<R>) {
        self.table = ManuallyDrop::new(table);
        self.owns_table = true;
        note_retained();
    }

    /// Reports a record that enters the table.
    pub(super) fn on_insert(&mut self, hash: u64, record: &R) {
        for reader in self.readers.iter_mut().filter(|reader| reader.is_unread(hash)) {
            reader.added.insert(record.raw());
        }
    }

    /// Takes a record that has left the table.
    pub(super) fn on_remove(&mut self, hash: u64, record: R) {
        let raw = record.raw();
        let record = Arc::new(record);
        for reader in &mut self.readers {
            if !reader.is_unread(hash) {
                reader.pinned.extend(reader.batch.contains(&raw).then(|| record.clone()));
            } else if !reader.added.remove(&raw) {
                reader.saved.push(record.clone());
                note_retained();
            }
        }
    }

    /// Starts a reader's next batch, which frees the last one. Returns `false` at the end.
    fn next_batch(&mut self, id: u64, batch: &mut Vec<u64>) -> bool {
        let table = &*self.table;
        let reader = self.readers.iter_mut().find(|reader| reader.id == id).expect("it exists");
        // Saved records come first, because they take extra memory.
        reader.pinned = reader.saved.split_off(reader.saved.len().saturating_sub(BATCH_RECORDS));
        batch.clear();
        batch.extend(reader.pinned.iter().map(|record| record.raw()));
        let mut scanned = batch.len();
        while let Some(cursor) = reader.cursor.filter(|_| scanned < BATCH_RECORDS) {
            for raw in table.raws(bucket_of(table.buckets(), cursor.into())) {
                batch.extend((!reader.added.remove(&raw)).then_some(raw));
                scanned += 1;
            }
            reader.cursor = Some(table.scan_next(cursor.into()) as u32).filter(|next| *next != 0);
            scanned += 1;
        }
        reader.batch.clone_from(batch);
        scanned > 0
    }
}

impl<R: Record> Drop for Readers<R> {
    fn drop(&mut self) {
        if self.owns_table {
            // SAFETY: this is the only handle, and it is not used again.
            unsafe { ManuallyDrop::drop(&mut self.table) };
        }
    }
}

/// A collection's records at the time of the freeze.
pub(crate) struct FrozenRecords<R: Record> {
    shared: Arc<Mutex<Readers<R>>>,
    id: u64,
    len: usize,
    next_expiry: Option<UnixMillis>,
}

impl<R: Record> std::fmt::Debug for FrozenRecords<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FrozenRecords").field("len", &self.len).finish_non_exhaustive()
    }
}

impl<R: Record> FrozenRecords<R> {
    /// # Safety
    /// From now on, the table's owner must keep the invariants of this module.
    pub(super) unsafe fn new(
        shared: Arc<Mutex<Readers<R>>>,
        table: &Table<R>,
        next_expiry: Option<UnixMillis>,
    ) -> Self {
        let mut state = shared.lock();
        state.track(table);
        state.last_id += 1;
        let id = state.last_id;
        state.readers.push(Reader {
            id,
            cursor: (table.buckets() > 0).then_some(0),
            added: BTreeSet::new(),
            saved: Vec::new(),
            batch: Vec::new(),
            pinned: Vec::new(),
        });
        drop(state);
        FrozenRecords { shared, id, len: table.len(), next_expiry }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn next_expiry(&self) -> Option<UnixMillis> {
        self.next_expiry
    }

    /// Visits each record with its expiry time, until `visit` returns `false`.
    pub(super) fn read(self, mut visit: impl FnMut(R::View<'_>, Option<UnixMillis>) -> bool) {
        let mut batch = Vec::new();
        while self.shared.lock().next_batch(self.id, &mut batch) {
            for (index, raw) in batch.iter().enumerate() {
                batch
                    .get(index + PREFETCH_DISTANCE)
                    .into_iter()
                    .for_each(|raw| prefetch(R::address(*raw)));
                // SAFETY: the records of a batch stay alive and unchanged until the next one.
                let (view, at) = unsafe { (R::view(*raw), borrow_raw::<R>(*raw).expires_at()) };
                if !visit(view, at) {
                    return;
                }
            }
        }
    }
}

impl<R: Record> Drop for FrozenRecords<R> {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        let index =
            state.readers.iter().position(|reader| reader.id == self.id).expect("it exists");
        let reader = state.readers.swap_remove(index);
        // Its saved records are freed without the lock.
        drop(state);
        drop(reader);
    }
}
