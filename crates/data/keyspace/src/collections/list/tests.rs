//! Tests of lists.

use super::*;
use proptest::prelude::*;

fn limits(size: i64) -> EncodingLimits {
    EncodingLimits { list_max_listpack_size: size, ..EncodingLimits::default() }
}

fn texts(list: &List) -> Vec<Vec<u8>> {
    list.iter().map(Item::to_vec).collect()
}

#[test]
fn converts_to_quicklist_and_back() {
    let limits = limits(-2);
    let mut list = List::new();
    let mut pushed = 0;
    while list.encoding() == Encoding::ListPack {
        list.push_front(b"sixteen bytes...", &limits);
        pushed += 1;
    }
    assert_eq!(pushed, (8192 - 7 - 16) / 18 + 2, "the push that would exceed 8 KiB");
    while list.encoding() == Encoding::QuickList {
        list.pop_front().unwrap();
        list.shrink(&limits);
        pushed -= 1;
    }
    assert_eq!(pushed, (4096 - 7) / 18, "below half of it");
}

#[test]
fn only_variable_width_elements_have_two_bytes_overhead() {
    let limits = limits(-2);
    let each = |width: fn(usize) -> usize| {
        let mut list = List::new();
        for number in 0..100_000 {
            let width = width(number);
            list.push_front(format!("e{number:0width$}").as_bytes(), &limits);
        }
        list.heap_bytes() as f64 / 100_000.0
    };
    let (same, different) = (each(|_| 15), each(|number| 14 + number % 3));
    assert!(same < 16.2, "{same} bytes an item of 16");
    assert!(different < 18.3, "{different} bytes an item of 15 to 17");
    let mut small = List::new();
    assert_eq!(small.heap_bytes(), 0);
    (0..5).for_each(|_| small.push_back(b"sixteen bytes...", &limits));
    assert_eq!(small.heap_bytes(), 96, "five times 17, and 6");
}

#[test]
fn fixed_width_chunk_accepts_a_different_length() {
    // Every operation that adds a different-length element to a fixed-width chunk.
    type Change = fn(&mut List, &[u8], &EncodingLimits);
    let changes: [Change; 4] = [
        |list, text, limits| list.push_back(text, limits),
        |list, text, limits| list.push_front(text, limits),
        |list, text, limits| list.insert(2, text, limits),
        |list, text, limits| assert!(list.set(2, text, limits)),
    ];
    for (change, want) in changes.iter().zip(["abcd.", ".abcd", "ab.cd", "ab.d"]) {
        for (other, size) in [("", -2), ("7", -2), ("longer", -2), ("longer", 3), ("1234", 2)] {
            let (limits, mut list) = (limits(size), List::new());
            for text in ["aaaa", "bbbb", "cccc", "dddd"] {
                list.push_back(text.as_bytes(), &limits);
            }
            change(&mut list, other.as_bytes(), &limits);
            let want: Vec<Vec<u8>> = want
                .chars()
                .map(|mark| if mark == '.' { other.into() } else { [mark as u8; 4].into() })
                .collect();
            assert_eq!(texts(&list), want, "{other:?} with {size}");
            let back: Vec<_> = list.iter_back_from(want.len() - 1).map(Item::to_vec).collect();
            assert!(back.iter().eq(want.iter().rev()), "{other:?} with {size}, backwards");
        }
    }
}

#[test]
fn fixed_width_chunk_round_trips_and_rejects_corruption() {
    let limits = limits(-2);
    for width in [1, 7, 8, 15, 16, 17, 63, 64, 200, 4096] {
        for count in [1, 2, 40] {
            let want: Vec<Vec<u8>> = (0..count).map(|n| vec![b'a' + n; width]).collect();
            let (mut list, mut bytes, mut copy) = (List::new(), Vec::new(), List::new());
            want.iter().for_each(|text| list.push_back(text, &limits));
            let nodes: Vec<_> = list.nodes().collect();
            for node in nodes {
                bytes.clear();
                node.write_listpack(&mut bytes);
                assert_eq!(bytes.len(), node.listpack_len());
                copy.append_listpack(&bytes, &limits).unwrap();
            }
            assert_eq!(texts(&copy), want, "{count} of {width}");
            assert!(copy.heap_bytes() <= list.heap_bytes(), "{count} of {width}");
            for at in 0..bytes.len().min(600) {
                let mut damaged = bytes.clone();
                damaged[at] ^= 0x80;
                let read = List::new().append_listpack(&damaged, &limits);
                let is_text = (b'a'..b'a' + count).contains(&bytes[at]);
                assert!(read.is_err() || is_text, "{count} of {width}, byte {at}");
            }
        }
    }
}

#[test]
fn oversized_element_gets_its_own_chunk() {
    let (limits, mut list) = (limits(-1), List::new());
    let large = vec![b'x'; 100_000];
    for text in [&b"a"[..], &large, b"b", b"c"] {
        list.push_back(text, &limits);
    }
    list.insert(3, &large, &limits);
    assert!(list.set(0, &large, &limits));
    let lens: Vec<usize> = list.iter().map(Item::len).collect();
    assert_eq!(lens, [100_000, 100_000, 1, 100_000, 1]);
}

#[derive(Debug, Clone)]
enum Edit {
    Push(bool, String),
    Pop(bool),
    Set(prop::sample::Index, String),
    Insert(prop::sample::Index, String),
    Remove(i64, String),
    Trim(prop::sample::Index, prop::sample::Index),
}

fn text() -> impl Strategy<Value = String> {
    prop_oneof![1 => "[ab]", 1 => "-?[0-9]{1,6}", 1 => "[a-z]{0,70}", 6 => "[ab]{5}"]
}

fn edit() -> impl Strategy<Value = Edit> {
    prop_oneof![
        8 => (any::<bool>(), text()).prop_map(|(front, text)| Edit::Push(front, text)),
        2 => any::<bool>().prop_map(Edit::Pop),
        2 => (any::<prop::sample::Index>(), text()).prop_map(|(at, text)| Edit::Set(at, text)),
        4 => (any::<prop::sample::Index>(), text()).prop_map(|(at, text)| Edit::Insert(at, text)),
        1 => (-3i64..4, text()).prop_map(|(count, text)| Edit::Remove(count, text)),
        1 => (any::<prop::sample::Index>(), any::<prop::sample::Index>())
            .prop_map(|(start, stop)| Edit::Trim(start, stop)),
    ]
}

fn remove_from(model: &mut Vec<Vec<u8>>, count: i64, text: &[u8]) -> usize {
    let mut places: Vec<usize> = (0..model.len()).filter(|&at| model[at] == text).collect();
    if count < 0 {
        places.reverse();
    }
    if count != 0 {
        places.truncate(count.unsigned_abs() as usize);
    }
    places.sort_unstable();
    for &at in places.iter().rev() {
        model.remove(at);
    }
    places.len()
}

fn apply(list: &mut List, model: &mut Vec<Vec<u8>>, edit: Edit, limits: &EncodingLimits) {
    match edit {
        Edit::Push(true, text) => {
            list.push_front(text.as_bytes(), limits);
            model.insert(0, text.into_bytes());
        }
        Edit::Push(false, text) => {
            list.push_back(text.as_bytes(), limits);
            model.push(text.into_bytes());
        }
        Edit::Pop(front) => {
            let got = if front { list.pop_front() } else { list.pop_back() };
            let want = if front && !model.is_empty() { Some(model.remove(0)) } else { model.pop() };
            assert_eq!(got, want);
            list.shrink(limits);
        }
        Edit::Set(at, text) if !model.is_empty() => {
            let at = at.index(model.len());
            assert!(list.set(at, text.as_bytes(), limits));
            model[at] = text.into_bytes();
        }
        Edit::Set(..) => assert!(!list.set(0, b"x", limits)),
        Edit::Insert(at, text) => {
            let at = at.index(model.len() + 1);
            list.insert(at, text.as_bytes(), limits);
            model.insert(at, text.into_bytes());
        }
        Edit::Remove(count, text) => {
            let want = remove_from(model, count, text.as_bytes());
            assert_eq!(list.remove(count, text.as_bytes(), limits), want);
        }
        Edit::Trim(start, stop) => {
            // Trims keep most elements, or the list would never grow.
            let start = start.index(model.len() / 8 + 1);
            let stop = model.len() - stop.index(model.len() / 8 + 1);
            list.trim(start, stop);
            *model = model.get(start..stop).map_or_else(Vec::new, <[Vec<u8>]>::to_vec);
        }
    }
}

proptest! {
    #[test]
    fn behaves_like_a_vec(size in prop_oneof![Just(-2i64), Just(3), Just(-1), Just(1), Just(50)],
                      edits in prop::collection::vec(edit(), 0..250)) {
        let limits = limits(size);
        let (mut list, mut model) = (List::new(), Vec::new());
        for edit in edits {
            apply(&mut list, &mut model, edit, &limits);
            prop_assert_eq!(list.len(), model.len());
        }
        prop_assert_eq!(&texts(&list), &model);
        if let Form::Large(quicklist) = list.body.get() {
            let buffer_bytes: usize = quicklist.chunks.iter().map(Chunk::capacity).sum();
            prop_assert_eq!(quicklist.buffer_bytes, buffer_bytes);
        }
        for at in 0..model.len() {
            prop_assert_eq!(list.get(at).map(Item::to_vec), Some(model[at].clone()));
            prop_assert_eq!(list.iter_from(at).count(), model.len() - at);
            let back: Vec<_> = list.iter_back_from(at).map(Item::to_vec).collect();
            prop_assert!(back.iter().eq(model[..=at].iter().rev()));
        }
        let mut copy = List::new();
        for node in list.nodes().filter(|node| node.count() > 0) {
            let mut bytes = Vec::new();
            node.write_listpack(&mut bytes);
            copy.append_listpack(&bytes, &limits).unwrap();
        }
        prop_assert_eq!(&texts(&copy), &model);
    }
}
