//! How recent the data of a master's possible successors are.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_failover::HighWater;
use slotward_replication::Timeline;
use slotward_runtime::clock;
use slotward_topology::Member;
use slotward_types::{Epoch, Millis, ReplOffset};

/// The progress of the slowest member of the in-sync set. Unlike the high-water mark of in-sync
/// writes, it never depends on the members' disks.
#[derive(Debug, Default)]
pub struct SuccessorLag {
    state: Mutex<State>,
    /// Every member has applied the log up to here.
    applied_offset: AtomicU64,
    /// Every member has all writes that were made before this time, on the monotonic clock.
    complete_as_of: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    applied: HighWater,
    timeline: Timeline,
}

impl SuccessorLag {
    /// Sets the members that could be promoted.
    pub(crate) fn set_members(&self, epoch: Epoch, members: Vec<Member>) {
        let mut state = self.state.lock();
        // A new master starts the count, and so does its first possible successor.
        if epoch != state.applied.epoch() || state.applied.required_replicas().is_empty() {
            state.timeline = Timeline::default();
            self.complete_as_of.store(clock::boot_now().0, Ordering::Relaxed);
        }
        state.applied.set_required(epoch, members);
        self.applied_offset.store(state.applied.mark().0, Ordering::Relaxed);
    }

    /// Records the offset that a replica has applied, while the log ends at `end`.
    pub fn on_ack(&self, epoch: Epoch, from: Member, offset: ReplOffset, end: ReplOffset) {
        let mut state = self.state.lock();
        let now = clock::boot_now();
        state.applied.on_ack(epoch, from, offset);
        let applied_offset = state.applied.mark();
        state.timeline.record(now, end);
        let reached_at = state.timeline.advance(applied_offset);
        let complete_as_of = if applied_offset >= end { Some(now) } else { reached_at };
        if let Some(time) = complete_as_of {
            self.complete_as_of.fetch_max(time.0, Ordering::Relaxed);
        }
        self.applied_offset.store(applied_offset.0, Ordering::Relaxed);
    }

    /// Whether a member lacks the log up to this offset.
    #[inline]
    pub(crate) fn is_behind(&self, offset: ReplOffset) -> bool {
        self.applied_offset.load(Ordering::Relaxed) < offset.0
    }

    /// An upper bound on the age of the oldest write that a member lacks.
    #[inline]
    pub(crate) fn lag(&self) -> Millis {
        clock::boot_now().since(Millis(self.complete_as_of.load(Ordering::Relaxed)))
    }
}
