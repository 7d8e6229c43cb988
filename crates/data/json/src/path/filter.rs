//! Filter expressions: a tree of conditions over operands.

use std::cmp::Ordering;

use regex::bytes::{Regex, RegexBuilder};

use super::{Name, Step};
use crate::number;
use crate::value::{Number, Value, ValueRef};

/// Size limits for a compiled regex, tried in turn. The first that fits counts as its size.
pub(super) const PATTERN_SIZES: [usize; 3] = [32 << 10, 1 << 20, 10 << 20];

/// A boolean expression.
#[derive(Debug)]
pub(super) enum Condition<'a> {
    /// `a || b`
    Any(Vec<Condition<'a>>),
    /// `a && b`
    All(Vec<Condition<'a>>),
    /// `!a`
    Not(Box<Condition<'a>>),
    /// `@.a`
    Exists(Operand<'a>),
    /// `@.a == 1`
    Compare(Operand<'a>, Comparison, Operand<'a>),
    /// `@.a =~ "b.*"`, `match(@.a, "b.*")`, `search(@.a, "b")`
    Matches(Operand<'a>, Pattern<'a>),
}

/// An operand, which may evaluate to no value.
#[derive(Debug)]
pub(super) enum Operand<'a> {
    Literal(Literal<'a>),
    /// Has a value only with exactly one match.
    Path(Query<'a>),
    /// `value(@.a)`
    Value(Query<'a>),
    /// `count(@.*)`
    Count(Query<'a>),
    /// `length(@.a)`
    Length(Box<Operand<'a>>),
}

/// A path in a filter.
#[derive(Debug)]
pub(super) struct Query<'a> {
    /// For a path from the root (`$`), its number. Its result is the same for all members.
    pub(super) absolute_id: Option<usize>,
    pub(super) steps: Vec<Step<'a>>,
}

/// The dialect of a regular expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    /// The `=~` operator.
    Operator,
    /// RFC 9485, matching the whole string.
    Match,
    /// RFC 9485, matching a substring.
    Search,
}

#[derive(Debug)]
pub(super) enum Literal<'a> {
    Null,
    Bool(bool),
    Number(Number),
    String(Name<'a>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    /// Regex match.
    Matches,
}

/// A regular expression.
#[derive(Debug)]
pub(super) enum Pattern<'a> {
    /// Compiled at parse time. `None` if invalid, in which case nothing matches.
    Compiled(Option<Regex>),
    /// Read from the document during evaluation.
    Dynamic(Operand<'a>, Syntax),
}

/// Returns the regex, unless it is invalid, and a bound on its size. `None` if it is too large.
pub(super) fn compile(text: &[u8], syntax: Syntax) -> Option<(Option<Regex>, usize)> {
    let text = String::from_utf8_lossy(text);
    PATTERN_SIZES.into_iter().find_map(|size| {
        let build = |text: &str| {
            RegexBuilder::new(text)
                .size_limit(size)
                .dfa_size_limit(2 * size)
                .crlf(syntax != Syntax::Operator)
                .build()
        };
        // An invalid pattern such as `a)(b` must not become valid inside the group.
        let regex = match build(&text) {
            Ok(_) if syntax == Syntax::Match => build(&format!("^(?:{text})$")),
            regex => regex,
        };
        (!matches!(regex, Err(regex::Error::CompiledTooBig(_)))).then(|| (regex.ok(), size))
    })
}

/// The value of an operand.
#[derive(Clone, Copy)]
pub(super) enum OperandValue<'a> {
    Missing,
    Scalar(ValueRef<'a>),
    Container(Value<'a>),
}

impl<'a> From<Value<'a>> for OperandValue<'a> {
    fn from(value: Value<'a>) -> Self {
        match value.get() {
            ValueRef::Array(_) | ValueRef::Object(_) => OperandValue::Container(value),
            scalar => OperandValue::Scalar(scalar),
        }
    }
}

impl<'a> From<&'a Literal<'_>> for OperandValue<'a> {
    fn from(literal: &'a Literal<'_>) -> Self {
        OperandValue::Scalar(match literal {
            Literal::Null => ValueRef::Null,
            Literal::Bool(value) => ValueRef::Bool(*value),
            Literal::Number(number) => ValueRef::Number(*number),
            Literal::String(text) => ValueRef::String(text.as_bytes()),
        })
    }
}

impl Comparison {
    /// Values of different types are unequal and unordered.
    pub(super) fn holds(self, left: OperandValue<'_>, right: OperandValue<'_>) -> bool {
        let order = match (left, right) {
            (OperandValue::Scalar(left), OperandValue::Scalar(right)) => order(left, right),
            (OperandValue::Container(left), OperandValue::Container(right)) => {
                let is_equality = matches!(self, Comparison::Equal | Comparison::NotEqual);
                (is_equality && left == right).then_some(Ordering::Equal)
            }
            _ => None,
        };
        match self {
            Comparison::Equal => order == Some(Ordering::Equal),
            Comparison::NotEqual => order != Some(Ordering::Equal),
            Comparison::Less => order == Some(Ordering::Less),
            Comparison::LessOrEqual => order.is_some_and(Ordering::is_le),
            Comparison::Greater => order == Some(Ordering::Greater),
            Comparison::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
            Comparison::Matches => unreachable!("regex matches use Condition::Matches"),
        }
    }
}

fn order(left: ValueRef<'_>, right: ValueRef<'_>) -> Option<Ordering> {
    match (left, right) {
        (ValueRef::Null, ValueRef::Null) => Some(Ordering::Equal),
        (ValueRef::Bool(left), ValueRef::Bool(right)) => Some(left.cmp(&right)),
        (ValueRef::Number(left), ValueRef::Number(right)) => Some(number::compare(left, right)),
        (ValueRef::String(left), ValueRef::String(right)) => Some(left.cmp(right)),
        _ => None,
    }
}
