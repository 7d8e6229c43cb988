//! Completions, checked against Redis Stack.

use super::*;

fn prefix_query(prefix: &str, count: usize) -> CompletionQuery<'_> {
    CompletionQuery { prefix: prefix.as_bytes(), is_fuzzy: false, count }
}

fn fuzzy(prefix: &str, count: usize) -> CompletionQuery<'_> {
    CompletionQuery { is_fuzzy: true, ..prefix_query(prefix, count) }
}

fn get(suggestions: &Suggestions, query: CompletionQuery<'_>) -> String {
    let found = suggestions.get(&query);
    let show = |one: &Completion| {
        format!("{}:{:.4}", String::from_utf8_lossy(&one.text).replace(' ', "_"), one.score)
    };
    found.iter().map(show).collect::<Vec<_>>().join(" ")
}

fn dictionary(texts: &[(&str, f32)]) -> Suggestions {
    let mut suggestions = Suggestions::default();
    for (text, score) in texts {
        suggestions.put(text.as_bytes(), *score, false, None).unwrap();
    }
    suggestions
}

#[test]
fn a_fuzzy_search_skips_no_match() {
    let word = |number: usize| -> String {
        format!("{number:o}").bytes().map(|digit| char::from(digit - b'0' + b'a')).collect()
    };
    let words: Vec<String> = (0..4096).step_by(7).map(word).collect();
    let all = dictionary(&Vec::from_iter(words.iter().map(|text| (text.as_str(), 1.0))));
    for query in (0..4096).step_by(97).map(word) {
        let query = fuzzy(&query, words.len());
        let alone = words.iter().filter(|text| !dictionary(&[(text, 1.0)]).get(&query).is_empty());
        assert_eq!(all.get(&query).len(), alone.count(), "{query:?}");
    }
}

#[test]
fn short_completions_with_high_scores_come_first() {
    let suggestions = dictionary(&[
        ("Hello", 1.0),
        ("hello", 2.0),
        ("hello world", 3.0),
        ("help", 4.0),
        ("hel", 5.0),
        ("jello", 6.0),
        ("hélène", 7.0),
    ]);
    for (arguments, want) in [
        (prefix_query("HE", 2), "hel:3.5355 help:2.3094"),
        (
            prefix_query("hel", 5),
            "hel:2147483648.0000 help:2.8284 hello:1.1547 hello_world:1.0000 Hello:0.5774",
        ),
        (prefix_query("h", 2), "hel:2.8868 hélène:2.8577"),
        (prefix_query("hello", 5), "hello:2147483648.0000 hello_world:1.1339 Hello:1.0000"),
        (prefix_query("x", 5), ""),
        (
            fuzzy("hex", 5),
            "hel:290630304.0000 help:0.3828 hello:0.1563 hello_world:0.1353 Hello:0.0781",
        ),
        (fuzzy("ello", 5), "jello:0.5742 hello:0.1914 hello_world:0.1435 Hello:0.0957"),
        (
            fuzzy("hel", 7),
            "hel:2147483648.0000 help:2.8284 hello:1.1547 hello_world:1.0000 Hello:0.5774 hélène:0.4737 jello:0.4688",
        ),
    ] {
        assert_eq!(get(&suggestions, arguments), want, "{arguments:?}");
    }
}

/// The prefix scan and the score scan must agree.
#[test]
fn top_completions_are_found_in_large_dictionary() {
    let text = |n: u32| format!("{}{}", n % 7, n * 7919 % 10_007);
    let texts: Vec<_> = (0..5000).map(|n| (text(n), (n * 31 % 1009) as f32)).collect();
    let texts: Vec<_> = texts.iter().map(|(text, score)| (text.as_str(), *score)).collect();
    let suggestions = dictionary(&texts);
    for prefix_query in ["", "3", "31", "312", "3123"] {
        let found = suggestions.get(&self::prefix_query(prefix_query, 7));
        let fitting =
            suggestions.iter().filter(|(text, _)| text.starts_with(prefix_query.as_bytes()));
        let mut scores: Vec<f32> = fitting
            .map(|(text, one)| match text.len() - prefix_query.len() {
                0 => i32::MAX as f32,
                more => one.score / (1.0 + more as f32).sqrt(),
            })
            .collect();
        scores.sort_by(|a, b| b.total_cmp(a));
        scores.truncate(7);
        assert_eq!(found.iter().map(|one| one.score).collect::<Vec<_>>(), scores, "{prefix_query}");
    }
}

#[test]
fn score_and_payload_can_be_updated() {
    let mut suggestions = dictionary(&[("ab", 1.0)]);
    suggestions.put(b"ab", 2.0, true, Some(b"x")).unwrap();
    assert_eq!(suggestions.get(&prefix_query("a", 1))[0].payload, Some(b"x"[..].into()));
    suggestions.put(b"ab", 4.0, false, Some(b"")).unwrap();
    let known = Suggestion { score: 4.0, payload: Some(b"x"[..].into()) };
    assert_eq!(suggestions.iter().collect::<Vec<_>>(), [(&b"ab"[..], &known)]);
    suggestions.put(b"", 4.0, false, None).unwrap();
    assert!(suggestions.put("ä".repeat(256).as_bytes(), 4.0, false, None).is_err());
    assert!(!suggestions.remove(b"AB") && suggestions.remove(b"ab"));
    assert!(suggestions.is_empty() && get(&suggestions, prefix_query("a", 5)).is_empty());
    assert_eq!(suggestions.heap_bytes(), 0);
}

#[test]
fn score_never_becomes_nan() {
    let mut suggestions = dictionary(&[("ab", f32::INFINITY)]);
    assert_eq!(suggestions.put(b"ab", f32::NEG_INFINITY, true, None), Err(SuggestionError::Score));
    assert_eq!(get(&suggestions, prefix_query("a", 5)), "ab:inf");
}
