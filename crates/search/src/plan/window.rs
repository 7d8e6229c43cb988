//! Documents that fit, some hundred at a time.
//!
//! A query that fits many documents spends its time in going from one to the next. Here each part of the query marks
//! its documents in a window of numbers, in a loop of its own, and the marks are combined a word at a time.
//!
//! **Invariant:** documents and scores are exactly those that [`Cursor::seek`] and [`Scoring::score`] give.

use std::ops::Range;

use super::cursor::{Cursor, Kind, Source};
use super::score::{Rarity, Scoring};
use crate::documents::{Documents, PLAIN, Weights};
use crate::text::Reader;

/// Documents of a window. It begins at a multiple of this.
pub(crate) const WINDOW: u32 = 512;
const WORDS: usize = WINDOW as usize / 64;

/// A query is read in windows if one document of so many fits.
const SPARSE: u64 = 16;
/// The most parts of such a query: each looks at every window.
const PARTS_MAX: usize = 24;
/// The same where many more fit: one by one, each document would look at every part.
const DENSE: u64 = 4;
const DENSE_PARTS_MAX: usize = 1024;
/// Steps of a budget that a part takes for a window, beside those for its documents.
const PART_STEPS: u32 = 24;
/// A term does nothing for the other documents. With more, a wide union would do little but begin each stretch anew.
const TERM_STEPS: u32 = 4;

/// A bit for each document of a window.
pub(crate) type Marks = [u64; WORDS];

/// What is known of the documents from one number to another.
pub(crate) struct Window<'w> {
    docs: Range<u32>,
    documents: &'w Documents,
    /// Those of its documents, as far as they have any.
    weights: &'w [Weights],
    scoring: Option<&'w Scoring>,
    /// What the words of the query say for each document. Empty if they say nothing for any.
    sums: Vec<f64>,
    /// How much work it was.
    pub(crate) steps: u32,
}

impl Cursor<'_> {
    /// Whether to read in windows is possible, and worth it. `end` is one more than the last number.
    pub(crate) fn suits_windows(&self, scoring: Option<&Scoring>, end: u32) -> bool {
        let fits_one_of = |count: u64| self.estimate.saturating_mul(count) >= end.into();
        let parts_max = if fits_one_of(DENSE) { DENSE_PARTS_MAX } else { PARTS_MAX };
        scoring.is_none_or(Scoring::is_a_sum)
            && fits_one_of(SPARSE)
            && self.parts().is_some_and(|parts| parts <= parts_max)
    }

    /// How many cursors it is made of. `None` if one of them has to look at single documents.
    fn parts(&self) -> Option<usize> {
        match &self.kind {
            Kind::And(cursors, None) | Kind::Or(cursors, _) => {
                cursors.iter().try_fold(1, |sum, cursor| Some(sum + cursor.parts()?))
            }
            Kind::Not(cursor) | Kind::Optional(cursor) => Some(1 + cursor.parts()?),
            Kind::And(..)
            | Kind::First(..)
            | Kind::Near(_)
            | Kind::Column(Source::Geo(..) | Source::Before(..), _) => None,
            _ => Some(1),
        }
    }
}

impl<'w> Window<'w> {
    /// For these documents, which lie in one window.
    pub(crate) fn new(
        docs: Range<u32>,
        documents: &'w Documents,
        scoring: Option<&'w Scoring>,
    ) -> Window<'w> {
        let weights = documents.weights_from(docs.start / WINDOW * WINDOW);
        Window { docs, documents, weights, scoring, sums: Vec::new(), steps: 0 }
    }

    /// The number that the first mark stands for.
    pub(crate) fn base(&self) -> u32 {
        self.docs.start / WINDOW * WINDOW
    }

    /// Whether all documents have the score 0.
    pub(crate) fn has_no_scores(&self) -> bool {
        self.sums.is_empty()
    }

    /// The score of a document that fits.
    #[inline]
    pub(crate) fn score(&self, doc: u32) -> f64 {
        match (self.scoring, self.sums.get(place(doc))) {
            (Some(scoring), Some(sum)) => scoring.of_sum(*sum, of(self.weights, doc)),
            _ => 0.0,
        }
    }

    /// Those of the marked documents whose score is higher than this. The window has to have scores.
    pub(crate) fn above(&self, marks: Marks, score: f64) -> Marks {
        let (mut above, own_max) = ([0; WORDS], self.documents.score_max());
        let words = marks.into_iter().zip(self.sums.as_chunks::<64>().0).zip(&mut above);
        for (first, ((mut word, sums), out)) in (self.base()..).step_by(64).zip(words) {
            // No score is higher than this product, and the processor compares several at once.
            if !sums.iter().fold(false, |any, sum| any | (sum.abs() * own_max > score)) {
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

    /// Marks the documents that fit a cursor which [suits](Cursor::suits_windows), and adds to their scores. Later
    /// windows are read later.
    pub(crate) fn read(&mut self, cursor: &mut Cursor<'_>) -> Marks {
        let (docs, weight, mut marks) = (self.docs.clone(), cursor.weight, [0; WORDS]);
        self.steps += if matches!(cursor.kind, Kind::Term(..)) { TERM_STEPS } else { PART_STEPS };
        match &mut cursor.kind {
            Kind::Nothing => {}
            Kind::All => {
                marks = self.all();
                docs.for_each(|doc| self.add(doc, |scoring, own| scoring.of_any(own)));
            }
            Kind::Term(reader, fields, rarity) => {
                marks = self.read_term(reader, *fields, *rarity, weight)
            }
            Kind::Tag(tagged, rarity) => within(tagged, docs).for_each(|doc| {
                self.steps += 1;
                mark(&mut marks, doc);
                self.add(doc, |scoring, own| scoring.of_term(1.0, *rarity, weight, own));
            }),
            Kind::OneTag(doc, rarity) if docs.contains(doc) => {
                mark(&mut marks, *doc);
                self.add(*doc, |scoring, own| scoring.of_term(1.0, *rarity, weight, own));
            }
            Kind::OneTag(..) => {}
            Kind::Docs(found) => within(found, docs).for_each(|doc| mark(&mut marks, doc)),
            Kind::Column(source, Some(among)) => {
                let fitting = among.range(docs).filter(|doc| source.fits(*doc));
                fitting.for_each(|doc| mark(&mut marks, doc));
            }
            Kind::Column(Source::Numeric(field, range), None) => {
                field.mark(range, self.base(), &mut marks);
                marks = both(marks, self.all());
            }
            Kind::And(cursors, None) => marks = self.read_group(cursors, weight, both),
            Kind::Or(cursors, _) => marks = self.read_group(cursors, weight, either),
            Kind::Not(cursor) => {
                let mut unscored = Window::new(docs, self.documents, None);
                marks = both(self.all(), unscored.read(cursor).map(|word| !word));
                self.steps += unscored.steps;
            }
            Kind::Optional(cursor) => marks = either(self.read(cursor), self.all()),
            Kind::And(..) | Kind::First(..) | Kind::Near(_) | Kind::Column(..) => {
                unreachable!("such a cursor does not suit windows")
            }
        }
        marks
    }

    /// First all postings are read, then all scores computed: the processor does several at once in such loops.
    #[inline(never)]
    fn read_term(
        &mut self,
        reader: &mut Reader<'_>,
        fields: u128,
        rarity: Rarity,
        weight: f64,
    ) -> Marks {
        if reader.seek(self.docs.start).is_none_or(|doc| doc >= self.docs.end) {
            return [0; WORDS];
        }
        let (mut found, mut count, mut steps) = ([(0, 0); WINDOW as usize], 0, 0);
        reader.each(self.docs.clone(), fields, |brief| {
            found[count % WINDOW as usize] = (brief.doc, brief.frequency);
            count += usize::from(brief.is_wanted);
            steps += 1;
        });
        self.steps += steps;
        let (found, mut marks) = (&found[..count], [0; WORDS]);
        let Some(scoring) = self.scoring.filter(|_| count > 0).copied() else {
            found.iter().for_each(|(doc, _)| mark(&mut marks, *doc));
            return marks;
        };
        self.sums.resize(WINDOW as usize, 0.0);
        let (sums, weights) = (&mut self.sums[..WINDOW as usize], self.weights);
        for &(doc, frequency) in found {
            mark(&mut marks, doc);
            sums[place(doc)] += scoring.of_term(frequency.into(), rarity, weight, of(weights, doc));
        }
        marks
    }

    /// What the parts of a group say counts only where the whole fits.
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
        self.sums[place(doc)] += part(scoring, of(self.weights, doc));
    }

    /// The marks of all its documents.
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
fn place(doc: u32) -> usize {
    (doc % WINDOW) as usize
}

/// The weights of a document, among those of its window.
#[inline]
fn of(weights: &[Weights], doc: u32) -> &Weights {
    weights.get(place(doc)).unwrap_or(&PLAIN)
}

#[inline]
fn mark(marks: &mut Marks, doc: u32) {
    marks[place(doc) / 64] |= 1 << (doc % 64);
}

fn both(one: Marks, other: Marks) -> Marks {
    std::array::from_fn(|word| one[word] & other[word])
}

fn either(one: Marks, other: Marks) -> Marks {
    std::array::from_fn(|word| one[word] | other[word])
}

/// The documents that are marked, if the first mark stands for this one.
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

/// Those of a bitmap's documents that lie in a range. The bitmap stays before them.
fn within<'i>(
    docs: &mut roaring::bitmap::Iter<'i>,
    range: Range<u32>,
) -> impl Iterator<Item = u32> + use<'i> {
    docs.advance_to(range.start);
    docs.clone().take_while(move |doc| *doc < range.end)
}
