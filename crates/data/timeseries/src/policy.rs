//! Duplicate policies.

use crate::Sample;

/// Resolves two samples with the same timestamp. Discriminants match the RDB encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// Rejects the new sample.
    Block = 1,
    /// Keeps the new value.
    Last = 2,
    /// Keeps the existing value.
    First = 3,
    /// Keeps the smaller value.
    Min = 4,
    /// Keeps the larger value.
    Max = 5,
    /// Adds the values.
    Sum = 6,
}

impl Policy {
    const ALL: [(Policy, &'static str); 6] = [
        (Policy::Block, "block"),
        (Policy::Last, "last"),
        (Policy::First, "first"),
        (Policy::Min, "min"),
        (Policy::Max, "max"),
        (Policy::Sum, "sum"),
    ];

    /// Looks up a policy by name, ignoring case.
    pub fn from_name(name: &[u8]) -> Option<Policy> {
        let found =
            Policy::ALL.iter().find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(policy, _)| *policy)
    }

    /// Looks up a policy by its RDB code.
    pub fn from_code(code: u64) -> Option<Policy> {
        Policy::ALL.iter().map(|(policy, _)| *policy).find(|policy| *policy as u64 == code)
    }

    /// The policy's name.
    pub fn name(self) -> &'static str {
        Policy::ALL[self as usize - 1].1
    }

    /// The resulting value, or `None` if the new one is rejected. A number wins over NaN, except
    /// that `Min`, `Max` and `Sum` reject such a mix.
    pub(crate) fn resolve(self, old: f64, new: f64) -> Option<f64> {
        let is_arithmetic = matches!(self, Policy::Min | Policy::Max | Policy::Sum);
        if self == Policy::Block || is_arithmetic && old.is_nan() != new.is_nan() {
            return None;
        }
        if old.is_nan() || new.is_nan() {
            return Some(if new.is_nan() { old } else { new });
        }
        Some(match self {
            Policy::Block | Policy::Last => new,
            Policy::First => old,
            Policy::Min => {
                if old < new {
                    old
                } else {
                    new
                }
            }
            Policy::Max => {
                if old > new {
                    old
                } else {
                    new
                }
            }
            Policy::Sum => old + new,
        })
    }
}

/// The duplicate policy rejected a sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DuplicateRejected;

/// The result of an upsert.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Upserted {
    /// The sample now stored at that timestamp.
    pub(crate) sample: Sample,
    /// Whether the timestamp was new.
    pub(crate) is_new: bool,
}
