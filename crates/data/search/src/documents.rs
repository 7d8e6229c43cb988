//! The document table: ID allocation and visibility to queries.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use roaring::RoaringBitmap;

use crate::document::{DocId, Locator};
use crate::store::{IdPool, SparseVec, bitmap_bytes, vacant_as, vec_bytes};

/// Per-document scoring inputs.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Weights {
    pub(crate) score: f32,
    /// Weighted term count.
    pub(crate) length: u32,
    /// Highest term frequency in the document.
    pub(crate) frequency_max: u32,
}

/// The weights of a document without terms.
pub(crate) const DEFAULT_WEIGHTS: Weights = Weights { score: 1.0, length: 0, frequency_max: 0 };

vacant_as!(Weights, DEFAULT_WEIGHTS);
vacant_as!(Locator, Locator(0));

/// The documents of an index.
///
/// A suspended query holds a [`Pin`] and sees a snapshot of the document set. Otherwise a document
/// updated in the meantime, which gets a new ID, could match twice or not at all.
#[derive(Debug, Default)]
pub(crate) struct Documents {
    // Stored as separate columns, since a query with many matches reads only some of them.
    locators: SparseVec<Locator>,
    weights: SparseVec<Weights>,
    /// Hash of all text fields, for change detection. Like the weights, uses no memory without
    /// text.
    fingerprints: SparseVec<u64>,
    alive: Bitset,
    len: usize,
    length_sum: u64,
    /// Highest absolute document score ever seen.
    score_max: f32,
    /// An ID is reused once nothing in the index references it.
    ids: IdPool,
    /// Deleted documents that posting lists still reference.
    tombstones: RoaringBitmap,
    tombstone_length_sum: u64,
    /// Behind a mutex because queries take pins under a shared borrow.
    pins: Mutex<VecDeque<(u64, Weak<()>)>>,
    /// Sequence numbers of insertions and deletions made while pins exist, by document.
    added_at: BTreeMap<u32, u64>,
    removed_at: BTreeMap<u32, u64>,
    /// The document ID of each change in `added_at` and `removed_at`, oldest first.
    change_log: VecDeque<u32>,
    last_seq: u64,
}

/// Pins a snapshot of the document set for a query that resumes later.
#[derive(Debug, Clone)]
pub(crate) struct Pin {
    seq: u64,
    /// Exclusive upper bound on IDs in the snapshot. The query ignores later IDs, or it might never
    /// catch up with writers.
    pub(crate) end: u32,
    _alive: Arc<()>,
}

impl Documents {
    /// Number of live documents.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Exclusive upper bound on document IDs.
    pub(crate) fn end(&self) -> u32 {
        self.locators.end()
    }

    /// Average document length in terms.
    pub(crate) fn length_average(&self) -> f64 {
        self.length_sum as f64 / self.len.max(1) as f64
    }

    /// Upper bound on the absolute document score.
    pub(crate) fn score_max(&self) -> f64 {
        self.score_max.into()
    }

    #[inline]
    pub(crate) fn locator(&self, doc: u32) -> Locator {
        self.locators[doc]
    }

    #[inline]
    pub(crate) fn weights(&self, doc: u32) -> &Weights {
        &self.weights[doc]
    }

    /// The weights from the start of a window, which never spans chunks. Missing entries are
    /// [`DEFAULT_WEIGHTS`].
    pub(crate) fn weights_from(&self, doc: u32) -> Cow<'_, [Weights]> {
        const { assert!((1u32 << SparseVec::<Weights>::BITS).is_multiple_of(crate::plan::WINDOW)) };
        self.weights.window(doc, crate::plan::WINDOW)
    }

    /// Updates a document's locator and score.
    pub(crate) fn update(&mut self, doc: u32, locator: Locator, score: f32) {
        self.locators[doc] = locator;
        self.score_max = self.score_max.max(score.abs());
        self.weights.set(doc, Weights { score, ..*self.weights(doc) });
    }

    /// The document's locator, if it exists.
    pub(crate) fn find(&self, DocId(doc): DocId) -> Option<Locator> {
        self.alive.contains(doc).then(|| self.locators[doc])
    }

    /// Whether the document exists and its text fields have this fingerprint.
    pub(crate) fn has_fingerprint(&self, DocId(doc): DocId, fingerprint: u64) -> bool {
        self.alive.contains(doc) && self.fingerprints[doc] == fingerprint
    }

    /// Whether the document is visible to a query.
    #[inline]
    pub(crate) fn is_visible(&self, pin: Option<&Pin>, doc: u32) -> bool {
        let alive = self.alive.contains(doc);
        let Some(pin) = pin else { return alive };
        if self.added_at.is_empty() && self.removed_at.is_empty() {
            return alive;
        }
        let existed = self.added_at.get(&doc).is_none_or(|&added_at| added_at <= pin.seq);
        existed
            && (alive || self.removed_at.get(&doc).is_some_and(|&removed_at| removed_at > pin.seq))
    }

    /// Clears the bits of documents that are invisible to a query. Bit 0 is `base`, a multiple of
    /// 64.
    pub(crate) fn retain_visible(&self, pin: Option<&Pin>, base: u32, bits: &mut [u64]) {
        for (word, first) in bits.iter_mut().zip((base..).step_by(64)) {
            let mut visible = self.alive.words.get(first as usize / 64).copied().unwrap_or(0);
            if !self.change_log.is_empty() {
                let docs = first..=first + 63;
                for (&doc, _) in
                    self.added_at.range(docs.clone()).chain(self.removed_at.range(docs))
                {
                    visible = visible & !(1 << (doc % 64))
                        | u64::from(self.is_visible(pin, doc)) << (doc % 64);
                }
            }
            *word &= visible;
        }
    }

    pub(crate) fn pin(&self) -> Pin {
        let alive = Arc::new(());
        let mut pins = self.pins.lock().unwrap_or_else(PoisonError::into_inner);
        // Prune dropped pins here: nothing else does if the index has no writes or has a long-lived
        // cursor.
        if pins.len() == pins.capacity() {
            pins.retain(|(_, pin)| pin.strong_count() > 0);
            let additional = pins.len();
            pins.reserve(additional);
        }
        pins.push_back((self.last_seq, Arc::downgrade(&alive)));
        Pin { seq: self.last_seq, end: self.end(), _alive: alive }
    }

    /// Adds a document and returns its ID.
    pub(crate) fn add(&mut self, locator: Locator, weights: Weights, fingerprint: u64) -> u32 {
        let doc = self.ids.allocate();
        self.locators[doc] = locator;
        self.score_max = self.score_max.max(weights.score.abs());
        self.weights.set(doc, weights);
        self.fingerprints.set(doc, fingerprint);
        self.alive.set(doc, true);
        self.len += 1;
        self.length_sum += u64::from(weights.length);
        if self.is_pinned() {
            self.last_seq += 1;
            self.change_log.push_back(doc);
            self.added_at.insert(doc, self.last_seq);
        }
        doc
    }

    /// Removes a document. Returns whether its fields can be cleared immediately because no query
    /// needs them.
    pub(crate) fn remove(&mut self, doc: u32) -> bool {
        assert!(self.alive.contains(doc), "a document was removed twice");
        self.alive.set(doc, false);
        self.len -= 1;
        self.length_sum -= u64::from(self.weights(doc).length);
        if self.is_pinned() {
            self.last_seq += 1;
            self.change_log.push_back(doc);
            self.removed_at.insert(doc, self.last_seq);
            return false;
        }
        self.add_tombstone(doc);
        true
    }

    /// Returns a batch of deleted documents that no remaining query can see. The caller clears
    /// their fields, then calls [`add_tombstone`](Documents::add_tombstone). Returns `None` if no
    /// change is old enough.
    pub(crate) fn release(&mut self, changes_max: u32) -> Option<Vec<u32>> {
        let released_seq = self.last_seq - self.change_log.len() as u64;
        let until = self.oldest_pin().unwrap_or(self.last_seq);
        let until = until.min(released_seq + u64::from(changes_max));
        let mut released = Vec::new();
        for change in released_seq + 1..=until {
            let doc = self.change_log.pop_front().expect("the queue has one entry per change");
            if self.added_at.get(&doc) == Some(&change) {
                self.added_at.remove(&doc);
            } else if self.removed_at.get(&doc) == Some(&change) {
                self.removed_at.remove(&doc);
                released.push(doc);
            }
        }
        if self.change_log.is_empty() {
            self.change_log.shrink_to_fit();
        }
        (until > released_seq).then_some(released)
    }

    /// Records that only posting lists still reference this document.
    pub(crate) fn add_tombstone(&mut self, doc: u32) {
        self.tombstones.insert(doc);
        self.tombstone_length_sum += u64::from(self.weights.take(doc).length);
        self.locators.take(doc);
        self.fingerprints.take(doc);
    }

    /// The estimated share of the postings that belong to tombstones.
    pub(crate) fn tombstone_share(&self) -> f64 {
        let deleted = self.tombstone_length_sum + self.tombstones();
        deleted as f64 / (deleted + self.length_sum + self.len as u64).max(1) as f64
    }

    /// Number of deleted documents that suspended queries still see.
    pub(crate) fn retained(&self) -> usize {
        self.removed_at.len()
    }

    /// Number of deleted documents still in posting lists.
    pub(crate) fn tombstones(&self) -> u64 {
        self.tombstones.len()
    }

    /// Takes the tombstones for a sweep, which passes them to [`free`](Documents::free) when done.
    pub(crate) fn take_tombstones(&mut self) -> RoaringBitmap {
        self.tombstone_length_sum = 0;
        std::mem::take(&mut self.tombstones)
    }

    /// Makes swept IDs available for reuse.
    pub(crate) fn free(&mut self, swept: &RoaringBitmap) {
        self.ids.release_all(swept);
    }

    fn is_pinned(&mut self) -> bool {
        self.oldest_pin().is_some()
    }

    /// The latest change visible to all suspended queries, if there are any.
    fn oldest_pin(&mut self) -> Option<u64> {
        let pins = self.pins.get_mut().unwrap_or_else(PoisonError::into_inner);
        while pins.front().is_some_and(|(_, pin)| pin.strong_count() == 0) {
            pins.pop_front();
        }
        pins.front().map(|(change, _)| *change)
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let bitmaps = self.ids.heap_bytes() + bitmap_bytes(&self.tombstones);
        let columns =
            self.locators.heap_bytes() + self.weights.heap_bytes() + self.fingerprints.heap_bytes();
        columns + vec_bytes(&self.alive.words) + bitmaps
    }
}

/// A dense bitset of documents. Lookups are faster than in a compressed bitmap.
#[derive(Debug, Default)]
struct Bitset {
    words: Vec<u64>,
}

impl Bitset {
    #[inline]
    fn contains(&self, doc: u32) -> bool {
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
    fn pinned_query_sees_its_snapshot() {
        let mut documents = Documents::default();
        let [a, b] = [1, 2].map(|locator| add(&mut documents, locator));
        assert!(documents.remove(a));
        let pin = documents.pin();
        // Locator 2 gets new text and a new ID. The query must still see the document exactly once.
        assert!(!documents.remove(b));
        let new = add(&mut documents, 2);
        let short_lived = add(&mut documents, 3);
        documents.remove(short_lived);
        let visible = |pin| [a, b, new, short_lived].map(|doc| documents.is_visible(pin, doc));
        assert_eq!(visible(Some(&pin)), [false, true, false, false]);
        assert_eq!(visible(None), [false, false, true, false]);
        assert_eq!(documents.release(9), None);
        drop(pin);
        assert_eq!(documents.release(9), Some(vec![b, short_lived]));
        [b, short_lived].into_iter().for_each(|doc| documents.add_tombstone(doc));
        assert_eq!((documents.tombstones(), documents.len()), (3, 1));
    }

    #[test]
    fn documents_are_released_despite_overlapping_pins() {
        let mut documents = Documents::default();
        let [a, b] = [1, 2].map(|locator| add(&mut documents, locator));
        let first = documents.pin();
        documents.remove(a);
        let second = documents.pin();
        documents.remove(b);
        drop(first);
        assert_eq!(documents.release(9), Some(vec![a]));
        assert!(documents.is_visible(Some(&second), b) && !documents.is_visible(Some(&second), a));
        (0..1000).for_each(|_| drop(documents.pin()));
        assert!(documents.pins.lock().unwrap().len() < 20, "pins that are gone are forgotten");
    }

    #[test]
    fn ids_are_reused_after_a_sweep() {
        let mut documents = Documents::default();
        let a = add(&mut documents, 1);
        documents.remove(a);
        assert_ne!(add(&mut documents, 2), a);
        let swept = documents.take_tombstones();
        documents.free(&swept);
        assert_eq!(add(&mut documents, 3), a);
    }
}
