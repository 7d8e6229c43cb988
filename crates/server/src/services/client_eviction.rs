//! Client memory accounting and client eviction (`maxmemory-clients`).
//!
//! After each batch, a connection adds its change in usage to a running total; this is skipped
//! without a limit. When the total exceeds the limit, it is recomputed and the largest clients are
//! evicted first.
//!
//! The default limit is more lenient: see [`enforce_default_limit`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_config::Settings;
use slotward_types::Millis;

use crate::platform::clock;
use crate::services::client_buffers::ClientBuffers;
use crate::services::clients::{Client, Clients, mark};
use crate::services::stats::Stats;

/// Updates the total after a connection's memory usage may have changed.
#[inline]
pub(crate) fn update_usage(clients: &Clients, stats: &Stats, limit: Option<u64>, client: &Client) {
    if let Some(limit) = limit
        && client.has_output_limit()
    {
        update_and_enforce(clients, stats, limit, client);
    }
}

#[cold]
fn update_and_enforce(clients: &Clients, stats: &Stats, limit: u64, client: &Client) {
    let bytes = client.memory_bytes();
    let before = client.accounted_bytes.swap(bytes, Ordering::Relaxed);
    let delta = bytes.wrapping_sub(before);
    // Most batches change nothing, and must not write a cache line that all workers share.
    let sum = match delta {
        0 => clients.memory.load(Ordering::Relaxed),
        _ => clients.memory.fetch_add(delta, Ordering::Relaxed).wrapping_add(delta),
    };
    if sum > limit {
        evict(clients, stats, limit);
    }
}

/// Accounts for bytes queued in mailboxes, which their connections may not report themselves.
pub(crate) fn add_mailbox_bytes(clients: &Clients, stats: &Stats, limit: Option<u64>, bytes: u64) {
    let Some(limit) = limit else { return };
    if clients.memory.fetch_add(bytes, Ordering::Relaxed).wrapping_add(bytes) > limit {
        evict(clients, stats, limit);
    }
}

/// Recomputes client memory and evicts the largest clients until the total is within the limit.
pub(crate) fn evict(clients: &Clients, stats: &Stats, limit: u64) {
    // Skip if another thread is already evicting.
    let Some(_guard) = clients.eviction_lock.try_lock() else { return };
    let mut candidates: Vec<(u64, Arc<Client>)> = clients
        .all()
        .into_iter()
        .filter(|client| is_limited(client))
        .map(|client| (client.memory_bytes(), client))
        .collect();
    let mut sum: u64 = candidates.iter().map(|(bytes, _)| *bytes).sum();
    if sum > limit {
        candidates.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    }
    for (bytes, client) in &candidates {
        if sum > limit && !client.has_flag(mark::NO_EVICT) {
            client.accounted_bytes.store(0, Ordering::Relaxed);
            close(stats, client, *bytes);
            sum -= bytes;
        } else {
            client.accounted_bytes.store(*bytes, Ordering::Relaxed);
        }
    }
    clients.memory.store(sum, Ordering::Relaxed);
}

fn is_limited(client: &Client) -> bool {
    client.has_output_limit() && !client.is_killed() && matches!(client.kind(), "normal" | "pubsub")
}

fn close(stats: &Stats, client: &Client, bytes: u64) {
    tracing::info!(client = client.id, bytes, "closing a client: maxmemory-clients");
    stats.clients_evicted.fetch_add(1, Ordering::Relaxed);
    client.kill();
}

/// Evicts the clients that own the most memory, if the only alternative is to evict keys. One
/// request or reply may exceed the limit, since other limits have already allowed it.
pub(crate) fn enforce_default_limit(clients: &Clients, stats: &Stats, limit: u64) {
    /// If no client can be evicted, look again once the buffers have grown by this fraction.
    const RECHECK_DIVISOR: u64 = 16;
    let total = ClientBuffers::total();
    if total <= limit.max(clients.recheck_bytes.load(Ordering::Relaxed)) {
        return;
    }
    let Some(_guard) = clients.eviction_lock.try_lock() else { return };
    let mut candidates: Vec<(u64, Arc<Client>)> = clients
        .all()
        .into_iter()
        .filter(|client| is_limited(client))
        .map(|client| (client.buffers.bytes(), client))
        .collect();
    let largest = candidates.iter_mut().max_by_key(|(_, client)| client.buffers.largest_message());
    if let Some((bytes, client)) = largest {
        *bytes = bytes.saturating_sub(client.buffers.largest_message());
    }
    candidates.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let mut sum: u64 = candidates.iter().map(|(bytes, _)| *bytes).sum();
    for (bytes, client) in &candidates {
        if sum > limit && *bytes > 0 && !client.has_flag(mark::NO_EVICT) {
            close(stats, client, *bytes);
            sum -= bytes;
        }
    }
    clients.tolerated_bytes.store(total.saturating_sub(sum), Ordering::Relaxed);
    clients.recheck_bytes.store(total + limit / RECHECK_DIVISOR, Ordering::Relaxed);
}

/// Disconnects a client that has exceeded the soft output buffer limit for too long. Catches idle
/// clients, which do not run this check themselves.
pub(crate) fn enforce_soft_limit(stats: &Stats, client: &Client, settings: &Settings) {
    let since = client.soft_limit_since.load(Ordering::Relaxed);
    if since == 0 {
        return;
    }
    let limits = &settings.client_output_buffer_limit;
    let limit = if client.has_flag(mark::SUBSCRIBED) { &limits.pubsub } else { &limits.normal };
    let timeout_ms = limit.soft_seconds.saturating_mul(1000);
    if limit.soft_bytes > 0 && clock::boot_now().since(Millis(since)).0 >= timeout_ms {
        client.kill_for_output_limit(stats, "it has not read its replies for too long");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::stream::Peer;
    use slotward_types::UnixMillis;

    #[test]
    fn largest_clients_are_evicted_first_unless_exempt() {
        let (clients, stats) = (Clients::default(), Stats::new(1, 0));
        let holding = |bytes: u64| {
            // An unused file descriptor.
            let client = clients.register(-1, Peer::Named("".into()), UnixMillis(0), 0);
            client.queued_bytes.store(bytes, Ordering::Relaxed);
            client
        };
        let (small, large, largest) = (holding(1 << 10), holding(1 << 20), holding(2 << 20));
        largest.set_flag(mark::NO_EVICT, true);
        update_usage(&clients, &stats, None, &large);
        assert!(!large.is_killed(), "there is no limit");
        let all: u64 = clients.all().iter().map(|client| client.memory_bytes()).sum();
        evict(&clients, &stats, all);
        assert!(!large.is_killed(), "all are within the limit");
        evict(&clients, &stats, all - 1);
        assert!(large.is_killed() && !small.is_killed() && !largest.is_killed());
        assert_eq!(stats.clients_evicted.load(Ordering::Relaxed), 1);
        assert_eq!(clients.memory.load(Ordering::Relaxed), all - large.memory_bytes());
    }
}
