//! Number comparison and arithmetic.

use std::cmp::Ordering;

use crate::value::Number;

/// An arithmetic operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// `JSON.NUMINCRBY`
    Add,
    /// `JSON.NUMMULTBY`
    Multiply,
    /// `JSON.NUMPOWBY`
    Power,
}

/// An arithmetic error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NumberError {
    /// The integer result does not fit in an `i64`.
    #[error("ERR result is out of the range of 64-bit integers")]
    Overflow,
    /// The result is infinite or NaN, which JSON cannot represent.
    #[error("ERR result is not a number")]
    NotFinite,
}

impl std::fmt::Display for Number {
    /// As JSON text.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Number::Int(value) => f.write_str(itoa::Buffer::new().format(*value)),
            Number::Uint(value) => f.write_str(itoa::Buffer::new().format(*value)),
            Number::Float(value) => f.write_str(ryu::Buffer::new().format_finite(*value)),
        }
    }
}

impl Number {
    /// As a double, rounded if need be.
    pub fn as_f64(self) -> f64 {
        match self {
            Number::Int(value) => value as f64,
            Number::Uint(value) => value as f64,
            Number::Float(value) => value,
        }
    }

    /// Applies an arithmetic operation. Two `i64` operands yield an integer, except for a negative
    /// exponent.
    pub fn apply(self, operation: Operation, operand: Number) -> Result<Number, NumberError> {
        if let (Number::Int(a), Number::Int(b)) = (self, operand) {
            let result = match operation {
                Operation::Add => a.checked_add(b),
                Operation::Multiply => a.checked_mul(b),
                Operation::Power if b >= 0 => power(a, b),
                Operation::Power => return finite((a as f64).powf(b as f64)),
            };
            return result.map(Number::Int).ok_or(NumberError::Overflow);
        }
        let a = self.as_f64();
        let b = operand.as_f64();
        finite(match operation {
            Operation::Add => a + b,
            Operation::Multiply => a * b,
            Operation::Power => a.powf(b),
        })
    }
}

fn finite(result: f64) -> Result<Number, NumberError> {
    if result.is_finite() { Ok(Number::Float(result)) } else { Err(NumberError::NotFinite) }
}

fn power(base: i64, exponent: i64) -> Option<i64> {
    match base {
        0 | 1 => Some(if exponent == 0 { 1 } else { base }),
        -1 => Some(if exponent % 2 == 0 { 1 } else { -1 }),
        _ => base.checked_pow(u32::try_from(exponent).ok()?),
    }
}

/// Compares two numbers by value, regardless of representation.
pub(crate) fn compare(a: Number, b: Number) -> Ordering {
    match (a, b) {
        (Number::Int(a), Number::Int(b)) => a.cmp(&b),
        (Number::Uint(a), Number::Uint(b)) => a.cmp(&b),
        // Only numbers that no `i64` can hold are kept as `u64`.
        (Number::Int(_), Number::Uint(_)) => Ordering::Less,
        (Number::Uint(_), Number::Int(_)) => Ordering::Greater,
        _ => a.as_f64().partial_cmp(&b.as_f64()).expect("numbers are finite"),
    }
}
