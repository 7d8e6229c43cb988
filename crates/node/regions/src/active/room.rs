//! The memory that merges may use.

use std::rc::Rc;

use slotward_engine::Node;
use slotward_engine::memory::eviction::{self, MemoryStatus};
use slotward_engine::worker::Worker;
use tokio::task::yield_now;

/// Merges may exceed `maxmemory` by this fraction, since both regions fill up at the same time.
const MARGIN_DIVISOR: u64 = 10;
/// The most deltas that wait for the rest of their step. Clients wait while it is merged.
const STEP_BYTES_MAX: u64 = 128 << 20;
/// While it is merged, a delta is also held as commands, data, metadata, notes and a part of the log.
const MERGE_BYTES_PER_BYTE: u64 = 8;
/// Even a full node takes steps of this fraction of `maxmemory`.
const FULL_STEP_DIVISOR: u64 = 32;

/// The memory up to which deltas are merged, if there is a limit.
fn limit(node: &Node) -> Option<u64> {
    let maxmemory = node.live.load().maxmemory;
    let active = &node.regions.active;
    // Metadata must not stop the merges that would let it be collected.
    (maxmemory > 0).then(|| maxmemory + maxmemory / MARGIN_DIVISOR + active.displacing_bytes())
}

fn is_within(node: &Node, limit: u64) -> bool {
    node.memory_counted() <= limit || node.measure_memory() <= limit
}

/// The size of the deltas that a link may keep in memory, in order to make one step of them.
pub(super) fn step_bytes_max(node: &Node) -> usize {
    let Some(limit) = limit(node) else { return STEP_BYTES_MAX as usize };
    let by_room = limit.saturating_sub(node.memory_counted()) / MERGE_BYTES_PER_BYTE;
    let when_full = node.live.load().maxmemory / FULL_STEP_DIVISOR;
    by_room.max(when_full).min(STEP_BYTES_MAX) as usize
}

/// What was known about the memory before some deltas were merged.
#[derive(Clone, Copy)]
pub(super) struct Room {
    may_evict: bool,
    /// Whether the deltas are admitted together, like the commands of a transaction.
    is_granted: bool,
}

impl Room {
    /// Evicts as a client's write would.
    pub(super) async fn make(worker: &Rc<Worker>, is_one_step: bool) -> Room {
        let node = &worker.node;
        let live = node.live.load_full();
        let mut may_evict = live.eviction_policy.is_some();
        while live.maxmemory > 0 && node.memory_counted() > live.maxmemory {
            match eviction::evict_slice(worker) {
                MemoryStatus::Evicting => yield_now().await,
                MemoryStatus::Available => break,
                MemoryStatus::Waiting | MemoryStatus::Full => {
                    may_evict = false;
                    break;
                }
            }
        }
        let is_granted = is_one_step && limit(node).is_none_or(|limit| is_within(node, limit));
        Room { may_evict, is_granted }
    }

    /// A delta that removes as much as it adds always fits. Like a client's write, any other is admitted
    /// by the memory before it.
    pub(super) fn admits(self, node: &Node, added_bytes: u64) -> bool {
        let Some(limit) = limit(node).filter(|_| added_bytes > 0) else { return true };
        (self.may_evict && added_bytes < node.live.load().maxmemory)
            || (added_bytes < limit && (self.is_granted || is_within(node, limit)))
    }
}
