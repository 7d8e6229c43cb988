//! Spelling suggestions, checked against Redis Stack.

use super::*;
use crate::parts::tests::Parts;
use crate::tests::{Bench, words};
use crate::*;

fn bench() -> (Bench, Dictionaries) {
    let mut bench = Bench::new("SCHEMA t TEXT u TEXT NOSTEM g TAG");
    let texts = [
        "hello world",
        "help me",
        "held hand hello",
        "yellow hell",
        "hollow tree",
        "jello",
        "running dogs",
        "HELLO there",
        "color colour",
    ];
    for (number, text) in texts.iter().enumerate() {
        bench.set(&number.to_string(), &format!("t={text}")).unwrap();
    }
    let mut dictionaries = Dictionaries::new(5);
    assert_eq!(dictionaries.add(b"d", &words("helo help zeppelin hullo helo")), 4);
    (bench, dictionaries)
}

fn check(arguments: &str, budget: u32) -> Result<String, SearchError> {
    let (bench, dictionaries) = bench();
    let (index, settings) = (&bench.index, Settings::default());
    let definition = index.definition();
    let mut check = SpellCheck::parse(&words(arguments), definition, &dictionaries, &settings)?;
    while check.step(index, &dictionaries, budget) {}
    let show =
        |(score, word): &(f64, Box<[u8]>)| format!(" {}:{score:.2}", String::from_utf8_lossy(word));
    let show = |found: &Misspelled| {
        let all: String = found.suggestions.iter().map(show).collect();
        format!("{}{all}", found.word)
    };
    Ok(check.finish().iter().map(show).collect::<Vec<_>>().join(" | "))
}

#[test]
fn suggestions_are_ranked_by_frequency() {
    for (arguments, want) in [
        ("hello", ""),
        ("helo", "helo hello:0.33 held:0.11 hell:0.11 help:0.11"),
        ("helo|wrld", "helo hello:0.33 held:0.11 hell:0.11 help:0.11 | wrld world:0.11"),
        ("helo DISTANCE 2", "helo hello:0.33 held:0.11 hell:0.11 help:0.11 jello:0.11"),
        ("-runing", "runing running:0.11"),
        ("zzzzz", "zzzzz"),
        ("the", "the"),
        ("hel* ", ""),
        ("@g:{wrld}", "wrld world:0.11"),
        ("@u:helo", "helo"),
        ("@u:hello", "hello"),
        ("zepelin TERMS INCLUDE d", "zepelin zeppelin:0.00"),
        ("hullo TERMS INCLUDE d", "hullo hello:0.33 hullo:0.00"),
        ("helo TERMS EXCLUDE d", ""),
        ("wrld FOO TERMS EXCLUDE d", "wrld world:0.11"),
    ] {
        assert_eq!(check(arguments, 1000).unwrap(), want, "{arguments}");
        assert_eq!(check(arguments, 1).unwrap(), want, "{arguments}, in small steps");
    }
}

#[test]
fn invalid_options_are_reported() {
    for (arguments, want) in [
        ("a DISTANCE 5", "bad distance given, distance must be a natural number between 1 to 4"),
        ("a DISTANCE", "DISTANCE arg is given but no DISTANCE comes after"),
        ("a TERMS INCLUDE", "TERM arg is given but no TERM params comes after"),
        ("a TERMS FOO d", "bad format, exlude/include operation was not given"),
        ("a TERMS INCLUDE x", "Dict does not exist: x"),
    ] {
        assert_eq!(check(arguments, 1000).unwrap_err().to_string(), want, "{arguments}");
    }
}

#[test]
fn dictionaries_keep_their_words_in_order() {
    let (_, mut dictionaries) = bench();
    assert_eq!(dictionaries.add(b"d", &[b"hullo", b"a", b""]), 1);
    assert_eq!(dictionaries.remove(b"d", &[b"help", b"none"]), 1);
    assert_eq!(dictionaries.remove(b"none", &[b"help"]), 0);
    let words: Vec<_> = dictionaries.words(b"d").unwrap().collect();
    assert_eq!(words, [&b"a"[..], b"helo", b"hullo", b"zeppelin"]);
    assert!(dictionaries.words(b"none").is_none());
    assert_eq!(dictionaries.names().count(), 1);
}

/// The expected payload is from Redis Stack.
#[test]
fn dictionaries_are_saved_as_in_redis() {
    let mut dictionaries = Dictionaries::new(5);
    dictionaries.add(b"d", &[b"a", b"b"]);
    let mut parts = Parts::default();
    dictionaries.save(&mut parts);
    assert_eq!(parts.show(), "1 d. 2 a. 1.0 b. 1.0");
}
