//! Finds query terms in the returned text fields.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;

use super::{Excerpts, fragments};
use crate::definition::{FieldKind, Language, TextOptions};
use crate::error::SearchError;
use crate::expand::Pattern;
use crate::index::Index;
use crate::plan::idf;
use crate::query::{Kind, Node, Query};
use crate::text::{StopWords, TermKind, Tokenizer, phonetic_code};

/// Maximum number of patterns matched against each word.
const PATTERNS_MAX: usize = 64;

/// Applies `HIGHLIGHT` and `SUMMARIZE` to returned fields.
#[derive(Debug, Clone)]
pub struct Highlighter {
    excerpts: Excerpts,
    fields: BTreeMap<Box<[u8]>, TextOptions>,
    stop_words: StopWords,
    /// Indexed by term kind.
    terms: [BTreeMap<Box<str>, QueryTerm>; 3],
    patterns: Vec<(Pattern, QueryTerm)>,
    language: Language,
}

/// A query term to highlight.
#[derive(Debug, Clone, Copy)]
struct QueryTerm {
    /// Mask of the text fields that the term applies to.
    field_mask: u128,
    /// Inverse document frequency.
    idf: f64,
    id: usize,
}

/// An occurrence of a query term.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Mark {
    /// Byte range in the text.
    pub(super) start: usize,
    pub(super) end: usize,
    /// Token position.
    pub(super) position: usize,
    /// Index of the matched term, and its IDF.
    pub(super) term: usize,
    pub(super) idf: f64,
}

impl Highlighter {
    /// Collects the query's terms.
    ///
    /// # Errors
    /// If the index was created with `NOOFFSETS` or `NOHL`, or the query has too many patterns.
    pub(crate) fn new(
        index: &Index,
        query: &Query,
        excerpts: &Excerpts,
    ) -> Result<Highlighter, SearchError> {
        let definition = index.definition();
        if definition.options.no_offsets || definition.options.no_highlights {
            let text =
                "Cannot use highlight/summarize because NOOFSETS was specified at index level";
            return Err(SearchError::new(text));
        }
        let texts = definition.fields.iter().filter_map(|field| match &field.kind {
            FieldKind::Text(options) => Some((field.name.clone(), options.clone())),
            _ => None,
        });
        let mut highlighter = Highlighter {
            excerpts: excerpts.clone(),
            fields: texts.collect(),
            stop_words: definition.stop_words.clone(),
            terms: Default::default(),
            patterns: Vec::new(),
            language: query.language,
        };
        query.root.iter().for_each(|root| highlighter.add(index, root));
        if highlighter.patterns.len() > PATTERNS_MAX {
            return Err(SearchError::new(format!(
                "HIGHLIGHT and SUMMARIZE are limited to {PATTERNS_MAX} patterns. Use fewer in the query"
            )));
        }
        Ok(highlighter)
    }

    fn add(&mut self, index: &Index, node: &Node) {
        let fields = node.fields.unwrap_or(u128::MAX);
        match &node.kind {
            Kind::Word(word) => self.add_term(index, TermKind::Word, word, fields),
            Kind::Expanded(expansion) => {
                self.add_term(index, TermKind::Word, &expansion.word, fields);
                self.add_term(index, TermKind::Word, &expansion.stem, fields);
                self.add_term(index, TermKind::Stem, &expansion.stem, fields);
                let synonyms = expansion.groups.iter().flat_map(|group| &group.words);
                synonyms.for_each(|word| self.add_term(index, TermKind::Word, word, fields));
                if let Some(code) = &expansion.phonetic_code {
                    self.add_term(index, TermKind::Phonetic, code, fields);
                }
            }
            Kind::Pattern(pattern) => {
                let term_id = self.term_count();
                self.patterns.push((
                    pattern.clone(),
                    QueryTerm { field_mask: fields, idf: 1.0, id: term_id },
                ));
            }
            Kind::Phrase(nodes) | Kind::And(nodes) | Kind::Or(nodes) => {
                nodes.iter().for_each(|node| self.add(index, node));
            }
            Kind::Optional(node) => self.add(index, node),
            _ => {}
        }
    }

    fn add_term(&mut self, index: &Index, kind: TermKind, term: &str, fields: u128) {
        let term_id = self.term_count();
        let documents = index.text.postings(kind, term.as_bytes()).map_or(0, |found| found.len());
        let idf = idf(index.len(), documents.into());
        let query_term = QueryTerm { field_mask: 0, idf, id: term_id };
        self.terms[kind as usize].entry(term.into()).or_insert(query_term).field_mask |= fields;
    }

    /// Number of terms and patterns.
    fn term_count(&self) -> usize {
        self.terms.iter().map(BTreeMap::len).sum::<usize>() + self.patterns.len()
    }

    /// Renders a field's text for the reply. A result longer than `bytes_max` may be incomplete.
    pub fn render<'t>(&self, field: &[u8], text: &'t [u8], bytes_max: usize) -> Cow<'t, [u8]> {
        let (Some(excerpt), Some(options)) =
            (self.excerpts.for_field(field), self.fields.get(field))
        else {
            return Cow::Borrowed(text);
        };
        let text = String::from_utf8_lossy(text);
        let marks = self.marks(&text, options);
        Cow::Owned(fragments::render(&excerpt, &text, &marks, bytes_max))
    }

    fn marks(&self, text: &str, field: &TextOptions) -> Vec<Mark> {
        let mut marks = Vec::new();
        let mut position = 0;
        let mut words = Tokenizer::for_language(text, self.language);
        while let Some(word) = words.next() {
            if self.stop_words.contains(word) {
                continue;
            }
            position += 1;
            if let Some(QueryTerm { id: term_id, idf, .. }) = self.find(word, field) {
                let (start, end) = words.span();
                marks.push(Mark { start, end, position, term: term_id, idf });
            }
        }
        marks
    }

    /// Cheap check for whether a word can have one of the query's stems. Stemming would dominate
    /// the cost.
    fn may_have_stem(&self, word: &str) -> bool {
        let stems = &self.terms[TermKind::Stem as usize];
        match word.get(..1).filter(|_| self.language.keeps_first_letter(word)) {
            Some(first) => {
                let next = stems.range::<str, _>((Bound::Included(first), Bound::Unbounded)).next();
                next.is_some_and(|(stem, _)| stem.starts_with(first))
            }
            None => !stems.is_empty(),
        }
    }

    fn find(&self, word: &str, field: &TextOptions) -> Option<QueryTerm> {
        let applies = |query_term: &&QueryTerm| query_term.field_mask >> field.bit & 1 != 0;
        let term = |kind: TermKind, term: &str| {
            self.terms[kind as usize].get(term).filter(applies).copied()
        };
        let pattern = || {
            let found = self.patterns.iter().filter(|(_, query_term)| applies(&query_term));
            let mut found = found.filter(|(pattern, _)| pattern.is_match(word.as_bytes()));
            found.next().map(|(_, query_term)| *query_term)
        };
        let has = |kind: TermKind| !self.terms[kind as usize].is_empty();
        let stem = || {
            let stems = !field.no_stem && self.may_have_stem(word);
            stems.then(|| term(TermKind::Stem, &self.language.stem(word))).flatten()
        };
        let phonetic = || {
            let phonetic = field.phonetic && has(TermKind::Phonetic);
            phonetic.then(|| term(TermKind::Phonetic, &phonetic_code(word)?)).flatten()
        };
        term(TermKind::Word, word).or_else(stem).or_else(phonetic).or_else(pattern)
    }
}
