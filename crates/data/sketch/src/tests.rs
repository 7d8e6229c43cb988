//! Known-answer tests from Redis Stack 7.4.1, and tests with untrusted input.

use proptest::prelude::*;
use slotward_types::{InvalidParts, ReadParts, WriteParts};

use super::*;

#[derive(Debug, Clone, PartialEq)]
enum Part {
    Number(u64),
    Double(f64),
    Text(Vec<u8>),
}

#[derive(Debug, Default)]
struct Parts(Vec<Part>);

impl WriteParts for Parts {
    fn number(&mut self, number: u64) {
        self.0.push(Part::Number(number));
    }

    fn double(&mut self, number: f64) {
        self.0.push(Part::Double(number));
    }

    fn string(&mut self, bytes: &[u8]) {
        self.0.push(Part::Text(bytes.to_vec()));
    }
}

struct PartsReader(std::vec::IntoIter<Part>);

const NO_PART: InvalidParts = InvalidParts("another part was expected");

impl ReadParts for PartsReader {
    type Error = InvalidParts;

    fn number(&mut self) -> Result<u64, InvalidParts> {
        if let Some(Part::Number(number)) = self.0.next() { Ok(number) } else { Err(NO_PART) }
    }

    fn double(&mut self) -> Result<f64, InvalidParts> {
        if let Some(Part::Double(number)) = self.0.next() { Ok(number) } else { Err(NO_PART) }
    }

    fn string(&mut self) -> Result<Vec<u8>, InvalidParts> {
        if let Some(Part::Text(text)) = self.0.next() { Ok(text) } else { Err(NO_PART) }
    }
}

fn saved(sketch: impl Into<Sketch>) -> Vec<Part> {
    let mut parts = Parts::default();
    sketch.into().save(&mut parts);
    parts.0
}

fn number(number: u64) -> Part {
    Part::Number(number)
}

fn text(bytes: &[u8]) -> Part {
    Part::Text(bytes.to_vec())
}

#[test]
fn filter_encoding_matches_redis() {
    let mut bloom = Bloom::new(3, 0.01, None).unwrap();
    for item in [&b"a"[..], b"hello", b"0123456789abcdef-"] {
        assert_eq!(bloom.add(item), Ok(true));
    }
    let parts = saved(bloom);
    assert_eq!(parts[..4], [number(3), number(1), number(13), number(2)]);
    assert_eq!(parts[4..7], [number(3), Part::Double(0.01), number(7)]);
    assert_eq!(parts[8..10], [number(64), number(0)]);
    assert_eq!(parts[10], text(&[0x22, 0x64, 0x08, 0x8a, 0x22, 0x16, 0x83, 0x30]));

    let shape = CuckooParams { capacity: 8, bucket_size: 3, moves_max: 20, growth: 2 };
    let mut cuckoo = Cuckoo::new(shape).unwrap();
    [&b"a"[..], b"a", b"hello", b"bcdefghijk"].iter().for_each(|item| cuckoo.add(item).unwrap());
    let numbers = [1, 2, 4, 0, 3, 20, 2, 2].map(number);
    let parts = saved(cuckoo);
    assert_eq!(parts[..8], numbers);
    assert_eq!(parts[8], text(&[0x89, 0, 0, 0xc4, 0xc4, 0x9f]));
}

#[test]
fn frequency_sketch_encoding_matches_redis() {
    let mut counts = CountMin::new(5, 2).unwrap();
    assert_eq!((counts.add(b"a", 3), counts.add(b"hello", 7)), (3, 7));
    let want: Vec<u8> =
        [7u32, 0, 0, 0, 3, 0, 0, 7, 0, 3].into_iter().flat_map(u32::to_le_bytes).collect();
    assert_eq!(saved(counts), [number(5), number(2), number(10), text(&want)]);

    let mut top = TopK::new(2, 4, 2, 0.9).unwrap();
    assert_eq!((top.add(b"a", 3), top.add(b"hello", 7)), (None, None));
    assert_eq!(top.add(b"b", 9).as_deref(), Some(&b"a"[..]));
    let parts = saved(top);
    let buckets = [
        0x2adf_ed97u32,
        9,
        0,
        0,
        0xf23c_f517,
        3,
        0x234d_ad03,
        7,
        0xf23c_f517,
        3,
        0x2adf_ed97,
        9,
        0x234d_ad03,
        7,
        0,
        0,
    ];
    let want: Vec<u8> = buckets.into_iter().flat_map(u32::to_le_bytes).collect();
    assert_eq!(parts[4], text(&want));
    let records = [0x234d_ad03u32, 5, 0, 0, 7, 0, 0x2adf_ed97, 1, 0, 0, 9, 0];
    let want: Vec<u8> = records.into_iter().flat_map(u32::to_le_bytes).collect();
    assert_eq!(parts[5..], [text(&want), text(b"hello\0"), text(b"b\0")]);
}

#[test]
fn digest_encoding_matches_redis() {
    let mut digest = TDigest::new(10).unwrap();
    [1.0, 2.0, 2.0, 3.5, -7.0].iter().for_each(|number| digest.add(*number).unwrap());
    let parts = saved(digest);
    assert_eq!(parts[..3], [10.0, -7.0, 3.5].map(Part::Double));
    assert_eq!(parts[3..6], [70, 5, 0].map(number));
    assert_eq!(parts[9..14], [-7.0, 1.0, 2.0, 2.0, 3.5].map(Part::Double));
    assert_eq!(parts[14..], [1.0; 5].map(Part::Double));
}

#[test]
fn lone_observation_omitted_by_redis_is_recovered() {
    let double = Part::Double;
    let parts = vec![
        double(10.0),
        double(5.0),
        double(5.0),
        number(70),
        number(0),
        number(1),
        number(0),
        double(0.0),
        double(1.0),
    ];
    let Ok(Sketch::TDigest(digest)) =
        Sketch::load(SketchKind::TDigest, 0, &mut PartsReader(parts.into_iter()))
    else {
        panic!("it was not read")
    };
    assert_eq!((digest.weight(), digest.range()), (1, Some((5.0, 5.0))));
}

/// A sketch of each kind with these items in it.
fn sketches(items: &[Vec<u8>]) -> [Sketch; 5] {
    let shape = CuckooParams { capacity: 8, bucket_size: 2, moves_max: 3, growth: 1 };
    let (mut bloom, mut cuckoo) =
        (Bloom::new(3, 0.1, Some(2)).unwrap(), Cuckoo::new(shape).unwrap());
    let (mut counts, mut top) = (CountMin::new(9, 3).unwrap(), TopK::new(3, 5, 2, 0.9).unwrap());
    let mut digest = TDigest::new(2).unwrap();
    for item in items {
        bloom.add(item).unwrap();
        cuckoo.add(item).unwrap();
        counts.add(item, item.len() as u64);
        top.add(item, item.len() as u32);
        digest.add(item.len() as f64).unwrap();
    }
    [bloom.into(), cuckoo.into(), counts.into(), top.into(), digest.into()]
}

proptest! {
    #[test]
    fn every_sketch_round_trips(items in prop::collection::vec(prop::collection::vec(0u8..3, 0..5), 0..60)) {
        for sketch in sketches(&items) {
            let kind = sketch.kind();
            let parts = saved(sketch);
            let again = Sketch::load(kind, kind.version(), &mut PartsReader(parts.clone().into_iter()));
            prop_assert_eq!(saved(again.unwrap()), parts);
        }
    }

    /// A corrupted payload yields an error or a usable sketch.
    #[test]
    fn corrupt_payloads_never_panic(
        items in prop::collection::vec(prop::collection::vec(0u8..3, 0..5), 0..20),
        at: prop::sample::Index,
        new in prop_oneof![
            (0u64..300).prop_map(Part::Number),
            any::<u64>().prop_map(Part::Number),
            any::<f64>().prop_map(Part::Double),
            prop::collection::vec(any::<u8>(), 0..50).prop_map(Part::Text),
        ],
        version in 0u64..5,
    ) {
        for sketch in sketches(&items) {
            let kind = sketch.kind();
            let mut parts = saved(sketch);
            let index = at.index(parts.len());
            parts[index] = new.clone();
            let Ok(mut sketch) = Sketch::load(kind, version, &mut PartsReader(parts.into_iter())) else {
                continue;
            };
            match &mut sketch {
                Sketch::Bloom(bloom) => _ = (bloom.add(b"new"), bloom.contains(b"x"), bloom.capacity()),
                Sketch::Cuckoo(cuckoo) => {
                    _ = (cuckoo.add(b"new"), cuckoo.remove(b"new"), cuckoo.count(b"x"));
                }
                Sketch::CountMin(counts) => _ = (counts.add(b"new", 3), counts.count(b"x")),
                Sketch::TopK(top) => _ = (top.add(b"new", 3), top.count(b"x")),
                Sketch::TDigest(digest) => {
                    _ = digest.add(3.0);
                    let summary = digest.summary();
                    _ = (summary.quantile(0.4), summary.cdf(2.0), summary.trimmed_mean(0.1, 0.9));
                }
            }
        }
    }
}
