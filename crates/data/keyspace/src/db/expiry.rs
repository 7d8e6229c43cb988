//! Expiry: maintains the expiry indexes and removes expired keys and fields.

use slotward_types::{Slot, UnixMillis};

use super::{Db, ExpiredFields, ExpiryPolicy};

use crate::collections::Expiring;
use crate::counters::DbCounter;
use crate::entry::{Entry, EntryView, VOLATILE};
use crate::expiry::{ExpiryIndex, KeyDeadline};
use crate::hash::{Key, hash_bytes};
use crate::keyspace::DbIndex;
use crate::table::{Thin, bucket_of};

/// Maximum number of fields that active expiry removes from one hash per call.
const FIELD_EXPIRY_BATCH: usize = 256;

/// A lookup that may hide expired members removes at most this many.
const ACCESS_EXPIRY_BATCH: usize = 128;

/// Number of expired keys prefetched per batch.
const PREFETCH_BATCH: usize = 16;

impl<'a> Db<'a> {
    /// The slot's expiry index in this database, if any key has a TTL.
    #[inline]
    pub(super) fn expiry_index(&mut self, db: DbIndex, slot: Slot) -> Option<&'a mut ExpiryIndex> {
        self.assert_held(slot);
        let expiry_index = self.keyspace.slots.expiry_index(db, slot)?;
        // SAFETY: the slot is locked for 'a, and no method keeps the reference across a call that
        // creates another.
        unsafe { (*expiry_index).as_deref_mut() }
    }

    /// Records a change of a key's expiry time. `None` means no TTL or no key.
    pub(super) fn expiry_changed(
        &self,
        db: DbIndex,
        key: &Key<'_>,
        old: Option<UnixMillis>,
        new: Option<UnixMillis>,
    ) {
        if old == new {
            return;
        }
        self.assert_held(key.slot);
        let slots = &self.keyspace.slots;
        let cell = slots.expiry_index(db, key.slot).expect("the key's table exists");
        // SAFETY: the slot is held, and the reference ends with this function.
        let cell = unsafe { &mut *cell };
        let expiry_index = cell.get_or_insert_default();
        let had_keys = expiry_index.has_keys();
        expiry_index.update(key.hash, old, new, self.now);
        let has_keys = expiry_index.has_keys();
        if !has_keys {
            // Free the empty index: in a small data set it would outweigh the slot's few keys.
            *cell = None;
        }
        if had_keys != has_keys {
            slots.set_volatile(db, key.slot, has_keys);
        }
        if let Some(at) = new {
            slots.lower_expiry_hint(key.slot, at.0);
        }
        let delta = i64::from(new.is_some()) - i64::from(old.is_some());
        self.keyspace.counters.add(db, DbCounter::Volatile, delta);
    }

    /// Active expiry: removes the slot's expired keys and hash fields in all databases, examining
    /// about `budget` keys with a TTL. Returns the number removed; see [`Db::take_expired`] and
    /// [`Db::take_expired_fields`]. Does nothing unless the policy is [`ExpiryPolicy::Delete`].
    ///
    /// Call it repeatedly while [`crate::Keyspace::is_due`] is true to remove everything that has
    /// expired.
    pub fn expire_due(&mut self, slot: Slot, budget: usize) -> usize {
        self.end_borrow();
        self.assert_held(slot);
        if self.policy != ExpiryPolicy::Delete {
            return 0;
        }
        let mut removed = 0;
        // A hash that still has fields with a TTL is re-indexed by `expire_fields`.
        for _ in 0..budget.max(1) {
            let Some(due) = self.keyspace.field_expiry.take_due(slot, self.now) else { break };
            let db = due.db();
            let now = self.now;
            let key = self.table_at(db, slot).and_then(|table| due.key(table));
            let Some(key) = key.map(<[u8]>::to_vec) else { continue };
            removed += self.expire_fields(db, &self.keyspace.key(&key), |members| {
                members.take_expired(now, FIELD_EXPIRY_BATCH)
            });
            if removed >= FIELD_EXPIRY_BATCH.max(budget) {
                break;
            }
        }
        let mut next = self.keyspace.field_expiry.first(slot);
        let mut removed_keys = 0;
        for db in self.keyspace.slots.databases_in(slot) {
            if self.expiry_index(db, slot).is_some() {
                // The budget covers all databases. The hint keeps the rest due.
                if removed_keys < budget.max(1) {
                    removed_keys += self.expire_indexed(db, slot, budget.max(1));
                    removed_keys += self.expire_by_sweep(db, slot, budget.max(1));
                }
                let first =
                    self.expiry_index(db, slot).and_then(|expiry_index| expiry_index.next());
                next = next.into_iter().chain(first).min();
            }
        }
        self.keyspace.slots.set_expiry_hint(slot, next);
        removed + removed_keys
    }

    /// Removes up to `budget` expired keys found in the index.
    fn expire_indexed(&mut self, db: DbIndex, slot: Slot, budget: usize) -> usize {
        for removed in 0..budget {
            // The first key was already prefetched in a cross-slot batch, and is often the only
            // expired key.
            if removed % PREFETCH_BATCH == 1 {
                self.prefetch_due(db, slot);
            }
            let due = self
                .expiry_index(db, slot)
                .and_then(|expiry_index| expiry_index.first_due(self.now));
            let Some(deadline) = due else { return removed };
            let found = self.take_by_deadline(db, slot, deadline);
            debug_assert!(found.is_some(), "stale entry in the expiry index of slot {slot}");
            match found {
                Some(entry) => self.record_expired(db, entry),
                None => self
                    .expiry_index(db, slot)
                    .into_iter()
                    .for_each(|expiry_index| expiry_index.remove_stale(deadline)),
            }
        }
        budget
    }

    /// Prefetches the next expired keys.
    fn prefetch_due(&mut self, db: DbIndex, slot: Slot) {
        let (Some(expiry_index), Some(table)) =
            (self.expiry_index(db, slot), self.table_at(db, slot))
        else {
            return;
        };
        let hashes = || expiry_index.due(self.now).take(PREFETCH_BATCH).map(KeyDeadline::hash);
        hashes().for_each(|hash| table.prefetch_bucket(hash));
        hashes().for_each(|hash| table.prefetch_entry(hash));
    }

    /// Removes and returns the entry that an indexed deadline refers to.
    fn take_by_deadline(
        &mut self,
        db: DbIndex,
        slot: Slot,
        deadline: KeyDeadline,
    ) -> Option<Entry> {
        let has_deadline = |raw: u64| {
            // SAFETY: the entry is in a table whose slot is held.
            let entry: EntryView<'_> = unsafe { <Entry as Thin>::view(raw) };
            entry.expires_at().map(KeyDeadline::clamp_time) == Some(deadline.at())
        };
        // The index stores enough hash bits to determine the bucket and the tag.
        let hash = deadline.hash();
        self.without_actor(|db_view| {
            db_view.take_entry_by(db, slot, hash, |table| {
                table.find_mut_by(hash, |raw| raw & VOLATILE != 0 && has_deadline(raw))
            })
        })
    }

    /// Advances the table sweep, if one is due, over about `budget` keys with a TTL. Returns the
    /// number removed.
    fn expire_by_sweep(&mut self, db: DbIndex, slot: Slot, budget: usize) -> usize {
        let mut removed = 0;
        let mut remaining = budget;
        while remaining > 0 {
            let Some(table) = self.table_at(db, slot).filter(|table| table.buckets() > 0) else {
                break;
            };
            let len = table.len();
            let buckets = table.buckets();
            let cursor = self
                .expiry_index(db, slot)
                .and_then(|expiry_index| expiry_index.sweep_cursor(self.now, len));
            let Some(cursor) = cursor else { break };
            let bucket = bucket_of(buckets, u64::from(cursor));
            let (scanned, due) = self.sweep_bucket(db, slot, bucket);
            // Advance the cursor before removing keys: removals merge buckets, and the step depends
            // on their count.
            let next =
                self.table_at(db, slot).map_or(0, |table| table.scan_next(u64::from(cursor)));
            self.expiry_index(db, slot)
                .into_iter()
                .for_each(|expiry_index| expiry_index.advance_sweep(next as u32));
            remaining = remaining.saturating_sub(scanned + 1);
            removed += due.len();
            due.iter().for_each(|key| self.expire(db, &self.keyspace.key(key)));
        }
        removed
    }

    /// Indexes the expiry times in one bucket. Returns the number of keys with a TTL, and the
    /// expired keys.
    fn sweep_bucket(&mut self, db: DbIndex, slot: Slot, bucket: u32) -> (usize, Vec<Box<[u8]>>) {
        let mut scanned = 0;
        let mut due = Vec::new();
        let now = self.now;
        let Some(expiry_index) = self.expiry_index(db, slot) else { return (0, due) };
        let Some(table) = self.table_at(db, slot) else { return (0, due) };
        table.prefetch_entries(bucket);
        // The pointer tag avoids dereferencing entries without a TTL.
        for raw in table.raws(bucket).filter(|raw| raw & VOLATILE != 0) {
            scanned += 1;
            // SAFETY: the entry is in a table whose slot is held.
            let entry: EntryView<'_> = unsafe { <Entry as Thin>::view(raw) };
            let Some(at) = entry.expires_at() else { continue };
            if now > at {
                due.push(entry.key().into());
            } else if !expiry_index.skip_if_far(at, now) {
                expiry_index.add_swept(table.hash(entry.key()), at, now);
            }
        }
        (scanned, due)
    }

    /// Removes an expired key and records it for propagation.
    pub(super) fn expire(&mut self, db: DbIndex, key: &Key<'_>) {
        if let Some(entry) = self.without_actor(|view| view.take_entry(db, key)) {
            self.record_expired(db, entry);
        }
    }

    /// Runs `act` with no actor, so that an expiry is not attributed to the client that triggered
    /// it.
    fn without_actor<R>(&mut self, act: impl FnOnce(&mut Self) -> R) -> R {
        let actor = std::mem::take(&mut self.actor);
        let result = act(self);
        self.actor = actor;
        result
    }

    fn record_expired(&mut self, db: DbIndex, entry: Entry) {
        if self.records_expired {
            self.cold().expired_keys.push((db, entry.view().key().into()));
        }
        self.discard(entry);
    }

    /// Removes expired members for a lookup: all, or a few if the rest may be hidden.
    pub(super) fn expire_on_access(&mut self, key: &Key<'_>, may_hide: bool) {
        let db = self.index;
        let now = self.now;
        let members = self.stored_entry(key).and_then(|entry| entry.value().as_expiring());
        let Some(members) = members else { return };
        let count = members.member_count();
        if count <= FIELD_EXPIRY_BATCH || !members.is_fully_expired(now) {
            // No fully expired collection may remain, and one this small is quick to empty.
            let is_bounded = may_hide && count > FIELD_EXPIRY_BATCH;
            let max = if is_bounded { ACCESS_EXPIRY_BATCH } else { usize::MAX };
            self.expire_fields(db, key, |members| members.take_expired(now, max));
        } else if let Some(entry) = self.without_actor(|view| view.take_entry(db, key)) {
            let kind = entry.view().value().kind();
            let key = key.bytes.into();
            let fields = Vec::new();
            let expired = ExpiredFields { db, kind, key, fields, count, key_deleted: true };
            self.cold().expired_fields.push(expired);
            self.discard(entry);
        }
    }

    /// Prepares for a write that depends on no other members of the key than these. It removes
    /// those of them that have expired, so that the operation can [hide](Db::allow_hidden_members)
    /// all others.
    #[inline]
    pub fn limit_to_members<'m>(&mut self, key: &Key<'_>, names: impl Iterator<Item = &'m [u8]>) {
        if self.keyspace.field_expiry.is_empty() || self.policy != ExpiryPolicy::Delete {
            return;
        }
        self.allow_hidden_members();
        if self.has_expired_data(key) && self.live_key(key).is_some() {
            let now = self.now;
            self.expire_fields(self.index, key, |members| {
                let mut expired = Vec::new();
                for name in names {
                    if members.member_expiry(name).is_some_and(|at| now > at) {
                        members.remove_member(name);
                        expired.push(name.into());
                    }
                }
                expired
            });
        }
    }

    /// Records the expired fields or members that `take` removes, and returns their count.
    fn expire_fields(
        &mut self,
        db: DbIndex,
        key: &Key<'_>,
        take: impl FnOnce(&mut dyn Expiring) -> Vec<Box<[u8]>>,
    ) -> usize {
        self.end_borrow();
        let selected_db = std::mem::replace(&mut self.index, db);
        let actor = std::mem::take(&mut self.actor);
        let mut removed = 0;
        let ptr = self.find_ptr(key);
        if let Some((kind, members)) = ptr.and_then(|ptr| self.expiring_mut_at(key, ptr)) {
            let fields = take(members);
            let emptied = members.member_count() == 0;
            if fields.is_empty() {
                self.mark_unchanged();
            }
            self.end_borrow();
            if emptied {
                drop(self.take_entry(db, key));
            }
            removed = fields.len();
            if !emptied {
                // The caller may have taken the hash out of the index, and its earliest expiry time
                // may be unchanged, so re-index it explicitly.
                self.index_field_expiry(db, key);
            }
            if !fields.is_empty() {
                let key = key.bytes.into();
                self.cold().expired_fields.push(ExpiredFields {
                    kind,
                    db,
                    key,
                    fields,
                    count: removed,
                    key_deleted: emptied,
                });
            }
        }
        self.index = selected_db;
        self.actor = actor;
        removed
    }

    /// Indexes a hash's earliest field expiry time. Idempotent.
    fn index_field_expiry(&self, db: DbIndex, key: &Key<'_>) {
        let table = self.table_at(db, key.slot);
        let entry = table.and_then(|table| table.find(key.hash, key.bytes));
        let next = entry.and_then(EntryView::field_expiry);
        self.field_expiry_changed(key.slot, db, key.bytes, None, next);
    }

    /// Updates the index if a hash's earliest field expiry time has changed.
    #[inline]
    pub(super) fn field_expiry_changed(
        &self,
        slot: Slot,
        db: DbIndex,
        key: &[u8],
        old: Option<UnixMillis>,
        new: Option<UnixMillis>,
    ) {
        if old == new {
            return;
        }
        let key_hash = hash_bytes(self.keyspace.slots.seed(), key);
        self.keyspace.field_expiry.update(slot, db, key_hash, old, new);
        if let Some(at) = new {
            self.keyspace.slots.lower_expiry_hint(slot, at.0);
        }
    }
}

#[cfg(test)]
mod tests;
