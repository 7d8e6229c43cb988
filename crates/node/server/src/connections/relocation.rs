//! Moves a connection to another worker, between two batches. The client notices nothing.
//!
//! The new worker first registers a mailbox for the client. Only then does the client change its
//! worker, so a push message always finds one.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use slotward_clients::balance;
use slotward_clients::pubsub::Mailbox;
use slotward_engine::Node;
use slotward_engine::connection::Conn;
use slotward_engine::connection::caller::Caller;
use slotward_engine::connection::relocation::{Invitation, MovedConnection};
use slotward_engine::output::in_sync::WriteAcks;
use slotward_engine::worker::{Job, Worker};
use slotward_runtime::stream::Stream;
use slotward_uring::Ring;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::connection::{Connection, unregister};
use super::connection_limit::ConnectionLimiter;

/// A worker that takes longer to respond is not idle after all.
const READY_TIMEOUT: Duration = Duration::from_millis(20);

/// Where to send a connection that its new worker expects.
pub(super) type Destination = oneshot::Sender<MovedConnection>;

/// The worker to which the connection should move, if it can.
#[inline]
pub(super) fn claim_target(worker: &Worker, conn: &mut Conn) -> Option<usize> {
    let (loads, from) = (&worker.node.workers.loads, usize::from(worker.index));
    let may_move = balance::may_move(loads, from, &conn.load) && conn.is_movable();
    may_move.then(|| balance::claim_target(loads, from, &mut conn.load)).flatten()
}

/// Assigns a connection to another worker, if that responds. It must then [`depart`].
pub(super) async fn try_reassign(
    worker: &Worker,
    conn: &mut Conn,
    target: usize,
) -> Option<Destination> {
    let ((ready, is_ready), (destination, arrival)) = (oneshot::channel(), oneshot::channel());
    worker.node.send(
        target,
        Job::Adopt(Invitation { client: conn.caller.client.clone(), ready, arrival }),
    );
    if !matches!(timeout(READY_TIMEOUT, is_ready).await, Ok(Ok(()))) {
        // Otherwise each batch would wait for a blocked worker, which may be the one that gives
        // the orders.
        worker.load().cancel_orders();
        worker.node.workers.loads[target].cancel_orders();
        return None;
    }
    // A push message may have arrived meanwhile.
    if !conn.is_movable() {
        return None;
    }
    if !worker.node.cluster.maintenance.try_set_worker(&conn.caller.client, target as u16) {
        return None;
    }
    Some(destination)
}

/// Sends a reassigned connection to its new worker.
pub(super) async fn depart(
    worker: &Worker,
    (stream, mut unread): (Stream, Vec<u8>),
    conn: Conn,
    destination: Destination,
) {
    let client = conn.caller.client.clone();
    let Conn { caller, load, .. } = conn;
    worker.subscribers.borrow_mut().unregister(client.id);
    // Any failure closes the socket, whose descriptor may be reused at once.
    client.detach_socket();
    match stream.into_accepted(&client.peer, &mut unread).await {
        // The receiver is dropped only at shutdown.
        Ok(socket) => drop(destination.send(MovedConnection { socket, unread, caller, load })),
        Err(error) => abandon(&worker.node, caller, &error),
    }
}

/// Serves a connection that arrives from another worker.
pub(super) async fn adopt(
    worker: Rc<Worker>,
    Invitation { client, ready, arrival }: Invitation,
    limiter: Rc<ConnectionLimiter>,
    ring: Option<Ring>,
) {
    // An invitation that was given up may be for a client that is served here by now.
    if ready.is_closed() {
        return;
    }
    let waker = std::future::poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let mailbox = Rc::new(Mailbox::new(client.clone(), waker));
    worker.subscribers.borrow_mut().register(&mailbox);
    // If the other worker has just given up, `arrival` reports it.
    let _closed = ready.send(());
    let Ok(MovedConnection { socket, unread, caller, load }) = arrival.await else {
        return worker.subscribers.borrow_mut().unregister_mailbox(&mailbox);
    };
    let stream = match socket.into_stream(ring.as_ref()) {
        Ok(stream) => stream,
        Err(error) => {
            worker.subscribers.borrow_mut().unregister_mailbox(&mailbox);
            return abandon(&worker.node, caller, &error);
        }
    };
    client.set_socket(std::os::fd::AsRawFd::as_raw_fd(&stream));
    worker.node.stats.shared.connections_moved.fetch_add(1, Ordering::Relaxed);
    let conn = Conn { load, ..Conn::new(&worker, caller, mailbox) };
    let connection = Connection::new(worker, stream, conn, limiter);
    connection.with_unread(unread).run().await;
}

/// Releases what a connection has registered, after its socket was closed on the way.
fn abandon(node: &Node, mut caller: Caller, error: &std::io::Error) {
    tracing::warn!(client = caller.client.id, %error, "cannot move a connection to another worker");
    caller.set_write_acks(node, WriteAcks::Default);
    unregister(node, &caller.client);
}
