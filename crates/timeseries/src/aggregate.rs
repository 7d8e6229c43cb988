//! Aggregators, and what they remember of the samples of a bucket.

use crate::Sample;
use crate::twa::Weighted;

/// How the samples of a bucket become one. Numbered as in files.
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
    /// The difference between the largest and the smallest.
    Range,
    /// Standard deviation of a population, …
    StdP,
    /// … of a sample of it.
    StdS,
    /// Variance of a population, …
    VarP,
    /// … of a sample of it.
    VarS,
    /// The average over time, as if values changed evenly between two samples.
    Twa,
    /// How many values are no numbers. The others pass over these.
    CountNan,
    /// How many values there are, numbers or not.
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

    /// The aggregator of this name, in any case.
    pub fn from_name(name: &[u8]) -> Option<Aggregator> {
        let is_it = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        Aggregator::ALL.iter().find(|(_, known, _)| is_it(known)).map(|found| found.0)
    }

    /// The aggregator of this number.
    pub fn from_code(code: u64) -> Option<Aggregator> {
        Aggregator::ALL.iter().map(|known| known.0).find(|known| *known as u64 == code)
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        Aggregator::ALL[self as usize - 1].1
    }

    /// Its name in upper case.
    pub fn upper_name(self) -> &'static str {
        Aggregator::ALL[self as usize - 1].2
    }

    /// Whether it looks at this value. For it, a bucket with others only is empty.
    #[inline]
    pub(crate) fn takes(self, value: f64) -> bool {
        self == Aggregator::CountAll || value.is_nan() == (self == Aggregator::CountNan)
    }

    /// The value of an empty bucket, where its neighbours do not count.
    pub(crate) fn of_nothing(self) -> f64 {
        match self {
            Aggregator::Sum | Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => {
                0.0
            }
            _ => f64::NAN,
        }
    }

    /// Whether values of several series at one time can be reduced by it.
    pub fn reduces(self) -> bool {
        !matches!(self, Aggregator::First | Aggregator::Last | Aggregator::Twa)
    }
}

/// A bucket that is being filled.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Aggregation {
    aggregator: Aggregator,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Extremes {
        max: f64,
        min: f64,
    },
    /// A sum, a count, or the last value.
    Total(f64),
    First {
        value: f64,
        is_open: bool,
    },
    Mean {
        sum: f64,
        count: f64,
        has_overflowed: bool,
    },
    Spread {
        sum: f64,
        squares: f64,
        count: u64,
    },
    Weighted(Weighted),
}

/// A number that files have of an aggregation.
#[derive(Debug, Clone, Copy, PartialEq)]
#[allow(missing_docs)]
pub enum Part {
    Double(f64),
    Number(u64),
}

/// A context that no aggregation could have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidContext;

impl Aggregation {
    /// An empty bucket. Only the average over time asks whether samples come newest first.
    pub fn new(aggregator: Aggregator, reverse: bool) -> Aggregation {
        let state = match aggregator {
            Aggregator::Min | Aggregator::Max | Aggregator::Range => {
                State::Extremes { max: f64::MIN, min: f64::MAX }
            }
            Aggregator::Sum | Aggregator::Last => State::Total(0.0),
            Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => State::Total(0.0),
            Aggregator::First => State::First { value: 0.0, is_open: true },
            Aggregator::Avg => State::Mean { sum: 0.0, count: 0.0, has_overflowed: false },
            Aggregator::StdP | Aggregator::StdS | Aggregator::VarP | Aggregator::VarS => {
                State::Spread { sum: 0.0, squares: 0.0, count: 0 }
            }
            Aggregator::Twa => State::Weighted(Weighted::new(reverse)),
        };
        Aggregation { aggregator, state }
    }

    /// What it computes.
    pub fn aggregator(&self) -> Aggregator {
        self.aggregator
    }

    /// Takes a sample that its aggregator looks at.
    #[inline(always)]
    pub fn add(&mut self, sample: Sample) {
        let value = sample.value;
        match &mut self.state {
            State::Extremes { max, min } => {
                // A maximum does not keep the minimum, so that files are the same.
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
            State::First { value: first, is_open } => {
                if std::mem::take(is_open) {
                    *first = value;
                }
            }
            State::Mean { sum, count, has_overflowed } => {
                *count += 1.0;
                let overflows = sum.abs() > f64::MAX - value.abs() && (*sum < 0.0) == (value < 0.0);
                if *has_overflowed || overflows {
                    // From here on the mean itself is kept.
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
            State::Spread { sum, squares, count } => {
                *count += 1;
                *sum += value;
                *squares += value * value;
            }
            State::Weighted(weighted) => weighted.add(sample),
        }
    }

    /// Takes those of these samples that its aggregator looks at.
    pub(crate) fn add_all(&mut self, samples: &[Sample]) {
        if let State::Mean { sum, count, has_overflowed: false } = &mut self.state {
            let add = |(sum, size), one: &Sample| (sum + one.value, size + one.value.abs());
            let (total, size) = samples.iter().fold((*sum, sum.abs()), add);
            // Then no sum on the way was near an overflow, and all are numbers.
            if size < f64::MAX / 2.0 {
                (*sum, *count) = (total, *count + samples.len() as f64);
                return;
            }
        }
        // A copy stays in registers.
        let mut copy = *self;
        let taken = samples.iter().filter(|sample| self.aggregator.takes(sample.value));
        taken.for_each(|sample| copy.add(*sample));
        *self = copy;
    }

    /// The value of what it has taken, if that has one.
    pub fn value(&self) -> Option<f64> {
        match &self.state {
            State::Extremes { max, min } => Some(match self.aggregator {
                Aggregator::Min => *min,
                Aggregator::Max => *max,
                _ => max - min,
            }),
            State::Total(value) | State::First { value, .. } => Some(*value),
            State::Mean { count: 0.0, .. } | State::Spread { count: 0, .. } => None,
            State::Mean { sum, has_overflowed: true, .. } => Some(*sum),
            State::Mean { sum, count, .. } => Some(sum / count),
            State::Spread { sum, squares, count } => {
                let n = *count as f64;
                let mean = sum / n;
                let population = (squares - 2.0 * sum * sum / n + mean * mean * n) / n;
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

    /// Begins the next bucket.
    pub fn reset(&mut self) {
        match &mut self.state {
            // Redis keeps the last value, and has it in files.
            State::Total(_) if self.aggregator == Aggregator::Last => {}
            State::Weighted(weighted) => *weighted = Weighted::new(weighted.is_reverse()),
            _ => *self = Aggregation::new(self.aggregator, false),
        }
    }

    /// What the average over time needs to know of its neighbours.
    pub(crate) fn weighted(&mut self) -> Option<&mut Weighted> {
        match &mut self.state {
            State::Weighted(weighted) => Some(weighted),
            _ => None,
        }
    }

    /// What files have of it.
    pub fn parts(&self) -> Vec<Part> {
        use Part::{Double, Number};
        match self.state {
            State::Extremes { max, min } => vec![Double(max), Double(min)],
            State::Total(value) => vec![Double(value)],
            State::First { value, is_open } => vec![Double(value), Number(is_open.into())],
            State::Mean { sum, count, has_overflowed } => {
                vec![Double(sum), Double(count), Number(has_overflowed.into())]
            }
            State::Spread { sum, squares, count } => {
                vec![Double(sum), Double(squares), Number(count)]
            }
            State::Weighted(weighted) => weighted.parts().into(),
        }
    }

    /// One from a file, whose parts `next` reads: doubles where it is given true.
    ///
    /// # Errors
    /// What `next` returns, or that there is no such context.
    pub fn load<E: From<InvalidContext>>(
        aggregator: Aggregator,
        mut next: impl FnMut(bool) -> Result<Part, E>,
    ) -> Result<Aggregation, E> {
        let mut aggregation = Aggregation::new(aggregator, false);
        let mut parts = Vec::new();
        for part in aggregation.parts() {
            parts.push(next(matches!(part, Part::Double(_)))?);
        }
        aggregation.state = match (aggregation.state, parts.as_slice()) {
            (State::Extremes { .. }, [Part::Double(max), Part::Double(min)]) => {
                State::Extremes { max: *max, min: *min }
            }
            (State::Total(_), [Part::Double(value)]) => State::Total(*value),
            (State::First { .. }, [Part::Double(value), Part::Number(is_open)]) => {
                State::First { value: *value, is_open: *is_open != 0 }
            }
            (State::Mean { .. }, [Part::Double(sum), Part::Double(count), Part::Number(flag)]) => {
                State::Mean { sum: *sum, count: *count, has_overflowed: *flag != 0 }
            }
            (State::Spread { .. }, [Part::Double(sum), Part::Double(squares), Part::Number(n)]) => {
                State::Spread { sum: *sum, squares: *squares, count: *n }
            }
            (State::Weighted(_), parts) => {
                State::Weighted(Weighted::load(parts).ok_or(InvalidContext)?)
            }
            _ => return Err(InvalidContext.into()),
        };
        Ok(aggregation)
    }
}
