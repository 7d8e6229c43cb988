//! jemalloc's statistics and controls.

use std::cell::Cell;
use std::ffi::{CStr, c_uint};
use std::ptr::NonNull;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tikv_jemalloc_ctl::{Error, background_thread, epoch, raw, stats, stats_print};

use crate::defrag::is_sparse;

/// Page statistics in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct PageStats {
    /// Pages that contain allocations.
    pub active: u64,
    /// All mapped pages.
    pub mapped: u64,
    /// Free pages that are still resident.
    pub dirty: u64,
    /// Free pages that the OS may reclaim.
    pub muzzy: u64,
}

/// Collects page statistics, which takes up to a millisecond.
///
/// # Errors
/// If jemalloc keeps no statistics.
pub fn page_stats() -> Result<PageStats, Error> {
    // Statistics are cached until the epoch advances.
    epoch::advance()?;
    // SAFETY: the names are nul-terminated controls whose values are a `size_t`. Arena 4096 stands
    // for all arenas.
    let (dirty_pages, muzzy_pages, page_bytes): (usize, usize, usize) = unsafe {
        (
            raw::read(b"stats.arenas.4096.pdirty\0")?,
            raw::read(b"stats.arenas.4096.pmuzzy\0")?,
            raw::read(b"arenas.page\0")?,
        )
    };
    Ok(PageStats {
        active: stats::active::read()? as u64,
        mapped: stats::mapped::read()? as u64,
        dirty: (dirty_pages * page_bytes) as u64,
        muzzy: (muzzy_pages * page_bytes) as u64,
    })
}

/// Sets whether a background thread purges unused pages. Otherwise the freeing thread does, which
/// takes milliseconds.
///
/// # Errors
/// If the thread cannot be started.
pub fn purge_in_background(enabled: bool) -> Result<(), Error> {
    background_thread::write(enabled)
}

/// Sets the dirty page decay time to one second, unless jemalloc was configured explicitly. With
/// the default of ten, pages freed by growing tables add about 3 % to a node that is being filled.
/// Applies to the first arena and to those created later.
///
/// # Errors
/// If jemalloc rejects the change.
pub fn shorten_decay_time() -> Result<(), Error> {
    const DEFAULT_DECAY_MS: isize = 10_000;
    const DECAY_MS: isize = 1000;
    // SAFETY: the names are nul-terminated controls whose values are a `ssize_t`.
    unsafe {
        if raw::read::<isize>(b"opt.dirty_decay_ms\0")? == DEFAULT_DECAY_MS {
            raw::write(b"arenas.dirty_decay_ms\0", DECAY_MS)?;
            raw::write(b"arena.0.dirty_decay_ms\0", DECAY_MS)?;
        }
    }
    Ok(())
}

/// Returns unused pages to the OS. jemalloc skips an arena that another thread is purging.
pub fn purge() {
    assert!(run(c"arena.4096.purge"), "jemalloc cannot purge");
}

/// Like [`purge`], but waits for the arenas that it would skip. Freeing much memory wakes the
/// background thread, which then returns only a small part of it.
pub fn purge_all() {
    /// Other threads free pages meanwhile, so the count need not reach zero.
    const DIRTY_BYTES_MAX: u64 = 4 << 20;
    const TIMEOUT: Duration = Duration::from_secs(1);
    let start = Instant::now();
    purge();
    while page_stats().is_ok_and(|pages| pages.dirty > DIRTY_BYTES_MAX) && start.elapsed() < TIMEOUT
    {
        std::thread::sleep(Duration::from_millis(1));
        purge();
    }
}

/// Runs a control that takes no values. Returns whether it succeeded.
fn run(name: &CStr) -> bool {
    let null = std::ptr::null_mut();
    // SAFETY: no values are passed. Such controls require null pointers, which `raw` cannot pass.
    unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), null, null.cast(), null, 0) == 0 }
}

/// The statistics report, without the long per-arena and per-size-class sections.
pub fn report() -> String {
    let mut text = Vec::new();
    let mut options = stats_print::Options::default();
    options.skip_per_arena = true;
    options.skip_bin_size_classes = true;
    options.skip_large_size_classes = true;
    match stats_print::stats_print(&mut text, options) {
        Ok(()) => String::from_utf8_lossy(&text).into_owned(),
        Err(error) => format!("Cannot read allocator statistics: {error}"),
    }
}

pub(crate) fn flush_thread_cache() {
    // Fails if the thread has no cache.
    run(c"thread.tcache.flush");
}

pub(crate) fn disable_thread_cache() {
    // SAFETY: the name is a nul-terminated control whose value is a `bool`.
    let result = unsafe { raw::write(b"thread.tcache.enabled\0", false) };
    result.expect("a thread can disable its cache");
}

/// The result of `experimental.utilization.batch_query` for one pointer.
#[repr(C)]
#[derive(Default)]
struct Utilization {
    free_blocks: usize,
    blocks: usize,
    slab_bytes: usize,
}

/// Resolves a control's name, which has `N` components.
fn control<const N: usize>(name: &[u8]) -> [usize; N] {
    let mut mib = [0; N];
    raw::name_to_mib(name, &mut mib).expect("the bundled jemalloc has this control");
    mib
}

/// Calls a control that takes a pointer.
///
/// # Safety
/// The control must return a `T`, and `memory` must be a live jemalloc allocation.
unsafe fn query<T: Default>(control: &[usize], mut memory: NonNull<u8>) -> Option<T> {
    let mut result = T::default();
    let mut size = size_of::<T>();
    // SAFETY: guaranteed by the caller; the pointers refer to locals of the given sizes.
    let status = unsafe {
        tikv_jemalloc_sys::mallctlbymib(
            control.as_ptr(),
            control.len(),
            (&raw mut result).cast(),
            &raw mut size,
            (&raw mut memory).cast(),
            size_of_val(&memory),
        )
    };
    (status == 0).then_some(result)
}

/// See [`crate::prepare_move`].
///
/// # Safety
/// `memory` must be a live jemalloc allocation.
pub(crate) unsafe fn prepare_move(memory: NonNull<u8>) -> bool {
    static UTILIZATION: LazyLock<[usize; 3]> =
        LazyLock::new(|| control(b"experimental.utilization.batch_query\0"));
    static ARENA_OF: LazyLock<[usize; 2]> = LazyLock::new(|| control(b"arenas.lookup\0"));
    thread_local! {
        static ARENA: Cell<Option<c_uint>> = const { Cell::new(None) };
    }
    // SAFETY: guaranteed by the caller; each control is used with its documented type.
    unsafe {
        let Some(slab) = query::<Utilization>(&*UTILIZATION, memory) else { return false };
        // jemalloc does not say which slab it is filling. A block of that one just stays in it.
        if !is_sparse(slab.free_blocks, slab.blocks) {
            return false;
        }
        let Some(arena) = query::<c_uint>(&*ARENA_OF, memory) else { return false };
        ARENA.replace(Some(arena)) == Some(arena) || raw::write(b"thread.arena\0", arena).is_ok()
    }
}
