//! Range queries with filtering and aggregation.

use std::sync::Arc;

use crate::Sample;
use crate::buckets::{Bucketed, Buckets, Source};
use crate::chunk::{Chunk, ChunkReader};
use crate::series::Series;

/// Number of samples decoded at a time, small enough for the L1 cache.
const BATCH_SAMPLES: usize = 256;

/// A range query.
#[derive(Debug, Clone, PartialEq)]
pub struct Query {
    /// Start timestamp, inclusive.
    pub from: u64,
    /// End timestamp, inclusive.
    pub to: u64,
    /// Newest first.
    pub reverse: bool,
    /// `FILTER_BY_TS`: the allowed timestamps, sorted.
    pub times: Option<Vec<u64>>,
    /// `FILTER_BY_VALUE`: the inclusive value range.
    pub values: Option<(f64, f64)>,
    /// The aggregation, if any.
    pub buckets: Option<Buckets>,
}

impl Query {
    /// A query for the raw samples in a range.
    pub fn plain(from: u64, to: u64, reverse: bool) -> Query {
        Query { from, to, reverse, times: None, values: None, buckets: None }
    }

    /// Runs the query. `latest` is the open compaction bucket for this series, if it should be
    /// included.
    pub fn run<'a>(
        &'a self,
        series: &'a Series,
        latest: Option<Sample>,
    ) -> Box<dyn Iterator<Item = Sample> + 'a> {
        self.run_with_buckets(self.buckets, series, latest)
    }

    /// Like `run`, with different bucketing options.
    pub(crate) fn run_with_buckets<'a>(
        &'a self,
        buckets: Option<Buckets>,
        series: &'a Series,
        latest: Option<Sample>,
    ) -> Box<dyn Iterator<Item = Sample> + 'a> {
        let samples = series.samples(self.from, self.to, self.reverse);
        let from = series.retention_start().max(self.from);
        let to = self.to;
        // Avoid returning an already compacted bucket twice.
        let is_new = self.to > series.newest().time;
        let latest = latest.filter(|sample| is_new && (from..=to).contains(&sample.time));
        let is_filtered = latest.is_some() || self.times.is_some() || self.values.is_some();
        match (buckets, is_filtered) {
            (None, false) => Box::new(samples),
            (Some(buckets), false) => Box::new(Bucketed::new(series, self, buckets, samples)),
            (None, true) => Box::new(self.filtered(samples, latest)),
            (Some(buckets), true) => {
                let samples = self.filtered(samples, latest);
                Box::new(Bucketed::new(series, self, buckets, samples))
            }
        }
    }

    fn filtered<'a>(&'a self, samples: Samples<'a>, latest: Option<Sample>) -> impl Source + 'a {
        let (before, after) = if self.reverse { (latest, None) } else { (None, latest) };
        before.into_iter().chain(samples).chain(after).filter(|sample| {
            let time_matches = |times: &Vec<u64>| times.binary_search(&sample.time).is_ok();
            let value_matches =
                |(min, max): &(f64, f64)| sample.value >= *min && sample.value <= *max;
            self.times.as_ref().is_none_or(time_matches)
                && self.values.as_ref().is_none_or(value_matches)
        })
    }

    /// A lower bound on the number of results. Empty buckets can make it far exceed the samples.
    pub fn rows_min(&self, series: &Series) -> u64 {
        let Some(buckets) = self.buckets.filter(|buckets| buckets.include_empty) else { return 0 };
        let end = |reverse| self.filtered(series.samples(self.from, self.to, reverse), None).next();
        end(false)
            .zip(end(true))
            .map_or(0, |(first, last)| (last.time - first.time) / buckets.duration)
    }
}

/// Samples of a series between two times, oldest or newest first.
#[derive(Debug, Clone)]
pub struct Samples<'a> {
    series: &'a Series,
    from: u64,
    to: u64,
    reverse: bool,
    /// The chunks not yet read.
    chunks: std::ops::Range<usize>,
    reader: Option<ChunkReader<'a>>,
    /// Decoded samples, read from `at`, or from the end in reverse order.
    batch: Vec<Sample>,
    at: usize,
}

impl<'a> Samples<'a> {
    pub(crate) fn new(series: &'a Series, from: u64, to: u64, reverse: bool) -> Samples<'a> {
        let chunks = if from > to { 0..0 } else { series.chunks_between(from, to) };
        Samples { series, from, to, reverse, chunks, reader: None, batch: Vec::new(), at: 0 }
    }

    /// Decodes the next batch. Returns false at the end.
    fn refill(&mut self) -> bool {
        self.batch.clear();
        self.at = 0;
        if self.reverse {
            while let Some(index) = self.chunks.next_back() {
                // Chunks decode only forwards, so decode the whole chunk.
                self.series.chunk(index).reader().fill(usize::MAX, &mut self.batch);
                self.trim_batch();
                if !self.batch.is_empty() {
                    return true;
                }
            }
            return false;
        }
        loop {
            let has_more =
                self.reader.as_mut().is_some_and(|r| r.fill(BATCH_SAMPLES, &mut self.batch));
            if !has_more {
                let Some(index) = self.chunks.next() else { return false };
                self.reader = Some(self.series.chunk(index).reader());
                continue;
            }
            let is_past_end = self.batch.last().is_some_and(|sample| sample.time > self.to);
            self.trim_batch();
            if is_past_end {
                self.reader = None;
                self.chunks = 0..0;
            }
            if !self.batch.is_empty() {
                return true;
            }
            if is_past_end {
                return false;
            }
        }
    }

    /// Trims the batch to the time range.
    fn trim_batch(&mut self) {
        if self.batch.last().is_some_and(|sample| sample.time > self.to) {
            self.batch.truncate(self.batch.partition_point(|sample| sample.time <= self.to));
        }
        if self.batch.first().is_some_and(|sample| sample.time < self.from) {
            self.batch.drain(..self.batch.partition_point(|sample| sample.time < self.from));
        }
    }
}

impl Iterator for Samples<'_> {
    type Item = Sample;

    #[inline]
    fn next(&mut self) -> Option<Sample> {
        if self.reverse {
            if self.batch.is_empty() && !self.refill() {
                return None;
            }
            return self.batch.pop();
        }
        if self.at == self.batch.len() && !self.refill() {
            return None;
        }
        self.at += 1;
        Some(self.batch[self.at - 1])
    }
}

impl Source for Samples<'_> {
    #[inline]
    fn take_before(&mut self, end: u64) -> &[Sample] {
        let rest = if self.reverse { &[] } else { &self.batch[self.at..] };
        let count = match rest.last() {
            Some(last) if last.time < end => rest.len(),
            _ => rest.iter().take_while(|sample| sample.time < end).count(),
        };
        self.at += count;
        &rest[..count]
    }
}

impl Series {
    /// The samples in a range that are within the retention period.
    pub fn samples(&self, from: u64, to: u64, reverse: bool) -> Samples<'_> {
        Samples::new(self, from.max(self.retention_start()), to, reverse)
    }

    /// The latest non-NaN sample before `time`.
    pub(crate) fn sample_before(&self, time: u64) -> Option<Sample> {
        self.samples(0, time.checked_sub(1)?, true).find(|sample| !sample.value.is_nan())
    }

    /// The earliest non-NaN sample at or after `time`.
    pub(crate) fn sample_at_or_after(&self, time: u64) -> Option<Sample> {
        self.samples(time, u64::MAX, false).find(|sample| !sample.value.is_nan())
    }
}

/// Copy-on-write access to a chunk shared with clones of the series.
pub(crate) fn make_chunk_mut(chunk: &mut Arc<Chunk>) -> &mut Chunk {
    Arc::make_mut(chunk)
}
