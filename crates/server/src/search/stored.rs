//! Serialization of index definitions for snapshots, in the format of Redis's module.
//!
//! Decoded definitions become `FT.CREATE` arguments, so a single parser validates them.

use slotward_rdb::{ModuleData, Writer};
use slotward_search::{
    Definition, Dictionaries, Field, FieldKind, IndexOptions, KeyType, Metric, NumberType,
    SearchError, Surface, VectorAlgorithm, VectorOptions,
};
use slotward_types::{InvalidParts, ReadParts, WriteParts};

use super::Search;
use super::catalog::Catalog;

const INDEX_MODULE_TYPE: (&str, u64) = ("ft_index0", 23);
const DICT_MODULE_TYPE: (&str, u64) = ("scdtype00", 1);

/// Languages, indexed by their serialized ID.
const LANGUAGES: &[&str] = &[
    "english",
    "arabic",
    "basque",
    "catalan",
    "chinese",
    "danish",
    "dutch",
    "finnish",
    "french",
    "german",
    "greek",
    "hindi",
    "hungarian",
    "italian",
    "indonesian",
    "irish",
    "lithuanian",
    "nepali",
    "norwegian",
    "portuguese",
    "romanian",
    "russian",
    "spanish",
    "swedish",
    "tamil",
    "turkish",
    "armenian",
    "serbian",
    "yiddish",
];

/// Index flags.
mod index_bit {
    pub(super) const OFFSETS: u64 = 1;
    pub(super) const FIELDS: u64 = 2;
    pub(super) const STOP_WORDS: u64 = 8;
    pub(super) const FREQUENCIES: u64 = 0x10;
    pub(super) const HIGHLIGHTS: u64 = 0x40;
    pub(super) const MANY_TEXT_FIELDS: u64 = 0x80;
    pub(super) const SYNONYMS: u64 = 0x100;
    pub(super) const TEMPORARY: u64 = 0x200;
    pub(super) const PHONETIC: u64 = 0x400;
    pub(super) const SKIPS_SCAN: u64 = 0x1000;
    pub(super) const ALIASES: u64 = 0x4000;
    pub(super) const VECTORS: u64 = 0x8000;
    pub(super) const SUFFIXES: u64 = 0x1_0000;
    pub(super) const SHAPES: u64 = 0x4_0000;
    pub(super) const TEXTS: u64 = 0x8_0000;
}

/// Field flags.
mod field_bit {
    pub(super) const SORTABLE: u64 = 1;
    pub(super) const NO_STEM: u64 = 2;
    pub(super) const NO_INDEX: u64 = 4;
    pub(super) const PHONETIC: u64 = 8;
    pub(super) const UNNORMALIZED: u64 = 32;
    pub(super) const SUFFIXES: u64 = 64;
    pub(super) const EMPTY: u64 = 256;
    pub(super) const MISSING: u64 = 512;
}

/// Field types.
mod kind {
    pub(super) const TEXT: u64 = 1;
    pub(super) const NUMERIC: u64 = 2;
    pub(super) const GEO: u64 = 4;
    pub(super) const TAG: u64 = 8;
    pub(super) const VECTOR: u64 = 16;
    pub(super) const SHAPE: u64 = 32;
}

/// The sort index of a field that is not sortable.
const NO_SORT_INDEX: u64 = u64::MAX;
/// The timeout of an index that is not `TEMPORARY`.
const NO_TIMEOUT: u64 = (-1000i64).cast_unsigned();
/// The initial vector capacity that Redis reserves.
const VECTOR_CAPACITY: u64 = 1024;

/// A serialized index definition.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct StoredIndex {
    pub(crate) name: Vec<u8>,
    /// The `FT.CREATE` arguments after the name.
    pub(crate) args: Vec<Vec<u8>>,
    pub(crate) aliases: Vec<Vec<u8>>,
    /// Terms and their synonym groups.
    pub(crate) synonyms: Vec<(Vec<u8>, Vec<Vec<u8>>)>,
}

impl StoredIndex {
    pub(super) fn definition(&self) -> Result<Definition, SearchError> {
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
pub(crate) struct StoredSearch {
    pub(crate) indexes: Vec<StoredIndex>,
    pub(crate) dictionaries: Vec<(Vec<u8>, Vec<Vec<u8>>)>,
}

/// A change to the definitions, already validated by the caller.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Change<'a> {
    Create {
        name: &'a [u8],
        words: &'a [&'a [u8]],
    },
    /// Adds fields. If `should_scan` is set, existing documents are reindexed.
    Alter {
        name: &'a [u8],
        words: &'a [&'a [u8]],
        should_scan: bool,
    },
    Remove(&'a [u8]),
    Alias {
        alias: &'a [u8],
        name: &'a [u8],
    },
    Unalias(&'a [u8]),
    /// Adds terms to a synonym group.
    Synonyms {
        name: &'a [u8],
        group: &'a [u8],
        words: &'a [&'a [u8]],
        /// Whether the synonyms also apply to existing documents. Always true for persisted
        /// synonyms.
        include_existing: bool,
    },
    /// Adds or removes dictionary terms.
    Dictionary {
        name: &'a [u8],
        words: &'a [&'a [u8]],
        adds: bool,
    },
}

impl StoredSearch {
    /// Reads the search module's data from a snapshot.
    ///
    /// # Errors
    /// If the format is unknown.
    pub(crate) fn read(&mut self, mut data: ModuleData) -> Result<(), InvalidParts> {
        if data.is_empty() {
            return Ok(());
        }
        if data.type_name == DICT_MODULE_TYPE.0 {
            return self.read_dictionaries(&mut data);
        }
        if data.version != INDEX_MODULE_TYPE.1 {
            return Err(InvalidParts("indexes of another version of Redis's search"));
        }
        self.read_indexes(&mut data)
    }

    fn read_indexes<R: ReadParts>(&mut self, parts: &mut R) -> Result<(), R::Error> {
        for _ in 0..parts.number()? {
            self.indexes.push(read_index(parts)?);
        }
        Ok(())
    }

    fn read_dictionaries<R: ReadParts>(&mut self, parts: &mut R) -> Result<(), R::Error> {
        for _ in 0..parts.number()? {
            let name = text(parts)?;
            let mut terms = Vec::new();
            for _ in 0..parts.number()? {
                terms.push(text(parts)?);
                parts.double()?;
            }
            self.dictionaries.push((name, terms));
        }
        Ok(())
    }

    /// The commands that recreate these definitions.
    pub(crate) fn commands(&self) -> Vec<Vec<Vec<u8>>> {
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

/// Reads a NUL-terminated string.
fn text<R: ReadParts>(parts: &mut R) -> Result<Vec<u8>, R::Error> {
    let mut text = parts.string()?;
    if text.last() == Some(&0) {
        text.pop();
    }
    Ok(text)
}

/// Reads an optional string.
fn read_optional_text<R: ReadParts>(parts: &mut R) -> Result<Option<Vec<u8>>, R::Error> {
    if parts.number()? == 0 { Ok(None) } else { text(parts).map(Some) }
}

fn read_index<R: ReadParts>(parts: &mut R) -> Result<StoredIndex, R::Error> {
    let name = text(parts)?;
    let flags = parts.number()?;
    let mut fields = Vec::new();
    for _ in 0..parts.number()? {
        read_field(parts, &mut fields)?;
    }
    let mut words: Vec<Vec<u8>> = vec![b"ON".to_vec(), text(parts)?];
    let list = |words: &mut Vec<Vec<u8>>, name: &str, items: Vec<Vec<u8>>| {
        words.extend([name.as_bytes().to_vec(), items.len().to_string().into_bytes()]);
        words.extend(items);
    };
    let count = parts.number()?;
    let prefixes = (0..count).map(|_| text(parts)).collect::<Result<Vec<_>, _>>()?;
    list(&mut words, "PREFIX", prefixes);
    for name in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
        if let Some(value) = read_optional_text(parts)? {
            words.extend([name.as_bytes().to_vec(), value]);
        }
    }
    words.extend([b"SCORE".to_vec(), parts.double()?.to_string().into_bytes()]);
    let language = usize::try_from(parts.number()?).ok().and_then(|at| LANGUAGES.get(at));
    let language = language.ok_or(InvalidParts("an index in an unknown language"))?;
    words.extend([b"LANGUAGE".to_vec(), language.as_bytes().to_vec()]);
    if flags & index_bit::STOP_WORDS != 0 {
        let count = parts.number()?;
        let stop_words = (0..count).map(|_| text(parts)).collect::<Result<Vec<_>, _>>()?;
        list(&mut words, "STOPWORDS", stop_words);
    }
    let mut synonyms = Vec::new();
    if flags & index_bit::SYNONYMS != 0 {
        for _ in 0..parts.number()? {
            let word = text(parts)?;
            let count = parts.number()?;
            let groups = (0..count).map(|_| text(parts)).collect::<Result<Vec<_>, _>>()?;
            synonyms.push((word, groups));
        }
    }
    let timeout_ms = parts.number()?;
    if flags & index_bit::TEMPORARY != 0 {
        words.extend([b"TEMPORARY".to_vec(), (timeout_ms / 1000).to_string().into_bytes()]);
    }
    for (is_set, word) in [
        (flags & index_bit::OFFSETS == 0, "NOOFFSETS"),
        (flags & index_bit::FIELDS == 0, "NOFIELDS"),
        (flags & index_bit::FREQUENCIES == 0, "NOFREQS"),
        (flags & (index_bit::HIGHLIGHTS | index_bit::OFFSETS) == index_bit::OFFSETS, "NOHL"),
        (flags & index_bit::MANY_TEXT_FIELDS != 0, "MAXTEXTFIELDS"),
        (flags & index_bit::SKIPS_SCAN != 0, "SKIPINITIALSCAN"),
    ] {
        words.extend(is_set.then(|| word.as_bytes().to_vec()));
    }
    words.push(b"SCHEMA".to_vec());
    words.append(&mut fields);
    let count = parts.number()?;
    let aliases = (0..count).map(|_| text(parts)).collect::<Result<Vec<_>, _>>()?;
    Ok(StoredIndex { name, args: words, aliases, synonyms })
}

fn read_field<R: ReadParts>(parts: &mut R, words: &mut Vec<Vec<u8>>) -> Result<(), R::Error> {
    let name = text(parts)?;
    let source = read_optional_text(parts)?.unwrap_or_else(|| name.clone());
    words.extend([source, b"AS".to_vec(), name]);
    let (kind, options, _sort_index) = (parts.number()?, parts.number()?, parts.number()?);
    let mut push_arg = |word: &str| words.push(word.as_bytes().to_vec());
    match kind {
        kind::TEXT => {
            let _number = parts.number()?;
            push_arg("TEXT");
            push_arg("WEIGHT");
            push_arg(&parts.double()?.to_string());
            if options & field_bit::PHONETIC != 0 {
                push_arg("PHONETIC");
                // Redis uses the same phonetic matcher for all languages.
                push_arg("dm:en");
            }
        }
        kind::NUMERIC => push_arg("NUMERIC"),
        kind::GEO => push_arg("GEO"),
        kind::TAG => {
            let flags = parts.number()?;
            let separator = parts.string()?;
            push_arg("TAG");
            // JSON indexes have no default separator.
            if separator != [0] {
                push_arg("SEPARATOR");
                words.push(separator);
            }
            if flags & 1 != 0 {
                words.push(b"CASESENSITIVE".to_vec());
            }
        }
        kind::VECTOR => read_vector(parts, words)?,
        kind::SHAPE => {
            push_arg("GEOSHAPE");
            push_arg(if parts.number()? == 0 { Surface::Flat } else { Surface::Spherical }.name());
        }
        _ => return Err(InvalidParts("a field of several types").into()),
    }
    for (bit, word) in [
        (field_bit::NO_STEM, "NOSTEM"),
        (field_bit::SUFFIXES, "WITHSUFFIXTRIE"),
        (field_bit::EMPTY, "INDEXEMPTY"),
        (field_bit::MISSING, "INDEXMISSING"),
        (field_bit::SORTABLE, "SORTABLE"),
        (field_bit::UNNORMALIZED, "UNF"),
        (field_bit::NO_INDEX, "NOINDEX"),
    ] {
        // Numeric and geo fields are never normalized.
        let is_set =
            options & bit != 0 && (word != "UNF" || ![kind::NUMERIC, kind::GEO].contains(&kind));
        words.extend(is_set.then(|| word.as_bytes().to_vec()));
    }
    Ok(())
}

const NUMBER_TYPES: &[NumberType] = &[
    NumberType::Float32,
    NumberType::Float64,
    NumberType::BFloat16,
    NumberType::Float16,
    NumberType::Int8,
    NumberType::UInt8,
];
const METRICS: &[Metric] = &[Metric::L2, Metric::InnerProduct, Metric::Cosine];

fn read_vector<R: ReadParts>(parts: &mut R, words: &mut Vec<Vec<u8>>) -> Result<(), R::Error> {
    let _bytes = parts.number()?;
    let mut algorithm = parts.number()?;
    if algorithm == 2 {
        algorithm = parts.number()?;
        let _mode = parts.number()?;
    }
    let number = usize::try_from(parts.number()?).ok().and_then(|at| NUMBER_TYPES.get(at));
    let dimensions = parts.number()?;
    let metric = usize::try_from(parts.number()?).ok().and_then(|at| METRICS.get(at));
    let (Some(number), Some(metric)) = (number, metric) else {
        return Err(InvalidParts("a VECTOR field of an unknown form").into());
    };
    let (_multi, _capacity) = (parts.number()?, parts.number()?);
    let mut options = vec![
        ("TYPE", number.name().to_owned()),
        ("DIM", dimensions.to_string()),
        ("DISTANCE_METRIC", metric.name().to_owned()),
    ];
    if algorithm == 1 {
        for name in ["M", "EF_CONSTRUCTION", "EF_RUNTIME"] {
            options.push((name, parts.number()?.to_string()));
        }
    } else {
        let _block = parts.number()?;
    }
    words.push(b"VECTOR".to_vec());
    words.push(if algorithm == 1 { b"HNSW".to_vec() } else { b"FLAT".to_vec() });
    words.push((options.len() * 2).to_string().into_bytes());
    for (name, value) in options {
        words.extend([name.as_bytes().to_vec(), value.into_bytes()]);
    }
    Ok(())
}

// --- writing

/// Writes a NUL-terminated string.
fn write_text(out: &mut dyn WriteParts, text: &[u8]) {
    out.string(&[text, b"\0"].concat());
}

fn write_optional_text(out: &mut dyn WriteParts, text: Option<&[u8]>) {
    out.number(u64::from(text.is_some()));
    if let Some(text) = text {
        write_text(out, text);
    }
}

impl Search {
    /// Writes all definitions to a snapshot. Call in a barrier action.
    pub(crate) fn save(&self, writer: &mut Writer) {
        let catalog = self.catalog.read();
        if !catalog.indexes.is_empty() {
            writer.module_data(INDEX_MODULE_TYPE, false, |out| write_indexes(out, &catalog));
        }
        if catalog.dictionaries.names().next().is_some() {
            writer.module_data(DICT_MODULE_TYPE, true, |out| catalog.dictionaries.save(out));
        }
    }

    /// All definitions.
    pub(crate) fn stored(&self) -> StoredSearch {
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
    pub(crate) fn change(&self, change: &Change<'_>) -> Result<(), SearchError> {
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
                self.catalog.write().aliases.insert(alias.into(), name.into());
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
    pub(crate) fn apply_loaded(&self, stored: &StoredSearch) -> Result<(), SearchError> {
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
        let aliases = catalog.aliases.iter().filter(|(_, name)| **name == index.name);
        let aliases: Vec<&[u8]> = aliases.map(|(alias, _)| &**alias).collect();
        write_index(out, &index.name, &index.definition(), &aliases);
    }
}

fn index_flags(definition: &Definition) -> u64 {
    let IndexOptions {
        no_offsets,
        no_highlights,
        no_fields,
        no_frequencies,
        many_text_fields,
        skip_initial_scan,
    } = definition.options;
    let any = |predicate: fn(&Field) -> bool| definition.fields.iter().any(predicate);
    let has_suffixes =
        |field: &Field| matches!(&field.kind, FieldKind::Text(options) if options.suffix_trie);
    let has_texts = |field: &Field| {
        matches!(&field.kind, FieldKind::Text(_) | FieldKind::Tag(_)) && !field.index_empty
    };
    let is_phonetic =
        |field: &Field| matches!(&field.kind, FieldKind::Text(options) if options.phonetic);
    let bits = [
        (index_bit::OFFSETS, !no_offsets),
        (index_bit::FIELDS, !no_fields),
        (index_bit::FREQUENCIES, !no_frequencies),
        (index_bit::HIGHLIGHTS, !no_highlights && !no_offsets),
        (index_bit::MANY_TEXT_FIELDS, many_text_fields),
        (index_bit::SKIPS_SCAN, skip_initial_scan),
        (index_bit::STOP_WORDS, definition.stop_words.custom().is_some()),
        (index_bit::TEMPORARY, definition.temporary_seconds.is_some()),
        (index_bit::ALIASES, any(|field| field.name != field.source)),
        (index_bit::VECTORS, any(|field| matches!(field.kind, FieldKind::Vector(_)))),
        (index_bit::SHAPES, any(|field| matches!(field.kind, FieldKind::Shape(_)))),
        (index_bit::SUFFIXES, any(has_suffixes)),
        (index_bit::TEXTS, any(has_texts)),
        (index_bit::PHONETIC, any(is_phonetic)),
        (index_bit::SYNONYMS, definition.synonyms.words().next().is_some()),
    ];
    bits.into_iter().filter(|(_, is_set)| *is_set).map(|(bit, _)| bit).sum()
}

fn write_index(out: &mut dyn WriteParts, name: &[u8], definition: &Definition, aliases: &[&[u8]]) {
    write_text(out, name);
    out.number(index_flags(definition));
    out.number(definition.fields.len() as u64);
    let (mut text_fields, mut sortable_fields) = (0, 0);
    for field in &definition.fields {
        write_field(out, field, &mut text_fields, &mut sortable_fields);
    }
    write_text(out, if definition.key_type == KeyType::Json { b"JSON" } else { b"HASH" });
    out.number(definition.prefixes.len() as u64);
    definition.prefixes.iter().for_each(|prefix| write_text(out, prefix));
    write_optional_text(out, definition.filter.as_deref());
    write_optional_text(out, definition.language_field.as_deref());
    write_optional_text(out, definition.score_field.as_deref());
    write_optional_text(out, definition.payload_field.as_deref());
    out.double(definition.score);
    let language = definition.language.name();
    let number = LANGUAGES.iter().position(|known| *known == language);
    out.number(number.expect("every language has an ID") as u64);
    if let Some(words) = definition.stop_words.custom() {
        out.number(words.len() as u64);
        words.iter().for_each(|word| out.string(word.as_bytes()));
    }
    let synonyms: Vec<_> = definition.synonyms.words().collect();
    if !synonyms.is_empty() {
        out.number(synonyms.len() as u64);
        for (word, groups) in synonyms {
            let groups: Vec<&[u8]> = groups.collect();
            write_text(out, word.as_bytes());
            out.number(groups.len() as u64);
            groups.iter().for_each(|group| write_text(out, group));
        }
    }
    out.number(
        definition.temporary_seconds.map_or(NO_TIMEOUT, |seconds| seconds.saturating_mul(1000)),
    );
    out.number(aliases.len() as u64);
    aliases.iter().for_each(|alias| write_text(out, alias));
}

fn write_field(
    out: &mut dyn WriteParts,
    field: &Field,
    text_fields: &mut u64,
    sortable_fields: &mut u64,
) {
    write_text(out, &field.name);
    write_optional_text(out, (field.name != field.source).then_some(&*field.source));
    let is_phonetic = matches!(&field.kind, FieldKind::Text(options) if options.phonetic);
    let (kind, no_stem, suffixes) = match &field.kind {
        FieldKind::Text(options) => (kind::TEXT, options.no_stem, options.suffix_trie),
        FieldKind::Tag(options) => (kind::TAG, false, options.suffix_trie),
        FieldKind::Numeric => (kind::NUMERIC, false, false),
        FieldKind::Geo => (kind::GEO, false, false),
        FieldKind::Shape(_) => (kind::SHAPE, false, false),
        FieldKind::Vector(_) => (kind::VECTOR, false, false),
    };
    out.number(kind);
    let bits = [
        (field_bit::SORTABLE, field.sortable),
        (field_bit::UNNORMALIZED, field.sortable && field.unnormalized),
        (field_bit::NO_STEM, no_stem),
        (field_bit::NO_INDEX, field.no_index),
        (field_bit::PHONETIC, is_phonetic),
        (field_bit::SUFFIXES, suffixes),
        (field_bit::EMPTY, field.index_empty),
        (field_bit::MISSING, field.index_missing),
    ];
    out.number(bits.into_iter().filter(|(_, is_set)| *is_set).map(|(bit, _)| bit).sum());
    if field.sortable {
        out.number(*sortable_fields);
        *sortable_fields += 1;
    } else {
        out.number(NO_SORT_INDEX);
    }
    match &field.kind {
        FieldKind::Text(options) => {
            out.number(*text_fields);
            out.double(options.weight);
            *text_fields += 1;
        }
        FieldKind::Tag(options) => {
            // The other bits make Redis trim whitespace, which it always does.
            out.number(6 | u64::from(options.case_sensitive));
            out.string(&[options.separator.unwrap_or(0)]);
        }
        FieldKind::Numeric | FieldKind::Geo => {}
        FieldKind::Shape(surface) => out.number(u64::from(*surface == Surface::Spherical)),
        FieldKind::Vector(options) => write_vector(out, options),
    }
}

fn write_vector(out: &mut dyn WriteParts, options: &VectorOptions) {
    let to_id = |found: Option<usize>| found.expect("every variant has an ID") as u64;
    let number = to_id(NUMBER_TYPES.iter().position(|known| *known == options.element_type));
    let metric = to_id(METRICS.iter().position(|known| *known == options.metric));
    out.number((options.dimensions * options.element_type.bytes()) as u64);
    match &options.algorithm {
        VectorAlgorithm::Flat => out.number(0),
        VectorAlgorithm::Hnsw(_) => [2, 1, 0].into_iter().for_each(|number| out.number(number)),
    }
    for part in [number, options.dimensions as u64, metric, 0, VECTOR_CAPACITY] {
        out.number(part);
    }
    match &options.algorithm {
        VectorAlgorithm::Flat => out.number(VECTOR_CAPACITY),
        VectorAlgorithm::Hnsw(hnsw) => {
            for part in [hnsw.links, hnsw.ef_construction, hnsw.ef_runtime] {
                out.number(part as u64);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use slotward_keyspace::EncodingLimits;
    use slotward_rdb::{Event, Preamble, RdbOptions, ReadLimits, Reader};

    use super::*;

    /// Round-trips an index definition through a snapshot.
    fn stored(words: &str) -> StoredIndex {
        let keyspace = Box::leak(Box::new(slotward_keyspace::Keyspace::new(1, 1)));
        let lazy_free = crate::platform::lazy_free::LazyFree::start(Default::default()).unwrap();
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
