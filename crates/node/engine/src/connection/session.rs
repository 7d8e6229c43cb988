//! What a client has begun with one command and continues with another, such as a transaction or a
//! subscription. A caller without a connection has an empty session.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use slotward_clients::client_buffers::Buffer;
use slotward_clients::pubsub::Mailbox;
use slotward_clients::registry::{Client, mark};
use slotward_clients::reserved_connections::Reservation;
use slotward_clients::tracking::TrackingState;
use slotward_replication::Peer;

use crate::blocking::Blocked;
use crate::connection::TakeoverFn;
use crate::memory::backpressure::Throttle;
use crate::pipeline::barrier_waits::SlowCommand;
use crate::proxy::ProxyState;
use crate::script;
use crate::state::fencing;
use crate::unit::transaction::Transaction;
use crate::unit::watched::WatchedKeys;

/// The modes that a connection is in. They tie it to its worker.
pub struct ClientSession {
    pub(crate) client: Arc<Client>,
    /// Commands queued since `MULTI`.
    pub transaction: Option<Box<Transaction>>,
    /// Keys watched.
    pub watched: WatchedKeys,
    /// The next command may use a slot that is being imported.
    pub asking: bool,
    /// Set while the last command is blocked.
    pub blocked: Option<Box<Blocked>>,
    /// The script debugging state.
    pub(crate) debug: Option<script::Debug>,
    /// Close after the replies are written.
    pub closing: bool,
    /// Hand the socket over after the replies are written.
    pub takeover: Option<TakeoverFn>,

    /// The queue of push messages.
    mailbox: OnceCell<Rc<Mailbox>>,
    /// Has used Pub/Sub or client tracking, so push messages are checked between commands.
    pub receives_pushes: bool,
    /// The client-side caching state.
    pub tracking: Option<Box<TrackingState>>,

    /// The fencing token of the `MIGRATE` that sends keys over this connection.
    pub fence: Option<Box<fencing::Token>>,
    /// The peer's `REPLCONF` options.
    pub replconf: Option<Box<Peer>>,
    /// Set for a client of a cluster's proxy port, and for a link from such a port.
    pub proxy: Option<Box<ProxyState>>,
    /// Set for a connection beyond `maxclients`, which is only for administration.
    pub reservation: Option<Box<Reservation>>,

    /// The last command that was slow.
    pub(crate) slow_command: Option<SlowCommand>,
    /// Backpressure under `maxmemory`.
    pub(crate) throttle: Throttle,
}

impl ClientSession {
    /// An empty session. `mailbox` is that of a connection's task.
    pub(crate) fn new(client: Arc<Client>, mailbox: Option<Rc<Mailbox>>) -> ClientSession {
        ClientSession {
            client,
            transaction: None,
            watched: WatchedKeys::default(),
            asking: false,
            blocked: None,
            debug: None,
            closing: false,
            takeover: None,
            mailbox: mailbox.map(OnceCell::from).unwrap_or_default(),
            receives_pushes: false,
            tracking: None,
            fence: None,
            replconf: None,
            proxy: None,
            reservation: None,
            slow_command: None,
            throttle: Throttle::default(),
        }
    }

    /// The queue of push messages. Without a connection, there is no task to wake for them.
    #[inline]
    pub fn mailbox(&self) -> &Rc<Mailbox> {
        self.mailbox
            .get_or_init(|| Rc::new(Mailbox::new(self.client.clone(), Waker::noop().clone())))
    }

    /// Whether a new session could take this one's place.
    pub(crate) fn is_empty(&self) -> bool {
        // Every field is named, so that a new one cannot be lost unnoticed.
        let ClientSession {
            client: _,
            transaction: None,
            watched,
            asking: false,
            blocked: None,
            debug: None,
            closing: false,
            takeover: None,
            mailbox: _,
            receives_pushes: false,
            tracking: None,
            fence: None,
            replconf: None,
            proxy: None,
            reservation: None,
            // These are only hints.
            slow_command: _,
            throttle: _,
        } = self
        else {
            return false;
        };
        watched.is_empty() && !self.mailbox().has_messages()
    }

    /// Whether the connection holds transaction, watch, subscription or tracking state.
    #[inline]
    pub(crate) fn has_retained_state(&self) -> bool {
        self.receives_pushes || self.transaction.is_some() || !self.watched.is_empty()
    }

    /// Publishes the memory used by state held between commands.
    #[cold]
    pub(crate) fn publish_retained_bytes(&self) {
        let queued = self.transaction.as_ref().map_or(0, |transaction| transaction.bytes());
        let watched = self.watched.bytes();
        let subscriptions = self.mailbox().subscription_bytes();
        let tracking = self.tracking.as_ref().map_or(0, |tracking| tracking.bytes());
        self.client.queued_bytes.store(queued, Ordering::Relaxed);
        self.client.state_bytes.store(watched + subscriptions + tracking, Ordering::Relaxed);
        self.client.buffers.set(Buffer::State, queued + watched + subscriptions + tracking);
    }

    /// Whether no further command of the batch is to be executed.
    #[inline]
    pub(crate) fn ends_batch(&self) -> bool {
        self.closing || self.takeover.is_some() || self.blocked.is_some()
    }

    /// Starts queueing commands.
    pub fn begin_transaction(&mut self) {
        self.transaction = Some(Box::default());
        self.client.set_flag(mark::MULTI, true);
        self.client.queued_commands.store(0, Ordering::Relaxed);
    }

    /// Forgets the queued commands and the watched keys.
    pub fn end_transaction(&mut self) {
        self.transaction = None;
        self.watched.clear();
        self.end_remote_watch();
        self.client.set_flag(mark::MULTI | mark::DIRTY, false);
        self.client.queued_bytes.store(0, Ordering::Relaxed);
        self.client.buffers.set(Buffer::State, self.client.state_bytes.load(Ordering::Relaxed));
        self.client.queued_commands.store(-1, Ordering::Relaxed);
        self.client.set_watched_keys(0);
    }
}
