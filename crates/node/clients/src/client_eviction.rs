//! Client memory accounting and client eviction (`maxmemory-clients`).
//!
//! After each batch, a connection adds its change in usage to a running total; this is skipped
//! without a limit. When the total exceeds the limit, it is recomputed and the largest clients are
//! evicted first.
//!
//! The default limit is more lenient: see [`super::default_client_limit`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_config::Settings;
use slotward_runtime::clock;
use slotward_types::Millis;

use crate::registry::{Client, Clients, mark};
use crate::stats::Stats;

/// Updates the total after a connection's memory usage may have changed.
#[inline]
pub fn update_usage(clients: &Clients, stats: &Stats, limit: Option<u64>, client: &Client) {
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
pub fn add_mailbox_bytes(clients: &Clients, stats: &Stats, limit: Option<u64>, bytes: u64) {
    let Some(limit) = limit else { return };
    if clients.memory.fetch_add(bytes, Ordering::Relaxed).wrapping_add(bytes) > limit {
        evict(clients, stats, limit);
    }
}

/// Recomputes client memory and evicts the largest clients until the total is within the limit.
pub fn evict(clients: &Clients, stats: &Stats, limit: u64) {
    // Skip if another thread is already evicting.
    let Some(_guard) = clients.eviction_lock.try_lock() else { return };
    let mut candidates: Vec<(u64, Arc<Client>)> = clients
        .all()
        .into_iter()
        .filter(|client| client.is_evictable())
        .map(|client| (client.memory_bytes(), client))
        .collect();
    let mut sum: u64 = candidates.iter().map(|(bytes, _)| *bytes).sum();
    if sum > limit {
        candidates.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    }
    // Clients that are exempt may use the whole limit, and an administrator must still get a reply.
    let spared = if sum > limit { spared_clients(&candidates) } else { Vec::new() };
    for (bytes, client) in &candidates {
        if sum > limit && !client.has_flag(mark::NO_EVICT) && !spared.contains(&client.id) {
            client.accounted_bytes.store(0, Ordering::Relaxed);
            close(stats, client, *bytes);
            sum -= bytes;
        } else {
            client.accounted_bytes.store(*bytes, Ordering::Relaxed);
        }
    }
    clients.memory.store(sum, Ordering::Relaxed);
}

/// The IDs of a few small clients that are not exempt: operators, and then the newest.
fn spared_clients(candidates: &[(u64, Arc<Client>)]) -> Vec<u64> {
    const COUNT: usize = 8;
    const BYTES_MAX: u64 = 8 << 10;
    let mut small: Vec<_> = candidates
        .iter()
        .filter(|(bytes, client)| *bytes <= BYTES_MAX && !client.has_flag(mark::NO_EVICT))
        .map(|(_, client)| (client.is_operator(), client.id))
        .collect();
    small.sort_unstable();
    small.into_iter().rev().take(COUNT).map(|(_, id)| id).collect()
}

fn close(stats: &Stats, client: &Client, bytes: u64) {
    tracing::info!(client = client.id, bytes, "closing a client: maxmemory-clients");
    stats.clients_evicted.fetch_add(1, Ordering::Relaxed);
    client.kill();
}

/// Disconnects a client that has exceeded the soft output buffer limit for too long. Catches idle
/// clients, which do not run this check themselves.
pub fn enforce_soft_limit(stats: &Stats, client: &Client, settings: &Settings) {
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
    use slotward_runtime::stream::Peer;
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
