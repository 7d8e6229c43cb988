//! Delays writers that allocate faster than eviction, indexing or defragmentation can follow.
//!
//! A writer waits between batches, after its replies are sent, so it holds no lock or buffer.
//! Readers are never delayed.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_runtime::memory;

use crate::connection::caller::Caller;
use crate::connection::session::ClientSession;
use crate::memory::eviction::{self, MemoryStatus, RETRY_DELAY};
use crate::node::Node;
use crate::pipeline::context::ExecutionContext;
use crate::worker::Worker;

/// Writers wait for eviction when memory is this fraction above its target.
const SLACK_DIVISOR: u64 = 64;
/// Bytes that a connection may send between waits for background threads.
const BYTES_PER_WAIT: u64 = 8 << 10;
/// Maximum delay per batch.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// Maximum delay for defragmentation, whose pass can take minutes.
const DEFRAG_WAIT_MAX: Duration = Duration::from_millis(100);
/// Writers may not leave less than this fraction of a container free by outrunning a snapshot.
const CONTAINER_RESERVE_DIVISOR: u64 = 6;

/// A connection's backpressure state.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// Whether to call [`wait`] after the current batch.
    pub(crate) is_due: bool,
    /// The connection's input bytes at its last wait.
    bytes_in: u64,
}

pub(crate) fn is_above_target(node: &Node, maxmemory: u64) -> bool {
    let target = node.memory_target(maxmemory);
    node.memory_counted() > target + target / SLACK_DIVISOR
}

impl ExecutionContext<'_> {
    /// Enforces `maxmemory` before a command, with no slot locked. Returns whether commands that
    /// allocate may run.
    #[inline]
    pub(crate) fn make_room(&mut self, allocates: bool) -> bool {
        let node = self.node;
        let maxmemory = self.admission.live.maxmemory;
        if allocates
            && (node.search.throttles_writers(maxmemory)
                || node.housekeeping.defrag.throttles_writers())
        {
            self.session.throttle.is_due = true;
        }
        node.memory_counted() <= maxmemory || self.evict(allocates)
    }

    /// Whether memory is above the limit. Evicts nothing.
    pub(crate) fn is_above_maxmemory(&self) -> bool {
        self.admission.limits_memory && self.node.memory_counted() > self.admission.live.maxmemory
    }

    /// Whether memory is above the limit, but there are keys to evict.
    pub(crate) fn could_evict(&self) -> bool {
        let node = self.node;
        let live = &self.admission.live;
        node.memory_counted() > live.maxmemory
            && live.eviction_policy.is_some_and(|policy| policy.has_candidates(node.keyspace))
    }

    #[cold]
    fn evict(&mut self, allocates: bool) -> bool {
        let node = self.node;
        let live = &self.admission.live;
        // The background task takes turns with clients, but a pipeline would run a slice per command.
        if !allocates
            && (node.memory.is_evicting.load(Ordering::Relaxed)
                || eviction::may_be_spike(node, live.maxmemory))
        {
            return true;
        }
        self.append_staged();
        let mut status = eviction::enforce_maxmemory(self.worker, live);
        // One batch of commands such as `SETRANGE` can allocate many times the limit.
        while allocates
            && self.session.throttle.is_due
            && status == MemoryStatus::Evicting
            && eviction::is_far_above_target(node, live)
        {
            status = eviction::enforce_maxmemory(self.worker, live);
        }
        if allocates && matches!(status, MemoryStatus::Evicting | MemoryStatus::Waiting) {
            self.session.throttle.is_due |= is_above_target(node, live.maxmemory);
        }
        if self.session.receives_pushes && !self.unit.is_atomic() {
            // Eviction messages precede the reply of the command that triggered them.
            self.deliver_messages();
        }
        status != MemoryStatus::Full
    }
}

/// Delays a writer that has no connection, such as the AOF's replay.
pub async fn wait_for_defrag(node: &Node) {
    let started_at = Instant::now();
    while node.housekeeping.defrag.throttles_writers() && started_at.elapsed() < DEFRAG_WAIT_MAX {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Lets snapshots write what this client's writes have handed to them.
///
/// The wait is short, so that a slow disk costs memory rather than availability. But in a container
/// that is nearly full, more memory would get the node killed.
pub(crate) async fn wait_for_snapshots(node: &Node, caller: &Caller) {
    let started_at = Instant::now();
    let pressure = &node.persistence.pressure;
    let is_container_full = || {
        let limit = node.live.load().machine.container_memory;
        limit.is_some_and(|it| memory::resident().anonymous > it - it / CONTAINER_RESERVE_DIVISOR)
    };
    // A handover or a shutdown has paused new writes, and needs the last replies sent.
    let must_stop = || {
        caller.client.is_killed() || node.role.is_draining() || node.process.shutdown.is_requested()
    };
    loop {
        pressure.wait_for_capacity().await;
        if !pressure.is_over_limit() || must_stop() || !is_container_full() {
            break;
        }
    }
    let waited_ms = started_at.elapsed().as_millis() as u64;
    node.observe.record_latency(&node.live.load().settings, "snapshot-pressure", waited_ms);
}

/// Lets snapshots and the AOF catch up with a stream of changes, as they do with clients. Their buffers
/// would otherwise grow at the speed of the link. A disk that hangs is not waited for.
pub async fn wait_for_disk(node: &Node) {
    const STEP: Duration = Duration::from_millis(1);
    const STEPS_MAX: usize = 100;
    const HUNG_AFTER: Duration = Duration::from_secs(1);
    let pressure = &node.persistence.pressure;
    let is_snapshot_behind = || pressure.is_over_limit() && pressure.idle_time() < HUNG_AFTER;
    let is_aof_behind = || {
        node.persistence.aof.lags_by(node.replication.offset(), pressure.limit_bytes())
            && Duration::from_millis(node.persistence.disk.aof.blocked_for().0) < HUNG_AFTER
    };
    for _ in 0..STEPS_MAX {
        if !is_snapshot_behind() && !is_aof_behind() {
            return;
        }
        node.replication.wake();
        tokio::time::sleep(STEP).await;
    }
}

/// Evicts, or waits for background threads, until the connection may write again.
pub(crate) async fn wait(worker: &Worker, session: &mut ClientSession) {
    let node = &worker.node;
    let started_at = Instant::now();
    let bytes_in = session.client.bytes_in.get();
    let may_sleep = bytes_in - session.throttle.bytes_in >= BYTES_PER_WAIT;
    let mut has_waited = false;
    session.throttle.is_due = false;
    while eviction::is_enforced(node) && started_at.elapsed() < WAIT_MAX {
        let status = eviction::evict_slice(worker);
        let maxmemory = node.live.load().maxmemory;
        let is_above = is_above_target(node, maxmemory);
        let is_behind = is_above && status == MemoryStatus::Waiting
            || node.search.throttles_writers(maxmemory)
            || node.housekeeping.defrag.throttles_writers()
                && started_at.elapsed() < DEFRAG_WAIT_MAX;
        if is_above && status == MemoryStatus::Evicting {
            worker.yield_slice().await;
        } else if is_behind && may_sleep {
            session.throttle.bytes_in = bytes_in;
            node.search.wake();
            tokio::time::sleep(RETRY_DELAY).await;
        } else {
            break;
        }
        has_waited = true;
    }
    if has_waited {
        node.stats.shared.throttled_writes.fetch_add(1, Ordering::Relaxed);
        let waited_ms = started_at.elapsed().as_millis() as u64;
        node.observe.record_latency(&node.live.load().settings, "memory-pressure", waited_ms);
    }
}
