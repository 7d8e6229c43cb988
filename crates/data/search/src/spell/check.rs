//! Spelling suggestions.

use std::collections::{BTreeMap, VecDeque};

use super::Dictionaries;
use crate::arguments::{Arguments, parse};
use crate::definition::Definition;
use crate::error::{SearchError, text};
use crate::expand::{FUZZY_CHARS_MAX, Pattern, Scan};
use crate::index::Index;
use crate::query::{Dialect, Kind, Node, Query, QueryOptions, TagValue};
use crate::request::Settings;
use crate::text::{TermKind, Tokenizer};

/// Maximum number of suggestions per word.
const SUGGESTIONS_MAX: usize = 100;

/// Maximum number of query words to check. Each requires a dictionary scan.
const WORDS_MAX: usize = 1000;

/// Maximum number of postings to check for a field match. Beyond that, a match is assumed.
const POSTINGS_CHECKED_MAX: usize = 10_000;

/// A running `FT.SPELLCHECK`.
#[derive(Debug)]
pub struct SpellCheck {
    /// `DIALECT`
    pub dialect: Dialect,
    /// `FULLSCOREINFO`: scores are document counts instead of fractions.
    pub full_score_info: bool,
    distance: u8,
    include: Vec<Box<[u8]>>,
    exclude: Vec<Box<[u8]>>,
    words: VecDeque<(Box<str>, u128)>,
    /// The dictionary being scanned: 0 for the index's terms, then the `INCLUDE` dictionaries.
    dictionary_index: usize,
    scan: Option<Scan>,
    suggestions: Vec<(f64, Box<[u8]>)>,
    misspelled: Vec<Misspelled>,
}

/// A query word that is not in the index.
#[derive(Debug, Clone, PartialEq)]
pub struct Misspelled {
    /// Number of query words after this one.
    pub words_after: usize,
    /// The lowercased query word.
    pub word: Box<str>,
    /// Suggestions with the fraction of documents that contain them, best first.
    pub suggestions: Vec<(f64, Box<[u8]>)>,
}

impl Misspelled {
    /// Merges each shard's document count and misspellings, keeping the words that no shard has.
    pub fn merge_shards(shards: Vec<(u64, Vec<Misspelled>)>) -> Vec<Misspelled> {
        let total = shards.iter().map(|(documents, _)| documents).sum::<u64>().max(1) as f64;
        let mut by_word: BTreeMap<usize, Vec<(u64, &Misspelled)>> = BTreeMap::new();
        for (documents, words) in &shards {
            words.iter().for_each(|report| {
                by_word.entry(report.words_after).or_default().push((*documents, report))
            });
        }
        let merge = |reports: Vec<(u64, &Misspelled)>| {
            let mut counts: BTreeMap<&[u8], f64> = BTreeMap::new();
            for (documents, report) in &reports {
                for (fraction, word) in &report.suggestions {
                    *counts.entry(word).or_default() += (fraction * *documents as f64).round();
                }
            }
            let scored = counts.into_iter().map(|(word, count)| (count / total, word.into()));
            let mut suggestions = scored.collect();
            keep_best(&mut suggestions);
            Misspelled {
                suggestions,
                word: reports[0].1.word.clone(),
                words_after: reports[0].1.words_after,
            }
        };
        let misspelled =
            by_word.into_values().rev().filter(|reports| reports.len() == shards.len());
        misspelled.map(merge).collect()
    }
}

impl SpellCheck {
    /// Parses the arguments after the index name: query and options.
    ///
    /// # Errors
    /// If an option or the query is invalid, or a dictionary does not exist.
    pub fn parse(
        arguments: &[&[u8]],
        definition: &Definition,
        dictionaries: &Dictionaries,
        settings: &Settings,
    ) -> Result<SpellCheck, SearchError> {
        let mut rest = Arguments::new(arguments);
        let query = rest.next().ok_or(SearchError::new("No query string provided"))?;
        let mut check = SpellCheck {
            dialect: settings.dialect,
            full_score_info: false,
            distance: 1,
            include: Vec::new(),
            exclude: Vec::new(),
            words: VecDeque::new(),
            dictionary_index: 0,
            scan: None,
            suggestions: Vec::new(),
            misspelled: Vec::new(),
        };
        while !rest.is_empty() {
            if rest.consume("DISTANCE") {
                let missing = "DISTANCE arg is given but no DISTANCE comes after";
                let distance = parse(rest.next().ok_or(SearchError::new(missing))?);
                let invalid =
                    "bad distance given, distance must be a natural number between 1 to 4";
                let valid = distance.filter(|distance| (1..=4).contains(distance));
                check.distance = valid.ok_or(SearchError::new(invalid))?;
            } else if rest.consume("TERMS") {
                let missing =
                    |_| SearchError::new("TERM arg is given but no TERM params comes after");
                let [operation, name] = rest.take("TERMS").map_err(missing)?;
                let list = match operation.to_ascii_uppercase().as_slice() {
                    b"INCLUDE" => &mut check.include,
                    b"EXCLUDE" => &mut check.exclude,
                    _ => {
                        let text = "bad format, exlude/include operation was not given";
                        return Err(SearchError::new(text));
                    }
                };
                if dictionaries.get(name).is_none() {
                    let text = format!("Dict does not exist: {}", text(name));
                    return Err(SearchError::new(text));
                }
                list.push(name.into());
            } else if rest.consume("DIALECT") {
                let invalid = "DIALECT requires a non negative integer >=1 and <= 4";
                let number = rest.next().ok_or(SearchError::new("Need an argument for DIALECT"))?;
                check.dialect =
                    parse(number).and_then(Dialect::new).ok_or(SearchError::new(invalid))?;
            } else if rest.consume("FULLSCOREINFO") {
                check.full_score_info = true;
            } else {
                // Redis ignores unknown arguments.
                rest.next();
            }
        }
        let dialect = check.dialect;
        let options =
            QueryOptions { dialect, verbatim: true, keep_stop_words: true, ..Default::default() };
        let query = Query::parse(query, definition, &options)?;
        query.root.iter().for_each(|root| check.add(root));
        let is_too_long = |word: &str| word.chars().count() > FUZZY_CHARS_MAX;
        if check.words.len() > WORDS_MAX || check.words.iter().any(|(word, _)| is_too_long(word)) {
            return Err(SearchError::new(format!(
                "A spell check is limited to {WORDS_MAX} words of {FUZZY_CHARS_MAX} characters. Split the text"
            )));
        }
        Ok(check)
    }

    fn add(&mut self, node: &Node) {
        let fields = node.fields.unwrap_or(u128::MAX);
        match &node.kind {
            Kind::Word(word) => {
                self.words.push_back((word.clone(), fields));
            }
            // Redis checks tags as if they were words.
            Kind::Tag(_, values) => {
                for value in values {
                    let TagValue::Tag(tag) = value else { continue };
                    let tag = text(tag);
                    let mut words = Tokenizer::new(&tag);
                    while let Some(word) = words.next()
                        && self.words.len() <= WORDS_MAX
                    {
                        self.words.push_back((word.into(), fields));
                    }
                }
            }
            Kind::Phrase(nodes) | Kind::And(nodes) | Kind::Or(nodes) => {
                nodes.iter().for_each(|node| self.add(node));
            }
            Kind::Not(node) | Kind::Optional(node) => self.add(node),
            _ => {}
        }
    }

    /// Runs one time slice. Returns whether work remains. One budget unit is about one term.
    pub fn step(&mut self, index: &Index, dictionaries: &Dictionaries, budget: u32) -> bool {
        let mut budget = budget.max(1);
        while let Some((word, fields)) = self.words.front().cloned() {
            if budget == 0 {
                return true;
            }
            if self.dictionary_index == 0
                && self.scan.is_none()
                && self.is_correct(index, dictionaries, &word, fields)
            {
                self.words.pop_front();
                budget -= 1;
                continue;
            }
            let pattern = || Pattern::Fuzzy(word.clone(), self.distance);
            let mut scan = self.scan.take().unwrap_or_else(|| Scan::new(pattern(), usize::MAX));
            let custom = self
                .dictionary_index
                .checked_sub(1)
                .map(|dictionary_index| dictionaries.get(&self.include[dictionary_index]));
            let is_done = match custom {
                None => scan.run(index.text.words().0, None, |_| true, &mut budget),
                Some(Some(dictionary)) => scan.run(dictionary, None, |_| true, &mut budget),
                // The dictionary was removed in the meantime.
                Some(None) => true,
            };
            for found in scan.take_matches() {
                let score = if custom.is_none() { score(index, &found, fields) } else { Some(0.0) };
                self.suggest(score, &found);
            }
            if !is_done {
                self.scan = Some(scan);
                return true;
            }
            self.dictionary_index += 1;
            if self.dictionary_index > self.include.len() {
                self.dictionary_index = 0;
                self.words.pop_front();
                keep_best(&mut self.suggestions);
                let suggestions = std::mem::take(&mut self.suggestions);
                self.misspelled.push(Misspelled {
                    words_after: self.words.len(),
                    word,
                    suggestions,
                });
            }
        }
        false
    }

    /// Returns the misspelled words in query order.
    pub fn finish(self) -> Vec<Misspelled> {
        self.misspelled
    }

    fn is_correct(
        &self,
        index: &Index,
        dictionaries: &Dictionaries,
        word: &str,
        fields: u128,
    ) -> bool {
        let excluded = self.exclude.iter().filter_map(|name| dictionaries.get(name));
        excluded.into_iter().any(|words| words.find(word.as_bytes()).is_some())
            || score(index, word.as_bytes(), fields).is_some()
    }

    fn suggest(&mut self, score: Option<f64>, word: &[u8]) {
        let Some(score) = score else { return };
        self.suggestions.push((score, word.into()));
        // Prune periodically to bound memory and time.
        if self.suggestions.len() >= 4 * SUGGESTIONS_MAX {
            keep_best(&mut self.suggestions);
        }
    }
}

fn keep_best(suggestions: &mut Vec<(f64, Box<[u8]>)>) {
    suggestions.sort_by(|a, b| b.0.total_cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
    // Custom dictionaries may duplicate the index's terms.
    let mut seen = std::collections::BTreeSet::new();
    suggestions.retain(|(_, word)| seen.insert(word.clone()));
    suggestions.truncate(SUGGESTIONS_MAX);
}

/// The fraction of documents that contain a word, if it occurs in one of these fields.
fn score(index: &Index, word: &[u8], fields: u128) -> Option<f64> {
    let postings = index.text.postings(TermKind::Word, word)?;
    let mut reader = postings.reader();
    let mut next = reader.current().map(|entry| entry.posting);
    for _ in 0..POSTINGS_CHECKED_MAX {
        let posting = next?;
        if posting.fields & fields != 0 {
            break;
        }
        reader.seek(posting.doc + 1);
        next = reader.current().map(|entry| entry.posting);
    }
    Some((f64::from(postings.len()) / index.len().max(1) as f64).min(1.0))
}
