//! Decides whether writers wait for the tier, evict keys, or are refused.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_engine::node::Node;
use slotward_engine::node::live::LiveSettings;
use slotward_engine::node::tier::percent_of;
use slotward_engine::state::tier::{Tier, TierStatus, capacity_bytes};
use slotward_tier::{Garbage, Usage};

use super::estimate::Estimate;

/// The share of the offloaded data that eviction may remove before the tier is judged again.
const EVICTED_PERCENT_PER_CHECK: u64 = 2;
/// The share of a cache's tier that the bases of values in memory may take from other values.
const BASES_PERCENT_MAX: u64 = 15;
/// How long writers wait for a snapshot to release the free space of a full tier.
const RETAINED_WAIT_MAX: Duration = Duration::from_secs(1);
/// Stands in for a `disk-timeout-ms` of 0: writers must not wait for ever.
const DEFAULT_STALL_TIME: Duration = Duration::from_secs(60);

/// The size at which a cache evicts. A cache can find itself above the usable size, as after a
/// promotion or when other files fill its disk. It then shrinks in step with its writes.
#[derive(Default)]
struct CacheLimit {
    /// `None` while the node is no cache.
    bytes: Option<u64>,
    /// The figures of the last update.
    usable_bytes: u64,
    offloaded_bytes: u64,
}

impl CacheLimit {
    fn update(&mut self, is_cache: bool, usage: &Usage, usable_bytes: u64) -> u64 {
        /// The limit falls by this fraction of what is offloaded.
        const SHRINK_DIVISOR: u64 = 4;
        let Usage { live_bytes, offloaded_bytes, .. } = *usage;
        let shrunk = (offloaded_bytes - self.offloaded_bytes) / SHRINK_DIVISOR;
        let bytes = match self.bytes {
            None => live_bytes,
            Some(bytes) if usable_bytes < self.usable_bytes => bytes.min(live_bytes),
            Some(bytes) => bytes.saturating_sub(shrunk),
        };
        let bytes = bytes.max(usable_bytes);
        *self = CacheLimit { bytes: is_cache.then_some(bytes), usable_bytes, offloaded_bytes };
        bytes
    }
}

pub(super) struct StatusMonitor<'n> {
    node: &'n Node,
    tier: &'n Tier,
    /// Whether the store has no room, and will get none by itself.
    is_store_full: bool,
    /// Whether a cache has reached the usable size. The rest is for compaction and snapshots.
    is_cache_full: bool,
    cache_limit: CacheLimit,
    /// Since when a full store has had only garbage that is still being read.
    retained_since: Option<Instant>,
    /// See [`Tier::eviction_floor_bytes`].
    eviction_floor_bytes: u64,
    /// The bytes written and the values offloaded so far.
    progress: (u64, u64),
    /// When writers last had no reason to wait longer.
    progress_at: Instant,
}

impl<'n> StatusMonitor<'n> {
    pub(super) fn new(node: &'n Node, tier: &'n Tier) -> StatusMonitor<'n> {
        StatusMonitor {
            node,
            tier,
            is_store_full: false,
            is_cache_full: false,
            cache_limit: CacheLimit::default(),
            retained_since: None,
            eviction_floor_bytes: 0,
            progress: (0, 0),
            progress_at: Instant::now(),
        }
    }

    pub(super) fn on_free_memory(&mut self) {
        self.is_store_full = false;
        self.is_cache_full = false;
        self.retained_since = None;
    }

    /// Whether keys must be removed before more values are offloaded.
    pub(super) fn check_full(&mut self, is_cache: bool) -> bool {
        let store = &self.tier.store;
        if store.is_full() {
            self.tier.compactor_wakeup.notify();
            self.tier.spooler_wakeup.notify();
        } else {
            self.retained_since = None;
        }
        if self.is_store_full {
            self.on_full_store();
        }
        let usage = store.usage();
        let limit = self.cache_limit.update(is_cache, &usage, store.usable_bytes());
        // New values would otherwise displace the bases, and small changes be written whole.
        let base_bytes = store.base_bytes().min(percent_of(limit, BASES_PERCENT_MAX));
        self.is_cache_full = is_cache && usage.live_bytes + base_bytes >= limit;
        if self.is_full() {
            self.on_verdict();
        }
        self.is_full()
    }

    fn is_full(&self) -> bool {
        self.is_store_full || self.is_cache_full
    }

    /// A store whose garbage is about to be freed is only slow, and no reason to evict.
    pub(super) fn on_full_store(&mut self) {
        let store = &self.tier.store;
        let is_spooling = self.tier.is_spooling.load(Ordering::Relaxed);
        let garbage = (store.is_full() && !is_spooling).then(|| store.garbage());
        if garbage != Some(Garbage::Retained) {
            self.retained_since = None;
        }
        self.is_store_full = match garbage {
            None | Some(Garbage::Compactable) => false,
            Some(Garbage::Retained) => {
                self.retained_since.get_or_insert_with(Instant::now).elapsed() > RETAINED_WAIT_MAX
            }
            // Compaction may have freed a segment between the two checks.
            Some(Garbage::None) => store.is_full(),
        };
        self.on_verdict();
    }

    /// Lets eviction go on for a while, if the status calls for it.
    pub(super) fn on_verdict(&mut self) {
        let live_bytes = self.tier.store.live_bytes();
        self.eviction_floor_bytes = live_bytes - percent_of(live_bytes, EVICTED_PERCENT_PER_CHECK);
    }

    /// Tells the other threads what they depend on.
    pub(super) fn publish(&mut self, live: &LiveSettings, estimate: &Estimate, offloads: u64) {
        let tier = self.tier;
        let usage = tier.store.usage();
        let capacity = capacity_bytes(&live.settings, live.maxmemory);
        // The default must not shrink with `maxmemory`, which is when more values need the tier.
        let may_shrink = live.settings.tier_size != 0;
        if capacity > usage.capacity_bytes || capacity < usage.capacity_bytes && may_shrink {
            tier.store.set_capacity(capacity);
        }
        // Patches give way before writes are refused.
        let lacks_memory = estimate.is_exhausted && !estimate.is_cache;
        tier.store.set_memory_bytes(if lacks_memory { 0 } else { live.maxmemory });
        let is_retained = self.is_store_full && self.retained_since.is_some();
        let spares_offloaded = if self.is_full() {
            is_retained && estimate.surplus_bytes > 0
        } else {
            estimate.spares_offloaded
        };
        tier.spares_offloaded.store(spares_offloaded, Ordering::Relaxed);
        tier.rare_value_bytes.store(estimate.rare_value_bytes, Ordering::Relaxed);
        tier.needs_writers.store(estimate.is_exhausted && !self.is_full(), Ordering::Relaxed);
        let status = if self.is_full() {
            TierStatus::Full
        } else if estimate.is_exhausted {
            TierStatus::Exhausted
        } else {
            TierStatus::Working
        };
        let is_stalled = self.is_stalled(live, status, (usage.written_bytes, offloads));
        tier.set_status(if is_stalled { TierStatus::Stalled } else { status }, estimate.is_cache);
        // This follows the status, so that no writer evicts or is refused for the previous one.
        tier.eviction_floor_bytes.store(self.eviction_floor_bytes, Ordering::Relaxed);
    }

    fn is_stalled(
        &mut self,
        live: &LiveSettings,
        status: TierStatus,
        progress: (u64, u64),
    ) -> bool {
        let tier = self.tier;
        let has_progressed = std::mem::replace(&mut self.progress, progress) != progress;
        let is_needed = tier.store.is_busy()
            || live.maxmemory > 0 && self.node.memory_counted() > live.maxmemory;
        let is_waiting = status == TierStatus::Working || tier.may_have_room_soon();
        if has_progressed || !is_needed || !is_waiting {
            self.progress_at = Instant::now();
        }
        let stall_time = match live.settings.disk_timeout_ms {
            0 => DEFAULT_STALL_TIME,
            timeout_ms => Duration::from_millis(timeout_ms),
        };
        tier.has_write_error() || self.progress_at.elapsed() > stall_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_above_its_usable_size_shrinks_in_step_with_its_writes() {
        let mut limit = CacheLimit::default();
        let mut update = |offloaded_bytes, usable_bytes| {
            let usage = Usage { live_bytes: 900, offloaded_bytes, ..Usage::default() };
            limit.update(true, &usage, usable_bytes)
        };
        assert_eq!(update(0, 2000), 2000);
        assert_eq!(update(0, 700), 900);
        assert_eq!(update(400, 700), 800);
        assert_eq!(update(4000, 700), 700);
    }
}
