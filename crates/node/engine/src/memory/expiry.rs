//! Active expiry of keys and hash fields.
//!
//! Every worker takes part, in short time slices between its connections' turns. Workers claim
//! blocks of slots, so no slot waits for a busy worker. The cycle interval adapts so that at most
//! about 1 in [`KEYS_PER_STALE`] volatile keys is already expired. Each slice removes slightly more
//! keys than clients added since the last one. This bounds the backlog under any workload, and no
//! slice takes much longer than those writes did.
//!
//! Replicas wait for their master's deletions, but maintain the expiry index for a promotion.

use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::{Duration, Instant};

use slotward_clients::observe::BackgroundBurst;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Keyspace, Locked, SlotGuard};
use slotward_runtime::clock;
use slotward_tasks::Ticker;
use slotward_types::{Slot, UnixMillis};
use smallvec::SmallVec;
use tokio::sync::Notify;

use crate::apply::replica_expiry::ReplicaExpiry;
use crate::memory::ttl_sample::TtlSampleCache;
use crate::node::Node;
use crate::node::live::LiveSettings;
use crate::pipeline::write_batch::HeldWrites;
use crate::worker::Worker;

/// Interval between cycles while few keys expire.
const PERIOD: Duration = Duration::from_millis(100);
/// Interval while many keys expire: the timer's resolution.
const PERIOD_MIN: Duration = Duration::from_millis(1);
/// While no key is due, only this many workers wake up to check. One of them may be busy.
const LOOKOUTS: u16 = 2;
/// Target: at most one expired key per this many volatile keys.
const KEYS_PER_STALE: u64 = 100;
/// This many expired keys are always tolerated.
const STALE_KEYS_MIN: u64 = 50;
/// Time slice added per unit of `active-expire-effort`.
const SLICE_PER_EFFORT: Duration = Duration::from_micros(100);
/// Base length of a time slice.
const SLICE_BASE: Duration = Duration::from_micros(100);
/// Limit for extending a slice while expiry lags behind client writes.
const SLICE_MAX: Duration = Duration::from_micros(500);
/// A slice may also match the CPU time that clients just used, up to this limit.
const SLICE_MATCHED_MAX: Duration = Duration::from_millis(10);
/// Number of slots prefetched together.
const PREFETCH_SLOTS: usize = 8;
/// Keys examined per slot lock acquisition.
const KEYS_PER_LOCK: usize = 64;
/// Keys examined per acquisition of a contended slot.
const KEYS_PER_WAIT: usize = 512;
/// Timeout for locking a slot, after which it is left for the next cycle.
const LOCK_TIMEOUT: Duration = Duration::from_millis(5);
/// Number of slots that a worker claims at a time.
const BLOCK_SLOTS: u16 = 256;
const BLOCKS: u16 = Slot::COUNT / BLOCK_SLOTS;

// The blocks cover every slot, and the cursor wraps evenly.
const _: () = assert!(BLOCKS * BLOCK_SLOTS == Slot::COUNT && 65_536 % BLOCKS as u32 == 0);

type SlotBatch = SmallVec<Slot, PREFETCH_SLOTS>;

/// The expiry state that all workers share.
pub struct ExpiryState {
    /// Whether active expiry is enabled (`DEBUG SET-ACTIVE-EXPIRE`).
    pub is_active: AtomicBool,
    /// Expiry of keys that clients wrote to a replica.
    pub on_replica: ReplicaExpiry,
    /// The latest TTL statistics.
    pub samples: TtlSampleCache,
    cursor: ExpiryCursor,
    /// Wakes the workers that are no lookouts.
    keys_due: Notify,
}

impl Default for ExpiryState {
    fn default() -> ExpiryState {
        ExpiryState {
            is_active: AtomicBool::new(true),
            on_replica: ReplicaExpiry::default(),
            samples: TtlSampleCache::default(),
            cursor: ExpiryCursor::default(),
            keys_due: Notify::new(),
        }
    }
}

/// A round-robin cursor over blocks of slots, shared by all workers.
#[derive(Debug, Default)]
struct ExpiryCursor {
    next: AtomicU16,
}

impl ExpiryCursor {
    /// Claims the least recently visited block.
    fn next_block(&self) -> Range<u16> {
        let first = self.next.fetch_add(1, Ordering::Relaxed) % BLOCKS * BLOCK_SLOTS;
        first..first + BLOCK_SLOTS
    }
}

/// Runs active expiry on this worker until shutdown.
pub async fn run(worker: Rc<Worker>) {
    let mut delay = PERIOD;
    let mut last_cycle = Instant::now();
    let mut debt = ExpiryDebt::default();
    let node = &worker.node;
    let is_lookout = worker.index < LOOKOUTS;
    let mut last_call = Instant::now();
    let mut ticker = Ticker::new(PERIOD);
    loop {
        match delay {
            PERIOD if is_lookout => ticker.tick().await,
            PERIOD => node.housekeeping.expiry.keys_due.notified().await,
            _ => tokio::time::sleep(delay).await,
        }
        let is_due = || delay < PERIOD || node.keyspace.may_have_due_slots(node.expiry_time());
        if !may_expire(node) || !is_due() {
            delay = PERIOD;
            continue;
        }
        if is_lookout && last_call.elapsed() > PERIOD / 2 {
            node.housekeeping.expiry.keys_due.notify_waiters();
            last_call = Instant::now();
        }
        if last_cycle.elapsed() > 2 * PERIOD {
            // Keys that were written during a quiet time are no reason to hurry now.
            debt.grow(node);
            debt.keys = 0;
            last_cycle = Instant::now() - PERIOD;
        }
        debt.grow(&worker.node);
        let removed = Cycle::new(&worker, &mut debt).run().await;
        // The cycle removed all due keys, so the debt is cleared.
        debt.keys = 0;
        let remaining = volatile_count(&worker.node) / worker.node.worker_count() as u64;
        delay = next_delay(last_cycle.elapsed(), removed, remaining);
        last_cycle = Instant::now();
    }
}

/// Only a master expires keys. Replicas get the deletions through the log.
fn may_expire(node: &Node) -> bool {
    node.housekeeping.expiry.is_active.load(Ordering::Relaxed)
        && !node.process.timers_paused.load(Ordering::Relaxed)
        && node.may_delete_keys()
        && !node.persistence.loading.is_active()
        && !node.regions.defers_expiry()
}

fn volatile_count(node: &Node) -> u64 {
    let keyspace: &Keyspace = node.keyspace;
    keyspace.total_volatile_keys() + keyspace.hashes_with_expiring_fields() as u64
}

/// The delay before the next cycle, given that `removed` keys expired within `elapsed` and
/// `remaining` volatile keys are left.
fn next_delay(elapsed: Duration, removed: u64, remaining: u64) -> Duration {
    let tolerated = (remaining / KEYS_PER_STALE).max(STALE_KEYS_MIN);
    let next = elapsed.as_secs_f64() * tolerated as f64 / removed.max(1) as f64;
    // Keys expire in bursts, so back off gradually after an empty cycle.
    let delay_max = (2 * elapsed).clamp(PERIOD_MIN, PERIOD);
    Duration::from_secs_f64(next.min(PERIOD.as_secs_f64())).clamp(PERIOD_MIN, delay_max)
}

/// The number of keys a worker should expire before yielding. It grows as clients set TTLs; without
/// such writes, a backlog is cleared gradually.
#[derive(Debug, Default)]
struct ExpiryDebt {
    keys: u64,
    /// Volatile plus expired keys at the last update.
    last_total: u64,
}

impl ExpiryDebt {
    /// Adds this worker's share of the volatile keys written since the last update.
    fn grow(&mut self, node: &Node) {
        let expired = node.stats.shared.expired_keys.load(Ordering::Relaxed);
        let total = volatile_count(node) + expired;
        let added = total.saturating_sub(self.last_total) / node.worker_count().max(1) as u64;
        // Remove more than arrive, so that the backlog shrinks.
        self.keys += added + added / 4;
        self.last_total = total;
    }
}

/// One pass of a worker over its share of the slots.
struct Cycle<'w> {
    worker: &'w Rc<Worker>,
    live: std::sync::Arc<LiveSettings>,
    debt: &'w mut ExpiryDebt,
    removed: u64,
    /// Start of the current time slice.
    slice_start: Instant,
    slice: Duration,
    /// Maximum length of the current time slice.
    slice_max: Duration,
}

impl<'w> Cycle<'w> {
    fn new(worker: &'w Rc<Worker>, debt: &'w mut ExpiryDebt) -> Cycle<'w> {
        let live = worker.node.live.load_full();
        let slice = SLICE_BASE + SLICE_PER_EFFORT * live.settings.active_expire_effort;
        let slice_max = SLICE_MAX;
        Cycle { worker, live, debt, removed: 0, slice_start: Instant::now(), slice, slice_max }
    }

    async fn run(mut self) -> u64 {
        let node = &self.worker.node;
        for _ in 0..usize::from(BLOCKS).div_ceil(node.worker_count().max(1)) {
            // Leave keys that expire from now on for the next cycle, so that this one terminates.
            let now = node.expiry_time();
            let mut slots = node.housekeeping.expiry.cursor.next_block();
            let mut due = SlotBatch::new();
            loop {
                let spare = PREFETCH_SLOTS - due.len();
                due.extend(node.keyspace.due_slots(now, slots.clone()).take(spare));
                let Some(last) = due.last() else { break };
                slots.start = slots.start.max(last.get() + 1);
                let contended = self.expire_batch(&mut due, now);
                for slot in contended {
                    self.expire_contended(slot, now).await;
                }
                if self.should_yield() {
                    self.yield_turn().await;
                }
            }
        }
        self.end_slice();
        self.removed
    }

    /// Expires keys in these slots, leaving in `slots` the ones with more to do. Returns the
    /// slots that it could not lock.
    fn expire_batch(&mut self, slots: &mut SlotBatch, now: UnixMillis) -> SlotBatch {
        let _barrier = self.worker.participant.enter();
        let keyspace = self.worker.node.keyspace;
        let mut guards = SmallVec::<SlotGuard<'_>, PREFETCH_SLOTS>::new();
        let mut contended = SlotBatch::new();
        for slot in slots.drain(..) {
            match keyspace.try_lock(slot) {
                Some(guard) => guards.push(guard),
                None => contended.push(slot),
            }
        }
        keyspace.prefetch_due(&guards);
        let mut reaper = Reaper::new(&self.worker.node, &self.live, now);
        let mut removed = 0;
        for guard in guards {
            let slot = guard.slot();
            if let Some(count) = reaper.expire(guard, KEYS_PER_LOCK) {
                removed += count;
                slots.extend(keyspace.is_due(slot, now).then_some(slot));
            }
        }
        drop(reaper);
        self.record_removed(removed);
        contended
    }

    fn record_removed(&mut self, removed: usize) {
        self.removed += removed as u64;
        self.debt.keys = self.debt.keys.saturating_sub(removed as u64);
    }

    /// Queues for a contended slot, on which `try_lock` might never succeed.
    async fn expire_contended(&mut self, slot: Slot, now: UnixMillis) {
        self.end_slice();
        let held = tokio::time::timeout(LOCK_TIMEOUT, self.worker.lock(slot)).await;
        self.slice_start = Instant::now();
        if let Ok((_barrier, guard)) = held {
            let removed =
                Reaper::new(&self.worker.node, &self.live, now).expire(guard, KEYS_PER_WAIT);
            self.record_removed(removed.unwrap_or(0));
        }
    }

    fn should_yield(&self) -> bool {
        let elapsed = self.slice_start.elapsed();
        elapsed > self.slice && (self.debt.keys == 0 || elapsed > self.slice_max)
    }

    /// Yields to the worker's connections.
    async fn yield_turn(&mut self) {
        self.worker.node.stats.shared.expiry_time_cap_reached.fetch_add(1, Ordering::Relaxed);
        self.end_slice();
        // Use CPU time, so that time spent descheduled does not lengthen
        // the next slice.
        let cpu_before = clock::thread_cpu_time();
        self.worker.yield_slice().await;
        self.slice_start = Instant::now();
        self.slice_max =
            (clock::thread_cpu_time() - cpu_before).clamp(SLICE_MAX, SLICE_MATCHED_MAX);
        self.debt.grow(&self.worker.node);
    }

    fn end_slice(&self) {
        let elapsed = self.slice_start.elapsed();
        let settings = &self.live.settings;
        self.worker.stats.expiry_micros.add(elapsed.as_micros() as u64);
        self.worker.node.observe.record_cycle(settings, BackgroundBurst::Expiry, elapsed);
    }
}

/// Removes expired keys from a few slots. Dropping it logs and counts them all at once, and unlocks
/// the slots. The caller holds a barrier guard.
struct Reaper<'a> {
    node: &'a Node,
    live: &'a LiveSettings,
    now: UnixMillis,
    /// Whether to ignore [`Node::may_expire_in`], because memory is short.
    is_urgent: bool,
    deletions: HeldWrites,
    keys: usize,
    fields: usize,
}

impl<'a> Reaper<'a> {
    fn new(node: &'a Node, live: &'a LiveSettings, now: UnixMillis) -> Reaper<'a> {
        Reaper {
            node,
            live,
            now,
            is_urgent: false,
            deletions: HeldWrites::default(),
            keys: 0,
            fields: 0,
        }
    }

    /// Examines about `budget` keys of a slot. Returns the number of keys that it has removed or
    /// shortened, or `None` if deletion is currently not allowed.
    fn expire(&mut self, guard: SlotGuard<'static>, budget: usize) -> Option<usize> {
        let node = self.node;
        let slot = guard.slot();
        // Only the slot's owner expires keys: during a move, the owner may still extend the TTL.
        if !node.may_delete_keys()
            || !(self.is_urgent || node.may_expire_in(slot, self.now))
            || (!node.cluster.served_slots.contains(slot) && node.cluster.moves.hides(slot))
        {
            return None;
        }
        let mut locked = Locked::from(guard);
        let must_propagate = node.has_expiry_listeners();
        let policy = ExpiryPolicy::Delete;
        let limits = &self.live.data.limits;
        let mut db = Db::new(node.keyspace, &mut locked, DbIndex(0), self.now, policy, limits);
        if !must_propagate {
            db.stop_recording_expired();
        }
        let removed = db.expire_due(slot, budget);
        let fields = db.expired_field_count();
        self.keys += removed - fields;
        self.fields += fields;
        if !must_propagate {
            return Some(removed - fields + db.take_expired_fields().len());
        }
        let expired = node.notify_expired(&mut db);
        drop(db);
        let count = expired.len();
        node.encode_expired(expired, &mut self.deletions.commands);
        if !self.deletions.commands.is_empty() {
            self.deletions.keep_lock(slot, locked);
        }
        Some(count)
    }
}

impl Drop for Reaper<'_> {
    fn drop(&mut self) {
        let stats = &self.node.stats.shared;
        if self.keys + self.fields > 0 {
            stats.on_expired(self.keys, self.fields);
            stats.expired_keys_active.fetch_add(self.keys as u64, Ordering::Relaxed);
            stats.expired_fields_active.fetch_add(self.fields as u64, Ordering::Relaxed);
        }
        self.deletions.append(self.node);
    }
}

/// The result of freeing memory by removing expired keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReclaimOutcome {
    /// Memory is below the limit, or more expired keys remain to be removed.
    Reclaimed,
    /// The remaining expired keys are in locked slots.
    Contended,
    /// No expired keys remain.
    Exhausted,
}

/// Removes expired keys until memory is below the limit or `time_limit` elapses. The caller holds a
/// barrier guard.
pub(crate) fn reclaim_expired(
    worker: &Worker,
    live: &LiveSettings,
    time_limit: Option<Duration>,
) -> ReclaimOutcome {
    let node = &worker.node;
    let now = clock::unix_now();
    if !node.housekeeping.expiry.is_active.load(Ordering::Relaxed)
        || worker.nothing_due_at.get() == now
        || !node.keyspace.may_have_due_slots(now)
    {
        return ReclaimOutcome::Exhausted;
    }
    let started_at = Instant::now();
    let mut is_contended = false;
    for _ in 0..BLOCKS {
        let mut slots = node.housekeeping.expiry.cursor.next_block();
        while let Some(slot) = node.keyspace.next_due_slot(now, slots.clone()) {
            let held = node.keyspace.try_lock(slot);
            is_contended |= held.is_none();
            let removed = held.and_then(|guard| {
                let mut reaper = Reaper::new(node, live, now);
                reaper.is_urgent = true;
                reaper.expire(guard, KEYS_PER_LOCK)
            });
            if removed.is_none() {
                slots.start = slot.get() + 1;
            }
            if node.memory_counted() <= live.maxmemory
                || time_limit.is_some_and(|time_limit| started_at.elapsed() > time_limit)
            {
                return ReclaimOutcome::Reclaimed;
            }
        }
    }
    // A locked slot will be free shortly, unless a long-running script holds it.
    if is_contended && !node.barrier.has_long_guards() {
        return ReclaimOutcome::Contended;
    }
    worker.nothing_due_at.set(now);
    ReclaimOutcome::Exhausted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_shrinks_as_more_keys_expire() {
        let ms = Duration::from_millis;
        for (why, elapsed, removed, remaining, want) in [
            ("nothing is due", ms(10), 0, 1_000_000, ms(20)),
            ("nor was it before", ms(90), 0, 1_000_000, ms(100)),
            ("few keys", ms(100), 50, 0, ms(100)),
            ("one in ten", ms(100), 100_000, 1_000_000, ms(10)),
            ("as it should be", ms(5), 1_000, 100_000, ms(5)),
            ("fewer", ms(5), 625, 100_000, ms(8)),
            ("everything at once", ms(100), 1_000_000, 0, ms(1)),
        ] {
            let next = next_delay(elapsed, removed, remaining);
            assert!(next.abs_diff(want) < Duration::from_micros(10), "{why}: {next:?}");
        }
    }

    #[test]
    fn cursor_covers_every_slot() {
        let cursor = ExpiryCursor { next: AtomicU16::new(u16::MAX - 5) };
        let mut seen: Vec<u16> = (0..BLOCKS).flat_map(|_| cursor.next_block()).collect();
        seen.sort_unstable();
        assert!(seen.into_iter().eq(0..Slot::COUNT));
    }
}
