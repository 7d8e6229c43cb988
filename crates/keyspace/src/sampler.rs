//! Samples keys for eviction by cycling through the slots.
//!
//! Each lap visits every n-th bucket of every table, with a different offset each time. All keys
//! are therefore sampled equally often, whatever the size of their slot. Unlike random probes, this
//! never wastes a sample on a key that was just seen, and lets cache misses overlap.

#![allow(unsafe_code)]

use std::collections::VecDeque;

use slotward_types::{Slot, UnixMillis};
use smallvec::SmallVec;

use crate::access::AccessClock;
use crate::db::SampledKey;
use crate::entry::{Entry, VOLATILE};
use crate::keyspace::{DbIndex, Keyspace};
use crate::lock::SlotGuard;
use crate::table::{Bucket, Table, Thin};

/// Number of tables that are locked and prefetched together.
const BATCH_TABLES: usize = 8;
/// The stride is chosen so that a lap samples at most this many keys of an average table.
const KEYS_PER_TABLE: u64 = 16;
/// A visit is interrupted after this many keys, so that one hash tag does not dominate a sample.
const VISIT_KEYS_MAX: usize = 24;
/// A visit is also interrupted after this many buckets, which may have no keys with a TTL.
const VISIT_BUCKETS_MAX: usize = 128;
/// The lap pauses while this many visits are interrupted.
const INTERRUPTED_MAX: usize = 64;
/// A plan is reused for one sample per this many eligible keys, up to [`PLAN_REUSES_MAX`]. Planning
/// reads counters that all workers write.
const KEYS_PER_PLAN_REUSE: u64 = 4096;
const PLAN_REUSES_MAX: u64 = 16;

/// Identifies a sampled key without copying it; see [`crate::Db::find_sampled`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyHandle {
    /// The key's database.
    pub db: DbIndex,
    /// The key's slot.
    pub slot: Slot,
    pub(crate) bucket: Bucket,
    /// The entry's address. Only compared, because the entry may have been freed.
    pub(crate) raw: u64,
}

/// The next bucket to sample in a table.
#[derive(Debug, Clone, Copy)]
struct Visit {
    db: DbIndex,
    slot: Slot,
    bucket: Bucket,
}

/// A position in the cycle through all keys.
#[derive(Debug, Default)]
pub struct Sampler {
    next_slot: usize,
    lap: u32,
    interrupted: VecDeque<Visit>,
    volatile_only: bool,
    /// The databases with eligible keys.
    dbs: Vec<DbIndex>,
    stride: u32,
    /// The number of eligible keys at the last plan, and the samples left until the next one.
    planned_keys: u64,
    plan_reuses: u64,
}

impl Sampler {
    /// Starts at a position selected by `random`. With `volatile_only`, skips keys without a TTL.
    pub fn new(random: u64, volatile_only: bool) -> Sampler {
        let next_slot = random as usize % usize::from(Slot::COUNT);
        Sampler { next_slot, lap: (random >> 32) as u32, volatile_only, ..Sampler::default() }
    }

    /// Samples about `count` keys, and returns their number. Skips locked slots.
    pub fn sample(
        &mut self,
        keyspace: &Keyspace,
        now: UnixMillis,
        count: usize,
        mut visit: impl FnMut(KeyHandle, SampledKey<'_>),
    ) -> usize {
        if self.plan_reuses == 0 {
            self.planned_keys = self.plan(keyspace);
            self.plan_reuses = (self.planned_keys / KEYS_PER_PLAN_REUSE).min(PLAN_REUSES_MAX);
        } else {
            self.plan_reuses -= 1;
        }
        let (count, mut sampled) = (count.min(self.planned_keys as usize), 0);
        let clock = AccessClock::new(keyspace.access_rule.get(), now);
        for _ in 0..count {
            sampled += self.sample_batch(keyspace, clock, &mut visit);
            if sampled >= count {
                return sampled;
            }
        }
        // The planned databases may have been flushed.
        self.plan_reuses = 0;
        sampled
    }

    /// Updates the databases and the stride. Returns the number of eligible keys.
    fn plan(&mut self, keyspace: &Keyspace) -> u64 {
        let (mut keys, mut tables) = (0, 0);
        self.dbs.clear();
        for db in (0..keyspace.databases()).map(DbIndex) {
            let count =
                if self.volatile_only { keyspace.volatile_keys(db) } else { keyspace.dbsize(db) };
            if count > 0 {
                self.dbs.push(db);
                keys += count;
                tables += keyspace.slots.count_used(db, self.volatile_only);
            }
        }
        self.stride = keys.div_ceil(KEYS_PER_TABLE * tables.max(1)).max(1) as u32;
        keys
    }

    fn next_visits(&mut self, keyspace: &Keyspace) -> SmallVec<[Visit; BATCH_TABLES]> {
        let is_paused = self.interrupted.len() >= INTERRUPTED_MAX;
        let resumed = if is_paused { BATCH_TABLES } else { BATCH_TABLES / 2 };
        let mut visits: SmallVec<_> =
            self.interrupted.drain(..resumed.min(self.interrupted.len())).collect();
        let next = |db: DbIndex, from: usize| match self.volatile_only {
            true => keyspace.slots.next_volatile(db, from),
            false => keyspace.slots.next_used(db, from),
        };
        while visits.len() < BATCH_TABLES {
            let Some(slot) = self.dbs.iter().filter_map(|db| next(*db, self.next_slot)).min()
            else {
                let was_at_start = std::mem::take(&mut self.next_slot) == 0;
                self.lap = self.lap.wrapping_add(1);
                if was_at_start || !visits.is_empty() {
                    break;
                }
                continue;
            };
            self.next_slot = slot.index() + 1;
            keyspace.slots.prefetch_slot(slot);
            let bucket = self.lap.wrapping_add(slot.get().into()) % self.stride;
            visits.extend(self.dbs.iter().map(|&db| Visit { db, slot, bucket }));
        }
        visits
    }

    fn sample_batch(
        &mut self,
        keyspace: &Keyspace,
        clock: AccessClock,
        visit: &mut impl FnMut(KeyHandle, SampledKey<'_>),
    ) -> usize {
        let mut guards = SmallVec::<[SlotGuard<'_>; BATCH_TABLES]>::new();
        let mut tables = SmallVec::<[(Visit, &Table<Entry>); BATCH_TABLES]>::new();
        for next in self.next_visits(keyspace) {
            if guards.iter().all(|guard| guard.slot() != next.slot) {
                let Some(guard) = keyspace.try_lock(next.slot) else { continue };
                guards.push(guard);
            }
            // SAFETY: the slot is locked until this function returns.
            tables.extend(
                keyspace.slots.table(next.db, next.slot).map(|table| (next, unsafe { &*table })),
            );
        }
        let (stride, mut sampled) = (self.stride, 0);
        let first_buckets = tables.iter().flat_map(|&(next, table)| {
            [next.bucket, next.bucket + stride].map(|bucket| (table, bucket))
        });
        first_buckets.clone().for_each(|(table, bucket)| table.prefetch_bucket(bucket.into()));
        first_buckets.for_each(|(table, bucket)| table.prefetch_entries(bucket));
        for (Visit { db, slot, bucket }, table) in tables {
            let sampled_before = sampled;
            for (step, bucket) in (bucket..table.buckets()).step_by(stride as usize).enumerate() {
                if step == VISIT_BUCKETS_MAX || sampled - sampled_before >= VISIT_KEYS_MAX {
                    self.interrupted.push_back(Visit { db, slot, bucket });
                    break;
                }
                for raw in
                    table.raws(bucket).filter(|raw| !self.volatile_only || raw & VOLATILE != 0)
                {
                    // SAFETY: the entry is in a table whose slot is locked.
                    let entry = unsafe { <Entry as Thin>::view(raw) };
                    visit(KeyHandle { db, slot, bucket, raw }, SampledKey::of(entry, clock));
                    sampled += 1;
                }
            }
        }
        sampled
    }
}
