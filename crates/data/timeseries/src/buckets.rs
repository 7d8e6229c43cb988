//! Aggregation into time buckets.

use crate::Sample;
use crate::aggregate::{Aggregation, Aggregator};
use crate::query::Query;
use crate::series::Series;
use crate::twa::value_at;

/// Bucketing options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Buckets {
    /// The aggregation function.
    pub aggregator: Aggregator,
    /// Bucket duration. Must not be 0.
    pub duration: u64,
    /// The timestamp that bucket starts are aligned to.
    pub align: u64,
    /// The timestamp reported for a bucket.
    pub stamp: BucketStamp,
    /// Whether empty buckets are reported.
    pub include_empty: bool,
}

/// The `BUCKETTIMESTAMP` option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum BucketStamp {
    Start,
    Middle,
    End,
}

impl Buckets {
    fn stamp(&self, start: u64) -> u64 {
        start.wrapping_add(match self.stamp {
            BucketStamp::Start => 0,
            BucketStamp::Middle => self.duration / 2,
            BucketStamp::End => self.duration,
        })
    }

    fn start(&self, time: u64) -> u64 {
        bucket_start(time, self.duration, self.align)
    }
}

/// Start of the bucket containing `time`. Wraps around if the first bucket starts before 0.
pub fn bucket_start(time: u64, duration: u64, align: u64) -> u64 {
    let offset = time.wrapping_sub(align) as i64;
    time.wrapping_sub(offset.rem_euclid(duration as i64) as u64)
}

/// Clamps a wrapped negative timestamp to 0.
pub(crate) fn clamp_to_zero(time: u64) -> u64 {
    if (time as i64) < 0 { 0 } else { time }
}

/// A run of empty buckets.
#[derive(Debug, Clone, Copy)]
struct Gap {
    next: u64,
    remaining: u64,
    value: GapValue,
}

#[derive(Debug, Clone, Copy)]
enum GapValue {
    Constant(f64),
    /// Interpolated linearly between two samples.
    Interpolated(Sample, Sample),
}

/// A source of samples.
pub(crate) trait Source: Iterator<Item = Sample> {
    /// Takes a run of already decoded, ascending samples before `end`. May be empty.
    fn take_before(&mut self, _end: u64) -> &[Sample] {
        &[]
    }
}

impl<I: Iterator<Item = Sample>, F: FnMut(&Sample) -> bool> Source for std::iter::Filter<I, F> {}

/// An iterator over aggregated buckets.
pub(crate) struct Bucketed<'a, I> {
    series: &'a Series,
    query: &'a Query,
    buckets: Buckets,
    samples: I,
    aggregation: Aggregation,
    /// Start and end of the open bucket.
    bucket: Option<(u64, u64)>,
    gap: Option<Gap>,
    /// The value before a gap, which `last` repeats for empty buckets.
    value_before_gap: f64,
    is_started: bool,
}

impl<'a, I: Source> Bucketed<'a, I> {
    pub(crate) fn new(series: &'a Series, query: &'a Query, buckets: Buckets, samples: I) -> Self {
        // `first` always means oldest, regardless of iteration order.
        let aggregator = match buckets.aggregator {
            Aggregator::First if query.reverse => Aggregator::Last,
            Aggregator::Last if query.reverse => Aggregator::First,
            other => other,
        };
        let aggregation = Aggregation::new(aggregator, query.reverse);
        Bucketed {
            series,
            query,
            buckets,
            samples,
            aggregation,
            bucket: None,
            gap: None,
            value_before_gap: f64::NAN,
            is_started: false,
        }
    }

    /// Whether empty buckets before the first sample and after the last are reported.
    fn fills_edges(&self) -> bool {
        self.buckets.include_empty && self.buckets.aggregator == Aggregator::Twa
    }

    /// Opens the bucket that begins at `start`, which may be below zero.
    fn open(&mut self, start: u64) {
        let end = start.wrapping_add(self.buckets.duration);
        let start = clamp_to_zero(start);
        self.bucket = Some((start, end));
        let from = start.max(self.query.from);
        let to = end.min(self.query.to);
        if let Some(weighted) = self.aggregation.weighted() {
            weighted.set_bucket(from, to);
        }
    }

    fn begin(&mut self, first: Sample) {
        self.is_started = true;
        let start = self.buckets.start(first.time);
        if self.fills_edges() {
            let query = self.query;
            let duration = self.buckets.duration;
            self.gap = if query.reverse {
                let begin = self.buckets.start(query.to);
                let end = start.wrapping_add(duration);
                (begin >= end).then(|| self.gap(begin, end)).flatten()
            } else {
                let begin = self.buckets.start(query.from);
                (begin < start).then(|| self.gap(begin, previous_bucket(start, duration))).flatten()
            };
        }
        self.open(start);
        if let Some(weighted) = self.aggregation.weighted() {
            let neighbour = if self.query.reverse {
                self.series.sample_at_or_after(first.time + 1)
            } else {
                self.series.sample_before(first.time)
            };
            neighbour.into_iter().for_each(|sample| weighted.set_previous(sample));
        }
        self.aggregation.add(first);
    }

    /// Closes the open bucket and opens the bucket containing `sample`.
    fn next_bucket(&mut self, (start, end): (u64, u64), sample: Sample) -> Sample {
        let last = self.aggregation.weighted().map(|weighted| {
            weighted.close(sample);
            weighted.previous()
        });
        let output = self.output(start);
        self.aggregation.reset();
        self.value_before_gap = if self.query.reverse { sample.value } else { output.value };
        let next = self.buckets.start(sample.time);
        if self.buckets.include_empty {
            let duration = self.buckets.duration;
            self.gap = if self.query.reverse {
                let before = end.wrapping_sub(duration);
                let next_end = next.wrapping_add(duration);
                (before >= next_end.wrapping_add(duration))
                    .then(|| self.gap(previous_bucket(before, duration), next_end))
                    .flatten()
            } else {
                (end < next).then(|| self.gap(end, previous_bucket(next, duration))).flatten()
            };
        }
        self.open(next);
        if let (Some(weighted), Some(last)) = (self.aggregation.weighted(), last) {
            weighted.set_previous(last);
        }
        self.aggregation.add(sample);
        output
    }

    fn output(&self, start: u64) -> Sample {
        // The bucket has a sample, so it has a value.
        let value = self.aggregation.value().unwrap_or(f64::NAN);
        Sample { time: self.buckets.stamp(start), value }
    }

    fn finish(&mut self, start: u64) -> Sample {
        self.bucket = None;
        if let Some(weighted) = self.aggregation.weighted() {
            let last = weighted.previous().time;
            let neighbour = if self.query.reverse {
                self.series.sample_before(last)
            } else {
                last.checked_add(1).and_then(|time| self.series.sample_at_or_after(time))
            };
            neighbour.into_iter().for_each(|sample| weighted.close(sample));
        }
        let output = self.output(start);
        if self.fills_edges() {
            let duration = self.buckets.duration;
            // As in Redis, start from the reported timestamp. If that is not the bucket start, the
            // first empty bucket may be skipped.
            let last = self.buckets.start(output.time);
            self.gap = if self.query.reverse {
                let end = self.buckets.start(self.query.from);
                (last > end).then(|| self.gap(previous_bucket(last, duration), end)).flatten()
            } else {
                let end = self.buckets.start(self.query.to);
                (last < end).then(|| self.gap(last.wrapping_add(duration), end)).flatten()
            };
        }
        output
    }

    /// The empty buckets from `first` to `last`, in query order.
    fn gap(&self, first: u64, last: u64) -> Option<Gap> {
        let value = if self.buckets.aggregator == Aggregator::Twa {
            let time = first.max(self.query.from);
            GapValue::Interpolated(
                self.series.sample_before(time)?,
                self.series.sample_at_or_after(time)?,
            )
        } else {
            GapValue::Constant(match self.buckets.aggregator {
                Aggregator::Last => self.value_before_gap,
                other => other.empty_value(),
            })
        };
        let span =
            if self.query.reverse { first.checked_sub(last) } else { last.checked_sub(first) };
        Some(Gap { next: first, remaining: span? / self.buckets.duration + 1, value })
    }

    fn next_empty_bucket(&mut self) -> Option<Sample> {
        let gap = self.gap.as_mut()?;
        if gap.remaining == 0 {
            self.gap = None;
            return None;
        }
        gap.remaining -= 1;
        let start = gap.next;
        let duration = self.buckets.duration;
        gap.next = if self.query.reverse {
            start.wrapping_sub(duration)
        } else {
            start.wrapping_add(duration)
        };
        let value = match gap.value {
            GapValue::Constant(value) => value,
            GapValue::Interpolated(before, after) => {
                let from = start.max(self.query.from);
                let to = start.wrapping_add(duration).min(self.query.to);
                f64::midpoint(value_at(before, after, from), value_at(before, after, to))
            }
        };
        Some(Sample { time: self.buckets.stamp(start), value })
    }
}

/// The time one bucket earlier, but not below zero.
fn previous_bucket(time: u64, duration: u64) -> u64 {
    clamp_to_zero(time.wrapping_sub(duration))
}

impl<I: Source> Iterator for Bucketed<'_, I> {
    type Item = Sample;

    fn next(&mut self) -> Option<Sample> {
        if self.gap.is_some()
            && let Some(sample) = self.next_empty_bucket()
        {
            return Some(sample);
        }
        loop {
            let Some(sample) = self.samples.next() else {
                if let Some((start, _)) = self.bucket {
                    return Some(self.finish(start));
                }
                if !self.is_started && self.fills_edges() {
                    self.is_started = true;
                    let from = self.query.from;
                    let to = self.query.to;
                    let from = self.buckets.start(from);
                    let to = self.buckets.start(to);
                    let (first, last) = if self.query.reverse { (to, from) } else { (from, to) };
                    self.gap = self.gap(first, last);
                    return self.next_empty_bucket();
                }
                return None;
            };
            match self.bucket {
                _ if !self.buckets.aggregator.accepts(sample.value) => {}
                None => {
                    self.begin(sample);
                    if let Some(sample) = self.next_empty_bucket() {
                        return Some(sample);
                    }
                }
                Some((start, end)) => {
                    let is_outside =
                        if self.query.reverse { sample.time < start } else { sample.time >= end };
                    if is_outside {
                        return Some(self.next_bucket((start, end), sample));
                    }
                    self.aggregation.add(sample);
                    self.aggregation.add_all(self.samples.take_before(end));
                }
            }
        }
    }
}
