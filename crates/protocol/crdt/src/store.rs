//! The keyspace as this crate reads it, and the edits that it asks for.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use slotward_types::{Slot, UnixMillis};

use crate::name::{EntryId, KeyName, Kind, Name};

/// Read access to locked slots. Expired keys and members count as present.
///
/// The default methods describe a store without keys.
pub trait Store {
    /// The slot's keys in all databases.
    fn keys(&self, _slot: Slot) -> Vec<KeyName> {
        Vec::new()
    }

    /// The key's type.
    fn kind(&self, _key: &KeyName) -> Option<Kind> {
        None
    }

    /// What eviction knows about the key.
    fn access(&self, _key: &KeyName) -> Option<Access> {
        None
    }

    /// The number of the key's [data](Kind::is_data) elements. Counting may stop at `limit`.
    fn count(&self, _key: &KeyName, _limit: usize) -> usize {
        0
    }

    /// An element's value. Lists are read by index instead.
    fn value(&self, _key: &KeyName, _name: &Name) -> Option<Vec<u8>> {
        None
    }

    /// The bytes of a string at these offsets, which may exceed its length.
    fn string_range(&self, _key: &KeyName, _range: Range<usize>) -> Vec<u8> {
        Vec::new()
    }

    /// Visits the elements of a collection other than a list, and the expiry times of its members.
    /// JSON values come in the order of their document.
    fn for_each_member(&self, _key: &KeyName, _visit: &mut dyn FnMut(Name, Vec<u8>)) {}

    /// The elements of a list at these indexes, which may exceed its length.
    fn list_range(&self, _key: &KeyName, _range: Range<usize>) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// The elements in a JSON object, at any depth.
    fn descendants(&self, _key: &KeyName, _object: &Name) -> Vec<Name> {
        Vec::new()
    }

    /// A number that grows in the order of a JSON document.
    fn offset(&self, _key: &KeyName, _name: &Name) -> Option<usize> {
        None
    }

    /// A stream's consumer groups, and the last ID that each has delivered.
    fn groups(&self, _key: &KeyName) -> Vec<(Vec<u8>, EntryId)> {
        Vec::new()
    }

    /// A group's pending entries, including the [late](GroupEdit::late) ones.
    fn pending(&self, _key: &KeyName, _group: &[u8]) -> Vec<EntryId> {
        Vec::new()
    }

    /// The IDs of a stream's entries after `after`, and up to `last`.
    fn entries(&self, _key: &KeyName, _after: EntryId, _last: EntryId) -> Vec<EntryId> {
        Vec::new()
    }

    /// The union of two HyperLogLogs, if both are valid. If one contains the other, it is returned
    /// unchanged; if they are equivalent, `first` is.
    fn union(&self, _first: &[u8], _second: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

/// How recently or how often a key was used, whichever the eviction policy goes by. The other is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// The time since its last use.
    pub idle_seconds: u32,
    /// Its LFU counter.
    pub count: u8,
}

/// A store without keys. That is enough to record removals.
pub struct EmptyStore;

impl Store for EmptyStore {}

/// The changes that a merge makes to one key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Edit {
    /// The key to change.
    pub key: KeyName,
    /// Whether the key is deleted first.
    pub deletes: bool,
    /// The elements to add or overwrite. A member is listed with its expiry time, and a JSON object
    /// with all that it contains.
    pub set: Vec<(Name, Vec<u8>)>,
    /// The elements to remove. At least one other remains.
    pub removed: Vec<Name>,
    /// For a list, instead of the above: changes by their index in the old list, ascending.
    pub list: Vec<(usize, ListEdit)>,
    /// For a string, instead of the above: bytes to write, by their offset. Gaps are filled with zeros.
    pub patches: Vec<(usize, Vec<u8>)>,
    /// The consumer groups whose deliveries change, after their stream's other changes.
    pub groups: Vec<GroupEdit>,
    /// The key's expiry time afterwards.
    pub expires_at: Option<UnixMillis>,
    /// Whether that time must be written.
    pub changes_expiry: bool,
    /// The key's use in the other region, if it is new here and arrives late.
    pub access: Option<Access>,
}

impl Edit {
    /// The type of the elements that are set or removed.
    pub fn kind(&self) -> Option<Kind> {
        let names = self.set.iter().map(|(name, _)| name).chain(&self.removed);
        names.map(|name| name.kind).find(|kind| kind.is_data())
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.deletes
            && !self.changes_expiry
            && self.set.is_empty()
            && self.removed.is_empty()
            && self.list.is_empty()
            && self.patches.is_empty()
            && self.groups.is_empty()
    }
}

/// A change at an index of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListEdit {
    /// Inserts before the element there.
    Insert(Vec<u8>),
    /// Overwrites the element.
    Set(Vec<u8>),
    /// Removes the element.
    Remove,
}

/// A change of what a consumer group has yet to deliver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupEdit {
    /// The group's name.
    pub name: Vec<u8>,
    /// Its last delivered ID afterwards.
    pub last: EntryId,
    /// Entries up to that ID that it must still deliver, unless they have been deleted.
    pub late: Vec<EntryId>,
    /// Entries that are no longer pending.
    pub acknowledged: Vec<EntryId>,
    /// Entries that are no longer late. As with `XGROUP SETID`, a consumer keeps those that it has.
    pub skipped: Vec<EntryId>,
}
