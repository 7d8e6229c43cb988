//! Path evaluation.

use regex::bytes::Regex;

use super::filter::{Condition, Literal, Operand, OperandValue, Pattern, Query, Syntax, compile};
use super::{Path, Select, Step};
use crate::Document;
use crate::members::{Member, Members};
use crate::value::{Number, Value, ValueRef};

/// Evaluation exceeded the cost budget for a document of this size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("ERR the path takes too long on this document")]
pub struct BudgetExceeded;

/// The location of a value in a document. Valid until the document changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// Start offset, including the member name if any.
    pub(crate) begin: u32,
    pub(crate) at: u32,
    /// Offset of the parent array or object. The root is its own parent.
    pub(crate) parent: u32,
}

impl Location {
    /// The document root.
    pub const ROOT: Location = Location { begin: 0, at: 0, parent: 0 };

    pub(crate) fn of(member: &Member<'_>, parent: u32) -> Location {
        Location { begin: member.begin as u32, at: member.value.at as u32, parent }
    }

    /// Whether this is the document root.
    pub fn is_root(self) -> bool {
        self.at == 0
    }

    /// This location relative to the subdocument at `outer`.
    pub(crate) fn relative_to(self, outer: Location) -> Location {
        let [begin, at, parent] = [self.begin, self.at, self.parent].map(|at| at - outer.at);
        Location { begin, at, parent }
    }
}

/// The insertion target of a path with no matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InsertTarget<'a> {
    /// A member with this name could be added to this object.
    Member(Location, &'a str),
    /// The path refers to an array element.
    Element,
    /// There is no parent object.
    NoParent,
    /// The path could match several locations.
    Ambiguous,
}

impl Path<'_> {
    /// Returns all matching locations in order, possibly with duplicates.
    pub fn find(&self, document: &Document) -> Result<Vec<Location>, BudgetExceeded> {
        self.find_from(document, &self.steps)
    }

    fn find_from(
        &self,
        document: &Document,
        steps: &[Step<'_>],
    ) -> Result<Vec<Location>, BudgetExceeded> {
        // Most paths have only names, and need no evaluator.
        let Some((location, value, steps)) = follow_names(document.root(), steps) else {
            return Ok(Vec::new());
        };
        if steps.is_empty() {
            return Ok(vec![location]);
        }
        let mut evaluator = Evaluator::new(document, self.is_replayed);
        evaluator.follow(location, value, steps)?;
        if evaluator.has_diverged {
            self.is_portable.set(false);
        }
        Ok(evaluator.found)
    }

    /// Evaluates several paths, which share eight times the budget of a single path.
    pub fn find_all(
        paths: &[Path<'_>],
        document: &Document,
    ) -> Result<Vec<Vec<Location>>, BudgetExceeded> {
        let mut evaluator = Evaluator::new(document, false);
        evaluator.budget *= 8;
        let found = |path: &Path<'_>| {
            evaluator.absolute.clear();
            evaluator.follow(Location::ROOT, document.root(), &path.steps)?;
            Ok(std::mem::take(&mut evaluator.found))
        };
        paths.iter().map(found).collect()
    }

    /// Determines the insertion target when [`Path::find`] matched nothing.
    pub fn insert_target(&self, document: &Document) -> Result<InsertTarget<'_>, BudgetExceeded> {
        if self.singular_depth().is_none() {
            return Ok(InsertTarget::Ambiguous);
        }
        let Some((last, steps)) = self.steps.split_last() else {
            return Ok(InsertTarget::NoParent);
        };
        let Select::Name(name) = &last.select else { return Ok(InsertTarget::Element) };
        let found = self.find_from(document, steps)?;
        let object = found.first().filter(|location| document.at(**location).is_object());
        Ok(object.map_or(InsertTarget::NoParent, |object| InsertTarget::Member(*object, name)))
    }
}

/// Follows the leading names from the root. Returns the value there, and the remaining steps.
#[inline]
fn follow_names<'d, 's, 'p>(
    mut value: Value<'d>,
    mut steps: &'s [Step<'p>],
) -> Option<(Location, Value<'d>, &'s [Step<'p>])> {
    let mut location = Location::ROOT;
    while let [Step { is_recursive: false, select: Select::Name(name) }, rest @ ..] = steps {
        let member = value.members()?.by_name(name.as_bytes())?;
        location = Location::of(&member, location.at);
        value = member.value;
        steps = rest;
    }
    Some((location, value, steps))
}

/// The cost budget: a constant, and an allowance per byte of the document.
const BUDGET_BASE: usize = 4_000_000;
const BUDGET_PER_BYTE: usize = 16;
const CONDITIONS_PER_UNIT: usize = 4;
/// The cost of storing a match.
const MATCH_COST: usize = 2;
const CACHED_PATTERNS: usize = 6;

/// The number of a query's matches, and the first match.
type QueryResult<'d> = (usize, Option<Value<'d>>);

struct Evaluator<'d> {
    document: &'d Document,
    /// Remaining cost budget. One unit is a visited member or a few bytes.
    budget: usize,
    /// Number of filter conditions evaluated.
    conditions: usize,
    found: Vec<Location>,
    /// The results of the filters' absolute queries, by ID.
    absolute: Vec<Option<QueryResult<'d>>>,
    /// The last patterns that were read from the document.
    patterns: Vec<(Vec<u8>, Syntax, Option<Regex>)>,
    is_replayed: bool,
    /// Whether RedisJSON would have found other values.
    has_diverged: bool,
}

impl<'d> Evaluator<'d> {
    fn new(document: &'d Document, is_replayed: bool) -> Evaluator<'d> {
        let budget = if is_replayed {
            usize::MAX
        } else {
            BUDGET_BASE + BUDGET_PER_BYTE * document.root().size()
        };
        Evaluator {
            document,
            budget,
            conditions: 0,
            found: Vec::new(),
            absolute: Vec::new(),
            patterns: Vec::new(),
            is_replayed,
            has_diverged: false,
        }
    }

    #[inline]
    fn spend(&mut self, cost: usize) -> Result<(), BudgetExceeded> {
        self.budget = self.budget.checked_sub(cost + 1).ok_or(BudgetExceeded)?;
        Ok(())
    }

    /// Collects the matches of `steps`. Recurses only downwards in the document.
    fn follow(
        &mut self,
        mut location: Location,
        mut value: Value<'d>,
        mut steps: &[Step<'_>],
    ) -> Result<(), BudgetExceeded> {
        while let Some((step, rest)) = steps.split_first() {
            steps = rest;
            let next = match (&step.select, value.members()) {
                (select, _) if step.is_recursive => {
                    return self.descend(location, value, select, rest);
                }
                // As in RedisJSON, a filter tests a scalar directly.
                (Select::Filter(condition), None) if self.satisfies(condition, value)? => continue,
                (_, None) => None,
                (Select::Name(name), Some(members)) => self.name(members, name)?,
                (Select::Index(index), Some(members)) if !value.is_object() => {
                    self.index(members, *index)?
                }
                (select, Some(members)) => return self.select(value, members, select, rest),
            };
            let Some(next) = next else { return Ok(()) };
            location = Location::of(&next, location.at);
            value = next.value;
        }
        self.found.push(location);
        self.spend(MATCH_COST)
    }

    /// Follows `steps` from each of these members.
    fn follow_each(
        &mut self,
        parent: Value<'d>,
        members: impl IntoIterator<Item = Member<'d>>,
        steps: &[Step<'_>],
    ) -> Result<(), BudgetExceeded> {
        for member in members {
            self.spend(0)?;
            self.follow(Location::of(&member, parent.at as u32), member.value, steps)?;
        }
        Ok(())
    }

    /// Recursive descent: applies the selector here, then to every descendant.
    fn descend(
        &mut self,
        location: Location,
        value: Value<'d>,
        select: &Select<'_>,
        rest: &[Step<'_>],
    ) -> Result<(), BudgetExceeded> {
        let Some(members) = value.members() else {
            if let Select::Filter(condition) = select
                && self.satisfies(condition, value)?
            {
                self.follow(location, value, rest)?;
            }
            return Ok(());
        };
        self.select(value, members, select, rest)?;
        for member in members {
            self.spend(0)?;
            self.descend(Location::of(&member, location.at), member.value, select, rest)?;
        }
        Ok(())
    }

    #[inline]
    fn name(
        &mut self,
        members: Members<'d>,
        name: &str,
    ) -> Result<Option<Member<'d>>, BudgetExceeded> {
        self.spend(members.scan_len() / 8 + name.len() / 32)?;
        Ok(members.by_name(name.as_bytes()))
    }

    fn index(
        &mut self,
        mut members: Members<'d>,
        mut index: i64,
    ) -> Result<Option<Member<'d>>, BudgetExceeded> {
        self.spend(members.scan_len() / 8)?;
        if index < 0 {
            let len = members.len() as i64;
            index += len;
            // RedisJSON selects the first element for an index before the start.
            self.has_diverged |= index < 0 && len > 0;
            if self.is_replayed {
                index = index.max(0);
            }
        }
        Ok(usize::try_from(index).ok().and_then(|index| members.nth(index)))
    }

    fn select(
        &mut self,
        parent: Value<'d>,
        members: Members<'d>,
        select: &Select<'_>,
        rest: &[Step<'_>],
    ) -> Result<(), BudgetExceeded> {
        match select {
            Select::All => self.follow_each(parent, members, rest),
            Select::Filter(condition) => {
                for member in members {
                    self.spend(0)?;
                    if self.satisfies(condition, member.value)? {
                        self.follow(Location::of(&member, parent.at as u32), member.value, rest)?;
                    }
                }
                Ok(())
            }
            Select::Union(selectors) => selectors.iter().try_for_each(|select| {
                self.spend(0)?;
                self.select(parent, members, select, rest)
            }),
            Select::Name(name) => {
                let found = self.name(members, name)?;
                self.follow_each(parent, found, rest)
            }
            Select::Index(_) | Select::Slice { .. } if parent.is_object() => Ok(()),
            Select::Index(index) => {
                let found = self.index(members, *index)?;
                self.follow_each(parent, found, rest)
            }
            Select::Slice { from, to, step } => {
                let Some((first, count)) = slice(members.len(), *from, *to, *step) else {
                    return Ok(());
                };
                let stride = step.unsigned_abs() as usize;
                self.spend((members.scan_len() + count * stride.min(members.scan_len())) / 8)?;
                let selected = members.skip(first).step_by(stride).take(count);
                if *step > 0 {
                    return self.follow_each(parent, selected, rest);
                }
                let locations: Vec<_> =
                    selected.map(|member| Location::of(&member, parent.at as u32)).collect();
                self.spend(count)?;
                locations.into_iter().rev().try_for_each(|location| {
                    self.follow(location, self.document.at(location), rest)
                })
            }
        }
    }

    fn satisfies(
        &mut self,
        condition: &Condition<'_>,
        value: Value<'d>,
    ) -> Result<bool, BudgetExceeded> {
        self.conditions += 1;
        if self.conditions.is_multiple_of(CONDITIONS_PER_UNIT) {
            self.spend(0)?;
        }
        match condition {
            Condition::Any(any) => {
                for condition in any {
                    if self.satisfies(condition, value)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            Condition::All(all) => {
                for condition in all {
                    if !self.satisfies(condition, value)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            Condition::Not(condition) => Ok(!self.satisfies(condition, value)?),
            Condition::Exists(Operand::Path(query)) => {
                // RedisJSON requires exactly one match.
                let (count, _) = self.query(query, value)?;
                self.has_diverged |= count > 1;
                Ok(count == 1 || count > 1 && !self.is_replayed)
            }
            Condition::Exists(_) => Ok(true),
            Condition::Compare(left, comparison, right) => {
                // As in RedisJSON, two paths without a match are unequal. The RFC makes them equal.
                let are_paths = matches!((left, right), (Operand::Path(_), Operand::Path(_)));
                let (left, right) = match (self.operand(left, value)?, self.operand(right, value)?)
                {
                    (OperandValue::Missing, OperandValue::Missing) if !are_paths => {
                        ((&Literal::Null).into(), (&Literal::Null).into())
                    }
                    operands => operands,
                };
                match (left, right) {
                    (OperandValue::Container(left), OperandValue::Container(right)) => {
                        self.spend(left.size().min(right.size()) / 8)?
                    }
                    (
                        OperandValue::Scalar(ValueRef::String(left)),
                        OperandValue::Scalar(ValueRef::String(right)),
                    ) => self.spend(left.len().min(right.len()) / 256)?,
                    _ => {}
                }
                Ok(comparison.holds(left, right))
            }
            Condition::Matches(text, pattern) => self.matches(text, pattern, value),
        }
    }

    fn matches(
        &mut self,
        text: &Operand<'_>,
        pattern: &Pattern<'_>,
        value: Value<'d>,
    ) -> Result<bool, BudgetExceeded> {
        let OperandValue::Scalar(ValueRef::String(text)) = self.operand(text, value)? else {
            return Ok(false);
        };
        self.spend(text.len() / 2)?;
        let regex = match pattern {
            Pattern::Compiled(regex) => regex,
            Pattern::Dynamic(operand, syntax) => {
                let OperandValue::Scalar(ValueRef::String(source)) =
                    self.operand(operand, value)?
                else {
                    return Ok(false);
                };
                self.cached_pattern(source, *syntax)?
            }
        };
        Ok(regex.as_ref().is_some_and(|regex| regex.is_match(text)))
    }

    fn cached_pattern(
        &mut self,
        source: &[u8],
        syntax: Syntax,
    ) -> Result<&Option<Regex>, BudgetExceeded> {
        self.spend(source.len() / 64)?;
        if let Some(at) =
            self.patterns.iter().position(|known| known.0 == source && known.1 == syntax)
        {
            return Ok(&self.patterns[at].2);
        }
        self.spend(10 * source.len())?;
        let (regex, size) = compile(source, syntax).ok_or(BudgetExceeded)?;
        self.spend(size / 32)?;
        self.patterns.truncate(CACHED_PATTERNS - 1);
        self.patterns.insert(0, (source.to_vec(), syntax, regex));
        Ok(&self.patterns[0].2)
    }

    fn operand<'o>(
        &mut self,
        operand: &'o Operand<'_>,
        value: Value<'d>,
    ) -> Result<OperandValue<'o>, BudgetExceeded>
    where
        'd: 'o,
    {
        let integer =
            |count: usize| OperandValue::Scalar(ValueRef::Number(Number::Int(count as i64)));
        Ok(match operand {
            Operand::Literal(literal) => literal.into(),
            Operand::Path(query) | Operand::Value(query) => match self.query(query, value)? {
                (1, Some(found)) => found.into(),
                _ => OperandValue::Missing,
            },
            Operand::Count(query) => integer(self.query(query, value)?.0),
            Operand::Length(argument) => match self.operand(argument, value)? {
                OperandValue::Container(container) => integer(Members::of(container).len()),
                OperandValue::Scalar(ValueRef::String(text)) => {
                    self.spend(text.len() / 32)?;
                    integer(String::from_utf8_lossy(text).chars().count())
                }
                _ => OperandValue::Missing,
            },
        })
    }

    #[inline]
    fn query(
        &mut self,
        query: &Query<'_>,
        value: Value<'d>,
    ) -> Result<QueryResult<'d>, BudgetExceeded> {
        let Some(id) = query.absolute_id else { return self.relative_query(&query.steps, value) };
        if let Some(Some(result)) = self.absolute.get(id) {
            return Ok(*result);
        }
        let result = self.relative_query(&query.steps, self.document.root())?;
        self.absolute.resize(self.absolute.len().max(id + 1), None);
        Ok(*self.absolute[id].insert(result))
    }

    fn relative_query(
        &mut self,
        mut steps: &[Step<'_>],
        mut value: Value<'d>,
    ) -> Result<QueryResult<'d>, BudgetExceeded> {
        while let [Step { is_recursive: false, select: Select::Name(name) }, rest @ ..] = steps {
            let Some(members) = value.members() else { return Ok((0, None)) };
            let Some(member) = self.name(members, name)? else { return Ok((0, None)) };
            value = member.value;
            steps = rest;
        }
        if steps.is_empty() {
            return Ok((1, Some(value)));
        }
        // The query's matches are stacked on top of the outer path's matches.
        let before = self.found.len();
        self.follow(Location { at: value.at as u32, ..Location::ROOT }, value, steps)?;
        let mut found = self.found.drain(before..);
        Ok((found.len(), found.next().map(|location| self.document.at(location))))
    }
}

/// Returns the lowest index and the number of elements that a slice selects, if it selects any.
fn slice(len: usize, from: Option<i64>, to: Option<i64>, step: i64) -> Option<(usize, usize)> {
    let len = len as i64;
    // A reverse slice includes its upper bound and excludes its lower bound.
    let bound = |at: i64| {
        (if at < 0 { len + at } else { at }).saturating_add((step < 0).into()).clamp(0, len)
    };
    let (lower, upper) = if step < 0 { (to, from) } else { (from, to) };
    let lower = lower.map_or(0, bound) as u64;
    let upper = upper.map_or(len, bound) as u64;
    let strides = upper.checked_sub(lower + 1)?.checked_div(step.unsigned_abs())?;
    let first = if step < 0 { upper - 1 - strides * step.unsigned_abs() } else { lower };
    Some((first as usize, strides as usize + 1))
}
