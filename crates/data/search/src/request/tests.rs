//! Requests and errors, checked against Redis Stack.

use super::*;
use crate::tests::{Bench, words};
use crate::*;

fn bench() -> Bench {
    let mut bench = Bench::new("SCHEMA t TEXT SORTABLE n NUMERIC SORTABLE g TAG loc GEO");
    bench.set("a", "t=Hello world|n=1|g=x,y|loc=1,1").unwrap();
    bench.set("b", "t=hello there|n=2|g=z|loc=2,2").unwrap();
    bench
}

fn search(arguments: &str) -> Result<SearchRequest, SearchError> {
    let definition = Definition::parse(&words("SCHEMA t TEXT n NUMERIC g TAG loc GEO")).unwrap();
    SearchRequest::parse(&words(arguments), &definition, &Settings::default())
}

fn aggregate(arguments: &str) -> Result<AggregateRequest, SearchError> {
    let definition = Definition::parse(&words("SCHEMA t TEXT n NUMERIC g TAG")).unwrap();
    AggregateRequest::parse(&words(arguments), &definition, &Settings::default(), 5)
}

/// The keys of the matching documents, in order.
fn matching_keys(bench: &Bench, arguments: &str) -> String {
    let definition = bench.index.definition();
    let request = SearchRequest::parse(&words(arguments), definition, &Settings::default());
    let request = request.unwrap();
    let (mut run, mut hits) = (request.run(&bench.index), request.hits());
    if let Some(keys) = &request.options.in_keys {
        run.only(keys.iter().filter_map(|key| bench.number(key)));
    }
    let mut batch = Batch::default();
    while run.step(&bench.index, 1, &mut batch) {
        hits.add(&mut batch);
    }
    hits.add(&mut batch);
    hits.finish().iter().map(|row| bench.key(row)).collect()
}

#[test]
fn options_filter_documents() {
    let bench = bench();
    for (options, want) in [
        ("hello", "ab"),
        ("hello SORTBY n DESC", "ba"),
        ("hello SORTBY t", "ba"),
        ("hello LIMIT 1 1", "b"),
        ("hello LIMIT 1 1 SORTBY n DESC", "a"),
        ("hello FILTER n 1 1", "a"),
        ("* FILTER n (1 +inf", "b"),
        ("the FILTER n 1 1", ""),
        ("hello FILTER n 1 2 FILTER n 2 2", "b"),
        ("hello FILTER t 1 2", ""),
        ("hello FILTER none 1 2", ""),
        ("hello GEOFILTER loc 1 1 10 km", "a"),
        ("hello INKEYS 2 b none", "b"),
        ("* INKEYS 0", ""),
        ("hello INFIELDS 1 none", ""),
        ("hello INFIELDS 0", "ab"),
        ("$word PARAMS 2 word world DIALECT 2", "a"),
    ] {
        assert_eq!(matching_keys(&bench, options), want, "{options}");
    }
}

/// As in Redis 8.
#[test]
fn normalizing_scorers_cap_scores_at_one() {
    let mut bench = Bench::new("SCHEMA t TEXT");
    for (key, text) in [("a", "fox"), ("b", "fox fox dog dog"), ("c", "dog")] {
        bench.set(key, &format!("t={text}")).unwrap();
    }
    let scores = |scorer: &str| -> Vec<f64> {
        let arguments = format!("fox SCORER {scorer}");
        let definition = bench.index.definition();
        let request = SearchRequest::parse(&words(&arguments), definition, &Settings::default());
        let (mut run, mut hits, mut batch) = {
            let request = request.unwrap();
            (request.run(&bench.index), request.hits(), Batch::default())
        };
        while run.step(&bench.index, 1, &mut batch) {}
        hits.add(&mut batch);
        hits.finish().iter().map(|row| row.score).collect()
    };
    let plain = scores("BM25STD");
    assert_eq!(scores("BM25STD.NORM"), [1.0, plain[1] / plain[0]]);
    assert_eq!(scores("BM25STD.TANH"), [(plain[0] / 4.0).tanh(), (plain[1] / 4.0).tanh()]);
}

#[test]
fn payloads_are_scored_by_hamming_distance() {
    let mut bench = Bench::new("PAYLOAD_FIELD p SCHEMA t TEXT");
    for (key, payload) in [("a", "aaaa"), ("b", "aaab"), ("c", "aaa"), ("d", "aabb")] {
        bench.set(key, &format!("t=x|p={payload}")).unwrap();
    }
    assert_eq!(matching_keys(&bench, "x SCORER HAMMING PAYLOAD aabb LIMIT 0 3"), "dba");
    assert_eq!(matching_keys(&bench, "x SCORER HAMMING"), "abcd");
}

#[test]
fn search_errors_match_redis() {
    for (options, want) in [
        ("FOO", "Unknown argument `FOO` at position 1 for <main>"),
        ("NOCONTENT LIMIT 0 1 FOO", "Unknown argument `FOO` at position 5 for <main>"),
        ("LIMIT 1", "LIMIT requires two arguments"),
        ("LIMIT 0 -1", "LIMIT needs two numeric arguments"),
        ("LIMIT 0 1000001", "LIMIT exceeds maximum of 1000000"),
        ("LIMIT 1000001 1", "OFFSET exceeds maximum of 1000000"),
        ("SORTBY", "Bad SORTBY arguments"),
        ("SORTBY @n", "Property `@n` not loaded nor in schema"),
        ("SORTBY n SORTBY t", "Multiple SORTBY steps are not allowed"),
        ("RETURN", "Bad arguments for RETURN: Expected an argument, but none provided"),
        ("RETURN a t", "Bad arguments for RETURN: Could not convert argument to expected type"),
        ("RETURN -1 t", "Bad arguments for RETURN: Value is outside acceptable bounds"),
        ("RETURN 2 t AS", "RETURN path AS name - must be accompanied with NAME"),
        ("RETURN 1 t AS x", "Unknown argument `AS` at position 4 for <main>"),
        ("FILTER n 1", "FILTER requires 3 arguments"),
        ("FILTER n 1 a", "Bad upper range: a"),
        ("FILTER n a 1", "Bad lower range: a"),
        ("GEOFILTER loc 1 1", "GEOFILTER requires 5 arguments"),
        ("GEOFILTER loc 1 1 10 foo", "Unknown distance unit foo"),
        (
            "GEOFILTER loc 1 1 a km",
            "Bad arguments for <radius>: Could not convert argument to expected type",
        ),
        ("GEOFILTER loc 1 1 -1 km", "Invalid GeoFilter radius"),
        ("GEOFILTER loc 1000 1 10 km", "Invalid GeoFilter lat/lon"),
        ("INKEYS 2 a", "Bad arguments for INKEYS: Expected an argument, but none provided"),
        ("SLOP a", "Bad arguments for SLOP: Could not convert argument to expected type"),
        ("TIMEOUT", "Need argument for TIMEOUT"),
        ("TIMEOUT -1", "TIMEOUT requires a non negative integer"),
        ("LANGUAGE foo", "No such language"),
        ("SCORER bm25", "No such scorer bm25"),
        ("EXPLAINSCORE", "EXPLAINSCORE must be accompanied with WITHSCORES"),
        ("PARAMS 1 a", "Parameters must be specified in PARAM VALUE pairs"),
        ("PARAMS 0", "Parameters must be specified in PARAM VALUE pairs"),
        ("PARAMS 2 a", "Bad arguments for PARAMS: Expected an argument, but none provided"),
        ("PARAMS 4 a b a c", "Duplicate parameter `a`"),
        (
            "PARAMS 2 a b PARAMS 2 c d",
            "Multiple PARAMS are not allowed. Parameters can be defined only once",
        ),
        ("DIALECT", "Need an argument for DIALECT"),
        ("DIALECT 5", "DIALECT requires a non negative integer >=1 and <= 4"),
        ("FORMAT", "Need an argument for FORMAT"),
        ("FORMAT foo", "FORMAT foo is not supported"),
        ("FORMAT EXPAND", "EXPAND format is only supported with JSON"),
        ("SUMMARIZE LEN -1", "Bad arguments for SUMMARIZE"),
        ("SUMMARIZE FIELDS 1 none", "No such property `none`"),
        ("HIGHLIGHT TAGS a", "Bad arguments for HIGHLIGHT"),
        ("HIGHLIGHT TAGS a b FIELDS 1 t", "Unknown argument `FIELDS` at position 5 for <main>"),
    ] {
        let error = search(&format!("hello {options}")).map(|_| ()).unwrap_err();
        assert_eq!(error.to_string(), want, "{options}");
    }
    assert_eq!(search("").unwrap_err().to_string(), "No query string provided");
}

#[test]
fn aggregate_errors_match_redis() {
    for (options, want) in [
        ("RETURN 1 t", "RETURN is not supported on FT.AGGREGATE"),
        ("highlight", "HIGHLIGHT is not supported on FT.AGGREGATE"),
        ("GEOFILTER loc 1 1 1 km", "Unknown argument `GEOFILTER` at position 1 for <main>"),
        ("LOAD 1 @t VERBATIM", "Unknown argument `VERBATIM` at position 4 for <main>"),
        ("LOAD 1 @t ADDSCORES", "Unknown argument `ADDSCORES` at position 4 for <main>"),
        ("GROUPBY 1 @g FOO", "Unknown argument `FOO` at position 4 for <main>"),
        ("GROUPBY a", "Bad arguments for GROUPBY: Could not convert argument to expected type"),
        ("REDUCE COUNT 0", "Unknown argument `REDUCE` at position 1 for <main>"),
        ("APPLY", "Bad arguments for APPLY/FILTER: Expected an argument, but none provided"),
        ("LIMIT 1", "LIMIT requires two arguments"),
        ("WITHCURSOR COUNT 0", "Bad arguments for COUNT: Value is outside acceptable bounds"),
        (
            "WITHCURSOR MAXIDLE a",
            "Bad arguments for MAXIDLE: Could not convert argument to expected type",
        ),
    ] {
        let error = aggregate(&format!("hello {options}")).map(|_| ()).unwrap_err();
        assert_eq!(error.to_string(), want, "{options}");
    }
}

#[test]
fn options_are_accepted_between_steps() {
    let request = aggregate(
        "$word VERBATIM ADDSCORES LOAD 1 @t WITHCURSOR MAXIDLE 10 COUNT 1 TIMEOUT 5 SORTBY 1 @n LIMIT 0 2 \
         PARAMS 2 word hello APPLY upper(@t) AS u DIALECT 2",
    );
    let request = request.unwrap();
    assert_eq!(request.options.timeout_ms, Some(5));
    assert_eq!(request.cursor, Some(CursorOptions { count: Some(1), max_idle_ms: Some(10) }));
    let names: Vec<_> = request.aggregation.names().iter().map(|name| &**name).collect();
    assert_eq!(names, [&b"__score"[..], b"t", b"n", b"u"]);
    let bench = bench();
    let mut batch = Batch::default();
    assert!(!request.run(&bench.index).step(&bench.index, 1000, &mut batch));
    assert_eq!(batch.values[0], Value::Number(1.0));
}

#[test]
fn field_options_are_applied() {
    let definition = Definition::parse(&words("SCHEMA title AS t TEXT n NUMERIC")).unwrap();
    let parse = |options: &str| {
        let arguments = format!("hello {options}");
        SearchRequest::parse(&words(&arguments), &definition, &Settings::default()).unwrap()
    };
    let returned = parse("RETURN 4 t n AS number").returned.unwrap();
    let names: Vec<_> = returned.iter().map(|one| (&*one.source, &*one.name)).collect();
    assert_eq!(names, [(&b"title"[..], &b"t"[..]), (b"n", b"number")]);
    assert!(parse("RETURN 0").options.no_content);
    // Global options are the defaults for per-field options.
    let excerpts = parse("SUMMARIZE LEN 1 HIGHLIGHT FIELDS 1 t TAGS [ ]").excerpts;
    let summary = Some(Summary { fragment_words: 1, ..Summary::default() });
    let tags = Some(Tags { open: b"["[..].into(), close: b"]"[..].into() });
    assert_eq!(excerpts.for_field(b"t"), Some(Excerpt { tags, summary }));
    assert_eq!(excerpts.for_field(b"n"), None);
    assert_eq!(parse("RETURN 1 t HIGHLIGHT").excerpts.for_field(b"n"), None);
    assert!(parse("HIGHLIGHT").excerpts.for_field(b"n").is_some());
    assert!(parse("RETURN 1 t").excerpts.is_empty());
}
