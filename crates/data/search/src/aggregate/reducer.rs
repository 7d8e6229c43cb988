//! The `REDUCE` functions.

use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashTable;

use crate::value::Value;

/// Maximum size of a `RANDOM_SAMPLE`.
pub(super) const SAMPLE_MAX: usize = 1000;

/// A reducer and its input column.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Reducer {
    pub(super) kind: ReducerKind,
    pub(super) column: usize,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum ReducerKind {
    Count,
    CountDistinct,
    Sum,
    Average,
    Min,
    Max,
    StdDev,
    /// The given quantile, from 0 to 1.
    Quantile(f64),
    ToList,
    /// Optionally ordered by another column: its index, and whether the order is descending.
    First(Option<(usize, bool)>),
    Sample(usize),
}

/// A reducer's accumulator for one group.
#[derive(Debug)]
pub(super) enum State {
    Count(u64),
    Total {
        sum: f64,
        count: u64,
    },
    Extreme(Option<f64>),
    /// Running mean and sum of squared deviations (Welford's algorithm).
    Variance {
        count: u64,
        mean: f64,
        squares: f64,
    },
    Numbers(Vec<f64>),
    Distinct(Distinct),
    First(Option<(Value, Value)>),
    Sample {
        seen: u64,
        values: Vec<Value>,
        random: u64,
    },
}

impl Reducer {
    pub(super) fn initial_state(&self, hasher: &FixedState) -> State {
        match self.kind {
            ReducerKind::Count => State::Count(0),
            ReducerKind::CountDistinct | ReducerKind::ToList => State::Distinct(Distinct {
                hasher: hasher.clone(),
                values: HashTable::new(),
                bytes: 0,
            }),
            ReducerKind::Sum | ReducerKind::Average => State::Total { sum: 0.0, count: 0 },
            ReducerKind::Min | ReducerKind::Max => State::Extreme(None),
            ReducerKind::StdDev => State::Variance { count: 0, mean: 0.0, squares: 0.0 },
            ReducerKind::Quantile(_) => State::Numbers(Vec::new()),
            ReducerKind::First(_) => State::First(None),
            ReducerKind::Sample(_) => {
                State::Sample { seen: 0, values: Vec::new(), random: hasher.hash_one(0) | 1 }
            }
        }
    }

    /// Accumulates a row. Returns the state's growth in bytes.
    #[inline]
    pub(super) fn add(&self, state: &mut State, row: &[Value]) -> usize {
        let value = row.get(self.column).unwrap_or(&Value::Null);
        match state {
            State::Count(count) => {
                *count += 1;
                0
            }
            State::Distinct(distinct) => distinct.add(value),
            State::First(first) if !value.is_null() => self.add_first(first, value, row),
            State::Sample { seen, values, random } => self.sample(seen, values, random, value),
            // As in Redis, the average includes rows that lack the value.
            State::Total { sum, count } => {
                *sum += value.number().unwrap_or(0.0);
                *count += 1;
                0
            }
            _ => value.number().map_or(0, |number| self.add_number(state, number)),
        }
    }

    pub(super) fn add_number(&self, state: &mut State, number: f64) -> usize {
        match state {
            State::Extreme(extreme) => {
                let best = extreme.get_or_insert(number);
                let is_better =
                    if self.kind == ReducerKind::Min { number < *best } else { number > *best };
                if is_better {
                    *best = number;
                }
            }
            State::Variance { count, mean, squares } => {
                *count += 1;
                let delta = number - *mean;
                *mean += delta / *count as f64;
                *squares += delta * (number - *mean);
            }
            State::Numbers(numbers) => {
                numbers.push(number);
                return size_of::<f64>();
            }
            _ => {}
        }
        0
    }

    fn add_first(&self, first: &mut Option<(Value, Value)>, value: &Value, row: &[Value]) -> usize {
        let ReducerKind::First(by) = self.kind else { return 0 };
        let rank = by.map_or(&Value::Null, |(column, _)| &row[column]);
        self.update_first(first, value, rank);
        0
    }

    /// Keeps `value` if its rank sorts before the current one.
    pub(super) fn update_first(
        &self,
        first: &mut Option<(Value, Value)>,
        value: &Value,
        rank: &Value,
    ) {
        let ReducerKind::First(by) = self.kind else { return };
        let is_better = match (&first, by) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some((_, best)), Some((_, descending))) => match (best.is_null(), rank.is_null()) {
                (_, true) => false,
                (true, false) => true,
                (false, false) if descending => rank.order(best).is_gt(),
                (false, false) => rank.order(best).is_lt(),
            },
        };
        if is_better {
            *first = Some((value.clone(), rank.clone()));
        }
    }

    /// Reservoir sampling.
    fn sample(
        &self,
        seen: &mut u64,
        values: &mut Vec<Value>,
        random: &mut u64,
        value: &Value,
    ) -> usize {
        let ReducerKind::Sample(size) = self.kind else { return 0 };
        if value.is_null() {
            return 0;
        }
        *seen += 1;
        if values.len() < size {
            values.push(value.clone());
            return size_of::<Value>() + value.heap_bytes();
        }
        *random ^= *random << 13;
        *random ^= *random >> 7;
        *random ^= *random << 17;
        let index = (*random % *seen) as usize;
        if let Some(old) = values.get_mut(index) {
            *old = value.clone();
        }
        0
    }

    /// Computes the final value.
    pub(super) fn finish(&self, state: State) -> Value {
        Value::Number(match state {
            State::Count(count) => count as f64,
            State::Total { sum, count } if self.kind == ReducerKind::Average => {
                sum / count.max(1) as f64
            }
            State::Total { sum, .. } => sum,
            State::Extreme(extreme) => extreme.unwrap_or(0.0),
            State::Variance { count, squares, .. } if count > 1 => {
                (squares / (count - 1) as f64).sqrt()
            }
            State::Variance { .. } => 0.0,
            State::Numbers(numbers) => self.quantile(numbers),
            State::Distinct(distinct) if self.kind == ReducerKind::CountDistinct => {
                distinct.values.len() as f64
            }
            State::Distinct(distinct) => {
                return Value::List(distinct.into_values().into());
            }
            State::First(first) => return first.map_or(Value::Null, |(value, _)| value),
            State::Sample { values, .. } => return Value::List(Arc::from(values)),
        })
    }

    fn quantile(&self, mut numbers: Vec<f64>) -> f64 {
        let ReducerKind::Quantile(fraction) = self.kind else { return 0.0 };
        if numbers.is_empty() {
            return 0.0;
        }
        let index = ((fraction * numbers.len() as f64).ceil() as usize).clamp(1, numbers.len()) - 1;
        *numbers.select_nth_unstable_by(index, f64::total_cmp).1
    }
}

/// A set of distinct values.
#[derive(Debug)]
pub(super) struct Distinct {
    hasher: FixedState,
    values: HashTable<Value>,
    bytes: usize,
}

impl Distinct {
    pub(super) fn into_values(self) -> Vec<Value> {
        self.values.into_iter().collect()
    }

    /// Inserts a value. Returns the growth in bytes.
    pub(super) fn add(&mut self, value: &Value) -> usize {
        let value = value.plain();
        match value {
            Value::Null => return 0,
            Value::List(values) => return values.iter().map(|value| self.add(value)).sum(),
            _ => {}
        }
        let hash = hash(&self.hasher, value);
        let same = |other: &Value| is_same_key(other, value);
        if self.values.find(hash, same).is_some() {
            return 0;
        }
        let before = self.bytes;
        self.values.insert_unique(hash, value.clone(), |value| self::hash(&self.hasher, value));
        self.bytes += value.heap_bytes() + 2 * size_of::<Value>();
        self.bytes - before
    }
}

/// Whether two values are in the same group.
pub(super) fn is_same_key(a: &Value, b: &Value) -> bool {
    match (a.plain(), b.plain()) {
        (Value::Text(a), Value::Text(b)) => Arc::ptr_eq(a, b) || a == b,
        (Value::Number(a), Value::Number(b)) => a == b || (a.is_nan() && b.is_nan()),
        (a, b) => a == b,
    }
}

/// A hash consistent with `is_same_key`.
pub(super) fn hash(hasher: &FixedState, value: &Value) -> u64 {
    match value {
        Value::Null => 0,
        // All NaNs hash alike, as do positive and negative zero.
        Value::Number(number) if number.is_nan() => 1,
        Value::Number(number) => hasher.hash_one((number + 0.0).to_bits()),
        Value::Text(text) => hasher.hash_one(&**text),
        Value::List(values) => {
            values.iter().fold(2, |all, value| all.rotate_left(7) ^ hash(hasher, value))
        }
        Value::Matches(matches) => hash(hasher, &matches.first),
    }
}
