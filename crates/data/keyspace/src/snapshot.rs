//! Forkless point-in-time snapshots.
//!
//! Each bucket of a table carries a stamp: the number of the newest snapshot that has received its
//! entries. Before changing a bucket whose stamp is below the newest running snapshot, a writer
//! delivers the entries to every snapshot above the stamp and updates the stamp. A background scan
//! (the *walk*) does the same for every bucket. A bucket created by a split inherits the stamp. A
//! new table's bucket is stamped as delivered, since its entries are newer than every running
//! snapshot.
//!
//! A database's data has a content ID that follows it through `SWAPDB`, and a flush during a
//! snapshot retains the old tables for the walk. So a snapshot always finds the data it started
//! with.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use parking_lot::{Mutex, RwLock};
use slotward_types::{Slot, UnixMillis};

use crate::collections::Frozen;
use crate::entry::{Entry, EntryView};
use crate::keyspace::{DbIndex, Keyspace};
use crate::table::{Bucket, Table};
use crate::tiering::{OffloadedEntries, OffloadedEntry};
use crate::value::{Encoding, EntryRef};

/// Stamps have 16 bits. When the numbers run out, running snapshots and all stamps are renumbered.
const NUMBER_MAX: u16 = if cfg!(test) { 20 } else { u16::MAX };
/// Means that no slot is contended.
const NO_SLOT: u16 = Slot::COUNT;
/// Maximum number of buckets that the walk delivers per lock acquisition.
const BUCKETS_PER_LOCK: usize = 16;
/// A value counts against the walk's budget once more per this many bytes, because sinks hold the
/// values of one step in memory.
const BYTES_PER_COST: usize = 16 << 10;
/// Entries of this size are encoded outside the slot's lock.
const LARGE_BYTES_MIN: usize = 64 << 10;
/// Maximum number of consecutive yields. After that, the walk queues for the lock and does not
/// yield, so that it makes progress on a permanently busy slot.
const YIELDS_MAX: u8 = 4;
/// Prefetch distance of entries, in buckets. Their values follow one bucket ahead.
const PREFETCH_DISTANCE: Bucket = 3;

/// A running snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId(u64);

/// Receives a snapshot's entries.
pub trait SnapshotSink: Send + Sync {
    /// Called under a slot lock, with entries that have not been delivered yet: by a walk, or by a
    /// writer about to change them. `db` is the database as it was numbered when the snapshot began.
    /// Must be quick, and must not use the keyspace.
    fn group(&self, db: DbIndex, entries: &mut dyn Iterator<Item = EntryRef<'_>>);

    /// Like `group`, for an entry that would take too long to encode under the
    /// lock. Writers may wait until it is dropped.
    fn large(&self, entry: LargeEntry);

    /// Whether the snapshot needs this key. Asked before a value on disk is kept for
    /// [`Keyspace::end_snapshot`].
    fn includes(&self, _key: &[u8]) -> bool {
        true
    }
}

/// Takes the place of [`SnapshotSink::group`] for the entries that one walk reaches.
pub type WalkOutput<'o> = &'o dyn Fn(DbIndex, &mut dyn Iterator<Item = EntryRef<'_>>);

/// The walk that delivers a bucket.
#[derive(Clone, Copy)]
struct Walker<'o> {
    id: SnapshotId,
    output: Option<WalkOutput<'o>>,
}

/// A key with a frozen value.
#[derive(Debug)]
pub struct LargeEntry {
    /// The database.
    pub db: DbIndex,
    /// The key.
    pub key: Vec<u8>,
    /// The frozen value.
    pub value: Frozen,
    /// The expiry time, if any.
    pub expires_at: Option<UnixMillis>,
    /// The entry's size in memory.
    pub bytes: usize,
}

/// Whether an entry is delivered as a [`LargeEntry`].
#[inline]
pub(crate) fn is_large(entry: EntryView<'_>) -> bool {
    // Saving it may have to wait for its module.
    if entry.is_module_value() {
        return true;
    }
    // The settings limit the size of the packed encodings of hashes, sets and sorted sets.
    entry.memory() >= LARGE_BYTES_MIN
        && !entry.is_offloaded()
        && (entry.value().as_expiring().is_none()
            || matches!(entry.encoding(), Encoding::HashTable | Encoding::SkipList))
}

/// Freezes the large entry with this key.
fn freeze(db: DbIndex, table: &mut Table<Entry>, key: &[u8]) -> LargeEntry {
    let mut occupied = table.find_mut(table.hash(key), key).expect("the key is in the table");
    let value = match occupied.view().value().freeze_table() {
        Some(table) => Frozen::Table(table),
        // Its address must not change, so it is never copied for a writer.
        None if occupied.view().is_module_value() => {
            Frozen::Lent(occupied.view().value().to_value().into())
        }
        None => {
            if !occupied.view().is_lent() {
                occupied.update(Entry::into_lent);
            }
            Frozen::Lent(occupied.view().lent_value().expect("lent above"))
        }
    };
    let expires_at = occupied.view().expires_at();
    let bytes = occupied.view().memory();
    LargeEntry { db, key: key.to_vec(), value, expires_at, bytes }
}

/// The result of one step of a snapshot walk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalkStep {
    /// There is more to deliver.
    More,
    /// There is more to deliver, but the next slot is contended. The caller should back off
    /// briefly, because lock handoffs cost the other threads far more than their own work.
    Contended,
    /// The snapshot is complete or has been ended.
    Done,
}

/// The position of a snapshot walk.
#[derive(Debug, Default, Clone)]
pub struct WalkCursor {
    /// Index into the snapshot's `contents`.
    content_index: usize,
    /// The next slot's number.
    slot: usize,
    /// The next bucket in the slot's table.
    bucket: Bucket,
    /// Number of consecutive steps that yielded the slot.
    yields: u8,
    /// The slots to walk, ascending; `None` for all.
    slot_filter: Option<Arc<[Slot]>>,
}

impl WalkCursor {
    /// Restricts the walk to `slots`, which must be ascending. The sink may still receive entries
    /// of other slots from writers.
    pub fn within(slots: Arc<[Slot]>) -> WalkCursor {
        WalkCursor { slot_filter: Some(slots), ..WalkCursor::default() }
    }

    fn next_slot(&mut self, after: Slot) {
        self.slot = after.index() + 1;
        self.bucket = 0;
    }

    fn next_content(&mut self) {
        self.content_index += 1;
        self.slot = 0;
        self.bucket = 0;
    }

    /// Moves to `slot`, the next non-empty one. If it is excluded, moves to the next included slot
    /// and returns `false`.
    fn enter(&mut self, slot: Slot) -> bool {
        if slot.index() > self.slot {
            self.slot = slot.index();
            self.bucket = 0;
        }
        let Some(slot_filter) = &self.slot_filter else { return true };
        let next = slot_filter.partition_point(|included| *included < slot);
        match slot_filter.get(next) {
            Some(included) if *included == slot => return true,
            Some(included) => self.slot = included.index(),
            None => self.slot = usize::from(Slot::COUNT),
        }
        self.bucket = 0;
        false
    }
}

struct Snapshot {
    id: SnapshotId,
    /// The increasing sequence number that stamps are compared with.
    number: u16,
    sink: Arc<dyn SnapshotSink>,
    /// The entries that the sink cannot have yet, because their values are on disk.
    offloaded: Mutex<OffloadedEntries>,
    /// The content IDs covered, with their database numbers at the snapshot's start.
    contents: Vec<(u32, DbIndex)>,
    /// The same, for lookups.
    db_by_content: BTreeMap<u32, DbIndex>,
}

/// Flushed tables that running snapshots still need.
struct FlushedTables {
    content: u32,
    /// Sorted by slot.
    tables: Mutex<Vec<(Slot, Table<Entry>)>>,
}

pub(crate) struct State {
    /// Ascending by number.
    running: Vec<Snapshot>,
    flushed: Vec<FlushedTables>,
    last_number: u16,
    last_id: u64,
    next_content: u32,
}

/// The snapshots of a keyspace.
///
/// Two lock orders exist: a slot and then `state` for reading; or `state` for writing and then
/// slots, via [`Keyspace::borrow_slot`]. The walk uses `try_read` while it holds a slot, so the two
/// cannot deadlock.
pub(crate) struct Snapshots {
    /// The highest running snapshot number, or 0. A bucket with a lower stamp must be delivered.
    newest: AtomicU16,
    /// The slot that a thread is spinning on. A walk that holds this slot should yield.
    contended_slot: AtomicU16,
    /// Number of ended snapshots that are still freeing flushed tables.
    ending: AtomicU16,
    pub(crate) state: RwLock<State>,
}

impl Snapshots {
    /// Initial content IDs equal the database numbers.
    pub(crate) fn new(next_content: u32) -> Self {
        let state = State {
            running: Vec::new(),
            flushed: Vec::new(),
            last_number: 0,
            last_id: 0,
            next_content,
        };
        Self {
            newest: AtomicU16::new(0),
            contended_slot: AtomicU16::new(NO_SLOT),
            ending: AtomicU16::new(0),
            state: RwLock::new(state),
        }
    }

    /// The stamp of a bucket whose entries are all newer than every running snapshot.
    #[inline]
    pub(crate) fn newest(&self) -> u16 {
        self.newest.load(Ordering::Acquire)
    }

    /// Asks a walk that holds this slot to yield it soon.
    #[cold]
    pub(crate) fn request_yield(&self, slot: Slot) {
        // Avoid needless stores: every write reads `newest`, which is in the same cache line.
        if self.newest() != 0 {
            self.contended_slot.store(slot.get(), Ordering::Relaxed);
        }
    }

    /// Whether no snapshot has ever been taken.
    pub(crate) fn is_never_used(&self) -> bool {
        self.state.read().last_number == 0
    }

    /// Delivers a bucket to the snapshots that need it, before it changes. The caller holds the
    /// slot.
    #[inline]
    pub(crate) fn capture(
        &self,
        content: impl FnOnce() -> u32,
        table: &mut Table<Entry>,
        bucket: Bucket,
    ) {
        let newest = self.newest();
        if newest != 0 && table.stamp(bucket) < newest {
            // The entries are scattered in memory, so overlap their cache misses.
            table.prefetch_entries(bucket);
            self.state.read().deliver(None, content(), table, bucket);
        }
    }
}

impl State {
    /// Delivers a bucket to the snapshots that lack it and returns its cost for the walk's budget.
    /// `walker` is `None` for a writer. May replace the bucket's large entries.
    fn deliver(
        &self,
        walker: Option<Walker<'_>>,
        content: u32,
        table: &mut Table<Entry>,
        bucket: Bucket,
    ) -> usize {
        let stamp = table.stamp(bucket);
        let Some(newest) = self.running.last() else { return 0 };
        if stamp >= newest.number {
            return 0;
        }
        for snapshot in self.running.iter().filter(|snapshot| snapshot.number > stamp) {
            let Some(db) = snapshot.db_by_content.get(&content) else { continue };
            let mut large_keys = Vec::new();
            let mut has_offloaded = false;
            let mut entries = table.entries(bucket).filter_map(|entry| {
                if entry.is_offloaded() {
                    has_offloaded = true;
                    return None;
                }
                if is_large(entry) {
                    large_keys.push(entry.key().to_vec());
                    return None;
                }
                Some(entry.entry_ref())
            });
            match walker.filter(|walker| walker.id == snapshot.id).and_then(|walker| walker.output)
            {
                Some(output) => output(*db, &mut entries),
                None => snapshot.sink.group(*db, &mut entries),
            }
            // The sink may have skipped the rest.
            entries.for_each(drop);
            if has_offloaded {
                let offloaded = table.entries(bucket).filter_map(OffloadedEntry::of);
                for entry in offloaded.filter(|entry| snapshot.sink.includes(entry.key)) {
                    snapshot.offloaded.lock().add(*db, entry);
                }
            }
            large_keys.iter().for_each(|key| snapshot.sink.large(freeze(*db, table, key)));
        }
        let sizes = table
            .entries(bucket)
            .map(|entry| if entry.is_offloaded() { 0 } else { entry.value().content_bytes() });
        let cost = walker.map_or(0, |_| sizes.map(|bytes| 1 + bytes / BYTES_PER_COST).sum());
        table.set_stamp(bucket, newest.number);
        cost
    }

    pub(crate) fn new_content_id(&mut self) -> u32 {
        self.next_content = self.next_content.checked_add(1).expect("content ID overflow");
        self.next_content - 1
    }

    /// Retains flushed tables if a snapshot needs them; otherwise returns them.
    pub(crate) fn retain_flushed(
        &mut self,
        content: u32,
        tables: Vec<(Slot, Table<Entry>)>,
    ) -> Vec<(Slot, Table<Entry>)> {
        if tables.is_empty() || !self.is_needed(content) {
            return tables;
        }
        self.flushed.push(FlushedTables { content, tables: Mutex::new(tables) });
        Vec::new()
    }

    fn is_needed(&self, content: u32) -> bool {
        self.running.iter().any(|snapshot| snapshot.db_by_content.contains_key(&content))
    }

    fn snapshot(&self, id: SnapshotId) -> Option<&Snapshot> {
        self.running.iter().find(|snapshot| snapshot.id == id)
    }

    /// The equivalent of `stamp` after renumbering.
    fn renumbered(&self, stamp: u16) -> u16 {
        self.running.iter().filter(|snapshot| snapshot.number <= stamp).count() as u16
    }

    fn renumber_table(&self, table: &mut Table<Entry>) {
        for bucket in 0..table.buckets() {
            let stamp = self.renumbered(table.stamp(bucket));
            table.set_stamp(bucket, stamp);
        }
    }
}

impl Keyspace {
    /// Starts a point-in-time snapshot. The caller holds the worker barrier.
    pub fn begin_snapshot(&self, sink: Arc<dyn SnapshotSink>) -> SnapshotId {
        let mut state = self.snapshots.state.write();
        if state.last_number == NUMBER_MAX {
            self.renumber(&mut state);
        }
        state.last_number += 1;
        state.last_id += 1;
        let id = SnapshotId(state.last_id);
        let number = state.last_number;
        let databases = (0..self.databases()).map(DbIndex).filter(|db| self.dbsize(*db) > 0);
        let contents: Vec<_> = databases.map(|db| (self.slots.content_id(db), db)).collect();
        let db_by_content = contents.iter().copied().collect();
        let offloaded = Mutex::default();
        state.running.push(Snapshot { id, number, sink, offloaded, contents, db_by_content });
        self.snapshots.newest.store(number, Ordering::Release);
        id
    }

    /// Numbers the running snapshots from 1, and all stamps accordingly.
    #[allow(unsafe_code)]
    fn renumber(&self, state: &mut State) {
        for db in (0..self.databases()).map(DbIndex) {
            for slot in self.used_slots(db) {
                let _guard = self.borrow_slot(slot);
                let Some(table) = self.slots.table(db, slot) else { continue };
                // SAFETY: `_guard` holds the slot lock.
                state.renumber_table(unsafe { &mut *table });
            }
        }
        for flushed in &state.flushed {
            flushed.tables.lock().iter_mut().for_each(|(_, table)| state.renumber_table(table));
        }
        let count = state.running.len() as u16;
        assert!(count < NUMBER_MAX, "too many concurrent snapshots: {count}");
        state.running.iter_mut().zip(1..).for_each(|(snapshot, number)| snapshot.number = number);
        state.last_number = count;
        self.snapshots.newest.store(count, Ordering::Release);
    }

    /// Delivers about `budget_entries` more entries to the snapshot, or fewer large ones. Takes slot
    /// locks itself; the caller must hold none.
    pub fn walk_snapshot(
        &self,
        id: SnapshotId,
        cursor: &mut WalkCursor,
        budget_entries: usize,
    ) -> WalkStep {
        self.walk(Walker { id, output: None }, cursor, budget_entries)
    }

    /// Like [`Keyspace::walk_snapshot`], but passes the entries to `output`. Threads may walk
    /// one snapshot at the same time: its stamps give each entry to only one of them.
    pub fn walk_snapshot_into(
        &self,
        id: SnapshotId,
        cursor: &mut WalkCursor,
        budget_entries: usize,
        output: WalkOutput<'_>,
    ) -> WalkStep {
        self.walk(Walker { id, output: Some(output) }, cursor, budget_entries)
    }

    fn walk(&self, walker: Walker<'_>, cursor: &mut WalkCursor, budget_entries: usize) -> WalkStep {
        let mut budget = budget_entries.max(1);
        while budget > 0 {
            let state = self.snapshots.state.read();
            let Some(snapshot) = state.snapshot(walker.id) else { return WalkStep::Done };
            let Some(&(content, first_db)) = snapshot.contents.get(cursor.content_index) else {
                return WalkStep::Done;
            };
            let cost = if let Some(db) = self.slots.db_of(content, first_db) {
                drop(state);
                self.walk_live(walker, (content, db), cursor, budget)
            } else if let Some(flushed) = state.flushed.iter().find(|h| h.content == content) {
                walk_flushed(&state, walker, flushed, cursor, budget)
            } else {
                // The database was flushed while empty, so no tables were retained.
                cursor.next_content();
                Some(0)
            };
            let Some(cost) = cost else {
                cursor.yields += 1;
                return WalkStep::Contended;
            };
            cursor.yields = 0;
            budget = budget.saturating_sub(cost);
        }
        WalkStep::More
    }

    /// Delivers entries from the database's next non-empty slot. Returns the budget used, or `None`
    /// if the slot is contended.
    #[allow(unsafe_code)]
    fn walk_live(
        &self,
        walker: Walker<'_>,
        (content, db): (u32, DbIndex),
        cursor: &mut WalkCursor,
        budget: usize,
    ) -> Option<usize> {
        let Some(slot) = self.slots.next_used(db, cursor.slot) else {
            // `next_used` took no lock, so recheck the content ID, which a concurrent flush or swap
            // changes.
            let _state = self.snapshots.state.read();
            if self.slots.content_id(db) == content {
                cursor.next_content();
            }
            return Some(0);
        };
        if !cursor.enter(slot) {
            return Some(0);
        }
        let contended_slot = &self.snapshots.contended_slot;
        // A request for another slot is meant for another walk.
        if contended_slot.load(Ordering::Relaxed) == slot.get() {
            contended_slot.store(NO_SLOT, Ordering::Relaxed);
        }
        // Avoid blocking if possible: a slot granted to a sleeping thread is unusable until that
        // thread wakes.
        let must_progress = cursor.yields >= YIELDS_MAX;
        let _guard =
            if must_progress { self.lock_blocking(slot) } else { self.try_lock_background(slot)? };
        // Must not block: a writer of `state` may be waiting for this slot.
        let Some(state) = self.snapshots.state.try_read() else { return Some(0) };
        if self.slots.content_id(db) != content {
            return Some(0);
        }
        // The slot may have been emptied since `next_used`, which then no longer returns it.
        let Some(table) = self.slots.table(db, slot) else { return Some(0) };
        // SAFETY: the slot is held by the guard above.
        let table = unsafe { &mut *table };
        let should_yield = || {
            !must_progress
                && (contended_slot.load(Ordering::Relaxed) == slot.get()
                    || self.lock_byte(slot).has_queue())
        };
        walk_table(&state, (walker, content), (slot, table), cursor, budget, should_yield)
    }

    /// Ends a snapshot, complete or not. The sink receives no further entries. Can be slow, because
    /// it frees the flushed tables that no snapshot needs any more.
    ///
    /// Returns the remaining entries, whose values could not be read under a slot lock.
    #[must_use = "a complete snapshot includes these entries"]
    pub fn end_snapshot(&self, id: SnapshotId) -> OffloadedEntries {
        self.snapshots.ending.fetch_add(1, Ordering::AcqRel);
        let mut state = self.snapshots.state.write();
        let ended = state.running.extract_if(.., |snapshot| snapshot.id == id).next();
        let newest = state.running.last().map_or(0, |snapshot| snapshot.number);
        self.snapshots.newest.store(newest, Ordering::Release);
        let flushed = std::mem::take(&mut state.flushed);
        let (needed, freed): (Vec<_>, Vec<_>) =
            flushed.into_iter().partition(|flushed| state.is_needed(flushed.content));
        state.flushed = needed;
        drop(state);
        drop(freed);
        self.snapshots.ending.fetch_sub(1, Ordering::AcqRel);
        ended.map(|snapshot| snapshot.offloaded.into_inner()).unwrap_or_default()
    }

    /// Whether a snapshot may be keeping deleted data in memory.
    #[inline]
    pub fn has_snapshots(&self) -> bool {
        self.snapshots.newest() != 0 || self.snapshots.ending.load(Ordering::Acquire) != 0
    }
}

fn walk_flushed(
    state: &State,
    walker: Walker<'_>,
    flushed: &FlushedTables,
    cursor: &mut WalkCursor,
    budget: usize,
) -> Option<usize> {
    let mut tables = flushed.tables.lock();
    let next = tables.partition_point(|(slot, _)| slot.index() < cursor.slot);
    let Some((slot, table)) = tables.get_mut(next) else {
        cursor.next_content();
        return Some(0);
    };
    if !cursor.enter(*slot) {
        return Some(0);
    }
    walk_table(state, (walker, flushed.content), (*slot, table), cursor, budget, || false)
}

/// Delivers a batch of buckets starting at the cursor. Stops early on contention.
fn walk_table(
    state: &State,
    (walker, content): (Walker<'_>, u32),
    (slot, table): (Slot, &mut Table<Entry>),
    cursor: &mut WalkCursor,
    budget: usize,
    should_yield: impl Fn() -> bool,
) -> Option<usize> {
    let mut cost = 1;
    (0..PREFETCH_DISTANCE).for_each(|ahead| table.prefetch_entries(cursor.bucket + ahead));
    for _ in 0..BUCKETS_PER_LOCK {
        if cost > budget {
            break;
        }
        if cursor.bucket >= table.buckets() {
            cursor.next_slot(slot);
            break;
        }
        table.prefetch_entries(cursor.bucket + PREFETCH_DISTANCE);
        if cursor.bucket + 1 < table.buckets() {
            table.entries(cursor.bucket + 1).for_each(EntryView::prefetch_value);
        }
        cost += state.deliver(Some(walker), content, table, cursor.bucket);
        cursor.bucket += 1;
        if should_yield() {
            return None;
        }
    }
    Some(cost)
}

#[cfg(test)]
mod tests;
