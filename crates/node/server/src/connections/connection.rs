//! The connection loop: read, execute complete commands, write, wait.
//!
//! An idle connection owns no buffers: the worker lends them for one batch. A trailing partial
//! command is moved to a per-connection buffer. A batch's replies are written together, and a full
//! socket applies backpressure to reads.

use std::io;
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use slotward_clients::acl::Account;
use slotward_clients::client_buffers::Buffer;
use slotward_clients::pubsub::Mailbox;
use slotward_clients::registry::{Client, mark};
use slotward_commands::CmdError;
use slotward_engine::Node;
use slotward_engine::blocking::{self, UnblockReply};
use slotward_engine::connection::batch::{Batch, BatchRemainder, LARGE_REQUEST_SLACK};
use slotward_engine::connection::caller::Caller;
use slotward_engine::connection::{CloseReason, Conn, DetachedConnection, TakeoverFn};
use slotward_engine::output::delay::Point;
use slotward_engine::output::in_sync::WriteAcks;
use slotward_engine::output::output_buffer;
use slotward_engine::output::writing::{self, deliver_pushes};
use slotward_engine::pipeline::admission::Admission;
use slotward_engine::pipeline::prepare::PreparedCommand;
use slotward_engine::proxy::{forwarding, peers, relay};
use slotward_engine::worker::{Access, PooledScratch, Worker};
use slotward_resp::{CommandDecoder, Span};
use slotward_runtime::clock;
use slotward_runtime::stream::{AcceptedSocket, Peer, Stream, poll_read_vec};
use slotward_uring::Ring;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::connections::connection_limit::ConnectionLimiter;
use crate::connections::relocation::{self, Destination};

/// Maximum bytes read in one turn while receiving a large argument.
const READ_BYTES_PER_TURN: usize = 4 << 20;
/// Minimum growth of a partial command's buffer.
const INPUT_BYTES_STEP: usize = 16 << 10;

/// The last reply to an evicted client.
const EVICTED: &str = "ERR closing the connection: clients need more memory than \
    'maxmemory-clients' allows, and this one is among the largest";

/// The received part of an incomplete command.
#[derive(Default)]
struct QueryBuffer {
    buffer: Vec<u8>,
    spans: Vec<Span>,
    decoder: CommandDecoder,
    needed_len: usize,
}

impl QueryBuffer {
    /// Whether the partial command needs more buffer capacity.
    fn is_full(&self) -> bool {
        let len = self.buffer.len();
        len > 0 && len == self.buffer.capacity() && len < self.needed_len
    }

    /// Publishes the buffer's size to the client's statistics.
    fn publish_size(&self, client: &Client) {
        let len = self.buffer.len();
        // For a large argument, only its received payload counts as pending, as in Redis.
        let header_len = self.decoder.large_arg_offset(&self.buffer);
        client.record_input(len - header_len, self.buffer.capacity() - len + header_len);
        client.buffers.set(Buffer::Input, self.buffer.capacity() as u64);
    }
}

/// A client connection and the worker that serves it.
pub(super) struct Connection {
    worker: Rc<Worker>,
    stream: Stream,
    conn: Conn,
    input: QueryBuffer,
    limiter: Rc<ConnectionLimiter>,
}

/// The reason that a worker stops serving a connection.
enum Exit {
    Closed(CloseReason),
    /// Evicted between two requests, so that an error cannot be taken for the reply to a command
    /// that has run.
    Evicted,
    Moved(Destination),
}

impl Exit {
    /// The end of a connection whose replies have all been written or buffered.
    fn between_requests(conn: &Conn) -> Exit {
        // A push message may be half written, and a forwarded or blocked command may yet run.
        let is_settled = !conn.session.mailbox().has_messages()
            && conn.session.proxy.is_none()
            && conn.session.blocked.is_none();
        if conn.caller.client.is_evicted() && is_settled {
            Exit::Evicted
        } else {
            CloseReason::Closed.into()
        }
    }
}

impl From<CloseReason> for Exit {
    fn from(reason: CloseReason) -> Exit {
        Exit::Closed(reason)
    }
}

/// Serves a new connection until it ends or moves to another worker.
pub(crate) async fn serve(
    worker: Rc<Worker>,
    accepted: (AcceptedSocket, Access),
    limiter: Rc<ConnectionLimiter>,
    ring: Option<Ring>,
) {
    let run = match open(worker, accepted, limiter, ring).await {
        Some(connection) => connection.run(),
        None => return,
    };
    run.await;
}

/// Registers a client and waits for its first input. Returns `None` if it has already ended.
async fn open(
    worker: Rc<Worker>,
    (accepted, access): (AcceptedSocket, Access),
    limiter: Rc<ConnectionLimiter>,
    ring: Option<Ring>,
) -> Option<Connection> {
    limiter.acquire(&worker).await;
    let node = &worker.node;
    let peer = accepted.peer();
    node.clients.pending_count.fetch_sub(1, Ordering::Relaxed);
    let stream = accepted.into_stream(ring.as_ref());
    let stream = stream
        .inspect_err(|error| tracing::warn!(%error, ?peer, "cannot serve a connection"))
        .ok()?;
    let client = register(&worker, &stream, peer);
    let (endpoint, reservation) = match access {
        Access::Direct => (None, None),
        Access::Proxy(endpoint) => (Some(endpoint), None),
        Access::Reserved(reservation) => {
            reservation.attach(&client);
            (None, Some(Box::new(reservation)))
        }
    };
    if let Some(endpoint) = endpoint.filter(|_| !node.is_cluster()) {
        let user = certificate_account(node, &stream)
            .map(|account| account.name.clone())
            .unwrap_or_default();
        if Box::pin(relay::route(node, &stream, &client, endpoint, &user)).await
            == relay::Outcome::Closed
        {
            unregister(node, &client);
            return None;
        }
    }
    // The waker is stable for the task's lifetime.
    let waker = std::future::poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let account = certificate_account(node, &stream).or_else(|| node.acl.implicit_account());
    let mailbox = Rc::new(Mailbox::new(client.clone(), waker));
    let mut conn = Conn::new(&worker, Caller::new(client, account), mailbox);
    conn.session.reservation = reservation;
    worker.subscribers.borrow_mut().register(conn.session.mailbox());
    if let Some(endpoint) = endpoint.filter(|_| node.is_cluster()) {
        conn.start_proxy_session(endpoint);
        Box::pin(peers::wait_for_routes(node)).await;
    }
    if stream.readable().await.is_ok() {
        limiter.acquire(&worker).await;
    }
    Some(Connection::new(worker, stream, conn, limiter))
}

impl Connection {
    /// Assembles a connection whose client and mailbox are registered.
    pub(super) fn new(
        worker: Rc<Worker>,
        stream: Stream,
        conn: Conn,
        limiter: Rc<ConnectionLimiter>,
    ) -> Connection {
        Connection { worker, stream, conn, input: QueryBuffer::default(), limiter }
    }

    /// Adds input that another worker has received.
    pub(super) fn with_unread(mut self, unread: Vec<u8>) -> Connection {
        self.input.buffer = unread;
        self
    }

    /// Serves the connection until it ends or moves to another worker.
    // An `async fn` would store `self` twice, in every idle connection.
    #[allow(clippy::manual_async_fn)]
    pub(super) fn run(mut self) -> impl Future<Output = ()> {
        async move {
            let Connection { worker, stream, conn, input, .. } = &mut self;
            let exit = request_loop(worker, stream, conn, input).await;
            // Boxed to keep the connection's future small.
            Box::pin(self.finish(exit)).await;
        }
    }

    async fn finish(self, exit: Exit) {
        let Connection { worker, mut stream, mut conn, mut input, limiter } = self;
        let is_evicted = matches!(exit, Exit::Evicted);
        let end = match exit {
            Exit::Closed(end) => end,
            Exit::Evicted => CloseReason::Closed,
            Exit::Moved(destination) => {
                return relocation::depart(&worker, (stream, input.buffer), conn, destination)
                    .await;
            }
        };
        if conn.output.buffer.is_some() && end != CloseReason::Dropped {
            // An error means that the client has disconnected.
            let _ignored = Box::pin(output_buffer::drain(&worker, &stream, &mut conn)).await;
        }
        if end == CloseReason::Closed {
            limiter.acquire(&worker).await;
        }
        let node = &worker.node;
        let client = conn.caller.client.clone();
        conn.session.end_transaction();
        conn.session.unsubscribe_all(&worker);
        conn.session.disable_tracking(node);
        conn.caller.set_write_acks(node, WriteAcks::Default);
        node.observe.remove_monitor(&client);
        worker.subscribers.borrow_mut().unregister(client.id);
        if is_evicted && conn.output.buffer.is_none() {
            input = QueryBuffer::default();
            client.buffers.clear();
            Box::pin(refuse_request(&worker, &mut stream, &mut conn, EVICTED.to_owned())).await;
        }
        let takeover = conn.session.takeover.take();
        let handshake = conn.session.replconf.take();
        drop(conn);
        client.buffers.clear();
        let detached =
            DetachedConnection { stream, unread: input.buffer, client, worker, handshake };
        match (end, takeover) {
            (CloseReason::TakenOver, Some(takeover)) => {
                Box::pin(hand_over(detached, takeover)).await
            }
            (end, _) => {
                tracing::debug!(client = detached.client.id, ?end, "a connection ended");
                unregister(&detached.worker.node, &detached.client);
            }
        }
    }
}

fn register(worker: &Worker, stream: &Stream, peer: Peer) -> Arc<Client> {
    let node = &worker.node;
    let client = node.clients.register(stream.as_raw_fd(), peer, clock::unix_now(), worker.index);
    client.set_flag(mark::TLS, matches!(stream, Stream::Tls(_)));
    node.stats.clients_peak.fetch_max(node.clients.count() as u64, Ordering::Relaxed);
    client.record_origin(&node.live.load().settings);
    client
}

fn certificate_account(node: &Node, stream: &Stream) -> Option<Arc<Account>> {
    let Stream::Tls(tls) = stream else { return None };
    let settings = &node.live.load().settings;
    let account = match settings.tls_auth_clients_user {
        "URI" => tls.peer_uris().iter().find_map(|uri| node.acl.enabled_account(uri)),
        _ => node.acl.account_for_certificate(settings, tls.peer_name().as_deref()),
    };
    if account.is_none() && settings.tls_auth_clients_user != "off" && tls.peer_name().is_some() {
        node.stats.shared.unmatched_certificates.fetch_add(1, Ordering::Relaxed);
    }
    account
}

/// Hands the connection over for use as an inter-node link, such as replication. Links do not use
/// `io_uring`.
async fn hand_over(mut detached: DetachedConnection, takeover: TakeoverFn) {
    let node = detached.worker.node.clone();
    let client = detached.client.clone();
    // The socket is closed if it cannot be registered with the runtime.
    client.detach_socket();
    match detached.stream.leave_ring(&mut detached.unread).await {
        Ok(stream) => {
            client.set_socket(stream.as_raw_fd());
            let detached = Rc::new(DetachedConnection { stream, ..detached });
            takeover(detached.clone()).await;
            unregister(&node, &client);
        }
        Err(error) => {
            tracing::warn!(client = client.id, %error, "cannot serve a link");
            unregister(&node, &client);
        }
    }
}

/// Unregisters the client. Call before closing the socket, since its descriptor may be reused
/// immediately.
pub(super) fn unregister(node: &Node, client: &Client) {
    node.clients.unregister(client.id);
    client.detach_socket();
}

async fn request_loop(
    worker: &Rc<Worker>,
    stream: &mut Stream,
    conn: &mut Conn,
    input: &mut QueryBuffer,
) -> Exit {
    let mut has_unread = !input.buffer.is_empty();
    loop {
        let mut unblocked = None;
        if conn.session.blocked.is_some() {
            // Boxed to keep the connection's future small.
            match Box::pin(wait_unblocked(worker, stream, conn, &mut input.buffer)).await {
                Ok(reply) => unblocked = Some(reply),
                Err(reason) => return reason.into(),
            }
        }
        // Commands that are already buffered, such as those after a blocking one, run immediately.
        let received = if std::mem::take(&mut has_unread) || unblocked.is_some() {
            Ok(WakeEvent::Input(worker.take_scratch()))
        } else {
            receive(worker, stream, conn, input).await
        };
        let scratch = match received {
            Ok(WakeEvent::Input(scratch)) => scratch,
            Ok(WakeEvent::Push) => match deliver_pushes(worker, stream, conn).await {
                Ok(()) => continue,
                Err(reason) => return reason.into(),
            },
            Ok(WakeEvent::Eof) => return Exit::between_requests(conn),
            Err(error) => {
                tracing::debug!(client = conn.caller.client.id, %error, "a connection broke");
                return CloseReason::Closed.into();
            }
        };
        if let Err(reason) = serve_batch(worker, stream, conn, input, scratch, unblocked).await {
            return reason.into();
        }
        if conn.session.proxy.is_some()
            && conn.session.blocked.is_none()
            && let Err(reason) =
                forwarding::finish_batch(worker, stream, conn, !input.buffer.is_empty()).await
        {
            return reason.into();
        }
        if !input.buffer.is_empty()
            && let Err(error) = check_request_size(&worker.node, input)
        {
            *input = QueryBuffer::default();
            return Box::pin(refuse_request(worker, stream, conn, error.to_string())).await.into();
        }
        if conn.caller.client.is_killed() {
            return Exit::between_requests(conn);
        }
        if Point::AfterBatch.is_due(worker, conn)
            && let Err(reason) = Box::pin(Point::AfterBatch.wait(worker, Some(stream), conn)).await
        {
            return reason.into();
        }
        if let Some(target) = relocation::claim_target(worker, conn)
            && let Some(destination) =
                Box::pin(relocation::try_reassign(worker, conn, target)).await
        {
            return Exit::Moved(destination);
        }
    }
}

/// Waits for the reply to a blocking command. Input received meanwhile goes to `input`.
async fn wait_unblocked(
    worker: &Rc<Worker>,
    stream: &mut Stream,
    conn: &mut Conn,
    input: &mut Vec<u8>,
) -> Result<UnblockReply, CloseReason> {
    if conn.session.must_forward() {
        Box::pin(forwarding::block(worker, stream, conn, input)).await
    } else {
        blocking::sleep(worker, stream, conn, input).await
    }
}

/// The event that woke a connection.
enum WakeEvent {
    /// Input, in these buffers or appended to the partial command.
    Input(PooledScratch),
    /// A push message is pending.
    Push,
    /// The end of the stream.
    Eof,
}

/// Waits for input or a push message. Reads into lent buffers, or appends to the partial command.
async fn receive(
    worker: &Rc<Worker>,
    stream: &mut Stream,
    conn: &mut Conn,
    input: &mut QueryBuffer,
) -> io::Result<WakeEvent> {
    if !input.buffer.is_empty() {
        reserve_input(input);
        input.publish_size(&conn.caller.client);
        worker.node.update_client_memory(&worker.node.live.load(), &conn.caller.client);
    }
    let received = std::future::poll_fn(|context| {
        let is_flushed = conn.output.buffer.is_none()
            || match output_buffer::poll(worker, stream, conn, context) {
                Poll::Ready(Ok(())) => true,
                Poll::Ready(Err(_)) => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
                Poll::Pending => false,
            };
        let mut scratch = worker.take_scratch();
        let buffer =
            if input.buffer.is_empty() { &mut scratch.read_buffer } else { &mut input.buffer };
        match poll_read_vec(stream, context, buffer) {
            Poll::Ready(Ok(mut read)) => {
                // Read as much of a large argument as is available.
                while read > 0 && read < READ_BYTES_PER_TURN && input.is_full() {
                    reserve_input(input);
                    match poll_read_vec(stream, context, &mut input.buffer) {
                        Poll::Ready(Ok(more)) if more > 0 => read += more,
                        // The next read detects EOF again.
                        _ => break,
                    }
                }
                Poll::Ready(Ok(Some((read, scratch))))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            // Push messages must follow earlier replies.
            Poll::Pending if is_flushed && conn.session.mailbox().has_messages() => {
                Poll::Ready(Ok(None))
            }
            Poll::Pending => Poll::Pending,
        }
    })
    .await?;
    let Some((read, scratch)) = received else { return Ok(WakeEvent::Push) };
    worker.stats.bytes_in.add(read as u64);
    worker.stats.reads.add(1);
    conn.caller.client.bytes_in.add(read as u64);
    Ok(if read > 0 { WakeEvent::Input(scratch) } else { WakeEvent::Eof })
}

/// How much may be reserved after `len` bytes of a command, since its announced length is untrusted.
fn growth_max(len: usize) -> usize {
    (3 * len).max((32 * len).clamp(4 * INPUT_BYTES_STEP, 2 << 20))
}

/// Reserves capacity for the announced length.
fn reserve_input(input: &mut QueryBuffer) {
    let len = input.buffer.len();
    let max_growth = growth_max(len);
    // Reserve exactly for a large argument, and grow geometrically for many small ones.
    let is_large = input.decoder.large_arg_offset(&input.buffer) > 0;
    let min_growth = if is_large { 1 } else { INPUT_BYTES_STEP.max(len / 4) };
    let missing = input.needed_len.saturating_sub(len).max(min_growth);
    if input.buffer.capacity() - len < INPUT_BYTES_STEP.min(missing) {
        // Slightly exceed the cap to avoid another reallocation.
        let more = if missing <= max_growth + INPUT_BYTES_STEP {
            missing + LARGE_REQUEST_SLACK
        } else {
            max_growth
        };
        input.buffer.reserve_exact(more);
    }
}

/// Executes all commands that have arrived and writes their replies.
async fn serve_batch(
    worker: &Rc<Worker>,
    stream: &mut Stream,
    conn: &mut Conn,
    input: &mut QueryBuffer,
    mut scratch: PooledScratch,
    unblocked: Option<UnblockReply>,
) -> Result<(), CloseReason> {
    let uses_query_buffer = !input.buffer.is_empty();
    let mut buffer = std::mem::take(if uses_query_buffer {
        &mut input.buffer
    } else {
        &mut scratch.read_buffer
    });
    scratch.spans.append(&mut input.spans);
    scratch.reply.set_protocol(conn.caller.protocol);
    // Encryption copies anyway, and would make a record of each part.
    scratch.reply.set_sharing(!matches!(stream, Stream::Tls(_)));
    conn.caller.client.record_input(buffer.len(), 0);
    let mut batch = Batch::new(worker, conn, &mut scratch, Admission::new(&worker.node));
    batch.stream = Some(stream);
    batch.owns_input = uses_query_buffer;
    batch.apply_conn_options();
    batch.scratch.effects.set_event_mask(batch.admission.live.data.notify);
    if let Some(unblocked) = unblocked {
        batch.context().deliver(unblocked)?;
        if batch.conn.session.closing {
            batch.flush().await?;
            return Err(CloseReason::Closed);
        }
    }
    if batch.conn.session.receives_pushes {
        batch.context().deliver_messages();
    }
    let mut was_exclusive = false;
    let (result, busy_ticks) = {
        let mut run = pin!(batch.run(&mut buffer, &mut input.decoder));
        // Other connections run only between polls, so the locks taken in one are this batch's.
        let counted = std::future::poll_fn(|context| {
            let locks_before = worker.stats.exclusive_locks.get();
            let poll = run.as_mut().poll(context);
            was_exclusive |= worker.stats.exclusive_locks.get() != locks_before;
            poll
        });
        clock::time_polls(pin!(counted)).await
    };
    // `MONITOR` makes every script exclusive, but only while it lasts.
    batch.conn.load.record_locking(was_exclusive && !worker.node.observe.has_watchers());
    batch.publish_client_state(busy_ticks);
    let remainder = match result {
        Ok(remainder) if !remainder.ends_connection => remainder,
        outcome => {
            if let (Ok(remainder), Some(_)) = (&outcome, &conn.session.takeover) {
                input.buffer = buffer.split_off(remainder.consumed);
            }
            if !uses_query_buffer {
                buffer.clear();
                scratch.read_buffer = buffer;
            }
            let taken_over = conn.session.takeover.is_some();
            return Err(match outcome {
                Err(reason) => reason,
                Ok(_) if taken_over => CloseReason::TakenOver,
                Ok(_) => CloseReason::Closed,
            });
        }
    };
    if conn.session.blocked.is_some() || conn.caller.client.is_killed() {
        // The remaining input is parsed again after unblocking, or never.
        input.decoder = CommandDecoder::default();
        scratch.group.clear();
        scratch.spans.clear();
    }
    save_partial_command(input, &mut scratch, buffer, uses_query_buffer, &remainder);
    input.publish_size(&conn.caller.client);
    writing::finish_batch(worker, stream, conn, scratch).await?;
    if conn.output.buffer.is_some() {
        worker.node.update_client_memory(&worker.node.live.load(), &conn.caller.client);
    }
    check_query_buffer_limit(worker, conn, input)
}

fn check_request_size(node: &Node, input: &QueryBuffer) -> Result<(), CmdError> {
    node.live.load().data.memory_limit.check(input.needed_len)
}

/// Replies to a request that cannot be buffered. Its rest is read and discarded, because a
/// client that is still sending would get a connection reset instead of the reply.
async fn refuse_request(
    worker: &Rc<Worker>,
    stream: &mut Stream,
    conn: &mut Conn,
    error: String,
) -> CloseReason {
    const IDLE_TIMEOUT: Duration = Duration::from_millis(500);
    const TOTAL_TIMEOUT: Duration = Duration::from_secs(30);
    worker.stats.on_error(&error);
    let refusal = async {
        output_buffer::drain(worker, stream, conn).await.ok()?;
        stream.write_all(format!("-{error}\r\n").as_bytes()).await.ok()?;
        let mut discarded = vec![0; 4 * INPUT_BYTES_STEP];
        while timeout(IDLE_TIMEOUT, stream.read(&mut discarded)).await.ok()?.ok()? > 0 {}
        Some(())
    };
    let _ended = timeout(TOTAL_TIMEOUT, refusal).await;
    CloseReason::Dropped
}

/// Closes a client that exceeds `client-query-buffer-limit`.
fn check_query_buffer_limit(
    worker: &Worker,
    conn: &Conn,
    input: &QueryBuffer,
) -> Result<(), CloseReason> {
    let bytes = input.buffer.len() as u64;
    // The input of a shared link is the sum of many small requests, which their entry has limited.
    if bytes > 0
        && bytes > worker.node.live.load().settings.client_query_buffer_limit
        && !conn.session.is_shared_link()
    {
        worker.node.stats.input_limit_disconnects.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(
            client = conn.caller.client.id,
            "closing a client that exceeded client-query-buffer-limit"
        );
        return Err(CloseReason::Closed);
    }
    Ok(())
}

/// Keeps the incomplete command at the end of a batch, if there is one.
fn save_partial_command(
    input: &mut QueryBuffer,
    scratch: &mut PooledScratch,
    mut buffer: Vec<u8>,
    uses_query_buffer: bool,
    remainder: &BatchRemainder,
) {
    // Rebase the partial command's parsed arguments, which start at `at`.
    let at = remainder.consumed as u32;
    let from = scratch.group.last().map_or(0, PreparedCommand::spans_end);
    input.spans.extend(
        scratch.spans[from..].iter().map(|span| Span { start: span.start - at, len: span.len }),
    );
    if input.spans.is_empty() {
        input.spans = Vec::new();
    }
    input.needed_len = remainder.needed - remainder.consumed;
    if uses_query_buffer {
        if remainder.consumed < buffer.len() {
            buffer.drain(..remainder.consumed);
            input.buffer = buffer;
        }
    } else {
        if remainder.consumed < buffer.len() {
            let rest = &buffer[remainder.consumed..];
            let capacity = input.needed_len.clamp(rest.len(), rest.len() + growth_max(rest.len()))
                + LARGE_REQUEST_SLACK;
            input.buffer = Vec::with_capacity(capacity);
            input.buffer.extend_from_slice(rest);
        }
        buffer.clear();
        scratch.read_buffer = buffer;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn future_bytes<A, B, C, D, F: Future>(_: impl FnOnce(A, B, C, D) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn an_idle_connection_is_small() {
        let bytes = future_bytes(serve);
        assert!(bytes <= 2048, "a connection's task takes {bytes} bytes");
    }
}
