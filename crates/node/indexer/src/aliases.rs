//! The aliases of indexes.

use std::collections::{BTreeMap, BTreeSet};

type Name = Box<[u8]>;

/// Maps aliases to index names, and back.
#[derive(Default)]
pub(super) struct Aliases {
    indexes: BTreeMap<Name, Name>,
    by_index: BTreeMap<Name, BTreeSet<Name>>,
}

impl Aliases {
    /// The name of the index that has this alias.
    pub(super) fn resolve(&self, alias: &[u8]) -> Option<&Name> {
        self.indexes.get(alias)
    }

    /// The aliases of an index, in order.
    pub(super) fn of(&self, index: &[u8]) -> impl Iterator<Item = &[u8]> {
        self.by_index.get(index).into_iter().flatten().map(|alias| &**alias)
    }

    /// Adds an alias, or points it to another index.
    pub(super) fn insert(&mut self, alias: &[u8], index: &[u8]) {
        self.remove(alias);
        self.indexes.insert(alias.into(), index.into());
        self.by_index.entry(index.into()).or_default().insert(alias.into());
    }

    pub(super) fn remove(&mut self, alias: &[u8]) {
        let Some(index) = self.indexes.remove(alias) else { return };
        let aliases = self.by_index.get_mut(&index).expect("both maps have every alias");
        aliases.remove(alias);
        if aliases.is_empty() {
            self.by_index.remove(&index);
        }
    }

    /// Removes all aliases of an index.
    pub(super) fn remove_index(&mut self, index: &[u8]) {
        for alias in self.by_index.remove(index).into_iter().flatten() {
            self.indexes.remove(&alias);
        }
    }
}
