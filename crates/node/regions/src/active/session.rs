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
    CLOCK_SKEW_MS_MAX, Identity, LinkId, Metadata, Note, Progress, Receiver, Recovery, RegionId,
    Timestamp, may_send,
};
use slotward_engine::Node;
use slotward_engine::state::regions::active::NO_TIME_LIMIT;
use slotward_engine::state::regions::reads::ReadKey;
use slotward_engine::worker::Worker;
use slotward_regions::active::{ActiveMaster, Membership, Roster};
use slotward_runtime::clock;
use slotward_tasks::spawn_local;
use slotward_topology::SlotRanges;
use slotward_types::{NodeId, Slot, UnixMillis};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::HEARTBEAT_INTERVAL;
use crate::master::Master;
use crate::protocol::SourceMaster;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How far timestamps may lead the other region's clock. It leaves a margin for that region's
/// nodes to differ.
const TIME_LEAD_MS_MAX: i64 = CLOCK_SKEW_MS_MAX - 1000;
/// How long a heartbeat waits for a merge, before it goes on without its slots.
const MERGE_WAIT_MAX: Duration = Duration::from_secs(1);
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
    pub(super) identity: Identity,
    roster: Roster,
    /// The regions that must acknowledge a write, including this one.
    pub(super) regions: Vec<RegionId>,
    pub(super) peers: Vec<Rc<Peer>>,
    pub(super) recovery: RefCell<Recovery>,
    /// What holds up a change of the membership.
    pub(super) problem: Mutex<Option<String>>,
    /// The number of heartbeats so far.
    pub(super) heartbeats: Cell<u64>,
    /// What the last one has established, for the slots that had it.
    pub(super) last_heartbeat: RefCell<Vec<(Progress, SlotRanges)>>,
    /// The keys that clients have read before the last heartbeat.
    pub(super) reads: RefCell<Vec<ReadKey>>,
    /// Slots whose last delta did not fit in memory, and when it arrived.
    pub(super) stopped: RefCell<BTreeMap<Slot, Instant>>,
    /// The slots of each merge in progress. They take no part in heartbeats or reports.
    pub(super) busy: RefCell<Vec<SlotRanges>>,
    /// Held while many slots are merged, so that heartbeats get their turn.
    pub(super) merging: tokio::sync::Mutex<()>,
    /// Held during a sweep for tombstones.
    pub(super) pruning: tokio::sync::Mutex<()>,
    /// Blank slots whose keys are in a rollback file.
    pub(super) saved: tokio::sync::Mutex<SlotRanges>,
    /// When this master first refused writes for a `leave`.
    pub(super) leaving_since: Cell<Option<Timestamp>>,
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
        last_heartbeat: RefCell::default(),
        reads: RefCell::default(),
        stopped: RefCell::default(),
        busy: RefCell::default(),
        pruning: tokio::sync::Mutex::default(),
        merging: tokio::sync::Mutex::default(),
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
            () = session.keep_pruning() => {}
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
        regions.active.displacing.store(0, Ordering::Relaxed);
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

    /// Whether the epoch and the roster are unchanged. Nothing is merged once they change, so that
    /// a removed region's late writes cannot meet data whose metadata has been collected.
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
        slots.remove(&self.busy_slots());
        slots
    }

    pub(super) fn busy_slots(&self) -> SlotRanges {
        let mut all = SlotRanges::new();
        self.busy.borrow().iter().for_each(|slots| all.extend(slots));
        all
    }

    pub(super) fn is_busy(&self, slot: Slot) -> bool {
        self.busy.borrow().iter().any(|slots| slots.contains(slot))
    }

    /// Waits a while for a moment at which at most single slots are busy.
    pub(super) async fn wait_for_merges(&self) {
        drop(timeout(MERGE_WAIT_MAX, self.merging.lock()).await);
    }

    /// Whether writes become visible in their order across slots.
    pub(super) fn keeps_order(&self) -> bool {
        !self.node.is_cluster()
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

    /// Whether clocks may change without their slots' locks. During a handoff, the target would not
    /// learn of a new heartbeat, and could give a write an earlier timestamp than promised.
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

    /// Waits until the in-sync set holds the log so far. A message that was built just now may
    /// leave only then, so that a failover cannot take back what another region has received.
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
        let mut skips_heartbeat = false;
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
            self.wait_for_merges().await;
            // A heartbeat visits every slot, which is most of what an idle master does.
            skips_heartbeat = !skips_heartbeat && self.is_idle();
            let beats = trusts_clock && !skips_heartbeat;
            let owned = if beats { self.heartbeat() } else { self.owned_slots() };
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

    /// Whether nothing waits for the next heartbeat.
    fn is_idle(&self) -> bool {
        let active = &self.node.regions.active;
        active.metadata_bytes() == 0
            && active.unconfirmed.load(Ordering::Relaxed) == 0
            && !self.last_heartbeat.borrow().is_empty()
            && self.reads.borrow().is_empty()
    }

    /// The time by the clock of each other region that has ever replied.
    pub(super) fn peer_times(&self) -> impl Iterator<Item = UnixMillis> {
        let times = self.peers.iter().filter_map(|peer| peer.time.get());
        times.map(|(time, at)| UnixMillis(time + at.elapsed().as_millis() as i64))
    }

    /// If this master started while its clock was ahead, moves the versions of its unconfirmed
    /// slots back. The other regions would otherwise refuse their writes.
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
        self.last_heartbeat.take();
        if self.may_change_clocks() {
            let mut idle = owned.clone();
            idle.remove(&self.busy_slots());
            let recovery = &mut self.recovery.borrow_mut();
            let mut notes = self.metadata().heartbeat(&idle, &self.regions, recovery, self.now());
            self.node.append_notes(&notes);
            if let Some(Note::Advance(groups)) = notes.pop() {
                self.last_heartbeat.replace(groups);
            }
            self.reads.replace(self.node.regions.active.reads.take());
            self.heartbeats.update(|count| count + 1);
        }
        owned
    }
}
