//! A node's memory usage, as it counts towards `maxmemory`.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use slotward_clients::client_buffers::ClientBuffers;
use slotward_clients::client_eviction;
use slotward_clients::default_client_limit::DefaultLimit;
use slotward_clients::registry::Client;
use slotward_config::MemoryPlan;
use slotward_runtime::clock;
use slotward_runtime::machine::Machine;
use slotward_runtime::memory::{self, human_bytes};
use slotward_runtime::spare_buffers::SpareBuffers;
use slotward_runtime::working_memory::WorkingMemory;

use crate::node::Node;
use crate::node::live::{LiveSettings, spare_memory};

/// Time for the last buffers of a snapshot to drain.
const SNAPSHOT_DRAIN_MS: u64 = 500;
/// The most that the queues of one copy hold.
const COPY_QUEUE_BYTES: u64 = 8 << 20;
/// Snapshots may hold this fraction of the data's size, and at least this many bytes.
const SNAPSHOT_SHARE_DIVISOR: u64 = 8;
const SNAPSHOT_BYTES_MIN: u64 = 64 << 20;
/// Less client memory than this counts like any other, which saves measuring it.
const CLIENT_BYTES_MIN: u64 = 64 << 10;

/// Memory accounting that all threads share.
#[derive(Debug, Default)]
pub struct MemoryState {
    /// Memory in use at startup, before any data or clients.
    pub at_start: u64,
    /// The highest memory use so far.
    pub peak_bytes: AtomicU64,
    /// Time of the peak, in Unix seconds.
    pub peak_at_s: AtomicI64,
    /// Whether a background task is evicting.
    pub(crate) is_evicting: AtomicBool,
    /// The last result of [`Node::memory_not_counted`].
    not_counted: AtomicU64,
    /// The lowest usage since the limit took effect.
    low_water: AtomicU64,
    /// Counted memory outside the keyspace, as last measured without a snapshot.
    overhead: AtomicI64,
    /// Monotonic time at which a snapshot was last seen running; 0 once it has drained.
    snapshot_seen_at: AtomicU64,
    /// What the queues of copies may hold, once their snapshots have ended.
    copy_queue_bytes_max: AtomicU64,
    /// The snapshots that have left the keyspace, but still write their remaining entries.
    finishing_snapshots: AtomicU64,
}

impl MemoryState {
    pub(super) fn new() -> MemoryState {
        let at_start = memory::allocated();
        MemoryState {
            at_start,
            overhead: AtomicI64::new(at_start as i64),
            ..MemoryState::default()
        }
    }

    /// Restarts [`Node::memory_target`] at the current usage.
    pub(crate) fn reset_target(&self) {
        self.low_water.store(u64::MAX, Ordering::Relaxed);
    }
}

/// Working memory beyond this causes evictions, which are better than the OOM killer.
fn working_memory_max(live: &LiveSettings) -> u64 {
    spare_memory(&live.machine, live.maxmemory)
}

impl LiveSettings {
    /// The default of `maxmemory-clients`, if clients exceed it while memory is full.
    #[inline]
    pub(crate) fn exceeded_client_limit(&self) -> Option<DefaultLimit> {
        self.default_client_limit.filter(|limit| {
            ClientBuffers::total() > limit.bytes && memory::allocated() > self.maxmemory
        })
    }
}

impl Node {
    /// The memory that counts towards `maxmemory`. Cheap enough for every command.
    #[inline]
    pub fn memory_counted(&self) -> u64 {
        let buffers = self.memory.not_counted.load(Ordering::Relaxed);
        memory::allocated().saturating_sub(buffers + self.regions.uncounted_bytes())
    }

    /// Like [`Node::memory_counted`], after measuring the excluded buffers again.
    pub fn measure_memory(&self) -> u64 {
        let not_counted = self.memory_not_counted();
        if not_counted != self.memory.not_counted.load(Ordering::Relaxed) {
            self.memory.not_counted.store(not_counted, Ordering::Relaxed);
        }
        self.update_memory_peak(memory::allocated());
        self.memory_counted()
    }

    /// Buffers of replicas, snapshots and clients, which eviction would enlarge,
    /// [`WorkingMemory`], [`SpareBuffers`], and [`Node::storage_buffer_bytes`].
    pub fn memory_not_counted(&self) -> u64 {
        let live = self.live.load();
        let working = WorkingMemory::total() + SpareBuffers::total();
        let working = working.min(working_memory_max(&live));
        let storage = self.storage_buffer_bytes();
        let buffers =
            self.replica_lag_bytes() + self.persistence.pressure.bytes() + working + storage;
        let known = buffers + self.client_bytes_not_counted(&live);
        known.max(self.snapshot_bytes()).max(self.copy_queue_bytes(known))
    }

    /// The memory of clients that is within `maxmemory-clients`, and messages on their way to them.
    fn client_bytes_not_counted(&self, live: &LiveSettings) -> u64 {
        let limit = match live.default_client_limit {
            Some(limit) => limit.uncounted_bytes,
            None => live.client_memory_max.unwrap_or(0),
        };
        let bytes = ClientBuffers::total().min(limit) + self.pubsub.queued_bytes();
        if bytes < CLIENT_BYTES_MIN {
            return 0;
        }
        // The queues count a message once for each worker or recipient, but it exists only once.
        let data = self.memory.at_start + self.keyspace.memory_used();
        bytes.min(memory::allocated().saturating_sub(data))
    }

    /// Updates the accounting after a connection's memory usage may have changed.
    #[inline]
    pub fn update_client_memory(&self, live: &LiveSettings, client: &Client) {
        client_eviction::update_usage(&self.clients, &self.stats, live.client_memory_max, client);
        self.limit_client_buffers(live);
    }

    /// Enforces the default of `maxmemory-clients`, which applies only above `maxmemory`.
    #[inline]
    pub(crate) fn limit_client_buffers(&self, live: &LiveSettings) {
        if let Some(limit) = live.exceeded_client_limit() {
            limit.enforce(&self.clients, &self.stats);
        }
    }

    /// Evicts clients if their total memory exceeds the limit. Call periodically to catch growth
    /// that no connection reports itself.
    pub fn evict_clients(&self) {
        let live = self.live.load();
        if let Some(limit) = live.client_memory_max {
            client_eviction::evict(&self.clients, &self.stats, limit);
        }
        self.clients.recheck_bytes.store(0, Ordering::Relaxed);
        self.limit_client_buffers(&live);
    }

    /// Runs `finish`, which passes on the remaining entries of a snapshot. Its buffers cause no
    /// eviction meanwhile, however slow their receiver is.
    pub fn finish_snapshot<T>(&self, finish: impl FnOnce() -> T) -> T {
        self.memory.finishing_snapshots.fetch_add(1, Ordering::Relaxed);
        let outcome = finish();
        self.memory.finishing_snapshots.fetch_sub(1, Ordering::Relaxed);
        outcome
    }

    fn is_snapshot_running(&self) -> bool {
        self.keyspace.has_snapshots() || self.memory.finishing_snapshots.load(Ordering::Relaxed) > 0
    }

    /// Memory that snapshots hold. They share frozen and flushed values with the keyspace, so it
    /// cannot be summed up: it is estimated as all growth outside the keyspace.
    fn snapshot_bytes(&self) -> u64 {
        if self.is_snapshot_running() {
            self.memory.snapshot_seen_at.store(clock::boot_now().0, Ordering::Relaxed);
        } else if self.memory.snapshot_seen_at.load(Ordering::Relaxed) == 0 {
            return 0;
        }
        self.growth_outside_keyspace()
    }

    /// The `known` buffers, and the queues of copies that are still being sent.
    fn copy_queue_bytes(&self, known: u64) -> u64 {
        match self.memory.copy_queue_bytes_max.load(Ordering::Relaxed) {
            0 => known,
            bytes_max => self.growth_outside_keyspace().min(known + bytes_max),
        }
    }

    fn growth_outside_keyspace(&self) -> u64 {
        let overhead = self.memory.overhead.load(Ordering::Relaxed);
        memory::allocated()
            .saturating_sub(self.keyspace.memory_used().saturating_add_signed(overhead))
    }

    /// Whether snapshots hold so much old data that writers must not add to it freely.
    pub(crate) fn snapshots_hold_too_much(&self) -> bool {
        let limit = SNAPSHOT_BYTES_MIN.max(self.keyspace.memory_used() / SNAPSHOT_SHARE_DIVISOR);
        self.snapshot_bytes() > limit + SpareBuffers::total()
    }

    /// Updates the baseline of [`Node::snapshot_bytes`]. Call periodically.
    pub fn measure_overhead(&self) {
        let seen_at = &self.memory.snapshot_seen_at;
        if !self.is_snapshot_running()
            && clock::boot_now().0 >= seen_at.load(Ordering::Relaxed) + SNAPSHOT_DRAIN_MS
        {
            let copies = self.replication.copies.reports().len() as u64;
            self.memory.copy_queue_bytes_max.store(copies * COPY_QUEUE_BYTES, Ordering::Relaxed);
            seen_at.store(0, Ordering::Relaxed);
            if copies > 0 {
                return;
            }
            let overhead = self.measure_memory() as i64 - self.keyspace.memory_used() as i64;
            self.memory.overhead.store(overhead, Ordering::Relaxed);
        }
    }

    /// Log bytes retained beyond the backlog for lagging replicas.
    pub fn replica_lag_bytes(&self) -> u64 {
        self.replication.bytes_beyond_backlog(self.live.load().backlog_bytes())
    }

    /// The usage that writers are held to. This is `maxmemory`, except while eviction works its way
    /// down to a lowered limit: writers then only must not undo its progress.
    pub(crate) fn memory_target(&self, maxmemory: u64) -> u64 {
        if self.memory.low_water.load(Ordering::Relaxed) <= maxmemory {
            return maxmemory;
        }
        let used = self.memory_counted();
        self.memory.low_water.fetch_min(used, Ordering::Relaxed).min(used).max(maxmemory)
    }

    /// Updates the peak memory usage.
    pub fn update_memory_peak(&self, used: u64) {
        if used > self.memory.peak_bytes.load(Ordering::Relaxed) {
            self.memory.peak_bytes.fetch_max(used, Ordering::Relaxed);
            self.memory.peak_at_s.store(clock::unix_now().0 / 1000, Ordering::Relaxed);
        }
    }

    /// Sends removed large values to the lazy-free thread.
    pub fn free_removed_values(&self) {
        let values = self.keyspace.take_lazy_free();
        if !values.is_empty() {
            self.housekeeping.lazy_free.drop_all_later(values);
        }
    }

    /// Applies the memory settings after they were published.
    pub(super) fn on_memory_settings(&self) {
        let maxmemory = self.live.load().maxmemory;
        self.measure_memory();
        self.memory.reset_target();
        self.memory_target(maxmemory);
        self.search.set_maxmemory(maxmemory, self.live.load().eviction_policy.is_some());
        self.persistence.pressure.set_maxmemory(maxmemory);
        self.replication.set_retention(self.live.load().retention());
        // Otherwise its thread has nothing to do, and the wakeup would cost more than the change.
        if maxmemory > 0 || self.live.load().settings.activedefrag {
            self.housekeeping.defrag.wakeup.notify();
        }
    }

    /// Rereads the machine's properties: a container can be resized while it runs. Blocks.
    pub fn refresh_machine(&self) {
        let old = self.live.load().machine.clone();
        let new = Machine::read();
        // Reading fails while the process is out of file descriptors.
        if old == new || new.system_memory == 0 {
            return;
        }
        let config = self.config.current.lock();
        let is_resized = old.container_memory != new.container_memory;
        self.replace_live(&config, new);
        self.on_memory_settings();
        if is_resized {
            self.warn_about_container_limit();
        }
    }

    /// Logs the limit that the container imposes, or that `maxmemory` leaves too little of it free.
    pub fn warn_about_container_limit(&self) {
        let live = self.live.load();
        let Some(container) = live.machine.container_memory else { return };
        let planned = MemoryPlan::of(&live.settings).maxmemory(container);
        if live.is_limited_by_container {
            tracing::warn!(
                "The container's memory limit is {} and maxmemory is not set below it, so writes \
                 are refused at {}. To evict keys there, set maxmemory {}mb and a maxmemory-policy",
                human_bytes(container),
                human_bytes(planned),
                planned >> 20
            );
        } else if live.maxmemory > planned {
            tracing::warn!(
                "The container's memory limit is {} and maxmemory is {}, so the OOM killer may \
                 terminate this node in a snapshot or full sync. Raise that limit, or set maxmemory {}mb",
                human_bytes(container),
                human_bytes(live.maxmemory),
                planned >> 20
            );
        }
    }
}
