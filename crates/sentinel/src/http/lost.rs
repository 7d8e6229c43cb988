//! What failovers lost, as a number that only grows.
//!
//! The topology remembers the last changes of master and forgets older ones, so their sum falls. What was lost before
//! this sentinel was first asked is not counted: after a restart it would look like a new loss.

use std::collections::BTreeMap;
use std::sync::Mutex;

use slotward_topology::{ShardId, Topology};
use slotward_types::Epoch;

/// By shard: the last change that is counted, and the sum.
#[derive(Debug, Default)]
pub(super) struct Lost(Mutex<Option<BTreeMap<ShardId, (Epoch, u64)>>>);

impl Lost {
    /// The bytes lost since the first call, by shard.
    pub(super) fn count(&self, topology: &Topology) -> BTreeMap<ShardId, u64> {
        let mut known = self.0.lock().expect("no holder of this lock panics");
        let is_first = known.is_none();
        let known = known.get_or_insert_default();
        known.retain(|id, _| topology.shards.contains_key(id));
        for (id, shard) in &topology.shards {
            let (counted, sum) = known.entry(*id).or_default();
            for takeover in shard.takeovers.iter().filter(|takeover| takeover.epoch > *counted) {
                *sum += if is_first { 0 } else { takeover.cut.lost_bytes() };
            }
            *counted = shard.takeovers.iter().map(|it| it.epoch).max().unwrap_or(*counted);
        }
        known.iter().map(|(id, (_, sum))| (*id, *sum)).collect()
    }
}
