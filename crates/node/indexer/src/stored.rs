//! Saves the catalog's definitions to snapshots, and applies loaded or changed ones.

use slotward_rdb::{ModuleData, Writer};
use slotward_search::{
    DICT_MODULE_TYPE, Definition, Dictionaries, INDEX_MODULE_TYPE, SearchError, StoredSearch,
    write_index,
};
use slotward_types::WriteParts;

use super::catalog::Catalog;
use super::{LoadedGraphs, Search};

/// A change to the definitions, already validated by the caller.
#[derive(Debug, Clone, Copy)]
pub enum Change<'a> {
    /// `FT.CREATE`.
    Create {
        /// The index.
        name: &'a [u8],
        /// The arguments after its name.
        words: &'a [&'a [u8]],
    },
    /// Adds fields. If `should_scan` is set, existing documents are reindexed.
    Alter {
        /// The index.
        name: &'a [u8],
        /// The new fields.
        words: &'a [&'a [u8]],
        /// Whether existing documents are indexed again.
        should_scan: bool,
    },
    /// Drops this index.
    Remove(&'a [u8]),
    /// Adds or moves an alias.
    Alias {
        /// The alias.
        alias: &'a [u8],
        /// The index.
        name: &'a [u8],
    },
    /// Removes this alias.
    Unalias(&'a [u8]),
    /// Adds terms to a synonym group.
    Synonyms {
        /// The index.
        name: &'a [u8],
        /// The synonym group.
        group: &'a [u8],
        /// Its terms.
        words: &'a [&'a [u8]],
        /// Whether the synonyms also apply to existing documents. Always true for persisted
        /// synonyms.
        include_existing: bool,
    },
    /// Adds or removes dictionary terms.
    Dictionary {
        /// The dictionary.
        name: &'a [u8],
        /// The terms.
        words: &'a [&'a [u8]],
        /// Whether they are added, or else removed.
        adds: bool,
    },
}

impl Search {
    /// Writes all definitions to a snapshot. Call in a barrier action.
    pub fn save(&self, writer: &mut Writer) {
        let catalog = self.catalog.read();
        if !catalog.indexes.is_empty() {
            writer.module_data(INDEX_MODULE_TYPE, false, |out| write_indexes(out, &catalog));
        }
        if catalog.dictionaries.names().next().is_some() {
            writer.module_data(DICT_MODULE_TYPE, true, |out| catalog.dictionaries.save(out));
        }
    }

    /// All definitions.
    pub fn stored(&self) -> StoredSearch {
        let catalog = self.catalog.read();
        let mut indexes = ModuleData::new(INDEX_MODULE_TYPE);
        write_indexes(&mut indexes, &catalog);
        let mut dictionaries = ModuleData::new(DICT_MODULE_TYPE);
        catalog.dictionaries.save(&mut dictionaries);
        let mut stored = StoredSearch::default();
        for data in [indexes, dictionaries] {
            stored.read(data).expect("definitions round-trip");
        }
        stored
    }

    /// Changes this node's definitions. Call in a barrier action.
    ///
    /// # Errors
    /// If the change is invalid.
    pub fn change(&self, change: &Change<'_>) -> Result<(), SearchError> {
        *self.cluster_definitions.lock() = None;
        match *change {
            Change::Create { name, words } => {
                self.create(name, Definition::parse(words)?);
            }
            Change::Alter { name, words, should_scan } => {
                if let Some(index) = self.find(name) {
                    let mut definition = Definition::clone(&index.definition());
                    definition.extend(words)?;
                    self.redefine(&index, definition, should_scan);
                }
            }
            Change::Remove(name) => {
                self.remove(name);
            }
            Change::Alias { alias, name } => {
                self.catalog.write().aliases.insert(alias, name);
            }
            Change::Unalias(alias) => {
                self.catalog.write().aliases.remove(alias);
            }
            Change::Synonyms { name, group, words, include_existing } => {
                if let Some(index) = self.find(name) {
                    index.update_synonyms(group, words, include_existing)?;
                }
            }
            Change::Dictionary { name, words, adds } => {
                let mut catalog = self.catalog.write();
                if adds {
                    catalog.dictionaries.add(name, words);
                } else {
                    catalog.dictionaries.remove(name, words);
                }
            }
        }
        Ok(())
    }

    /// Replaces the definitions with those of a loaded dataset. Call in a barrier action, or before
    /// serving clients.
    ///
    /// # Errors
    /// If an index definition is invalid.
    pub fn apply_loaded(
        &self,
        stored: &StoredSearch,
        graphs: &LoadedGraphs,
    ) -> Result<(), SearchError> {
        // At startup no barrier stops the scan. One that began for the first index would pass slots
        // before it has published its position, and later indexes would count on it to visit them.
        let _scan = self.indexing.lock();
        let result = self.replace_definitions(stored);
        // Under the same lock, so that no document has been indexed yet.
        self.all().iter().for_each(|index| graphs.offer_to(index));
        result
    }

    fn replace_definitions(&self, stored: &StoredSearch) -> Result<(), SearchError> {
        if self.cluster_version() > 0 {
            // The cluster's definitions take precedence.
            self.rebuild_all();
            return Ok(());
        }
        self.clear();
        for index in &stored.indexes {
            let definition = index.definition().map_err(|error| {
                let name = String::from_utf8_lossy(&index.name);
                SearchError::new(format!("index {name}: {error}"))
            })?;
            // Always scan, because the keys were loaded with the definition.
            self.put_index(&index.name, definition, true);
            for alias in &index.aliases {
                self.change(&Change::Alias { alias, name: &index.name })?;
            }
        }
        self.replace_dictionaries(stored);
        self.mark_rebuilding();
        Ok(())
    }

    pub(super) fn replace_dictionaries(&self, stored: &StoredSearch) {
        let mut dictionaries = Dictionaries::new(self.seed());
        for (name, words) in &stored.dictionaries {
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            dictionaries.add(name, &words);
        }
        self.catalog.write().dictionaries = dictionaries;
    }
}

fn write_indexes(out: &mut dyn WriteParts, catalog: &Catalog) {
    out.number(catalog.indexes.len() as u64);
    for index in catalog.indexes.values() {
        let aliases: Vec<&[u8]> = catalog.aliases.of(&index.name).collect();
        write_index(out, &index.name, &index.definition(), &aliases);
    }
}

#[cfg(test)]
mod tests {
    use slotward_keyspace::EncodingLimits;
    use slotward_rdb::{Event, Preamble, RdbOptions, ReadLimits, Reader};
    use slotward_search::StoredIndex;

    use super::*;

    /// Round-trips an index definition through a snapshot.
    fn stored(words: &str) -> StoredIndex {
        let keyspace = Box::leak(Box::new(slotward_keyspace::Keyspace::new(1, 1)));
        let lazy_free = slotward_runtime::lazy_free::LazyFree::start(Default::default()).unwrap();
        let search = Search::new(keyspace, lazy_free, 1);
        let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        assert!(search.create(b"index", Definition::parse(&words).unwrap()));
        search.change(&Change::Alias { alias: b"other", name: b"index" }).unwrap();
        let mut writer = Writer::new(&Preamble::default(), RdbOptions::default());
        search.save(&mut writer);
        let bytes = [writer.take(), writer.finish()].concat();
        let limits = EncodingLimits::default();
        let mut reader = Reader::new(&*bytes, &limits, ReadLimits::default());
        let mut found = StoredSearch::default();
        loop {
            match reader.next_event().unwrap() {
                Event::ModuleData(data) => found.read(data).unwrap(),
                Event::End => return found.indexes.pop().unwrap(),
                _ => {}
            }
        }
    }

    #[test]
    fn definitions_round_trip_through_a_snapshot() {
        for words in [
            "SCHEMA a TEXT",
            "ON JSON PREFIX 2 a: b: SCHEMA $.a AS a TAG SORTABLE $.n AS n NUMERIC SORTABLE NOINDEX",
            "STOPWORDS 0 SCHEMA a TEXT NOSTEM WEIGHT 2.5 WITHSUFFIXTRIE SORTABLE UNF b GEO",
            "STOPWORDS 2 x y NOOFFSETS NOFREQS NOFIELDS SCHEMA a TAG SEPARATOR ; CASESENSITIVE",
            "NOHL MAXTEXTFIELDS TEMPORARY 9 LANGUAGE french SCORE 0.5 SCORE_FIELD s SCHEMA a TEXT \
             INDEXEMPTY INDEXMISSING",
            "SCHEMA a TEXT PHONETIC dm:en",
            "SCHEMA a GEOSHAPE FLAT b GEOSHAPE INDEXMISSING c GEOSHAPE SPHERICAL NOINDEX",
            "ON JSON SCHEMA $.a AS a GEO SORTABLE $.b AS b GEOSHAPE SORTABLE",
            "FILTER @a>1 LANGUAGE_FIELD l PAYLOAD_FIELD p SKIPINITIALSCAN SCHEMA a NUMERIC",
            "SCHEMA v VECTOR FLAT 6 TYPE FLOAT16 DIM 3 DISTANCE_METRIC COSINE",
            "SCHEMA v VECTOR FLAT 6 TYPE UINT8 DIM 3 DISTANCE_METRIC L2",
            "SCHEMA v VECTOR HNSW 12 TYPE FLOAT64 DIM 3 DISTANCE_METRIC IP M 20 EF_CONSTRUCTION 100 \
             EF_RUNTIME 17",
        ] {
            let parse = |words: &[&[u8]]| Definition::parse(words).unwrap();
            let stored = stored(words);
            let again: Vec<&[u8]> = stored.args.iter().map(Vec::as_slice).collect();
            let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
            assert_eq!(parse(&again), parse(&words));
            assert_eq!(stored.aliases, [b"other"]);
        }
    }
}
