//! Merges the feeds of all nodes, and reports when messages may have been lost.
//!
//! Replicas have feeds too, so that a new master's first notification already finds one.
//!
//! **Invariant:** whenever a master's messages may be lost, subscribers get a message on
//! [`GAP_CHANNEL`], and the caches of proxy clients are flushed.

use std::cell::{Cell, RefCell};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_clients::feeds::HubRequest;
use slotward_clients::registry::mark;
use slotward_proxy::{FeedId, FeedRequest, Interest, Notification, NotificationOrder};
use slotward_runtime::working_memory::WorkingMemory;
use slotward_tasks::spawn_local;
use slotward_topology::Liveness;
use slotward_types::{Epoch, NodeId};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};

use super::receiver::Receiver;
use crate::proxy::peers;
use crate::worker::Worker;

/// Has `start` when notifications may be lost, and `end` when all masters are heard again.
const GAP_CHANNEL: &[u8] = b"__slotward__:gap";

const TICK: Duration = Duration::from_millis(100);
/// The feeds stay open this long without interests, for clients that reconnect.
const LINGER_TICKS: u32 = 50;
/// Beyond this, notifications no longer wait for a slow feed.
const HELD_BYTES_MAX: usize = 64 << 20;

/// A receiver and its task, which ends with it.
struct Running {
    receiver: Rc<Receiver>,
    task: JoinHandle<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(super) struct Hub {
    pub(super) worker: Rc<Worker>,
    /// The number of clients that have each interest.
    interests: RefCell<BTreeMap<Interest, usize>>,
    receivers: RefCell<BTreeMap<NodeId, Running>>,
    order: RefCell<NotificationOrder>,
    /// No keys are evicted for the notifications that wait.
    held_memory: RefCell<WorkingMemory>,
    has_held: Notify,
    holds_too_much: Notify,
    /// The masters that have data, as of the last tick.
    masters: RefCell<BTreeMap<NodeId, Epoch>>,
    /// The replicas that serve read ports, as of the last tick.
    replicas: RefCell<BTreeSet<NodeId>>,
    topology_version: Cell<u64>,
    has_gap: Cell<bool>,
}

/// Runs until the node shuts down. Without feeds it does nothing but wait for a request.
pub(super) async fn run(worker: Rc<Worker>, mut requests: mpsc::UnboundedReceiver<HubRequest>) {
    let hub = Rc::new(Hub {
        worker,
        interests: RefCell::default(),
        receivers: RefCell::default(),
        order: RefCell::default(),
        held_memory: RefCell::default(),
        has_held: Notify::new(),
        holds_too_much: Notify::new(),
        masters: RefCell::default(),
        replicas: RefCell::default(),
        topology_version: Cell::new(0),
        has_gap: Cell::new(false),
    });
    spawn_local(hub.clone().run_rounds());
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut unused_ticks = 0;
    loop {
        let is_active = !hub.receivers.borrow().is_empty() || !hub.interests.borrow().is_empty();
        tokio::select! {
            request = requests.recv() => match request {
                Some(HubRequest::Add(interest)) => hub.add(interest),
                Some(HubRequest::Remove(interest)) => hub.remove(interest),
                Some(HubRequest::Ping(target, reply)) => hub.ping(target, reply),
                None => return,
            },
            _ = ticks.tick(), if is_active => {
                unused_ticks = if hub.interests.borrow().is_empty() { unused_ticks + 1 } else { 0 };
                if unused_ticks < LINGER_TICKS { hub.tick() } else { hub.close_feeds() }
            }
        }
    }
}

impl Hub {
    fn receivers(&self) -> Vec<Rc<Receiver>> {
        self.receivers.borrow().values().map(|running| running.receiver.clone()).collect()
    }

    fn has_failed(&self, id: NodeId) -> bool {
        self.worker.node.cluster.health.load().of(id).liveness == Liveness::Failed
    }

    /// A master's epoch.
    pub(super) fn epoch_of(&self, id: NodeId) -> Option<Epoch> {
        self.masters.borrow().get(&id).copied()
    }

    pub(super) fn for_each_interest(&self, visit: impl FnMut(&Interest)) {
        self.interests.borrow().keys().for_each(visit);
    }

    fn add(self: &Rc<Self>, interest: Interest) {
        let count = {
            let mut interests = self.interests.borrow_mut();
            *interests.entry(interest.clone()).and_modify(|count| *count += 1).or_insert(1)
        };
        if count == 1 {
            self.broadcast(&FeedRequest::Add(interest));
        }
        self.follow_topology();
    }

    fn remove(&self, interest: Interest) {
        let mut interests = self.interests.borrow_mut();
        let Entry::Occupied(mut entry) = interests.entry(interest) else { return };
        *entry.get_mut() -= 1;
        if *entry.get() == 0 {
            self.broadcast(&FeedRequest::Remove(entry.remove_entry().0));
        }
    }

    fn broadcast(&self, request: &FeedRequest) {
        self.receivers.borrow().values().for_each(|running| running.receiver.send(request));
    }

    fn ping(self: &Rc<Self>, target: Option<NodeId>, reply: oneshot::Sender<Option<String>>) {
        let mut receivers = self.receivers();
        receivers.retain(|receiver| target.is_none_or(|target| target == receiver.id));
        let pongs: Vec<_> = receivers.iter().map(|receiver| receiver.ping()).collect();
        let hub = self.clone();
        spawn_local(async move {
            wait_for_all(pongs).await;
            receivers.retain(|receiver| hub.epoch_of(receiver.id).is_some());
            // The client may have disconnected.
            drop(reply.send(receivers.iter().find_map(|it| it.refusal.borrow().clone())));
        });
    }

    fn tick(self: &Rc<Self>) {
        self.follow_topology();
        for receiver in self.receivers() {
            receiver.tick(self.has_failed(receiver.id));
        }
        self.check_masters();
    }

    /// Starts a receiver for each new node, and ends those of nodes that have left.
    fn follow_topology(self: &Rc<Self>) {
        let node = &self.worker.node;
        let map = node.cluster.slot_map.load();
        let is_new = self.topology_version.replace(map.version()) != map.version();
        let shards = peers::shards_with_data(&map);
        let masters: BTreeMap<_, _> = shards.iter().map(|it| (it.master.node, it.epoch)).collect();
        // A former master no longer hears of every change to the keys that it has tracked.
        let has_new_master =
            self.masters.borrow().iter().any(|(id, epoch)| masters.get(id) != Some(epoch));
        self.masters.replace(masters);
        if has_new_master {
            self.flush_caches();
        }
        // Neither does a replica that has fallen behind, and its clients now read elsewhere.
        let replicas = shards.iter().flat_map(|shard| peers::readable_replicas(node, &map, shard));
        let before = self.replicas.replace(replicas.map(|replica| replica.id).collect());
        if !before.is_subset(&self.replicas.borrow()) {
            self.flush_reader_caches();
        }
        if !is_new && !self.receivers.borrow().is_empty() {
            return;
        }
        let members: Vec<NodeId> =
            map.topology().visible_to(map.me()).iter().map(|it| it.id).collect();
        let mut receivers = self.receivers.borrow_mut();
        receivers.retain(|id, _| members.contains(id));
        node.network.feeds.connected.write().retain(|id, _| members.contains(id));
        let is_running = !receivers.is_empty();
        for id in members {
            receivers.entry(id).or_insert_with(|| {
                // Only a node that joins later can have changed keys since the clients were confirmed.
                let receiver = Rc::new(Receiver::new(id, is_running));
                Running { task: spawn_local(receiver.clone().run(self.clone())), receiver }
            });
        }
    }

    fn close_feeds(&self) {
        let feeds = &self.worker.node.network.feeds;
        self.receivers.take();
        self.masters.take();
        self.replicas.take();
        self.has_gap.set(false);
        feeds.connected.write().clear();
        feeds.missing_count.store(0, Ordering::Relaxed);
    }

    /// Call when a node has confirmed all interests.
    pub(super) fn on_connected(&self, receiver: &Receiver, feed: FeedId) {
        if receiver.is_late.replace(true) {
            self.on_interruption(receiver);
        }
        self.worker.node.network.feeds.connected.write().insert(receiver.id, feed);
        self.check_masters();
    }

    pub(super) fn on_disconnected(&self, receiver: &Receiver, error: &io::Error) {
        // First, so that no read after the flush relies on this feed.
        let feed = self.worker.node.network.feeds.connected.write().remove(&receiver.id);
        receiver.is_late.set(true);
        if feed.is_some() {
            tracing::info!(node = %receiver.id, %error, "a feed of notifications has ended");
            self.on_interruption(receiver);
        }
        self.check_masters();
    }

    /// Call at both ends of a time in which a node was not heard.
    fn on_interruption(&self, receiver: &Receiver) {
        if receiver.has_slots.get() {
            self.report_gap();
        } else {
            self.flush_reader_caches();
        }
    }

    /// Starts a gap if a master is not heard, and ends it once all are.
    fn check_masters(&self) {
        let node = &self.worker.node;
        let feeds = &node.network.feeds;
        let is_missing = |receiver: &Rc<Receiver>| {
            receiver.is_late.get()
                && self
                    .epoch_of(receiver.id)
                    .is_some_and(|it| Some(it) != receiver.ended_epoch.get())
                && !feeds.connected.read().contains_key(&receiver.id)
        };
        let missing_count = self.receivers().into_iter().filter(is_missing).count() as u64;
        let was_missing = feeds.missing_count.swap(missing_count, Ordering::Relaxed);
        if missing_count > was_missing {
            self.report_gap();
        } else if missing_count == 0 && self.has_gap.replace(false) {
            node.pubsub.publish_cluster_event(GAP_CHANNEL, b"end");
        }
    }

    pub(super) fn report_gap(&self) {
        let node = &self.worker.node;
        self.flush_caches();
        if !self.has_gap.replace(true) {
            node.network.feeds.gap_count.fetch_add(1, Ordering::Relaxed);
            node.pubsub.publish_cluster_event(GAP_CHANNEL, b"start");
        }
    }

    pub(super) fn flush_caches(&self) {
        self.worker.node.tracking.flush_caches(|client| client.has_flag(mark::PROXY_CLIENT));
    }

    fn flush_reader_caches(&self) {
        let tracking = &self.worker.node.tracking;
        tracking.flush_caches(|client| client.has_flag(mark::PROXY_CLIENT | mark::READER));
    }

    pub(super) fn on_notification(&self, notification: Notification) {
        let mut order = self.order.borrow_mut();
        match order.push(notification) {
            Some(notification) => self.deliver(&notification),
            None if order.held_bytes() > HELD_BYTES_MAX => self.holds_too_much.notify_one(),
            None => self.has_held.notify_one(),
        }
        self.held_memory.borrow_mut().set(order.held_bytes());
    }

    fn deliver(&self, notification: &Notification) {
        self.worker.node.pubsub.publish_cluster_event(&notification.channel, &notification.text);
    }

    /// Releases the notifications that wait for earlier ones.
    async fn run_rounds(self: Rc<Self>) {
        loop {
            self.has_held.notified().await;
            while self.order.borrow_mut().begin_round() {
                let connected = self.receivers().into_iter().filter(|it| it.is_connected());
                let pongs = connected.map(|receiver| receiver.ping()).collect();
                tokio::select! {
                    biased;
                    () = wait_for_all(pongs) => {}
                    () = self.holds_too_much.notified() => self.report_gap(),
                }
                let mut order = self.order.borrow_mut();
                order.end_round().iter().for_each(|held| self.deliver(held));
                self.held_memory.borrow_mut().set(order.held_bytes());
            }
        }
    }
}

/// A feed that fails counts as having answered: nothing more arrives on it.
async fn wait_for_all(pongs: Vec<oneshot::Receiver<()>>) {
    for pong in pongs {
        let _failed = pong.await;
    }
}
