//! Estimates how much memory offloading could free, and decides how much of it should.
//!
//! Keys are sampled in *laps* of a bounded length, so a verdict takes milliseconds for any number of
//! keys.

use std::time::{Duration, Instant};

use slotward_engine::node::tier::{OFFLOAD_PERCENT, URGENT_PERCENT, percent_of};
use slotward_types::Slot;

/// A lap ends after this many keys, or this many values that can be offloaded.
const LAP_KEYS_MAX: u64 = 16 << 10;
const LAP_VALUES_MAX: u64 = 512;
/// The share of the memory for data that is kept for the hottest values. A cache evicts keys instead.
const HOT_PERCENT: u64 = 19;
/// The same while only keys in memory are evicted. Cold values must leave it before their turn.
const HOT_PERCENT_WHEN_SPARING: u64 = 5;
/// The same while loading, when no use tells values apart. It covers what a full cache has saved.
const HOT_PERCENT_WHEN_LOADING: u64 = 30;
/// Allows for the error of an estimate.
const HOT_MARGIN_PERCENT: u64 = 3;
/// Any node is exhausted once offloading could free less than this share of `maxmemory`.
const MOVABLE_PERCENT_MIN: u64 = 1;
/// Sampling is too slow to find new values among more keys than this.
const KEYS_PER_VALUE_MAX: u64 = 256;
/// A value of this size that cannot be offloaded takes the memory of dozens of offloaded keys.
pub(super) const LARGE_VALUE_BYTES: usize = 4 << 10;
/// Offloaded keys are not evicted for such values, while they use less than this fraction of theirs.
const SPARED_DIVISOR: u64 = 8;
/// Values must stay scarce for this long, so that a brief spike causes no eviction.
const SCARCE_TIME_MIN: Duration = Duration::from_millis(50);
/// The same if the samples account for too little memory: they may have missed a few large values, or
/// those of a long transaction. Refusing writes by mistake is worse than evicting.
const UNEXPLAINED_TIME_IN_CACHE: Duration = Duration::from_millis(500);
const UNEXPLAINED_TIME: Duration = Duration::from_secs(3);
/// The typical memory of the hash tables.
const TABLE_BYTES_PER_KEY: u64 = 14;
const TABLE_BYTES_PER_SLOT: u64 = 128;

/// What a lap has sampled.
#[derive(Default)]
pub(super) struct Lap {
    pub(super) keys: u64,
    /// The memory of those keys and their values.
    pub(super) bytes: u64,
    /// The values that can be offloaded, and their memory.
    pub(super) values: u64,
    pub(super) value_bytes: u64,
    /// The memory of the keys whose values are offloaded.
    pub(super) offloaded_bytes: u64,
    /// The memory of the large values that cannot be offloaded, but can be evicted.
    pub(super) large_bytes: u64,
    /// The memory that offloading has freed meanwhile.
    pub(super) freed_bytes: u64,
}

impl Lap {
    pub(super) fn is_complete(&self, total_keys: u64) -> bool {
        self.keys >= total_keys.min(LAP_KEYS_MAX) || self.values >= LAP_VALUES_MAX
    }
}

/// The node at the end of a lap.
#[derive(Clone, Copy)]
pub(super) struct Totals {
    pub(super) keys: u64,
    /// The memory of the keyspace.
    pub(super) bytes: u64,
    /// All memory that counts towards `maxmemory`.
    pub(super) used_bytes: u64,
    pub(super) maxmemory: u64,
}

/// The result of the last lap.
#[derive(Default)]
pub(super) struct Estimate {
    /// Whether the node can evict keys.
    pub(super) is_cache: bool,
    /// Whether it is loading. It evicts nothing then, even if it is a cache.
    pub(super) is_loading: bool,
    /// The values in memory that can be offloaded.
    pub(super) values: u64,
    /// Their memory beyond the share of the hottest ones.
    pub(super) surplus_bytes: u64,
    /// Whether `maxmemory-policy` must make room, rather than offloading.
    pub(super) is_exhausted: bool,
    /// The size from which sampling would find new values too late.
    pub(super) rare_value_bytes: u64,
    /// Whether evicting offloaded keys would empty the tier for next to no memory.
    pub(super) spares_offloaded: bool,
    /// The memory that is kept for the hottest values, on average for each key.
    hot_bytes_per_key: f64,
    /// See [`Lap::large_bytes`]. It falls slowly, because a lap may miss them all.
    large_bytes: u64,
    scarce_since: Option<Instant>,
}

impl Estimate {
    pub(super) fn new(is_cache: bool) -> Estimate {
        Estimate { is_cache, ..Estimate::default() }
    }

    /// Call while nothing needs to be offloaded.
    pub(super) fn on_free_memory(&mut self) {
        *self = Estimate {
            values: self.values,
            large_bytes: self.large_bytes,
            ..Estimate::new(self.is_cache)
        };
    }

    pub(super) fn update(&mut self, lap: &Lap, totals: Totals, now: Instant) {
        let share = |percent| percent_of(totals.maxmemory, percent);
        let scale = totals.keys as f64 / lap.keys.max(1) as f64;
        let in_all = |sampled: u64| (sampled as f64 * scale) as u64;
        let movable_bytes = in_all(lap.value_bytes).saturating_sub(lap.freed_bytes);
        self.values = in_all(lap.values);
        self.large_bytes = in_all(lap.large_bytes).min(totals.bytes).max(self.large_bytes / 8 * 7);
        self.spares_offloaded = in_all(lap.offloaded_bytes) < self.large_bytes / SPARED_DIVISOR;
        let hot_percent = match (self.is_loading, self.spares_offloaded) {
            (true, _) => HOT_PERCENT_WHEN_LOADING,
            (false, true) => HOT_PERCENT_WHEN_SPARING,
            (false, false) => HOT_PERCENT,
        };
        let other_bytes = totals.used_bytes.saturating_sub(totals.bytes);
        let data_share =
            |percent| percent_of(totals.maxmemory.saturating_sub(other_bytes), percent);
        self.surplus_bytes = movable_bytes.saturating_sub(data_share(hot_percent));
        self.hot_bytes_per_key = data_share(hot_percent) as f64 / totals.keys.max(1) as f64;

        let kept_bytes =
            if self.is_cache { data_share(hot_percent + HOT_MARGIN_PERCENT) } else { 0 };
        let scarce_bytes = kept_bytes.max(share(MOVABLE_PERCENT_MIN));
        // A full cache stays close to that share, and must not wait each time that it crosses it.
        if movable_bytes > 2 * scarce_bytes {
            self.scarce_since = None;
        }
        let table_bytes = totals.keys * TABLE_BYTES_PER_KEY
            + totals.keys.min(Slot::COUNT.into()) * TABLE_BYTES_PER_SLOT;
        let unexplained_bytes =
            (totals.bytes + lap.freed_bytes).saturating_sub(in_all(lap.bytes) + table_bytes);
        let time_min = if unexplained_bytes < share(100 - OFFLOAD_PERCENT) {
            SCARCE_TIME_MIN
        } else if self.is_cache {
            UNEXPLAINED_TIME_IN_CACHE
        } else {
            UNEXPLAINED_TIME
        };
        self.is_exhausted = movable_bytes <= scarce_bytes
            && now - *self.scarce_since.get_or_insert(now) >= time_min;
        let is_sparse = lap.values * KEYS_PER_VALUE_MAX <= lap.keys;
        self.rare_value_bytes = if is_sparse || !self.is_cache {
            0
        } else {
            (share(MOVABLE_PERCENT_MIN) as f64 / scale) as u64
        };
    }

    /// The memory that offloading should free now.
    pub(super) fn wanted_bytes(&self, lap: &Lap, used_bytes: u64, maxmemory: u64) -> u64 {
        let above = |percent| used_bytes.saturating_sub(percent_of(maxmemory, percent));
        // The surplus was seen in other slots. Laps go round in order, so without this check the slots
        // that follow crowded ones would lose their hottest values on every round.
        let has_surplus = lap.value_bytes as f64 >= self.hot_bytes_per_key * lap.keys as f64;
        let surplus_bytes = if has_surplus { self.surplus_bytes } else { 0 };
        let spare = above(OFFLOAD_PERCENT).min(surplus_bytes.saturating_sub(lap.freed_bytes));
        match (self.is_cache, self.is_exhausted) {
            (true, true) => spare,
            (true, false) if self.scarce_since.is_some() => spare.max(above(100)),
            // A full cache was saved with its hottest values at the limit.
            _ if self.is_loading => spare.max(above(100)),
            _ => spare.max(above(URGENT_PERCENT)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERCENT: u64 = 10_000_000;
    const FULL: Totals = Totals {
        keys: 1_000_000,
        bytes: 100 * PERCENT,
        used_bytes: 100 * PERCENT,
        maxmemory: 100 * PERCENT,
    };

    /// The verdict after laps that account for these shares of memory, and the share to offload.
    fn verdict(is_cache: bool, seen: u64, movable: u64, elapsed_ms: u64) -> (bool, u64) {
        let [bytes, value_bytes] = [seen, movable].map(|share| share * PERCENT / 100);
        let lap = Lap { keys: FULL.keys / 100, bytes, value_bytes, ..Lap::default() };
        let mut estimate = Estimate::new(is_cache);
        let start = Instant::now();
        estimate.update(&lap, FULL, start);
        estimate.update(&lap, FULL, start + Duration::from_millis(elapsed_ms));
        (estimate.is_exhausted, estimate.wanted_bytes(&lap, FULL.bytes, FULL.maxmemory) / PERCENT)
    }

    #[test]
    fn a_cache_evicts_before_it_offloads_its_hottest_values() {
        assert_eq!(verdict(true, 100, 60, 100), (false, 10));
        assert_eq!(verdict(true, 100, 21, 100), (true, 2));
        assert_eq!(verdict(true, 100, 10, 100), (true, 0));
    }

    #[test]
    fn slots_that_hold_only_their_hottest_values_keep_them_when_others_have_more() {
        let lap = |percent: u64| Lap {
            keys: FULL.keys / 100,
            bytes: PERCENT,
            value_bytes: percent * PERCENT / 100,
            ..Lap::default()
        };
        let mut estimate = Estimate::new(true);
        estimate.update(&lap(21), FULL, Instant::now());
        let wanted = |percent| estimate.wanted_bytes(&lap(percent), FULL.bytes, FULL.maxmemory);
        assert_eq!((wanted(15), wanted(20)), (0, 2 * PERCENT));
    }

    #[test]
    fn any_other_node_offloads_all_values_before_it_refuses_writes() {
        assert_eq!(verdict(false, 100, 10, 100), (false, 5));
        assert_eq!(verdict(false, 100, 0, 100), (true, 5));
    }

    #[test]
    fn loading_keeps_the_hottest_values_up_to_the_limit() {
        let estimate = Estimate { is_loading: true, ..Estimate::new(false) };
        let wanted = |used| estimate.wanted_bytes(&Lap::default(), used * PERCENT, FULL.maxmemory);
        assert_eq!((wanted(100), wanted(102)), (0, 2 * PERCENT));
    }

    #[test]
    fn memory_that_no_sample_explains_delays_the_verdict_for_a_bounded_time() {
        for is_cache in [false, true] {
            assert!(!verdict(is_cache, 50, 0, 100).0);
            assert!(verdict(is_cache, 50, 0, 3000).0);
        }
    }
}
