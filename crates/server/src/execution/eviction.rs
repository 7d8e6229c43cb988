//! Key eviction at `maxmemory`.
//!
//! Expired keys are removed before any live key, whatever the policy.
//!
//! Keys are sampled into a small pool that keeps the best candidates across rounds, so a few
//! samples approximate the exact order. The best candidate is rechecked before eviction, and spared
//! if it was accessed in the meantime.
//!
//! Eviction starts with no slot locked and only uses `try_lock`.

use std::rc::Rc;
use std::time::{Duration, Instant};

use slotward_commands::{EventClass, Random, delete_command};
use slotward_config::Settings;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_resp::OwnedArgs;
use slotward_types::{Slot, UnixMillis};
use smallvec::SmallVec;

use crate::execution::expiry::{self, ReclaimOutcome};
use crate::execution::worker::Worker;
use crate::node::Node;
use crate::node::live::LiveSettings;
use crate::platform::clock;
use crate::services::eviction::{Candidate, Order, Policy, Pool, score, time_limit};
use crate::services::observe::BackgroundBurst;

/// Consecutive failed attempts after which nothing is considered evictable.
const MISSES_MAX: u32 = 64;

/// Maximum age of the measured non-data memory usage during eviction.
const MEMORY_SAMPLE_AGE_MS: u64 = 3;

/// Volatile policies pick randomly among this many consecutive slots.
const VOLATILE_SLOT_SPREAD: u64 = 4;

/// Up to this average number of keys per slot, whole slots are sampled.
const SPARSE_KEYS_PER_SLOT: u64 = 16;
/// Maximum keys sampled from one slot.
const SAMPLE_KEYS_MAX: usize = 32;

/// The number of evictable keys in each database that has any.
type EvictableCounts = SmallVec<[(DbIndex, u64); 4]>;

/// Evicts keys until memory is below the limit. Returns `false` if it is still above and nothing is
/// evictable, so commands that allocate are refused. Exceeding the time budget
/// (`maxmemory-eviction-tenacity`) defers the rest and is not a failure.
pub(crate) fn enforce_maxmemory(worker: &Worker, live: &LiveSettings) -> bool {
    let (node, settings) = (&worker.node, &live.settings);
    let policy = Policy::from_name(settings.maxmemory_policy);
    // Evicting one key too many is cheaper than wrongly refusing a write.
    let max_age_ms = if policy.is_some() { MEMORY_SAMPLE_AGE_MS } else { 1 };
    if !node.exceeds_memory(settings.maxmemory, max_age_ms) {
        return true;
    }
    if node.expiry_policy() != ExpiryPolicy::Delete {
        // While deletions are not allowed, neither are writes.
        return policy.is_some();
    }
    let (started_at, time_limit) =
        (Instant::now(), time_limit(settings.maxmemory_eviction_tenacity));
    if expiry::reclaim_expired(worker, live, time_limit) == ReclaimOutcome::Reclaimed {
        return true;
    }
    let Some(policy) = policy else { return false };
    let mut pool = worker.eviction_pool.borrow_mut();
    let mut random = worker.random.borrow_mut();
    if pool.order != Some(policy.order) {
        *pool = Pool { order: Some(policy.order), ..Pool::default() };
    }
    let mut evictor = Evictor {
        node,
        live,
        policy,
        now: clock::unix_now(),
        pool: &mut pool,
        random: &mut random,
    };
    let can_allocate =
        evict_until_below_limit(worker, settings, &mut evictor, (started_at, time_limit));
    node.observe.record_cycle(settings, BackgroundBurst::Eviction, started_at.elapsed());
    can_allocate
}

/// Evicts after the currently ready tasks have run. If nothing is evictable, the next command that
/// allocates gets the error.
pub(crate) async fn enforce_maxmemory_soon(worker: Rc<Worker>) {
    let _barrier = worker.participant.enter();
    worker.node.measure_memory();
    enforce_maxmemory(&worker, &worker.node.live.load());
}

fn evict_until_below_limit(
    worker: &Worker,
    settings: &Settings,
    evictor: &mut Evictor<'_>,
    (started_at, time_limit): (Instant, Option<Duration>),
) -> bool {
    let node = &worker.node;
    let mut misses = 0;
    while node.memory_estimate() > settings.maxmemory {
        match evictor.evict_one() {
            EvictOutcome::Evicted => {
                worker.stats.evicted.add(1);
                misses = 0;
            }
            EvictOutcome::NoCandidates => return false,
            EvictOutcome::Missed => misses += 1,
        }
        if misses == MISSES_MAX {
            return false;
        }
        if time_limit.is_some_and(|time_limit| started_at.elapsed() > time_limit) {
            return true;
        }
    }
    true
}

/// The result of an eviction attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EvictOutcome {
    /// A key was evicted.
    Evicted,
    /// The sampled slots were locked or had no candidates.
    Missed,
    /// No key is evictable.
    NoCandidates,
}

struct Evictor<'a> {
    node: &'a Node,
    live: &'a LiveSettings,
    policy: Policy,
    now: UnixMillis,
    pool: &'a mut Pool,
    random: &'a mut Random,
}

impl Evictor<'_> {
    /// Removes one key, if one is found.
    fn evict_one(&mut self) -> EvictOutcome {
        let has_evictable = self.sample();
        while let Some(candidate) = self.pool.candidates.pop() {
            if self.evict(&candidate) {
                return EvictOutcome::Evicted;
            }
        }
        if has_evictable { EvictOutcome::Missed } else { EvictOutcome::NoCandidates }
    }

    /// Samples keys into the pool. Returns `false` if none is evictable.
    fn sample(&mut self) -> bool {
        let samples = match self.policy.order {
            Order::Random => 1,
            _ => self.live.settings.maxmemory_samples as usize,
        };
        let keyspace = self.node.keyspace;
        let count = |db: DbIndex| match self.policy.volatile {
            true => keyspace.volatile_keys(db),
            false => keyspace.dbsize(db),
        };
        let counts: EvictableCounts =
            self.dbs().map(|db| (db, count(db))).filter(|(_, keys)| *keys > 0).collect();
        let total: u64 = counts.iter().map(|(_, keys)| keys).sum();
        if total == 0 {
            return false;
        }
        if total <= SPARSE_KEYS_PER_SLOT * Slot::COUNT as u64 {
            self.sample_consecutive(&counts, total, samples);
        } else {
            self.sample_scattered(&counts, total, samples);
        }
        true
    }

    /// Samples all keys of consecutive slots, which needs fewer visits when slots are sparse.
    fn sample_consecutive(&mut self, counts: &EvictableCounts, total: u64, samples: usize) {
        let Some((db, mut slot)) = self.pick_slot(counts, total) else { return };
        let mut sample_count = 0;
        // A slot may be locked, or have no evictable keys by now.
        for _ in 0..8 * samples + 8 {
            // Skip the first slot, which is biased towards slots after a gap. The following ones
            // are not.
            let Some(next) = self.next_slot(db, slot.get() + 1) else { return };
            slot = next;
            let Some(guard) = self.node.keyspace.try_lock(slot) else { continue };
            let mut locked = Locked::from(guard);
            let mut db_view = view(self.node, self.live, db, self.now, &mut locked);
            let is_large = db_view.slot_len(slot) > SAMPLE_KEYS_MAX;
            let random = if is_large { self.random.next_u64() } else { 0 };
            let (order, pool) = (self.policy.order, &mut *self.pool);
            sample_count += db_view.sample(
                slot,
                random,
                SAMPLE_KEYS_MAX,
                self.policy.volatile,
                &mut |sampled| pool.offer_sampled(order, db, &sampled),
            );
            if sample_count >= samples {
                return;
            }
        }
    }

    /// Samples a few keys from each of several random slots.
    fn sample_scattered(&mut self, counts: &EvictableCounts, total: u64, samples: usize) {
        let mut sample_count = 0;
        let keys: u64 = self.dbs().map(|db| self.node.keyspace.dbsize(db)).sum();
        let slot_keys_max = 4 * keys / Slot::COUNT as u64 + 2;
        // A slot may be locked, or have no evictable keys by now.
        for _ in 0..8 * samples + 8 {
            if sample_count >= samples {
                return;
            }
            let Some((db, slot)) = self.pick_slot(counts, total) else { return };
            let Some(guard) = self.node.keyspace.try_lock(slot) else { continue };
            let mut locked = Locked::from(guard);
            let (order, pool) = (self.policy.order, &mut *self.pool);
            let random = self.random.next_u64();
            let mut db_view = view(self.node, self.live, db, self.now, &mut locked);
            // Rejection sampling: slots are chosen uniformly, so skip small ones more often to give
            // every key the same chance.
            let key_count = db_view.slot_len(slot) as u64;
            if key_count > 0 && random % slot_keys_max >= key_count {
                continue;
            }
            sample_count += db_view.sample(
                slot,
                random >> 16,
                (samples - sample_count).min(key_count.div_ceil(8) as usize),
                self.policy.volatile,
                &mut |sampled| pool.offer_sampled(order, db, &sampled),
            );
        }
    }

    fn dbs(&self) -> impl Iterator<Item = DbIndex> + use<> {
        (0..self.node.keyspace.databases()).map(DbIndex)
    }

    /// Picks a database with evictable keys, and a slot likely to hold some.
    fn pick_slot(&mut self, counts: &EvictableCounts, total: u64) -> Option<(DbIndex, Slot)> {
        let mut nth = self.random.below(total);
        let (db, _) = counts.iter().find(|(_, key_count)| {
            let found = nth < *key_count;
            nth = nth.saturating_sub(*key_count);
            found
        })?;
        let from = self.random.below(Slot::COUNT as u64) as u16;
        let mut slot = self.next_slot(*db, from)?;
        if self.policy.volatile {
            // Reduce the bias towards slots after a gap. Gaps are common when few keys have a TTL.
            for _ in 0..self.random.below(VOLATILE_SLOT_SPREAD) {
                slot = self.next_slot(*db, slot.get() + 1).unwrap_or(slot);
            }
        }
        Some((*db, slot))
    }

    /// The first slot with evictable keys at or after `from`, wrapping around.
    fn next_slot(&self, db: DbIndex, from: u16) -> Option<Slot> {
        let keyspace = self.node.keyspace;
        let next = |from| match self.policy.volatile {
            true => keyspace.next_volatile_slot(db, from),
            false => keyspace.next_used_slot(db, from),
        };
        let following = Slot::new(from.into()).ok().and_then(next);
        following.or_else(|| next(Slot::ZERO))
    }

    /// Evicts a candidate. Returns `false` if it is locked or no longer qualifies.
    fn evict(&mut self, candidate: &Candidate) -> bool {
        let keyspace = self.node.keyspace;
        let key = keyspace.key(&candidate.key);
        let Some(guard) = keyspace.try_lock(key.slot) else { return false };
        let mut locked = Locked::from(guard);
        let order = self.policy.order;
        let mut db_view = view(self.node, self.live, candidate.db, self.now, &mut locked);
        let Some(info) = db_view.object_info(&key) else {
            // The key no longer exists. If it has just expired, that also freed memory.
            return self.node.propagate_expired(&mut db_view) > 0;
        };
        let expires_at = db_view.expires_at(&key).flatten();
        let idle = u32::try_from(info.idle_seconds).unwrap_or(u32::MAX);
        let score = score(order, idle, info.lfu_count, expires_at);
        if score < candidate.score || (self.policy.volatile && expires_at.is_none()) {
            return false;
        }
        let is_removed = db_view.remove(&key);
        if is_removed && self.node.replication.is_propagating() {
            let command: OwnedArgs = [delete_command(self.live.data.lazy_free.eviction), key.bytes]
                .into_iter()
                .collect();
            let effect = [(candidate.db, command.as_args())];
            self.node.replication.append(Some(key.slot), &effect);
        }
        if is_removed {
            let event = (EventClass::EVICTED, "evicted");
            self.node.pubsub.notify(self.live.data.notify, event, candidate.db, key.bytes);
            self.node.tracking.flush();
        }
        is_removed
    }
}

fn view<'d>(
    node: &Node,
    live: &'d LiveSettings,
    db: DbIndex,
    now: UnixMillis,
    locked: &'d mut Locked<'static>,
) -> Db<'d> {
    Db::new(node.keyspace, locked, db, now, ExpiryPolicy::Delete, &live.data.limits)
}
