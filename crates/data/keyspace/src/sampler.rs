//! Samples keys for eviction by cycling through the slots.
//!
//! Each lap visits every n-th bucket of every slot, with a different offset each time. All keys are
//! therefore sampled equally often, whatever the size of their slot. Unlike random probes, this
//! never wastes a sample on a key that was just seen, and lets cache misses overlap.
//!
//! The buckets of [heavy slots](crate::skew) are spread evenly over the lap, so that a small sample
//! is uniform too.

#![allow(unsafe_code)]

use std::sync::Arc;

use slotward_types::{Slot, UnixMillis};
use smallvec::SmallVec;

use crate::access::AccessClock;
use crate::db::SampledKey;
use crate::entry::{Entry, VOLATILE};
use crate::keyspace::{DbIndex, Keyspace};
use crate::lock::SlotGuard;
use crate::skew::Skew;
use crate::table::{Bucket, Table, Thin, mix};

/// Number of slots that are locked and prefetched together.
const BATCH_SLOTS: usize = 8;
/// The stride is chosen so that a lap visits at most this many buckets of an average slot.
const BUCKETS_PER_VISIT: u64 = 2;
/// Limits a visit to a slot that has grown since the plan.
const VISIT_BUCKETS_MAX: usize = 32;
/// Limits a sample, in case few of the buckets have keys with a TTL.
const BATCHES_MAX: usize = 1024;
/// A plan is reused for one sample per this many eligible keys, up to [`PLAN_REUSES_MAX`]. Planning
/// reads counters that all workers write.
const KEYS_PER_PLAN_REUSE: u64 = 4096;
const PLAN_REUSES_MAX: u64 = 16;
/// Steps of this fraction of a cycle spread most evenly over it.
const GOLDEN_FRACTION: f64 = 0.618_033_988_749_895;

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

/// The result of [`Sampler::sample`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// The number of keys visited.
    pub keys: usize,
    /// Whether the sample ended early, because many of the keys are in locked slots.
    pub is_blocked: bool,
}

/// Every `stride`-th bucket of a slot from `first`, counting through all its tables.
#[derive(Debug, Clone, Copy)]
struct Visit {
    slot: Slot,
    first: u32,
    /// `None` for one bucket of a heavy slot.
    stride: Option<u32>,
}

/// A position in the cycle through all keys.
#[derive(Debug, Default)]
pub struct Sampler {
    volatile_only: bool,
    next_slot: usize,
    lap: u32,
    stride: u32,
    skew: Arc<Skew>,
    /// The position among the heavy buckets, and a step that reaches each of them once per cycle.
    heavy_position: u64,
    heavy_step: u64,
    /// The heavy buckets to visit per other slot, and before the next one.
    heavy_per_slot: f64,
    heavy_due: f64,
    /// The number of eligible keys at the last plan, and the samples left until the next one.
    planned_keys: u64,
    plan_reuses: u64,
}

impl Sampler {
    /// Starts at a position selected by `random`. With `volatile_only`, skips keys without a TTL.
    pub fn new(random: u64, volatile_only: bool) -> Sampler {
        Sampler {
            next_slot: random as usize % usize::from(Slot::COUNT),
            lap: (random >> 32) as u32,
            heavy_position: mix(random),
            volatile_only,
            ..Sampler::default()
        }
    }

    /// Samples about `count` keys. Skips locked slots, unless that would leave out a large part of
    /// the keys. With `is_urgent`, it skips those too.
    pub fn sample(
        &mut self,
        keyspace: &Keyspace,
        now: UnixMillis,
        (count, is_urgent): (usize, bool),
        mut visit: impl FnMut(KeyHandle, SampledKey<'_>),
    ) -> Sample {
        match self.plan_reuses.checked_sub(1) {
            Some(plan_reuses) => self.plan_reuses = plan_reuses,
            None => self.plan(keyspace, now),
        }
        let count = count.min(self.planned_keys as usize);
        let mut keys = 0;
        let clock = AccessClock::new(keyspace.access_rule.get(), now);
        for _ in 0..BATCHES_MAX.min(count * BATCHES_MAX / BATCH_SLOTS) {
            let visits = self.next_visits(keyspace);
            let Some(guards) = self.lock(keyspace, &visits, is_urgent) else {
                // The heavy buckets of this batch are still due.
                self.heavy_due +=
                    visits.iter().filter(|visit| visit.stride.is_none()).count() as f64;
                return Sample { keys, is_blocked: true };
            };
            keys += self.visit_buckets(keyspace, (&visits, &guards), clock, &mut visit);
            if keys >= count {
                return Sample { keys, is_blocked: false };
            }
            if visits.is_empty() {
                break;
            }
        }
        // The planned slots may have been flushed.
        self.plan_reuses = 0;
        Sample { keys, is_blocked: false }
    }

    /// Whether so many keys are in locked slots that those left are not representative.
    pub fn is_blocked(&self, keyspace: &Keyspace) -> bool {
        self.skew.is_mostly_locked(keyspace)
    }

    fn plan(&mut self, keyspace: &Keyspace, now: UnixMillis) {
        self.planned_keys =
            if self.volatile_only { keyspace.total_volatile_keys() } else { keyspace.total_keys() };
        self.plan_reuses = (self.planned_keys / KEYS_PER_PLAN_REUSE).min(PLAN_REUSES_MAX);
        let skew = keyspace.skew(now);
        if Arc::ptr_eq(&skew, &self.skew) {
            return;
        }
        let stride = skew.light_buckets.div_ceil(BUCKETS_PER_VISIT * skew.light_slots.max(1));
        self.stride = stride.max(1) as u32;
        let heavy = skew.heavy_buckets();
        let visits_per_cycle = match heavy {
            0 => 1,
            _ => u64::from(self.stride) * self.count_light_slots(keyspace, &skew).max(1),
        };
        let is_first_plan = self.heavy_step == 0;
        self.heavy_per_slot = heavy as f64 / visits_per_cycle as f64;
        self.heavy_step = ((heavy as f64 * GOLDEN_FRACTION) as u64..)
            .find(|step| *step > 0 && gcd(*step, heavy.max(1)) == 1)
            .expect("there is a coprime number");
        self.heavy_due = if is_first_plan {
            self.heavy_per_slot * f64::from(self.lap) / f64::from(u32::MAX)
        } else {
            self.heavy_due.min(self.heavy_per_slot)
        };
        self.heavy_position %= heavy.max(1);
        self.skew = skew;
    }

    /// The number of slots that a lap visits.
    fn count_light_slots(&self, keyspace: &Keyspace, skew: &Skew) -> u64 {
        if !self.volatile_only {
            return skew.light_slots;
        }
        let next = |from| keyspace.slots.next_in_any_db(true, from);
        let slots = std::iter::successors(next(0), |slot| next(slot.index() + 1));
        slots.filter(|slot| !skew.is_heavy(*slot)).count() as u64
    }

    fn next_visits(&mut self, keyspace: &Keyspace) -> SmallVec<Visit, BATCH_SLOTS> {
        let mut visits = SmallVec::new();
        let mut has_wrapped = false;
        while visits.len() < BATCH_SLOTS {
            let visit = if self.heavy_due >= 1.0 {
                self.next_heavy_visit(keyspace)
            } else if let Some(visit) = self.next_light_visit(keyspace) {
                self.heavy_due += self.heavy_per_slot;
                Some(visit)
            } else {
                let is_lap_empty = std::mem::take(&mut self.next_slot) == 0;
                self.lap = self.lap.wrapping_add(1);
                if is_lap_empty {
                    self.heavy_due = self.heavy_per_slot;
                }
                // Few keys must not be sampled over and over.
                if std::mem::replace(&mut has_wrapped, true) || !visits.is_empty() {
                    break;
                }
                continue;
            };
            let Some(visit) = visit else { continue };
            keyspace.slots.prefetch_slot(visit.slot);
            visits.push(visit);
        }
        visits
    }

    fn next_light_visit(&mut self, keyspace: &Keyspace) -> Option<Visit> {
        let next = |from| keyspace.slots.next_in_any_db(self.volatile_only, from);
        let slot = std::iter::successors(next(self.next_slot), |slot| next(slot.index() + 1))
            .find(|slot| !self.skew.is_heavy(*slot))?;
        self.next_slot = slot.index() + 1;
        let first = self.lap.wrapping_add(slot.get().into()) % self.stride;
        Some(Visit { slot, first, stride: Some(self.stride) })
    }

    fn next_heavy_visit(&mut self, keyspace: &Keyspace) -> Option<Visit> {
        self.heavy_position = (self.heavy_position + self.heavy_step) % self.skew.heavy_buckets();
        let (slot, first, buckets) = self.skew.locate_heavy(self.heavy_position);
        self.heavy_due -= 1.0;
        if u64::from(keyspace.slots.bucket_count(slot)) < buckets / 2 {
            keyspace.skew.clear();
            self.plan_reuses = 0;
            self.heavy_due = 0.0;
        } else if self.volatile_only && !keyspace.slots.has_volatile_keys(slot) {
            if !self.skew.heavy_slots().any(|slot| keyspace.slots.has_volatile_keys(slot)) {
                self.heavy_due = 0.0;
            }
            return None;
        }
        Some(Visit { slot, first, stride: None })
    }

    /// Locks the slots that are free. Returns `None` if the sample is blocked.
    fn lock<'k>(
        &mut self,
        keyspace: &'k Keyspace,
        visits: &[Visit],
        is_urgent: bool,
    ) -> Option<SmallVec<SlotGuard<'k>, BATCH_SLOTS>> {
        let mut guards = SmallVec::<SlotGuard<'_>, BATCH_SLOTS>::new();
        for (index, visit) in visits.iter().enumerate() {
            if visits[..index].iter().any(|earlier| earlier.slot == visit.slot) {
                continue;
            }
            match keyspace.try_lock(visit.slot) {
                Some(guard) => guards.push(guard),
                None if visit.stride.is_some() => {}
                None if is_urgent => self.heavy_due = 0.0,
                None => {
                    // Only the locks of other threads count.
                    guards.clear();
                    return (!self.is_blocked(keyspace)).then_some(guards);
                }
            }
        }
        Some(guards)
    }

    fn visit_buckets(
        &self,
        keyspace: &Keyspace,
        (visits, guards): (&[Visit], &[SlotGuard<'_>]),
        clock: AccessClock,
        visit: &mut impl FnMut(KeyHandle, SampledKey<'_>),
    ) -> usize {
        let mut buckets = SmallVec::<(DbIndex, Slot, &Table<Entry>, Bucket), 32>::new();
        for &Visit { slot, first, stride } in visits {
            if guards.iter().all(|guard| guard.slot() != slot) {
                continue;
            }
            let positions = std::iter::successors(Some(first), |at| Some(at + stride?));
            let found = positions.map_while(|position| keyspace.slots.locate(slot, position));
            for (db, bucket) in found.take(VISIT_BUCKETS_MAX) {
                let table = keyspace.slots.table(db, slot).expect("the table has a bucket");
                // SAFETY: the slot is locked until this function returns.
                let table = unsafe { &*table };
                table.prefetch_bucket(bucket.into());
                buckets.push((db, slot, table, bucket));
            }
        }
        buckets.iter().for_each(|(_, _, table, bucket)| table.prefetch_entries(*bucket));
        let mut keys = 0;
        for (db, slot, table, bucket) in buckets {
            for raw in table.raws(bucket).filter(|raw| !self.volatile_only || raw & VOLATILE != 0) {
                // SAFETY: the entry is in a table whose slot is locked.
                let entry = unsafe { <Entry as Thin>::view(raw) };
                visit(KeyHandle { db, slot, bucket, raw }, SampledKey::of(entry, clock));
                keys += 1;
            }
        }
        keys
    }
}

fn gcd(mut first: u64, mut second: u64) -> u64 {
    while second != 0 {
        (first, second) = (second, first % second);
    }
    first
}
