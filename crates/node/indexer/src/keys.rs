//! The key table: maps an index's keys to document IDs and locators.

use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use hashbrown::HashTable;
use slotward_search::{DocId, IdPool, Locator, SparseVec, Vacant, shrink_if_sparse};
use slotward_types::{Defrag, Relocate, UnixMillis, slot_of};

use super::expiries::{Expiries, Expiry};

/// Distinguishes successive keys in one entry: a suspended query may resume with the locator of a
/// deleted key.
type Generation = u16;
/// Marks an unused entry. No locator has this generation.
const VACANT_GENERATION: Generation = Generation::MAX;

// Locator layout: the key's slot as partition, the generation, then the 32-bit entry index.
const _: () = assert!(32 + Generation::BITS <= Locator::PARTITION_SHIFT);

/// Keys up to this length are stored inline.
const INLINE_BYTES_MAX: usize = 16;
/// Marks an entry without a document ID. No index grows this large.
const NO_DOC_ID: u32 = u32::MAX;

/// A bidirectional map between keys and locators.
pub(super) struct Keys {
    by_key: HashTable<u32>,
    entries: SparseVec<Entry>,
    /// The generation of the next key in each reused entry.
    next_generations: SparseVec<Generation>,
    indexes: IdPool,
    /// Total size of the heap-allocated keys.
    long_key_bytes: usize,
    expiries: Expiries,
    hasher: FixedState,
}

/// A key and its metadata. Both variants have the same size.
enum Entry {
    Short { doc_id: u32, generation: Generation, len: u8, key: [u8; INLINE_BYTES_MAX] },
    Long { doc_id: u32, generation: Generation, key: Box<[u8]> },
}

const _: () = assert!(size_of::<Entry>() == 24);

impl Vacant for Entry {
    fn vacant() -> Entry {
        Entry::new(b"", VACANT_GENERATION)
    }

    fn is_vacant(&self) -> bool {
        self.generation() == VACANT_GENERATION
    }
}

impl Entry {
    fn new(text: &[u8], generation: Generation) -> Entry {
        let mut key = [0; INLINE_BYTES_MAX];
        let Some(inline) = key.get_mut(..text.len()) else {
            return Entry::Long { doc_id: NO_DOC_ID, generation, key: text.into() };
        };
        inline.copy_from_slice(text);
        Entry::Short { doc_id: NO_DOC_ID, generation, len: text.len() as u8, key }
    }

    fn key(&self) -> &[u8] {
        match self {
            Entry::Short { len, key, .. } => &key[..usize::from(*len)],
            Entry::Long { key, .. } => key,
        }
    }

    fn doc_id(&self) -> Option<DocId> {
        let (Entry::Short { doc_id, .. } | Entry::Long { doc_id, .. }) = self;
        (*doc_id != NO_DOC_ID).then_some(DocId(*doc_id))
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Entry::Short { .. } => 0,
            Entry::Long { key, .. } => key.len(),
        }
    }

    fn generation(&self) -> Generation {
        let (Entry::Short { generation, .. } | Entry::Long { generation, .. }) = self;
        *generation
    }
}

impl Keys {
    pub(super) fn new(seed: u64) -> Keys {
        Keys {
            by_key: HashTable::new(),
            entries: SparseVec::default(),
            next_generations: SparseVec::default(),
            indexes: IdPool::default(),
            long_key_bytes: 0,
            expiries: Expiries::default(),
            hasher: FixedState::with_seed(seed),
        }
    }

    fn find(&self, key: &[u8]) -> Option<u32> {
        let is_match = |index: &u32| self.entries[*index].key() == key;
        self.by_key.find(self.hasher.hash_one(key), is_match).copied()
    }

    /// Whether the key is in the table.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.find(key).is_some()
    }

    /// The ID of the document stored at `key`, if any.
    pub(super) fn doc_id(&self, key: &[u8]) -> Option<DocId> {
        self.entries[self.find(key)?].doc_id()
    }

    /// Inserts the key if absent, and returns its locator.
    pub(super) fn add(&mut self, key: &[u8]) -> Locator {
        let index = self.find(key).unwrap_or_else(|| {
            let index = self.indexes.allocate();
            let entry = &mut self.entries[index];
            *entry = Entry::new(key, self.next_generations[index]);
            self.long_key_bytes += entry.heap_bytes();
            let Keys { by_key, entries, hasher, .. } = self;
            by_key.insert_unique(hasher.hash_one(key), index, |other| {
                hasher.hash_one(entries[*other].key())
            });
            index
        });
        let generation = self.entries[index].generation();
        let slot = (slot_of(key).index() as u64) << Locator::PARTITION_SHIFT;
        Locator(slot | u64::from(generation) << 32 | u64::from(index))
    }

    /// Sets the document ID for a locator.
    pub(super) fn set_doc_id(&mut self, Locator(locator): Locator, new: DocId) {
        let (Entry::Short { doc_id, .. } | Entry::Long { doc_id, .. }) =
            &mut self.entries[locator as u32];
        *doc_id = new.0;
    }

    /// Sets the expiry time for a locator.
    pub(super) fn set_expiry(&mut self, Locator(locator): Locator, at: Option<UnixMillis>) {
        self.expiries.set(locator as u32, at);
    }

    /// See [`Expiries::due`].
    pub(super) fn expired(
        &self,
        after: Option<Expiry>,
        now: UnixMillis,
    ) -> impl Iterator<Item = (Expiry, &[u8])> {
        self.expiries.due(after, now).map(|expiry| (expiry, self.entries[expiry.1].key()))
    }

    /// Removes a key and returns its document ID.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<DocId> {
        let Keys { by_key, entries, hasher, .. } = self;
        let is_match = |index: &u32| entries[*index].key() == key;
        let (index, _) = by_key.find_entry(hasher.hash_one(key), is_match).ok()?.remove();
        let entry = entries.take(index);
        shrink_if_sparse(by_key, |index| hasher.hash_one(entries[*index].key()));
        self.long_key_bytes -= entry.heap_bytes();
        self.expiries.set(index, None);
        // An entry that has exhausted its generations is never reused.
        if entry.generation() + 1 < VACANT_GENERATION {
            self.next_generations[index] = entry.generation() + 1;
            self.indexes.release(index);
        }
        entry.doc_id()
    }

    /// Changes a key, if present, and keeps its locators valid. `to` must be absent.
    pub(super) fn rename(&mut self, from: &[u8], to: &[u8]) {
        let Keys { by_key, entries, hasher, .. } = self;
        let is_match = |index: &u32| entries[*index].key() == from;
        let Ok(found) = by_key.find_entry(hasher.hash_one(from), is_match) else { return };
        let (index, _) = found.remove();
        let new = Entry::new(to, entries[index].generation());
        self.long_key_bytes += new.heap_bytes();
        let old = std::mem::replace(&mut entries[index], new);
        self.long_key_bytes -= old.heap_bytes();
        by_key.insert_unique(hasher.hash_one(to), index, |other| {
            hasher.hash_one(entries[*other].key())
        });
        if let Some(doc_id) = old.doc_id() {
            self.set_doc_id(Locator(index.into()), doc_id);
        }
    }

    /// The key of a document. `None` if it was deleted.
    pub(super) fn key(&self, Locator(locator): Locator) -> Option<&[u8]> {
        let entry = &self.entries[locator as u32];
        (entry.generation() == (locator >> 32) as Generation).then(|| entry.key())
    }

    /// All keys.
    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.by_key.iter().map(|index| self.entries[*index].key())
    }

    /// Heap memory used by the table.
    pub(super) fn heap_bytes(&self) -> usize {
        self.long_key_bytes
            + self.entries.heap_bytes()
            + self.next_generations.heap_bytes()
            + self.indexes.heap_bytes()
            + self.expiries.heap_bytes()
            + self.by_key.allocation_size()
    }

    /// Defragments the data of these IDs. Returns whether there are higher IDs.
    pub(super) fn defragment(&mut self, ids: &std::ops::Range<u32>, defrag: &mut Defrag) -> bool {
        self.entries.defragment(ids, defrag, |entry, defrag| {
            if let Entry::Long { key, .. } = entry {
                key.relocate(defrag);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locator_resolves_only_to_its_own_key() {
        let mut keys = Keys::new(3);
        let locators: Vec<Locator> = (0..100u32).map(|n| keys.add(&n.to_le_bytes())).collect();
        for (doc_id, locator) in (0u32..).zip(&locators) {
            keys.set_doc_id(*locator, DocId(doc_id));
            assert_eq!(keys.key(*locator), Some(&doc_id.to_le_bytes()[..]));
            assert_eq!(keys.add(&doc_id.to_le_bytes()), *locator, "it is there already");
        }
        assert_eq!(keys.remove(&7u32.to_le_bytes()), Some(DocId(7)));
        assert_eq!(keys.remove(&7u32.to_le_bytes()), None);
        let new = keys.add(b"new");
        assert_eq!(new.0 as u32, locators[7].0 as u32, "the position is reused");
        assert_eq!((keys.key(locators[7]), keys.key(new)), (None, Some(&b"new"[..])));
        assert_eq!((keys.doc_id(b"new"), keys.iter().count()), (None, 100));
    }

    #[test]
    fn keys_of_any_length_survive_generation_exhaustion() {
        let mut keys = Keys::new(3);
        let first = keys.add(b"first");
        keys.remove(b"first");
        for round in 0..70_000 {
            let key = vec![b'k'; round % 40];
            let locator = keys.add(&key);
            assert_eq!((keys.key(locator), keys.key(first)), (Some(&key[..]), None));
            keys.remove(&key);
        }
        assert_eq!((keys.entries.end(), keys.long_key_bytes), (2, 0));
    }
}
