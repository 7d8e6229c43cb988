//! Windowed evaluation and top-k pruning do not change results.

use super::*;

const DOCUMENTS: u64 = 2300;

const QUERIES: [&str; 15] = [
    "*",
    "red",
    "running",
    "@u:red",
    "red sea",
    "red | (sea sun)=>{$weight: 2.5}",
    "red -sea",
    "-red ~sun",
    "@g:{a}",
    "@g:{a|b|only} red",
    "@n:[10 60]",
    "@n:[(10 (60] | sun",
    "@n:[(99 +inf] | @n:[-inf 30]",
    "red (@n:[7 7] | ismissing(@n))",
    // Exceeds the node limit for sparse queries.
    "@t:red | @u:red | @t:sea | @u:sea | @t:sun | @u:sun | @t:runs | @u:runs | @t:running | @u:running \
     | @g:{only} | @n:[1 1] | @n:[2 2] | @n:[3 3] | @n:[4 4] | @n:[5 5] | @n:[6 6] | @n:[7 7] | @n:[8 8] | (red sun)",
];

fn mix_bits(number: u64) -> u64 {
    number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 37
}

fn hash(number: u64, round: u64) -> Hash {
    const WORDS: [&str; 7] = ["red", "red", "sea", "sun", "runs", "running", "other"];
    let any = |of: u64| mix_bits(mix_bits(number * 32 + of) + round);
    let words = |from: u64| -> Vec<_> {
        (from..=from + any(from) % 6).map(|at| WORDS[any(at + 1) as usize % 7]).collect()
    };
    let tag = if number == 700 { "only" } else { ["a", "b", "c"][any(20) as usize % 3] };
    let mut fields = vec![("t", words(0).join(" ")), ("u", words(9).join(" ")), ("g", tag.into())];
    fields.extend((any(21) % 9 > 0).then(|| ("n", (any(22) % 100).to_string())));
    fields.extend(
        (any(23) % 200 == 0).then(|| ("__score", ["0", "0.5", "40"][any(24) as usize % 3].into())),
    );
    let fields = fields.into_iter().map(|(name, text)| (name.to_owned(), text)).collect();
    Hash { key: String::new(), fields }
}

fn locator(number: u64) -> Locator {
    Locator((number % 5) << Locator::PARTITION_SHIFT | number)
}

/// An index with updated and deleted documents, and their IDs.
fn populated_index() -> (Bench, Vec<Option<DocId>>) {
    let mut bench = Bench::new("SCHEMA t TEXT u TEXT WEIGHT 2 g TAG n NUMERIC INDEXMISSING");
    let put = |number| bench.index.put(None, locator(number), &hash(number, 0)).ok();
    let mut numbers: Vec<_> = (0..DOCUMENTS).map(put).collect();
    change(&mut bench.index, &mut numbers, 1);
    (bench, numbers)
}

fn change(index: &mut Index, numbers: &mut [Option<DocId>], round: u64) {
    for number in
        (0..DOCUMENTS).filter(|number| mix_bits(number + round * DOCUMENTS).is_multiple_of(13))
    {
        let known = numbers[number as usize].take();
        if number.is_multiple_of(3) {
            known.into_iter().for_each(|known| index.remove(known));
        } else {
            numbers[number as usize] = index.put(known, locator(number), &hash(number, round)).ok();
        }
    }
    while index.maintain(100_000) {}
}

fn begin(bench: &Bench, query: &str, names: &[&[u8]], is_partitioned: bool) -> Run {
    let mut run = Run::new(&bench.index, bench.query(query).unwrap(), names, Some(Scorer::Bm25Std));
    if is_partitioned {
        run.only_partitions([1, 4]);
    }
    run
}

/// All rows, from per-document evaluation.
fn all_rows(bench: &Bench, mut run: Run) -> Batch {
    let mut batch = Batch::default();
    while run.step(&bench.index, 100, &mut batch) {}
    batch
}

#[test]
fn windows_give_the_same_rows_and_scores() {
    let (bench, _) = populated_index();
    for (query, is_partitioned) in QUERIES.iter().flat_map(|query| [(query, false), (query, true)])
    {
        let want = all_rows(&bench, begin(&bench, query, &[b"n"], is_partitioned));
        assert!(want.rows.len() > 50, "{query} has too few matches");
        let is_wanted = |(locator, _): &(Locator, f64)| [1, 4].contains(&locator.partition());
        assert_eq!(want.rows.iter().all(is_wanted), is_partitioned);
        let (mut run, mut batch) =
            (begin(&bench, query, &[b"n"], is_partitioned), Batch::default());
        // The first time slice ends in the middle of a window.
        let mut budget = 30;
        while run.step(&bench.index, budget, &mut batch) {
            budget = 600;
        }
        assert!(batch == want, "{query}");
    }
}

#[test]
fn top_k_matches_full_sort() {
    let (bench, _) = populated_index();
    let orders: [fn() -> Hits; 4] = [
        || Hits::by_score(3, 10),
        || Hits::by_score(0, 0),
        || Hits::by_value(false, 0, 40),
        || Hits::by_value(true, 2, 40),
    ];
    for (query, order) in QUERIES.iter().flat_map(|query| orders.map(|order| (query, order))) {
        let mut want = order();
        want.add(&mut all_rows(&bench, begin(&bench, query, &[b"n"], false)));
        let (mut hits, mut batch) = (order(), Batch::default());
        let (mut run, mut has_more) = (begin(&bench, query, &[b"n"], false), true);
        while has_more {
            has_more = run.step(&bench.index, 600, &mut batch);
            hits.add(&mut batch);
        }
        assert_eq!((hits.total(), hits.finish()), (want.total(), want.finish()), "{query}");
    }
}

#[test]
fn windows_read_the_initial_snapshot() {
    for query in ["*", "red", "red -sea"] {
        let (mut bench, mut numbers) = populated_index();
        let found = |batch: Batch| batch.rows.iter().map(|row| row.0).collect::<Vec<_>>();
        let want = found(all_rows(&bench, begin(&bench, query, &[], false)));
        let (mut run, mut batch, mut round) =
            (begin(&bench, query, &[], false), Batch::default(), 1);
        while run.step(&bench.index, 600, &mut batch) {
            round += 1;
            change(&mut bench.index, &mut numbers, round);
        }
        assert!(round > 2 && found(batch) == want, "{query}");
    }
}
