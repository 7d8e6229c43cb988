//! Pub/sub: subscriptions and message delivery.
//!
//! The shared tables hold only subscriber counts per worker; each worker tracks its own
//! subscribers. A publisher renders the message once and, under the channel's lock, queues it to
//! those workers, which fan it out to their connections' mailboxes.
//!
//! **Invariants:** all subscribers of a channel get its messages in the order in which they were
//! published, which is also their order in the replication log; a subscriber gets what was published
//! after its subscription was confirmed and nothing from before.
//!
//! **Lock order:** slots, the channel's shard, patterns, push queues. A lock holder waits for
//! nothing else.

mod events;
pub mod links;
mod mailbox;
pub mod message;
pub mod push_queue;

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};
use slotward_topology::SlotMap;
use slotward_types::{glob_match, slot_of};
use smallvec::SmallVec;

use crate::feeds::OutgoingFeeds;
use crate::maintenance::Notification;

pub use events::classes;
pub use links::Links;
pub use mailbox::Mailbox;
pub use message::Invalidation;
pub use message::Scope;
pub use push_queue::{Audience, Delivery, LocalSubscribers, PushQueue, Receiver};

/// Announces every topology change with its version and highest epoch. Clients fetch the topology
/// itself with `CLUSTER SLOTS` or `CLUSTER SHARDS`.
const TOPOLOGY_CHANNEL: &[u8] = b"__slotward__:topology";

/// Number of lock shards. Channels are assigned by slot.
const LOCK_SHARDS: usize = 64;

/// Subscriber counts per worker for one channel or pattern.
#[derive(Debug, Default)]
pub struct WorkerCounts(SmallVec<(u16, u32), 2>);

impl WorkerCounts {
    fn add(&mut self, worker: u16) {
        match self.0.iter_mut().find(|(known, _)| *known == worker) {
            Some((_, count)) => *count += 1,
            None => self.0.push((worker, 1)),
        }
    }

    /// Decrements a worker's count. Returns whether no subscribers remain.
    pub fn remove(&mut self, worker: u16) -> bool {
        let at = self.0.iter().position(|(known, _)| *known == worker);
        let at = at.expect("the subscription exists");
        self.0[at].1 -= 1;
        if self.0[at].1 == 0 {
            self.0.swap_remove(at);
        }
        self.0.is_empty()
    }

    fn total(&self) -> usize {
        self.0.iter().map(|(_, count)| *count as usize).sum()
    }
}

/// Subscriber counts by channel or pattern.
type SubscriptionTable = HashMap<Arc<[u8]>, WorkerCounts>;

/// One lock shard: the channels and shard channels of a subset of the slots.
#[derive(Debug, Default)]
struct LockShard {
    channels: SubscriptionTable,
    shard_channels: SubscriptionTable,
}

impl LockShard {
    fn names(&mut self, scope: Scope) -> &mut SubscriptionTable {
        match scope {
            Scope::Channel => &mut self.channels,
            Scope::Shard => &mut self.shard_channels,
            Scope::Pattern => unreachable!("patterns are stored separately"),
        }
    }
}

/// All subscriptions of a node.
#[derive(Debug)]
pub struct PubSub {
    push_queues: Box<[Arc<PushQueue>]>,
    shards: Box<[Mutex<LockShard>]>,
    patterns: RwLock<SubscriptionTable>,
    /// Total number of subscriptions. Usually 0, which lets publishers skip the lookup.
    pub subscriptions: AtomicUsize,
    /// The last topology version announced on [`TOPOLOGY_CHANNEL`].
    announced_topology: AtomicU64,
    /// Links to the cluster's other nodes.
    pub links: Links,
    /// The feeds to the nodes whose clients listen to all shards.
    pub feeds: OutgoingFeeds,
}

impl PubSub {
    /// For a node with this many workers.
    pub fn new(workers: usize) -> PubSub {
        PubSub {
            push_queues: (0..workers).map(|_| Arc::default()).collect(),
            shards: (0..LOCK_SHARDS).map(|_| Mutex::default()).collect(),
            patterns: RwLock::default(),
            subscriptions: AtomicUsize::new(0),
            announced_topology: AtomicU64::new(0),
            links: Links::default(),
            feeds: OutgoingFeeds::default(),
        }
    }

    /// A worker's push queue.
    pub fn push_queue(&self, worker: usize) -> &Arc<PushQueue> {
        &self.push_queues[worker]
    }

    /// The memory of messages that have not reached their clients' mailboxes yet.
    pub fn queued_bytes(&self) -> u64 {
        self.push_queues.iter().map(|push_queue| push_queue.memory_bytes()).sum()
    }

    fn shard(&self, name: &[u8]) -> &Mutex<LockShard> {
        &self.shards[slot_of(name).index() % LOCK_SHARDS]
    }

    /// Publishes a message to local subscribers and returns their number. `log` runs under the
    /// channel's lock, so it is called in channel order.
    pub fn publish(&self, scope: Scope, channel: &[u8], text: &[u8], log: impl FnOnce()) -> usize {
        self.publish_to(Audience::All, scope, channel, text, log)
    }

    /// Publishes a message to the subscribers that listen to all shards.
    pub fn publish_cluster_event(&self, channel: &[u8], text: &[u8]) {
        self.publish_to(Audience::Cluster, Scope::Channel, channel, text, || ());
    }

    fn publish_to(
        &self,
        audience: Audience,
        scope: Scope,
        channel: &[u8],
        text: &[u8],
        log: impl FnOnce(),
    ) -> usize {
        assert!(scope != Scope::Pattern, "cannot publish to a pattern");
        let mut shard = self.shard(channel).lock();
        log();
        if self.subscriptions.load(Ordering::SeqCst) == 0 {
            return 0;
        }
        let mut receivers = 0;
        if let Some((name, by_worker)) = shard.names(scope).get_key_value(channel) {
            receivers += self.send(audience, scope, name, by_worker, channel, text);
        }
        if scope == Scope::Channel {
            let patterns = self.patterns.read();
            for (pattern, by_worker) in patterns.iter() {
                if glob_match(pattern, channel) {
                    let scope = Scope::Pattern;
                    receivers += self.send(audience, scope, pattern, by_worker, channel, text);
                }
            }
        }
        receivers
    }

    fn send(
        &self,
        audience: Audience,
        scope: Scope,
        name: &Arc<[u8]>,
        by_worker: &WorkerCounts,
        channel: &[u8],
        text: &[u8],
    ) -> usize {
        let pattern = (scope == Scope::Pattern).then_some(&**name);
        let body = message::message(pattern, scope, channel, text);
        for (worker, _) in &by_worker.0 {
            let name = Arc::clone(name);
            let body = body.clone();
            let delivery = Delivery::Message { audience, scope, name, body };
            self.push_queues[usize::from(*worker)].put(delivery);
        }
        by_worker.total()
    }

    /// Whether there are any subscriptions.
    #[inline]
    pub fn has_subscribers(&self) -> bool {
        self.subscriptions.load(Ordering::Relaxed) > 0
    }

    /// Whether anybody may want keyspace notifications, on this node or another.
    #[inline]
    pub fn has_listeners(&self) -> bool {
        self.has_subscribers() || self.feeds.has_subscribers()
    }

    /// The memory of the buffers for other nodes.
    pub fn link_buffer_bytes(&self) -> usize {
        self.links.buffer_bytes() + self.feeds.buffer_bytes()
    }

    /// Waits until the workers' queues are no longer congested. This applies backpressure to fast
    /// publishers.
    pub async fn wait_for_capacity(&self) {
        for push_queue in self.push_queues.iter().filter(|push_queue| push_queue.is_congested()) {
            push_queue.wait_for_capacity().await;
        }
    }

    /// Changes the subscriptions to a name, after delivering all earlier messages to the worker's
    /// connections.
    pub fn update_subscriptions(
        &self,
        worker: &Receiver<'_>,
        scope: Scope,
        name: &[u8],
        update: impl FnOnce(&mut SubscriptionTable, &mut LocalSubscribers),
    ) {
        let (mut shard, mut patterns);
        let names = if scope == Scope::Pattern {
            patterns = self.patterns.write();
            &mut *patterns
        } else {
            shard = self.shard(name).lock();
            shard.names(scope)
        };
        let mut local = worker.local.borrow_mut();
        worker.deliver_all(&mut local);
        update(names, &mut local);
    }

    /// Subscribes a client to a channel or pattern.
    pub fn subscribe(
        &self,
        worker: &Receiver<'_>,
        scope: Scope,
        name: &Arc<[u8]>,
        mailbox: &Rc<Mailbox>,
    ) {
        self.subscriptions.fetch_add(1, Ordering::SeqCst);
        self.update_subscriptions(worker, scope, name, |names, local| {
            // Share one allocation of the name.
            let known = names.get_key_value(&**name).map(|(known, _)| Arc::clone(known));
            let name = known.unwrap_or_else(|| Arc::clone(name));
            names.entry(Arc::clone(&name)).or_default().add(worker.index);
            local.add(scope, name, mailbox);
        });
    }

    /// Ends a client's subscription.
    pub fn unsubscribe(&self, worker: &Receiver<'_>, scope: Scope, name: &[u8], client: u64) {
        self.update_subscriptions(worker, scope, name, |names, local| {
            let by_worker = names.get_mut(name).expect("the subscription exists");
            if by_worker.remove(worker.index) {
                names.remove(name);
            }
            local.remove(scope, name, client);
        });
        self.subscriptions.fetch_sub(1, Ordering::SeqCst);
    }

    /// Visits each subscribed name in this scope, with its subscriber count.
    pub fn for_each_name(&self, scope: Scope, mut visit: impl FnMut(&Arc<[u8]>, usize)) {
        if scope == Scope::Pattern {
            let patterns = self.patterns.read();
            return patterns.iter().for_each(|(name, by_worker)| visit(name, by_worker.total()));
        }
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.names(scope).iter().for_each(|(name, by_worker)| visit(name, by_worker.total()));
        }
    }

    /// The number of subscribers of a channel.
    pub fn subscribers(&self, scope: Scope, name: &[u8]) -> usize {
        let mut shard = self.shard(name).lock();
        shard.names(scope).get(name).map_or(0, WorkerCounts::total)
    }

    /// The number of names in this scope that have subscribers.
    pub fn count(&self, scope: Scope) -> usize {
        match scope {
            _ if !self.has_subscribers() => 0,
            Scope::Pattern => self.patterns.read().len(),
            _ => self.shards.iter().map(|shard| shard.lock().names(scope).len()).sum(),
        }
    }

    pub(crate) fn notify_maintenance(&self, notification: &Arc<Notification>) {
        self.push_queues
            .iter()
            .for_each(|queue| queue.put(Delivery::Maintenance(Arc::clone(notification))));
    }

    /// Call this after a change of the slots served here, or of the topology.
    pub fn on_slots_changed(&self, map: &SlotMap) {
        if self.has_subscribers() {
            self.push_queues.iter().for_each(|push_queue| push_queue.put(Delivery::SlotsChanged));
        }
        let version = map.version();
        if self.announced_topology.swap(version, Ordering::SeqCst) != version {
            let text = format!("{version} {}", map.topology().current_epoch());
            self.publish(Scope::Channel, TOPOLOGY_CHANNEL, text.as_bytes(), || ());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_config::BufferLimit;

    #[test]
    fn counts_are_by_worker() {
        let mut by_worker = WorkerCounts::default();
        [3, 1, 3].into_iter().for_each(|worker| by_worker.add(worker));
        assert_eq!(by_worker.total(), 3);
        assert!(!by_worker.remove(3) && !by_worker.remove(3));
        assert_eq!(&by_worker.0[..], [(1, 1)]);
        assert!(by_worker.remove(1));
    }

    /// A minimal worker for tests without a node.
    struct TestWorker {
        push_queue: Arc<PushQueue>,
        local: std::cell::RefCell<LocalSubscribers>,
    }

    impl TestWorker {
        fn receiver(&self) -> Receiver<'_> {
            let limit = BufferLimit { hard_bytes: 0, soft_bytes: 0, soft_seconds: 0 };
            Receiver { index: 0, push_queue: &self.push_queue, local: &self.local, limit }
        }
    }

    #[test]
    fn a_subscriber_receives_only_later_messages() {
        let pubsub = PubSub::new(1);
        let alone =
            TestWorker { push_queue: Arc::clone(pubsub.push_queue(0)), local: Default::default() };
        let client = crate::registry::Client::for_master();
        let mailbox = Rc::new(Mailbox::new(client, std::task::Waker::noop().clone()));
        let name: Arc<[u8]> = b"news".as_slice().into();
        assert_eq!(pubsub.publish(Scope::Channel, b"news", b"old", || ()), 0);
        pubsub.subscribe(&alone.receiver(), Scope::Channel, &name, &mailbox);
        assert_eq!(pubsub.publish(Scope::Channel, b"news", b"fresh", || ()), 1);
        assert!(!mailbox.has_messages(), "it is on its way");
        let handed_on = alone.receiver().deliver_some(usize::MAX);
        assert!(handed_on.is_drained && handed_on.mailbox_bytes > 0);
        let mut out = Vec::new();
        mailbox.drain_into(&mut out);
        let text = String::from_utf8(out).unwrap();
        assert!(text.contains("fresh") && !text.contains("old"), "{text:?}");
        pubsub.unsubscribe(&alone.receiver(), Scope::Channel, b"news", mailbox.client().id);
        assert_eq!(pubsub.publish(Scope::Channel, b"news", b"newer", || ()), 0);
        assert!(!pubsub.has_subscribers());
    }

    #[test]
    fn a_message_without_subscribers_is_not_delivered() {
        let pubsub = PubSub::new(1);
        let mut logged = false;
        assert_eq!(pubsub.publish(Scope::Channel, b"c", b"text", || logged = true), 0);
        assert!(logged, "it is still written to the log");
    }
}
