//! The documents of an index: their numbers, and which of them exist for whom.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use roaring::RoaringBitmap;

use crate::document::{DocNumber, Locator};
use crate::store::{Pieces, bitmap_bytes, vec_bytes};

/// What a document's score is computed with.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Weights {
    pub(crate) score: f32,
    /// Words by their weights.
    pub(crate) length: u32,
    /// How often its most frequent word is in it.
    pub(crate) frequency_max: u32,
}

/// Those of a document without words.
pub(crate) const PLAIN: Weights = Weights { score: 1.0, length: 0, frequency_max: 0 };

/// The documents of an index.
///
/// A query that rests holds a [`Pin`]. For it, documents are those that there were when it took that:
/// one that changes meanwhile has a new number, and would be found twice or not at all.
#[derive(Debug, Default)]
pub(crate) struct Documents {
    // Apart, since a query that finds a third of all documents needs only some of this of each.
    locators: Pieces<Locator>,
    weights: Pieces<Weights>,
    /// Of all texts, to see whether they have changed. Like weights, they take no memory where there are no texts.
    fingerprints: Pieces<u64>,
    alive: Bits,
    len: usize,
    length_sum: u64,
    /// No document has ever had a score that is further from 0.
    score_max: f32,
    /// Numbers that can be given again: nothing in the index has them.
    free: RoaringBitmap,
    /// Gone, but words still have them.
    gone: RoaringBitmap,
    /// A query takes one while others read, too.
    pins: Mutex<VecDeque<(u64, Weak<()>)>>,
    /// Changes while there are pins: number of the change, by document.
    born: BTreeMap<u32, u64>,
    died: BTreeMap<u32, u64>,
    /// The documents of these changes, the last one at the end.
    changed: VecDeque<u32>,
    changes: u64,
}

/// Keeps the documents of a moment for a query that goes on later.
#[derive(Debug, Clone)]
pub(crate) struct Pin {
    change: u64,
    /// One more than the highest number at that moment. What comes later is nothing to the query: it could
    /// never catch up with writers.
    pub(crate) end: u32,
    _alive: Arc<()>,
}

impl Documents {
    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// One more than the highest number.
    pub(crate) fn end(&self) -> u32 {
        self.locators.len() as u32
    }

    /// Words of a document, on average.
    pub(crate) fn length_average(&self) -> f64 {
        self.length_sum as f64 / self.len.max(1) as f64
    }

    /// No document's own score is further from 0.
    pub(crate) fn score_max(&self) -> f64 {
        self.score_max.into()
    }

    #[inline]
    pub(crate) fn locator(&self, doc: u32) -> Locator {
        self.locators[doc]
    }

    #[inline]
    pub(crate) fn weights(&self, doc: u32) -> &Weights {
        self.weights.get(doc).unwrap_or(&PLAIN)
    }

    /// The weights from the beginning of a window on, which lies in one piece. Those that are missing are [`PLAIN`].
    pub(crate) fn weights_from(&self, doc: u32) -> &[Weights] {
        const { assert!((1u32 << Pieces::<Weights>::BITS).is_multiple_of(crate::plan::WINDOW)) };
        self.weights.from(doc)
    }

    /// The document is somewhere else now, or has another score.
    pub(crate) fn update(&mut self, doc: u32, locator: Locator, score: f32) {
        self.locators[doc] = locator;
        self.score_max = self.score_max.max(score.abs());
        self.weights.set_sparse(doc, Weights { score, ..*self.weights(doc) }, PLAIN);
    }

    /// Where a document is, if it exists.
    pub(crate) fn find(&self, DocNumber(doc): DocNumber) -> Option<Locator> {
        self.alive.has(doc).then(|| self.locators[doc])
    }

    /// Whether a document exists and has the texts with this fingerprint.
    pub(crate) fn has_texts(&self, DocNumber(doc): DocNumber, fingerprint: u64) -> bool {
        self.alive.has(doc) && self.fingerprints.get(doc).copied().unwrap_or(0) == fingerprint
    }

    /// Whether a query sees this document.
    #[inline]
    pub(crate) fn sees(&self, pin: Option<&Pin>, doc: u32) -> bool {
        let alive = self.alive.has(doc);
        let Some(pin) = pin else { return alive };
        if self.born.is_empty() && self.died.is_empty() {
            return alive;
        }
        let was_there = self.born.get(&doc).is_none_or(|&born| born <= pin.change);
        was_there && (alive || self.died.get(&doc).is_some_and(|&died| died > pin.change))
    }

    /// Clears the bits of documents that a query does not see. The first bit is that of `base`, a multiple of 64.
    pub(crate) fn keep_seen(&self, pin: Option<&Pin>, base: u32, marks: &mut [u64]) {
        for (word, first) in marks.iter_mut().zip((base..).step_by(64)) {
            let mut seen = self.alive.words.get(first as usize / 64).copied().unwrap_or(0);
            if !self.changed.is_empty() {
                let docs = first..=first + 63;
                for (&doc, _) in self.born.range(docs.clone()).chain(self.died.range(docs)) {
                    seen = seen & !(1 << (doc % 64)) | u64::from(self.sees(pin, doc)) << (doc % 64);
                }
            }
            *word &= seen;
        }
    }

    pub(crate) fn pin(&self) -> Pin {
        let alive = Arc::new(());
        let mut pins = self.pins.lock().unwrap_or_else(PoisonError::into_inner);
        // An index that nobody changes, or that has an old cursor, has nobody else to forget them.
        if pins.len() == pins.capacity() {
            pins.retain(|(_, pin)| pin.strong_count() > 0);
            let room = pins.len();
            pins.reserve(room);
        }
        pins.push_back((self.changes, Arc::downgrade(&alive)));
        Pin { change: self.changes, end: self.end(), _alive: alive }
    }

    /// Gives a document a number.
    pub(crate) fn add(&mut self, locator: Locator, weights: Weights, fingerprint: u64) -> u32 {
        let doc = match self.free.min() {
            Some(doc) => {
                self.free.remove(doc);
                self.locators[doc] = locator;
                doc
            }
            None => {
                self.locators.push(locator);
                u32::try_from(self.locators.len() - 1).expect("four billion documents have no room")
            }
        };
        self.score_max = self.score_max.max(weights.score.abs());
        self.weights.set_sparse(doc, weights, PLAIN);
        self.fingerprints.set_sparse(doc, fingerprint, 0);
        self.alive.set(doc, true);
        self.len += 1;
        self.length_sum += u64::from(weights.length);
        if self.is_pinned() {
            self.changes += 1;
            self.changed.push_back(doc);
            self.born.insert(doc, self.changes);
        }
        doc
    }

    /// Removes a document. Says whether its fields can go at once, since no query needs them.
    pub(crate) fn remove(&mut self, doc: u32) -> bool {
        assert!(self.alive.has(doc), "a document was removed twice");
        self.alive.set(doc, false);
        self.len -= 1;
        self.length_sum -= u64::from(self.weights(doc).length);
        if self.is_pinned() {
            self.changes += 1;
            self.changed.push_back(doc);
            self.died.insert(doc, self.changes);
            return false;
        }
        self.gone.insert(doc);
        true
    }

    /// Some documents that were kept for queries, and that none of those left can see. Their fields can go, and then
    /// [`bury`](Documents::bury) takes them. `None` if no change is old enough.
    pub(crate) fn release(&mut self, changes_max: u32) -> Option<Vec<u32>> {
        let forgotten = self.changes - self.changed.len() as u64;
        let until = self.oldest_pin().unwrap_or(self.changes);
        let until = until.min(forgotten + u64::from(changes_max));
        let mut released = Vec::new();
        for change in forgotten + 1..=until {
            let doc = self.changed.pop_front().expect("each change has its document");
            if self.born.get(&doc) == Some(&change) {
                self.born.remove(&doc);
            } else if self.died.get(&doc) == Some(&change) {
                self.died.remove(&doc);
                released.push(doc);
            }
        }
        if self.changed.is_empty() {
            self.changed.shrink_to_fit();
        }
        (until > forgotten).then_some(released)
    }

    /// Only words have this document now.
    pub(crate) fn bury(&mut self, doc: u32) {
        self.gone.insert(doc);
    }

    /// How many documents words have that exist no more.
    pub(crate) fn gone(&self) -> u64 {
        self.gone.len()
    }

    /// The same documents, for a sweep that gives them to [`free`](Documents::free) at its end.
    pub(crate) fn take_gone(&mut self) -> RoaringBitmap {
        std::mem::take(&mut self.gone)
    }

    /// Nothing in the index has these numbers any more.
    pub(crate) fn free(&mut self, swept: &RoaringBitmap) {
        self.free |= swept;
    }

    fn is_pinned(&mut self) -> bool {
        self.oldest_pin().is_some()
    }

    /// The last change that all queries see, if some rest.
    fn oldest_pin(&mut self) -> Option<u64> {
        let pins = self.pins.get_mut().unwrap_or_else(PoisonError::into_inner);
        while pins.front().is_some_and(|(_, pin)| pin.strong_count() == 0) {
            pins.pop_front();
        }
        pins.front().map(|(change, _)| *change)
    }

    /// Bytes behind it.
    pub(crate) fn heap_bytes(&self) -> usize {
        let bitmaps = bitmap_bytes(&self.free) + bitmap_bytes(&self.gone);
        let columns =
            self.locators.heap_bytes() + self.weights.heap_bytes() + self.fingerprints.heap_bytes();
        columns + vec_bytes(&self.alive.words) + bitmaps
    }
}

/// A bit for each document: faster to ask than a bitmap that saves memory.
#[derive(Debug, Default)]
struct Bits {
    words: Vec<u64>,
}

impl Bits {
    #[inline]
    fn has(&self, doc: u32) -> bool {
        self.words.get(doc as usize / 64).is_some_and(|word| word >> (doc % 64) & 1 != 0)
    }

    fn set(&mut self, doc: u32, value: bool) {
        let index = doc as usize / 64;
        if self.words.len() <= index {
            self.words.resize(index + 1, 0);
        }
        self.words[index] = self.words[index] & !(1 << (doc % 64)) | u64::from(value) << (doc % 64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(documents: &mut Documents, locator: u64) -> u32 {
        let weights = Weights { score: 1.0, length: 3, frequency_max: 1 };
        documents.add(Locator(locator), weights, 0)
    }

    #[test]
    fn a_pinned_query_sees_the_documents_of_its_moment() {
        let mut documents = Documents::default();
        let [a, b] = [1, 2].map(|locator| add(&mut documents, locator));
        assert!(documents.remove(a));
        let pin = documents.pin();
        // Locator 2 changes its text: the query has either not seen it yet or must not see it again.
        assert!(!documents.remove(b));
        let new = add(&mut documents, 2);
        let short_lived = add(&mut documents, 3);
        documents.remove(short_lived);
        let seen = |pin| [a, b, new, short_lived].map(|doc| documents.sees(pin, doc));
        assert_eq!(seen(Some(&pin)), [false, true, false, false]);
        assert_eq!(seen(None), [false, false, true, false]);
        assert_eq!(documents.release(9), None);
        drop(pin);
        assert_eq!(documents.release(9), Some(vec![b, short_lived]));
        [b, short_lived].into_iter().for_each(|doc| documents.bury(doc));
        assert_eq!((documents.gone(), documents.len()), (3, 1));
    }

    #[test]
    fn documents_go_although_some_query_is_always_resting() {
        let mut documents = Documents::default();
        let [a, b] = [1, 2].map(|locator| add(&mut documents, locator));
        let first = documents.pin();
        documents.remove(a);
        let second = documents.pin();
        documents.remove(b);
        drop(first);
        assert_eq!(documents.release(9), Some(vec![a]));
        assert!(documents.sees(Some(&second), b) && !documents.sees(Some(&second), a));
        (0..1000).for_each(|_| drop(documents.pin()));
        assert!(documents.pins.lock().unwrap().len() < 20, "pins that are gone are forgotten");
    }

    #[test]
    fn numbers_come_back_after_a_sweep() {
        let mut documents = Documents::default();
        let a = add(&mut documents, 1);
        documents.remove(a);
        assert_ne!(add(&mut documents, 2), a);
        let swept = documents.take_gone();
        documents.free(&swept);
        assert_eq!(add(&mut documents, 3), a);
    }
}
