//! A page: a header followed by blocks of one class. Pages are aligned to their size, so masking a
//! block's address gives its page.

use std::alloc::{GlobalAlloc, Layout};
use std::ptr::NonNull;

use tikv_jemallocator::Jemalloc;

use super::list::FreeList;
use super::{BYTES_MIN, SizeClass};

/// Small, because a page is released only when all its blocks are free. The header and the backing
/// allocator's metadata still cost under 1 %.
pub(super) const PAGE_BYTES: usize = 32 << 10;
pub(super) const HEADER_BYTES: usize = 64;
const LAYOUT: Layout = match Layout::from_size_align(PAGE_BYTES, PAGE_BYTES) {
    Ok(layout) => layout,
    Err(_) => panic!("the size of a page is a power of two"),
};

struct Header {
    /// Never changes, so it is read without a lock.
    arena: usize,
    state: PageState,
}

const _: () = assert!(size_of::<Header>() <= HEADER_BYTES);

/// The header fields guarded by the bin's lock.
pub(super) struct PageState {
    free: FreeList,
    /// Offset of the page's tail, whose blocks are free but not in the list.
    bump_offset: u32,
    /// End of the resident memory after the last trim; `bump_offset` may have passed it since. A
    /// new page may be recycled memory, so it counts as fully resident.
    resident_end: u32,
    used_blocks: u32,
    /// Links in the bin's list of non-full pages.
    pub(super) previous: Option<Page>,
    pub(super) next: Option<Page>,
}

/// The address of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Page(NonNull<Header>);

// SAFETY: a page is not tied to a thread, and its mutable state is guarded by its bin's lock.
unsafe impl Send for Page {}

impl Page {
    /// Allocates an empty page. Returns `None` if out of memory.
    pub(super) fn new(arena: usize) -> Option<Page> {
        // SAFETY: the size is not zero.
        let header = NonNull::new(unsafe { Jemalloc.alloc(LAYOUT) })?.cast::<Header>();
        // A freed pointer may have provenance only for its own block, so expose the page's.
        header.expose_provenance();
        let bump_offset = HEADER_BYTES as u32;
        let state = PageState {
            free: FreeList::EMPTY,
            bump_offset,
            resident_end: PAGE_BYTES as u32,
            used_blocks: 0,
            previous: None,
            next: None,
        };
        // SAFETY: the page was just allocated, with sufficient size and alignment.
        unsafe { header.write(Header { arena, state }) };
        Some(Page(header))
    }

    /// Returns a block's page and arena.
    ///
    /// # Safety
    /// The block must have been taken from a page and not yet returned.
    pub(super) unsafe fn of(block: NonNull<u8>) -> (Page, usize) {
        let address = block.addr().get() & !(PAGE_BYTES - 1);
        let header = std::ptr::with_exposed_provenance_mut::<Header>(address);
        // SAFETY: an allocated block keeps its page alive.
        unsafe { (Page(NonNull::new_unchecked(header)), (*header).arena) }
    }

    /// # Safety
    /// The page must be live. The caller must hold its bin's lock and have no other reference to
    /// this state.
    pub(super) unsafe fn state<'a>(self) -> &'a mut PageState {
        // SAFETY: guaranteed by the caller.
        unsafe { &mut (*self.0.as_ptr()).state }
    }

    /// Takes a free block, if any.
    ///
    /// # Safety
    /// As for [`Page::state`]; `class` must be the page's class.
    pub(super) unsafe fn take(self, class: SizeClass) -> Option<NonNull<u8>> {
        // SAFETY: guaranteed by the caller.
        let state = unsafe { self.state() };
        if state.is_full(class) {
            return None;
        }
        state.used_blocks += 1;
        state.free.pop().or_else(|| {
            // SAFETY: a non-full page with an empty free list has a block in its tail.
            let block = unsafe { self.0.cast::<u8>().add(state.bump_offset as usize) };
            state.bump_offset += class.bytes() as u32;
            Some(block)
        })
    }

    /// # Safety
    /// As for [`Page::state`]; the block must come from this page and not be used again.
    pub(super) unsafe fn put_back(self, block: NonNull<u8>) {
        // SAFETY: guaranteed by the caller.
        unsafe {
            let state = self.state();
            state.free.push(block);
            state.used_blocks -= 1;
        }
    }

    /// Returns the memory after the last used block to the OS.
    ///
    /// # Safety
    /// As for [`Page::state`]; `class` must be the page's class.
    pub(super) unsafe fn trim(self, class: SizeClass) {
        // SAFETY: guaranteed by the caller. The discarded range is within the page and its tail,
        // which holds no data.
        unsafe {
            let os_page_bytes = libc::sysconf(libc::_SC_PAGESIZE) as u32;
            let state = self.state();
            let old_end = state.resident_end.max(state.bump_offset);
            self.extend_tail(state, class);
            state.resident_end = state.bump_offset.next_multiple_of(os_page_bytes);
            if state.resident_end < old_end {
                let start = state.resident_end as usize;
                // On failure the memory stays resident, which is harmless.
                libc::madvise(
                    self.0.byte_add(start).as_ptr().cast(),
                    PAGE_BYTES - start,
                    libc::MADV_DONTNEED,
                );
            }
        }
    }

    /// Moves the free blocks after the last used one from the list to the tail, and sorts the rest
    /// so that the lowest is used first.
    ///
    /// # Safety
    /// `state` and `class` must be this page's.
    unsafe fn extend_tail(self, state: &mut PageState, class: SizeClass) {
        let index_of = |offset: usize| (offset - HEADER_BYTES) / class.bytes();
        let mut is_free = [false; PAGE_BYTES / BYTES_MIN];
        while let Some(block) = state.free.pop() {
            is_free[index_of(block.addr().get() % PAGE_BYTES)] = true;
        }
        let is_free = &is_free[..index_of(state.bump_offset as usize)];
        let kept = is_free.iter().rposition(|is_free| !is_free).map_or(0, |last| last + 1);
        let offset_of = |index: usize| HEADER_BYTES + index * class.bytes();
        state.bump_offset = offset_of(kept) as u32;
        for index in (0..kept).rev().filter(|index| is_free[*index]) {
            // SAFETY: the block is within the page, and was just taken from the list.
            unsafe { state.free.push(self.0.cast::<u8>().add(offset_of(index))) };
        }
    }

    /// # Safety
    /// All blocks must be free, and no reference to the page may remain.
    pub(super) unsafe fn release(self) {
        // SAFETY: `new` allocated the page with this layout.
        unsafe { Jemalloc.dealloc(self.0.as_ptr().cast(), LAYOUT) };
    }
}

impl PageState {
    pub(super) fn is_full(&self, class: SizeClass) -> bool {
        self.free.len() == 0 && self.bump_offset as usize + class.bytes() > PAGE_BYTES
    }

    pub(super) fn is_sparse(&self, class: SizeClass) -> bool {
        let blocks = (PAGE_BYTES - HEADER_BYTES) / class.bytes();
        crate::defrag::is_sparse(blocks - self.used_blocks as usize, blocks)
    }

    pub(super) fn is_unused(&self) -> bool {
        self.used_blocks == 0
    }
}
