//! An intrusive free list: each free block stores a pointer to the next.

use std::ptr::NonNull;

/// A LIFO list of free blocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct FreeList {
    first: Option<NonNull<u8>>,
    len: usize,
}

impl FreeList {
    pub(super) const EMPTY: FreeList = FreeList { first: None, len: 0 };

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// # Safety
    /// The block must be free and in no list.
    #[inline]
    pub(super) unsafe fn push(&mut self, block: NonNull<u8>) {
        // SAFETY: every block is large enough for a pointer.
        unsafe { block.cast().write_unaligned(self.first) };
        self.first = Some(block);
        self.len += 1;
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<NonNull<u8>> {
        let block = self.first?;
        // SAFETY: `push` wrote the pointer, and a block in a list is not in use.
        self.first = unsafe { block.cast().read_unaligned() };
        self.len -= 1;
        Some(block)
    }
}
