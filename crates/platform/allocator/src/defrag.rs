//! Support for a defragmentation thread, which moves data by copying it to a new allocation.
//!
//! Both allocators fill one page at a time. Moving every block out of the other partly used pages
//! therefore fills some pages and empties the rest, without using more memory in between.

use std::alloc::Layout;
use std::ptr::NonNull;

use crate::jemalloc;
use crate::slab::{self, SizeClass};

/// Whether a page has enough free blocks to be worth emptying.
pub(crate) fn is_sparse(free_blocks: usize, blocks: usize) -> bool {
    free_blocks * 32 > blocks
}

/// Makes the calling thread bypass its caches, which would hand out the blocks that it just freed.
pub fn disable_thread_caches() {
    slab::disable_cache();
    jemalloc::disable_thread_cache();
}

/// Empties the calling thread's caches. A cached block keeps its whole page allocated.
pub fn flush_thread_caches() {
    slab::flush_cache();
    jemalloc::flush_thread_cache();
}

/// Returns unused memory to the OS, including the calling thread's caches and the free end of each
/// page that is being filled. There is such a page for every size class of every arena, and moving
/// data does not empty it.
pub fn trim() {
    slab::flush_cache();
    slab::trim();
    // Pages that were just released are in this cache.
    jemalloc::flush_thread_cache();
    jemalloc::purge();
}

/// Returns whether moving this allocation reduces fragmentation. If so, the calling thread's next
/// allocations come from the same arena.
///
/// # Safety
/// `memory` must be a live allocation of [`Allocator`](crate::Allocator) with this layout.
pub unsafe fn prepare_move(memory: NonNull<u8>, layout: Layout) -> bool {
    // SAFETY: guaranteed by the caller; the layout determines the owning allocator.
    unsafe {
        match SizeClass::of(layout) {
            Some(class) => slab::prepare_move(memory, class),
            None => jemalloc::prepare_move(memory),
        }
    }
}
