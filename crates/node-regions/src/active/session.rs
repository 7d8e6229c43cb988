//! A master's part in its group, for one epoch and one roster: heartbeats, and the state that its
//! links share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::ensure;
use parking_lot::Mutex;
use slotward_crdt::{
    CLOCK_SKEW_MS_MAX, Identity, LinkId, Metadata, Note, REGIONS_MAX, Receiver, Recovery, RegionId,
    Timestamp, may_send,
};
use slotward_node::Node;
use slotward_node::execution::worker::Worker;
use slotward_node_base::platform::clock;
use slotward_node_base::services::regions::Mode;
use slotward_node_base::services::regions::active::NO_TIME_LIMIT;
use slotward_node_base::services::regions::reads::ReadKey;
use slotward_regions::active::{ActiveMaster, Membership, Roster};
use slotward_tasks::spawn_local;
use slotward_topology::SlotRanges;
use slotward_types::{NodeId, Slot, UnixMillis};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

use super::HEARTBEAT_INTERVAL;
use crate::master::Master;
use crate::protocol::SourceMaster;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How far timestamps may lead the other region's clock. It leaves a margin for that region's
/// nodes to differ.
const TIME_LEAD_MS_MAX: i64 = CLOCK_SKEW_MS_MAX - 1000;
/// How long a new session waits for another region's time before it trusts its own.
const TIME_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

thread_local! {
    static CURRENT: RefCell<Weak<Session>> = const { RefCell::new(Weak::new()) };
}

/// Another region.
pub(super) struct Peer {
    pub(super) id: RegionId,
    pub(super) name: String,
    pub(super) receiver: RefCell<Receiver>,
    /// Its masters.
    pub(super) sources: RefCell<Vec<SourceMaster>>,
    /// Its Unix time in milliseconds, and when that arrived.
    pub(super) time: Cell<Option<(i64, Instant)>>,
    /// Whether the last exchange succeeded.
    pub(super) is_reachable: Cell<bool>,
    pub(super) problem: Mutex<Option<String>>,
}

pub(super) struct Session {
    pub(super) worker: Rc<Worker>,
    pub(super) node: Arc<Node>,
    pub(super) master: Master,
    identity: Identity,
    roster: Roster,
    /// The regions that must acknowledge a write, including this one.
    pub(super) regions: Vec<RegionId>,
    peers: Vec<Rc<Peer>>,
    pub(super) recovery: RefCell<Recovery>,
    /// What holds up a change of the membership.
    pub(super) problem: Mutex<Option<String>>,
    /// The number of heartbeats so far.
    pub(super) heartbeats: Cell<u64>,
    /// The keys that clients have read before the last heartbeat.
    pub(super) reads: RefCell<Vec<ReadKey>>,
    /// Slots whose last delta did not fit in memory, and when it arrived.
    pub(super) stopped: RefCell<BTreeMap<Slot, Instant>>,
    /// Slots under a long hold. They take no part in heartbeats or reports.
    pub(super) busy: RefCell<SlotRanges>,
    /// Blank slots whose keys are in a rollback file.
    pub(super) saved: tokio::sync::Mutex<SlotRanges>,
    /// When this master first refused writes for a `leave`.
    leaving_since: Cell<Option<Timestamp>>,
}

/// Starts a session, which ends with the master's epoch or when the members change. All links and
/// reports thus belong to one set of regions.
pub(super) fn start(
    worker: &Rc<Worker>,
    master: Master,
    membership: &Membership,
) -> JoinHandle<()> {
    let active = &worker.node.regions.active;
    let peers = membership.peers().map(|member| Peer {
        id: member.id,
        name: member.name.clone(),
        receiver: RefCell::new(Receiver::new(member.id, active.metadata())),
        sources: RefCell::default(),
        time: Cell::default(),
        is_reachable: Cell::default(),
        problem: Mutex::default(),
    });
    *active.roster.lock() = membership.roster().collect();
    let session = Rc::new(Session {
        worker: worker.clone(),
        node: master.node.clone(),
        master,
        identity: membership.identity(),
        roster: membership.roster().collect(),
        regions: membership.counted(),
        peers: peers.map(Rc::new).collect(),
        recovery: RefCell::default(),
        problem: Mutex::default(),
        heartbeats: Cell::default(),
        reads: RefCell::default(),
        stopped: RefCell::default(),
        busy: RefCell::default(),
        saved: tokio::sync::Mutex::default(),
        leaving_since: Cell::default(),
    });
    CURRENT.set(Rc::downgrade(&session));
    spawn_local(async move {
        let mut exchanges = JoinSet::new();
        for peer in &session.peers {
            exchanges.spawn_local(session.clone().keep_exchanging(peer.clone()));
        }
        tokio::select! {
            () = session.keep_coordinating() => {}
            () = session.run() => {}
        }
        drop(exchanges);
        // The next session would not know that a slot is still being merged.
        while !session.busy.borrow().is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        let regions = &session.node.regions;
        regions.active.time_limit.store(NO_TIME_LIMIT, Ordering::Relaxed);
        regions.active.expiry_horizon.store(0, Ordering::Relaxed);
        regions.active.heard_at.iter().for_each(|at| at.store(0, Ordering::Relaxed));
        regions.active.unconfirmed.store(0, Ordering::Relaxed);
        regions.active.stable_at.store(0, Ordering::Relaxed);
        *regions.active.status.lock() = ActiveMaster::default();
        *regions.stats.peer_error.lock() = None;
        *regions.stats.link_error.lock() = None;
    })
}

impl Session {
    /// The running session. Call on the applier thread.
    pub(super) fn current() -> Option<Rc<Session>> {
        CURRENT.with_borrow(Weak::upgrade).filter(|session| session.is_current())
    }

    /// Whether the epoch and the roster last. Nothing is merged afterwards (rule 14).
    pub(super) fn is_current(&self) -> bool {
        let membership = self.node.regions.active.membership.load();
        let is_same = |own: &Membership| {
            own.identity() == self.identity && own.roster().eq(self.roster.iter().copied())
        };
        self.master.is_current() && membership.as_deref().is_some_and(is_same)
    }

    pub(super) fn ensure_current(&self) -> anyhow::Result<()> {
        ensure!(self.is_current(), "the shard has a new master, or the regions have changed");
        Ok(())
    }

    pub(super) fn metadata(&self) -> &Metadata {
        self.node.regions.active.metadata()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.node.regions.active.timestamp(clock::unix_now())
    }

    pub(super) fn owned_slots(&self) -> SlotRanges {
        if !self.node.is_cluster() {
            return SlotRanges::full();
        }
        let mut slots = self.node.shard_slots();
        let hidden = slots.slots().filter(|slot| !self.node.owns(*slot)).collect();
        slots.remove(&hidden);
        slots
    }

    /// The owned slots whose clocks may change.
    pub(super) fn idle_slots(&self) -> SlotRanges {
        let mut slots = self.owned_slots();
        slots.remove(&self.busy.borrow());
        slots
    }

    /// Whether the log may grow. Stable inside the barrier, except for the lease.
    pub(super) fn is_writable(&self) -> bool {
        let node = &self.node;
        self.is_current()
            && self.master.may_append()
            && !node.pause.blocks(true)
            && !node.persistence.loading.is_active()
            && !node.process.shutdown.is_stopping()
            && node.persistence.aof.write_error().is_none()
    }

    /// Whether clocks may change without their slots' locks. During a handoff, the target would
    /// not learn of it (rule 18).
    pub(super) fn may_change_clocks(&self) -> bool {
        // A slot may have arrived from a master that already counts a new region.
        let committed = self.node.cluster.slot_map.load().topology().regions.version;
        self.is_writable()
            && !self.node.cluster.moves.is_handing_off()
            && self.node.regions.version.load(Ordering::Acquire) >= committed
    }

    pub(super) async fn wait_until(&self, condition: impl Fn() -> bool) -> anyhow::Result<()> {
        while !condition() {
            self.ensure_current()?;
            self.node.replication.wake();
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits for the AOF as a client would, so that a slow disk slows the links.
    pub(super) async fn wait_for_disk(&self) -> anyhow::Result<()> {
        let end = self.node.replication.offset();
        self.wait_until(|| !self.node.persistence.aof.holds_replies(end)).await
    }

    /// Rule 1: waits until a message that was built just now may leave.
    pub(super) async fn wait_replicated(&self) -> anyhow::Result<()> {
        let end = self.node.replication.offset();
        self.wait_for_disk().await?;
        self.master.wait_for_in_sync_set(end, may_send).await?;
        self.ensure_current()
    }

    async fn run(self: &Rc<Self>) {
        let mut links = BTreeMap::<(RegionId, NodeId), JoinHandle<()>>::new();
        let mut link_ids = (0..).map(LinkId);
        let started_at = Instant::now();
        while self.is_current() {
            // One region with a slow clock must not hold back the timestamps for the others.
            let latest = self.peer_times().max();
            if let Some(time) = latest {
                let limit = time.0 + TIME_LEAD_MS_MAX;
                self.node.regions.active.time_limit.store(limit, Ordering::Relaxed);
                self.correct_start().await;
            }
            // Neither a heartbeat nor an expiry can be taken back if the clock is ahead.
            let trusts_clock = latest.is_some() || started_at.elapsed() > TIME_CHECK_TIMEOUT;
            let owned = if trusts_clock { self.heartbeat() } else { self.owned_slots() };
            if !self.publish(&owned, trusts_clock) {
                let open = || {
                    self.node.log_note(Note::Open(self.owned_slots(), self.identity, self.now()))
                };
                crate::run_if(&self.node, || self.may_change_clocks(), open).await;
            }
            links.retain(|_, task| !task.is_finished());
            for peer in self.peers.iter().filter(|peer| peer.is_reachable.get()) {
                for source in peer.sources.borrow().iter().filter(|it| it.slots.intersects(&owned))
                {
                    links.entry((peer.id, source.id)).or_insert_with(|| {
                        let link = link_ids.next().expect("the range is endless");
                        spawn_local(self.clone().run_link(peer.clone(), link, source.clone()))
                    });
                }
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// The time by the clock of each other region that has ever replied.
    fn peer_times(&self) -> impl Iterator<Item = UnixMillis> {
        let times = self.peers.iter().filter_map(|peer| peer.time.get());
        times.map(|(time, at)| UnixMillis(time + at.elapsed().as_millis() as i64))
    }

    /// Rule 29: forgets a start at a time that the other regions would refuse.
    async fn correct_start(&self) {
        let metadata = self.metadata();
        let is_due = || {
            self.node.regions.active.unconfirmed.load(Ordering::Relaxed) > 0
                && self.may_change_clocks()
                && metadata.has_started_ahead(&self.idle_slots(), self.now())
        };
        let correct = || {
            tracing::warn!("The clock was ahead of the other regions' when this master started");
            // In one transaction, since the first note of a slot drops its records.
            let notes = metadata.correct_start(&self.idle_slots(), self.now());
            for note in &notes {
                metadata.apply(note);
            }
            self.node.append_notes(&notes);
        };
        crate::run_if(&self.node, is_due, correct).await;
    }

    /// Returns the owned slots.
    fn heartbeat(&self) -> SlotRanges {
        let _barrier = self.worker.participant.enter();
        let owned = self.owned_slots();
        if self.may_change_clocks() {
            let recovery = &mut self.recovery.borrow_mut();
            self.node.append_notes(&self.metadata().heartbeat(
                &self.idle_slots(),
                &self.regions,
                recovery,
                self.now(),
            ));
            self.reads.replace(self.node.regions.active.reads.take());
            self.heartbeats.update(|count| count + 1);
        }
        owned
    }

    fn problems(&self, unconfirmed: usize) -> Option<String> {
        let all = [&self.problem].into_iter().chain(self.peers.iter().map(|peer| &peer.problem));
        let mut problems: Vec<String> = all.filter_map(|problem| problem.lock().clone()).collect();
        if !problems.is_empty() && unconfirmed > 0 && self.peers.len() > 1 {
            problems.push(format!("{unconfirmed} slots exchange no writes until every region has answered or is removed"));
        }
        (!problems.is_empty()).then(|| problems.join("; "))
    }

    /// Publishes the state of the slots. Returns whether all of them have metadata.
    fn publish(&self, owned: &SlotRanges, trusts_clock: bool) -> bool {
        let regions = &self.node.regions;
        if regions.gate().mode() != Mode::Leaving {
            self.leaving_since.set(None);
        } else if self.leaving_since.get().is_none() {
            self.leaving_since.set(Some(self.now()));
        }
        let receivers: Vec<_> = self.peers.iter().map(|peer| peer.receiver.borrow()).collect();
        let recovery = self.recovery.borrow();
        let mut stopped = self.stopped.borrow_mut();
        stopped.retain(|slot, _| owned.contains(*slot));

        let mut status = ActiveMaster {
            slots: owned.count(),
            stopped: stopped.len(),
            ..ActiveMaster::default()
        };
        let mut horizon = clock::unix_now();
        let mut heard_at = [horizon; REGIONS_MAX];
        let mut unconfirmed = 0;
        let mut stable_at = horizon;
        let mut is_drained = true;
        for slot in owned.slots() {
            let Some(clock) = self.metadata().clock(slot) else { return false };
            for region in &self.regions {
                let earliest = &mut heard_at[region.index()];
                *earliest = clock.progress.heard[*region].millis().min(*earliest);
            }
            unconfirmed += usize::from(!clock.is_confirmed());
            if clock.is_confirmed() && !stopped.contains_key(&slot) {
                horizon = horizon.min(clock.expiry_horizon(&self.regions));
            }
            stable_at = stable_at.min(clock.progress.stable.millis());
            status.receiving += usize::from(
                receivers.iter().any(|it| it.is_streaming(slot)) && !stopped.contains_key(&slot),
            );
            status.copying += usize::from(recovery.loss(slot, &clock, &self.regions).is_some());
            is_drained &=
                self.leaving_since.get().is_some_and(|at| clock.is_drained(&self.regions, at));
        }
        if is_drained {
            status.drained = owned.clone();
        }
        if trusts_clock && regions.active.has_v3() {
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
}
