//! Counted allocations for C code, which frees them without giving their size.
//!
//! A block whose size is a multiple of a power of two is aligned to it, up to a page. The Rust SDK
//! for modules relies on this property of jemalloc.

use std::ffi::c_void;

// AddressSanitizer checks only the system's allocator.
#[cfg(feature = "asan")]
use libc as backend;
#[cfg(not(feature = "asan"))]
use tikv_jemalloc_sys as backend;

use crate::usage::{record_alloc, record_free};

/// The size of a block; 0 for null.
///
/// # Safety
/// `block` is null, or is a live block from this heap.
pub unsafe fn size_of(block: *mut c_void) -> usize {
    // SAFETY: guaranteed by the caller.
    if block.is_null() { 0 } else { unsafe { backend::malloc_usable_size(block) } }
}

/// Allocates a zeroed block. Returns null on failure.
pub fn allocate_zeroed(bytes: usize) -> *mut c_void {
    // SAFETY: any size is valid, and the result is null or a live block.
    unsafe {
        let block = backend::calloc(1, bytes.max(1));
        record_alloc(size_of(block));
        block
    }
}

/// Resizes a block, or allocates one for null. On failure, returns null and keeps the block.
///
/// # Safety
/// As for [`size_of()`].
pub unsafe fn resize(block: *mut c_void, bytes: usize) -> *mut c_void {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let old_bytes = size_of(block);
        let resized = backend::realloc(block, bytes.max(1));
        if !resized.is_null() {
            record_free(old_bytes);
            record_alloc(size_of(resized));
        }
        resized
    }
}

/// Frees a block.
///
/// # Safety
/// As for [`size_of()`]. The block is not used again.
pub unsafe fn free(block: *mut c_void) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        record_free(size_of(block));
        backend::free(block);
    }
}
