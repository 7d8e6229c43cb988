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

use slotward_commands::{EventClass, Random, deletion};
use slotward_config::Settings;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_resp::OwnedArgs;
use slotward_types::{Slot, UnixMillis};
use smallvec::SmallVec;

use crate::execution::expiry::{self, Room};
use crate::execution::worker::Worker;
use crate::node::Node;
use crate::node::live::Live;
use crate::platform::clock;
use crate::services::eviction::{Candidate, Order, Policy, Pool, patience, score};
use crate::services::observe::Storm;

/// Consecutive failed attempts after which nothing is considered evictable.
const FRUITLESS_MAX: u32 = 64;

/// Maximum age of the measured non-data memory usage during eviction.
const FRESH_MS: u64 = 3;

/// Volatile policies pick randomly among this many consecutive slots.
const SLOTS_PER_LOOK: u64 = 4;

/// Up to this average number of keys per slot, whole slots are sampled.
const FEW_PER_SLOT: u64 = 16;
/// Maximum keys sampled from one slot.
const KEYS_PER_LOOK: usize = 32;

/// The number of evictable keys in each database that has any.
type Counts = SmallVec<[(DbIndex, u64); 4]>;

/// Evicts keys until memory is below the limit. Returns `false` if it is still above and nothing is
/// evictable, so commands that allocate are refused. Exceeding the time budget
/// (`maxmemory-eviction-tenacity`) defers the rest and is not a failure.
pub(crate) fn make_room(worker: &Worker, live: &Live) -> bool {
    let (node, settings) = (&worker.node, &live.settings);
    let policy = Policy::named(settings.maxmemory_policy);
    // Evicting one key too many is cheaper than wrongly refusing a write.
    let fresh_ms = if policy.is_some() { FRESH_MS } else { 1 };
    if !node.exceeds_memory(settings.maxmemory, fresh_ms) {
        return true;
    }
    if node.expiry_policy() != ExpiryPolicy::Delete {
        // While deletions are not allowed, neither are writes.
        return policy.is_some();
    }
    let (begun, patience) = (Instant::now(), patience(settings.maxmemory_eviction_tenacity));
    if expiry::make_room(worker, live, patience) == Room::Made {
        return true;
    }
    let Some(policy) = policy else { return false };
    let mut pool = worker.evictable.borrow_mut();
    let mut random = worker.random.borrow_mut();
    if pool.order != Some(policy.order) {
        *pool = Pool { order: Some(policy.order), ..Pool::default() };
    }
    let mut round =
        Round { node, live, policy, now: clock::unix_now(), pool: &mut pool, random: &mut random };
    let has_room = evict_until_room(worker, settings, &mut round, (begun, patience));
    node.observe.note_piece(settings, Storm::Eviction, begun.elapsed());
    has_room
}

/// Evicts after the currently ready tasks have run. If nothing is evictable, the next command that
/// allocates gets the error.
pub(crate) async fn make_room_soon(worker: Rc<Worker>) {
    let _inside = worker.participant.enter();
    worker.node.measure_memory();
    make_room(&worker, &worker.node.live.load());
}

fn evict_until_room(
    worker: &Worker,
    settings: &Settings,
    round: &mut Round<'_>,
    (begun, patience): (Instant, Option<Duration>),
) -> bool {
    let node = &worker.node;
    let mut fruitless = 0;
    while node.memory_estimate() > settings.maxmemory {
        match round.evict_one() {
            Drawn::Gone => {
                worker.stats.evicted.add(1);
                fruitless = 0;
            }
            Drawn::NoneMayGo => return false,
            Drawn::Missed => fruitless += 1,
        }
        if fruitless == FRUITLESS_MAX {
            return false;
        }
        if patience.is_some_and(|patience| begun.elapsed() > patience) {
            return true;
        }
    }
    true
}

/// The result of an eviction attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Drawn {
    /// A key was evicted.
    Gone,
    /// The sampled slots were locked or had no candidates.
    Missed,
    /// No key is evictable.
    NoneMayGo,
}

struct Round<'a> {
    node: &'a Node,
    live: &'a Live,
    policy: Policy,
    now: UnixMillis,
    pool: &'a mut Pool,
    random: &'a mut Random,
}

impl Round<'_> {
    /// Removes one key, if one is found.
    fn evict_one(&mut self) -> Drawn {
        let any = self.draw();
        while let Some(candidate) = self.pool.candidates.pop() {
            if self.evict(&candidate) {
                return Drawn::Gone;
            }
        }
        if any { Drawn::Missed } else { Drawn::NoneMayGo }
    }

    /// Samples keys into the pool. Returns `false` if none is evictable.
    fn draw(&mut self) -> bool {
        let wanted = match self.policy.order {
            Order::Random => 1,
            _ => self.live.settings.maxmemory_samples as usize,
        };
        let keyspace = self.node.keyspace;
        let count = |db: DbIndex| match self.policy.volatile {
            true => keyspace.volatile_keys(db),
            false => keyspace.dbsize(db),
        };
        let counts: Counts =
            self.dbs().map(|db| (db, count(db))).filter(|(_, keys)| *keys > 0).collect();
        let total: u64 = counts.iter().map(|(_, keys)| keys).sum();
        if total == 0 {
            return false;
        }
        if total <= FEW_PER_SLOT * Slot::COUNT as u64 {
            self.draw_neighbours(&counts, total, wanted);
        } else {
            self.draw_scattered(&counts, total, wanted);
        }
        true
    }

    /// Samples all keys of consecutive slots, which needs fewer visits when slots are sparse.
    fn draw_neighbours(&mut self, counts: &Counts, total: u64, wanted: usize) {
        let Some((db, mut slot)) = self.place(counts, total) else { return };
        let mut seen = 0;
        // A slot may be locked, or have no evictable keys by now.
        for _ in 0..8 * wanted + 8 {
            // Skip the first slot, which is biased towards slots after a gap. The following ones
            // are not.
            let Some(next) = self.next_slot(db, slot.get() + 1) else { return };
            slot = next;
            let Some(guard) = self.node.keyspace.try_lock(slot) else { continue };
            let mut locked = Locked::from(guard);
            let mut held = view(self.node, self.live, db, self.now, &mut locked);
            let has_many = held.slot_len(slot) > KEYS_PER_LOOK;
            let random = if has_many { self.random.next_u64() } else { 0 };
            let (order, pool) = (self.policy.order, &mut *self.pool);
            seen +=
                held.sample(slot, random, KEYS_PER_LOOK, self.policy.volatile, &mut |sampled| {
                    pool.offer_sampled(order, db, &sampled)
                });
            if seen >= wanted {
                return;
            }
        }
    }

    /// Samples a few keys from each of several random slots.
    fn draw_scattered(&mut self, counts: &Counts, total: u64, wanted: usize) {
        let mut seen = 0;
        let keys: u64 = self.dbs().map(|db| self.node.keyspace.dbsize(db)).sum();
        let crowded = 4 * keys / Slot::COUNT as u64 + 2;
        // A slot may be locked, or have no evictable keys by now.
        for _ in 0..8 * wanted + 8 {
            if seen >= wanted {
                return;
            }
            let Some((db, slot)) = self.place(counts, total) else { return };
            let Some(guard) = self.node.keyspace.try_lock(slot) else { continue };
            let mut locked = Locked::from(guard);
            let (order, pool) = (self.policy.order, &mut *self.pool);
            let random = self.random.next_u64();
            let mut held = view(self.node, self.live, db, self.now, &mut locked);
            // Rejection sampling: slots are chosen uniformly, so skip small ones more often to give
            // every key the same chance.
            let here = held.slot_len(slot) as u64;
            if here > 0 && random % crowded >= here {
                continue;
            }
            seen += held.sample(
                slot,
                random >> 16,
                (wanted - seen).min(here.div_ceil(8) as usize),
                self.policy.volatile,
                &mut |sampled| pool.offer_sampled(order, db, &sampled),
            );
        }
    }

    fn dbs(&self) -> impl Iterator<Item = DbIndex> + use<> {
        (0..self.node.keyspace.databases()).map(DbIndex)
    }

    /// Picks a database with evictable keys, and a slot likely to hold some.
    fn place(&mut self, counts: &Counts, total: u64) -> Option<(DbIndex, Slot)> {
        let mut nth = self.random.below(total);
        let (db, _) = counts.iter().find(|(_, here)| {
            let found = nth < *here;
            nth = nth.saturating_sub(*here);
            found
        })?;
        let from = self.random.below(Slot::COUNT as u64) as u16;
        let mut slot = self.next_slot(*db, from)?;
        if self.policy.volatile {
            // Reduce the bias towards slots after a gap. Gaps are common when few keys have a TTL.
            for _ in 0..self.random.below(SLOTS_PER_LOOK) {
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
        let behind = Slot::new(from.into()).ok().and_then(next);
        behind.or_else(|| next(Slot::ZERO))
    }

    /// Evicts a candidate. Returns `false` if it is locked or no longer qualifies.
    fn evict(&mut self, candidate: &Candidate) -> bool {
        let keyspace = self.node.keyspace;
        let key = keyspace.key(&candidate.key);
        let Some(guard) = keyspace.try_lock(key.slot) else { return false };
        let mut locked = Locked::from(guard);
        let order = self.policy.order;
        let mut held = view(self.node, self.live, candidate.db, self.now, &mut locked);
        let Some(info) = held.object_info(&key) else {
            // If it expired, that also freed memory.
            return self.node.propagate_expired(&mut held) > 0;
        };
        let expires_at = held.expires_at(&key).flatten();
        let idle = u32::try_from(info.idle_seconds).unwrap_or(u32::MAX);
        let score = score(order, idle, info.use_count, expires_at);
        if score < candidate.score || (self.policy.volatile && expires_at.is_none()) {
            return false;
        }
        let gone = held.remove(&key);
        if gone && self.node.replication.wants_writes() {
            let command: OwnedArgs =
                [deletion(self.live.data.lazy_free.eviction), key.bytes].into_iter().collect();
            let effect = [(candidate.db, command.as_args())];
            self.node.replication.append(Some(key.slot), &effect);
        }
        if gone {
            let event = (EventClass::EVICTED, "evicted");
            self.node.pubsub.notify(self.live.data.notify, event, candidate.db, key.bytes);
            self.node.tracking.flush();
        }
        gone
    }
}

fn view<'d>(
    node: &Node,
    live: &'d Live,
    db: DbIndex,
    now: UnixMillis,
    locked: &'d mut Locked<'static>,
) -> Db<'d> {
    Db::new(node.keyspace, locked, db, now, ExpiryPolicy::Delete, &live.data.limits)
}
