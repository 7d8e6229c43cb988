//! The `FT.AGGREGATE` pipeline.
//!
//! Most steps are streaming. `GROUPBY` and `SORTBY` need all rows first; their memory is tracked,
//! and a query that exceeds the limit fails. They emit results row by row, so a long reply can
//! yield.

mod calendar;
mod expression;
mod functions;
mod group;
mod merge;
mod parser;
mod reducer;
mod row;
mod sort;
mod steps;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::VecDeque;

pub(crate) use expression::Expression;
use group::Grouping;
use merge::Role;
use reducer::ReducerKind;
pub use row::Row;
pub(crate) use sort::{Order, SortKey, Sorter};
pub use steps::Source;
use steps::Steps;
pub(crate) use steps::{limit, next_step};

use crate::arguments::Arguments;
use crate::definition::Definition;
use crate::error::{SearchError, text};
use crate::query::Query;
use crate::run::{Batch, TERMS};
use crate::value::Value;

/// Default memory limit for groups and sorted rows, in bytes.
const BYTES_MAX: usize = 512 << 20;

/// An `FT.AGGREGATE` pipeline and its in-flight rows.
#[derive(Debug)]
pub struct Aggregation {
    sources: Vec<Source>,
    /// Number of columns before the first `GROUPBY`.
    width: usize,
    steps: Vec<Step>,
    names: Vec<Box<[u8]>>,
    loads_all: bool,
    bytes_max: usize,
    /// The size of the `APPLY` results in the rows that are ready.
    computed_bytes: usize,
    /// Index of the step being drained after the input has ended.
    drain_step: usize,
    out: VecDeque<Row>,
    /// Reusable row buffer.
    row: Row,
    role: Role,
    /// For a `KNN` query, the distance's column index and k.
    knn: Option<(usize, usize)>,
}

/// Determines whether a column appears in the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// Always included, even if null, because a step computed it.
    Always,
    /// Included if the document has the field.
    IfPresent,
    /// Internal to the pipeline.
    Never,
}

#[derive(Debug)]
enum Step {
    Filter(Expression),
    /// Stores the expression's value in a column.
    Apply(Expression, usize),
    Group(Grouping),
    Sort(Sorter),
    Limit {
        skip: usize,
        remaining: usize,
    },
}

impl Aggregation {
    /// Parses the steps that follow the query in `FT.AGGREGATE`.
    ///
    /// # Errors
    /// On a syntax error or an unknown property.
    pub fn parse(
        arguments: &[&[u8]],
        definition: &Definition,
        query: &Query,
        seed: u64,
    ) -> Result<Aggregation, SearchError> {
        Aggregation::parse_with_columns(&[], arguments, definition, query, seed)
    }

    /// Like `parse`, with extra input columns such as scores.
    pub(crate) fn parse_with_columns(
        names: &[&[u8]],
        arguments: &[&[u8]],
        definition: &Definition,
        query: &Query,
        seed: u64,
    ) -> Result<Aggregation, SearchError> {
        let mut steps = Steps::new(definition, query, seed);
        for name in names {
            steps.add_source(name, name);
        }
        let mut rest = Arguments::new(arguments);
        while steps.read(&mut rest)? {}
        match rest.next() {
            None => Ok(steps.finish()),
            Some(word) => {
                let position = arguments.len() - rest.len();
                let text =
                    format!("Unknown argument `{}` at position {position} for <main>", text(word));
                Err(SearchError::new(text))
            }
        }
    }

    /// The input columns, in order.
    pub fn sources(&self) -> &[Source] {
        &self.sources
    }

    /// The output column names.
    pub fn names(&self) -> &[Box<[u8]>] {
        &self.names
    }

    /// The presence rule of each output column.
    pub fn presences(&self) -> Vec<Presence> {
        let mut presences = vec![Presence::Always; self.names.len()];
        if !self.is_grouped() {
            for source in &self.sources {
                presences[source.column] =
                    if *source.name == *TERMS { Presence::Never } else { Presence::IfPresent };
            }
        }
        presences
    }

    /// Whether an input value can appear unchanged in the reply.
    pub(crate) fn is_in_output(&self, source: &Source) -> bool {
        let grouping = self.steps.iter().find_map(|step| match step {
            Step::Group(grouping) => Some(grouping),
            _ => None,
        });
        grouping.is_none_or(|grouping| {
            let mut reducers =
                grouping.reducers.iter().filter(|reducer| reducer.column == source.column);
            grouping.keys.contains(&source.column)
                || reducers.any(|reducer| {
                    matches!(reducer.kind, ReducerKind::First(_) | ReducerKind::Sample(_))
                })
        })
    }

    /// Limits the number of output rows.
    ///
    /// # Errors
    /// If a `LIMIT` exceeds the maximum.
    pub(crate) fn limit_rows(&mut self, max_rows: Option<usize>) -> Result<(), SearchError> {
        let Some(max_rows) = max_rows else { return Ok(()) };
        if self.steps.iter().any(
            |step| matches!(step, Step::Limit { remaining, .. } if *remaining > max_rows.max(steps::DEFAULT_SORT_LIMIT)),
        ) {
            return Err(SearchError::new(format!("LIMIT exceeds maximum of {max_rows}")));
        }
        self.steps.push(Step::Limit { skip: 0, remaining: max_rows });
        Ok(())
    }

    /// Column index of the output's primary sort key.
    pub fn sorted_by(&self) -> Option<usize> {
        let mut steps = self.steps.iter().rev().take_while(|step| !matches!(step, Step::Group(_)));
        steps.find_map(
            |step| if let Step::Sort(sorter) = step { sorter.first_column() } else { None },
        )
    }

    /// Whether `LOAD *` requests all fields.
    pub fn loads_all(&self) -> bool {
        self.loads_all
    }

    /// Whether the output rows are groups.
    pub fn is_grouped(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Group(_)))
    }

    /// Sets the memory limit for groups and sorted rows.
    pub fn limit_bytes(&mut self, bytes_max: usize) {
        self.bytes_max = self.bytes_max.min(bytes_max);
    }

    /// Adds input rows, each with one value per source.
    ///
    /// # Errors
    /// If an expression fails or the memory limit is exceeded.
    pub fn add(&mut self, batch: &mut Batch) -> Result<(), SearchError> {
        if let Some(Step::Group(grouping)) = self.steps.first_mut()
            && self.sources.iter().map(|source| source.column).eq(0..self.width)
        {
            // Fast path: the batch already has the layout that grouping needs.
            let width = self.width;
            for row in 0..batch.rows.len() {
                grouping.add(&batch.values[row * width..][..width])?;
                if grouping.bytes() > self.bytes_max {
                    break;
                }
            }
            batch.rows.clear();
            batch.values.clear();
            return self.check_bytes();
        }
        let mut values = batch.values.drain(..);
        for (locator, score) in batch.rows.drain(..) {
            let mut row = std::mem::take(&mut self.row);
            row.values.clear();
            row.values.resize(self.width, Value::Null);
            for (source, value) in self.sources.iter().zip(values.by_ref()) {
                row.values[source.column] = value;
            }
            row.locator = Some(locator);
            row.score = score;
            let result = self.run_steps(0, &mut row);
            self.row = row;
            result?;
        }
        Ok(())
    }

    /// The row count before `LIMIT`, which clients use for pagination. `None` if there is no limit
    /// or no step saw all rows. Call once output has started.
    pub fn total(&self) -> Option<u64> {
        let mut is_limited = false;
        for step in self.steps.iter().rev() {
            match step {
                Step::Limit { .. } => is_limited = true,
                Step::Sort(sorter) => return Some(sorter.input_count()),
                Step::Group(grouping) => return is_limited.then_some(grouping.groups.len() as u64),
                Step::Filter(_) | Step::Apply(..) => {}
            }
        }
        None
    }

    /// Whether more input could change the result.
    pub fn wants_more(&self) -> bool {
        for step in &self.steps {
            match step {
                Step::Limit { remaining: 0, .. } => return false,
                Step::Group(_) | Step::Sort(_) => return true,
                _ => {}
            }
        }
        true
    }

    /// Whether [`drain_ready`](Aggregation::drain_ready) has rows to return.
    pub fn has_ready(&self) -> bool {
        !self.out.is_empty()
    }

    /// Drains the rows that are ready before the input has ended.
    pub fn drain_ready(&mut self) -> impl Iterator<Item = Row> + '_ {
        self.computed_bytes = 0;
        self.out.drain(..)
    }

    /// Emits output rows after the input has ended, processing at most `budget` rows. Returns
    /// whether more may follow.
    ///
    /// # Errors
    /// As for [`add`](Aggregation::add).
    pub fn finish(&mut self, budget: u32, rows: &mut Vec<Row>) -> Result<bool, SearchError> {
        self.computed_bytes = 0;
        for _ in 0..budget.max(1) {
            if let Some(row) = self.out.pop_front() {
                rows.push(row);
                continue;
            }
            let next = match self.steps.get_mut(self.drain_step) {
                None => return Ok(false),
                Some(Step::Group(grouping)) if self.role == Role::Shard => grouping.next_partial(),
                Some(Step::Group(grouping)) => grouping.next(),
                Some(Step::Sort(sorter)) => sorter.next(),
                Some(_) => None,
            };
            match next {
                Some(mut row) => self.run_steps(self.drain_step + 1, &mut row)?,
                None => self.drain_step += 1,
            }
        }
        Ok(true)
    }

    /// Runs a row through the pipeline, starting at `from`, until a step buffers or drops it.
    fn run_steps(&mut self, from: usize, row: &mut Row) -> Result<(), SearchError> {
        let mut computed_bytes = self.computed_bytes;
        for step in &mut self.steps[from..] {
            match step {
                Step::Filter(expression) => {
                    if !expression.accepts(&row.values)? {
                        return Ok(());
                    }
                }
                Step::Apply(expression, position) => {
                    row.values[*position] = expression.evaluate(&row.values)?;
                    computed_bytes += row.values[*position].heap_bytes();
                    if computed_bytes > self.bytes_max {
                        return Err(self.too_large("computed values"));
                    }
                }
                Step::Limit { skip, remaining } => {
                    if *skip > 0 {
                        *skip -= 1;
                        return Ok(());
                    }
                    if *remaining == 0 {
                        return Ok(());
                    }
                    *remaining -= 1;
                }
                Step::Group(grouping) => {
                    grouping.add(&row.values)?;
                    return self.check_bytes();
                }
                Step::Sort(sorter) => {
                    sorter.add(row);
                    return self.check_bytes();
                }
            }
        }
        self.computed_bytes = computed_bytes;
        self.out.push_back(std::mem::take(row));
        Ok(())
    }

    fn check_bytes(&self) -> Result<(), SearchError> {
        let bytes = |step: &Step| match step {
            Step::Group(grouping) => grouping.bytes(),
            Step::Sort(sorter) => sorter.bytes(),
            _ => 0,
        };
        if self.steps.iter().map(bytes).sum::<usize>() <= self.bytes_max {
            return Ok(());
        }
        Err(self.too_large("groups and sorted rows"))
    }

    fn too_large(&self, what: &str) -> SearchError {
        SearchError::new(format!(
            "The query needs more than {} bytes for its {what} (the lower of 'maxmemory' and 512 MB)",
            self.bytes_max
        ))
    }
}
