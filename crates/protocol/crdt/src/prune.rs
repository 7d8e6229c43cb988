//! Drops tombstones before they are stable, so that an unreachable region cannot fill the memory.
//!
//! A slot remembers only the latest versions that it has *pruned*. A region that lacks those gets all
//! keys instead of the changed ones, and takes for deleted what is missing although the sender has
//! seen it (rule 33). Absence can stand for only one kind of deletion, so the tombstones of the other
//! kind are *held* (rule 36):
//!
//! - A missing key counts as deleted [tentatively](crate::tentative), since a cache cannot stop evicting.
//! - A missing member counts as removed by a client, since queues and sets remove them all the time.
//!
//! Pruning is not a write. Each region does it by itself, and its data stay the same.

use serde::{Deserialize, Serialize};

use crate::clock::{RegionId, Timestamp, Vector};
use crate::delta::KeyState;
use crate::element::{Element, Run};
use crate::metadata::SlotState;
use crate::name::{Kind, Name};
use crate::plant::{Plant, planted};
use crate::positions::Position;
use crate::record::Record;
use crate::table::Table;

/// Which tombstones to drop.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Pruning {
    /// Later ones stay.
    pub until: Timestamp,
    /// The writes that other regions are known to have.
    pub known: Vec<(RegionId, Vector)>,
}

/// How long pruning must leave a record of which clients can cause any number.
pub(crate) enum Held {
    /// A client's deletion of a key, or a member's expiry.
    UntilStable,
    /// A client's removal of a member, which a rebase would have to repeat.
    UntilConfirmed,
}

impl Held {
    pub(crate) fn of(record: &Record) -> Option<Held> {
        if record.is_plain_assignment() {
            return None;
        }
        let Some((name, element)) = record.member() else {
            let head = record.head();
            let is_emptied = head.is_bare() && head.expiry.removed_at > Timestamp(0);
            return (is_emptied || head.last_deletion().is_some()).then_some(Held::UntilStable);
        };
        if element.mark.is_some() {
            return Some(Held::UntilStable);
        }
        let may_recur = name.kind.partner().is_some() || name.kind == Kind::Json;
        let is_removed = !element.exists() && element.removed_at > Timestamp(0);
        (may_recur && is_removed).then_some(Held::UntilConfirmed)
    }
}

/// The record to put into a table. A key that is created again keeps the time of its deletion, or its
/// expiry would leave a tombstone that can be pruned.
pub(crate) fn with_last_deletion(table: &Table, record: &Record, stable: Timestamp) -> Record {
    if table.deletion_bytes == 0 || !record.is_head() {
        return record.clone();
    }
    let old = table.get(record).filter(|old| !old.is_plain_assignment());
    let Some(at) = old.and_then(|old| old.head().last_deletion()).filter(|at| *at > stable) else {
        return record.clone();
    };
    let mut head = record.head();
    if head.last_deletion().is_none() {
        head.deleted_at = Some(at);
    }
    Record::of_head(&record.key(), head)
}

impl SlotState {
    pub(crate) fn prune(&mut self, pruning: &Pruning) {
        // No write can arrive behind the vector, so no record needs a second look.
        let mut end = self.swept;
        for last in self.clock.vector.versions() {
            end[last.region] = end[last.region].max(last.time.min(pruning.until));
        }
        let mut pruned = self.pruned;
        let mut pruned_marks = self.pruned_marks;
        let mut dropped = Vec::new();
        for record in self.table().changed_since(&self.swept, &end) {
            let changed = record.changed();
            if end.includes(&changed)
                && self.is_needless(record, &changed, pruning)
                && !self.is_held(record)
            {
                pruned.merge(&changed);
                if record.is_head() && record.head().expiry.mark.is_some() {
                    pruned_marks.merge(&changed);
                }
                dropped.push(record.clone());
            }
        }
        self.swept = end;
        if !dropped.is_empty() {
            self.pruned = pruned;
            self.pruned_marks = pruned_marks;
            self.edit_table(|table| table.remove_all(&dropped));
        }
    }

    /// Rule 36: whether another region would misread the absence of a tombstone.
    fn is_held(&self, record: &Record) -> bool {
        let Some((name, element)) = record.member() else {
            let key = record.key();
            let head = self.head(&key);
            // Another region's head does not show whether its key was emptied or created.
            let has_members = || self.table().key(&key).1.any(|(_, it)| it.exists());
            let is_deleted = head.last_deletion().is_some() || (head.is_bare() && !has_members());
            return is_deleted && !planted(Plant::PrunesDeletions);
        };
        if element.mark.is_some() {
            return true;
        }
        // A rebase finds the removals by their tombstones. No copy has what was pushed since the loss.
        let Some(resumed) = self.clock.resumed else { return false };
        let is_in_copy = match (name.kind, name.as_entry()) {
            (Kind::List, _) => {
                Position::of(&name).is_some_and(|it| it.pushed_at() <= resumed.floor)
            }
            (_, Some(id)) => id >> u64::BITS <= resumed.floor.millis().0 as u128,
            (Kind::Acknowledgement | Kind::Patch, _) => false,
            _ => true,
        };
        is_in_copy && element.removed_at > resumed.written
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
}

/// The expiry time of a key that a region with the vector `seen` has deleted tentatively.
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
}
