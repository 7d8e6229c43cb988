//! Compaction rules.

use crate::Sample;
use crate::aggregate::{Aggregation, Aggregator};
use crate::buckets::{bucket_start, clamp_to_zero};
use crate::series::Series;

/// Downsamples a series into a destination series.
#[derive(Debug, Clone, PartialEq)]
pub struct Rule {
    /// The destination key.
    pub dest: Box<[u8]>,
    /// Bucket duration. Must not be 0.
    pub duration: u64,
    /// The timestamp that bucket starts are aligned to.
    pub align: u64,
    /// The open bucket's accumulator.
    pub aggregation: Aggregation,
    /// Start of the open bucket, if it has a sample.
    pub open_bucket: Option<u64>,
}

impl Rule {
    /// Creates a rule with no open bucket.
    pub fn new(dest: &[u8], aggregator: Aggregator, duration: u64, align: u64) -> Rule {
        let aggregation = Aggregation::new(aggregator, false);
        Rule { dest: dest.into(), duration, align, aggregation, open_bucket: None }
    }

    /// Whether a sample at `time` closes the open bucket.
    pub fn closes_bucket(&self, time: u64) -> bool {
        let start = clamp_to_zero(bucket_start(time, self.duration, self.align));
        self.open_bucket.is_some_and(|open_bucket| start > open_bucket)
    }

    /// Adds a sample newer than all previous ones. Returns the bucket that it closes, if any.
    pub(crate) fn add_sample(&mut self, sample: Sample) -> Option<Sample> {
        if !self.aggregation.aggregator().accepts(sample.value) {
            return self.skip_sample(sample.time);
        }
        let start = bucket_start(sample.time, self.duration, self.align);
        let end = start.wrapping_add(self.duration);
        let start = clamp_to_zero(start);
        let is_first = self.open_bucket.is_none();
        let open_bucket = *self.open_bucket.get_or_insert(start);
        let mut closed = None;
        if is_first && let Some(weighted) = self.aggregation.weighted() {
            weighted.set_bucket(start, end);
        }
        if start > open_bucket {
            let last = self.aggregation.weighted().map(|weighted| {
                weighted.close(sample);
                weighted.previous()
            });
            closed = self.aggregation.value().map(|value| Sample { time: open_bucket, value });
            self.aggregation.reset();
            if let (Some(weighted), Some(last)) = (self.aggregation.weighted(), last) {
                weighted.set_bucket(start, end);
                weighted.set_previous(last);
            }
            self.open_bucket = Some(start);
        }
        self.aggregation.add(sample);
        closed
    }

    /// Handles a sample that the aggregator ignores. It can close a bucket but does not open one.
    fn skip_sample(&mut self, time: u64) -> Option<Sample> {
        if !self.closes_bucket(time) {
            return None;
        }
        let closed = self.latest();
        self.aggregation.reset();
        self.open_bucket = None;
        closed
    }

    /// The open bucket's partial aggregate.
    pub fn latest(&self) -> Option<Sample> {
        Some(Sample { time: self.open_bucket?, value: self.aggregation.value()? })
    }

    /// Start of the bucket containing `time`.
    pub fn bucket_start(&self, time: u64) -> u64 {
        self.bucket_bounds(time).0
    }

    /// Inclusive bounds of the bucket containing `time`.
    pub(crate) fn bucket_bounds(&self, time: u64) -> (u64, u64) {
        let start = bucket_start(time, self.duration, self.align);
        (clamp_to_zero(start), start.wrapping_add(self.duration - 1))
    }

    /// Aggregates a range of the series. Also returns whether the range was empty.
    pub(crate) fn aggregate(&self, series: &Series, from: u64, to: u64) -> (Aggregation, bool) {
        let mut aggregation = Aggregation::new(self.aggregation.aggregator(), false);
        if let Some(weighted) = aggregation.weighted() {
            weighted.set_bucket(from, to.wrapping_add(1));
            series.sample_before(from).into_iter().for_each(|sample| weighted.set_previous(sample));
        }
        let mut is_empty = true;
        let aggregator = aggregation.aggregator();
        for sample in series.samples(from, to, false).filter(|one| aggregator.accepts(one.value)) {
            aggregation.add(sample);
            is_empty = false;
        }
        if let Some(weighted) = aggregation.weighted()
            && let Some(next) = to.checked_add(1).and_then(|time| series.sample_at_or_after(time))
        {
            weighted.close(next);
        }
        (aggregation, is_empty)
    }
}
