//! A fixed-size block of the log, with one writer and concurrent readers.
//!
//! Every byte is written once and read only after it is published, so there is no data race.
#![allow(unsafe_code)]

use std::cell::UnsafeCell;

/// The capacity of a block.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;

/// `BLOCK_BYTES` bytes from offset `start` of the stream.
pub(crate) struct Block {
    pub(crate) start: u64,
    bytes: Box<[UnsafeCell<u8>]>,
}

// SAFETY: the contracts of `store` and `copy_to` ensure that no byte is written while it is being
// read.
unsafe impl Sync for Block {}

impl Block {
    /// Memory usage of a block, including its `Arc` counts and the log's pointer to it.
    pub(crate) const MEMORY_BYTES: usize =
        BLOCK_BYTES + size_of::<Block>() + 2 * size_of::<usize>() + size_of::<usize>();

    pub(crate) fn new(start: u64) -> Block {
        Block { start, bytes: (0..BLOCK_BYTES).map(|_| UnsafeCell::new(0)).collect() }
    }

    /// Reuses the block at another stream offset. Requires exclusive ownership.
    pub(crate) fn reuse(&mut self, start: u64) {
        self.start = start;
    }

    /// Offset after the block's last byte.
    pub(crate) fn end(&self) -> u64 {
        self.start + BLOCK_BYTES as u64
    }

    /// Stores `bytes` at `at`.
    ///
    /// # Safety
    /// One thread at a time, and none of these bytes was published since the block was new or reused. The caller
    /// publishes the new end (with release ordering) afterwards.
    pub(crate) unsafe fn store(&self, at: usize, bytes: &[u8]) {
        let cells = &self.bytes[at..at + bytes.len()];
        // SAFETY: `cells` is a slice of `UnsafeCell`s as long as `bytes`, and the caller guarantees
        // that no other thread accesses it.
        unsafe {
            cells
                .as_ptr()
                .cast::<u8>()
                .cast_mut()
                .copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
        }
    }

    /// Appends the bytes from `from` to `to` to `out`.
    ///
    /// # Safety
    /// The range must have been published.
    pub(crate) unsafe fn copy_to(&self, from: usize, to: usize, out: &mut Vec<u8>) {
        let cells = &self.bytes[from..to];
        // SAFETY: the cells were initialized when the block was created, and the caller guarantees
        // that they are not being written.
        let bytes = unsafe { std::slice::from_raw_parts(cells.as_ptr().cast::<u8>(), cells.len()) };
        out.extend_from_slice(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_range_reads_back(
            pieces in prop::collection::vec(prop::collection::vec(prop_oneof![Just(0), any::<u8>()], 0..40), 1..40),
            from: prop::sample::Index,
            to: prop::sample::Index,
        ) {
            let mut block = Block::new(0);
            // SAFETY: the block is not shared.
            unsafe { block.store(0, &[0xff; 40 * 40]) };
            block.reuse(1000);
            let whole = pieces.concat();
            let mut at = 0;
            for piece in &pieces {
                // SAFETY: the block is not shared.
                unsafe { block.store(at, piece) };
                at += piece.len();
            }
            let (a, b) = (from.index(whole.len() + 1), to.index(whole.len() + 1));
            let (from, to) = (a.min(b), a.max(b));
            let mut out = b"before".to_vec();
            // SAFETY: the block is not shared.
            unsafe { block.copy_to(from, to, &mut out) };
            prop_assert_eq!(&out[..6], b"before");
            prop_assert_eq!(&out[6..], &whole[from..to]);
        }
    }
}
