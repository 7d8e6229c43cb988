//! Index definitions as snapshots store them, in the format of Redis's module. Valkey's is read too.
//!
//! Decoded definitions become `FT.CREATE` arguments, so a single parser validates them.

mod format;
mod read;
mod valkey;
mod write;

use slotward_rdb::ModuleData;
use slotward_types::InvalidParts;

pub use self::format::{DICT_MODULE_TYPE, INDEX_MODULE_TYPE};
pub use self::valkey::check_valkey_text_options;
pub use self::write::write_index;
use crate::{Definition, SearchError};

/// A serialized index definition.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredIndex {
    /// The name of the index.
    pub name: Vec<u8>,
    /// The `FT.CREATE` arguments after the name.
    pub args: Vec<Vec<u8>>,
    /// Other names that queries may use.
    pub aliases: Vec<Vec<u8>>,
    /// Terms and their synonym groups.
    pub synonyms: Vec<(Vec<u8>, Vec<Vec<u8>>)>,
}

impl StoredIndex {
    /// Parses the arguments and adds the synonyms.
    ///
    /// # Errors
    /// If `FT.CREATE` or `FT.SYNUPDATE` would refuse them.
    pub fn definition(&self) -> Result<Definition, SearchError> {
        let args: Vec<&[u8]> = self.args.iter().map(Vec::as_slice).collect();
        let mut definition = Definition::parse(&args)?;
        for (word, group) in self.groups() {
            definition.synonyms.update(group, &[word])?;
        }
        Ok(definition)
    }

    /// All (term, group) pairs.
    fn groups(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.synonyms.iter().flat_map(|(word, groups)| {
            groups.iter().map(move |group| (word.as_slice(), group.as_slice()))
        })
    }
}

/// All search definitions of a dataset.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StoredSearch {
    /// The indexes, with their aliases and synonyms.
    pub indexes: Vec<StoredIndex>,
    /// The spelling dictionaries, as names and terms.
    pub dictionaries: Vec<(Vec<u8>, Vec<Vec<u8>>)>,
}

impl StoredSearch {
    /// The commands that recreate these definitions.
    pub fn commands(&self) -> Vec<Vec<Vec<u8>>> {
        let word = |word: &str| word.as_bytes().to_vec();
        let mut commands = Vec::new();
        for index in &self.indexes {
            let create = [word("FT.CREATE"), index.name.clone()];
            commands.push(create.into_iter().chain(index.args.iter().cloned()).collect());
            // An index hides an alias of the same name, and `FT.ALIASADD` would refuse it.
            let is_visible =
                |alias: &&Vec<u8>| self.indexes.iter().all(|other| other.name != **alias);
            for alias in index.aliases.iter().filter(is_visible) {
                commands.push(vec![word("FT.ALIASADD"), alias.clone(), index.name.clone()]);
            }
            for (term, group) in index.groups() {
                let update = word("FT.SYNUPDATE");
                commands.push(vec![update, index.name.clone(), group.to_vec(), term.to_vec()]);
            }
        }
        for (name, terms) in &self.dictionaries {
            let add = [word("FT.DICTADD"), name.clone()];
            commands.push(add.into_iter().chain(terms.iter().cloned()).collect());
        }
        commands
    }
}

/// The commands that recreate the indexes or dictionaries of a snapshot.
///
/// # Errors
/// If the data is in an unknown format.
pub fn index_commands(data: ModuleData) -> Result<Vec<Vec<Vec<u8>>>, InvalidParts> {
    let mut search = StoredSearch::default();
    search.read(data)?;
    Ok(search.commands())
}
