//! Key eviction at `maxmemory`.
//!
//! Expired keys are removed before any live key, whatever the policy. A sampled candidate is
//! rechecked before eviction, and spared if it was accessed in the meantime.
//!
//! Eviction waits while other threads are about to free memory, because it would remove too many
//! keys. [`super::backpressure`] delays writers meanwhile.
//!
//! Eviction starts with no slot locked and only uses `try_lock`.
//!
//! Temporary memory causes no eviction. During a snapshot, evicting a key copies its whole bucket,
//! so counting those copies would empty the cache.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_clients::observe::BackgroundBurst;
use slotward_commands::{EventClass, delete_command};
use slotward_keyspace::{Db, ExpiryPolicy, Locked};
use slotward_resp::OwnedArgs;
use slotward_runtime::clock;
use slotward_runtime::working_memory::WorkingMemory;
use slotward_types::UnixMillis;
use smallvec::SmallVec;

use crate::memory::expiry::{self, ReclaimOutcome};
use crate::memory::policy::{Candidate, POOL_SIZE, Policy, time_limit};
use crate::node::Node;
use crate::node::live::LiveSettings;
use crate::pipeline::write_batch::HeldWrites;
use crate::state::tier::TierStatus;
use crate::worker::Worker;

/// Consecutive failed attempts after which eviction is retried later. Other workers may have
/// evicted every candidate in the pool, so this is well above its size.
const MISSES_MAX: usize = 3 * POOL_SIZE;
/// Keys evicted between checks of the clock and of background work.
const KEYS_PER_CHECK: u32 = 16;
/// Eviction frees this fraction of the limit in addition, so that few commands need to start it.
const HEADROOM_DIVISOR: u64 = 16 << 10;
const HEADROOM_BYTES_MAX: u64 = 4 << 10;
/// Beyond this fraction above its target, eviction no longer waits for other threads.
const OVERSHOOT_DIVISOR: u64 = 8;
const OVERSHOOT_BYTES_MIN: u64 = 4 << 20;
/// Smaller evicted values are freed immediately, which is faster than waiting for another thread.
const LAZY_FREE_BYTES_MIN: usize = 256 << 10;
/// Delay before retrying eviction that is waiting.
pub const RETRY_DELAY: Duration = Duration::from_millis(1);

/// The state of a node's memory after an attempt to enforce `maxmemory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryStatus {
    /// Within the limit.
    Available,
    /// Above the limit, because the time slice (`maxmemory-eviction-tenacity`) ended.
    Evicting,
    /// Above the limit, until another thread frees memory or unlocks the candidates.
    Waiting,
    /// Above the limit with nothing to evict. Commands that allocate are refused.
    Full,
}

/// Whether this node currently removes keys to stay within `maxmemory`.
pub fn is_enforced(node: &Node) -> bool {
    node.live.load().maxmemory > 0
        && node.may_delete_keys()
        && !node.persistence.loading.is_active()
}

/// Whether memory is so far above its target that eviction must not wait or yield.
pub(crate) fn is_far_above_target(node: &Node, live: &LiveSettings) -> bool {
    node.memory_counted() > overshoot_limit(node, live)
}

fn overshoot_limit(node: &Node, live: &LiveSettings) -> u64 {
    let target = node.memory_target(live.maxmemory);
    target + (target / OVERSHOOT_DIVISOR).max(OVERSHOOT_BYTES_MIN)
}

/// Whether an excess may be working memory that is not reported yet. Only writers evict then.
pub(crate) fn may_be_spike(node: &Node, maxmemory: u64) -> bool {
    WorkingMemory::total() > 0 && node.memory_target(maxmemory) == maxmemory
}

/// Evicts keys for at most one time slice. The caller holds a barrier guard.
pub(crate) fn enforce_maxmemory(worker: &Worker, live: &LiveSettings) -> MemoryStatus {
    let node = &worker.node;
    let settings = &live.settings;
    node.limit_client_buffers(live);
    if live.maxmemory == 0 || node.measure_memory() <= live.maxmemory {
        return MemoryStatus::Available;
    }
    if let Some(status) = status_by_tier(node) {
        return status;
    }
    if !node.may_delete_keys() {
        // While deletions are not allowed, neither are writes.
        return live.eviction_policy.map_or(MemoryStatus::Full, |_| MemoryStatus::Waiting);
    }
    let started_at = Instant::now();
    let time_limit = time_limit(settings.maxmemory_eviction_tenacity);
    match expiry::reclaim_expired(worker, live, time_limit) {
        _ if node.memory_counted() <= live.maxmemory => return MemoryStatus::Available,
        ReclaimOutcome::Reclaimed => return MemoryStatus::Evicting,
        ReclaimOutcome::Contended if !is_far_above_target(node, live) => {
            return MemoryStatus::Waiting;
        }
        ReclaimOutcome::Contended | ReclaimOutcome::Exhausted => {}
    }
    node.free_removed_values();
    // Counting the keys reads every worker's counters, so trust recent samples.
    let now = clock::unix_now();
    let has_candidates = |policy: &Policy| {
        worker.eviction_pool.borrow().has_candidates(*policy, now)
            || policy.has_candidates(node.keyspace)
    };
    let spares_offloaded =
        node.tier().is_some_and(|tier| tier.spares_offloaded.load(Ordering::Relaxed));
    let policy = live.eviction_policy.map(|policy| Policy { spares_offloaded, ..policy });
    let Some(policy) = policy.filter(has_candidates) else {
        return status_without_candidates(node, live);
    };
    let is_urgent = is_far_above_target(node, live);
    let deletions = HeldWrites::default();
    let mut evictor = Evictor { worker, live, policy, now, is_urgent, deletions };
    let status = evictor.run(time_limit.map(|time_limit| started_at + time_limit));
    evictor.deletions.append(node);
    node.observe.record_cycle(settings, BackgroundBurst::Eviction, started_at.elapsed());
    status
}

/// The status above the limit, if the tier decides it rather than `maxmemory-policy`.
fn status_by_tier(node: &Node) -> Option<MemoryStatus> {
    let tier = node.tier()?;
    match tier.status() {
        TierStatus::Stalled => Some(MemoryStatus::Full),
        TierStatus::Full | TierStatus::Exhausted => None,
        TierStatus::Working => {
            tier.wakeup.notify();
            Some(MemoryStatus::Waiting)
        }
    }
}

/// A write must not be refused for data that are already deleted, such as right after a flush.
fn status_without_candidates(node: &Node, live: &LiveSettings) -> MemoryStatus {
    let data_fit = node.memory.at_start + node.keyspace.memory_used() <= live.maxmemory;
    // A tier uses its reserves once it notices that nothing is left to evict. It may have noticed
    // already, or a key with a TTL may have been added. Only locked candidates end the wait.
    let has_candidates = || live.eviction_policy.is_some_and(|p| p.has_candidates(node.keyspace));
    let has_reserves = node.tier().is_some_and(|tier| tier.can_make_room())
        && !(is_far_above_target(node, live) && has_candidates());
    if has_reserves || data_fit && node.housekeeping.lazy_free.pending() > 0 {
        MemoryStatus::Waiting
    } else {
        MemoryStatus::Full
    }
}

/// Updates the statistics, and starts the eviction that no command has finished. Call periodically.
pub fn tick(worker: &Rc<Worker>) {
    let node = &worker.node;
    node.replication.trim_log();
    node.measure_overhead();
    let used = node.measure_memory();
    let maxmemory = node.live.load().maxmemory;
    node.stats.set_memory_exceeded(maxmemory > 0 && used > maxmemory);
    if !is_enforced(node) {
        node.memory.reset_target();
    } else if used > maxmemory && !may_be_spike(node, maxmemory) {
        slotward_tasks::spawn_local(evict_in_background(worker.clone()));
    }
    node.memory_target(maxmemory);
}

/// Evicts in time slices until memory is within the limit, unless another task already does.
pub async fn evict_in_background(worker: Rc<Worker>) {
    let node = &worker.node;
    if node.memory.is_evicting.swap(true, Ordering::Relaxed) {
        return;
    }
    while is_enforced(node) {
        match evict_slice(&worker) {
            MemoryStatus::Evicting => worker.yield_slice().await,
            MemoryStatus::Waiting => tokio::time::sleep(RETRY_DELAY).await,
            MemoryStatus::Available => {
                node.stats.set_memory_exceeded(false);
                break;
            }
            MemoryStatus::Full => break,
        }
    }
    node.memory.is_evicting.store(false, Ordering::Relaxed);
}

/// Like [`enforce_maxmemory`], for a caller outside the barrier.
pub fn evict_slice(worker: &Worker) -> MemoryStatus {
    let _barrier_guard = worker.participant.enter();
    let status = enforce_maxmemory(worker, &worker.node.live.load());
    worker.node.replication.wake();
    status
}

struct Evictor<'a> {
    worker: &'a Worker,
    live: &'a LiveSettings,
    policy: Policy,
    now: UnixMillis,
    /// Whether eviction cannot wait for a locked slot, even if that has most of the keys.
    is_urgent: bool,
    /// Appended before each sample, which needs the slots, and before anything slow.
    deletions: HeldWrites,
}

impl Evictor<'_> {
    fn run(&mut self, deadline: Option<Instant>) -> MemoryStatus {
        let node = &self.worker.node;
        let limit = self.live.maxmemory;
        let goal = limit - (limit / HEADROOM_DIVISOR).min(HEADROOM_BYTES_MAX);
        loop {
            // Evicting an offloaded key frees little memory, so stop as soon as the tier can do better.
            if let Some(status) = status_by_tier(node) {
                return status;
            }
            let is_indexing = node.search.delays_eviction(node.memory_counted());
            if is_indexing {
                node.search.wake();
            }
            if node.housekeeping.lazy_free.pending() > 0 && self.can_wait_for_lazy_free()
                || is_indexing && self.can_wait_for_indexes()
            {
                return MemoryStatus::Waiting;
            }
            // The lazy-free thread may have finished since the last measurement.
            if node.memory_counted() <= goal {
                return MemoryStatus::Available;
            }
            if is_indexing {
                node.search.record_early_evictions(KEYS_PER_CHECK);
            }
            for _ in 0..KEYS_PER_CHECK {
                if !(0..MISSES_MAX).any(|_| self.evict_next()) {
                    // Offloaded keys may be the only ones that the policy allows.
                    if std::mem::take(&mut self.policy.spares_offloaded) {
                        continue;
                    }
                    return self.status_after_misses();
                }
                // A snapshot may have kept the value, which only a new measurement shows.
                if self.free_evicted_value() || node.keyspace.has_snapshots() {
                    break;
                }
                if node.memory_counted() <= goal {
                    return MemoryStatus::Available;
                }
            }
            self.deletions.append(node);
            if node.measure_memory() <= limit {
                return MemoryStatus::Available;
            }
            if deadline.is_some_and(|deadline| Instant::now() > deadline) {
                return MemoryStatus::Evicting;
            }
        }
    }

    /// The pending values may be huge, so wait unless the remaining data alone exceed the limit.
    fn can_wait_for_lazy_free(&self) -> bool {
        self.worker.node.keyspace.memory_used() <= self.live.maxmemory
    }

    /// Most of a document's memory may be in the indexes, which free it later. Ignoring that would
    /// evict every key.
    fn can_wait_for_indexes(&self) -> bool {
        let node = &self.worker.node;
        let remaining = node.memory_counted().saturating_sub(node.search.pending_release_bytes());
        remaining.max(node.keyspace.memory_used()) <= overshoot_limit(node, self.live)
    }

    fn status_after_misses(&self) -> MemoryStatus {
        let node = &self.worker.node;
        if node.memory_counted() <= self.live.maxmemory {
            MemoryStatus::Available
        } else if self.policy.has_candidates(node.keyspace) && !is_far_above_target(node, self.live)
        {
            MemoryStatus::Waiting
        } else {
            status_without_candidates(node, self.live)
        }
    }

    /// Frees an evicted collection. Returns whether it was large, and so may still be in memory or
    /// have taken long to free.
    fn free_evicted_value(&mut self) -> bool {
        let node = &self.worker.node;
        let mut values = node.keyspace.take_lazy_free();
        if values.is_empty() {
            return false;
        }
        self.deletions.append(node);
        values.retain(|value| value.as_ref().content_bytes() >= LAZY_FREE_BYTES_MIN);
        if values.is_empty() {
            return false;
        }
        // If the lazy-free thread has fallen behind, its queue would grow without a bound.
        if node.housekeeping.lazy_free.pending() == 0 || !is_far_above_target(node, self.live) {
            node.housekeeping.lazy_free.drop_all_later(values);
        }
        true
    }

    /// Tries to evict the best candidate. Returns whether a key was removed.
    fn evict_next(&mut self) -> bool {
        let Worker { node, eviction_pool, random, .. } = self.worker;
        let choice = (self.policy, self.live.settings.maxmemory_samples as usize);
        if eviction_pool.borrow().needs_sample(choice, self.now) {
            self.deletions.append(node);
        }
        let candidate = eviction_pool.borrow_mut().next(
            node.keyspace,
            choice,
            (self.now, self.is_urgent),
            &mut random.borrow_mut(),
        );
        candidate.is_some_and(|candidate| self.evict(candidate))
    }

    /// Evicts a candidate. Returns `false` if it is locked or no longer qualifies.
    fn evict(&mut self, candidate: Candidate) -> bool {
        let node = &self.worker.node;
        let slot = candidate.key.slot;
        let held = self.deletions.take_lock(slot);
        let Some(mut locked) = held.or_else(|| node.keyspace.try_lock(slot).map(Locked::from))
        else {
            if !self.is_urgent {
                self.deletions.append(node);
                self.worker.eviction_pool.borrow_mut().on_locked(node.keyspace);
            }
            return false;
        };
        // The source of a slot move still changes these keys, and may have sent only a part of one.
        let is_hidden = !node.cluster.served_slots.contains(slot) && node.cluster.moves.hides(slot);
        let is_evicted = !is_hidden && self.evict_locked(candidate, &mut locked);
        if !self.deletions.commands.is_empty() {
            self.deletions.keep_lock(slot, locked);
        }
        is_evicted
    }

    fn evict_locked(
        &mut self,
        Candidate { score, key: handle }: Candidate,
        locked: &mut Locked<'static>,
    ) -> bool {
        let node = &self.worker.node;
        let data = &self.live.data;
        let mut db =
            Db::new(node.keyspace, locked, handle.db, self.now, ExpiryPolicy::Delete, &data.limits);
        let Some(sampled) = db.find_sampled(handle) else { return false };
        if self.policy.score(&sampled).is_some_and(|current| current < score)
            || self.policy.volatile && sampled.expires_at.is_none()
        {
            return false;
        }
        let key = SmallVec::<u8, 64>::from(sampled.key);
        let is_removed = db.remove(&node.keyspace.key(&key));
        // The lookup may have found the key, or some of its fields, expired.
        if db.has_expired() {
            node.encode_expired(node.take_expired(&mut db), &mut self.deletions.commands);
        }
        if is_removed {
            if node.replication.is_propagating() {
                let mut command: OwnedArgs =
                    [delete_command(data.lazy_free.eviction), &key].into_iter().collect();
                node.regions.mark_automatic(&mut command);
                node.push_eviction(
                    handle.db,
                    handle.slot,
                    command.as_args(),
                    &mut self.deletions.commands,
                );
            }
            node.pubsub.notifier(data.notify).notify(
                (EventClass::EVICTED, "evicted"),
                handle.db,
                &key,
            );
            node.tracking.flush();
            self.worker.stats.evicted.add(1);
        }
        true
    }
}
