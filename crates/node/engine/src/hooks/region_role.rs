//! Puts the region's role into effect: eras, paused or refused writes, and the age of reads.
//!
//! See docs/internals/cross-region.md.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_regions::active::Membership;
use slotward_regions::{Record, Region, Regions, Role};
use slotward_runtime::clock;
use slotward_topology::{NodeKind, SharedState, SlotRanges};
use slotward_types::{Epoch, Millis, Slot};

use crate::blocking;
use crate::node::Node;
use crate::node::positions::new_era;
use crate::state::regions::Mode;

const UNDECIDED: &str =
    "READONLY This region has offered the primary role to the other one, which does not answer";
const LEAVING: &str =
    "READONLY This region is leaving, and waits for the others to acknowledge its writes";
const INCOMPLETE: &str = "TRYAGAIN This shard is copying slots from the primary region";

impl Node {
    /// The cluster or group that the node is registered in.
    pub fn kind(&self) -> Option<NodeKind> {
        let map = self.cluster.slot_map.load();
        Some(map.topology().nodes.get(&map.me()?)?.kind.clone())
    }

    /// All slots that have positions in a region. A non-clustered group counts as slot 0, because
    /// its commands may span slots.
    pub fn region_slots(&self) -> SlotRanges {
        if self.is_cluster() { SlotRanges::full() } else { SlotRanges::from_iter([Slot::ZERO]) }
    }

    /// Those of [`Node::region_slots`] that the node's shard owns.
    pub fn shard_slots(&self) -> SlotRanges {
        let map = self.cluster.slot_map.load();
        match map.me().and_then(|me| map.topology().shard_of(me)) {
            _ if !self.is_cluster() => self.region_slots(),
            shard => shard.map(|shard| shard.slots.clone()).unwrap_or_default(),
        }
    }

    /// The shard's slots without a position.
    pub fn incomplete_slots(&self) -> SlotRanges {
        let mut slots = self.shard_slots();
        slots.remove(&self.regions.positioned.load());
        slots
    }

    /// Applies the regions in the Raft log.
    ///
    /// No command runs during the barrier action. Once it has applied `Yielding`, every earlier
    /// write is therefore in the log, and a checkpoint is final.
    pub async fn apply_regions(&self, shared: &SharedState) {
        let mut regions = Regions::decode(&shared.payload).unwrap_or_default();
        let region = self.kind().and_then(|kind| regions.pairs.remove(&kind));
        let membership = self.kind().and_then(|kind| regions.active.remove(&kind));
        let apply = || {
            self.set_region(region);
            self.set_membership(membership);
        };
        self.barrier.run(apply).await;
        self.regions.version.store(shared.version, Ordering::Release);
        self.regions.changed.send_replace(());
    }

    fn set_membership(&self, membership: Option<Membership>) {
        // `join` refuses such a node, but one may be added or reconfigured later.
        if membership.is_some()
            && let Err(error) = self.check_can_merge()
        {
            tracing::error!("exiting: {error}");
            std::process::exit(1);
        }
        let step = |membership: &Membership| (membership.identity(), membership.phase);
        let before = self.regions.active.membership.swap(membership.clone().map(Arc::new));
        if before.as_deref().map(step) == membership.as_ref().map(step) {
            return;
        }
        match &membership {
            Some(own) if own.phase.is_writable() => self.set_region_mode(Mode::Active),
            Some(_) => self.set_region_mode(Mode::Leaving),
            // The node may have missed the time between `leave` and `follow`.
            None if self.regions.region().is_some() => return,
            None => self.set_region_mode(Mode::Off),
        }
        tracing::info!("region role: {}", membership.map_or("none", |own| own.phase.name()));
        let role = self.role.load();
        if role.is_master() && role.epoch() > Epoch(0) {
            self.forget_other_groups();
        }
    }

    fn set_region(&self, region: Option<Region>) {
        let state = &self.regions;

        let before = state.region.swap(region.clone().map(Arc::new));
        let is_same_step = match (&before, &region) {
            (Some(before), Some(region)) => before.is_same_step(region),
            (None, None) => true,
            _ => false,
        };
        // A new address must neither begin an era nor turn `Undecided` back into a pause.
        if is_same_step {
            return;
        }
        if before.as_ref().map(|region| region.pair) != region.as_ref().map(|region| region.pair) {
            state.freshness.store(None);
        }
        let mode = match &region {
            None => Mode::Off,
            Some(Region { role: Role::Primary, .. }) => Mode::Primary,
            Some(Region { role: Role::Yielding, .. }) => Mode::Paused,
            Some(Region { peer_name, .. }) => {
                let text = format!(
                    "READONLY This region is a follower. Send writes to the primary region, {}",
                    peer_name.escape_debug()
                );
                let mut error = state.read_only_error.lock();
                // Admission errors are static, and the name changes only with `follow`.
                if *error != text {
                    *error = text.leak();
                }
                Mode::Follower
            }
        };
        tracing::info!(
            "region role: {}",
            region.as_ref().map_or("none", |region| region.role.name())
        );
        if mode == Mode::Follower && state.gate().mode() != mode {
            // A blocked command such as `BLPOP` would write when it wakes, which a follower must
            // not do.
            blocking::interrupt_all(self);
        }
        self.set_region_mode(mode);
        let role = self.role.load();
        // A replica gets the record from its master, and a node in epoch 0 is in no shard.
        if role.is_master() && role.epoch() > Epoch(0) {
            self.log_region_role();
        }
    }

    /// Call inside a barrier action.
    pub fn set_region_mode(&self, mode: Mode) {
        self.regions.set_mode(mode);
        self.pause.set_switching(mode == Mode::Paused);
    }

    /// Call on a new master, before its first write.
    pub async fn resume_regions(&self, epoch: Epoch) {
        // A new era begins before the first write, so that no two writes share a position.
        if self.regions.region().is_some() || self.regions.is_counting() {
            self.barrier.run(|| self.log_region_role()).await;
        }
        if self.regions.active.used_metadata().is_some() {
            self.barrier.run(|| self.resume_metadata(epoch)).await;
        }
    }

    /// Starts an era before a primary's master writes, or ends counting if there is no second
    /// region. Call inside a barrier action.
    ///
    /// An earlier master, in this region or the other, may have written units that this one lacks.
    /// In the same era, the next writes would take their positions, and the divergence would go
    /// unnoticed.
    pub fn log_region_role(&self) {
        match self.regions.gate().mode() {
            Mode::Primary => self.start_lineages(self.shard_slots()),
            Mode::Off | Mode::Active | Mode::Leaving if self.regions.is_counting() => {
                self.append_record(&Record::Stop);
                self.replace_positions(None, || ());
            }
            _ => {}
        }
    }

    /// Starts an era for these slots, with or without a position. Call inside a barrier action.
    pub fn start_lineages(&self, slots: SlotRanges) {
        self.append_record(&Record::Start(slots, new_era()));
    }

    /// The error replies for reads and for writes. A follower refuses reads while a slot has no
    /// position, because its keys may be missing.
    #[inline]
    pub(crate) fn region_refusals(
        &self,
        mode: Mode,
    ) -> (Option<&'static str>, Option<&'static str>) {
        match mode {
            Mode::Off | Mode::Primary | Mode::Paused | Mode::Active => (None, None),
            Mode::Leaving => (None, Some(LEAVING)),
            Mode::Undecided => (None, Some(UNDECIDED)),
            Mode::Follower => {
                let is_complete = self.regions.positioned.load().includes(&self.shard_slots());
                ((!is_complete).then_some(INCOMPLETE), Some(*self.regions.read_only_error.lock()))
            }
        }
    }

    /// In a follower: an upper bound on the age of the data in these slots, if known.
    pub fn region_lag(&self, slots: &SlotRanges) -> Option<Millis> {
        let freshness = self.regions.freshness.load();
        let region = self.regions.region.load();
        let freshness = freshness.as_ref()?;
        let region = region.as_ref()?;
        let is_valid = (freshness.epoch, freshness.term) == (self.role.load().epoch(), region.term)
            && freshness.slots.includes(slots);
        // The clock's readings are rounded down.
        is_valid.then(|| clock::boot_now().since(freshness.as_of) + Millis(1))
    }
}
