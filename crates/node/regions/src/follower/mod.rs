//! A follower's master: keeps a link to each source master of its slots, and starts copies.
//!
//! **Invariant:** tasks end by themselves and are never aborted, so no unit is applied in part.

mod apply;
mod batch;
mod copy;
mod link;
mod surplus;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use anyhow::bail;
use slotward_engine::Node;
use slotward_engine::state::regions::Freshness;
use slotward_engine::worker::Worker;
use slotward_regions::status::Progress;
use slotward_regions::{LinkId, Receiver, Region};
use slotward_runtime::clock;
use slotward_tasks::spawn_local;
use slotward_topology::SlotRanges;
use slotward_types::NodeId;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::connection::Connection;
use super::master::{Master, OwnershipWatch};
use super::protocol::SourceMaster;
use super::{TICK, dial};

/// Maximum number of slots per copy. A failed copy is repeated as a whole.
const COPY_SLOTS_MAX: usize = 1024;

/// The follower's state, for one epoch and term.
pub(super) struct Follower {
    worker: Rc<Worker>,
    node: Arc<Node>,
    master: Master,
    region: Region,
    receiver: RefCell<Receiver>,
    sources: RefCell<Vec<SourceMaster>>,
    ownership: RefCell<OwnershipWatch>,
    /// The number of batches that are applied but not logged yet.
    running_batches: Cell<usize>,
    /// The slots that the receiver knows.
    owned: RefCell<SlotRanges>,
    /// The size of the last copy that did not fit, and when it was refused.
    refused_copy: Cell<Option<(u64, Instant)>>,
    /// Whether the disk has had no room for a copy.
    lacks_disk: Cell<bool>,
    /// Copies are installed one at a time, so that each sees the memory of the previous ones.
    installing: tokio::sync::Mutex<()>,
    /// The last logged reason for stopping slots.
    last_stop: RefCell<Vec<String>>,
}

impl Follower {
    pub(super) fn start(worker: &Rc<Worker>, master: &Master, region: &Region) -> Rc<Follower> {
        let follower = Rc::new(Follower {
            worker: worker.clone(),
            node: master.node.clone(),
            master: master.clone(),
            region: region.clone(),
            receiver: RefCell::default(),
            sources: RefCell::default(),
            ownership: RefCell::default(),
            running_batches: Cell::default(),
            owned: RefCell::default(),
            refused_copy: Cell::default(),
            lacks_disk: Cell::default(),
            installing: tokio::sync::Mutex::default(),
            last_stop: RefCell::default(),
        });
        spawn_local(follower.clone().run());
        follower
    }

    /// Whether the epoch and the term last. A takeover raises the term, which is what keeps the old
    /// primary's units out of the new one.
    pub(super) fn is_current(&self) -> bool {
        self.master.is_current()
            && self
                .node
                .regions
                .region()
                .is_some_and(|own| own.pair == self.region.pair && own.term == self.region.term)
    }

    pub(super) fn set_sources(&self, sources: Vec<SourceMaster>) {
        self.sources.replace(sources);
    }

    async fn run(self: Rc<Self>) {
        let mut links = BTreeMap::<NodeId, JoinHandle<()>>::new();
        let mut copies = Vec::<JoinHandle<()>>::new();
        let stats = &self.node.regions.stats;
        let mut link_ids = (0..).map(LinkId);
        while self.is_current() {
            self.update_ownership();
            links.retain(|_, task| !task.is_finished());
            copies.retain(|task| !task.is_finished());
            let progress = self.receiver.borrow().progress();
            let copies_max = if progress.copying > 0 {
                self.node.live.load().settings.region_connections as usize
            } else {
                0
            };
            for source in self
                .sources
                .borrow()
                .iter()
                .filter(|source| source.slots.intersects(&self.owned.borrow()))
            {
                links.entry(source.id).or_insert_with(|| {
                    let link = link_ids.next().expect("the range is endless");
                    spawn_local(self.clone().run_link(link, source.clone()))
                });
                while copies.len() < copies_max
                    && let Some(job) =
                        self.receiver.borrow_mut().next_copy(&source.slots, COPY_SLOTS_MAX)
                {
                    copies.push(spawn_local(self.clone().run_copy(job, source.clone())));
                }
            }
            self.publish(progress);
            sleep(TICK).await;
        }
        *stats.progress.lock() = Progress::default();
        *stats.link_error.lock() = None;
    }

    fn publish(&self, progress: Progress) {
        let stats = &self.node.regions.stats;
        let logged = self.last_stop.replace(progress.stopped.keys().cloned().collect());
        for (why, slots) in progress.stopped.iter().filter(|(why, _)| !logged.contains(why)) {
            tracing::error!("{} slots have stopped following: {why}", slots.count());
        }
        if progress.streaming == self.owned.borrow().count() {
            *stats.link_error.lock() = None;
        }
        *stats.progress.lock() = progress;
    }

    fn update_ownership(&self) {
        if self.running_batches.get() == 0 && self.ownership.borrow_mut().has_changed(&self.node) {
            let all = self.node.region_slots();
            let mut owned = SlotRanges::new();
            self.receiver
                .borrow_mut()
                .on_ownership(&all, |slot| self.node.tenure(slot).inspect(|_| owned.insert(slot)));
            self.owned.replace(owned);
        }
    }

    /// Keeps the previous bound while a slot has none: it does not cover that slot.
    fn publish_freshness(&self) {
        if let Some(as_of) = self.receiver.borrow().oldest(clock::boot_now()) {
            let freshness = Freshness {
                as_of,
                slots: self.owned.borrow().clone(),
                epoch: self.master.role.epoch(),
                term: self.region.term,
            };
            self.node.regions.freshness.store(Some(Arc::new(freshness)));
        }
    }

    /// The owned slots that this source master serves, if there are any.
    fn slots_from(&self, id: NodeId) -> Option<SlotRanges> {
        let slots = self
            .sources
            .borrow()
            .iter()
            .find(|source| source.id == id)?
            .slots
            .intersection(&self.owned.borrow());
        (self.is_current() && !slots.is_empty()).then_some(slots)
    }

    async fn connect(&self, source: &SourceMaster) -> anyhow::Result<Connection> {
        let region = self.node.regions.region();
        dial::peer(
            &self.node,
            region.as_deref().unwrap_or(&self.region),
            Some(source.id),
            source.announced.clone(),
        )
        .await
    }

    /// Awaits network I/O, unless the source is replaced first.
    async fn while_source_lasts<T>(
        &self,
        id: NodeId,
        io: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let replaced = async {
            while self.slots_from(id).is_some() {
                sleep(TICK).await;
            }
        };
        tokio::select! {
            result = io => result,
            () = replaced => bail!("the slots have a new master"),
        }
    }

    /// The memory at which slots stop, or 0. The margin lets a follower keep up with a full cache that
    /// has the same `maxmemory`.
    fn memory_max(&self) -> u64 {
        let live = self.node.live.load();
        let margin = if live.settings.replica_ignore_maxmemory { live.maxmemory / 10 } else { 0 };
        live.maxmemory.saturating_add(margin)
    }

    fn stop(&self, slots: &SlotRanges, why: &str) {
        self.receiver.borrow_mut().stop(clock::boot_now(), slots, why);
    }
}
