//! Merges a delta into a slot.
//!
//! A merge changes nothing by itself. It emits edits for the keyspace and returns notes for the
//! metadata, which the caller applies and logs as one transaction (rule 3).

use std::borrow::Borrow;
use std::collections::BTreeSet;

use crate::Error;
use crate::clock::{Timestamp, Vector};
use crate::delta::{Delta, KeyState};
use crate::draft::{Draft, Output};
use crate::element::{Element, Sides};
use crate::metadata::SlotState;
use crate::note::Note;
use crate::plant::{Plant, planted};
use crate::record::{Fill, Head, Record};
use crate::store::{Edit, KeyName, Kind, Name, Store, decode_expiry};

/// The outcome of a merge, besides its edits.
#[derive(Debug, Default)]
pub struct Merged {
    /// The changes of the metadata.
    pub notes: Vec<Note>,
    /// The number of values that lost against a different, concurrent one.
    pub conflicts: u64,
    /// The keys that rule 19 has applied to.
    pub outlived: Vec<KeyName>,
}

/// An expiry time, if the vector has later writes.
pub(crate) fn expired_by(expiry: Option<Vec<u8>>, vector: &Vector) -> Option<Timestamp> {
    let at = decode_expiry(&expiry?).filter(|at| *at < vector.latest().millis())?;
    (!planted(Plant::MergesExpiredData)).then(|| Timestamp::at(at))
}

/// Whether a key's `len` elements are all among these, were written after `time`, and are new to
/// a region with this vector.
pub(crate) fn is_created_after(
    time: Timestamp,
    elements: impl Iterator<Item = impl Borrow<Element>>,
    len: usize,
    vector: &Vector,
) -> bool {
    let existing = elements.filter(|element| element.borrow().exists());
    len > 0
        && existing.take_while(|element| element.borrow().is_newer_than(time, vector)).count()
            == len
}

impl SlotState {
    /// Returns `None` if the slot lacks writes that the delta builds on.
    pub(crate) fn merge(
        &self,
        delta: &Delta,
        since: &Vector,
        store: &dyn Store,
        now: Timestamp,
        emit: &mut dyn FnMut(Edit),
    ) -> Result<Option<Merged>, Error> {
        let own = &self.clock;
        if !own.is_confirmed() || !own.vector.includes(since) {
            return Ok(None);
        }
        // Rule 3: a delta with nothing new may predate stable data, and would remove it.
        if own.vector.includes(&delta.vector) && !planted(Plant::MergesOldDelta) {
            return Ok(Some(Merged::default()));
        }
        let sides = Sides {
            own: own.vector,
            other: delta.vector,
            prefers_other: delta.stable > own.progress.stable,
        };
        let mut clock = *own;
        clock.vector.merge(&delta.vector);
        // Rule 8: a term must not be in the base on one side only.
        if !planted(Plant::SkipsCommonStable) {
            clock.progress.stable = clock.progress.stable.max(delta.stable);
        }
        let stable = clock.progress.stable;

        let mut out = Output::new(store, emit, clock.next_version(now));
        delta.for_each_key(|key, mut other| {
            other.collect(if planted(Plant::SkipsCommonStable) { delta.stable } else { stable });
            if !sides.own.includes(&other.cleared)
                && let Some(vacated) = self.superseded_records(&key, &sides.other)
            {
                out.records.extend(vacated);
                out.adopt(key, other);
            } else {
                other.expand();
                self.merge_key(key, other, &sides, stable, &mut out);
            }
        })?;
        if out.has_written {
            clock.vector.insert(out.version);
        }
        let notes = Note::updates(delta.slot, &clock, out.records);
        Ok(Some(Merged { notes, conflicts: out.conflicts, outlived: out.outlived }))
    }

    /// If a vector covers all changes to a key: the records that remove those of its members.
    fn superseded_records(&self, key: &KeyName, vector: &Vector) -> Option<Vec<Record>> {
        let (head, members) = self.table().key(key);
        if !vector.includes(&head.changed()) {
            return None;
        }
        members
            .map(|(name, element)| {
                vector.includes(&element.changed).then(|| Record::vacant(key, Some(&name)))
            })
            .collect()
    }

    /// The names of a key's string and of its members with a record. With `is_filled`, of all members.
    pub(crate) fn recent_names(
        &self,
        store: &dyn Store,
        key: &KeyName,
        is_filled: bool,
    ) -> BTreeSet<Name> {
        let (_, members) = self.table().key(key);
        let mut names = BTreeSet::from_iter(members.map(|(name, _)| name).chain([Name::STRING]));
        if is_filled {
            store.for_each_name(key, &mut |name| _ = names.insert(name));
        }
        names
    }

    /// An element with its value.
    pub(crate) fn load(
        &self,
        store: &dyn Store,
        key: &KeyName,
        head: &Head,
        name: &Name,
    ) -> Element {
        let value = store.value(key, name);
        let filled = || head.fill.filter(|_| value.is_some()).map(Fill::element);
        let mut element = match name.kind {
            Kind::String => head.string.clone(),
            Kind::Expiry => head.expiry.clone(),
            _ => self.table().member(key, name).or_else(filled).unwrap_or_default(),
        };
        element.fill(name.kind, value);
        element
    }

    fn merge_key(
        &self,
        key: KeyName,
        mut other: KeyState,
        sides: &Sides,
        stable: Timestamp,
        out: &mut Output<'_>,
    ) {
        let store = out.store;
        let (mut head, _) = self.table().key(&key);
        head.collect(stable);
        let load = |name: &Name| {
            let mut element = self.load(store, &key, &head, name);
            element.collect(name.kind, stable);
            element
        };

        // Rule 19: data that had expired before the other side created the key is deleted first, as on
        // one server. It would otherwise return, or take the new data with it.
        let own_len = store.shape(&key).map_or(0, |(_, len)| len);
        let own_names = || self.recent_names(store, &key, head.fill.is_some()).into_iter();
        let has_other_expired = expired_by(other.expiry(), &sides.own).is_some_and(|at| {
            is_created_after(at, own_names().map(|name| load(&name)), own_len, &sides.other)
        });
        let has_own_expired = !has_other_expired
            && expired_by(store.value(&key, &Name::EXPIRY), &sides.other).is_some_and(|at| {
                let data = other.elements.iter().filter(|(name, _)| name.kind != Kind::Expiry);
                is_created_after(at, data.map(|(_, element)| element), other.len, &sides.own)
            });
        if has_other_expired {
            other.remove_all(out.new_write());
        }
        if has_other_expired || has_own_expired {
            out.outlived.push(key.clone());
        }

        // A new deletion affects every element. Those without a record are stable, so the deletion
        // has seen them, and they need not be read.
        let is_cleared = has_own_expired || !sides.own.includes(&other.cleared);
        let mut own = KeyState { cleared: head.cleared, ..KeyState::default() };
        let has_unseen_fill = head.fill.is_some_and(|fill| !sides.other.covers(fill.version));
        let recorded = is_cleared.then(|| self.recent_names(store, &key, has_unseen_fill));
        for name in other.elements.keys().cloned().chain(recorded.into_iter().flatten()) {
            own.elements.entry(name).or_insert_with_key(load);
        }

        if has_own_expired {
            own.cleared.insert(out.new_write());
            own.remove_all(out.version);
        }

        let mut state = KeyState { cleared: own.cleared, ..KeyState::default() };
        state.cleared.merge(&other.cleared);
        state.fill = head.fill.filter(|_| !is_cleared);
        let absent = Element::default();
        for (name, element) in &own.elements {
            let others = other.elements.get(name).unwrap_or(&absent);
            let (mut merged, loser) = element.merged(others, name.kind, sides);
            if let Some(loser) = loser {
                // Rule 4: a third region may have the loser, and never get the winner.
                if !planted(Plant::DropsLoserSilently) {
                    merged.changed.insert(out.new_write());
                }
                let differs = merged.assignment.as_ref().is_some_and(|it| it.value != loser.value);
                out.conflicts += u64::from(differs && name.kind != Kind::Expiry);
            }
            state.elements.insert(name.clone(), merged);
        }

        let is_data =
            |(name, element): &(&Name, &Element)| name.kind != Kind::Expiry && element.exists();
        let touched = own.elements.iter().filter(is_data).count();
        let shape = store.shape(&key).filter(|(_, len)| !is_cleared && touched < *len);
        let mut untouched = shape.map(|(kind, _)| kind);
        let best_kind = state.elements.iter().filter(is_data).map(|(name, _)| name.kind).max();
        if untouched.take_if(|kind| Some(*kind) < best_kind).is_some() {
            // The stored type loses, so each of its elements must be removed.
            store.for_each_name(&key, &mut |name| {
                state.elements.entry(name).or_insert_with_key(load);
            });
        }

        let skips_string = !state.elements.contains_key(&Name::STRING);
        state.elements.entry(Name::STRING).or_insert(head.string);
        let mut draft = Draft { key, state, untouched, skips_string };
        draft.resolve_types(out);
        draft.resolve_expiry(out, |draft| {
            let own = own.expiry().filter(|_| untouched.is_some() || draft.has_data_of(&own));
            own.max(other.expiry().filter(|_| draft.has_data_of(&other)))
        });
        draft.commit(out);
    }
}
