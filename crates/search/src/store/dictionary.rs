//! Texts with numbers, in order.

use std::sync::Arc;

use super::sorted::Place;
use super::{Interner, Sorted};

/// An [`Interner`] that also knows the order of its texts, for those that begin alike.
#[derive(Debug, Clone)]
pub(crate) struct Dictionary {
    texts: Interner,
    order: Sorted<u32>,
}

impl Dictionary {
    pub(crate) fn new(seed: u64) -> Dictionary {
        Dictionary { texts: Interner::new(seed), order: Sorted::default() }
    }

    /// How many texts it has.
    pub(crate) fn len(&self) -> usize {
        self.texts.len()
    }

    /// The number of a text.
    pub(crate) fn find(&self, text: &[u8]) -> Option<u32> {
        self.texts.find(text)
    }

    /// The text of a number that is in use.
    pub(crate) fn text(&self, number: u32) -> &[u8] {
        self.texts.text(number)
    }

    /// The same, to be kept.
    pub(crate) fn shared(&self, number: u32) -> &Arc<[u8]> {
        self.texts.shared(number)
    }

    /// The number of a text, taken up if it is new. Says which of both.
    pub(crate) fn find_or_add(
        &mut self,
        text: &[u8],
        shared: impl FnOnce() -> Arc<[u8]>,
    ) -> (u32, bool) {
        if let Some(number) = self.texts.find(text) {
            return (number, false);
        }
        let place = self.order.find(|&other| self.texts.text(other) < text);
        let number = self.texts.add(shared());
        self.order.insert(place, number);
        (number, true)
    }

    /// Forgets a text.
    pub(crate) fn remove(&mut self, number: u32) {
        let text = self.texts.text(number);
        let place = self.order.find(|&other| self.texts.text(other) < text);
        self.order.remove(place);
        self.texts.remove(number);
    }

    /// Texts from this one on, with their numbers.
    pub(crate) fn from(&self, text: &[u8]) -> Texts<'_> {
        Texts { dictionary: self, place: self.order.find(|&other| self.text(other) < text) }
    }

    /// Bytes behind it.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.texts.heap_bytes() + self.order.heap_bytes()
    }
}

/// Texts of a dictionary in order, with their numbers.
pub(crate) struct Texts<'d> {
    dictionary: &'d Dictionary,
    place: Place,
}

impl Texts<'_> {
    /// Leaves out those before a text that is behind all so far.
    pub(crate) fn skip_to(&mut self, text: &[u8]) {
        let Dictionary { texts, order } = self.dictionary;
        self.place = order.find_from(self.place, |&other| texts.text(other) < text);
    }
}

impl<'d> Iterator for Texts<'d> {
    type Item = (&'d [u8], u32);

    fn next(&mut self) -> Option<Self::Item> {
        let number = self.dictionary.order.get(self.place)?;
        self.place = self.dictionary.order.after(self.place);
        Some((self.dictionary.text(number), number))
    }
}
