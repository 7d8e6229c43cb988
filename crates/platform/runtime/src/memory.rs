//! The process's memory usage, according to the allocator and the OS.

use std::fmt::Write;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_allocator::jemalloc;

/// Statistics are reused for this long, unless the allocated bytes change by [`CACHE_DRIFT_BYTES`].
const CACHE_TTL: Duration = Duration::from_millis(100);
const CACHE_DRIFT_BYTES: u64 = 256 << 10;

static CACHE: Mutex<Option<(Instant, Usage)>> = Mutex::new(None);

/// Memory usage in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// Allocated and not yet freed.
    pub allocated: u64,
    /// In the allocator's active pages.
    pub active: u64,
    /// Mapped by the allocator.
    pub mapped: u64,
    /// Free pages that the OS may reclaim.
    pub muzzy: u64,
    /// Resident set size.
    pub resident: u64,
}

/// Returns the memory usage. `allocated` is current; the rest may be slightly out of date.
pub fn usage() -> Usage {
    let allocated = allocated();
    let cached = *CACHE.lock();
    match cached {
        Some((at, usage))
            if at.elapsed() < CACHE_TTL
                && usage.allocated.abs_diff(allocated) < CACHE_DRIFT_BYTES =>
        {
            Usage { allocated, ..usage }
        }
        _ => measure(),
    }
}

/// Like [`usage`], but never cached. Takes up to a millisecond.
pub fn measure() -> Usage {
    let jemalloc::PageStats { active, mapped, muzzy, .. } =
        jemalloc::page_stats().ok().filter(|_| has_own_allocator()).unwrap_or_default();
    let usage = Usage { allocated: allocated(), active, mapped, muzzy, resident: resident().total };
    *CACHE.lock() = Some((Instant::now(), usage));
    usage
}

/// Whether Slotward's allocator is installed. Unit tests and sanitizers use another.
pub fn has_own_allocator() -> bool {
    slotward_allocator::allocated_bytes() > 0
}

/// Bytes currently allocated, or the RSS with another allocator.
#[inline]
pub fn allocated() -> u64 {
    match slotward_allocator::allocated_bytes() {
        0 => resident().total,
        bytes => bytes,
    }
}

/// The resident set size in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Resident {
    /// With mapped files.
    pub total: u64,
    /// Without mapped files, such as the executable.
    pub anonymous: u64,
}

/// Reads the resident set size, with one system call.
#[cold]
pub fn resident() -> Resident {
    static STATM: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/statm").ok());
    let mut text = [0; 128];
    let len = STATM.as_ref().and_then(|file| file.read_at(&mut text, 0).ok()).unwrap_or(0);
    let fields = str::from_utf8(&text[..len]).unwrap_or_default().split(' ').skip(1);
    let mut sizes = fields.map(|pages| pages.parse().unwrap_or(0) * slotward_system::page_bytes());
    let total = sizes.next().unwrap_or(0);
    let files = sizes.next().unwrap_or(0);
    Resident { total, anonymous: total.saturating_sub(files) }
}

/// Configures when, and on which thread, the allocator purges unused pages. Call before the workers
/// start.
pub fn start(in_background: bool) {
    if let Err(error) = jemalloc::shorten_decay_time() {
        tracing::debug!(%error, "cannot set the allocator's decay time");
    }
    purge_in_background(in_background);
}

/// Applies `jemalloc-bg-thread`.
pub fn purge_in_background(enabled: bool) {
    if let Err(error) = jemalloc::purge_in_background(enabled) {
        tracing::debug!(%error, "cannot configure the allocator's background thread");
    }
}

/// Returns unused pages to the OS.
pub fn purge() {
    jemalloc::purge();
    *CACHE.lock() = None;
}

/// Like [`purge`], but waits for other threads that are purging. Do not call it on a worker.
pub fn purge_all() {
    jemalloc::purge_all();
    *CACHE.lock() = None;
}

/// Like [`purge`], but also shrinks partly used pages, which takes longer.
pub fn trim() {
    slotward_allocator::trim();
    *CACHE.lock() = None;
}

/// Formats a byte count in human-readable form, as in `INFO`.
pub fn human_bytes(bytes: u64) -> String {
    let mut text = String::new();
    write_human_bytes(bytes, &mut text);
    text
}

/// Appends [`human_bytes`] to `out`.
pub fn write_human_bytes(bytes: u64, out: &mut String) {
    const UNITS: [&str; 5] = ["B", "K", "M", "G", "T"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit < UNITS.len() - 1 {
        value /= 1024.0;
        unit += 1;
    }
    let _infallible =
        if unit == 0 { write!(out, "{bytes}B") } else { write!(out, "{value:.2}{}", UNITS[unit]) };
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
