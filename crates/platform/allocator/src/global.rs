//! Dispatches each allocation to a slab or to jemalloc, and counts it.

use std::alloc::{GlobalAlloc, Layout};
use std::ptr::{self, NonNull};

use tikv_jemallocator::Jemalloc;

use crate::slab::{self, SizeClass};
use crate::usage::{record_alloc, record_free};

/// jemalloc's size class for more than 128 bytes: four per doubling, but at most a page apart.
#[inline]
fn rounded(bytes: usize) -> usize {
    const PAGE_SHIFT: u32 = 12;
    let mask = (1 << (((bytes - 1) | 128).ilog2() - 2).min(PAGE_SHIFT)) - 1;
    (bytes + mask) & !mask
}

/// Counts an allocation if it succeeded.
#[inline(always)]
fn counted(memory: *mut u8, bytes: usize) -> *mut u8 {
    if !memory.is_null() {
        record_alloc(bytes);
    }
    memory
}

/// The global allocator. Its functions are compiled here because the crate that installs it is less
/// optimised.
#[derive(Debug, Clone, Copy, Default)]
pub struct Allocator;

// SAFETY: the layout alone determines whether a slab or jemalloc owns the memory, and callers pass
// the same layout in every call.
unsafe impl GlobalAlloc for Allocator {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match SizeClass::of(layout) {
            Some(class) => counted(
                slab::allocate(class).map_or(ptr::null_mut(), NonNull::as_ptr),
                class.bytes(),
            ),
            // SAFETY: guaranteed by the caller.
            None => counted(unsafe { Jemalloc.alloc(layout) }, rounded(layout.size())),
        }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: guaranteed by the caller; only the new allocation is written.
        unsafe {
            if SizeClass::of(layout).is_none() {
                return counted(Jemalloc.alloc_zeroed(layout), rounded(layout.size()));
            }
            let memory = self.alloc(layout);
            if !memory.is_null() {
                memory.write_bytes(0, layout.size());
            }
            memory
        }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: guaranteed by the caller.
        unsafe {
            match SizeClass::of(layout) {
                Some(class) => {
                    record_free(class.bytes());
                    slab::free(NonNull::new_unchecked(memory), class);
                }
                None => {
                    record_free(rounded(layout.size()));
                    Jemalloc.dealloc(memory, layout);
                }
            }
        }
    }

    #[inline(never)]
    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new size fits the alignment, and that the memory has this layout.
        unsafe {
            let new = Layout::from_size_align_unchecked(new_size, layout.align());
            match (SizeClass::of(layout), SizeClass::of(new)) {
                (None, None) => {
                    let moved = Jemalloc.realloc(memory, layout, new_size);
                    if !moved.is_null() {
                        record_free(rounded(layout.size()));
                    }
                    counted(moved, rounded(new_size))
                }
                (before, after) if before == after => memory,
                _ => {
                    let moved = self.alloc(new);
                    if !moved.is_null() {
                        ptr::copy_nonoverlapping(memory, moved, layout.size().min(new_size));
                        self.dealloc(memory, layout);
                    }
                    moved
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn sizes_are_rounded_as_by_jemalloc() {
        for bytes in (129..3_000_000).step_by(61) {
            // SAFETY: the size is not zero.
            assert_eq!(rounded(bytes), unsafe { tikv_jemalloc_sys::nallocx(bytes, 0) }, "{bytes}");
        }
    }

    #[test]
    fn alignment_and_content_are_kept_whatever_the_size() {
        let mut kept = Vec::new();
        for align in [1, 2, 4, 8, 16, 32, 64, 4096] {
            for size in (1..200).chain([1000, 5000]) {
                let layout = Layout::from_size_align(size, align).unwrap();
                // SAFETY: the size is not zero; each pointer is freed once, with its layout.
                let pointer = unsafe { Allocator.alloc_zeroed(layout) };
                assert!(pointer.addr().is_multiple_of(align), "{size} bytes, alignment {align}");
                // SAFETY: just allocated with this size.
                let bytes = unsafe { std::slice::from_raw_parts_mut(pointer, size) };
                assert!(bytes.iter().all(|byte| *byte == 0));
                bytes.fill(size as u8);
                // SAFETY: as above, and the new size is not zero.
                let pointer = unsafe { Allocator.realloc(pointer, layout, size + 24) };
                assert!(pointer.addr().is_multiple_of(align), "{size} bytes grown, {align}");
                // SAFETY: the reallocated block has at least `size` bytes.
                let bytes = unsafe { std::slice::from_raw_parts(pointer, size) };
                assert!(bytes.iter().all(|byte| *byte == size as u8));
                kept.push((pointer, Layout::from_size_align(size + 24, align).unwrap()));
            }
        }
        for (pointer, layout) in kept {
            // SAFETY: allocated above with this layout.
            unsafe { Allocator.dealloc(pointer, layout) };
        }
    }
}
