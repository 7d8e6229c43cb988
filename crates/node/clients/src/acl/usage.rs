//! The commands and CPU time of each user.
//!
//! A connection counts for itself, and passes its counts on when it ends, changes its user, or the
//! totals are read. A command therefore writes nothing that workers share.

use std::sync::atomic::{AtomicU64, Ordering};

/// Totals of commands and their time.
#[derive(Debug, Default)]
pub struct Usage {
    /// The number of commands.
    pub commands: AtomicU64,
    /// The time that workers have spent on them, in clock ticks.
    pub ticks: AtomicU64,
}

impl Usage {
    /// Advances to a connection's counts, and adds the increase to `total`. Each increase is added
    /// once, even if several threads call this.
    pub(crate) fn advance(&self, commands: u64, ticks: u64, total: Option<&Usage>) {
        let advance = |settled: &AtomicU64, now: u64| {
            now.saturating_sub(settled.fetch_max(now, Ordering::Relaxed))
        };
        let commands = advance(&self.commands, commands);
        let ticks = advance(&self.ticks, ticks);
        if let Some(total) = total {
            total.commands.fetch_add(commands, Ordering::Relaxed);
            total.ticks.fetch_add(ticks, Ordering::Relaxed);
        }
    }

    /// Sets the totals to 0.
    pub fn reset(&self) {
        self.commands.store(0, Ordering::Relaxed);
        self.ticks.store(0, Ordering::Relaxed);
    }
}
