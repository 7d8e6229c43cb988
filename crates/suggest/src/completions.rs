//! Texts with scores, found by how they begin.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use slotward_types::{InvalidParts, Mistakes, ReadParts, WriteParts};

/// The longest text, in letters, as in Redis.
const LETTERS_MAX: usize = 255;

/// The score of a text that is exactly what was typed.
const EXACT: f32 = i32::MAX as f32;

/// What a text takes beside its letters: its counted allocation, and its places in two trees that are partly empty.
const TEXT_BYTES: usize = 136;

const DAMAGED: InvalidParts = InvalidParts("suggestions");

/// Why a text is not added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// It has too many letters.
    #[error("Suggestions are limited to {LETTERS_MAX} letters")]
    TooLong,
    /// Its score would be no number, as the sum of both infinities.
    #[error("invalid score")]
    Score,
}

/// What somebody has typed, and what he wants for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Typed<'a> {
    /// The beginning of a text.
    pub prefix: &'a [u8],
    /// Whether a letter may be wrong.
    pub is_fuzzy: bool,
    /// How many completions are wanted at most.
    pub count: usize,
}

/// Texts that complete what somebody types. The value of a key.
#[derive(Debug, Clone, Default)]
pub struct Suggestions {
    by_text: BTreeMap<Arc<Text>, Suggestion>,
    /// The same texts, the best first.
    by_score: BTreeSet<(Reverse<Score>, Arc<Text>)>,
    heap_bytes: usize,
}

/// What is known of a text.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Suggestion {
    /// How important it is.
    pub score: f32,
    /// What comes with it.
    pub payload: Option<Box<[u8]>>,
}

/// An answer to what somebody has typed.
#[derive(Debug, Clone, PartialEq)]
pub struct Completion {
    /// The text as it was added.
    pub text: Box<[u8]>,
    /// Its score, less for letters that are missing or wrong.
    pub score: f32,
    /// What was added with it.
    pub payload: Option<Box<[u8]>>,
}

/// A text, ordered as it is compared: in lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Text {
    lower: Box<str>,
    /// How it was written, if that is something else.
    written: Option<Box<[u8]>>,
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
        let written = (lower.as_bytes() != text).then(|| text.into());
        Text { lower, written }
    }

    fn written(&self) -> &[u8] {
        self.written.as_deref().unwrap_or(self.lower.as_bytes())
    }

    /// Its own score, less for each letter that is missing, and much less for one that is wrong.
    fn score(&self, own: f32, typed: &str, mistakes: u32, prefix: &[u8]) -> f32 {
        let [len, typed_len] = [&self.lower, typed].map(|text| text.chars().count());
        let mistakes = (-2.0 * f64::from(mistakes)).exp() as f32;
        // As in Redis, only the first half has to be the same.
        let half = prefix.len() / 2;
        if len == typed_len && self.written().get(..half) == prefix.get(..half) {
            return EXACT * mistakes;
        }
        let missing = len.abs_diff(typed_len) as f32;
        own * mistakes / (1.0 + missing).sqrt()
    }

    /// What it takes in memory, with what is known of it.
    fn heap_bytes(&self, known: &Suggestion) -> usize {
        let more = [&self.written, &known.payload].into_iter().flatten();
        TEXT_BYTES + self.lower.len() + more.map(|bytes| bytes.len()).sum::<usize>()
    }
}

impl Suggestions {
    /// The name of the type in Redis's module.
    pub const TYPE: &'static str = "trietype0";
    /// The version of the form in which they are written.
    pub const VERSION: u64 = 1;

    /// Writes all texts.
    pub fn save(&self, out: &mut (impl WriteParts + ?Sized)) {
        out.number(self.len() as u64);
        for (text, suggestion) in self.iter() {
            write_text(out, text);
            out.double(suggestion.score.into());
            write_text(out, suggestion.payload.as_deref().unwrap_or_default());
        }
    }

    /// Reads what was written in this version of the form. The first had no payloads.
    ///
    /// # Errors
    /// When these are not the parts of suggestions.
    pub fn load<R: ReadParts>(parts: &mut R, version: u64) -> Result<Suggestions, R::Error> {
        let mut suggestions = Suggestions::default();
        for _ in 0..parts.number()? {
            let (text, score) = (read_text(parts)?, parts.double()? as f32);
            let payload = if version == 0 { None } else { Some(read_text(parts)?) };
            suggestions.put(&text, score, false, payload.as_deref()).map_err(|_| DAMAGED)?;
        }
        Ok(suggestions)
    }

    /// How many texts there are.
    pub fn len(&self) -> usize {
        self.by_text.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.by_text.is_empty()
    }

    /// Bytes behind it, about.
    pub fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// All texts, as they are saved.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Suggestion)> {
        self.by_text.iter().map(|(text, suggestion)| (text.written(), suggestion))
    }

    /// Adds a text, or changes what is known of it. Without a payload it keeps the one that it has.
    ///
    /// # Errors
    /// When it is too long, or its score is no number. The empty text completes nothing, so it is left out.
    pub fn put(
        &mut self,
        text: &[u8],
        score: f32,
        increments: bool,
        payload: Option<&[u8]>,
    ) -> Result<(), Unfit> {
        if text.is_empty() {
            return Ok(());
        }
        // No letter has more than four bytes.
        if text.len() > 4 * LETTERS_MAX {
            return Err(Unfit::TooLong);
        }
        let key = Arc::new(Text::new(text));
        if key.lower.chars().count() > LETTERS_MAX {
            return Err(Unfit::TooLong);
        }
        let before = self.by_text.get(&key).filter(|_| increments);
        let score = before.map_or(score, |before| before.score + score);
        if score.is_nan() {
            return Err(Unfit::Score);
        }
        let kept = self.take(&key).and_then(|known| known.payload);
        let payload = payload.filter(|payload| !payload.is_empty()).map(Box::from).or(kept);
        let known = Suggestion { score, payload };
        self.heap_bytes += key.heap_bytes(&known);
        self.by_score.insert((Reverse(Score(score)), key.clone()));
        self.by_text.insert(key, known);
        Ok(())
    }

    /// Removes a text. Says whether it was there.
    pub fn remove(&mut self, text: &[u8]) -> bool {
        text.len() <= 4 * LETTERS_MAX && self.take(&Text::new(text)).is_some()
    }

    fn take(&mut self, text: &Text) -> Option<Suggestion> {
        let (key, known) = self.by_text.remove_entry(text)?;
        self.heap_bytes -= key.heap_bytes(&known);
        self.by_score.remove(&(Reverse(Score(known.score)), key));
        Some(known)
    }

    /// The best completions of what was typed.
    pub fn get(&self, request: &Typed<'_>) -> Vec<Completion> {
        let typed = String::from_utf8_lossy(request.prefix).to_lowercase();
        let mut best = if request.is_fuzzy {
            self.similar(&typed, request)
        } else {
            self.beginning(&typed, request)
        };
        let mut completions = Vec::new();
        while let Some(Reverse((Score(score), Reverse(text)))) = best.kept.pop() {
            let payload = self.by_text[text].payload.clone();
            completions.push(Completion { text: text.written().into(), score, payload });
        }
        completions.reverse();
        completions
    }

    /// Looks at the texts that begin so, and at the best of all texts, whichever way ends sooner: few texts
    /// have a long beginning, and among the best there are many with a short one.
    fn beginning<'s>(&'s self, typed: &str, request: &Typed<'_>) -> Best<'s> {
        let [mut here, mut there] = [Best::new(request.count), Best::new(request.count)];
        let mut alike =
            self.from(typed).take_while(|(text, _)| text.lower.starts_with(typed)).peekable();
        // What was typed itself comes first, whatever its score is.
        while let Some((text, own)) = alike.next_if(|(text, _)| *text.lower == *typed) {
            here.add(text.score(own, typed, 0, request.prefix), text);
            there.add(text.score(own, typed, 0, request.prefix), text);
        }
        for (Reverse(Score(score)), text) in &self.by_score {
            let Some((next, own)) = alike.next() else { return here };
            here.add(next.score(own, typed, 0, request.prefix), next);
            if there.is_full_of(score.max(0.0)) {
                return there;
            }
            if text.lower.len() > typed.len() && text.lower.starts_with(typed) {
                there.add(text.score(*score, typed, 0, request.prefix), text);
            }
        }
        there
    }

    /// Texts that begin so but for one letter.
    fn similar<'s>(&'s self, typed: &str, request: &Typed<'_>) -> Best<'s> {
        let mut best = Best::new(request.count);
        let mut texts = self.from("");
        while let Some((text, own)) = texts.next() {
            match mistakes_in_prefix(typed, &text.lower) {
                Ok(Some(mistakes)) => {
                    best.add(text.score(own, typed, mistakes, request.prefix), text);
                }
                Ok(None) => {}
                // No text fits that begins with these bytes.
                Err(bytes) => match behind(&text.lower[..bytes]) {
                    Some(next) => texts = self.from(&next),
                    None => break,
                },
            }
        }
        best
    }

    /// The texts from this one on, with their scores.
    fn from<'s>(&'s self, text: &str) -> impl Iterator<Item = (&'s Text, f32)> + use<'s> {
        let first = Text { lower: text.into(), written: None };
        self.by_text.range(first..).map(|(text, known)| (&**text, known.score))
    }
}

/// Writes a text. Each ends with a zero byte.
fn write_text(out: &mut (impl WriteParts + ?Sized), text: &[u8]) {
    out.string(&[text, b"\0"].concat());
}

fn read_text<R: ReadParts>(parts: &mut R) -> Result<Vec<u8>, R::Error> {
    let mut text = parts.string()?;
    // Behind a payload Redis writes whatever lies there in its memory.
    text.pop().ok_or(DAMAGED)?;
    Ok(text)
}

/// How many letters are wrong in the beginning of a text, if it should be this word. None, if more than one.
///
/// # Errors
/// When no text fits that begins with the returned number of bytes.
fn mistakes_in_prefix(word: &str, text: &str) -> Result<Option<u32>, usize> {
    let mut mistakes = Mistakes::new(word);
    let mut fewest = mistakes.now();
    for (at, letter) in text.char_indices() {
        mistakes.add(letter);
        fewest = fewest.min(mistakes.now());
        if fewest > 1 && mistakes.least() > 1 {
            return Err(at + letter.len_utf8());
        }
        if fewest == 0 || mistakes.least() > 1 {
            break;
        }
    }
    Ok((fewest <= 1).then_some(fewest as u32))
}

/// The first text behind all that begin so.
fn behind(prefix: &str) -> Option<String> {
    let mut letters: Vec<char> = prefix.chars().collect();
    while let Some(last) = letters.pop() {
        // The code points of surrogates are no letters.
        let next =
            if last == '\u{d7ff}' { Some('\u{e000}') } else { char::from_u32(last as u32 + 1) };
        if let Some(next) = next {
            letters.push(next);
            return Some(letters.into_iter().collect());
        }
    }
    None
}

/// The best texts so far.
struct Best<'s> {
    count: usize,
    /// The last of them is on top. Of equal ones the first by its letters is better.
    kept: BinaryHeap<Reverse<(Score, Reverse<&'s Text>)>>,
}

impl<'s> Best<'s> {
    fn new(count: usize) -> Best<'s> {
        Best { count, kept: BinaryHeap::new() }
    }

    fn add(&mut self, score: f32, text: &'s Text) {
        self.kept.push(Reverse((Score(score), Reverse(text))));
        if self.kept.len() > self.count {
            self.kept.pop();
        }
    }

    /// Whether there are enough, none with a lower score than this.
    fn is_full_of(&self, score: f32) -> bool {
        let last = self.kept.peek().map(|Reverse((last, _))| last.0);
        self.kept.len() == self.count && last.is_none_or(|last| last > score)
    }
}
