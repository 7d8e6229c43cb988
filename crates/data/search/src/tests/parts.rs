//! Distributed aggregation returns the same result as a single node.

use proptest::prelude::*;

use super::*;

const SCHEMA: &str = "SCHEMA t TEXT n NUMERIC SORTABLE m NUMERIC g TAG \
                      v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";

const STEPS: &[&str] = &[
    "GROUPBY 1 @g REDUCE COUNT 0 AS c REDUCE SUM 1 @n AS s REDUCE AVG 1 @n AS a SORTBY 2 @g ASC",
    "GROUPBY 1 @g REDUCE MIN 1 @n AS x REDUCE MAX 1 @m AS y REDUCE STDDEV 1 @n AS d",
    "GROUPBY 2 @g @m REDUCE COUNT_DISTINCT 1 @n AS d REDUCE QUANTILE 2 @n 0.5 AS q",
    "APPLY @n*2 AS x FILTER @x>20 GROUPBY 0 REDUCE SUM 1 @x AS s APPLY @s+1 AS s",
    "GROUPBY 1 @m REDUCE FIRST_VALUE 4 @n BY @n DESC AS f GROUPBY 0 REDUCE SUM 1 @f AS s",
    "LOAD 1 @n SORTBY 4 @n DESC @m ASC LIMIT 3 20",
    "SORTBY 2 @n ASC APPLY @n+@m AS x FILTER @x>5 LIMIT 0 30",
    "GROUPBY 1 @g REDUCE TOLIST 1 @m AS l GROUPBY 1 @l REDUCE COUNT 0 AS c SORTBY 2 @l ASC",
    "GROUPBY 0 REDUCE COUNT 0 AS c",
    "LOAD 2 @n @g",
    "FILTER @n>1000",
];

/// Runs a shard-side or standalone aggregation and returns its rows.
fn rows(bench: &Bench, query: &str, aggregation: &mut Aggregation) -> Vec<Row> {
    let fields: Vec<_> = aggregation.sources().iter().map(|one| one.field.clone()).collect();
    let fields: Vec<&[u8]> = fields.iter().map(|field| &**field).collect();
    let mut run = Run::new(&bench.index, nearest(bench, query), &fields, None);
    let mut batch = Batch::default();
    while run.step(&bench.index, 7, &mut batch) {
        aggregation.add(&mut batch).unwrap();
    }
    aggregation.add(&mut batch).unwrap();
    finish(aggregation)
}

fn finish(aggregation: &mut Aggregation) -> Vec<Row> {
    let mut rows = Vec::new();
    while aggregation.finish(7, &mut rows).unwrap() {}
    rows
}

fn nearest(bench: &Bench, query: &str) -> Arc<Query> {
    let params: [(&[u8], &[u8]); 1] = [(b"v", b"A BA")];
    let options =
        QueryOptions { dialect: Dialect::Two, params: &params, ..QueryOptions::default() };
    Query::parse(query.as_bytes(), bench.index.definition(), &options).unwrap().into()
}

/// Normalizes rows for comparison: rounds numbers and sorts lists.
fn normalized(aggregation: &Aggregation, rows: &[Row]) -> Vec<String> {
    fn show(value: &Value) -> String {
        match value {
            Value::Number(number) => format!("{number:.6}"),
            Value::List(values) => {
                let mut values: Vec<_> = values.iter().map(show).collect();
                values.sort_unstable();
                values.join(",")
            }
            _ => String::from_utf8_lossy(&value.bytes()).into(),
        }
    }
    let width = aggregation.names().len();
    let mut rows: Vec<String> = rows
        .iter()
        .map(|row| row.values[..width].iter().map(show).collect::<Vec<_>>().join("|"))
        .collect();
    rows.sort_unstable();
    rows
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn three_shards_match_one_node(
        documents in proptest::collection::vec((0..60u32, 0..5u32, 0..4u32, 0..3usize), 0..80),
        steps in 0..STEPS.len(),
        near in any::<bool>(),
    ) {
        let steps = STEPS[steps];
        // The vector's last byte determines its distance.
        let query = if near { "*=>[KNN 9 @v $v AS dist]" } else { "*" };
        let mut all = Bench::new(SCHEMA);
        let mut parts = [SCHEMA; 3].map(Bench::new);
        for (number, (n, m, g, part)) in documents.iter().enumerate() {
            // Values are unique, so ties at the limit cannot be broken differently.
            let n = n * 100 + number as u32;
            let vector = format!("A{}BA", char::from(b' ' + number as u8));
            let fields = format!("t=x|n={n}|m={m}|g={g}|v={vector}");
            all.set(&number.to_string(), &fields).unwrap();
            parts[*part].set(&number.to_string(), &fields).unwrap();
        }
        let parse = || {
            let definition = all.index.definition();
            Aggregation::parse(&words(steps), definition, &nearest(&all, query), 5).unwrap()
        };
        let mut alone = parse();
        let rows_of_one = rows(&all, query, &mut alone);
        let mut whole = parse().into_coordinator();
        for part in &parts {
            let mut bytes = Vec::new();
            rows(part, query, &mut parse().into_shard()).iter().for_each(|row| row.write(&mut bytes));
            let mut input = &bytes[..];
            let mut received = Vec::new();
            while !input.is_empty() {
                received.push(Row::read(&mut input).unwrap());
            }
            whole.merge(received).unwrap();
        }
        let rows_of_three = finish(&mut whole);
        prop_assert_eq!(normalized(&alone, &rows_of_one), normalized(&whole, &rows_of_three), "{}", steps);
    }
}

#[test]
fn malformed_rows_are_rejected() {
    let bench = Bench::new(SCHEMA);
    for steps in ["GROUPBY 1 @g REDUCE SUM 1 @n AS s", "SORTBY 1 @n"] {
        let definition = bench.index.definition();
        let query = nearest(&bench, "*");
        let whole =
            Aggregation::parse(&words(steps), definition, &query, 5).unwrap().into_coordinator();
        for values in [vec![], vec![Value::Null; 2], vec![Value::Null; 9]] {
            let mut whole = Aggregation::parse(&words(steps), definition, &query, 5)
                .unwrap()
                .into_coordinator();
            let row = Row { values, ..Row::default() };
            assert!(whole.merge([row]).is_err(), "{steps}");
        }
        assert!(whole.wants_more());
    }
}
