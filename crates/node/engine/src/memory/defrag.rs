//! When to defragment, and with how much CPU time. The server's `defrag` does the work.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use slotward_config::Settings;
use slotward_runtime::clock;
use slotward_runtime::threads::Wakeup;
use slotward_types::Millis;

/// Resident memory that an empty node needs beyond its allocations: stacks, caches and metadata.
const BASE_OVERHEAD_BYTES: u64 = 10 << 20;

/// The state of the defragmentation thread.
#[derive(Debug, Default)]
pub struct DefragState {
    /// Signals a change of the settings.
    pub wakeup: Wakeup,
    /// The CPU percentage of the running pass; 0 if there is none.
    pub effort: AtomicU32,
    /// Monotonic time at which the last pass started.
    pub started_at: AtomicU64,
    /// Whether writers must wait for defragmentation.
    pub is_throttling: AtomicBool,
}

impl DefragState {
    /// Whether writers should wait for the running pass.
    #[inline]
    pub fn throttles_writers(&self) -> bool {
        self.is_throttling.load(Ordering::Relaxed)
    }

    /// The age of the running pass; 0 if there is none.
    pub fn running_ms(&self) -> u64 {
        match self.effort.load(Ordering::Acquire) {
            0 => 0,
            _ => clock::boot_now().since(Millis(self.started_at.load(Ordering::Relaxed))).0,
        }
    }
}

/// How far resident memory exceeds `maxmemory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excess {
    /// No more than is normal.
    None,
    /// Enough to defragment.
    High,
    /// Enough to delay writers as well.
    Critical,
}

impl Excess {
    /// Grades `resident` bytes. Allocations above the limit are not fragmentation.
    pub fn of(resident: u64, allocated: u64, maxmemory: u64) -> Excess {
        let base = maxmemory.max(allocated);
        match resident.saturating_sub(base + BASE_OVERHEAD_BYTES) {
            excess if excess > base / 7 => Excess::Critical,
            excess if excess > base / 14 => Excess::High,
            _ => Excess::None,
        }
    }
}

/// The CPU percentage that `activedefrag` spends on this much fragmentation, if any.
pub fn active_effort(settings: &Settings, fragmented: u64, allocated: u64) -> Option<u32> {
    let percent = fragmented * 100 / allocated.max(1);
    let lower = u64::from(settings.active_defrag_threshold_lower);
    if !settings.activedefrag || fragmented < settings.active_defrag_ignore_bytes || percent < lower
    {
        return None;
    }
    let range = u64::from(settings.active_defrag_threshold_upper).saturating_sub(lower).max(1);
    let min = settings.active_defrag_cycle_min;
    let max = settings.active_defrag_cycle_max;
    Some(min + (u64::from(max.saturating_sub(min)) * (percent - lower).min(range) / range) as u32)
}

#[cfg(test)]
mod tests {
    use slotward_config::Config;

    use super::*;

    #[test]
    fn effort_grows_between_the_thresholds() {
        let mut config = Config::new();
        let effort =
            |config: &Config, mib: u64| active_effort(config.settings(), mib << 20, 2000 << 20);
        assert_eq!(effort(&config, 9000), None);
        config.set(&[("activedefrag", "yes")], false).unwrap();
        assert_eq!(
            [199, 200, 1100, 9000].map(|mib| effort(&config, mib)),
            [None, Some(1), Some(13), Some(25)]
        );
        config
            .set(
                &[("active-defrag-ignore-bytes", "1gb"), ("active-defrag-threshold-upper", "0")],
                false,
            )
            .unwrap();
        assert_eq!([1000, 1100].map(|mib| effort(&config, mib)), [None, Some(25)]);
    }
}
