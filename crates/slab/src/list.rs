//! A list of free pieces. Each holds the address of the next.

use std::ptr::NonNull;

/// Free pieces, the last that came first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FreeList {
    first: Option<NonNull<u8>>,
    len: usize,
}

impl FreeList {
    pub(crate) const EMPTY: FreeList = FreeList { first: None, len: 0 };

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// # Safety
    /// The piece is free, and in no list.
    #[inline]
    pub(crate) unsafe fn push(&mut self, piece: NonNull<u8>) {
        // SAFETY: every piece has room for an address.
        unsafe { piece.cast().write_unaligned(self.first) };
        self.first = Some(piece);
        self.len += 1;
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<NonNull<u8>> {
        let piece = self.first?;
        // SAFETY: `push` has written it, and nobody uses a piece that is in a list.
        self.first = unsafe { piece.cast().read_unaligned() };
        self.len -= 1;
        Some(piece)
    }
}
