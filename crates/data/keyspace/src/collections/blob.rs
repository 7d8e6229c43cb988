//! A growable byte buffer behind a thin pointer, used to store small collections.
//!
//! ```text
//! length (4) | bytes …
//! ```
//!
//! The allocation is always exactly the allocator's size class for the length, so no capacity is
//! stored and no slack is wasted. Size classes are spaced widely enough that repeated appends are
//! not quadratic. An empty blob does not allocate.
//!
//! The pointer's three low bits are reserved for the owner's tag ([`OneOf`](super::one_of::OneOf)).
//! A blob borrowed from such an owner must be modified in place: replacing it would lose the tag.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

use slotward_types::{Defrag, Relocate};

use super::intset::IntSet;
use super::one_of::{TAG_ALIGN, Taggable};
use super::pack::Pack;
use crate::entry::round_up;

const HEADER_BYTES: usize = 4;
const ALIGN: usize = TAG_ALIGN;
/// Maximum length in bytes.
const BYTES_MAX: usize = u32::MAX as usize - 4096;

/// The zero-length header shared by all empty blobs.
static EMPTY: u64 = 0;
const _: () = assert!(align_of::<u64>() >= ALIGN && size_of::<u64>() >= HEADER_BYTES);

/// Growable bytes behind one pointer.
#[repr(transparent)]
pub(crate) struct Blob {
    word: NonNull<u8>,
    owns: PhantomData<Box<[u8]>>,
}

// SAFETY: a blob owns its allocation, which holds plain bytes. The shared `EMPTY` is never written.
unsafe impl Send for Blob {}
// SAFETY: shared references only allow reads.
unsafe impl Sync for Blob {}

impl Blob {
    /// Creates an empty blob.
    pub(crate) const fn new() -> Blob {
        let at = (&raw const EMPTY).cast_mut().cast();
        // SAFETY: a static is not at address zero.
        Blob { word: unsafe { NonNull::new_unchecked(at) }, owns: PhantomData }
    }

    /// A copy of these bytes.
    ///
    /// # Panics
    /// If the length is close to 4 GiB or more. Callers enforce much lower limits.
    pub(crate) fn copy_of(bytes: &[u8]) -> Blob {
        let mut blob = Blob::new();
        blob.resize(bytes.len());
        blob.copy_from_slice(bytes);
        blob
    }

    /// Allocation size in bytes.
    pub(crate) fn allocated_bytes(&self) -> usize {
        size_class(self.len())
    }

    /// Resizes to `len` bytes, zero-filling new bytes and releasing excess memory.
    pub(crate) fn resize(&mut self, len: usize) {
        assert!(len <= BYTES_MAX, "packed collection too large: {len} bytes");
        let old = self.len();
        let from = size_class(old);
        let to = size_class(len);
        if from != to {
            self.reallocate(from, to);
        }
        if to == 0 {
            return;
        }
        if len > old {
            // SAFETY: in bounds, because the size class holds `len` bytes.
            unsafe { self.content().add(old).write_bytes(0, len - old) };
        }
        // SAFETY: the allocation begins with the length.
        unsafe { self.address().cast::<u32>().write(len as u32) };
    }

    #[inline]
    fn tag(&self) -> usize {
        self.word.addr().get() % TAG_ALIGN
    }

    /// The untagged pointer to the allocation.
    #[inline]
    fn address(&self) -> *mut u8 {
        self.word.as_ptr().map_addr(|address| address & !(TAG_ALIGN - 1))
    }

    #[inline]
    fn content(&self) -> *mut u8 {
        // SAFETY: both an allocation and `EMPTY` begin with a header.
        unsafe { self.address().add(HEADER_BYTES) }
    }

    /// Reallocates from one size class to another; 0 means no allocation.
    fn reallocate(&mut self, from: usize, to: usize) {
        let tag = self.tag();
        if to == 0 {
            // SAFETY: the pointer was allocated with this size class.
            unsafe { dealloc(self.address(), layout(from)) };
            self.word = Blob::new().word;
        } else {
            let new = layout(to);
            // SAFETY: the current allocation has size class `from`, and the new size is nonzero.
            let new_ptr = unsafe {
                if from == 0 { alloc(new) } else { realloc(self.address(), layout(from), to) }
            };
            let Some(at) = NonNull::new(new_ptr) else { handle_alloc_error(new) };
            self.word = at;
        }
        self.word = self.word.map_addr(|address| address | tag);
    }
}

/// Size class for a blob of `len` bytes, including the header.
#[inline]
const fn size_class(len: usize) -> usize {
    if len == 0 { 0 } else { round_up(HEADER_BYTES + len) }
}

fn layout(class: usize) -> Layout {
    Layout::from_size_align(class, ALIGN).expect("size fits in isize")
}

/// Lets transparent wrappers of a blob be variants of a [`OneOf`](super::one_of::OneOf).
macro_rules! impl_taggable {
    ($($name:ty),*) => {$(
        const _: () = assert!(size_of::<$name>() == size_of::<Blob>());

        // SAFETY: the type is just a blob pointer, aligned to `TAG_ALIGN`, and a blob ignores the
        // tag bits.
        unsafe impl Taggable for $name {
            type Ref<'a> = &'a $name;
            type Mut<'a> = &'a mut $name;

            #[inline]
            fn into_word(self) -> NonNull<u8> {
                let whole = ManuallyDrop::new(self);
                // SAFETY: the type has the layout of its word, and `self` is not used again.
                unsafe { (&raw const whole).cast::<NonNull<u8>>().read() }
            }

            #[inline]
            unsafe fn from_word(word: NonNull<u8>) -> Self {
                // SAFETY: the type has the layout of its word, and the caller transfers ownership.
                unsafe { (&raw const word).cast::<$name>().read() }
            }

            #[inline]
            unsafe fn lend(word: &NonNull<u8>) -> &$name {
                // SAFETY: the type has the layout of its word.
                unsafe { &*(&raw const *word).cast() }
            }

            #[inline]
            unsafe fn lend_mut(word: &mut NonNull<u8>) -> &mut $name {
                // SAFETY: the type has the layout of its word.
                unsafe { &mut *(&raw mut *word).cast() }
            }
        }
    )*};
}

// All of these are `repr(transparent)`.
impl_taggable!(Blob, Pack, IntSet);

impl Deref for Blob {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: the header holds the length, and that many bytes after it are initialised.
        unsafe {
            let len = self.address().cast::<u32>().read() as usize;
            std::slice::from_raw_parts(self.content(), len)
        }
    }
}

impl DerefMut for Blob {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        let len = self.len();
        // SAFETY: as in `deref`; `&mut self` guarantees exclusive access.
        unsafe { std::slice::from_raw_parts_mut(self.content(), len) }
    }
}

impl Drop for Blob {
    fn drop(&mut self) {
        // Only the owner may drop a tagged blob, and it clears the tag first.
        assert_eq!(self.tag(), 0, "a blob with an owner was replaced");
        let class = self.allocated_bytes();
        if class > 0 {
            // SAFETY: allocated with this layout.
            unsafe { dealloc(self.address(), layout(class)) };
        }
    }
}

impl Clone for Blob {
    fn clone(&self) -> Self {
        Blob::copy_of(self)
    }
}

impl std::fmt::Debug for Blob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        (**self).fmt(f)
    }
}

impl Relocate for Blob {
    fn relocate(&mut self, defrag: &mut Defrag) {
        let tag = self.tag();
        let layout = layout(self.allocated_bytes());
        // SAFETY: the blob owns an allocation with this layout, unless the size is zero.
        let moved = unsafe { NonNull::new_unchecked(defrag.relocate_raw(self.address(), layout)) };
        self.word = moved.map_addr(|address| address | tag);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn behaves_like_a_vec(lengths in prop::collection::vec(0usize..3000, 1..30)) {
            let (mut blob, mut model) = (Blob::copy_of(b"begin"), b"begin".to_vec());
            for (round, len) in lengths.into_iter().enumerate() {
                blob.resize(len);
                model.resize(len, 0);
                if let Some(last) = model.last_mut() {
                    *last = round as u8;
                    *blob.last_mut().unwrap() = round as u8;
                }
                prop_assert_eq!(&*blob, &*model);
                prop_assert_eq!(blob.allocated_bytes() == 0, len == 0);
                prop_assert!(len == 0 || blob.allocated_bytes() >= HEADER_BYTES + len);
                prop_assert_eq!(&*blob.clone(), &*model);
            }
        }
    }

    #[test]
    #[should_panic(expected = "a blob with an owner was replaced")]
    fn replacing_a_tagged_blob_panics() {
        let mut word = Blob::copy_of(b"bytes").into_word().map_addr(|address| address | 1);
        // SAFETY: the word came from a blob and is tagged.
        *unsafe { Blob::lend_mut(&mut word) } = Blob::new();
    }

    #[test]
    fn memory_is_released() {
        let mut blob = Blob::copy_of(&[7; 10_000]);
        blob.resize(10);
        assert!(blob.allocated_bytes() <= 16, "{}", blob.allocated_bytes());
        assert_eq!(*blob, [7; 10]);
    }
}
