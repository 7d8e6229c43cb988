//! Dispatches key changes to `WATCH`, blocked clients ([`crate::waiting`]) and listeners
//! ([`crate::listen`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use slotward_types::Slot;

use crate::hash::Key;
use crate::keyspace::DbIndex;
use crate::listen::Listeners;
use crate::waiting::BlockingKeys;

const SLOT_WORDS: usize = Slot::COUNT as usize / 64;
/// The side tables of slots are spread over this many mutexes.
const SHARDS: usize = 64;

struct WatchState {
    db: DbIndex,
    key: Arc<[u8]>,
    /// Distinguishes watches on the same key.
    seq: u64,
    dirty: AtomicBool,
    /// The key was already expired when it was swapped in. The watcher sees it as absent, so its
    /// removal (the next change) does not dirty the watch.
    stale: AtomicBool,
}

impl WatchState {
    fn map_key(&self) -> WatchKey {
        (self.db, Arc::clone(&self.key), self.seq)
    }
}

/// The effect on a watched key when its database is flushed, swapped or replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SwapEffect {
    /// The key is absent before and after.
    Absent,
    /// The key was absent and is now present but expired.
    Stale,
    /// The key existed before or exists now.
    Changed,
}

/// Map key of a watch. Watches on the same key sort together.
type WatchKey = (DbIndex, Arc<[u8]>, u64);

/// The watches and waiters of one slot.
#[derive(Default)]
pub(crate) struct Interests {
    watched: BTreeMap<WatchKey, Arc<WatchState>>,
    pub(crate) blocking_keys: BlockingKeys,
}

type Shard = BTreeMap<Slot, Interests>;

/// All watches and waits of a keyspace.
pub(crate) struct Watches {
    /// Number of watches, waits and subscriptions. Usually zero, which is the writers' fast path.
    count: AtomicUsize,
    /// Number of ready keys.
    ready: AtomicUsize,
    /// Sequence counter for watches, waits and ready keys.
    sequence: AtomicU64,
    /// Bitmap of the slots with watches or waiters. Changed only under the slot's shard lock.
    slots: [AtomicU64; SLOT_WORDS],
    shards: Box<[Mutex<Shard>]>,
    pub(crate) listeners: Listeners,
}

impl Watches {
    pub(crate) fn new() -> Self {
        Self {
            count: AtomicUsize::new(0),
            ready: AtomicUsize::new(0),
            sequence: AtomicU64::new(0),
            slots: [const { AtomicU64::new(0) }; SLOT_WORDS],
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            listeners: Listeners::default(),
        }
    }

    fn shard(&self, slot: Slot) -> &Mutex<Shard> {
        &self.shards[slot.index() % SHARDS]
    }

    /// Modifies a slot's interests. `change` returns the change in their count.
    pub(crate) fn change(&self, slot: Slot, change: impl FnOnce(&mut Interests) -> isize) {
        let mut shard = self.shard(slot).lock();
        let interests = shard.entry(slot).or_default();
        let delta = change(interests);
        let (word, bit) = position(slot);
        if interests.watched.is_empty() && interests.blocking_keys.is_empty() {
            shard.remove(&slot);
            self.slots[word].fetch_and(!bit, Ordering::Relaxed);
        } else if delta > 0 {
            self.slots[word].fetch_or(bit, Ordering::Relaxed);
        }
        // Two's complement: adding the bits of a negative number subtracts.
        self.count.fetch_add(delta.cast_unsigned(), Ordering::Relaxed);
    }

    /// Calls `inspect` on the slot's interests, if it has any.
    pub(crate) fn inspect<R>(
        &self,
        slot: Slot,
        inspect: impl FnOnce(&Interests) -> R,
    ) -> Option<R> {
        self.shard(slot).lock().get(&slot).map(inspect)
    }

    /// The slots whose interests satisfy `predicate`.
    pub(crate) fn slots_where(&self, predicate: impl Fn(&Interests) -> bool) -> Vec<Slot> {
        let shards = self.shards.iter().map(|shard| shard.lock());
        shards
            .flat_map(|shard| {
                let found = shard.iter().filter(|(_, interests)| predicate(interests));
                found.map(|(slot, _)| *slot).collect::<Vec<_>>()
            })
            .collect()
    }

    /// Visits all interests, one shard at a time.
    pub(crate) fn inspect_all(&self, mut inspect: impl FnMut(&Interests)) {
        for shard in &self.shards {
            shard.lock().values().for_each(&mut inspect);
        }
    }

    /// Returns the next sequence number.
    pub(crate) fn next_seq(&self) -> u64 {
        self.sequence.fetch_add(1, Ordering::Relaxed) + 1
    }

    #[inline]
    pub(crate) fn ready_count(&self) -> usize {
        self.ready.load(Ordering::Relaxed)
    }

    pub(crate) fn decrement_ready(&self, count: usize) {
        if count > 0 {
            self.ready.fetch_sub(count, Ordering::Relaxed);
        }
    }

    /// Marks the key ready if it has waiters. The caller holds the slot.
    pub(crate) fn mark_ready(&self, slot: Slot, db: DbIndex, key: &[u8], seq: u64) {
        let mut shard = self.shard(slot).lock();
        let Some(interests) = shard.get_mut(&slot) else { return };
        if interests.blocking_keys.mark_ready(slot, db, key, seq) {
            self.ready.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Begins a watch. The caller holds the slot.
    pub(crate) fn add(self: &Arc<Self>, db: DbIndex, key: &Key<'_>) -> Watch {
        let watched = Arc::new(WatchState {
            db,
            key: key.bytes.into(),
            seq: self.next_seq(),
            dirty: AtomicBool::new(false),
            stale: AtomicBool::new(false),
        });
        self.change(key.slot, |interests| {
            interests.watched.insert(watched.map_key(), Arc::clone(&watched));
            1
        });
        Watch { watches: Arc::clone(self), slot: key.slot, watched }
    }

    /// Whether the slot has watches or waiters. The slot's holder is guaranteed to see all that
    /// were registered earlier.
    #[inline]
    pub(crate) fn any_in(&self, slot: Slot) -> bool {
        if self.count.load(Ordering::Relaxed) == 0 {
            return false;
        }
        let (word, bit) = position(slot);
        self.slots[word].load(Ordering::Relaxed) & bit != 0
    }

    /// The interest count. While it is nonzero, writes take the slow path.
    pub(crate) fn interests(&self) -> &AtomicUsize {
        &self.count
    }

    /// Signals that `actor` changed the key. The caller holds its slot.
    #[inline]
    pub(crate) fn changed(&self, slot: Slot, db: DbIndex, key: &[u8], actor: u64) {
        if self.count.load(Ordering::Relaxed) != 0 {
            self.changed_slow(slot, db, key, actor);
        }
    }

    #[inline(never)]
    fn changed_slow(&self, slot: Slot, db: DbIndex, key: &[u8], actor: u64) {
        if self.any_in(slot) {
            self.signal_key(slot, db, key);
        }
        self.listeners.changed(slot, db, key, actor);
    }

    #[cold]
    fn signal_key(&self, slot: Slot, db: DbIndex, key: &[u8]) {
        let mut shard = self.shard(slot).lock();
        let Some(interests) = shard.get_mut(&slot) else { return };
        if !interests.watched.is_empty() {
            let key: Arc<[u8]> = key.into();
            let same_key = (db, key.clone(), 0)..=(db, key, u64::MAX);
            for (_, watched) in interests.watched.range(same_key) {
                if !watched.stale.swap(false, Ordering::Relaxed) {
                    watched.dirty.store(true, Ordering::Release);
                }
            }
        }
        if !interests.blocking_keys.is_empty()
            && interests.blocking_keys.mark_ready(slot, db, key, self.next_seq())
        {
            self.ready.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Updates watches and waiters when the slot's tables are exchanged. `classify` returns the
    /// effect on a key, given its database and whether it was stale. The caller holds the slot.
    #[cold]
    pub(crate) fn tables_exchanged(
        &self,
        slot: Slot,
        mut classify: impl FnMut(DbIndex, &[u8], bool) -> Option<SwapEffect>,
    ) {
        let mut shard = self.shard(slot).lock();
        let Some(interests) = shard.get_mut(&slot) else { return };
        for watched in interests.watched.values() {
            let was_stale = watched.stale.load(Ordering::Relaxed);
            match classify(watched.db, &watched.key, was_stale) {
                None => {}
                Some(SwapEffect::Changed) => watched.dirty.store(true, Ordering::Release),
                Some(effect) => watched.stale.store(effect == SwapEffect::Stale, Ordering::Relaxed),
            }
        }
        let awaited = interests.blocking_keys.keys();
        let awaited =
            awaited.filter(|(db, key)| classify(*db, key, false) == Some(SwapEffect::Changed));
        let awaited: Vec<(DbIndex, Box<[u8]>)> =
            awaited.map(|(db, key)| (db, key.into())).collect();
        for (db, key) in awaited {
            if interests.blocking_keys.mark_ready(slot, db, &key, self.next_seq()) {
                self.ready.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    fn remove(&self, slot: Slot, watched: &Arc<WatchState>) {
        self.change(slot, |interests| {
            let removed = interests.watched.remove(&watched.map_key());
            -isize::from(removed.is_some())
        });
    }
}

fn position(slot: Slot) -> (usize, u64) {
    (slot.index() / 64, 1 << (slot.index() % 64))
}

/// A watched key. Dropping it ends the watch.
#[must_use = "dropping it ends the watch"]
pub struct Watch {
    watches: Arc<Watches>,
    slot: Slot,
    watched: Arc<WatchState>,
}

impl Watch {
    /// Whether the key changed since the watch began, including by flush or swap. Reliable while
    /// its slot is held.
    pub fn is_dirty(&self) -> bool {
        self.watched.dirty.load(Ordering::Acquire)
    }

    /// The slot of the key.
    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// The database of the key.
    pub fn db(&self) -> DbIndex {
        self.watched.db
    }

    /// The key.
    pub fn key(&self) -> &[u8] {
        &self.watched.key
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.watches.remove(self.slot, &self.watched);
    }
}
