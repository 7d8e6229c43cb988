//! The default of `maxmemory-clients`, which protects a full cache from clients that do not read.
//!
//! Memory that clients share counts once. Clients that keep up may use more than the limit, and are
//! disconnected only where the alternative is to run out of memory or to empty the cache.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_runtime::clock;
use slotward_types::Millis;

use crate::client_buffers::{Buffer, ClientBuffers};
use crate::registry::{Client, Clients, mark};
use crate::stats::Stats;

/// A client is stuck once it has neither received nor sent a byte for this long.
const STUCK_AFTER: Millis = Millis(3000);
/// Between two ticks, look again once the buffers have grown by this fraction of the limit.
const RECHECK_DIVISOR: u64 = 16;

/// How a client keeps up with its output, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pace {
    /// It is behind, and does nothing.
    Stuck,
    /// Output waits for room in its socket.
    Behind,
    /// Its memory holds requests or state.
    Current,
}

/// The memory that clients may use together.
#[derive(Debug, Clone, Copy)]
pub struct DefaultLimit {
    /// For those that are stuck. Nothing is checked below this.
    pub bytes: u64,
    /// For those that are stuck or behind.
    behind_bytes: u64,
    /// For all.
    all_bytes: u64,
    /// What the machine has room for. Keys are evicted for the rest.
    pub uncounted_bytes: u64,
}

impl DefaultLimit {
    /// The limits for a node that can use `spare_bytes` beyond `maxmemory`.
    pub fn new(bytes: u64, maxmemory: u64, spare_bytes: u64) -> DefaultLimit {
        let wanted_bytes = bytes + bytes.max(maxmemory / 2);
        let uncounted_bytes = bytes.max(spare_bytes);
        DefaultLimit {
            bytes,
            behind_bytes: wanted_bytes.min(uncounted_bytes),
            all_bytes: wanted_bytes.min(uncounted_bytes + maxmemory / 2),
            uncounted_bytes,
        }
    }

    fn for_pace(self, pace: Pace) -> u64 {
        match pace {
            Pace::Stuck => self.bytes,
            Pace::Behind => self.behind_bytes,
            Pace::Current => self.all_bytes,
        }
    }

    /// Disconnects the largest clients of the worst pace that exceeds its limit.
    pub fn enforce(self, clients: &Clients, stats: &Stats) {
        let total = ClientBuffers::total();
        if total <= self.bytes.max(clients.recheck_bytes.load(Ordering::Relaxed)) {
            return;
        }
        let Some(_guard) = clients.eviction_lock.try_lock() else { return };
        clients.recheck_bytes.store(total + self.bytes / RECHECK_DIVISOR, Ordering::Relaxed);
        let mut holders = Vec::new();
        // What remains of the total is the messages that clients share.
        let mut shared_bytes = total;
        for client in clients.all() {
            let own_bytes = client.buffers.bytes();
            shared_bytes = shared_bytes.saturating_sub(own_bytes);
            if client.is_killed() {
                // It was expected to send more of its request, and its memory cannot wait for that.
                if own_bytes > 0 && client.is_evicted() {
                    client.wake_evicted();
                }
                let closing = client.mailbox_bytes.load(Ordering::Relaxed);
                shared_bytes = shared_bytes.saturating_sub(closing);
            } else if client.is_evictable() {
                holders.extend(Holder::measure(client));
            }
        }
        // One request or reply may exceed the limit, since other limits have already allowed it.
        if let Some(largest) = holders.iter_mut().max_by_key(|it| it.client.largest_message()) {
            largest.own_bytes = largest.own_bytes.saturating_sub(largest.client.largest_message());
        }
        holders.sort_by_key(|holder| Reverse(holder.bytes()));
        for pace in [Pace::Stuck, Pace::Behind, Pace::Current] {
            let group: Vec<&Holder> = holders.iter().filter(|holder| holder.pace <= pace).collect();
            if evict_largest(stats, &group, shared_bytes, self.for_pace(pace)) {
                return;
            }
        }
    }
}

/// A client that holds memory.
struct Holder {
    client: Arc<Client>,
    pace: Pace,
    own_bytes: u64,
    /// Push messages, which other clients may hold too.
    queued_bytes: u64,
}

impl Holder {
    fn measure(client: Arc<Client>) -> Option<Holder> {
        let own_bytes = client.buffers.bytes();
        if own_bytes == 0 {
            return None;
        }
        let queued_bytes = client.mailbox_bytes.load(Ordering::Relaxed);
        let has_backlog = queued_bytes > 0 || client.buffers.get(Buffer::Output) > 0;
        // With an empty socket, it is the client that waits for the node.
        let pace = match has_backlog.then(|| client.unsent_bytes()) {
            None | Some(0) => Pace::Current,
            Some(unsent) => {
                let received = client.bytes_out.get().wrapping_sub(unsent);
                let transferred = received.wrapping_add(client.bytes_in.get());
                if client.buffers.idle_time(transferred, clock::boot_now()) >= STUCK_AFTER {
                    Pace::Stuck
                } else {
                    Pace::Behind
                }
            }
        };
        Some(Holder { client, pace, own_bytes, queued_bytes })
    }

    fn bytes(&self) -> u64 {
        self.own_bytes + self.queued_bytes
    }
}

/// Evicts from the start of `group` while it may hold more than `limit`. Its messages take at most
/// `shared_bytes`. Returns whether it evicted anyone.
///
/// A message is freed only with its last recipient, so the gain is not known in advance. One call
/// therefore takes only clients at least half as large as the first, and the next measures again.
fn evict_largest(stats: &Stats, group: &[&Holder], shared_bytes: u64, limit: u64) -> bool {
    let mut own_bytes: u64 = group.iter().map(|holder| holder.own_bytes).sum();
    let mut queued_bytes: u64 = group.iter().map(|holder| holder.queued_bytes).sum();
    let mut largest = None;
    for holder in group.iter().filter(|holder| !holder.client.has_flag(mark::NO_EVICT)) {
        let bytes = holder.bytes();
        let fits = own_bytes + queued_bytes.min(shared_bytes) <= limit;
        if fits || bytes == 0 || bytes < *largest.get_or_insert(bytes) / 2 {
            break;
        }
        let reason = match holder.pace {
            Pace::Stuck => "it does not read its output",
            Pace::Behind => "it reads its output too slowly",
            Pace::Current => "its requests or subscriptions are among the largest",
        };
        tracing::warn!(
            client = holder.client.id,
            address = %holder.client.address(),
            bytes,
            "closing a client for maxmemory-clients: {reason}"
        );
        stats.clients_evicted.fetch_add(1, Ordering::Relaxed);
        holder.client.evict();
        own_bytes -= holder.own_bytes;
        queued_bytes -= holder.queued_bytes;
    }
    largest.is_some()
}
