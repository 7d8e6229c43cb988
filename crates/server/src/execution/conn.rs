//! What a connection has said and what it waits for: all that its commands see and change.
//!
//! The connection's task owns it. What others may see of the connection lies in its [`Client`].

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use slotward_commands::Fieldsets;
use slotward_keyspace::DbIndex;
use slotward_replication::Peer;
use slotward_resp::{OwnedArgs, Protocol, Reply};
use slotward_types::{Millis, ReplOffset, Slot};

use crate::execution::blocking::Blocked;
use crate::execution::in_sync::WriteAcks;
use crate::execution::output_buffer::OutputBuffer;
use crate::execution::owed::{Owed, OwedCount};
use crate::execution::script::{self, Running};
use crate::execution::transaction::Transaction;
use crate::execution::watched::{NAME_BYTES, WatchedKeys};
use crate::execution::worker::Worker;
use crate::node::cluster_change::ClusterChange;
use crate::node::role::RoleWord;
use crate::platform::stream::Stream;
use crate::services::acl::{Account, Rights};
use crate::services::clients::{Client, mark};
use crate::services::fencing;
use crate::services::pubsub::Mailbox;
use crate::services::tracking::Tracked;

/// Whether the client wants replies (`CLIENT REPLY`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replies {
    /// Yes.
    On,
    /// No.
    Off,
    /// Not to the command being executed, nor to the one after it.
    SkipNext,
    /// Not to this one.
    Skip,
}

/// What `REPLICAOF` asks for.
#[derive(Debug)]
pub(crate) enum ReplicaOf {
    /// To be a master.
    Nobody,
    /// To follow the server at this host and port.
    Master(String, u16),
}

/// A socket whose connection has become something else (a replica's link).
pub(crate) struct DetachedConnection {
    /// The socket.
    pub(crate) stream: Stream,
    /// What the peer had sent beyond the command that changed the connection.
    pub(crate) unread: Vec<u8>,
    /// How others see the connection; it stays listed until the task ends.
    pub(crate) client: Arc<Client>,
    /// The worker it runs on.
    pub(crate) worker: Rc<Worker>,
    /// What the peer said with `REPLCONF`.
    pub(crate) handshake: Option<Box<Peer>>,
}

/// Goes on with a socket in another way; the socket is closed when its future ends.
pub(crate) type Takeover =
    Box<dyn FnOnce(Rc<DetachedConnection>) -> Pin<Box<dyn Future<Output = ()>>>>;

/// Everything about a connection that its commands see and change.
pub(crate) struct Conn {
    /// How others see it.
    pub(crate) client: Arc<Client>,
    /// The database it works in.
    pub(crate) db: DbIndex,
    /// The protocol its replies are written in.
    pub(crate) protocol: Protocol,
    /// Who it is; nobody before it has said so.
    pub(crate) account: Option<Arc<Account>>,
    /// What it may do, if that has to be looked at.
    pub(crate) rights: Rights,
    /// It said `READONLY`: a replica may answer its reads.
    pub(crate) readonly: bool,
    /// The next command may use a slot that is being imported.
    pub(crate) asking: bool,
    /// Of the `MIGRATE` that sends keys over this connection.
    pub(crate) fence: Option<Box<fencing::Token>>,
    /// Commands queued since `MULTI`.
    pub(crate) transaction: Option<Box<Transaction>>,
    /// Keys watched.
    pub(crate) watched: WatchedKeys,
    /// Whether it wants replies.
    pub(crate) replies: Replies,
    /// Replies that wait to be written tell of data: they may leave only in the role, epoch and lease
    /// in which they were made. Others (`INFO`, errors, changes of the role itself)
    /// always may.
    pub(crate) owed: Option<Owed>,
    /// Where it is counted meanwhile.
    pub(crate) owed_count: OwedCount,
    /// It ends once its replies are written.
    pub(crate) closing: bool,
    /// It becomes something else once its replies are written.
    pub(crate) takeover: Option<Takeover>,
    /// What it said with `REPLCONF`.
    pub(crate) replica: Option<Box<Peer>>,
    /// How old the data may be that a replica shows it.
    pub(crate) staleness_max: Option<Millis>,
    /// What it says about waiting for the in-sync set.
    pub(crate) write_acks: WriteAcks,
    /// Whether its replies wait for that.
    pub(crate) awaits_set: bool,
    /// Of how much of the log the replies tell that wait to be written.
    pub(crate) reply_offset: ReplOffset,
    /// Where its last write ended in the log (`WAIT`).
    pub(crate) last_write: ReplOffset,
    /// While `EXEC` runs: what is to be propagated.
    pub(crate) propagated: Option<Vec<(DbIndex, OwnedArgs)>>,
    /// Its script, which stands still.
    pub(crate) running: Option<Box<Running>>,
    /// How it debugs scripts.
    pub(crate) debug: Option<script::Debug>,
    /// The microsecond that its script was told when it asked for the time: it stands still meanwhile.
    pub(crate) script_micros: Option<i64>,
    /// `EXEC` was just said.
    pub(crate) exec_asked: bool,
    /// Whom its transaction has the node follow, once it is over.
    pub(crate) master_wish: Option<ReplicaOf>,
    /// What its last command asks of the cluster: it is answered when that is decided.
    pub(crate) wished: Option<Box<ClusterChange>>,
    /// The number of its last command.
    pub(crate) last_command: u16,
    /// Its last command waits for a key.
    pub(crate) blocked: Option<Box<Blocked>>,
    /// Slots with ready keys whose clients could not be served with the command.
    pub(crate) unserved: Vec<Slot>,
    /// What it has prepared for `HIMPORT`.
    pub(crate) fieldsets: Fieldsets,
    /// What is to be pushed to it.
    pub(crate) mailbox: Rc<Mailbox>,
    /// It has subscribed to something or keeps copies of keys, or once did: it looks for messages
    /// between commands.
    pub(crate) listening: bool,
    /// The reply just written is a message, wanted or not.
    pub(crate) pushed: bool,
    /// It has published something in this batch.
    pub(crate) published: bool,
    /// Its reads are no uses of keys (`CLIENT NO-TOUCH`).
    pub(crate) leaves_no_trace: bool,
    /// Replies that its socket has not taken.
    pub(crate) output_buffer: Option<Box<OutputBuffer>>,
    /// How it keeps copies of keys.
    pub(crate) tracked: Option<Box<Tracked>>,
}

/// Why a conversation ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// One of the two sides wanted it.
    Closed,
    /// Something else goes on with the socket.
    TakenOver,
    /// The node may not answer any more in the role under which it executed.
    Dropped,
}

impl Conn {
    /// Notes that what is replied now tells of data as they were in this role and epoch (rule 10 of
    /// docs/failover.md): it leaves under them or not at all.
    ///
    /// # Panics
    /// When replies of another term wait in the same batch: one test of the lease could not tell for
    /// both.
    #[inline]
    pub(crate) fn guard(&mut self, word: RoleWord) {
        self.guard_in_slot(word);
        self.tell_up_to(None);
    }

    /// The same, for a reply that is about one slot: the caller notes of how much of the log it tells.
    #[inline]
    pub(crate) fn guard_in_slot(&mut self, word: RoleWord) {
        if self.owed.as_ref().is_none_or(|owed| owed.made_in != word) {
            self.owe(word);
        }
    }

    fn owe(&mut self, word: RoleWord) {
        let before = self.owed.replace(self.owed_count.add(word));
        assert!(
            before.is_none_or(|before| !before.made_in.is_managed()),
            "replies of two terms in one batch"
        );
    }

    /// A connection as it begins.
    /// Its task is woken when something is published for it.
    pub(crate) fn new(client: Arc<Client>, account: Option<Arc<Account>>, waker: Waker) -> Conn {
        client.account.store(account.clone());
        let mailbox = Rc::new(Mailbox::new(client.clone(), waker));
        Conn {
            client,
            db: DbIndex::default(),
            protocol: Protocol::Resp2,
            account,
            rights: Rights::default(),
            readonly: false,
            asking: false,
            fence: None,
            transaction: None,
            watched: WatchedKeys::default(),
            replies: Replies::On,
            owed: None,
            owed_count: OwedCount::default(),
            closing: false,
            takeover: None,
            replica: None,
            staleness_max: None,
            write_acks: WriteAcks::default(),
            awaits_set: false,
            reply_offset: ReplOffset(0),
            last_write: ReplOffset(0),
            propagated: None,
            running: None,
            debug: None,
            script_micros: None,
            exec_asked: false,
            master_wish: None,
            wished: None,
            last_command: u16::MAX,
            blocked: None,
            unserved: Vec::new(),
            fieldsets: Fieldsets::default(),
            mailbox,
            listening: false,
            pushed: false,
            published: false,
            leaves_no_trace: false,
            output_buffer: None,
            tracked: None,
        }
    }

    /// Whether it keeps something between commands that others may want to see.
    #[inline]
    pub(super) fn keeps(&self) -> bool {
        self.listening || self.transaction.is_some() || !self.watched.is_empty()
    }

    /// Lets others see how much it keeps between commands.
    #[cold]
    pub(super) fn show_kept(&self) {
        let queued = self.transaction.as_ref().map_or(0, |transaction| transaction.bytes());
        let watched = self.watched.bytes();
        let subscriptions: u64 = self
            .client
            .subscriptions
            .iter()
            .map(|count| u64::from(count.load(Ordering::Relaxed)) * NAME_BYTES)
            .sum();
        let tracked = self.tracked.as_ref().map_or(0, |tracked| tracked.bytes());
        self.client.queued_bytes.store(queued, Ordering::Relaxed);
        self.client.kept_bytes.store(watched + subscriptions + tracked, Ordering::Relaxed);
    }

    /// Whether no further command of the batch is to be executed.
    #[inline]
    pub(super) fn stops(&self) -> bool {
        self.closing || self.takeover.is_some() || self.blocked.is_some()
    }

    /// Forgets the queued commands and the watched keys.
    pub(crate) fn end_transaction(&mut self) {
        self.transaction = None;
        self.watched.clear();
        self.client.mark(mark::MULTI | mark::DIRTY, false);
        self.client.queued.store(-1, Ordering::Relaxed);
        self.client.watched.store(0, Ordering::Relaxed);
    }

    /// Speaks another version of the protocol from the next reply on.
    pub(crate) fn set_protocol(&mut self, protocol: Protocol, reply: &mut Reply) {
        self.protocol = protocol;
        reply.set_protocol(protocol);
        let number = if protocol == Protocol::Resp3 { 3 } else { 2 };
        self.client.protocol.store(number, Ordering::Relaxed);
    }
}
