//! Cursors over the documents that match a query node, in ID order.

use roaring::RoaringBitmap;
use roaring::bitmap::Iter;

use super::merged::MergedReader;
use super::positions::{PatternTerms, Positions, within_slop};
use super::score::Idf;
use crate::fields::{Area, GeoField, NumericField, Range};
use crate::index::LateSynonyms;
use crate::text::{Reader, TermKind};
use crate::value::Value;

/// A cursor's position after a seek.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// At a matching document.
    At(u32),
    /// No more matches.
    End,
    /// The budget is exhausted. There is no match before this ID, which is past the seek target.
    Yield(u32),
}

/// A cursor over matching documents.
pub(crate) struct Cursor<'i> {
    pub(super) kind: Kind<'i>,
    /// Scoring weight.
    pub(super) weight: f64,
    /// Estimated number of matches.
    pub(super) estimate: u64,
    /// The query term that the cursor reads, if any.
    term: Option<(TermKind, &'i [u8])>,
    /// Current position.
    at: Step,
}

pub(super) enum Kind<'i> {
    Empty,
    /// All document IDs. The caller filters out unused IDs.
    All,
    /// A term in text fields.
    Term(Reader<'i>, u128, Idf),
    Tag(Iter<'i>, Idf),
    SingleDocTag(u32, Idf),
    Docs(Iter<'i>),
    /// Documents with distances.
    VectorRange(&'i [(u32, f64)]),
    /// A column scan, optionally restricted to a superset of the matches.
    Column(Source<'i>, Option<&'i RoaringBitmap>),
    /// Intersection, with an optional slop and in-order flag.
    And(Vec<Cursor<'i>>, Option<(u32, bool)>),
    Or(Vec<Cursor<'i>>, ChildHeads),
    /// A pattern's expansions. As in Redis, only the first matching expansion is scored.
    First(Vec<Cursor<'i>>, ChildHeads),
    /// A pattern with too many expansions for a cursor each.
    Merged(Box<MergedReader<'i>>),
    Not(Box<Cursor<'i>>),
    Optional(Box<Cursor<'i>>),
}

/// Cached position of each child cursor. Scanning these is faster than calling every child.
type ChildHeads = Vec<u32>;

pub(super) enum Source<'i> {
    Numeric(&'i NumericField, Range),
    Geo(&'i GeoField, Area),
    /// Documents that were written before an update of synonyms.
    PredatesSynonyms(&'i LateSynonyms, u32),
}

impl Source<'_> {
    pub(super) fn matches(&self, doc: u32) -> bool {
        match self {
            Source::Numeric(field, range) => field.matches(doc, range),
            Source::Geo(field, area) => field.matches(doc, area),
            Source::PredatesSynonyms(synonyms, update) => synonyms.predates(doc, *update),
        }
    }

    /// Exclusive upper bound on the IDs of documents with a value.
    fn end(&self) -> u32 {
        match self {
            Source::Numeric(field, _) => field.end(),
            Source::Geo(field, _) => field.cells().end(),
            Source::PredatesSynonyms(..) => u32::MAX,
        }
    }
}

impl<'i> Cursor<'i> {
    pub(super) fn new(kind: Kind<'i>, estimate: u64) -> Cursor<'i> {
        Cursor { kind, weight: 1.0, estimate, term: None, at: Step::Yield(0) }
    }

    pub(super) fn empty() -> Cursor<'i> {
        Cursor::new(Kind::Empty, 0)
    }

    pub(super) fn with_weight(self, weight: f64) -> Cursor<'i> {
        Cursor { weight: self.weight * weight, ..self }
    }

    pub(super) fn with_term(self, kind: TermKind, term: &'i [u8]) -> Cursor<'i> {
        Cursor { term: Some((kind, term)), ..self }
    }

    /// The union of `cursors`. The weight applies to the union as a whole.
    pub(super) fn union(mut cursors: Vec<Cursor<'i>>, weight: f64) -> Cursor<'i> {
        cursors.retain(|cursor| !matches!(cursor.kind, Kind::Empty));
        if cursors.is_empty() || (cursors.len() == 1 && weight == 1.0) {
            return cursors.pop().unwrap_or_else(Cursor::empty);
        }
        let estimate = cursors.iter().map(|cursor| cursor.estimate).sum();
        let heads = vec![0; cursors.len()];
        Cursor { weight, ..Cursor::new(Kind::Or(cursors, heads), estimate) }
    }

    /// A union in which only the first matching child is scored.
    pub(super) fn first_match(cursors: Vec<Cursor<'i>>, weight: f64) -> Cursor<'i> {
        let union = Cursor::union(cursors, weight);
        match union.kind {
            Kind::Or(cursors, heads) => Cursor { kind: Kind::First(cursors, heads), ..union },
            _ => union,
        }
    }

    /// The intersection of `cursors`, with an optional proximity constraint.
    pub(super) fn intersection(
        mut cursors: Vec<Cursor<'i>>,
        slop: Option<(u32, bool)>,
    ) -> Cursor<'i> {
        if cursors.iter().any(|cursor| matches!(cursor.kind, Kind::Empty)) {
            return Cursor::empty();
        }
        if cursors.len() < 2 {
            return cursors.pop().unwrap_or_else(Cursor::empty);
        }
        if slop.is_none() {
            // Most selective first; the others are only probed.
            cursors.sort_by_key(|cursor| cursor.estimate);
        }
        let estimate = cursors.iter().map(|cursor| cursor.estimate).min().unwrap_or_default();
        Cursor::new(Kind::And(cursors, slop), estimate)
    }

    /// Whether the cursor is positioned at `doc`.
    pub(super) fn is_at(&self, doc: u32) -> bool {
        self.at == Step::At(doc)
    }

    /// Advances to the first match at or after `target`. `end` is the exclusive upper bound on IDs.
    pub(crate) fn seek(&mut self, target: u32, end: u32, budget: &mut u32) -> Step {
        match self.at {
            Step::At(doc) if doc >= target => return self.at,
            Step::End => return self.at,
            _ => {}
        }
        *budget = budget.saturating_sub(1);
        let at = |doc: Option<u32>| doc.map_or(Step::End, Step::At);
        self.at = match &mut self.kind {
            Kind::Empty => Step::End,
            Kind::All => at((target < end).then_some(target)),
            Kind::Term(reader, fields, _) => seek_term(reader, *fields, target, budget),
            Kind::Tag(docs, _) | Kind::Docs(docs) => {
                docs.advance_to(target);
                at(docs.next())
            }
            Kind::SingleDocTag(doc, _) => at((*doc >= target).then_some(*doc)),
            Kind::VectorRange(near) => {
                *near = &near[near.partition_point(|(doc, _)| *doc < target)..];
                at(near.first().map(|(doc, _)| *doc))
            }
            Kind::Column(source, docs) => seek_column(source, *docs, target, budget),
            Kind::And(cursors, slop) => seek_intersection(cursors, *slop, target, end, budget),
            Kind::Or(cursors, heads) | Kind::First(cursors, heads) => {
                seek_union(cursors, heads, target, end, budget)
            }
            Kind::Merged(reader) => reader.seek(target, end, budget),
            Kind::Not(cursor) => seek_not(cursor, target, end, budget),
            Kind::Optional(cursor) => {
                // Advance the child too: scoring needs to know whether it matches.
                cursor.seek(target, end, budget);
                at((target < end).then_some(target))
            }
        };
        self.at
    }

    /// Tests whether `doc` matches. Call in ascending ID order.
    fn probe(&mut self, doc: u32, end: u32, budget: &mut u32) -> Probe {
        let is_match = match &mut self.kind {
            Kind::All => true,
            Kind::Column(source, _) => source.matches(doc),
            Kind::Not(cursor) => matches!(cursor.probe(doc, end, budget), Probe::NoMatch(_)),
            _ => {
                return match self.seek(doc, end, budget) {
                    Step::At(at) if at == doc => Probe::Match,
                    Step::At(next) | Step::Yield(next) => Probe::NoMatch(next),
                    Step::End => Probe::NoMatch(u32::MAX),
                };
            }
        };
        *budget = budget.saturating_sub(1);
        if is_match {
            self.at = Step::At(doc);
            return Probe::Match;
        }
        Probe::NoMatch(doc + 1)
    }

    /// Appends the term positions in the current document. Returns whether the cursor matched terms
    /// or tags.
    pub(super) fn positions(&self, doc: u32, terms: PatternTerms, out: &mut Positions) -> bool {
        if !self.is_at(doc) {
            return false;
        }
        match &self.kind {
            Kind::Term(reader, ..) => {
                out.extend(reader.current().into_iter().flat_map(|entry| entry.positions()));
                true
            }
            Kind::Tag(..) | Kind::SingleDocTag(..) => true,
            Kind::And(cursors, _) => {
                cursors.iter().fold(false, |any, child| any | child.positions(doc, terms, out))
            }
            Kind::First(cursors, heads) if terms == PatternTerms::First => {
                let first_match = first_child_at(cursors, heads, doc);
                first_match.is_some_and(|cursor| cursor.positions(doc, terms, out))
            }
            Kind::Or(cursors, heads) | Kind::First(cursors, heads) => {
                children_at(cursors, heads, doc)
                    .fold(false, |any, child| any | child.positions(doc, terms, out))
            }
            Kind::Merged(reader) => reader.current.positions(doc, terms, out),
            Kind::Optional(cursor) => cursor.positions(doc, terms, out),
            _ => false,
        }
    }

    /// Appends the terms matched in the current document.
    pub(crate) fn terms(&self, doc: u32, out: &mut Vec<Value>) {
        if !self.is_at(doc) {
            return;
        }
        match (&self.kind, self.term) {
            (_, Some((kind, term))) => out.push(Value::text(match kind {
                TermKind::Word => term.to_vec(),
                TermKind::Stem => [b"+", term].concat(),
                TermKind::Phonetic => [b"<", term].concat(),
            })),
            (Kind::And(cursors, _) | Kind::Or(cursors, _), _) => {
                // Omit the stem if the word itself matched.
                let is_stem = |child: &&Cursor<'_>| matches!(child.term, Some((TermKind::Stem, _)));
                let found = cursors.iter().filter(|cursor| cursor.is_at(doc));
                let has_word = found.clone().any(|cursor| !is_stem(&cursor));
                let skips_stems = has_word && matches!(self.kind, Kind::Or(..));
                let reported = found.filter(|cursor| !(skips_stems && is_stem(cursor)));
                reported.for_each(|cursor| cursor.terms(doc, out));
            }
            (Kind::First(cursors, heads), _) => {
                first_child_at(cursors, heads, doc)
                    .iter()
                    .for_each(|cursor| cursor.terms(doc, out));
            }
            (Kind::Merged(reader), _) => reader.current.terms(doc, out),
            (Kind::Optional(cursor), _) => cursor.terms(doc, out),
            _ => {}
        }
    }

    /// Whether the cursor matched text terms in the current document.
    pub(super) fn has_words(&self, doc: u32) -> bool {
        self.is_at(doc)
            && match &self.kind {
                Kind::Term(..) | Kind::First(..) => true,
                Kind::Merged(reader) => reader.current.has_words(doc),
                Kind::And(cursors, _) | Kind::Or(cursors, _) => {
                    cursors.iter().any(|cursor| cursor.has_words(doc))
                }
                _ => false,
            }
    }

    /// Whether this is a union or intersection.
    pub(super) fn is_group(&self) -> bool {
        matches!(self.kind, Kind::And(..) | Kind::Or(..) | Kind::First(..) | Kind::Merged(_))
    }
}

/// The children of a union that are positioned at `doc`.
#[inline]
pub(super) fn children_at<'c, 'i>(
    cursors: &'c [Cursor<'i>],
    heads: &'c [u32],
    doc: u32,
) -> impl Iterator<Item = &'c Cursor<'i>> + Clone {
    let at = heads.iter().zip(cursors).filter(move |(head, _)| **head == doc);
    at.map(|(_, cursor)| cursor).filter(move |cursor| cursor.is_at(doc))
}

/// The first child of a union that is positioned at `doc`.
pub(super) fn first_child_at<'c, 'i>(
    cursors: &'c [Cursor<'i>],
    heads: &'c [u32],
    doc: u32,
) -> Option<&'c Cursor<'i>> {
    children_at(cursors, heads, doc).next()
}

/// The result of probing a cursor for a document.
enum Probe {
    Match,
    /// No match, and none before this ID.
    NoMatch(u32),
}

fn seek_term(reader: &mut Reader<'_>, fields: u128, target: u32, budget: &mut u32) -> Step {
    let mut target = target;
    while let Some(doc) = reader.seek(target) {
        if reader.current().is_some_and(|entry| entry.posting.fields & fields != 0) {
            return Step::At(doc);
        }
        target = doc + 1;
        if *budget == 0 {
            return Step::Yield(target);
        }
        *budget -= 1;
    }
    Step::End
}

fn seek_column(
    source: &Source<'_>,
    docs: Option<&RoaringBitmap>,
    target: u32,
    budget: &mut u32,
) -> Step {
    if let Some(docs) = docs {
        for doc in docs.range(target..) {
            if source.matches(doc) {
                return Step::At(doc);
            }
            if *budget == 0 {
                return Step::Yield(doc + 1);
            }
            *budget -= 1;
        }
        return Step::End;
    }
    for doc in target..source.end() {
        if source.matches(doc) {
            return Step::At(doc);
        }
        if *budget == 0 {
            return Step::Yield(doc + 1);
        }
        // Column reads are cheap.
        *budget -= u32::from(doc % 8 == 0);
    }
    Step::End
}

fn seek_intersection(
    cursors: &mut [Cursor<'_>],
    slop: Option<(u32, bool)>,
    target: u32,
    end: u32,
    budget: &mut u32,
) -> Step {
    let mut target = target;
    let rarest = (0..cursors.len()).min_by_key(|&index| cursors[index].estimate).unwrap_or(0);
    'next: loop {
        let doc = match cursors[rarest].seek(target, end, budget) {
            Step::At(doc) => doc,
            other => return other,
        };
        for (index, cursor) in cursors.iter_mut().enumerate() {
            if index == rarest {
                continue;
            }
            match cursor.probe(doc, end, budget) {
                Probe::Match => {}
                Probe::NoMatch(u32::MAX) => return Step::End,
                Probe::NoMatch(next) if *budget == 0 => return Step::Yield(next),
                Probe::NoMatch(next) => {
                    target = next;
                    continue 'next;
                }
            }
        }
        let Some((slop, in_order)) = slop else { return Step::At(doc) };
        if within_slop(cursors, doc, slop, in_order) {
            return Step::At(doc);
        }
        if *budget == 0 {
            return Step::Yield(doc + 1);
        }
        target = doc + 1;
    }
}

fn seek_union(
    cursors: &mut [Cursor<'_>],
    heads: &mut [u32],
    target: u32,
    end: u32,
    budget: &mut u32,
) -> Step {
    let mut first = u32::MAX;
    let mut resume_at = u32::MAX;
    for (cursor, head) in cursors.iter_mut().zip(heads) {
        // 0 marks a child that needs another seek; `u32::MAX` marks an exhausted one.
        if *head < target || *head == 0 {
            *head = match cursor.seek(target, end, budget) {
                Step::At(doc) => doc,
                Step::End => u32::MAX,
                Step::Yield(doc) => {
                    resume_at = resume_at.min(doc);
                    0
                }
            };
        }
        if *head != 0 || cursor.is_at(0) {
            first = first.min(*head);
        }
    }
    // A child that yielded may also match at another child's position.
    if resume_at <= first && resume_at != u32::MAX {
        Step::Yield(resume_at)
    } else if first == u32::MAX {
        Step::End
    } else {
        Step::At(first)
    }
}

fn seek_not(cursor: &mut Cursor<'_>, target: u32, end: u32, budget: &mut u32) -> Step {
    for doc in target..end {
        if cursor.seek(doc, end, budget) != Step::At(doc) {
            return Step::At(doc);
        }
        if *budget == 0 {
            return Step::Yield(doc + 1);
        }
    }
    Step::End
}
