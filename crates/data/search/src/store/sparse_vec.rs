//! An array indexed by ID, whose memory follows the number of IDs in use.
//!
//! Suspended queries hold IDs, so an index cannot renumber them when it shrinks. Instead, a chunk
//! with many vacant items is packed: it keeps the other items and a bitmap. IDs are reused lowest
//! first, so few chunks are unpacked again.

use std::borrow::Cow;
use std::ops::{Index, IndexMut, Range};

use slotward_types::{Defrag, Relocate};

use super::vec_bytes;

/// Chunk size in bytes. Bounds how much one change copies or reserves.
const CHUNK_BYTES: usize = 1 << 16;
/// Smaller chunks are not worth packing.
const PACKED_BYTES_MIN: usize = 1 << 10;

/// A type with a value that stands for an unused ID.
pub trait Vacant {
    /// The value of an unused ID.
    fn vacant() -> Self;
    /// Whether this is that value.
    fn is_vacant(&self) -> bool;
}

/// Implements [`Vacant`] for a comparable type.
macro_rules! vacant_as {
    ($type:ty, $value:expr) => {
        impl $crate::store::Vacant for $type {
            fn vacant() -> Self {
                $value
            }

            fn is_vacant(&self) -> bool {
                *self == $value
            }
        }
    };
}
pub(crate) use vacant_as;

vacant_as!(u16, 0);
vacant_as!(u32, 0);
vacant_as!(u64, 0);

impl Vacant for f64 {
    fn vacant() -> f64 {
        f64::NAN
    }

    fn is_vacant(&self) -> bool {
        self.is_nan()
    }
}

impl<T> Vacant for Option<T> {
    fn vacant() -> Self {
        None
    }

    fn is_vacant(&self) -> bool {
        self.is_none()
    }
}

impl<T> Vacant for Box<[T]> {
    fn vacant() -> Self {
        Box::default()
    }

    fn is_vacant(&self) -> bool {
        self.is_empty()
    }
}

/// An array in which every item is vacant until it is written.
#[derive(Debug, Clone)]
pub struct SparseVec<T> {
    chunks: Vec<Chunk<T>>,
    end: u32,
    chunk_bytes: usize,
    vacant: T,
}

#[derive(Debug, Clone)]
struct Chunk<T> {
    items: Vec<T>,
    /// Empty unless the chunk is packed. Then it tells which offsets are stored.
    bitmap: Box<[Word]>,
    /// Number of items taken since the vacant ones were last counted.
    taken: usize,
}

/// 64 bits of a bitmap, and the number of set bits before them.
#[derive(Debug, Clone, Copy)]
struct Word {
    bits: u64,
    rank: usize,
}

/// Where the item at `offset` is stored in a chunk. May be past the end.
#[inline]
fn position(bitmap: &[Word], offset: usize) -> Option<usize> {
    if bitmap.is_empty() {
        return Some(offset);
    }
    let word = bitmap.get(offset / 64)?;
    let bit = 1 << (offset % 64);
    (word.bits & bit != 0).then(|| word.rank + (word.bits & (bit - 1)).count_ones() as usize)
}

impl<T: Vacant> Chunk<T> {
    fn heap_bytes(&self) -> usize {
        vec_bytes(&self.items) + size_of_val(&*self.bitmap)
    }

    /// Empties the chunk, and returns the offsets and values of the items in use.
    fn drain(&mut self) -> impl Iterator<Item = (usize, T)> + use<T> {
        let items = std::mem::take(&mut self.items);
        let bitmap = std::mem::take(&mut self.bitmap);
        let mut offsets = (0..).filter(move |offset| position(&bitmap, *offset).is_some());
        let with_offset = move |item| Some((offsets.next()?, item));
        items.into_iter().map_while(with_offset).filter(|(_, item)| !item.is_vacant())
    }

    fn pack_if_sparse(&mut self) {
        let used = self.items.iter().filter(|item| !item.is_vacant()).count();
        let is_tiny = self.bitmap.is_empty() && self.heap_bytes() < PACKED_BYTES_MIN;
        if used * 4 > self.items.len() * 3 || is_tiny {
            return;
        }
        let mut items = Vec::with_capacity(used);
        let mut bitmap = Vec::new();
        for (offset, item) in self.drain() {
            bitmap.resize(offset / 64 + 1, Word { bits: 0, rank: items.len() });
            bitmap[offset / 64].bits |= 1 << (offset % 64);
            items.push(item);
        }
        self.items = items;
        self.bitmap = bitmap.into();
    }

    /// Stores all items up to `offset`, unpacked.
    fn extend_to(&mut self, offset: usize) -> &mut T {
        if !self.bitmap.is_empty() {
            self.drain().for_each(|(offset, item)| *self.extend_to(offset) = item);
        }
        if offset >= self.items.len() {
            self.items.reserve_exact((offset + 1).next_power_of_two() - self.items.len());
            self.items.resize_with(offset + 1, T::vacant);
        }
        &mut self.items[offset]
    }
}

impl<T: Vacant> Default for SparseVec<T> {
    fn default() -> SparseVec<T> {
        SparseVec { chunks: Vec::new(), end: 0, chunk_bytes: 0, vacant: T::vacant() }
    }
}

impl<T: Vacant> SparseVec<T> {
    /// Number of low index bits that give the offset within a chunk.
    pub(crate) const BITS: u32 = (CHUNK_BYTES / size_of::<T>()).ilog2();

    #[inline]
    fn split(index: u32) -> (usize, usize) {
        ((index >> Self::BITS) as usize, index as usize & ((1 << Self::BITS) - 1))
    }

    /// The chunk and position of a stored item.
    #[inline]
    fn find(&self, index: u32) -> Option<(usize, usize)> {
        let (number, offset) = Self::split(index);
        let chunk = self.chunks.get(number)?;
        let at = position(&chunk.bitmap, offset)?;
        (at < chunk.items.len()).then_some((number, at))
    }

    /// One past the highest index ever written.
    pub fn end(&self) -> u32 {
        self.end
    }

    /// The item, unless it is vacant and uses no memory.
    pub(crate) fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        self.find(index).map(|(number, at)| &mut self.chunks[number].items[at])
    }

    /// At least `len` items from `index`, which must be in one chunk. Vacant items at the end may
    /// be missing.
    pub(crate) fn window(&self, index: u32, len: u32) -> Cow<'_, [T]>
    where
        T: Clone,
    {
        let (number, offset) = Self::split(index);
        match self.chunks.get(number) {
            Some(chunk) if !chunk.bitmap.is_empty() => {
                (index..index + len).map(|index| self[index].clone()).collect()
            }
            chunk => chunk.and_then(|chunk| chunk.items.get(offset..)).unwrap_or_default().into(),
        }
    }

    /// Replaces an item and returns the old one.
    pub fn set(&mut self, index: u32, item: T) -> T {
        if item.is_vacant() { self.take(index) } else { std::mem::replace(&mut self[index], item) }
    }

    /// Makes an item vacant and returns it. Unlike an assignment, this releases memory.
    pub fn take(&mut self, index: u32) -> T {
        let Some((number, at)) = self.find(index) else { return T::vacant() };
        let chunk = &mut self.chunks[number];
        let item = std::mem::replace(&mut chunk.items[at], T::vacant());
        chunk.taken += 1;
        if chunk.taken * 8 >= chunk.items.len() {
            chunk.taken = 0;
            self.chunk_bytes -= chunk.heap_bytes();
            chunk.pack_if_sparse();
            self.chunk_bytes += chunk.heap_bytes();
        }
        item
    }

    /// Calls `relocate` on the stored items in `ids`, and moves the chunks that start there.
    /// Returns whether there are higher IDs.
    pub fn defragment(
        &mut self,
        ids: &Range<u32>,
        defrag: &mut Defrag,
        mut relocate: impl FnMut(&mut T, &mut Defrag),
    ) -> bool {
        for index in ids.start..ids.end.min(self.end) {
            if let (number, 0) = Self::split(index) {
                self.chunks[number].items.relocate(defrag);
                self.chunks[number].bitmap.relocate(defrag);
            }
            self.get_mut(index).into_iter().for_each(|item| relocate(item, defrag));
        }
        ids.end < self.end
    }

    /// Borrows all items, to be split among threads.
    pub(crate) fn range_mut<'v>(&'v mut self) -> RangeMut<'v, T> {
        let part = |chunk: &'v mut Chunk<T>| Part {
            bitmap: &chunk.bitmap,
            skipped: 0,
            items: &mut chunk.items,
        };
        RangeMut { ids: 0..self.end, parts: self.chunks.iter_mut().map(part).collect() }
    }

    /// Heap usage in bytes, excluding the items' own allocations.
    pub fn heap_bytes(&self) -> usize {
        self.chunk_bytes + vec_bytes(&self.chunks)
    }
}

impl<T: Vacant> Index<u32> for SparseVec<T> {
    type Output = T;

    #[inline]
    fn index(&self, index: u32) -> &T {
        self.find(index).map_or(&self.vacant, |(number, at)| &self.chunks[number].items[at])
    }
}

impl<T: Vacant> IndexMut<u32> for SparseVec<T> {
    fn index_mut(&mut self, index: u32) -> &mut T {
        if let Some((number, at)) = self.find(index) {
            return &mut self.chunks[number].items[at];
        }
        let (number, offset) = Self::split(index);
        while self.chunks.len() <= number {
            self.chunks.push(Chunk { items: Vec::new(), bitmap: Box::default(), taken: 0 });
        }
        self.end = self.end.max(index + 1);
        let chunk = &mut self.chunks[number];
        self.chunk_bytes -= chunk.heap_bytes();
        chunk.extend_to(offset);
        self.chunk_bytes += chunk.heap_bytes();
        &mut chunk.items[offset]
    }
}

/// Exclusive access to the stored items in a range of IDs.
pub(crate) struct RangeMut<'v, T> {
    pub(crate) ids: Range<u32>,
    parts: Vec<Part<'v, T>>,
}

/// A chunk without its first `skipped` items.
struct Part<'v, T> {
    bitmap: &'v [Word],
    skipped: usize,
    items: &'v mut [T],
}

impl<'v, T: Vacant> RangeMut<'v, T> {
    #[inline]
    fn find(&self, index: u32) -> (usize, usize) {
        let (number, offset) = SparseVec::<T>::split(index);
        let number = number - SparseVec::<T>::split(self.ids.start).0;
        let part = &self.parts[number];
        (number, position(part.bitmap, offset).expect("the item is stored") - part.skipped)
    }

    /// Splits off the range that starts at this stored item.
    pub(crate) fn split_off(&mut self, index: u32) -> RangeMut<'v, T> {
        let (number, at) = self.find(index);
        let mut parts = self.parts.split_off(number);
        let items = parts[0].items.split_off_mut(..at).expect("the item is stored");
        self.parts.push(Part { items, ..parts[0] });
        parts[0].skipped += at;
        RangeMut { ids: index..std::mem::replace(&mut self.ids.end, index), parts }
    }
}

impl<T: Vacant> Index<u32> for RangeMut<'_, T> {
    type Output = T;

    fn index(&self, index: u32) -> &T {
        let (number, at) = self.find(index);
        &self.parts[number].items[at]
    }
}

impl<T: Vacant> IndexMut<u32> for RangeMut<'_, T> {
    fn index_mut(&mut self, index: u32) -> &mut T {
        let (number, at) = self.find(index);
        &mut self.parts[number].items[at]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn memory_follows_the_items_in_use() {
        let mut items = SparseVec::default();
        (1..100_000).for_each(|index| items[index] = u64::from(index));
        assert!(items.heap_bytes() < 100_000 * 8 + 2 * CHUNK_BYTES);
        (0..100_000).filter(|index| index % 10 > 0).for_each(|index| _ = items.take(index));
        assert!(items.heap_bytes() < 10_000 * 8 * 2, "{}", items.heap_bytes());
        let mut lower = items.range_mut();
        let mut middle = lower.split_off(50_000);
        let upper = middle.split_off(50_020);
        assert_eq!(
            [lower[49_990], middle[50_010], upper[50_020], upper[99_990]],
            [49_990, 50_010, 50_020, 99_990]
        );
        (0..100_000).for_each(|index| _ = items.take(index));
        assert!(items.heap_bytes() < 1000, "{}", items.heap_bytes());
    }

    proptest! {
        #[test]
        fn behaves_like_a_vec(
            runs in prop::collection::vec((0..10_000u32, 0..9000u32, 1..5usize, 0..2u64), 1..12),
        ) {
            let (mut items, mut model) = (SparseVec::default(), vec![0; 20_480]);
            for (start, len, step, factor) in runs {
                for index in (start..start + len).step_by(step) {
                    let item = factor * u64::from(index + len);
                    let old = std::mem::replace(&mut model[index as usize], item);
                    prop_assert_eq!(items.set(index, item), old);
                }
            }
            for (first, want) in (0..).step_by(64).zip(model.chunks(64)) {
                let mut window = items.window(first, 64).to_vec();
                window.resize(64, 0);
                prop_assert_eq!(window, want);
            }
        }
    }
}
