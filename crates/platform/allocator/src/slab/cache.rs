//! Per-thread caches of free blocks.

use std::cell::Cell;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::arena::{self, ARENAS};
use super::list::FreeList;
use super::{CLASSES, SizeClass};

/// Number of blocks moved between a cache and an arena at a time.
const BATCH: usize = 32;

struct Cache {
    lists: [Cell<FreeList>; CLASSES],
    arena: Cell<Option<usize>>,
    /// Maximum length of each list.
    capacity: Cell<usize>,
}

thread_local! {
    static CACHE: Cache = const {
        Cache {
            lists: [const { Cell::new(FreeList::EMPTY) }; CLASSES],
            arena: Cell::new(None),
            capacity: Cell::new(2 * BATCH),
        }
    };
}

/// Allocates a block of this class. Returns `None` if out of memory.
#[inline]
pub(crate) fn allocate(class: SizeClass) -> Option<NonNull<u8>> {
    let cached = CACHE.try_with(|cache| {
        let mut list = cache.lists[class.0].get();
        let block = list.pop()?;
        cache.lists[class.0].set(list);
        Some(block)
    });
    cached.ok().flatten().or_else(|| refill(class))
}

#[cold]
fn refill(class: SizeClass) -> Option<NonNull<u8>> {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    let result = CACHE.try_with(|cache| {
        let arena =
            cache.arena.get().unwrap_or_else(|| THREADS.fetch_add(1, Ordering::Relaxed) % ARENAS);
        cache.arena.set(Some(arena));
        let mut list = arena::take(arena, class, cache.capacity.get().clamp(1, BATCH));
        let block = list.pop();
        cache.lists[class.0].set(list);
        block
    });
    // The cache is already destroyed during thread exit.
    result.unwrap_or_else(|_| arena::take(0, class, 1).pop())
}

/// Frees a block.
///
/// # Safety
/// The block must come from [`allocate`] with this class and not be used again.
#[inline]
pub(crate) unsafe fn free(block: NonNull<u8>, class: SizeClass) {
    let cached = CACHE.try_with(|cache| {
        let mut list = cache.lists[class.0].get();
        let has_capacity = list.len() < cache.capacity.get();
        if has_capacity {
            // SAFETY: guaranteed by the caller.
            unsafe { list.push(block) };
            cache.lists[class.0].set(list);
        }
        has_capacity
    });
    if cached != Ok(true) {
        // SAFETY: guaranteed by the caller.
        unsafe { flush(block, class) };
    }
}

/// Returns the block and a batch of cached blocks to their pages.
///
/// # Safety
/// As for [`free`].
#[cold]
unsafe fn flush(block: NonNull<u8>, class: SizeClass) {
    let mut list = CACHE.try_with(|cache| cache.lists[class.0].get()).unwrap_or(FreeList::EMPTY);
    // SAFETY: guaranteed by the caller; the list's other blocks have the same class.
    unsafe {
        list.push(block);
        arena::put_back(&mut list, class, BATCH + 1);
    }
    // If the cache is gone, the list is now empty, so nothing leaks.
    let _result = CACHE.try_with(|cache| cache.lists[class.0].set(list));
}

/// Makes the calling thread allocate from pages, and free to them, directly.
pub(crate) fn disable_cache() {
    CACHE.with(|cache| {
        cache.capacity.set(0);
        cache.clear();
    });
}

/// Returns the calling thread's cached blocks to their pages.
pub(crate) fn flush_cache() {
    CACHE.with(Cache::clear);
}

/// See [`crate::prepare_move`].
///
/// # Safety
/// The block must be allocated, and of this class.
pub(crate) unsafe fn prepare_move(block: NonNull<u8>, class: SizeClass) -> bool {
    // SAFETY: guaranteed by the caller.
    let Some(arena) = (unsafe { arena::arena_if_sparse(block, class) }) else { return false };
    CACHE.with(|cache| cache.arena.set(Some(arena)));
    true
}

impl Cache {
    fn clear(&self) {
        for (class, list) in self.lists.iter().enumerate() {
            let mut blocks = list.replace(FreeList::EMPTY);
            // SAFETY: each list holds only blocks of its class.
            unsafe { arena::put_back(&mut blocks, SizeClass(class), usize::MAX) };
        }
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.clear();
    }
}
