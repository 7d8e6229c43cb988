//! Distributed aggregation across shards.
//!
//! Each shard runs the pipeline up to the first stateful step and returns that step's state as
//! rows. The coordinator merges them and runs the remaining steps. The state of distinct values,
//! lists and quantiles is sent in full, so the result is the same as on a single node.

use std::collections::VecDeque;

use super::group::Grouping;
use super::reducer::{Reducer, ReducerKind, State};
use super::sort::{Order, SortKey, Sorter};
use super::{Aggregation, Row, Step};
use crate::error::SearchError;
use crate::value::Value;

/// The role of this instance in a distributed aggregation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Runs the whole pipeline.
    Standalone,
    /// Computes a partial result from local documents.
    Shard,
    /// Merges the shards' rows, starting at this step.
    Coordinator(usize),
}

impl Aggregation {
    /// Keeps only the shard-side steps. The output rows are input for
    /// [`merge`](Aggregation::merge).
    #[must_use]
    pub fn into_shard(mut self) -> Aggregation {
        self.role = Role::Shard;
        let end = self.first_stateful_step();
        self.steps.truncate(if self.knn.is_some() { 0 } else { end + 1 });
        if let Some(Step::Limit { skip, remaining: count }) = self.steps.last_mut() {
            // The offset can only be applied after merging.
            (*skip, *count) = (0, skip.saturating_add(*count));
        }
        self
    }

    /// Keeps only the coordinator-side steps.
    #[must_use]
    pub fn into_coordinator(mut self) -> Aggregation {
        // Each shard returns its own k nearest; select the global k.
        self = self.sort_by_distance();
        let first = self.first_stateful_step();
        if let Some(Step::Sort(sorter)) = self.steps.get_mut(first) {
            sorter.keep_tie_order();
        }
        self.role = Role::Coordinator(first);
        self
    }

    /// Prepends a sort by distance for a `KNN` query.
    #[must_use]
    pub fn sort_by_distance(mut self) -> Aggregation {
        if let Some((column, count)) = self.knn {
            let keys = vec![SortKey::Value(column, false)];
            let order = Order { keys, null_is_smallest: false, reverse_ties: false };
            self.steps.insert(0, Step::Sort(Sorter::new(order, count)));
        }
        self
    }

    /// Merges rows from a shard.
    ///
    /// # Errors
    /// As for [`add`](Aggregation::add), and if the rows are malformed.
    ///
    /// # Panics
    /// If this is not the [coordinator](Aggregation::into_coordinator).
    pub fn merge(&mut self, rows: impl IntoIterator<Item = Row>) -> Result<(), SearchError> {
        let Role::Coordinator(from) = self.role else {
            panic!("only the coordinator merges shard rows")
        };
        for mut row in rows {
            if let Some(Step::Group(grouping)) = self.steps.get_mut(from) {
                grouping.merge(row)?;
                self.check_bytes()?;
                continue;
            }
            if row.values.len() != self.width {
                return Err(malformed_rows());
            }
            self.run_steps(from, &mut row)?;
        }
        Ok(())
    }

    /// Index of the first step that needs the rows of all shards.
    fn first_stateful_step(&self) -> usize {
        let is_stateful =
            |step: &Step| matches!(step, Step::Group(_) | Step::Sort(_) | Step::Limit { .. });
        self.steps.iter().position(is_stateful).unwrap_or(self.steps.len())
    }
}

impl Grouping {
    /// Merges a shard's group: its keys, followed by each reducer's state.
    fn merge(&mut self, mut row: Row) -> Result<(), SearchError> {
        if row.values.len() != self.keys.len() + self.reducers.len() {
            return Err(malformed_rows());
        }
        let states = row.values.split_off(self.keys.len());
        let group = self.group_index(self.keys.len(), |number| &row.values[number]);
        for ((reducer, state), other) in
            self.reducers.iter().zip(&mut self.groups[group].states).zip(states)
        {
            self.bytes += reducer.merge(state, other).ok_or_else(malformed_rows)?;
        }
        Ok(())
    }

    /// The next group, for [`merge`](Grouping::merge).
    pub(super) fn next_partial(&mut self) -> Option<Row> {
        let group = std::mem::take(self.groups.get_mut(self.emitted)?);
        self.emitted += 1;
        let mut values = Vec::from(group.keys);
        values.extend(group.states.into_iter().map(State::into_value));
        Some(Row { locator: None, score: 0.0, values })
    }
}

fn malformed_rows() -> SearchError {
    SearchError::new("Another node returned rows that do not belong to this query")
}

impl State {
    /// Encodes the state as input for [`merge`](Reducer::merge).
    fn into_value(self) -> Value {
        let list = |values: Vec<Value>| Value::List(values.into());
        let numbers = |numbers: &[f64]| list(numbers.iter().copied().map(Value::Number).collect());
        match self {
            State::Count(count) => Value::Number(count as f64),
            State::Total { sum, count } => numbers(&[sum, count as f64]),
            State::Extreme(extreme) => extreme.map_or(Value::Null, Value::Number),
            State::Variance { count, mean, squares } => numbers(&[count as f64, mean, squares]),
            State::Numbers(all) => numbers(&all),
            State::Distinct(distinct) => list(distinct.into_values()),
            State::First(first) => {
                first.map_or(Value::Null, |(value, rank)| list(vec![value, rank]))
            }
            State::Sample { seen, mut values, .. } => {
                values.push(Value::Number(seen as f64));
                list(values)
            }
        }
    }
}

impl Reducer {
    /// Merges a partial state. Returns the memory growth in bytes, or `None` if `other` is not a
    /// valid state for this reducer.
    fn merge(&self, state: &mut State, other: Value) -> Option<usize> {
        let values = if let Value::List(values) = &other { &values[..] } else { &[] };
        let number = |value: Option<&Value>| match value {
            Some(Value::Number(number)) => Some(*number),
            _ => None,
        };
        match state {
            State::Count(count) => *count += number(Some(&other))? as u64,
            State::Total { sum, count } => {
                *sum += number(values.first())?;
                *count += number(values.get(1))? as u64;
            }
            State::Extreme(_) if other.is_null() => {}
            State::Extreme(_) => return Some(self.add_number(state, number(Some(&other))?)),
            State::Variance { count, mean, squares } => {
                let [other_count, other_mean, other_squares] =
                    [number(values.first())?, number(values.get(1))?, number(values.get(2))?];
                let old_count = *count as f64;
                let total = *count as f64 + other_count;
                if other_count > 0.0 {
                    let delta = other_mean - *mean;
                    *mean += delta * other_count / total;
                    *squares += other_squares + delta * delta * old_count * other_count / total;
                    *count += other_count as u64;
                }
            }
            State::Numbers(numbers) => {
                let others = values.iter().map(|value| number(Some(value)));
                numbers.extend(others.collect::<Option<Vec<f64>>>()?);
                return Some(size_of_val(values));
            }
            State::Distinct(distinct) => return Some(distinct.add(&other)),
            State::First(_) if other.is_null() => {}
            State::First(first) => {
                let [value, rank] = values else { return None };
                self.update_first(first, value, rank);
            }
            State::Sample { seen, values: sample, random } => {
                let (others_seen, others) = values.split_last()?;
                let others_seen = number(Some(others_seen))? as u64;
                let ReducerKind::Sample(size) = self.kind else { return None };
                merge_samples(size, (*seen, sample), (others_seen, others), random);
                *seen += others_seen;
                return Some(others.iter().map(Value::heap_bytes).sum());
            }
        }
        Some(0)
    }
}

/// Merges two reservoir samples, weighted by their population sizes.
fn merge_samples(
    size: usize,
    (mut seen, sample): (u64, &mut Vec<Value>),
    (mut others_seen, others): (u64, &[Value]),
    random: &mut u64,
) {
    let mut local = VecDeque::from(std::mem::take(sample));
    let mut others = others.iter().cloned();
    while sample.len() < size {
        *random ^= *random << 13;
        *random ^= *random >> 7;
        *random ^= *random << 17;
        let from_local = *random % (seen + others_seen).max(1) < seen;
        let next = if from_local { local.pop_front() } else { others.next() };
        let count = if from_local { &mut seen } else { &mut others_seen };
        *count = count.saturating_sub(1);
        match next.or_else(|| local.pop_front()).or_else(|| others.next()) {
            Some(value) => sample.push(value),
            None => break,
        }
    }
}
