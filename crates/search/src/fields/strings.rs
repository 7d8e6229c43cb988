//! A dictionary-encoded string column.

use std::sync::Arc;

use crate::store::{ChunkedVec, Interner};

/// A field's string value for each document.
#[derive(Debug)]
pub(crate) struct StringColumn {
    values: Interner,
    /// Reference count of each value.
    ref_counts: ChunkedVec<u32>,
    /// Per document: the value's ID plus one, or 0 for none.
    by_doc: ChunkedVec<u32>,
}

impl StringColumn {
    pub(crate) fn new(seed: u64) -> StringColumn {
        StringColumn {
            values: Interner::new(seed),
            ref_counts: ChunkedVec::default(),
            by_doc: ChunkedVec::default(),
        }
    }

    /// The ID of a document's value.
    fn value_id(&self, doc: u32) -> Option<u32> {
        self.by_doc.get(doc)?.checked_sub(1)
    }

    /// A document's value.
    pub(crate) fn get(&self, doc: u32) -> Option<&Arc<[u8]>> {
        Some(self.values.text_arc(self.value_id(doc)?))
    }

    pub(crate) fn set(&mut self, doc: u32, value: Option<&[u8]>) {
        let new = value.map_or(0, |value| 1 + self.intern(value));
        if new == 0 && self.value_id(doc).is_none() {
            return;
        }
        let old = std::mem::replace(self.by_doc.entry(doc, || 0), new);
        if let Some(old) = old.checked_sub(1) {
            self.ref_counts[old] -= 1;
            if self.ref_counts[old] == 0 {
                self.values.remove(old);
            }
        }
    }

    /// Interns a value, increments its reference count and returns its ID.
    fn intern(&mut self, value: &[u8]) -> u32 {
        let value_id = self.values.find(value).unwrap_or_else(|| self.values.add(value.into()));
        *self.ref_counts.entry(value_id, || 0) += 1;
        value_id
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.values.heap_bytes() + self.ref_counts.heap_bytes() + self.by_doc.heap_bytes()
    }
}
