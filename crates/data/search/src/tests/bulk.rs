//! Bulk indexing produces the same index as sequential indexing.

use super::*;

/// Runs jobs in reverse, since their order must not matter.
struct ReverseRunner;

impl Threads for ReverseRunner {
    fn count(&self) -> usize {
        3
    }

    fn run(&self, jobs: Vec<Job<'_>>) {
        jobs.into_iter().rev().for_each(|job| job());
    }
}

fn fields(number: usize) -> String {
    const WORDS: [&str; 9] =
        ["running", "runs", "the", "smith", "smyth", "houses", "häuser", "sea", "red"];
    let word = |step: usize| WORDS[number * step / 3 % WORDS.len()];
    let text = format!("{} {} word{} {}", word(1), word(2), number / 5, word(7));
    let language = if number.is_multiple_of(4) { "german" } else { "english" };
    let price =
        if number.is_multiple_of(31) { "much".to_owned() } else { (number % 17).to_string() };
    let name = if number.is_multiple_of(9) { "" } else { word(5) };
    let tag =
        if number.is_multiple_of(3) { String::new() } else { format!("|g=tag{}", number % 7) };
    format!("t={text}|p={name}|n={price}|__language={language}{tag}")
}

#[test]
fn bulk_index_matches_sequential_index() {
    let schema =
        "SCHEMA t TEXT WEIGHT 2 p TEXT PHONETIC dm:en INDEXEMPTY n NUMERIC g TAG INDEXMISSING";
    let (mut single, mut bulk) = (Bench::new(schema), Bench::new(schema));
    let fits: Vec<bool> =
        (0..400).map(|n| single.set(&n.to_string(), &fields(n)).is_ok()).collect();
    bulk.hashes = single.hashes.clone();
    let all: Vec<_> = (0..).map(Locator).zip(single.hashes.iter().map(|(hash, _)| hash)).collect();
    let batches = [&all[..0], &all[..1], &all[1..90], &all[90..]];
    let numbers =
        batches.into_iter().flat_map(|some| bulk.index.insert_batch(some, &ReverseRunner));
    assert_eq!(numbers.map(|number| number.is_some()).collect::<Vec<_>>(), fits);
    let figures = |index: &Index| {
        (index.len(), index.term_count(), index.record_count(), index.sizes().postings)
    };
    assert_eq!(figures(&bulk.index), figures(&single.index));
    for query in [
        "run",
        "hou*",
        "@p:smith",
        "@p:\"\"",
        "\"sea red\"|word7",
        "@n:[3 9] @g:{tag2}",
        "ismissing(@g)",
    ] {
        for scorer in [Scorer::Tfidf, Scorer::Bm25Std] {
            let want = single.search(query, scorer, 1000).unwrap();
            assert_ne!(want, "0", "{query}");
            assert_eq!(bulk.search(query, scorer, 1000).unwrap(), want, "{query}");
        }
    }
}
