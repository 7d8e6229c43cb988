//! t-digests: streaming quantile estimation.
//!
//! Observations are stored as centroids, each a mean and a weight. When the buffer is full,
//! neighbours are merged, more aggressively in the middle than at the tails, where accuracy matters
//! most.
//!
//! **Invariant:** only writes merge the stored centroids. Reads work on a copy, so they cannot make
//! a master diverge from its replicas. The result does not depend on centroid order, which a dump
//! does not preserve.

use std::f64::consts::PI;
use std::sync::{Arc, OnceLock};

use slotward_types::{InvalidParts, ReadParts, WriteParts};

const INVALID: InvalidParts = InvalidParts("a t-digest");

/// Bounds the cost of a read, which sorts and merges up to six times this many centroids.
pub const COMPRESSION_MAX: u64 = 100_000;

/// Redis's format stores only merged centroids, so a dump lists all as merged. The count and weight
/// of the unmerged centroids are packed into the bits of the format's "unmerged weight" field. The
/// resulting double is below 1e-150, which other readers treat as 0.
const WEIGHT_BITS: u32 = 41;
const WEIGHT_MASK: u64 = (1 << WEIGHT_BITS) - 1;
const _: () = assert!((6 * COMPRESSION_MAX + 10) << WEIGHT_BITS < 1e-150_f64.to_bits());

/// The total weight would overflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the total weight would overflow")]
pub struct WeightOverflow;

/// A t-digest.
#[derive(Debug, Clone)]
pub struct TDigest {
    compression: u64,
    min: f64,
    max: f64,
    centroids: Vec<Centroid>,
    /// The centroid count and total weight after the last merge.
    merged: usize,
    merged_weight: i64,
    merges: u64,
    /// Number of observations.
    weight: i64,
    /// Cached until the next write.
    summary: OnceLock<Arc<Summary>>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Centroid {
    mean: f64,
    weight: i64,
}

fn total(centroids: &[Centroid]) -> i64 {
    centroids.iter().fold(0, |sum, centroid| sum + centroid.weight)
}

/// Sorts centroids into a canonical order.
fn sort(centroids: &mut [Centroid]) {
    let order =
        |a: &Centroid, b: &Centroid| a.mean.total_cmp(&b.mean).then(a.weight.cmp(&b.weight));
    // The stable sort is faster if few centroids were appended, and slower otherwise.
    if centroids[..centroids.len() / 2].is_sorted_by(|a, b| order(a, b).is_le()) {
        centroids.sort_by(order);
    } else {
        centroids.sort_unstable_by(order);
    }
}

/// Sorts centroids and merges neighbours within the compression's size bound.
fn merge(centroids: &mut Vec<Centroid>, compression: u64) {
    sort(centroids);
    let total = total(centroids) as f64;
    if total <= 1.0 {
        return;
    }
    let normalizer = compression as f64 / (2.0 * PI * total * total.ln());
    let mut last = 0;
    let mut cumulative = 0.0;
    for index in 1..centroids.len() {
        let next = centroids[index];
        let merged = &mut centroids[last];
        let weight = merged.weight as f64 + next.weight as f64;
        // The size bound depends on the quantiles at both edges of the merged centroid.
        let size_bound = |quantile: f64| quantile * (1.0 - quantile);
        let start = cumulative / total;
        let end = (cumulative + weight) / total;
        let proposed = weight * normalizer;
        if proposed <= size_bound(start) && proposed <= size_bound(end) {
            merged.weight += next.weight;
            let change = (next.mean - merged.mean) * next.weight as f64 / merged.weight as f64;
            // Clamp so that rounding cannot reorder the centroids.
            merged.mean = (merged.mean + change).min(next.mean);
        } else {
            cumulative += merged.weight as f64;
            last += 1;
            centroids[last] = next;
        }
    }
    centroids.truncate(last + 1);
}

impl TDigest {
    /// Creates an empty digest. Higher compression is more accurate and uses more memory. Returns
    /// `None` if it is 0 or above [`COMPRESSION_MAX`].
    pub fn new(compression: u64) -> Option<TDigest> {
        (1..=COMPRESSION_MAX).contains(&compression).then_some(TDigest {
            compression,
            min: f64::MAX,
            max: -f64::MAX,
            centroids: Vec::new(),
            merged: 0,
            merged_weight: 0,
            merges: 0,
            summary: OnceLock::new(),
            weight: 0,
        })
    }

    /// Maximum number of centroids.
    pub fn capacity(&self) -> usize {
        6 * self.compression as usize + 10
    }

    /// Adds a finite number.
    ///
    /// # Errors
    /// If the total weight would overflow.
    pub fn add(&mut self, number: f64) -> Result<(), WeightOverflow> {
        // Normalize negative zero so that insertion order does not matter.
        self.add_weighted(Centroid { mean: number + 0.0, weight: 1 })
    }

    fn add_weighted(&mut self, centroid: Centroid) -> Result<(), WeightOverflow> {
        let weight = self.weight.checked_add(centroid.weight).ok_or(WeightOverflow)?;
        if self.summary.take().is_some() {
            // Reads alternate with writes, so save the next read most of its sorting.
            sort(&mut self.centroids);
        }
        if self.centroids.len() + 1 >= self.capacity() {
            self.merge_all();
        }
        self.weight = weight;
        self.min = self.min.min(centroid.mean);
        self.max = self.max.max(centroid.mean);
        self.centroids.push(centroid);
        Ok(())
    }

    fn merge_all(&mut self) {
        merge(&mut self.centroids, self.compression);
        (self.merged, self.merged_weight) = (self.centroids.len(), self.weight);
        self.merges += 1;
        self.summary.take();
    }

    /// Merges another digest into this one.
    ///
    /// # Errors
    /// If the total weight would overflow. The digest is left unchanged.
    pub fn add_all(&mut self, other: &TDigest) -> Result<(), WeightOverflow> {
        self.weight.checked_add(other.weight).ok_or(WeightOverflow)?;
        if self.merged < self.centroids.len() {
            self.merge_all();
        }
        let mut centroids = other.centroids.clone();
        if other.merged < centroids.len() {
            merge(&mut centroids, other.compression);
        }
        centroids.into_iter().try_for_each(|centroid| self.add_weighted(centroid))
    }

    /// Removes all observations.
    pub fn clear(&mut self) {
        *self = TDigest::new(self.compression).expect("the compression was valid");
    }

    /// The compression parameter.
    pub fn compression(&self) -> u64 {
        self.compression
    }

    /// Number of observations.
    pub fn weight(&self) -> i64 {
        self.weight
    }

    /// The numbers of merged and unmerged centroids.
    pub fn centroid_counts(&self) -> (usize, usize) {
        (self.merged, self.centroids.len() - self.merged)
    }

    /// The total weights of the merged and unmerged centroids.
    pub fn weights(&self) -> (i64, i64) {
        (self.merged_weight, self.weight - self.merged_weight)
    }

    /// Number of merge passes so far.
    pub fn merges(&self) -> u64 {
        self.merges
    }

    /// The smallest and the largest number, if there are any.
    pub fn range(&self) -> Option<(f64, f64)> {
        (!self.centroids.is_empty()).then_some((self.min, self.max))
    }

    /// Returns a merged copy for queries.
    pub fn summary(&self) -> Arc<Summary> {
        self.summary.get_or_init(|| self.summarize().into()).clone()
    }

    fn summarize(&self) -> Summary {
        let mut centroids = self.centroids.clone();
        if self.merged < centroids.len() {
            merge(&mut centroids, self.compression);
        }
        centroids.shrink_to_fit();
        Summary { centroids, weight: self.weight as f64, min: self.min, max: self.max }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.centroids.capacity() * size_of::<Centroid>()
    }
}

/// A merged, read-only snapshot of a digest.
#[derive(Debug)]
pub struct Summary {
    /// Sorted by mean.
    centroids: Vec<Centroid>,
    weight: f64,
    min: f64,
    max: f64,
}

/// A weighted mean, clamped to its inputs to guard against rounding.
fn weighted_mean(a: f64, weight_a: f64, b: f64, weight_b: f64) -> f64 {
    let mean = (a * weight_a + b * weight_b) / (weight_a + weight_b);
    mean.min(a.max(b)).max(a.min(b))
}

impl Summary {
    /// The smallest and the largest number, if there are any.
    pub fn range(&self) -> Option<(f64, f64)> {
        (!self.centroids.is_empty()).then_some((self.min, self.max))
    }

    /// Number of observations.
    pub fn weight(&self) -> f64 {
        self.weight
    }

    /// The fraction of observations below `number`, counting equal ones as half. NaN if empty.
    pub fn cdf(&self, number: f64) -> f64 {
        let (Some(first), Some(last)) = (self.centroids.first(), self.centroids.last()) else {
            return f64::NAN;
        };
        if number < self.min {
            return 0.0;
        }
        if number > self.max {
            return 1.0;
        }
        if self.centroids.len() == 1 {
            return 0.5;
        }
        // In each tail, one observation lies at the extreme, and the rest of the outer half of the
        // centroid is interpolated.
        let tail = |from_end: f64, width: f64, weight: i64| match from_end {
            0.0 => 0.5,
            _ => 1.0 + from_end / width * (weight as f64 / 2.0 - 1.0),
        };
        if number < first.mean {
            let below = tail(number - self.min, first.mean - self.min, first.weight);
            return below / self.weight;
        }
        if number > last.mean {
            let above = tail(self.max - number, self.max - last.mean, last.weight);
            return 1.0 - above / self.weight;
        }
        let at = self.centroids.partition_point(|centroid| centroid.mean < number);
        if at + 1 == self.centroids.len() && number == last.mean {
            return 1.0 - 0.5 / self.weight;
        }
        let cumulative = total(&self.centroids[..at]) as f64;
        let equal = self.centroids[at..].iter().take_while(|centroid| centroid.mean == number);
        let equal: i64 = equal.map(|centroid| centroid.weight).sum();
        if equal > 0 {
            return (cumulative + equal as f64 / 2.0) / self.weight;
        }
        // Between two centroids.
        let [left, right] = [self.centroids[at - 1], self.centroids[at]];
        let cumulative = cumulative - left.weight as f64;
        let left_weight = left.weight as f64;
        let right_weight = right.weight as f64;
        // A singleton lies exactly at its mean and is not interpolated.
        let (left_single, right_single) = match (left.weight, right.weight) {
            (1, 1) => return (cumulative + 1.0) / self.weight,
            (1, _) => (0.5, 0.0),
            (_, 1) => (0.0, 0.5),
            _ => (0.0, 0.0),
        };
        let gap_weight = (left_weight + right_weight) / 2.0 - left_single - right_single;
        let fraction = gap_weight * (number - left.mean) / (right.mean - left.mean);
        (cumulative + left_weight / 2.0 + left_single + fraction) / self.weight
    }

    /// The value at a quantile from 0 to 1. NaN if empty.
    pub fn quantile(&self, fraction: f64) -> f64 {
        let (Some(first), Some(last)) = (self.centroids.first(), self.centroids.last()) else {
            return f64::NAN;
        };
        if self.centroids.len() == 1 {
            return first.mean;
        }
        let index = fraction * self.weight;
        let first_half = first.weight as f64 / 2.0;
        let last_half = last.weight as f64 / 2.0;
        if index < 1.0 {
            return self.min;
        }
        if first.weight > 1 && index < first_half {
            return self.min + (index - 1.0) / (first_half - 1.0) * (first.mean - self.min);
        }
        if index > self.weight - 1.0 {
            return self.max;
        }
        if last.weight > 2 && self.weight - index <= last_half {
            let from_end = (self.weight - index - 1.0) / (last_half - 1.0);
            return self.max - from_end * (self.max - last.mean);
        }
        let mut cumulative = first_half;
        for pair in self.centroids.windows(2) {
            let [left, right] = [pair[0], pair[1]];
            let gap_weight = (left.weight as f64 + right.weight as f64) / 2.0;
            if cumulative + gap_weight <= index {
                cumulative += gap_weight;
                continue;
            }
            let from_left = index - cumulative;
            let from_right = cumulative + gap_weight - index;
            // A singleton covers half a rank on each side.
            if left.weight == 1 && from_left < 0.5 {
                return left.mean;
            }
            if right.weight == 1 && from_right <= 0.5 {
                return right.mean;
            }
            let left_single = if left.weight == 1 { 0.5 } else { 0.0 };
            let right_single = if right.weight == 1 { 0.5 } else { 0.0 };
            return weighted_mean(
                left.mean,
                from_right - right_single,
                right.mean,
                from_left - left_single,
            );
        }
        last.mean
    }

    /// The mean of the numbers between these two quantiles. NaN if there are none.
    pub fn trimmed_mean(&self, low: f64, high: f64) -> f64 {
        if let [only] = self.centroids[..] {
            return only.mean;
        }
        let start = (self.weight * low).floor();
        let end = (self.weight * high).ceil();
        let mut cumulative = 0.0;
        let mut sum = 0.0;
        let mut count = 0.0;
        for centroid in &self.centroids {
            let weight = centroid.weight as f64;
            let overlap = weight - (start - cumulative).max(0.0).min(weight);
            let overlap = (end - cumulative).max(0.0).min(overlap);
            cumulative += weight;
            sum += centroid.mean * overlap;
            count += overlap;
            if cumulative >= end {
                break;
            }
        }
        sum / count
    }
}

// --- RDB serialization

impl TDigest {
    /// The encoding version written by [`TDigest::save`].
    pub(crate) const VERSION: u64 = 0;

    /// Writes all centroids as merged, which is a valid encoding. Redis would drop unmerged
    /// centroids.
    pub(crate) fn save(&self, out: &mut impl WriteParts) {
        let mut centroids = self.centroids.clone();
        sort(&mut centroids);
        out.double(self.compression as f64);
        out.double(self.min);
        out.double(self.max);
        out.number(self.capacity() as u64);
        out.number(centroids.len() as u64);
        out.number(0);
        out.number(self.merges);
        out.double(self.weight as f64);
        let count = self.centroid_counts().1 as u64;
        let weight = self.weights().1 as u64;
        out.double(f64::from_bits(count << WEIGHT_BITS | weight.min(WEIGHT_MASK)));
        centroids.iter().for_each(|centroid| out.double(centroid.mean));
        centroids.iter().for_each(|centroid| out.double(centroid.weight as f64));
    }

    pub(crate) fn load<R: ReadParts>(input: &mut R) -> Result<TDigest, R::Error> {
        let compression = input.double()?;
        let min = input.double()? + 0.0;
        let max = input.double()? + 0.0;
        let mut digest = TDigest::new(compression as u64).ok_or(INVALID)?;
        let _capacity = input.number()?;
        let merged = input.number()?;
        let unmerged = input.number()?;
        (digest.min, digest.max, digest.merges) = (min, max, input.number()?);
        let (_weight, pending) = (input.double()?, input.double()?.to_bits());
        let pending = if unmerged == 0 { pending } else { 0 };
        if compression != digest.compression as f64 || merged > digest.capacity() as u64 {
            return Err(INVALID.into());
        }
        for _ in 0..merged {
            digest.centroids.push(Centroid { mean: input.double()? + 0.0, weight: 0 });
        }
        for centroid in &mut digest.centroids {
            // The cast saturates, and NaN becomes 0.
            centroid.weight = input.double()? as i64;
        }
        // Up to module version 2.8, Redis omits the centroid of a lone observation. Recover it from
        // the minimum.
        if (merged, unmerged) == (0, 1) && min == max {
            digest.centroids.push(Centroid { mean: min, weight: 1 });
        }
        digest.merged = digest.centroids.len().saturating_sub((pending >> WEIGHT_BITS) as usize);
        for centroid in &digest.centroids {
            let is_valid = centroid.weight > 0 && centroid.mean.is_finite();
            let weight = digest.weight.checked_add(centroid.weight).filter(|_| is_valid);
            digest.weight = weight.ok_or(INVALID)?;
            digest.min = digest.min.min(centroid.mean);
            digest.max = digest.max.max(centroid.mean);
        }
        digest.merged_weight = (digest.weight - (pending & WEIGHT_MASK) as i64).max(0);
        sort(&mut digest.centroids);
        if digest.min.is_finite() && digest.max.is_finite() {
            Ok(digest)
        } else {
            Err(INVALID.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(numbers: impl IntoIterator<Item = f64>) -> TDigest {
        let mut digest = TDigest::new(100).unwrap();
        numbers.into_iter().for_each(|number| digest.add(number).unwrap());
        digest
    }

    #[test]
    fn quantiles_are_accurate() {
        let digest = digest((0..100_000u32).map(|n| f64::from(n.wrapping_mul(7919) % 100_000)));
        let summary = digest.summary();
        for fraction in [0.0, 0.001, 0.01, 0.1, 0.5, 0.9, 0.99, 0.999, 1.0] {
            let number = summary.quantile(fraction);
            let error = (number / 100_000.0 - fraction).abs();
            assert!(error < 0.002 + 0.02 * fraction * (1.0 - fraction), "{fraction}: {number}");
            let back = summary.cdf(number);
            assert!((back - fraction).abs() < 0.003, "{fraction}: {back}");
        }
        let mean = summary.trimmed_mean(0.25, 0.75);
        assert!((mean - 50_000.0).abs() < 500.0, "{mean}");
        assert!(digest.centroids.len() < digest.capacity());
    }

    #[test]
    fn small_samples_are_exact() {
        let summary = digest([1.0, 2.0, 2.0, 3.0]).summary();
        for (number, want) in [(0.5, 0.0), (1.0, 0.125), (1.5, 0.25), (2.0, 0.5), (3.5, 1.0)] {
            assert_eq!(summary.cdf(number), want, "{number}");
        }
        let single = digest([7.0]).summary();
        assert_eq!((single.quantile(0.3), single.cdf(7.0)), (7.0, 0.5));
        assert!(digest([]).summary().quantile(0.5).is_nan());
    }

    #[test]
    fn the_order_of_centroids_does_not_matter() {
        let mut one = digest((0..500u32).map(|n| f64::from(n % 37)));
        let mut other = one.clone();
        other.centroids.reverse();
        for digest in [&mut one, &mut other] {
            (0..500u32).for_each(|n| digest.add(f64::from(n % 41)).unwrap());
        }
        assert_eq!(one.summary().centroids, other.summary().centroids);
    }
}
