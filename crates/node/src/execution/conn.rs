//! Per-connection state that commands read and modify.
//!
//! Owned by the connection's task. State visible to other tasks is in its [`Client`].

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use bytes::Bytes;
use slotward_commands::Fieldsets;
use slotward_keyspace::DbIndex;
use slotward_node_base::platform::stream::Stream;
use slotward_node_base::platform::working_memory::WorkingMemory;
use slotward_node_base::services::acl::{Account, CachedPermissions};
use slotward_node_base::services::balance::ConnectionLoad;
use slotward_node_base::services::client_buffers::Buffer;
use slotward_node_base::services::clients::{Client, mark};
use slotward_node_base::services::fencing;
use slotward_node_base::services::pubsub::Mailbox;
use slotward_node_base::services::reserved_connections::Reservation;
use slotward_node_base::services::tracking::TrackingState;
use slotward_replication::Peer;
use slotward_resp::{Protocol, Reply};
use slotward_types::{Millis, ReplOffset, Slot};

use crate::execution::backpressure::Throttle;
use crate::execution::blocking::Blocked;
use crate::execution::holds::SlowCommand;
use crate::execution::in_sync::WriteAcks;
use crate::execution::output_buffer::OutputBuffer;
use crate::execution::pending_effects::PendingEffects;
use crate::execution::pending_replies::{PendingReplies, PendingReplyCount};
use crate::execution::script::{self, RunningScript};
use crate::execution::speculation::Speculation;
use crate::execution::tier::Loads;
use crate::execution::transaction::Transaction;
use crate::execution::undo::UndoLog;
use crate::execution::watched::WatchedKeys;
use crate::execution::worker::Worker;
use crate::node::cluster_change::ClusterChange;
use crate::node::role::RoleWord;
use crate::proxy::ProxyState;

/// Whether the client wants replies (`CLIENT REPLY`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyMode {
    /// Send replies.
    On,
    /// Suppress all replies.
    Off,
    /// Suppress the replies to this command and the next.
    SkipNext,
    /// Suppress the reply to this command.
    Skip,
}

/// The target of `REPLICAOF`.
#[derive(Debug)]
pub enum ReplicaOf {
    /// Become a master.
    NoOne,
    /// Replicate from this host and port.
    Master(String, u16),
}

/// A socket taken out of the command loop, e.g. for a replication link.
pub struct DetachedConnection {
    /// The socket.
    pub stream: Stream,
    /// Input received after the command that detached the connection.
    pub unread: Vec<u8>,
    /// The client list entry, which remains until the task ends.
    pub client: Arc<Client>,
    /// The worker that owns the socket.
    pub worker: Rc<Worker>,
    /// The peer's `REPLCONF` options.
    pub handshake: Option<Box<Peer>>,
}

/// Takes over a detached socket, which is closed when the future completes.
pub type TakeoverFn = Box<dyn FnOnce(Rc<DetachedConnection>) -> Pin<Box<dyn Future<Output = ()>>>>;

/// The state of a client connection.
pub struct Conn {
    /// The state shared with other tasks.
    pub client: Arc<Client>,
    /// The selected database.
    pub db: DbIndex,
    /// The RESP version of replies.
    pub protocol: Protocol,
    /// The authenticated user, if any.
    pub account: Option<Arc<Account>>,
    /// The user's permissions, if they need checking.
    pub(crate) permissions: CachedPermissions,
    /// Set by `READONLY`: a replica may serve the client's reads.
    pub readonly: bool,
    /// The next command may use a slot that is being imported.
    pub asking: bool,
    /// The fencing token of the `MIGRATE` that sends keys over this connection.
    pub fence: Option<Box<fencing::Token>>,
    /// Commands queued since `MULTI`.
    pub transaction: Option<Box<Transaction>>,
    /// Keys watched.
    pub watched: WatchedKeys,
    /// The `CLIENT REPLY` mode.
    pub reply_mode: ReplyMode,
    /// Set while unwritten replies expose data. They may be sent only under the role, epoch and
    /// lease they were produced in. Other replies (`INFO`, errors, role changes) can always be
    /// sent.
    pub pending_replies: Option<PendingReplies>,
    /// The worker's count of connections with such replies.
    pub pending_reply_count: PendingReplyCount,
    /// Close after the replies are written.
    pub closing: bool,
    /// Hand the socket over after the replies are written.
    pub takeover: Option<TakeoverFn>,
    /// The peer's `REPLCONF` options.
    pub replconf: Option<Box<Peer>>,
    /// Maximum staleness of reads on a replica.
    pub staleness_max: Option<Millis>,
    /// The `CLIENT WRITE-ACKS` mode.
    pub(crate) write_acks: WriteAcks,
    /// Whether replies wait for the in-sync set.
    pub(crate) awaits_in_sync: bool,
    /// The log offset that the unwritten replies depend on.
    pub(crate) reply_offset: ReplOffset,
    /// The log offset after the client's last write (`WAIT`).
    pub last_write: ReplOffset,
    /// The last write that has passed the check for [replica lag](super::replica_lag).
    pub(super) paced_write: ReplOffset,
    /// Whether the unwritten replies acknowledge a write. Only these wait for a slow disk, unless
    /// `appendfsync` is `always`.
    pub has_written: bool,
    /// The effects to propagate, collected while `EXEC` or a script runs.
    pub pending_effects: Option<PendingEffects>,
    /// The earlier state of the keys that the running script or transaction has changed.
    pub(super) undo: Option<Box<UndoLog>>,
    /// Set while the running script or transaction may have to run again.
    pub(super) speculation: Option<Box<Speculation>>,
    /// The suspended script, if any.
    pub script: Option<Box<RunningScript>>,
    /// The script debugging state.
    pub(crate) debug: Option<script::Debug>,
    /// The time returned to the running script, in microseconds. Frozen for the script's duration.
    pub script_micros: Option<i64>,
    /// `EXEC` was just received.
    pub exec_requested: bool,
    /// A `REPLICAOF` deferred until the transaction ends.
    pub deferred_replicaof: Option<ReplicaOf>,
    /// A cluster change requested by the last command, whose reply waits for the decision.
    pub cluster_change: Option<Box<ClusterChange>>,
    /// The ID of the last command.
    pub last_command: u16,
    /// The last command that was slow.
    pub(super) slow_command: Option<SlowCommand>,
    /// The buffer of large replies that have not been written yet.
    pub(super) reply_memory: WorkingMemory,
    /// Set while the last command is blocked.
    pub blocked: Option<Box<Blocked>>,
    /// Slots with ready keys whose clients could not be served with the command.
    pub(crate) unserved_slots: Vec<Slot>,
    /// Fieldsets prepared for `HIMPORT`.
    pub fieldsets: Fieldsets,
    /// The queue of push messages.
    pub mailbox: Rc<Mailbox>,
    /// Has used Pub/Sub or client tracking, so push messages are checked between commands.
    pub receives_pushes: bool,
    /// The reply just written is a push message, which is never suppressed.
    pub is_push_reply: bool,
    /// Whether the client has published a message in this batch.
    pub has_published: bool,
    /// Reads do not update the keys' access statistics (`CLIENT NO-TOUCH`).
    pub no_touch: bool,
    /// Backpressure under `maxmemory`.
    pub throttle: Throttle,
    /// The offloaded values that the current commands need.
    pub loads: Option<Box<Loads>>,
    /// The time that the connection's batches take.
    pub load: ConnectionLoad,
    /// The buffer of the large request being executed, and its capacity.
    pub(crate) large_request: Option<Box<(Bytes, usize)>>,
    /// Replies that the socket has not accepted yet.
    pub output_buffer: Option<Box<OutputBuffer>>,
    /// The client-side caching state.
    pub tracking: Option<Box<TrackingState>>,
    /// Set for a client of a cluster's proxy port, and for a link from such a port.
    pub proxy: Option<Box<ProxyState>>,
    /// Set for a connection beyond `maxclients`, which is only for administration.
    pub reservation: Option<Box<Reservation>>,
}

/// The reason the command loop ended.
#[derive(Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// Either side closed the connection.
    Closed,
    /// The socket was handed over.
    TakenOver,
    /// Pending replies were dropped because the role changed or the lease expired.
    Dropped,
}

impl Conn {
    /// Records that the current reply exposes data of this role and epoch, and may be sent only
    /// while they hold (rule 10 of docs/internals/failover.md).
    ///
    /// # Panics
    /// If replies from another role or epoch are pending in the batch, since one lease check cannot
    /// cover both.
    #[inline]
    pub(crate) fn pin_role(&mut self, role: RoleWord) {
        self.pin_role_in_slot(role);
        self.depend_on_log(None);
    }

    /// Like `pin_role`, for a single-slot reply. The caller records the log offset it depends on.
    #[inline]
    pub(crate) fn pin_role_in_slot(&mut self, role: RoleWord) {
        if self.pending_replies.as_ref().is_none_or(|pending_replies| pending_replies.role != role)
        {
            self.mark_pending(role);
        }
    }

    fn mark_pending(&mut self, role: RoleWord) {
        let before = self.pending_replies.replace(self.pending_reply_count.add(role));
        assert!(
            before.is_none_or(|before| !before.role.is_managed()),
            "a batch must not mix replies of different roles or epochs"
        );
    }

    /// Creates a connection's initial state. `waker` is woken when a push message arrives.
    pub fn new(client: Arc<Client>, account: Option<Arc<Account>>, waker: Waker) -> Conn {
        Conn::with_mailbox(Rc::new(Mailbox::new(client, waker)), account)
    }

    /// Like [`Conn::new`], for the client of an existing mailbox.
    pub(crate) fn with_mailbox(mailbox: Rc<Mailbox>, account: Option<Arc<Account>>) -> Conn {
        let client = mailbox.client().clone();
        client.account.store(account.clone());
        Conn {
            client,
            db: DbIndex::default(),
            protocol: Protocol::Resp2,
            account,
            permissions: CachedPermissions::default(),
            readonly: false,
            asking: false,
            fence: None,
            transaction: None,
            watched: WatchedKeys::default(),
            reply_mode: ReplyMode::On,
            pending_replies: None,
            pending_reply_count: PendingReplyCount::default(),
            closing: false,
            takeover: None,
            replconf: None,
            staleness_max: None,
            write_acks: WriteAcks::default(),
            awaits_in_sync: false,
            reply_offset: ReplOffset(0),
            last_write: ReplOffset(0),
            has_written: false,
            pending_effects: None,
            paced_write: ReplOffset(0),
            undo: None,
            speculation: None,
            script: None,
            debug: None,
            script_micros: None,
            exec_requested: false,
            deferred_replicaof: None,
            cluster_change: None,
            last_command: u16::MAX,
            slow_command: None,
            reply_memory: WorkingMemory::default(),
            blocked: None,
            unserved_slots: Vec::new(),
            fieldsets: Fieldsets::default(),
            mailbox,
            receives_pushes: false,
            is_push_reply: false,
            has_published: false,
            no_touch: false,
            throttle: Throttle::default(),
            loads: None,
            load: ConnectionLoad::default(),
            large_request: None,
            output_buffer: None,
            tracking: None,
            proxy: None,
            reservation: None,
        }
    }

    /// Whether the connection holds transaction, watch, subscription or tracking state.
    #[inline]
    pub(super) fn has_retained_state(&self) -> bool {
        self.receives_pushes || self.transaction.is_some() || !self.watched.is_empty()
    }

    /// Publishes the memory used by state held between commands.
    #[cold]
    pub(super) fn publish_retained_bytes(&self) {
        let queued = self.transaction.as_ref().map_or(0, |transaction| transaction.bytes());
        let watched = self.watched.bytes();
        let subscriptions = self.mailbox.subscription_bytes();
        let tracking = self.tracking.as_ref().map_or(0, |tracking| tracking.bytes());
        self.client.queued_bytes.store(queued, Ordering::Relaxed);
        self.client.state_bytes.store(watched + subscriptions + tracking, Ordering::Relaxed);
        self.client.buffers.set(Buffer::State, queued + watched + subscriptions + tracking);
    }

    /// Whether no further command of the batch is to be executed.
    #[inline]
    pub(super) fn ends_batch(&self) -> bool {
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
        self.client.watched_keys.store(0, Ordering::Relaxed);
    }

    /// Switches the protocol version, starting with the next reply.
    pub fn set_protocol(&mut self, protocol: Protocol, reply: &mut Reply) {
        self.protocol = protocol;
        reply.set_protocol(protocol);
        let number = if protocol == Protocol::Resp3 { 3 } else { 2 };
        self.client.protocol.store(number, Ordering::Relaxed);
    }
}
