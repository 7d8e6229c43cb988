//! Small pieces of memory in fine steps, cut from the pages of another allocator.
//!
//! Most entries of the keyspace are small, and common allocators round them up to 16 bytes or more. jemalloc can do
//! with 8, but only if its build is told so, and `cargo install` does not tell it. Here sizes go in steps of 8,
//! and of 2 for those who ask for exactly that alignment, as short strings do. Buffers of bytes, which grow, are better
//! off with fewer classes.
//!
//! A thread takes pieces from a cache of its own, without a lock. Caches are filled from arenas and emptied into them,
//! many pieces at a time. Any thread may free any piece. Pages come from the global allocator, and go back when all
//! their pieces are free.
//!
//! **Invariant:** nothing small is allocated in here, so the global allocator may be built on this crate.
#![allow(unsafe_code)]

mod arena;
mod cache;
mod list;
mod page;

use std::alloc::Layout;

pub use arena::unused_bytes;
pub use cache::{allocate, free};

/// The largest piece.
pub const BYTES_MAX: usize = 128;
/// A free piece holds an address.
const BYTES_MIN: usize = 8;
const STEP: usize = 2;
const CLASSES: usize = BYTES_MAX / STEP;

/// A size of pieces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Class(usize);

impl Class {
    /// The class whose pieces have this size and alignment, if there is one.
    #[inline]
    pub fn of(layout: Layout) -> Option<Class> {
        // A piece is aligned to what divides both its size and that of a page's header.
        let step = if layout.align() == STEP { STEP } else { layout.align().max(BYTES_MIN) };
        let bytes = (layout.size() + step - 1) & !(step - 1);
        let fits = (1..=BYTES_MAX).contains(&bytes) && layout.align() <= page::HEADER_BYTES;
        fits.then(|| Class(bytes.max(BYTES_MIN) / STEP - 1))
    }

    /// The size of its pieces.
    #[inline]
    pub fn bytes(self) -> usize {
        (self.0 + 1) * STEP
    }
}

#[cfg(test)]
mod tests;
