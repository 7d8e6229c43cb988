//! A worker's delivery of messages to its subscribers.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_clients::client_eviction;
use slotward_clients::pubsub::push_queue::Receiver;
use slotward_clients::pubsub::{Scope, message};
use slotward_clients::registry::mark;
use slotward_proxy::{Interest, is_notification_channel, may_match_notifications};
use slotward_types::slot_of;

use crate::connection::session::ClientSession;
use crate::node::Node;
use crate::proxy::feeds;
use crate::worker::Worker;

/// Deliveries per time slice, before yielding so that connections can write.
const DELIVERIES_PER_TURN: usize = 8192;

impl Worker {
    fn receiver(&self) -> Receiver<'_> {
        let limit = self.node.live.load().settings.client_output_buffer_limit.pubsub;
        Receiver {
            index: self.index,
            push_queue: &self.push_queue,
            local: &self.subscribers,
            limit,
        }
    }
}

/// Makes about `deliveries_max` deliveries. Returns whether the queue is drained.
fn deliver_some(worker: &Worker, deliveries_max: usize) -> bool {
    if !worker.push_queue.has_undelivered(&worker.subscribers) {
        return true;
    }
    let delivered = worker.receiver().deliver_some(deliveries_max);
    let node = &worker.node;
    let live = node.live.load();
    let limit = live.client_memory_max;
    client_eviction::add_mailbox_bytes(&node.clients, &node.stats, limit, delivered.mailbox_bytes);
    node.limit_client_buffers(&live);
    if delivered.slots_changed {
        unsubscribe_moved_slots(worker);
    }
    delivered.is_drained
}

/// Delivers everything queued so far, so that a connection sees all messages published before this
/// call.
pub(crate) fn deliver_pending(worker: &Worker) {
    deliver_some(worker, usize::MAX);
}

/// The worker's delivery loop.
pub async fn run(worker: Rc<Worker>) {
    loop {
        worker.push_queue.enqueued().await;
        while !deliver_some(&worker, DELIVERIES_PER_TURN) {
            tokio::task::yield_now().await;
        }
    }
}

/// Unsubscribes clients from shard channels whose slots have moved away, and notifies them.
fn unsubscribe_moved_slots(worker: &Worker) {
    let node = &worker.node;
    let moved_channels: Vec<Arc<[u8]>> = {
        let local = worker.subscribers.borrow();
        let names = local.names(Scope::Shard);
        names.filter(|name| !node.may_read(slot_of(name))).cloned().collect()
    };
    let receiver = worker.receiver();
    for name in moved_channels {
        node.pubsub.update_subscriptions(&receiver, Scope::Shard, &name, |names, local| {
            let removed = local.take(Scope::Shard, &name);
            let by_worker = names.get_mut(&*name).expect("the channel has a local subscriber");
            let mut is_empty = false;
            for mailbox in removed.values() {
                is_empty = by_worker.remove(worker.index);
                mailbox.remove_subscription(Scope::Shard, &name);
                let body =
                    message::shard_channel_moved(&name, mailbox.subscription_count(Scope::Shard));
                mailbox.put(&body, &receiver.limit);
            }
            if is_empty {
                names.remove(&*name);
            }
            node.pubsub.subscriptions.fetch_sub(removed.len(), Ordering::SeqCst);
        });
    }
}

impl ClientSession {
    /// Subscribes to a channel or pattern, unless already subscribed.
    pub fn subscribe(&mut self, worker: &Worker, scope: Scope, name: &[u8]) {
        if self.mailbox().has_subscribed(scope, name) {
            return;
        }
        let node = &worker.node;
        // The scope is fixed while subscriptions last, so that each is removed as it was added.
        if !self.client.has_flag(mark::SUBSCRIBED) {
            self.client.set_flag(mark::CLUSTER_EVENTS, self.listens_to_all_shards(node));
        }
        if let Some(interest) = self.cluster_interest(node, scope, name) {
            feeds::add(node, interest);
        }
        let name: Arc<[u8]> = name.into();
        worker.node.pubsub.subscribe(&worker.receiver(), scope, &name, self.mailbox());
        self.mailbox().add_subscription(scope, name);
        self.receives_pushes = true;
    }

    /// Ends a subscription, if there is one.
    pub fn unsubscribe(&mut self, worker: &Worker, scope: Scope, name: &[u8]) {
        if self.mailbox().has_subscribed(scope, name) {
            if let Some(interest) = self.cluster_interest(&worker.node, scope, name) {
                feeds::remove(&worker.node, interest);
            }
            worker.node.pubsub.unsubscribe(&worker.receiver(), scope, name, self.client.id);
            self.mailbox().remove_subscription(scope, name);
        }
    }

    fn listens_to_all_shards(&self, node: &Node) -> bool {
        if self.client.has_flag(mark::SUBSCRIBED) {
            return self.client.has_flag(mark::CLUSTER_EVENTS);
        }
        self.is_proxy_client()
            || (node.is_cluster() && node.live.load().settings.notify_keyspace_scope == "cluster")
    }

    /// What the other nodes must send for a subscription of this connection, if anything.
    pub fn cluster_interest(&self, node: &Node, scope: Scope, name: &[u8]) -> Option<Interest> {
        let interest = match scope {
            Scope::Channel if is_notification_channel(name) => Interest::Channel,
            Scope::Pattern if may_match_notifications(name) => Interest::Pattern,
            _ => return None,
        };
        self.listens_to_all_shards(node).then(|| interest(name.to_vec()))
    }

    /// Whether push messages may be written now. An invalidation must not overtake the reply that it
    /// invalidates, which may still be on its way from another node.
    #[inline]
    pub(crate) fn has_pushes_to_write(&self) -> bool {
        self.mailbox().has_messages() && !self.must_forward()
    }

    /// Ends all subscriptions.
    pub fn unsubscribe_all(&mut self, worker: &Worker) {
        for scope in Scope::ALL {
            for name in self.mailbox().names(scope) {
                self.unsubscribe(worker, scope, &name);
            }
        }
    }
}
