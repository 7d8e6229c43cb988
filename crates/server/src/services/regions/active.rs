//! The node's state for active-active replication (docs/internals/active-active.md).

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use slotward_crdt::{Metadata, REGIONS_MAX, RegionId, Timestamp};
use slotward_regions::active::{ActiveMaster, Membership, Roster};
use slotward_topology::Features;
use slotward_types::UnixMillis;

use super::outbox::Outbox;

/// The RDB auxiliary field with a note. It occurs once per note.
pub(crate) const NOTE_AUX: &str = "slotward-crdt";

/// The value of [`ActiveState::time_limit`] while the other region's time is not known.
pub(crate) const NO_TIME_LIMIT: i64 = 0;

#[derive(Default)]
pub(crate) struct ActiveState {
    /// The membership in effect on this node.
    pub(crate) membership: ArcSwapOption<Membership>,
    /// Whether all sentinels have the feature `active-active-v2`.
    pub(crate) is_supported: AtomicBool,
    /// Allocated on first use.
    metadata: OnceLock<Metadata>,
    /// The latest time that the other region would accept, in Unix milliseconds (rule 15).
    pub(crate) time_limit: AtomicI64,
    /// The earliest expiry horizon of the slots that are neither stopped nor unconfirmed.
    pub(crate) expiry_horizon: AtomicI64,
    /// The earliest heartbeat of each region, and the earliest stable timestamp, in any of the master's
    /// slots. All of these are in Unix milliseconds.
    pub(crate) heard_at: [AtomicI64; REGIONS_MAX],
    pub(crate) stable_at: AtomicI64,
    pub(crate) conflicts: AtomicU64,
    /// The number of slots that wait for reports or a copy.
    pub(crate) unconfirmed: AtomicU64,
    /// The counts of slots at the master's last heartbeat.
    pub(crate) status: Mutex<ActiveMaster>,
    /// The roster that the master's links work with.
    pub(crate) roster: Mutex<Roster>,
    /// By region: the regions through which it was last reached.
    pub(crate) routes: Mutex<[Vec<RegionId>; REGIONS_MAX]>,
    pub(crate) outboxes: [Outbox; REGIONS_MAX],
    pub(crate) messages_dropped: AtomicU64,
}

impl ActiveState {
    pub(crate) fn set_features(&self, of_sentinels: Features) {
        self.is_supported
            .store(of_sentinels.includes(Features::ACTIVE_ACTIVE_V2), Ordering::Relaxed);
    }

    pub(crate) fn membership(&self) -> Option<Arc<Membership>> {
        self.membership.load_full()
    }

    /// See [`Membership::counted`].
    pub(crate) fn counted(&self) -> Vec<RegionId> {
        self.membership.load().as_deref().map(Membership::counted).unwrap_or_default()
    }

    pub(crate) fn metadata(&self) -> &Metadata {
        self.metadata.get_or_init(Metadata::default)
    }

    /// The metadata, if any slot has some.
    pub(crate) fn used_metadata(&self) -> Option<&Metadata> {
        self.metadata.get().filter(|metadata| !metadata.is_empty())
    }

    #[inline]
    pub(crate) fn metadata_bytes(&self) -> u64 {
        self.metadata.get().map_or(0, Metadata::bytes)
    }

    /// The timestamp for a write or a heartbeat. Timestamps never go back, so a clock that jumped
    /// ahead would otherwise stop the link until that time, even after it was corrected.
    pub(crate) fn timestamp(&self, now: UnixMillis) -> Timestamp {
        match self.time_limit.load(Ordering::Relaxed) {
            NO_TIME_LIMIT => Timestamp::at(now),
            limit => Timestamp::at(now.min(UnixMillis(limit))),
        }
    }
}
