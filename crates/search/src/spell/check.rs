//! Looks for the words that a client may have meant.

use std::collections::{BTreeMap, VecDeque};

use super::Dictionaries;
use crate::arguments::{Arguments, parse};
use crate::definition::Definition;
use crate::error::{SearchError, text};
use crate::expand::{Pattern, Scan};
use crate::index::Index;
use crate::query::{Dialect, Kind, Node, Query, QueryOptions, TagValue};
use crate::request::Settings;
use crate::text::{TermKind, Words};

/// The most suggestions for a word.
const SUGGESTIONS_MAX: usize = 100;

/// The most words of a query that are checked. Each is compared with all words of the index.
const WORDS_MAX: usize = 1000;

/// Documents that are looked at to see whether a word is in a field. If it has more, it is likely.
const LOOKED_AT_MAX: usize = 10_000;

/// An `FT.SPELLCHECK` that is being answered.
#[derive(Debug)]
pub struct SpellCheck {
    /// `DIALECT`
    pub dialect: Dialect,
    /// `FULLSCOREINFO`: the reply has numbers of documents, not parts of all.
    pub counts_documents: bool,
    distance: u8,
    include: Vec<Box<[u8]>>,
    exclude: Vec<Box<[u8]>>,
    words: VecDeque<(Box<str>, u128)>,
    /// The dictionary in which the first word is looked for: the index's own, then those that were named.
    place: usize,
    scan: Option<Scan>,
    suggestions: Vec<(f64, Box<[u8]>)>,
    found: Vec<Misspelled>,
}

/// A word that the index does not have.
#[derive(Debug, Clone, PartialEq)]
pub struct Misspelled {
    /// How many words of the query follow it.
    pub number: usize,
    /// As the query has it, in lower case.
    pub word: Box<str>,
    /// What may have been meant, with the part of all documents that have it. The best come first.
    pub suggestions: Vec<(f64, Box<[u8]>)>,
}

impl Misspelled {
    /// The words that no part of an index has. Each part tells how many documents it has, and what it lacks.
    pub fn of_all(parts: Vec<(u64, Vec<Misspelled>)>) -> Vec<Misspelled> {
        let all = parts.iter().map(|(documents, _)| documents).sum::<u64>().max(1) as f64;
        let mut lacking: BTreeMap<usize, Vec<(u64, &Misspelled)>> = BTreeMap::new();
        for (documents, words) in &parts {
            words
                .iter()
                .for_each(|one| lacking.entry(one.number).or_default().push((*documents, one)));
        }
        let together = |same: Vec<(u64, &Misspelled)>| {
            let mut counts: BTreeMap<&[u8], f64> = BTreeMap::new();
            for (documents, one) in &same {
                for (part, word) in &one.suggestions {
                    *counts.entry(word).or_default() += (part * *documents as f64).round();
                }
            }
            let each = counts.into_iter().map(|(word, count)| (count / all, word.into()));
            let mut suggestions = each.collect();
            keep_best(&mut suggestions);
            Misspelled { suggestions, word: same[0].1.word.clone(), number: same[0].1.number }
        };
        let wrong = lacking.into_values().rev().filter(|same| same.len() == parts.len());
        wrong.map(together).collect()
    }
}

impl SpellCheck {
    /// Reads what stands behind the index's name: the query and options.
    ///
    /// # Errors
    /// When an option is not written well, or the query, or a dictionary does not exist.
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
            counts_documents: false,
            distance: 1,
            include: Vec::new(),
            exclude: Vec::new(),
            words: VecDeque::new(),
            place: 0,
            scan: None,
            suggestions: Vec::new(),
            found: Vec::new(),
        };
        while !rest.is_empty() {
            if rest.has("DISTANCE") {
                let missing = "DISTANCE arg is given but no DISTANCE comes after";
                let distance = parse(rest.next().ok_or(SearchError::new(missing))?);
                let unfit = "bad distance given, distance must be a natural number between 1 to 4";
                let fits = distance.filter(|distance| (1..=4).contains(distance));
                check.distance = fits.ok_or(SearchError::new(unfit))?;
            } else if rest.has("TERMS") {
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
            } else if rest.has("DIALECT") {
                let unfit = "DIALECT requires a non negative integer >=1 and <= 4";
                let number = rest.next().ok_or(SearchError::new("Need an argument for DIALECT"))?;
                check.dialect =
                    parse(number).and_then(Dialect::new).ok_or(SearchError::new(unfit))?;
            } else if rest.has("FULLSCOREINFO") {
                check.counts_documents = true;
            } else {
                // Redis takes no notice of other words.
                rest.next();
            }
        }
        let dialect = check.dialect;
        let options =
            QueryOptions { dialect, verbatim: true, with_stop_words: true, ..Default::default() };
        let query = Query::parse(query, definition, &options)?;
        query.root.iter().for_each(|root| check.add(root));
        Ok(check)
    }

    fn add(&mut self, node: &Node) {
        let fields = node.fields.unwrap_or(u128::MAX);
        match &node.kind {
            Kind::Word(word) if self.words.len() < WORDS_MAX => {
                self.words.push_back((word.clone(), fields));
            }
            // Redis checks tags as if they were words.
            Kind::Tag(_, values) => {
                for value in values {
                    let TagValue::Tag(tag) = value else { continue };
                    let tag = text(tag);
                    let mut words = Words::new(&tag);
                    while let Some(word) = words.next()
                        && self.words.len() < WORDS_MAX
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

    /// Does some of the work. Says whether there is more. A step of the budget is about a word.
    pub fn step(&mut self, index: &Index, dictionaries: &Dictionaries, budget: u32) -> bool {
        let mut budget = budget.max(1);
        while let Some((word, fields)) = self.words.front().cloned() {
            if budget == 0 {
                return true;
            }
            if self.place == 0
                && self.scan.is_none()
                && self.is_known(index, dictionaries, &word, fields)
            {
                self.words.pop_front();
                budget -= 1;
                continue;
            }
            let pattern = || Pattern::Fuzzy(word.clone(), self.distance);
            let mut scan = self.scan.take().unwrap_or_else(|| Scan::new(pattern(), usize::MAX));
            let named =
                self.place.checked_sub(1).map(|place| dictionaries.get(&self.include[place]));
            let is_done = match named {
                None => scan.run(index.text.words().0, None, |_| true, &mut budget),
                Some(Some(dictionary)) => scan.run(dictionary, None, |_| true, &mut budget),
                // It has been removed meanwhile.
                Some(None) => true,
            };
            for found in scan.take_found() {
                let score = if named.is_none() { score(index, &found, fields) } else { Some(0.0) };
                self.suggest(score, &found);
            }
            if !is_done {
                self.scan = Some(scan);
                return true;
            }
            self.place += 1;
            if self.place > self.include.len() {
                self.place = 0;
                self.words.pop_front();
                keep_best(&mut self.suggestions);
                let suggestions = std::mem::take(&mut self.suggestions);
                self.found.push(Misspelled { number: self.words.len(), word, suggestions });
            }
        }
        false
    }

    /// Words that the index does not have, in the order of the query.
    pub fn finish(self) -> Vec<Misspelled> {
        self.found
    }

    fn is_known(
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
        // Now and then, so that many cost neither memory nor time.
        if self.suggestions.len() >= 4 * SUGGESTIONS_MAX {
            keep_best(&mut self.suggestions);
        }
    }
}

fn keep_best(suggestions: &mut Vec<(f64, Box<[u8]>)>) {
    suggestions.sort_by(|a, b| b.0.total_cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
    // Dictionaries may have the words of the index.
    let mut known = std::collections::BTreeSet::new();
    suggestions.retain(|(_, word)| known.insert(word.clone()));
    suggestions.truncate(SUGGESTIONS_MAX);
}

/// The part of all documents that have a word, if it is in one of these fields.
fn score(index: &Index, word: &[u8], fields: u128) -> Option<f64> {
    let postings = index.text.postings(TermKind::Word, word)?;
    let mut reader = postings.reader();
    let mut next = reader.current().map(|entry| entry.posting);
    for _ in 0..LOOKED_AT_MAX {
        let posting = next?;
        if posting.fields & fields != 0 {
            break;
        }
        reader.seek(posting.doc + 1);
        next = reader.current().map(|entry| entry.posting);
    }
    Some((f64::from(postings.len()) / index.len().max(1) as f64).min(1.0))
}
