//! Search: a node's indexes, their definitions, and document indexing.
//!
//! A write only queues its key, if an index covers it. The document is indexed soon after, and at
//! the latest before the next query ([`feed`]). So a write never waits for an index, a query sees
//! all earlier writes, and repeated changes to a document are coalesced.
//!
//! Only database 0 is indexed, as in Redis.
//!
//! **Invariants:** definitions change in the worker barrier. No thread waits for a slot while
//! holding an index lock. A key leaves the inbox when it is indexed.

mod aliases;
mod catalog;
pub mod copied;
pub mod cursors;
mod expiries;
pub mod feed;
mod graphs;
mod helpers;
mod inbox;
pub(crate) mod index;
mod keys;
mod linking;
pub mod loader;
mod memory;
pub mod projection;
mod query_threads;
pub mod renames;
mod scan;
pub mod shared;
pub mod stored;
mod tier;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use slotward_keyspace::{BulkChange, DbIndex, DbSet, EncodingLimits, Keyspace, Observer};
use slotward_runtime::lazy_free::LazyFree;
use slotward_runtime::pressure::Pressure;
use slotward_runtime::threads::Wakeup;
use slotward_search::{Definition, Dictionaries};
use slotward_types::Slot;

use catalog::Catalog;
use cursors::Cursors;
use inbox::Inbox;
use query_threads::QueryThreads;
use renames::Renames;
use scan::Scan;

pub use feed::start;
pub use graphs::LoadedGraphs;
pub use index::SearchIndex;

/// The indexes of a node.
pub struct Search {
    keyspace: &'static Keyspace,
    lazy_free: LazyFree,
    catalog: RwLock<Catalog>,
    inbox: Inbox,
    /// The keys that were renamed while queries ran.
    pub renames: Renames,
    memory: memory::IndexMemory,
    /// Held by the thread that is indexing.
    indexing: Mutex<Scan>,
    /// Held together with `indexing` while a dequeued key is not yet indexed.
    in_flight: RwLock<()>,
    /// The scan's current and target positions, counted in slots.
    scan_position: AtomicU64,
    scan_target: AtomicU64,
    /// The position at which the indexes of the last loaded dataset are complete.
    rebuild_target: AtomicU64,
    /// Time of the indexer thread's last scan step, on the monotonic clock.
    thread_scanned_at: AtomicU64,
    reads: tier::DocumentReads,
    /// `DEBUG PAUSE-INDEXING`
    pub is_scan_paused: AtomicBool,
    wakeup: Wakeup,
    /// The threads for long queries.
    pub query_threads: Arc<QueryThreads>,
    limits: EncodingLimits,
    seed: u64,
    /// Open aggregation cursors.
    pub cursors: Cursors,
    /// The applied version of the cluster's definitions; 0 if the cluster has never had any.
    cluster_version: AtomicU64,
    /// When that version was applied, on the monotonic clock.
    cluster_version_at: AtomicU64,
    /// The applied definitions of the cluster, unless the catalog has changed since.
    cluster_definitions: Mutex<Option<slotward_search::StoredSearch>>,
}

impl Observer for Search {
    fn changed(&self, db: DbIndex, key: &[u8]) {
        if db == DbIndex(0) {
            self.enqueue(key);
        }
    }

    fn renamed(&self, db: DbIndex, from: &[u8], to: &[u8]) {
        if db == DbIndex(0) {
            self.log_rename(from, to);
        }
    }

    fn all_changed(&self, change: BulkChange) {
        match change {
            BulkChange::Flushed(DbSet::One(DbIndex(1..))) => {}
            // Cluster-wide indexes survive a flush of one node.
            BulkChange::Flushed(_) if self.cluster_version() == 0 => self.clear(),
            BulkChange::Swapped(one, other) if one != DbIndex(0) && other != DbIndex(0) => {}
            _ => self.rebuild_all(),
        }
    }
}

impl Search {
    /// Creates an instance without indexes. Register it for key changes with
    /// [`Keyspace::set_observer`].
    pub fn new(keyspace: &'static Keyspace, lazy_free: LazyFree, seed: u64) -> Arc<Search> {
        Arc::new(Search {
            keyspace,
            lazy_free,
            catalog: RwLock::new(Catalog::new(seed)),
            inbox: Inbox::default(),
            renames: Renames::default(),
            memory: memory::IndexMemory::default(),
            indexing: Mutex::default(),
            in_flight: RwLock::default(),
            scan_position: AtomicU64::new(0),
            scan_target: AtomicU64::new(0),
            rebuild_target: AtomicU64::new(0),
            cluster_definitions: Mutex::default(),
            thread_scanned_at: AtomicU64::new(0),
            reads: tier::DocumentReads::default(),
            is_scan_paused: AtomicBool::new(false),
            wakeup: Wakeup::default(),
            query_threads: Arc::default(),
            limits: EncodingLimits::default(),
            seed,
            cursors: Cursors::default(),
            cluster_version: AtomicU64::new(0),
            cluster_version_at: AtomicU64::new(0),
        })
    }

    /// The current inbox position. Earlier changes must be indexed before a query runs.
    pub fn watermark(&self) -> u64 {
        self.inbox.end()
    }

    /// Backpressure on writers from the indexing backlog.
    pub fn pressure(&self) -> &Pressure {
        self.inbox.pressure()
    }

    /// The applied version of the cluster's definitions.
    pub fn cluster_version(&self) -> u64 {
        self.cluster_version.load(Ordering::Acquire)
    }

    /// The hash seed, which protects against hash flooding.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    // --- indexes

    /// Looks up an index by name or alias.
    pub fn find(&self, name: &[u8]) -> Option<Arc<SearchIndex>> {
        self.catalog.read().find(name).cloned()
    }

    /// Whether the prefix of any index matches this key.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.catalog.read().covers(key)
    }

    /// Runs `read` on the dictionaries under the catalog lock. Keep it short.
    pub fn with_dictionaries<R>(&self, read: impl FnOnce(&Dictionaries) -> R) -> R {
        read(&self.catalog.read().dictionaries)
    }

    /// Whether an index has this name. Aliases do not count.
    pub fn has(&self, name: &[u8]) -> bool {
        self.catalog.read().indexes.contains_key(name)
    }

    /// The aliases of an index.
    pub fn aliases(&self, name: &[u8]) -> Vec<Box<[u8]>> {
        self.catalog.read().aliases.of(name).map(Box::from).collect()
    }

    /// All indexes, by name.
    pub fn all(&self) -> Vec<Arc<SearchIndex>> {
        self.catalog.read().indexes.values().cloned().collect()
    }

    /// The `TEMPORARY` indexes that have passed their idle timeout.
    pub fn expired_indexes(&self, now_ms: u64) -> Vec<Box<[u8]>> {
        let catalog = self.catalog.read();
        let is_expired = |index: &&Arc<SearchIndex>| {
            let used_at = index.used_at.load(Ordering::Relaxed);
            let seconds = index.definition().temporary_seconds;
            seconds.is_some_and(|seconds| {
                now_ms.saturating_sub(used_at) >= seconds.saturating_mul(1000)
            })
        };
        catalog.indexes.values().filter(is_expired).map(|index| index.name.clone()).collect()
    }

    /// Whether the index's initial scan is in progress.
    pub fn is_scanning(&self, index: &SearchIndex) -> bool {
        !index.is_scanned(self.scan_position.load(Ordering::Relaxed))
    }

    /// Progress of the index's initial scan, from 0 to 1.
    pub fn scan_progress(&self, index: &SearchIndex) -> f64 {
        index.scan_progress(self.scan_position.load(Ordering::Relaxed))
    }

    /// Adds an index. Returns false if the name is taken. Call in a barrier action.
    pub fn create(&self, name: &[u8], definition: Definition) -> bool {
        if self.has(name) {
            return false;
        }
        let should_scan = !definition.options.skip_initial_scan;
        self.put_index(name, definition, should_scan);
        true
    }

    fn put_index(&self, name: &[u8], definition: Definition, should_scan: bool) {
        let index = Arc::new(SearchIndex::new(name, definition, self.seed));
        if should_scan {
            self.schedule_scan(&index);
        }
        let replaced = self.catalog.write().insert(index);
        self.discard(replaced);
        self.keyspace.observe(true);
        self.wakeup.notify();
    }

    /// Schedules a full scan for this index. The current slot may be half done, so it is scanned
    /// last.
    fn schedule_scan(&self, index: &SearchIndex) {
        let end = self.scan_position.load(Ordering::Relaxed) + u64::from(Slot::COUNT) + 1;
        index.complete_at.store(end, Ordering::Relaxed);
        index.is_slow_to_build.store(false, Ordering::Relaxed);
        self.scan_target.fetch_max(end, Ordering::Relaxed);
    }

    /// Gives an index a definition that [extends](Definition::extends) its current one. Call in a
    /// barrier action.
    fn redefine(&self, index: &SearchIndex, definition: Definition, should_scan: bool) {
        let fields = index.definition().fields.len();
        if should_scan && definition.fields.len() > fields {
            if !self.is_scanning(index) {
                index.complete_fields.store(fields, Ordering::Relaxed);
            }
            self.schedule_scan(index);
            self.wakeup.notify();
        }
        index.redefine(definition);
    }

    /// Whether the indexes of a loaded dataset are still being built.
    pub fn is_rebuilding(&self) -> bool {
        self.scan_position.load(Ordering::Relaxed) < self.rebuild_target.load(Ordering::Relaxed)
    }

    /// Marks the scheduled scans as part of loading a dataset.
    fn mark_rebuilding(&self) {
        self.rebuild_target.store(self.scan_target.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Removes an index by name. Returns false if there is none. Call in a barrier action.
    pub fn remove(&self, name: &[u8]) -> bool {
        let mut catalog = self.catalog.write();
        let removed = catalog.remove(name);
        if catalog.indexes.is_empty() {
            self.keyspace.observe(false);
            self.clear_inbox();
            self.renames.clear();
        }
        drop(catalog);
        let is_removed = removed.is_some();
        self.lazy_free.drop_later(self.cursors.take_all(name));
        self.discard(removed);
        is_removed
    }

    /// Frees an index in the background, since that is slow.
    fn discard(&self, index: Option<Arc<SearchIndex>>) {
        if let Some(index) = index {
            index.dropped.store(true, Ordering::Relaxed);
            self.lazy_free.drop_later(index);
        }
    }

    /// Removes all indexes and dictionaries. Call in a barrier action, or before serving clients.
    pub fn clear(&self) {
        *self.cluster_definitions.lock() = None;
        let names: Vec<_> = self.catalog.read().indexes.keys().cloned().collect();
        for name in names {
            self.remove(&name);
        }
        self.catalog.write().dictionaries = Dictionaries::new(self.seed);
    }

    fn clear_inbox(&self) {
        self.inbox.clear();
        // A read that nothing waits for any more would keep its part of the disk in use.
        *self.reads.of_inbox.lock() = None;
    }

    /// Empties all indexes and rescans the keyspace.
    fn rebuild_all(&self) {
        self.clear_inbox();
        self.renames.clear();
        for index in self.all() {
            self.put_index(&index.name, Definition::clone(&index.definition()), true);
        }
        self.mark_rebuilding();
    }

    /// The words of a dictionary, if it has any.
    pub fn dictionary_words(&self, name: &[u8]) -> Option<Vec<Box<[u8]>>> {
        let catalog = self.catalog.read();
        catalog
            .dictionaries
            .words(name)
            .map(|dictionary_words| dictionary_words.map(Box::from).collect())
    }
}

impl std::fmt::Debug for Search {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Search({} indexes)", self.catalog.read().indexes.len())
    }
}
