//! The arithmetic of counters.

use serde::{Deserialize, Serialize};
use slotward_types::number::{Decimal, parse_integer};

use crate::name::{Kind, decode_score, encode_score};

/// The largest number, 10²⁰, that an increment may start from or produce. The concurrent ones of all
/// regions then add up without an overflow.
const FIXED_MAX: u128 = 10u128.pow(37);

const JSON_INTEGER_MAX: u64 = 1 << 59;

/// A sum of increments.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Amount {
    /// For strings and fields: the representation of [`Decimal::Exact`]. It wraps around, so the
    /// difference of two totals is right even if they have overflowed.
    Fixed(i128),
    /// For scores: a rounded value and its error. That holds the difference of two scores exactly,
    /// so a region's own increments round as on a single server.
    Float(f64, f64),
}

impl Amount {
    pub(crate) fn zero(kind: Kind) -> Amount {
        if kind == Kind::SortedSet { Amount::Float(0.0, 0.0) } else { Amount::Fixed(0) }
    }

    /// The number that a value holds, if it can take part in a sum.
    pub(crate) fn parse(kind: Kind, value: &[u8]) -> Option<Amount> {
        match kind {
            Kind::SortedSet => {
                let score = decode_score(value).filter(|score| score.is_finite())?;
                Some(Amount::Float(score, 0.0))
            }
            Kind::String | Kind::Hash => {
                match parse_integer(value).map(Decimal::from).or_else(|| Decimal::parse(value))? {
                    Decimal::Exact(scaled) => Some(Amount::Fixed(scaled)),
                    Decimal::Float(_) => None,
                }
            }
            Kind::Json => {
                // Fractions would not keep their spelling, and neither would a sum beyond 64 bits.
                parse_integer(value).filter(|number| number.unsigned_abs() <= JSON_INTEGER_MAX)?;
                Amount::parse(Kind::String, value)
            }
            _ => None,
        }
    }

    /// The value to store. A score is rounded.
    pub(crate) fn to_value(self) -> Vec<u8> {
        match self {
            Amount::Fixed(scaled) => Decimal::Exact(scaled).to_string().into_bytes(),
            Amount::Float(rounded, _) => encode_score(rounded),
        }
    }

    /// Whether an element of this type can have such an amount.
    pub(crate) fn suits(self, kind: Kind) -> bool {
        match self {
            Amount::Fixed(_) => matches!(kind, Kind::String | Kind::Hash | Kind::Json),
            Amount::Float(rounded, error) => {
                kind == Kind::SortedSet && rounded.is_finite() && error.is_finite()
            }
        }
    }

    pub(crate) fn is_countable(self) -> bool {
        !matches!(self, Amount::Fixed(scaled) if scaled.unsigned_abs() > FIXED_MAX)
    }

    pub(crate) fn plus(self, other: Amount) -> Amount {
        match (self, other) {
            (Amount::Fixed(a), Amount::Fixed(b)) => Amount::Fixed(a.wrapping_add(b)),
            (Amount::Float(a, a_error), Amount::Float(b, b_error)) => {
                let (sum, error) = two_sum(a, b);
                let (sum, error) = two_sum(sum, error + (a_error + b_error));
                Amount::Float(sum, error)
            }
            // Decoding rejects an element whose amounts differ in type.
            _ => self,
        }
    }

    pub(crate) fn minus(self, other: Amount) -> Amount {
        self.plus(match other {
            Amount::Fixed(scaled) => Amount::Fixed(scaled.wrapping_neg()),
            Amount::Float(rounded, error) => Amount::Float(-rounded, -error),
        })
    }
}

/// Knuth's error-free addition: the rounded sum, and what the rounding lost.
fn two_sum(a: f64, b: f64) -> (f64, f64) {
    let sum = a + b;
    let b_part = sum - a;
    let error = (a - (sum - b_part)) + (b - b_part);
    (sum, if error.is_finite() { error } else { 0.0 })
}
