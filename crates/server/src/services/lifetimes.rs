//! Estimates remaining TTLs by sampling keys.

use std::time::{Duration, Instant};

use slotward_commands::Random;
use slotward_keyspace::{Db, DbIndex, EncodingLimits, ExpiryPolicy, Keyspace, Locked};
use slotward_types::{Slot, UnixMillis};

/// Sample size per database. For random TTLs, the mean is accurate to a few percent.
const KEYS: u64 = 1000;
/// Minimum number of slots to sample before [`TIME_LIMIT`] applies.
const SLOTS_MIN: usize = 64;
const PATIENCE: Duration = Duration::from_micros(500);

/// A sample of one database's TTLs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Lifetimes {
    /// Keys that have not expired.
    living: u64,
    /// The sum of their remaining TTLs, in milliseconds.
    left_ms: i128,
    /// Keys that have expired but are not yet removed.
    due: u64,
}

impl Lifetimes {
    /// Samples random keys across the database. Locked slots are skipped.
    pub(crate) fn sample(
        keyspace: &Keyspace,
        db: DbIndex,
        (now, limits): (UnixMillis, &EncodingLimits),
        random: &mut Random,
    ) -> Lifetimes {
        let mut found = Lifetimes::default();
        if keyspace.volatile_keys(db) == 0 {
            return found;
        }
        let (begun, keys) = (Instant::now(), keyspace.dbsize(db).max(1));
        let from = Slot::new(random.below(Slot::COUNT.into())).expect("below the count");
        for (seen, slot) in keyspace.volatile_slots(db, from).enumerate() {
            if found.living + found.due >= KEYS || seen >= SLOTS_MIN && begun.elapsed() > PATIENCE {
                break;
            }
            let Some(guard) = keyspace.try_lock(slot) else { continue };
            let mut locked = Locked::from(guard);
            let mut view = Db::new(keyspace, &mut locked, db, now, ExpiryPolicy::Ignore, limits);
            // Sample each slot in proportion to its key count.
            let share = (KEYS * view.slot_len(slot) as u64).div_ceil(keys);
            view.sample(slot, random.next_u64(), share as usize, true, &mut |key| {
                found.add(key.expires_at, now);
            });
        }
        found
    }

    fn add(&mut self, expires_at: Option<UnixMillis>, now: UnixMillis) {
        match expires_at.map(|at| i128::from(at.0) - i128::from(now.0)) {
            None => {}
            Some(left @ 1..) => {
                (self.living, self.left_ms) = (self.living + 1, self.left_ms + left)
            }
            Some(_) => self.due += 1,
        }
    }

    /// The mean remaining TTL, in milliseconds.
    pub(crate) fn mean_ms(&self) -> i128 {
        self.left_ms / i128::from(self.living.max(1))
    }

    /// The percentage of keys with a TTL that have already expired.
    pub(crate) fn due_percent(all: &[Lifetimes]) -> f64 {
        let due: u64 = all.iter().map(|found| found.due).sum();
        let living: u64 = all.iter().map(|found| found.living).sum();
        due as f64 * 100.0 / (due + living).max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_keyspace::SetExpiry;

    const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

    fn set(keyspace: &Keyspace, db: u16, key: &str, left_ms: Option<i64>) {
        let key = keyspace.key(key.as_bytes());
        let mut locked = Locked::from(keyspace.lock_blocking(key.slot));
        let limits = EncodingLimits::default();
        let policy = ExpiryPolicy::Ignore;
        let mut view = Db::new(keyspace, &mut locked, DbIndex(db), NOW, policy, &limits);
        let expiry = left_ms.map_or(SetExpiry::Clear, |ms| SetExpiry::At(UnixMillis(NOW.0 + ms)));
        view.set_string(&key, b"v", expiry);
    }

    fn sample(keyspace: &Keyspace, db: u16) -> Lifetimes {
        let limits = EncodingLimits::default();
        Lifetimes::sample(keyspace, DbIndex(db), (NOW, &limits), &mut Random::new(7))
    }

    #[test]
    fn the_mean_is_that_of_the_keys_that_end() {
        let keyspace = Keyspace::new(3, 1);
        for number in 0..20_000 {
            set(&keyspace, 0, &format!("stays:{number}"), None);
        }
        assert_eq!(sample(&keyspace, 0), Lifetimes::default(), "nothing ends");
        set(&keyspace, 0, "ends", Some(100_000));
        assert_eq!(sample(&keyspace, 0).mean_ms(), 100_000, "one among many");
        set(&keyspace, 1, "a", Some(1000));
        set(&keyspace, 1, "b", Some(3000));
        set(&keyspace, 1, "c", Some(-5));
        assert_eq!(sample(&keyspace, 1).mean_ms(), 2000, "what is over does not count");
        assert!((Lifetimes::due_percent(&[sample(&keyspace, 1)]) - 100.0 / 3.0).abs() < 1e-9);
        set(&keyspace, 2, "for ever, nearly", Some(i64::MAX - NOW.0));
        assert_eq!(sample(&keyspace, 2).mean_ms(), i128::from(i64::MAX - NOW.0));
    }

    #[test]
    fn many_keys_are_told_from_some() {
        let keyspace = Keyspace::new(1, 1);
        for number in 0..30_000 {
            set(&keyspace, 0, &format!("key:{number}"), Some(1 + number % 1000 * 1000));
        }
        let mean_ms = sample(&keyspace, 0).mean_ms();
        assert!((300_000..700_000).contains(&mean_ms), "{mean_ms} of 499501");
    }
}
