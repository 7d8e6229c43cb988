//! Synonym groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::error::SearchError;
use crate::text::normalize;

/// Maximum group size: a query term expands to every word in its group.
const GROUP_WORDS_MAX: usize = 1000;

/// The groups of `FT.SYNUPDATE`. A query term also matches the other words in its groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Synonyms {
    groups: BTreeMap<Box<[u8]>, Arc<BTreeSet<Box<str>>>>,
    groups_by_word: BTreeMap<Box<str>, BTreeSet<Box<[u8]>>>,
}

/// A synonym group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) name: Box<[u8]>,
    pub(crate) words: Arc<BTreeSet<Box<str>>>,
}

impl Synonyms {
    /// Adds words to a group. Returns the newly added ones.
    ///
    /// # Errors
    /// If the group would exceed the size limit.
    pub fn update(&mut self, group: &[u8], words: &[&[u8]]) -> Result<Vec<Box<str>>, SearchError> {
        let existing = self.groups.get(group).cloned().unwrap_or_default();
        let mut merged = BTreeSet::clone(&existing);
        let mut lower = String::new();
        for word in words {
            normalize(&String::from_utf8_lossy(word), &mut lower);
            merged.insert(lower.as_str().into());
        }
        if merged.len() > GROUP_WORDS_MAX {
            let text = format!("A synonym group is limited to {GROUP_WORDS_MAX} words");
            return Err(SearchError::new(text));
        }
        let new: Vec<Box<str>> = merged.difference(&existing).cloned().collect();
        for word in &new {
            self.groups_by_word.entry(word.clone()).or_default().insert(group.into());
        }
        self.groups.insert(group.into(), merged.into());
        Ok(new)
    }

    /// Whether there are no synonyms.
    pub fn is_empty(&self) -> bool {
        self.groups_by_word.is_empty()
    }

    /// Each word with its groups, as `FT.SYNDUMP` shows them.
    pub fn words(&self) -> impl Iterator<Item = (&str, impl Iterator<Item = &[u8]>)> {
        self.groups_by_word
            .iter()
            .map(|(word, groups)| (&**word, groups.iter().map(|name| &**name)))
    }

    /// The groups that contain a lowercase word.
    pub(crate) fn groups(&self, word: &str) -> Vec<Group> {
        let names = self.groups_by_word.get(word).into_iter().flatten();
        names.map(|name| Group { name: name.clone(), words: self.groups[name].clone() }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_can_belong_to_several_groups() {
        let mut synonyms = Synonyms::default();
        synonyms.update(b"g1", &[b"Boy", b"child"]).unwrap();
        synonyms.update(b"g2", &[b"child", b"offspring"]).unwrap();
        synonyms.update(b"g1", &[b"kid"]).unwrap();
        let shown: Vec<_> = synonyms
            .words()
            .map(|(word, groups)| format!("{word} {}", groups.collect::<Vec<_>>().len()))
            .collect();
        assert_eq!(shown, ["boy 1", "child 2", "kid 1", "offspring 1"]);
        assert_eq!(synonyms.groups("boy")[0].words.len(), 3);
        let many: Vec<_> = (0..GROUP_WORDS_MAX).map(|n| format!("w{n}").into_bytes()).collect();
        let many: Vec<_> = many.iter().map(Vec::as_slice).collect();
        assert!(synonyms.update(b"g1", &many).is_err());
        assert_eq!(synonyms.groups("boy")[0].words.len(), 3);
    }
}
