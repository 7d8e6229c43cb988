//! The monotonic clock for leases and timeouts.

use rustix::time::{ClockId, clock_gettime};
use slotward_types::Millis;

/// Reads `CLOCK_BOOTTIME`, so that leases also expire while the machine is suspended.
pub(crate) fn now() -> Millis {
    let time = clock_gettime(ClockId::Boottime);
    Millis(time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000)
}
