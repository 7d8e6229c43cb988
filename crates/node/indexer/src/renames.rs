//! Lets running queries follow a document through `RENAME`.
//!
//! A renamed document keeps its place in an index, so that a query visits it exactly once. The
//! indexer applies renames in order, and a query that loads a document consults those that are still
//! pending.
//!
//! A transaction may swap documents through a temporary key that an index does not cover. The index
//! keeps such a *stray* key until the indexer visits it, which is after the transaction.
//!
//! **Invariant:** a rename is logged under the slots of both keys, and leaves the log only after all
//! indexes have applied it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_search::Locator;

use super::index::Content;
use super::{Search, SearchIndex};

/// Log length that wakes the indexer thread.
const RENAMES_TO_WAKE: usize = 256;

/// A position in the sequence of all renames.
pub type RenamePosition = u64;

type Indexes = Vec<Arc<SearchIndex>>;

#[derive(Clone)]
pub(super) struct Rename {
    position: RenamePosition,
    from: Arc<[u8]>,
    to: Arc<[u8]>,
}

/// The renames of indexed keys that the indexer has not applied yet.
#[derive(Default)]
pub struct Renames {
    log: Mutex<VecDeque<Rename>>,
    /// The position of the first rename in the log, and the one after the last.
    start: AtomicU64,
    end: AtomicU64,
    /// The stray keys, with the indexes that have them.
    strays: Mutex<BTreeMap<Arc<[u8]>, Indexes>>,
}

/// Where a matched document is now.
pub enum Location {
    /// The key has kept its name.
    Unchanged,
    /// The key has this name now.
    Renamed(Box<[u8]>),
    /// It has been renamed to a key that the index does not cover.
    Outside,
}

impl Renames {
    /// A position that every key read from an index after this call reflects.
    pub fn applied(&self) -> RenamePosition {
        self.start.load(Ordering::Acquire)
    }

    fn has_any_since(&self, position: RenamePosition) -> bool {
        self.end.load(Ordering::Acquire) > position
    }

    /// The pending renames.
    pub(super) fn pending(&self) -> Vec<Rename> {
        if !self.has_any_since(self.applied()) {
            return Vec::new();
        }
        self.log.lock().iter().cloned().collect()
    }

    /// Removes the renames before `position`.
    fn trim(&self, position: RenamePosition) {
        self.log.lock().retain(|rename| rename.position >= position);
        self.start.fetch_max(position, Ordering::Release);
    }

    pub(super) fn clear(&self) {
        self.trim(self.end.load(Ordering::Acquire));
        self.strays.lock().clear();
    }

    /// Removes and returns the indexes that have this key although they do not cover it.
    pub(super) fn take_strays(&self, key: &[u8]) -> Indexes {
        if !self.has_any_since(0) {
            return Vec::new();
        }
        self.strays.lock().remove(key).unwrap_or_default()
    }
}

impl Search {
    /// Records a rename. The slots of both keys must be locked.
    pub(super) fn log_rename(&self, from: &[u8], to: &[u8]) {
        // A stray key is always queued.
        if !self.catalog.read().covers(from) && !self.inbox.has(from) {
            return;
        }
        self.inbox.rename(from, to);
        self.inbox.add(to);
        let mut log = self.renames.log.lock();
        let position = self.renames.end.fetch_add(1, Ordering::AcqRel);
        log.push_back(Rename { position, from: from.into(), to: to.into() });
        if log.len() == RENAMES_TO_WAKE {
            self.wakeup.notify();
        }
    }

    /// Applies pending renames to the indexes. The caller is the thread that is indexing.
    pub(super) fn apply_renames(&self, renames: &[Rename]) {
        let Some(last) = renames.last() else { return };
        for Rename { position, from, to } in renames {
            let mut indexes = self.catalog.read().indexes_for_key(from);
            indexes.append(&mut self.renames.take_strays(from));
            for index in indexes {
                index.change(|content| content.rename(from, to, position + 1));
                if !index.covers(to) {
                    let mut strays = self.renames.strays.lock();
                    let holders = strays.entry(to.clone()).or_default();
                    holders.retain(|other| !Arc::ptr_eq(other, &index));
                    holders.push(index);
                }
            }
        }
        self.renames.trim(last.position + 1);
    }

    /// Finds a matched document that had `key`. `since` is the result of [`Renames::applied`] before
    /// `key` was read. The slot of `key` must be locked.
    pub fn locate(
        &self,
        index: &SearchIndex,
        (locator, key): (Locator, &[u8]),
        since: RenamePosition,
    ) -> Location {
        if !self.renames.has_any_since(0) {
            return Location::Unchanged;
        }
        let follow = |content: &Content| {
            let mut current = content.key(locator)?;
            let log = self.renames.log.lock();
            for rename in log.iter().filter(|rename| rename.position >= content.renames_applied) {
                if *rename.from == *current {
                    current = &rename.to;
                }
            }
            (current != key).then(|| current.into())
        };
        match self.renames.has_any_since(since).then(|| index.read(follow)).flatten() {
            Some(new_key) => Location::Renamed(new_key),
            None if index.covers(key) => Location::Unchanged,
            None => Location::Outside,
        }
    }
}
