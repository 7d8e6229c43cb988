//! Time-weighted average: the area under the linearly interpolated samples, divided by the time
//! covered.

use crate::Sample;
use crate::aggregate::StateField;

/// The area accumulated for a bucket. In reverse order, `begin` is the later edge.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct TimeWeighted {
    area: f64,
    /// The last sample added, or the nearest one outside the bucket.
    previous: Sample,
    begin: u64,
    end: u64,
    /// The time range that the area covers.
    covered_range: (u64, u64),
    /// Whether there is no sample before the bucket.
    is_first: bool,
    sample_count: u64,
    reverse: bool,
}

const ZERO_SAMPLE: Sample = Sample { time: 0, value: 0.0 };

impl TimeWeighted {
    pub(crate) fn new(reverse: bool) -> TimeWeighted {
        TimeWeighted {
            area: 0.0,
            previous: ZERO_SAMPLE,
            begin: 0,
            end: 0,
            covered_range: (0, 0),
            is_first: true,
            sample_count: 0,
            reverse,
        }
    }

    pub(crate) fn is_reverse(&self) -> bool {
        self.reverse
    }

    /// Sets the bucket's bounds.
    pub(crate) fn set_bucket(&mut self, from: u64, to: u64) {
        (self.begin, self.end) = if self.reverse { (to, from) } else { (from, to) };
    }

    /// Sets the sample that precedes the bucket.
    pub(crate) fn set_previous(&mut self, sample: Sample) {
        self.previous = sample;
        self.is_first = false;
    }

    /// The last sample added.
    pub(crate) fn previous(&self) -> Sample {
        self.previous
    }

    /// Returns the previous sample and this one in time order.
    fn ordered(&self, sample: Sample) -> (Sample, Sample) {
        if self.reverse { (sample, self.previous) } else { (self.previous, sample) }
    }

    pub(crate) fn add(&mut self, sample: Sample) {
        let (older, newer) = self.ordered(sample);
        if self.sample_count > 0 {
            self.area += area(older.value, newer.value, span(older.time, newer.time));
        } else if self.is_first {
            self.covered_range.0 = sample.time;
        } else {
            // The part between the edge of the bucket and its first sample.
            self.covered_range.0 = self.begin;
            let edge = value_at(older, newer, self.begin);
            self.area += if self.reverse {
                area(edge, older.value, span(older.time, self.begin))
            } else {
                area(edge, newer.value, span(self.begin, newer.time))
            };
        }
        self.covered_range.1 = sample.time;
        self.previous = sample;
        self.sample_count += 1;
    }

    /// Closes the bucket, interpolating at its edge towards the next sample.
    pub(crate) fn close(&mut self, next: Sample) {
        let (older, newer) = self.ordered(next);
        let edge = value_at(older, newer, self.end);
        self.area += if self.reverse {
            area(edge, newer.value, span(self.end, newer.time))
        } else {
            area(edge, older.value, span(older.time, self.end))
        };
        self.covered_range.1 = self.end;
    }

    pub(crate) fn value(&self) -> f64 {
        match self.covered_range {
            // A single sample, or a zero-length bucket.
            (from, to) if from == to => self.previous.value,
            (from, to) => self.area / (to.wrapping_sub(from) as i64).unsigned_abs() as f64,
        }
    }

    pub(crate) fn state_fields(&self) -> [StateField; 10] {
        use StateField::{Double, Number};
        [
            Double(self.area),
            Number(self.previous.time),
            Double(self.previous.value),
            Number(self.begin),
            Number(self.end),
            Number(self.covered_range.0),
            Number(self.covered_range.1),
            Number(self.is_first.into()),
            Number(self.sample_count),
            Number(self.reverse.into()),
        ]
    }

    pub(crate) fn load(state_fields: &[StateField]) -> Option<TimeWeighted> {
        use StateField::{Double, Number};
        let [
            Double(area),
            Number(time),
            Double(value),
            Number(begin),
            Number(end),
            Number(covered_from),
            Number(covered_to),
            Number(is_first),
            Number(sample_count),
            Number(reverse),
        ] = *state_fields
        else {
            return None;
        };
        Some(TimeWeighted {
            area,
            previous: Sample { time, value },
            begin,
            end,
            covered_range: (covered_from, covered_to),
            is_first: is_first != 0,
            sample_count,
            reverse: reverse != 0,
        })
    }
}

/// The duration between two timestamps. Wraps around as in Redis when a filter has skipped samples.
fn span(from: u64, to: u64) -> f64 {
    to.wrapping_sub(from) as f64
}

fn area(a: f64, b: f64, width: f64) -> f64 {
    (a + b) * width / 2.0
}

/// Interpolates linearly between two samples.
pub(crate) fn value_at(older: Sample, newer: Sample, time: u64) -> f64 {
    older.value
        + span(older.time, time) * (newer.value - older.value) / span(older.time, newer.time)
}
