//! The index catalog: lookup by name, alias and key prefix.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use slotward_search::Dictionaries;

use super::aliases::Aliases;
use super::index::SearchIndex;

type ByName = BTreeMap<Box<[u8]>, Arc<SearchIndex>>;

/// A node's indexes. Modified only in the worker barrier.
pub(super) struct Catalog {
    pub(super) indexes: ByName,
    pub(super) aliases: Aliases,
    pub(super) dictionaries: Dictionaries,
    prefixes: BTreeMap<Box<[u8]>, ByName>,
}

impl Catalog {
    pub(super) fn new(seed: u64) -> Catalog {
        Catalog {
            indexes: BTreeMap::new(),
            aliases: Aliases::default(),
            dictionaries: Dictionaries::new(seed),
            prefixes: BTreeMap::new(),
        }
    }

    /// Looks up an index by name or alias.
    pub(super) fn find(&self, name: &[u8]) -> Option<&Arc<SearchIndex>> {
        self.indexes.get(name).or_else(|| self.indexes.get(self.aliases.resolve(name)?))
    }

    /// Adds an index, replacing any with the same name.
    pub(super) fn insert(&mut self, index: Arc<SearchIndex>) -> Option<Arc<SearchIndex>> {
        let replaced = self.take(&index.name);
        let prefixes: BTreeSet<Box<[u8]>> = index.definition().prefixes.iter().cloned().collect();
        for prefix in prefixes {
            self.prefixes.entry(prefix).or_default().insert(index.name.clone(), index.clone());
        }
        self.indexes.insert(index.name.clone(), index);
        replaced
    }

    /// Removes an index with its aliases.
    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Arc<SearchIndex>> {
        self.aliases.remove_index(name);
        self.take(name)
    }

    fn take(&mut self, name: &[u8]) -> Option<Arc<SearchIndex>> {
        let index = self.indexes.remove(name)?;
        for prefix in &index.definition().prefixes {
            if let Some(indexes) = self.prefixes.get_mut(prefix) {
                indexes.remove(name);
                if indexes.is_empty() {
                    self.prefixes.remove(prefix);
                }
            }
        }
        Some(index)
    }

    /// Returns the indexes registered for each prefix of `key`, longest prefix first.
    fn prefixes_of<'c>(&'c self, key: &'c [u8]) -> impl Iterator<Item = &'c ByName> {
        let mut bound = Some((key, true));
        std::iter::from_fn(move || {
            loop {
                let (end, is_inclusive) = bound?;
                let end_at = if is_inclusive { Bound::Included(end) } else { Bound::Excluded(end) };
                let below = self.prefixes.range::<[u8], _>((Bound::Unbounded, end_at));
                let (prefix, indexes) = below.into_iter().next_back()?;
                if key.starts_with(prefix) {
                    // Shorter prefixes sort before this entry, interleaved with non-matching
                    // entries.
                    bound = Some((&key[..prefix.len()], false));
                    return Some(indexes);
                }
                // Any remaining prefix of the key is also a prefix of this entry.
                let common_len =
                    prefix.iter().zip(key).take_while(|(one, other)| one == other).count();
                bound = Some((&key[..common_len], true));
            }
        })
    }

    /// Whether any index covers this key.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes_of(key).next().is_some()
    }

    /// The indexes that cover this key, without duplicates.
    pub(super) fn indexes_for_key(&self, key: &[u8]) -> Vec<Arc<SearchIndex>> {
        let mut found: Vec<_> = self.prefixes_of(key).flat_map(ByName::values).cloned().collect();
        found.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        found.dedup_by(|one, other| Arc::ptr_eq(one, other));
        found
    }
}

#[cfg(test)]
mod tests {
    use slotward_search::Definition;

    use super::*;

    fn index(name: &str, prefixes: &[&str]) -> Arc<SearchIndex> {
        let count = prefixes.len().to_string();
        let words = [&["PREFIX", &count], prefixes, &["SCHEMA", "a", "TEXT"]].concat();
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        Arc::new(SearchIndex::new(name.as_bytes(), Definition::parse(&words).unwrap(), 1))
    }

    #[test]
    fn lookup_returns_indexes_for_all_matching_prefixes() {
        let mut catalog = Catalog::new(1);
        for (name, prefixes) in
            [("1", &["a"][..]), ("2", &["ab", "abc"]), ("3", &["ad:"]), ("4", &["b", "ab"])]
        {
            catalog.insert(index(name, prefixes));
        }
        let found = |catalog: &Catalog, key: &str| {
            let indexes = catalog.indexes_for_key(key.as_bytes());
            assert_eq!(catalog.covers(key.as_bytes()), !indexes.is_empty());
            let mut names: Vec<u8> = indexes.iter().map(|index| index.name[0]).collect();
            names.sort_unstable();
            String::from_utf8(names).unwrap()
        };
        for (key, want) in
            [("abcd", "124"), ("ac", "1"), ("ad:x", "13"), ("b", "4"), ("c", ""), ("", "")]
        {
            assert_eq!(found(&catalog, key), want, "{key}");
        }
        catalog.insert(index("5", &[""]));
        catalog.remove(b"1");
        assert_eq!((found(&catalog, "ac"), found(&catalog, "")), ("5".into(), "5".into()));
    }
}
