//! Tests of expressions against Redis Stack's replies, and of limits.

use super::*;
use crate::document::Locator;
use crate::query::QueryOptions;

const NAMES: [&[u8]; 6] = [b"t", b"n", b"d", b"z", b"l", b"e"];

fn evaluate(expression: &str) -> Result<Value, SearchError> {
    let row = [
        Value::text("Hello World"),
        Value::Number(5.0),
        Value::Number(1.5),
        Value::Null,
        Value::text("13.361389,38.115556"),
        Value::text(""),
    ];
    let mut resolve = |name: &[u8]| {
        let position = NAMES.iter().position(|known| *known == name);
        position.ok_or(SearchError::new("no such property"))
    };
    Expression::parse(expression.as_bytes(), &mut resolve)?.evaluate(&row)
}

fn show(value: &Value) -> String {
    match value {
        Value::Null => "None".to_owned(),
        Value::List(values) => {
            format!("[{}]", values.iter().map(show).collect::<Vec<_>>().join(","))
        }
        _ => text(&value.bytes()).into_owned(),
    }
}

#[test]
fn expressions_match_redis() {
    let mut lines = include_str!("expressions.txt").lines().skip(1);
    let mut wrong = Vec::new();
    while let (Some(expression), Some(want)) = (lines.next(), lines.next()) {
        let found = match evaluate(expression) {
            Ok(value) => show(&value),
            Err(error) => format!("(error) {error}"),
        };
        if found != want[2..] {
            wrong.push(format!("{expression}\n  {found}\n{want}"));
        }
    }
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
}

/// Redis rejects these because it lexes a sign before a digit as part of the number.
#[test]
fn binary_minus_needs_no_spaces() {
    for (expression, want) in
        [("1-2-3", -4.0), ("@n-3", 2.0), ("-(5)", -5.0), ("-@n", -5.0), (".5", 0.5)]
    {
        assert_eq!(evaluate(expression), Ok(Value::Number(want)), "{expression}");
    }
}

#[test]
fn errors_report_position() {
    for (expression, want) in [
        ("@n+", "Syntax error at offset 3 near ''"),
        ("1 2", "Syntax error at offset 2 near '2'"),
        ("(1", "Syntax error at offset 2 near ''"),
        ("'a", "Syntax error at offset 0 near ''a'"),
        ("foo(1)", "Unknown function name 'foo'"),
        ("foo", "Unknown symbol 'foo'"),
        ("upper()", "Invalid arguments for function 'upper'"),
    ] {
        assert_eq!(evaluate(expression).unwrap_err().to_string(), want, "{expression}");
    }
}

/// The match-all query, `*`.
fn match_all(definition: &Definition) -> Query {
    Query::parse(b"*", definition, &QueryOptions::default()).unwrap()
}

#[test]
fn expression_stack_and_memory_are_bounded() {
    for (expression, want) in [
        ("(".repeat(100_000), "Expression is nested too deeply"),
        ("!".repeat(100_000), "Expression is nested too deeply"),
        ("1^".repeat(100_000) + "1", "Expression has more than 1000 parts"),
        ("1+".repeat(100_000) + "1", "Expression has more than 1000 parts"),
    ] {
        assert_eq!(evaluate(&expression).unwrap_err().to_string(), want);
    }
    let definition = Definition::parse(&[b"SCHEMA", b"t", b"TEXT"]).unwrap();
    // A string that doubles at each step.
    let mut steps: Vec<&[u8]> = vec![b"APPLY", b"'0123456789'", b"AS", b"x"];
    for _ in 0..60 {
        steps.extend([&b"APPLY"[..], b"format('%s%s',@x,@x)", b"AS", b"x"]);
    }
    let mut aggregation =
        Aggregation::parse(&steps, &definition, &match_all(&definition), 1).unwrap();
    let mut batch = Batch { rows: vec![(Locator(1), 1.0)], ..Batch::default() };
    let error = aggregation.add(&mut batch).unwrap_err();
    assert_eq!(error.to_string(), "format: the result would be too long");
}

#[test]
fn group_memory_is_limited() {
    let definition = Definition::parse(&[b"SCHEMA", b"n", b"NUMERIC"]).unwrap();
    for steps in [
        &[&b"GROUPBY"[..], b"1", b"@n"][..],
        &[b"SORTBY", b"1", b"@n", b"LIMIT", b"0", b"100000"],
        &[b"GROUPBY", b"0", b"REDUCE", b"TOLIST", b"1", b"@n"],
    ] {
        let mut aggregation =
            Aggregation::parse(steps, &definition, &match_all(&definition), 1).unwrap();
        aggregation.limit_bytes(1_000_000);
        let add = |n: u64| {
            let rows = vec![(Locator(n), 0.0)];
            aggregation.add(&mut Batch {
                rows,
                values: vec![Value::Number(n as f64)],
                ..Batch::default()
            })
        };
        let error = (0..100_000).map(add).find_map(Result::err).unwrap().to_string();
        assert!(error.contains("more than 1000000 bytes"), "{error}");
    }
}
