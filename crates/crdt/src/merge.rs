//! Merges a delta into a slot.
//!
//! A merge changes nothing by itself. It emits edits for the keyspace and returns notes for the
//! metadata, which the caller applies and logs as one transaction (rule 3).

use std::collections::BTreeMap;

use crate::Error;
use crate::clock::{Timestamp, Vector};
use crate::delta::{Delta, KeyState};
use crate::draft::{Draft, Output};
use crate::element::{Element, Sides};
use crate::metadata::SlotState;
use crate::note::Note;
use crate::plant::{Plant, planted};
use crate::store::{Edit, KeyName, Kind, Name, Store};

/// The outcome of a merge, besides its edits.
#[derive(Debug, Default)]
pub struct Merged {
    /// The changes of the metadata.
    pub notes: Vec<Note>,
    /// The number of values that lost against a different, concurrent one.
    pub conflicts: u64,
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
            self.merge_key(key, &other, &sides, stable, &mut out);
        })?;
        if out.has_written {
            clock.vector.insert(out.version);
        }
        let notes = Note::updates(delta.slot, &clock, out.records);
        Ok(Some(Merged { notes, conflicts: out.conflicts }))
    }

    fn merge_key(
        &self,
        key: KeyName,
        other: &KeyState,
        sides: &Sides,
        stable: Timestamp,
        out: &mut Output<'_>,
    ) {
        let store = out.store;
        let (mut head, members) = self.table().key(&key);
        head.collect(stable);
        let load = |name: &Name| {
            let mut element = match name.kind {
                Kind::String => head.string.clone(),
                Kind::Expiry => head.expiry.clone(),
                _ => self.table().member(&key, name),
            };
            element.fill(name.kind, store.value(&key, name));
            element.collect(name.kind, stable);
            element
        };

        // A new deletion affects every element. Those without a record are stable, so the deletion
        // has seen them, and they need not be read.
        let is_cleared = !sides.own.includes(&other.cleared);
        let mut own = KeyState { cleared: head.cleared, elements: BTreeMap::new() };
        let recorded = members.take_while(|_| is_cleared).map(|(name, _)| name);
        for name in other.elements.keys().cloned().chain(recorded) {
            own.elements.entry(name).or_insert_with_key(load);
        }

        let mut state = KeyState { cleared: own.cleared, elements: BTreeMap::new() };
        state.cleared.merge(&other.cleared);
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
            own.max(other.expiry().filter(|_| draft.has_data_of(other)))
        });
        draft.commit(out);
    }
}
