//! Clients blocked on keys, in a side table that adds no cost for other slots.
//!
//! A key that changes while it has waiters is marked *ready*. The writer, still holding the slot,
//! takes the ready keys and serves their waiters in FIFO order. So no other client sees an element
//! pushed for a blocked client.
//!
//! **Invariant:** a key is ready only while it has waiters, and is dequeued only under its slot
//! lock.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use slotward_types::Slot;

use crate::hash::Key;
use crate::keyspace::{DbIndex, Keyspace};
use crate::lock::Locked;
use crate::value::Kind;
use crate::watch::{Interests, Watches};

/// An opaque handle to a blocked client.
pub type Waiter = Arc<dyn Any + Send + Sync>;

/// The value types for which a waiter is woken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WakeMask(u32);

impl WakeMask {
    const ABSENT: WakeMask = WakeMask(1 << 31);

    /// Wakes for values of type `kind`.
    pub const fn of(kind: Kind) -> WakeMask {
        WakeMask(match kind {
            Kind::List => 1,
            Kind::ZSet => 1 << 1,
            Kind::Stream => 1 << 2,
            // No command blocks on other types.
            _ => 1 << 3,
        })
    }

    /// Any state, including deletion or a type change.
    pub const ANY: WakeMask = WakeMask(u32::MAX);

    const fn covers(self, other: WakeMask) -> bool {
        self.0 & other.0 != 0
    }
}

/// A key that changed while it had waiters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadyKey {
    /// The key's slot.
    pub slot: Slot,
    /// The key's database.
    pub db: DbIndex,
    /// The key.
    pub key: Box<[u8]>,
    /// Sequence number, assigned when the key became ready.
    seq: u64,
}

/// The waiters of one key.
#[derive(Default)]
struct KeyWaiters {
    /// Keyed by sequence number, so in FIFO order.
    waiters: BTreeMap<u64, (WakeMask, Waiter)>,
    /// Union of the masks of all past and present waiters.
    mask: u32,
    ready: bool,
}

/// One slot's waiters and ready keys.
#[derive(Default)]
pub(crate) struct BlockingKeys {
    by_db: BTreeMap<DbIndex, BTreeMap<Box<[u8]>, KeyWaiters>>,
    ready: Vec<ReadyKey>,
}

impl BlockingKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_db.is_empty()
    }

    /// Marks the key ready if it has waiters. Returns `true` if it became ready.
    pub(crate) fn mark_ready(&mut self, slot: Slot, db: DbIndex, key: &[u8], seq: u64) -> bool {
        let queue = self.by_db.get_mut(&db).and_then(|keys| keys.get_mut(key));
        let Some(queue) = queue.filter(|queue| !queue.ready) else { return false };
        queue.ready = true;
        self.ready.push(ReadyKey { slot, db, key: key.into(), seq });
        true
    }

    /// All keys with waiters, for bulk changes.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (DbIndex, &[u8])> {
        self.by_db.iter().flat_map(|(db, keys)| keys.keys().map(|key| (*db, &**key)))
    }

    /// Returns the number of keys with waiters, and how many of them have a waiter that also wakes
    /// on deletion.
    fn counts(&self) -> (usize, usize) {
        let keys = self.by_db.values().flat_map(BTreeMap::values);
        keys.fold((0, 0), |(total, on_delete), queue| {
            let mut mask = queue.waiters.values().map(|(mask, _)| *mask);
            (total + 1, on_delete + usize::from(mask.any(|mask| mask.covers(WakeMask::ABSENT))))
        })
    }

    /// Queues a waiter. Returns `false` if it is already queued for this key.
    fn add(&mut self, db: DbIndex, key: &[u8], seq: u64, mask: WakeMask, waiter: Waiter) -> bool {
        let queue = self.by_db.entry(db).or_default().entry(key.into()).or_default();
        queue.mask |= mask.0;
        queue.waiters.insert(seq, (mask, waiter)).is_none()
    }

    /// Removes a waiter. Returns the number of waiters removed (0 or 1) and the number of ready
    /// keys dropped because they have no waiters left.
    fn remove(&mut self, db: DbIndex, key: &[u8], seq: u64) -> (usize, usize) {
        let Some(keys) = self.by_db.get_mut(&db) else { return (0, 0) };
        let Some(queue) = keys.get_mut(key) else { return (0, 0) };
        let removed = usize::from(queue.waiters.remove(&seq).is_some());
        if !queue.waiters.is_empty() {
            return (removed, 0);
        }
        let was_ready = queue.ready;
        keys.remove(key);
        if keys.is_empty() {
            self.by_db.remove(&db);
        }
        if !was_ready {
            return (removed, 0);
        }
        let before = self.ready.len();
        self.ready.retain(|ready| ready.db != db || *ready.key != *key);
        (removed, before - self.ready.len())
    }

    fn take_ready(&mut self, out: &mut Vec<ReadyKey>) -> usize {
        for ready in &self.ready {
            let keys = self.by_db.get_mut(&ready.db);
            if let Some(queue) = keys.and_then(|keys| keys.get_mut(&ready.key)) {
                queue.ready = false;
            }
        }
        let taken = self.ready.len();
        out.append(&mut self.ready);
        taken
    }

    fn next(&self, key: &ReadyKey, after: u64, current: WakeMask) -> Option<(u64, Waiter)> {
        let queue = self.by_db.get(&key.db)?.get(&key.key)?;
        if !WakeMask(queue.mask).covers(current) {
            return None;
        }
        let rest = queue.waiters.range((Bound::Excluded(after), Bound::Unbounded));
        let mut matching = rest.filter(|(_, (mask, _))| mask.covers(current));
        matching.next().map(|(seq, (_, waiter))| (*seq, Arc::clone(waiter)))
    }
}

/// A waiter's registration on some keys. Dropping it ends the wait.
#[must_use = "dropping it ends the wait"]
pub struct WaitRegistration {
    watches: Arc<Watches>,
    seq: u64,
    db: DbIndex,
    keys: Vec<(Slot, Box<[u8]>)>,
}

impl Keyspace {
    /// Appends a waiter to the queues of these keys, whose slots must be held.
    ///
    /// # Panics
    /// When a slot is not held.
    pub fn wait_for(
        &self,
        held: &Locked<'_>,
        db: DbIndex,
        keys: &[Key<'_>],
        mask: WakeMask,
        waiter: &Waiter,
    ) -> WaitRegistration {
        assert!(held.belongs_to(self), "slots of another keyspace");
        let seq = self.watches.next_seq();
        let mut registration =
            WaitRegistration { watches: Arc::clone(&self.watches), seq, db, keys: Vec::new() };
        for key in keys {
            assert!(held.holds(key.slot), "cannot wait on a key: slot {} is not held", key.slot);
            let mut is_new = false;
            self.watches.change(key.slot, |interests| {
                is_new = interests.blocking_keys.add(db, key.bytes, seq, mask, Arc::clone(waiter));
                isize::from(is_new)
            });
            if is_new {
                registration.keys.push((key.slot, key.bytes.into()));
            }
        }
        registration
    }

    /// Returns the number of keys with waiters, and how many of them have a waiter that also wakes
    /// on deletion.
    pub fn awaited_keys(&self) -> (usize, usize) {
        let mut total = 0;
        let mut on_delete = 0;
        self.watches.inspect_all(|interests| {
            let counts = interests.blocking_keys.counts();
            total += counts.0;
            on_delete += counts.1;
        });
        (total, on_delete)
    }

    /// Whether any key is ready, in any slot.
    #[inline]
    pub fn has_ready(&self) -> bool {
        self.watches.ready_count() > 0
    }

    /// The slots with ready keys. Not an atomic snapshot.
    pub fn ready_slots(&self) -> Vec<Slot> {
        self.watches.slots_where(|interests| !interests.blocking_keys.ready.is_empty())
    }

    /// Takes the ready keys of the slots that are held, in the order in which they became ready.
    pub fn take_ready(&self, held: &Locked<'_>) -> Vec<ReadyKey> {
        assert!(held.belongs_to(self), "slots of another keyspace");
        let mut taken = Vec::new();
        for slot in held.slots().filter(|slot| self.watches.any_in(*slot)) {
            let mut count = 0;
            self.watches.change(slot, |interests| {
                count = interests.blocking_keys.take_ready(&mut taken);
                0
            });
            self.watches.decrement_ready(count);
        }
        taken.sort_unstable_by_key(|ready| ready.seq);
        taken
    }

    /// Returns the first waiter after sequence number `after` (0 to start) that wakes for the key's
    /// type, `current` (`None` if deleted).
    pub fn next_waiter(
        &self,
        key: &ReadyKey,
        after: u64,
        current: Option<Kind>,
    ) -> Option<(u64, Waiter)> {
        let current = current.map_or(WakeMask::ABSENT, WakeMask::of);
        self.watches
            .inspect(key.slot, |interests| interests.blocking_keys.next(key, after, current))?
    }

    /// Removes a served waiter from the key's queue, before its [`WaitRegistration`] is dropped.
    pub fn end_wait(&self, key: &ReadyKey, seq: u64) {
        self.watches.end_wait(key.slot, key.db, &key.key, seq);
    }

    /// Lets the waiters of an unchanged key retry. The caller holds the slot.
    pub fn mark_ready(&self, db: DbIndex, key: &Key<'_>) {
        self.watches.mark_ready(key.slot, db, key.bytes, self.watches.next_seq());
    }

    /// Requeues a ready key that could not be served, in its original order.
    pub fn requeue_ready(&self, key: &ReadyKey) {
        self.watches.mark_ready(key.slot, key.db, &key.key, key.seq);
    }
}

impl Watches {
    fn end_wait(&self, slot: Slot, db: DbIndex, key: &[u8], seq: u64) {
        let mut unready = 0;
        self.change(slot, |interests: &mut Interests| {
            let (removed, no_longer_ready) = interests.blocking_keys.remove(db, key, seq);
            unready = no_longer_ready;
            -(removed as isize)
        });
        self.decrement_ready(unready);
    }
}

impl Drop for WaitRegistration {
    fn drop(&mut self) {
        for (slot, key) in &self.keys {
            self.watches.end_wait(*slot, self.db, key, self.seq);
        }
    }
}

impl std::fmt::Debug for WaitRegistration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Waiting({} keys)", self.keys.len())
    }
}

#[cfg(test)]
mod tests {
    use slotward_types::UnixMillis;

    use super::*;
    use crate::collections::End;
    use crate::db::{Db, ExpiryPolicy};
    use crate::keyspace::DbSet;
    use crate::value::EncodingLimits;

    const LIST: WakeMask = WakeMask::of(Kind::List);

    /// Holds the slots of these keys.
    fn hold<'k>(keyspace: &'k Keyspace, keys: &[&str]) -> Locked<'k> {
        let mut slots: Vec<Slot> =
            keys.iter().map(|key| keyspace.key(key.as_bytes()).slot).collect();
        slots.sort_unstable();
        slots.dedup();
        let mut locked = Locked::new();
        slots.into_iter().for_each(|slot| locked.push(keyspace.lock_blocking(slot)));
        locked
    }

    fn wait(
        keyspace: &Keyspace,
        keys: &[&str],
        mask: WakeMask,
        name: &'static str,
    ) -> WaitRegistration {
        let held = hold(keyspace, keys);
        let keys: Vec<Key<'_>> = keys.iter().map(|key| keyspace.key(key.as_bytes())).collect();
        let waiter: Waiter = Arc::new(name);
        keyspace.wait_for(&held, DbIndex(0), &keys, mask, &waiter)
    }

    fn push(keyspace: &Keyspace, locked: &mut Locked<'_>, key: &str) {
        let limits = EncodingLimits::default();
        let now = UnixMillis(1);
        let mut db = Db::new(keyspace, locked, DbIndex(0), now, ExpiryPolicy::Delete, &limits);
        let key = db.key(key.as_bytes());
        db.list_or_new(&key).expect("it is a list").push(End::Back, b"x", &limits);
    }

    fn names(keyspace: &Keyspace, key: &ReadyKey, held: Option<Kind>) -> Vec<&'static str> {
        let mut found = Vec::new();
        let mut after = 0;
        while let Some((seq, waiter)) = keyspace.next_waiter(key, after, held) {
            after = seq;
            found.push(*waiter.downcast::<&'static str>().expect("a name"));
        }
        found
    }

    #[test]
    fn keys_become_ready_once_and_are_taken_in_that_order() {
        let keyspace = Keyspace::new(2, 1);
        let _first = wait(&keyspace, &["a", "b"], LIST, "first");
        let _second = wait(&keyspace, &["b", "b"], LIST, "second");
        let mut locked = hold(&keyspace, &["a", "b", "c"]);
        for key in ["c", "b", "a", "b"] {
            push(&keyspace, &mut locked, key);
        }
        assert!(keyspace.has_ready());
        let ready = keyspace.take_ready(&locked);
        let keys: Vec<&[u8]> = ready.iter().map(|ready| &*ready.key).collect();
        assert_eq!(keys, [b"b", b"a"], "c has no waiters");
        assert!(!keyspace.has_ready() && keyspace.take_ready(&locked).is_empty());
        let list = Some(Kind::List);
        assert_eq!(names(&keyspace, &ready[0], list), ["first", "second"], "in order of arrival");
        assert_eq!(names(&keyspace, &ready[1], list), ["first"]);
        keyspace.requeue_ready(&ready[1]);
        assert_eq!(keyspace.ready_slots(), [ready[1].slot]);
        assert_eq!(keyspace.take_ready(&locked), ready[1..]);
    }

    #[test]
    fn only_matching_types_wake_a_waiter() {
        let keyspace = Keyspace::new(1, 1);
        let _list = wait(&keyspace, &["k"], LIST, "list");
        let _sorted = wait(&keyspace, &["k"], WakeMask::of(Kind::ZSet), "sorted set");
        let mut locked = hold(&keyspace, &["k"]);
        push(&keyspace, &mut locked, "k");
        let ready = keyspace.take_ready(&locked);
        assert_eq!(names(&keyspace, &ready[0], Some(Kind::ZSet)), ["sorted set"]);
        assert_eq!(names(&keyspace, &ready[0], Some(Kind::String)), [""; 0]);
        assert_eq!(names(&keyspace, &ready[0], None), [""; 0]);
        drop(locked);
        let _anything = wait(&keyspace, &["k"], WakeMask::ANY, "anything");
        assert_eq!(names(&keyspace, &ready[0], None), ["anything"]);
        assert_eq!(names(&keyspace, &ready[0], Some(Kind::List)), ["list", "anything"]);
    }

    #[test]
    fn dropped_waiter_leaves_no_state() {
        let keyspace = Keyspace::new(1, 1);
        let (first, second) =
            (wait(&keyspace, &["k", "l"], LIST, "first"), wait(&keyspace, &["k"], LIST, "second"));
        let mut locked = hold(&keyspace, &["k"]);
        push(&keyspace, &mut locked, "k");
        let ready = keyspace.take_ready(&locked);
        let (seq, _) = keyspace.next_waiter(&ready[0], 0, Some(Kind::List)).expect("a waiter");
        keyspace.end_wait(&ready[0], seq);
        assert_eq!(names(&keyspace, &ready[0], Some(Kind::List)), ["second"]);
        push(&keyspace, &mut locked, "k");
        assert!(keyspace.has_ready());
        drop(second);
        assert!(!keyspace.has_ready(), "no waiters are left");
        drop(first);
        push(&keyspace, &mut locked, "k");
        assert!(!keyspace.has_ready() && !keyspace.watches.any_in(ready[0].slot));
    }

    #[test]
    fn swap_and_flush_mark_changed_keys_ready() {
        let keyspace = Keyspace::new(2, 1);
        let _waiting = wait(&keyspace, &["k"], LIST, "somebody");
        keyspace.swap_dbs(DbIndex(0), DbIndex(1), UnixMillis(0));
        assert!(!keyspace.has_ready(), "nothing was there, nothing is");
        push(&keyspace, &mut hold(&keyspace, &["k"]), "k");
        assert_eq!(keyspace.take_ready(&hold(&keyspace, &["k"])).len(), 1);
        keyspace.swap_dbs(DbIndex(0), DbIndex(1), UnixMillis(0));
        assert_eq!(keyspace.take_ready(&hold(&keyspace, &["k"])).len(), 1, "it went");
        keyspace.swap_dbs(DbIndex(0), DbIndex(1), UnixMillis(0));
        assert_eq!(keyspace.take_ready(&hold(&keyspace, &["k"])).len(), 1, "it came");
        drop(keyspace.flush(DbSet::All));
        assert_eq!(keyspace.take_ready(&hold(&keyspace, &["k"])).len(), 1, "it went");
    }

    #[test]
    #[should_panic(expected = "not held")]
    fn waiting_requires_the_slot_lock() {
        let keyspace = Keyspace::new(1, 1);
        let key = keyspace.key(b"k");
        let waiter: Waiter = Arc::new("somebody");
        let _waiting = keyspace.wait_for(&Locked::new(), DbIndex(0), &[key], LIST, &waiter);
    }
}
