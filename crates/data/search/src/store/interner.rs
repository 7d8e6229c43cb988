//! String interning.

use std::hash::BuildHasher;
use std::sync::Arc;

use slotward_types::{Defrag, Relocate};

use foldhash::fast::FixedState;
use hashbrown::HashTable;

use super::{IdPool, IdRange, SparseVec, shrink_if_sparse};

/// Allocation size of an `Arc<[u8]>`: two reference counts, the data, and padding.
fn arc_bytes(len: usize) -> usize {
    (16 + len).next_multiple_of(8)
}

/// A bidirectional map between strings and IDs.
#[derive(Debug, Clone)]
pub(crate) struct Interner {
    texts: SparseVec<Option<Arc<[u8]>>>,
    ids: HashTable<u32>,
    pool: IdPool,
    hasher: FixedState,
    text_bytes: usize,
}

impl Interner {
    /// The seed protects against hash flooding.
    pub(crate) fn new(seed: u64) -> Interner {
        Interner {
            texts: SparseVec::default(),
            ids: HashTable::new(),
            pool: IdPool::default(),
            hasher: FixedState::with_seed(seed),
            text_bytes: 0,
        }
    }

    /// Number of strings.
    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }

    /// Looks up a string's ID.
    pub(crate) fn find(&self, text: &[u8]) -> Option<u32> {
        let hash = self.hasher.hash_one(text);
        self.ids.find(hash, |&id| self.text(id) == text).copied()
    }

    /// The string for an ID, which must be in use.
    pub(crate) fn text(&self, id: u32) -> &[u8] {
        self.text_arc(id)
    }

    /// Like `text`, as a shared pointer.
    pub(crate) fn text_arc(&self, id: u32) -> &Arc<[u8]> {
        self.texts[id].as_ref().expect("the ID is in use")
    }

    /// Adds a string that is not yet interned.
    pub(crate) fn add(&mut self, text: Arc<[u8]>) -> u32 {
        let id = self.pool.allocate();
        let Interner { texts, ids, hasher, .. } = self;
        self.text_bytes += arc_bytes(text.len());
        let hash = hasher.hash_one(&*text);
        texts[id] = Some(text);
        ids.insert_unique(hash, id, |&other| {
            let text = texts[other].as_ref().expect("the ID is in use");
            hasher.hash_one(&**text)
        });
        id
    }

    /// Removes a string and frees its ID for reuse.
    pub(crate) fn remove(&mut self, id: u32) {
        let text = self.texts.take(id).expect("the ID is in use");
        self.text_bytes -= arc_bytes(text.len());
        let hash = self.hasher.hash_one(&*text);
        if let Ok(entry) = self.ids.find_entry(hash, |&other| other == id) {
            entry.remove();
        }
        self.pool.release(id);
        let Interner { texts, ids, hasher, .. } = self;
        shrink_if_sparse(ids, |&id| {
            hasher.hash_one(texts[id].as_deref().expect("the ID is in use"))
        });
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let table = self.ids.allocation_size();
        self.text_bytes + table + self.texts.heap_bytes() + self.pool.heap_bytes()
    }

    /// Defragments the data of these IDs. Returns whether there are higher IDs.
    pub(crate) fn defragment(&mut self, ids: &IdRange, defrag: &mut Defrag) -> bool {
        self.texts.defragment(ids, defrag, |text, defrag| {
            text.iter_mut().for_each(|text| text.relocate(defrag));
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_reused() {
        let mut interner = Interner::new(7);
        let empty = interner.heap_bytes();
        let ids: Vec<u32> =
            (0..1000).map(|n| interner.add(format!("text {n}").into_bytes().into())).collect();
        assert!(interner.heap_bytes() > empty + 1000 * 24);
        assert_eq!(interner.find(b"text 321"), Some(ids[321]));
        assert_eq!(interner.text(ids[5]), b"text 5");
        interner.remove(ids[321]);
        assert_eq!(interner.find(b"text 321"), None);
        assert_eq!(interner.add(b"new"[..].into()), ids[321]);
        assert_eq!(interner.len(), 1000);
    }
}
