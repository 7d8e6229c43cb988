//! Eviction policies and the candidate pool for `maxmemory`.
//!
//! Keys are removed in `execution::eviction`.

use std::time::Duration;

use slotward_config::Settings;
use slotward_keyspace::{AccessRule, DbIndex, SampledKey};
use slotward_types::UnixMillis;

/// Maximum number of candidates retained between samples.
const POOL_SIZE: usize = 16;

/// The eviction order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// Least recently used or modified, depending on the access rule in effect.
    Idle,
    /// Least frequently used.
    Frequency,
    /// The next to expire.
    Expiry,
    /// Random.
    Random,
}

/// `maxmemory-policy`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Policy {
    pub(crate) order: Order,
    /// Evict only keys with a TTL.
    pub(crate) volatile: bool,
}

impl Policy {
    /// Parses a policy name; `None` for `noeviction`.
    pub(crate) fn from_name(name: &str) -> Option<Policy> {
        let (scope, order) = name.split_once('-')?;
        let order = match order {
            "lru" | "lrm" => Order::Idle,
            "lfu" => Order::Frequency,
            "ttl" => Order::Expiry,
            _ => Order::Random,
        };
        Some(Policy { order, volatile: scope == "volatile" })
    }
}

/// Returns the access metadata to record under the configured policy.
pub(crate) fn access_rule(settings: &Settings) -> AccessRule {
    let name = settings.maxmemory_policy;
    if name.ends_with("-lfu") {
        AccessRule::Frequency {
            log_factor: settings.lfu_log_factor,
            decay_minutes: settings.lfu_decay_time,
        }
    } else if name.ends_with("-lrm") {
        AccessRule::LastModified
    } else {
        AccessRule::LastAccess
    }
}

/// An eviction candidate.
#[derive(Debug)]
pub(crate) struct Candidate {
    /// Higher scores are evicted first.
    pub(crate) score: u64,
    pub(crate) db: DbIndex,
    pub(crate) key: Box<[u8]>,
}

/// The best candidates sampled so far, by ascending score.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    pub(crate) candidates: Vec<Candidate>,
    /// The eviction order that the candidates were scored for.
    pub(crate) order: Option<Order>,
}

impl Pool {
    /// Inserts a sampled key if it ranks among the best.
    pub(crate) fn offer(&mut self, score: u64, db: DbIndex, key: &[u8]) {
        let full = self.candidates.len() >= POOL_SIZE;
        if full && score <= self.candidates[0].score {
            return;
        }
        if self.candidates.iter().any(|candidate| candidate.db == db && *candidate.key == *key) {
            return;
        }
        if full {
            self.candidates.remove(0);
        }
        let at = self.candidates.partition_point(|candidate| candidate.score < score);
        self.candidates.insert(at, Candidate { score, db, key: key.into() });
    }

    /// Scores and offers a key from a slot's sample.
    pub(crate) fn offer_sampled(&mut self, order: Order, db: DbIndex, sampled: &SampledKey<'_>) {
        let score = score(order, sampled.idle_seconds, sampled.lfu_count, sampled.expires_at);
        self.offer(score, db, sampled.key);
    }
}

/// Eviction time limit per command. As in Redis: 0.5 ms at tenacity 10, growing by 15 % per unit
/// above that, and unlimited at 100.
pub(crate) fn time_limit(tenacity: u32) -> Option<Duration> {
    const BASE_LIMIT_US: f64 = 500.0;
    let us = match tenacity {
        0..=10 => BASE_LIMIT_US * f64::from(tenacity) / 10.0,
        11..=99 => BASE_LIMIT_US * 1.15f64.powi(tenacity as i32 - 10),
        _ => return None,
    };
    Some(Duration::from_micros(us as u64))
}

/// Returns a key's eviction score. Higher scores are evicted first.
pub(crate) fn score(
    order: Order,
    idle_seconds: u32,
    count: u8,
    expires_at: Option<UnixMillis>,
) -> u64 {
    match order {
        Order::Idle => idle_seconds.into(),
        Order::Frequency => u64::from(u8::MAX - count),
        Order::Expiry => u64::MAX - expires_at.map_or(i64::MAX as u64, |at| at.0.max(0) as u64),
        Order::Random => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_keeps_the_highest_scores() {
        let mut pool = Pool::default();
        for score in 0..100u64 {
            // Insert in unsorted order.
            let score = score * 37 % 100;
            pool.offer(score, DbIndex(0), &score.to_le_bytes());
            pool.offer(score, DbIndex(0), &score.to_le_bytes());
        }
        let scores: Vec<u64> = pool.candidates.iter().map(|candidate| candidate.score).collect();
        assert_eq!(scores, (84..100).collect::<Vec<_>>());
    }

    #[test]
    fn time_limit_matches_redis() {
        for (tenacity, us) in [(0, Some(0)), (10, Some(500)), (11, Some(575)), (100, None)] {
            assert_eq!(time_limit(tenacity), us.map(Duration::from_micros));
        }
    }

    #[test]
    fn policies_by_name() {
        assert!(Policy::from_name("noeviction").is_none());
        let policy = Policy::from_name("volatile-lrm").unwrap();
        assert!(policy.volatile && policy.order == Order::Idle);
        assert_eq!(Policy::from_name("allkeys-random").unwrap().order, Order::Random);
    }
}
