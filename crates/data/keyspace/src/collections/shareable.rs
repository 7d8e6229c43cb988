//! A part of a large value that two versions of the value can share, with copy-on-write.
//!
//! Unlike an `Arc`, it needs no allocation or indirection until it is shared.
#![allow(unsafe_code)]

use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};

use slotward_types::{Defrag, Relocate, note_retained};

/// An owner of heap data that never changes through a shared reference.
///
/// # Safety
/// Bitwise copies of a value must be safe to read at the same time, on any thread.
pub(crate) unsafe trait Plain: Clone + Send + Sync {}

// SAFETY: a boxed slice is a pointer to its bytes.
unsafe impl Plain for Box<[u8]> {}
// SAFETY: a pack is a pointer to its bytes.
unsafe impl Plain for super::Pack {}

/// Cloning copies the data, and [`Shareable::share`] does not.
#[derive(Debug, Default)]
pub(crate) struct Shareable<T: Plain> {
    value: ManuallyDrop<T>,
    /// The number of bitwise copies of `value`, in a box. Null if this is the only one.
    copies: AtomicPtr<AtomicUsize>,
}

impl<T: Plain> From<T> for Shareable<T> {
    fn from(value: T) -> Self {
        Shareable { value: ManuallyDrop::new(value), copies: AtomicPtr::default() }
    }
}

impl<T: Plain> Clone for Shareable<T> {
    fn clone(&self) -> Self {
        T::clone(self).into()
    }
}

impl<T: Plain> Shareable<T> {
    /// Returns another handle to the same data.
    pub(crate) fn share(&self) -> Self {
        let mut copies = self.copies.load(Ordering::Acquire);
        if copies.is_null() {
            let new = Box::into_raw(Box::new(AtomicUsize::new(1)));
            let swapped =
                self.copies.compare_exchange(copies, new, Ordering::AcqRel, Ordering::Acquire);
            // SAFETY: if the exchange has failed, nothing else knows of the new counter.
            copies = swapped.map(|_| new).unwrap_or_else(|other| unsafe {
                drop(Box::from_raw(new));
                other
            });
        }
        // SAFETY: the counter lives as long as any copy. The data are dropped only with the last
        // copy, and are not changed while there is another.
        unsafe {
            (*copies).fetch_add(1, Ordering::Relaxed);
            Shareable { value: std::ptr::read(&self.value), copies: AtomicPtr::new(copies) }
        }
    }

    /// Whether another handle to the data exists. If not, forgets that there was one.
    #[inline]
    fn is_shared(&mut self) -> bool {
        let copies = *self.copies.get_mut();
        // SAFETY: the counter lives as long as any copy, and only this one is left to free it.
        unsafe {
            if !copies.is_null() && (*copies).load(Ordering::Acquire) == 1 {
                drop(Box::from_raw(std::mem::take(self.copies.get_mut())));
            }
        }
        !self.copies.get_mut().is_null()
    }
}

impl<T: Plain> Deref for Shareable<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T: Plain> DerefMut for Shareable<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        if self.is_shared() {
            *self = self.clone();
        }
        &mut self.value
    }
}

impl<T: Plain> Drop for Shareable<T> {
    #[inline]
    fn drop(&mut self) {
        let copies = *self.copies.get_mut();
        // SAFETY: the counter lives as long as any copy, and only the last one frees anything.
        unsafe {
            if !copies.is_null() {
                if (*copies).fetch_sub(1, Ordering::AcqRel) > 1 {
                    return note_retained();
                }
                drop(Box::from_raw(copies));
            }
            ManuallyDrop::drop(&mut self.value);
        }
    }
}

impl<T: Plain + Relocate> Relocate for Shareable<T> {
    fn relocate(&mut self, defrag: &mut Defrag) {
        if !self.is_shared() {
            self.value.relocate(defrag);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_are_copied_only_while_they_are_shared() {
        let mut first = Shareable::from(Box::<[u8]>::from(*b"old"));
        let (mut second, address) = (first.share(), first.as_ptr());
        assert_eq!(second.as_ptr(), address);
        first.copy_from_slice(b"new");
        assert!(slotward_types::take_retained());
        second[0] = b'O';
        assert_eq!((&first[..], &second[..], second.as_ptr()), (&b"new"[..], &b"Old"[..], address));
    }
}
