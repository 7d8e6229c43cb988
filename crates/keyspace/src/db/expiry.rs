//! Expiry: what is noted when an end changes, and the removal of what is over.

use slotward_types::{Slot, UnixMillis};

use super::{Db, ExpiredFields, ExpiryPolicy};
use crate::collections::Hash;
use crate::counters::Counted;
use crate::entry::{Entry, EntryView, VOLATILE};
use crate::expiry::{End, ExpiryIndex};
use crate::hash::Key;
use crate::keyspace::DbIndex;
use crate::table::{Thin, home_of};

/// Fields that are removed at once from one hash: more of them are left for the next time.
const FIELDS_AT_ONCE: usize = 256;

/// Keys that are due for which memory is read at once.
const FETCHED_TOGETHER: usize = 16;

impl<'a> Db<'a> {
    /// When the keys of the slot in this database end, if any does.
    #[inline]
    fn ends(&mut self, db: DbIndex, slot: Slot) -> Option<&'a mut ExpiryIndex> {
        self.assert_held(slot);
        let ends = self.keyspace.slots.ends(db, slot)?;
        // SAFETY: the slot is held for 'a. No method keeps the reference while another asks for it.
        unsafe { (*ends).as_deref_mut() }
    }

    /// Notes when a key ends and when it ended before; `None` = it does not, or is not there.
    pub(super) fn expiry_moved(
        &self,
        db: DbIndex,
        key: &Key<'_>,
        was: Option<UnixMillis>,
        is: Option<UnixMillis>,
    ) {
        if was == is {
            return;
        }
        self.assert_held(key.slot);
        let slots = &self.keyspace.slots;
        // SAFETY: the slot is held, and the reference ends with this function.
        let place = unsafe { &mut *slots.ends_or_new(db, key.slot) };
        let ends = place.get_or_insert_default();
        let had_keys = ends.has_keys();
        ends.moved(key.hash, was, is, self.now);
        let has_keys = ends.has_keys();
        if !has_keys {
            // It would outweigh the few keys that most slots of a small data set have.
            *place = None;
        }
        if had_keys != has_keys {
            slots.set_volatile(db, key.slot, has_keys);
        }
        if let Some(at) = is {
            slots.note_expiry(key.slot, at.0);
        }
        let delta = i64::from(is.is_some()) - i64::from(was.is_some());
        self.keyspace.counters.add(db, Counted::Volatile, delta);
    }

    /// Removes keys of the slot, in all databases, whose time has come, and fields of hashes, looking at about
    /// `budget` keys that end. Returns how many were removed; they are in [`Db::take_expired`] and
    /// [`Db::take_expired_fields`]. Does nothing unless the policy is [`ExpiryPolicy::Delete`].
    ///
    /// Repeated for as long as [`crate::Keyspace::is_due`] says so, it removes all that is due.
    pub fn expire_due(&mut self, slot: Slot, budget: usize) -> usize {
        self.settle();
        self.assert_held(slot);
        if self.policy != ExpiryPolicy::Delete {
            return 0;
        }
        let mut removed = 0;
        // Those whose time comes later are noted again by what is left of the hash.
        for (db, key) in self.keyspace.field_expiry.take_due(slot, self.now, budget.max(1)) {
            removed += self.expire_fields(db, &self.keyspace.key(&key), FIELDS_AT_ONCE);
        }
        let mut next = self.keyspace.field_expiry.first(slot);
        for db in self.keyspace.slots.databases_with_ends() {
            if self.ends(db, slot).is_some() {
                removed += self.expire_indexed(db, slot, budget.max(1));
                removed += self.expire_passing(db, slot, budget.max(1));
                let first = self.ends(db, slot).and_then(|ends| ends.next());
                next = next.into_iter().chain(first).min();
            }
        }
        self.keyspace.slots.set_due(slot, next);
        removed
    }

    /// Removes up to so many keys that the index knows to be due.
    fn expire_indexed(&mut self, db: DbIndex, slot: Slot, budget: usize) -> usize {
        for removed in 0..budget {
            // The first has been fetched with those of other slots, and is often the only one.
            if removed % FETCHED_TOGETHER == 1 {
                self.prefetch_due(db, slot);
            }
            let due = self.ends(db, slot).and_then(|ends| ends.first_due(self.now));
            let Some(end) = due else { return removed };
            let found = self.take_ended(db, slot, end);
            debug_assert!(found.is_some(), "the index of slot {slot} has an end that is no key's");
            match found {
                Some(entry) => self.note_expired(db, entry),
                None => self.ends(db, slot).into_iter().for_each(|ends| ends.forget(end)),
            }
        }
        budget
    }

    /// Asks the processor to fetch the next keys that are due.
    fn prefetch_due(&mut self, db: DbIndex, slot: Slot) {
        let (Some(ends), Some(table)) = (self.ends(db, slot), self.table_at(db, slot)) else {
            return;
        };
        let hashes = || ends.due(self.now).take(FETCHED_TOGETHER).map(End::hash);
        hashes().for_each(|hash| table.prefetch_home(hash));
        hashes().for_each(|hash| table.prefetch_entry(hash));
    }

    /// Takes out the entry that an end of the index stands for.
    fn take_ended(&mut self, db: DbIndex, slot: Slot, end: End) -> Option<Entry> {
        let is_meant = |raw: u64| {
            // SAFETY: the entry is in a table whose slot is held.
            let entry: EntryView<'_> = unsafe { <Entry as Thin>::view(raw) };
            entry.expires_at().map(End::time) == Some(end.at())
        };
        // The index has of the hash what its home and its tag need.
        let hash = end.hash();
        self.by_time(|db_view| {
            db_view.take_found(db, slot, hash, |table| {
                table.place_where(hash, |raw| raw & VOLATILE != 0 && is_meant(raw))
            })
        })
    }

    /// Goes on with the pass through the table, if there is to be one, looking at about so many keys that end.
    /// Returns how many it removed.
    fn expire_passing(&mut self, db: DbIndex, slot: Slot, budget: usize) -> usize {
        let (mut removed, mut left) = (0, budget);
        while left > 0 {
            let Some(table) = self.table_at(db, slot).filter(|table| table.homes() > 0) else {
                break;
            };
            let (len, homes) = (table.len(), table.homes());
            let cursor = self.ends(db, slot).and_then(|ends| ends.pass_cursor(self.now, len));
            let Some(cursor) = cursor else { break };
            let home = home_of(homes, u64::from(cursor));
            let (seen, due) = self.pass_home(db, slot, home);
            // Before keys go, and homes with them: the cursor's steps depend on how many there are.
            let next =
                self.table_at(db, slot).map_or(0, |table| table.scan_next(u64::from(cursor)));
            self.ends(db, slot).into_iter().for_each(|ends| ends.passed(next as u32));
            left = left.saturating_sub(seen + 1);
            removed += due.len();
            due.iter().for_each(|key| self.expire(db, &self.keyspace.key(key)));
        }
        removed
    }

    /// Notes when the keys of a home end. Returns how many do, and those whose time has come.
    fn pass_home(&mut self, db: DbIndex, slot: Slot, home: u32) -> (usize, Vec<Box<[u8]>>) {
        let (mut seen, mut due) = (0, Vec::new());
        let now = self.now;
        let Some(ends) = self.ends(db, slot) else { return (0, due) };
        let Some(table) = self.table_at(db, slot) else { return (0, due) };
        table.prefetch_entries(home);
        // The mark in an entry's number spares us looking at those that do not end.
        for raw in table.raws(home).filter(|raw| raw & VOLATILE != 0) {
            seen += 1;
            // SAFETY: the entry is in a table whose slot is held.
            let entry: EntryView<'_> = unsafe { <Entry as Thin>::view(raw) };
            let Some(at) = entry.expires_at() else { continue };
            if now > at {
                due.push(entry.key().into());
            } else if !ends.passes_by(at, now) {
                ends.met(table.hash(entry.key()), at, now);
            }
        }
        (seen, due)
    }

    /// Removes an expired key and notes it.
    pub(super) fn expire(&mut self, db: DbIndex, key: &Key<'_>) {
        if let Some(entry) = self.by_time(|view| view.take_entry(db, key)) {
            self.note_expired(db, entry);
        }
    }

    /// Does what time has done, not who met the key.
    fn by_time<R>(&mut self, act: impl FnOnce(&mut Self) -> R) -> R {
        let actor = std::mem::take(&mut self.actor);
        let result = act(self);
        self.actor = actor;
        result
    }

    fn note_expired(&mut self, db: DbIndex, entry: Entry) {
        if self.are_expired_noted {
            self.rare().expired.push((db, entry.view().key().into()));
        }
        self.discard(entry);
    }

    /// Removes fields of a hash whose time has come, the earliest first and at most so many, and notes them.
    /// Returns how many. Does nothing if there are none, or no hash.
    pub(super) fn expire_fields(&mut self, db: DbIndex, key: &Key<'_>, max: usize) -> usize {
        self.settle();
        let selected = std::mem::replace(&mut self.index, db);
        let actor = std::mem::take(&mut self.actor);
        let (now, mut removed) = (self.now, 0);
        let raw = self.table_mut(db, key.slot).place(key.hash, key.bytes).map(|place| place.raw());
        if let Some(Ok(hash)) = raw.map(|raw| self.lend_raw::<Hash>(key, raw)) {
            let (fields, emptied) = (hash.take_some_due(now, max), hash.is_empty());
            if fields.is_empty() {
                self.unchanged();
            }
            self.settle();
            if emptied {
                drop(self.take_entry(db, key));
            }
            removed = fields.len();
            if !emptied {
                // Whoever looked for it made it forgotten, and what is left may end at the same time.
                self.note_fields(db, key);
            }
            if !fields.is_empty() {
                let key = key.bytes.into();
                self.rare().expired_fields.push(ExpiredFields { db, key, fields, emptied });
            }
        }
        self.index = selected;
        self.actor = actor;
        removed
    }

    /// Notes when the first field of a hash ends, which may be noted already.
    fn note_fields(&self, db: DbIndex, key: &Key<'_>) {
        let table = self.table_at(db, key.slot);
        let entry = table.and_then(|table| table.find(key.hash, key.bytes));
        let next = entry.and_then(EntryView::field_expiry);
        self.field_expiry_moved(key.slot, db, key.bytes, None, next);
    }

    /// Notes when the first field of a hash ends, which has changed perhaps.
    #[inline]
    pub(super) fn field_expiry_moved(
        &self,
        slot: Slot,
        db: DbIndex,
        key: &[u8],
        was: Option<UnixMillis>,
        is: Option<UnixMillis>,
    ) {
        if was == is {
            return;
        }
        self.keyspace.field_expiry.moved(slot, db, key, was, is);
        if let Some(at) = is {
            self.keyspace.slots.note_expiry(slot, at.0);
        }
    }
}

#[cfg(test)]
mod tests;
