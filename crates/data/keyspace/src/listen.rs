//! Change notifications for client-side caches and secondary indexes.
//!
//! A single listener tracks its own subscribers; the keyspace only tracks which slots it listens
//! to. A single observer maintains indexes across all slots. Both are called on the writing thread,
//! while the slot is held.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use slotward_types::Slot;

use crate::keyspace::{DbIndex, DbSet, Keyspace};

const SLOT_WORDS: usize = Slot::COUNT as usize / 64;

/// Receives changes in subscribed slots. Must not access the keyspace.
pub trait Listener: Send + Sync {
    /// Called when `actor` (see [`crate::Db::set_actor`]) changes or removes a key in a subscribed
    /// slot. The slot is held.
    fn changed(&self, slot: Slot, db: DbIndex, key: &[u8], actor: u64);

    /// All keys may have changed (a flush, a swap, a new data set). The worker barrier is held.
    fn all_changed(&self);
}

/// Receives changes to all keys. Must not access the keyspace.
pub trait Observer: Send + Sync {
    /// A key was changed or removed. Its slot is held.
    fn changed(&self, db: DbIndex, key: &[u8]);

    /// A key is about to be renamed, after which both keys are reported as changed. Their slots are
    /// held.
    fn renamed(&self, _db: DbIndex, _from: &[u8], _to: &[u8]) {}

    /// Whole databases are about to change. The worker barrier is held.
    fn all_changed(&self, change: BulkChange);
}

/// A change that affects whole databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BulkChange {
    /// These databases are flushed.
    Flushed(DbSet),
    /// These two databases are swapped.
    Swapped(DbIndex, DbIndex),
    /// The entire data set is replaced.
    Replaced,
}

/// The listener, the observer and their subscriptions.
#[derive(Default)]
pub(crate) struct Listeners {
    listener: OnceLock<Arc<dyn Listener>>,
    observer: OnceLock<Arc<dyn Observer>>,
    observer_enabled: AtomicBool,
    all_slots: AtomicBool,
    slots: SlotBitmap,
}

struct SlotBitmap([AtomicU64; SLOT_WORDS]);

impl Default for SlotBitmap {
    fn default() -> Self {
        SlotBitmap([const { AtomicU64::new(0) }; SLOT_WORDS])
    }
}

impl Listeners {
    fn is_listening(&self, slot: Slot) -> bool {
        let word = self.slots.0[slot.index() / 64].load(Ordering::Relaxed);
        word & bit(slot) != 0 || self.all_slots.load(Ordering::Relaxed)
    }

    pub(crate) fn changed(&self, slot: Slot, db: DbIndex, key: &[u8], actor: u64) {
        if self.is_listening(slot)
            && let Some(listener) = self.listener.get()
        {
            listener.changed(slot, db, key, actor);
        }
        if self.observer_enabled.load(Ordering::Relaxed)
            && let Some(observer) = self.observer.get()
        {
            observer.changed(db, key);
        }
    }

    pub(crate) fn renamed(&self, db: DbIndex, from: &[u8], to: &[u8]) {
        if self.observer_enabled.load(Ordering::Relaxed)
            && let Some(observer) = self.observer.get()
        {
            observer.renamed(db, from, to);
        }
    }

    pub(crate) fn all_changed(&self, change: BulkChange) {
        if let Some(listener) = self.listener.get() {
            listener.all_changed();
        }
        if let Some(observer) = self.observer.get() {
            observer.all_changed(change);
        }
    }
}

fn bit(slot: Slot) -> u64 {
    1 << (slot.index() % 64)
}

/// Updates the interest count when a subscription is toggled.
fn update_interest(interests: &AtomicUsize, was_on: bool, is_on: bool) {
    match (was_on, is_on) {
        (false, true) => drop(interests.fetch_add(1, Ordering::Relaxed)),
        (true, false) => drop(interests.fetch_sub(1, Ordering::Relaxed)),
        _ => {}
    }
}

impl Keyspace {
    /// Installs the change listener.
    ///
    /// # Panics
    /// When there is a listener already.
    pub fn set_listener(&self, listener: Arc<dyn Listener>) {
        assert!(self.watches.listeners.listener.set(listener).is_ok(), "listener already set");
    }

    /// Enables or disables notifications for a slot. Calls for the same slot must not race. A call
    /// made while the slot is held covers every later change.
    pub fn listen(&self, slot: Slot, on: bool) {
        let word = &self.watches.listeners.slots.0[slot.index() / 64];
        let before = if on {
            word.fetch_or(bit(slot), Ordering::Relaxed)
        } else {
            word.fetch_and(!bit(slot), Ordering::Relaxed)
        };
        update_interest(self.watches.interests(), before & bit(slot) != 0, on);
    }

    /// Enables or disables notifications for all slots. Guaranteed to cover operations that start
    /// after the next worker barrier, or after their thread has observed this call.
    pub fn listen_all_slots(&self, on: bool) {
        let was_on = self.watches.listeners.all_slots.swap(on, Ordering::SeqCst);
        update_interest(self.watches.interests(), was_on, on);
    }
}

impl Keyspace {
    /// Installs the observer. `observe` enables its key notifications.
    ///
    /// # Panics
    /// When there is an observer already.
    pub fn set_observer(&self, observer: Arc<dyn Observer>) {
        assert!(self.watches.listeners.observer.set(observer).is_ok(), "observer already set");
    }

    /// Enables or disables key notifications to the observer. Guaranteed to cover operations that
    /// start after the next worker barrier. Bulk changes are always reported.
    pub fn observe(&self, on: bool) {
        let was_on = self.watches.listeners.observer_enabled.swap(on, Ordering::SeqCst);
        update_interest(self.watches.interests(), was_on, on);
    }
}

/// A key event that a `Db` can record: see [`crate::Db::enable_events`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DbEvent {
    /// A read found no such key.
    Missed,
    /// A read has changed a key's access time or frequency.
    Touched,
    /// A key was added.
    Added,
    /// A key's value was replaced by another.
    Overwritten,
    /// A key's value was replaced by one of another type.
    TypeChanged,
}

/// Recorded events with their keys, in order.
pub type DbEvents = Vec<(DbEvent, DbIndex, Box<[u8]>)>;

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use slotward_types::UnixMillis;

    use super::*;
    use crate::db::{Db, ExpiryPolicy, SetExpiry};
    use crate::lock::Locked;
    use crate::value::EncodingLimits;

    #[derive(Default)]
    struct RecordingListener(Mutex<Vec<(String, u64)>>);

    impl Listener for RecordingListener {
        fn changed(&self, _: Slot, _: DbIndex, key: &[u8], actor: u64) {
            self.0.lock().push((String::from_utf8_lossy(key).into_owned(), actor));
        }

        fn all_changed(&self) {
            self.0.lock().push(("*".to_owned(), 0));
        }
    }

    fn with(keyspace: &Keyspace, key: &str, now: i64, work: impl FnOnce(&mut Db<'_>)) {
        let mut locked = Locked::from(keyspace.lock_blocking(keyspace.key(key.as_bytes()).slot));
        let limits = EncodingLimits::default();
        let (index, now) = (DbIndex(0), UnixMillis(now));
        let mut db = Db::new(keyspace, &mut locked, index, now, ExpiryPolicy::Delete, &limits);
        db.set_actor(7);
        work(&mut db);
    }

    fn set(keyspace: &Keyspace, key: &str, expiry: SetExpiry) {
        with(keyspace, key, 1, |db| db.set_string(&db.key(key.as_bytes()), b"v", expiry));
    }

    #[test]
    fn listener_is_notified_for_subscribed_slots() {
        let keyspace = Keyspace::new(1, 1);
        let recorder = Arc::new(RecordingListener::default());
        keyspace.set_listener(recorder.clone());
        let take = || std::mem::take(&mut *recorder.0.lock());
        let clear = SetExpiry::Clear;
        set(&keyspace, "a", clear);
        assert_eq!(take(), [], "no listener");
        keyspace.listen(keyspace.key(b"a").slot, true);
        set(&keyspace, "a", clear);
        set(&keyspace, "b", clear);
        assert_eq!(take(), [("a".to_owned(), 7)]);
        set(&keyspace, "a", SetExpiry::At(UnixMillis(5)));
        take();
        with(&keyspace, "a", 9, |db| assert!(!db.exists(&db.key(b"a"))));
        assert_eq!(take(), [("a".to_owned(), 0)], "removed by expiry, not by the reader");
        with(&keyspace, "a", 1, |db| {
            db.list_or_new(&db.key(b"a")).expect("a list").push(
                crate::collections::End::Back,
                b"x",
                &EncodingLimits::default(),
            );
        });
        assert_eq!(
            take().last(),
            Some(&("a".to_owned(), 7)),
            "a mutable borrow is reported when it ends"
        );
        keyspace.listen(keyspace.key(b"a").slot, false);
        set(&keyspace, "a", clear);
        assert_eq!(take(), []);
        assert_eq!(keyspace.watches.interests().load(Ordering::Relaxed), 0);
        keyspace.listen_all_slots(true);
        set(&keyspace, "b", clear);
        assert_eq!(take(), [("b".to_owned(), 7)]);
        drop(keyspace.flush(DbSet::All));
        assert_eq!(take(), [("*".to_owned(), 0)]);
    }

    #[derive(Default)]
    struct RecordingObserver(Mutex<Vec<String>>);

    impl Observer for RecordingObserver {
        fn changed(&self, db: DbIndex, key: &[u8]) {
            self.0.lock().push(format!("{} {}", db.0, String::from_utf8_lossy(key)));
        }

        fn all_changed(&self, change: BulkChange) {
            self.0.lock().push(format!("{change:?}"));
        }
    }

    #[test]
    fn enabled_observer_is_notified_for_all_slots() {
        let keyspace = Keyspace::new(2, 1);
        let observer_enabled = Arc::new(RecordingObserver::default());
        keyspace.set_observer(observer_enabled.clone());
        set(&keyspace, "a", SetExpiry::Clear);
        keyspace.observe(true);
        set(&keyspace, "b", SetExpiry::Clear);
        with(&keyspace, "b", 1, |db| assert!(db.remove(&db.key(b"b"))));
        keyspace.swap_dbs(DbIndex(0), DbIndex(1), UnixMillis(1));
        keyspace.observe(false);
        set(&keyspace, "c", SetExpiry::Clear);
        drop(keyspace.flush(DbSet::One(DbIndex(1))));
        let swapped = format!("{:?}", BulkChange::Swapped(DbIndex(0), DbIndex(1)));
        let flushed = format!("{:?}", BulkChange::Flushed(DbSet::One(DbIndex(1))));
        assert_eq!(*observer_enabled.0.lock(), ["0 b", "0 b", &swapped, &flushed]);
        assert_eq!(keyspace.watches.interests().load(Ordering::Relaxed), 0);
    }

    #[test]
    fn events_are_recorded_when_enabled() {
        let keyspace = Keyspace::new(1, 1);
        with(&keyspace, "a", 1, |db| {
            let key = db.key(b"a");
            db.enable_events();
            assert!(!db.exists(&key));
            db.set_string(&key, b"v", SetExpiry::Clear);
            db.set_string(&key, b"w", SetExpiry::Clear);
            assert!(db.remove(&key));
            db.list_or_new(&key).expect("a list");
            db.set_string(&key, b"w", SetExpiry::Clear);
            let kinds: Vec<DbEvent> =
                db.take_events().into_iter().map(|(noted, ..)| noted).collect();
            let replaced = [DbEvent::Overwritten, DbEvent::TypeChanged];
            assert_eq!(
                kinds[..4],
                [DbEvent::Missed, DbEvent::Added, DbEvent::Overwritten, DbEvent::Added]
            );
            assert_eq!(kinds[4..], replaced);
            assert!(db.take_events().is_empty());
        });
    }
}
