//! Query parsing, checked against Redis Stack's replies.

use super::*;
use crate::definition::Definition;

fn definition() -> Definition {
    let words = "SCHEMA t TEXT u TEXT WEIGHT 2 s TEXT NOSTEM n NUMERIC g TAG loc GEO v VECTOR FLAT 6 TYPE \
                 FLOAT32 DIM 2 DISTANCE_METRIC L2 m TAG INDEXMISSING";
    Definition::parse(&words.split_whitespace().map(str::as_bytes).collect::<Vec<_>>()).unwrap()
}

fn explain(dialect: u64, query: &str) -> String {
    let params: [(&[u8], &[u8]); 4] =
        [(b"a", b"foo"), (b"b", b"12345678"), (b"k", b"5"), (b"x", b"1.5")];
    let dialect = Dialect::new(dialect).unwrap();
    let options = QueryOptions { dialect, params: &params, ..QueryOptions::default() };
    let definition = definition();
    let answer = match Query::parse(query.as_bytes(), &definition, &options) {
        Ok(query) => query.explain(&definition),
        Err(error) => format!("(error) {error}"),
    };
    answer.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn queries_parse_as_in_redis() {
    let mut lines = include_str!("explained.txt").lines().skip(1);
    let mut wrong = Vec::new();
    while let (Some(input), Some(want)) = (lines.next(), lines.next()) {
        let (dialect, query) = input.split_once(' ').unwrap();
        let found = explain(dialect.parse().unwrap(), query);
        if found != want.trim() {
            wrong.push(format!("{input}\n  {found}\n  {}", want.trim()));
        }
    }
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn punctuation_in_tags_is_literal() {
    for (query, want) in [
        (r"@g:{a@b.com | 5.5 | a\-b | x-y}", "TAG:@g { a@b.com 5.5 a-b x-y }"),
        (r#"@g:{"a | b"}"#, "TAG:@g { INTERSECT { a | b } }"),
    ] {
        assert_eq!(explain(2, query), want);
    }
}

#[test]
fn each_word_of_a_tag_can_be_a_parameter() {
    for (query, want) in [
        ("@g:{$a  $k}", "@g:{foo 5}"),
        ("@g:{$a 5 | x $k*}", "@g:{foo 5 | x 5*}"),
        ("@g:{US$a $ 1}", r"@g:{US\$a \$ 1}"),
    ] {
        assert_eq!(explain(2, query), explain(2, want));
        assert!(explain(2, query).starts_with("TAG"), "{query}");
    }
}

#[test]
fn query_vector_size_must_match_field() {
    assert_eq!(
        explain(2, "*=>[KNN 3 @v $a]"),
        "(error) Error parsing vector similarity query: query vector blob size (3) does not match \
         index's expected size (8)."
    );
}

/// Expected replies are from Redis Stack. The first field is `FLAT`, the second `HNSW`.
#[test]
fn options_of_vector_searches_are_checked() {
    let words = "SCHEMA f VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 h VECTOR HNSW 6 TYPE FLOAT32 \
                 DIM 1 DISTANCE_METRIC L2 t TEXT n NUMERIC";
    let definition = Definition::parse(&crate::tests::words(words)).unwrap();
    let params: [(&[u8], &[u8]); 1] = [(b"v", b"1234")];
    let options =
        QueryOptions { dialect: Dialect::Two, params: &params, ..QueryOptions::default() };
    for (query, want) in [
        ("*=>[KNN 2 @f $v EF_RUNTIME 10]", "Invalid option"),
        ("*=>[KNN 2 @h $v EF_RUNTIME 10]", ""),
        ("*=>[KNN 2 @h $v EF_RUNTIME 0]", "Invalid value was given"),
        ("*=>[KNN 2 @h $v FOO 1]", "Invalid option"),
        (
            "*=>[KNN 2 @h $v HYBRID_POLICY BATCHES]",
            "hybrid query attributes were sent for a non-hybrid query",
        ),
        ("(x)=>[KNN 2 @h $v HYBRID_POLICY BATCHES BATCH_SIZE 2]", ""),
        (
            "(x)=>[KNN 2 @h $v HYBRID_POLICY ADHOC_BF BATCH_SIZE 2]",
            "'batch size' is irrelevant for 'ADHOC_BF' policy",
        ),
        (
            "(x)=>[KNN 2 @h $v HYBRID_POLICY ADHOC_BF EF_RUNTIME 10]",
            "'EF_RUNTIME' is irrelevant for 'ADHOC_BF' policy",
        ),
        ("(x)=>[KNN 2 @h $v BATCH_SIZE 0]", "Invalid value was given"),
        ("(x)=>[KNN 2 @h $v HYBRID_POLICY FOO]", "invalid hybrid policy was given"),
        ("(x)=>[KNN 2 @h $v EF_RUNTIME 10 EF_RUNTIME 20]", "Parameter was specified twice"),
        (
            "(x)=>[KNN 2 @h $v EPSILON 0.1]",
            "range query attributes were sent for a non-range query",
        ),
        ("*=>[KNN 2 @h $v AS n]", "Property `n` already exists in schema"),
        (
            "*=>[KNN 2 @h $v AS d]=>{$YIELD_DISTANCE_AS: e}",
            "Distance field was specified twice for vector query: d and e",
        ),
        ("*=>[KNN 2 @h $v]=>{$EF_RUNTIME: 10; $YIELD_DISTANCE_AS: e}", ""),
        ("*=>[KNN 2 @h $v]=>{$FOO: 10}", "Invalid attribute FOO"),
        ("@h:[VECTOR_RANGE 2 $v]=>{$YIELD_DISTANCE_AS: d; $EPSILON: 0.5}", ""),
        ("@h:[VECTOR_RANGE 2 $v]=>{$EPSILON: 0}", "Invalid value was given"),
        ("@f:[VECTOR_RANGE 2 $v]=>{$EPSILON: 0.5}", "Invalid option"),
        ("@h:[VECTOR_RANGE 2 $v]=>{$EF_RUNTIME: 5}", "Invalid option"),
        (
            "@h:[VECTOR_RANGE 2 $v]=>{$YIELD_DISTANCE_AS: n}",
            "Property `n` already exists in schema",
        ),
        ("@h:[VECTOR_RANGE 2 $v]=>{$FOO: d}", "Invalid attribute FOO"),
        (
            "(@h:[VECTOR_RANGE 2 $v]=>{$YIELD_DISTANCE_AS: d})=>[KNN 2 @f $v AS d]",
            "Property `d` specified more than once",
        ),
    ] {
        let found = Query::parse(query.as_bytes(), &definition, &options);
        let found = found.map_or_else(|error| error.to_string(), |_| String::new());
        let found = found.trim_start_matches("Error parsing vector similarity parameters: ");
        assert_eq!(found, want, "{query}");
    }
}

#[test]
fn query_stack_and_memory_are_bounded() {
    for (part, close) in [("(", ")"), ("-", ""), ("@t:(", ")"), ("~", "")] {
        // Dialect 2 does not allow nested fields.
        for dialect in 1..=if part.starts_with('@') { 1 } else { 2 } {
            let query = part.repeat(100_000) + "a" + &close.repeat(100_000);
            assert_eq!(explain(dialect, &query), "(error) Query is nested too deeply", "{part}");
        }
    }
    for (query, want) in [
        ("a ".repeat(60_000), "(error) Query has more than 50000 parts"),
        (format!("@g:{{{}a}}", "a*|".repeat(60_000)), "(error) Query has more than 50000 parts"),
        (format!("@g:{{{}a}}", "a|".repeat(1_100_000)), "(error) Query has more than 1000000 tags"),
    ] {
        assert_eq!(explain(2, &query), want);
    }
}

proptest::proptest! {
    #[test]
    fn parser_never_panics(
        parts in proptest::collection::vec(
            proptest::sample::select(vec![
                "a", "the", "hello", " ", "|", "(", ")", "-", "~", "@t", "@n", "@g", ":", "[", "]", "{", "}",
                "\"", "*", "%", "=>", "$a", "$", "1", "KNN", "VECTOR_RANGE", "@v", "w'", "'", "\\", ";",
                "$weight", "==", "<", "ä", "ismissing", ",", "_",
            ]),
            0..24,
        ),
        dialect in 1u64..5,
    ) {
        explain(dialect, &parts.concat());
    }
}
