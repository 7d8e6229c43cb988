//! A sorted term dictionary.

use std::sync::Arc;

use slotward_types::Defrag;

use super::sorted::Position;
use super::{IdRange, Interner, Sorted};

/// An [`Interner`] that also keeps its strings sorted, for prefix scans.
#[derive(Debug, Clone)]
pub(crate) struct Dictionary {
    texts: Interner,
    order: Sorted<u32>,
}

impl Dictionary {
    pub(crate) fn new(seed: u64) -> Dictionary {
        Dictionary { texts: Interner::new(seed), order: Sorted::default() }
    }

    /// Number of strings.
    pub(crate) fn len(&self) -> usize {
        self.texts.len()
    }

    /// Looks up a string's ID.
    pub(crate) fn find(&self, text: &[u8]) -> Option<u32> {
        self.texts.find(text)
    }

    /// The string for an ID, which must be in use.
    pub(crate) fn text(&self, id: u32) -> &[u8] {
        self.texts.text(id)
    }

    /// Like `text`, as a shared pointer.
    pub(crate) fn text_arc(&self, id: u32) -> &Arc<[u8]> {
        self.texts.text_arc(id)
    }

    /// Interns a string. Returns its ID and whether it is new.
    pub(crate) fn find_or_add(
        &mut self,
        text: &[u8],
        make_arc: impl FnOnce() -> Arc<[u8]>,
    ) -> (u32, bool) {
        if let Some(id) = self.texts.find(text) {
            return (id, false);
        }
        let position = self.order.find(|&other| self.texts.text(other) < text);
        let id = self.texts.add(make_arc());
        self.order.insert(position, id);
        (id, true)
    }

    /// Removes a string.
    pub(crate) fn remove(&mut self, id: u32) {
        let text = self.texts.text(id);
        let position = self.order.find(|&other| self.texts.text(other) < text);
        self.order.remove(position);
        self.texts.remove(id);
    }

    /// Iterates over strings and IDs, starting at `text`.
    pub(crate) fn iter_from(&self, text: &[u8]) -> DictionaryIter<'_> {
        DictionaryIter {
            dictionary: self,
            position: self.order.find(|&other| self.text(other) < text),
        }
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.texts.heap_bytes() + self.order.heap_bytes()
    }

    /// Defragments the data of these IDs. Returns whether there are higher IDs.
    pub(crate) fn defragment(&mut self, ids: &IdRange, defrag: &mut Defrag) -> bool {
        self.texts.defragment(ids, defrag) | self.order.defragment(ids, defrag)
    }
}

/// A sorted iterator over a dictionary's strings and IDs.
pub(crate) struct DictionaryIter<'d> {
    dictionary: &'d Dictionary,
    position: Position,
}

impl DictionaryIter<'_> {
    /// Seeks to `text`, which must be greater than all strings returned so far.
    pub(crate) fn skip_to(&mut self, text: &[u8]) {
        let Dictionary { texts, order } = self.dictionary;
        self.position = order.find_from(self.position, |&other| texts.text(other) < text);
    }
}

impl<'d> Iterator for DictionaryIter<'d> {
    type Item = (&'d [u8], u32);

    fn next(&mut self) -> Option<Self::Item> {
        let id = self.dictionary.order.get(self.position)?;
        self.position = self.dictionary.order.after(self.position);
        Some((self.dictionary.text(id), id))
    }
}
