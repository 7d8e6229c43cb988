//! The initial scan, which indexes pre-existing keys. It cycles through the slots for as long as
//! any index needs it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, KeyRef, Kind, Locked};
use slotward_runtime::clock;
use slotward_search::Threads;
use slotward_types::Slot;

use super::Search;
use super::copied::DocumentCopy;
use super::feed::{IndexProgress, TIME_SLICE};
use super::index::SearchIndex;

/// Target duration of a batch indexed in parallel. Queries on the index are blocked meanwhile.
const PARALLEL_TIME_SLICE: Duration = Duration::from_micros(800);
const BATCH_SIZE_MAX: usize = 4096;
/// Maximum time a query spends helping to scan for its index.
const HELP_TIME_MAX: Duration = Duration::from_millis(50);
/// The scan thread counts as starved of CPU if it has not run for this long.
const STARVED_MS: u64 = 3;

/// The scan's position within a slot.
#[derive(Default)]
pub(super) struct Scan {
    cursor: u64,
    /// Adaptive batch size for parallel indexing.
    batch_size: usize,
}

/// Documents to index, by index name.
#[derive(Default)]
struct DocumentsByIndex {
    by_index: BTreeMap<Box<[u8]>, IndexBatch>,
    len: usize,
}

type IndexBatch = (Arc<SearchIndex>, Vec<DocumentCopy>);

impl Search {
    /// Indexes pre-existing keys for one time slice. The caller is inside the barrier and may hold
    /// slots.
    pub fn scan(
        &self,
        mut held: Option<&mut Locked<'static>>,
        threads: Option<&dyn Threads>,
    ) -> IndexProgress {
        if !self.is_any_scanning() || self.is_scan_paused.load(Ordering::Relaxed) {
            return IndexProgress::Done;
        }
        let mut scan = self.indexing.lock();
        let started = Instant::now();
        loop {
            let batch_size = if threads.is_some() { scan.batch_size.max(1) } else { 1 };
            let mut copies = DocumentsByIndex::default();
            let mut position = self.scan_position.load(Ordering::Relaxed);
            let mut progress = IndexProgress::More;
            while progress == IndexProgress::More && copies.len < batch_size {
                progress =
                    self.copy_next(held.as_deref_mut(), &mut position, &mut scan, &mut copies);
                if started.elapsed() > TIME_SLICE {
                    break;
                }
            }
            let count = copies.len;
            let copied_at = Instant::now();
            for (index, documents) in copies.by_index.into_values() {
                index.change(|content| content.put_scanned(&documents, threads));
            }
            // Advance the position only after the copied documents are indexed.
            self.scan_position.store(position, Ordering::Relaxed);
            if threads.is_some() && count > 0 {
                let ideal_size =
                    count as f64 * PARALLEL_TIME_SLICE.div_duration_f64(copied_at.elapsed());
                scan.batch_size = (ideal_size as usize).min(2 * batch_size).min(BATCH_SIZE_MAX);
            }
            if progress != IndexProgress::More || started.elapsed() > TIME_SLICE {
                return progress;
            }
        }
    }

    /// Whether a query that has run for `elapsed` should help with the scan. The first query helps,
    /// so a small index completes immediately. Later queries help only while the scan thread is
    /// starved of CPU.
    pub fn should_help_scan(&self, index: &SearchIndex, elapsed: Duration) -> bool {
        if !self.is_scanning(index) {
            return false;
        }
        if elapsed > HELP_TIME_MAX {
            index.is_slow_to_build.store(true, Ordering::Relaxed);
            return false;
        }
        !index.is_slow_to_build.load(Ordering::Relaxed)
            || clock::boot_now().0 > self.thread_scanned_at.load(Ordering::Relaxed) + STARVED_MS
    }

    /// Whether any initial scan is in progress.
    pub fn is_any_scanning(&self) -> bool {
        self.scan_position.load(Ordering::Relaxed) < self.scan_target.load(Ordering::Relaxed)
    }

    /// Copies some documents from the next non-empty slot. `position` counts completed slots.
    fn copy_next(
        &self,
        held: Option<&mut Locked<'static>>,
        position: &mut u64,
        scan: &mut Scan,
        copies: &mut DocumentsByIndex,
    ) -> IndexProgress {
        if *position >= self.scan_target.load(Ordering::Relaxed) {
            return IndexProgress::Done;
        }
        let slot = (*position % u64::from(Slot::COUNT)) as u16;
        let slot = Slot::new(slot.into()).expect("the remainder is a valid slot");
        let next = self.keyspace.next_used_slot(DbIndex(0), slot);
        let skipped = next.map_or(usize::from(Slot::COUNT), Slot::index) - slot.index();
        if skipped > 0 {
            // A flush may have emptied the slot whose documents were being read.
            self.reads.of_scan.lock().clear();
            *position += skipped as u64;
            scan.cursor = 0;
            return IndexProgress::More;
        }
        let mut own_lock;
        let locked = match held {
            Some(locked) if locked.holds(slot) => locked,
            _ => {
                let Some(guard) = self.keyspace.try_lock(slot) else {
                    return IndexProgress::Blocked(slot);
                };
                own_lock = Locked::from(guard);
                &mut own_lock
            }
        };
        // A transaction holds all slots, so it cannot wait for the disk.
        let may_wait = locked.slots().nth(1).is_none();
        if may_wait && !self.load_documents(slot, scan.cursor, locked) {
            return IndexProgress::Blocked(slot);
        }
        scan.cursor = self.copy_batch((slot, *position, scan.cursor), locked, copies);
        self.reads.of_scan.lock().clear();
        *position += u64::from(scan.cursor == 0);
        IndexProgress::More
    }

    /// Copies some documents of a locked slot for the indexes that need them. Returns the next
    /// cursor.
    fn copy_batch(
        &self,
        (slot, position, cursor): (Slot, u64, u64),
        locked: &mut Locked<'static>,
        copies: &mut DocumentsByIndex,
    ) -> u64 {
        let db = DbIndex(0);
        let now = clock::unix_now();
        let policy = ExpiryPolicy::Hide;
        let mut view = Db::new(self.keyspace, locked, db, now, policy, &self.limits);
        let catalog = self.catalog.read();
        // Keys in the inbox are indexed from there.
        let is_wanted = |entry: KeyRef<'_>| {
            is_document(entry.kind) && catalog.covers(entry.key) && !self.inbox.has(entry.key)
        };
        view.scan_slot_if(slot, cursor, &is_wanted, &mut |entry| {
            for index in catalog
                .indexes_for_key(entry.key)
                .into_iter()
                .filter(|one| one.needs_scan(position))
            {
                let copy = index.sources.read().copy(entry.key, &entry.value, entry.expires_at);
                let Some(copy) = copy else { continue };
                copies.len += 1;
                match copies.by_index.get_mut(&index.name) {
                    Some((_, documents)) => documents.push(copy),
                    None => drop(copies.by_index.insert(index.name.clone(), (index, vec![copy]))),
                }
            }
        })
    }
}

pub(super) fn is_document(kind: Kind) -> bool {
    matches!(kind, Kind::Hash | Kind::Json)
}
