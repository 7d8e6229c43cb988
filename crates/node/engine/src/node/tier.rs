//! How a node's memory and its tier bear on each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use slotward_keyspace::{
    DbIndex, EncodingLimits, FreeMemory, Kind, SampledKey, Tiering, Value, ValueRef,
};
use slotward_rdb::ReadLimits;
use slotward_tier::{Heat, Store};

use crate::node::Node;
use crate::state::tier::{Tier, TierStatus};

/// Below this share of `maxmemory`, any value may enter memory.
pub(crate) const AMPLE_PERCENT: u64 = 85;
/// Above this share, values are offloaded.
pub const OFFLOAD_PERCENT: u64 = 90;
/// Above this share, a node that evicts nothing offloads its hottest values too.
pub const URGENT_PERCENT: u64 = 95;
/// Above this share, the rest is for the write buffers.
const TIGHT_PERCENT: u64 = 97;
/// Up to this share, a read may promote a hot value. Writers can keep memory just above the limit.
const PROMOTION_PERCENT_MAX: u64 = 103;
/// With this many uses, a value outlasts those that are written once for about 16 seconds.
const HOT_USES: usize = 3;

/// A share of `maxmemory`.
pub fn percent_of(bytes: u64, percent: u64) -> u64 {
    bytes / 100 * percent
}

impl Node {
    /// The tier, if there is one.
    #[inline]
    pub fn tier(&self) -> Option<&Tier> {
        self.tier.get().map(|tier| &**tier)
    }

    /// Opens the tier if there is a `tier-dir`. Call before any data is loaded.
    pub fn open_tier(self: &Arc<Self>) -> anyhow::Result<()> {
        let live = self.live.load();
        if live.settings.tier_dir.is_empty() {
            return Ok(());
        }
        let tier = Tier::open(&live.settings, live.maxmemory, &self.persistence.disk)?;
        assert!(self.tier.set(tier.clone()).is_ok(), "the tier is opened once");
        let tiering = NodeTiering { node: self.clone(), tier, toggle: AtomicBool::new(false) };
        self.keyspace.set_tiering(Arc::new(tiering));
        Ok(())
    }

    /// Whether there is a tier with this status.
    #[inline]
    pub(crate) fn is_tier(&self, status: TierStatus) -> bool {
        self.tier().is_some_and(|tier| tier.status() == status)
    }

    /// Whether memory is above `maxmemory`, and the tier has this status.
    #[inline]
    pub(crate) fn is_above_limit_with_tier(&self, status: TierStatus) -> bool {
        if !self.is_tier(status) {
            return false;
        }
        let maxmemory = self.live.load().maxmemory;
        maxmemory > 0 && self.memory_counted() > maxmemory && self.measure_memory() > maxmemory
    }

    /// The size of the values that the tier can be relied on to hold.
    pub fn tier_usable_bytes(&self) -> u64 {
        self.tier().map_or(0, |tier| tier.store.usable_bytes())
    }

    /// Whether a query or a blocked command reads the key's value where it cannot wait for the disk.
    pub fn must_stay_in_memory(&self, db: DbIndex, key: &[u8], kind: Kind) -> bool {
        let is_indexed =
            db == DbIndex(0) && matches!(kind, Kind::Hash | Kind::Json) && self.search.covers(key);
        is_indexed || self.tier().is_some_and(|tier| tier.pins.contains(key))
    }

    /// Whether the node may be part of an active region.
    ///
    /// # Errors
    /// If it has a tier, because merges read values in place.
    pub fn check_can_merge(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.tier().is_none(), "tier-dir is not supported in an active region");
        Ok(())
    }
}

struct NodeTiering {
    node: Arc<Node>,
    tier: Arc<Tier>,
    /// Makes `tier-offload-all` alternate between both kinds of reads.
    toggle: AtomicBool,
}

impl Tiering for NodeTiering {
    fn store(&self) -> &Store {
        &self.tier.store
    }

    fn value_bytes_min(&self) -> usize {
        self.node.live.load().settings.tier_value_min as usize
    }

    fn encode(&self, value: &ValueRef<'_>) -> Vec<u8> {
        slotward_rdb::dump(value, false)
    }

    fn decode(&self, bytes: &[u8], limits: &EncodingLimits) -> Value {
        slotward_rdb::restore(bytes, limits, ReadLimits::NONE)
            .expect("an authentic record holds what this process has encoded")
    }

    fn free_memory(&self) -> FreeMemory {
        let maxmemory = self.node.live.load().maxmemory;
        let used = self.node.memory_counted();
        if maxmemory == 0 || used < percent_of(maxmemory, AMPLE_PERCENT) {
            FreeMemory::Ample
        } else if self.tier.status() != TierStatus::Working {
            FreeMemory::None
        } else if used < percent_of(maxmemory, TIGHT_PERCENT) {
            FreeMemory::Tight
        } else {
            self.tier.wakeup.notify();
            FreeMemory::Soon
        }
    }

    fn is_above_limit(&self) -> bool {
        let maxmemory = self.node.live.load().maxmemory;
        maxmemory > 0 && self.node.measure_memory() > maxmemory + self.tier.store.queued_bytes()
    }

    fn mark_as_hot(&self, hash: u64) {
        let heat = self.tier.heat.get_or_init(|| Heat::new(self.node.live.load().maxmemory));
        (0..HOT_USES).for_each(|_| heat.record(hash));
    }

    /// A promotion displaces another value, and so costs a write. It pays only for a key that is used
    /// more than the ones being offloaded, which spares the disk when keys are read once.
    fn should_promote(&self, key: &SampledKey<'_>, hash: u64) -> bool {
        let NodeTiering { node, tier, toggle } = self;
        let live = node.live.load();
        if live.settings.tier_offload_all {
            return toggle.fetch_not(Ordering::Relaxed);
        }
        let is_below = |percent| node.memory_counted() < percent_of(live.maxmemory, percent);
        let score = tier.score(key, hash);
        let score_max = tier.promotion_score.load(Ordering::Relaxed);
        match self.free_memory() {
            FreeMemory::Ample => true,
            FreeMemory::Tight => score <= score_max,
            FreeMemory::Soon | FreeMemory::None => {
                let percent =
                    if tier.can_make_room() { PROMOTION_PERCENT_MAX } else { URGENT_PERCENT };
                score < score_max && is_below(percent)
            }
        }
    }
}
