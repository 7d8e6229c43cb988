//! Keeps a master's metadata within its allowance while nothing becomes stable.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_crdt::{Note, Pruning, RegionId, SlotState, Vector};
use slotward_topology::SlotRanges;
use slotward_types::Slot;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::HEARTBEAT_INTERVAL;
use super::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The allowance is used in eighths. Metadata may keep six, the seventh starts the next sweep, and the
/// last is for the writes meanwhile.
const PARTS: u64 = 8;
const KEPT_PARTS: u64 = 6;
/// The work of one note, for which writers may have to wait.
const SLOTS_PER_NOTE: usize = 64;
const RECORDS_PER_SLOT: usize = 512;
/// While metadata displaces data, the next sweep comes after this time, to find what was deleted since.
const DISPLACING_INTERVAL: Duration = Duration::from_secs(1);
/// The tombstones that a region lacks are kept for it if it lags by no more than this.
const LAG_MS_MAX: i64 = 2000;

/// The tombstones that a sweep drops.
#[derive(Clone, Copy)]
enum Scope {
    /// Spares those that are still on their way to a region that keeps up.
    Received,
    /// That region then gets all keys of the slots, like one that was unreachable.
    All,
}

impl Session {
    pub(super) async fn keep_pruning(&self) {
        let active = &self.node.regions.active;
        // What the last sweep has left is the metadata of data that exists, and the held tombstones.
        let mut left = 0;
        let mut swept_at = Instant::now();
        loop {
            active.peak_data_bytes.fetch_max(self.node.keyspace.memory_used(), Ordering::Relaxed);
            let is_needed = self.node.is_cut_off();
            let part = self.node.metadata_allowance() / PARTS;
            let bytes = active.metadata_bytes();
            left = if is_needed { left.min(bytes) } else { 0 };
            // No key is evicted for held tombstones. Writes are refused before they exceed the allowance.
            let kept = || self.metadata().held_bytes().clamp(KEPT_PARTS * part, PARTS * part);
            let is_outdated = left > KEPT_PARTS * part && swept_at.elapsed() > DISPLACING_INTERVAL;
            if is_outdated || (is_needed && bytes > left.max(KEPT_PARTS * part) + part) {
                let _turn = self.pruning.lock().await;
                left = self.sweep(Scope::Received).await;
                // Tombstones must not displace data, even for a region that has only just fallen behind.
                if left > kept() {
                    left = self.sweep(Scope::All).await;
                }
                swept_at = Instant::now();
            }
            // Only a sweep frees what an eviction leaves behind. A cache that evicted for metadata as it
            // grows would therefore evict everything.
            active.displacing.store(left.saturating_sub(kept()), Ordering::Relaxed);
            sleep(if is_needed && bytes > part { POLL_INTERVAL } else { HEARTBEAT_INTERVAL }).await;
        }
    }

    /// Lets a sweep finish, since merges would add metadata faster than it could drop any.
    pub(super) async fn wait_for_sweep(&self) {
        drop(self.pruning.lock().await);
    }

    /// Returns the bytes that it has left. They exclude later writes to the slots that it has passed.
    async fn sweep(&self, scope: Scope) -> u64 {
        let owned: Vec<Slot> = self.owned_slots().slots().collect();
        let bytes_of = |slot: &Slot| self.metadata().read(*slot, SlotState::bytes);
        let mut left = 0;
        for chunk in owned.chunks(SLOTS_PER_NOTE) {
            let slots = SlotRanges::from_iter(chunk.iter().copied());
            let Pruning { until: end, known } = self.pruning(&slots, scope);
            loop {
                let until = end.min(self.metadata().pruning_horizon(&slots, RECORDS_PER_SLOT));
                {
                    let _barrier = self.worker.participant.enter();
                    if !self.is_writable() {
                        return left;
                    }
                    let pruning = Pruning { until, known: known.clone() };
                    self.node.log_note(Note::Prune(slots.clone(), pruning));
                }
                yield_now().await;
                if until == end {
                    break;
                }
            }
            left += chunk.iter().filter_map(bytes_of).sum::<u64>();
        }
        self.node.replication.wake();
        left
    }

    fn pruning(&self, slots: &SlotRanges, scope: Scope) -> Pruning {
        let now = self.now();
        let own = self.identity.region;
        let mut known: Vec<(RegionId, Vector)> =
            self.peers.iter().map(|it| (it.id, it.receiver.borrow().known_writes(slots))).collect();
        known.retain(|(_, writes)| now.millis().0 - writes[own].millis().0 <= LAG_MS_MAX);
        let current: Vec<RegionId> = known.iter().map(|(id, _)| *id).chain([own]).collect();
        let received = known.iter().map(|(_, writes)| writes.earliest(&current)).min();
        let until = match scope {
            Scope::Received => received.unwrap_or(now),
            Scope::All => now,
        };
        Pruning { until, known }
    }
}
