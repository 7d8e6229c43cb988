//! Path evaluation.

use super::filter::{Comparison, Condition, Operand, OperandValue, Pattern, compile};
use super::{Path, Select, Step};
use crate::Document;
use crate::value::{Member, Members, Value, ValueRef};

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
        let mut evaluator = Evaluator::new(document);
        evaluator.follow(Location::ROOT, steps)?;
        Ok(evaluator.found)
    }

    /// Evaluates several paths, which share eight times the budget of a single path.
    pub fn find_all(
        paths: &[Path<'_>],
        document: &Document,
    ) -> Result<Vec<Vec<Location>>, BudgetExceeded> {
        let mut evaluator = Evaluator::new(document);
        evaluator.budget *= 8;
        let found = |path: &Path<'_>| {
            evaluator.follow(Location::ROOT, &path.steps)?;
            Ok(std::mem::take(&mut evaluator.found))
        };
        paths.iter().map(found).collect()
    }

    /// Determines the insertion target when [`Path::find`] matched nothing.
    pub fn insert_target(&self, document: &Document) -> Result<InsertTarget<'_>, BudgetExceeded> {
        let is_single = |step: &Step<'_>| {
            !step.is_recursive && matches!(step.select, Select::Name(_) | Select::Index(_))
        };
        if !self.steps.iter().all(is_single) {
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

struct Evaluator<'d> {
    bytes: &'d [u8],
    /// Remaining cost budget. One unit is a visited member or a few bytes.
    budget: usize,
    found: Vec<Location>,
}

impl<'d> Evaluator<'d> {
    fn new(document: &'d Document) -> Evaluator<'d> {
        let bytes = document.bytes();
        Evaluator { bytes, budget: 1_000_000 + 4 * bytes.len(), found: Vec::new() }
    }

    #[inline]
    fn spend(&mut self, cost: usize) -> Result<(), BudgetExceeded> {
        self.budget = self.budget.checked_sub(cost + 1).ok_or(BudgetExceeded)?;
        Ok(())
    }

    fn value(&self, location: Location) -> Value<'d> {
        Value { bytes: self.bytes, at: location.at as usize }
    }

    /// Collects the matches of `steps`. Recurses only downwards in the document.
    fn follow(
        &mut self,
        mut location: Location,
        mut steps: &[Step<'_>],
    ) -> Result<(), BudgetExceeded> {
        while let Some((step, rest)) = steps.split_first() {
            let value = self.value(location);
            let next = match (&step.select, value.members()) {
                _ if step.is_recursive => return self.descend(location, step, rest),
                // A filter tests a container's members, but tests a scalar directly.
                (Select::Filter(condition), None) => {
                    self.satisfies(condition, value)?.then_some(location)
                }
                (_, None) => None,
                (Select::Name(name), Some(members)) => self.name(location, members, name)?,
                (Select::Index(index), Some(members)) => self.index(location, members, *index)?,
                (_, Some(members)) => return self.select(location, members, step, rest),
            };
            let Some(next) = next else { return Ok(()) };
            (location, steps) = (next, rest);
        }
        self.found.push(location);
        Ok(())
    }

    /// Recursive descent: applies the step here, then to every descendant.
    fn descend(
        &mut self,
        location: Location,
        step: &Step<'_>,
        rest: &[Step<'_>],
    ) -> Result<(), BudgetExceeded> {
        let value = self.value(location);
        let Some(members) = value.members() else {
            if let Select::Filter(condition) = &step.select
                && self.satisfies(condition, value)?
            {
                self.follow(location, rest)?;
            }
            return Ok(());
        };
        self.select(location, members, step, rest)?;
        for member in members {
            self.spend(0)?;
            self.descend(Location::of(&member, location.at), step, rest)?;
        }
        Ok(())
    }

    fn name(
        &mut self,
        location: Location,
        members: Members<'d>,
        name: &str,
    ) -> Result<Option<Location>, BudgetExceeded> {
        let found = members.by_name(name.as_bytes());
        let end = found.map_or(members.end(), |member| member.begin);
        self.spend((end - members.position()) / 16)?;
        Ok(found.map(|member| Location::of(&member, location.at)))
    }

    fn index(
        &mut self,
        location: Location,
        mut members: Members<'d>,
        index: i64,
    ) -> Result<Option<Location>, BudgetExceeded> {
        if self.value(location).is_object() {
            return Ok(None);
        }
        self.spend((members.end() - members.position()) / 16)?;
        let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
        // As in Redis, an out-of-range negative index selects the first element.
        let index = if index < 0 { members.len().saturating_sub(distance) } else { distance };
        Ok(members.nth(index).map(|member| Location::of(&member, location.at)))
    }

    fn select(
        &mut self,
        location: Location,
        members: Members<'d>,
        step: &Step<'_>,
        rest: &[Step<'_>],
    ) -> Result<(), BudgetExceeded> {
        let parent = location.at;
        match &step.select {
            Select::All => {
                for member in members {
                    self.spend(0)?;
                    self.follow(Location::of(&member, parent), rest)?;
                }
            }
            Select::Filter(condition) => {
                for member in members {
                    self.spend(0)?;
                    if self.satisfies(condition, member.value)? {
                        self.follow(Location::of(&member, parent), rest)?;
                    }
                }
            }
            Select::Name(name) => {
                if let Some(found) = self.name(location, members, name)? {
                    self.follow(found, rest)?;
                }
            }
            Select::Names(names) => {
                for name in names {
                    if let Some(found) = self.name(location, members, name)? {
                        self.follow(found, rest)?;
                    }
                }
            }
            Select::Index(index) => {
                if let Some(found) = self.index(location, members, *index)? {
                    self.follow(found, rest)?;
                }
            }
            Select::Indexes(indexes) => {
                for index in indexes {
                    if let Some(found) = self.index(location, members, *index)? {
                        self.follow(found, rest)?;
                    }
                }
            }
            Select::Slice { from, to, step } if !self.value(location).is_object() => {
                let len = members.len();
                let (from, to) =
                    (from.map_or(0, |at| bound(at, len)), to.map_or(len, |at| bound(at, len)));
                self.spend((members.end() - members.position()) / 16)?;
                for member in members.take(to).skip(from).step_by(*step) {
                    self.spend(0)?;
                    self.follow(Location::of(&member, parent), rest)?;
                }
            }
            Select::Slice { .. } => {}
        }
        Ok(())
    }

    fn satisfies(
        &mut self,
        condition: &Condition<'_>,
        value: Value<'d>,
    ) -> Result<bool, BudgetExceeded> {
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
            Condition::Exists(operand) => {
                Ok(!matches!(self.operand(operand, value)?, OperandValue::Missing))
            }
            Condition::Compare(left, comparison, right) => {
                let (left, right) = (self.operand(left, value)?, self.operand(right, value)?);
                if let (OperandValue::Container(left), Comparison::Equal | Comparison::NotEqual) =
                    (left, comparison)
                {
                    self.spend(left.size() / 8)?;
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
        self.spend(text.len() / 8)?;
        match pattern {
            Pattern::Compiled(pattern) => {
                Ok(pattern.as_ref().is_some_and(|pattern| pattern.is_match(text)))
            }
            Pattern::Dynamic(operand) => {
                let OperandValue::Scalar(ValueRef::String(pattern)) =
                    self.operand(operand, value)?
                else {
                    return Ok(false);
                };
                // Compiling a pattern costs much more than matching it.
                self.spend(1000 + 10 * pattern.len())?;
                Ok(compile(pattern).is_some_and(|pattern| pattern.is_match(text)))
            }
        }
    }

    fn operand<'o>(
        &mut self,
        operand: &'o Operand<'_>,
        value: Value<'d>,
    ) -> Result<OperandValue<'o>, BudgetExceeded>
    where
        'd: 'o,
    {
        let (is_absolute, steps) = match operand {
            Operand::Literal(literal) => return Ok(literal.into()),
            Operand::Path { is_absolute, steps } => (*is_absolute, steps),
        };
        let at = if is_absolute { 0 } else { value.at as u32 };
        // The operand's matches are stacked on top of the outer path's matches.
        let before = self.found.len();
        self.follow(Location { at, ..Location::ROOT }, steps)?;
        let found = match self.found[before..] {
            [location] => self.value(location).into(),
            _ => OperandValue::Missing,
        };
        self.found.truncate(before);
        Ok(found)
    }
}

/// Resolves a slice bound to an index in an array of `len` elements.
fn bound(at: i64, len: usize) -> usize {
    let distance = usize::try_from(at.unsigned_abs()).unwrap_or(usize::MAX);
    if at < 0 { len.saturating_sub(distance) } else { distance.min(len) }
}
