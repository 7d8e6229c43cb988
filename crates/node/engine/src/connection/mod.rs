//! A connection's state between its batches, owned by its task. State that other tasks see is in
//! its [`Client`].

pub mod batch;
pub mod caller;
pub mod pubsub;
pub mod relocation;
pub mod session;
#[cfg(test)]
mod tests;
pub mod tracking;

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use slotward_clients::balance::ConnectionLoad;
use slotward_clients::pubsub::Mailbox;
use slotward_clients::registry::Client;
use slotward_replication::Peer;
use slotward_runtime::stream::Stream;

use crate::connection::caller::Caller;
use crate::connection::session::ClientSession;
use crate::output::Output;
use crate::worker::Worker;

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

/// A source of commands. Its parts have different lifetimes, and a command borrows each by itself.
pub struct Conn {
    /// Lasts as long as the client, on any worker.
    pub caller: Caller,
    /// Lasts from one command to a later one, on this worker.
    pub session: ClientSession,
    /// Lasts until the replies are written.
    pub output: Output,
    /// The time that the connection's batches take.
    pub load: ConnectionLoad,
}

impl Conn {
    /// A client's connection on this worker.
    pub fn new(worker: &Worker, caller: Caller, mailbox: Rc<Mailbox>) -> Conn {
        Conn {
            session: ClientSession::new(caller.client.clone(), Some(mailbox)),
            output: Output::counted(worker.pending_replies.clone()),
            load: ConnectionLoad::default(),
            caller,
        }
    }

    /// For a caller whose replies go to no socket. It allocates nothing, and no handover waits for it.
    pub fn local(caller: Caller) -> Conn {
        Conn {
            session: ClientSession::new(caller.client.clone(), None),
            output: Output::default(),
            load: ConnectionLoad::default(),
            caller,
        }
    }

    /// Whether the connection may move to another worker. Call between batches.
    pub fn is_movable(&self) -> bool {
        let client = &self.caller.client;
        // Other threads address push messages to a worker.
        let is_addressed = client.is_pinned();
        let has_replies = self.output.role().is_some() || self.output.buffer.is_some();
        self.session.is_empty() && !is_addressed && !has_replies
    }
}
