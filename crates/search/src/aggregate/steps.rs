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
const NAMES_MAX: usize = 1000;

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
    nearest: Option<(usize, usize)>,
    /// The sort and limit steps of the current stage.
    arrangement: Option<Arrangement>,
}

/// Until the next `GROUPBY`, `SORTBY` and `LIMIT` form one unit, even with other steps between
/// them. The later one takes effect at the position of the earlier one.
#[derive(Debug, Clone, Copy)]
struct Arrangement {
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
            nearest: None,
            arrangement: None,
        };
        for name in query.distance_names() {
            steps.add_source(&name, &name);
        }
        if let Some((name, count)) = query.nearest() {
            steps.nearest = steps.known(name).map(|column| (column, count));
        }
        steps
    }

    /// Parses the next step. Returns whether there was one.
    pub(crate) fn read(&mut self, arguments: &mut Arguments<'_>) -> Result<bool, SearchError> {
        if self.steps.len() > STEPS_MAX || self.names.len() > NAMES_MAX {
            let text = format!("There are more than {STEPS_MAX} steps or {NAMES_MAX} properties");
            return Err(SearchError::new(text));
        }
        if arguments.has("LOAD") {
            self.load(arguments)?;
        } else if arguments.has("APPLY") {
            self.apply(arguments)?;
        } else if arguments.has("FILTER") {
            let expression = self.expression(arguments.value("APPLY/FILTER")?)?;
            self.steps.push(Step::Filter(expression));
        } else if arguments.has("GROUPBY") {
            self.group(arguments)?;
        } else if arguments.has("SORTBY") {
            self.sort(arguments)?;
        } else if arguments.has("LIMIT") {
            let (skip, left) = limit(arguments)?;
            self.limit(skip, left);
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
            drain_step: 0,
            out: std::collections::VecDeque::new(),
            row: Row::default(),
            role: Role::Standalone,
            nearest: self.nearest,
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

    fn known(&self, name: &[u8]) -> Option<usize> {
        self.names.iter().position(|known| **known == *name)
    }

    /// Resolves a property to its column, adding an input column if no step produces it.
    fn find(&mut self, name: &[u8]) -> Option<usize> {
        if let Some(column) = self.known(name) {
            return Some(column);
        }
        let is_given = self.loads_all
            || self.definition.field(name).is_some()
            || [&b"__key"[..], b"__score", TERMS].contains(&name);
        (self.width.is_none() && is_given).then(|| self.add_source(name, name))
    }

    pub(super) fn add_source(&mut self, name: &[u8], field: &[u8]) -> usize {
        if let Some(column) = self.known(name) {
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
            self.find(name).ok_or_else(|| SearchError::new(missing()))
        })
    }

    // --- steps

    /// `LOAD count @field [AS name] …` or `LOAD *`
    fn load(&mut self, arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
        if arguments.has("*") {
            self.loads_all = true;
            return Ok(());
        }
        let mut fields = Arguments::new(properties(arguments, "LOAD")?);
        if self.width.is_some() {
            return Err(SearchError::new("LOAD cannot be used after GROUPBY"));
        }
        while let Some(field) = fields.next() {
            let field = field.strip_prefix(b"@").unwrap_or(field);
            let name = if fields.has("AS") { fields.value("LOAD")? } else { field };
            let column = self.add_source(name, field);
            let source = self.sources.iter_mut().filter(|source| source.column == column);
            source.for_each(|source| source.is_loaded = true);
        }
        Ok(())
    }

    /// `APPLY expression [AS name]`
    fn apply(&mut self, arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
        let written = arguments.value("APPLY/FILTER")?;
        let expression = self.expression(written)?;
        let name = if arguments.has("AS") { arguments.value("AS")? } else { written };
        let column = match self.known(name) {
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
        while let Some(written) = list.next() {
            let Some(name) = written.strip_prefix(b"@") else {
                let written = text(written);
                let text = format!("MISSING ASC or DESC after sort field ({written})");
                return Err(SearchError::new(text));
            };
            let missing = || format!("Property `{}` not loaded nor in schema", text(name));
            let position = self.find(name).ok_or_else(|| SearchError::new(missing()))?;
            let descending = !list.has("ASC") && list.has("DESC");
            keys.push(SortKey::Value(position, descending));
        }
        let max = arguments.has("MAX").then(|| arguments.number("MAX")).transpose()?;
        let max = max.map(|max| if max == 0 { DEFAULT_SORT_LIMIT } else { max });
        let last_first = matches!(keys.last(), Some(SortKey::Value(_, true)));
        let null_is_least = self.width.is_some();
        let order = Order { keys, null_is_least, reverse_ties: last_first };
        let sorter = Sorter::new(order, usize::MAX);
        match self.arrangement {
            Some(Arrangement { is_sorted: true, .. }) => {
                let text =
                    "Multiple SORTBY steps are not allowed. Sort multiple fields in a single step";
                return Err(SearchError::new(text));
            }
            Some(Arrangement { step_index: position, is_sorted: false }) => {
                self.steps.insert(position, Step::Sort(sorter));
                self.arrangement = Some(Arrangement { step_index: position, is_sorted: true });
                if let Step::Limit { skip, left } = self.steps[position + 1] {
                    // The later of the two sets the count, unless the limit is 0.
                    self.limit(skip, max.filter(|_| left > 0).unwrap_or(left));
                }
            }
            None => {
                self.arrangement =
                    Some(Arrangement { step_index: self.steps.len(), is_sorted: true });
                self.steps.push(Step::Sort(sorter));
                self.steps.push(Step::Limit { skip: 0, left: 0 });
                self.limit(0, max.unwrap_or(DEFAULT_SORT_LIMIT));
            }
        }
        Ok(())
    }

    /// Sets the stage's offset and row count.
    fn limit(&mut self, skip: usize, left: usize) {
        let limit = Step::Limit { skip, left };
        match self.arrangement {
            None => {
                let step_index = self.steps.len();
                self.arrangement = Some(Arrangement { step_index, is_sorted: false });
                self.steps.push(limit);
            }
            Some(Arrangement { step_index, is_sorted }) => {
                if let Step::Sort(sorter) = &mut self.steps[step_index] {
                    sorter.set_limit(skip.saturating_add(left));
                }
                self.steps[step_index + usize::from(is_sorted)] = limit;
            }
        }
    }

    /// `GROUPBY count @name … [REDUCE name count argument … [AS name]] …`
    fn group(&mut self, arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
        let (mut keys, mut names) = (Vec::new(), Vec::<Box<[u8]>>::new());
        for written in properties(arguments, "GROUPBY")? {
            let Some(name) = written.strip_prefix(b"@") else {
                let name = text(written);
                let why = format!("Unknown property `{name}`. Did you mean `@{name}`?");
                return Err(SearchError::arguments("GROUPBY", &why));
            };
            let missing = || SearchError::new(format!("No such property `{}`", text(name)));
            let column = self.find(name).ok_or_else(missing)?;
            if keys.contains(&column) {
                return Err(duplicate_property(name));
            }
            keys.push(column);
            names.push(name.into());
        }
        let mut reducers = Vec::new();
        while arguments.has("REDUCE") {
            if names.len() > NAMES_MAX {
                return Err(SearchError::new(format!("GROUPBY has more than {NAMES_MAX} results")));
            }
            let name = arguments.value("REDUCE")?;
            let list = arguments.list(&text(name))?;
            reducers.push(self.reducer(name, &mut Arguments::new(list))?);
            let name: Box<[u8]> = if arguments.has("AS") {
                arguments.value("AS")?.into()
            } else {
                default_name(name, list).into()
            };
            if names.contains(&name) {
                return Err(duplicate_property(&name));
            }
            names.push(name);
        }
        self.close_group();
        self.arrangement = None;
        self.names = names;
        self.steps.push(Step::Group(Grouping::new(self.seed, keys, reducers)));
        Ok(())
    }

    fn reducer(
        &mut self,
        name: &[u8],
        arguments: &mut Arguments<'_>,
    ) -> Result<Reducer, SearchError> {
        let shown = text(name).to_uppercase();
        let kind = match shown.as_str() {
            "COUNT" if arguments.is_empty() => {
                return Ok(Reducer { kind: ReducerKind::Count, column: 0 });
            }
            "COUNT" => return Err(SearchError::new("Count accepts 0 values only")),
            // Exact, and not slower.
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => ReducerKind::CountDistinct,
            "SUM" => ReducerKind::Sum,
            "AVG" => ReducerKind::Average,
            "MIN" => ReducerKind::Min,
            "MAX" => ReducerKind::Max,
            "STDDEV" => ReducerKind::Deviation,
            "TOLIST" => ReducerKind::ToList,
            "QUANTILE" => ReducerKind::Quantile(0.0),
            "FIRST_VALUE" => ReducerKind::First(None),
            "RANDOM_SAMPLE" => ReducerKind::Sample(0),
            _ => return Err(SearchError::new(format!("No such reducer: {}", text(name)))),
        };
        let missing = || SearchError::new(format!("Missing arguments for {shown}"));
        let property = arguments.next().ok_or_else(missing)?;
        let column = self.reduced(property)?;
        let kind = match kind {
            ReducerKind::Quantile(_) => {
                let part: f64 = arguments.number("QUANTILE")?;
                if !(0.0..=1.0).contains(&part) {
                    return Err(SearchError::new("Percentage must be between 0.0 and 1.0"));
                }
                ReducerKind::Quantile(part)
            }
            ReducerKind::Sample(_) => {
                let size: usize = arguments.number("RANDOM_SAMPLE")?;
                if size > SAMPLE_MAX {
                    return Err(SearchError::new("Sample size too large"));
                }
                ReducerKind::Sample(size)
            }
            ReducerKind::First(_) if arguments.has("BY") => {
                let by = arguments.next().ok_or_else(missing)?;
                let by = self.reduced(by)?;
                ReducerKind::First(Some((by, !arguments.has("ASC") && arguments.has("DESC"))))
            }
            kind => kind,
        };
        Ok(Reducer { kind, column })
    }

    fn reduced(&mut self, name: &[u8]) -> Result<usize, SearchError> {
        let name = name.strip_prefix(b"@").unwrap_or(name);
        let missing = || format!("Property `{}` not present in document or pipeline", text(name));
        self.find(name).ok_or_else(|| SearchError::new(missing()))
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
    if arguments.has("LOAD") {
        if !arguments.has("*") {
            arguments.list("LOAD")?;
        }
    } else if arguments.has("APPLY") {
        arguments.value("APPLY")?;
        skip_name(arguments)?;
    } else if arguments.has("FILTER") {
        arguments.value("FILTER")?;
    } else if arguments.has("GROUPBY") {
        arguments.list("GROUPBY")?;
        while arguments.has("REDUCE") {
            arguments.value("REDUCE")?;
            arguments.list("REDUCE")?;
            skip_name(arguments)?;
        }
    } else if arguments.has("SORTBY") {
        arguments.list("SORTBY")?;
        if arguments.has("MAX") {
            arguments.value("MAX")?;
        }
    } else if arguments.has("LIMIT") {
        arguments.take::<2>("LIMIT")?;
    } else {
        return Ok(None);
    }
    Ok(Some(()))
}

/// `[AS name]`
fn skip_name(arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
    if arguments.has("AS") { arguments.value("AS").map(|_| ()) } else { Ok(()) }
}

/// Reads a count-prefixed property list.
fn properties<'a>(arguments: &mut Arguments<'a>, of: &str) -> Result<&'a [&'a [u8]], SearchError> {
    let list = arguments.list(of)?;
    if list.len() > 3 * NAMES_MAX {
        let text = format!("{of} has more than {} arguments", 3 * NAMES_MAX);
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
fn default_name(reducer: &[u8], arguments: &[&[u8]]) -> Vec<u8> {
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
