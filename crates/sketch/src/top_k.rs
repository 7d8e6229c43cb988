//! Top-k sketches: the items that were counted most, with about how often.
//!
//! Every row has a bucket for an item, which belongs to one item at a time. Who finds a bucket taken
//! wears its count down, the harder the higher it is, and takes it over at 0. The items with the
//! highest counts are kept by name, in a heap with the lowest on top.
//!
//! **Invariant:** what a sketch becomes follows from the sketch and from what is counted. Draws come
//! from a counter that is part of it, so that replicas have the same sketch as their master.

use slotward_types::{InvalidParts, ReadParts, WriteParts};

use crate::BYTES_MAX;
use crate::hash::{murmur32, places};

const INVALID: InvalidParts = InvalidParts("a top-k sketch");
/// The seed of fingerprints; rows have their indexes as seeds.
const PRINT_SEED: u32 = 1919;

/// A top-k sketch.
#[derive(Debug, Clone)]
pub struct TopK {
    width: usize,
    depth: usize,
    /// How likely it is that a count of 1 is worn down; for a count of n it is this to the power of n.
    decay: f64,
    /// Row after row.
    buckets: Vec<Bucket>,
    /// The lowest count is first, and none is higher than those at 2i + 1 and 2i + 2.
    heap: Vec<Named>,
    /// Of all names together. Every command asks for the size, and there may be a million names.
    name_bytes: usize,
    /// How many draws there have been.
    draws: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Bucket {
    print: u32,
    count: u32,
}

/// An item that is kept by name, or room for one.
#[derive(Debug, Clone, Default)]
struct Named {
    print: u32,
    count: u32,
    item: Option<Box<[u8]>>,
}

impl Named {
    fn item_len(&self) -> usize {
        self.item.as_ref().map_or(0, |item| item.len())
    }
}

impl TopK {
    /// An empty sketch that names `k` items, with `depth` rows of `width` buckets; none of them 0, and
    /// the decay above 0 and at most 1. `None` if it would be larger than [`BYTES_MAX`].
    pub fn new(k: u64, width: u64, depth: u64, decay: f64) -> Option<TopK> {
        let (k, len) = TopK::sizes(k, width, depth)?;
        Some(TopK {
            width: width as usize,
            depth: depth as usize,
            decay,
            buckets: vec![Bucket::default(); len],
            heap: vec![Named::default(); k],
            name_bytes: 0,
            draws: 0,
        })
    }

    /// How many names and buckets a sketch of this size has, if it is one.
    fn sizes(k: u64, width: u64, depth: u64) -> Option<(usize, usize)> {
        let limit = |count: u64, size: usize| {
            let count = usize::try_from(count).ok()?;
            (count > 0 && count <= BYTES_MAX / 2 / size).then_some(count)
        };
        let len = limit(width.checked_mul(depth)?, size_of::<Bucket>())?;
        Some((limit(k, size_of::<Named>())?, len))
    }

    /// The next draw, from 0 up to 1.
    fn draw(&mut self) -> f64 {
        // SplitMix64.
        self.draws = self.draws.wrapping_add(1);
        let mut bits = self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^= bits >> 31;
        (bits >> 11) as f64 / (1u64 << 53) as f64
    }

    /// How many of `tries` fail before the first that succeeds, if one does; each does with this
    /// probability. Needs far fewer draws than there are tries.
    fn failures(&mut self, probability: f64, tries: u32) -> Option<u32> {
        // Most items are counted once. The same draw decides as below.
        if tries == 1 {
            return (self.draw() < 1.0 - (1.0 - probability)).then_some(0);
        }
        let some_of = |tries: u32| 1.0 - power(1.0 - probability, tries);
        let (mut failed, mut among) = (0, 1);
        while failed < tries {
            among = among.min(tries - failed);
            if self.draw() >= some_of(among) {
                failed += among;
                among = among.saturating_mul(2);
                continue;
            }
            // One of these succeeds: in which half?
            while among > 1 {
                let half = among / 2;
                if self.draw() < some_of(half) / some_of(among) {
                    among = half;
                } else {
                    failed += half;
                    among -= half;
                }
            }
            return Some(failed);
        }
        None
    }

    /// Counts an item so many times more. The item that it displaces among those that are named.
    pub fn add(&mut self, item: &[u8], times: u32) -> Option<Box<[u8]>> {
        let print = murmur32(item, PRINT_SEED);
        let lowest = self.heap[0].count;
        let mut highest = 0;
        for at in places(item, self.depth, self.width) {
            highest = highest.max(self.add_to_bucket(at, print, times));
        }
        if highest < lowest {
            return None;
        }
        match self.find(print, item) {
            Some(at) => {
                self.heap[at].count = highest;
                self.sink(at);
                None
            }
            None => {
                let named = Named { print, count: highest, item: Some(item.into()) };
                let displaced = std::mem::replace(&mut self.heap[0], named);
                self.name_bytes = self.name_bytes + item.len() - displaced.item_len();
                self.sink(0);
                displaced.item
            }
        }
    }

    /// Counts an item in its bucket of a row. The count there, if the bucket is its own then.
    fn add_to_bucket(&mut self, at: usize, print: u32, times: u32) -> u32 {
        let Bucket { print: owner, mut count } = self.buckets[at];
        if count == 0 {
            self.buckets[at] = Bucket { print, count: times };
            return times;
        }
        if owner == print {
            self.buckets[at].count = count.saturating_add(times);
            return self.buckets[at].count;
        }
        let mut left = times;
        while let Some(failed) = self.failures(power(self.decay, count), left) {
            left -= failed;
            count -= 1;
            if count == 0 {
                self.buckets[at] = Bucket { print, count: left };
                return left;
            }
            left -= 1;
        }
        self.buckets[at].count = count;
        0
    }

    /// Where the item is among those that are named.
    fn find(&self, print: u32, item: &[u8]) -> Option<usize> {
        self.heap
            .iter()
            .rposition(|named| named.print == print && named.item.as_deref() == Some(item))
    }

    /// Moves a name whose count has changed down to its place.
    fn sink(&mut self, mut at: usize) {
        let start = at;
        loop {
            let (left, right) = (2 * at + 1, 2 * at + 2);
            let Some(first) = self.heap.get(left) else { return };
            let is_right = self.heap.get(right).is_some_and(|second| first.count > second.count);
            let child = if is_right { right } else { left };
            let (below, own) = (self.heap[child].count, self.heap[at].count);
            // As in Redis, since this decides which of several equal ones is displaced: an equal child
            // moves up only in the first step.
            if below > own || below == own && at != start {
                return;
            }
            self.heap.swap(at, child);
            at = child;
        }
    }

    /// Whether the item is among those that are named.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.find(murmur32(item, PRINT_SEED), item).is_some()
    }

    /// About how often the item was counted.
    pub fn count(&self, item: &[u8]) -> u32 {
        let print = murmur32(item, PRINT_SEED);
        let least = if self.find(print, item).is_some() { self.heap[0].count } else { 0 };
        let buckets = places(item, self.depth, self.width).map(|at| self.buckets[at]);
        let own = buckets.filter(|bucket| bucket.print == print && bucket.count >= least);
        own.map(|bucket| bucket.count).max().unwrap_or(0)
    }

    /// The named items with their counts, the highest first.
    pub fn list(&self) -> Vec<(&[u8], u32)> {
        let named = self.heap.iter().filter(|named| named.count > 0);
        let mut list: Vec<(&[u8], u32)> =
            named.filter_map(|named| Some((named.item.as_deref()?, named.count))).collect();
        list.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        list
    }

    /// How many items are named.
    pub fn k(&self) -> u64 {
        self.heap.len() as u64
    }

    /// Buckets in a row.
    pub fn width(&self) -> u64 {
        self.width as u64
    }

    /// Rows.
    pub fn depth(&self) -> u64 {
        self.depth as u64
    }

    /// How likely it is that a count of 1 is worn down.
    pub fn decay(&self) -> f64 {
        self.decay
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.buckets.capacity() * size_of::<Bucket>()
            + self.heap.capacity() * size_of::<Named>()
            + self.name_bytes
    }
}

/// The same on every machine, which `powi` does not promise.
fn power(mut base: f64, mut exponent: u32) -> f64 {
    let mut result = 1.0;
    while exponent > 0 {
        if exponent & 1 == 1 {
            result *= base;
        }
        base *= base;
        exponent >>= 1;
    }
    result
}

// --- as parts of a dump

/// What Redis keeps of a named item beside its text: fingerprint, length, a pointer, count, nothing.
/// Who reads it ignores the pointer; ours of the first item is the number of draws.
const RECORD_BYTES: usize = 24;

impl TopK {
    /// The version of what [`TopK::save`] writes.
    pub(crate) const VERSION: u64 = 0;

    pub(crate) fn save(&self, out: &mut impl WriteParts) {
        out.number(self.k());
        out.number(self.width());
        out.number(self.depth());
        out.double(self.decay);
        let buckets = self.buckets.iter().flat_map(|bucket| [bucket.print, bucket.count]);
        out.string(&buckets.flat_map(u32::to_le_bytes).collect::<Vec<u8>>());
        let mut records = Vec::with_capacity(self.heap.len() * RECORD_BYTES);
        for (index, named) in self.heap.iter().enumerate() {
            let len = named.item_len() as u32;
            records.extend(named.print.to_le_bytes());
            records.extend(len.to_le_bytes());
            records.extend(if index == 0 { self.draws } else { 0 }.to_le_bytes());
            records.extend(named.count.to_le_bytes());
            records.extend([0; 4]);
        }
        out.string(&records);
        for named in &self.heap {
            out.string(&[named.item.as_deref().unwrap_or_default(), b"\0"].concat());
        }
    }

    pub(crate) fn load<R: ReadParts>(input: &mut R) -> Result<TopK, R::Error> {
        let (k, width, depth) = (input.number()?, input.number()?, input.number()?);
        let decay = input.double()?;
        let sizes = TopK::sizes(k, width, depth).filter(|_| decay > 0.0 && decay <= 1.0);
        let (k, len) = sizes.ok_or(INVALID)?;
        let word = |bytes: &[u8], at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        let bytes = input.string()?;
        let (buckets, rest) = bytes.as_chunks::<8>();
        if buckets.len() != len || !rest.is_empty() {
            return Err(INVALID.into());
        }
        let bucket = |bytes: &[u8; 8]| Bucket { print: word(bytes, 0), count: word(bytes, 4) };
        let buckets = buckets.iter().map(bucket).collect();
        let bytes = input.string()?;
        let (records, rest) = bytes.as_chunks::<RECORD_BYTES>();
        if records.len() != k || !rest.is_empty() {
            return Err(INVALID.into());
        }
        let draws = u64::from(word(&records[0], 8)) | u64::from(word(&records[0], 12)) << 32;
        let mut heap = Vec::with_capacity(k);
        for record in records {
            let mut item = input.string()?;
            if item.pop() != Some(0) {
                return Err(INVALID.into());
            }
            let (print, count) = (word(record, 0), word(record, 16));
            // An empty text may be an item, too. It has a fingerprint then.
            let is_item = print != 0 || !item.is_empty();
            heap.push(Named { print, count, item: is_item.then(|| item.into()) });
        }
        let (width, depth) = (width as usize, depth as usize);
        let name_bytes = heap.iter().map(Named::item_len).sum();
        Ok(TopK { width, depth, decay, buckets, heap, name_bytes, draws })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_items_are_found_among_many() {
        let mut sketch = TopK::new(10, 50, 5, 0.9).unwrap();
        for round in 0..200u32 {
            for frequent in 0..10u32 {
                sketch.add(&frequent.to_le_bytes(), 1 + frequent);
            }
            (0..20).for_each(|other| _ = sketch.add(&(1000 + round * 20 + other).to_le_bytes(), 1));
        }
        let found = (0..10u32).filter(|item| sketch.contains(&item.to_le_bytes())).count();
        assert!(found >= 9, "{found}");
        let counts: Vec<u32> = sketch.list().into_iter().map(|(_, count)| count).collect();
        assert!(counts.is_sorted_by(|a, b| a >= b) && counts[0] > 1800, "{counts:?}");
    }

    #[test]
    fn a_displaced_item_is_told() {
        let mut sketch = TopK::new(1, 100, 5, 0.9).unwrap();
        assert_eq!(sketch.add(b"a", 1), None);
        assert_eq!(sketch.add(b"b", 5).as_deref(), Some(&b"a"[..]));
        assert_eq!(sketch.add(b"a", 1), None);
        assert_eq!((sketch.count(b"b"), sketch.count(b"a")), (5, 2));
    }

    #[test]
    fn many_tries_succeed_as_often_as_single_ones() {
        let mut sketch = TopK::new(1, 1, 1, 0.9).unwrap();
        for (probability, tries) in [(0.01, 100), (0.5, 3), (0.0002, 5000), (1.0, 7)] {
            let rounds = 20_000;
            let mut failures = 0.0;
            let mut successes = 0;
            for _ in 0..rounds {
                if let Some(failed) = sketch.failures(probability, tries) {
                    assert!(failed < tries);
                    successes += 1;
                    failures += f64::from(failed);
                }
            }
            let chance = 1.0 - (1.0f64 - probability).powi(tries as i32);
            let share = f64::from(successes) / f64::from(rounds);
            assert!((share - chance).abs() < 0.02, "{probability}: {share} instead of {chance}");
            let single = (0..tries).map(|n| (1.0f64 - probability).powi(n as i32) * f64::from(n));
            let mean = single.sum::<f64>() * probability / chance;
            let told = failures / f64::from(successes);
            assert!((told - mean).abs() <= mean * 0.05, "{probability}: {told} instead of {mean}");
        }
    }

    #[test]
    fn what_is_too_large_reserves_nothing() {
        assert!(TopK::new(1 << 40, 8, 7, 0.9).is_none());
        assert!(TopK::new(10, 1 << 40, 1 << 40, 0.9).is_none());
    }
}
