//! Records the writes of this region's clients.

use std::collections::BTreeSet;
use std::ops::Range;

use slotward_types::Slot;

use crate::clock::{Timestamp, Vector, Version};
use crate::element::{Element, Precedence};
use crate::metadata::SlotState;
use crate::name::{KeyName, Kind, Name};
use crate::note::Note;
use crate::patch::{self, Place};
use crate::positions::{Position, Positions, Span, Splice};
use crate::record::{Fill, Head, Record};
use crate::store::Store;

/// From this number of removals, one tombstone may stand for all. The simulator must reach it.
const BULK_REMOVAL_MIN: usize = if cfg!(feature = "plants") { 2 } else { 4096 };
/// The elements that remain are then sent again, so there may only be this many per removal.
const REMAINING_PER_REMOVAL_MAX: usize = 8;
/// See [`Fill::len`].
const FILL_COUNT_LIMIT: usize = 16 << 10;

/// What a command has done to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The key did not exist before the changes that follow. Reporting this is optional (rule 28).
    Created,
    /// The key was deleted, with all of its elements.
    Deleted,
    /// A deletion has not found the key. That matters only if it [may return](SlotState::may_key_return).
    DeletedMissing,
    /// Likewise for a [field or member](SlotState::may_member_return).
    RemovedMissing(Name),
    /// The key has expired, or all of its members have.
    Expired,
    /// The key was evicted.
    Evicted,
    /// A field or member has expired.
    MemberExpired(Name),
    /// The key was deleted, and then given its current value and expiry time.
    Replaced,
    /// An element was set. For [`Name::EXPIRY`], this includes `PERSIST`.
    Assigned(Name, Precedence),
    /// An element was incremented. The second field is its previous value.
    Incremented(Name, Option<Vec<u8>>),
    /// Some bits of a string were set.
    Patched {
        /// Their offsets.
        bits: Range<u64>,
        /// Whether the key was missing.
        creates: bool,
    },
    /// An element was removed.
    Removed(Name),
    /// A list was changed. The first field is its previous length.
    List(usize, ListChange),
}

/// What a command has done to a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListChange {
    /// Elements were added at one end.
    Pushed {
        /// Whether that is the left end.
        is_head: bool,
        /// Their number.
        count: usize,
    },
    /// The element at this index was overwritten.
    Assigned(usize),
    /// The elements at these indexes were removed.
    Removed(Range<usize>),
}

impl Change {
    /// The key's string was edited.
    pub const EDITED: Change = Change::Assigned(Name::STRING, Precedence::Latest);
    /// The key's TTL was set or removed.
    pub const EXPIRY: Change = Change::Assigned(Name::EXPIRY, Precedence::Latest);
    /// The key's last field or member was removed, so that it has lost its TTL too.
    pub const EMPTIED: Change = Change::Removed(Name::EXPIRY);
}

/// Records changes that the store already has.
pub(crate) struct Writer<'a> {
    slot: Slot,
    state: &'a mut SlotState,
    store: &'a dyn Store,
    now: Timestamp,
    records: Vec<Record>,
    notes: Vec<Note>,
    /// Consecutive removals from one key, which are recorded together.
    removed: Vec<Name>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(
        slot: Slot,
        state: &'a mut SlotState,
        store: &'a dyn Store,
        now: Timestamp,
    ) -> Self {
        Writer {
            slot,
            state,
            store,
            now,
            records: Vec::new(),
            notes: Vec::new(),
            removed: Vec::new(),
        }
    }

    /// Returns the notes to log.
    pub(crate) fn write_all<'c>(
        mut self,
        changes: impl IntoIterator<Item = (&'c KeyName, &'c Change)>,
    ) -> Vec<Note> {
        let mut changes = changes.into_iter().peekable();
        while let Some((key, change)) = changes.next() {
            let version = self.state.clock.next_version(self.now);
            self.state.clock.vector.insert(version);
            self.write(key, change, version);
            let removes_more = changes.peek().is_some_and(|(next_key, next)| {
                *next_key == key
                    && matches!(next, Change::Removed(_) | Change::List(_, ListChange::Removed(_)))
            });
            if !removes_more && !self.removed.is_empty() {
                self.record_removals(key, version);
            }
        }
        // Earlier notes have the other regions' entries.
        let mut clock = self.state.clock;
        let region = clock.identity.region;
        clock.vector = Vector::of(Version { time: clock.vector[region], region });
        let mut notes = Note::updates(self.slot, &clock, self.records);
        notes.append(&mut self.notes);
        notes
    }

    fn write(&mut self, key: &KeyName, change: &Change, version: Version) {
        match change {
            Change::Created => {
                if let Some(record) = self.state.created(key, version) {
                    self.push(record);
                }
            }
            Change::Deleted | Change::DeletedMissing => {
                if self.state.has_pruned_marks() || !self.forget(key) {
                    self.replace(None, key, version);
                }
            }
            Change::Expired => {
                self.expire(key, version, self.state.has_unconfirmed_ttl(key, &Name::EXPIRY));
            }
            Change::Evicted => self.expire(key, version, self.state.has_unconfirmed_writes(key)),
            Change::MemberExpired(name) => self.expire_member(key, name, version),
            Change::Replaced => self.replace(Some(self.store), key, version),
            Change::Removed(name) if name.kind.is_data() => self.removed.push(name.clone()),
            Change::Removed(name) if *name == Name::EXPIRY => {
                if self.state.has_pruned_marks() || !self.forget(key) {
                    self.remove(key, name, version);
                }
            }
            Change::Removed(name) | Change::RemovedMissing(name) => self.remove(key, name, version),
            Change::Assigned(name, precedence) => self.assign(key, name, version, *precedence),
            Change::Incremented(name, old) => self.increment(key, name, old.clone(), version),
            Change::Patched { bits, creates } => self.patch(key, bits, *creates, version),
            Change::List(len, change) => self.write_list(key, *len, change, version),
        }
    }

    fn push(&mut self, record: Record) {
        self.state.insert(std::slice::from_ref(&record));
        self.records.push(record);
    }

    /// A member's expiry time, if it has a record. Any other needs no tombstone, because a delta has
    /// a member and its expiry time together.
    fn recorded_expiry(&self, key: &KeyName, member: &Name) -> Option<Name> {
        let expiry = member.partner().filter(|partner| partner.kind.is_expiry())?;
        self.state.table().member(key, &expiry).map(|_| expiry)
    }

    fn remove(&mut self, key: &KeyName, name: &Name, version: Version) {
        self.push(self.state.edited(key, name, |element| element.remove(version)));
        if let Some(expiry) = self.recorded_expiry(key, name) {
            self.remove(key, &expiry, version);
        }
    }

    /// Drops all records of a key that is gone, if rule 28 allows it. Returns whether it does.
    fn forget(&mut self, key: &KeyName) -> bool {
        let Some(records) = self.state.forgotten(key) else { return false };
        self.removed.clear();
        self.delete(key, records);
        true
    }

    /// Records an expiry or an eviction.
    fn expire(&mut self, key: &KeyName, version: Version, is_definite: bool) {
        if self.forget(key) {
            return;
        }
        if !is_definite {
            return self.delete(key, self.state.deleted_tentatively(key, version));
        }
        let mut records = Vec::new();
        let mut head = self.state.replace(None, key, version, &mut records);
        // This mark revokes nothing. It tells pruning that no client has asked for the deletion.
        head.expiry.changed.insert(version);
        head.expiry.mark = Some(Box::new(self.state.clock.vector));
        records.push(Record::of_head(key, head));
        self.delete(key, records);
    }

    fn delete(&mut self, key: &KeyName, records: Vec<Record>) {
        self.state.insert(&records);
        self.records.extend(records);
        self.clear_positions(key);
    }

    fn expire_member(&mut self, key: &KeyName, name: &Name, version: Version) {
        let expiry = name.partner().filter(|expiry| !self.state.has_unconfirmed_ttl(key, expiry));
        // A mark cannot be pruned, and is of no use if no region could restore the member.
        let expiry = expiry.filter(|_| !self.state.is_unsent(key));
        let Some(expiry) = expiry else { return self.remove(key, name, version) };
        let seen = self.state.clock.vector;
        self.push(self.state.edited(key, name, |element| element.remove_tentatively(version)));
        self.push(self.state.edited(key, &expiry, |element| {
            element.remove_tentatively(version);
            element.mark = Some(Box::new(seen));
        }));
    }

    fn assign(&mut self, key: &KeyName, name: &Name, version: Version, precedence: Precedence) {
        self.remove_patches(key, name, version);
        // The value is the element's only term, so it need not be copied.
        self.push(
            self.state.edited(key, name, |element| element.assign(version, precedence, Vec::new())),
        );
        if let Some(expiry) = self.recorded_expiry(key, name)
            && self.store.value(key, &expiry).is_none()
        {
            self.remove(key, &expiry, version);
        }
    }

    fn patch(&mut self, key: &KeyName, bits: &Range<u64>, creates: bool, version: Version) {
        // A counter's record has its value until it is collected, even if that is stable.
        let (head, _) = self.state.table().key(key);
        let Some(places) = Place::split(bits).filter(|_| head.string.accepts_patches()) else {
            return self.assign(key, &Name::STRING, version, Precedence::Latest);
        };
        if creates {
            self.push(self.state.edited(key, &Name::STRING, |it| it.assign_blank(version)));
        }
        for place in places {
            let value = self.store.string_range(key, place.bytes());
            let assign = |element: &mut Element| element.assign(version, Precedence::Latest, value);
            self.push(self.state.edited(key, &place.name(version.region), assign));
        }
    }

    /// A write of a whole string replaces its patches. Returns whether it had any.
    fn remove_patches(&mut self, key: &KeyName, name: &Name, version: Version) -> bool {
        if name.kind != Kind::String {
            return false;
        }
        let stable = self.state.clock.progress.stable;
        let mut patches = self.state.table().members_in(key, patch::all_names());
        patches.retain(|(_, element)| element.exists() && element.changed.latest() > stable);
        for (name, _) in &patches {
            self.push(self.state.edited(key, name, |element| element.remove(version)));
        }
        !patches.is_empty()
    }

    fn increment(&mut self, key: &KeyName, name: &Name, old: Option<Vec<u8>>, version: Version) {
        if self.remove_patches(key, name, version) {
            return self.assign(key, name, version, Precedence::Latest);
        }
        let state = &*self.state;
        let closed = state.clock.progress.received[version.region].max(state.clock.floor);
        let new = self.store.value(key, name).unwrap_or_default();
        let record = state.edited(key, name, |element| {
            if name.kind != Kind::String
                && old.is_some()
                && element.changed.is_empty()
                && let Some(fill) = state.head(key).fill
            {
                *element = fill.element();
            }
            element.fill(name.kind, old);
            element.increment(name.kind, version, closed, &new);
        });
        self.push(record);
    }

    /// If much of a key is removed, it gets a tombstone as if it were deleted. The next delta then has
    /// all that remains, and the receiver concludes the rest.
    fn record_removals(&mut self, key: &KeyName, version: Version) {
        let mut names = std::mem::take(&mut self.removed);
        let limit = names.len() * REMAINING_PER_REMOVAL_MAX;
        // A rebase would repeat that tombstone as a deletion.
        if names.len() >= BULK_REMOVAL_MIN
            && self.state.clock.is_confirmed()
            && self.store.count(key, limit) < limit
        {
            let (mut head, members) = self.state.table().key(key);
            let recorded: BTreeSet<Vec<u8>> = members.map(|(name, _)| name.member).collect();
            names.retain(|name| recorded.contains(&name.member));
            head.clear(version);
            self.push(Record::of_head(key, head));
        }
        names.iter().for_each(|name| self.remove(key, name, version));
    }

    fn replace(&mut self, new: Option<&dyn Store>, key: &KeyName, version: Version) {
        let kind = new.and_then(|store| store.kind(key));
        self.clear_positions(key);
        // The most common write needs no record decoded.
        if kind == Some(Kind::String) {
            let head = Record::of_set(key, version);
            if self.state.table().is_plain_set(&head, version.region) {
                return self.push(head);
            }
        }
        let start = self.records.len();
        let head = self.state.replace(new.zip(kind), key, version, &mut self.records);
        self.records.push(Record::of_head(key, head));
        self.state.insert(&self.records[start..]);
        if kind == Some(Kind::List) {
            let len = self.store.count(key, usize::MAX);
            self.splice(key, Splice::Insert(Span::pushed(version, false, len)));
        }
    }

    fn clear_positions(&mut self, key: &KeyName) {
        if self.state.lists.get(key).is_some() {
            self.splice(key, Splice::Clear);
        }
    }

    fn splice(&mut self, key: &KeyName, splice: Splice) {
        self.state.lists.apply(key, std::slice::from_ref(&splice));
        match self.notes.last_mut() {
            Some(Note::List(_, same, splices)) if same == key => splices.push(splice),
            _ => self.notes.push(Note::List(self.slot, key.clone(), vec![splice])),
        }
    }

    fn write_list(&mut self, key: &KeyName, len: usize, change: &ListChange, version: Version) {
        if len > 0 && self.state.lists.get(key).is_none() {
            self.splice(key, Splice::Insert(Span::initial(version.region, len)));
        }
        let empty = Positions::default();
        let positions = self.state.lists.get(key).unwrap_or(&empty);
        let assigned = match change {
            ListChange::Pushed { is_head, count } => {
                let span = Span::pushed(version, *is_head, *count);
                self.splice(key, Splice::Insert(span));
                span.positions().map(Position::name).collect()
            }
            ListChange::Assigned(index) => positions.names(*index..index + 1),
            ListChange::Removed(range) => {
                self.removed.extend(positions.names(range.clone()));
                return self.splice(key, Splice::Remove(range.clone()));
            }
        };
        assigned.iter().for_each(|name| self.assign(key, name, version, Precedence::Latest));
    }
}

impl SlotState {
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

    /// Deletes a key, and assigns the elements that it has in `new`, with their type. Returns the head, and
    /// adds the other records to `out`.
    fn replace(
        &self,
        new: Option<(&dyn Store, Kind)>,
        key: &KeyName,
        version: Version,
        out: &mut Vec<Record>,
    ) -> Head {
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
        head.clear(version);
        clear(Kind::String, &mut head.string);
        clear(Kind::Expiry, &mut head.expiry);
        for (name, mut element) in members {
            let is_stored = || new.is_some_and(|(store, _)| store.value(key, &name).is_some());
            // An earlier removal has reset this counter. Its record would only get a new version, and
            // be logged again with each deletion for as long as a region is unreachable.
            if element.is_reset_counter() && !is_stored() {
                continue;
            }
            clear(name.kind, &mut element);
            if !element.runs.is_empty() && is_stored() {
                assign(&mut element);
            }
            out.push(Record::of_member(key, &name, element));
        }
        head.fill = None;
        if let Some((store, kind)) = new {
            assign(&mut head.expiry);
            if kind == Kind::String {
                assign(&mut head.string);
            } else {
                head.fill = Some(Fill { version, len: store.count(key, FILL_COUNT_LIMIT) });
            }
        } else {
            // The tombstone must outlast a later creation and its expiry, which rule 28 would not.
            head.created_at = None;
            head.deleted_at = None;
        }
        head
    }
}
