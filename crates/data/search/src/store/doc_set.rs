//! Sets of documents, most of which are tiny.

use roaring::RoaringBitmap;
use slotward_types::{Defrag, Relocate};

/// A set of document IDs. A single ID is stored inline.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) enum DocSet {
    #[default]
    Empty,
    One(u32),
    Many(Box<RoaringBitmap>),
}

super::vacant_as!(DocSet, DocSet::Empty);

impl DocSet {
    /// Relocates the set. The containers of a small bitmap follow its box.
    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        const CLONED_DOCS_MAX: u64 = 4096;
        let (DocSet::Many(docs), hits) = (self, defrag.hits) else { return };
        docs.relocate(defrag);
        if defrag.hits > hits && docs.len() <= CLONED_DOCS_MAX {
            **docs = RoaringBitmap::clone(docs);
        }
    }

    pub(crate) fn insert(&mut self, doc: u32) {
        match self {
            DocSet::Empty => *self = DocSet::One(doc),
            DocSet::One(id) if *id == doc => {}
            DocSet::One(id) => {
                let both = RoaringBitmap::from_iter([*id, doc]);
                *self = DocSet::Many(Box::new(both));
            }
            DocSet::Many(docs) => drop(docs.insert(doc)),
        }
    }

    pub(crate) fn remove(&mut self, doc: u32) {
        match self {
            DocSet::One(id) if *id == doc => *self = DocSet::Empty,
            DocSet::Many(docs) => {
                docs.remove(doc);
                if docs.len() == 1 {
                    *self = docs.min().map_or(DocSet::Empty, DocSet::One);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn len(&self) -> u64 {
        match self {
            DocSet::Empty => 0,
            DocSet::One(_) => 1,
            DocSet::Many(docs) => docs.len(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == DocSet::Empty
    }

    /// Adds the set's documents to a bitmap.
    pub(crate) fn add_to(&self, docs: &mut RoaringBitmap) {
        match self {
            DocSet::Empty => {}
            DocSet::One(id) => drop(docs.insert(*id)),
            DocSet::Many(many) => *docs |= &**many,
        }
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            DocSet::Many(docs) => bitmap_bytes(docs),
            _ => 0,
        }
    }
}

/// A bitmap's size in bytes, including its heap allocations.
pub(crate) fn bitmap_bytes(docs: &RoaringBitmap) -> usize {
    const CONTAINER: usize = 32;
    let stats = docs.statistics();
    let containers = match stats.n_containers as usize {
        0 => 0,
        count => count.next_power_of_two().max(4) * CONTAINER,
    };
    // The statistics report twice the size of array containers. A bitset container has 2^16 bits.
    let arrays = stats.n_bytes_array_containers / 2 + stats.n_bytes_run_containers;
    let bits = stats.n_bitset_containers as usize * (1 << 13);
    size_of::<RoaringBitmap>() + containers + arrays as usize + bits
}
