//! Decodes the index definitions in a snapshot of Valkey's search module, versions 1.0 to 1.2.
//!
//! Each section is a Protocol Buffers message. The structures below have only the fields that define
//! an index: the indexes themselves are rebuilt from the keys.

use prost::Message;
use slotward_rdb::ModuleData;
use slotward_types::{InvalidParts, ReadParts};

use super::StoredIndex;

/// The newest version of the module whose snapshots are known, one byte for each part.
const VERSION_MAX: u64 = 0x01_02_01;
/// Only these two have the same effect here.
const DEFAULT_PUNCTUATION: &[u8] = br#",.<>{}[]"':;!@#$%^&*()-+=~/\|?"#;
const DEFAULT_STEM_SIZE: u64 = 4;

const INVALID: InvalidParts = InvalidParts("an index of Valkey's search in an unknown format");

#[derive(Message)]
struct Section {
    #[prost(uint32, tag = "2")]
    supplements: u32,
    /// Other sections repeat the indexes, or are of no concern.
    #[prost(message, optional, tag = "3")]
    index: Option<Index>,
}

#[derive(Message)]
struct Index {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    prefixes: Vec<Vec<u8>>,
    #[prost(uint32, tag = "3")]
    key_type: u32,
    #[prost(uint32, tag = "4")]
    language: u32,
    #[prost(message, repeated, tag = "6")]
    fields: Vec<Field>,
    #[prost(uint32, tag = "8")]
    db: u32,
    #[prost(bytes = "vec", tag = "9")]
    punctuation: Vec<u8>,
    #[prost(bool, tag = "10")]
    has_offsets: bool,
    #[prost(bytes = "vec", repeated, tag = "11")]
    stop_words: Vec<Vec<u8>>,
    #[prost(uint64, tag = "12")]
    stem_size_min: u64,
}

#[derive(Message)]
struct Field {
    #[prost(bytes = "vec", tag = "1")]
    alias: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    path: Vec<u8>,
    #[prost(message, optional, tag = "3")]
    kind: Option<Kind>,
}

/// Exactly one is set.
#[derive(Message)]
struct Kind {
    #[prost(message, optional, tag = "1")]
    vector: Option<Vector>,
    #[prost(message, optional, tag = "2")]
    numeric: Option<()>,
    #[prost(message, optional, tag = "3")]
    tag: Option<Tag>,
    #[prost(message, optional, tag = "4")]
    text: Option<Text>,
}

#[derive(Message)]
struct Tag {
    #[prost(bytes = "vec", tag = "1")]
    separator: Vec<u8>,
    #[prost(bool, tag = "2")]
    is_case_sensitive: bool,
}

#[derive(Message)]
struct Text {
    #[prost(bool, tag = "1")]
    has_suffixes: bool,
    #[prost(bool, tag = "2")]
    is_unstemmed: bool,
}

#[derive(Message)]
struct Vector {
    #[prost(uint32, tag = "1")]
    dimensions: u32,
    #[prost(uint32, tag = "3")]
    metric: u32,
    #[prost(uint32, tag = "4")]
    number_type: u32,
    #[prost(message, optional, tag = "6")]
    hnsw: Option<Hnsw>,
    #[prost(message, optional, tag = "7")]
    flat: Option<()>,
}

#[derive(Message)]
struct Hnsw {
    #[prost(uint32, tag = "1")]
    links: u32,
    #[prost(uint32, tag = "2")]
    ef_construction: u32,
    #[prost(uint32, tag = "3")]
    ef_runtime: u32,
}

/// Fails if an index of Valkey would split or stem its text differently from one here.
///
/// # Errors
/// The text names the option.
pub fn check_valkey_text_options(
    punctuation: &[u8],
    stem_size_min: u64,
) -> Result<(), InvalidParts> {
    let sorted = |characters: &[u8]| std::collections::BTreeSet::from_iter(characters.to_vec());
    if sorted(punctuation) != sorted(DEFAULT_PUNCTUATION) {
        return Err(InvalidParts("an index with the option PUNCTUATION is not supported"));
    }
    if ![0, DEFAULT_STEM_SIZE].contains(&stem_size_min) {
        return Err(InvalidParts("an index with the option MINSTEMSIZE is not supported"));
    }
    Ok(())
}

pub(super) fn read_indexes(data: &mut ModuleData) -> Result<Vec<StoredIndex>, InvalidParts> {
    if data.version != 1 || data.number()? > VERSION_MAX {
        return Err(InvalidParts("indexes of a version of Valkey's search after 1.2"));
    }
    let mut indexes = Vec::new();
    for _ in 0..data.number()? {
        let section = Section::decode(&*data.string()?).map_err(|_| INVALID)?;
        for _ in 0..section.supplements {
            let _header = data.string()?;
            while !data.string()?.is_empty() {}
        }
        indexes.extend(section.index.map(convert_index).transpose()?);
    }
    Ok(indexes)
}

fn words(text: &str) -> impl Iterator<Item = Vec<u8>> {
    text.split_whitespace().map(Vec::from)
}

fn push_list(args: &mut Vec<Vec<u8>>, keyword: &str, items: Vec<Vec<u8>>) {
    args.extend(words(&format!("{keyword} {}", items.len())));
    args.extend(items);
}

fn convert_index(index: Index) -> Result<StoredIndex, InvalidParts> {
    if index.db != 0 {
        return Err(InvalidParts("an index in a database other than 0 is not supported"));
    }
    let mut args = Vec::from_iter(words(match (index.key_type, index.language) {
        (1, 0 | 1) => "ON HASH",
        (2, 0 | 1) => "ON JSON",
        _ => return Err(INVALID),
    }));
    if !index.prefixes.is_empty() {
        push_list(&mut args, "PREFIX", index.prefixes);
    }
    if index.fields.iter().any(|field| field.kind.as_ref().is_some_and(|kind| kind.text.is_some()))
    {
        check_valkey_text_options(&index.punctuation, index.stem_size_min)?;
        args.extend(words(if index.has_offsets { "" } else { "NOOFFSETS" }));
        push_list(&mut args, "STOPWORDS", index.stop_words);
    }
    args.push(b"SCHEMA".to_vec());
    let mut fields = index.fields;
    // Valkey's order is that of a hash table. Another one would look like a changed index.
    fields.sort_by(|one, other| one.alias.cmp(&other.alias));
    for field in fields {
        args.extend([field.path, b"AS".to_vec(), field.alias]);
        push_kind(&mut args, field.kind.ok_or(INVALID)?)?;
    }
    Ok(StoredIndex { name: index.name, args, aliases: Vec::new(), synonyms: Vec::new() })
}

fn push_kind(args: &mut Vec<Vec<u8>>, kind: Kind) -> Result<(), InvalidParts> {
    let flag = |is_set: bool, word: &str| is_set.then(|| Vec::from(word));
    match kind {
        Kind { numeric: Some(()), .. } => args.extend(words("NUMERIC")),
        Kind { tag: Some(tag), .. } => {
            args.extend(words("TAG SEPARATOR").chain([tag.separator]));
            args.extend(flag(tag.is_case_sensitive, "CASESENSITIVE"));
        }
        Kind { text: Some(text), .. } => {
            args.extend(words("TEXT").chain(flag(text.is_unstemmed, "NOSTEM")));
            args.extend(flag(text.has_suffixes, "WITHSUFFIXTRIE"));
        }
        Kind { vector: Some(vector), .. } => push_vector(args, &vector)?,
        _ => return Err(INVALID),
    }
    Ok(())
}

fn push_vector(args: &mut Vec<Vec<u8>>, vector: &Vector) -> Result<(), InvalidParts> {
    let metric = match (vector.number_type, vector.metric) {
        (1, 1) => "L2",
        (1, 2) => "IP",
        (1, 3) => "COSINE",
        _ => return Err(INVALID),
    };
    let (algorithm, graph) = match (&vector.hnsw, vector.flat) {
        (Some(Hnsw { links, ef_construction, ef_runtime }), None) => (
            "VECTOR HNSW",
            format!("M {links} EF_CONSTRUCTION {ef_construction} EF_RUNTIME {ef_runtime}"),
        ),
        (None, Some(())) => ("VECTOR FLAT", String::new()),
        _ => return Err(INVALID),
    };
    let options =
        format!("TYPE FLOAT32 DIM {} DISTANCE_METRIC {metric} {graph}", vector.dimensions);
    push_list(args, algorithm, words(&options).collect());
    Ok(())
}
