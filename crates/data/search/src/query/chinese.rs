//! Words and patterns in Chinese, where the index has one token per character.

use std::collections::BTreeSet;

use super::lexer::Text;
use super::parser::Parser;
use super::{Kind, Node};
use crate::definition::Language;
use crate::error::SearchError;
use crate::expand::Pattern;
use crate::text::is_han;

/// A shorter run of characters cannot consist of two words.
const COMPOUND_LEN_MIN: usize = 4;

impl Parser<'_> {
    /// Matches a run of characters as a phrase, as several words, or by a synonym.
    pub(super) fn chinese_word(&mut self, word: &[u8]) -> Result<Option<Node>, SearchError> {
        let phrase = self.phrase(word)?;
        let words = match &phrase {
            Some(Node { kind: Kind::Phrase(tokens), .. }) if tokens.len() >= COMPOUND_LEN_MIN => {
                self.separate_words(tokens)?
            }
            _ => None,
        };
        let mut node = Node::or(phrase, words);
        let groups = self.definition.synonyms.groups(&self.lower(Text::Word(word))?);
        let alternatives: BTreeSet<_> = groups.iter().flat_map(|group| &group.words).collect();
        for other in alternatives {
            if !self.options.verbatim && other.as_bytes() != word {
                node = Node::or(node, self.phrase(other.as_bytes())?);
            }
        }
        Ok(node)
    }

    /// Matches if every character occurs beside one of its neighbours. That holds for any split
    /// into words of two or more characters, so it needs no dictionary.
    fn separate_words(&mut self, tokens: &[Node]) -> Result<Option<Node>, SearchError> {
        let pair =
            |first: usize| Some(Node::new(Kind::Phrase(tokens.get(first..first + 2)?.to_vec())));
        let mut all = None;
        for (at, token) in tokens.iter().enumerate() {
            (0..4).try_for_each(|_| self.count_node())?;
            let clause = if non_han_word(token).is_some() {
                Some(token.clone())
            } else {
                Node::or(at.checked_sub(1).and_then(pair), pair(at))
            };
            all = Node::and(all, clause);
        }
        Ok(all)
    }

    fn has_han(&self, text: &str) -> bool {
        self.options.language == Language::Chinese && text.contains(is_han)
    }

    /// Matches a prefix, suffix or infix. A phrase of characters already matches inside words.
    pub(super) fn affix(
        &mut self,
        part: &str,
        star_before: bool,
        star_after: bool,
    ) -> Result<Option<Node>, SearchError> {
        if !self.has_han(part) {
            return Ok(Some(starred(part, star_before, star_after)));
        }
        let mut phrase = self.phrase(part.as_bytes())?;
        if let Some(Node { kind: Kind::Phrase(tokens), .. }) = &mut phrase {
            for (at, before, after) in
                [(0, star_before, false), (tokens.len() - 1, false, star_after)]
            {
                if let Some(word) = non_han_word(&tokens[at]) {
                    tokens[at] = starred(word, before, after);
                }
            }
        }
        Ok(phrase)
    }

    /// Matches a wildcard pattern. In Chinese, its literal parts must occur in order.
    pub(super) fn wildcard(&mut self, pattern: &str) -> Result<Option<Node>, SearchError> {
        if !self.has_han(pattern) {
            return Ok(Some(Node::new(Kind::Pattern(Pattern::wildcard(pattern.as_bytes())?))));
        }
        let mut parts = Vec::new();
        for part in pattern.split(['*', '?']).filter(|part| !part.is_empty()) {
            parts.extend(self.phrase(part.as_bytes())?);
        }
        let mut node = Node::new(Kind::And(parts));
        node.attributes.in_order = Some(true);
        Ok(Some(node))
    }
}

fn non_han_word(token: &Node) -> Option<&str> {
    match &token.kind {
        Kind::Word(word) if !word.contains(is_han) => Some(word),
        _ => None,
    }
}

fn starred(word: &str, star_before: bool, star_after: bool) -> Node {
    let pattern = match (star_before, star_after) {
        (false, false) => return Node::new(Kind::Word(word.into())),
        (true, true) => Pattern::Infix,
        (true, false) => Pattern::Suffix,
        (false, true) => Pattern::Prefix,
    };
    Node::new(Kind::Pattern(pattern(word.as_bytes().into())))
}
