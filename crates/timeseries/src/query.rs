//! Reading a series: its samples of some times, filtered, in buckets.

use std::sync::Arc;

use crate::Sample;
use crate::buckets::{Bucketed, Buckets, Source};
use crate::chunk::{Chunk, ChunkReader};
use crate::series::Series;

/// So many samples are decoded at a time: few enough to stay in the processor's nearest cache.
const BATCH: usize = 256;

/// Which samples of a series are asked for, and as what.
#[derive(Debug, Clone, PartialEq)]
pub struct Query {
    /// The first time.
    pub from: u64,
    /// The last time.
    pub to: u64,
    /// Newest first.
    pub reverse: bool,
    /// Only samples of these times, ascending.
    pub times: Option<Vec<u64>>,
    /// Only values between these.
    pub values: Option<(f64, f64)>,
    /// One sample for each bucket.
    pub buckets: Option<Buckets>,
}

impl Query {
    /// All samples between two times, as they are.
    pub fn plain(from: u64, to: u64, reverse: bool) -> Query {
        Query { from, to, reverse, times: None, values: None, buckets: None }
    }

    /// The answer. `latest` is the bucket that a rule is still filling for this series, if it is to be
    /// seen.
    pub fn run<'a>(
        &'a self,
        series: &'a Series,
        latest: Option<Sample>,
    ) -> Box<dyn Iterator<Item = Sample> + 'a> {
        self.run_in(self.buckets, series, latest)
    }

    /// The same with other buckets.
    pub(crate) fn run_in<'a>(
        &'a self,
        buckets: Option<Buckets>,
        series: &'a Series,
        latest: Option<Sample>,
    ) -> Box<dyn Iterator<Item = Sample> + 'a> {
        let samples = series.samples(self.from, self.to, self.reverse);
        let (from, to) = (series.oldest_valid().max(self.from), self.to);
        // What has been handed on already is not seen twice.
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
            let is_time = |times: &Vec<u64>| times.binary_search(&sample.time).is_ok();
            let is_value = |(min, max): &(f64, f64)| sample.value >= *min && sample.value <= *max;
            self.times.as_ref().is_none_or(is_time) && self.values.as_ref().is_none_or(is_value)
        })
    }
}

/// Samples of a series between two times, oldest or newest first.
#[derive(Debug, Clone)]
pub struct Samples<'a> {
    series: &'a Series,
    from: u64,
    to: u64,
    reverse: bool,
    /// The chunks that have not been begun.
    chunks: std::ops::Range<usize>,
    reader: Option<ChunkReader<'a>>,
    /// Decoded, from `at` on; to be read from the end if newest comes first.
    batch: Vec<Sample>,
    at: usize,
}

impl<'a> Samples<'a> {
    pub(crate) fn new(series: &'a Series, from: u64, to: u64, reverse: bool) -> Samples<'a> {
        let chunks = if from > to { 0..0 } else { series.chunks_between(from, to) };
        Samples { series, from, to, reverse, chunks, reader: None, batch: Vec::new(), at: 0 }
    }

    /// Decodes what comes next. False at the end.
    fn refill(&mut self) -> bool {
        self.batch.clear();
        self.at = 0;
        if self.reverse {
            while let Some(index) = self.chunks.next_back() {
                // The newest sample is known only when all have been read.
                self.series.chunk(index).reader().fill(usize::MAX, &mut self.batch);
                self.cut();
                if !self.batch.is_empty() {
                    return true;
                }
            }
            return false;
        }
        loop {
            let has_more = self.reader.as_mut().is_some_and(|r| r.fill(BATCH, &mut self.batch));
            if !has_more {
                let Some(index) = self.chunks.next() else { return false };
                self.reader = Some(self.series.chunk(index).reader());
                continue;
            }
            let is_over = self.batch.last().is_some_and(|sample| sample.time > self.to);
            self.cut();
            if is_over {
                (self.reader, self.chunks) = (None, 0..0);
            }
            if !self.batch.is_empty() {
                return true;
            }
            if is_over {
                return false;
            }
        }
    }

    /// Leaves only what lies between the two times.
    fn cut(&mut self) {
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
    /// The samples between two times that are not beyond the retention.
    pub fn samples(&self, from: u64, to: u64, reverse: bool) -> Samples<'_> {
        Samples::new(self, from.max(self.oldest_valid()), to, reverse)
    }

    /// The newest number before a time.
    pub(crate) fn before(&self, time: u64) -> Option<Sample> {
        self.samples(0, time.checked_sub(1)?, true).find(|sample| !sample.value.is_nan())
    }

    /// The oldest number from a time on.
    pub(crate) fn since(&self, time: u64) -> Option<Sample> {
        self.samples(time, u64::MAX, false).find(|sample| !sample.value.is_nan())
    }
}

/// Shares a chunk with copies of the series until one of them changes it.
pub(crate) fn changeable(chunk: &mut Arc<Chunk>) -> &mut Chunk {
    Arc::make_mut(chunk)
}
