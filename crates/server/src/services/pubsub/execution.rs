//! A worker's delivery of messages to its subscribers.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_resp::Protocol;
use slotward_types::slot_of;

use super::push_queue::Receiver;
use super::{Scope, message};
use crate::execution::conn::Conn;
use crate::execution::worker::Worker;
use crate::services::client_eviction;
use crate::services::clients::mark;

/// Deliveries per time slice, before yielding so that connections can write.
const PUTS_PER_TURN: usize = 1024;

impl Worker {
    fn receiver(&self) -> Receiver<'_> {
        let limit = self.node.live.load().settings.client_output_buffer_limit.pubsub;
        Receiver { index: self.index, push_queue: &self.post, local: &self.local, limit }
    }
}

/// Makes about `puts_max` deliveries. Returns whether the queue is drained.
fn deliver_some(worker: &Worker, puts_max: usize) -> bool {
    if !worker.post.has_undelivered(&worker.local) {
        return true;
    }
    let delivered = worker.receiver().deliver_some(puts_max);
    let node = &worker.node;
    let limit = node.live.load().client_memory_max;
    client_eviction::add_mailbox_bytes(&node.clients, &node.stats, limit, delivered.put_bytes);
    if delivered.slots_changed {
        leave_lost_slots(worker);
    }
    delivered.is_drained
}

/// Delivers everything queued so far, so that a connection sees all messages published before this
/// call.
pub(crate) fn deliver_pending(worker: &Worker) {
    deliver_some(worker, usize::MAX);
}

/// The worker's delivery loop.
pub(crate) async fn run(worker: Rc<Worker>) {
    loop {
        worker.post.arrived().await;
        while !deliver_some(&worker, PUTS_PER_TURN) {
            tokio::task::yield_now().await;
        }
    }
}

/// Unsubscribes clients from shard channels whose slots have moved away, and notifies them.
fn leave_lost_slots(worker: &Worker) {
    let node = &worker.node;
    let lost: Vec<Arc<[u8]>> = {
        let local = worker.local.borrow();
        let names = local.names(Scope::Shard);
        names.filter(|name| !node.may_read(slot_of(name))).cloned().collect()
    };
    let receiver = worker.receiver();
    for name in lost {
        node.pubsub.change(&receiver, Scope::Shard, &name, |names, local| {
            let left = local.take(Scope::Shard, &name);
            let by_worker = names.get_mut(&*name).expect("the channel has a local subscriber");
            let mut none_left = false;
            for mailbox in left.values() {
                none_left = by_worker.remove(worker.index);
                mailbox.remove_subscription(Scope::Shard, &name);
                let body = message::shard_channel_gone(&name, mailbox.subscribed(Scope::Shard));
                mailbox.put(&body, &receiver.limit);
            }
            if none_left {
                names.remove(&*name);
            }
            node.pubsub.subscriptions.fetch_sub(left.len(), Ordering::SeqCst);
        });
    }
}

impl Conn {
    /// Subscribes to a channel or pattern, unless already subscribed.
    pub(super) fn subscribe(&mut self, worker: &Worker, scope: Scope, name: &[u8]) {
        if self.mailbox.has_subscribed(scope, name) {
            return;
        }
        let name: Arc<[u8]> = name.into();
        worker.node.pubsub.subscribe(&worker.receiver(), scope, &name, &self.mailbox);
        self.mailbox.add_subscription(scope, name);
        self.listening = true;
    }

    /// Ends a subscription, if there is one.
    pub(super) fn unsubscribe(&mut self, worker: &Worker, scope: Scope, name: &[u8]) {
        if self.mailbox.has_subscribed(scope, name) {
            worker.node.pubsub.unsubscribe(&worker.receiver(), scope, name, self.client.id);
            self.mailbox.remove_subscription(scope, name);
        }
    }

    /// Ends all subscriptions.
    pub(crate) fn unsubscribe_all(&mut self, worker: &Worker) {
        for scope in Scope::ALL {
            for name in self.mailbox.names(scope) {
                self.unsubscribe(worker, scope, &name);
            }
        }
    }

    /// Whether only subscription commands are allowed: a RESP2 client cannot distinguish other
    /// replies from messages.
    #[cold]
    pub(crate) fn is_in_subscriber_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.client.is(mark::SUBSCRIBED)
    }
}
