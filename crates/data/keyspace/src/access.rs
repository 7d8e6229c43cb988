//! Per-entry access metadata for LRU and LFU eviction.
//!
//! Each entry has 24 bits. The time-based rules store the last access time in seconds, wrapping
//! after half a year. LFU stores minutes (16 bits) and a logarithmic counter (8 bits) that decays
//! over time. This is Redis's scheme, so `OBJECT FREQ`, `lfu-log-factor` and `lfu-decay-time` have
//! the same meaning.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use slotward_types::UnixMillis;

use crate::table::mix;

const ACCESS_MASK: u32 = 0xff_ffff;
/// Initial LFU counter. Nonzero, so that a new entry is not evicted first.
const LFU_INITIAL_COUNT: u8 = 5;
const LFU_PARAM_BITS: u32 = 31;
const LFU_PARAM_MASK: u64 = (1 << LFU_PARAM_BITS) - 1;

/// Selects the access metadata recorded in an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AccessRule {
    /// Time of the last access (LRU).
    #[default]
    LastAccess,
    /// Time of the last modification.
    LastModified,
    /// Access frequency (LFU).
    Frequency {
        /// Higher values slow the counter's growth (`lfu-log-factor`).
        log_factor: u32,
        /// Minutes per counter decrement (`lfu-decay-time`); 0 disables decay.
        decay_minutes: u32,
    },
}

/// The rule in effect, shared by all threads.
#[derive(Debug, Default)]
pub(crate) struct RuleCell(AtomicU64);

impl RuleCell {
    pub(crate) fn set(&self, rule: AccessRule) {
        let word = match rule {
            AccessRule::LastAccess => 0,
            AccessRule::LastModified => 1,
            AccessRule::Frequency { log_factor, decay_minutes } => {
                let number = |number: u32| u64::from(number) & LFU_PARAM_MASK;
                2 | number(log_factor) << 2 | number(decay_minutes) << (2 + LFU_PARAM_BITS)
            }
        };
        self.0.store(word, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn get(&self) -> AccessRule {
        let word = self.0.load(Ordering::Relaxed);
        match word & 3 {
            0 => AccessRule::LastAccess,
            1 => AccessRule::LastModified,
            _ => AccessRule::Frequency {
                log_factor: (word >> 2 & LFU_PARAM_MASK) as u32,
                decay_minutes: (word >> (2 + LFU_PARAM_BITS)) as u32,
            },
        }
    }
}

/// An access rule paired with the current time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AccessClock {
    rule: AccessRule,
    now: UnixMillis,
    /// Accesses are not recorded.
    no_touch: bool,
}

impl AccessClock {
    #[inline]
    pub(crate) fn new(rule: AccessRule, now: UnixMillis) -> AccessClock {
        AccessClock { rule, now, no_touch: false }
    }

    /// Disables or re-enables access recording.
    pub(crate) fn set_no_touch(&mut self, no_touch: bool) {
        self.no_touch = no_touch;
    }

    #[inline]
    fn seconds(self) -> u32 {
        self.now.0.div_euclid(1000) as u32 & ACCESS_MASK
    }

    fn minutes(self) -> u16 {
        self.now.0.div_euclid(60_000) as u16
    }

    fn pack_lfu(self, count: u8) -> u32 {
        u32::from(self.minutes()) << 8 | u32::from(count)
    }

    /// Returns the access bits of a new entry.
    #[inline]
    pub(crate) fn initial(self) -> u32 {
        match self.rule {
            AccessRule::LastAccess | AccessRule::LastModified => self.seconds(),
            AccessRule::Frequency { .. } => self.pack_lfu(LFU_INITIAL_COUNT),
        }
    }

    /// Returns the access bits after a read.
    #[inline]
    pub(crate) fn after_read(self, access: u32) -> u32 {
        if self.no_touch {
            return access;
        }
        match self.rule {
            AccessRule::LastAccess => self.seconds(),
            AccessRule::LastModified => access,
            AccessRule::Frequency { log_factor, .. } => {
                self.pack_lfu(lfu_increment(self.count(access), log_factor))
            }
        }
    }

    /// Returns the access bits after a write.
    #[inline]
    pub(crate) fn after_write(self, access: u32) -> u32 {
        match self.rule {
            AccessRule::LastModified => self.seconds(),
            AccessRule::LastAccess | AccessRule::Frequency { .. } => self.after_read(access),
        }
    }

    /// Seconds since the recorded time; 0 under LFU.
    #[inline]
    pub(crate) fn idle_seconds(self, access: u32) -> u32 {
        match self.rule {
            AccessRule::Frequency { .. } => 0,
            _ => self.seconds().wrapping_sub(access) & ACCESS_MASK,
        }
    }

    /// The LFU counter after decay; 0 under the time-based rules.
    #[inline]
    pub(crate) fn count(self, access: u32) -> u8 {
        let AccessRule::Frequency { decay_minutes, .. } = self.rule else { return 0 };
        let count = access as u8;
        if decay_minutes == 0 {
            return count;
        }
        let elapsed = self.minutes().wrapping_sub((access >> 8) as u16);
        count.saturating_sub(u8::try_from(u32::from(elapsed) / decay_minutes).unwrap_or(u8::MAX))
    }

    /// Returns the access bits for the given idle time or LFU counter, whichever the current rule
    /// tracks.
    pub(crate) fn restored(self, idle_seconds: Option<u32>, count: Option<u8>) -> u32 {
        match self.rule {
            AccessRule::Frequency { .. } => self.pack_lfu(count.unwrap_or(LFU_INITIAL_COUNT)),
            _ => self.seconds().wrapping_sub(idle_seconds.unwrap_or(0)) & ACCESS_MASK,
        }
    }
}

/// Increments the counter with a probability that falls as the counter grows.
fn lfu_increment(count: u8, log_factor: u32) -> u8 {
    let base = u64::from(count.saturating_sub(LFU_INITIAL_COUNT));
    let one_in = base * u64::from(log_factor) + 1;
    if next_random().is_multiple_of(one_in) { count.saturating_add(1) } else { count }
}

/// Returns a pseudo-random number. It only affects LFU counters, which are not replicated.
fn next_random() -> u64 {
    thread_local! {
        static CALLS: Cell<u64> = const { Cell::new(0) };
    }
    CALLS.with(|calls| {
        calls.set(calls.get().wrapping_add(1));
        mix(calls.get())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock(rule: AccessRule, minutes: i64) -> AccessClock {
        AccessClock::new(rule, UnixMillis(1_800_000_000_000 + minutes * 60_000))
    }

    const LFU: AccessRule = AccessRule::Frequency { log_factor: 10, decay_minutes: 1 };

    #[test]
    fn rule_round_trips_through_cell() {
        let cell = RuleCell::default();
        for rule in [AccessRule::LastAccess, AccessRule::LastModified, LFU] {
            cell.set(rule);
            assert_eq!(cell.get(), rule);
        }
        let extreme =
            AccessRule::Frequency { log_factor: i32::MAX as u32, decay_minutes: i32::MAX as u32 };
        cell.set(extreme);
        assert_eq!(cell.get(), extreme);
    }

    #[test]
    fn time_rules_track_access_or_modification() {
        for (rule, idle_after_read) in
            [(AccessRule::LastAccess, 0), (AccessRule::LastModified, 120)]
        {
            let access = clock(rule, 0).initial();
            let later = clock(rule, 2);
            assert_eq!(later.idle_seconds(access), 120);
            assert_eq!(later.idle_seconds(later.after_read(access)), idle_after_read, "{rule:?}");
            assert_eq!(later.idle_seconds(later.after_write(access)), 0);
            assert_eq!(later.idle_seconds(later.restored(Some(77), None)), 77);
        }
    }

    #[test]
    fn lfu_counter_grows_logarithmically_and_decays() {
        let now = clock(LFU, 0);
        let mut access = now.initial();
        assert_eq!(now.count(access), 5);
        let mut after = Vec::new();
        for calls in 1..=1_000_000 {
            access = now.after_read(access);
            if [100, 1000, 100_000, 1_000_000].contains(&calls) {
                after.push(now.count(access));
            }
        }
        // Redis's documentation gives 10, 18, 142 and 255 for the factor 10.
        for (count, about) in after.iter().zip([10u8, 18, 142, 255]) {
            assert!(count.abs_diff(about) <= about / 4 + 3, "{after:?}");
        }
        assert_eq!(clock(LFU, 7).count(now.restored(None, Some(100))), 93);
        let lasting = AccessRule::Frequency { log_factor: 10, decay_minutes: 0 };
        assert_eq!(clock(lasting, 600).count(now.restored(None, Some(100))), 100);
    }

    #[test]
    fn a_write_without_touch_is_a_modification_but_no_access() {
        for (rule, idle_seconds) in [(AccessRule::LastAccess, 60), (AccessRule::LastModified, 0)] {
            let created = AccessClock::new(rule, UnixMillis(0)).initial();
            let mut later = AccessClock::new(rule, UnixMillis(60_000));
            later.set_no_touch(true);
            assert_eq!(later.idle_seconds(later.after_write(created)), idle_seconds);
        }
    }
}
