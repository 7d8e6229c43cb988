//! A monotonic counter of bytes lost in failovers.
//!
//! The topology keeps only recent master changes, so their sum can decrease. Losses before the
//! first scrape are not counted: after a restart they would look new.

use std::collections::BTreeMap;
use std::sync::Mutex;

use slotward_topology::{ShardId, Topology};
use slotward_types::Epoch;

/// Per shard: the epoch of the last counted change, and the total.
#[derive(Debug, Default)]
pub(super) struct LostBytes(Mutex<Option<BTreeMap<ShardId, (Epoch, u64)>>>);

impl LostBytes {
    /// The bytes lost since the first call, by shard.
    pub(super) fn count(&self, topology: &Topology) -> BTreeMap<ShardId, u64> {
        let mut totals = self.0.lock().expect("the lock is not poisoned");
        let is_first = totals.is_none();
        let totals = totals.get_or_insert_default();
        totals.retain(|id, _| topology.shards.contains_key(id));
        for (id, shard) in &topology.shards {
            let (last_epoch, sum) = totals.entry(*id).or_default();
            for takeover in shard.takeovers.iter().filter(|takeover| takeover.epoch > *last_epoch) {
                *sum += if is_first { 0 } else { takeover.cut.lost_bytes() };
            }
            *last_epoch = shard.takeovers.iter().map(|it| it.epoch).max().unwrap_or(*last_epoch);
        }
        totals.iter().map(|(id, (_, sum))| (*id, *sum)).collect()
    }
}
