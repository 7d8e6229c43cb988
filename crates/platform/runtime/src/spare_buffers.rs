//! Buffers that are kept for reuse. No keys are evicted for them.
//!
//! Unlike [working memory](crate::working_memory), they do not mean that a command is in progress.

use std::sync::atomic::{AtomicI64, Ordering};

/// Sizes are rounded down to this, so that most changes write to no shared counter.
const GRANULE_BYTES: usize = 64 << 10;

static TOTAL_GRANULES: AtomicI64 = AtomicI64::new(0);

/// One owner's share of the total.
#[derive(Debug, Default)]
pub struct SpareBuffers {
    granules: i64,
}

impl SpareBuffers {
    /// The sum over all owners.
    pub fn total() -> u64 {
        TOTAL_GRANULES.load(Ordering::Relaxed) as u64 * GRANULE_BYTES as u64
    }

    /// Replaces the amount.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let granules = (bytes / GRANULE_BYTES) as i64;
        if granules != self.granules {
            TOTAL_GRANULES.fetch_add(granules - self.granules, Ordering::Relaxed);
            self.granules = granules;
        }
    }
}

impl Drop for SpareBuffers {
    fn drop(&mut self) {
        self.set(0);
    }
}
