//! Rebuilds index definitions from `FT.INFO`, for sources whose snapshots are unavailable or in an
//! unknown format. An option that is not understood is an error, since the index would differ.

use std::collections::BTreeSet;

use anyhow::{Context, bail};
use slotward_admin_client::client::{Client, has_code};
use slotward_resp::{ErrorCode, Value};
use slotward_search::check_valkey_text_options;

use super::side::is_refusal;
use crate::backup::state::{Argv, strings};

/// What these commands do not reveal.
pub(super) const HIDDEN: &str = "dictionaries, the index options PHONETIC, TEMPORARY, SKIPINITIALSCAN, EPSILON and \
    SEARCH_WINDOW_SIZE, and before Redis 8.10 also EF_RUNTIME and aliases (FT.INFO does not show them)";

/// Entries of `index_definition`, and their keywords.
const INDEX_OPTIONS: [(&str, &str); 7] = [
    ("key_type", "ON"),
    ("filter", "FILTER"),
    ("default_language", "LANGUAGE"),
    ("language_field", "LANGUAGE_FIELD"),
    ("default_score", "SCORE"),
    ("score_field", "SCORE_FIELD"),
    ("payload_field", "PAYLOAD_FIELD"),
];

/// Entries of a vector field, and their keywords.
const VECTOR_OPTIONS: [(&str, &str); 13] = [
    ("data_type", "TYPE"),
    ("dim", "DIM"),
    ("dimensions", "DIM"),
    ("distance_metric", "DISTANCE_METRIC"),
    ("M", "M"),
    ("m", "M"),
    ("ef_construction", "EF_CONSTRUCTION"),
    ("ef_runtime", "EF_RUNTIME"),
    ("graph_max_degree", "GRAPH_MAX_DEGREE"),
    ("construction_window_size", "CONSTRUCTION_WINDOW_SIZE"),
    ("compression", "COMPRESSION"),
    ("training_threshold", "TRAINING_THRESHOLD"),
    ("reduced_dim", "REDUCE"),
];

/// A field's flags, in an order that `FT.CREATE` accepts. `FT.INFO` has another.
const FLAGS: [&str; 8] = [
    "CASESENSITIVE",
    "NOSTEM",
    "WITHSUFFIXTRIE",
    "INDEXEMPTY",
    "INDEXMISSING",
    "SORTABLE",
    "UNF",
    "NOINDEX",
];

/// The flags that Valkey lists with a value of 0 or 1, and their keywords.
const VALUED_FLAGS: [(&str, &str); 3] = [
    ("CASESENSITIVE", "CASESENSITIVE"),
    ("NO_STEM", "NOSTEM"),
    ("WITH_SUFFIX_TRIE", "WITHSUFFIXTRIE"),
];

/// Valkey's statistics of a field, and its hints for allocation.
const IGNORED: [&str; 4] = ["user_indexed_memory", "size", "capacity", "block_size"];

/// The commands that create an index with its synonyms and aliases.
pub(super) fn read(client: &mut Client, name: &[u8]) -> anyhow::Result<Vec<Argv>> {
    let info = client.call_bytes(&[b"FT.INFO", name])?;
    let create =
        create_command(name, &info).with_context(|| format!("index {}", name.escape_ascii()))?;
    let mut ask = |command: &[u8]| match client
        .call_bytes(&[command, name])
        .map_err(anyhow::Error::from)
    {
        Err(error) if is_refusal(&error) && !has_code(&error, ErrorCode::NoPerm) => Ok(Value::Null),
        reply => reply,
    };
    // Sorted, so that a new order of the replies does not look like a change.
    let mut rest = BTreeSet::new();
    for pair in ask(b"FT.SYNDUMP")?.as_array().unwrap_or_default().as_chunks::<2>().0 {
        for group in strings(&pair[1]) {
            rest.insert(vec![b"FT.SYNUPDATE".to_vec(), name.to_vec(), group, word(&pair[0])?]);
        }
    }
    for alias in strings(&ask(b"FT.ALIASLIST")?) {
        rest.insert(vec![b"FT.ALIASADD".to_vec(), alias, name.to_vec()]);
    }
    Ok([create].into_iter().chain(rest).collect())
}

fn create_command(name: &[u8], info: &Value) -> anyhow::Result<Argv> {
    let mut words = vec![b"FT.CREATE".to_vec(), name.to_vec()];
    let definition = entry(info, "index_definition").context("FT.INFO has no index_definition")?;
    for pair in definition.as_array().unwrap_or_default().as_chunks::<2>().0 {
        let value = &pair[1];
        match pair[0].as_str().unwrap_or_default() {
            "prefixes" if strings(value).is_empty() => {}
            "prefixes" => push_list(&mut words, b"PREFIX", strings(value)),
            // It only makes the query `*` faster.
            "indexes_all" => {}
            option => words.extend([keyword(&INDEX_OPTIONS, option)?, word(value)?]),
        }
    }
    if entry(definition, "default_score").is_none() {
        words.extend(["SCORE", "0"].map(Vec::from));
    }
    words.extend(entry(info, "index_options").map(strings).unwrap_or_default());
    if let Some(list) = entry(info, "stopwords_list").or(entry(info, "stop_words")) {
        push_list(&mut words, b"STOPWORDS", strings(list));
    }
    push_valkey_text_options(&mut words, info)?;
    words.push(b"SCHEMA".to_vec());
    let fields = entry(info, "attributes").and_then(Value::as_array);
    let mut fields = Vec::from_iter(fields.context("FT.INFO has no attributes")?);
    // Only Valkey has this entry. Its order of the fields is that of a hash table, and another one
    // would look like a changed index.
    if entry(info, "mutation_queue_size").is_some() {
        fields.sort_by_key(|field| entry(field, "attribute").and_then(Value::as_bytes));
    }
    for field in fields {
        push_field(&mut words, field.as_array().unwrap_or_default())?;
    }
    Ok(words)
}

/// Valkey lists these for an index that has a text field.
fn push_valkey_text_options(words: &mut Argv, info: &Value) -> anyhow::Result<()> {
    let Some(punctuation) = entry(info, "punctuation") else { return Ok(()) };
    let number = |name| {
        let value = word(entry(info, name)?).ok()?;
        str::from_utf8(&value).ok()?.parse::<u64>().ok()
    };
    let language = entry(info, "language").and_then(Value::as_str).unwrap_or("english");
    words.extend(["LANGUAGE", language].map(Vec::from));
    words.extend((number("with_offsets") == Some(0)).then(|| b"NOOFFSETS".to_vec()));
    Ok(check_valkey_text_options(&word(punctuation)?, number("min_stem_size").unwrap_or(0))?)
}

/// Lifts the entries that Valkey 1.0 and 1.2 nest in a vector field to the level of the others.
fn flatten<'v>(entries: &'v [Value], flat: &mut Vec<&'v Value>) {
    for value in entries {
        let Some(nested) = value.as_array() else {
            flat.push(value);
            continue;
        };
        flat.pop_if(|label| matches!(label.as_str(), Some("index" | "algorithm")));
        flatten(nested, flat);
    }
}

fn push_field(words: &mut Argv, field: &[Value]) -> anyhow::Result<()> {
    let [_, path, _, name, entries @ ..] = field else { bail!("a field has an unknown format") };
    words.extend([word(path)?, b"AS".to_vec(), word(name)?]);
    let mut options = Vec::new();
    flatten(entries, &mut options);
    let mut options = options.into_iter().peekable();
    let mut kind = None;
    let mut flags = Vec::new();
    let mut algorithm = None;
    let mut parameters = Vec::new();
    while let Some(option) = options.next() {
        let option = option.as_str().unwrap_or_default();
        if let Some((_, flag)) = VALUED_FLAGS.iter().find(|(label, _)| *label == option)
            && let Some(value) =
                options.next_if(|value| word(value).is_ok_and(|it| it == b"0" || it == b"1"))
        {
            flags.extend((word(value)? == b"1").then_some(*flag));
            continue;
        }
        if FLAGS.contains(&option) {
            flags.push(option);
            continue;
        }
        let value = options.next().and_then(|value| word(value).ok());
        let value = value.with_context(|| format!("the option {option:?} is not supported"))?;
        match option {
            _ if IGNORED.contains(&option) => {}
            "type" => words.push(kind.insert(value).clone()),
            // These stand for the default, and `FT.CREATE` does not accept them.
            "SEPARATOR" if value.is_empty() => {}
            "compression" if value == b"NO_COMPRESSION" => {}
            "WEIGHT" | "SEPARATOR" => words.extend([option.into(), value]),
            "coord_system" => words.push(value),
            "algorithm" | "name" => algorithm = Some(value),
            _ => parameters.extend([keyword(&VECTOR_OPTIONS, option)?, value]),
        }
    }
    if kind.context("a field has no type")? == b"VECTOR" {
        push_list(
            words,
            &algorithm.context("FT.INFO does not show a vector field's parameters")?,
            parameters,
        );
    }
    words.extend(FLAGS.into_iter().filter(|flag| flags.contains(flag)).map(Vec::from));
    Ok(())
}

fn push_list(words: &mut Argv, keyword: &[u8], items: Argv) {
    words.extend([keyword.to_vec(), items.len().to_string().into()]);
    words.extend(items);
}

fn keyword(table: &[(&str, &str)], option: &str) -> anyhow::Result<Vec<u8>> {
    let found = table.iter().find(|(name, _)| *name == option);
    found
        .map(|(_, keyword)| Vec::from(*keyword))
        .with_context(|| format!("the option {option:?} is not supported"))
}

fn entry<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    Some(&map.as_array()?.as_chunks::<2>().0.iter().find(|pair| pair[0].as_str() == Some(name))?[1])
}

fn word(value: &Value) -> anyhow::Result<Vec<u8>> {
    match value {
        Value::Integer(number) => Ok(number.to_string().into()),
        _ => value.as_bytes().map(Vec::from).context("a value has an unknown format"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(field: &str) -> anyhow::Result<String> {
        let text = |word: &str| word.parse().map_or(Value::Simple(word.to_owned()), Value::Integer);
        let list = |words: &str| Value::Array(words.split(' ').map(text).collect());
        let info = Value::Array(vec![
            text("index_definition"),
            list("key_type HASH default_score 1 indexes_all false"),
            text("attributes"),
            Value::Array(vec![list(&format!("identifier f attribute f type {field}"))]),
        ]);
        let command = String::from_utf8(create_command(b"i", &info)?.join(&b' '))?;
        Ok(command.replace("FT.CREATE i ON HASH SCORE 1 SCHEMA f AS f ", ""))
    }

    #[test]
    fn options_of_redis_8_are_converted_or_refused() {
        for (field, want) in [
            (
                "TEXT WEIGHT 2 SORTABLE UNF NOSTEM INDEXEMPTY",
                "TEXT WEIGHT 2 NOSTEM INDEXEMPTY SORTABLE UNF",
            ),
            (
                "VECTOR algorithm HNSW dim 4 ef_runtime 7 INDEXMISSING",
                "VECTOR HNSW 4 DIM 4 EF_RUNTIME 7 INDEXMISSING",
            ),
            (
                "VECTOR algorithm SVS-VAMANA graph_max_degree 32 compression NO_COMPRESSION",
                "VECTOR SVS-VAMANA 2 GRAPH_MAX_DEGREE 32",
            ),
        ] {
            assert_eq!(convert(field).unwrap(), want);
        }
        for field in ["TEXT NOVEL", "TEXT NOVEL 1", "VECTOR"] {
            assert!(convert(field).is_err(), "{field}");
        }
    }
}
