//! Results do not depend on where a query yields or on concurrent writes.

use super::*;

#[test]
fn results_are_independent_of_budget() {
    let (bench, queries) = golden();
    for (query, _) in queries {
        let want = bench.search(query, Scorer::Bm25Std, u32::MAX);
        for budget in [0, 1, 7] {
            assert_eq!(bench.search(query, Scorer::Bm25Std, budget), want, "{query} by {budget}");
        }
    }
    let steps = "GROUPBY 1 @g REDUCE SUM 1 @n AS s SORTBY 4 @s DESC @g ASC";
    let want = bench.aggregate("*", steps, u32::MAX);
    assert_eq!(bench.aggregate("*", steps, 0), want);
}

/// Runs a query to completion, applying changes between its time slices.
fn search_during_writes(
    bench: &mut Bench,
    query: &str,
    budget: u32,
    mut change: impl FnMut(&mut Bench, usize),
) -> Vec<String> {
    let mut run = Run::new(&bench.index, bench.query(query).unwrap(), &[], None);
    let (mut found, mut batch, mut step) = (Vec::new(), Batch::default(), 0);
    loop {
        let has_more = run.step(&bench.index, budget, &mut batch);
        for (locator, _) in batch.rows.drain(..) {
            found.push(bench.hashes[locator.0 as usize].0.key.clone());
        }
        if !has_more {
            found.sort();
            return found;
        }
        change(bench, step);
        step += 1;
    }
}

#[test]
fn documents_match_once_despite_concurrent_updates() {
    for query in [
        "word",
        "*",
        "@n:[0 100000]",
        "wor*",
        "-zzz",
        "word @n:[0 100000]",
        "@g:{a}",
        "word|@g:{a}",
        "word=>[KNN 999 @v $q]",
        "@v:[VECTOR_RANGE 9 $q]",
    ] {
        let mut bench = Bench::new(
            "SCHEMA t TEXT n NUMERIC g TAG v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2",
        );
        for n in 0..300 {
            bench.set(&format!("d{n}"), &format!("t=word first{n}|n={n}|g=a|v=b")).unwrap();
        }
        // Freed IDs are reused for documents that the query has already visited.
        for n in 0..100 {
            bench.delete(&format!("d{n}"));
        }
        let found = search_during_writes(&mut bench, query, 20, |bench, step| {
            for n in 0..40 {
                let n = 100 + (step * 37 + n * 7) % 200;
                bench.set(&format!("d{n}"), &format!("t=word then{step}")).unwrap();
            }
            bench.set(&format!("new{step}"), "t=word|n=1|g=a").unwrap();
            while bench.index.maintain(100_000) {}
        });
        let mut want: Vec<String> = (100..300).map(|n| format!("d{n}")).collect();
        want.sort();
        assert_eq!(found, want, "{query}");
        while bench.index.maintain(100_000) {}
    }
}

#[test]
fn ids_stay_bounded_under_updates() {
    let mut bench = Bench::new("SCHEMA t TEXT g TAG SORTABLE");
    for round in 0..60 {
        for n in 0..200 {
            bench.set(&format!("d{n}"), &format!("t=same round{round} n{n}|g=g{round}")).unwrap();
        }
        while bench.index.maintain(10_000) {}
    }
    let highest = bench.hashes.iter().filter_map(|(_, number)| *number).max().unwrap();
    assert!(highest.0 < 2500, "{highest:?}");
    assert!(bench.search("same", Scorer::Tfidf, 1000).unwrap().starts_with("200 "));
    assert!(bench.search("round3", Scorer::Tfidf, 1000).unwrap().starts_with("0"));
    assert!(bench.search("@g:{g59}", Scorer::Tfidf, 1000).unwrap().starts_with("200 "));
}

#[test]
fn invalid_document_is_not_indexed() {
    let mut bench = Bench::new("SCHEMA t TEXT n NUMERIC l GEO");
    bench.set("d", "t=word|n=1").unwrap();
    for (fields, want) in [
        ("n=abc", "Invalid numeric value: 'abc'"),
        ("n=nan", "Invalid numeric value: 'nan'"),
        ("n=1|l=200,1", "Invalid geo coordinates: 200.000000, 1.000000"),
    ] {
        assert_eq!(bench.set("d", fields).unwrap_err().to_string(), want);
        assert_eq!(bench.search("word", Scorer::Tfidf, 1000).unwrap(), "0");
    }
    assert_eq!((bench.index.failures().count, bench.index.field_failures(1).count), (3, 2));
    let (key, _) = bench.index.failures().last.clone().unwrap();
    assert_eq!(&*key, b"d");
    bench.set("d", "l=-").unwrap();
    assert_eq!(bench.search("word", Scorer::Tfidf, 1000).unwrap(), "1 d:1.0000");
}
