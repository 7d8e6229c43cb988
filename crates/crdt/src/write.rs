//! Records the writes of this region's clients.

use crate::clock::{Timestamp, Version};
use crate::element::{Element, Precedence};
use crate::metadata::SlotState;
use crate::record::{Fill, Record};
use crate::store::{KeyName, Kind, Name, Store};

/// What a command has done to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The key was deleted, with all of its elements.
    Deleted,
    /// The key was deleted, and then given its current value and expiry time.
    Replaced,
    /// An element was set. For [`Name::EXPIRY`], this includes `PERSIST`.
    Assigned(Name, Precedence),
    /// An element was incremented. The second field is its previous value.
    Incremented(Name, Option<Vec<u8>>),
    /// An element was removed.
    Removed(Name),
}

impl Change {
    /// The key's string was edited.
    pub const EDITED: Change = Change::Assigned(Name::STRING, Precedence::Latest);
    /// The key's TTL was set or removed.
    pub const EXPIRY: Change = Change::Assigned(Name::EXPIRY, Precedence::Latest);
    /// The key's last field or member was removed, so that it has lost its TTL too.
    pub const EMPTIED: Change = Change::Removed(Name::EXPIRY);
}

impl SlotState {
    /// Records a change that `store` already has. Appends the new records to `out`.
    pub(crate) fn write(
        &mut self,
        store: &dyn Store,
        key: &KeyName,
        change: &Change,
        now: Timestamp,
        out: &mut Vec<Record>,
    ) {
        let version = self.clock.next_version(now);
        self.clock.vector.insert(version);
        let start = out.len();
        match change {
            Change::Deleted => self.replace(None, key, version, out),
            Change::Replaced => self.replace(Some(store), key, version, out),
            Change::Removed(name) => {
                out.push(self.edited(key, name, |element| element.remove(version)));
            }
            Change::Assigned(name, precedence) => {
                // The value is the element's only term, so it need not be copied.
                let assign =
                    |element: &mut Element| element.assign(version, *precedence, Vec::new());
                out.push(self.edited(key, name, assign));
            }
            Change::Incremented(name, old) => {
                let closed = self.clock.progress.received[version.region].max(self.clock.floor);
                let new = store.value(key, name).unwrap_or_default();
                out.push(self.edited(key, name, |element| {
                    if name.kind != Kind::String
                        && old.is_some()
                        && element.changed.is_empty()
                        && let Some(fill) = self.head(key).fill
                    {
                        *element = fill.element();
                    }
                    element.fill(name.kind, old.clone());
                    element.increment(name.kind, version, closed, &new);
                }));
            }
        }
        self.insert(&out[start..]);
    }

    /// The record of an element after `edit`.
    fn edited(&self, key: &KeyName, name: &Name, edit: impl FnOnce(&mut Element)) -> Record {
        // A record that keeps changing never comes up for garbage collection, so it is done here.
        let stable = self.clock.progress.stable;
        if matches!(name.kind, Kind::String | Kind::Expiry) {
            let mut head = self.head(key);
            edit(if name.kind == Kind::String { &mut head.string } else { &mut head.expiry });
            return Record::of_head(key, head);
        }
        let mut element = self.table().member(key, name).unwrap_or_default();
        element.collect(name.kind, stable);
        element.strip();
        edit(&mut element);
        Record::of_member(key, name, element)
    }

    /// Deletes a key, and assigns the elements that it has in `new`.
    fn replace(
        &self,
        new: Option<&dyn Store>,
        key: &KeyName,
        version: Version,
        out: &mut Vec<Record>,
    ) {
        let stable = self.clock.progress.stable;
        // The key's tombstone stands for all elements. Only counters keep their own (rule 5).
        let clear = |kind: Kind, element: &mut Element| {
            element.collect(kind, stable);
            if element.runs.is_empty() {
                *element = Element::default();
            } else {
                element.remove(version);
            }
        };
        let assign =
            |element: &mut Element| element.assign(version, Precedence::Latest, Vec::new());

        let (mut head, members) = self.table().key(key);
        head.cleared.insert(version);
        clear(Kind::String, &mut head.string);
        clear(Kind::Expiry, &mut head.expiry);
        for (name, mut element) in members {
            clear(name.kind, &mut element);
            if !element.runs.is_empty()
                && new.is_some_and(|store| store.value(key, &name).is_some())
            {
                assign(&mut element);
            }
            out.push(Record::of_member(key, &name, element));
        }
        head.fill = None;
        if let Some((kind, len)) = new.and_then(|store| store.shape(key)) {
            assign(&mut head.expiry);
            if kind == Kind::String {
                assign(&mut head.string);
            } else {
                head.fill = Some(Fill { version, len });
            }
        }
        out.push(Record::of_head(key, head));
    }
}
