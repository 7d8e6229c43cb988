//! What a call has done to elements, for active-active replication.
//!
//! The handler of a [mergeable](crate::Command::merge) command reports every change. It also
//! reports a member or value that was assigned what it already had, since that outlives a concurrent
//! removal. Without active regions, a report costs one branch.

use std::collections::BTreeSet;
use std::ops::Range;

use slotward_crdt::{Change, KeyName, Kind, ListChange, Name, Precedence, RegionId};
use slotward_keyspace::{DbIndex, End, Key, StreamId};
use slotward_types::{Slot, UnixMillis};

use crate::{CmdError, Merge};

/// A change, and the key that it was made to.
#[derive(Debug)]
pub struct KeyChange {
    /// The key's slot.
    pub slot: Slot,
    /// The key and its database.
    pub key: KeyName,
    /// What was done.
    pub change: Change,
}

/// The changes of one call, in order.
#[derive(Debug, Default)]
pub struct Changes {
    /// The call's database, if changes are tracked.
    db: Option<DbIndex>,
    region: Option<RegionId>,
    list: Vec<KeyChange>,
    /// See [`Changes::was_absent`].
    absent: BTreeSet<KeyName>,
}

impl Changes {
    /// Starts tracking a call in this database and region.
    pub fn start(&mut self, db: DbIndex, region: RegionId) {
        self.db = Some(db);
        self.region = Some(region);
    }

    /// Reports that a key did not exist before the call, so that a change to it creates it.
    pub fn was_absent(&mut self, db: DbIndex, key: &[u8]) {
        self.absent.insert(KeyName { db: db.0, name: key.to_vec() });
    }

    /// Stops tracking, and returns the changes.
    pub fn finish(&mut self) -> Vec<KeyChange> {
        let Changes { list, mut absent, .. } = std::mem::take(self);
        if absent.is_empty() {
            return list;
        }
        let mut all = Vec::new();
        for it in list {
            let is_missing =
                matches!(it.change, Change::DeletedMissing | Change::RemovedMissing(_));
            if absent.remove(&it.key) && !is_missing {
                all.push(KeyChange { slot: it.slot, key: it.key.clone(), change: Change::Created });
            }
            all.push(it);
        }
        all
    }

    /// Whether the call runs in an active region.
    #[inline]
    pub(crate) fn are_tracked(&self) -> bool {
        self.db.is_some()
    }

    /// The active region that the call runs in.
    pub(crate) fn region(&self) -> Option<RegionId> {
        self.region
    }

    /// In an active region, refuses what `what` names unless it can be merged.
    pub(crate) fn check(
        &self,
        merge: Merge,
        what: impl FnOnce() -> String,
    ) -> Result<(), CmdError> {
        if self.are_tracked() { merge.check(what) } else { Ok(()) }
    }

    /// Forgets changes that were made only to a copy.
    pub(crate) fn discard(&mut self) {
        self.list.clear();
    }

    #[inline(never)]
    fn push(&mut self, db: DbIndex, key: &Key<'_>, change: Change) {
        let name = KeyName { db: db.0, name: key.bytes.to_vec() };
        self.list.push(KeyChange { slot: key.slot, key: name, change });
    }

    #[inline]
    fn report(&mut self, key: &Key<'_>, change: impl FnOnce() -> Change) {
        if let Some(db) = self.db {
            self.push(db, key, change());
        }
    }

    #[inline]
    pub(crate) fn deleted(&mut self, key: &Key<'_>) {
        self.report(key, || Change::Deleted);
    }

    #[inline]
    pub(crate) fn deleted_missing(&mut self, key: &Key<'_>) {
        self.report(key, || Change::DeletedMissing);
    }

    /// The key has a new value and TTL, whatever it held before.
    #[inline]
    pub(crate) fn replaced(&mut self, key: &Key<'_>) {
        self.report(key, || Change::Replaced);
    }

    /// Like [`Changes::replaced`], in any database.
    pub(crate) fn replaced_in(&mut self, db: DbIndex, key: &Key<'_>) {
        if self.are_tracked() {
            self.push(db, key, Change::Replaced);
        }
    }

    #[inline]
    pub(crate) fn edited(&mut self, key: &Key<'_>) {
        self.report(key, || Change::EDITED);
    }

    /// These bits of a string were written. `creates` is whether the key was missing.
    #[inline]
    pub(crate) fn patched(&mut self, key: &Key<'_>, bits: Range<usize>, creates: bool) {
        self.report(key, || Change::Patched { bits: bits.start as u64..bits.end as u64, creates });
    }

    #[inline]
    pub(crate) fn expiry(&mut self, key: &Key<'_>) {
        self.report(key, || Change::EXPIRY);
    }

    #[inline]
    pub(crate) fn emptied(&mut self, key: &Key<'_>) {
        self.report(key, || Change::EMPTIED);
    }

    #[inline]
    pub(crate) fn assigned<'m>(
        &mut self,
        key: &Key<'_>,
        kind: Kind,
        members: impl IntoIterator<Item = &'m [u8]>,
    ) {
        if self.are_tracked() {
            for member in members {
                self.report(key, || Change::Assigned(Name::new(kind, member), Precedence::Latest));
            }
        }
    }

    #[inline]
    pub(crate) fn scored(&mut self, key: &Key<'_>, member: &[u8], precedence: Precedence) {
        self.report(key, || Change::Assigned(Name::new(Kind::SortedSet, member), precedence));
    }

    #[inline]
    pub(crate) fn removed(&mut self, key: &Key<'_>, kind: Kind, member: &[u8]) {
        self.report(key, || Change::Removed(Name::new(kind, member)));
    }

    /// A removal has not found all of these members. None of them exists now.
    pub(crate) fn removed_missing<'m>(
        &mut self,
        key: &Key<'_>,
        kind: Kind,
        members: impl IntoIterator<Item = &'m [u8]>,
    ) {
        if self.are_tracked() {
            for member in members {
                self.report(key, || Change::RemovedMissing(Name::new(kind, member)));
            }
        }
    }

    /// The key's HyperLogLog has grown.
    #[inline]
    pub(crate) fn united(&mut self, key: &Key<'_>) {
        self.report(key, || Change::Assigned(Name::STRING, Precedence::Union));
    }

    /// Members of this type were given a TTL, or made persistent.
    pub(crate) fn member_expiries<'m>(
        &mut self,
        key: &Key<'_>,
        kind: Kind,
        members: impl IntoIterator<Item = &'m [u8]>,
    ) {
        self.assigned(key, kind.partner().expect("the type has member TTLs"), members);
    }

    /// A TTL that an assignment keeps or clears needs no report.
    pub(crate) fn assigned_with_ttl<'m>(
        &mut self,
        key: &Key<'_>,
        kind: Kind,
        members: impl IntoIterator<Item = &'m [u8]> + Clone,
        new_expiry: Option<UnixMillis>,
    ) {
        self.assigned(key, kind, members.clone());
        if new_expiry.is_some() {
            self.member_expiries(key, kind, members);
        }
    }

    /// Here and below, `len` is the list's length before the change.
    #[inline]
    pub(crate) fn pushed(&mut self, key: &Key<'_>, len: usize, end: End, count: usize) {
        self.report(key, || {
            Change::List(len, ListChange::Pushed { is_head: end == End::Front, count })
        });
    }

    #[inline]
    pub(crate) fn popped(&mut self, key: &Key<'_>, len: usize, end: End, count: usize) {
        self.removed_at(key, len, if end == End::Front { 0..count } else { len - count..len });
    }

    #[inline]
    pub(crate) fn removed_at(&mut self, key: &Key<'_>, len: usize, indexes: Range<usize>) {
        if !indexes.is_empty() {
            self.report(key, || Change::List(len, ListChange::Removed(indexes)));
        }
    }

    pub(crate) fn assigned_at(&mut self, key: &Key<'_>, len: usize, index: usize) {
        self.report(key, || Change::List(len, ListChange::Assigned(index)));
    }

    #[inline]
    pub(crate) fn stream_created(&mut self, key: &Key<'_>) {
        self.report(key, || Change::Assigned(Name::STREAM, Precedence::Latest));
    }

    #[inline]
    pub(crate) fn entry_added(&mut self, key: &Key<'_>, id: StreamId) {
        self.report(key, || Change::Assigned(Name::entry(id.into()), Precedence::Latest));
    }

    #[inline]
    pub(crate) fn entry_removed(&mut self, key: &Key<'_>, id: StreamId) {
        self.report(key, || Change::Removed(Name::entry(id.into())));
    }

    /// A consumer group was created, or moved to another ID.
    pub(crate) fn group_set(&mut self, key: &Key<'_>, group: &[u8]) {
        self.report(key, || Change::Assigned(Name::group(group), Precedence::Latest));
    }

    pub(crate) fn group_destroyed(&mut self, key: &Key<'_>, group: &[u8]) {
        self.report(key, || Change::Removed(Name::group(group)));
    }

    /// No region's group needs to deliver the entry any more.
    #[inline]
    pub(crate) fn acknowledged(&mut self, key: &Key<'_>, group: &[u8], id: StreamId) {
        self.report(key, || Change::Removed(Name::acknowledgement(group, id.into())));
    }

    /// `old` returns the element's previous value.
    #[inline]
    pub(crate) fn incremented(
        &mut self,
        key: &Key<'_>,
        kind: Kind,
        member: &[u8],
        old: impl FnOnce() -> Option<Vec<u8>>,
    ) {
        self.report(key, || Change::Incremented(Name::new(kind, member), old()));
    }
}
