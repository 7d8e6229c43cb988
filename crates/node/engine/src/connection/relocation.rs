//! The state that a connection takes along when it moves to another worker.

use std::sync::Arc;

use slotward_clients::balance::ConnectionLoad;
use slotward_clients::registry::Client;
use slotward_runtime::stream::AcceptedSocket;
use tokio::sync::oneshot;

use crate::connection::caller::Caller;

/// Asks a worker to take over a connection.
pub struct Invitation {
    /// The entry in the client list.
    pub client: Arc<Client>,
    /// Signals that the worker can receive the client's push messages.
    pub ready: oneshot::Sender<()>,
    /// Closed without a value if the connection stays where it is.
    pub arrival: oneshot::Receiver<MovedConnection>,
}

/// A connection between two workers.
pub struct MovedConnection {
    /// The socket.
    pub socket: AcceptedSocket,
    /// Input that was received but not executed.
    pub unread: Vec<u8>,
    /// The client and its options.
    pub caller: Caller,
    /// The time that its batches take.
    pub load: ConnectionLoad,
}
