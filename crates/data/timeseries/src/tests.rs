//! Tests against the replies of Redis Stack 7.4.1, and property tests against a simple model.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::*;

fn settings(encoding: Encoding, chunk_bytes: u32) -> Settings {
    Settings {
        retention: 0,
        chunk_bytes,
        encoding,
        policy: None,
        ignore: IgnoreThresholds::default(),
    }
}

fn series(encoding: Encoding, samples: &[(u64, f64)]) -> Series {
    let mut series = Series::new(settings(encoding, 48), Vec::new());
    for (time, value) in samples {
        series.add(Sample { time: *time, value: *value }, Policy::Last).unwrap();
    }
    series
}

fn all_samples(series: &Series) -> Vec<(u64, f64)> {
    series.samples(0, u64::MAX, false).map(|sample| (sample.time, sample.value)).collect()
}

#[test]
fn a_rejected_sample_splits_no_chunk() {
    for encoding in [Encoding::Plain, Encoding::Compressed] {
        let mut series = series(encoding, &[(1000, 0.0)]);
        for time in 1..100 {
            let sample = Sample { time, value: (time as f64).sqrt() };
            series.add(sample, Policy::Block).unwrap();
            let before = Vec::from_iter(series.chunk_infos());
            assert!(series.add(sample, Policy::Block).is_err());
            assert_eq!(Vec::from_iter(series.chunk_infos()), before);
        }
    }
}

proptest! {
    #[test]
    fn samples_match_map_model(
        encoding in prop::sample::select(vec![Encoding::Plain, Encoding::Compressed]),
        steps in prop::collection::vec((0u64..400, 0u8..12, prop::num::f64::NORMAL | prop::num::f64::ZERO), 1..300),
        from in 0u64..400,
        length in 0u64..300,
    ) {
        let policies = [Policy::Last, Policy::First, Policy::Min, Policy::Max, Policy::Block];
        let mut series = Series::new(settings(encoding, 48), Vec::new());
        let mut model: BTreeMap<u64, f64> = BTreeMap::new();
        for (time, action, value) in steps {
            if action == 11 {
                let to = time + 40;
                let gone: Vec<u64> = model.range(time..=to).map(|(time, _)| *time).collect();
                model.retain(|time, _| !gone.contains(time));
                prop_assert_eq!(series.remove(time, to), gone.len() as u64);
            } else {
                let policy = policies[usize::from(action) % policies.len()];
                let old = model.get(&time).copied();
                let added = series.add(Sample { time, value }, policy);
                prop_assert_eq!(added.is_err(), old.is_some() && policy == Policy::Block);
                model.insert(time, match (old, policy) {
                    (Some(old), Policy::First | Policy::Block) => old,
                    (Some(old), Policy::Min) => old.min(value),
                    (Some(old), Policy::Max) => old.max(value),
                    _ => value,
                });
            }
            let newest = model.last_key_value().map_or((0, 0.0), |(time, value)| (*time, *value));
            prop_assert_eq!((series.newest().time, series.newest().value), newest);
        }
        prop_assert_eq!(series.len(), model.len() as u64);
        prop_assert_eq!(all_samples(&series), model.iter().map(|(t, v)| (*t, *v)).collect::<Vec<_>>());
        let to = from + length;
        let wanted: Vec<(u64, f64)> = model.range(from..=to).map(|(t, v)| (*t, *v)).collect();
        let pairs = |reverse| series.samples(from, to, reverse).map(|s| (s.time, s.value)).collect::<Vec<_>>();
        prop_assert_eq!(&pairs(false), &wanted);
        prop_assert_eq!(pairs(true), wanted.into_iter().rev().collect::<Vec<_>>());
        let again = reload(&series).unwrap();
        prop_assert_eq!(all_samples(&again), all_samples(&series));
        prop_assert_eq!(again.chunk_count(), series.chunk_count());
    }

    #[test]
    fn any_sample_round_trips(
        samples in prop::collection::btree_map(any::<u64>(), any::<f64>(), 1..200),
    ) {
        let samples: Vec<(u64, f64)> = samples.into_iter().collect();
        let series = series(Encoding::Compressed, &samples);
        let bits = |samples: &[(u64, f64)]| samples.iter().map(|(t, v)| (*t, v.to_bits())).collect::<Vec<_>>();
        prop_assert_eq!(bits(&all_samples(&series)), bits(&samples));
    }

    #[test]
    fn corrupt_chunk_is_rejected_or_consistent(
        samples in prop::collection::btree_map(0u64..100_000, -1e3..1e3, 2..60),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut series = Series::new(settings(Encoding::Compressed, 1024), Vec::new());
        for (time, value) in samples {
            series.add(Sample { time, value }, Policy::Last).unwrap();
        }
        let Some(StoredChunk::Gorilla(mut stored)) = series.chunks().next().map(Chunk::to_stored) else {
            unreachable!("it is compressed")
        };
        let index = at.index(stored.data.len());
        stored.data[index] = byte;
        if let Ok(chunk) = Series::load_chunk(&borrowed(&StoredChunk::Gorilla(stored))) {
            let chunks = vec![chunk];
            let loaded = load(&series, chunks).unwrap();
            prop_assert!(all_samples(&loaded).is_sorted_by(|a, b| a.0 < b.0));
        }
    }
}

fn borrowed(stored: &StoredChunk<Vec<u8>>) -> StoredChunk<&[u8]> {
    match stored {
        StoredChunk::Plain { first_time, count, size_bytes, data } => StoredChunk::Plain {
            first_time: *first_time,
            count: *count,
            size_bytes: *size_bytes,
            data,
        },
        StoredChunk::Gorilla(g) => StoredChunk::Gorilla(StoredGorilla {
            size_bytes: g.size_bytes,
            count: g.count,
            bits: g.bits,
            first_value: g.first_value,
            first_time: g.first_time,
            last_time: g.last_time,
            last_delta: g.last_delta,
            last_value: g.last_value,
            leading: g.leading,
            trailing: g.trailing,
            data: &g.data,
        }),
    }
}

fn load(series: &Series, chunks: Vec<Chunk>) -> Result<Series, InvalidSeries> {
    Series::load(StoredSeries {
        settings: *series.settings(),
        newest: series.newest(),
        labels: series.labels().to_vec(),
        source: None,
        rules: Vec::new(),
        chunks,
    })
}

fn reload(series: &Series) -> Result<Series, InvalidSeries> {
    let chunks = series.chunks().map(|chunk| Series::load_chunk(&borrowed(&chunk.to_stored())));
    load(series, chunks.collect::<Result<_, _>>()?)
}

/// Parses a value in the shortest round-trip form that `TS.RANGE` returns.
fn parse(text: &str) -> f64 {
    text.parse().unwrap()
}

#[test]
fn buckets_match_redis() {
    let table = include_str!("buckets.txt");
    let pairs = |text: &str| -> Vec<(u64, f64)> {
        let pair = |pair: &str| pair.split_once(':').map(|(t, v)| (t.parse().unwrap(), parse(v)));
        text.split(' ').filter_map(pair).collect()
    };
    let samples = table.lines().find_map(|line| line.strip_prefix("# samples ")).unwrap();
    for encoding in [Encoding::Plain, Encoding::Compressed] {
        let series = series(encoding, &pairs(samples));
        for line in table.lines().filter(|line| !line.starts_with('#')) {
            let (request, want) = line.split_once(" =").unwrap();
            let words: Vec<&str> = request.split(' ').collect();
            let [order, from, to, aggregator, duration, align, stamp, empty] = words[..] else {
                panic!("{line}")
            };
            let number = |text: &str| text.parse::<u64>().unwrap();
            let query = Query {
                buckets: Some(Buckets {
                    aggregator: Aggregator::from_name(aggregator.as_bytes()).unwrap(),
                    duration: number(duration),
                    align: number(align),
                    stamp: match stamp {
                        "-" => BucketStamp::Start,
                        "~" => BucketStamp::Middle,
                        _ => BucketStamp::End,
                    },
                    include_empty: empty == "empty",
                }),
                ..Query::plain(number(from), number(to), order == "rev")
            };
            let text = |(time, value): (u64, f64)| format!("{time}:{value}");
            let got: Vec<String> =
                query.run(&series, None).map(|s| text((s.time, s.value))).collect();
            let want: Vec<String> = pairs(want).into_iter().map(text).collect();
            assert_eq!(got, want, "{request}");
        }
    }
}
