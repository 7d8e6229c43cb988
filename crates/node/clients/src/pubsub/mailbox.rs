//! A connection's queue of push messages.
//!
//! Accessed only by the connection's worker. The connection writes queued messages between replies,
//! or when idle.
//!
//! **Invariant:** the queue stays within the `pubsub` hard limit of `client-output-buffer-limit`. A
//! client that exceeds it is disconnected, and nothing more is queued for it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};

use slotward_config::BufferLimit;
use slotward_resp::Protocol;
use slotward_runtime::clock;
use slotward_types::Millis;

use super::message::{Body, Scope, head};
use crate::client_buffers::Buffer;
use crate::maintenance::Notification;
use crate::registry::{Client, mark};

/// Memory overhead of a queued message, excluding its shared body.
const OVERHEAD_BYTES: usize = size_of::<QueuedMessage>();

struct QueuedMessage {
    head: u8,
    body: Body,
}

impl QueuedMessage {
    fn len(&self) -> usize {
        1 + self.body.len()
    }
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<QueuedMessage>,
    /// Bytes of the first message already written.
    written: usize,
    bytes: usize,
}

impl Queue {
    /// Publishes the queue's size.
    fn publish(&self, client: &Client) {
        let allocated = self.messages.capacity() * OVERHEAD_BYTES;
        client.mailbox_bytes.store(self.bytes as u64, Ordering::Relaxed);
        client.buffers.set(Buffer::Pushes, allocated as u64);
    }
}

/// The names of one connection's subscriptions, by [`Scope::index`].
type Subscriptions = [BTreeSet<Arc<[u8]>>; 3];

/// The messages queued for one connection.
pub struct Mailbox {
    client: Arc<Client>,
    waker: Waker,
    queue: RefCell<Queue>,
    has_messages: Cell<bool>,
    closed: Cell<bool>,
    /// When the queue first exceeded the soft limit.
    soft_limit_since: Cell<Option<Millis>>,
    /// The connection's subscriptions. Boxed, since most connections have none.
    subscriptions: RefCell<Option<Box<Subscriptions>>>,
    subscription_bytes: Cell<u64>,
}

fn subscription_size(name: &[u8]) -> u64 {
    const OVERHEAD_BYTES: u64 = 416;
    name.len() as u64 + OVERHEAD_BYTES
}

impl Mailbox {
    /// Creates a mailbox. `waker` wakes the connection's task.
    pub fn new(client: Arc<Client>, waker: Waker) -> Mailbox {
        Mailbox {
            client,
            waker,
            queue: RefCell::default(),
            has_messages: Cell::new(false),
            closed: Cell::new(false),
            soft_limit_since: Cell::new(None),
            subscriptions: RefCell::default(),
            subscription_bytes: Cell::new(0),
        }
    }

    /// The owning client.
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// The client's protocol version.
    pub fn protocol(&self) -> Protocol {
        match self.client.protocol.load(Ordering::Relaxed) {
            3 => Protocol::Resp3,
            _ => Protocol::Resp2,
        }
    }

    /// Whether the connection is subscribed to `name`.
    pub fn has_subscribed(&self, scope: Scope, name: &[u8]) -> bool {
        self.subscriptions.borrow().as_ref().is_some_and(|all| all[scope.index()].contains(name))
    }

    /// The number of subscriptions in this scope.
    pub fn subscription_count(&self, scope: Scope) -> usize {
        self.subscriptions.borrow().as_ref().map_or(0, |all| all[scope.index()].len())
    }

    /// The subscribed names in this scope.
    pub fn names(&self, scope: Scope) -> Vec<Arc<[u8]>> {
        let subscriptions = self.subscriptions.borrow();
        subscriptions.iter().flat_map(|all| all[scope.index()].iter().cloned()).collect()
    }

    /// Estimated memory of the subscriptions, including their entries in the node's tables.
    pub fn subscription_bytes(&self) -> u64 {
        self.subscription_bytes.get()
    }

    /// Records a subscription.
    pub fn add_subscription(&self, scope: Scope, name: Arc<[u8]>) {
        let bytes = subscription_size(&name);
        if self.subscriptions.borrow_mut().get_or_insert_default()[scope.index()].insert(name) {
            self.subscription_bytes.update(|total| total + bytes);
        }
        self.publish_count(scope);
    }

    /// Removes a subscription.
    pub fn remove_subscription(&self, scope: Scope, name: &[u8]) {
        if let Some(all) = self.subscriptions.borrow_mut().as_deref_mut()
            && all[scope.index()].remove(name)
        {
            self.subscription_bytes.update(|total| total - subscription_size(name));
        }
        self.publish_count(scope);
        if Scope::ALL.iter().all(|scope| self.subscription_count(*scope) == 0) {
            self.subscriptions.take();
        }
    }

    /// Publishes the subscription count to other threads.
    fn publish_count(&self, scope: Scope) {
        let count = u32::try_from(self.subscription_count(scope)).unwrap_or(u32::MAX);
        self.client.subscriptions[scope.index()].store(count, Ordering::Relaxed);
        let any = Scope::ALL.iter().any(|scope| self.subscription_count(*scope) > 0);
        self.client.set_flag(mark::SUBSCRIBED, any);
    }

    /// Whether any message is queued.
    #[inline]
    pub fn has_messages(&self) -> bool {
        self.has_messages.get()
    }

    /// Waits for a message. Await only from the connection's task.
    pub async fn wait_for_message(&self) {
        // The task's waker is already stored.
        std::future::poll_fn(|_| if self.has_messages() { Poll::Ready(()) } else { Poll::Pending })
            .await;
    }

    /// Queues a message, or disconnects the client if that exceeds its limit.
    pub fn put(&self, body: &Body, limit: &BufferLimit) {
        self.enqueue(head(self.protocol()), body, limit);
    }

    /// Queues a maintenance notification if the client wants it. Returns whether it does.
    pub fn put_notification(&self, notification: &Notification, limit: &BufferLimit) -> bool {
        notification
            .render(&self.client, self.protocol())
            .inspect(|body| self.put(body, limit))
            .is_some()
    }

    /// Like [`Mailbox::put`] for a simple string, which is the same in RESP2 and RESP3.
    pub(super) fn put_line(&self, body: &Body, limit: &BufferLimit) {
        self.enqueue(b'+', body, limit);
    }

    fn enqueue(&self, head: u8, body: &Body, limit: &BufferLimit) {
        if self.closed.get() {
            return;
        }
        let mut queue = self.queue.borrow_mut();
        let message = QueuedMessage { head, body: body.clone() };
        queue.bytes += message.len() + OVERHEAD_BYTES;
        queue.messages.push_back(message);
        queue.publish(&self.client);
        if self.exceeds_limit(queue.bytes as u64, limit) {
            *queue = Queue::default();
            drop(queue);
            self.disconnect();
            return;
        }
        if !self.has_messages.replace(true) {
            self.waker.wake_by_ref();
        }
    }

    fn exceeds_limit(&self, bytes: u64, limit: &BufferLimit) -> bool {
        if limit.hard_bytes > 0 && bytes > limit.hard_bytes {
            return true;
        }
        if limit.soft_bytes == 0 || bytes <= limit.soft_bytes {
            self.soft_limit_since.set(None);
            return false;
        }
        let now = clock::boot_now();
        let since = self.soft_limit_since.get().unwrap_or(now);
        self.soft_limit_since.set(Some(since));
        now.since(since).0 > limit.soft_seconds.saturating_mul(1000)
    }

    /// Enforces the soft limit even if no new message arrives.
    pub(crate) fn enforce_soft_limit(&self, limit: &BufferLimit) {
        let bytes = self.queue.borrow().bytes as u64;
        if !self.closed.get() && self.exceeds_limit(bytes, limit) {
            *self.queue.borrow_mut() = Queue::default();
            self.disconnect();
        }
    }

    fn disconnect(&self) {
        tracing::warn!(client = self.client.id, "closing a subscriber: output limit");
        self.closed.set(true);
        self.queue.borrow().publish(&self.client);
        // The task must see the disconnect, not pending messages.
        self.has_messages.set(false);
        self.client.kill();
        self.waker.wake_by_ref();
    }

    /// Copies queued messages in order until `out` has `bytes_max`. They stay queued until
    /// [`Mailbox::advance`].
    pub fn copy_to(&self, out: &mut Vec<u8>, bytes_max: usize) {
        let queue = self.queue.borrow();
        let mut skip = queue.written;
        for message in &queue.messages {
            if skip == 0 {
                out.push(message.head);
            }
            let rest = &message.body[skip.saturating_sub(1)..];
            out.extend_from_slice(&rest[..rest.len().min(bytes_max.saturating_sub(out.len()))]);
            skip = 0;
            if out.len() >= bytes_max {
                break;
            }
        }
    }

    /// Consumes `bytes` that have been written.
    pub fn advance(&self, bytes: usize) {
        let mut queue = self.queue.borrow_mut();
        queue.written += bytes;
        while let Some(first) = queue.messages.front() {
            let len = first.len();
            if queue.written < len {
                break;
            }
            queue.written -= len;
            queue.bytes -= len + OVERHEAD_BYTES;
            queue.messages.pop_front();
        }
        if queue.messages.is_empty() {
            *queue = Queue::default();
            self.has_messages.set(false);
        }
        if self.soft_limit_since.get().is_some() && queue.bytes == 0 {
            self.soft_limit_since.set(None);
        }
        queue.publish(&self.client);
    }

    /// Drains the queue into `out`, after any replies.
    pub fn drain_into(&self, out: &mut Vec<u8>) {
        let before = out.len();
        self.copy_to(out, usize::MAX);
        self.advance(out.len() - before);
        debug_assert!(!self.has_messages(), "the mailbox is drained");
    }
}

impl std::fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Mailbox(of {}, {} bytes)", self.client.id, self.queue.borrow().bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_LIMIT: BufferLimit = BufferLimit { hard_bytes: 0, soft_bytes: 0, soft_seconds: 0 };

    fn mailbox() -> Mailbox {
        Mailbox::new(Client::for_master(), Waker::noop().clone())
    }

    fn body(text: &str) -> Body {
        text.as_bytes().to_vec().into()
    }

    #[test]
    fn partial_writes_preserve_message_order() {
        let texts = ["3 first", "3 second, longer", "", "3 last"];
        let whole: String = texts.iter().map(|text| format!("*{text}")).collect();
        for portion in 1..whole.len() + 1 {
            let mailbox = mailbox();
            texts.iter().for_each(|text| mailbox.put(&body(text), &NO_LIMIT));
            let mut seen = Vec::new();
            while mailbox.has_messages() {
                let mut out = Vec::new();
                mailbox.copy_to(&mut out, 10);
                let taken = portion.min(out.len());
                seen.extend_from_slice(&out[..taken]);
                mailbox.advance(taken);
            }
            assert_eq!(String::from_utf8_lossy(&seen), whole, "by {portion}");
            assert_eq!(mailbox.queue.borrow().bytes, 0);
        }
    }

    #[test]
    fn the_hard_limit_disconnects_the_client() {
        let mailbox = mailbox();
        let limit = BufferLimit { hard_bytes: 200, ..NO_LIMIT };
        let text = body(&"x".repeat(90));
        mailbox.put(&text, &limit);
        assert!(mailbox.has_messages() && !mailbox.client.is_killed());
        mailbox.put(&text, &limit);
        assert!(mailbox.client.is_killed());
        assert!(!mailbox.has_messages(), "nothing is kept for it");
        mailbox.put(&text, &limit);
        assert_eq!(mailbox.queue.borrow().bytes, 0);
    }

    #[test]
    fn the_soft_limit_has_a_grace_period() {
        let mailbox = mailbox();
        let soft = |soft_seconds| BufferLimit { hard_bytes: 0, soft_bytes: 50, soft_seconds };
        mailbox.put(&body(&"x".repeat(90)), &soft(3600));
        mailbox.enforce_soft_limit(&soft(3600));
        assert!(!mailbox.client.is_killed());
        mailbox.soft_limit_since.set(Some(Millis(0)));
        mailbox.enforce_soft_limit(&soft(0));
        assert!(mailbox.client.is_killed());
    }
}
