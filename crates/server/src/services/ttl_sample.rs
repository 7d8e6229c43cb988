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

/// A sample of one database's TTLs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TtlSample {
    /// Keys that have not expired.
    unexpired: u64,
    /// The sum of their remaining TTLs, in milliseconds.
    total_ttl_ms: i128,
    /// Keys that have expired but are not yet removed.
    expired: u64,
}

impl TtlSample {
    /// Samples random keys across the database. Locked slots are skipped.
    pub(crate) fn sample(
        keyspace: &Keyspace,
        db: DbIndex,
        (now, limits): (UnixMillis, &EncodingLimits),
        random: &mut Random,
    ) -> TtlSample {
        let mut sampled = TtlSample::default();
        if keyspace.volatile_keys(db) == 0 {
            return sampled;
        }
        let (started_at, keys) = (Instant::now(), keyspace.dbsize(db).max(1));
        let start_slot = Slot::new(random.below(Slot::COUNT.into())).expect("the slot is in range");
        for (slots_seen, slot) in keyspace.volatile_slots(db, start_slot).enumerate() {
            if sampled.unexpired + sampled.expired >= SAMPLE_KEYS
                || slots_seen >= SLOTS_MIN && started_at.elapsed() > TIME_LIMIT
            {
                break;
            }
            let Some(guard) = keyspace.try_lock(slot) else { continue };
            let mut locked = Locked::from(guard);
            let mut view = Db::new(keyspace, &mut locked, db, now, ExpiryPolicy::Ignore, limits);
            // Sample each slot in proportion to its key count.
            let sample_size = (SAMPLE_KEYS * view.slot_len(slot) as u64).div_ceil(keys);
            view.sample(slot, random.next_u64(), sample_size as usize, true, &mut |key| {
                sampled.add(key.expires_at, now);
            });
        }
        sampled
    }

    fn add(&mut self, expires_at: Option<UnixMillis>, now: UnixMillis) {
        match expires_at.map(|at| i128::from(at.0) - i128::from(now.0)) {
            None => {}
            Some(ttl_ms @ 1..) => {
                (self.unexpired, self.total_ttl_ms) =
                    (self.unexpired + 1, self.total_ttl_ms + ttl_ms)
            }
            Some(_) => self.expired += 1,
        }
    }

    /// The mean remaining TTL, in milliseconds.
    pub(crate) fn mean_ms(&self) -> i128 {
        self.total_ttl_ms / i128::from(self.unexpired.max(1))
    }

    /// The percentage of keys with a TTL that have already expired.
    pub(crate) fn expired_percent(samples: &[TtlSample]) -> f64 {
        let expired: u64 = samples.iter().map(|sampled| sampled.expired).sum();
        let unexpired: u64 = samples.iter().map(|sampled| sampled.unexpired).sum();
        expired as f64 * 100.0 / (expired + unexpired).max(1) as f64
    }
}

/// Reuses the samples of a large keyspace for a short time.
#[derive(Debug, Default)]
pub(crate) struct TtlSampleCache(Mutex<Option<CachedSamples>>);

#[derive(Debug)]
struct CachedSamples {
    taken_at: Instant,
    /// The number of keys with a TTL at that time, and the sample, per database.
    databases: Vec<(u64, TtlSample)>,
}

impl TtlSampleCache {
    /// Returns a sample of each database.
    pub(crate) fn get(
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
        let sample = |((keys, sample), db): (&mut (u64, TtlSample), u16)| {
            let current = keyspace.volatile_keys(DbIndex(db));
            if current <= SAMPLE_KEYS || current.abs_diff(*keys) > current / 100 {
                (*keys, *sample) =
                    (current, TtlSample::sample(keyspace, DbIndex(db), (now, limits), &mut random));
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
        assert_eq!(sample(&keyspace, 2).mean_ms(), i128::from(i64::MAX - NOW.0));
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
