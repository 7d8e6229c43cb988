//! Makes fan-out queries and `MIGRATE` take turns on a slot that migrates key by key.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

/// Maximum wait for a turn. After it, `MIGRATE` proceeds and the query is retried.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);

/// Admits either queries or transfers, in order of arrival.
#[derive(Debug, Default)]
pub struct MigrationGate {
    queue: Mutex<()>,
    queries: AtomicUsize,
    transfers: AtomicUsize,
    transfers_started: AtomicU64,
    turn_ended: Notify,
}

/// A running query or transfer.
pub struct Turn<'g> {
    running: &'g AtomicUsize,
    ended: &'g Notify,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.running.fetch_sub(1, SeqCst);
        self.ended.notify_one();
    }
}

impl MigrationGate {
    /// Registers a `MIGRATE`. One that holds slot locks must not wait for queries.
    pub async fn begin_transfer(&self, may_wait: bool) -> Turn<'_> {
        let turn = if may_wait {
            self.wait_for_turn(&self.transfers, &self.queries).await
        } else {
            self.enter(&self.transfers)
        };
        self.transfers_started.fetch_add(1, SeqCst);
        turn
    }

    /// Registers a fan-out query.
    pub async fn begin_query(&self) -> Turn<'_> {
        self.wait_for_turn(&self.queries, &self.transfers).await
    }

    async fn wait_for_turn<'g>(&'g self, own: &'g AtomicUsize, other: &AtomicUsize) -> Turn<'g> {
        let wait = async {
            let _first = self.queue.lock().await;
            while other.load(SeqCst) > 0 {
                self.turn_ended.notified().await;
            }
            self.enter(own)
        };
        timeout(TURN_TIMEOUT, wait).await.unwrap_or_else(|_| self.enter(own))
    }

    fn enter<'g>(&'g self, running: &'g AtomicUsize) -> Turn<'g> {
        running.fetch_add(1, SeqCst);
        Turn { running, ended: &self.turn_ended }
    }

    /// A number that changes with every transfer. `None` during one.
    pub fn version(&self) -> Option<u64> {
        let started = self.transfers_started.load(SeqCst);
        (self.transfers.load(SeqCst) == 0).then_some(started)
    }
}
