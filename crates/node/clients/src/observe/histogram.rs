//! Command latency histograms: one per command and worker, merged on demand.
//!
//! Each power of two of CPU ticks has 16 buckets, so a reported duration is at most 6 % too high.

use std::sync::OnceLock;

use slotward_runtime::clock;

use crate::stats::Counter;

/// Log2 of the number of sub-buckets per power of two.
const SUB_BUCKETS_LOG2: u32 = 4;
const SUB_BUCKETS: usize = 1 << SUB_BUCKETS_LOG2;
/// Log2 of the tick range; durations outside it are clamped.
const LOWEST_LOG2: u32 = 6;
const HIGHEST_LOG2: u32 = 46;
const BUCKETS: usize = (HIGHEST_LOG2 - LOWEST_LOG2) as usize * SUB_BUCKETS;

/// Latencies of one command on one worker. Only that worker writes to the histogram.
#[derive(Debug, Default)]
pub struct Histogram(OnceLock<Box<[Counter]>>);

impl Histogram {
    /// Whether anything was counted.
    pub fn is_used(&self) -> bool {
        self.0.get().is_some()
    }

    /// Counts an execution.
    #[inline]
    pub fn record(&self, ticks: u64) {
        match self.0.get() {
            Some(buckets) => buckets[bucket_of(ticks)].add(1),
            None => self.record_first(ticks),
        }
    }

    #[cold]
    fn record_first(&self, ticks: u64) {
        let buckets = self.0.get_or_init(|| (0..BUCKETS).map(|_| Counter::default()).collect());
        buckets[bucket_of(ticks)].add(1);
    }
}

#[inline]
fn bucket_of(ticks: u64) -> usize {
    let ticks = ticks.clamp(1 << LOWEST_LOG2, (1 << HIGHEST_LOG2) - 1);
    let log2 = ticks.ilog2();
    let sub_bucket = (ticks >> (log2 - SUB_BUCKETS_LOG2)) as usize & (SUB_BUCKETS - 1);
    (log2 - LOWEST_LOG2) as usize * SUB_BUCKETS + sub_bucket
}

/// Merged histograms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Durations(Vec<u64>);

impl Default for Durations {
    fn default() -> Self {
        Durations(vec![0; BUCKETS])
    }
}

impl Durations {
    /// Merges in a worker's histogram.
    pub fn add(&mut self, histogram: &Histogram) {
        let buckets = histogram.0.get().map_or(&[][..], |buckets| buckets);
        self.0.iter_mut().zip(buckets).for_each(|(sum, counter)| *sum += counter.get());
    }

    /// Merges in another command's durations.
    pub fn merge(&mut self, other: &Durations) {
        self.0.iter_mut().zip(&other.0).for_each(|(sum, count)| *sum += count);
    }

    /// Subtracts an earlier snapshot.
    pub(crate) fn subtract(&mut self, base: &Durations) {
        self.0.iter_mut().zip(&base.0).for_each(|(sum, base)| *sum -= base);
    }

    /// The number of executions.
    pub fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The non-empty buckets: upper bound in microseconds, and count.
    fn non_empty_buckets(&self) -> impl Iterator<Item = (f64, u64)> {
        let ticks_per_micro = clock::ticks_per_micro();
        self.0.iter().enumerate().filter(|(_, count)| **count > 0).map(move |(index, count)| {
            let log2 = LOWEST_LOG2 + (index / SUB_BUCKETS) as u32;
            let width = (1u64 << (log2 - SUB_BUCKETS_LOG2)) as f64;
            let end = (SUB_BUCKETS + index % SUB_BUCKETS + 1) as f64 * width;
            (end / ticks_per_micro, *count)
        })
    }

    /// Returns the given latency percentile in microseconds.
    pub fn percentile(&self, percent: f64) -> f64 {
        let rank = ((percent / 100.0 * self.count() as f64).ceil() as u64).max(1);
        let mut seen = 0;
        let mut last = 0.0;
        for (micros, count) in self.non_empty_buckets() {
            seen += count;
            last = micros;
            if seen >= rank {
                break;
            }
        }
        last
    }

    /// Returns cumulative counts for doubling bounds in microseconds, omitting empty buckets. The
    /// bounds match Redis's.
    pub fn cumulative_buckets(&self) -> Vec<(u64, u64)> {
        let mut buckets: Vec<(u64, u64)> = Vec::new();
        let mut sum = 0;
        for (micros, count) in self.non_empty_buckets() {
            let mut bound = 1032.0;
            while micros * 1000.0 >= bound {
                bound *= 2.0;
            }
            let bound = (bound as u64 - 1) / 1000;
            sum += count;
            match buckets.last_mut().filter(|(last, _)| *last == bound) {
                Some((_, total)) => *total = sum,
                None => buckets.push((bound, sum)),
            }
        }
        buckets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_in_order_and_narrow() {
        let mut last = 0;
        for ticks in (6..45).flat_map(|log2| (0..64u64).map(move |part| (64 + part) << (log2 - 6)))
        {
            let bucket = bucket_of(ticks);
            assert!(bucket == last || bucket == last + 1, "{ticks} ticks: {last}, then {bucket}");
            last = bucket;
        }
        assert_eq!(bucket_of(0), 0);
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn recorded_durations_are_reported() {
        let histogram = Histogram::default();
        let ticks = |micros: f64| (micros * clock::ticks_per_micro()) as u64;
        (0..99).for_each(|_| histogram.record(ticks(10.0)));
        histogram.record(ticks(5000.0));
        let mut durations = Durations::default();
        durations.add(&histogram);
        assert_eq!(durations.count(), 100);
        for (percent, want) in [(0.0, 10.0), (50.0, 10.0), (99.0, 10.0), (99.9, 5000.0)] {
            let got = durations.percentile(percent);
            assert!((0.999..1.07).contains(&(got / want)), "{percent} %: {got}, not {want}");
        }
        assert_eq!(durations.cumulative_buckets(), [(16, 99), (8454, 100)]);
        durations.subtract(&durations.clone());
        assert_eq!(durations.count(), 0);
    }
}
