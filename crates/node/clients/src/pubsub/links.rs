//! Send buffers and statistics of the pub/sub links to other nodes. `cluster` does the sending.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_topology::{BusLink, BusTraffic};
use slotward_types::{NodeId, UnixMillis};
use tokio::sync::Notify;

/// The link to one node.
#[derive(Debug, Default)]
pub struct Peer {
    /// The encoded messages that wait to be sent.
    pub send_buffer: Mutex<Vec<u8>>,
    /// Wakes the task that sends them.
    pub notify: Notify,
    /// Connection time in Unix milliseconds; 0 if disconnected.
    pub connected_at_ms: AtomicI64,
}

/// The connections of a node to all others.
#[derive(Debug, Default)]
pub struct Links {
    /// The links, by node.
    pub peers: Mutex<HashMap<NodeId, Arc<Peer>>>,
    dropped: AtomicU64,
    /// Messages rejected by the send buffer limit.
    pub limit_exceeded: AtomicU64,
    /// Messages and bytes sent.
    pub sent: [AtomicU64; 2],
    /// Messages and bytes received.
    received: [AtomicU64; 2],
}

impl Links {
    /// The number of dropped messages.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Traffic counters for `CLUSTER INFO`.
    pub fn traffic(&self) -> BusTraffic {
        let load = |numbers: &[AtomicU64; 2]| {
            let [messages, bytes] = std::array::from_fn(|at| numbers[at].load(Ordering::Relaxed));
            (messages, bytes)
        };
        let limit_exceeded = self.limit_exceeded.load(Ordering::Relaxed);
        BusTraffic { sent: load(&self.sent), received: load(&self.received), limit_exceeded }
    }

    /// The connected links.
    pub fn connected(&self) -> Vec<BusLink> {
        let peers = self.peers.lock();
        let link = |(node, peer): (&NodeId, &Arc<Peer>)| {
            let connected_at_ms = peer.connected_at_ms.load(Ordering::Relaxed);
            let send_buffer = peer.send_buffer.lock();
            (connected_at_ms != 0).then(|| BusLink {
                node: *node,
                connected_at: UnixMillis(connected_at_ms),
                buffer_bytes: send_buffer.capacity() as u64,
                queued_bytes: send_buffer.len() as u64,
            })
        };
        peers.iter().filter_map(link).collect()
    }

    /// Counts a message received from another node.
    pub fn on_received(&self, bytes: usize) {
        count(&self.received, bytes);
    }

    /// Total capacity of the send buffers.
    pub(super) fn buffer_bytes(&self) -> usize {
        self.peers.lock().values().map(|peer| peer.send_buffer.lock().capacity()).sum()
    }

    /// Counts dropped messages, and warns the first time.
    pub fn count_dropped(&self, count: u64) {
        let before = self.dropped.fetch_add(count, Ordering::Relaxed);
        if before == 0 {
            tracing::warn!("messages for other nodes of the cluster are dropped: see INFO stats");
        }
    }
}

/// Counts a message.
pub fn count([messages, bytes]: &[AtomicU64; 2], len: usize) {
    messages.fetch_add(1, Ordering::Relaxed);
    bytes.fetch_add(len as u64, Ordering::Relaxed);
}
