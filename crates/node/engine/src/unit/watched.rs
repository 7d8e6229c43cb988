//! The keys that a connection watches until its next `EXEC`.

use std::collections::BTreeMap;

use slotward_keyspace::{DbIndex, Watch};

/// Estimated memory per watch, besides two copies of its key.
const WATCH_BYTES: u64 = 288;

type DbKey = (DbIndex, Box<[u8]>);

/// The state of a key when its watch began.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// It did not exist.
    Missing,
    /// It existed.
    Visible,
    /// Expired, but not deleted yet.
    Hidden,
}

/// A connection's set of watched keys.
#[derive(Default)]
pub struct WatchedKeys {
    watches: BTreeMap<DbKey, (Watch, Presence)>,
    bytes: u64,
}

impl WatchedKeys {
    /// Whether no key is watched.
    pub fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    /// The number of watched keys.
    pub fn len(&self) -> usize {
        self.watches.len()
    }

    /// Estimated memory usage.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Watches a key. If it is already watched, the first watch stays in effect.
    pub fn watch(&mut self, db: DbIndex, key: &[u8], create: impl FnOnce() -> (Watch, Presence)) {
        self.watches.entry((db, key.into())).or_insert_with(|| {
            self.bytes += 2 * key.len() as u64 + WATCH_BYTES;
            create()
        });
    }

    /// The watches, by database and key.
    pub fn iter(&self) -> impl Iterator<Item = &Watch> {
        self.watches.values().map(|(watch, _)| watch)
    }

    pub(crate) fn with_presence(&self) -> impl Iterator<Item = &(Watch, Presence)> {
        self.watches.values()
    }

    /// Unwatches all keys.
    pub fn clear(&mut self) {
        *self = WatchedKeys::default();
    }
}
