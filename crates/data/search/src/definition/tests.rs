//! `FT.CREATE` parsing, checked against Redis Stack 7.4.1.

use super::*;

fn parse(words: &str) -> Result<Definition, String> {
    let words: Vec<&[u8]> =
        words.split(' ').map(|word| word.trim_matches('"').as_bytes()).collect();
    Definition::parse(&words).map_err(|error| error.to_string())
}

/// The expected errors are Redis Stack's, verbatim.
#[test]
fn errors_match_redis() {
    for (words, want) in [
        ("FOO SCHEMA t TEXT", "Unknown argument `FOO`"),
        ("ON FOO SCHEMA t TEXT", "Invalid rule type: FOO"),
        ("PREFIX 2 a SCHEMA t TEXT", "Unknown argument `t`"),
        (
            "PREFIX x SCHEMA t TEXT",
            "Bad arguments for PREFIX: Could not convert argument to expected type",
        ),
        ("LANGUAGE foo SCHEMA t TEXT", "Invalid language"),
        ("SCORE 2 SCHEMA t TEXT", "Invalid score"),
        ("SCORE x SCHEMA t TEXT", "Invalid score"),
        (
            "STOPWORDS 999999999 b SCHEMA t TEXT",
            "Bad arguments for STOPWORDS: Expected an argument, but none provided",
        ),
        ("SCHEMA t FOO", "Invalid field type for field `t`"),
        ("SCHEMA u TEXT t", "Field `t` does not have a type"),
        ("SCHEMA u TEXT t AS", "AS requires an argument"),
        (
            "SCHEMA t TEXT WEIGHT x",
            "Bad arguments for weight: Could not convert argument to expected type",
        ),
        ("SCHEMA t TAG SEPARATOR", "SEPARATOR requires an argument"),
        ("SCHEMA t TAG SEPARATOR ab", "Tag separator must be a single character. Got `ab`"),
        ("SCHEMA t TAG SEPARATOR \"\"", "Tag separator must be a single character. Got ``"),
        ("SCHEMA t TEXT t TEXT", "Duplicate field in schema - t"),
        ("SCHEMA t NUMERIC NOSTEM", "Field `NOSTEM` does not have a type"),
        ("SCHEMA t TEXT PHONETIC", "PHONETIC requires an argument"),
        (
            "SCHEMA t TEXT PHONETIC dm:de",
            "Matcher Format: <2 chars algorithm>:<2 chars language>. Support algorithms: double \
             metaphone (dm). Supported languages: English (en), French (fr), Portuguese (pt) and \
             Spanish (es)",
        ),
        ("SCHEMA t GEOSHAPE ROUND", "Field `ROUND` does not have a type"),
        ("SCHEMA t TEXT SORTABLE WEIGHT 2", "Invalid field type for field `WEIGHT`"),
        (
            "SCHEMA t NUMERIC INDEXMISSING SORTABLE NOINDEX",
            "'Field `t` cannot be defined with both `NOINDEX` and `INDEXMISSING`'",
        ),
        (
            "SCHEMA t VECTOR",
            "Bad arguments for vector similarity algorithm: Expected an argument, but none provided",
        ),
        ("SCHEMA t VECTOR FOO", "Bad arguments for vector similarity algorithm: Unknown argument"),
        (
            "SCHEMA t VECTOR FLAT 0",
            "Missing mandatory parameter: cannot create FLAT index without specifying TYPE argument",
        ),
        ("SCHEMA t VECTOR FLAT 6 TYPE FLOAT32 DIM 2", "Expected 6 parameters but got 4"),
        (
            "SCHEMA t VECTOR FLAT 2 TYPE FLOAT8",
            "Bad arguments for vector similarity FLAT index type: Unknown argument",
        ),
        (
            "SCHEMA t VECTOR FLAT 2 DIM 0",
            "Bad arguments for vector similarity FLAT index dim: Value is outside acceptable bounds",
        ),
        ("SCHEMA t VECTOR FLAT 2 M 3", "Bad arguments for algorithm FLAT: M"),
        (
            "SCHEMA t VECTOR HNSW 2 M x",
            "Bad arguments for vector similarity HNSW index m: Could not convert argument to expected type",
        ),
        (
            "SCHEMA t VECTOR HNSW 2 EPSILON -1",
            "Bad arguments for vector similarity HNSW index epsilon: Value is outside acceptable bounds",
        ),
    ] {
        assert_eq!(parse(words).unwrap_err(), want, "{words}");
    }
}

#[test]
fn options_are_parsed() {
    let definition = parse(
        "ON JSON PREFIX 2 a: b: LANGUAGE German SCORE 0.5 NOFREQS STOPWORDS 1 foo SCHEMA $.t AS t TEXT \
         NOSTEM WEIGHT 3 INDEXMISSING SORTABLE g TAG SEPARATOR ; CASESENSITIVE NOINDEX weight NUMERIC \
         v VECTOR HNSW 8 TYPE FLOAT64 DIM 3 DISTANCE_METRIC COSINE M 5 w TEXT",
    )
    .unwrap();
    assert_eq!(definition.key_type, KeyType::Json);
    assert!(definition.covers(b"b:1") && !definition.covers(b"c"));
    assert_eq!((definition.language, definition.score), (Language::German, 0.5));
    assert!(definition.options.no_frequencies && definition.stop_words.contains("foo"));
    let kinds: Vec<_> = definition.fields.iter().map(|field| field.kind.name()).collect();
    assert_eq!(kinds, ["TEXT", "TAG", "NUMERIC", "VECTOR", "TEXT"]);
    let text = &definition.fields[0];
    assert_eq!((&*text.source, &*text.name), (&b"$.t"[..], &b"t"[..]));
    assert!(text.sortable && text.unnormalized && text.index_missing);
    let FieldKind::Text(options) = &definition.fields[4].kind else { panic!("w is a text field") };
    assert_eq!(options.bit, 1);
    let FieldKind::Vector(options) = &definition.fields[3].kind else { panic!("v is a vector") };
    assert_eq!((options.bytes(), options.metric), (24, Metric::Cosine));
}

#[test]
fn failed_alter_changes_nothing() {
    let mut definition = parse("SCHEMA t TEXT").unwrap();
    let before = definition.clone();
    let words: [&[u8]; 4] = [b"n", b"NUMERIC", b"t", b"TAG"];
    assert!(definition.extend(&words).is_err());
    assert_eq!(definition, before);
    assert!(definition.extend(&words[..2]).is_ok());
    assert_eq!(definition.fields.len(), 2);
}

#[test]
fn fields_are_limited() {
    let words = |kind: &str, count: usize| {
        (0..count).map(|n| format!(" f{n} {kind}")).fold("SCHEMA".to_owned(), |all, one| all + &one)
    };
    assert_eq!(parse(&words("TEXT", 129)).unwrap_err(), "Schema is limited to 128 TEXT fields");
    assert_eq!(parse(&words("TAG", 1025)).unwrap_err(), "Schema is limited to 1024 fields");
    assert_eq!(parse(&words("TAG", 1024)).unwrap().fields.len(), 1024);
}
