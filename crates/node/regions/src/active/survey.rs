//! Sums up the state of a master's slots, for expiry, `INFO` and the region's other nodes.

use std::sync::atomic::Ordering;

use slotward_crdt::{Progress, REGIONS_MAX, RegionSet};
use slotward_engine::state::regions::Mode;
use slotward_regions::active::ActiveMaster;
use slotward_runtime::clock;
use slotward_topology::SlotRanges;
use slotward_types::{Slot, UnixMillis};

use super::session::Session;

/// The times of the slots that are furthest behind.
struct Earliest {
    /// See [`slotward_crdt::Clock::expiry_horizon`].
    horizon: UnixMillis,
    heard_at: [UnixMillis; REGIONS_MAX],
    stable_at: UnixMillis,
    /// The number of slots that are not confirmed.
    unconfirmed: usize,
}

impl Earliest {
    fn at(now: UnixMillis) -> Earliest {
        Earliest { horizon: now, heard_at: [now; REGIONS_MAX], stable_at: now, unconfirmed: 0 }
    }

    /// `expires` is whether keys expire in the background in the slots with this progress.
    fn add(&mut self, progress: &Progress, regions: &RegionSet, expires: bool) {
        for region in regions {
            let earliest = &mut self.heard_at[region.index()];
            *earliest = progress.heard[*region].millis().min(*earliest);
        }
        if expires {
            self.horizon = self.horizon.min(progress.heard.earliest(regions).millis());
        }
        self.stable_at = self.stable_at.min(progress.stable.millis());
    }
}

impl Session {
    fn problems(&self, unconfirmed: usize) -> Option<String> {
        let all = [&self.problem].into_iter().chain(self.peers.iter().map(|peer| &peer.problem));
        let mut problems: Vec<String> = all.filter_map(|problem| problem.lock().clone()).collect();
        if !problems.is_empty() && unconfirmed > 0 && self.peers.len() > 1 {
            problems.push(format!("{unconfirmed} slots exchange no writes until every region has answered or is removed"));
        }
        (!problems.is_empty()).then(|| problems.join("; "))
    }

    /// Publishes the state of the slots. Returns whether all of them have metadata.
    pub(super) fn publish(&self, owned: &SlotRanges, trusts_clock: bool) -> bool {
        let regions = &self.node.regions;
        if regions.gate().mode() != Mode::Leaving {
            self.leaving_since.set(None);
        } else if self.leaving_since.get().is_none() {
            self.leaving_since.set(Some(self.now()));
        }
        let mut status = ActiveMaster { slots: owned.count(), ..ActiveMaster::default() };
        let Some(Earliest { mut horizon, heard_at, stable_at, unconfirmed }) =
            self.survey(owned, &mut status)
        else {
            return false;
        };
        if trusts_clock {
            // A clock that is ahead must not end the TTLs of another region's clients.
            horizon = self.peer_times().fold(clock::unix_now(), UnixMillis::min);
        }
        regions.active.expiry_horizon.store(horizon.0, Ordering::Relaxed);
        for (published, at) in regions.active.heard_at.iter().zip(heard_at) {
            published.store(at.0, Ordering::Relaxed);
        }
        regions.active.unconfirmed.store(unconfirmed as u64, Ordering::Relaxed);
        *regions.stats.peer_error.lock() = self.problems(unconfirmed);
        let has_advanced =
            regions.active.stable_at.swap(stable_at.0, Ordering::Relaxed) < stable_at.0;
        if has_advanced && status.receiving == status.slots {
            *regions.stats.link_error.lock() = None;
        }
        let copying = status.copying;
        match (std::mem::replace(&mut *regions.active.status.lock(), status).copying, copying) {
            (0, 1..) => tracing::info!(
                "Copying {copying} slots from another region, which has data that they lack"
            ),
            (1.., 0) => tracing::info!("No slots are left to copy from other regions"),
            _ => {}
        }
        true
    }

    /// Counts the slots. Returns `None` if one has no metadata.
    fn survey(&self, owned: &SlotRanges, status: &mut ActiveMaster) -> Option<Earliest> {
        let mut stopped = self.stopped.borrow_mut();
        stopped.retain(|slot, _| owned.contains(*slot));
        status.stopped = stopped.len();
        let stopped: SlotRanges = stopped.keys().copied().collect();
        let mut running = owned.clone();
        running.remove(&stopped);
        let receivers: Vec<_> = self.peers.iter().map(|peer| peer.receiver.borrow()).collect();
        let is_receiving = |slot: &Slot| receivers.iter().any(|it| it.is_streaming(*slot));
        status.receiving = running.slots().filter(is_receiving).count();

        // Only the slots that had no heartbeat need a look of their own.
        let mut earliest = Earliest::at(clock::unix_now());
        let mut others = owned.clone();
        for (progress, slots) in self.last_heartbeat.borrow().iter() {
            earliest.add(progress, &self.regions, slots.intersects(&running));
            others.remove(slots);
        }
        let recovery = self.recovery.borrow();
        for slot in others.slots() {
            let clock = self.metadata().clock(slot)?;
            let expires = clock.is_confirmed() && running.contains(slot);
            earliest.add(&clock.progress, &self.regions, expires);
            earliest.unconfirmed += usize::from(!clock.is_confirmed());
            status.copying += usize::from(recovery.loss(slot, &clock, &self.regions).is_some());
        }

        let is_drained = |slot| {
            let since = self.leaving_since.get();
            since.is_some_and(|at| {
                self.metadata().clock(slot).is_some_and(|it| it.is_drained(&self.regions, at))
            })
        };
        if owned.slots().all(is_drained) {
            status.drained = owned.clone();
        }
        Some(earliest)
    }
}
