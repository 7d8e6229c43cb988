//! Allocation, and the objects that are freed when a callback returns.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::c_void;
use std::ptr;

use slotward_allocator::c_heap;

use super::Context;
use super::ffi::Text;
use crate::fiber::{abandon, with_state};

functions! {
    Alloc => allocate,
    TryAlloc => try_allocate,
    Calloc => allocate_zeroed,
    TryCalloc => try_allocate_zeroed,
    Realloc => resize,
    TryRealloc => try_resize,
    Free => free,
    Strdup => duplicate_text,
    MallocSize => block_size,
    MallocUsableSize => block_size,
    PoolAlloc => allocate_temporary,
    AutoMemory => enable_auto_memory,
}

thread_local! {
    static ALLOCATED_BYTES: Cell<isize> = const { Cell::new(0) };
}

/// Records that a module's allocation has changed its size.
pub(super) fn count(old_bytes: usize, new_bytes: usize) {
    add(new_bytes as isize - old_bytes as isize);
}

/// Adds to the current measurement.
pub(crate) fn add(bytes: isize) {
    ALLOCATED_BYTES.set(ALLOCATED_BYTES.get().wrapping_add(bytes));
}

/// Returns how much `work` adds to the memory of modules, without nested measurements.
pub(crate) fn measure<R>(work: impl FnOnce() -> R) -> (R, isize) {
    let outer = ALLOCATED_BYTES.take();
    let result = work();
    (result, ALLOCATED_BYTES.replace(outer))
}

/// Gives up one reference to an object, which must be live.
type Release = unsafe fn(*mut c_void);

/// The references that a callback's end releases.
#[derive(Default)]
pub(crate) struct Temporaries {
    /// The module has called `AutoMemory`.
    is_automatic: bool,
    references: BTreeMap<*mut c_void, (usize, Release)>,
}

impl Drop for Temporaries {
    fn drop(&mut self) {
        for (object, (count, release)) in &self.references {
            // SAFETY: each counted reference is owned by this map, and is released only here.
            (0..*count).for_each(|_| unsafe { release(*object) });
        }
    }
}

/// Releases a reference at the callback's end, if the context has automatic memory.
///
/// # Safety
/// `object` must be an owned reference that is valid to pass to `release`. Code that releases it before
/// the callback ends must call [`untrack`].
pub(super) unsafe fn track(context: Context, object: *mut c_void, release: Release) {
    with_state(|state| {
        if context == Context::CURRENT && state.temporaries.is_automatic {
            state.temporaries.references.entry(object).or_insert((0, release)).0 += 1;
        }
    });
}

/// Undoes [`track`]. Returns whether the object was tracked.
pub(super) fn untrack(object: *mut c_void) -> bool {
    with_state(|state| {
        let references = &mut state.temporaries.references;
        let Some((count, release)) = references.remove(&object) else { return false };
        if count > 1 {
            references.insert(object, (count - 1, release));
        }
        true
    })
}

/// Hands an object to the module, which gives it back to [`free_boxed`].
pub(super) fn boxed<T>(context: Context, object: T) -> *mut T {
    let object = Box::into_raw(Box::new(object));
    // SAFETY: the pointer is from a box, and is untracked if the module frees it.
    unsafe { track(context, object.cast(), |object| drop(Box::from_raw(object.cast::<T>()))) };
    object
}

/// # Safety
/// `object` is null, or a result of [`boxed`] that has not been freed. It is not used again.
pub(super) unsafe fn free_boxed<T>(object: *mut T) {
    if !object.is_null() {
        untrack(object.cast());
        // SAFETY: guaranteed by the caller. The callback's end no longer frees it.
        drop(unsafe { Box::from_raw(object) });
    }
}

extern "C" fn enable_auto_memory(_: Context) {
    with_state(|state| state.temporaries.is_automatic = true);
}

/// Modules do not check these results. The size may come from a client or a damaged payload, so
/// the callback fails instead of the process where possible.
fn require(block: *mut c_void, bytes: usize) -> *mut c_void {
    if block.is_null() {
        abandon(format_args!("cannot allocate {bytes} bytes"));
        tracing::error!("a module's thread cannot allocate {bytes} bytes");
        std::process::abort();
    }
    block
}

/// # Safety
/// `block` is null or a live block of this allocator.
unsafe extern "C" fn block_size(block: *mut c_void) -> usize {
    // SAFETY: guaranteed by the caller.
    unsafe { c_heap::size_of(block) }
}

/// # Safety
/// `block` is null or a live block of this allocator. It is not used again if it has moved.
unsafe extern "C" fn try_resize(block: *mut c_void, bytes: usize) -> *mut c_void {
    // SAFETY: guaranteed by the caller.
    let old_bytes = unsafe { block_size(block) };
    // SAFETY: guaranteed by the caller.
    let resized = unsafe { c_heap::resize(block, bytes) };
    if !resized.is_null() {
        // SAFETY: the allocator has just returned the block.
        count(old_bytes, unsafe { block_size(resized) });
    }
    resized
}

/// # Safety
/// `block` is null or a live block of this allocator. It is not used again if it has moved.
unsafe extern "C" fn resize(block: *mut c_void, bytes: usize) -> *mut c_void {
    if bytes == 0 && !block.is_null() {
        // SAFETY: guaranteed by the caller.
        unsafe { free(block) };
        return ptr::null_mut();
    }
    // SAFETY: guaranteed by the caller.
    require(unsafe { try_resize(block, bytes) }, bytes)
}

extern "C" fn try_allocate(bytes: usize) -> *mut c_void {
    // SAFETY: null stands for a new block.
    unsafe { try_resize(ptr::null_mut(), bytes) }
}

extern "C" fn allocate(bytes: usize) -> *mut c_void {
    require(try_allocate(bytes), bytes)
}

extern "C" fn try_allocate_zeroed(items: usize, item_bytes: usize) -> *mut c_void {
    let block = c_heap::allocate_zeroed(items.saturating_mul(item_bytes));
    // SAFETY: the allocator has just returned the block, or null.
    count(0, unsafe { block_size(block) });
    block
}

extern "C" fn allocate_zeroed(items: usize, item_bytes: usize) -> *mut c_void {
    require(try_allocate_zeroed(items, item_bytes), items.saturating_mul(item_bytes))
}

/// # Safety
/// `block` is null or a live block of this allocator. It is not used again.
unsafe extern "C" fn free(block: *mut c_void) {
    // SAFETY: guaranteed by the caller.
    count(unsafe { block_size(block) }, 0);
    // SAFETY: guaranteed by the caller.
    unsafe { c_heap::free(block) };
}

/// Copies bytes into a block that the module frees, and adds a null byte.
pub(super) fn duplicate(bytes: &[u8]) -> *mut c_void {
    let block = allocate(bytes.len() + 1).cast::<u8>();
    // SAFETY: the new block has room for both.
    unsafe {
        ptr::copy_nonoverlapping(bytes.as_ptr(), block, bytes.len());
        block.add(bytes.len()).write(0);
    }
    block.cast()
}

extern "C" fn duplicate_text(text: Text) -> *mut c_void {
    duplicate(text.bytes())
}

extern "C" fn allocate_temporary(_: Context, bytes: usize) -> *mut c_void {
    let block = allocate(bytes);
    // SAFETY: the ABI forbids a module to free a pool block, so only the callback's end does.
    let release: Release = |block| unsafe { free(block) };
    with_state(|state| state.temporaries.references.insert(block, (1, release)));
    block
}
