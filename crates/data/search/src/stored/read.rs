//! Decodes serialized definitions into `FT.CREATE` arguments.

use slotward_rdb::ModuleData;
use slotward_types::{InvalidParts, ReadParts};

use super::format::{
    DICT_MODULE_TYPE, INDEX_MODULE_TYPE, LANGUAGES, METRICS, NUMBER_TYPES, field_bit, index_bit,
    kind, since,
};
use super::{StoredIndex, StoredSearch, valkey};
use crate::Surface;

impl StoredSearch {
    /// Reads the search module's data from a snapshot.
    ///
    /// # Errors
    /// If the format is unknown.
    pub fn read(&mut self, mut data: ModuleData) -> Result<(), InvalidParts> {
        if data.is_empty() {
            return Ok(());
        }
        if data.type_name == DICT_MODULE_TYPE.0 {
            return self.read_dictionaries(&mut data);
        }
        let version = data.version;
        let indexes = if data.type_name == ModuleData::VALKEY_SEARCH {
            valkey::read_indexes(&mut data)?
        } else if (INDEX_MODULE_TYPE.1..=since::NEWEST).contains(&version) {
            (0..data.number()?).map(|_| read_index(&mut data, version)).collect::<Result<_, _>>()?
        } else {
            return Err(InvalidParts("indexes of a Redis before Redis Stack 7.4, or after 8.10"));
        };
        // Redis's indexes on disk have further parts, which nothing announces.
        if !data.is_empty() {
            return Err(InvalidParts("indexes with data in an unknown format"));
        }
        self.indexes.extend(indexes);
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

fn read_index<R: ReadParts>(parts: &mut R, version: u64) -> Result<StoredIndex, R::Error> {
    let name = text(parts)?;
    let flags = parts.number()?;
    let mut fields = Vec::new();
    for _ in 0..parts.number()? {
        read_field(parts, version, &mut fields)?;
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
    let language = language.ok_or(InvalidParts(
        "an index in a language that is not supported, such as Malay or Tagalog",
    ))?;
    words.extend([b"LANGUAGE".to_vec(), language.as_bytes().to_vec()]);
    if version >= since::INDEX_ALL {
        let _indexes_all = parts.number()?;
    }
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

fn read_field<R: ReadParts>(
    parts: &mut R,
    version: u64,
    words: &mut Vec<Vec<u8>>,
) -> Result<(), R::Error> {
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
        kind::VECTOR => read_vector(parts, version, words)?,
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

fn read_vector<R: ReadParts>(
    parts: &mut R,
    version: u64,
    words: &mut Vec<Vec<u8>>,
) -> Result<(), R::Error> {
    const UNKNOWN: InvalidParts = InvalidParts("a VECTOR field of an unknown form");
    const TIERED: u64 = 2;
    let _bytes = parts.number()?;
    let mut algorithm = parts.number()?;
    if algorithm == TIERED {
        algorithm = parts.number()?;
        let _threshold = parts.number()?;
    }
    let number = usize::try_from(parts.number()?).ok().and_then(|at| NUMBER_TYPES.get(at));
    let dimensions = parts.number()?;
    let metric = usize::try_from(parts.number()?).ok().and_then(|at| METRICS.get(at));
    let (number, metric) = number.zip(metric).ok_or(UNKNOWN)?;
    let _multi = parts.number()?;
    let is_old = version < since::VAMANA;
    // The numbers that follow. Those without a name have no effect here.
    let (name, numbers): (_, &[&str]) = match algorithm {
        0 if is_old => ("FLAT", &["", ""]),
        0 => ("FLAT", &[]),
        1 if is_old => ("HNSW", &["", "M", "EF_CONSTRUCTION", "EF_RUNTIME"]),
        1 => ("HNSW", &["M", "EF_CONSTRUCTION", "EF_RUNTIME"]),
        3 if !is_old => (
            "SVS-VAMANA",
            &["", "GRAPH_MAX_DEGREE", "CONSTRUCTION_WINDOW_SIZE", "", "SEARCH_WINDOW_SIZE"],
        ),
        _ => return Err(UNKNOWN.into()),
    };
    let mut options = vec![
        ("TYPE", number.name().to_owned()),
        ("DIM", dimensions.to_string()),
        ("DISTANCE_METRIC", metric.name().to_owned()),
    ];
    for option in numbers {
        options.push((option, parts.number()?.to_string()));
    }
    if !is_old && name != "FLAT" {
        options.push(("EPSILON", parts.double()?.to_string()));
    }
    if version >= since::RERANK && name == "HNSW" {
        let _reranks = parts.number()?;
    }
    // Zero stands for the default.
    options.retain(|(option, value)| !option.is_empty() && value != "0");
    words.extend(["VECTOR", name, &(options.len() * 2).to_string()].map(Vec::from));
    for (option, value) in options {
        words.extend([option.into(), value.into_bytes()]);
    }
    Ok(())
}
