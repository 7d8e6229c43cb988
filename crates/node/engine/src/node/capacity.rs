//! How much data a node can hold. Replication, slot moves and regions ask here, so they need not know
//! whether it has a tier.

use slotward_config::MemoryPlan;

use crate::node::Node;
use crate::node::live::spare_memory;
use crate::state::tier::{Tier, TierStatus};

/// Why a node cannot take more data from another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CapacityError {
    /// Memory is above `maxmemory`, and nothing can be offloaded or evicted.
    #[error("memory and the tier are full; raise tier-size")]
    Full,
    /// The values that do not fit have nearly used up the memory of the machine or container.
    #[error("the tier is full, and memory has no room for more; raise tier-size, or free its disk")]
    Overflowing,
    /// The data have nearly used up the memory of the container.
    #[error("the container's memory has no room for more data; raise its limit")]
    ContainerFull,
    /// Memory is above `maxmemory`, and writes to the disk fail.
    #[error("memory is full, and the disk of tier-dir does not work")]
    Stalled,
    /// A read from the disk does not return.
    #[error("the disk of tier-dir does not respond")]
    Hung,
}

impl Node {
    /// The size of the keys and values, in memory and in the tier.
    pub fn data_bytes(&self) -> u64 {
        self.keyspace.memory_used() + self.tier().map_or(0, |tier| tier.store.live_bytes())
    }

    /// Whether values move to disk when memory is short, so that the data may be larger than it.
    #[inline]
    pub fn can_exceed_memory(&self) -> bool {
        self.tier().is_some()
    }

    /// Whether that works at present. Memory above `maxmemory` is then freed without an eviction.
    pub fn frees_memory_by_itself(&self) -> bool {
        self.is_tier(TierStatus::Working)
    }

    /// The size of the data that the node can be relied on to hold; 0 without a limit.
    pub fn capacity_bytes(&self) -> u64 {
        match self.live.load().maxmemory {
            0 => 0,
            maxmemory => maxmemory + self.tier_usable_bytes(),
        }
    }

    /// The memory that this much more data would need.
    pub fn memory_needed_for(&self, bytes: u64) -> u64 {
        let used = self.tier().map_or(0, |tier| tier.store.live_bytes());
        bytes.saturating_sub(self.tier_usable_bytes().saturating_sub(used))
    }

    /// The memory that it takes to keep values on disk, and to read them for waiting commands.
    pub(super) fn storage_buffer_bytes(&self) -> u64 {
        self.tier().map_or(0, Tier::buffer_bytes)
    }

    /// Whether the tier has reached its usable size, and has no room beyond it.
    pub fn is_storage_full(&self) -> bool {
        self.tier().is_some_and(|Tier { store, .. }| {
            store.is_full() && store.live_bytes() > store.usable_bytes()
        })
    }

    /// See [`CapacityError::Stalled`].
    pub fn is_storage_stalled(&self) -> bool {
        self.is_above_limit_with_tier(TierStatus::Stalled)
    }

    /// Fails if the data have nearly used up the container's memory or, with a full tier, the
    /// machine's. Data from another node may exceed `maxmemory`, but it can have many times that.
    pub fn check_overflow(&self) -> Result<(), CapacityError> {
        let live = self.live.load();
        let available = live.machine.available_memory();
        let limit = MemoryPlan::data_bytes_max(available)
            .max(live.maxmemory + spare_memory(&live.machine, live.maxmemory));
        if available == 0 || self.memory_counted() <= limit {
            return Ok(());
        }
        match self.tier() {
            Some(tier) if tier.store.is_full() => Err(CapacityError::Overflowing),
            None if live.machine.container_memory.is_some() => Err(CapacityError::ContainerFull),
            _ => Ok(()),
        }
    }

    /// Awaits `store`, which adds data and must be cancel safe, unless they cannot be held. `evict`
    /// returns whether eviction makes progress.
    pub async fn within_capacity<T>(
        &self,
        evict: impl FnOnce() -> bool,
        store: impl Future<Output = T>,
    ) -> Result<T, CapacityError> {
        let Some(tier) = self.tier() else {
            // A cache may only be behind with its evictions.
            if let Err(error) = self.check_overflow()
                && !evict()
            {
                return Err(error);
            }
            return Ok(store.await);
        };
        if self.is_storage_stalled() {
            return Err(CapacityError::Stalled);
        }
        if self.is_above_limit_with_tier(TierStatus::Full) && !evict() {
            return Err(CapacityError::Full);
        }
        tier.unless_hung(store, || true).await.ok_or(CapacityError::Hung)
    }
}
