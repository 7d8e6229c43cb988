//! Whole-stream tests: round trips and robustness against corrupt input.

use std::collections::BTreeMap;

use proptest::prelude::*;
use slotward_json::Document;
use slotward_keyspace::{
    Array, DbIndex, EncodingLimits, EntryRef, Expiring, Frozen, Hash, LargeEntry, List, Projection,
    Quantization, Set, SortedSet, StrBuf, Stream, StreamGroup, StreamId, Value, ValueRef,
    VectorSet, VectorShape,
};
use slotward_rdb::{
    Dialect, Entry, Event, Preamble, RdbError, RdbItem, RdbOptions, ReadLimits, Reader,
    ReplicationAux, Section, Writer,
};
use slotward_sketch::{Bloom, TopK};
use slotward_timeseries::{
    Aggregator, Encoding as ChunkEncoding, IgnoreThresholds, Label, Policy, Rule, Sample, Series,
    Settings,
};
use slotward_types::{ReplId, ReplOffset, UnixMillis};

fn limits() -> EncodingLimits {
    // Small limits, so that both encodings of every type occur.
    EncodingLimits {
        hash_max_listpack_entries: 4,
        set_max_intset_entries: 4,
        set_max_listpack_entries: 4,
        zset_max_listpack_entries: 4,
        list_max_listpack_size: 4,
        stream_node_max_entries: 3,
        ..EncodingLimits::default()
    }
}

fn preamble() -> Preamble {
    Preamble {
        redis_version: "7.2.4".to_owned(),
        created_at: UnixMillis(1_700_000_000_000),
        memory_bytes: 1 << 20,
        replication: Some(ReplicationAux {
            id: ReplId::from_bytes([7; 20]),
            offset: ReplOffset(99),
            db: Some(3),
        }),
        ..Preamble::default()
    }
}

/// A value's contents, comparable across encodings.
#[derive(Debug, PartialEq)]
enum Content {
    String(Vec<u8>),
    List(Vec<Vec<u8>>),
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    Set(Vec<Vec<u8>>),
    ZSet(Vec<(Vec<u8>, u64)>),
    Stream(String),
    Array(Vec<(u64, Vec<u8>)>, Option<u64>),
    VectorSet(String),
    Sketch(Vec<u8>),
    Json(Vec<u8>),
}

fn content(value: ValueRef<'_>) -> Content {
    match value {
        ValueRef::String(value) => Content::String(value.to_vec()),
        ValueRef::List(list) => Content::List(list.iter().map(|item| item.to_vec()).collect()),
        ValueRef::Hash(hash) => {
            let mut pairs: Vec<_> =
                hash.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect();
            pairs.sort();
            Content::Hash(pairs)
        }
        ValueRef::Set(set) => {
            let mut members: Vec<_> = set.iter().map(|item| item.to_vec()).collect();
            members.sort();
            Content::Set(members)
        }
        ValueRef::Stream(stream) => {
            let log = stream.log();
            let entries: Vec<_> = log.range(StreamId::MIN, StreamId::MAX).collect();
            let counters = (log.last_id(), log.entries_added(), log.max_deleted_id());
            let groups: Vec<_> = stream.groups().map(group_content).collect();
            Content::Stream(format!("{entries:?} {counters:?} {groups:?}"))
        }
        ValueRef::Array(array) => {
            let mut elements = Vec::new();
            array.for_each(|index, element| elements.push((index, element.to_vec())));
            Content::Array(elements, array.cursor())
        }
        ValueRef::VectorSet(set) => {
            let element = |at: u32| {
                let links: Vec<_> =
                    (0..=set.level(at)).map(|layer| set.links(at, layer).to_vec()).collect();
                let vector = (set.code(at), set.code_range(at), set.norm(at));
                format!("{:?} {:?} {vector:?} {links:?}", set.name(at), set.attributes(at))
            };
            let elements: Vec<_> = (0..set.len() as u32).map(element).collect();
            let whole = (set.shape(), set.projection(), set.insert_count());
            Content::VectorSet(format!("{whole:?} {elements:?}"))
        }
        ValueRef::Json(document) => Content::Json(document.to_text()),
        ValueRef::Sketch(_)
        | ValueRef::Series(_)
        | ValueRef::Suggestions(_)
        | ValueRef::Module(_) => Content::Sketch(slotward_rdb::dump(&value, false)),
        ValueRef::ZSet(zset) => Content::ZSet(
            zset.iter().map(|(member, score)| (member.to_vec(), score.to_bits())).collect(),
        ),
    }
}

fn group_content((name, group): (&[u8], &StreamGroup)) -> String {
    let pending: Vec<_> = group
        .pending_from(StreamId::MIN)
        .map(|(id, pending)| {
            let owner = group.owner(pending).map(|consumer| consumer.name());
            (id, owner, pending.delivered_at, pending.deliveries)
        })
        .collect();
    let consumers: Vec<_> = group.consumers().map(|c| (c.name(), c.seen_at)).collect();
    let progress = (group.last_id, group.entries_read);
    format!("{name:?} {progress:?} {pending:?} {consumers:?}")
}

/// A stream of these values, some of them delivered to a group.
fn stream_of(texts: &[Vec<u8>]) -> Stream {
    let mut stream = Stream::new();
    for (index, text) in texts.iter().enumerate() {
        let id = StreamId::new(7, index as u64);
        stream.log_mut().append(id, &[b"field", text], &limits()).unwrap();
    }
    let mut group = StreamGroup::new(StreamId::new(7, 2), (texts.len() > 4).then_some(3));
    for (name, seen) in [(b"ann", 5), (b"bob", 6)] {
        group.add_consumer(name, UnixMillis(seen));
    }
    for seq in 0..3 {
        let name: &[u8] = if seq == 1 { b"bob" } else { b"ann" };
        group.assign(StreamId::new(7, seq), name, UnixMillis(100 + seq as i64), seq);
    }
    stream.add_group(b"group", group);
    stream.log_mut().remove(StreamId::new(7, 1));
    stream
}

/// A vector set whose elements have these names, of which some have attributes.
fn vector_set_of(texts: &[Vec<u8>], kind: u8) -> VectorSet {
    let quantization =
        [Quantization::None, Quantization::Int8, Quantization::Binary][usize::from(kind % 3)];
    let projection = (kind > 2).then(|| Projection::new(2, 3).unwrap());
    let dim = if kind > 2 { 2 } else { 3 };
    let shape = VectorShape { dim: 3, quantization, links_max: 4 };
    let mut set = VectorSet::new(shape, projection);
    for (index, text) in texts.iter().enumerate() {
        let vector: Vec<f32> =
            (0..dim).map(|at| ((index * 7 + at * 3) % 11) as f32 - 5.0).collect();
        set.insert(text, &vector, 10);
        if kind % 2 == 1 && index % 3 == 0 {
            let element = set.find(text).unwrap();
            set.set_attributes(element, Some(b"{}"));
        }
    }
    set
}

type Key = (u16, Vec<u8>, Value, Option<i64>);

fn write(keys: &[Key], compress: bool) -> Vec<u8> {
    let mut writer = Writer::new(&preamble(), RdbOptions { compress, ..RdbOptions::default() });
    for (db, key, value, expires_at) in keys {
        let expires_at = expires_at.map(UnixMillis);
        writer.entry(DbIndex(*db), &EntryRef { key, value: value.as_ref(), expires_at });
    }
    assert_eq!(writer.entries(), keys.len() as u64);
    let mut bytes = writer.take();
    bytes.extend(writer.finish());
    bytes
}

/// Reads to the end, in chunks of `chunk_len` bytes.
fn read(bytes: &[u8], chunk_len: usize) -> Result<Vec<(u64, Entry)>, RdbError> {
    struct ChunkedReader<'b>(&'b [u8], usize);
    impl std::io::Read for ChunkedReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            let len = self.1.min(self.0.len()).min(buffer.len());
            buffer[..len].copy_from_slice(&self.0[..len]);
            self.0 = &self.0[len..];
            Ok(len)
        }
    }
    let limits = limits();
    let read_limits = ReadLimits { string_bytes_max: 1 << 20, ..ReadLimits::NONE };
    let mut reader = Reader::new(ChunkedReader(bytes, chunk_len), &limits, read_limits);
    let (mut entries, mut db) = (Vec::new(), 0);
    loop {
        match reader.next_event()? {
            Event::Select(number) => db = number,
            Event::Entry(entry) => entries.push((db, entry)),
            Event::End => return Ok(entries),
            _ => {}
        }
    }
}

fn text() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        3 => prop::collection::vec(any::<u8>(), 0..12),
        2 => any::<i64>().prop_map(|number| number.to_string().into_bytes()),
        2 => (-200i64..40_000).prop_map(|number| number.to_string().into_bytes()),
        1 => prop::collection::vec(0u8..3, 0..600),
        1 => prop::collection::vec(any::<u8>(), 9_000..9_001),
    ]
}

/// A series with both a compaction source and a compaction rule.
fn series_of(samples: BTreeMap<u64, f64>, is_plain: bool, texts: &[Vec<u8>]) -> Series {
    let encoding = if is_plain { ChunkEncoding::Plain } else { ChunkEncoding::Compressed };
    let ignore = IgnoreThresholds { time: 3, value: 0.5 };
    let settings = Settings { retention: 5, chunk_bytes: 48, encoding, policy: None, ignore };
    let label = |text: &Vec<u8>| Label { name: text.as_slice().into(), value: b"v"[..].into() };
    let mut series = Series::new(settings, texts.iter().map(label).collect());
    series.set_source(Some(b"from"));
    series.rules_mut().push(Rule::new(b"to", Aggregator::Twa, 7, 3));
    for (time, value) in samples {
        series.add(Sample { time, value }, Policy::Last).expect("this policy refuses nothing");
    }
    series
}

fn value() -> impl Strategy<Value = Value> {
    let texts = || prop::collection::vec(text(), 1..12);
    // Packed sorted sets keep no negative zero.
    let score = any::<f64>().prop_filter("a number", |score| !score.is_nan()).prop_map(|s| s + 0.0);
    let ints = prop::collection::vec(any::<i32>(), 1..8);
    prop_oneof![
        text().prop_map(|text| Value::String(StrBuf::from_bytes(&text))),
        texts().prop_map(|texts| {
            let mut list = List::new();
            texts.iter().for_each(|text| list.push_back(text, &limits()));
            Value::List(list)
        }),
        texts().prop_map(|texts| {
            let mut hash = Hash::new();
            for (index, text) in texts.iter().enumerate() {
                hash.insert(text, index.to_string().as_bytes(), &limits());
            }
            Value::Hash(hash)
        }),
        texts().prop_map(|texts| {
            let mut set = Set::new();
            texts.iter().for_each(|text| _ = set.insert(text, &limits()));
            Value::Set(set)
        }),
        ints.prop_map(|ints| {
            let mut set = Set::new();
            ints.iter().for_each(|int| _ = set.insert(int.to_string().as_bytes(), &limits()));
            Value::Set(set)
        }),
        texts().prop_map(|texts| Value::Stream(Box::new(stream_of(&texts)))),
        (texts(), 1u64..(1 << 59), 0u32..59, prop::option::of(0..Array::INDEX_MAX)).prop_map(
            |(texts, step, shift, cursor)| {
                let mut array = Array::new();
                for (index, text) in texts.iter().enumerate() {
                    array.set(index as u64 * (step >> shift), text);
                }
                array.set_cursor(cursor);
                Value::Array(array)
            }
        ),
        (prop::collection::vec(text(), 1..40), 0u8..6)
            .prop_map(|(texts, kind)| Value::VectorSet(Box::new(vector_set_of(&texts, kind)))),
        (texts(), any::<bool>()).prop_map(|(texts, counts)| {
            let (mut filter, mut top) =
                (Bloom::new(3, 0.1, Some(2)).unwrap(), TopK::new(2, 5, 2, 0.9).unwrap());
            for text in &texts {
                filter.add(text).unwrap();
                top.add(text, 1);
            }
            Value::Sketch(Box::new(if counts { top.into() } else { filter.into() }))
        }),
        texts().prop_map(|texts| {
            let text = format!("{:?}", texts.iter().map(Vec::len).collect::<Vec<_>>());
            Value::Json(Document::parse(&text).unwrap())
        }),
        texts().prop_map(|payloads| {
            let mut texts = slotward_suggest::Suggestions::default();
            texts.put(b"First", 0.1, false, None).unwrap();
            for (number, payload) in payloads.iter().enumerate() {
                texts.put(number.to_string().as_bytes(), 2.5, false, Some(payload)).unwrap();
            }
            Value::Suggestions(Box::new(texts))
        }),
        (prop::collection::btree_map(0u64..1000, -9.0..9.0, 0..60), any::<bool>(), texts())
            .prop_map(|(samples, is_plain, texts)| Value::Series(Box::new(series_of(
                samples, is_plain, &texts
            )))),
        prop::collection::vec((text(), score), 1..12).prop_map(|members| {
            let mut zset = SortedSet::new();
            for (member, score) in members {
                zset.insert(&member, score, &limits());
            }
            Value::ZSet(zset)
        }),
    ]
}

fn keys() -> impl Strategy<Value = Vec<Key>> {
    prop::collection::vec((0u16..3, text(), value(), prop::option::of(any::<i64>())), 0..12)
}

proptest! {
    #[test]
    fn stream_round_trips(keys in keys(), compress: bool, chunk_len in 1usize..200) {
        let bytes = write(&keys, compress);
        let entries = read(&bytes, chunk_len).unwrap();
        prop_assert_eq!(entries.len(), keys.len());
        for ((db, entry), (db_want, key, value, expires_at)) in entries.iter().zip(&keys) {
            prop_assert_eq!(*db, u64::from(*db_want));
            prop_assert_eq!(&entry.key, key);
            prop_assert_eq!(entry.expires_at.map(|at| at.0), *expires_at);
            prop_assert_eq!(content(entry.value.as_ref()), content(value.as_ref()));
            prop_assert_eq!(entry.value.as_ref().encoding(), value.as_ref().encoding());
        }
    }

    #[test]
    fn corrupt_stream_never_panics(
        keys in keys(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        cut in prop::option::of(any::<prop::sample::Index>()),
    ) {
        let mut bytes = write(&keys, true);
        for (index, byte) in damage {
            let index = index.index(bytes.len());
            bytes[index] = byte;
        }
        if let Some(cut) = cut {
            bytes.truncate(cut.index(bytes.len()));
        }
        // A zero checksum is not verified, so the corruption reaches the decoders.
        if let Some(start) = bytes.len().checked_sub(8) {
            bytes[start..].fill(0);
        }
        let _ = read(&bytes, 4096);
    }
}

/// Reads to the end in batches, as parallel loading does.
fn read_in_batches(bytes: &[u8]) -> Result<Vec<(u64, Entry)>, RdbError> {
    let limits = limits();
    let read_limits = ReadLimits { string_bytes_max: 1 << 20, ..ReadLimits::NONE };
    let mut reader = Reader::new(bytes, &limits, read_limits);
    let (mut entries, mut db) = (Vec::new(), 0);
    loop {
        match reader.next_item()? {
            RdbItem::Event(Event::Select(number)) => db = number,
            RdbItem::Event(Event::Entry(entry)) => entries.push((db, entry)),
            RdbItem::Event(Event::End) => return Ok(entries),
            RdbItem::Event(_) => {}
            RdbItem::RawEntries(part) => {
                let mut part = part.into_reader(&limits, read_limits);
                loop {
                    match part.next_event()? {
                        Event::Entry(entry) => entries.push((db, entry)),
                        Event::End => break,
                        other => panic!("in the middle of entries: {other:?}"),
                    }
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn batched_read_matches_sequential_read(keys in keys(), compress: bool) {
        let bytes = write(&keys, compress);
        let (whole, parts) = (read(&bytes, 4096).unwrap(), read_in_batches(&bytes).unwrap());
        prop_assert_eq!(format!("{parts:?}"), format!("{whole:?}"));
    }

    #[test]
    fn sections_append_to_the_stream(keys in keys()) {
        let mut writer = Writer::new(&preamble(), RdbOptions::default());
        let mut section = Section::new(RdbOptions::default());
        for (index, (db, key, value, expires_at)) in keys.iter().enumerate() {
            let entry = EntryRef {
                key,
                value: value.as_ref(),
                expires_at: expires_at.map(UnixMillis),
            };
            match index % 3 {
                0 => writer.entry(DbIndex(*db), &entry),
                1 => section.entry(DbIndex(*db), &entry),
                _ => {
                    section.entry(DbIndex(*db), &entry);
                    writer.append(&mut section.take());
                }
            }
        }
        writer.append(&mut section);
        prop_assert_eq!(writer.entries(), keys.len() as u64);
        let bytes = [writer.take(), writer.finish()].concat();
        let sorted = |entries: Vec<(u64, Entry)>| {
            let mut texts: Vec<_> = entries.iter().map(|entry| format!("{entry:?}")).collect();
            texts.sort();
            texts
        };
        let want = read(&write(&keys, true), 4096).unwrap();
        prop_assert_eq!(sorted(read(&bytes, 4096).unwrap()), sorted(want));
    }
}

#[test]
fn large_entry_is_streamed() {
    let mut list = List::new();
    (0..9000).for_each(|_| list.push_back(&[7; 1000], &limits()));
    let small = |key: &[u8]| (0, key.to_vec(), Value::String(StrBuf::from_bytes(b"v")), None);
    let large = (0, b"large".to_vec(), Value::List(list), Some(5));
    let bytes = write(&[small(b"a"), large, small(b"b")], false);
    let entries = read_in_batches(&bytes).unwrap();
    let keys: Vec<_> = entries.iter().map(|(_, entry)| &entry.key[..]).collect();
    assert_eq!(keys, [&b"a"[..], b"large", b"b"]);
    assert!(matches!(&entries[1].1.value, Value::List(list) if list.len() == 9000));
}

#[test]
fn frozen_values_ignore_later_writes() {
    let (mut hash, mut set, mut zset) = (Hash::new(), Set::new(), SortedSet::new());
    let (mut list, names) = (List::new(), (0..5000).map(|number| format!("name {number}")));
    let names: Vec<String> = names.collect();
    for (number, name) in names.iter().enumerate() {
        hash.insert(name.as_bytes(), number.to_string().as_bytes(), &limits());
        set.insert(name.as_bytes(), &limits());
        zset.insert(name.as_bytes(), number as f64 / 3.0, &limits());
        list.push_back(name.as_bytes(), &limits());
    }
    let mut ending = hash.clone();
    ending.set_member_expiry(b"name 7", Some(UnixMillis(1 << 41)));
    let text = names.concat().repeat(20).into_bytes();
    let noise =
        (0..120_000u64).flat_map(|number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
    let mut values = [
        Value::Hash(hash),
        Value::Hash(ending),
        Value::Set(set),
        Value::ZSet(zset),
        Value::List(list),
        Value::String(StrBuf::Bytes(text)),
        Value::String(StrBuf::Bytes(noise.collect())),
    ];
    let before: Vec<Content> = values.iter().map(|value| content(value.as_ref())).collect();
    let freeze = |value: &Value| match value.as_ref().freeze_table() {
        Some(table) => Frozen::Table(table),
        None => Frozen::Lent(value.as_ref().to_value().into()),
    };
    let frozen: Vec<_> = values.iter().map(freeze).collect();
    // Later changes must not affect the output.
    for name in &names {
        for value in &mut values {
            match value {
                Value::Hash(hash) => _ = hash.insert(name.as_bytes(), b"12345", &limits()),
                Value::Set(set) => _ = set.remove(name.as_bytes()),
                Value::ZSet(zset) => _ = zset.insert(name.as_bytes(), 7.0, &limits()),
                _ => {}
            }
        }
    }
    drop(values);
    let mut writer =
        Writer::new(&preamble(), RdbOptions { field_ttls: true, ..RdbOptions::default() });
    let mut bytes = Vec::new();
    for (number, value) in frozen.into_iter().enumerate() {
        let (db, key, expires_at) = (DbIndex(0), vec![number as u8], None);
        let entry = LargeEntry { db, key, value, expires_at, bytes: 0 };
        let taken: Result<(), ()> = writer.large_entry(entry, |chunk| {
            assert!(chunk.len() < 600_000, "a chunk of {} bytes", chunk.len());
            bytes.extend(chunk);
            Ok(())
        });
        taken.unwrap();
    }
    bytes.extend(writer.take());
    bytes.extend(writer.finish());
    let entries = read(&bytes, 4096).unwrap();
    let after: Vec<Content> =
        entries.iter().map(|(_, entry)| content(entry.value.as_ref())).collect();
    assert_eq!(after, before);
    let Value::Hash(ending) = &entries[1].1.value else { panic!("no hash") };
    assert_eq!(ending.member_expiry(b"name 7"), Some(UnixMillis(1 << 41)));
}

#[test]
fn writes_the_lowest_sufficient_version() {
    for (why, field_ttls, dialect, want) in [
        ("what Redis 7.0 knows", false, Dialect::Redis, &b"REDIS0010"[..]),
        ("for Valkey the same", false, Dialect::Valkey, b"REDIS0010"),
        ("fields with TTLs, in Redis's format", true, Dialect::Redis, b"REDIS0012"),
        ("in Valkey's format", true, Dialect::Valkey, b"VALKEY080"),
    ] {
        let mut hash = Hash::new();
        hash.insert(b"f", b"v", &limits());
        hash.insert(b"g", b"w", &limits());
        if field_ttls {
            hash.set_member_expiry(b"g", Some(UnixMillis(1 << 41)));
        }
        let form = RdbOptions { field_ttls, dialect, ..RdbOptions::default() };
        let mut writer = Writer::new(&preamble(), form);
        let value = ValueRef::Hash(&hash);
        writer.entry(DbIndex(0), &EntryRef { key: b"h", value, expires_at: None });
        let bytes = [writer.take(), writer.finish()].concat();
        assert!(bytes.starts_with(want), "{why}");
        let entries = read(&bytes, 4096).expect(why);
        let Value::Hash(again) = &entries[0].1.value else { panic!("{why}: no hash") };
        assert_eq!(content(ValueRef::Hash(again)), content(value), "{why}");
        assert_eq!(again.member_expiry(b"g"), hash.member_expiry(b"g"), "{why}");
    }
}

#[test]
fn unsupported_module_types_are_reported() {
    // `foo000000` 0 with a number, a string and a double; then a key that is kept.
    const KEY: &[u8] =
        b"\x07\x01j\x81~\x8a\r4\xd3M\0\0\x02\x05\x05\x03abc\x04\0\0\0\0\0\0\0\0\0\x00\x01k\x01v";
    // The same type as auxiliary data: the `when` field and a count.
    let aux = |count: u8| [b"\xf7\x81~\x8a\r4\xd3M\0\0\x02\x01\x02", &[count][..], b"\0"].concat();
    let limits = limits();
    for (why, body, want) in [
        ("a key", KEY.to_vec(), Some("the key \"j\" holds a value of the module type fooNNNNNA")),
        ("something beside the keys", aux(1), Some("found data of the module type fooNNNNNA")),
        ("nothing beside the keys", aux(0), None),
        (
            "something kept with a key",
            b"\xf3\x01kmet\x02\x05\0\0\x01k\x01a".to_vec(),
            Some("found data of the module type kmet"),
        ),
    ] {
        let bytes = [b"REDIS0010", &body[..], b"\xff\0\0\0\0\0\0\0\0"].concat();
        for outcome in [read(&bytes, 4096), read_in_batches(&bytes)] {
            let error = outcome.err().map(|error| error.to_string());
            assert_eq!(error.is_some(), want.is_some(), "{why}: {error:?}");
            assert!(error.is_none_or(|error| error.starts_with(want.unwrap())), "{why}");
        }
        let mut reader = Reader::new(&bytes[..], &limits, ReadLimits::default()).skipping_modules();
        while !matches!(reader.next_event().expect(why), Event::End) {}
    }
}

#[test]
fn miscounted_stream_length_is_preserved() {
    let mut stream = Stream::new();
    (1..=3).for_each(|ms| {
        stream.log_mut().append(StreamId::new(ms, 0), &[b"f", b"v"], &limits()).unwrap()
    });
    stream.log_mut().set_reported_len(5);
    let value = Value::Stream(Box::new(stream));
    let bytes = write(&[(0, b"s".to_vec(), value, None)], false);
    let Value::Stream(again) = &mut read(&bytes, 4096).unwrap()[0].1.value else { panic!() };
    let log = again.log_mut();
    assert_eq!((log.reported_len(), log.len()), (5, 3));
    assert!((1..=3).all(|ms| log.remove(StreamId::new(ms, 0))));
    assert_eq!(log.reported_len(), 0, "what is empty is empty");
}

#[test]
fn reads_redis_8_6_and_8_8_formats() {
    let stream = |kind: u8, rest: &[u8]| {
        // No entries or groups; then the IID duration and limit, and one producer's IIDs.
        let body = b"\x01s\0\0\0\0\0\0\0\0\0\0\x40\x64\x40\x64\x01\x01p\x01\x01i\x01\x01\x01\0";
        [b"REDIS0014", &[kind][..], body, rest, b"\xff\0\0\0\0\0\0\0\0"].concat()
    };
    for (why, bytes, keys) in [
        ("a stream with producers", stream(26, b""), 1),
        ("a stream with entries given back", stream(27, b""), 1),
        (
            "module data that is not stored with a key",
            stream(26, b"\xf3\x01kmet\x02\0\0\0\x01k\x01a\0\x01l\x01a"),
            3,
        ),
    ] {
        assert_eq!(read(&bytes, 4096).expect(why).len(), keys, "{why}");
        assert_eq!(read_in_batches(&bytes).expect(why).len(), keys, "{why}, by parts");
    }
}

#[test]
fn bit_flip_is_detected() {
    let value = Value::String(StrBuf::from_bytes(b"a value that is long enough"));
    let mut bytes = write(&[(0, b"key".to_vec(), value, None)], false);
    let middle = bytes.len() - 20;
    bytes[middle] ^= 1;
    assert!(matches!(read(&bytes, 100), Err(RdbError::BadChecksum)));
}

#[test]
fn unsupported_input_gets_a_specific_error() {
    for (why, bytes, want) in [
        ("not RDB", &b"*1\r\n$4\r\nPING\r\n"[..], "does not begin with REDIS"),
        ("a version from the future", b"REDIS0123", "unknown RDB version 123"),
        ("nothing", b"", "is truncated"),
        (
            "a legacy module value",
            b"REDIS0011\x06\x01k\x05",
            "the key \"k\" holds a value of the module",
        ),
        (
            "invalid value type",
            b"REDIS0011\x63\x01k",
            "the key \"k\" holds a value of unknown type 99",
        ),
        ("a newer type", b"REDIS0017\x40\x01k", "cannot parse unknown RDB version 17"),
        ("a Valkey type", b"VALKEY081\x17\x01k", "cannot parse unknown RDB version 81"),
        ("a Redis type in a Valkey file", b"VALKEY080\x18\x01k", "of unknown type 24"),
        ("a newer opcode", b"REDIS0017\xf1", "unknown RDB opcode 241"),
        ("all of it compressed", b"VCS\x01\x01\0\x01abc", "whole-stream compression"),
        (
            "a field that expires before 1970",
            b"REDIS0012\x18\x01k\0\0\0\0\0\0\0\x80\x01\x05\x01f\x01v",
            "invalid hash",
        ),
    ] {
        let error = read(bytes, 100).expect_err(why).to_string();
        assert!(error.contains(want), "{why}: {error}");
    }
}

#[test]
fn empty_collection_is_skipped() {
    let entries = read(b"REDIS0004\x02\x01s\x00\x00\x01k\x01v\xff", 100).unwrap();
    assert_eq!(entries.len(), 1);
    assert_eq!(entries[0].1.key, b"k");
}

#[test]
fn duplicate_member_is_corruption() {
    for (why, bytes) in [
        ("a set", &b"REDIS0004\x02\x01s\x02\x01a\x01a\xff"[..]),
        ("a hash", b"REDIS0004\x04\x01h\x02\x01a\x01b\x01a\x01c\xff"),
        ("a sorted set", b"REDIS0004\x03\x01z\x02\x01a\x011\x01a\x012\xff"),
        ("a score that is not a number", b"REDIS0004\x03\x01z\x01\x01a\xfd\xff"),
    ] {
        assert!(read(bytes, 100).is_err(), "{why}");
    }
}
