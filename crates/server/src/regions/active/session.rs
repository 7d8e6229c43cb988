//! A master's part in its group, for one epoch: heartbeats, and the state that its links share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::ensure;
use slotward_crdt::{
    CLOCK_SKEW_MS_MAX, Identity, LinkId, Metadata, Note, Receiver, Recovery, RegionId, Timestamp,
    may_send,
};
use slotward_regions::active::{ActiveMaster, Membership};
use slotward_tasks::spawn_local;
use slotward_topology::SlotRanges;
use slotward_types::{NodeId, Slot};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::HEARTBEAT_INTERVAL;
use crate::execution::worker::Worker;
use crate::node::Node;
use crate::platform::clock;
use crate::regions::master::Master;
use crate::regions::protocol::SourceMaster;
use crate::services::regions::Mode;
use crate::services::regions::active::{NO_TIME_LIMIT, REGIONS, identity};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How far timestamps may lead the other region's clock. It leaves a margin for that region's
/// nodes to differ.
const TIME_LEAD_MS_MAX: i64 = CLOCK_SKEW_MS_MAX - 1000;

thread_local! {
    static CURRENT: RefCell<Weak<Session>> = const { RefCell::new(Weak::new()) };
}

pub(super) struct Session {
    pub(super) worker: Rc<Worker>,
    pub(super) node: Arc<Node>,
    master: Master,
    identity: Identity,
    pub(super) peer: RegionId,
    pub(super) receiver: RefCell<Receiver>,
    pub(super) recovery: RefCell<Recovery>,
    /// The other region's masters.
    pub(super) sources: RefCell<Vec<SourceMaster>>,
    /// The other region's Unix time in milliseconds, and when it arrived.
    pub(super) peer_time: Cell<Option<(i64, Instant)>>,
    /// Whether the last exchange got as far as a connection.
    pub(super) has_connected: Cell<bool>,
    /// The number of heartbeats so far.
    pub(super) heartbeats: Cell<u64>,
    /// Slots whose last delta did not fit in memory, and when it arrived.
    pub(super) stopped: RefCell<BTreeMap<Slot, Instant>>,
    /// Slots under a long hold. They take no part in heartbeats or reports.
    pub(super) busy: RefCell<SlotRanges>,
    /// Blank slots whose keys are in a rollback file.
    pub(super) saved: tokio::sync::Mutex<SlotRanges>,
    /// When this master first refused writes for a `leave`.
    leaving_since: Cell<Option<Timestamp>>,
}

/// Starts a session, which ends with the master's epoch or the membership.
pub(super) fn start(
    worker: &Rc<Worker>,
    master: Master,
    membership: &Membership,
) -> JoinHandle<()> {
    let peer = if membership.is_founder { RegionId::SECOND } else { RegionId::FOUNDER };
    let session = Rc::new(Session {
        worker: worker.clone(),
        node: master.node.clone(),
        master,
        identity: identity(membership),
        peer,
        receiver: RefCell::new(Receiver::new(peer, worker.node.regions.active.metadata())),
        recovery: RefCell::default(),
        sources: RefCell::default(),
        peer_time: Cell::default(),
        has_connected: Cell::default(),
        heartbeats: Cell::default(),
        stopped: RefCell::default(),
        busy: RefCell::default(),
        saved: tokio::sync::Mutex::default(),
        leaving_since: Cell::default(),
    });
    CURRENT.set(Rc::downgrade(&session));
    spawn_local(async move {
        tokio::select! {
            () = session.keep_exchanging() => {}
            () = session.run() => {}
        }
        let regions = &session.node.regions;
        regions.active.time_limit.store(NO_TIME_LIMIT, Ordering::Relaxed);
        regions.active.expiry_horizon.store(0, Ordering::Relaxed);
        regions.active.heard_at.store(0, Ordering::Relaxed);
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

    /// Whether the epoch and the membership last. Nothing is merged afterwards (rule 14).
    pub(super) fn is_current(&self) -> bool {
        let membership = self.node.regions.active.membership.load();
        self.master.is_current() && membership.as_deref().map(identity) == Some(self.identity)
    }

    pub(super) fn ensure_current(&self) -> anyhow::Result<()> {
        ensure!(self.is_current(), "the shard has a new master, or its region has left");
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
        self.is_writable() && !self.node.cluster.moves.is_handing_off()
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
        let mut links = BTreeMap::<NodeId, JoinHandle<()>>::new();
        let mut link_ids = (0..).map(LinkId);
        while self.is_current() {
            if let Some((time, at)) = self.peer_time.get() {
                let limit = time + at.elapsed().as_millis() as i64 + TIME_LEAD_MS_MAX;
                self.node.regions.active.time_limit.store(limit, Ordering::Relaxed);
            }
            let owned = self.heartbeat();
            if !self.publish(&owned) {
                let open = || {
                    self.node.log_note(Note::Open(self.owned_slots(), self.identity, self.now()))
                };
                crate::regions::run_if(&self.node, || self.may_change_clocks(), open).await;
            }
            links.retain(|_, task| !task.is_finished());
            for source in self.sources.borrow().iter().filter(|it| it.slots.intersects(&owned)) {
                links.entry(source.id).or_insert_with(|| {
                    let link = link_ids.next().expect("the range is endless");
                    spawn_local(self.clone().run_link(link, source.clone()))
                });
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Returns the owned slots.
    fn heartbeat(&self) -> SlotRanges {
        let _barrier = self.worker.participant.enter();
        let owned = self.owned_slots();
        if self.may_change_clocks() {
            let recovery = &mut self.recovery.borrow_mut();
            self.node.append_notes(&self.metadata().heartbeat(
                &self.idle_slots(),
                REGIONS,
                recovery,
                self.now(),
            ));
            self.heartbeats.update(|count| count + 1);
        }
        owned
    }

    /// Publishes the state of the slots. Returns whether all of them have metadata.
    fn publish(&self, owned: &SlotRanges) -> bool {
        let regions = &self.node.regions;
        if regions.gate().mode() == Mode::Leaving && self.leaving_since.get().is_none() {
            self.leaving_since.set(Some(self.now()));
        }
        let receiver = self.receiver.borrow();
        let recovery = self.recovery.borrow();
        let mut stopped = self.stopped.borrow_mut();
        stopped.retain(|slot, _| owned.contains(*slot));

        let mut status = ActiveMaster {
            slots: owned.count(),
            stopped: stopped.len(),
            ..ActiveMaster::default()
        };
        let mut horizon = clock::unix_now();
        let mut heard_at = horizon;
        let mut stable_at = horizon;
        let mut is_drained = true;
        for slot in owned.slots() {
            let Some(clock) = self.metadata().clock(slot) else { return false };
            heard_at = heard_at.min(clock.expiry_horizon(REGIONS));
            if clock.is_confirmed() && !stopped.contains_key(&slot) {
                horizon = horizon.min(clock.expiry_horizon(REGIONS));
            }
            stable_at = stable_at.min(clock.progress.stable.millis());
            status.receiving +=
                usize::from(receiver.is_streaming(slot) && !stopped.contains_key(&slot));
            status.copying += usize::from(recovery.loss(slot, &clock, REGIONS).is_some());
            is_drained &= self.leaving_since.get().is_some_and(|at| clock.is_drained(REGIONS, at));
        }
        if is_drained {
            status.drained = owned.clone();
        }
        regions.active.expiry_horizon.store(horizon.0, Ordering::Relaxed);
        regions.active.heard_at.store(heard_at.0, Ordering::Relaxed);
        let has_advanced =
            regions.active.stable_at.swap(stable_at.0, Ordering::Relaxed) < stable_at.0;
        if has_advanced && status.receiving == status.slots {
            *regions.stats.link_error.lock() = None;
        }
        let copying = status.copying;
        match (std::mem::replace(&mut *regions.active.status.lock(), status).copying, copying) {
            (0, 1..) => tracing::info!(
                "Copying {copying} slots from the other region, which has data that they lack"
            ),
            (1.., 0) => tracing::info!("No slots are left to copy from the other region"),
            _ => {}
        }
        true
    }
}
