//! The entry's end of one node's feed.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use slotward_client::RespClient;
use slotward_client::refusals::{self, Link};
use slotward_clients::feeds::{MessageReader, Outbox};
use slotward_clients::proxy::Upstream;
use slotward_proxy::{FeedId, FeedMessage, FeedRequest};
use slotward_resp::Value;
use slotward_runtime::stream::Stream;
use slotward_types::{Epoch, NodeId};
use tokio::sync::{Notify, oneshot};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::hub::Hub;
use crate::proxy::connect;

/// Short, because a node that has restarted may be promoted soon.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
const REFUSED_RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The ticks of the hub after which a silent feed is pinged.
const IDLE_TICKS: u32 = 10;
/// The ticks after which a feed that owes a pong is closed, and the same if the sentinels report that
/// its node has failed.
const TIMEOUT_TICKS: u32 = 50;
const FAILED_TIMEOUT_TICKS: u32 = 2;

/// Receives the feed of one node, and reconnects whenever it ends.
pub(super) struct Receiver {
    pub(super) id: NodeId,
    /// Set while there is a connection.
    outbox: RefCell<Option<Rc<Outbox>>>,
    /// Completed in order, by pongs. They are dropped if the connection fails.
    pings: RefCell<VecDeque<oneshot::Sender<()>>>,
    /// Whether the first attempt to connect is still under way.
    is_starting: Cell<bool>,
    /// Whether clients may have relied on the node before the next connection.
    pub(super) is_late: Cell<bool>,
    /// Whether the node was the master of any slot when it was last heard.
    pub(super) has_slots: Cell<bool>,
    /// The epoch in which it has stepped down. The entry's topology may not show that yet.
    pub(super) ended_epoch: Cell<Option<Epoch>>,
    /// Why the node has refused the last attempt.
    pub(super) refusal: RefCell<Option<String>>,
    silent_ticks: Cell<u32>,
    timed_out: Notify,
}

impl Receiver {
    pub(super) fn new(id: NodeId, is_late: bool) -> Receiver {
        Receiver {
            id,
            outbox: RefCell::default(),
            pings: RefCell::default(),
            is_starting: Cell::new(true),
            is_late: Cell::new(is_late),
            has_slots: Cell::new(false),
            ended_epoch: Cell::new(None),
            refusal: RefCell::default(),
            silent_ticks: Cell::new(0),
            timed_out: Notify::new(),
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.outbox.borrow().is_some()
    }

    /// Does nothing without a connection, since each one begins with all interests.
    pub(super) fn send(&self, request: &FeedRequest) {
        if let Some(outbox) = &*self.outbox.borrow() {
            outbox.put(|out| request.encode(out));
        }
    }

    /// The result completes with the pong, or fails if there can be none.
    pub(super) fn ping(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        if self.is_connected() || self.is_starting.get() {
            let mut pings = self.pings.borrow_mut();
            if pings.is_empty() {
                self.silent_ticks.set(0);
            }
            pings.push_back(sender);
            self.send(&FeedRequest::Ping);
        }
        receiver
    }

    /// Detects a frozen or unreachable node. This counts ticks instead of time, so that a stall of
    /// the entry itself closes nothing.
    pub(super) fn tick(&self, has_failed: bool) {
        self.silent_ticks.update(|ticks| ticks.saturating_add(1));
        let silent_ticks = self.silent_ticks.get();
        if !self.pings.borrow().is_empty() {
            if silent_ticks >= if has_failed { FAILED_TIMEOUT_TICKS } else { TIMEOUT_TICKS } {
                self.timed_out.notify_waiters();
            }
        } else if self.is_connected() && (has_failed || silent_ticks >= IDLE_TICKS) {
            self.ping();
        }
    }

    pub(super) async fn run(self: Rc<Self>, hub: Rc<Hub>) {
        loop {
            let error = tokio::select! {
                biased;
                Err(error) = self.receive(&hub) => error,
                () = self.timed_out.notified() => io::Error::other("it does not answer"),
            };
            self.is_starting.set(false);
            self.outbox.take();
            hub.on_disconnected(&self, &error);
            // After the hub has queued its flushes, which the waiting clients must get with their replies.
            self.pings.take();
            let is_refused = self.refusal.borrow().is_some();
            sleep(if is_refused { REFUSED_RECONNECT_DELAY } else { RECONNECT_DELAY }).await;
        }
    }

    async fn receive(&self, hub: &Hub) -> io::Result<Infallible> {
        let (client, feed) = Box::pin(self.connect(hub)).await?;
        let (stream, unread) = client.into_parts();
        let outbox = Rc::new(Outbox::new(usize::MAX));
        self.outbox.replace(Some(outbox.clone()));
        hub.for_each_interest(|interest| self.send(&FeedRequest::Add(interest.clone())));
        self.pings.borrow().iter().for_each(|_| self.send(&FeedRequest::Ping));
        self.ping();
        tokio::select! {
            error = outbox.send_to(&stream) => Err(error),
            result = self.read(hub, &stream, MessageReader::new(&unread), feed) => result,
        }
    }

    async fn connect(&self, hub: &Hub) -> io::Result<(RespClient<Stream>, FeedId)> {
        let mut client = match connect::open_member(&hub.worker, self.id).await {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(self.on_refused(hub, &error.to_string()));
            }
            result => result?,
        };
        match client.request(&["SLOTWARD", "FEED"]).await? {
            Value::Integer(id) => {
                self.refusal.take();
                if let Some((host, port)) = self.address(hub) {
                    refusals::clear(Link::Feed, (&host, port));
                }
                Ok((client, FeedId::new(id.unsigned_abs())))
            }
            Value::Error(text) => Err(self.on_refused(hub, &text)),
            _ => Err(io::Error::other("it sent an unexpected reply")),
        }
    }

    fn address(&self, hub: &Hub) -> Option<(String, u16)> {
        connect::address_of(&hub.worker.node, &Upstream::Member(self.id))
    }

    fn on_refused(&self, hub: &Hub, reason: &str) -> io::Error {
        if let Some((host, port)) = self.address(hub) {
            refusals::record(Link::Feed, (&host, port), reason);
        }
        let name = connect::name_of(&hub.worker.node, &Upstream::Member(self.id));
        let refusal = format!("{name} sends no notifications or invalidations: {reason}");
        if self.refusal.replace(Some(refusal.clone())).is_none() {
            tracing::warn!("{refusal}");
        }
        io::Error::other(refusal)
    }

    async fn read(
        &self,
        hub: &Hub,
        stream: &Stream,
        mut reader: MessageReader,
        feed: FeedId,
    ) -> io::Result<Infallible> {
        let node = &hub.worker.node;
        let mut is_confirmed = false;
        loop {
            let messages = reader.read(stream, FeedMessage::decode).await?;
            self.silent_ticks.set(0);
            for message in messages {
                match message {
                    FeedMessage::Notification(notification) => hub.on_notification(notification),
                    FeedMessage::Invalidate(reader, keys) => {
                        node.tracking.forward_invalidation(reader.client(), Some(keys));
                    }
                    FeedMessage::InvalidateAll => hub.flush_caches(),
                    FeedMessage::Discarded => hub.report_gap(),
                    FeedMessage::HasSlots(has_slots) => {
                        if self.has_slots.replace(has_slots) && !has_slots && is_confirmed {
                            self.ended_epoch.set(hub.epoch_of(self.id));
                        }
                    }
                    FeedMessage::Pong => {
                        if !std::mem::replace(&mut is_confirmed, true) {
                            hub.on_connected(self, feed);
                            self.is_starting.set(false);
                        }
                        if let Some(ping) = self.pings.borrow_mut().pop_front() {
                            // Nobody waits for a heartbeat.
                            let _ignored = ping.send(());
                        }
                    }
                }
            }
            node.pubsub.wait_for_capacity().await;
            yield_now().await;
        }
    }
}
