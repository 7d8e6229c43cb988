//! Renders highlights and summary fragments.

use super::highlighter::Mark;
use super::{Excerpt, Summary, Tags};
use crate::text::{is_han, is_separator};

/// Maximum distance in words between consecutive matches in a fragment.
const GAP_MAX: usize = 8;

/// Assumed word length in bytes, including a space.
const WORD_BYTES: usize = 6;

/// A text fragment that contains matches.
#[derive(Debug, PartialEq)]
struct Fragment {
    /// Range of indexes into the marks.
    marks: std::ops::Range<usize>,
    /// Sum of the IDFs of the fragment's distinct terms.
    score: f64,
}

/// Renders a highlighted or summarized text.
pub(super) fn render(excerpt: &Excerpt, text: &str, marks: &[Mark], bytes_max: usize) -> Vec<u8> {
    let mut out = Vec::new();
    let tags = excerpt.tags.as_ref();
    let Some(summary) = &excerpt.summary else {
        let copy = |text: &[u8], out: &mut Vec<u8>| out.extend_from_slice(text);
        write(&mut out, text.as_bytes(), 0..text.len(), marks, tags, bytes_max, copy);
        return out;
    };
    if marks.is_empty() {
        copy_collapsed(leading_words(summary, text).as_bytes(), &mut out);
        return out;
    }
    for fragment in top_fragments(fragments(marks), summary.fragments_max) {
        let marks = &marks[fragment.marks];
        let bytes = context_range(text, marks, summary.fragment_words);
        write(&mut out, text.as_bytes(), bytes, marks, tags, bytes_max, copy_collapsed);
        out.extend_from_slice(&summary.separator);
        if out.len() > bytes_max {
            break;
        }
    }
    out
}

/// Copies text, collapsing each run of whitespace to one space.
fn copy_collapsed(text: &[u8], out: &mut Vec<u8>) {
    for &byte in text {
        if !byte.is_ascii_whitespace() {
            out.push(byte);
        } else if out.last() != Some(&b' ') {
            out.push(b' ');
        }
    }
}

fn write(
    out: &mut Vec<u8>,
    text: &[u8],
    bytes: std::ops::Range<usize>,
    marks: &[Mark],
    tags: Option<&Tags>,
    bytes_max: usize,
    copy: impl Fn(&[u8], &mut Vec<u8>),
) {
    let mut at = bytes.start;
    // Adjacent matches, such as Chinese characters, share one pair of tags.
    let runs = marks.chunk_by(|mark, next| mark.end == next.start);
    for (run, tags) in runs.filter_map(|run| Some((run, tags?))) {
        let start = run[0].start;
        let end = run[run.len() - 1].end;
        copy(&text[at..start], out);
        out.extend_from_slice(&tags.open);
        copy(&text[start..end], out);
        out.extend_from_slice(&tags.close);
        at = end;
        if out.len() > bytes_max {
            return;
        }
    }
    copy(&text[at..bytes.end], out);
}

/// The summary of a text without matches: its first words.
fn leading_words<'t>(summary: &Summary, text: &'t str) -> &'t str {
    let words = summary.fragment_words.saturating_mul(summary.fragments_max).saturating_add(1);
    let bytes = words.saturating_mul(WORD_BYTES);
    if text.len() <= bytes {
        return text;
    }
    let end = (0..=bytes).rfind(|at| is_separator(text.as_bytes()[*at]) || is_han_at(text, *at));
    text[..end.unwrap_or(text.floor_char_boundary(bytes))].trim_end()
}

fn fragments(marks: &[Mark]) -> Vec<Fragment> {
    let mut fragments: Vec<Fragment> = Vec::new();
    let mut terms = Vec::new();
    for (index, mark) in marks.iter().enumerate() {
        let is_near = index > 0 && mark.position - marks[index - 1].position <= GAP_MAX;
        if !is_near {
            terms.clear();
            fragments.push(Fragment { marks: index..index, score: 0.0 });
        }
        let fragment = fragments.last_mut().expect("the first mark starts a fragment");
        fragment.marks.end = index + 1;
        // Repeated terms do not add to the score.
        if !terms.contains(&mark.term) {
            terms.push(mark.term);
            fragment.score += mark.idf;
        }
    }
    fragments
}

/// The highest-scoring fragments, in text order.
fn top_fragments(mut fragments: Vec<Fragment>, count: usize) -> Vec<Fragment> {
    fragments.sort_by(|a, b| b.score.total_cmp(&a.score));
    fragments.truncate(count);
    fragments.sort_unstable_by_key(|fragment| fragment.marks.start);
    fragments
}

/// The byte range of a fragment with about `words` words of context.
fn context_range(text: &str, marks: &[Mark], words: usize) -> std::ops::Range<usize> {
    let first = &marks[0];
    let last = &marks[marks.len() - 1];
    let between = last.position - first.position + 1 - marks.len();
    let context_words = words.saturating_sub(between);
    if context_words == 0 {
        return first.start..last.end;
    }
    let bytes = (context_words / 2).saturating_mul(WORD_BYTES);

    let is_gap = |at: usize| text.as_bytes().get(at).is_none_or(|&byte| is_separator(byte));
    // Cut only at word boundaries.
    let is_word_start =
        |at: &usize| !is_gap(*at) && (*at == 0 || is_gap(at - 1) || is_han_at(text, *at));
    // As in Redis, the end of the text is not a word boundary.
    let is_word_end =
        |at: &usize| *at < text.len() && (is_gap(*at) || is_han_at(text, *at)) && !is_gap(at - 1);
    let lowest = (first.start + 1).saturating_sub(bytes).min(first.start);
    let highest = last.end.saturating_add(bytes).min(text.len());
    let start = (lowest..first.start).find(is_word_start).unwrap_or(first.start);
    let end = (last.end + 1..=highest).rfind(is_word_end);
    // If no further word fits, include the separator after the match.
    let end = end.unwrap_or(text.ceil_char_boundary(last.end + 1));
    start..end
}

/// Chinese has no spaces, so it may be cut before any character.
fn is_han_at(text: &str, at: usize) -> bool {
    text.get(at..).is_some_and(|rest| rest.starts_with(is_han))
}
