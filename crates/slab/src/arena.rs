//! Arenas own the pages. Each has a bin for each class, with a lock of its own.

use std::ptr::NonNull;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::list::FreeList;
use crate::page::{PAGE_BYTES, Page};
use crate::{CLASSES, Class};

/// Threads are dealt out to so many.
pub(crate) const ARENAS: usize = 16;

/// A cache line for each: neighbours belong to other threads.
#[repr(align(64))]
struct Padded(Mutex<Bin>);

static BINS: [[Padded; CLASSES]; ARENAS] =
    [const { [const { Padded(Mutex::new(Bin::EMPTY)) }; CLASSES] }; ARENAS];

/// The pages of one class in one arena that have room. Pieces are taken from the first. A page that gets room goes
/// last, so it has time to become empty.
struct Bin {
    first: Option<Page>,
    last: Option<Page>,
    /// Of all its pages, full ones too: what is not in pieces that have been taken.
    unused_bytes: usize,
}

fn lock(bin: &'static Padded) -> MutexGuard<'static, Bin> {
    bin.0.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Bytes of pages that hold nothing. Pieces in the caches of threads do not count: they are few.
pub fn unused_bytes() -> usize {
    BINS.as_flattened().iter().map(|bin| lock(bin).unused_bytes).sum()
}

/// So many free pieces; fewer if memory runs out.
pub(crate) fn take(arena: usize, class: Class, count: usize) -> FreeList {
    let (mut bin, mut pieces) = (lock(&BINS[arena][class.0]), FreeList::EMPTY);
    while pieces.len() < count
        && let Some(piece) = bin.take(arena, class)
    {
        // SAFETY: it has just left its page.
        unsafe { pieces.push(piece) };
    }
    pieces
}

/// Moves up to so many pieces back to their pages.
///
/// # Safety
/// They are of this class.
pub(crate) unsafe fn put_back(pieces: &mut FreeList, class: Class, count: usize) {
    let mut held: Option<(usize, MutexGuard<'static, Bin>)> = None;
    for piece in std::iter::from_fn(|| pieces.pop()).take(count) {
        // SAFETY: it has not been put back yet.
        let (page, arena) = unsafe { Page::of(piece) };
        // One lock at a time.
        held.take_if(|(locked, _)| *locked != arena);
        let (_, bin) = held.get_or_insert_with(|| (arena, lock(&BINS[arena][class.0])));
        // SAFETY: this is its page, and this the page's bin.
        unsafe { bin.put_back(page, piece, class) };
    }
}

// Whoever has a bin holds its lock. That is what the headers of its pages ask for.
impl Bin {
    const EMPTY: Bin = Bin { first: None, last: None, unused_bytes: 0 };

    fn take(&mut self, arena: usize, class: Class) -> Option<NonNull<u8>> {
        if self.first.is_none() {
            // SAFETY: a new page is in no list.
            unsafe { self.link(Page::new(arena)?) };
            self.unused_bytes += PAGE_BYTES;
        }
        let page = self.first?;
        // SAFETY: the page is in this bin's list.
        unsafe {
            let piece = page.take(class)?;
            if page.locked().is_full(class) {
                self.unlink(page);
            }
            self.unused_bytes -= class.bytes();
            Some(piece)
        }
    }

    /// # Safety
    /// The page is this bin's, and the piece is that page's and not used any more.
    unsafe fn put_back(&mut self, page: Page, piece: NonNull<u8>, class: Class) {
        self.unused_bytes += class.bytes();
        // SAFETY: as the caller promises. Exactly the pages that are not full are in the list.
        unsafe {
            if page.locked().is_full(class) {
                self.link(page);
            }
            page.put_back(piece);
            // The only one stays, or a piece that comes and goes would take a page with it each time.
            if page.locked().is_unused() && self.first != self.last {
                self.unlink(page);
                page.release();
                self.unused_bytes -= PAGE_BYTES;
            }
        }
    }

    /// # Safety
    /// The page is this bin's, and not in its list.
    unsafe fn link(&mut self, page: Page) {
        // SAFETY: as the caller promises; the last one is another page.
        unsafe {
            let locked = page.locked();
            (locked.previous, locked.next) = (self.last, None);
            match self.last.replace(page) {
                Some(last) => last.locked().next = Some(page),
                None => self.first = Some(page),
            }
        }
    }

    /// # Safety
    /// The page is in this bin's list.
    unsafe fn unlink(&mut self, page: Page) {
        // SAFETY: as the caller promises; so are its neighbours.
        unsafe {
            let (previous, next) = (page.locked().previous, page.locked().next);
            match previous {
                Some(previous) => previous.locked().next = next,
                None => self.first = next,
            }
            match next {
                Some(next) => next.locked().previous = previous,
                None => self.last = previous,
            }
        }
    }
}
