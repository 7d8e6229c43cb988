//! Finds the slots that are much larger than the rest, such as that of a popular hash tag, so that
//! samples can be uniform over keys rather than slots.

#![allow(unsafe_code)]

use std::sync::Arc;

use parking_lot::Mutex;
use slotward_types::{Slot, UnixMillis};

use crate::keyspace::{DbIndex, Keyspace};
use crate::table::mix;

/// A slot is heavy if it has this many times the mean number of buckets, or this fraction of all.
const HEAVY_FACTOR: u64 = 8;
const HEAVY_DIVISOR: u64 = 16;
/// A slot with at most this many buckets is never heavy.
const LIGHT_BUCKETS_MIN: u64 = 4;
/// A table is split when it has more keys per bucket.
const KEYS_PER_BUCKET_MAX: u64 = 8;
/// A measurement is reused for this long, unless the number of keys changes by a quarter.
const MEASUREMENT_TTL_MS: u64 = 100;
/// Attempts at an exactly uniform choice, after which a nearly uniform one is made.
const DRAWS_MAX: u64 = 64;

/// How the buckets of all databases are distributed over the slots.
#[derive(Debug, Default)]
pub(crate) struct Skew {
    /// The heavy slots, ascending, each with the number of heavy buckets up to its end.
    heavy: Vec<(Slot, u64)>,
    /// The number of buckets in the other slots, and the most that one of them has.
    pub(crate) light_buckets: u64,
    light_buckets_max: u64,
    pub(crate) light_slots: u64,
    measured_at: UnixMillis,
    keys: u64,
}

/// The latest [`Skew`].
#[derive(Default)]
pub(crate) struct SkewCache(Mutex<Option<Arc<Skew>>>);

impl SkewCache {
    /// Makes the next caller measure again.
    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }
}

impl Skew {
    fn measure(keyspace: &Keyspace, now: UnixMillis, keys: u64) -> Skew {
        let sizes = || {
            let next = |from| keyspace.slots.next_in_any_db(false, from);
            std::iter::successors(next(0), move |slot| next(slot.index() + 1))
                .map(|slot| (slot, u64::from(keyspace.slots.bucket_count(slot))))
        };
        let (slots, total) =
            sizes().fold((0, 0), |(slots, sum), (_, size)| (slots + 1, sum + size));
        let threshold = (HEAVY_FACTOR * total / slots.max(1)).min(total / HEAVY_DIVISOR);
        let mut skew = Skew { measured_at: now, keys, ..Skew::default() };
        for (slot, buckets) in sizes() {
            if buckets > threshold.max(LIGHT_BUCKETS_MIN) {
                skew.heavy.push((slot, skew.heavy_buckets() + buckets));
            } else {
                skew.light_slots += 1;
                skew.light_buckets += buckets;
                skew.light_buckets_max = skew.light_buckets_max.max(buckets);
            }
        }
        skew
    }

    pub(crate) fn heavy_buckets(&self) -> u64 {
        self.heavy.last().map_or(0, |(_, end)| *end)
    }

    pub(crate) fn heavy_slots(&self) -> impl Iterator<Item = Slot> {
        self.heavy.iter().map(|(slot, _)| *slot)
    }

    pub(crate) fn is_heavy(&self, slot: Slot) -> bool {
        self.heavy.binary_search_by_key(&slot, |(slot, _)| *slot).is_ok()
    }

    /// Finds one of all heavy buckets. Returns its slot, its position there, and the slot's size.
    pub(crate) fn locate_heavy(&self, position: u64) -> (Slot, u32, u64) {
        let index = self.heavy.partition_point(|(_, end)| *end <= position);
        let start = index.checked_sub(1).map_or(0, |before| self.heavy[before].1);
        let (slot, end) = self.heavy[index];
        (slot, (position - start) as u32, end - start)
    }

    /// Whether locked slots hold so many keys that a sample without them would be misleading.
    pub(crate) fn is_mostly_locked(&self, keyspace: &Keyspace) -> bool {
        let locked = self.heavy.iter().filter(|(slot, _)| keyspace.lock_byte(*slot).is_locked());
        let buckets: u64 =
            locked.map(|(slot, _)| u64::from(keyspace.slots.bucket_count(*slot))).sum();
        4 * buckets > self.heavy_buckets() + self.light_buckets
    }
}

impl Keyspace {
    pub(crate) fn skew(&self, now: UnixMillis) -> Arc<Skew> {
        let keys = self.total_keys();
        let is_current = |skew: &Arc<Skew>| {
            now.0.abs_diff(skew.measured_at.0) <= MEASUREMENT_TTL_MS
                && keys.abs_diff(skew.keys) <= skew.keys / 4
        };
        let cached = self.skew.0.lock().clone().filter(is_current);
        cached.unwrap_or_else(|| {
            let skew = Arc::new(Skew::measure(self, now, keys));
            *self.skew.0.lock() = Some(skew.clone());
            skew
        })
    }

    /// The slots that hold far more keys than the others, ascending.
    pub fn heavy_slots(&self, now: UnixMillis) -> Vec<Slot> {
        self.skew(now).heavy_slots().collect()
    }

    /// Picks a slot with a probability that is proportional to its number of keys in `db`. Locks
    /// slots briefly, without waiting.
    pub fn random_slot(&self, db: DbIndex, now: UnixMillis, mut random: u64) -> Option<Slot> {
        let mut draw = |bound: u64| {
            random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
            ((u128::from(mix(random)) * u128::from(bound)) >> 64) as u64
        };
        let skew = self.skew(now);
        let used = self.slots.used_slots(db);
        // Each slot is drawn in proportion to an upper bound on its size, and then accepted in
        // proportion to how much of that it fills.
        let used_count = used.len() as u64;
        let light_bound = skew.light_buckets_max.max(1);
        if used_count <= 1 {
            return used.next(0);
        }
        let mut fallback = None;
        let mut total_fill = 0.0;
        for _ in 0..DRAWS_MAX {
            let position = draw(skew.heavy_buckets() + used_count * light_bound);
            let (slot, bound) = match position.checked_sub(skew.heavy_buckets()) {
                Some(_) => match used.random(used_count, &mut draw) {
                    Some(slot) if !skew.is_heavy(slot) => (slot, light_bound),
                    _ => continue,
                },
                None => match skew.locate_heavy(position) {
                    (slot, _, buckets) if used.contains(slot) => (slot, buckets),
                    _ => continue,
                },
            };
            let Some(keys) = self.try_slot_len(db, slot) else { return Some(slot) };
            if draw(bound * KEYS_PER_BUCKET_MAX) < keys {
                return Some(slot);
            }
            let fill = keys as f64 / bound as f64;
            total_fill += fill;
            if (draw(1 << 32) as f64) < fill / total_fill * (1u64 << 32) as f64 {
                fallback = Some(slot);
            }
        }
        fallback.or_else(|| used.random(used_count, &mut draw)).or_else(|| used.next(0))
    }

    /// The slot's number of keys, or `None` if it is locked.
    fn try_slot_len(&self, db: DbIndex, slot: Slot) -> Option<u64> {
        if !self.lock_byte(slot).try_acquire() {
            return None;
        }
        // SAFETY: the slot is locked above and unlocked below.
        let keys = self.slots.table(db, slot).map_or(0, |table| unsafe { (*table).len() });
        self.unlock(slot);
        Some(keys as u64)
    }
}
