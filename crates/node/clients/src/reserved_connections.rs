//! The connections beyond `maxclients` that are kept for administration.
//!
//! Nothing tells an administrator from an application before its first commands, and at default
//! settings both are the same user. Every connection is therefore let in, and an application is
//! refused at its first data command. One that leaks idle connections cannot fill the reserve,
//! because a new connection replaces the least important one.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::registry::Client;

const RESERVED_MAX: usize = 64;
/// Under a low open file limit, the reserve may use this fraction of it.
const DESCRIPTORS_DIVISOR: u64 = 8;
/// The time that a new connection has to show what it is, before another may replace it.
const GRACE: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// What a connection has shown itself to be. The lowest is replaced first.
#[derive(Debug, Clone, Copy)]
pub enum Rank {
    /// It has logged in as a user who may disconnect others.
    Privileged = 1,
    /// It has run an administrative command.
    Administrator = 2,
    /// See [`Client::is_operator`].
    Operator = 3,
}

#[derive(Debug)]
struct Entry {
    accepted_at: Instant,
    /// Set after the TLS handshake.
    client: OnceLock<Arc<Client>>,
    /// A [`Rank`], or 0.
    rank: AtomicU8,
    replaced: Notify,
}

impl Entry {
    fn is_only_privileged(&self) -> bool {
        self.rank.load(Ordering::Relaxed) == Rank::Privileged as u8
    }

    /// A connection in its grace period outranks only the others that have shown nothing.
    fn importance(&self, ignores_privilege: bool) -> (u8, bool, i64) {
        let is_ignored = ignores_privilege && self.is_only_privileged();
        let rank = if is_ignored { 0 } else { self.rank.load(Ordering::Relaxed) };
        let last_active = self.client.get().map_or(0, |it| it.last_active.load(Ordering::Relaxed));
        (rank, self.accepted_at.elapsed() < GRACE, last_active)
    }
}

/// A node's reserved connections.
#[derive(Debug, Default)]
pub struct ReservedConnections {
    entries: Mutex<Vec<Arc<Entry>>>,
}

impl ReservedConnections {
    /// The number in use.
    pub fn count(&self) -> usize {
        self.entries.lock().len()
    }

    /// Makes room for a connection. Returns it, and whether another was closed for it.
    pub async fn reserve(self: &Arc<Self>) -> (Reservation, bool) {
        let by_descriptors = slotward_system::open_files_limit() / DESCRIPTORS_DIVISOR;
        let capacity = RESERVED_MAX.min(by_descriptors.try_into().unwrap_or(usize::MAX));
        let has_replaced = self.count() >= capacity && self.close_one().await;
        let entry = Arc::new(Entry {
            accepted_at: Instant::now(),
            client: OnceLock::new(),
            rank: AtomicU8::new(0),
            replaced: Notify::new(),
        });
        self.entries.lock().push(entry.clone());
        (Reservation { all: self.clone(), entry }, has_replaced)
    }

    /// Closes the least important connection once its grace period is over. Returns `false` if one has
    /// ended by itself meanwhile, or there is none. New connections wait in the listen backlog, in
    /// order, so a flood cannot push out an administrator before the first command.
    pub async fn close_one(&self) -> bool {
        let count = self.count();
        loop {
            {
                let mut entries = self.entries.lock();
                // If most are privileged, then so is the application that leaks them.
                let privileged = entries.iter().filter(|it| it.is_only_privileged()).count();
                let ignores_privilege = privileged > entries.len() / 2;
                let least = (0..entries.len())
                    .min_by_key(|index| entries[*index].importance(ignores_privilege));
                let Some(index) = least.filter(|_| entries.len() >= count) else { return false };
                if entries[index].accepted_at.elapsed() >= GRACE {
                    let entry = entries.swap_remove(index);
                    entry.replaced.notify_one();
                    entry.client.get().inspect(|client| client.kill());
                    return true;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// A connection's place in the reserve, which is free again on drop.
#[derive(Debug)]
pub struct Reservation {
    all: Arc<ReservedConnections>,
    entry: Arc<Entry>,
}

impl Reservation {
    /// Names the client to close if another connection takes the place.
    pub fn attach(&self, client: &Arc<Client>) {
        let entries = self.all.entries.lock();
        self.entry.client.get_or_init(|| client.clone());
        if !entries.iter().any(|entry| Arc::ptr_eq(entry, &self.entry)) {
            client.kill();
        }
    }

    /// Completes when another connection has taken the place.
    pub async fn replaced(&self) {
        self.entry.replaced.notified().await;
    }

    /// Protects the connection from being replaced by those of a lower rank.
    pub fn raise(&self, rank: Rank) {
        self.entry.rank.fetch_max(rank as u8, Ordering::Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.all.entries.lock().retain(|entry| !Arc::ptr_eq(entry, &self.entry));
    }
}
