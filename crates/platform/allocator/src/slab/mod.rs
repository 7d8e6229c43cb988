//! A slab allocator for small blocks with fine-grained size classes, layered on jemalloc.
//!
//! Most keyspace entries are small, and common allocators round sizes to multiples of 16 bytes or
//! more. jemalloc supports 8, but only with a build option that `cargo install` does not set. Here
//! size classes are 8 bytes apart, or 2 for allocations with exactly that alignment, such as short
//! strings. Growable byte buffers are better served by fewer classes.
//!
//! A thread allocates from its own cache without locking. Caches refill from and flush to arenas in
//! batches. Any thread may free any block. Pages come from jemalloc and are released
//! when all their blocks are free.

mod arena;
mod cache;
mod list;
mod page;

use std::alloc::Layout;

pub(crate) use arena::trim;
pub(crate) use cache::{allocate, disable_cache, flush_cache, free, prepare_move};

/// Maximum block size.
const BYTES_MAX: usize = 128;
/// Minimum block size: a free block stores a pointer.
const BYTES_MIN: usize = 8;
const STEP: usize = 2;
const CLASSES: usize = BYTES_MAX / STEP;

/// A size class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SizeClass(usize);

impl SizeClass {
    /// The size class for `layout`, if any.
    #[inline]
    pub(crate) fn of(layout: Layout) -> Option<SizeClass> {
        // A block is aligned to any common divisor of its size and the page header's size.
        let step = if layout.align() == STEP { STEP } else { layout.align().max(BYTES_MIN) };
        let bytes = (layout.size() + step - 1) & !(step - 1);
        let fits = (1..=BYTES_MAX).contains(&bytes) && layout.align() <= page::HEADER_BYTES;
        fits.then(|| SizeClass(bytes.max(BYTES_MIN) / STEP - 1))
    }

    /// The block size.
    #[inline]
    pub(crate) fn bytes(self) -> usize {
        (self.0 + 1) * STEP
    }
}

#[cfg(test)]
mod tests;
