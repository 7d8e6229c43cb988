//! Expressions of `APPLY` and `FILTER`.

use super::functions::Function;
use crate::error::{SearchError, text};
use crate::value::Value;

/// Maximum number of terms returned by `matched_terms`.
const TERMS_MAX: usize = 100;

/// An expression over the values of a row.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Expression {
    Constant(Value),
    /// A row value: its column index and name.
    Property(usize, Box<[u8]>),
    Call(Function, Vec<Expression>),
    Binary(Operator, Box<[Expression; 2]>),
    Not(Box<Expression>),
    /// `matched_terms`: the column index of the terms, and an optional limit.
    Terms(usize, Option<Box<Expression>>),
}

/// A binary operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

impl Expression {
    /// Evaluates the expression for a row.
    ///
    /// # Errors
    /// If a value is missing or invalid.
    pub(crate) fn evaluate(&self, row: &[Value]) -> Result<Value, SearchError> {
        Ok(match self {
            Expression::Constant(value) => value.clone(),
            Expression::Property(column, name) => match &row[*column] {
                Value::Null => {
                    return Err(SearchError::new(format!(
                        "{}: has no value, consider using EXISTS if applicable",
                        text(name)
                    )));
                }
                value => value.clone(),
            },
            Expression::Not(operand) => (!operand.evaluate(row)?.is_true()).into(),
            Expression::Binary(operator, operands) => {
                let [left, right] = &**operands;
                let left = left.evaluate(row)?;
                match operator {
                    Operator::And if !left.is_true() => false.into(),
                    Operator::Or if left.is_true() => true.into(),
                    Operator::And | Operator::Or => right.evaluate(row)?.is_true().into(),
                    _ => operator.apply(left.plain(), right.evaluate(row)?.plain())?,
                }
            }
            Expression::Call(Function::Exists, arguments) => {
                // Not evaluated as usual, since that fails for a missing value.
                let exists = |argument: &Expression| match argument {
                    Expression::Property(column, _) => !row[*column].is_null(),
                    _ => true,
                };
                arguments.iter().all(exists).into()
            }
            // Only the selected branch is evaluated.
            Expression::Call(Function::Case, arguments) => {
                arguments[if arguments[0].accepts(row)? { 1 } else { 2 }].evaluate(row)?
            }
            Expression::Terms(column, limit) => {
                let Value::List(terms) = &row[*column] else { return Ok(Value::Null) };
                let limit = limit.as_ref().map(|limit| limit.evaluate(row)).transpose()?;
                let limit = limit.and_then(|limit| limit.number()).filter(|limit| *limit >= 1.0);
                let limit = limit.map_or(TERMS_MAX, |limit| TERMS_MAX.min(limit as usize));
                Value::List(terms[..terms.len().min(limit)].into())
            }
            Expression::Call(function, arguments) => {
                let values =
                    arguments.iter().map(|argument| Ok(argument.evaluate(row)?.plain().clone()));
                function.call(&values.collect::<Result<Vec<_>, SearchError>>()?)?
            }
        })
    }

    /// Whether the row passes this filter.
    pub(crate) fn accepts(&self, row: &[Value]) -> Result<bool, SearchError> {
        Ok(self.evaluate(row)?.is_true())
    }
}

impl Operator {
    /// Symbol and precedence of each operator, longest symbols first.
    pub(super) const ALL: [(&'static str, Operator, u8); 14] = [
        ("||", Operator::Or, 1),
        ("&&", Operator::And, 2),
        ("==", Operator::Equal, 3),
        ("!=", Operator::NotEqual, 3),
        ("<=", Operator::LessOrEqual, 3),
        (">=", Operator::GreaterOrEqual, 3),
        ("<", Operator::Less, 3),
        (">", Operator::Greater, 3),
        ("+", Operator::Add, 4),
        ("-", Operator::Subtract, 4),
        ("*", Operator::Multiply, 5),
        ("/", Operator::Divide, 5),
        ("%", Operator::Remainder, 5),
        ("^", Operator::Power, 6),
    ];

    fn apply(self, left: &Value, right: &Value) -> Result<Value, SearchError> {
        if let Some(result) = self.compare(left, right)? {
            return Ok(result.into());
        }
        let (Some(left), Some(right)) = (left.number(), right.number()) else {
            return Err(SearchError::new("Could not convert value to a number"));
        };
        Ok(Value::Number(match self {
            Operator::Add => left + right,
            Operator::Subtract => left - right,
            Operator::Multiply => left * right,
            // As in Redis, division by zero is NaN, not infinity.
            Operator::Divide if right == 0.0 => f64::NAN,
            Operator::Divide => left / right,
            // Integer remainder, as in Redis.
            Operator::Remainder if right.trunc() == 0.0 => f64::NAN,
            Operator::Remainder => left.trunc() % right.trunc(),
            _ => left.powf(right),
        }))
    }

    /// Evaluates a comparison, or returns `None` for other operators. A string and a number compare
    /// numerically.
    fn compare(self, left: &Value, right: &Value) -> Result<Option<bool>, SearchError> {
        let is_ordering = match self {
            Operator::Equal | Operator::NotEqual => false,
            Operator::Less
            | Operator::LessOrEqual
            | Operator::Greater
            | Operator::GreaterOrEqual => true,
            _ => return Ok(None),
        };
        let order = match (left, right) {
            (Value::Number(left), Value::Number(right)) => left.partial_cmp(right),
            (Value::Number(_), Value::Text(other)) | (Value::Text(other), Value::Number(_)) => {
                match (left.number(), right.number()) {
                    (Some(left), Some(right)) => left.partial_cmp(&right),
                    _ if is_ordering => {
                        return Err(SearchError::new(format!(
                            "Error converting string '{}' to number",
                            text(other)
                        )));
                    }
                    _ => None,
                }
            }
            _ => Some(left.order(right)),
        };
        Ok(Some(match self {
            Operator::Equal => order.is_some_and(|order| order.is_eq()),
            Operator::NotEqual => order.is_none_or(|order| order.is_ne()),
            Operator::Less => order.is_some_and(|order| order.is_lt()),
            Operator::LessOrEqual => order.is_some_and(|order| order.is_le()),
            Operator::Greater => order.is_some_and(|order| order.is_gt()),
            _ => order.is_some_and(|order| order.is_ge()),
        }))
    }
}
