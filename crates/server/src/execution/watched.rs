//! The keys that a connection watches until its next `EXEC`.

use std::collections::BTreeMap;

use slotward_keyspace::{DbIndex, Watch};

/// Estimated memory per watch, besides two copies of its key.
const WATCH_BYTES: u64 = 288;

type DbKey = (DbIndex, Box<[u8]>);

/// The state of a key when its watch began.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    Missing,
    Visible,
    /// Expired, but not deleted yet.
    Hidden,
}

/// A connection's set of watched keys.
#[derive(Default)]
pub(crate) struct WatchedKeys {
    watches: BTreeMap<DbKey, (Watch, Presence)>,
    bytes: u64,
}

impl WatchedKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.watches.len()
    }

    /// Estimated memory usage.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Watches a key. If it is already watched, the first watch stays in effect.
    pub(crate) fn watch(
        &mut self,
        db: DbIndex,
        key: &[u8],
        create: impl FnOnce() -> (Watch, Presence),
    ) {
        self.watches.entry((db, key.into())).or_insert_with(|| {
            self.bytes += 2 * key.len() as u64 + WATCH_BYTES;
            create()
        });
    }

    /// The watches, by database and key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Watch> {
        self.watches.values().map(|(watch, _)| watch)
    }

    pub(crate) fn with_presence(&self) -> impl Iterator<Item = &(Watch, Presence)> {
        self.watches.values()
    }

    /// Unwatches all keys.
    pub(crate) fn clear(&mut self) {
        *self = WatchedKeys::default();
    }
}
