//! The inverted index.

use std::ops::{IndexMut, Range};

use roaring::RoaringBitmap;
use slotward_types::Defrag;

use super::Tokenizer;
use super::analysis::{Analysis, Terms};
use super::phonetic::phonetic_code;
use super::postings::Postings;
use crate::definition::{Definition, IndexOptions, Language, TextOptions};
use crate::expand::Trigrams;
use crate::index::Job;
use crate::store::{Dictionary, IdRange, SparseVec};

/// Minimum word length for stemming, in bytes.
const STEMMED_BYTES_MIN: usize = 4;

/// Removing a term takes about as long as sweeping this many postings.
const TERM_REMOVAL_COST: u32 = 20;
/// Number of documents sampled to partition the terms among jobs.
const SAMPLED_DOCUMENTS: usize = 8;

/// Prefetch limit per document. With more, the first terms would be evicted from the cache before
/// use.
const PREFETCHED_TERMS: usize = 512;

/// The kind of a term. Each kind has its own dictionary, so they cannot collide.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TermKind {
    /// The lowercased word.
    Word,
    /// The word's stem, if it differs.
    Stem,
    /// The word's phonetic code.
    Phonetic,
}

impl TermKind {
    pub(super) const ALL: [TermKind; 3] = [TermKind::Word, TermKind::Stem, TermKind::Phonetic];
}

/// A term dictionary and its posting lists.
#[derive(Debug)]
struct Vocabulary {
    terms: Dictionary,
    postings: SparseVec<Postings>,
    trigrams: Option<Trigrams>,
}

/// The inverted index over all text fields.
#[derive(Debug)]
pub(crate) struct TextIndex {
    words: Vocabulary,
    stems: Vocabulary,
    phonetic_codes: Vocabulary,
    records: u64,
    postings_bytes: usize,
    /// Stem cache for the index's default language, by word ID: 0 if not computed, 1 if the word is
    /// its own stem, otherwise the stem's ID plus two.
    stem_cache: SparseVec<u32>,
}

/// The change in posting count and size.
#[derive(Debug, Clone, Copy, Default)]
struct Growth {
    records: u64,
    bytes: isize,
}

impl TextIndex {
    pub(crate) fn new(seed: u64, suffixes: bool) -> TextIndex {
        let vocabulary = |suffixes: bool| Vocabulary {
            terms: Dictionary::new(seed),
            postings: SparseVec::default(),
            trigrams: suffixes.then(Trigrams::default),
        };
        TextIndex {
            words: vocabulary(suffixes),
            stems: vocabulary(false),
            phonetic_codes: vocabulary(false),
            records: 0,
            postings_bytes: 0,
            stem_cache: SparseVec::default(),
        }
    }

    /// Tokenizes a document's next text value.
    pub(crate) fn tokenize(
        &self,
        analysis: &mut Analysis,
        text: &str,
        field: &TextOptions,
        definition: &Definition,
    ) {
        let language = analysis.language;
        let mut words = Tokenizer::for_language(text, language);
        while let Some(word) = words.next() {
            if !definition.stop_words.contains(word) {
                analysis.add_word(word, self.known_terms(word, field, language, definition), field);
            }
        }
    }

    /// A word's term IDs, if all exist.
    fn known_terms(
        &self,
        word: &str,
        field: &TextOptions,
        language: Language,
        definition: &Definition,
    ) -> Option<Terms> {
        let term = self.words.terms.find(word.as_bytes())?;
        let stem = match has_stem(word, field) {
            false => None,
            true if language == definition.language => {
                self.stem_cache[term].checked_sub(1)?.checked_sub(1)
            }
            true => match language.stem(word) {
                stem if stem == word => None,
                stem => Some(self.stems.terms.find(stem.as_bytes())?),
            },
        };
        let code = match field.phonetic.then(|| phonetic_code(word)).flatten() {
            Some(code) => Some(self.phonetic_codes.terms.find(code.as_bytes())?),
            None => None,
        };
        Some([Some(term), stem, code])
    }

    /// Assigns IDs to a document's new terms.
    pub(crate) fn add_terms(&mut self, analysis: &mut Analysis, definition: &Definition) {
        if analysis.new_words.is_empty() {
            return;
        }
        let language = analysis.language;
        for (word, position, field) in std::mem::take(&mut analysis.new_words) {
            let term = self.words.find_or_add(word.as_bytes());
            let stem = match has_stem(&word, &field) {
                false => None,
                true if language == definition.language => self.cached_stem(term, &word, language),
                true => self.find_stem(&word, language),
            };
            let code = field.phonetic.then(|| phonetic_code(&word)).flatten();
            let code = code.map(|code| self.phonetic_codes.find_or_add(code.as_bytes()));
            analysis.add_terms([Some(term), stem, code], position, &field);
        }
        analysis.sort();
    }

    /// The ID of a word's stem, if it differs from the word.
    fn find_stem(&mut self, word: &str, language: Language) -> Option<u32> {
        let stem = language.stem(word);
        (stem != word).then(|| self.stems.find_or_add(stem.as_bytes()))
    }

    /// Like `find_stem`, but cached.
    fn cached_stem(&mut self, term: u32, word: &str, language: Language) -> Option<u32> {
        match self.stem_cache[term] {
            0 => {
                let stem = self.find_stem(word, language);
                self.stem_cache[term] = stem.map_or(1, |stem| stem + 2);
                stem
            }
            known => known.checked_sub(2),
        }
    }

    /// Adds a document to the posting lists. All its terms must have IDs.
    pub(crate) fn insert(&mut self, doc: u32, analysis: &Analysis, options: IndexOptions) {
        for kind in TermKind::ALL {
            let postings = &mut self.vocabulary_mut(kind).postings;
            let growth =
                insert_postings((kind, 0..postings.end()), postings, [(doc, analysis)], options);
            self.grow(growth);
        }
    }

    /// Inserts many documents, in about `parts` jobs per term kind. `run` executes the jobs.
    pub(crate) fn insert_all(
        &mut self,
        documents: &[(u32, Analysis)],
        options: IndexOptions,
        parts: usize,
        run: impl FnOnce(Vec<Job<'_>>),
    ) {
        let mut ranges = Vec::new();
        let all = TermKind::ALL.into_iter().zip([
            &mut self.words,
            &mut self.stems,
            &mut self.phonetic_codes,
        ]);
        for (kind, vocabulary) in all.filter(|(_, vocabulary)| vocabulary.terms.len() > 0) {
            let mut rest = vocabulary.postings.range_mut();
            let sampled = documents.iter().take(SAMPLED_DOCUMENTS);
            let mut terms: Vec<u32> =
                sampled.flat_map(|(_, one)| one.terms(kind, &(0..u32::MAX))).collect();
            terms.sort_unstable();
            for first in terms.iter().step_by(terms.len().div_ceil(parts).max(1)).skip(1) {
                let upper = rest.split_off(*first);
                ranges.push((kind, std::mem::replace(&mut rest, upper)));
            }
            ranges.push((kind, rest));
        }
        let mut growths = vec![Growth::default(); ranges.len()];
        let jobs = ranges.into_iter().zip(&mut growths).map(|((kind, mut range), growth)| {
            let documents = documents.iter().map(|(doc, analysis)| (*doc, analysis));
            Box::new(move || {
                *growth = insert_postings((kind, range.ids.clone()), &mut range, documents, options)
            }) as Job<'_>
        });
        run(jobs.collect());
        growths.into_iter().for_each(|growth| self.grow(growth));
    }

    fn grow(&mut self, growth: Growth) {
        self.records += growth.records;
        self.postings_bytes = self.postings_bytes.wrapping_add_signed(growth.bytes);
    }

    /// A term's posting list.
    pub(crate) fn postings(&self, kind: TermKind, term: &[u8]) -> Option<&Postings> {
        let vocabulary = self.vocabulary(kind);
        Some(&vocabulary.postings[vocabulary.terms.find(term)?])
    }

    /// The word dictionary and its trigram index.
    pub(crate) fn words(&self) -> (&Dictionary, Option<&Trigrams>) {
        (&self.words.terms, self.words.trigrams.as_ref())
    }

    /// Removes deleted documents from the posting lists, starting at `from`. Stops after `budget`
    /// postings and returns the resume position if work remains.
    pub(crate) fn sweep(
        &mut self,
        deleted: &RoaringBitmap,
        from: SweepCursor,
        budget: &mut u32,
    ) -> Option<SweepCursor> {
        let SweepCursor { mut kind, mut term } = from;
        loop {
            let vocabulary = self.vocabulary_mut(kind);
            if term >= vocabulary.postings.end() {
                kind = match kind {
                    TermKind::Word => TermKind::Stem,
                    TermKind::Stem => TermKind::Phonetic,
                    TermKind::Phonetic => return None,
                };
                term = 0;
                continue;
            }
            if *budget == 0 {
                return Some(SweepCursor { kind, term });
            }
            *budget = budget.saturating_sub(vocabulary.postings[term].len() + 1);
            if let Some(postings) =
                vocabulary.postings.get_mut(term).filter(|postings| postings.len() > 0)
            {
                let (removed, change) = postings.sweep(deleted);
                if postings.len() == 0 {
                    vocabulary.remove(term);
                    // The ID may be reused, and any word may have had this stem.
                    match kind {
                        TermKind::Word => _ = self.stem_cache.take(term),
                        TermKind::Stem => self.stem_cache = SparseVec::default(),
                        TermKind::Phonetic => {}
                    }
                    *budget = budget.saturating_sub(TERM_REMOVAL_COST);
                }
                self.records -= u64::from(removed);
                self.postings_bytes = self.postings_bytes.wrapping_add_signed(change);
            }
            term += 1;
        }
    }

    /// Number of terms.
    pub(crate) fn term_count(&self) -> usize {
        self.words.terms.len() + self.stems.terms.len() + self.phonetic_codes.terms.len()
    }

    /// Number of postings.
    pub(crate) fn records(&self) -> u64 {
        self.records
    }

    /// Heap usage of the dictionaries and of the posting lists, in bytes.
    pub(crate) fn heap_bytes(&self) -> (usize, usize) {
        let all = [&self.words, &self.stems, &self.phonetic_codes].map(Vocabulary::heap_bytes);
        (all.iter().sum::<usize>() + self.stem_cache.heap_bytes(), self.postings_bytes)
    }

    /// Heap usage without the trigrams, which are slow to measure.
    pub(crate) fn approximate_bytes(&self) -> usize {
        let all = [&self.words, &self.stems, &self.phonetic_codes];
        let terms =
            all.map(|vocabulary| vocabulary.terms.heap_bytes() + vocabulary.postings.heap_bytes());
        terms.iter().sum::<usize>() + self.postings_bytes
    }

    fn vocabulary(&self, kind: TermKind) -> &Vocabulary {
        match kind {
            TermKind::Word => &self.words,
            TermKind::Stem => &self.stems,
            TermKind::Phonetic => &self.phonetic_codes,
        }
    }

    fn vocabulary_mut(&mut self, kind: TermKind) -> &mut Vocabulary {
        match kind {
            TermKind::Word => &mut self.words,
            TermKind::Stem => &mut self.stems,
            TermKind::Phonetic => &mut self.phonetic_codes,
        }
    }

    /// Defragments the data of these IDs. Returns whether there are higher IDs.
    pub(crate) fn defragment(&mut self, ids: &IdRange, defrag: &mut Defrag) -> bool {
        let has_more = TermKind::ALL.map(|kind| {
            let Vocabulary { terms, postings, .. } = self.vocabulary_mut(kind);
            terms.defragment(ids, defrag) | postings.defragment(ids, defrag, Postings::defragment)
        });
        has_more.contains(&true)
    }
}

/// The resume position of a sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SweepCursor {
    kind: TermKind,
    term: u32,
}

impl Default for SweepCursor {
    fn default() -> SweepCursor {
        SweepCursor { kind: TermKind::Word, term: 0 }
    }
}

fn has_stem(word: &str, field: &TextOptions) -> bool {
    !field.no_stem && word.len() >= STEMMED_BYTES_MIN
}

/// Adds the documents' postings for a range of terms. Disjoint ranges can be written in parallel.
fn insert_postings<'a>(
    (kind, terms): (TermKind, Range<u32>),
    lists: &mut impl IndexMut<u32, Output = Postings>,
    documents: impl IntoIterator<Item = (u32, &'a Analysis)>,
    options: IndexOptions,
) -> Growth {
    let mut growth = Growth::default();
    let mut positions = Vec::new();
    for (doc, analysis) in documents {
        for prefetch in Postings::PREFETCHES {
            let next = analysis.terms(kind, &terms).take(PREFETCHED_TERMS);
            next.for_each(|term| prefetch(&lists[term]));
        }
        analysis.postings(
            (kind, &terms),
            (doc, options),
            &mut positions,
            |term, posting, positions| {
                growth.bytes += lists[term].insert(posting, positions);
                growth.records += 1;
            },
        );
    }
    growth
}

impl Vocabulary {
    fn find_or_add(&mut self, term: &[u8]) -> u32 {
        let (id, is_new) = self.terms.find_or_add(term, || term.into());
        if is_new {
            // Store the empty list now: a parallel insertion cannot add one.
            self.postings[id] = Postings::default();
            if let Some(trigrams) = &mut self.trigrams {
                trigrams.insert(id, term);
            }
        }
        id
    }

    fn remove(&mut self, term: u32) {
        if let Some(trigrams) = &mut self.trigrams {
            trigrams.remove(term, self.terms.text(term));
        }
        self.terms.remove(term);
        self.postings.take(term);
    }

    fn heap_bytes(&self) -> usize {
        let trigrams = self.trigrams.as_ref().map_or(0, Trigrams::heap_bytes);
        self.terms.heap_bytes() + self.postings.heap_bytes() + trigrams
    }
}
