//! Atomic operations on whole databases: flush, swap and replace.
#![allow(unsafe_code)]

use std::collections::BTreeSet;

use slotward_tier::Bases;
use slotward_timeseries::LabelIndex;
use slotward_types::{Slot, UnixMillis};

use crate::entry::{Entry, EntryView};
use crate::keyspace::{DbIndex, DbSet, Keyspace};
use crate::listen::BulkChange;
use crate::lock::Locked;
use crate::slots::TableExpiry;
use crate::table::Table;
use crate::watch::SwapEffect;

/// Tables removed from the keyspace. Dropping them takes time proportional to the data, so do it on
/// a background thread.
#[derive(Debug, Default)]
#[must_use = "dropping `Detached` frees the data and can be slow"]
pub struct Detached {
    tables: Vec<(Slot, Table<Entry>)>,
    /// The tables' expiry indexes.
    expiry: Vec<TableExpiry>,
    /// The label indexes of the removed time series.
    labels: Vec<LabelIndex>,
    /// The tier's earlier records of the removed values.
    bases: Bases,
}

impl Detached {
    /// Whether there is nothing to free.
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    fn push_expiry(&mut self, expiry: TableExpiry) {
        if expiry.is_some() {
            self.expiry.push(expiry);
        }
    }
}

impl Keyspace {
    /// Flushes databases and dirties the watches on their keys. The caller holds the worker
    /// barrier. Running snapshots retain their undelivered data.
    pub fn flush(&self, dbs: DbSet) -> Detached {
        self.flush_holding(dbs, &Locked::new())
    }

    /// Like [`Keyspace::flush`], for a caller that already holds slot locks.
    pub fn flush_holding(&self, dbs: DbSet, held: &Locked<'_>) -> Detached {
        self.watches.listeners.all_changed(BulkChange::Flushed(dbs));
        let mut detached = Detached::default();
        let mut state = self.snapshots.state.write();
        self.field_expiry.clear(dbs);
        for db in self.db_indexes(dbs) {
            let mut tables = Vec::new();
            for slot in self.used_slots(db).collect::<Vec<_>>() {
                let empty = (Table::new(self.slots.seed()), None);
                let (table, expiry) = self.replace_table(db, slot, empty, held);
                tables.extend((!table.is_empty()).then_some((slot, table)));
                detached.push_expiry(expiry);
            }
            detached.labels.extend(self.series.take_db(db));
            self.counters.reset(db);
            let content = self.slots.content_id(db);
            self.slots.set_content_id(db, state.new_content_id());
            detached.tables.append(&mut state.retain_flushed(content, tables));
        }
        if let Some(tiering) = self.tiering()
            && self.total_keys() == 0
        {
            detached.bases = tiering.store().detach_bases();
        }
        detached
    }

    fn db_indexes(&self, dbs: DbSet) -> impl Iterator<Item = DbIndex> + use<> {
        let range = match dbs {
            DbSet::All => 0..self.databases(),
            DbSet::One(db) => db.0..db.0 + 1,
        };
        range.map(DbIndex)
    }

    /// Replaces a table and its expiry index, and returns the old ones.
    fn replace_table(
        &self,
        db: DbIndex,
        slot: Slot,
        (new, new_expiry): (Table<Entry>, TableExpiry),
        held: &Locked<'_>,
    ) -> (Table<Entry>, TableExpiry) {
        let _guard = (!held.holds(slot)).then(|| self.borrow_slot(slot));
        // SAFETY: the slot is locked, either by `_guard` or by the caller.
        let table = unsafe { &mut *self.slots.table_or_new(db, slot) };
        if self.watches.any_in(slot) {
            self.watches.tables_exchanged(slot, |watch_db, key, was_stale| {
                let changes =
                    (!was_stale && find(table, key).is_some()) || find(&new, key).is_some();
                let effect = if changes { SwapEffect::Changed } else { SwapEffect::Absent };
                (watch_db == db).then_some(effect)
            });
        }
        let old = std::mem::replace(table, new);
        self.slots.record_size(db, slot, table);
        self.slots.set_used(db, slot, !table.is_empty());
        self.slots.set_volatile(db, slot, has_keys(&new_expiry));
        // SAFETY: as above.
        let old_expiry = std::mem::replace(unsafe { &mut *self.expiry_cell(db, slot) }, new_expiry);
        // SAFETY: as above, and `table` is not used again.
        unsafe { self.slots.remove_if_empty(db, slot) };
        (old, old_expiry)
    }

    /// Creates an empty, compatible keyspace to load data into for [`Keyspace::replace`].
    pub fn new_staging(&self) -> Keyspace {
        let staging = Keyspace::new(self.databases(), self.slots.seed());
        staging.set_access_rule(self.access_rule.get());
        if let Some(tiering) = self.tiering.get() {
            staging.set_tiering(tiering.clone());
        }
        staging
    }

    /// Moves all data from `loaded` into this keyspace and returns the old data. The caller holds
    /// the worker barrier. Dirties the watches on all old and new keys. Running snapshots retain
    /// their undelivered data.
    ///
    /// # Panics
    /// If `loaded` was not created by [`Keyspace::new_staging`] or has had snapshots.
    pub fn replace(&self, loaded: &Keyspace) -> Detached {
        assert_eq!(self.slots.seed(), loaded.slots.seed(), "hash seed mismatch");
        assert_eq!(self.databases(), loaded.databases(), "database count mismatch");
        // The staging keyspace's snapshot stamps would be meaningless in this keyspace.
        assert!(loaded.snapshots.is_never_used(), "staging keyspace has had snapshots");
        self.watches.listeners.all_changed(BulkChange::Replaced);
        let no_locks = Locked::new();
        let mut detached = Detached::default();
        let mut state = self.snapshots.state.write();
        for db in self.db_indexes(DbSet::All) {
            let mut tables = Vec::new();
            for slot in union(self.used_slots(db), loaded.used_slots(db)) {
                let empty = (Table::new(loaded.slots.seed()), None);
                let new = loaded.replace_table(db, slot, empty, &no_locks);
                let (old, expiry) = self.replace_table(db, slot, new, &no_locks);
                tables.extend((!old.is_empty()).then_some((slot, old)));
                detached.push_expiry(expiry);
            }
            self.counters.move_from(&loaded.counters, db);
            let content = self.slots.content_id(db);
            self.slots.set_content_id(db, state.new_content_id());
            detached.tables.append(&mut state.retain_flushed(content, tables));
        }
        self.field_expiry.move_from(&loaded.field_expiry);
        detached.labels.extend(self.series.move_from(&loaded.series));
        self.slots.merge_expiry_hints(&loaded.slots);
        detached
    }

    /// Swaps two databases and dirties the watches on keys that existed before or exist afterwards.
    /// A swapped-in key that has expired by `now` counts as absent. The caller holds the worker
    /// barrier.
    pub fn swap_dbs(&self, a: DbIndex, b: DbIndex, now: UnixMillis) {
        self.swap_dbs_holding(a, b, now, &Locked::new());
    }

    /// Like [`Keyspace::swap_dbs`], for a caller that already holds slot locks.
    pub fn swap_dbs_holding(&self, a: DbIndex, b: DbIndex, now: UnixMillis, held: &Locked<'_>) {
        if a == b {
            return;
        }
        self.watches.listeners.all_changed(BulkChange::Swapped(a, b));
        let state = self.snapshots.state.write();
        for slot in union(self.used_slots(a), self.used_slots(b)) {
            self.swap_slot((a, b), slot, now, held);
        }
        self.field_expiry.swap(a, b);
        self.series.swap(a, b);
        self.counters.swap(a, b);
        let content_a = self.slots.content_id(a);
        let content_b = self.slots.content_id(b);
        self.slots.set_content_id(a, content_b);
        self.slots.set_content_id(b, content_a);
        drop(state);
    }

    fn swap_slot(
        &self,
        (a, b): (DbIndex, DbIndex),
        slot: Slot,
        now: UnixMillis,
        held: &Locked<'_>,
    ) {
        let _guard = (!held.holds(slot)).then(|| self.borrow_slot(slot));
        // SAFETY: the slot is locked, either by `_guard` or by the caller. The databases differ, so
        // the tables do not alias.
        let (table_a, table_b) = unsafe {
            (&mut *self.slots.table_or_new(a, slot), &mut *self.slots.table_or_new(b, slot))
        };
        if self.watches.any_in(slot) {
            self.watches.tables_exchanged(slot, |watch_db, key, was_stale| {
                let (current, other) = match watch_db {
                    _ if watch_db == a => (&*table_a, &*table_b),
                    _ if watch_db == b => (&*table_b, &*table_a),
                    _ => return None,
                };
                if !was_stale && find(current, key).is_some() {
                    return Some(SwapEffect::Changed);
                }
                let incoming = find(other, key).map(|entry| entry.expires_at());
                Some(match incoming {
                    None => SwapEffect::Absent,
                    Some(Some(at)) if at <= now => SwapEffect::Stale,
                    Some(_) => SwapEffect::Changed,
                })
            });
        }
        std::mem::swap(table_a, table_b);
        // SAFETY: as above.
        let (expiry_a, expiry_b) =
            unsafe { (&mut *self.expiry_cell(a, slot), &mut *self.expiry_cell(b, slot)) };
        std::mem::swap(expiry_a, expiry_b);
        for (db, table, expiry) in [(a, table_a, expiry_a), (b, table_b, expiry_b)] {
            self.slots.record_size(db, slot, table);
            self.slots.set_used(db, slot, !table.is_empty());
            self.slots.set_volatile(db, slot, has_keys(expiry));
        }
        for db in [a, b] {
            // SAFETY: as above, and the references have ended.
            unsafe { self.slots.remove_if_empty(db, slot) };
        }
    }

    fn expiry_cell(&self, db: DbIndex, slot: Slot) -> *mut TableExpiry {
        self.slots.expiry_index(db, slot).expect("the table exists")
    }
}

fn union(first: impl Iterator<Item = Slot>, second: impl Iterator<Item = Slot>) -> BTreeSet<Slot> {
    first.chain(second).collect()
}

fn has_keys(expiry: &TableExpiry) -> bool {
    expiry.as_ref().is_some_and(|expiry| expiry.has_keys())
}

fn find<'t>(table: &'t Table<Entry>, key: &[u8]) -> Option<EntryView<'t>> {
    table.find(table.hash(key), key)
}
