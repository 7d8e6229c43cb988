//! A worker's queue of messages for its subscribers.
//!
//! Any thread may enqueue; the worker delivers to its connections' mailboxes. The queue is FIFO, so
//! all subscribers of a channel see its messages in publication order.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_config::BufferLimit;
use slotward_resp::Protocol;
use tokio::sync::Notify;

use super::mailbox::Mailbox;
use super::message::{Body, Invalidation, Scope, redirect_broken};
use crate::maintenance::Notification;
use crate::registry::{Client, mark};

/// Queued bytes per worker above which publishers get backpressure.
const CONGESTED_BYTES: u64 = 32 << 20;
/// Queue capacity kept after a burst.
const RETAINED_DELIVERIES: usize = 4096;

/// The subscribers that a message is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// All of them.
    All,
    /// Those that receive this node's keyspace notifications.
    Node,
    /// Those that receive the keyspace notifications of all shards.
    Cluster,
}

impl Audience {
    fn includes(self, client: &Client) -> bool {
        match self {
            Audience::All => true,
            Audience::Node => !client.has_flag(mark::CLUSTER_EVENTS),
            Audience::Cluster => client.has_flag(mark::CLUSTER_EVENTS),
        }
    }
}

/// An item for the connections of one worker.
#[derive(Debug, Clone)]
pub enum Delivery {
    /// A message for the subscribers of a channel or pattern.
    Message {
        /// Which of them get it.
        audience: Audience,
        /// The kind of subscription.
        scope: Scope,
        /// The channel or pattern.
        name: Arc<[u8]>,
        /// The encoded message.
        body: Body,
    },
    /// An invalidation for a tracking client or its redirect target.
    Invalidated {
        /// The client.
        client: u64,
        /// Whether the client is a redirect target.
        redirected: bool,
        /// The invalidated keys.
        keys: Arc<Invalidation>,
    },
    /// Notifies a client that its redirect target has disconnected.
    RedirectBroken {
        /// The client.
        client: u64,
        /// The ID of the redirect target.
        redirect: u64,
    },
    /// A line for a `MONITOR` client.
    MonitorLine {
        /// The client.
        client: u64,
        /// The encoded line.
        body: Body,
    },
    /// For all clients that have enabled maintenance notifications.
    Maintenance(Arc<Notification>),
    /// Slot ownership has changed.
    SlotsChanged,
}

impl Delivery {
    fn bytes(&self) -> u64 {
        let content = match self {
            Delivery::Message { body, .. } | Delivery::MonitorLine { body, .. } => body.len(),
            Delivery::Invalidated { keys, .. } => keys.bytes(),
            Delivery::RedirectBroken { .. } | Delivery::Maintenance(_) | Delivery::SlotsChanged => {
                0
            }
        };
        (content + size_of::<Delivery>()) as u64
    }
}

/// The queue of deliveries for one worker.
#[derive(Debug, Default)]
pub struct PushQueue {
    deliveries: Mutex<Vec<Delivery>>,
    has_queued: AtomicBool,
    bytes: AtomicU64,
    enqueued: Notify,
    capacity_available: Notify,
}

impl PushQueue {
    /// Enqueues a delivery.
    pub fn put(&self, delivery: Delivery) {
        self.bytes.fetch_add(delivery.bytes(), Ordering::Relaxed);
        let mut deliveries = self.deliveries.lock();
        deliveries.push(delivery);
        let was_empty = !self.has_queued.swap(true, Ordering::Release);
        drop(deliveries);
        if was_empty {
            self.enqueued.notify_one();
        }
    }

    /// The approximate memory usage, including the queue's spare capacity.
    pub(super) fn memory_bytes(&self) -> u64 {
        2 * self.bytes.load(Ordering::Relaxed)
    }

    /// Whether the backlog is large enough that publishers should wait.
    pub(super) fn is_congested(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > CONGESTED_BYTES
    }

    /// Waits until the queue is no longer congested.
    pub(super) async fn wait_for_capacity(&self) {
        loop {
            let capacity_available = self.capacity_available.notified();
            let mut capacity_available = std::pin::pin!(capacity_available);
            capacity_available.as_mut().enable();
            if !self.is_congested() {
                return;
            }
            capacity_available.await;
        }
    }

    fn take(&self, out: &mut VecDeque<Delivery>) {
        if !self.has_queued.load(Ordering::Acquire) {
            return;
        }
        let mut deliveries = self.deliveries.lock();
        self.has_queued.store(false, Ordering::Relaxed);
        out.extend(deliveries.drain(..));
        deliveries.shrink_to(RETAINED_DELIVERIES);
    }

    fn on_delivered(&self, bytes: u64) {
        let before = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        if before > CONGESTED_BYTES && before - bytes <= CONGESTED_BYTES {
            self.capacity_available.notify_waiters();
        }
    }
}

pub(super) type Subscribers = BTreeMap<u64, Rc<Mailbox>>;

/// The subscribers among a worker's connections.
#[derive(Default)]
pub struct LocalSubscribers {
    mailboxes: HashMap<u64, Rc<Mailbox>>,
    /// By [`Scope::index`].
    subscribers: [HashMap<Arc<[u8]>, Subscribers>; 3],
    /// Dequeued but not yet delivered.
    pending: VecDeque<Delivery>,
}

impl LocalSubscribers {
    /// Registers a connection.
    pub fn register(&mut self, mailbox: &Rc<Mailbox>) {
        self.mailboxes.insert(mailbox.client().id, Rc::clone(mailbox));
    }

    /// Unregisters a connection, which must have no subscriptions left.
    pub fn unregister(&mut self, client: u64) {
        self.mailboxes.remove(&client);
    }

    /// Unregisters a mailbox that was never used, unless another has replaced it.
    pub fn unregister_mailbox(&mut self, mailbox: &Rc<Mailbox>) {
        let client = mailbox.client().id;
        if self.mailboxes.get(&client).is_some_and(|current| Rc::ptr_eq(current, mailbox)) {
            self.unregister(client);
        }
    }

    pub(super) fn add(&mut self, scope: Scope, name: Arc<[u8]>, mailbox: &Rc<Mailbox>) {
        let subscribers = self.subscribers[scope.index()].entry(name).or_default();
        subscribers.insert(mailbox.client().id, Rc::clone(mailbox));
    }

    pub(super) fn remove(&mut self, scope: Scope, name: &[u8], client: u64) {
        let names = &mut self.subscribers[scope.index()];
        if let Some(subscribers) = names.get_mut(name) {
            subscribers.remove(&client);
            if subscribers.is_empty() {
                names.remove(name);
            }
        }
    }

    /// The names that have subscribers.
    pub fn names(&self, scope: Scope) -> impl Iterator<Item = &Arc<[u8]>> {
        self.subscribers[scope.index()].keys()
    }

    /// Removes and returns all subscribers of a name.
    pub fn take(&mut self, scope: Scope, name: &[u8]) -> Subscribers {
        self.subscribers[scope.index()].remove(name).unwrap_or_default()
    }

    /// Delivers an item to its recipients' mailboxes and returns their number.
    fn deliver(&self, delivery: &Delivery, worker: u16, limit: &BufferLimit) -> usize {
        match delivery {
            Delivery::Message { audience, scope, name, body } => {
                let Some(subscribers) = self.subscribers[scope.index()].get(name) else { return 0 };
                for mailbox in subscribers.values().filter(|it| audience.includes(it.client())) {
                    mailbox.put(body, limit);
                }
                subscribers.len()
            }
            Delivery::Invalidated { client, redirected, keys } => {
                let Some(mailbox) = self.mailboxes.get(client) else { return 0 };
                let protocol = mailbox.protocol();
                // A RESP2 client receives invalidations only as a subscribed redirect target.
                let can_receive = protocol == Protocol::Resp3
                    || (*redirected && mailbox.client().has_flag(mark::SUBSCRIBED));
                if can_receive {
                    mailbox.put(keys.body(protocol), limit);
                }
                1
            }
            Delivery::RedirectBroken { client, redirect } => {
                if let Some(mailbox) = self.mailboxes.get(client)
                    && mailbox.protocol() == Protocol::Resp3
                {
                    mailbox.put(&redirect_broken(*redirect), limit);
                }
                1
            }
            Delivery::MonitorLine { client, body } => {
                if let Some(mailbox) = self.mailboxes.get(client) {
                    mailbox.put_line(body, limit);
                }
                1
            }
            Delivery::Maintenance(notification) => self
                .mailboxes
                .values()
                // A client that is moving has a mailbox on both workers.
                .filter(|mailbox| mailbox.client().worker() == worker)
                .filter(|mailbox| mailbox.put_notification(notification, limit))
                .count(),
            Delivery::SlotsChanged => 1,
        }
    }

    /// Returns the clients with a subscription that matches `predicate(client, name, is_pattern)`.
    pub fn matching_subscribers(
        &self,
        predicate: impl Fn(&Client, &[u8], bool) -> bool,
    ) -> Vec<Arc<Client>> {
        let mut found = Vec::new();
        for mailbox in self.mailboxes.values() {
            let client = mailbox.client();
            let mut names = Scope::ALL.iter().flat_map(|scope| {
                mailbox.names(*scope).into_iter().map(|name| (*scope == Scope::Pattern, name))
            });
            if names.any(|(is_pattern, name)| predicate(client, &name, is_pattern)) {
                found.push(Arc::clone(client));
            }
        }
        found
    }

    /// Disconnects clients that have exceeded the soft output limit for too long.
    pub fn enforce_soft_limits(&self, limit: &BufferLimit) {
        let non_empty = self.mailboxes.values().filter(|mailbox| mailbox.has_messages());
        non_empty.for_each(|mailbox| mailbox.enforce_soft_limit(limit));
    }
}

/// The parts of a worker that delivery needs.
pub struct Receiver<'w> {
    /// The worker's index.
    pub index: u16,
    /// The worker's push queue.
    pub push_queue: &'w PushQueue,
    /// The worker's subscribers.
    pub local: &'w RefCell<LocalSubscribers>,
    /// The output buffer limit per subscriber.
    pub limit: BufferLimit,
}

/// The result of a delivery pass.
#[derive(Debug)]
pub struct DeliveryOutcome {
    /// The queue is empty.
    pub is_drained: bool,
    /// Bytes added to mailboxes.
    pub mailbox_bytes: u64,
    /// Shard channel subscriptions need rechecking.
    pub slots_changed: bool,
}

impl Receiver<'_> {
    /// Delivers queued items until at least `deliveries_max` mailbox deliveries are made or the
    /// queue is empty.
    pub fn deliver_some(&self, deliveries_max: usize) -> DeliveryOutcome {
        let mut local = self.local.borrow_mut();
        let mut pending = std::mem::take(&mut local.pending);
        self.push_queue.take(&mut pending);
        let mut delivered =
            DeliveryOutcome { is_drained: true, mailbox_bytes: 0, slots_changed: false };
        let mut deliveries = 0;
        let mut bytes = 0;
        while deliveries < deliveries_max
            && let Some(delivery) = pending.pop_front()
        {
            let receivers = local.deliver(&delivery, self.index, &self.limit);
            deliveries += receivers;
            bytes += delivery.bytes();
            delivered.mailbox_bytes += delivery.bytes() * receivers as u64;
            delivered.slots_changed |= matches!(delivery, Delivery::SlotsChanged);
        }
        self.push_queue.on_delivered(bytes);
        delivered.is_drained = pending.is_empty();
        if delivered.is_drained {
            pending.shrink_to(RETAINED_DELIVERIES);
        }
        local.pending = pending;
        delivered
    }

    /// Delivers all queued items before a subscription change. A slot change is requeued, to be
    /// handled afterwards.
    pub(super) fn deliver_all(&self, local: &mut LocalSubscribers) {
        let mut pending = std::mem::take(&mut local.pending);
        self.push_queue.take(&mut pending);
        let mut bytes = 0;
        let mut slots_changed = false;
        for delivery in &pending {
            local.deliver(delivery, self.index, &self.limit);
            bytes += delivery.bytes();
            slots_changed |= matches!(delivery, Delivery::SlotsChanged);
        }
        self.push_queue.on_delivered(bytes);
        pending.clear();
        local.pending = pending;
        if slots_changed {
            self.push_queue.put(Delivery::SlotsChanged);
        }
    }
}

impl PushQueue {
    /// Whether any item awaits delivery.
    #[inline]
    pub fn has_undelivered(&self, local: &RefCell<LocalSubscribers>) -> bool {
        self.has_queued.load(Ordering::Acquire) || !local.borrow().pending.is_empty()
    }

    /// Whether any item has not been dequeued yet.
    #[cfg(test)]
    pub(crate) fn has_queued(&self) -> bool {
        self.has_queued.load(Ordering::Acquire)
    }

    /// Waits until an item is enqueued.
    pub async fn enqueued(&self) {
        self.enqueued.notified().await;
    }
}
