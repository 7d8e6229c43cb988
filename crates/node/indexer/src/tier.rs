//! Reads offloaded documents ahead, so that indexing waits for the disk without a slot lock.

use parking_lot::Mutex;
use slotward_keyspace::{FreeMemory, Locked};
use slotward_tier::Prefetch;
use slotward_types::Slot;

use super::Search;
use super::scan::is_document;

/// The documents that indexing waits for. Their records stay in memory until they are copied.
#[derive(Default)]
pub(super) struct DocumentReads {
    pub(super) of_scan: Mutex<Vec<Prefetch>>,
    pub(super) of_inbox: Mutex<Option<Prefetch>>,
}

impl Search {
    /// Brings the next batch's offloaded documents back into memory, where queries expect them.
    /// Returns `false` if it must wait for the disk.
    pub(super) fn load_documents(
        &self,
        slot: Slot,
        cursor: u64,
        locked: &mut Locked<'static>,
    ) -> bool {
        let Some(tiering) = self.keyspace.tiering() else { return true };
        let mut view = self.view(locked);
        let mut keys = Vec::new();
        view.scan_keys(slot, cursor, &mut |entry| {
            if is_document(entry.kind) && self.covers(entry.key) {
                keys.push(entry.key.to_vec());
            }
        });
        let locations = keys.iter().filter_map(|key| view.offloaded_at(&view.key(key)));
        let mut reads = self.reads.of_scan.lock();
        *reads = locations.map(|location| location.prefetch()).collect();
        if !reads.iter().all(Prefetch::is_done) {
            return false;
        }
        match tiering.free_memory() {
            FreeMemory::Ample | FreeMemory::Tight => {
                keys.iter().for_each(|key| view.load(&view.key(key)))
            }
            FreeMemory::Soon => return reads.is_empty(),
            // They are indexed all the same, and queries read them from the disk.
            FreeMemory::None => {}
        }
        true
    }

    /// Reads a document that is offloaded, as it may be after `EXPIRE`. Returns `false` if the caller
    /// must try again.
    pub(super) fn prefetch_document(&self, key: &[u8], locked: &mut Locked<'static>) -> bool {
        // A transaction holds all slots, and cannot wait.
        if self.keyspace.tiering().is_none() || locked.slots().nth(1).is_some() {
            return true;
        }
        let mut view = self.view(locked);
        let key = view.key(key);
        let location = view.offloaded_at(&key).filter(|_| view.kind(&key).is_some_and(is_document));
        let mut read = self.reads.of_inbox.lock();
        *read = location.map(|location| location.prefetch());
        read.as_ref().is_none_or(Prefetch::is_done)
    }
}
