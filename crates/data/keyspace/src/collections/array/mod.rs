//! Sparse arrays of strings with 64-bit indexes.
//!
//! A small array is one packed sequence of indexes and elements. A large one is a tree of slices of
//! 4096 indexes each, in which numbers and short strings take at most eight bytes ([`word`]); it is
//! never converted back. An array also stores the index of the last append.

mod element;
mod large;
mod slice;
#[cfg(test)]
mod tests;
mod word;

use std::ops::ControlFlow;

use slotward_types::{Defrag, Relocate};

pub use element::{ArrayElement, Decimal};

use super::DefragStep;
use super::codec;
use super::item::Item;
use super::pack::Pack;
use large::LargeArray;
use slice::SLICE_SIZE;
use word::Word;

/// Limits of the small encoding.
const SMALL_COUNT_MAX: usize = 64;
const SMALL_BYTES_MAX: usize = 1024;

/// A sparse array. See the module documentation for the encodings.
#[derive(Debug, Clone)]
pub struct Array {
    repr: Repr,
    /// Index of the last append, or `NO_CURSOR`.
    cursor: u64,
}

const NO_CURSOR: u64 = u64::MAX;

#[derive(Debug, Clone)]
enum Repr {
    /// Index/element pairs in ascending index order. An index is bit-cast to `i64` for packing.
    Small(Pack),
    Large(Box<LargeArray>),
}

/// Statistics on an array's storage layout.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct ArrayLayout {
    /// Number of non-empty slices.
    pub slices: u64,
    /// Number of indexes per slice.
    pub slice_size: u64,
    /// Number of dense slices, which have a cell for every index from their first element to their
    /// last.
    pub dense_slices: u64,
    /// Average number of cells per dense slice.
    pub dense_size: f64,
    /// Fraction of the dense slices' cells that are occupied.
    pub dense_fill: f64,
    /// Number of sparse slices, which store a list of their elements.
    pub sparse_slices: u64,
    /// Average number of elements per sparse slice.
    pub sparse_size: f64,
}

impl Default for Array {
    fn default() -> Self {
        Array::new()
    }
}

impl Array {
    /// Maximum index, chosen so that the length (index + 1) fits in a `u64`.
    pub const INDEX_MAX: u64 = u64::MAX - 1;
    /// Maximum element size.
    pub const ELEMENT_BYTES_MAX: usize = 1 << 30;

    /// An empty array.
    pub fn new() -> Array {
        Array { repr: Repr::Small(Pack::new()), cursor: NO_CURSOR }
    }

    /// Number of occupied indexes.
    pub fn count(&self) -> u64 {
        match &self.repr {
            Repr::Small(pack) => pack.len() as u64 / 2,
            Repr::Large(large) => large.count(),
        }
    }

    /// Whether there is no element.
    pub fn is_empty(&self) -> bool {
        self.count() == 0
    }

    /// The highest occupied index plus one.
    pub fn len(&self) -> u64 {
        let last = match &self.repr {
            Repr::Small(pack) => PackedPairs(pack).last().map(|(index, _)| index),
            Repr::Large(large) => large.last_index(),
        };
        last.map_or(0, |index| index + 1)
    }

    /// The element at an index.
    pub fn get(&self, index: u64) -> Option<ArrayElement<'_>> {
        match &self.repr {
            Repr::Small(pack) => {
                let at = PackedPairs(pack).find(index).ok()?;
                Some(pack.read(pack.skip(at)).0.into())
            }
            Repr::Large(large) => large.get(index),
        }
    }

    /// Sets the element at `index`. Returns `true` if the index was vacant.
    ///
    /// # Panics
    /// If [`Array::INDEX_MAX`] or [`Array::ELEMENT_BYTES_MAX`] is exceeded.
    pub fn set(&mut self, index: u64, text: &[u8]) -> bool {
        assert!(index <= Array::INDEX_MAX, "array index {index} out of range");
        assert!(text.len() <= Array::ELEMENT_BYTES_MAX, "element too large: {} bytes", text.len());
        if let Repr::Small(pack) = &mut self.repr {
            let pair = [Item::Int(index as i64), Item::of(text)];
            let position = PackedPairs(pack).find(index);
            let count = pack.len() / 2 + usize::from(position.is_err());
            let bytes = pack.end() + codec::encoded_len(pair[0]) + codec::encoded_len(pair[1]);
            if count <= SMALL_COUNT_MAX && bytes <= SMALL_BYTES_MAX {
                match position {
                    Ok(at) => pack.replace(pack.skip(at), pair[1]),
                    Err(at) => pack.insert(at, &pair),
                }
                return position.is_err();
            }
        }
        self.large().set(index, Word::new(text)).is_none()
    }

    /// Removes the element at `index`. Returns whether it existed.
    pub fn remove(&mut self, index: u64) -> bool {
        match &mut self.repr {
            Repr::Small(pack) => {
                let position = PackedPairs(pack).find(index);
                if let Ok(at) = position {
                    pack.remove(at, 2);
                }
                position.is_ok()
            }
            Repr::Large(large) => large.remove(index).is_some(),
        }
    }

    /// Removes the elements in `low..=high` and returns their count.
    pub fn remove_range(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "invalid range from {low} to {high}");
        match &mut self.repr {
            Repr::Small(pack) => {
                let begin = PackedPairs(pack).find(low).unwrap_or_else(|at| at);
                let found =
                    PackedPairs(pack).starting_at(begin).take_while(|(index, _)| *index <= high);
                let count = found.count();
                pack.remove(begin, 2 * count);
                count as u64
            }
            Repr::Large(large) => large.remove_range(low, high),
        }
    }

    /// Calls `visit` on the elements between `from` and `to` inclusive until it breaks. The order
    /// is descending if `from > to`.
    pub fn visit<'s>(
        &'s self,
        from: u64,
        to: u64,
        visit: &mut dyn FnMut(u64, ArrayElement<'s>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let low = from.min(to);
        let high = from.max(to);
        let descending = from > to;
        match &self.repr {
            Repr::Small(pack) => {
                let begin = PackedPairs(pack).find(low).unwrap_or_else(|at| at);
                let found =
                    PackedPairs(pack).starting_at(begin).take_while(|(index, _)| *index <= high);
                let mut visit_pair = |(index, item): (u64, Item<'s>)| visit(index, item.into());
                if descending {
                    let found: Vec<_> = found.collect();
                    found.into_iter().rev().try_for_each(visit_pair)
                } else {
                    let mut found = found;
                    found.try_for_each(&mut visit_pair)
                }
            }
            Repr::Large(large) => large.visit(low, high, descending, visit),
        }
    }

    /// Calls `visit` on all elements in ascending order.
    pub fn for_each<'s>(&'s self, mut visit: impl FnMut(u64, ArrayElement<'s>)) {
        let _ = self.visit(0, Array::INDEX_MAX, &mut |index, element| {
            visit(index, element);
            ControlFlow::Continue(())
        });
    }

    // --- appending

    /// Index of the last append, if any.
    pub fn cursor(&self) -> Option<u64> {
        (self.cursor != NO_CURSOR).then_some(self.cursor)
    }

    /// Sets the index of the last append.
    ///
    /// # Panics
    /// If `cursor` exceeds [`Array::INDEX_MAX`].
    pub fn set_cursor(&mut self, cursor: Option<u64>) {
        assert!(cursor.is_none_or(|at| at <= Array::INDEX_MAX), "cursor {cursor:?} out of range");
        self.cursor = cursor.unwrap_or(NO_CURSOR);
    }

    /// Index of the next append; `None` if it would exceed the maximum.
    pub fn next_index(&self) -> Option<u64> {
        let next = self.cursor().map_or(0, |at| at + 1);
        (next <= Array::INDEX_MAX).then_some(next)
    }

    /// Turns the array into a ring buffer of capacity `size`. On a resize, the newest contiguous
    /// elements that fit move to the front, in order, and the rest are dropped.
    ///
    /// # Panics
    /// When `size` is 0.
    pub fn make_ring(&mut self, size: u64) {
        assert!(size > 0, "ring size must be nonzero");
        let len = self.len();
        let next = self.cursor().map(|at| at + 1);
        // A partly filled ring is just a shorter array and needs no change. A wrapped ring must be
        // unrolled before it can grow.
        let has_wrapped = next.is_some_and(|next| next < len);
        if size >= len && (size == len || !has_wrapped) {
            return;
        }
        let mut at = self.cursor().map_or(len - 1, |at| at % len);
        let mut newest_first = Vec::new();
        while (newest_first.len() as u64) < size.min(len)
            && let Some(word) = self.large().remove(at)
        {
            newest_first.push(word);
            at = at.checked_sub(1).unwrap_or(len - 1);
        }
        let new_len = newest_first.len() as u64;
        *self = Array::new();
        for (index, word) in (0..new_len).zip(newest_first.into_iter().rev()) {
            word.element().with_bytes(|text| self.set(index, text));
        }
        self.set_cursor(new_len.checked_sub(1));
    }

    /// Index of the newest element, the origin for counting backwards: the last append, or else the
    /// highest index. `None` if empty.
    pub fn newest_index(&self) -> Option<u64> {
        let last = self.len().checked_sub(1)?;
        Some(self.cursor().unwrap_or(last))
    }

    // --- storage layout

    /// Heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        match &self.repr {
            Repr::Small(pack) => pack.allocated_bytes(),
            Repr::Large(large) => large.heap_bytes(),
        }
    }

    /// Computes layout statistics by scanning every slice.
    pub fn layout(&self) -> ArrayLayout {
        let mut layout = ArrayLayout { slice_size: SLICE_SIZE, ..ArrayLayout::default() };
        let mut cells = 0;
        let mut dense = 0;
        let mut sparse = 0;
        match &self.repr {
            // Report a small array as the equivalent sparse slices.
            Repr::Small(pack) => {
                let mut prev_slice = None;
                for (index, _) in PackedPairs(pack).starting_at(pack.start()) {
                    layout.sparse_slices += u64::from(prev_slice != Some(index / SLICE_SIZE));
                    prev_slice = Some(index / SLICE_SIZE);
                    sparse += 1;
                }
            }
            Repr::Large(large) => {
                for slice in large.slices() {
                    match slice.dense_len() {
                        Some(size) => {
                            layout.dense_slices += 1;
                            cells += size;
                            dense += slice.count();
                        }
                        None => {
                            layout.sparse_slices += 1;
                            sparse += slice.count();
                        }
                    }
                }
            }
        }
        let average = |sum: usize, count: f64| if count == 0.0 { 0.0 } else { sum as f64 / count };
        layout.slices = layout.dense_slices + layout.sparse_slices;
        layout.dense_size = average(cells, layout.dense_slices as f64);
        layout.dense_fill = average(dense, cells as f64);
        layout.sparse_size = average(sparse, layout.sparse_slices as f64);
        layout
    }

    /// Converts to the large encoding if necessary and returns it.
    fn large(&mut self) -> &mut LargeArray {
        if let Repr::Small(pack) = &self.repr {
            let mut large = LargeArray::default();
            for (index, item) in PackedPairs(pack).starting_at(pack.start()) {
                large.set(index, item.with_bytes(Word::new));
            }
            self.repr = Repr::Large(Box::new(large));
        }
        match &mut self.repr {
            Repr::Large(large) => large,
            Repr::Small(_) => unreachable!("converted above"),
        }
    }

    /// Defragments the elements of a large array. Returns the next position if there are more.
    pub(crate) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        match &mut self.repr {
            Repr::Small(_) => None,
            Repr::Large(large) => large.defragment(step, defrag),
        }
    }
}

/// Indexes and elements in a packed sequence.
struct PackedPairs<'a>(&'a Pack);

impl<'a> PackedPairs<'a> {
    /// Returns the offset of `index`, or `Err` with its insertion point.
    fn find(&self, index: u64) -> Result<usize, usize> {
        let pack = self.0;
        let end = self.0.end();
        let mut at = pack.start();
        while at < end {
            let (found, next) = self.index_at(at);
            if found >= index {
                return if found == index { Ok(at) } else { Err(at) };
            }
            at = pack.skip(next);
        }
        Err(end)
    }

    /// Iterates over the pairs starting at offset `at`.
    fn starting_at(&self, at: usize) -> impl Iterator<Item = (u64, Item<'a>)> + use<'a> {
        let pack = self.0;
        let mut at = at;
        std::iter::from_fn(move || {
            if at >= pack.end() {
                return None;
            }
            let (index, value_at) = PackedPairs(pack).index_at(at);
            let (item, next) = pack.read(value_at);
            at = next;
            Some((index, item))
        })
    }

    fn last(&self) -> Option<(u64, Item<'a>)> {
        let at = self.0.seek(self.0.len().checked_sub(2)?)?;
        self.starting_at(at).next()
    }

    fn index_at(&self, at: usize) -> (u64, usize) {
        match self.0.read(at) {
            (Item::Int(index), next) => (index as u64, next),
            (Item::Bytes(_), _) => unreachable!("an index is packed as a number"),
        }
    }
}

impl Relocate for Array {
    fn relocate(&mut self, defrag: &mut Defrag) {
        match &mut self.repr {
            Repr::Small(pack) => pack.relocate(defrag),
            Repr::Large(large) => large.relocate(defrag),
        }
    }
}
