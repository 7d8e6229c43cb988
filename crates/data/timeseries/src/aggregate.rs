//! Aggregators and their per-bucket state.

use crate::Sample;
use crate::twa::TimeWeighted;

/// A bucket aggregation function. Discriminants match the RDB encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Aggregator {
    Min = 1,
    Max,
    Sum,
    Avg,
    Count,
    First,
    Last,
    /// Maximum minus minimum.
    Range,
    /// Population standard deviation.
    StdP,
    /// Sample standard deviation.
    StdS,
    /// Population variance.
    VarP,
    /// Sample variance.
    VarS,
    /// Time-weighted average, with linear interpolation between samples.
    Twa,
    /// Number of NaN values, which the aggregators above skip.
    CountNan,
    /// Number of values, including NaN.
    CountAll,
}

impl Aggregator {
    const ALL: [(Aggregator, &'static str, &'static str); 15] = [
        (Aggregator::Min, "min", "MIN"),
        (Aggregator::Max, "max", "MAX"),
        (Aggregator::Sum, "sum", "SUM"),
        (Aggregator::Avg, "avg", "AVG"),
        (Aggregator::Count, "count", "COUNT"),
        (Aggregator::First, "first", "FIRST"),
        (Aggregator::Last, "last", "LAST"),
        (Aggregator::Range, "range", "RANGE"),
        (Aggregator::StdP, "std.p", "STD.P"),
        (Aggregator::StdS, "std.s", "STD.S"),
        (Aggregator::VarP, "var.p", "VAR.P"),
        (Aggregator::VarS, "var.s", "VAR.S"),
        (Aggregator::Twa, "twa", "TWA"),
        (Aggregator::CountNan, "countnan", "COUNTNAN"),
        (Aggregator::CountAll, "countall", "COUNTALL"),
    ];

    /// Looks up an aggregator by name, ignoring case.
    pub fn from_name(name: &[u8]) -> Option<Aggregator> {
        let is_match = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        Aggregator::ALL.iter().find(|(_, known, _)| is_match(known)).map(|found| found.0)
    }

    /// Looks up an aggregator by its RDB code.
    pub fn from_code(code: u64) -> Option<Aggregator> {
        Aggregator::ALL.iter().map(|known| known.0).find(|known| *known as u64 == code)
    }

    /// The lowercase name.
    pub fn name(self) -> &'static str {
        Aggregator::ALL[self as usize - 1].1
    }

    /// The uppercase name.
    pub fn upper_name(self) -> &'static str {
        Aggregator::ALL[self as usize - 1].2
    }

    /// Whether the aggregator includes this value. A bucket with only excluded values counts as
    /// empty.
    #[inline]
    pub(crate) fn accepts(self, value: f64) -> bool {
        self == Aggregator::CountAll || value.is_nan() == (self == Aggregator::CountNan)
    }

    /// The value of an empty bucket, when it does not depend on its neighbours.
    pub(crate) fn empty_value(self) -> f64 {
        match self {
            Aggregator::Sum | Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => {
                0.0
            }
            _ => f64::NAN,
        }
    }

    /// Whether the aggregator can reduce across series.
    pub fn is_reducer(self) -> bool {
        !matches!(self, Aggregator::First | Aggregator::Last | Aggregator::Twa)
    }
}

/// The accumulator of an open bucket.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Aggregation {
    aggregator: Aggregator,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    MinMax {
        max: f64,
        min: f64,
    },
    /// A sum, a count, or the last value.
    Total(f64),
    First {
        value: f64,
        is_empty: bool,
    },
    Mean {
        sum: f64,
        count: f64,
        has_overflowed: bool,
    },
    Variance {
        sum: f64,
        sum_squares: f64,
        count: u64,
    },
    Weighted(TimeWeighted),
}

/// A serialized field of an aggregation's state.
#[derive(Debug, Clone, Copy, PartialEq)]
#[allow(missing_docs)]
pub enum StateField {
    Double(f64),
    Number(u64),
}

/// The serialized aggregation state is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidState;

impl Aggregation {
    /// Creates an empty accumulator. `reverse` matters only for the time-weighted average.
    pub fn new(aggregator: Aggregator, reverse: bool) -> Aggregation {
        let state = match aggregator {
            Aggregator::Min | Aggregator::Max | Aggregator::Range => {
                State::MinMax { max: f64::MIN, min: f64::MAX }
            }
            Aggregator::Sum | Aggregator::Last => State::Total(0.0),
            Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => State::Total(0.0),
            Aggregator::First => State::First { value: 0.0, is_empty: true },
            Aggregator::Avg => State::Mean { sum: 0.0, count: 0.0, has_overflowed: false },
            Aggregator::StdP | Aggregator::StdS | Aggregator::VarP | Aggregator::VarS => {
                State::Variance { sum: 0.0, sum_squares: 0.0, count: 0 }
            }
            Aggregator::Twa => State::Weighted(TimeWeighted::new(reverse)),
        };
        Aggregation { aggregator, state }
    }

    /// The aggregation function.
    pub fn aggregator(&self) -> Aggregator {
        self.aggregator
    }

    /// Adds a sample, which the aggregator must accept.
    #[inline(always)]
    pub fn add(&mut self, sample: Sample) {
        let value = sample.value;
        match &mut self.state {
            State::MinMax { max, min } => {
                // `Max` does not track the minimum, so the serialized state matches Redis's.
                if self.aggregator != Aggregator::Min && value > *max {
                    *max = value;
                }
                if self.aggregator != Aggregator::Max && value < *min {
                    *min = value;
                }
            }
            State::Total(total) => match self.aggregator {
                Aggregator::Sum => *total += value,
                Aggregator::Last => *total = value,
                _ => *total += 1.0,
            },
            State::First { value: first, is_empty } => {
                if std::mem::take(is_empty) {
                    *first = value;
                }
            }
            State::Mean { sum, count, has_overflowed } => {
                *count += 1.0;
                let overflows = sum.abs() > f64::MAX - value.abs() && (*sum < 0.0) == (value < 0.0);
                if *has_overflowed || overflows {
                    // From here on, store the running mean instead of the sum.
                    let mean = if *has_overflowed {
                        *sum * ((*count - 1.0) / *count)
                    } else {
                        *sum / *count
                    };
                    *sum = mean + value / *count;
                    *has_overflowed = true;
                } else {
                    *sum += value;
                }
            }
            State::Variance { sum, sum_squares, count } => {
                *count += 1;
                *sum += value;
                *sum_squares += value * value;
            }
            State::Weighted(weighted) => weighted.add(sample),
        }
    }

    /// Adds the samples that the aggregator accepts.
    pub(crate) fn add_all(&mut self, samples: &[Sample]) {
        if let State::Mean { sum, count, has_overflowed: false } = &mut self.state {
            let add = |(sum, abs_sum), one: &Sample| (sum + one.value, abs_sum + one.value.abs());
            let (total, abs_sum) = samples.iter().fold((*sum, sum.abs()), add);
            // No partial sum came close to overflowing, and no value is NaN.
            if abs_sum < f64::MAX / 2.0 {
                *sum = total;
                *count += samples.len() as f64;
                return;
            }
        }
        // Work on a local copy, so that the state stays in registers.
        let mut copy = *self;
        let accepted = samples.iter().filter(|sample| self.aggregator.accepts(sample.value));
        accepted.for_each(|sample| copy.add(*sample));
        *self = copy;
    }

    /// The aggregate so far, if defined.
    pub fn value(&self) -> Option<f64> {
        match &self.state {
            State::MinMax { max, min } => Some(match self.aggregator {
                Aggregator::Min => *min,
                Aggregator::Max => *max,
                _ => max - min,
            }),
            State::Total(value) | State::First { value, .. } => Some(*value),
            State::Mean { count: 0.0, .. } | State::Variance { count: 0, .. } => None,
            State::Mean { sum, has_overflowed: true, .. } => Some(*sum),
            State::Mean { sum, count, .. } => Some(sum / count),
            State::Variance { sum, sum_squares, count } => {
                let n = *count as f64;
                let mean = sum / n;
                let population = (sum_squares - 2.0 * sum * sum / n + mean * mean * n) / n;
                let variance = match self.aggregator {
                    Aggregator::VarP | Aggregator::StdP => population,
                    _ if *count == 1 => 0.0,
                    _ => population * n / (count - 1) as f64,
                };
                let is_deviation = matches!(self.aggregator, Aggregator::StdP | Aggregator::StdS);
                Some(if is_deviation { variance.sqrt() } else { variance })
            }
            State::Weighted(weighted) => Some(weighted.value()),
        }
    }

    /// Resets the state for the next bucket.
    pub fn reset(&mut self) {
        match &mut self.state {
            // Redis retains and serializes the last value.
            State::Total(_) if self.aggregator == Aggregator::Last => {}
            State::Weighted(weighted) => *weighted = TimeWeighted::new(weighted.is_reverse()),
            _ => *self = Aggregation::new(self.aggregator, false),
        }
    }

    /// The state of a time-weighted average, which needs the neighbouring samples.
    pub(crate) fn weighted(&mut self) -> Option<&mut TimeWeighted> {
        match &mut self.state {
            State::Weighted(weighted) => Some(weighted),
            _ => None,
        }
    }

    /// Serializes the state.
    pub fn state_fields(&self) -> Vec<StateField> {
        use StateField::{Double, Number};
        match self.state {
            State::MinMax { max, min } => vec![Double(max), Double(min)],
            State::Total(value) => vec![Double(value)],
            State::First { value, is_empty } => vec![Double(value), Number(is_empty.into())],
            State::Mean { sum, count, has_overflowed } => {
                vec![Double(sum), Double(count), Number(has_overflowed.into())]
            }
            State::Variance { sum, sum_squares, count } => {
                vec![Double(sum), Double(sum_squares), Number(count)]
            }
            State::Weighted(weighted) => weighted.state_fields().into(),
        }
    }

    /// Deserializes the state. `next(true)` must read a double and `next(false)` an integer.
    ///
    /// # Errors
    /// If `next` fails or the state is invalid.
    pub fn load<E: From<InvalidState>>(
        aggregator: Aggregator,
        mut next: impl FnMut(bool) -> Result<StateField, E>,
    ) -> Result<Aggregation, E> {
        let mut aggregation = Aggregation::new(aggregator, false);
        let mut fields = Vec::new();
        for field in aggregation.state_fields() {
            fields.push(next(matches!(field, StateField::Double(_)))?);
        }
        aggregation.state = match (aggregation.state, fields.as_slice()) {
            (State::MinMax { .. }, [StateField::Double(max), StateField::Double(min)]) => {
                State::MinMax { max: *max, min: *min }
            }
            (State::Total(_), [StateField::Double(value)]) => State::Total(*value),
            (State::First { .. }, [StateField::Double(value), StateField::Number(is_empty)]) => {
                State::First { value: *value, is_empty: *is_empty != 0 }
            }
            (
                State::Mean { .. },
                [StateField::Double(sum), StateField::Double(count), StateField::Number(flag)],
            ) => State::Mean { sum: *sum, count: *count, has_overflowed: *flag != 0 },
            (
                State::Variance { .. },
                [StateField::Double(sum), StateField::Double(sum_squares), StateField::Number(n)],
            ) => State::Variance { sum: *sum, sum_squares: *sum_squares, count: *n },
            (State::Weighted(_), fields) => {
                State::Weighted(TimeWeighted::load(fields).ok_or(InvalidState)?)
            }
            _ => return Err(InvalidState.into()),
        };
        Ok(aggregation)
    }
}
