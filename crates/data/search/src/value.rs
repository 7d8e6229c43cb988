//! Values of rows.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use crate::arguments::parse;

/// A value of a field or an expression.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Value {
    /// No value.
    #[default]
    Null,
    /// A number.
    Number(f64),
    /// A string.
    Text(Arc<[u8]>),
    /// Several values.
    List(Arc<[Value]>),
    /// All matches of a JSON path, from dialect 3 on.
    Matches(Arc<Matches>),
}

/// All matches of a JSON path. The pipeline uses the first; the reply contains all.
#[derive(Debug, PartialEq)]
pub struct Matches {
    /// The first match: null, a number or a string.
    pub first: Value,
    /// A JSON array of all values.
    pub json: Box<[u8]>,
}

impl Value {
    /// Creates a string value.
    pub fn text(text: impl AsRef<[u8]>) -> Value {
        Value::Text(text.as_ref().into())
    }

    /// The value used by the pipeline: itself, or the first JSON match.
    #[inline]
    pub fn plain(&self) -> &Value {
        if let Value::Matches(matches) = self { &matches.first } else { self }
    }

    /// Whether the value is null.
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// The numeric value, parsing a string if necessary.
    #[inline]
    pub fn number(&self) -> Option<f64> {
        match self.plain() {
            Value::Number(number) => Some(*number),
            Value::Text(text) => parse::<f64>(text),
            Value::Null | Value::List(_) | Value::Matches(_) => None,
        }
    }

    /// The value as returned to clients. A list yields its first element.
    pub fn bytes(&self) -> Cow<'_, [u8]> {
        match self {
            Value::Null => Cow::Borrowed(b""),
            Value::Number(number) => Cow::Owned(DisplayNumber(*number).to_string().into_bytes()),
            Value::Text(text) => Cow::Borrowed(text),
            Value::List(values) => values.first().map_or(Cow::Borrowed(b""), Value::bytes),
            Value::Matches(matches) => Cow::Borrowed(&matches.json),
        }
    }

    /// The `WITHSORTKEYS` form: the value prefixed with `#` for a number or `$` for a string.
    pub fn sort_key(&self) -> Option<Vec<u8>> {
        let sign = match self {
            Value::Null => return None,
            Value::Number(_) => b"#",
            Value::Text(_) | Value::List(_) => b"$",
            Value::Matches(matches) => return matches.first.sort_key(),
        };
        Some([sign, &*self.bytes()].concat())
    }

    /// The value's truthiness.
    pub(crate) fn is_true(&self) -> bool {
        match self {
            Value::Null => false,
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(values) => !values.is_empty(),
            Value::Matches(matches) => matches.first.is_true(),
        }
    }

    /// The order in which rows are sorted.
    pub(crate) fn order(&self, other: &Value) -> Ordering {
        match (self.plain(), other.plain()) {
            (Value::Number(a), Value::Number(b)) => a.total_cmp(b),
            (Value::Text(a), Value::Text(b)) => a.cmp(b),
            (Value::List(a), Value::List(b)) => {
                let first =
                    a.iter().zip(b.iter()).map(|(a, b)| a.order(b)).find(|order| order.is_ne());
                first.unwrap_or_else(|| a.len().cmp(&b.len()))
            }
            // Numbers sort before strings, and strings before lists.
            _ => self.type_rank().cmp(&other.type_rank()),
        }
    }

    fn type_rank(&self) -> u8 {
        match self {
            Value::Null => 0,
            Value::Number(_) => 1,
            Value::Text(_) => 2,
            Value::List(_) => 3,
            Value::Matches(matches) => matches.first.type_rank(),
        }
    }

    /// Heap usage in bytes, including shared allocations.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Value::Null | Value::Number(_) => 0,
            Value::Text(text) => text.len() + 16,
            Value::List(values) => {
                let item_bytes: usize = values.iter().map(Value::heap_bytes).sum();
                item_bytes + size_of_val(&**values) + 16
            }
            Value::Matches(matches) => {
                matches.first.heap_bytes() + matches.json.len() + size_of::<Matches>() + 16
            }
        }
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Value {
        Value::Number(number)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Value {
        Value::Number(f64::from(u8::from(value)))
    }
}

/// Formats a number like Redis: integers in full, others with up to 12 significant digits
/// (`%.12g`).
pub(crate) struct DisplayNumber(pub(crate) f64);

impl fmt::Display for DisplayNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DIGITS: i32 = 12;
        let DisplayNumber(number) = *self;
        if !number.is_finite() {
            return f.write_str(&number.to_string().to_ascii_lowercase());
        }
        if number.fract() == 0.0 && number.abs() < 9.2e18 {
            return write!(f, "{}", number as i64);
        }
        let rounded = format!("{number:.*e}", DIGITS as usize - 1);
        let (digits, exponent) = rounded.split_once('e').expect("formatted with an exponent");
        let exponent: i32 = exponent.parse().expect("an exponent is a number");
        if (-4..DIGITS).contains(&exponent) {
            let fixed = format!("{number:.*}", (DIGITS - 1 - exponent) as usize);
            return f.write_str(trim(&fixed));
        }
        let sign = if exponent < 0 { '-' } else { '+' };
        write!(f, "{}e{sign}{:02}", trim(digits), exponent.abs())
    }
}

/// Strips trailing fractional zeros.
fn trim(digits: &str) -> &str {
    if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_shown_as_in_redis() {
        for (number, want) in [
            (1.0 / 3.0, "0.333333333333"),
            (-0.0, "0"),
            (1e15, "1000000000000000"),
            (123_456_789_012_345_678.0, "123456789012345680"),
            (1e20, "1e+20"),
            (1e27, "1e+27"),
            (0.000_012_34, "1.234e-05"),
            (0.1 + 0.2, "0.3"),
            (100_000_000_000.5, "100000000000"),
            (123_456_789.123_456_79, "123456789.123"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
            (std::f64::consts::E, "2.71828182846"),
        ] {
            assert_eq!(DisplayNumber(number).to_string(), want);
        }
    }
}
