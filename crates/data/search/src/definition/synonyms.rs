//! Synonym groups.

use std::sync::Arc;

use immutable_chunkmap::map::Map;
use immutable_chunkmap::set::Set;

use crate::error::SearchError;
use crate::text::normalize;

/// Maximum group size: a query term expands to every word in its group.
const GROUP_WORDS_MAX: usize = 10_000;
/// Entries per node of the persistent collections.
const CHUNK: usize = 16;

/// The groups of `FT.SYNUPDATE`. A query term also matches the other words in its groups.
///
/// Clones share their structure, because every update publishes a new definition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Synonyms {
    groups: Map<GroupName, Set<Arc<str>, CHUNK>, CHUNK>,
    groups_by_word: Map<Arc<str>, Arc<[GroupName]>, CHUNK>,
}

type GroupName = Arc<[u8]>;

/// A synonym group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) name: GroupName,
    pub(crate) words: Set<Arc<str>, CHUNK>,
}

impl Synonyms {
    /// Adds words to a group. Returns the newly added ones.
    ///
    /// # Errors
    /// If the group would exceed the size limit.
    pub fn update(&mut self, group: &[u8], words: &[&[u8]]) -> Result<Vec<Arc<str>>, SearchError> {
        let mut merged = self.groups.get(group).cloned().unwrap_or_default();
        let mut lower = String::new();
        let mut new = Vec::<Arc<str>>::new();
        for word in words {
            normalize(&String::from_utf8_lossy(word), &mut lower);
            let word = Arc::from(lower.as_str());
            if !merged.insert_cow(Arc::clone(&word)) {
                new.push(word);
            }
        }
        if merged.len() > GROUP_WORDS_MAX {
            let text = format!("A synonym group is limited to {GROUP_WORDS_MAX} words");
            return Err(SearchError::new(text));
        }
        let group = GroupName::from(group);
        for word in &new {
            let mut names =
                self.groups_by_word.get(word).map_or_else(Vec::new, |names| names.to_vec());
            names.insert(names.partition_point(|name| *name < group), group.clone());
            self.groups_by_word.insert_cow(word.clone(), names.into());
        }
        self.groups.insert_cow(group, merged);
        Ok(new)
    }

    /// Whether there are no synonyms.
    pub fn is_empty(&self) -> bool {
        self.groups_by_word.len() == 0
    }

    /// Each word with its groups, as `FT.SYNDUMP` shows them.
    pub fn words(&self) -> impl Iterator<Item = (&str, impl Iterator<Item = &[u8]>)> {
        self.groups_by_word
            .into_iter()
            .map(|(word, groups)| (&**word, groups.iter().map(|name| &**name)))
    }

    /// The groups that contain a lowercase word.
    pub(crate) fn groups(&self, word: &str) -> Vec<Group> {
        let names = self.groups_by_word.get(word).into_iter().flat_map(|names| names.iter());
        names
            .map(|name| Group {
                name: name.clone(),
                words: self.groups.get(name).expect("the group exists").clone(),
            })
            .collect()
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
