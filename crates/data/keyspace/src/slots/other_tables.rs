//! A slot's tables in the databases other than 0. A table exists only while it has keys.
//!
//! **Invariant:** a table does not move while it exists, so a reference to it survives the creation
//! and removal of other tables.

use std::cell::UnsafeCell;

use super::TableExpiry;
use crate::entry::Entry;
use crate::keyspace::DbIndex;
use crate::table::{Bucket, Table};

/// A table with its expiry index.
pub(super) struct DbTable {
    pub(super) table: UnsafeCell<Table<Entry>>,
    pub(super) expiry_index: UnsafeCell<TableExpiry>,
}

impl DbTable {
    pub(super) fn new(seed: u64) -> DbTable {
        DbTable { table: UnsafeCell::new(Table::new(seed)), expiry_index: UnsafeCell::default() }
    }
}

/// A table's database, and its bucket count as last recorded.
#[derive(Clone, Copy)]
struct Label {
    db: DbIndex,
    buckets: u32,
}

/// Which tables exist.
#[derive(Default)]
pub(super) struct Directory {
    /// The label of [`OtherTables::inline`], if that is in use.
    inline: Option<Label>,
    /// By database.
    boxed: Vec<(Label, Box<DbTable>)>,
    /// The number of tables that have keys with a TTL.
    pub(super) volatile_tables: u32,
}

/// The tables of one slot.
pub(super) struct OtherTables {
    /// Most nodes use at most one database besides 0, whose table is then a single step away.
    inline: DbTable,
    directory: UnsafeCell<Directory>,
}

impl OtherTables {
    pub(super) fn new(seed: u64) -> OtherTables {
        OtherTables { inline: DbTable::new(seed), directory: UnsafeCell::default() }
    }

    /// The directory. May be used only while the slot is held.
    pub(super) fn directory(&self) -> *mut Directory {
        self.directory.get()
    }

    /// # Safety
    /// The slot must be held.
    #[inline]
    pub(super) unsafe fn get(&self, db: DbIndex) -> Option<&DbTable> {
        // SAFETY: guaranteed by the caller.
        let directory = unsafe { &*self.directory() };
        if directory.inline.is_some_and(|label| label.db == db) {
            return Some(&self.inline);
        }
        Some(&directory.boxed[directory.search(db).ok()?].1)
    }
}

impl Directory {
    fn search(&self, db: DbIndex) -> Result<usize, usize> {
        self.boxed.binary_search_by_key(&db, |(label, _)| label.db)
    }

    fn labels(&self) -> impl Iterator<Item = Label> {
        self.inline.into_iter().chain(self.boxed.iter().map(|(label, _)| *label))
    }

    /// Adds an empty table for a database that has none.
    pub(super) fn add(&mut self, db: DbIndex, seed: u64) {
        let label = Label { db, buckets: 0 };
        if self.inline.is_none() {
            self.inline = Some(label);
        } else if let Err(index) = self.search(db) {
            self.boxed.insert(index, (label, Box::new(DbTable::new(seed))));
        }
    }

    /// Removes a table, which must be empty.
    pub(super) fn remove(&mut self, db: DbIndex) {
        self.inline.take_if(|label| label.db == db);
        if let Ok(index) = self.search(db) {
            self.boxed.remove(index);
            if self.boxed.len() <= self.boxed.capacity() / 4 {
                self.boxed.shrink_to(2 * self.boxed.len());
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.inline.is_none() && self.boxed.is_empty()
    }

    pub(super) fn databases(&self) -> impl Iterator<Item = DbIndex> {
        self.labels().map(|label| label.db)
    }

    /// Records a table's bucket count, and returns the previous one.
    pub(super) fn record_buckets(&mut self, db: DbIndex, buckets: u32) -> u32 {
        let label = match self.search(db) {
            Ok(index) => &mut self.boxed[index].0,
            Err(_) => self.inline.as_mut().expect("the table exists"),
        };
        std::mem::replace(&mut label.buckets, buckets)
    }

    /// Finds the bucket at this position, counting through all tables.
    pub(super) fn locate(&self, mut position: u32) -> Option<(DbIndex, Bucket)> {
        for label in self.labels() {
            if position < label.buckets {
                return Some((label.db, position));
            }
            position -= label.buckets;
        }
        None
    }
}
