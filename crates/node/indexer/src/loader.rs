//! Loads row values that are stored only in the documents, not in the index.

use slotward_keyspace::{Db, DbIndex, Keyspace, Locked};
use slotward_runtime::barrier::BarrierGuard;
use slotward_search::{Batch, Column, Definition, Dialect};
use slotward_types::{Slot, slot_of};

use super::projection::{source_of, value_at};
use super::renames::{Location, RenamePosition};
use super::{Search, SearchIndex};

/// Documents loaded per time slice.
pub const LOADS_PER_SLICE: usize = 32;

/// Fills in a batch's values from the documents, row by row.
pub struct Loader {
    /// The columns to load, with their source fields.
    sources: Vec<(usize, Box<[u8]>)>,
    width: usize,
    dialect: Dialect,
    /// For each processed row, whether its document exists.
    row_exists: Vec<bool>,
    /// The size of the batch's values. Loading stops beyond `bytes_max`.
    bytes: usize,
    /// The most that it may load.
    pub bytes_max: usize,
    pending: std::vec::IntoIter<Option<Box<[u8]>>>,
    /// The renames that the pending keys reflect.
    keys_as_of: RenamePosition,
}

impl Loader {
    /// Creates a loader for rows with the given columns and names.
    pub fn new(
        definition: &Definition,
        columns: &[Column],
        names: &[Box<[u8]>],
        dialect: Dialect,
    ) -> Loader {
        let sources = (columns.iter().zip(names).enumerate())
            .filter(|(_, (column, _))| **column == Column::Load)
            .map(|(at, (_, name))| (at, source_of(definition, name).into()));
        let sources = sources.collect();
        let width = columns.len();
        Loader {
            sources,
            width,
            dialect,
            row_exists: Vec::new(),
            bytes: 0,
            bytes_max: usize::MAX,
            pending: Default::default(),
            keys_as_of: 0,
        }
    }

    /// Whether any column needs loading.
    pub fn is_needed(&self) -> bool {
        !self.sources.is_empty()
    }

    /// Starts a batch whose rows have these keys. `None` marks a deleted document.
    pub fn begin(&mut self, keys: Vec<Option<Box<[u8]>>>, as_of: RenamePosition) {
        self.pending = keys.into_iter();
        self.keys_as_of = as_of;
        self.row_exists.clear();
        self.bytes = 0;
    }

    /// The keys of the rows that have not been loaded yet.
    pub fn pending(&self) -> &[Option<Box<[u8]>>] {
        self.pending.as_slice()
    }

    /// Loads the next row, whose slot is locked, or else updates its key if it has been renamed.
    pub fn load_or_follow(
        &mut self,
        (search, index): (&Search, &SearchIndex),
        view: &mut Db<'_>,
        batch: &mut Batch,
    ) {
        let (locator, _) = batch.rows[self.row_exists.len()];
        let key = self.pending.as_mut_slice()[0].as_mut().expect("its slot is locked");
        match search.locate(index, (locator, key), self.keys_as_of) {
            Location::Unchanged => self.load_next(Some(view), batch),
            Location::Renamed(new_key) => *key = new_key,
            Location::Outside => self.load_next(None, batch),
        }
    }

    /// Loads the next row from its document. After the last row, removes the rows whose document is
    /// missing.
    pub fn load_next(&mut self, view: Option<&mut Db<'_>>, batch: &mut Batch) {
        let key = self.pending.next().flatten();
        let values = &mut batch.values[self.row_exists.len() * self.width..];
        let read = key.zip(view).and_then(|(key, view)| {
            let row_exists = view.key(&key);
            let document = view.peek(&row_exists)?;
            for (at, source) in &self.sources {
                if self.is_over_limit() {
                    break;
                }
                values[*at] = value_at(&key, &document, source, self.dialect, self.bytes_max);
                self.bytes += values[*at].heap_bytes();
            }
            Some(())
        });
        self.row_exists.push(read.is_some());
        if self.pending().is_empty() && self.row_exists.contains(&false) {
            let mut rows = self.row_exists.iter();
            let mut values =
                rows.clone().flat_map(|row_exists| std::iter::repeat_n(row_exists, self.width));
            batch.rows.retain(|_| rows.next() == Some(&true));
            batch.values.retain(|_| values.next() == Some(&true));
        }
    }

    /// The slot of the next row's document, unless it is known to be deleted.
    pub fn next_slot(&self) -> Option<Slot> {
        self.pending().first()?.as_deref().map(slot_of)
    }

    /// Loads some rows without blocking. Returns false at a locked slot or a document on disk.
    pub fn try_load_slice(
        &mut self,
        (search, index): (&Search, &SearchIndex),
        barrier_guard: &BarrierGuard<'_>,
        batch: &mut Batch,
    ) -> bool {
        prefetch(search.keyspace, barrier_guard, self.pending());
        for _ in 0..self.pending().len().min(LOADS_PER_SLICE) {
            match self.next_slot().map(|slot| search.keyspace.try_lock(slot)) {
                Some(Some(guard)) => {
                    let mut locked = Locked::from(guard);
                    let mut view = search.view(&mut locked);
                    if let Some(Some(key)) = self.pending().first()
                        && view.needs_disk(&view.key(key))
                    {
                        return false;
                    }
                    self.load_or_follow((search, index), &mut view, batch);
                }
                Some(None) => return false,
                None => self.load_next(None, batch),
            }
        }
        true
    }

    /// Whether the batch is incomplete because its values are too large.
    pub fn is_over_limit(&self) -> bool {
        self.bytes > self.bytes_max
    }
}

/// Prefetches the next documents into the CPU cache.
pub fn prefetch(keyspace: &Keyspace, _: &BarrierGuard<'_>, keys: &[Option<Box<[u8]>>]) {
    let next = keys.iter().take(LOADS_PER_SLICE).flatten();
    let next: Vec<_> = next.map(|key| keyspace.key(key)).collect();
    for fetch in [Keyspace::prefetch_slot, Keyspace::prefetch_group, Keyspace::prefetch_entry] {
        next.iter().for_each(|key| fetch(keyspace, DbIndex(0), key));
    }
}
