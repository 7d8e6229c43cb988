//! Which words are in which documents.

use roaring::RoaringBitmap;

use super::Words;
use super::postings::{Posting, Postings};
use super::sound::sound;
use crate::definition::{Definition, IndexOptions, Language, TextOptions};
use crate::expand::Trigrams;
use crate::store::{Dictionary, Pieces, vec_bytes};

/// Bytes that a word has at least for its stem to be kept.
const STEMMED_BYTES_MIN: usize = 4;

/// How much less a stem counts than the word.
const STEM_WEIGHT: f64 = 0.2;

/// Positions between two texts of a list, so that no phrase is found in both. `SLOP 99` reaches across.
const LIST_GAP: u32 = 99;

/// What a term stands for. Each kind has a dictionary, so they cannot be confused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TermKind {
    /// A word as it was written, in lower case.
    Word,
    /// What is left of it without its ending, if that is something else.
    Stem,
    /// A code for how it sounds.
    Sound,
}

/// Terms with their postings.
#[derive(Debug)]
struct Vocabulary {
    terms: Dictionary,
    postings: Vec<Postings>,
    trigrams: Option<Trigrams>,
}

/// The words of all text fields of an index.
#[derive(Debug)]
pub(crate) struct TextIndex {
    words: Vocabulary,
    stems: Vocabulary,
    sounds: Vocabulary,
    records: u64,
    postings_bytes: usize,
    /// By word, in the language of the index: 0 if it is not known, 1 if there is no other stem, or two more
    /// than the stem's number.
    stems_of: Pieces<u32>,
}

/// The words of one document.
#[derive(Debug, Default)]
pub(crate) struct Analysis {
    found: Vec<Found>,
    position: u32,
    /// Words by their weights.
    pub(crate) length: u32,
    /// How often its most frequent word is in it.
    pub(crate) frequency_max: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Found {
    kind: TermKind,
    term: u32,
    position: u32,
    frequency: u32,
    field: u8,
}

impl TextIndex {
    pub(crate) fn new(seed: u64, suffixes: bool) -> TextIndex {
        let vocabulary = |suffixes: bool| Vocabulary {
            terms: Dictionary::new(seed),
            postings: Vec::new(),
            trigrams: suffixes.then(Trigrams::default),
        };
        TextIndex {
            words: vocabulary(suffixes),
            stems: vocabulary(false),
            sounds: vocabulary(false),
            records: 0,
            postings_bytes: 0,
            stems_of: Pieces::default(),
        }
    }

    /// Takes up the words of a text, which is the next one of a document.
    pub(crate) fn read(
        &mut self,
        analysis: &mut Analysis,
        text: &str,
        field: &TextOptions,
        language: Language,
        definition: &Definition,
    ) {
        let weight = |weight: f64| (weight as u32).max(1);
        let frequency = weight(field.weight);
        let mut words = Words::of(text, language);
        while let Some(word) = words.next() {
            if definition.stop_words.contains(word) {
                continue;
            }
            analysis.position += 1;
            analysis.length = analysis.length.saturating_add(frequency);
            let found = Found {
                kind: TermKind::Word,
                term: self.words.find_or_add(word.as_bytes()),
                position: analysis.position,
                frequency,
                field: field.bit,
            };
            analysis.found.push(found);
            if field.phonetic
                && let Some(sound) = sound(word)
            {
                let term = self.sounds.find_or_add(sound.as_bytes());
                analysis.found.push(Found { kind: TermKind::Sound, term, ..found });
            }
            if field.no_stem || word.len() < STEMMED_BYTES_MIN {
                continue;
            }
            let stem = if language == definition.language {
                self.known_stem(found.term, word, language)
            } else {
                self.find_stem(word, language)
            };
            if let Some(term) = stem {
                let frequency = weight(field.weight * STEM_WEIGHT);
                analysis.found.push(Found { kind: TermKind::Stem, term, frequency, ..found });
            }
        }
    }

    /// The number of a word's stem, if that is something else.
    fn find_stem(&mut self, word: &str, language: Language) -> Option<u32> {
        let stem = language.stem(word);
        (stem != word).then(|| self.stems.find_or_add(stem.as_bytes()))
    }

    /// The same, found out once.
    fn known_stem(&mut self, term: u32, word: &str, language: Language) -> Option<u32> {
        match *self.stems_of.entry(term, || 0) {
            0 => {
                let stem = self.find_stem(word, language);
                self.stems_of[term] = stem.map_or(1, |stem| stem + 2);
                stem
            }
            known => known.checked_sub(2),
        }
    }

    /// Takes up the empty text, which can be asked for if the field says so.
    pub(crate) fn read_empty(&mut self, analysis: &mut Analysis, field: &TextOptions) {
        analysis.position += 1;
        let (term, position) = (self.words.find_or_add(b""), analysis.position);
        let found = Found { kind: TermKind::Word, term, position, frequency: 1, field: field.bit };
        analysis.found.push(found);
    }

    /// Notes under a document's number what was read of it.
    pub(crate) fn insert(&mut self, doc: u32, analysis: &mut Analysis, options: IndexOptions) {
        analysis.found.sort_unstable();
        let mut positions = Vec::new();
        for same in analysis.found.chunk_by(|a, b| (a.kind, a.term) == (b.kind, b.term)) {
            let mut posting = Posting { doc, frequency: 0, fields: 0 };
            positions.clear();
            for found in same {
                posting.frequency = posting.frequency.saturating_add(found.frequency);
                posting.fields |= 1 << found.field;
                positions.push(found.position);
            }
            if options.no_frequencies {
                posting.frequency = 1;
            }
            if options.no_fields {
                posting.fields = u128::MAX;
            }
            if options.no_offsets {
                positions.clear();
            }
            analysis.frequency_max = analysis.frequency_max.max(posting.frequency);
            let Found { kind, term, .. } = same[0];
            let postings = &mut self.vocabulary_mut(kind).postings[term as usize];
            let change = postings.insert(posting, &positions);
            self.postings_bytes = self.postings_bytes.wrapping_add_signed(change);
            self.records += 1;
        }
    }

    /// The documents with a term.
    pub(crate) fn postings(&self, kind: TermKind, term: &[u8]) -> Option<&Postings> {
        let vocabulary = self.vocabulary(kind);
        Some(&vocabulary.postings[vocabulary.terms.find(term)? as usize])
    }

    /// All words, in order.
    pub(crate) fn words(&self) -> (&Dictionary, Option<&Trigrams>) {
        (&self.words.terms, self.words.trigrams.as_ref())
    }

    /// Removes these documents from the terms behind a place. Stops after so many postings, and tells
    /// where to go on, if there is more.
    pub(crate) fn sweep(
        &mut self,
        gone: &RoaringBitmap,
        from: SweepPlace,
        budget: &mut u32,
    ) -> Option<SweepPlace> {
        let SweepPlace { mut kind, mut term } = from;
        // Numbers of words and stems may get another meaning.
        self.stems_of = Pieces::default();
        loop {
            let vocabulary = self.vocabulary_mut(kind);
            let Some(postings) = vocabulary.postings.get_mut(term as usize) else {
                kind = match kind {
                    TermKind::Word => TermKind::Stem,
                    TermKind::Stem => TermKind::Sound,
                    TermKind::Sound => return None,
                };
                term = 0;
                continue;
            };
            if *budget == 0 {
                return Some(SweepPlace { kind, term });
            }
            *budget = budget.saturating_sub(postings.len() + 1);
            if postings.len() > 0 {
                let (removed, change) = postings.sweep(gone);
                if postings.len() == 0 {
                    vocabulary.remove(term);
                }
                self.records -= u64::from(removed);
                self.postings_bytes = self.postings_bytes.wrapping_add_signed(change);
            }
            term += 1;
        }
    }

    /// How many terms there are.
    pub(crate) fn terms(&self) -> usize {
        self.words.terms.len() + self.stems.terms.len() + self.sounds.terms.len()
    }

    /// How many pairs of a term and a document.
    pub(crate) fn records(&self) -> u64 {
        self.records
    }

    /// Bytes of terms, and bytes of postings.
    pub(crate) fn heap_bytes(&self) -> (usize, usize) {
        let all = [&self.words, &self.stems, &self.sounds].map(Vocabulary::heap_bytes);
        (all.iter().sum::<usize>() + self.stems_of.heap_bytes(), self.postings_bytes)
    }

    fn vocabulary(&self, kind: TermKind) -> &Vocabulary {
        match kind {
            TermKind::Word => &self.words,
            TermKind::Stem => &self.stems,
            TermKind::Sound => &self.sounds,
        }
    }

    fn vocabulary_mut(&mut self, kind: TermKind) -> &mut Vocabulary {
        match kind {
            TermKind::Word => &mut self.words,
            TermKind::Stem => &mut self.stems,
            TermKind::Sound => &mut self.sounds,
        }
    }
}

/// Where a sweep goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SweepPlace {
    kind: TermKind,
    term: u32,
}

impl Default for SweepPlace {
    fn default() -> SweepPlace {
        SweepPlace { kind: TermKind::Word, term: 0 }
    }
}

impl Analysis {
    /// The next text is another one of the same field.
    pub(crate) fn next_of_list(&mut self) {
        self.position += LIST_GAP;
    }
}

impl Vocabulary {
    fn find_or_add(&mut self, term: &[u8]) -> u32 {
        let (number, is_new) = self.terms.find_or_add(term, || term.into());
        if is_new {
            let len = self.postings.len().max(number as usize + 1);
            self.postings.resize_with(len, Postings::default);
            if let Some(trigrams) = &mut self.trigrams {
                trigrams.insert(number, term);
            }
        }
        number
    }

    fn remove(&mut self, term: u32) {
        if let Some(trigrams) = &mut self.trigrams {
            trigrams.remove(term, self.terms.text(term));
        }
        self.terms.remove(term);
    }

    fn heap_bytes(&self) -> usize {
        let trigrams = self.trigrams.as_ref().map_or(0, Trigrams::heap_bytes);
        self.terms.heap_bytes() + vec_bytes(&self.postings) + trigrams
    }
}
