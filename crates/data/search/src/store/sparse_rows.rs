//! Fixed-width rows indexed by ID. A removed row releases its memory at once.

use std::ops::Range;

use slotward_types::{Defrag, Relocate};

use super::vec_bytes;

/// Target chunk size, which bounds the bytes moved per change. A larger row gets its own chunk.
const CHUNK_BYTES: usize = 16 << 10;

#[derive(Debug, Clone)]
pub(crate) struct SparseRows<T> {
    chunks: Vec<Chunk<T>>,
    width: usize,
    /// Log2 of the number of IDs per chunk.
    shift: u32,
    len: usize,
}

/// Up to 64 rows without gaps.
#[derive(Debug, Clone)]
struct Chunk<T> {
    present: u64,
    items: Box<[T]>,
}

impl<T: Copy> SparseRows<T> {
    pub(crate) fn new(width: usize) -> SparseRows<T> {
        let shift = (CHUNK_BYTES / (width * size_of::<T>())).clamp(1, 64).ilog2();
        SparseRows { chunks: Vec::new(), width, shift, len: 0 }
    }

    /// A row's chunk, its bit, and its place among the chunk's items.
    #[inline]
    fn locate(&self, row: u32) -> (usize, u64, Range<usize>) {
        let number = (row >> self.shift) as usize;
        let offset = row & ((1 << self.shift) - 1);
        let gaps = !self.chunks[number].present & ((1 << offset) - 1);
        // Baseline x86-64 has no instruction that counts bits.
        let start =
            if gaps == 0 { offset } else { offset - gaps.count_ones() } as usize * self.width;
        (number, 1 << offset, start..start + self.width)
    }

    /// A row, which must exist.
    #[inline]
    pub(crate) fn row(&self, row: u32) -> &[T] {
        let (number, bit, range) = self.locate(row);
        debug_assert!(self.chunks[number].present & bit != 0, "no row {row}");
        &self.chunks[number].items[range]
    }

    /// A row, which must exist.
    #[inline]
    pub(crate) fn row_mut(&mut self, row: u32) -> &mut [T] {
        let (number, _, range) = self.locate(row);
        &mut self.chunks[number].items[range]
    }

    /// Adds a row, which must not exist.
    pub(crate) fn insert(&mut self, row: u32, items: &[T]) {
        while self.chunks.len() <= (row >> self.shift) as usize {
            self.chunks.push(Chunk { present: 0, items: Box::default() });
        }
        let (number, bit, range) = self.locate(row);
        let chunk = &mut self.chunks[number];
        assert!(chunk.present & bit == 0 && items.len() == self.width, "cannot insert row {row}");
        let (before, after) = chunk.items.split_at(range.start);
        *chunk =
            Chunk { present: chunk.present | bit, items: [before, items, after].concat().into() };
        self.len += 1;
    }

    /// Removes a row, which must exist.
    pub(crate) fn remove(&mut self, row: u32) {
        let (number, bit, range) = self.locate(row);
        let chunk = &mut self.chunks[number];
        assert!(chunk.present & bit != 0, "no row {row}");
        let before = &chunk.items[..range.start];
        let after = &chunk.items[range.end..];
        *chunk = Chunk { present: chunk.present & !bit, items: [before, after].concat().into() };
        self.len -= 1;
    }

    /// Relocates the chunks of these rows.
    pub(crate) fn defragment(&mut self, rows: &Range<u32>, defrag: &mut Defrag) {
        let chunks = self.chunks.iter_mut().take((rows.end >> self.shift) as usize);
        chunks
            .skip((rows.start >> self.shift) as usize)
            .for_each(|chunk| chunk.items.relocate(defrag));
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.len * self.width * size_of::<T>() + vec_bytes(&self.chunks)
    }
}
