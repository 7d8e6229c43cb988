//! Totals over all connections, for `INFO` and `MEMORY`.
//!
//! Libraries send `INFO` when they connect, so it must not visit every client each time. Counts
//! are kept up to date. Sizes and activity change with each request, so they are measured, and with
//! many clients a measurement is reused briefly.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_types::UnixMillis;

use crate::registry::{Client, mark};

/// Up to this many connections are measured for each request.
const CONNECTIONS_MEASURED_MAX: usize = 256;
const MEASUREMENT_AGE_MAX: Duration = Duration::from_millis(100);
/// The flags that [`counts_of`] depends on.
pub(crate) const COUNTED_FLAGS: u32 =
    mark::REPLICA | mark::MASTER | mark::BLOCKED | mark::HAS_TIMEOUT | mark::SUBSCRIBED;
const COUNTS: usize = 6;

/// Totals over all connections.
#[derive(Debug, Default, Clone)]
pub struct ClientTotals {
    /// All connections.
    pub connections: u64,
    /// Connections other than replicas and the master.
    pub clients: u64,
    /// Clients that sent a command in the last half second.
    pub active: u64,
    /// Blocked clients.
    pub blocked: u64,
    /// Blocked clients with a timeout.
    pub with_timeout: u64,
    /// Clients with subscriptions.
    pub subscribed: u64,
    /// Clients watching keys.
    pub watching: u64,
    /// The keys that clients watch.
    pub watched_keys: u64,
    /// Largest pending input of any client.
    pub input_max: u64,
    /// Largest pending output of any client.
    pub output_max: u64,
    /// Total memory usage.
    pub memory_bytes: u64,
    /// Memory usage and ID of the largest client.
    pub largest: (u64, u64),
    /// Connections per worker.
    pub by_worker: Vec<u64>,
}

impl ClientTotals {
    fn measure(&mut self, client: &Client, now: UnixMillis) {
        self.connections += 1;
        self.active += u64::from(now.0 - client.last_active.load(Ordering::Relaxed) < 512);
        self.input_max = self.input_max.max(client.input_bytes.load(Ordering::Relaxed).into());
        self.output_max = self.output_max.max(client.output_bytes.load(Ordering::Relaxed));
        let bytes = client.memory_bytes();
        self.memory_bytes += bytes;
        self.largest = self.largest.max((bytes, client.id));
        let worker = usize::from(client.worker());
        if self.by_worker.len() <= worker {
            self.by_worker.resize(worker + 1, 0);
        }
        self.by_worker[worker] += 1;
    }
}

/// What a client adds to the counts, in the order of [`Census::totals`].
fn counts_of(client: &Client) -> [u32; COUNTS] {
    let is_ordinary = !client.is_killed() && !client.has_any_flag(mark::REPLICA | mark::MASTER);
    let watched_keys = client.watched_keys();
    [
        is_ordinary.into(),
        client.has_flag(mark::BLOCKED).into(),
        client.has_flag(mark::BLOCKED | mark::HAS_TIMEOUT).into(),
        client.has_flag(mark::SUBSCRIBED).into(),
        (watched_keys > 0).into(),
        watched_keys,
    ]
}

/// The counts of all registered clients, and their last measurement.
#[derive(Debug, Default)]
pub(crate) struct Census {
    counts: [AtomicI64; COUNTS],
    measurement: Mutex<Option<(Instant, ClientTotals)>>,
}

impl Census {
    /// The totals of these clients.
    pub(crate) fn totals<'c>(
        &self,
        clients: impl ExactSizeIterator<Item = &'c Arc<Client>>,
        now: UnixMillis,
    ) -> ClientTotals {
        let mut measurement = self.measurement.lock();
        measurement.take_if(|(at, _)| {
            clients.len() <= CONNECTIONS_MEASURED_MAX || at.elapsed() > MEASUREMENT_AGE_MAX
        });
        let (_, measured) = measurement.get_or_insert_with(|| {
            let mut totals = ClientTotals::default();
            clients.for_each(|client| totals.measure(client, now));
            (Instant::now(), totals)
        });
        let [clients, blocked, with_timeout, subscribed, watching, watched_keys] =
            self.counts.each_ref().map(|count| count.load(Ordering::Relaxed) as u64);
        let measured = measured.clone();
        ClientTotals {
            clients,
            blocked,
            with_timeout,
            subscribed,
            watching,
            watched_keys,
            ..measured
        }
    }
}

/// One client's part in the counts, until it is dropped.
#[derive(Debug)]
pub(crate) struct CensusEntry {
    census: Arc<Census>,
    counts: [u32; COUNTS],
}

impl CensusEntry {
    pub(crate) fn new(census: Arc<Census>) -> CensusEntry {
        CensusEntry { census, counts: [0; COUNTS] }
    }

    /// Call after each change of what [`counts_of`] reads.
    pub(crate) fn update(&mut self, client: &Client) {
        self.set(counts_of(client));
    }

    fn set(&mut self, counts: [u32; COUNTS]) {
        let before = std::mem::replace(&mut self.counts, counts);
        for ((total, before), after) in self.census.counts.iter().zip(before).zip(counts) {
            if before != after {
                total.fetch_add(i64::from(after) - i64::from(before), Ordering::Relaxed);
            }
        }
    }
}

impl Drop for CensusEntry {
    fn drop(&mut self) {
        self.set([0; COUNTS]);
    }
}

#[cfg(test)]
mod tests {
    use slotward_runtime::stream::Peer;

    use super::*;
    use crate::registry::Clients;

    #[test]
    fn counts_are_exact_while_a_measurement_is_reused() {
        let clients = Clients::default();
        let connect = |_| clients.register(-1, Peer::Named("".into()), UnixMillis(0), 0);
        let all: Vec<_> = (0..1000).map(connect).collect();
        let counts = || {
            let it = clients.totals();
            [it.clients, it.blocked, it.with_timeout, it.subscribed, it.watching, it.watched_keys]
        };
        assert_eq!(counts(), [1000, 0, 0, 0, 0, 0]);
        all[0].set_flag(mark::REPLICA, true);
        all[1].set_flag(mark::BLOCKED | mark::HAS_TIMEOUT, true);
        all[2].set_flag(mark::BLOCKED | mark::SUBSCRIBED, true);
        all[3].set_watched_keys(5);
        all[4].detach_socket();
        all[4].kill();
        assert_eq!(counts(), [998, 2, 1, 1, 1, 5]);
        all[1].clear_blocked();
        clients.unregister(all[2].id);
        clients.unregister(all[3].id);
        all[3].set_watched_keys(7);
        assert_eq!(counts(), [996, 0, 0, 0, 0, 0]);
    }
}
