//! Forwards published messages to the cluster's other nodes.
//!
//! Each node keeps a dedicated connection to every node it has messages for, as a plain RESP client
//! with replies turned off. The connection is opened on the first message and reopened after a
//! failure. Pub/sub and control traffic never share a connection.
//!
//! **Invariant:** each send buffer is bounded. Messages that do not fit, or whose node is
//! unreachable, are dropped: pub/sub delivery is at most once.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_node_base::platform::clock;
use slotward_node_base::platform::stream::Stream;
use slotward_node_base::services::pubsub::links::{Peer, count};
use slotward_node_base::services::pubsub::message::Scope;
use slotward_resp::encode_command;
use slotward_types::{NodeId, slot_of};
use tokio::time::timeout;

use crate::execution::worker::Worker;
use crate::node::Node;

/// Send buffer limit per node when `cluster-link-sendbuf-limit` is 0.
const SEND_BUFFER_BYTES_MAX: u64 = 64 << 20;
/// Timeout for connecting and writing.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between connection attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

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
    loop {
        if peer.send_buffer.lock().is_empty() {
            peer.notify.notified().await;
        }
        let Some((host, port)) = address(&node, id) else {
            // A later message to this node creates a new link.
            node.pubsub.links.peers.lock().remove(&id);
            return;
        };
        let result = run_connection(&node, &host, port, &peer).await;
        peer.connected_at_ms.store(0, Ordering::Relaxed);
        if let Err(error) = result {
            tracing::debug!(%error, node = %id, "pub/sub link failed");
            // Drop the backlog, which would be stale when the node returns.
            let lost = std::mem::take(&mut *peer.send_buffer.lock());
            if !lost.is_empty() {
                node.pubsub.links.count_dropped(1);
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }
}

fn address(node: &Node, id: NodeId) -> Option<(String, u16)> {
    let map = node.cluster.slot_map.load();
    let use_tls = node.live.load().settings.tls_cluster;
    map.topology().nodes.get(&id).map(|other| (other.host.clone(), other.port_for(use_tls)))
}

async fn run_connection(node: &Node, host: &str, port: u16, peer: &Peer) -> io::Result<()> {
    let use_tls = node.live.load().settings.tls_cluster;
    let stream = timeout(IO_TIMEOUT, node.connect_member(use_tls, host, port)).await??;
    let mut client = node.log_in(stream).await?;
    client.send(&["CLIENT", "REPLY", "OFF"]).await?;
    let (stream, _) = client.into_parts();
    peer.connected_at_ms.store(clock::unix_now().0, Ordering::Relaxed);
    let mut sending = Vec::new();
    loop {
        std::mem::swap(&mut sending, &mut *peer.send_buffer.lock());
        if sending.is_empty() {
            tokio::select! {
                () = peer.notify.notified() => {}
                result = wait_for_close(&stream) => return result,
            }
            continue;
        }
        timeout(IO_TIMEOUT, stream.write_all(&sending)).await??;
        sending = Vec::new();
    }
}

/// Returns when the peer closes the connection. No data is expected from it.
async fn wait_for_close(stream: &Stream) -> io::Result<()> {
    loop {
        stream.readable().await?;
        match stream.try_read(&mut [0; 512]) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}
