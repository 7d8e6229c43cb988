//! Tests of time series propagation, cross-slot rules and multi-series queries.

use slotward_resp::{OwnedArgs, Protocol, Reply};
use slotward_timeseries::{Encoding, IgnoreThresholds, Policy, Sample, Series, Settings};

use super::*;
use crate::testing::{Node, assert_propagation};
use crate::{SeriesMatch, SeriesSearch};

fn node(lines: &[&str]) -> Node {
    let mut node = Node::new(1, 1_700_000_000_000);
    for line in lines {
        let reply = node.run(line);
        assert!(!reply.contains("(error)"), "{line}: {reply}");
    }
    node
}

#[test]
fn values_use_json_number_syntax() {
    for (text, want) in [
        ("1", Some(1.0)),
        ("-0.5", Some(-0.5)),
        ("1e5", Some(1e5)),
        ("1E-5", Some(1e-5)),
        ("1e+5", Some(1e5)),
        ("", None),
        ("-", None),
        ("01", None),
        ("+5", None),
        (".5", None),
        ("5.", None),
        ("1e", None),
        ("1x", None),
        ("1e400", None),
        ("nana", None),
        ("inf", None),
    ] {
        assert_eq!(sample_value(text.as_bytes()), want, "{text}");
    }
}

#[test]
fn auto_timestamps_are_propagated_explicitly() {
    const NOW: &str = "1700000000000";
    let of = |text: &str| text.replace("NOW", NOW);
    assert_propagation("ADD", &["TS.ADD t * 5 LABELS a b"], &[&of("TS.ADD t NOW 5 LABELS a b")]);
    assert_propagation("ADD at a time", &["TS.ADD t 7 5"], &["TS.ADD t 7 5"]);
    assert_propagation("a refused ADD", &["TS.ADD t 7 5", "TS.ADD t 7 6"], &["TS.ADD t 7 5"]);
    assert_propagation(
        "MADD",
        &["TS.CREATE {t}", "TS.CREATE {t}2", "TS.MADD {t} * 1 {t}2 5 2 {t}3 * 3"],
        &["TS.CREATE {t}", "TS.CREATE {t}2", &of("TS.MADD {t} NOW 1 {t}2 5 2 {t}3 NOW 3")],
    );
    assert_propagation("INCRBY", &["TS.INCRBY t 5"], &[&of("TS.INCRBY t 5 TIMESTAMP NOW")]);
    assert_propagation(
        "INCRBY with options",
        &["TS.INCRBY t 5 LABELS a b", "TS.DECRBY t 1 TIMESTAMP *"],
        &[&of("TS.INCRBY t 5 TIMESTAMP NOW LABELS a b"), &of("TS.DECRBY t 1 TIMESTAMP NOW")],
    );
}

#[test]
fn compaction_works_across_slots() {
    let mut node = node(&[
        "TS.CREATE from",
        "TS.CREATE to",
        "TS.CREATERULE from to AGGREGATION sum 10",
        "TS.ADD from 1 1",
        "TS.ADD from 2 2",
        "TS.MADD from 15 5 from 25 7",
        "TS.INCRBY from 1 TIMESTAMP 40",
    ]);
    assert_eq!(
        node.run("TS.RANGE to - +").replace('\n', ""),
        "1) 1) 0   2) 32) 1) 10   2) 53) 1) 20   2) 7"
    );
    assert_eq!(node.run("TS.GET to LATEST"), "1) 40\n2) 8");
    // Late samples and deletions update buckets that were already compacted.
    assert_eq!(node.run("TS.ADD from 3 4"), "3");
    assert_eq!(node.run("TS.DEL from 15 15"), "1");
    assert_eq!(node.run("TS.RANGE to - +").replace('\n', ""), "1) 1) 0   2) 72) 1) 20   2) 7");
    assert_eq!(node.replica().digest(node.now), node.digest(node.now));
}

#[test]
fn nan_counts_only_in_aggregators_that_include_it() {
    let mut node = node(&[
        "TS.CREATE t",
        "TS.CREATE sums",
        "TS.CREATE gaps",
        "TS.CREATERULE t sums AGGREGATION sum 10",
        "TS.CREATERULE t gaps AGGREGATION countnan 10",
        "TS.MADD t 1 1 t 2 nan t 3 2 t 11 NaN t 12 -nan t 21 5 t 31 nan",
    ]);
    let mut rows = |line: &str| {
        let reply = node.run(line);
        reply.split_whitespace().filter(|word| !word.ends_with(')')).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(rows("TS.RANGE t - + AGGREGATION avg 10"), "0 1.5 20 5");
    assert_eq!(rows("TS.REVRANGE t - + AGGREGATION last 10"), "20 5 0 2");
    assert_eq!(rows("TS.RANGE t - 29 AGGREGATION max,countall 10"), "0 2 3 10 NaN 2 20 5 1");
    assert_eq!(rows("TS.RANGE sums - +"), "0 3 20 5", "the last bucket ends with a NaN, too");
    assert_eq!(rows("TS.RANGE gaps - +"), "0 1 10 2");
    // Late samples: a number in a bucket that had none, a NaN in a bucket without any sample.
    assert_eq!(rows("TS.MADD t 30 7 t 55 1 t 45 nan"), "30 55 45");
    assert_eq!(rows("TS.RANGE sums - +"), "0 3 20 5 30 7");
    assert!(rows("TS.ADD t 2 1 ON_DUPLICATE SUM").contains("NaN and DUPLICATE_POLICY"));
    assert_eq!(rows("TS.ADD t 60 nan"), "60");
    assert!(rows("TS.INCRBY t 1").contains("cannot increment"));
    assert_eq!(node.replica().digest(node.now), node.digest(node.now));
}

#[test]
fn rule_links_follow_renames_and_break_on_deletion() {
    let rule = ["TS.CREATE a", "TS.CREATE b", "TS.CREATERULE a b AGGREGATION sum 10"];
    let mut renamed = node(&rule);
    renamed.run("RENAME a c");
    renamed.run("RENAMENX b d");
    assert!(renamed.run("TS.INFO d").contains("sourceKey\n22) c"), "{}", renamed.run("TS.INFO d"));
    renamed.run("TS.MADD c 1 1 c 11 1");
    assert_eq!(renamed.run("TS.GET d"), "1) 0\n2) 1");
    assert_eq!(renamed.replica().digest(renamed.now), renamed.digest(renamed.now));
    let mut copied = node(&rule);
    copied.run("COPY a c");
    assert!(copied.run("TS.INFO c").contains("rules\n24) (empty array)"));
    let mut deleted = node(&rule);
    deleted.run("DEL b");
    assert!(deleted.run("TS.INFO a").contains("rules\n24) (empty array)"));
    for line in ["TS.ADD a 1 1", "TS.CREATE b", "TS.ADD a 11 1"] {
        deleted.run(line);
    }
    assert_eq!(deleted.run("TS.GET b"), "(empty array)", "the new key is not the old one");
    assert_eq!(deleted.run("TS.CREATERULE b a AGGREGATION sum 10"), "OK");
    assert_eq!(deleted.replica().digest(deleted.now), deleted.digest(deleted.now));
}

/// Queries these series as the server would.
fn run_query(series: &[(&str, Series)], protocol: Protocol, words: &str) -> String {
    let words: OwnedArgs = words.split(' ').map(str::as_bytes).collect();
    let mut reply = Reply::new(Vec::new(), protocol);
    match SeriesSearch::parse(words.as_args()) {
        Ok(search) => {
            let found = series
                .iter()
                .filter_map(|(key, series)| search.evaluate(key.as_bytes(), series, None, 1 << 20));
            let bytes = SeriesMatch::encode(&found.collect::<Vec<_>>());
            let found = SeriesMatch::decode(&bytes).expect("it was encoded just now");
            let cut = &bytes[..bytes.len().saturating_sub(1)];
            assert!(bytes.is_empty() || SeriesMatch::decode(cut).is_none(), "a byte is missing");
            search.reply(found, &mut reply);
        }
        Err(error) => reply.error(&error.to_string()),
    }
    String::from_utf8(reply.into_buffer()).unwrap().replace("\r\n", " ")
}

#[test]
fn configured_defaults_apply_and_are_propagated() {
    let mut node = Node::new(1, 1_700_000_000_000);
    node.settings.series = Settings {
        retention: 500,
        chunk_bytes: 64,
        encoding: Encoding::Plain,
        policy: Some(Policy::Last),
        ignore: IgnoreThresholds { time: 5, value: 0.5 },
    };
    for (line, want) in [
        ("TS.ADD t 1000 1 LABELS a 'b c'", "1000"),
        ("TS.ADD t 1000 2", "1000"),
        ("TS.ADD t 1003 2.25", "1000"),
        ("TS.ADD t 400 2", "(error) ERR TSDB: Timestamp is older than retention"),
        ("TS.INCRBY u 3 TIMESTAMP 7", "7"),
        ("TS.CREATE v RETENTION 9", "OK"),
        // Here the command specifies every option.
        (
            "TS.ADD w 1 1 RETENTION 0 CHUNK_SIZE 128 ENCODING COMPRESSED DUPLICATE_POLICY SUM IGNORE 0 0",
            "1",
        ),
    ] {
        assert_eq!(node.run(line), want, "{line}");
    }
    let info = node.run("TS.INFO t");
    assert!(info.contains("uncompressed") && info.contains("last"), "{info}");
    assert_eq!(node.replica().digest(node.now), node.digest(node.now));
}

fn series(labels: &[(&str, &str)], samples: &[(u64, f64)]) -> Series {
    let words: OwnedArgs = std::iter::once("LABELS")
        .chain(labels.iter().flat_map(|(name, value)| [*name, *value]))
        .map(str::as_bytes)
        .collect();
    let mut series =
        options::Options::parse(words.as_args(), 0, "").unwrap().into_series(&Settings::default());
    for (time, value) in samples {
        series.add(Sample { time: *time, value: *value }, Policy::Last).unwrap();
    }
    series
}

#[test]
fn multi_series_queries_match_redis() {
    use Protocol::{Resp2, Resp3};
    let of = [
        ("b", series(&[("n", "b"), ("t", "x"), ("z", "q")], &[(2, 0.5), (5, 1.0)])),
        ("a", series(&[("n", "a"), ("t", "x")], &[(1, 1.0), (2, 2.0)])),
        ("e", series(&[("n", "e"), ("t", "x")], &[])),
    ];
    for (protocol, words, want) in [
        (Resp2, "keys t=x n!=a", "*2 $1 b $1 e "),
        (Resp3, "keys t=x n=(a,e)", "~2 $1 a $1 e "),
        (Resp2, "keys t!=x", "-ERR TSDB: please provide at least one matcher "),
        (Resp2, "newest FILTER t=x", "*3 *3 $1 a *0 *2 :2 +2 *3 $1 b *0 *2 :5 +1 *3 $1 e *0 *0 "),
        (Resp3, "newest SELECTED_LABELS z FILTER n=a", "%1 $1 a *2 %1 $1 z _ *2 :2 ,2 "),
        (
            Resp3,
            "samples - + WITHLABELS COUNT 1 AGGREGATION sum 10 FILTER n=a",
            "%1 $1 a *3 %2 $1 n $1 a $1 t $1 x %1 $11 aggregators *1 $3 sum *1 *2 :0 ,3 ",
        ),
        (
            Resp2,
            "samples-newest-first - + COUNT 2 WITHLABELS FILTER t=x GROUPBY t REDUCE sum",
            "*1 *3 $3 t=x *3 *2 $1 t $1 x *2 $11 __reducer__ $3 sum *2 $10 __source__ $5 a,b,e \
             *2 *2 :5 +1 *2 :2 +2.5 ",
        ),
        (
            Resp3,
            "samples - + FILTER t=x GROUPBY z REDUCE max",
            "%1 $3 z=q *4 %0 %1 $8 reducers *1 $3 max %1 $7 sources *1 $1 b *2 *2 :2 ,0.5 *2 :5 ,1 ",
        ),
        (Resp2, "samples - + FILTER t=x GROUPBY t REDUCE last", "-ERR TSDB: Invalid reducer type "),
        (Resp2, "samples - + COUNT 1", "-ERR TSDB: missing FILTER argument "),
    ] {
        assert_eq!(run_query(&of, protocol, words), want, "{words}");
    }
}
