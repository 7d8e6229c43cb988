//! Scans a dictionary for terms that match a pattern, in time slices.

use std::sync::Arc;

use super::pattern::{MatchResult, Pattern};
use super::trigrams::Trigrams;
use crate::store::Dictionary;

/// A resumable dictionary scan. The dictionary may change between time slices.
#[derive(Debug, Clone)]
pub(crate) struct Scan {
    pattern: Pattern,
    /// Maximum number of matches.
    limit: usize,
    matches: Vec<Arc<[u8]>>,
    next: ResumeAt,
}

/// The resume position.
#[derive(Debug, Clone)]
enum ResumeAt {
    Text(Box<[u8]>),
    /// A term ID among the trigram candidates.
    TermId(u32),
    End,
}

impl Scan {
    pub(crate) fn new(pattern: Pattern, limit: usize) -> Scan {
        let next = ResumeAt::Text(pattern.prefix().into());
        Scan { pattern, limit, matches: Vec::new(), next }
    }

    /// Collects matching terms until the budget runs out. Returns whether the scan is complete.
    pub(crate) fn run<const HEAD: usize>(
        &mut self,
        dictionary: &Dictionary<HEAD>,
        trigrams: Option<&Trigrams>,
        accepts: impl Fn(u32) -> bool,
        budget: &mut u32,
    ) -> bool {
        // With a prefix, a range scan of the sorted terms beats trigrams.
        if let (ResumeAt::Text(_), [], Some(_)) = (&self.next, self.pattern.prefix(), trigrams)
            && self.matches.is_empty()
            && Trigrams::can_find(self.pattern.literal())
        {
            self.next = ResumeAt::TermId(0);
        }
        while *budget > 0 {
            match std::mem::replace(&mut self.next, ResumeAt::End) {
                ResumeAt::Text(text) => self.read(dictionary, &text, &accepts, budget),
                ResumeAt::TermId(term_id) => {
                    let trigrams = trigrams.expect("the trigram index outlives the query");
                    self.read_candidates(dictionary, trigrams, term_id, budget);
                }
                ResumeAt::End => return true,
            }
        }
        matches!(self.next, ResumeAt::End)
    }

    /// Takes the matches, sorted.
    pub(crate) fn take_matches(&mut self) -> Vec<Arc<[u8]>> {
        let mut matches = std::mem::take(&mut self.matches);
        matches.sort_unstable();
        // A term that was reinserted under a new ID may appear twice.
        matches.dedup();
        matches
    }

    fn read<const HEAD: usize>(
        &mut self,
        dictionary: &Dictionary<HEAD>,
        from: &[u8],
        accepts: impl Fn(u32) -> bool,
        budget: &mut u32,
    ) {
        let mut texts = dictionary.iter_from(from);
        let mut next = Vec::new();
        let prefix = self.pattern.prefix();
        let check_match = self.pattern.matcher();
        while let Some((text, term_id)) = texts.next() {
            if !text.iter().take(prefix.len()).eq(prefix) || self.matches.len() == self.limit {
                return;
            }
            if *budget == 0 {
                self.next = ResumeAt::Text(text.into());
                return;
            }
            *budget = budget.saturating_sub(self.pattern.cost(text));
            match check_match(text) {
                MatchResult::Match if accepts(term_id) => {
                    self.matches.push(dictionary.text_arc(term_id).clone());
                }
                MatchResult::Match => {}
                MatchResult::NoMatch => {}
                MatchResult::SkipTo { prefix_len: len, next_byte: byte } => {
                    next.clear();
                    next.extend(text[..len].iter().chain([&byte]));
                    texts.skip_to(&next);
                }
            }
        }
    }

    fn read_candidates<const HEAD: usize>(
        &mut self,
        dictionary: &Dictionary<HEAD>,
        trigrams: &Trigrams,
        from: u32,
        budget: &mut u32,
    ) {
        let candidates = trigrams.candidates(self.pattern.literal());
        for term_id in candidates.range(from..) {
            if self.matches.len() == self.limit {
                return;
            }
            if *budget == 0 {
                self.next = ResumeAt::TermId(term_id);
                return;
            }
            let text = dictionary.text_arc(term_id);
            *budget = budget.saturating_sub(self.pattern.cost(text));
            if self.pattern.check_match(text) == MatchResult::Match {
                self.matches.push(text.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dictionary() -> (Dictionary, Trigrams) {
        let (mut dictionary, mut trigrams) = (<Dictionary>::new(1), Trigrams::default());
        for n in 0..2000u32 {
            let text = format!("w{}rd{n}", ["o", "a", "ä", "xy"][n as usize % 4]);
            let (term_id, _) = dictionary.find_or_add(text.as_bytes(), || text.as_bytes().into());
            trigrams.insert(term_id, text.as_bytes());
        }
        (dictionary, trigrams)
    }

    fn find(pattern: &Pattern, trigrams: bool, slice_budget: u32, limit: usize) -> Vec<Arc<[u8]>> {
        let (dictionary, all) = dictionary();
        let mut scan = Scan::new(pattern.clone(), limit);
        while !scan.run(&dictionary, trigrams.then_some(&all), |_| true, &mut slice_budget.clone())
        {
        }
        scan.take_matches()
    }

    #[test]
    fn all_scan_strategies_agree() {
        for pattern in [
            Pattern::Prefix(b"word1"[..].into()),
            Pattern::Suffix(b"rd777"[..].into()),
            Pattern::Infix(b"rd77"[..].into()),
            Pattern::Wildcard(b"w?rd7?7"[..].into()),
            Pattern::Fuzzy("word777".into(), 1),
            Pattern::Fuzzy("wärd77".into(), 2),
            Pattern::Fuzzy("xyrd3".into(), 3),
        ] {
            let matches = find(&pattern, false, u32::MAX, usize::MAX);
            let (dictionary, _) = dictionary();
            let plain = dictionary
                .iter_from(b"")
                .filter(|(text, _)| pattern.check_match(text) == MatchResult::Match);
            assert!(
                plain.map(|(text, _)| text.to_vec()).eq(matches.iter().map(|text| text.to_vec()))
            );
            assert!(!matches.is_empty(), "{pattern:?}");
            assert_eq!(find(&pattern, true, 7, usize::MAX), matches, "{pattern:?}");
            assert_eq!(find(&pattern, false, 1, 3).len(), matches.len().min(3), "{pattern:?}");
        }
    }
}
