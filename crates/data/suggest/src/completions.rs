//! Scored strings with prefix lookup.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use slotward_types::{InvalidParts, Levenshtein, ReadParts, WriteParts};

/// Maximum suggestion length in characters, as in Redis.
const LETTERS_MAX: usize = 255;

/// The score of an exact match.
const EXACT_SCORE: f32 = i32::MAX as f32;

/// Estimated overhead per suggestion: its `Arc` allocation and its entries in two partly filled
/// B-trees.
const ENTRY_OVERHEAD_BYTES: usize = 136;

const INVALID: InvalidParts = InvalidParts("suggestions");

/// A rejected suggestion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SuggestionError {
    /// The string is too long.
    #[error("Suggestions are limited to {LETTERS_MAX} characters")]
    TooLong,
    /// The score would be NaN, such as the sum of opposite infinities.
    #[error("invalid score")]
    Score,
}

/// An autocomplete query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompletionQuery<'a> {
    /// The prefix to complete.
    pub prefix: &'a [u8],
    /// Whether to allow an edit distance of one.
    pub is_fuzzy: bool,
    /// Maximum number of completions.
    pub count: usize,
}

/// An autocomplete dictionary, stored as the value of a key.
#[derive(Debug, Clone, Default)]
pub struct Suggestions {
    by_text: BTreeMap<Arc<Text>, Suggestion>,
    /// The same strings, by descending score.
    by_score: BTreeSet<(Reverse<Score>, Arc<Text>)>,
    heap_bytes: usize,
}

/// The data stored with a suggestion.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Suggestion {
    /// The ranking weight.
    pub score: f32,
    /// An optional opaque payload.
    pub payload: Option<Box<[u8]>>,
}

/// An autocomplete result.
#[derive(Debug, Clone, PartialEq)]
pub struct Completion {
    /// The text as it was added.
    pub text: Box<[u8]>,
    /// The score, penalized for the length difference and edit distance.
    pub score: f32,
    /// The stored payload.
    pub payload: Option<Box<[u8]>>,
}

/// A string ordered by its lowercase form.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Text {
    lower: Box<str>,
    /// The original string, if different.
    original: Option<Box<[u8]>>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Score(f32);

impl Eq for Score {}

impl Ord for Score {
    fn cmp(&self, other: &Score) -> std::cmp::Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Score) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Text {
    fn new(text: &[u8]) -> Text {
        let lower: Box<str> = String::from_utf8_lossy(text).to_lowercase().into();
        let original = (lower.as_bytes() != text).then(|| text.into());
        Text { lower, original }
    }

    fn original(&self) -> &[u8] {
        self.original.as_deref().unwrap_or(self.lower.as_bytes())
    }

    /// The stored score, penalized for the length difference and more heavily for each edit.
    fn score(&self, stored_score: f32, query: &str, edits: u32, prefix: &[u8]) -> f32 {
        let [len, query_len] = [&self.lower, query].map(|text| text.chars().count());
        let edits = (-2.0 * f64::from(edits)).exp() as f32;
        // As in Redis, an exact match needs only the same length and the same first half.
        let half = prefix.len() / 2;
        if len == query_len && self.original().get(..half) == prefix.get(..half) {
            return EXACT_SCORE * edits;
        }
        let len_diff = len.abs_diff(query_len) as f32;
        stored_score * edits / (1.0 + len_diff).sqrt()
    }

    /// Memory usage of the entry, including its payload.
    fn heap_bytes(&self, suggestion: &Suggestion) -> usize {
        let optional = [&self.original, &suggestion.payload].into_iter().flatten();
        ENTRY_OVERHEAD_BYTES + self.lower.len() + optional.map(|bytes| bytes.len()).sum::<usize>()
    }
}

impl Suggestions {
    /// The name of the type in Redis's module.
    pub const TYPE: &'static str = "trietype0";
    /// The encoding version used for writing.
    pub const VERSION: u64 = 1;
    /// The newest version that can be read, that of Redis 8.8.
    pub const VERSION_READ_MAX: u64 = 2;

    /// Serializes all suggestions.
    pub fn save(&self, out: &mut (impl WriteParts + ?Sized)) {
        out.number(self.len() as u64);
        for (text, suggestion) in self.iter() {
            write_text(out, text);
            out.double(suggestion.score.into());
            write_text(out, suggestion.payload.as_deref().unwrap_or_default());
        }
    }

    /// Deserializes this encoding version. Version 0 has no payloads.
    ///
    /// # Errors
    /// If the data is invalid.
    pub fn load<R: ReadParts>(parts: &mut R, version: u64) -> Result<Suggestions, R::Error> {
        let mut suggestions = Suggestions::default();
        for _ in 0..parts.number()? {
            let text = read_text(parts)?;
            let score = parts.double()? as f32;
            let payload = if version == 0 { None } else { Some(read_text(parts)?) };
            if version >= 2 {
                let _documents = parts.number()?;
            }
            suggestions.put(&text, score, false, payload.as_deref()).map_err(|_| INVALID)?;
        }
        Ok(suggestions)
    }

    /// Number of suggestions.
    pub fn len(&self) -> usize {
        self.by_text.len()
    }

    /// Whether there are no suggestions.
    pub fn is_empty(&self) -> bool {
        self.by_text.is_empty()
    }

    /// Approximate heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// Iterates over all suggestions in serialization order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Suggestion)> {
        self.by_text.iter().map(|(text, suggestion)| (text.original(), suggestion))
    }

    /// Adds or updates a suggestion. Keeps the existing payload if none is given.
    ///
    /// # Errors
    /// If the string is too long or the score is NaN. An empty string is ignored.
    pub fn put(
        &mut self,
        text: &[u8],
        score: f32,
        increments: bool,
        payload: Option<&[u8]>,
    ) -> Result<(), SuggestionError> {
        if text.is_empty() {
            return Ok(());
        }
        // A UTF-8 character has at most four bytes.
        if text.len() > 4 * LETTERS_MAX {
            return Err(SuggestionError::TooLong);
        }
        let key = Arc::new(Text::new(text));
        if key.lower.chars().count() > LETTERS_MAX {
            return Err(SuggestionError::TooLong);
        }
        let old = self.by_text.get(&key).filter(|_| increments);
        let score = old.map_or(score, |old| old.score + score);
        if score.is_nan() {
            return Err(SuggestionError::Score);
        }
        let old_payload = self.take(&key).and_then(|suggestion| suggestion.payload);
        let payload = payload.filter(|payload| !payload.is_empty()).map(Box::from).or(old_payload);
        let suggestion = Suggestion { score, payload };
        self.heap_bytes += key.heap_bytes(&suggestion);
        self.by_score.insert((Reverse(Score(score)), key.clone()));
        self.by_text.insert(key, suggestion);
        Ok(())
    }

    /// Removes a suggestion. Returns whether it existed.
    pub fn remove(&mut self, text: &[u8]) -> bool {
        text.len() <= 4 * LETTERS_MAX && self.take(&Text::new(text)).is_some()
    }

    fn take(&mut self, text: &Text) -> Option<Suggestion> {
        let (key, suggestion) = self.by_text.remove_entry(text)?;
        self.heap_bytes -= key.heap_bytes(&suggestion);
        self.by_score.remove(&(Reverse(Score(suggestion.score)), key));
        Some(suggestion)
    }

    /// Returns the best completions for a prefix.
    pub fn get(&self, request: &CompletionQuery<'_>) -> Vec<Completion> {
        let query = String::from_utf8_lossy(request.prefix).to_lowercase();
        let mut best = if request.is_fuzzy {
            self.fuzzy_matches(&query, request)
        } else {
            self.prefix_matches(&query, request)
        };
        let mut completions = Vec::new();
        while let Some(Reverse((Score(score), Reverse(text)))) = best.heap.pop() {
            let payload = self.by_text[text].payload.clone();
            completions.push(Completion { text: text.original().into(), score, payload });
        }
        completions.reverse();
        completions
    }

    /// Interleaves a prefix scan with a scan by score and stops when either finishes. A long prefix
    /// has few matches, while a short prefix matches many of the top entries.
    fn prefix_matches<'s>(&'s self, query: &str, request: &CompletionQuery<'_>) -> TopMatches<'s> {
        let [mut from_prefix_scan, mut from_score_scan] =
            [TopMatches::new(request.count), TopMatches::new(request.count)];
        let mut with_prefix =
            self.iter_from(query).take_while(|(text, _)| text.lower.starts_with(query)).peekable();
        // Exact matches rank first regardless of their stored score.
        while let Some((text, stored_score)) =
            with_prefix.next_if(|(text, _)| *text.lower == *query)
        {
            from_prefix_scan.add(text.score(stored_score, query, 0, request.prefix), text);
            from_score_scan.add(text.score(stored_score, query, 0, request.prefix), text);
        }
        for (Reverse(Score(score)), text) in &self.by_score {
            let Some((next, stored_score)) = with_prefix.next() else { return from_prefix_scan };
            from_prefix_scan.add(next.score(stored_score, query, 0, request.prefix), next);
            if from_score_scan.is_full_above(score.max(0.0)) {
                return from_score_scan;
            }
            if text.lower.len() > query.len() && text.lower.starts_with(query) {
                from_score_scan.add(text.score(*score, query, 0, request.prefix), text);
            }
        }
        from_score_scan
    }

    /// The best matches whose prefix is within one edit.
    fn fuzzy_matches<'s>(&'s self, query: &str, request: &CompletionQuery<'_>) -> TopMatches<'s> {
        let mut best = TopMatches::new(request.count);
        let mut texts = self.iter_from("");
        while let Some((text, stored_score)) = texts.next() {
            match prefix_edit_distance(query, &text.lower) {
                Ok(Some(edits)) => {
                    best.add(text.score(stored_score, query, edits, request.prefix), text);
                }
                Ok(None) => {}
                // No string with this prefix can match.
                Err(bytes) => match next_candidate(&text.lower[..bytes], query) {
                    Some(next) => texts = self.iter_from(&next),
                    None => break,
                },
            }
        }
        best
    }

    /// Iterates over strings and scores, starting at `text`.
    fn iter_from<'s>(&'s self, text: &str) -> impl Iterator<Item = (&'s Text, f32)> + use<'s> {
        let first = Text { lower: text.into(), original: None };
        self.by_text.range(first..).map(|(text, suggestion)| (&**text, suggestion.score))
    }
}

/// Writes a NUL-terminated string.
fn write_text(out: &mut (impl WriteParts + ?Sized), text: &[u8]) {
    out.string(&[text, b"\0"].concat());
}

fn read_text<R: ReadParts>(parts: &mut R) -> Result<Vec<u8>, R::Error> {
    let mut text = parts.string()?;
    // The terminator is not checked: Redis writes an uninitialized byte after a payload.
    text.pop().ok_or(INVALID)?;
    Ok(text)
}

/// The minimum edit distance between `word` and a prefix of `text`, or `None` if it exceeds one.
///
/// # Errors
/// The byte length of a prefix of `text` that rules out any match.
fn prefix_edit_distance(word: &str, text: &str) -> Result<Option<u32>, usize> {
    let mut edits = Levenshtein::new(word);
    let mut min_edits = edits.distance();
    for (at, ch) in text.char_indices() {
        edits.push(ch);
        min_edits = min_edits.min(edits.distance());
        if min_edits > 1 && edits.lower_bound() > 1 {
            return Err(at + ch.len_utf8());
        }
        if min_edits == 0 || edits.lower_bound() > 1 {
            break;
        }
    }
    Ok((min_edits <= 1).then_some(min_edits as u32))
}

/// The smallest string that may still match `word`, after a prefix whose last character rules that out.
fn next_candidate(prefix: &str, word: &str) -> Option<String> {
    let mut before = prefix.chars();
    let last = before.next_back()?;
    // No character does worse in that place than one that the word lacks.
    match word.chars().filter(|other| *other > last).min() {
        Some(next) => Some(before.chain([next]).collect()),
        None => prefix_successor(before.as_str()),
    }
}

/// The smallest string greater than all strings with this prefix.
fn prefix_successor(prefix: &str) -> Option<String> {
    let mut chars: Vec<char> = prefix.chars().collect();
    while let Some(last) = chars.pop() {
        // Skip the surrogate range.
        let next =
            if last == '\u{d7ff}' { Some('\u{e000}') } else { char::from_u32(last as u32 + 1) };
        if let Some(next) = next {
            chars.push(next);
            return Some(chars.into_iter().collect());
        }
    }
    None
}

/// A top-k collector.
struct TopMatches<'s> {
    count: usize,
    /// The worst entry is on top. Ties prefer the lexicographically smaller string.
    heap: BinaryHeap<Reverse<(Score, Reverse<&'s Text>)>>,
}

impl<'s> TopMatches<'s> {
    fn new(count: usize) -> TopMatches<'s> {
        TopMatches { count, heap: BinaryHeap::new() }
    }

    fn add(&mut self, score: f32, text: &'s Text) {
        self.heap.push(Reverse((Score(score), Reverse(text))));
        if self.heap.len() > self.count {
            self.heap.pop();
        }
    }

    /// Whether the collector is full and all its scores exceed `score`.
    fn is_full_above(&self, score: f32) -> bool {
        let last = self.heap.peek().map(|Reverse((last, _))| last.0);
        self.heap.len() == self.count && last.is_none_or(|last| last > score)
    }
}
