//! A page: a header, then pieces of one class. It is aligned to its size, so a piece's address tells its page.

use std::alloc::{Layout, alloc, dealloc};
use std::ptr::NonNull;

use crate::Class;
use crate::list::FreeList;

/// A page goes back only when all its pieces are free, so it is small. Its header and what the other allocator keeps
/// about it are still less than a hundredth.
pub(crate) const PAGE_BYTES: usize = 32 << 10;
pub(crate) const HEADER_BYTES: usize = 64;
const LAYOUT: Layout = match Layout::from_size_align(PAGE_BYTES, PAGE_BYTES) {
    Ok(layout) => layout,
    Err(_) => panic!("the size of a page is a power of two"),
};

struct Header {
    /// Never changes, so it is read without a lock.
    arena: usize,
    locked: Locked,
}

const _: () = assert!(size_of::<Header>() <= HEADER_BYTES);

/// The part of a header that belongs to whoever holds the lock of the page's bin.
pub(crate) struct Locked {
    free: FreeList,
    /// From here on the page has never been used. The system need not back that part yet.
    fresh: u32,
    used: u32,
    /// Neighbours among the pages that have room.
    pub(crate) previous: Option<Page>,
    pub(crate) next: Option<Page>,
}

/// The address of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Page(NonNull<Header>);

// SAFETY: a page belongs to no thread; what changes in it is guarded by its bin's lock.
unsafe impl Send for Page {}

impl Page {
    /// A page of free pieces; `None` if there is no memory.
    pub(crate) fn new(arena: usize) -> Option<Page> {
        // SAFETY: the size is not zero.
        let header = NonNull::new(unsafe { alloc(LAYOUT) })?.cast::<Header>();
        // Pieces come back from their users with a right to themselves only.
        header.expose_provenance();
        let fresh = HEADER_BYTES as u32;
        let locked = Locked { free: FreeList::EMPTY, fresh, used: 0, previous: None, next: None };
        // SAFETY: the page is ours, large enough and aligned.
        unsafe { header.write(Header { arena, locked }) };
        Some(Page(header))
    }

    /// The page of a piece, and its arena.
    ///
    /// # Safety
    /// The piece was taken from a page and has not been put back.
    pub(crate) unsafe fn of(piece: NonNull<u8>) -> (Page, usize) {
        let address = piece.addr().get() & !(PAGE_BYTES - 1);
        let header = std::ptr::with_exposed_provenance_mut::<Header>(address);
        // SAFETY: the piece keeps its page alive.
        unsafe { (Page(NonNull::new_unchecked(header)), (*header).arena) }
    }

    /// # Safety
    /// The page lives, the caller holds the lock of its bin, and has no other reference to this part.
    pub(crate) unsafe fn locked<'a>(self) -> &'a mut Locked {
        // SAFETY: as the caller promises.
        unsafe { &mut (*self.0.as_ptr()).locked }
    }

    /// A free piece, if it has one.
    ///
    /// # Safety
    /// As for [`Page::locked`], and its pieces are of this class.
    pub(crate) unsafe fn take(self, class: Class) -> Option<NonNull<u8>> {
        // SAFETY: as the caller promises.
        let locked = unsafe { self.locked() };
        if locked.is_full(class) {
            return None;
        }
        locked.used += 1;
        locked.free.pop().or_else(|| {
            // SAFETY: a page that is not full and has no free piece in its list has a fresh one.
            let piece = unsafe { self.0.cast::<u8>().add(locked.fresh as usize) };
            locked.fresh += class.bytes() as u32;
            Some(piece)
        })
    }

    /// # Safety
    /// As for [`Page::locked`], and the piece was taken from this page and is not used any more.
    pub(crate) unsafe fn put_back(self, piece: NonNull<u8>) {
        // SAFETY: as the caller promises.
        unsafe {
            let locked = self.locked();
            locked.free.push(piece);
            locked.used -= 1;
        }
    }

    /// # Safety
    /// All its pieces are free, and nothing refers to it.
    pub(crate) unsafe fn release(self) {
        // SAFETY: `new` has allocated it so.
        unsafe { dealloc(self.0.as_ptr().cast(), LAYOUT) };
    }
}

impl Locked {
    pub(crate) fn is_full(&self, class: Class) -> bool {
        self.free.len() == 0 && self.fresh as usize + class.bytes() > PAGE_BYTES
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.used == 0
    }
}
