//! Tests of entry layouts.

use super::*;
use crate::value::Kind;

fn text(view: EntryView<'_>) -> Vec<u8> {
    match view.value() {
        ValueRef::String(string) => string.to_vec(),
        other => panic!("not a string: {other:?}"),
    }
}

#[test]
fn compact_entries_have_six_bytes_overhead() {
    let ends = Some(UnixMillis(5));
    for (key, value, end, want) in [
        (16, 32, None, 54),
        (16, 33, None, 56),
        (16, 32, ends, 62),
        (0, 0, None, 6),
        (22, 100, None, 128),
        (22, 101, None, 160),
        (22, 93, ends, 160),
    ] {
        let entry = Entry::new(&vec![b'k'; key], Payload::Bytes(&vec![b'v'; value]), end, 0);
        assert_eq!(entry.view().memory(), want, "{key} and {value} bytes");
    }
}

#[test]
fn overwrite_handles_all_length_pairs() {
    let lengths = || 0..=150;
    for end in [None, Some(UnixMillis(5))] {
        for (old, new) in lengths().flat_map(|old| lengths().map(move |new| (old, new))) {
            let (old, new) = (vec![b'a'; old], vec![b'b'; new]);
            let mut entry = Entry::new(b"key", Payload::Bytes(&old), end, 0);
            if !Entry::overwrite(entry.view(), &Payload::Bytes(&new)) {
                entry = entry.with_payload(Payload::Bytes(&new), end, 0);
            }
            let (view, fresh) = (entry.view(), Entry::new(b"key", Payload::Bytes(&new), end, 0));
            assert_eq!((view.key(), text(view), view.expires_at()), (&b"key"[..], new, end));
            assert_eq!(view.layout(), fresh.view().layout());
        }
    }
}

#[test]
fn sizes_match_allocator_classes() {
    for (bytes, class) in
        [(1, 8), (56, 56), (57, 64), (65, 72), (80, 80), (81, 88), (129, 160), (1025, 1280)]
    {
        assert_eq!(round_up(bytes), class, "{bytes}");
    }
}

#[test]
fn all_shapes_round_trip_after_updates() {
    let keys = [vec![], vec![b'k'; 16], vec![b'k'; 65_535], vec![b'k'; 65_536]];
    let values = [vec![], vec![b'v'; 1], vec![b'v'; 33], vec![b'v'; 1024], vec![b'v'; 1025]];
    let times = [None, Some(UnixMillis(-5)), Some(UnixMillis(i64::MAX))];
    for key in &keys {
        let mut entry = Entry::new(key, Payload::string(b"12"), None, 7);
        for value in &values {
            for (index, at) in times.iter().enumerate() {
                entry = entry.with_payload(Payload::Bytes(value), *at, index as u32);
                assert_eq!(entry.view().key(), &key[..]);
                assert_eq!(text(entry.view()), *value);
                assert_eq!(entry.view().expires_at(), *at);
                assert_eq!(entry.view().access(), index as u32);
                for again in times {
                    entry = entry.with_expiry(again);
                    assert_eq!(entry.view().expires_at(), again);
                    assert_eq!(text(entry.view()), *value);
                }
            }
            entry = entry.with_payload(Payload::Int(-7), None, 0);
            assert_eq!(text(entry.view()), b"-7");
            entry = entry.with_payload(Payload::List(List::new()), times[1], 0);
            assert_eq!(entry.view().value().kind(), Kind::List);
            entry = entry.with_expiry(None);
            assert_eq!(entry.view().key(), &key[..]);
        }
        let raw = entry.with_expiry(times[1]).into_raw();
        assert_eq!(raw & VOLATILE, VOLATILE);
        // SAFETY: from `into_raw` just now.
        let (value, at) = unsafe { Entry::from_raw(raw) }.into_value();
        assert_eq!((value.as_ref().kind(), at), (Kind::List, times[1]));
    }
}

#[test]
fn encoding_depends_on_how_a_string_was_written() {
    for (why, payload, want) in [
        ("set", Payload::string(b"abc"), Encoding::EmbStr),
        ("set and an integer", Payload::string(b"12"), Encoding::Int),
        ("set and longer", Payload::Bytes(&[b'v'; 45]), Encoding::Raw),
        ("edited", Payload::Edited(b"12".to_vec()), Encoding::Raw),
        ("edited and long", Payload::Edited(vec![b'v'; 2000]), Encoding::Raw),
        ("computed", Payload::IntText(12), Encoding::EmbStr),
    ] {
        let entry = Entry::new(b"k", payload, None, 0);
        assert_eq!(entry.view().encoding(), want, "{why}");
        let entry = entry.with_expiry(Some(UnixMillis(5))).with_expiry(None);
        assert_eq!(entry.view().encoding(), want, "{why}, after changes of its expiry");
        for new in [Payload::string(b"34"), Payload::string(b"abd")] {
            let usual =
                if matches!(new, Payload::Int(_)) { Encoding::Int } else { Encoding::EmbStr };
            if Entry::overwrite(entry.view(), &new) {
                assert_eq!(entry.view().encoding(), usual, "{why}, then overwritten in place");
            }
        }
        let entry = entry.with_payload(Payload::string(b"xyz"), None, 0);
        assert_eq!(entry.view().encoding(), Encoding::EmbStr, "{why}, then overwritten");
    }
}

#[test]
fn overwrite_in_same_size_class_does_not_reallocate() {
    let entry = Entry::new(b"key", Payload::Bytes(&[b'a'; 40]), None, 0);
    let at = entry.0;
    let entry = entry.with_payload(Payload::Bytes(&[b'b'; 41]), None, 0);
    assert_eq!(entry.0, at);
    assert_eq!(text(entry.view()), [b'b'; 41]);
    let entry = entry.with_payload(Payload::Bytes(&[b'c'; 64]), None, 0);
    assert_eq!(text(entry.view()), [b'c'; 64]);
}
