//! Merges a delta into a slot.
//!
//! A merge changes nothing by itself. It emits edits for the keyspace and returns notes for the
//! metadata, which the caller applies and logs as one transaction (rule 3).

use std::borrow::Borrow;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::Error;
use crate::clock::{Timestamp, Vector};
use crate::delta::{Delta, KeyState};
use crate::draft::Draft;
use crate::element::{Assignment, Element, Precedence, Sides};
use crate::list::View;
use crate::metadata::SlotState;
use crate::name::{KeyName, Kind, Name, decode_expiry};
use crate::note::Note;
use crate::output::Output;
use crate::patched::Origins;
use crate::plant::{Plant, planted};
use crate::record::{Fill, Head, Record};
use crate::store::Edit;
use crate::tentative::Deletions;

/// What a merge depends on, besides the delta and the slot.
#[derive(Debug, Clone, Copy)]
pub struct MergeOptions {
    /// The time for the merge's own writes.
    pub now: Timestamp,
    /// The size of the largest key that the caller has time to restore, in elements.
    pub restored_len_max: usize,
}

/// The outcome of a merge, besides its edits.
#[derive(Debug, Default)]
pub struct Merged {
    /// The changes of the metadata.
    pub notes: Vec<Note>,
    /// The number of values that lost against a different, concurrent one.
    pub conflicts: u64,
    /// The expiry times of the keys and members that rule 19 has applied to.
    pub outlived: Vec<(KeyName, Name)>,
    /// Likewise for rule 25: those that this region has restored.
    pub restored: Vec<(KeyName, Name)>,
    /// Those of which it has discarded the remainder.
    pub discarded: Vec<(KeyName, Name)>,
    /// Whether a key exceeds [`MergeOptions::restored_len_max`]. The outcome and the edits must then be
    /// discarded.
    pub needs_more_time: bool,
}

/// An expiry time, if the vector has later writes.
pub(crate) fn expired_by(expiry: Option<Vec<u8>>, vector: &Vector) -> Option<Timestamp> {
    let at = decode_expiry(&expiry?).filter(|at| *at < vector.latest().millis())?;
    (!planted(Plant::MergesExpiredData)).then(|| Timestamp::at(at))
}

/// Lists the stored elements that a delta affects without having them. Returns the key's type if it keeps
/// elements that are still not listed.
fn list_affected(
    store: &View<'_>,
    key: &KeyName,
    rewritten: &BTreeSet<Name>,
    own: &mut KeyState,
    merged: &mut KeyState,
    load: impl Fn(&Name) -> Element,
) -> Option<Kind> {
    let is_data = |(name, element): &(&Name, &Element)| name.kind.is_data() && element.exists();
    let mut touched = own.elements.iter().filter(is_data).count();
    // An object that was replaced or removed may hold values that the other side has not seen.
    for inner in rewritten.iter().flat_map(|name| store.descendants(key, name)) {
        touched += usize::from(!merged.elements.contains_key(&inner));
        // Rule 10 needs to know that this side's data has survived.
        let element = own.elements.entry(inner.clone()).or_insert_with_key(&load);
        merged.elements.entry(inner).or_insert_with(|| element.clone());
    }
    let mut untouched = store.kind(key).filter(|_| touched < store.count(key, touched + 1));
    let best_kind = merged.elements.iter().filter(is_data).map(|(name, _)| name.kind).max();
    if untouched.take_if(|kind| Some(*kind) < best_kind).is_some() {
        // The stored type loses, so each of its elements must be removed.
        merged.elements.entry(Name::STRING).or_insert_with_key(&load);
        store.for_each_member(key, &mut |name, _| {
            merged.elements.entry(name).or_insert_with_key(&load);
        });
    }
    untouched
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

/// Rule 19 for members: removes those of one side that had expired before the other side created
/// them. `vector` is that of the first side.
pub(crate) fn remove_outlived_members(
    key: &KeyName,
    old: &mut KeyState,
    vector: &Vector,
    new: &BTreeMap<Name, Element>,
    out: &mut Output<'_>,
) {
    let outlived = |(name, expiry): (&Name, &Element)| {
        let member = name.partner()?;
        let at = decode_expiry(&expiry.value(name.kind)?)?;
        let created = new.get(&member).filter(|it| at < it.changed.latest().millis())?;
        is_created_after(Timestamp::at(at), [created].into_iter(), 1, vector)
            .then(|| [member, name.clone()])
    };
    let expiries = old.elements.iter().filter(|(name, _)| name.kind.is_expiry());
    for [member, expiry] in Vec::from_iter(expiries.filter_map(outlived)) {
        out.outlived.push((key.clone(), expiry.clone()));
        for name in [member, expiry] {
            old.elements.entry(name).or_default().remove(out.new_write());
        }
    }
}

/// The outermost JSON values with changes that a vector does not cover.
fn changed_json_values(state: &KeyState, vector: &Vector) -> BTreeSet<Name> {
    let mut outermost = BTreeSet::new();
    for (name, element) in state.elements.iter().filter(|(name, _)| name.kind == Kind::Json) {
        if !vector.includes(&element.changed)
            && !name.ancestors().any(|outer| outermost.contains(&outer))
        {
            outermost.insert(name.clone());
        }
    }
    outermost
}

/// Merges each element of `own`, which lists all those of `other` too.
fn merge_elements(
    own: &KeyState,
    other: &KeyState,
    sides: &Sides,
    out: &mut Output<'_>,
) -> KeyState {
    let mut state =
        KeyState { cleared: own.cleared, definite: own.definite, ..KeyState::default() };
    state.cleared.merge(&other.cleared);
    state.definite.merge(&other.definite);
    let absent = Element::default();
    for (name, element) in &own.elements {
        let others = other.elements.get(name).unwrap_or(&absent);
        let (mut merged, loser) = element.merged(others, name.kind, sides);
        if let Some(loser) = loser {
            resolve_conflict(name.kind, &mut merged, loser, out);
        }
        state.elements.insert(name.clone(), merged);
    }
    state
}

/// Records that an assignment has lost against the one in `merged`.
fn resolve_conflict(kind: Kind, merged: &mut Element, loser: &Assignment, out: &mut Output<'_>) {
    // Rule 4: a third region may have the loser, and never get the winner.
    if !planted(Plant::DropsLoserSilently) {
        merged.changed.insert(out.new_write());
    }
    let Some(winner) = &mut merged.assignment else { return };
    let are_sketches = loser.precedence == Precedence::Union && !planted(Plant::DropsSketch);
    match are_sketches.then(|| out.store.union(&winner.value, &loser.value)).flatten() {
        // Rule 23: only a new union is a new write. Otherwise, two regions would never stop replacing
        // each other's.
        Some(union) if union == winner.value => {}
        Some(union) if union == loser.value => *winner = loser.clone(),
        Some(value) => *winner = Assignment { version: out.new_write(), value, ..*winner },
        None if winner.precedence == Precedence::Blank => {}
        None => out.conflicts += u64::from(kind.is_data() && winner.value != loser.value),
    }
}

impl SlotState {
    /// Returns `None` if the slot lacks writes or the start of a string that the delta builds on.
    pub(crate) fn merge(
        &self,
        delta: &Delta,
        since: &Vector,
        store: &View<'_>,
        options: MergeOptions,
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

        let mut out =
            Output::new(delta.slot, store, emit, options, clock.next_version(options.now));
        let mut is_complete = true;
        let mut listed = BTreeSet::new();
        let pruned = delta.for_each_key(|key, mut other| {
            is_complete &= other.complete_string(&**store, &key);
            other.collect(if planted(Plant::SkipsCommonStable) { delta.stable } else { stable });
            if !other.pruned.is_empty() {
                listed.insert(key.clone());
            }
            self.merge_state(key, other, &sides, stable, &mut out);
        })?;
        if !is_complete {
            return Ok(None);
        }
        let lacks_deletions = !sides.own.includes(&pruned);
        if lacks_deletions {
            for key in self.keys(delta.slot, store).into_iter().filter(|it| !listed.contains(it)) {
                self.merge_state(key, KeyState::missing(pruned), &sides, stable, &mut out);
            }
        }
        if out.has_written {
            clock.vector.insert(out.version);
        }
        let mut notes = Note::updates(delta.slot, &clock, std::mem::take(&mut out.records));
        if lacks_deletions && !planted(Plant::HidesPrunedDeletions) {
            notes.push(Note::Pruned(delta.slot, pruned));
        }
        Ok(Some(out.finish(notes)))
    }

    /// Merges what a delta has of a key.
    fn merge_state(
        &self,
        key: KeyName,
        mut other: KeyState,
        sides: &Sides,
        stable: Timestamp,
        out: &mut Output<'_>,
    ) {
        out.begin_key(self.stream_news(out.store, &key, &mut other, sides), &mut other);
        if other.len == 0 && !sides.own.includes(&other.pruned) {
            other.assume_key_mark(other.pruned, &sides.other);
        }
        // A write that a tentative deletion has not seen counts, even if it was discarded since.
        let seen = other.mark(&Name::EXPIRY).unwrap_or(sides.other);
        if other.has_unseen_deletion(&sides.own)
            && self.pruned_beyond(&seen).is_none()
            && let Some(vacated) = self.superseded_records(&key, &seen, &other)
        {
            out.records.extend(vacated);
            out.adopt(key, other);
        } else {
            other.expand();
            let start = out.records.len();
            self.merge_key(key, other, sides, stable, out);
            // A deletion visits the tombstones of earlier ones, which need not be logged again.
            out.records.extract_if(start.., |record| self.table().contains(record)).for_each(drop);
        }
    }

    /// If a vector covers all changes to a key: the records that remove those of its members. The
    /// tombstones of counters stay, since a delta may leave them out.
    fn superseded_records(
        &self,
        key: &KeyName,
        vector: &Vector,
        other: &KeyState,
    ) -> Option<Vec<Record>> {
        let (head, members) = self.table().key(key);
        if !vector.includes(&head.changed()) {
            return None;
        }
        let plain = LazyCell::new(|| BTreeSet::from_iter(other.plain.iter().map(|(name, _)| name)));
        let mut vacated = Vec::new();
        for (name, element) in members {
            if !vector.includes(&element.changed) {
                return None;
            }
            if !element.is_reset_counter() || plain.contains(&name) {
                vacated.push(Record::vacant(key, Some(&name)));
            }
        }
        Some(vacated)
    }

    /// The names of a key's string and of its members with a record. With `is_filled`, of all members.
    pub(crate) fn recent_names(
        &self,
        store: &View<'_>,
        key: &KeyName,
        is_filled: bool,
    ) -> BTreeSet<Name> {
        let (_, members) = self.table().key(key);
        let mut names = BTreeSet::from_iter(members.map(|(name, _)| name).chain([Name::STRING]));
        if is_filled {
            store.for_each_member(key, &mut |name, _| _ = names.insert(name));
        }
        names
    }

    /// An element with its value.
    pub(crate) fn load(
        &self,
        store: &View<'_>,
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

    /// Adds the expiry time of each member, and the member of each expiry time, if they exist. One that a
    /// delta omits is therefore known not to.
    pub(crate) fn add_partners(
        &self,
        store: &View<'_>,
        key: &KeyName,
        head: &Head,
        elements: &mut BTreeMap<Name, Element>,
    ) {
        let missing =
            elements.keys().filter_map(Name::partner).filter(|name| !elements.contains_key(name));
        let loaded = missing.map(|name| (self.load(store, key, head, &name), name));
        let found: Vec<_> = loaded.filter(|(element, _)| *element != Element::default()).collect();
        elements.extend(found.into_iter().map(|(element, name)| (name, element)));
    }

    /// Rule 19: data that had expired before the other side created the key is deleted first, as on one
    /// server. It would otherwise return, or take the new data with it.
    ///
    /// Removes such data from `other`. Returns whether the local data is such.
    fn find_outlived(
        &self,
        key: &KeyName,
        head: &Head,
        other: &mut KeyState,
        sides: &Sides,
        load: impl Fn(&Name) -> Element,
        out: &mut Output<'_>,
    ) -> bool {
        let store = out.store;
        let has_other_expired = expired_by(other.expiry(), &sides.own).is_some_and(|at| {
            let mut names = self.recent_names(store, key, head.fill.is_some());
            names.retain(|name| name.kind.is_data());
            let len = store.count(key, names.len() + 1);
            is_created_after(at, names.iter().map(load), len, &sides.other)
        });
        let has_own_expired = !has_other_expired
            && expired_by(store.value(key, &Name::EXPIRY), &sides.other).is_some_and(|at| {
                let data = other.elements.iter().filter(|(name, _)| name.kind.is_data());
                is_created_after(at, data.map(|(_, element)| element), other.len, &sides.own)
            });
        if has_other_expired {
            other.remove_all(out.new_write());
        }
        if has_other_expired || has_own_expired {
            out.outlived.push((key.clone(), Name::EXPIRY));
        }
        has_own_expired
    }

    /// The records of a key's patches with these names, without the stable ones.
    fn load_patches(
        &self,
        key: &KeyName,
        names: Range<Name>,
        stable: Timestamp,
    ) -> Vec<(Name, Element)> {
        let mut patches = self.table().members_in(key, names);
        patches.retain(|(_, element)| element.changed.latest() > stable);
        patches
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
        let (mut head, mut members) = self.table().key(&key);
        head.collect(stable);
        let is_string = || store.kind(&key) == Some(Kind::String);
        let has_own_patches = members.next().is_some() && is_string();
        // Only the patches change, so a large string need not be read.
        let is_bare = other.lacks_string && is_string();
        let load = |name: &Name| {
            if is_bare && *name == Name::STRING {
                let mut string = head.string.clone();
                string.fill(Kind::String, Some(Vec::new()));
                return string;
            }
            let mut element = self.load(store, &key, &head, name);
            element.collect(name.kind, stable);
            element
        };

        let has_own_expired = self.find_outlived(&key, &head, &mut other, sides, load, out);

        // A new deletion affects every element. Those without a record are stable, so the deletion
        // has seen them, and they need not be read.
        let is_cleared = has_own_expired || other.has_unseen_deletion(&sides.own);
        let mut own =
            KeyState { cleared: head.cleared, definite: head.definite, ..KeyState::default() };
        let has_unseen_fill = head.fill.is_some_and(|fill| !sides.other.covers(fill.version));
        let recorded = is_cleared.then(|| self.recent_names(store, &key, has_unseen_fill));
        for name in other.elements.keys().cloned().chain(recorded.into_iter().flatten()) {
            own.elements.entry(name).or_insert_with_key(load);
        }

        self.add_partners(store, &key, &head, &mut own.elements);
        own.collect(stable);
        if let Some(pruned) = self.pruned_beyond(&sides.other)
            && store.kind(&key).is_none()
        {
            own.assume_key_mark(pruned, &sides.own);
        }

        if has_own_expired {
            own.cleared.insert(out.new_write());
            own.remove_all(out.version);
        }

        remove_outlived_members(&key, &mut other, &sides.other, &own.elements, out);
        remove_outlived_members(&key, &mut own, &sides.own, &other.elements, out);

        let deletions = Deletions::find(&key, &mut own, &other, sides, load, out);
        let mut state = merge_elements(&own, &other, sides, out);
        deletions.discard(&key, &mut state, out);
        state.fill = head.fill.filter(|_| !is_cleared);

        let rewritten = changed_json_values(&other, &sides.own);
        let mut untouched = None;
        if !is_cleared {
            untouched = list_affected(store, &key, &rewritten, &mut own, &mut state, load);
        }

        let skips_string = !state.elements.contains_key(&Name::STRING);
        state.elements.entry(Name::STRING).or_insert_with(|| head.string.clone());
        let mut draft = Draft {
            key: key.clone(),
            state,
            untouched,
            skips_string,
            rewritten,
            ..Draft::default()
        };
        draft.resolve_types(out);
        if !skips_string && (has_own_patches || own.is_patched() || other.is_patched()) {
            let load = &|names| self.load_patches(&key, names, stable);
            let origins = Origins { own: &own, other: &other, load, stable };
            let start = draft.resolve_patches(&origins, out);
            draft.apply_patches(start, &sides.own, &origins, out);
        }
        draft.resolve_parents(out, |name| if is_cleared { Element::default() } else { load(name) });
        draft.resolve_member_expiries(out, |name, merged| {
            let is_origin =
                |side: &&KeyState| side.elements.get(name).is_some_and(|it| merged.shares_term(it));
            [&own, &other]
                .into_iter()
                .filter(is_origin)
                .map(|side| side.member_expiry(name))
                .collect()
        });
        let version = out.version;
        draft.resolve_expiry(out, |draft| {
            let has_own_data = untouched.is_some() || draft.has_data_of(&own, version);
            let own = own.expiry().filter(|_| has_own_data);
            own.max(other.expiry().filter(|_| draft.has_data_of(&other, version)))
        });
        draft.bound_expiry(&own, &other, sides, out);
        deletions.keep_marks(&mut draft);
        draft.commit(out);
    }
}
