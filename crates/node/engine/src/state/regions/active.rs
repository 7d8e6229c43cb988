//! The node's state for active-active replication (docs/internals/active-active.md).

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use slotward_crdt::{Metadata, REGIONS_MAX, RegionId, Timestamp};
use slotward_regions::active::{ActiveMaster, Membership, Roster};
use slotward_types::UnixMillis;

use super::outbox::Outbox;
use super::reads::Reads;

/// The RDB auxiliary field with a note. It occurs once per note.
pub const NOTE_AUX: &str = "slotward-crdt";

/// The value of [`ActiveState::time_limit`] while the other region's time is not known.
pub const NO_TIME_LIMIT: i64 = 0;

/// The node's state as part of an active region.
#[derive(Default)]
pub struct ActiveState {
    /// The membership in effect on this node.
    pub membership: ArcSwapOption<Membership>,
    /// Allocated on first use.
    metadata: OnceLock<Metadata>,
    /// The latest time that the other region would accept, in Unix milliseconds. It stops a link
    /// whose timestamps are too far ahead, so that a wrong clock does not spread.
    pub time_limit: AtomicI64,
    /// The time up to which keys expire in the background: that of the slowest region's clock.
    pub expiry_horizon: AtomicI64,
    /// The earliest heartbeat of each region in any of the master's slots, in Unix milliseconds.
    pub heard_at: [AtomicI64; REGIONS_MAX],
    /// The earliest stable timestamp in any of those slots, in Unix milliseconds.
    pub stable_at: AtomicI64,
    /// Concurrent changes that were merged.
    pub conflicts: AtomicU64,
    /// The number of slots that wait for reports or a copy.
    pub unconfirmed: AtomicU64,
    /// The counts of slots at the master's last heartbeat.
    pub status: Mutex<ActiveMaster>,
    /// The roster that the master's links work with.
    pub roster: Mutex<Roster>,
    /// By region: the regions through which it was last reached.
    pub routes: Mutex<[Vec<RegionId>; REGIONS_MAX]>,
    /// The published messages that wait for each other region.
    pub outboxes: [Outbox; REGIONS_MAX],
    /// Published messages that another region did not get.
    pub messages_dropped: AtomicU64,
    /// The keys that the other regions must not take for unused.
    pub reads: Reads,
    /// The metadata that exceeds its allowance even after pruning, in bytes.
    pub displacing: AtomicU64,
    /// The most data that the node has had as a master.
    pub peak_data_bytes: AtomicU64,
}

impl ActiveState {
    /// The region's membership, if it is active.
    pub fn membership(&self) -> Option<Arc<Membership>> {
        self.membership.load_full()
    }

    /// See [`Membership::counted`].
    pub fn counted(&self) -> Vec<RegionId> {
        self.membership.load().as_deref().map(Membership::counted).unwrap_or_default()
    }

    /// The metadata of recent changes.
    pub fn metadata(&self) -> &Metadata {
        self.metadata.get_or_init(Metadata::default)
    }

    /// The metadata, if any slot has some.
    pub fn used_metadata(&self) -> Option<&Metadata> {
        self.metadata.get().filter(|metadata| !metadata.is_empty())
    }

    /// The memory that the metadata use.
    #[inline]
    pub fn metadata_bytes(&self) -> u64 {
        self.metadata.get().map_or(0, Metadata::bytes)
    }

    /// The part of that memory for which no keys are evicted.
    #[inline]
    pub fn uncounted_bytes(&self) -> u64 {
        let Some(bytes) = self.metadata.get().map(Metadata::bytes) else { return 0 };
        bytes.saturating_sub(self.displacing.load(Ordering::Relaxed))
    }

    /// The other part, which counts like keys.
    pub fn displacing_bytes(&self) -> u64 {
        self.metadata_bytes().min(self.displacing.load(Ordering::Relaxed))
    }

    /// The timestamp for a write or a heartbeat. Timestamps never go back, so a clock that jumped
    /// ahead would otherwise stop the link until that time, even after it was corrected.
    pub fn timestamp(&self, now: UnixMillis) -> Timestamp {
        match self.time_limit.load(Ordering::Relaxed) {
            NO_TIME_LIMIT => Timestamp::at(now),
            limit => Timestamp::at(now.min(UnixMillis(limit))),
        }
    }
}
