//! Merges a string that has [patches](crate::patch).
//!
//! A patch belongs to the string that it was made to, and is removed if another wins (rule 31). If none
//! remains, it survives on a blank one. No region keeps the bits that a patch has replaced. So a blank
//! string is built again from its patches if it loses one, and their records last as long as its own.
//! In any other case that would need those bits, the merge writes the whole string.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::clock::{Timestamp, Vector};
use crate::delta::KeyState;
use crate::draft::Draft;
use crate::element::{Assignment, Element, Precedence};
use crate::name::{Kind, Name};
use crate::output::Output;
use crate::patch::{self, Place};
use crate::plant::{Plant, planted};

/// What the merged patches are applied to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// Nothing: the draft has the whole value, if there is any.
    Complete,
    /// The string in the keyspace.
    Stored,
    /// An empty string.
    Empty,
}

/// The two states that a draft was merged from.
pub(crate) struct Origins<'a> {
    pub(crate) own: &'a KeyState,
    pub(crate) other: &'a KeyState,
    /// Returns the local records of the patches with these names, which `own` need not list.
    pub(crate) load: &'a dyn Fn(Range<Name>) -> Vec<(Name, Element)>,
    pub(crate) stable: Timestamp,
}

impl KeyState {
    /// Whether the state has anything to do with patches.
    pub(crate) fn is_patched(&self) -> bool {
        self.lacks_string
            || self.elements.get(&Name::STRING).is_some_and(Element::is_blank)
            || self.elements.keys().next_back().is_some_and(|last| last.kind == Kind::Patch)
    }

    /// The listed patches that count.
    fn patches(&self) -> impl Iterator<Item = (&Name, &Assignment)> {
        let all = self.elements.range(patch::all_names());
        all.filter_map(|(name, element)| Some((name, element.assignment.as_ref()?)))
    }

    fn patch(&self, name: &Name) -> Option<&Assignment> {
        self.elements.get(name)?.assignment.as_ref()
    }

    /// Whether the merged string is this side's.
    fn has_string(&self, merged: &Element) -> bool {
        self.elements.get(&Name::STRING).is_some_and(|string| merged.shares_term(string))
    }
}

impl Draft {
    fn string(&mut self) -> &mut Element {
        self.state.elements.entry(Name::STRING).or_default()
    }

    fn list_patches(&mut self, origins: &Origins<'_>) {
        for (name, element) in (origins.load)(patch::all_names()) {
            self.state.elements.entry(name).or_insert(element);
        }
    }

    /// Removes the listed patches that match. That is a new write (rule 4).
    fn remove_patches(
        &mut self,
        out: &mut Output<'_>,
        matches: impl Fn(&Name, &Assignment) -> bool,
    ) {
        let mut has_conflict = false;
        for (name, element) in self.state.elements.range_mut(patch::all_names()) {
            if element.assignment.as_ref().is_some_and(|patch| matches(name, patch)) {
                element.remove(out.new_write());
                has_conflict = true;
            }
        }
        out.conflicts += u64::from(has_conflict);
    }

    /// Whether the merge has removed one of a side's patches that is later than `time`.
    fn has_lost_patch(&self, side: &KeyState, time: Timestamp) -> bool {
        side.patches().any(|(name, it)| it.version.time > time && self.state.patch(name).is_none())
    }

    /// Decides which patches remain. Call once the key has one type.
    pub(crate) fn resolve_patches(&mut self, origins: &Origins<'_>, out: &mut Output<'_>) -> Start {
        if self.string().is_sum() && self.string().is_blank() {
            let string = self.string();
            string.assignment = None;
            string.changed.insert(out.new_write());
        }
        let string = self.string();
        let (is_counter, is_given) = (string.is_sum(), string.exists() && !string.is_blank());
        if self.kind().is_some_and(|kind| kind != Kind::String) {
            self.list_patches(origins);
            self.remove_patches(out, |_, _| true);
            Start::Complete
        } else if is_counter {
            self.resolve_on_counter(origins, out)
        } else if is_given {
            self.resolve_on_value(origins, out)
        } else {
            self.resolve_on_blank(origins, out)
        }
    }

    /// Increments cannot be added to a value that differs between the regions by its patches.
    fn resolve_on_counter(&mut self, origins: &Origins<'_>, out: &mut Output<'_>) -> Start {
        self.list_patches(origins);
        let string = self.string();
        let has_start = string.base.is_some() || string.assignment.is_some();
        if has_start && (origins.other.lacks_string || self.state.patches().next().is_some()) {
            return self.assign_whole(origins.other.lacks_string, origins, out);
        }
        self.remove_patches(out, |_, _| true);
        Start::Complete
    }

    /// For a string that was written whole, or is stable.
    fn resolve_on_value(&mut self, origins: &Origins<'_>, out: &mut Output<'_>) -> Start {
        let Origins { own, other, stable, .. } = *origins;
        let is_own = own.has_string(self.string());
        let is_others = other.has_string(self.string());
        if is_own && own.elements.get(&Name::STRING).is_some_and(Element::is_sum) {
            // The stored value has increments that the merge has removed.
            return self.resolve_on_counter(origins, out);
        }
        if (is_own && self.has_lost_patch(own, stable))
            || (is_others && self.has_lost_patch(other, stable))
        {
            return self.assign_whole(is_own, origins, out);
        }
        let is_from = |side: &KeyState, name: &Name, patch: &Assignment| {
            side.patch(name).is_some_and(|it| it.version == patch.version)
        };
        if !is_own {
            self.list_patches(origins);
            self.remove_patches(out, |name, patch| !(is_others && is_from(other, name, patch)));
            return Start::Complete;
        }
        if !is_others && !planted(Plant::KeepsForeignPatches) {
            self.remove_patches(out, |name, it| {
                is_from(other, name, it) && !is_from(own, name, it)
            });
        }
        Start::Stored
    }

    /// For a string that is blank, or has been removed.
    fn resolve_on_blank(&mut self, origins: &Origins<'_>, out: &mut Output<'_>) -> Start {
        let own = origins.own;
        let is_stored = self.string().exists()
            && own.elements.get(&Name::STRING).is_some_and(Element::is_blank)
            && !self.has_lost_patch(own, Timestamp(0));
        if !is_stored || !own.has_string(self.string()) {
            self.list_patches(origins);
        }
        if !is_stored && self.state.patches().next().is_none() {
            if self.string().exists() {
                self.string().remove(out.new_write());
            }
            return Start::Complete;
        }
        let version = match &self.string().assignment {
            Some(blank) => blank.version,
            None => out.new_write(),
        };
        if !self.string().exists() {
            self.string().assign_blank(version);
        }
        // This keeps each record until the blank string is stable.
        for (_, element) in self.state.elements.range_mut(patch::all_names()) {
            if element.exists() {
                element.changed.insert(version);
            }
        }
        if is_stored { Start::Stored } else { Start::Empty }
    }

    /// Replaces the string and its patches by one new write, of the stored value or the merged one.
    /// Regions converge whichever value each of them writes.
    fn assign_whole(
        &mut self,
        prefers_stored: bool,
        origins: &Origins<'_>,
        out: &mut Output<'_>,
    ) -> Start {
        let stored = prefers_stored.then(|| out.store.value(&self.key, &Name::STRING)).flatten();
        let string = self.string();
        let value = stored.or_else(|| string.value(Kind::String)).unwrap_or_default();
        string.assign(out.new_write(), Precedence::Latest, value);
        self.list_patches(origins);
        self.remove_patches(out, |_, _| true);
        Start::Complete
    }

    /// Works out the bytes that change. `known` covers the patches that the stored string has.
    pub(crate) fn apply_patches(
        &mut self,
        start: Start,
        known: &Vector,
        origins: &Origins<'_>,
        out: &Output<'_>,
    ) {
        if start == Start::Complete {
            return;
        }
        self.skips_string = true;
        self.deletes_string = start == Start::Empty;

        let mut spans = BTreeMap::<u64, Range<usize>>::new();
        let new = self.state.patches();
        let new = new.filter(|(_, it)| start == Start::Empty || !known.covers(it.version));
        for place in new.filter_map(|(name, _)| Place::of(name)) {
            let span = spans.entry(place.block()).or_insert(place.bytes());
            *span = span.start.min(place.bytes().start)..span.end.max(place.bytes().end);
        }

        for (block, span) in spans {
            let names = patch::names_in(block..block + 1);
            let mut elements = BTreeMap::new();
            let mut old = Vec::new();
            if start == Start::Stored {
                old = out.store.string_range(&self.key, span.clone());
                if !planted(Plant::OverwritesLaterBits) {
                    elements.extend((origins.load)(names.clone()));
                }
            }
            elements.extend(self.state.elements.range(names).map(|(a, b)| (a.clone(), b.clone())));

            let mut bytes = old.clone();
            bytes.resize(span.len(), 0);
            for (place, patch) in in_order(&elements) {
                // A stored string has the stable patches, and some of them have no record.
                if start == Start::Empty || patch.version.time > origins.stable {
                    place.apply(&patch.value, span.start, &mut bytes);
                }
            }
            if bytes != old {
                self.patches.push((span.start, bytes));
            }
        }
    }

    /// In a rebase: completes the string of the copy, and repeats these local patches on it.
    pub(crate) fn repeat_patches(&mut self, start: Start, names: Vec<Name>, out: &mut Output<'_>) {
        let has_work = start == Start::Empty || !names.is_empty();
        if !has_work || self.kind().is_some_and(|kind| kind != Kind::String) {
            return;
        }
        let mut value = Vec::new();
        if start == Start::Empty {
            for (place, patch) in in_order(&self.state.elements) {
                place.apply_to_whole(&patch.value, &mut value);
            }
        } else {
            value = self.string().value(Kind::String).unwrap_or_default();
        }

        let is_whole = !names.is_empty() && !self.string().accepts_patches();
        for name in names {
            let Some(place) = Place::of(&name) else { continue };
            // They all get one version. With the bits that they have left, their order does not matter.
            let mut bytes = out.store.string_range(&self.key, place.bytes());
            bytes.resize(place.bytes().len(), 0);
            place.apply_to_whole(&bytes, &mut value);
            if !is_whole {
                let element = self.state.elements.entry(name).or_default();
                element.assign(out.new_write(), Precedence::Latest, bytes);
            }
        }

        let string = self.string();
        if is_whole {
            return string.assign(out.new_write(), Precedence::Latest, value);
        }
        if !string.exists() {
            string.assign_blank(out.new_write());
        }
        if let Some(merged) = string.single_value() {
            *merged = value;
        }
    }
}

/// The patches that count among these elements, by version.
fn in_order(elements: &BTreeMap<Name, Element>) -> Vec<(Place, &Assignment)> {
    let mut patches: Vec<_> = elements
        .iter()
        .filter_map(|(name, element)| Some((Place::of(name)?, element.assignment.as_ref()?)))
        .collect();
    patches.sort_by_key(|(_, patch)| patch.version);
    patches
}
