//! One string, field, member or expiry time, and how two states of it merge.
//!
//! An element's value is the sum of its *terms*: the base, the last assignment, and the increments
//! that no removal has seen. An assignment is a removal followed by a new term, so there is only
//! one term unless the element is a counter.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use crate::amount::Amount;
use crate::clock::{Timestamp, Vector, Version};
use crate::name::{Kind, NEVER, Name, decode_score};
use crate::plant::{Plant, planted};

/// Which of two concurrent assignments wins. If their rules differ, the greater one does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precedence {
    /// The lower score, for `ZADD LT`.
    Lowest,
    /// The higher score, for `ZADD GT`.
    Highest,
    /// The later write.
    Latest,
    /// For HyperLogLogs: neither, because they are replaced by their union.
    Union,
    /// For a value that a merge writes again: any write of a client.
    Restored,
    /// For a string that a patch has created: any other value.
    Blank,
}

impl Ord for Precedence {
    /// The order of the list, which is part of the formats, except that the last two are the least.
    fn cmp(&self, other: &Precedence) -> Ordering {
        let rank = |precedence: Precedence| match precedence {
            Precedence::Blank => -2,
            Precedence::Restored => -1,
            _ => precedence as i8,
        };
        rank(*self).cmp(&rank(*other))
    }
}

impl PartialOrd for Precedence {
    fn partial_cmp(&self, other: &Precedence) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Assignment {
    pub(crate) version: Version,
    pub(crate) precedence: Precedence,
    #[serde(with = "serde_bytes")]
    pub(crate) value: Vec<u8>,
}

impl Assignment {
    /// A total order, so that no two regions discard each other's winner.
    pub(crate) fn beats(&self, other: &Assignment, kind: Kind) -> bool {
        let score = |assignment: &Assignment| decode_score(&assignment.value).unwrap_or_default();
        let by_value = match self.precedence {
            _ if kind.is_expiry() => self.value.cmp(&other.value),
            Precedence::Lowest => score(other).total_cmp(&score(self)),
            Precedence::Highest => score(self).total_cmp(&score(other)),
            _ => Ordering::Equal,
        };
        let by_version = self.version.cmp(&other.version);
        self.precedence.cmp(&other.precedence).then(by_value).then(by_version).is_gt()
    }
}

/// Consecutive increments of one region.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The first increment, which identifies the run.
    pub(crate) first: Version,
    /// The last increment, and the sum up to it.
    pub(crate) last: Timestamp,
    pub(crate) total: Amount,
    /// The last increment that a removal has seen, and the sum up to it (rule 5).
    pub(crate) reset_at: Timestamp,
    pub(crate) reset: Amount,
}

impl Run {
    pub(crate) fn new(kind: Kind, version: Version, total: Amount) -> Run {
        let reset = Amount::zero(kind);
        Run { first: version, last: version.time, total, reset_at: Timestamp(0), reset }
    }

    pub(crate) fn is_live(&self) -> bool {
        self.last > self.reset_at
    }

    pub(crate) fn amount(&self) -> Amount {
        self.total.minus(self.reset)
    }

    pub(crate) fn version(&self) -> Version {
        Version { time: self.last, region: self.first.region }
    }

    pub(crate) fn reset(&mut self) {
        self.reset_at = self.last;
        self.reset = self.total;
    }

    pub(crate) fn merge(&mut self, other: &Run) {
        if other.last > self.last {
            self.last = other.last;
            self.total = other.total;
        }
        if other.reset_at > self.reset_at {
            self.reset_at = other.reset_at;
            self.reset = other.reset;
        }
    }
}

#[derive(Clone, Copy)]
enum Term<'a> {
    Assigned(&'a [u8]),
    Added(Amount),
}

impl Term<'_> {
    /// A value that is not a number absorbs concurrent increments.
    fn add_to(self, kind: Kind, sum: Option<Vec<u8>>) -> Vec<u8> {
        match (sum, self) {
            (None, Term::Assigned(value)) => value.to_vec(),
            (None, Term::Added(amount)) => amount.to_value(),
            (Some(sum), Term::Assigned(value)) => match Amount::parse(kind, value) {
                Some(amount) => Term::Added(amount).add_to(kind, Some(sum)),
                None => value.to_vec(),
            },
            (Some(sum), Term::Added(amount)) => match Amount::parse(kind, &sum) {
                Some(number) => number.plus(amount).to_value(),
                None => sum,
            },
        }
    }
}

/// An element's state. In the table, a single term has no value: see [`Element::strip`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Element {
    /// Each region's last change. Without any term, this is a tombstone.
    pub(crate) changed: Vector,
    /// The local region's last removal or assignment. Only a rebase needs it.
    pub(crate) removed_at: Timestamp,
    /// The sum of the stable terms.
    #[serde(with = "serde_bytes")]
    pub(crate) base: Option<Vec<u8>>,
    pub(crate) assignment: Option<Assignment>,
    pub(crate) runs: Vec<Run>,
    /// On the expiry time of a key or member that was deleted tentatively: the writes that the
    /// deletion has seen.
    #[serde(skip)]
    pub(crate) mark: Option<Box<Vector>>,
}

/// What two regions knew before a merge.
pub(crate) struct Sides {
    pub(crate) own: Vector,
    pub(crate) other: Vector,
    /// Whether the other region had the higher stable timestamp.
    pub(crate) prefers_other: bool,
}

impl Sides {
    /// The same, as the other region sees it.
    pub(crate) fn swapped(&self) -> Sides {
        Sides { own: self.other, other: self.own, prefers_other: !self.prefers_other }
    }
}

impl Element {
    pub(crate) fn has_increments(&self) -> bool {
        self.runs.iter().any(Run::is_live)
    }

    pub(crate) fn exists(&self) -> bool {
        self.base.is_some() || self.assignment.is_some() || self.has_increments()
    }

    /// Whether this is the tombstone of a counter, which outlasts later deletions of its key (rule 5).
    pub(crate) fn is_reset_counter(&self) -> bool {
        !self.runs.is_empty() && !self.exists()
    }

    /// Whether the value is a counter's, and not that of a single assignment.
    pub(crate) fn is_sum(&self) -> bool {
        self.has_increments() || (self.base.is_some() && self.assignment.is_some())
    }

    fn has_precedence(&self, precedence: Precedence) -> bool {
        self.assignment.as_ref().is_some_and(|assignment| assignment.precedence == precedence)
    }

    /// Whether this is a string that consists of its patches.
    pub(crate) fn is_blank(&self) -> bool {
        self.has_precedence(Precedence::Blank)
    }

    /// Whether this is a HyperLogLog.
    pub(crate) fn is_sketch(&self) -> bool {
        self.has_precedence(Precedence::Union)
    }

    /// Counters and HyperLogLogs merge by their values, which a patch would change in one region only.
    pub(crate) fn accepts_patches(&self) -> bool {
        !self.is_sum() && !self.is_sketch()
    }

    /// The value of an element that is not a sum.
    pub(crate) fn single_value(&mut self) -> Option<&mut Vec<u8>> {
        if self.is_sum() {
            return None;
        }
        self.assignment.as_mut().map(|assignment| &mut assignment.value).or(self.base.as_mut())
    }

    /// Drops the value of a single term, which equals the one in the keyspace.
    pub(crate) fn strip(&mut self) {
        if self.has_increments() {
            return;
        }
        match &mut self.assignment {
            Some(assignment) if self.base.is_none() => assignment.value = Vec::new(),
            Some(_) => {}
            None => self.base = None,
        }
    }

    /// Undoes [`Element::strip`], given the value in the keyspace.
    pub(crate) fn fill(&mut self, kind: Kind, stored: Option<Vec<u8>>) {
        if self.has_increments() || self.base.is_some() || kind == Kind::Patch {
            return;
        }
        match (&mut self.assignment, stored) {
            (Some(assignment), Some(value)) => assignment.value = value,
            (Some(assignment), None) if kind.is_expiry() => assignment.value = NEVER.to_vec(),
            (Some(_), None) => self.assignment = None,
            (None, stored) => self.base = stored,
        }
    }

    fn terms(&self) -> impl Iterator<Item = (Version, Term<'_>)> {
        let assigned = self.assignment.iter().map(|it| (it.version, Term::Assigned(&it.value)));
        let runs = self.runs.iter().filter(|run| run.is_live());
        assigned.chain(runs.map(|run| (run.version(), Term::Added(run.amount()))))
    }

    /// The writes that the value consists of, besides the base.
    pub(crate) fn versions(&self) -> impl Iterator<Item = Version> {
        self.terms().map(|(version, _)| version)
    }

    /// The sum of the base and the selected terms.
    fn sum(&self, kind: Kind, is_selected: impl Fn(Version) -> bool) -> Option<Vec<u8>> {
        let mut terms: Vec<_> = self.terms().filter(|(version, _)| is_selected(*version)).collect();
        // Rule 9: the stable terms come first, so moving them into the base changes no rounding.
        if planted(Plant::SumsInRegionOrder) {
            terms.sort_by_key(|(version, _)| version.region);
        } else {
            terms.sort_by_key(|(version, _)| *version);
        }
        terms.iter().fold(self.base.clone(), |sum, (_, term)| Some(term.add_to(kind, sum)))
    }

    pub(crate) fn value(&self, kind: Kind) -> Option<Vec<u8>> {
        self.sum(kind, |_| true)
    }

    /// The value in the keyspace, which has none for a TTL that was removed explicitly.
    pub(crate) fn stored_value(&self, kind: Kind) -> Option<Vec<u8>> {
        self.value(kind).filter(|value| !kind.is_expiry() || *value != NEVER)
    }

    /// Whether a region with this vector has not seen the assignment.
    pub(crate) fn is_new_to(&self, vector: &Vector) -> bool {
        self.assignment.as_ref().is_some_and(|assignment| !vector.covers(assignment.version))
    }

    /// Whether every term was written after `time`, and is new to a region with this vector.
    pub(crate) fn is_newer_than(&self, time: Timestamp, vector: &Vector) -> bool {
        let is_newer = |version: Version| version.time > time && !vector.covers(version);
        let start = |run: &Run| Version { time: run.first.time.max(run.reset_at), ..run.first };
        self.base.is_none()
            && self.assignment.iter().all(|assignment| is_newer(assignment.version))
            && self.runs.iter().filter(|run| run.is_live()).map(start).all(is_newer)
    }

    /// Whether one write has made the whole value.
    pub(crate) fn is_all_from(&self, write: Version) -> bool {
        self.base.is_none() && self.terms().all(|(version, _)| version == write)
    }

    /// Whether both states have a term in common.
    pub(crate) fn shares_term(&self, other: &Element) -> bool {
        let is_shared = |(version, _)| other.terms().any(|(other, _)| other == version);
        (self.base.is_some() && other.base.is_some()) || self.terms().any(is_shared)
    }

    /// Removes every term that is known here.
    pub(crate) fn remove(&mut self, version: Version) {
        self.base = None;
        self.assignment = None;
        self.runs.iter_mut().for_each(Run::reset);
        if planted(Plant::ForgetsResets) {
            self.runs.clear();
        }
        self.changed.insert(version);
        self.removed_at = version.time;
        self.mark = None;
    }

    /// Like [`Element::remove`], but a rebase does not repeat it (rule 26).
    pub(crate) fn remove_tentatively(&mut self, version: Version) {
        let removed_at = self.removed_at;
        self.remove(version);
        self.removed_at = removed_at;
    }

    pub(crate) fn assign(&mut self, version: Version, precedence: Precedence, value: Vec<u8>) {
        self.remove(version);
        self.assignment = Some(Assignment { version, precedence, value });
    }

    /// Creates a missing string. That removes nothing, so a rebase has no removal to repeat.
    pub(crate) fn assign_blank(&mut self, version: Version) {
        self.changed.insert(version);
        self.assignment =
            Some(Assignment { version, precedence: Precedence::Blank, value: Vec::new() });
    }

    /// Records the increment that made the value `new`. Runs up to `closed` are not extended,
    /// because another region may already have moved them into its base (rule 6).
    pub(crate) fn increment(
        &mut self,
        kind: Kind,
        version: Version,
        closed: Timestamp,
        new: &[u8],
    ) {
        let is_open = |run: &Run| {
            run.first.region == version.region
                && (run.last > closed || planted(Plant::ExtendsClosedRun))
        };
        self.changed.insert(version);
        if let Some(index) = self.runs.iter().rposition(is_open) {
            let run = self.runs.remove(index);
            if self.push_run(kind, Run { last: version.time, ..run }, new) {
                return;
            }
            self.runs.insert(index, run);
        }
        if !self.push_run(kind, Run::new(kind, version, Amount::zero(kind)), new) {
            // An infinite score, or a number beyond the range of amounts.
            self.assign(version, Precedence::Latest, new.to_vec());
        }
    }

    /// Adds the newest run, with the total that makes the value exactly `new`, if there is one.
    fn push_run(&mut self, kind: Kind, mut run: Run, new: &[u8]) -> bool {
        let others = self.value(kind);
        let start = match &others {
            Some(others) => Amount::parse(kind, others),
            None => Some(Amount::zero(kind)),
        };
        let Some((start, end)) = start.zip(Amount::parse(kind, new)) else { return false };
        if !start.is_countable() || !end.is_countable() {
            return false;
        }
        run.total = run.reset.plus(end.minus(start));
        if !run.total.suits(kind) || Term::Added(run.amount()).add_to(kind, others) != new {
            return false;
        }
        self.runs.push(run);
        true
    }

    /// Drops the metadata up to `stable`. The value stays the same.
    pub(crate) fn collect(&mut self, kind: Kind, stable: Timestamp) {
        // A patch has no base. It stays whole, since a blank string may still need it.
        if kind == Kind::Patch {
            self.changed.collect(stable);
            if self.changed.is_empty() {
                *self = Element::default();
            }
            return;
        }
        if self.terms().any(|(version, _)| version.time <= stable) {
            self.base = self.sum(kind, |version| version.time <= stable);
            self.base.take_if(|base| kind.is_expiry() && *base == NEVER);
        }
        self.assignment.take_if(|assignment| assignment.version.time <= stable);
        self.runs.retain(|run| run.last > stable);
        self.changed.collect(stable);
        if self.changed.is_empty() {
            self.mark = None;
        }
        if self.removed_at <= stable {
            self.removed_at = Timestamp(0);
        }
    }

    /// Merges two states that were collected to the same timestamp. Also returns the assignment
    /// that lost against a concurrent one, if any.
    pub(crate) fn merged<'a>(
        &'a self,
        other: &'a Element,
        kind: Kind,
        sides: &Sides,
    ) -> (Element, Option<&'a Assignment>) {
        let mut changed = self.changed;
        changed.merge(&other.changed);

        // Both sides have seen the stable terms, so a side that lacks them has removed them.
        let bases = self.base.as_ref().zip(other.base.as_ref());
        let base = bases.map(|(own, other)| if sides.prefers_other { other } else { own }).cloned();

        // A side that has seen a run and lacks it has pruned its tombstone, or left it out of the delta.
        let mut runs = self.runs.clone();
        runs.retain(|run| {
            !run.is_live()
                || !sides.other.covers(run.version())
                || other.runs.iter().any(|it| it.first == run.first)
        });
        for run in &other.runs {
            match runs.iter_mut().find(|own| own.first == run.first) {
                Some(own) => own.merge(run),
                None if sides.own.covers(run.version()) => {}
                None => runs.push(*run),
            }
        }

        // Likewise, an assignment that one side has seen and no longer holds was removed there.
        let others_version = other.assignment.as_ref().map(|other| other.version);
        let kept = self
            .assignment
            .as_ref()
            .filter(|own| others_version == Some(own.version) || !sides.other.covers(own.version));
        let new = other.assignment.as_ref().filter(|other| !sides.own.covers(other.version));
        let (winner, loser) = match (kept, new) {
            (Some(kept), Some(new)) if new.beats(kept, kind) => (Some(new), Some(kept)),
            (Some(kept), new) => (Some(kept), new),
            (None, new) => (new, None),
        };
        let assignment = winner.cloned();
        let removed_at = self.removed_at;
        (Element { changed, removed_at, base, assignment, runs, mark: None }, loser)
    }

    /// Checks a state from another region.
    pub(crate) fn is_valid(&self, name: &Name) -> bool {
        let mut values = self.base.iter().chain(self.assignment.iter().map(|it| &it.value));
        values.all(|value| name.accepts(value)) && self.has_valid_runs(name.kind)
    }

    pub(crate) fn has_valid_runs(&self, kind: Kind) -> bool {
        self.runs.iter().all(|run| run.total.suits(kind) && run.reset.suits(kind))
    }
}
