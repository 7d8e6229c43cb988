//! A fixed-size block of the log, with one writer and concurrent readers.
//!
//! Every byte is written once and read only after it is published, so there is no data race.
#![allow(unsafe_code)]

use std::cell::UnsafeCell;
use std::mem::MaybeUninit;
use std::ops::{Deref, Range};
use std::sync::Arc;

/// The capacity of a block.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;

/// `BLOCK_BYTES` bytes from offset `start` of the stream.
pub(crate) struct Block {
    pub(crate) start: u64,
    bytes: Box<[MaybeUninit<UnsafeCell<u8>>]>,
}

// SAFETY: the contracts of `store` and `get` ensure that no byte is written while it is being
// read.
unsafe impl Sync for Block {}

impl Block {
    /// Memory usage of a block, including its `Arc` counts and the log's pointer to it.
    pub(crate) const MEMORY_BYTES: usize =
        BLOCK_BYTES + size_of::<Block>() + 2 * size_of::<usize>() + size_of::<usize>();

    pub(crate) fn new(start: u64) -> Block {
        Block { start, bytes: Box::new_uninit_slice(BLOCK_BYTES) }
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

    /// Returns the bytes in `range`.
    ///
    /// # Safety
    /// The range must have been published.
    pub(crate) unsafe fn get(&self, range: Range<usize>) -> &[u8] {
        let cells = &self.bytes[range];
        // SAFETY: published bytes are initialized, and do not change until the block is reused,
        // which requires exclusive ownership.
        unsafe { std::slice::from_raw_parts(cells.as_ptr().cast::<u8>(), cells.len()) }
    }
}

/// Bytes of the log, shared with it. They stay valid after the log has dropped them.
pub struct LogSlice {
    block: Arc<Block>,
    range: Range<usize>,
}

impl LogSlice {
    /// # Safety
    /// The range must have been published.
    pub(crate) unsafe fn new(block: Arc<Block>, range: Range<usize>) -> LogSlice {
        LogSlice { block, range }
    }
}

impl Deref for LogSlice {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: guaranteed by the caller of `new`.
        unsafe { self.block.get(self.range.clone()) }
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
            // SAFETY: the block is not shared, and the range was stored.
            prop_assert_eq!(unsafe { block.get(from..to) }, &whole[from..to]);
        }
    }
}
