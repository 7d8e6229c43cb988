//! What a call has done to elements, for active-active replication.
//!
//! The handler of a [mergeable](crate::Command::is_mergeable) command reports every change. It also
//! reports a member or value that was assigned what it already had, since that outlives a concurrent
//! removal. Without active regions, a report costs one branch.

use slotward_crdt::{Change, KeyName, Kind, Name, Precedence};
use slotward_keyspace::{DbIndex, Key};
use slotward_types::Slot;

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
    list: Vec<KeyChange>,
}

impl Changes {
    /// Starts tracking a call in this database.
    pub fn start(&mut self, db: DbIndex) {
        self.db = Some(db);
    }

    /// Stops tracking, and returns the changes.
    pub fn finish(&mut self) -> Vec<KeyChange> {
        std::mem::take(self).list
    }

    /// Whether the call runs in an active region.
    #[inline]
    pub(crate) fn are_tracked(&self) -> bool {
        self.db.is_some()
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
