//! Parser for the steps of `FT.AGGREGATE`.

use super::group::Grouping;
use super::merge::Role;
use super::reducer::{Reducer, ReducerKind, SAMPLE_MAX};
use super::sort::{Order, SortKey, Sorter};
use super::{Aggregation, BYTES_MAX, Expression, Row, Step};
use crate::arguments::{Arguments, parse};
use crate::definition::Definition;
use crate::error::{SearchError, text};
use crate::query::Query;
use crate::run::TERMS;

/// Maximum number of steps, which bounds the cost per row.
const STEPS_MAX: usize = 1000;

/// Soft limit on columns per row: a single step may exceed it.
const COLUMNS_MAX: usize = 1000;

/// Default row limit of `SORTBY`.
pub(super) const DEFAULT_SORT_LIMIT: usize = 10;

/// An input column, loaded from the index or the document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// The property name in the pipeline.
    pub name: Box<[u8]>,
    /// A field name, a JSON path, or a value produced by the query.
    pub field: Box<[u8]>,
    /// Whether `LOAD` requested it.
    pub(crate) is_loaded: bool,
    /// Column index in the row.
    pub(crate) column: usize,
}

/// Pipeline builder.
#[derive(Debug)]
pub(crate) struct Steps<'d> {
    definition: &'d Definition,
    seed: u64,
    sources: Vec<Source>,
    steps: Vec<Step>,
    /// The column names at this point in the pipeline.
    names: Vec<Box<[u8]>>,
    /// Number of columns before the first `GROUPBY`, once one has been parsed.
    width: Option<usize>,
    loads_all: bool,
    /// For a `KNN` query, the distance's column index and k.
    knn: Option<(usize, usize)>,
    /// The sort and limit steps of the current stage.
    sort_limit: Option<SortLimit>,
}

/// Until the next `GROUPBY`, `SORTBY` and `LIMIT` form one unit, even with other steps between
/// them. Both run at the position of whichever comes first.
#[derive(Debug, Clone, Copy)]
struct SortLimit {
    step_index: usize,
    is_sorted: bool,
}

impl<'d> Steps<'d> {
    /// Starts with a column for each distance that the query names.
    pub(crate) fn new(definition: &'d Definition, query: &Query, seed: u64) -> Steps<'d> {
        let mut steps = Steps {
            definition,
            seed,
            sources: Vec::new(),
            steps: Vec::new(),
            names: Vec::new(),
            width: None,
            loads_all: false,
            knn: None,
            sort_limit: None,
        };
        for name in query.distance_names() {
            steps.add_source(&name, &name);
        }
        if let Some((name, count)) = query.nearest() {
            steps.knn = steps.column_of(name).map(|column| (column, count));
        }
        steps
    }

    /// Parses the next step. Returns whether there was one.
    pub(crate) fn read(&mut self, arguments: &mut Arguments<'_>) -> Result<bool, SearchError> {
        if self.steps.len() > STEPS_MAX || self.names.len() > COLUMNS_MAX {
            let text = format!("There are more than {STEPS_MAX} steps or {COLUMNS_MAX} properties");
            return Err(SearchError::new(text));
        }
        if arguments.consume("LOAD") {
            self.load(arguments)?;
        } else if arguments.consume("APPLY") {
            self.apply(arguments)?;
        } else if arguments.consume("FILTER") {
            let expression = self.expression(arguments.value("APPLY/FILTER")?)?;
            self.steps.push(Step::Filter(expression));
        } else if arguments.consume("GROUPBY") {
            self.group(arguments)?;
        } else if arguments.consume("SORTBY") {
            self.sort(arguments)?;
        } else if arguments.consume("LIMIT") {
            let (skip, count) = limit(arguments)?;
            self.limit(skip, count);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    pub(crate) fn finish(mut self) -> Aggregation {
        self.close_group();
        Aggregation {
            sources: self.sources,
            width: self.width.unwrap_or(self.names.len()),
            steps: self.steps,
            names: self.names,
            loads_all: self.loads_all,
            bytes_max: BYTES_MAX,
            computed_bytes: 0,
            drain_step: 0,
            out: std::collections::VecDeque::new(),
            row: Row::default(),
            role: Role::Standalone,
            knn: self.knn,
        }
    }

    /// Records the output width of the last `GROUPBY`, or the input width if there is none.
    fn close_group(&mut self) {
        let width = self.names.len();
        let last = self.steps.iter_mut().rev().find_map(|step| match step {
            Step::Group(grouping) => Some(grouping),
            _ => None,
        });
        match last {
            Some(grouping) => grouping.set_width(width),
            None => self.width = Some(width),
        }
    }

    // --- names

    fn column_of(&self, name: &[u8]) -> Option<usize> {
        self.names.iter().position(|other| **other == *name)
    }

    /// Resolves a property to its column, adding an input column if no step produces it.
    fn resolve(&mut self, name: &[u8]) -> Option<usize> {
        if let Some(column) = self.column_of(name) {
            return Some(column);
        }
        let is_loadable = self.loads_all
            || self.definition.field(name).is_some()
            || [&b"__key"[..], b"__score", TERMS].contains(&name);
        (self.width.is_none() && is_loadable).then(|| self.add_source(name, name))
    }

    pub(super) fn add_source(&mut self, name: &[u8], field: &[u8]) -> usize {
        if let Some(column) = self.column_of(name) {
            return column;
        }
        let column = self.add_name(name);
        self.sources.push(Source {
            name: name.into(),
            field: field.into(),
            is_loaded: false,
            column,
        });
        column
    }

    fn add_name(&mut self, name: &[u8]) -> usize {
        self.names.push(name.into());
        self.names.len() - 1
    }

    fn expression(&mut self, expression: &[u8]) -> Result<Expression, SearchError> {
        Expression::parse(expression, &mut |name| {
            let missing = || format!("Property `{}` not loaded nor in pipeline", text(name));
            self.resolve(name).ok_or_else(|| SearchError::new(missing()))
        })
    }

    // --- steps

    /// `LOAD count @field [AS name] …` or `LOAD *`
    fn load(&mut self, arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
        if arguments.consume("*") {
            self.loads_all = true;
            return Ok(());
        }
        let mut fields = Arguments::new(properties(arguments, "LOAD")?);
        if self.width.is_some() {
            return Err(SearchError::new("LOAD cannot be used after GROUPBY"));
        }
        while let Some(field) = fields.next() {
            let field = field.strip_prefix(b"@").unwrap_or(field);
            let name = if fields.consume("AS") { fields.value("LOAD")? } else { field };
            let column = self.add_source(name, field);
            let source = self.sources.iter_mut().filter(|source| source.column == column);
            source.for_each(|source| source.is_loaded = true);
        }
        Ok(())
    }

    /// `APPLY expression [AS name]`
    fn apply(&mut self, arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
        let raw = arguments.value("APPLY/FILTER")?;
        let expression = self.expression(raw)?;
        let name = if arguments.consume("AS") { arguments.value("AS")? } else { raw };
        let column = match self.column_of(name) {
            Some(column) => column,
            None => self.add_name(name),
        };
        self.steps.push(Step::Apply(expression, column));
        Ok(())
    }

    /// `SORTBY count @name [ASC|DESC] … [MAX count]`
    fn sort(&mut self, arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
        let mut list = Arguments::new(properties(arguments, "SORTBY")?);
        let mut keys = Vec::new();
        while let Some(raw) = list.next() {
            let Some(name) = raw.strip_prefix(b"@") else {
                let raw = text(raw);
                let text = format!("MISSING ASC or DESC after sort field ({raw})");
                return Err(SearchError::new(text));
            };
            let missing = || format!("Property `{}` not loaded nor in schema", text(name));
            let position = self.resolve(name).ok_or_else(|| SearchError::new(missing()))?;
            let descending = !list.consume("ASC") && list.consume("DESC");
            keys.push(SortKey::Value(position, descending));
        }
        let max = arguments.consume("MAX").then(|| arguments.number("MAX")).transpose()?;
        let max = max.map(|max| if max == 0 { DEFAULT_SORT_LIMIT } else { max });
        let last_is_descending = matches!(keys.last(), Some(SortKey::Value(_, true)));
        let is_grouped = self.width.is_some();
        let order = Order { keys, null_is_smallest: is_grouped, reverse_ties: last_is_descending };
        let sorter = Sorter::new(order, usize::MAX);
        match self.sort_limit {
            Some(SortLimit { is_sorted: true, .. }) => {
                let text =
                    "Multiple SORTBY steps are not allowed. Sort multiple fields in a single step";
                return Err(SearchError::new(text));
            }
            Some(SortLimit { step_index: position, is_sorted: false }) => {
                self.steps.insert(position, Step::Sort(sorter));
                self.sort_limit = Some(SortLimit { step_index: position, is_sorted: true });
                if let Step::Limit { skip, remaining: count } = self.steps[position + 1] {
                    // A later `MAX` overrides the `LIMIT` count, unless that count is 0.
                    self.limit(skip, max.filter(|_| count > 0).unwrap_or(count));
                }
            }
            None => {
                self.sort_limit = Some(SortLimit { step_index: self.steps.len(), is_sorted: true });
                self.steps.push(Step::Sort(sorter));
                self.steps.push(Step::Limit { skip: 0, remaining: 0 });
                self.limit(0, max.unwrap_or(DEFAULT_SORT_LIMIT));
            }
        }
        Ok(())
    }

    /// Sets the stage's offset and row count.
    fn limit(&mut self, skip: usize, count: usize) {
        let limit = Step::Limit { skip, remaining: count };
        match self.sort_limit {
            None => {
                let step_index = self.steps.len();
                self.sort_limit = Some(SortLimit { step_index, is_sorted: false });
                self.steps.push(limit);
            }
            Some(SortLimit { step_index, is_sorted }) => {
                if let Step::Sort(sorter) = &mut self.steps[step_index] {
                    sorter.set_limit(skip.saturating_add(count));
                }
                self.steps[step_index + usize::from(is_sorted)] = limit;
            }
        }
    }

    /// `GROUPBY count @name … [REDUCE name count argument … [AS name]] …`
    fn group(&mut self, arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
        let mut keys = Vec::new();
        let mut names = Vec::<Box<[u8]>>::new();
        for raw in properties(arguments, "GROUPBY")? {
            let Some(name) = raw.strip_prefix(b"@") else {
                let name = text(raw);
                let reason = format!("Unknown property `{name}`. Did you mean `@{name}`?");
                return Err(SearchError::bad_arguments("GROUPBY", &reason));
            };
            let missing = || SearchError::new(format!("No such property `{}`", text(name)));
            let column = self.resolve(name).ok_or_else(missing)?;
            if keys.contains(&column) {
                return Err(duplicate_property(name));
            }
            keys.push(column);
            names.push(name.into());
        }
        let mut reducers = Vec::new();
        while arguments.consume("REDUCE") {
            if names.len() > COLUMNS_MAX {
                return Err(SearchError::new(format!(
                    "GROUPBY has more than {COLUMNS_MAX} results"
                )));
            }
            let name = arguments.value("REDUCE")?;
            let list = arguments.list(&text(name))?;
            reducers.push(self.reducer(name, &mut Arguments::new(list))?);
            let name: Box<[u8]> = if arguments.consume("AS") {
                arguments.value("AS")?.into()
            } else {
                default_alias(name, list).into()
            };
            if names.contains(&name) {
                return Err(duplicate_property(&name));
            }
            names.push(name);
        }
        self.close_group();
        self.sort_limit = None;
        self.names = names;
        self.steps.push(Step::Group(Grouping::new(self.seed, keys, reducers)));
        Ok(())
    }

    fn reducer(
        &mut self,
        name: &[u8],
        arguments: &mut Arguments<'_>,
    ) -> Result<Reducer, SearchError> {
        let upper_name = text(name).to_uppercase();
        let kind = match upper_name.as_str() {
            "COUNT" if arguments.is_empty() => {
                return Ok(Reducer { kind: ReducerKind::Count, column: 0 });
            }
            "COUNT" => return Err(SearchError::new("Count accepts 0 values only")),
            // `COUNT_DISTINCTISH` is exact too, since an estimate would be no faster.
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => ReducerKind::CountDistinct,
            "SUM" => ReducerKind::Sum,
            "AVG" => ReducerKind::Average,
            "MIN" => ReducerKind::Min,
            "MAX" => ReducerKind::Max,
            "STDDEV" => ReducerKind::StdDev,
            "TOLIST" => ReducerKind::ToList,
            "QUANTILE" => ReducerKind::Quantile(0.0),
            "FIRST_VALUE" => ReducerKind::First(None),
            "RANDOM_SAMPLE" => ReducerKind::Sample(0),
            _ => return Err(SearchError::new(format!("No such reducer: {}", text(name)))),
        };
        let missing = || SearchError::new(format!("Missing arguments for {upper_name}"));
        let property = arguments.next().ok_or_else(missing)?;
        let column = self.reducer_input(property)?;
        let kind = match kind {
            ReducerKind::Quantile(_) => {
                let fraction: f64 = arguments.number("QUANTILE")?;
                if !(0.0..=1.0).contains(&fraction) {
                    return Err(SearchError::new("Percentage must be between 0.0 and 1.0"));
                }
                ReducerKind::Quantile(fraction)
            }
            ReducerKind::Sample(_) => {
                let size: usize = arguments.number("RANDOM_SAMPLE")?;
                if size > SAMPLE_MAX {
                    return Err(SearchError::new("Sample size too large"));
                }
                ReducerKind::Sample(size)
            }
            ReducerKind::First(_) if arguments.consume("BY") => {
                let by = arguments.next().ok_or_else(missing)?;
                let by = self.reducer_input(by)?;
                ReducerKind::First(Some((
                    by,
                    !arguments.consume("ASC") && arguments.consume("DESC"),
                )))
            }
            kind => kind,
        };
        Ok(Reducer { kind, column })
    }

    fn reducer_input(&mut self, name: &[u8]) -> Result<usize, SearchError> {
        let name = name.strip_prefix(b"@").unwrap_or(name);
        let missing = || format!("Property `{}` not present in document or pipeline", text(name));
        self.resolve(name).ok_or_else(|| SearchError::new(missing()))
    }
}

/// Returns the next step's arguments, if any. For a malformed step, returns all remaining arguments
/// and leaves the error to the step's parser.
pub(crate) fn next_step<'a>(arguments: &mut Arguments<'a>) -> Option<&'a [&'a [u8]]> {
    let start = arguments.clone();
    if skip_step(arguments).transpose()?.is_err() {
        arguments.skip_all();
    }
    Some(arguments.since(&start))
}

/// Skips a step without interpreting it.
fn skip_step(arguments: &mut Arguments<'_>) -> Result<Option<()>, SearchError> {
    if arguments.consume("LOAD") {
        if !arguments.consume("*") {
            arguments.list("LOAD")?;
        }
    } else if arguments.consume("APPLY") {
        arguments.value("APPLY")?;
        skip_alias(arguments)?;
    } else if arguments.consume("FILTER") {
        arguments.value("FILTER")?;
    } else if arguments.consume("GROUPBY") {
        arguments.list("GROUPBY")?;
        while arguments.consume("REDUCE") {
            arguments.value("REDUCE")?;
            arguments.list("REDUCE")?;
            skip_alias(arguments)?;
        }
    } else if arguments.consume("SORTBY") {
        arguments.list("SORTBY")?;
        if arguments.consume("MAX") {
            arguments.value("MAX")?;
        }
    } else if arguments.consume("LIMIT") {
        arguments.take::<2>("LIMIT")?;
    } else {
        return Ok(None);
    }
    Ok(Some(()))
}

/// `[AS name]`
fn skip_alias(arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
    if arguments.consume("AS") { arguments.value("AS").map(|_| ()) } else { Ok(()) }
}

/// Reads a count-prefixed property list.
fn properties<'a>(
    arguments: &mut Arguments<'a>,
    option: &str,
) -> Result<&'a [&'a [u8]], SearchError> {
    let list = arguments.list(option)?;
    if list.len() > 3 * COLUMNS_MAX {
        let text = format!("{option} has more than {} arguments", 3 * COLUMNS_MAX);
        return Err(SearchError::new(text));
    }
    Ok(list)
}

/// `LIMIT offset count`
pub(crate) fn limit(arguments: &mut Arguments<'_>) -> Result<(usize, usize), SearchError> {
    if arguments.len() < 2 {
        return Err(SearchError::new("LIMIT requires two arguments"));
    }
    let mut number = || arguments.next().and_then(parse);
    match (number(), number()) {
        (Some(offset), Some(count)) => Ok((offset, count)),
        _ => Err(SearchError::new("LIMIT needs two numeric arguments")),
    }
}

fn duplicate_property(name: &[u8]) -> SearchError {
    SearchError::new(format!("Property `{}` specified more than once", text(name)))
}

/// The default alias of a reducer's result.
fn default_alias(reducer: &[u8], arguments: &[&[u8]]) -> Vec<u8> {
    let mut name = [b"__generated_alias", reducer].concat();
    for (number, argument) in arguments.iter().enumerate() {
        if number > 0 {
            name.push(b',');
        }
        name.extend_from_slice(argument.strip_prefix(b"@").unwrap_or(argument));
    }
    name.make_ascii_lowercase();
    name
}
