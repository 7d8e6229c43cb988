//! The free pieces that a thread keeps at hand.

use std::cell::{Cell, OnceCell};
use std::ptr::NonNull;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::arena::{self, ARENAS};
use crate::list::FreeList;
use crate::{CLASSES, Class};

/// Pieces that come from an arena at once, or go back.
const BATCH: usize = 32;

struct Cache {
    lists: [Cell<FreeList>; CLASSES],
    arena: OnceCell<usize>,
}

thread_local! {
    static CACHE: Cache = const {
        Cache { lists: [const { Cell::new(FreeList::EMPTY) }; CLASSES], arena: OnceCell::new() }
    };
}

/// A piece of this class; `None` if there is no memory.
#[inline]
pub fn allocate(class: Class) -> Option<NonNull<u8>> {
    let cached = CACHE.try_with(|cache| {
        let mut list = cache.lists[class.0].get();
        let piece = list.pop()?;
        cache.lists[class.0].set(list);
        Some(piece)
    });
    cached.ok().flatten().or_else(|| refill(class))
}

#[cold]
fn refill(class: Class) -> Option<NonNull<u8>> {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    let filled = CACHE.try_with(|cache| {
        let arena = cache.arena.get_or_init(|| THREADS.fetch_add(1, Ordering::Relaxed) % ARENAS);
        let mut list = arena::take(*arena, class, BATCH);
        let piece = list.pop();
        cache.lists[class.0].set(list);
        piece
    });
    // A thread that ends has no cache any more.
    filled.unwrap_or_else(|_| arena::take(0, class, 1).pop())
}

/// Gives a piece back.
///
/// # Safety
/// [`allocate`] gave it for this class, and it is not used any more.
#[inline]
pub unsafe fn free(piece: NonNull<u8>, class: Class) {
    let cached = CACHE.try_with(|cache| {
        let mut list = cache.lists[class.0].get();
        let has_room = list.len() < 2 * BATCH;
        if has_room {
            // SAFETY: as the caller promises.
            unsafe { list.push(piece) };
            cache.lists[class.0].set(list);
        }
        has_room
    });
    if cached != Ok(true) {
        // SAFETY: as the caller promises.
        unsafe { overflow(piece, class) };
    }
}

/// Puts the piece back into its page, with a batch of the cached ones.
///
/// # Safety
/// As for [`free`].
#[cold]
unsafe fn overflow(piece: NonNull<u8>, class: Class) {
    let mut list = CACHE.try_with(|cache| cache.lists[class.0].get()).unwrap_or(FreeList::EMPTY);
    // SAFETY: as the caller promises; the others in the list are of its class.
    unsafe {
        list.push(piece);
        arena::put_back(&mut list, class, BATCH + 1);
    }
    // Without a cache nothing is left.
    let _kept = CACHE.try_with(|cache| cache.lists[class.0].set(list));
}

impl Drop for Cache {
    fn drop(&mut self) {
        for (class, list) in self.lists.iter_mut().enumerate() {
            // SAFETY: each list has the pieces of its class.
            unsafe { arena::put_back(list.get_mut(), Class(class), usize::MAX) };
        }
    }
}
