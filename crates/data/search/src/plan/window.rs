//! Block-at-a-time matching over windows of document IDs.
//!
//! A query with many matches spends its time advancing cursors. Here each query node instead fills
//! a bitset for the window in a tight loop, and the bitsets are combined a word at a time.
//!
//! **Invariant:** documents and scores are exactly those that [`Cursor::seek`] and [`Scoring::score`] give.

use std::borrow::Cow;
use std::ops::Range;

use super::cursor::{Cursor, Kind, Source};
use super::score::{Idf, Scoring};
use crate::documents::{DEFAULT_WEIGHTS, Documents, Weights};
use crate::text::Reader;

/// Documents per window. Windows are aligned to this size.
pub(crate) const WINDOW: u32 = 512;
const WORDS: usize = WINDOW as usize / 64;

/// Windows are used if at least one in this many documents matches.
const SPARSE_RATIO: u64 = 16;
/// Maximum number of query nodes for windowed evaluation, since each node visits every window.
const NODES_MAX: usize = 24;
/// Denser queries get a higher node limit, since per-document iteration would visit every node
/// anyway.
const DENSE_RATIO: u64 = 4;
const DENSE_NODES_MAX: usize = 1024;
/// Fixed budget cost per node and window, in addition to the cost per document.
const NODE_COST: u32 = 24;
/// Fixed budget cost per term and window. Lower than `NODE_COST`, since terms do no work for
/// non-matching documents. At a higher cost, a wide union would spend most of each time slice
/// rebuilding its cursors.
const TERM_COST: u32 = 4;

/// A bit for each document of a window.
pub(crate) type Marks = [u64; WORDS];

/// Evaluation state for a range of document IDs.
pub(crate) struct Window<'w> {
    docs: Range<u32>,
    documents: &'w Documents,
    /// The weights of the window's documents. May be shorter than the window.
    weights: Cow<'w, [Weights]>,
    scoring: Option<&'w Scoring>,
    /// Sum of term scores per document. Empty if nothing was scored.
    sums: Vec<f64>,
    /// Budget consumed.
    pub(crate) cost: u32,
}

impl Cursor<'_> {
    /// Whether windowed evaluation is possible and worthwhile. `end` is the exclusive upper bound
    /// on IDs.
    pub(crate) fn supports_windows(&self, scoring: Option<&Scoring>, end: u32) -> bool {
        let matches_one_in = |count: u64| self.estimate.saturating_mul(count) >= end.into();
        let nodes_max = if matches_one_in(DENSE_RATIO) { DENSE_NODES_MAX } else { NODES_MAX };
        scoring.is_none_or(Scoring::is_additive)
            && matches_one_in(SPARSE_RATIO)
            && self.node_count().is_some_and(|node_count| node_count <= nodes_max)
    }

    /// Number of cursors in the tree, or `None` if any needs per-document evaluation.
    fn node_count(&self) -> Option<usize> {
        match &self.kind {
            Kind::And(cursors, None) | Kind::Or(cursors, _) => {
                cursors.iter().try_fold(1, |sum, cursor| Some(sum + cursor.node_count()?))
            }
            Kind::Not(cursor) | Kind::Optional(cursor) => Some(1 + cursor.node_count()?),
            Kind::And(..)
            | Kind::First(..)
            | Kind::Merged(_)
            | Kind::VectorRange(_)
            | Kind::Column(Source::Geo(..) | Source::PredatesSynonyms(..), _) => None,
            _ => Some(1),
        }
    }
}

impl<'w> Window<'w> {
    /// `docs` must lie within one window.
    pub(crate) fn new(
        docs: Range<u32>,
        documents: &'w Documents,
        scoring: Option<&'w Scoring>,
    ) -> Window<'w> {
        let weights = documents.weights_from(docs.start / WINDOW * WINDOW);
        Window { docs, documents, weights, scoring, sums: Vec::new(), cost: 0 }
    }

    /// The document ID of bit 0.
    pub(crate) fn base(&self) -> u32 {
        self.docs.start / WINDOW * WINDOW
    }

    /// Whether all documents have the score 0.
    pub(crate) fn has_no_scores(&self) -> bool {
        self.sums.is_empty()
    }

    /// The score of a matching document.
    #[inline]
    pub(crate) fn score(&self, doc: u32) -> f64 {
        match (self.scoring, self.sums.get(window_offset(doc))) {
            (Some(scoring), Some(sum)) => scoring.final_score(*sum, weights_of(&self.weights, doc)),
            _ => 0.0,
        }
    }

    /// Filters `marks` to documents that score above `score`. The window must have scores.
    pub(crate) fn above(&self, marks: Marks, score: f64) -> Marks {
        let mut above = [0; WORDS];
        let doc_score_max = self.documents.score_max();
        let words = marks.into_iter().zip(self.sums.as_chunks::<64>().0).zip(&mut above);
        for (first, ((mut word, sums), out)) in (self.base()..).step_by(64).zip(words) {
            // This product is an upper bound on the score, and the check compiles to SIMD.
            if !sums.iter().fold(false, |any, sum| any | (sum.abs() * doc_score_max > score)) {
                continue;
            }
            while word != 0 {
                let bit = word.trailing_zeros();
                word &= word - 1;
                *out |= u64::from(self.score(first + bit) > score) << bit;
            }
        }
        above
    }

    /// Marks and scores the matches of a cursor that [supports windows](Cursor::supports_windows).
    /// Windows must be read in ascending order.
    pub(crate) fn read(&mut self, cursor: &mut Cursor<'_>) -> Marks {
        let docs = self.docs.clone();
        let weight = cursor.weight;
        let mut marks = [0; WORDS];
        self.cost += if matches!(cursor.kind, Kind::Term(..)) { TERM_COST } else { NODE_COST };
        match &mut cursor.kind {
            Kind::Empty => {}
            Kind::All => {
                marks = self.all();
                docs.for_each(|doc| {
                    self.add(doc, |scoring, weights| weight * scoring.wildcard_score(weights))
                });
            }
            Kind::Term(reader, fields, idf) => {
                marks = self.read_term(reader, *fields, *idf, weight)
            }
            Kind::Tag(tagged, idf) => within(tagged, docs).for_each(|doc| {
                self.cost += 1;
                mark(&mut marks, doc);
                self.add(doc, |scoring, weights| scoring.term_score(1.0, *idf, weight, weights));
            }),
            Kind::SingleDocTag(doc, idf) if docs.contains(doc) => {
                mark(&mut marks, *doc);
                self.add(*doc, |scoring, weights| scoring.term_score(1.0, *idf, weight, weights));
            }
            Kind::SingleDocTag(..) => {}
            Kind::Docs(found) => within(found, docs).for_each(|doc| mark(&mut marks, doc)),
            Kind::Column(source, Some(candidates)) => {
                let matching = candidates.range(docs).filter(|doc| source.matches(*doc));
                matching.for_each(|doc| mark(&mut marks, doc));
            }
            Kind::Column(Source::Numeric(field, range), None) => {
                field.mark(range, self.base(), &mut marks);
                marks = intersect(marks, self.all());
            }
            Kind::And(cursors, None) => marks = self.read_group(cursors, weight, intersect),
            Kind::Or(cursors, _) => marks = self.read_group(cursors, weight, union),
            Kind::Not(cursor) => {
                let mut unscored = Window::new(docs, self.documents, None);
                marks = intersect(self.all(), unscored.read(cursor).map(|word| !word));
                self.cost += unscored.cost;
            }
            Kind::Optional(cursor) => marks = union(self.read(cursor), self.all()),
            Kind::And(..)
            | Kind::First(..)
            | Kind::Merged(_)
            | Kind::VectorRange(_)
            | Kind::Column(..) => {
                unreachable!("this cursor does not support windows")
            }
        }
        marks
    }

    /// Decodes all postings first and scores them afterwards, so that the CPU can overlap
    /// iterations.
    #[inline(never)]
    fn read_term(&mut self, reader: &mut Reader<'_>, fields: u128, idf: Idf, weight: f64) -> Marks {
        if reader.seek(self.docs.start).is_none_or(|doc| doc >= self.docs.end) {
            return [0; WORDS];
        }
        let mut found = [(0, 0); WINDOW as usize];
        let mut count = 0;
        let mut cost = 0;
        reader.for_each_in(self.docs.clone(), fields, |posting| {
            found[count % WINDOW as usize] = (posting.doc, posting.frequency);
            count += usize::from(posting.matches_fields);
            cost += 1;
        });
        self.cost += cost;
        let found = &found[..count];
        let mut marks = [0; WORDS];
        let Some(scoring) = self.scoring.filter(|_| count > 0).copied() else {
            found.iter().for_each(|(doc, _)| mark(&mut marks, *doc));
            return marks;
        };
        self.sums.resize(WINDOW as usize, 0.0);
        let sums = &mut self.sums[..WINDOW as usize];
        let weights = &*self.weights;
        for &(doc, frequency) in found {
            mark(&mut marks, doc);
            sums[window_offset(doc)] +=
                scoring.term_score(frequency.into(), idf, weight, weights_of(weights, doc));
        }
        marks
    }

    /// The children's scores count only where the whole group matches.
    fn read_group(
        &mut self,
        cursors: &mut [Cursor<'_>],
        weight: f64,
        combine: fn(Marks, Marks) -> Marks,
    ) -> Marks {
        let outer = std::mem::take(&mut self.sums);
        let marks = cursors.iter_mut().map(|cursor| self.read(cursor)).reduce(combine);
        let marks = marks.unwrap_or_default();
        let inner = std::mem::replace(&mut self.sums, outer);
        if !inner.is_empty() {
            self.sums.resize(WINDOW as usize, 0.0);
            for ((sums, inner), word) in self.sums.chunks_mut(64).zip(inner.chunks(64)).zip(marks) {
                if word == 0 {
                    continue;
                }
                for (bit, (sum, inner)) in sums.iter_mut().zip(inner).enumerate() {
                    *sum += if word >> bit & 1 != 0 { weight * inner } else { 0.0 };
                }
            }
        }
        marks
    }

    #[inline]
    fn add(&mut self, doc: u32, part: impl FnOnce(&Scoring, &Weights) -> f64) {
        let Some(scoring) = self.scoring else { return };
        if self.sums.is_empty() {
            self.sums = vec![0.0; WINDOW as usize];
        }
        self.sums[window_offset(doc)] += part(scoring, weights_of(&self.weights, doc));
    }

    /// A bitset of all documents in the range.
    fn all(&self) -> Marks {
        let base = self.base();
        let before = |doc: u32, word: usize| {
            let count = (doc - base).saturating_sub(word as u32 * 64);
            1u64.checked_shl(count).map_or(u64::MAX, |bit| bit - 1)
        };
        std::array::from_fn(|word| before(self.docs.end, word) & !before(self.docs.start, word))
    }
}

#[inline]
fn window_offset(doc: u32) -> usize {
    (doc % WINDOW) as usize
}

/// Looks up a document in its window's weights.
#[inline]
fn weights_of(weights: &[Weights], doc: u32) -> &Weights {
    weights.get(window_offset(doc)).unwrap_or(&DEFAULT_WEIGHTS)
}

#[inline]
fn mark(marks: &mut Marks, doc: u32) {
    marks[window_offset(doc) / 64] |= 1 << (doc % 64);
}

fn intersect(a: Marks, b: Marks) -> Marks {
    std::array::from_fn(|word| a[word] & b[word])
}

fn union(a: Marks, b: Marks) -> Marks {
    std::array::from_fn(|word| a[word] | b[word])
}

/// Iterates over the marked documents. Bit 0 is `base`.
#[inline]
pub(crate) fn marked(marks: Marks, base: u32) -> impl Iterator<Item = u32> {
    (0..).zip(marks).flat_map(move |(number, mut word)| {
        std::iter::from_fn(move || {
            let bit = (word != 0).then(|| word.trailing_zeros())?;
            word &= word - 1;
            Some(base + number * 64 + bit)
        })
    })
}

/// Iterates over a bitmap's documents in `range`, leaving `docs` at the start of the range.
fn within<'i>(
    docs: &mut roaring::bitmap::Iter<'i>,
    range: Range<u32>,
) -> impl Iterator<Item = u32> + use<'i> {
    docs.advance_to(range.start);
    docs.clone().take_while(move |doc| *doc < range.end)
}
