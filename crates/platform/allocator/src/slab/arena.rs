//! Arenas own the pages. Each has a separately locked bin per size class.

use std::ptr::NonNull;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::list::FreeList;
use super::page::{PAGE_BYTES, Page};
use super::{CLASSES, SizeClass};

/// Number of arenas. Threads are assigned round-robin.
pub(super) const ARENAS: usize = 16;

/// Padded to a cache line to avoid false sharing.
#[repr(align(64))]
struct PaddedBin(Mutex<Bin>);

static BINS: [[PaddedBin; CLASSES]; ARENAS] =
    [const { [const { PaddedBin(Mutex::new(Bin::EMPTY)) }; CLASSES] }; ARENAS];

/// The non-full pages of one size class in one arena. Blocks are allocated from the first page. A
/// page that stops being full is appended, which gives it time to drain.
struct Bin {
    first: Option<Page>,
    last: Option<Page>,
    /// Unallocated bytes in all of the bin's pages, including full ones.
    unused_bytes: usize,
}

fn lock(bin: &'static PaddedBin) -> MutexGuard<'static, Bin> {
    bin.0.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Unallocated bytes in all pages. Excludes the few blocks in thread caches.
#[cfg(test)]
pub(super) fn unused_bytes() -> usize {
    BINS.as_flattened().iter().map(|bin| lock(bin).unused_bytes).sum()
}

/// Returns the block's arena if its page is sparse and is not the one being filled.
///
/// # Safety
/// The block must be allocated, and of this class.
pub(super) unsafe fn arena_if_sparse(block: NonNull<u8>, class: SizeClass) -> Option<usize> {
    // SAFETY: guaranteed by the caller; the page's state is read under its bin's lock.
    unsafe {
        let (page, arena) = Page::of(block);
        let bin = lock(&BINS[arena][class.0]);
        (bin.first != Some(page) && page.state().is_sparse(class)).then_some(arena)
    }
}

/// Allocates `count` blocks, or fewer if memory runs out.
pub(super) fn take(arena: usize, class: SizeClass, count: usize) -> FreeList {
    let mut bin = lock(&BINS[arena][class.0]);
    let mut blocks = FreeList::EMPTY;
    while blocks.len() < count
        && let Some(block) = bin.take(arena, class)
    {
        // SAFETY: the block was just taken from its page, so it is in no list.
        unsafe { blocks.push(block) };
    }
    blocks
}

/// Returns up to `count` blocks to their pages.
///
/// # Safety
/// All blocks must be of this class.
pub(super) unsafe fn put_back(blocks: &mut FreeList, class: SizeClass, count: usize) {
    let mut held: Option<(usize, MutexGuard<'static, Bin>)> = None;
    for block in std::iter::from_fn(|| blocks.pop()).take(count) {
        // SAFETY: the block has not been returned to its page yet.
        let (page, arena) = unsafe { Page::of(block) };
        // Hold at most one bin lock at a time.
        held.take_if(|(held_arena, _)| *held_arena != arena);
        let (_, bin) = held.get_or_insert_with(|| (arena, lock(&BINS[arena][class.0])));
        // SAFETY: the block belongs to `page`, and `page` to `bin`.
        unsafe { bin.put_back(page, block, class) };
    }
}

/// Shrinks the page that each bin is filling.
pub(crate) fn trim() {
    for bins in &BINS {
        for (class, bin) in bins.iter().enumerate() {
            lock(bin).trim(SizeClass(class));
        }
    }
}

// Access to a `Bin` implies holding its lock, which also guards its pages' headers.
impl Bin {
    const EMPTY: Bin = Bin { first: None, last: None, unused_bytes: 0 };

    fn take(&mut self, arena: usize, class: SizeClass) -> Option<NonNull<u8>> {
        if self.first.is_none() {
            // SAFETY: a new page is in no list.
            unsafe { self.link(Page::new(arena)?) };
            self.unused_bytes += PAGE_BYTES;
        }
        let page = self.first?;
        // SAFETY: the page is in this bin's list.
        unsafe {
            let block = page.take(class)?;
            if page.state().is_full(class) {
                self.unlink(page);
            }
            self.unused_bytes -= class.bytes();
            Some(block)
        }
    }

    /// # Safety
    /// The page must belong to this bin. The block must belong to the page and be unused.
    unsafe fn put_back(&mut self, page: Page, block: NonNull<u8>, class: SizeClass) {
        self.unused_bytes += class.bytes();
        // SAFETY: guaranteed by the caller. A page is in the list if and only if it is not full.
        unsafe {
            if page.state().is_full(class) {
                self.link(page);
            }
            page.put_back(block);
            // Keep the last page, or alternately allocating and freeing one block would thrash
            // pages.
            if page.state().is_unused() && self.first != self.last {
                self.release(page);
            }
        }
    }

    fn trim(&mut self, class: SizeClass) {
        // SAFETY: the first page is in this bin's list.
        unsafe {
            if let Some(page) = self.first.filter(|page| page.state().is_unused()) {
                self.release(page);
            }
            if let Some(page) = self.first {
                page.trim(class);
            }
        }
    }

    /// # Safety
    /// The page must be in this bin's list, and all its blocks must be free.
    unsafe fn release(&mut self, page: Page) {
        // SAFETY: guaranteed by the caller.
        unsafe {
            self.unlink(page);
            page.release();
        }
        self.unused_bytes -= PAGE_BYTES;
    }

    /// # Safety
    /// The page must belong to this bin and not be in its list.
    unsafe fn link(&mut self, page: Page) {
        // SAFETY: guaranteed by the caller; `last` is a different page.
        unsafe {
            let state = page.state();
            state.previous = self.last;
            state.next = None;
            match self.last.replace(page) {
                Some(last) => last.state().next = Some(page),
                None => self.first = Some(page),
            }
        }
    }

    /// # Safety
    /// The page is in this bin's list.
    unsafe fn unlink(&mut self, page: Page) {
        // SAFETY: the caller guarantees that the page is in the list, so its neighbours are too.
        unsafe {
            let previous = page.state().previous;
            let next = page.state().next;
            match previous {
                Some(previous) => previous.state().next = next,
                None => self.first = next,
            }
            match next {
                Some(next) => next.state().previous = previous,
                None => self.last = previous,
            }
        }
    }
}
