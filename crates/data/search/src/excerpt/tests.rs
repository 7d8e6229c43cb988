//! Highlights and summaries, checked against Redis Stack.

use crate::tests::{Bench, words};
use crate::*;

/// Returns a matching text as rendered in the reply.
fn rendered(text: &str, arguments: &str) -> String {
    let mut bench = Bench::new("SCHEMA t TEXT n TEXT NOSTEM p TEXT PHONETIC dm:en");
    bench.set("d", &format!("t={text}")).unwrap();
    let definition = bench.index.definition();
    let request = SearchRequest::parse(&words(arguments), definition, &Settings::default());
    let marker = request.unwrap().highlighter(&bench.index).unwrap().unwrap();
    String::from_utf8(marker.render(b"t", text.as_bytes(), usize::MAX).into()).unwrap()
}

#[test]
fn query_terms_are_highlighted() {
    let text = "The quick fox ran. Running foxes run quickly; a FOX's tail.";
    for (query, want) in [
        ("fox", "The quick <fox> ran. Running <foxes> run quickly; a <FOX>'s tail."),
        ("fox VERBATIM", "The quick <fox> ran. Running foxes run quickly; a <FOX>'s tail."),
        ("run", "The quick fox ran. <Running> foxes <run> quickly; a FOX's tail."),
        ("qui*", "The <quick> fox ran. Running foxes run <quickly>; a FOX's tail."),
        ("%fix%", "The quick <fox> ran. Running foxes run quickly; a <FOX>'s tail."),
        ("tail|(ran)", "The quick fox <ran>. Running foxes run quickly; a FOX's <tail>."),
        ("-tail", text),
        ("@n:tail", text),
        ("the", text),
        ("*", text),
    ] {
        assert_eq!(rendered(text, &format!("{query} HIGHLIGHT TAGS < >")), want, "{query}");
    }
}

/// Matches Redis Stack, except that Redis drops the text's first word.
#[test]
fn fragments_have_requested_length() {
    let text = format!("{}foo xx bar{}.", "xxx ".repeat(60), " xxx".repeat(60));
    let around = |before: usize, after: usize| {
        format!("{}foo xx bar{}... ", "xxx ".repeat(before), " xxx".repeat(after))
    };
    for (len, want) in [
        (0, around(0, 0)),
        (2, "foo xx bar ... ".to_owned()),
        (3, around(1, 1)),
        (5, around(2, 3)),
        (9, around(5, 6)),
        (20, around(13, 13)),
    ] {
        assert_eq!(rendered(&text, &format!("foo|bar SUMMARIZE LEN {len}")), want, "{len}");
    }
    let end = "ab, (foo). de";
    assert_eq!(rendered(end, "foo SUMMARIZE SEPARATOR |"), "ab, (foo)|");
    assert_eq!(rendered(end, "foo SUMMARIZE LEN 1 HIGHLIGHT TAGS < >"), "<foo>)... ");
}

#[test]
fn best_fragments_are_in_text_order() {
    let gap = " z z z z z z z z z z ";
    let text = ["foo", "foo foo", "foo bar", "foo foo bar"].join(gap);
    for (parts, want) in
        [(1, "foo bar|"), (2, "foo bar|foo foo bar|"), (3, "foo|foo bar|foo foo bar|"), (0, "")]
    {
        let options = format!("foo|bar SUMMARIZE LEN 0 SEPARATOR | FRAGS {parts}");
        assert_eq!(rendered(&text, &options), want);
    }
}

#[test]
fn summary_without_matches_is_a_prefix() {
    let text = "x ".repeat(800);
    for (len, parts, bytes) in [(1, 1, 11), (1, 3, 23), (3, 3, 59), (20, 3, 365)] {
        let options = format!("* SUMMARIZE LEN {len} FRAGS {parts}");
        assert_eq!(rendered(&text, &options).len(), bytes, "{options}");
    }
    assert_eq!(rendered("abc def", "* SUMMARIZE"), "abc def");
}
