//! Drops tombstones before they are stable, so that an unreachable region cannot fill the memory.
//!
//! A slot remembers only the latest versions that it has *pruned*. A region that lacks those gets all
//! keys instead of the changed ones, and takes for deleted what is missing although the sender has
//! seen it (rule 33). Whether a client had asked for such a deletion is no longer known, so it counts
//! as [tentative](crate::tentative).
//!
//! Pruning is not a write. Each region does it by itself, and its data stay the same.

use serde::{Deserialize, Serialize};

use crate::clock::{RegionId, Timestamp, Vector};
use crate::delta::KeyState;
use crate::element::{Element, Run, Sides};
use crate::metadata::SlotState;
use crate::name::Name;
use crate::plant::{Plant, planted};
use crate::record::Record;

/// Which tombstones to drop.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Pruning {
    /// Later ones stay.
    pub until: Timestamp,
    /// The writes that other regions are known to have.
    pub known: Vec<(RegionId, Vector)>,
}

impl SlotState {
    pub(crate) fn prune(&mut self, pruning: &Pruning) {
        // No write can arrive behind the vector, so no record needs a second look.
        let mut end = self.swept;
        for last in self.clock.vector.versions() {
            end[last.region] = end[last.region].max(last.time.min(pruning.until));
        }
        let mut pruned = self.pruned;
        let mut dropped = Vec::new();
        for record in self.table().changed_since(&self.swept, &end) {
            let changed = record.changed();
            if end.includes(&changed) && self.is_needless(record, &changed, pruning) {
                pruned.merge(&changed);
                dropped.push(record.clone());
            }
        }
        self.swept = end;
        if !dropped.is_empty() {
            self.pruned = pruned;
            self.edit_table(|table| table.remove_all(&dropped));
        }
    }

    /// Whether a record is a tombstone that the absence of its element can stand for.
    fn is_needless(&self, record: &Record, changed: &Vector, pruning: &Pruning) -> bool {
        // Rule 34: a run that grows needs the part that was reset (rule 5), from here or from its region.
        let needs_no_reset = |run: &Run| {
            let region = run.first.region;
            region == self.clock.identity.region
                || run.last <= self.clock.progress.received[region]
                || pruning.known.iter().any(|(id, known)| *id == region && known.includes(changed))
                || planted(Plant::PrunesOpenRuns)
        };
        // A change after the mark is a discarded write. Its region still needs the mark, to restore it.
        let is_needless = |element: &Element| {
            !element.exists()
                && element.runs.iter().all(needs_no_reset)
                && element.mark.as_ref().is_none_or(|mark| mark.includes(changed))
        };
        if let Some((_, element)) = record.member() {
            // A record without terms may also tell a stable value from those of a fill.
            let is_removed = element.removed_at == changed.latest();
            let has_fill = || self.table().key(&record.key()).0.fill.is_some();
            return is_needless(&element) && (is_removed || !has_fill());
        }
        let head = record.head();
        head.fill.is_none() && is_needless(&head.string) && is_needless(&head.expiry)
    }

    /// The time up to which pruning has to look at about this many records.
    pub(crate) fn pruning_horizon(&self, records: usize) -> Timestamp {
        self.table().time_after(&self.swept, &self.clock.vector, records)
    }

    /// The pruned versions, if a region with this vector lacks any.
    pub(crate) fn pruned_beyond(&self, vector: &Vector) -> Option<Vector> {
        Some(self.pruned).filter(|pruned| !vector.includes(pruned))
    }

    /// Puts back the marks that either side of a key's merge may have pruned.
    pub(crate) fn assume_marks(
        &self,
        is_missing_here: bool,
        own: &mut KeyState,
        other: &mut KeyState,
        sides: &Sides,
    ) {
        match self.pruned_beyond(&sides.other) {
            Some(pruned) if is_missing_here => own.assume_key_mark(pruned, &sides.own),
            Some(pruned) => own.assume_member_marks(other, pruned, &sides.own),
            None => {}
        }
        if other.len > 0 && !sides.own.includes(&other.pruned) {
            other.assume_member_marks(own, other.pruned, &sides.other);
        }
    }
}

/// The expiry time of something that a region with the vector `seen` has deleted tentatively.
fn marked_tombstone(pruned: Vector, seen: &Vector) -> Element {
    let mark = (!planted(Plant::PrunesMarks)).then(|| Box::new(*seen));
    Element { changed: pruned, mark, ..Element::default() }
}

impl KeyState {
    /// The state of a key that is not among all keys of a delta.
    pub(crate) fn missing(pruned: Vector) -> KeyState {
        let elements = [Name::EXPIRY, Name::STRING].map(|name| (name, Element::default()));
        KeyState { pruned, elements: elements.into(), ..KeyState::default() }
    }

    fn has_nothing_of(&self, name: &Name) -> bool {
        self.elements.get(name).is_none_or(|element| *element == Element::default())
    }

    /// Gives a missing key a tombstone, unless it has one.
    pub(crate) fn assume_key_mark(&mut self, pruned: Vector, seen: &Vector) {
        if self.cleared.is_empty() && self.has_nothing_of(&Name::EXPIRY) {
            self.cleared = pruned;
            self.elements.insert(Name::EXPIRY, marked_tombstone(pruned, seen));
        }
    }

    /// Does the same for each missing member that has a TTL on the other side.
    fn assume_member_marks(&mut self, other: &KeyState, pruned: Vector, seen: &Vector) {
        for (expiry, element) in other.elements.iter().filter(|(name, _)| name.kind.is_expiry()) {
            let Some(member) = expiry.partner().filter(|_| element.exists()) else { continue };
            let has_member = self.elements.get(&member).is_some_and(Element::exists);
            if !has_member && self.has_nothing_of(expiry) {
                self.elements.insert(expiry.clone(), marked_tombstone(pruned, seen));
            }
        }
    }
}
