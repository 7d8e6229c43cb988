//! An operation's view of one database, restricted to the slots it has locked.
//!
//! All table access goes through this view while the slot is held. The side effects of a write
//! (snapshot capture, watches, counters, hints) are in [`mod@write`].
#![allow(unsafe_code)]

mod defrag;
mod entry_ptr;
mod expiry;
mod offload;
mod read;
mod sample;
mod slot;
mod undo;
mod write;

pub use defrag::DefragCursor;
pub use sample::SampledKey;
pub use undo::SavedKey;

use bytes::Bytes;
use slotward_tier::Location;
use slotward_types::{Slot, UnixMillis};

use self::entry_ptr::EntryPtr;
use crate::access::AccessClock;

use crate::entry::{Entry, EntryView};
use crate::hash::Key;
use crate::keyspace::{DbIndex, Keyspace};
use crate::listen::{DbEvent, DbEvents};
use crate::lock::Locked;
use crate::table::{OccupiedEntry, Table};
use crate::value::{EncodingLimits, Kind, Value};
use crate::watch::Watch;

/// How to treat an expired key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiryPolicy {
    /// On a master: delete the key on access and report it in [`Db::take_expired`].
    Delete,
    /// On a replica: treat the key as absent until the master deletes it.
    Hide,
    /// When applying the replication stream or loading: treat the key as live.
    Ignore,
}

/// The effect of a string write on the key's TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetExpiry {
    /// Remove the TTL.
    Clear,
    /// Keep the current TTL.
    Keep,
    /// Expire at this time.
    At(UnixMillis),
}

/// Expired fields or members removed from a collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiredFields {
    /// The database.
    pub db: DbIndex,
    /// The collection's type.
    pub kind: Kind,
    /// The collection's key.
    pub key: Box<[u8]>,
    /// The fields, earliest first. Empty if they were too many, and were deleted with their key.
    pub fields: Vec<Box<[u8]>>,
    /// The number of fields.
    pub count: usize,
    /// Whether the collection became empty and its key was deleted.
    pub key_deleted: bool,
}

/// An outstanding mutable borrow of a collection, with the state needed for bookkeeping when it
/// ends.
struct MutBorrow {
    slot: Slot,
    db: DbIndex,
    /// The entry, which does not move until `end_borrow`.
    ptr: EntryPtr,
    memory_before: usize,
    /// The earliest field expiry time before the borrow.
    expiry_before: Option<UnixMillis>,
    /// Set by [`Db::mark_unchanged`].
    unchanged: bool,
}

/// State that most operations never need.
#[derive(Default)]
struct ColdState {
    expired_keys: Vec<(DbIndex, Box<[u8]>)>,
    expired_fields: Vec<ExpiredFields>,
    /// On a replica, a temporary copy of a collection without its expired members.
    filtered_value: Option<Value>,
    /// See [`Db::share_request`].
    request: Option<(Bytes, usize)>,
    /// The offloaded values that the last read has borrowed.
    copies: Vec<(Location, Entry)>,
}

/// An operation's view of one database. Every access asserts that the key's slot is held.
pub struct Db<'a> {
    keyspace: &'a Keyspace,
    locked: &'a Locked<'a>,
    index: DbIndex,
    policy: ExpiryPolicy,
    now: UnixMillis,
    /// Computes the LRU/LFU bits of accessed entries.
    clock: AccessClock,
    limits: &'a EncodingLimits,
    active_borrow: Option<MutBorrow>,
    /// Rarely used state, boxed so that most operations only check for `None`.
    cold: Option<Box<ColdState>>,
    hits: u32,
    misses: u32,
    /// Whether expired keys are collected for [`Db::take_expired`].
    records_expired: bool,
    /// See [`Db::allow_hidden_members`].
    may_hide_members: bool,
    /// The client that changes are attributed to; 0 for none.
    actor: u64,
    /// Recorded key events, if enabled.
    events: Option<Box<DbEvents>>,
}

impl<'a> Db<'a> {
    /// Creates a view over the locked slots. Borrows them mutably, so that only one view exists at
    /// a time.
    ///
    /// # Panics
    /// If the slots belong to another keyspace, or the database does not exist.
    #[inline]
    pub fn new(
        keyspace: &'a Keyspace,
        locked: &'a mut Locked<'_>,
        index: DbIndex,
        now: UnixMillis,
        policy: ExpiryPolicy,
        limits: &'a EncodingLimits,
    ) -> Db<'a> {
        assert!(locked.belongs_to(keyspace), "slots of another keyspace");
        assert!(index.0 < keyspace.databases(), "no such database: {index:?}");
        Db {
            keyspace,
            locked,
            index,
            policy,
            now,
            clock: AccessClock::new(keyspace.access_rule.get(), now),
            limits,
            active_borrow: None,
            cold: None,
            hits: 0,
            misses: 0,
            records_expired: true,
            may_hide_members: false,
            actor: 0,
            events: None,
        }
    }

    /// The selected database.
    #[inline]
    pub fn index(&self) -> DbIndex {
        self.index
    }

    /// Sets whether accesses update the keys' LRU/LFU metadata.
    pub fn set_access_tracking(&mut self, enabled: bool) {
        self.clock.set_no_touch(!enabled);
    }

    /// Switches to another database.
    ///
    /// # Panics
    /// When there is no such database.
    pub fn select(&mut self, index: DbIndex) {
        assert!(index.0 < self.keyspace.databases(), "no such database: {index:?}");
        self.index = index;
    }

    /// Sets the actor reported to change listeners. Expiry is never attributed to an actor.
    #[inline]
    pub fn set_actor(&mut self, actor: u64) {
        self.actor = actor;
    }

    /// Lets a lookup remove only a few of a collection's expired members, and hide the rest. For
    /// reads only: replicas apply a write to all stored members.
    #[inline]
    pub fn allow_hidden_members(&mut self) {
        self.may_hide_members = true;
    }

    /// Starts recording each [`DbEvent`] for [`Db::take_events`].
    pub fn enable_events(&mut self) {
        self.events.get_or_insert_default();
    }

    /// Takes the events recorded since the last call.
    pub fn take_events(&mut self) -> DbEvents {
        self.events.as_deref_mut().map(std::mem::take).unwrap_or_default()
    }

    #[inline]
    fn record_event(&mut self, event: DbEvent, key: &Key<'_>) {
        if let Some(events) = &mut self.events {
            events.push((event, self.index, key.bytes.into()));
        }
    }

    /// The operation's time.
    #[inline]
    pub fn now(&self) -> UnixMillis {
        self.now
    }

    /// The encoding limits in effect.
    #[inline]
    pub fn limits(&self) -> &'a EncodingLimits {
        self.limits
    }

    /// How expired keys are treated.
    pub fn policy(&self) -> ExpiryPolicy {
        self.policy
    }

    /// Whether the slot is held, so that its keys may be used.
    #[inline]
    pub fn holds(&self, slot: Slot) -> bool {
        self.locked.holds(slot)
    }

    /// Computes the key's slot and hash.
    #[inline]
    pub fn key<'b>(&self, bytes: &'b [u8]) -> Key<'b> {
        self.keyspace.key(bytes)
    }

    /// Watches a key.
    pub fn watch(&mut self, key: &Key<'_>) -> Watch {
        self.end_borrow();
        self.assert_held(key.slot);
        self.keyspace.watches.add(self.index, key)
    }

    /// Stops collecting expired keys for [`Db::take_expired`], for callers that do not need their
    /// names.
    pub fn stop_recording_expired(&mut self) {
        self.records_expired = false;
    }

    /// Whether [`Db::take_expired`] or [`Db::take_expired_fields`] would return anything.
    #[inline]
    pub fn has_expired(&self) -> bool {
        let has_any =
            |cold: &ColdState| !(cold.expired_keys.is_empty() && cold.expired_fields.is_empty());
        self.cold.as_deref().is_some_and(has_any)
    }

    #[cold]
    fn cold(&mut self) -> &mut ColdState {
        self.cold.get_or_insert_default()
    }

    /// Takes the keys removed by expiry since the last call, in order. They must be propagated
    /// before the operation's own effects.
    #[inline]
    pub fn take_expired(&mut self) -> Vec<(DbIndex, Box<[u8]>)> {
        self.cold.as_mut().map(|cold| std::mem::take(&mut cold.expired_keys)).unwrap_or_default()
    }

    /// Like [`Db::take_expired`], for fields and members.
    #[inline]
    pub fn take_expired_fields(&mut self) -> Vec<ExpiredFields> {
        self.cold.as_mut().map(|cold| std::mem::take(&mut cold.expired_fields)).unwrap_or_default()
    }

    /// The number of fields and members that [`Db::take_expired_fields`] would return.
    pub fn expired_field_count(&self) -> usize {
        self.cold.iter().flat_map(|cold| &cold.expired_fields).map(|expired| expired.count).sum()
    }

    /// Keyspace hits and misses of the read accessors.
    #[inline]
    pub fn hits_and_misses(&self) -> (u32, u32) {
        (self.hits, self.misses)
    }

    /// Declares that the collection from the last `…_mut` or `…_or_new` call was not modified, so
    /// watchers are not notified.
    pub fn mark_unchanged(&mut self) {
        if let Some(active_borrow) = &mut self.active_borrow {
            active_borrow.unchanged = true;
        }
    }

    #[inline]
    fn assert_held(&self, slot: Slot) {
        assert!(self.locked.holds(slot), "slot {slot} is used without being held");
    }

    /// The slot's table in this database, if there is one.
    #[inline]
    fn table_at(&self, db: DbIndex, slot: Slot) -> Option<&Table<Entry>> {
        self.assert_held(slot);
        // SAFETY: the slot is held for as long as `self`, and changes need `&mut self`.
        self.keyspace.slots.table(db, slot).map(|table| unsafe { &*table })
    }

    /// Like `table_at`, for changes. Removing the table's last key may free the table.
    #[inline]
    fn table_mut(&mut self, db: DbIndex, slot: Slot) -> Option<&'a mut Table<Entry>> {
        self.assert_held(slot);
        // SAFETY: the slot is held for 'a. The reference is exclusive because each method obtains
        // it once, and returned borrows do not outlive `&mut self`. No method keeps it across a
        // removal.
        self.keyspace.slots.table(db, slot).map(|table| unsafe { &mut *table })
    }

    /// The key's entry in the selected database, even if it has expired.
    #[inline]
    fn find_mut(&mut self, key: &Key<'_>) -> Option<OccupiedEntry<'a, Entry>> {
        self.table_mut(self.index, key.slot)?.find_mut(key.hash, key.bytes)
    }

    /// Like `find_mut`, but returns only a pointer.
    #[inline]
    fn find_ptr(&mut self, key: &Key<'_>) -> Option<EntryPtr> {
        self.find_mut(key).as_ref().map(EntryPtr::of)
    }

    /// Ends the outstanding mutable borrow, if any, and updates counters and watches.
    #[inline]
    fn end_borrow(&mut self) {
        if let Some(active_borrow) = self.active_borrow.take() {
            self.account_borrow(&active_borrow);
        }
    }

    fn account_borrow(&self, active_borrow: &MutBorrow) {
        // SAFETY: every method that moves or drops an entry calls `end_borrow` first, and the slot
        // is held for this view's lifetime.
        let view: EntryView<'_> = unsafe { active_borrow.ptr.view() };
        self.count_bytes(active_borrow.db, active_borrow.memory_before, view.memory());
        let expiry = view.field_expiry();
        self.field_expiry_changed(
            active_borrow.slot,
            active_borrow.db,
            view.key(),
            active_borrow.expiry_before,
            expiry,
        );
        if !active_borrow.unchanged {
            self.keyspace.watches.changed(
                active_borrow.slot,
                active_borrow.db,
                view.key(),
                self.actor,
            );
        }
    }
}

impl Drop for Db<'_> {
    #[inline]
    fn drop(&mut self) {
        self.end_borrow();
    }
}

#[cfg(test)]
mod memory_tests;
#[cfg(test)]
mod offload_tests;
#[cfg(test)]
mod tests;
