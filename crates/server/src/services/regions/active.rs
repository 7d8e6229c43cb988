//! The node's state for active-active replication (docs/internals/active-active.md).

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use slotward_crdt::{Identity, Metadata, RegionId, RegionSet, Timestamp};
use slotward_regions::active::{ActiveMaster, Membership};
use slotward_topology::Features;
use slotward_types::UnixMillis;

/// The RDB auxiliary field with a note. It occurs once per note.
pub(crate) const NOTE_AUX: &str = "slotward-crdt";
/// The regions of a group.
pub(crate) const REGIONS: &RegionSet = &[RegionId::FOUNDER, RegionId::SECOND];
/// The value of [`ActiveState::time_limit`] while the other region's time is not known.
pub(crate) const NO_TIME_LIMIT: i64 = 0;

pub(crate) fn identity(membership: &Membership) -> Identity {
    let region = if membership.is_founder { RegionId::FOUNDER } else { RegionId::SECOND };
    Identity { group: membership.group, region }
}

#[derive(Default)]
pub(crate) struct ActiveState {
    /// The membership in effect on this node.
    pub(crate) membership: ArcSwapOption<Membership>,
    /// Whether all sentinels have the feature `active-active`.
    pub(crate) is_supported: AtomicBool,
    /// Allocated on first use.
    metadata: OnceLock<Metadata>,
    /// The latest time that the other region would accept, in Unix milliseconds (rule 15).
    pub(crate) time_limit: AtomicI64,
    /// The earliest expiry horizon of the slots that are neither stopped nor unconfirmed.
    pub(crate) expiry_horizon: AtomicI64,
    /// The earliest heartbeat and stable timestamp of all of the master's slots. All three are in
    /// Unix milliseconds.
    pub(crate) heard_at: AtomicI64,
    pub(crate) stable_at: AtomicI64,
    pub(crate) conflicts: AtomicU64,
    /// The counts of slots at the master's last heartbeat.
    pub(crate) status: Mutex<ActiveMaster>,
}

impl ActiveState {
    pub(crate) fn set_features(&self, of_sentinels: Features) {
        self.is_supported.store(of_sentinels.includes(Features::ACTIVE_ACTIVE), Ordering::Relaxed);
    }

    pub(crate) fn membership(&self) -> Option<Arc<Membership>> {
        self.membership.load_full()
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
