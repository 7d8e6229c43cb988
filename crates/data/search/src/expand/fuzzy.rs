//! Fuzzy matching with a bit-parallel Levenshtein automaton.

use super::pattern::MatchResult;

/// One more than the largest edit distance, that of `FT.SPELLCHECK`.
const LEVELS: usize = 5;

/// Matches terms within an edit distance of a word of up to 128 characters.
///
/// Bit `i` of state `d` is set if the text so far is within `d` edits of the word's first `i + 1`
/// characters.
pub(super) struct Automaton {
    chars: Vec<char>,
    /// The positions of each ASCII character in the word, ignoring case.
    ascii: [u128; 128],
    distance: usize,
}

impl Automaton {
    pub(super) fn new(word: &str, distance: u8) -> Automaton {
        let chars = Vec::from_iter(word.chars().take(128));
        let mut ascii = [0; 128];
        for (at, ch) in chars.iter().enumerate().filter(|(_, ch)| ch.is_ascii()) {
            // Custom dictionaries preserve case.
            for ch in [*ch, ch.to_ascii_uppercase()] {
                ascii[ch as usize] |= 1 << at;
            }
        }
        Automaton { chars, ascii, distance: distance.into() }
    }

    #[inline]
    fn positions(&self, ch: char) -> u128 {
        self.ascii.get(ch as usize).copied().unwrap_or_else(|| {
            let lower = ch.to_lowercase().next();
            self.chars.iter().rfold(0, |bits, other| bits << 1 | u128::from(Some(*other) == lower))
        })
    }

    /// Once a prefix exceeds the distance, no term with that prefix can match.
    pub(super) fn check_match(&self, text: &[u8]) -> MatchResult {
        let Ok(text) = std::str::from_utf8(text) else { return MatchResult::NoMatch };
        let all = u128::MAX.unbounded_shr(128 - self.chars.len() as u32);
        let mut states: [u128; LEVELS] = std::array::from_fn(|level| (1 << level) - 1);
        for (count, (at, ch)) in text.char_indices().enumerate() {
            let positions = self.positions(ch);
            let mut edited = 0;
            let mut expected = 0;
            for (level, state) in states[..=self.distance].iter_mut().enumerate() {
                expected = (*state << 1 | u128::from(count <= level)) & all;
                let next = (expected & positions | edited) & all;
                // An insertion, a substitution or a deletion leads to the next level.
                edited = *state | expected | next << 1;
                *state = next;
            }
            if states[self.distance] == 0 && count >= self.distance {
                let prefix_len = at + ch.len_utf8() - 1;
                return MatchResult::SkipTo {
                    prefix_len,
                    next_byte: self.next_byte(expected, text.as_bytes()[prefix_len]),
                };
            }
        }
        if all == 0 || states[self.distance] > all >> 1 {
            MatchResult::Match
        } else {
            MatchResult::NoMatch
        }
    }

    /// The lowest byte above `rejected` that may belong to a character at one of these positions.
    fn next_byte(&self, mut expected: u128, rejected: u8) -> u8 {
        // UTF-8 has no byte 0xff.
        let mut next = (rejected + 1).max(0x80);
        while expected != 0 {
            let ch = self.chars[expected.trailing_zeros() as usize];
            expected &= expected - 1;
            for byte in [ch as u8, ch.to_ascii_uppercase() as u8] {
                if ch.is_ascii() && byte > rejected {
                    next = next.min(byte);
                }
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use slotward_types::Levenshtein;

    use crate::expand::{Pattern, Scan};
    use crate::store::Dictionary;

    proptest! {
        #[test]
        fn scan_finds_the_terms_within_the_distance(
            word in "[abcé]{0,7}",
            distance in 0..5u8,
            terms in prop::collection::btree_set("[abBcdéÉ]{0,9}", 0..300),
        ) {
            let (mut dictionary, mut want) = (<Dictionary>::new(1), Vec::new());
            for term in &terms {
                dictionary.find_or_add(term.as_bytes(), || term.as_bytes().into());
                let mut edits = Levenshtein::new(&word);
                term.to_lowercase().chars().for_each(|ch| edits.push(ch));
                want.extend((edits.distance() <= distance.into()).then(|| term.as_bytes().into()));
            }
            let mut scan = Scan::new(Pattern::Fuzzy(word.into(), distance), usize::MAX);
            while !scan.run(&dictionary, None, |_| true, &mut 7) {}
            prop_assert_eq!(scan.take_matches(), want);
        }
    }
}
