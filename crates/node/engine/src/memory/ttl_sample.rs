//! Estimates remaining TTLs by sampling keys.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_commands::Random;
use slotward_keyspace::{Db, DbIndex, EncodingLimits, ExpiryPolicy, Keyspace, Locked};
use slotward_types::{Slot, UnixMillis};

/// Sample size per database. For random TTLs, the mean is accurate to a few percent.
const SAMPLE_KEYS: u64 = 1000;
/// Minimum number of slots to sample before [`TIME_LIMIT`] applies.
const SLOTS_MIN: usize = 64;
const TIME_LIMIT: Duration = Duration::from_micros(500);

/// An estimate of one database's TTLs.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct TtlSample {
    /// Keys that have not expired.
    unexpired: f64,
    /// The sum of their remaining TTLs, in milliseconds.
    total_ttl_ms: f64,
    /// Keys that have expired but are not yet removed.
    expired: f64,
}

impl TtlSample {
    /// Samples random keys across the database. Locked slots are skipped.
    pub(crate) fn sample(
        keyspace: &Keyspace,
        db: DbIndex,
        (now, limits): (UnixMillis, &EncodingLimits),
        random: &mut Random,
    ) -> TtlSample {
        let started_at = Instant::now();
        let keys = keyspace.volatile_keys(db);
        if keys == 0 {
            return TtlSample::default();
        }
        let start_slot = Slot::new(random.below(Slot::COUNT.into())).expect("the slot is in range");
        // Returns the size of the sample, and adds it with the weight of the slot's keys.
        let mut sample_slot = |slot: Slot, sum: &mut TtlSample| {
            let Some(guard) = keyspace.try_lock(slot) else { return 0 };
            let mut locked = Locked::from(guard);
            let mut sample = TtlSample::default();
            let mut view = Db::new(keyspace, &mut locked, db, now, ExpiryPolicy::Ignore, limits);
            let slot_keys = view.slot_volatile_len(slot) as u64;
            let limit = (SAMPLE_KEYS * slot_keys).div_ceil(keys) as usize;
            let count = view.sample(slot, random.next_u64(), limit, true, &mut |key| {
                sample.add(key.expires_at, now);
            });
            sum.add_scaled(sample, slot_keys as f64);
            count as u64
        };
        // No heavy slot may be left out, whereas some of the others can stand for the rest.
        let mut sum = TtlSample::default();
        let mut rest = TtlSample::default();
        let mut heavy = keyspace.heavy_slots(now);
        heavy.retain(|slot| keyspace.is_slot_used(db, *slot));
        let mut sampled: u64 = heavy.iter().map(|slot| sample_slot(*slot, &mut sum)).sum();
        let light = keyspace.volatile_slots(db, start_slot);
        for (seen, slot) in light.filter(|slot| heavy.binary_search(slot).is_err()).enumerate() {
            if seen >= SLOTS_MIN && (sampled >= SAMPLE_KEYS || started_at.elapsed() > TIME_LIMIT) {
                break;
            }
            sampled += sample_slot(slot, &mut rest);
        }
        sum.add_scaled(rest, (keys as f64 - sum.keys()).max(0.0));
        sum
    }

    fn keys(&self) -> f64 {
        self.unexpired + self.expired
    }

    fn add(&mut self, expires_at: Option<UnixMillis>, now: UnixMillis) {
        match expires_at.map(|at| at.0.saturating_sub(now.0)) {
            None => {}
            Some(ttl_ms @ 1..) => {
                self.unexpired += 1.0;
                self.total_ttl_ms += ttl_ms as f64;
            }
            Some(_) => self.expired += 1.0,
        }
    }

    /// Adds a sample that stands for this many keys.
    fn add_scaled(&mut self, sample: TtlSample, keys: f64) {
        if sample.keys() > 0.0 {
            let scale = keys / sample.keys();
            self.unexpired += sample.unexpired * scale;
            self.total_ttl_ms += sample.total_ttl_ms * scale;
            self.expired += sample.expired * scale;
        }
    }

    /// The mean remaining TTL, in milliseconds.
    pub fn mean_ms(&self) -> i64 {
        // Without keys, the quotient is NaN, which converts to 0.
        (self.total_ttl_ms / self.unexpired).round() as i64
    }

    /// The percentage of keys with a TTL that have already expired.
    pub fn expired_percent(samples: &[TtlSample]) -> f64 {
        let expired: f64 = samples.iter().map(|sample| sample.expired).sum();
        expired * 100.0 / samples.iter().map(TtlSample::keys).sum::<f64>().max(1.0)
    }
}

/// Reuses the samples of a large keyspace for a short time.
#[derive(Debug, Default)]
pub struct TtlSampleCache(Mutex<Option<CachedSamples>>);

#[derive(Debug)]
struct CachedSamples {
    taken_at: Instant,
    /// The number of keys with a TTL at that time, and the sample, per database.
    databases: Vec<(u64, TtlSample)>,
}

impl TtlSampleCache {
    /// Returns a sample of each database.
    pub fn get(
        &self,
        keyspace: &Keyspace,
        now: UnixMillis,
        limits: &EncodingLimits,
    ) -> Vec<TtlSample> {
        const CACHE_TTL: Duration = Duration::from_millis(100);
        let mut cache = self.0.lock();
        cache.take_if(|cached| cached.taken_at.elapsed() > CACHE_TTL);
        let cached = cache.get_or_insert_with(|| CachedSamples {
            taken_at: Instant::now(),
            databases: vec![Default::default(); keyspace.databases().into()],
        });
        let mut random = Random::new(now.0 as u64);
        // Thousands of small databases add up to a large sample.
        let is_small = keyspace.total_volatile_keys() <= 16 * SAMPLE_KEYS;
        let sample = |((keys, sample), db): (&mut (u64, TtlSample), u16)| {
            let current = keyspace.volatile_keys(DbIndex(db));
            if (current <= SAMPLE_KEYS && is_small) || current.abs_diff(*keys) > current / 100 {
                *keys = current;
                *sample = TtlSample::sample(keyspace, DbIndex(db), (now, limits), &mut random);
            }
            *sample
        };
        cached.databases.iter_mut().zip(0..).map(sample).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_keyspace::SetExpiry;

    const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

    fn set(keyspace: &Keyspace, db: u16, key: &str, ttl_ms: Option<i64>) {
        let key = keyspace.key(key.as_bytes());
        let mut locked = Locked::from(keyspace.lock_blocking(key.slot));
        let limits = EncodingLimits::default();
        let policy = ExpiryPolicy::Ignore;
        let mut view = Db::new(keyspace, &mut locked, DbIndex(db), NOW, policy, &limits);
        let expiry = ttl_ms.map_or(SetExpiry::Clear, |ms| SetExpiry::At(UnixMillis(NOW.0 + ms)));
        view.set_string(&key, b"v", expiry);
    }

    fn sample(keyspace: &Keyspace, db: u16) -> TtlSample {
        let limits = EncodingLimits::default();
        TtlSample::sample(keyspace, DbIndex(db), (NOW, &limits), &mut Random::new(7))
    }

    #[test]
    fn the_mean_covers_only_keys_with_a_ttl() {
        let keyspace = Keyspace::new(3, 1);
        for number in 0..20_000 {
            set(&keyspace, 0, &format!("stays:{number}"), None);
        }
        assert_eq!(sample(&keyspace, 0), TtlSample::default(), "nothing ends");
        set(&keyspace, 0, "ends", Some(100_000));
        assert_eq!(sample(&keyspace, 0).mean_ms(), 100_000, "one among many");
        set(&keyspace, 1, "a", Some(1000));
        set(&keyspace, 1, "b", Some(3000));
        set(&keyspace, 1, "c", Some(-5));
        assert_eq!(sample(&keyspace, 1).mean_ms(), 2000, "expired keys do not count");
        assert!((TtlSample::expired_percent(&[sample(&keyspace, 1)]) - 100.0 / 3.0).abs() < 1e-9);
        set(&keyspace, 2, "for ever, nearly", Some(i64::MAX - NOW.0));
        assert!(sample(&keyspace, 2).mean_ms().abs_diff(i64::MAX - NOW.0) <= 1024);
    }

    #[test]
    fn a_hash_tag_counts_as_much_as_its_keys() {
        let keyspace = Keyspace::new(1, 1);
        for number in 0..10_000 {
            set(&keyspace, 0, &format!("key:{number}"), Some(1000));
            set(&keyspace, 0, &format!("{{tag}}:{number}"), Some(3000));
        }
        assert!(sample(&keyspace, 0).mean_ms().abs_diff(2000) < 10);
    }

    #[test]
    fn large_databases_are_estimated_from_a_sample() {
        let keyspace = Keyspace::new(1, 1);
        for number in 0..30_000 {
            set(&keyspace, 0, &format!("key:{number}"), Some(1 + number % 1000 * 1000));
        }
        let mean_ms = sample(&keyspace, 0).mean_ms();
        assert!((300_000..700_000).contains(&mean_ms), "{mean_ms} of 499501");
    }
}
