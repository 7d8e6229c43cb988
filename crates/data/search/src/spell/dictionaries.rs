//! The dictionaries of `FT.DICTADD`.

use std::collections::BTreeMap;

use slotward_types::WriteParts;

use crate::parts::write_text;
use crate::store::Dictionary;

/// Named, user-defined word lists.
#[derive(Debug, Clone)]
pub struct Dictionaries {
    seed: u64,
    by_name: BTreeMap<Box<[u8]>, Dictionary>,
}

impl Dictionaries {
    /// Creates an empty collection. The seed protects against hash flooding.
    pub fn new(seed: u64) -> Dictionaries {
        Dictionaries { seed, by_name: BTreeMap::new() }
    }

    /// Adds words, creating the dictionary if needed. Returns the number of new words.
    pub fn add(&mut self, name: &[u8], words: &[&[u8]]) -> usize {
        let new = || Dictionary::new(self.seed);
        let dictionary = self.by_name.entry(name.into()).or_insert_with(new);
        // Like Redis, ignore the empty word.
        let words = words.iter().filter(|word| !word.is_empty());
        words.filter(|&&word| dictionary.find_or_add(word, || word.into()).1).count()
    }

    /// Removes words. Returns the number removed.
    pub fn remove(&mut self, name: &[u8], words: &[&[u8]]) -> usize {
        let Some(dictionary) = self.by_name.get_mut(name) else { return 0 };
        let before = dictionary.len();
        for word in words {
            if let Some(id) = dictionary.find(word) {
                dictionary.remove(id);
            }
        }
        before - dictionary.len()
    }

    /// Whether a dictionary has this word.
    pub fn contains(&self, name: &[u8], word: &[u8]) -> bool {
        self.get(name).is_some_and(|words| words.find(word).is_some())
    }

    /// The words of a dictionary, in order.
    pub fn words(&self, name: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
        Some(self.by_name.get(name)?.iter_from(b"").map(|(word, _)| word))
    }

    /// The dictionary names, sorted.
    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.by_name.keys().map(|name| &**name)
    }

    /// Serializes all dictionaries, as stored after the keys in an RDB file.
    pub fn save(&self, out: &mut (impl WriteParts + ?Sized)) {
        out.number(self.by_name.len() as u64);
        for (name, words) in &self.by_name {
            write_text(out, name);
            out.number(words.len() as u64);
            for (word, _) in words.iter_from(b"") {
                write_text(out, word);
                out.double(1.0);
            }
        }
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&Dictionary> {
        self.by_name.get(name)
    }
}
