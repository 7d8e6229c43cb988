//! Monotonic time for leases and timeouts, and wall-clock time for expiry.

use std::ops::{Add, AddAssign, Sub};

/// An instant or duration in milliseconds, on a monotonic clock that keeps running during suspend
/// (`CLOCK_BOOTTIME`). Comparable only within one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Millis(pub u64);

impl Millis {
    /// The time elapsed since `earlier`, saturating at zero.
    pub const fn since(self, earlier: Millis) -> Millis {
        Millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add for Millis {
    type Output = Millis;
    fn add(self, other: Millis) -> Millis {
        Millis(self.0 + other.0)
    }
}

impl AddAssign for Millis {
    fn add_assign(&mut self, other: Millis) {
        self.0 += other.0;
    }
}

impl Sub for Millis {
    type Output = Millis;
    fn sub(self, other: Millis) -> Millis {
        Millis(self.0.checked_sub(other.0).expect("underflow when subtracting times"))
    }
}

/// Unix time in milliseconds, as in `PEXPIREAT`. Negative and far-future values are valid, since
/// clients may send them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct UnixMillis(pub i64);
