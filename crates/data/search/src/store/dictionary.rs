//! A sorted term dictionary.

use std::sync::Arc;

use slotward_types::Defrag;

use super::sorted::Position;
use super::{IdRange, Interner, Sorted};

/// An [`Interner`] that also keeps its strings sorted, for prefix scans. The sorted list stores
/// `HEAD` bytes of each string, so that scans and seeks rarely miss the CPU cache.
#[derive(Debug, Clone)]
pub(crate) struct Dictionary<const HEAD: usize = 12> {
    texts: Interner,
    order: Sorted<Entry<HEAD>>,
}

/// A string's ID and first bytes.
#[derive(Debug, Clone, Copy)]
struct Entry<const HEAD: usize> {
    id: u32,
    /// Padded with zeros. The last byte is the length, or `HEAD` if the string does not fit.
    head: [u8; HEAD],
}

impl<const HEAD: usize> Entry<HEAD> {
    fn new(id: u32, text: &[u8]) -> Self {
        let mut head = [0; HEAD];
        if let Some((len, bytes)) = head.split_last_mut() {
            bytes.iter_mut().zip(text).for_each(|(to, from)| *to = *from);
            *len = text.len().min(HEAD) as u8;
        }
        Entry { id, head }
    }

    #[inline]
    fn text<'t>(&'t self, texts: &'t Interner) -> &'t [u8] {
        let inline = self.head.split_last().and_then(|(len, bytes)| bytes.get(..usize::from(*len)));
        inline.unwrap_or_else(|| texts.text(self.id))
    }

    #[inline]
    fn sort_key(&self) -> Option<u64> {
        Some(u64::from_be_bytes(*self.head.split_last()?.1.first_chunk()?))
    }
}

/// A predicate for the entries that sort before `text`.
fn before<const HEAD: usize>(texts: &Interner, text: &[u8]) -> impl Fn(&Entry<HEAD>) -> bool {
    let key = Entry::<HEAD>::new(0, text).sort_key();
    move |entry| {
        if entry.sort_key() == key { entry.text(texts) < text } else { entry.sort_key() < key }
    }
}

impl<const HEAD: usize> Dictionary<HEAD> {
    pub(crate) fn new(seed: u64) -> Self {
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
        let position = self.order.find(before(&self.texts, text));
        let id = self.texts.add(make_arc());
        self.order.insert(position, Entry::new(id, text));
        (id, true)
    }

    /// Removes a string.
    pub(crate) fn remove(&mut self, id: u32) {
        let text = self.texts.text(id);
        let position = self.order.find(before(&self.texts, text));
        self.order.remove(position);
        self.texts.remove(id);
    }

    /// Iterates over strings and IDs, starting at `text`.
    pub(crate) fn iter_from(&self, text: &[u8]) -> DictionaryIter<'_, HEAD> {
        DictionaryIter { dictionary: self, position: self.order.find(before(&self.texts, text)) }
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
pub(crate) struct DictionaryIter<'d, const HEAD: usize> {
    dictionary: &'d Dictionary<HEAD>,
    position: Position,
}

impl<const HEAD: usize> DictionaryIter<'_, HEAD> {
    /// Seeks to `text`, which must be greater than all strings returned so far.
    pub(crate) fn skip_to(&mut self, text: &[u8]) {
        let Dictionary { texts, order } = self.dictionary;
        self.position = order.find_from(self.position, before(texts, text));
    }
}

impl<'d, const HEAD: usize> Iterator for DictionaryIter<'d, HEAD> {
    type Item = (&'d [u8], u32);

    fn next(&mut self) -> Option<Self::Item> {
        let entry = self.dictionary.order.get(self.position)?;
        self.position = self.dictionary.order.after(self.position);
        Some((entry.text(&self.dictionary.texts), entry.id))
    }
}
