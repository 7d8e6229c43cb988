//! Forwards published messages to the cluster's other nodes.
//!
//! Each node keeps a dedicated connection to every node it has messages for, as a plain RESP client.
//! The connection is opened on the first message and reopened after a failure. Each message has a
//! reply, so that a refused one is noticed. Pub/sub and control traffic never share a connection.
//!
//! **Invariant:** each send buffer is bounded. Messages that do not fit, or whose node is
//! unreachable, are dropped and counted: delivery is at most once.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use slotward_client::refusals::{self, Link};
use slotward_clients::pubsub::links::{Peer, count};
use slotward_clients::pubsub::message::Scope;
use slotward_engine::node::{Grant, Node};
use slotward_engine::worker::Worker;
use slotward_resp::{ReplyScanner, encode_command};
use slotward_runtime::clock;
use slotward_runtime::stream::Stream;
use slotward_types::{NodeId, slot_of};
use tokio::time::{Instant, sleep, timeout};

/// Send buffer limit per node when `cluster-link-sendbuf-limit` is 0.
const SEND_BUFFER_BYTES_MAX: u64 = 64 << 20;
/// Timeout for connecting and writing.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between connection attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// How long messages are kept for a node that denies the permission for them. The users or the
/// cluster key may be on their way to it.
const DENIAL_GRACE: Duration = Duration::from_secs(5);
/// The delay between attempts during that time.
const DENIAL_RETRY_DELAY: Duration = Duration::from_millis(100);
const REPLY_BYTES_MAX: usize = 4096;

/// Fans a message out to all nodes that may have subscribers: the whole cluster, or the shard.
pub fn send(node: &Arc<Node>, scope: Scope, channel: &[u8], payload: &[u8]) {
    let map = node.cluster.slot_map.load();
    let Some(me) = map.me() else { return };
    let topology = map.topology();
    let subcommand: &[u8] = if scope == Scope::Shard { b"spublish" } else { b"publish" };
    let mut command = Vec::with_capacity(channel.len() + payload.len() + 64);
    encode_command(&mut command, [b"SLOTWARD".as_slice(), subcommand, channel, payload]);
    let is_in_shard = |id: &NodeId| {
        let shard = topology.owner_of(slot_of(channel));
        shard.is_some_and(|shard| shard.members.contains(id))
    };
    for (id, other) in &topology.nodes {
        let is_recipient = match scope {
            Scope::Shard => is_in_shard(id),
            _ => other.is_cluster() && other.met,
        };
        if *id != me && is_recipient {
            send_to(node, *id, &command);
        }
    }
}

/// The limit for the unsent messages to one node.
pub fn send_buffer_bytes_max(node: &Node) -> u64 {
    match node.live.load().settings.cluster_link_sendbuf_limit {
        0 => SEND_BUFFER_BYTES_MAX,
        bytes => bytes,
    }
}

fn send_to(node: &Arc<Node>, id: NodeId, command: &[u8]) {
    let links = &node.pubsub.links;
    let mut peers = links.peers.lock();
    let peer = peers.entry(id).or_insert_with(|| {
        let peer = Arc::<Peer>::default();
        let link = Arc::clone(&peer);
        node.spawn_on(0, move |worker| run(worker, id, link));
        peer
    });
    let limit = send_buffer_bytes_max(node);
    let mut buffer = peer.send_buffer.lock();
    if (buffer.len() + command.len()) as u64 > limit {
        links.limit_exceeded.fetch_add(1, Ordering::Relaxed);
        links.count_dropped(1);
        return;
    }
    count(&links.sent, command.len());
    buffer.extend_from_slice(command);
    if buffer.len() == command.len() {
        peer.notify.notify_one();
    }
}

/// Drains a node's send buffer for as long as the node exists.
async fn run(worker: Rc<Worker>, id: NodeId, peer: Arc<Peer>) {
    let node = worker.node.clone();
    let mut denied_since = None;
    loop {
        while peer.send_buffer.lock().is_empty() {
            peer.notify.notified().await;
        }
        let Some((host, port)) = address(&node, id) else {
            // A later message to this node creates a new link.
            node.pubsub.links.peers.lock().remove(&id);
            return;
        };
        let connection = Connection {
            node: &node,
            peer: &peer,
            address: (&host, port),
            state: RefCell::default(),
        };
        let Err(error) = connection.run(id).await;
        peer.connected_at_ms.store(0, Ordering::Relaxed);
        tracing::debug!(%error, node = %id, "pub/sub link failed");
        let State { unanswered, denied, denial, has_delivered } = connection.state.into_inner();
        let error = denial.unwrap_or_else(|| error.to_string());
        refusals::record(Link::PubSub, (&host, port), &error);
        let mut lost: u64 = unanswered.iter().map(|batch| message_count(batch)).sum();
        let is_denied = !denied.is_empty();
        if has_delivered || !is_denied {
            denied_since = None;
        }
        let delay = if is_denied
            && denied_since.get_or_insert_with(Instant::now).elapsed() < DENIAL_GRACE
        {
            peer.send_buffer.lock().splice(..0, denied);
            DENIAL_RETRY_DELAY
        } else {
            // Drop the backlog, which would be stale when the node returns.
            let backlog = std::mem::take(&mut *peer.send_buffer.lock());
            lost += message_count(&denied) + message_count(&backlog);
            RECONNECT_DELAY
        };
        if lost > 0 {
            node.pubsub.links.count_dropped(lost);
        }
        sleep(delay).await;
    }
}

/// The length of the first of these encoded messages.
fn first_len(messages: &[u8]) -> Option<usize> {
    ReplyScanner::default().scan(messages).ok()?
}

fn message_count(mut messages: &[u8]) -> u64 {
    std::iter::from_fn(|| messages.split_off(..first_len(messages)?)).count() as u64
}

fn address(node: &Node, id: NodeId) -> Option<(String, u16)> {
    let map = node.cluster.slot_map.load();
    let use_tls = node.live.load().settings.tls_cluster;
    map.topology().nodes.get(&id).map(|other| (other.host.clone(), other.port_for(use_tls)))
}

/// One connection to a node.
struct Connection<'a> {
    node: &'a Node,
    peer: &'a Peer,
    address: (&'a str, u16),
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// The batches of messages that wait for their replies.
    unanswered: VecDeque<Bytes>,
    /// The messages that the connection's user was not allowed to send. A new login may be.
    denied: Vec<u8>,
    /// The error for them. Once it is set, no more messages are sent.
    denial: Option<String>,
    has_delivered: bool,
}

impl Connection<'_> {
    async fn run(&self, id: NodeId) -> io::Result<Infallible> {
        let node = self.node;
        let (host, port) = self.address;
        let use_tls = node.live.load().settings.tls_cluster;
        let stream = timeout(IO_TIMEOUT, node.connect_member(use_tls, host, port)).await??;
        let (stream, _) = node.log_in(stream, Grant::Link(id)).await?.into_parts();
        self.peer.connected_at_ms.store(clock::unix_now().0, Ordering::Relaxed);
        tokio::select! {
            // Read first, so that a connection that has been closed gets no more messages.
            biased;
            result = self.read_replies(&stream) => result,
            result = self.write_messages(&stream) => result,
        }
    }

    async fn write_messages(&self, stream: &Stream) -> io::Result<Infallible> {
        while self.state.borrow().denial.is_none() {
            let batch = Bytes::from(std::mem::take(&mut *self.peer.send_buffer.lock()));
            if batch.is_empty() {
                self.peer.notify.notified().await;
                continue;
            }
            self.state.borrow_mut().unanswered.push_back(batch.clone());
            timeout(IO_TIMEOUT, stream.write_all(&batch)).await??;
        }
        // The reader ends the connection at the last reply.
        sleep(IO_TIMEOUT).await;
        Err(io::ErrorKind::TimedOut.into())
    }

    async fn read_replies(&self, stream: &Stream) -> io::Result<Infallible> {
        let mut input = Vec::new();
        let mut chunk = vec![0; REPLY_BYTES_MAX];
        loop {
            stream.readable().await?;
            match stream.try_read(&mut chunk) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(len) => input.extend_from_slice(&chunk[..len]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(error) => return Err(error),
            }
            // Each reply is an integer or an error, and so one line.
            let complete = memchr::memrchr(b'\n', &input).map_or(0, |at| at + 1);
            for reply in input[..complete].split_inclusive(|byte| *byte == b'\n') {
                self.on_reply(reply)?;
            }
            input.drain(..complete);
            if input.len() > REPLY_BYTES_MAX {
                return Err(io::Error::other("it sent an unexpected reply"));
            }
            tokio::task::consume_budget().await;
        }
    }

    fn on_reply(&self, reply: &[u8]) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        let unexpected = || io::Error::other("it sent an unexpected reply");
        let batch = state.unanswered.front_mut().ok_or_else(unexpected)?;
        let message = batch.split_to(first_len(batch).expect("a batch has whole messages"));
        state.unanswered.pop_front_if(|batch| batch.is_empty());
        match reply.strip_prefix(b"-").map(String::from_utf8_lossy) {
            Some(error) if refusals::is_refusal(&error) => {
                state.denied.extend_from_slice(&message);
                state.denial = Some(error.into_owned());
            }
            Some(_) => self.node.pubsub.links.count_dropped(1),
            None if state.has_delivered => {}
            None => {
                state.has_delivered = true;
                refusals::clear(Link::PubSub, self.address);
            }
        }
        if state.denial.is_some() && state.unanswered.is_empty() {
            Err(io::ErrorKind::PermissionDenied.into())
        } else {
            Ok(())
        }
    }
}
