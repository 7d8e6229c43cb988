//! Memory statistics from the allocator and the OS.

use tikv_jemalloc_ctl::{background_thread, epoch, raw, stats};

/// Memory usage in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    /// Allocated and not yet freed.
    pub(crate) allocated: u64,
    /// In the allocator's active pages.
    pub(crate) active: u64,
    /// Mapped by the allocator.
    pub(crate) mapped: u64,
    /// Resident set size.
    pub(crate) resident: u64,
}

/// Returns the memory usage. Without jemalloc, only the RSS is available.
pub(crate) fn usage() -> Usage {
    let allocated = allocated();
    let read = |result: Result<usize, tikv_jemalloc_ctl::Error>| {
        if allocated.is_some() { result.map_or(0, |bytes| bytes as u64) } else { 0 }
    };
    let resident = resident_bytes();
    Usage {
        allocated: allocated.unwrap_or(resident),
        active: read(stats::active::read()),
        mapped: read(stats::mapped::read()),
        resident,
    }
}

/// Bytes currently allocated, if the allocator keeps statistics.
pub(crate) fn allocated() -> Option<u64> {
    // Statistics are cached until the epoch advances.
    epoch::advance().ok()?;
    let allocated = stats::allocated::read().ok().filter(|bytes| *bytes > 0)?;
    // jemalloc counts free memory in thread caches and slabs as allocated.
    let unused = cached_bytes().unwrap_or(0) + slotward_slab::unused_bytes();
    Some(allocated.saturating_sub(unused) as u64)
}

/// Free memory in thread caches.
#[allow(unsafe_code)]
fn cached_bytes() -> Result<usize, tikv_jemalloc_ctl::Error> {
    // 4096 is jemalloc's name for "all arenas".
    // SAFETY: the name is a nul-terminated control whose value is a `size_t`.
    unsafe { raw::read(b"stats.arenas.4096.tcache_bytes\0") }
}

/// Free pages that the OS may reclaim.
#[allow(unsafe_code)]
pub(crate) fn muzzy_bytes() -> u64 {
    // SAFETY: the name is a nul-terminated control whose value is a `size_t`.
    let pages: usize = unsafe { raw::read(b"stats.arenas.4096.pmuzzy\0") }.unwrap_or(0);
    // SAFETY: the name is a nul-terminated control whose value is a `size_t`.
    let page_bytes: usize = unsafe { raw::read(b"arenas.page\0") }.unwrap_or(0);
    (pages * page_bytes) as u64
}

/// The resident set size.
pub(crate) fn resident_bytes() -> u64 {
    std::fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| text.split(' ').nth(1)?.parse::<u64>().ok())
        .map_or(0, |pages| pages * slotward_system::page_bytes())
}

/// Total system memory.
pub(crate) fn system_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kilobytes = text
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB")?.parse().ok());
    kilobytes.unwrap_or(0u64) * 1024
}

/// The transparent huge page mode: `always`, `madvise` or `never`.
pub(crate) fn huge_pages() -> String {
    let text = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    let selected_mode = |text: &str| Some(text.split_once('[')?.1.split_once(']')?.0.to_owned());
    text.ok().and_then(|text| selected_mode(&text)).unwrap_or_default()
}

/// `vm.overcommit_memory`: with 2, the system may refuse memory that is free.
pub(crate) fn overcommit() -> String {
    let text = std::fs::read_to_string("/proc/sys/vm/overcommit_memory").unwrap_or_default();
    text.trim().to_owned()
}

/// Configures when, and on which thread, the allocator purges unused pages. Call before the workers
/// start.
pub(crate) fn start(in_background: bool) {
    shorten_decay_time();
    purge_in_background(in_background);
}

/// Sets whether a jemalloc background thread purges unused pages (`jemalloc-bg-thread`). Otherwise
/// the freeing thread does, which takes milliseconds.
pub(crate) fn purge_in_background(enabled: bool) {
    if let Err(error) = background_thread::write(enabled) {
        tracing::debug!(%error, "cannot configure the allocator's background thread");
    }
}

/// Sets the dirty page decay time to one second, unless jemalloc was configured explicitly. With
/// the default of ten, pages freed by growing tables add about 3 % to a node that is being filled.
/// Applies to the first arena and to those created later.
#[allow(unsafe_code)]
fn shorten_decay_time() {
    const DEFAULT_DECAY_MS: isize = 10_000;
    const DECAY_MS: isize = 1000;
    // SAFETY: the name is a nul-terminated control whose value is a `ssize_t`.
    if unsafe { raw::read(b"opt.dirty_decay_ms\0") } != Ok(DEFAULT_DECAY_MS) {
        return;
    }
    for name in [&b"arenas.dirty_decay_ms\0"[..], b"arena.0.dirty_decay_ms\0"] {
        // SAFETY: the name is a nul-terminated control whose value is a `ssize_t`.
        if let Err(error) = unsafe { raw::write(name, DECAY_MS) } {
            tracing::debug!(%error, "cannot set the allocator's decay time");
        }
    }
}

/// Gives unused pages back to the system.
#[allow(unsafe_code)]
pub(crate) fn purge() {
    // 4096 is jemalloc's name for "all arenas".
    // SAFETY: the name is a nul-terminated control that takes no value; `()` has none.
    let result = unsafe { raw::write(b"arena.4096.purge\0", ()) };
    if let Err(error) = result {
        tracing::debug!(%error, "the allocator cannot purge");
    }
}

/// The allocator's statistics report.
pub(crate) fn report() -> String {
    let mut text = Vec::new();
    // Omit the long per-arena and per-size-class sections.
    let mut options = tikv_jemalloc_ctl::stats_print::Options::default();
    options.skip_per_arena = true;
    options.skip_bin_size_classes = true;
    options.skip_large_size_classes = true;
    match tikv_jemalloc_ctl::stats_print::stats_print(&mut text, options) {
        Ok(()) => String::from_utf8_lossy(&text).into_owned(),
        Err(error) => format!("Cannot read allocator statistics: {error}"),
    }
}

/// Formats a byte count in human-readable form, as in `INFO`.
pub(crate) fn human_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "K", "M", "G", "T"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit < UNITS.len() - 1 {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes}B") } else { format!("{value:.2}{}", UNITS[unit]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_formatting_matches_redis() {
        for (bytes, want) in
            [(0, "0B"), (1023, "1023B"), (1024, "1.00K"), (1 << 20, "1.00M"), (3 << 29, "1.50G")]
        {
            assert_eq!(human_bytes(bytes), want);
        }
    }
}
