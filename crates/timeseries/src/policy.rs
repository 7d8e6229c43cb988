//! What becomes of a sample whose time is taken.

use crate::Sample;

/// Which value counts when two samples have the same time. Numbered as in files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// The second is refused.
    Block = 1,
    /// The newer one.
    Last = 2,
    /// The older one.
    First = 3,
    /// The smaller one.
    Min = 4,
    /// The larger one.
    Max = 5,
    /// Their sum.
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

    /// The policy of this name, in any case.
    pub fn from_name(name: &[u8]) -> Option<Policy> {
        let found =
            Policy::ALL.iter().find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(policy, _)| *policy)
    }

    /// The policy of this number.
    pub fn from_code(code: u64) -> Option<Policy> {
        Policy::ALL.iter().map(|(policy, _)| *policy).find(|policy| *policy as u64 == code)
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        Policy::ALL[self as usize - 1].1
    }

    /// The value that counts, or `None` if the new one is refused. A value that is no number gives way to
    /// one that is, unless the two would have to be compared or added.
    pub(crate) fn choose(self, old: f64, new: f64) -> Option<f64> {
        let computes = matches!(self, Policy::Min | Policy::Max | Policy::Sum);
        if self == Policy::Block || computes && old.is_nan() != new.is_nan() {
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

/// The time of a sample is taken and the policy refuses another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Blocked;

/// What a late sample did to a chunk.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Placed {
    /// What lies at that time now.
    pub(crate) sample: Sample,
    /// Whether there was nothing before.
    pub(crate) is_new: bool,
}
