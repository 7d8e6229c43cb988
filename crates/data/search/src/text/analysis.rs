//! Collects a document's terms for insertion into the posting lists.

use std::ops::Range;

use super::TermKind;
use super::postings::Posting;
use crate::definition::{IndexOptions, Language, TextOptions};

/// Weight of a stem relative to the original word.
const STEM_WEIGHT: f64 = 0.2;

/// Position gap between array elements, so that phrases cannot span them. `SLOP 99` can.
const LIST_GAP: u32 = 99;

/// A word's term IDs, indexed by term kind.
pub(super) type Terms = [Option<u32>; TermKind::ALL.len()];

/// The tokenized text of one document.
#[derive(Debug)]
pub(crate) struct Analysis {
    pub(super) language: Language,
    occurrences: Vec<Occurrence>,
    /// Words with a term that has no ID yet, each with its position and field.
    pub(super) new_words: Vec<(Box<str>, u32, TextOptions)>,
    position: u32,
    /// Weighted word count.
    pub(crate) length: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Occurrence {
    kind: TermKind,
    term: u32,
    position: u32,
    frequency: u32,
    field: u8,
}

/// The term frequency added by one occurrence with this weight.
fn frequency(weight: f64) -> u32 {
    (weight as u32).max(1)
}

impl Analysis {
    pub(crate) fn new(language: Language) -> Analysis {
        Analysis {
            language,
            occurrences: Vec::new(),
            new_words: Vec::new(),
            position: 0,
            length: 0,
        }
    }

    /// Starts the next value of a multi-value field.
    pub(crate) fn next_value(&mut self) {
        self.position += LIST_GAP;
    }

    /// Adds the next word, with its term IDs if all are known.
    pub(super) fn add_word(&mut self, word: &str, terms: Option<Terms>, field: &TextOptions) {
        self.position += 1;
        self.length = self.length.saturating_add(frequency(field.weight));
        match terms {
            Some(terms) => self.add_terms(terms, self.position, field),
            None => self.new_words.push((word.into(), self.position, field.clone())),
        }
    }

    /// Adds the empty term for `INDEXEMPTY`. It has frequency 1 and does not add to the length.
    pub(crate) fn add_empty(&mut self, field: &TextOptions) {
        self.position += 1;
        let field = TextOptions { weight: 1.0, phonetic: false, ..field.clone() };
        self.new_words.push(("".into(), self.position, field));
    }

    pub(super) fn add_terms(&mut self, terms: Terms, position: u32, field: &TextOptions) {
        for (kind, term) in TermKind::ALL.into_iter().zip(terms) {
            let Some(term) = term else { continue };
            let frequency =
                frequency(field.weight * if kind == TermKind::Stem { STEM_WEIGHT } else { 1.0 });
            self.occurrences.push(Occurrence { kind, term, position, frequency, field: field.bit });
        }
    }

    /// Call after adding terms and before reading them.
    pub(crate) fn sort(&mut self) {
        // The stable sort is fast on mostly sorted input.
        self.occurrences.sort();
    }

    /// The document's highest term frequency.
    pub(crate) fn frequency_max(&self, options: IndexOptions) -> u32 {
        let frequencies = self
            .occurrences
            .chunk_by(is_same_term)
            .map(|group| posting(0, group, options).frequency);
        frequencies.max().unwrap_or(0)
    }

    /// The document's term IDs in this range, once per occurrence.
    pub(super) fn terms(
        &self,
        kind: TermKind,
        terms: &Range<u32>,
    ) -> impl Iterator<Item = u32> + use<'_> {
        self.in_term_range(kind, terms).iter().map(|occurrence| occurrence.term)
    }

    /// Calls `visit` with the ID, posting and positions of each term in this range.
    pub(super) fn postings(
        &self,
        (kind, terms): (TermKind, &Range<u32>),
        (doc, options): (u32, IndexOptions),
        positions: &mut Vec<u32>,
        mut visit: impl FnMut(u32, Posting, &[u32]),
    ) {
        for group in self.in_term_range(kind, terms).chunk_by(is_same_term) {
            positions.clear();
            if !options.no_offsets {
                positions.extend(group.iter().map(|occurrence| occurrence.position));
            }
            visit(group[0].term, posting(doc, group, options), positions);
        }
    }

    fn in_term_range(&self, kind: TermKind, terms: &Range<u32>) -> &[Occurrence] {
        let lower_bound =
            |term| self.occurrences.partition_point(|item| (item.kind, item.term) < (kind, term));
        &self.occurrences[lower_bound(terms.start)..lower_bound(terms.end)]
    }
}

fn is_same_term(a: &Occurrence, b: &Occurrence) -> bool {
    (a.kind, a.term) == (b.kind, b.term)
}

fn posting(doc: u32, group: &[Occurrence], options: IndexOptions) -> Posting {
    let frequency = group.iter().fold(0, |sum: u32, item| sum.saturating_add(item.frequency));
    let fields = group.iter().fold(0, |fields, item| fields | 1 << item.field);
    Posting {
        doc,
        frequency: if options.no_frequencies { 1 } else { frequency },
        fields: if options.no_fields { u128::MAX } else { fields },
    }
}
