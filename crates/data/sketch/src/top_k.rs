//! Top-k sketches (HeavyKeeper): the most frequent items and their estimated counts.
//!
//! Each row hashes an item to a bucket owned by one fingerprint at a time. A colliding item decays
//! the count, with a probability that falls as the count rises, and takes over the bucket at 0. The
//! top items are stored in a min-heap.
//!
//! **Invariant:** updates are deterministic. The random number generator's state is part of the
//! sketch, so replicas match their master.

use slotward_types::{InvalidParts, ReadParts, WriteParts};

use crate::BYTES_MAX;
use crate::hash::{cell_indexes, murmur32};
use crate::pieces::{Budget, read_cells, write_cells};

const INVALID: InvalidParts = InvalidParts("a top-k sketch");
/// The seed of fingerprints; rows have their indexes as seeds.
const FINGERPRINT_SEED: u32 = 1919;

/// A top-k sketch.
#[derive(Debug, Clone)]
pub struct TopK {
    width: usize,
    depth: usize,
    /// A count of n is decremented with probability `decay` to the power of n.
    decay: f64,
    /// In row-major order.
    buckets: Vec<Bucket>,
    /// A binary min-heap by count.
    heap: Vec<HeapEntry>,
    /// Total length of the heap's items. Cached: every command reads the size, and k may be a
    /// million.
    item_bytes: usize,
    /// Number of random draws so far: the generator's state.
    draws: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Bucket {
    fingerprint: u32,
    count: u32,
}

/// A top-k item, or an empty heap entry.
#[derive(Debug, Clone, Default)]
struct HeapEntry {
    fingerprint: u32,
    count: u32,
    item: Option<Box<[u8]>>,
}

impl HeapEntry {
    fn load(fingerprint: u32, count: u32, item: Vec<u8>) -> HeapEntry {
        // The empty string is a valid item, recognized by its nonzero fingerprint.
        let is_item = fingerprint != 0 || !item.is_empty();
        HeapEntry { fingerprint, count, item: is_item.then(|| item.into()) }
    }

    fn item_len(&self) -> usize {
        self.item.as_ref().map_or(0, |item| item.len())
    }
}

impl TopK {
    /// Creates a sketch that tracks `k` items with `depth` rows of `width` buckets. All must be
    /// nonzero, and `decay` must be above 0 and at most 1. Returns `None` if it would exceed
    /// [`BYTES_MAX`].
    pub fn new(k: u64, width: u64, depth: u64, decay: f64) -> Option<TopK> {
        let (k, len) = TopK::sizes(k, width, depth)?;
        Some(TopK {
            width: width as usize,
            depth: depth as usize,
            decay,
            buckets: vec![Bucket::default(); len],
            heap: vec![HeapEntry::default(); k],
            item_bytes: 0,
            draws: 0,
        })
    }

    /// The numbers of heap entries and buckets, or `None` if the dimensions are invalid.
    fn sizes(k: u64, width: u64, depth: u64) -> Option<(usize, usize)> {
        let limit = |count: u64, size: usize| {
            let count = usize::try_from(count).ok()?;
            (count > 0 && count <= BYTES_MAX / 2 / size).then_some(count)
        };
        let len = limit(width.checked_mul(depth)?, size_of::<Bucket>())?;
        Some((limit(k, size_of::<HeapEntry>())?, len))
    }

    /// The next random number in `0.0..1.0`.
    fn draw(&mut self) -> f64 {
        // SplitMix64.
        self.draws = self.draws.wrapping_add(1);
        let mut bits = self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^= bits >> 31;
        (bits >> 11) as f64 / (1u64 << 53) as f64
    }

    /// Samples the number of failures before the first success in `tries` Bernoulli trials, or
    /// `None` if all fail. Needs only a logarithmic number of draws.
    fn sample_failures(&mut self, probability: f64, tries: u32) -> Option<u32> {
        // Fast path for the common increment of 1. Equivalent to the general case below.
        if tries == 1 {
            return (self.draw() < 1.0 - (1.0 - probability)).then_some(0);
        }
        let p_any_success = |tries: u32| 1.0 - power(1.0 - probability, tries);
        let mut failed = 0;
        let mut span = 1;
        while failed < tries {
            span = span.min(tries - failed);
            if self.draw() >= p_any_success(span) {
                failed += span;
                span = span.saturating_mul(2);
                continue;
            }
            // One of these trials succeeds. Bisect to find the first.
            while span > 1 {
                let half = span / 2;
                if self.draw() < p_any_success(half) / p_any_success(span) {
                    span = half;
                } else {
                    failed += half;
                    span -= half;
                }
            }
            return Some(failed);
        }
        None
    }

    /// Increments an item's count. Returns the item evicted from the top k, if any.
    pub fn add(&mut self, item: &[u8], times: u32) -> Option<Box<[u8]>> {
        let fingerprint = murmur32(item, FINGERPRINT_SEED);
        let lowest = self.heap[0].count;
        let mut highest = 0;
        for at in cell_indexes(item, self.depth, self.width) {
            highest = highest.max(self.add_to_bucket(at, fingerprint, times));
        }
        if highest < lowest {
            return None;
        }
        match self.find(fingerprint, item) {
            Some(at) => {
                self.heap[at].count = highest;
                self.sift_down(at);
                None
            }
            None => {
                let entry = HeapEntry { fingerprint, count: highest, item: Some(item.into()) };
                let evicted = std::mem::replace(&mut self.heap[0], entry);
                self.item_bytes = self.item_bytes + item.len() - evicted.item_len();
                self.sift_down(0);
                evicted.item
            }
        }
    }

    /// Updates one bucket. Returns its count if the item now owns it, otherwise 0.
    fn add_to_bucket(&mut self, at: usize, fingerprint: u32, times: u32) -> u32 {
        let Bucket { fingerprint: owner, mut count } = self.buckets[at];
        if count == 0 {
            self.buckets[at] = Bucket { fingerprint, count: times };
            return times;
        }
        if owner == fingerprint {
            self.buckets[at].count = count.saturating_add(times);
            return self.buckets[at].count;
        }
        let mut remaining = times;
        while let Some(failed) = self.sample_failures(power(self.decay, count), remaining) {
            remaining -= failed;
            count -= 1;
            if count == 0 {
                self.buckets[at] = Bucket { fingerprint, count: remaining };
                return remaining;
            }
            remaining -= 1;
        }
        self.buckets[at].count = count;
        0
    }

    /// The item's index in the heap.
    fn find(&self, fingerprint: u32, item: &[u8]) -> Option<usize> {
        self.heap.iter().rposition(|entry| {
            entry.fingerprint == fingerprint && entry.item.as_deref() == Some(item)
        })
    }

    /// Restores the heap order after a count has changed.
    fn sift_down(&mut self, mut at: usize) {
        let start = at;
        loop {
            let left = 2 * at + 1;
            let right = 2 * at + 2;
            let Some(first) = self.heap.get(left) else { return };
            let is_right = self.heap.get(right).is_some_and(|second| first.count > second.count);
            let child = if is_right { right } else { left };
            let child_count = self.heap[child].count;
            let count = self.heap[at].count;
            // An equal child moves up only in the first step. This matches Redis, and decides which
            // tied item is evicted.
            if child_count > count || child_count == count && at != start {
                return;
            }
            self.heap.swap(at, child);
            at = child;
        }
    }

    /// Whether the item is in the top k.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.find(murmur32(item, FINGERPRINT_SEED), item).is_some()
    }

    /// The item's estimated count.
    pub fn count(&self, item: &[u8]) -> u32 {
        let fingerprint = murmur32(item, FINGERPRINT_SEED);
        let min_count = if self.find(fingerprint, item).is_some() { self.heap[0].count } else { 0 };
        let buckets = cell_indexes(item, self.depth, self.width).map(|at| self.buckets[at]);
        let matching =
            buckets.filter(|bucket| bucket.fingerprint == fingerprint && bucket.count >= min_count);
        matching.map(|bucket| bucket.count).max().unwrap_or(0)
    }

    /// The top items and their counts, in descending order.
    pub fn list(&self) -> Vec<(&[u8], u32)> {
        let entries = self.heap.iter().filter(|entries| entries.count > 0);
        let mut list: Vec<(&[u8], u32)> =
            entries.filter_map(|entries| Some((entries.item.as_deref()?, entries.count))).collect();
        list.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        list
    }

    /// Number of items tracked.
    pub fn k(&self) -> u64 {
        self.heap.len() as u64
    }

    /// Number of buckets per row.
    pub fn width(&self) -> u64 {
        self.width as u64
    }

    /// Number of rows.
    pub fn depth(&self) -> u64 {
        self.depth as u64
    }

    /// The probability of decrementing a count of 1.
    pub fn decay(&self) -> f64 {
        self.decay
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.buckets.capacity() * size_of::<Bucket>()
            + self.heap.capacity() * size_of::<HeapEntry>()
            + self.item_bytes
    }
}

/// Deterministic across platforms, unlike `powi`.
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

// --- copying in pieces

/// An entry of the heap. An unused one has only zeros.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct StoredItem<B> {
    pub fingerprint: u32,
    pub count: u32,
    pub item: B,
}

impl TopK {
    pub(crate) fn save_blank(&self, out: &mut impl WriteParts) {
        out.number(self.k());
        out.number(self.width());
        out.number(self.depth());
        out.double(self.decay);
        out.number(self.draws);
    }

    pub(crate) fn load_blank<R: ReadParts>(
        input: &mut R,
        budget: &mut Budget,
    ) -> Result<TopK, R::Error> {
        let k = input.number()?;
        let width = input.number()?;
        let depth = input.number()?;
        let decay = input.double()?;
        let draws = input.number()?;
        let sizes = TopK::sizes(k, width, depth).filter(|_| decay > 0.0 && decay <= 1.0);
        let (entries, buckets) = sizes.ok_or(INVALID)?;
        budget.take(entries * size_of::<HeapEntry>() + buckets * size_of::<Bucket>())?;
        Ok(TopK { draws, ..TopK::new(k, width, depth, decay).ok_or(INVALID)? })
    }

    pub(crate) fn bucket_bytes(&self) -> usize {
        size_of_val(&self.buckets[..])
    }

    pub(crate) fn read_buckets(&self, at: usize, len: usize) -> Vec<u8> {
        read_cells(&self.buckets, at, len, |bucket| {
            (u64::from(bucket.count) << 32 | u64::from(bucket.fingerprint)).to_le_bytes()
        })
    }

    pub(crate) fn write_buckets(&mut self, at: usize, bytes: &[u8]) -> bool {
        write_cells(&mut self.buckets, at, bytes, |bytes| {
            let both = u64::from_le_bytes(bytes);
            Bucket { fingerprint: both as u32, count: (both >> 32) as u32 }
        })
    }

    /// The entries of the heap, in its order.
    pub fn stored_items(&self) -> impl Iterator<Item = StoredItem<&[u8]>> {
        self.heap.iter().map(|entry| StoredItem {
            fingerprint: entry.fingerprint,
            count: entry.count,
            item: entry.item.as_deref().unwrap_or_default(),
        })
    }

    /// Replaces the entries from index `first` on. Returns `false` without a change if there are
    /// too many.
    pub fn set_stored_items(&mut self, first: usize, items: Vec<StoredItem<Vec<u8>>>) -> bool {
        let entries = self.heap.get_mut(first..).and_then(|rest| rest.get_mut(..items.len()));
        let Some(entries) = entries else { return false };
        for (entry, StoredItem { fingerprint, count, item }) in entries.iter_mut().zip(items) {
            self.item_bytes = self.item_bytes + item.len() - entry.item_len();
            *entry = HeapEntry::load(fingerprint, count, item);
        }
        true
    }
}

// --- RDB serialization

/// Size of Redis's heap record: fingerprint, length, pointer, count and padding. Readers ignore the
/// pointer field, so the first record stores our draw counter there.
const RECORD_BYTES: usize = 24;

impl TopK {
    /// The encoding version written by [`TopK::save`].
    pub(crate) const VERSION: u64 = 0;

    pub(crate) fn save(&self, out: &mut impl WriteParts) {
        out.number(self.k());
        out.number(self.width());
        out.number(self.depth());
        out.double(self.decay);
        out.string_in_pieces(size_of_val(&self.buckets[..]), &|visit| {
            let numbers = self.buckets.iter().flat_map(|bucket| [bucket.fingerprint, bucket.count]);
            numbers.for_each(|number| visit(&number.to_le_bytes()));
        });
        let mut records = Vec::with_capacity(self.heap.len() * RECORD_BYTES);
        for (index, entry) in self.heap.iter().enumerate() {
            let len = entry.item_len() as u32;
            records.extend(entry.fingerprint.to_le_bytes());
            records.extend(len.to_le_bytes());
            records.extend(if index == 0 { self.draws } else { 0 }.to_le_bytes());
            records.extend(entry.count.to_le_bytes());
            records.extend([0; 4]);
        }
        out.string(&records);
        for entry in &self.heap {
            out.string(&[entry.item.as_deref().unwrap_or_default(), b"\0"].concat());
        }
    }

    pub(crate) fn load<R: ReadParts>(input: &mut R) -> Result<TopK, R::Error> {
        let k = input.number()?;
        let width = input.number()?;
        let depth = input.number()?;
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
        let bucket =
            |bytes: &[u8; 8]| Bucket { fingerprint: word(bytes, 0), count: word(bytes, 4) };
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
            let fingerprint = word(record, 0);
            let count = word(record, 16);
            heap.push(HeapEntry::load(fingerprint, count, item));
        }
        let width = width as usize;
        let depth = depth as usize;
        let item_bytes = heap.iter().map(HeapEntry::item_len).sum();
        Ok(TopK { width, depth, decay, buckets, heap, item_bytes, draws })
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
    fn evicted_item_is_returned() {
        let mut sketch = TopK::new(1, 100, 5, 0.9).unwrap();
        assert_eq!(sketch.add(b"a", 1), None);
        assert_eq!(sketch.add(b"b", 5).as_deref(), Some(&b"a"[..]));
        assert_eq!(sketch.add(b"a", 1), None);
        assert_eq!((sketch.count(b"b"), sketch.count(b"a")), (5, 2));
    }

    #[test]
    fn batched_trials_match_single_trial_rate() {
        let mut sketch = TopK::new(1, 1, 1, 0.9).unwrap();
        for (probability, tries) in [(0.01, 100), (0.5, 3), (0.0002, 5000), (1.0, 7)] {
            let rounds = 20_000;
            let mut sample_failures = 0.0;
            let mut successes = 0;
            for _ in 0..rounds {
                if let Some(failed) = sketch.sample_failures(probability, tries) {
                    assert!(failed < tries);
                    successes += 1;
                    sample_failures += f64::from(failed);
                }
            }
            let chance = 1.0 - (1.0f64 - probability).powi(tries as i32);
            let share = f64::from(successes) / f64::from(rounds);
            assert!((share - chance).abs() < 0.02, "{probability}: {share} instead of {chance}");
            let single = (0..tries).map(|n| (1.0f64 - probability).powi(n as i32) * f64::from(n));
            let mean = single.sum::<f64>() * probability / chance;
            let observed = sample_failures / f64::from(successes);
            assert!(
                (observed - mean).abs() <= mean * 0.05,
                "{probability}: {observed} instead of {mean}"
            );
        }
    }

    #[test]
    fn oversized_sketch_allocates_nothing() {
        assert!(TopK::new(1 << 40, 8, 7, 0.9).is_none());
        assert!(TopK::new(10, 1 << 40, 1 << 40, 0.9).is_none());
    }
}
