//! The indexer: feeds changed documents into the indexes.
//!
//! The inbox is drained by a dedicated thread, and by queries, which must see earlier writes. Only
//! one thread drains it at a time. The indexer uses `try_lock` on slots and holds no lock while
//! waiting, so it cannot deadlock with a slot's holder.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_runtime::barrier::Participant;
use slotward_runtime::threads::{Yielder, allow_preemption};
use slotward_runtime::{clock, memory};
use slotward_search::Threads;
use slotward_types::{Slot, UnixMillis};

use super::Search;
use super::copied::DocumentCopy;
use super::expiries::Expiry;
use super::helpers::IndexingPool;
use super::index::SearchIndex;
use super::linking::link_vector_backlog;
use super::renames::Rename;
use super::scan::is_document;

/// The indexing time slice.
pub(super) const TIME_SLICE: Duration = Duration::from_micros(250);
/// Inbox length that wakes the indexer thread.
const KEYS_TO_WAKE: usize = 256;
/// Expired documents that a query queues before it indexes them.
const EXPIRED_KEYS_AT_ONCE: usize = 256;
/// The indexer's polling interval, which backs off exponentially while it is not woken.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// Delay before retrying a locked slot.
const LOCK_RETRY_DELAY: Duration = Duration::from_micros(50);
/// A maintenance pass visits every index. After one that finds no work, the next waits this long
/// for each index beyond the first few.
const MAINTENANCE_PAUSE: Duration = Duration::from_micros(20);
const FEW_INDEXES: usize = 16;
/// Steps of deferred index work per lock acquisition.
pub(super) const STEPS_PER_LOCK: u32 = 2000;

/// The outcome of an indexing time slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IndexProgress {
    /// Caught up.
    Done,
    /// More work remains.
    More,
    /// Stopped at a key whose slot is locked, or whose value is being read.
    Blocked(Slot),
}

/// A key's document, copied for each index that covers it.
type DocumentCopies = Vec<(Arc<SearchIndex>, Option<DocumentCopy>)>;

impl Search {
    /// Indexes keys changed before `until` ([`Search::watermark`]), for one time slice. The caller
    /// is inside the barrier and may hold slots.
    pub fn index_pending(
        &self,
        mut held: Option<&mut Locked<'static>>,
        until: u64,
    ) -> IndexProgress {
        if !self.inbox.has_pending_before(until) && self.in_flight.try_read().is_some() {
            return IndexProgress::Done;
        }
        let _guards = (self.indexing.lock(), self.in_flight.write());
        let started = Instant::now();
        while self.inbox.has_pending_before(until) {
            let Some(key) = self.inbox.first() else { break };
            let slot = self.keyspace.key(&key).slot;
            let taken = {
                let mut own_lock;
                let locked = match &mut held {
                    Some(locked) if locked.holds(slot) => &mut **locked,
                    _ => {
                        let Some(guard) = self.keyspace.try_lock(slot) else {
                            return IndexProgress::Blocked(slot);
                        };
                        own_lock = Locked::from(guard);
                        &mut own_lock
                    }
                };
                if !self.prefetch_document(&key, locked) {
                    return IndexProgress::Blocked(slot);
                }
                self.take_document(&key, locked)
            };
            *self.reads.of_inbox.lock() = None;
            if let Some((renames, copies)) = taken {
                self.memory.measure(|| {
                    self.apply_renames(&renames);
                    self.update_indexes(&key, &copies);
                });
            }
            if started.elapsed() > TIME_SLICE {
                return IndexProgress::More;
            }
        }
        IndexProgress::Done
    }

    /// Dequeues a key whose slot is locked. Returns its document, and the renames that precede it.
    fn take_document(
        &self,
        key: &[u8],
        locked: &mut Locked<'static>,
    ) -> Option<(Vec<Rename>, DocumentCopies)> {
        self.inbox.take(key).then(|| (self.renames.pending(), self.copy_document(key, locked)))
    }

    /// Updates each index with its copy of a written key.
    fn update_indexes(&self, key: &[u8], copies: &DocumentCopies) {
        for index in self.renames.take_strays(key) {
            index.change(|content| _ = content.put(key, None));
        }
        for (index, document) in copies {
            index.change(|content| {
                if content.put(key, document.as_ref()) {
                    content.failed_keys.remove(key);
                } else if self.is_scanning(index) {
                    content.failed_keys.insert(key.into());
                }
            });
        }
    }

    /// A view for reading documents in the locked slots.
    pub(super) fn view<'v>(&'v self, locked: &'v mut Locked<'static>) -> Db<'v> {
        let db = DbIndex(0);
        let policy = ExpiryPolicy::Hide;
        Db::new(self.keyspace, locked, db, clock::unix_now(), policy, &self.limits)
    }

    /// Copies the key's fields for each covering index. Its slot must be locked.
    fn copy_document(&self, key: &[u8], locked: &mut Locked<'static>) -> DocumentCopies {
        let indexes = self.catalog.read().indexes_for_key(key);
        let mut view = self.view(locked);
        let hashed_key = view.key(key);
        // A value of another type may be on disk.
        let kind = view.kind(&hashed_key);
        let expires_at = view.expires_at(&hashed_key).flatten();
        let value = if kind.is_some_and(is_document) { view.peek(&hashed_key) } else { None };
        let copy_document =
            |index: &SearchIndex| index.sources.read().copy(key, value.as_ref()?, expires_at);
        indexes.into_iter().map(|index| (index.clone(), copy_document(&index))).collect()
    }

    /// Runs deferred index work for one time slice. Returns whether more remains.
    fn run_deferred_work(&self) -> bool {
        let indexes: Vec<_> = self.catalog.read().indexes.values().cloned().collect();
        let started = Instant::now();
        let mut has_more = false;
        for index in indexes {
            if !self.is_scanning(&index) && index.read(|content| content.failed_keys.capacity() > 0)
            {
                index.content.write().failed_keys = HashSet::new();
            }
            has_more |= self.finish_restore(&index);
            has_more |= link_vector_backlog(&index, || self.has_documents_waiting());
            // Release the lock between steps, so that readers can run.
            while index.content.write().index.maintain(STEPS_PER_LOCK) {
                if started.elapsed() > TIME_SLICE {
                    has_more = true;
                    break;
                }
            }
        }
        has_more
    }

    /// Whether the indexing backlog should take priority over deferred work.
    fn has_documents_waiting(&self) -> bool {
        self.inbox.len() >= KEYS_TO_WAKE
            || self.throttles_writers(memory::allocated())
            || self.is_any_scanning()
    }

    /// Queues some documents whose TTL had ended at `now`, so that they leave the index. Their keys
    /// may be deleted much later: a replica waits for its master, and a region for the others.
    ///
    /// Returns the position to continue behind, if there may be more. No slot lock is needed, since
    /// a key that is queued once too often is only read again.
    pub fn enqueue_expired(
        &self,
        index: &SearchIndex,
        after: Option<Expiry>,
        now: UnixMillis,
    ) -> Option<Expiry> {
        let content = index.content.read();
        for (number, (expiry, key)) in (1..).zip(content.keys.expired(after, now)) {
            self.inbox.add(key);
            if number == EXPIRED_KEYS_AT_ONCE {
                return Some(expiry);
            }
        }
        None
    }

    /// Queues a changed key if an index covers it. Its slot must be locked.
    pub(super) fn enqueue(&self, key: &[u8]) {
        if self.catalog.read().covers(key) && self.inbox.add(key) == KEYS_TO_WAKE {
            self.wakeup.notify();
        }
    }
}

/// Starts the thread that keeps indexes up to date.
///
/// # Errors
/// If the thread cannot be spawned.
pub fn start(search: Arc<Search>, participant: Participant) -> std::io::Result<()> {
    let run = move || {
        allow_preemption();
        let mut period = POLL_INTERVAL;
        let mut yielder = Yielder::new();
        let mut maintenance_at = Instant::now();
        let pool = LazyCell::new(IndexingPool::start);
        loop {
            let progress = {
                let _barrier_guard = participant.enter();
                match search.index_pending(None, u64::MAX) {
                    IndexProgress::Done if search.is_any_scanning() => {
                        let progress =
                            search.scan(None, pool.as_ref().map(|all| all as &dyn Threads));
                        search.thread_scanned_at.store(clock::boot_now().0, Ordering::Relaxed);
                        progress
                    }
                    progress => progress,
                }
            };
            // Sweep even while keys are waiting: in a full cache they always are.
            let is_due = Instant::now() >= maintenance_at;
            let has_more = is_due
                && (search.reclaim()
                    || progress == IndexProgress::Done && search.run_deferred_work());
            if is_due && !has_more {
                let indexes = search.catalog.read().indexes.len().saturating_sub(FEW_INDEXES);
                maintenance_at = Instant::now() + MAINTENANCE_PAUSE * indexes as u32;
            }
            match progress {
                IndexProgress::More => yielder.maybe_yield(),
                IndexProgress::Blocked(_) => std::thread::sleep(LOCK_RETRY_DELAY),
                IndexProgress::Done if has_more => yielder.maybe_yield(),
                IndexProgress::Done => {
                    search.cursors.remove_expired();
                    let has_indexes = !search.catalog.read().indexes.is_empty();
                    let was_notified = search.wakeup.wait(has_indexes.then_some(period));
                    period = if was_notified {
                        POLL_INTERVAL
                    } else {
                        (period * 2).min(POLL_INTERVAL_MAX)
                    };
                }
            }
        }
    };
    std::thread::Builder::new().name("search".into()).spawn(run)?;
    Ok(())
}
