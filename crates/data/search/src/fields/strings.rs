//! A dictionary-encoded string column.

use std::sync::Arc;

use slotward_types::Defrag;

use crate::store::{IdRange, Interner, SparseVec};

/// A field's string value for each document.
#[derive(Debug)]
pub(crate) struct StringColumn {
    values: Interner,
    /// Reference count of each value.
    ref_counts: SparseVec<u32>,
    /// Per document: the value's ID plus one, or 0 for none.
    by_doc: SparseVec<u32>,
}

impl StringColumn {
    pub(crate) fn new(seed: u64) -> StringColumn {
        StringColumn {
            values: Interner::new(seed),
            ref_counts: SparseVec::default(),
            by_doc: SparseVec::default(),
        }
    }

    /// The ID of a document's value.
    fn value_id(&self, doc: u32) -> Option<u32> {
        self.by_doc[doc].checked_sub(1)
    }

    /// A document's value.
    pub(crate) fn get(&self, doc: u32) -> Option<&Arc<[u8]>> {
        Some(self.values.text_arc(self.value_id(doc)?))
    }

    pub(crate) fn set(&mut self, doc: u32, value: Option<&[u8]>) {
        let new = value.map_or(0, |value| 1 + self.intern(value));
        let old = self.by_doc.set(doc, new);
        if let Some(old) = old.checked_sub(1) {
            self.ref_counts[old] -= 1;
            if self.ref_counts[old] == 0 {
                self.values.remove(old);
                self.ref_counts.take(old);
            }
        }
    }

    /// Interns a value, increments its reference count and returns its ID.
    fn intern(&mut self, value: &[u8]) -> u32 {
        let value_id = self.values.find(value).unwrap_or_else(|| self.values.add(value.into()));
        self.ref_counts[value_id] += 1;
        value_id
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.values.heap_bytes() + self.ref_counts.heap_bytes() + self.by_doc.heap_bytes()
    }

    /// Defragments the data of these IDs. Returns whether there are higher IDs.
    pub(crate) fn defragment(&mut self, ids: &IdRange, defrag: &mut Defrag) -> bool {
        self.values.defragment(ids, defrag)
    }
}
