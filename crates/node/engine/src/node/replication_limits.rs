//! The sizes of the replication buffers, which follow `maxmemory` unless they are configured.

use slotward_config::{BufferLimit, MemoryPlan};
use slotward_replication::{PacerLimits, Retention};
use slotward_types::Millis;

use crate::node::live::{LiveSettings, spare_memory};

/// The default backlog is this fraction of `maxmemory`, and no smaller than that of Redis.
const BACKLOG_DIVISOR: u64 = 50;
const BACKLOG_BYTES_MIN: u64 = 1 << 20;
const BACKLOG_BYTES_WITHOUT_MAXMEMORY: u64 = 10 << 20;
/// The default of `client-output-buffer-limit replica`.
const DEFAULT_BUFFER_LIMIT: BufferLimit =
    BufferLimit { hard_bytes: 256 << 20, soft_bytes: 64 << 20, soft_seconds: 60 };
/// Writers slow down when a replica's buffer reaches this, or less on a small node.
const WINDOW_BYTES_MAX: u64 = 32 << 20;
const WINDOW_BYTES_MIN: u64 = 8 << 20;

impl LiveSettings {
    /// The size of the replication backlog.
    pub fn backlog_bytes(&self) -> u64 {
        match (self.settings.repl_backlog_size, self.maxmemory) {
            (0, 0) => BACKLOG_BYTES_WITHOUT_MAXMEMORY,
            (0, maxmemory) => (maxmemory / BACKLOG_DIVISOR).max(BACKLOG_BYTES_MIN),
            (configured, _) => configured,
        }
    }

    /// How much of the log is kept, for partial resyncs and for replicas that are behind.
    pub fn retention(&self) -> Retention {
        let hard_bytes = self.replica_buffer_bytes_max();
        Retention {
            backlog_bytes: self.backlog_bytes(),
            reader_lag_bytes_max: (hard_bytes > 0).then_some(hard_bytes),
        }
    }

    /// The hard limit of a replica's buffer; 0 for none. The default grows with the data, and never
    /// takes the memory that a container lacks.
    fn replica_buffer_bytes_max(&self) -> u64 {
        let limit = self.settings.client_output_buffer_limit.replica;
        if limit != DEFAULT_BUFFER_LIMIT {
            return limit.hard_bytes;
        }
        let wanted = limit.hard_bytes.max(self.maxmemory / 8);
        match self.machine.container_memory {
            Some(container) => wanted
                .min(spare_memory(&self.machine, self.maxmemory))
                .min(MemoryPlan::of(&self.settings).replica_bytes(container, self.maxmemory))
                .max(WINDOW_BYTES_MAX),
            None => wanted,
        }
    }

    /// `repl-max-lag`, unless it is unlimited.
    pub fn lag_max(&self) -> Option<Millis> {
        let seconds = self.settings.repl_max_lag;
        (seconds > 0).then_some(Millis(seconds * 1000))
    }

    /// The limits at which writers slow down for a replica.
    pub fn pacer_limits(&self) -> PacerLimits {
        let hard_bytes = or_unlimited(self.replica_buffer_bytes_max());
        let soft_bytes = or_unlimited(self.settings.client_output_buffer_limit.replica.soft_bytes);
        let maxmemory = or_unlimited(self.maxmemory);
        // The backlog is kept in any case, so a replica can use it at no cost.
        let backlog_bytes = self.backlog_bytes();
        let window_bytes = (maxmemory / 16)
            .clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX)
            .min(hard_bytes.min(soft_bytes) / 2)
            .max(backlog_bytes / 2);
        PacerLimits { window_bytes, lag_max: self.lag_max() }
    }

    /// The memory for the changes during a full sync, if the disk has no room for them.
    pub fn sync_memory_bytes(&self) -> u64 {
        let hard_bytes = or_unlimited(self.replica_buffer_bytes_max());
        let wanted = (or_unlimited(self.maxmemory) / 4).max(WINDOW_BYTES_MAX);
        let bytes = wanted.min(hard_bytes).min(self.machine.available_memory());
        // The rest is for the writes whose replies wait.
        bytes.max(self.backlog_bytes()) / 4 * 3
    }
}

fn or_unlimited(bytes: u64) -> u64 {
    if bytes == 0 { u64::MAX } else { bytes }
}
