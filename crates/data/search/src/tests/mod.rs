//! Indexing, queries and aggregations, checked against Redis Stack and general invariants.

mod bulk;
mod parts;
mod sizes;
mod slices;
mod windows;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::*;

/// A hash.
#[derive(Debug, Clone, Default)]
struct Hash {
    key: String,
    fields: BTreeMap<String, String>,
}

impl Document for Hash {
    fn key(&self) -> &[u8] {
        self.key.as_bytes()
    }

    fn read(&self, source: &[u8]) -> Content<'_> {
        match self.fields.get(std::str::from_utf8(source).unwrap()) {
            Some(value) => Content::One(Item::Text(value.as_bytes().into())),
            None => Content::Missing,
        }
    }
}

/// An index with its documents.
pub(crate) struct Bench {
    pub(crate) index: Index,
    hashes: Vec<(Hash, Option<DocId>)>,
}

pub(crate) fn words(text: &str) -> Vec<&[u8]> {
    text.split_whitespace().map(str::as_bytes).collect()
}

impl Bench {
    pub(crate) fn new(schema: &str) -> Bench {
        let definition = Definition::parse(&words(schema)).unwrap();
        Bench { index: Index::new(definition, 5), hashes: Vec::new() }
    }

    /// Sets fields, written `name=value|name=value`. A value that is `-` removes the field.
    pub(crate) fn set(&mut self, key: &str, fields: &str) -> Result<(), SearchError> {
        let position =
            self.hashes.iter().position(|(hash, _)| hash.key == key).unwrap_or_else(|| {
                self.hashes.push((Hash { key: key.to_owned(), ..Hash::default() }, None));
                self.hashes.len() - 1
            });
        let (hash, number) = &mut self.hashes[position];
        for pair in fields.split('|').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap();
            hash.fields.insert(name.to_owned(), value.to_owned());
            hash.fields.retain(|_, value| value != "-");
        }
        let result = self.index.put(*number, Locator(position as u64), hash);
        *number = result.as_ref().ok().copied();
        result.map(|_| ())
    }

    fn delete(&mut self, key: &str) {
        let known = self.hashes.iter_mut().find(|(hash, _)| hash.key == key);
        if let Some((hash, number)) = known {
            hash.fields.clear();
            number.take().into_iter().for_each(|number| self.index.remove(number));
        }
    }

    /// A document's ID.
    pub(crate) fn number(&self, key: &[u8]) -> Option<DocId> {
        self.hashes.iter().find(|(hash, _)| hash.key.as_bytes() == key)?.1
    }

    pub(crate) fn key(&self, row: &Row) -> &str {
        &self.hashes[row.locator.unwrap().0 as usize].0.key
    }

    fn query(&self, query: &str) -> Result<Arc<Query>, SearchError> {
        let params = &[(&b"q"[..], &b"a"[..])];
        let options = QueryOptions { dialect: Dialect::Two, params, ..QueryOptions::default() };
        Ok(Arc::new(Query::parse(query.as_bytes(), self.index.definition(), &options)?))
    }

    /// Returns the match count and scored matches, using time slices of this budget.
    fn search(&self, query: &str, scorer: Scorer, budget: u32) -> Result<String, SearchError> {
        let mut run = Run::new(&self.index, self.query(query)?, &[], Some(scorer));
        let (mut hits, mut batch) = (Hits::by_score(0, 100), Batch::default());
        while run.step(&self.index, budget, &mut batch) {
            hits.add(&mut batch);
        }
        hits.add(&mut batch);
        let total = hits.total().to_string();
        let show = |row: &Row| format!(" {}:{:.4}", self.key(row), row.score);
        Ok(hits.finish().iter().map(show).fold(total, |all, one| all + &one))
    }

    /// The output rows of an aggregation.
    fn aggregate(&self, query: &str, steps: &str, budget: u32) -> Result<Vec<String>, SearchError> {
        let query = self.query(query)?;
        let definition = self.index.definition();
        let mut aggregation = Aggregation::parse(&words(steps), definition, &query, 5)?;
        let fields: Vec<_> = aggregation.sources().iter().map(|one| one.field.clone()).collect();
        let fields: Vec<&[u8]> = fields.iter().map(|field| &**field).collect();
        let mut run = Run::new(&self.index, query, &fields, None);
        let mut batch = Batch::default();
        let mut has_more = true;
        while has_more {
            has_more = run.step(&self.index, budget, &mut batch);
            for (row, (locator, _)) in batch.rows.iter().enumerate() {
                for (number, column) in run.columns().iter().enumerate() {
                    if *column == Column::Load {
                        let hash = &self.hashes[locator.0 as usize].0;
                        let field = String::from_utf8_lossy(fields[number]);
                        let value = hash.fields.get(&*field).map(Value::text);
                        let key = (field == "__key").then(|| Value::text(&hash.key));
                        let position = row * fields.len() + number;
                        batch.values[position] = key.or(value).unwrap_or_default();
                    }
                }
            }
            aggregation.add(&mut batch)?;
        }
        let mut rows = Vec::new();
        while aggregation.finish(budget, &mut rows)? {}
        Ok(rows.iter().map(|row| show_row(&aggregation, row)).collect())
    }
}

/// Formats a row as in the golden file: null columns are shown for groups but not for documents.
fn show_row(aggregation: &Aggregation, row: &Row) -> String {
    let named = aggregation.names().iter().zip(&row.values);
    let shown = named.filter(|(_, value)| aggregation.is_grouped() || !value.is_null());
    let mut out = Vec::new();
    for (name, value) in shown {
        let value = if value.is_null() { b"None".into() } else { value.bytes() };
        out.push(format!("{}={}", String::from_utf8_lossy(name), String::from_utf8_lossy(&value)));
    }
    out.join("|")
}

/// The documents and queries of `searches.txt`.
fn golden() -> (Bench, Vec<(&'static str, &'static str)>) {
    let mut lines = include_str!("searches.txt").lines().skip(1);
    let mut bench = Bench::new(lines.next().unwrap());
    for line in lines.by_ref().take_while(|line| !line.is_empty()) {
        let (key, fields) = line.split_once(' ').unwrap();
        bench.set(key, fields).unwrap();
    }
    let mut queries = Vec::new();
    while let (Some(query), Some(want)) = (lines.next(), lines.next()) {
        queries.push((query, want.trim()));
    }
    (bench, queries)
}

#[test]
fn documents_are_found_and_scored_as_in_redis() {
    let (bench, queries) = golden();
    let mut wrong = Vec::new();
    for (query, want) in queries {
        let found = bench.search(query, Scorer::Tfidf, 1000);
        let found = found.unwrap_or_else(|error| format!("(error) {error}"));
        if found != want {
            wrong.push(format!("{query}\n  {found}\n  {want}"));
        }
    }
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn aggregations_match_redis() {
    let (bench, _) = golden();
    let mut lines = include_str!("aggregations.txt").lines().skip(1);
    let mut wrong = Vec::new();
    while let (Some(steps), Some(want)) = (lines.next(), lines.next()) {
        let found = match bench.aggregate("*", steps, 1000) {
            Ok(rows) => rows.join(" ; "),
            Err(error) => format!("(error) {error}"),
        };
        if found != want.trim() {
            wrong.push(format!("{steps}\n  {found}\n  {}", want.trim()));
        }
    }
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
}

/// Expected scores are from Redis Stack, which expands synonyms at index time.
#[test]
fn synonyms_are_found() {
    let mut bench = Bench::new("SCHEMA t TEXT");
    let texts = ["a boy", "the child", "offspring here", "children play", "boys"];
    for (number, text) in texts.iter().enumerate() {
        bench.set(&number.to_string(), &format!("t={text}")).unwrap();
    }
    bench.index.update_synonyms(b"g1", &[b"boy", b"Child"], true).unwrap();
    bench.index.update_synonyms(b"g2", &[b"child", b"offspring"], true).unwrap();
    for (query, want) in [
        ("boy", "3 0:4.0000 1:2.0000 4:2.0000"),
        ("child", "3 1:3.0000 0:2.0000 2:2.0000"),
        ("offspring", "2 2:3.0000 1:2.0000"),
        ("boys", "2 4:4.0000 0:2.0000"),
        ("\"boy\"", "1 0:2.0000"),
        ("boy -child", "1 4:2.0000"),
        ("child play", "0"),
    ] {
        assert_eq!(bench.search(query, Scorer::Tfidf, 1000).unwrap(), want, "{query}");
    }
}

#[test]
fn late_synonyms_apply_to_later_writes() {
    let mut bench = Bench::new("SCHEMA t TEXT");
    let assert_found = |bench: &Bench, want: &str| {
        for budget in [1, 100_000] {
            let found = bench.search("child", Scorer::DocScore, budget).unwrap();
            assert_eq!(found.replace(":1.0000", ""), want);
        }
    };
    bench.set("old", "t=baby").unwrap();
    bench.index.update_synonyms(b"g", &[b"child", b"boy"], false).unwrap();
    bench.set("boy", "t=boy").unwrap();
    bench.set("same", "t=baby").unwrap();
    bench.index.update_synonyms(b"g", &[b"boy", b"baby"], false).unwrap();
    bench.set("new", "t=baby").unwrap();
    assert_found(&bench, "2 boy new");
    bench.set("same", "t=baby").unwrap();
    assert_found(&bench, "3 boy same new");
    bench.index.update_synonyms(b"other", &[b"sea"], true).unwrap();
    assert_found(&bench, "4 old boy same new");
}

#[test]
fn phonetic_matching_applies_to_phonetic_fields() {
    let mut bench = Bench::new("SCHEMA t TEXT PHONETIC dm:en u TEXT");
    for (key, fields) in [("a", "t=jon"), ("b", "t=john"), ("c", "t=smith"), ("d", "u=jon")] {
        bench.set(key, fields).unwrap();
    }
    let found = |query: &str| match bench.search(query, Scorer::DocScore, 1000) {
        Ok(found) => found.replace(":1.0000", ""),
        Err(error) => error.to_string(),
    };
    for (query, want) in [
        ("jon", "3 a b d"),
        ("@t:john", "2 a b"),
        ("@u:john", "0"),
        ("@t:(jon)=>{$phonetic:false}", "1 a"),
        ("@u:(jon)=>{$phonetic:true}", "field does not support phonetics"),
        ("\"john\"", "1 b"),
    ] {
        assert_eq!(found(query), want, "{query}");
    }
}

/// `k1` = 1.2, `b` = 0.75 and IDF = ln(1 + (N − n + ½) / (n + ½)), as in Redis 8.
#[test]
fn bm25_weighs_idf_frequency_and_length() {
    let mut bench = Bench::new("SCHEMA t TEXT");
    for (key, text) in [("a", "t=fox"), ("b", "t=fox fox dog dog"), ("c", "t=dog")] {
        bench.set(key, text).unwrap();
    }
    let rarity = (1.0f64 + 1.5 / 2.5).ln();
    let score = |frequency: f64, length: f64| {
        rarity * frequency * 2.2 / (frequency + 1.2 * (0.25 + 0.75 * length / 2.0))
    };
    let want = format!("2 a:{:.4} b:{:.4}", score(1.0, 1.0), score(2.0, 4.0));
    assert_eq!(bench.search("fox", Scorer::Bm25Std, 1000).unwrap(), want);
}

#[test]
fn vector_search_returns_distances() {
    let mut bench = Bench::new(
        "SCHEMA t TEXT n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 h VECTOR HNSW 6 TYPE \
         FLOAT32 DIM 1 DISTANCE_METRIC L2",
    );
    // Each four ASCII bytes encode a float, in ascending order.
    for (n, vector) in ["AAAA", "AABA", "AACA", "AADA", "AAEA"].iter().enumerate() {
        let word = if n % 2 == 0 { "even" } else { "odd" };
        bench.set(&format!("d{n}"), &format!("t={word}|n={n}|v={vector}|h={vector}")).unwrap();
    }
    let rows = |bench: &Bench, query: &str| {
        let params: [(&[u8], &[u8]); 1] = [(b"v", b"AAAA")];
        let options =
            QueryOptions { dialect: Dialect::Two, params: &params, ..QueryOptions::default() };
        let query = Query::parse(query.as_bytes(), bench.index.definition(), &options).unwrap();
        let mut run = Run::new(&bench.index, query.into(), &[b"n", b"d"], None);
        let mut batch = Batch::default();
        while run.step(&bench.index, 1, &mut batch) {}
        let rows = batch.values.chunks(2).map(|row| (row[0].number().unwrap(), row[1].number()));
        rows.map(|(n, distance)| (n as usize, distance.unwrap().sqrt())).collect::<Vec<_>>()
    };
    let value = |vector: &[u8; 4]| f64::from(f32::from_le_bytes(*vector));
    let far = |vector| value(vector) - value(b"AAAA");
    for linked in [false, true] {
        for (query, want) in [
            ("*=>[KNN 2 @v $v AS d]", vec![(0, 0.0), (1, far(b"AABA"))]),
            ("*=>[KNN 2 @h $v AS d]", vec![(0, 0.0), (1, far(b"AABA"))]),
            ("(even)=>[KNN 2 @h $v AS d]", vec![(0, 0.0), (2, far(b"AACA"))]),
            ("@h:[VECTOR_RANGE 0.01 $v]=>{$yield_distance_as: d} odd", vec![(1, far(b"AABA"))]),
        ] {
            let found = rows(&bench, query);
            assert_eq!(found.len(), want.len(), "{query}: {found:?}");
            for (found, want) in found.iter().zip(&want) {
                assert!(found.0 == want.0 && (found.1 - want.1).abs() < 1e-6, "{query}: {found:?}");
            }
        }
        if !linked {
            while bench.index.maintain(100_000) {}
        }
    }
}
