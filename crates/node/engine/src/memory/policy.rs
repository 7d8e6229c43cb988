//! Eviction policies and the candidate pool for `maxmemory`.
//!
//! Keys are removed in [`super::eviction`].

use std::time::Duration;

use slotward_commands::Random;
use slotward_config::Settings;
use slotward_keyspace::{AccessRule, KeyHandle, Keyspace, SampledKey, Sampler};
use slotward_types::UnixMillis;

/// Maximum number of candidates retained between samples.
pub const POOL_SIZE: usize = 64;
/// Minimum number of keys sampled at a time.
const BATCH_KEYS: usize = 64;
/// Samples per eviction for the random policies. With one, whole slots would be emptied in order.
const RANDOM_SAMPLES: usize = 3;
/// Candidates are discarded after this long without a new sample.
const CANDIDATE_TTL_MS: u64 = 1000;

/// The eviction order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Which keys go first.
    pub order: Order,
    /// Evict only keys with a TTL.
    pub volatile: bool,
    /// Evict only keys whose values are in memory.
    pub spares_offloaded: bool,
}

impl Policy {
    /// Parses a policy name; `None` for `noeviction`.
    pub fn from_name(name: &str) -> Option<Policy> {
        let (scope, order) = name.split_once('-')?;
        let order = match order {
            "lru" | "lrm" => Order::Idle,
            "lfu" => Order::Frequency,
            "ttl" => Order::Expiry,
            _ => Order::Random,
        };
        Some(Policy { order, volatile: scope == "volatile", spares_offloaded: false })
    }

    /// A key's eviction score, or `None` if the order is random. Higher scores are evicted first.
    #[inline]
    pub fn score(self, key: &SampledKey<'_>) -> Option<u64> {
        match self.order {
            Order::Idle => Some(key.idle_seconds.into()),
            Order::Frequency => Some((u8::MAX - key.lfu_count).into()),
            Order::Expiry => {
                Some(u64::MAX - key.expires_at.map_or(i64::MAX, |at| at.0.max(0)) as u64)
            }
            Order::Random => None,
        }
    }

    /// Whether reading a key may protect it.
    pub fn depends_on_reads(self) -> bool {
        matches!(self.order, Order::Idle | Order::Frequency)
    }

    /// Whether the keyspace has keys that this policy may evict.
    pub fn has_candidates(self, keyspace: &Keyspace) -> bool {
        (if self.volatile { keyspace.total_volatile_keys() } else { keyspace.total_keys() }) > 0
    }
}

/// Returns the access metadata to record under the configured policy.
pub fn access_rule(settings: &Settings) -> AccessRule {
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
#[derive(Debug, Clone, Copy)]
pub struct Candidate {
    /// Higher scores are evicted first.
    pub score: u64,
    /// The key.
    pub key: KeyHandle,
}

/// The best candidates that a worker has sampled.
///
/// Keys are sampled in batches, and each eviction uses up `maxmemory-samples` of them.
#[derive(Debug, Default)]
pub struct Pool {
    /// By ascending score.
    candidates: Vec<Candidate>,
    sampler: Sampler,
    /// The policy that the candidates were scored for.
    policy: Option<Policy>,
    /// Sampled keys that no eviction has used up yet.
    unused_samples: usize,
    sampled_at_ms: i64,
}

/// The number of sampled keys that an eviction uses up.
fn samples_per_eviction((policy, samples): (Policy, usize)) -> usize {
    if policy.order == Order::Random { RANDOM_SAMPLES } else { samples }
}

impl Pool {
    fn is_current(&self, policy: Policy, now: UnixMillis) -> bool {
        self.policy == Some(policy) && now.0.abs_diff(self.sampled_at_ms) <= CANDIDATE_TTL_MS
    }

    /// Whether a recent sample has left candidates for this policy. Their keys may be gone.
    pub fn has_candidates(&self, policy: Policy, now: UnixMillis) -> bool {
        self.is_current(policy, now) && !self.candidates.is_empty()
    }

    /// Whether [`Pool::next`] will lock slots to sample them.
    pub fn needs_sample(&self, choice: (Policy, usize), now: UnixMillis) -> bool {
        !self.has_candidates(choice.0, now) || self.unused_samples < samples_per_eviction(choice)
    }

    /// Call if a candidate's slot is locked. If most keys are, the remaining candidates are only
    /// the best of the rest, and are discarded.
    pub fn on_locked(&mut self, keyspace: &Keyspace) {
        if self.sampler.is_blocked(keyspace) {
            self.candidates.clear();
        }
    }

    /// Takes the best candidate. Returns `None` if the sampled slots were locked or had none. With
    /// `is_urgent`, any key that is not locked will do.
    pub fn next(
        &mut self,
        keyspace: &Keyspace,
        (policy, samples): (Policy, usize),
        (now, is_urgent): (UnixMillis, bool),
        random: &mut Random,
    ) -> Option<Candidate> {
        if !self.is_current(policy, now) {
            let sampler = Sampler::new(random.next_u64(), policy.volatile);
            *self = Pool { sampler, policy: Some(policy), ..Pool::default() };
        }
        if self.needs_sample((policy, samples), now) {
            let Pool { candidates, sampler, .. } = self;
            let sample = sampler.sample(keyspace, now, (BATCH_KEYS, is_urgent), |key, sampled| {
                if policy.spares_offloaded && sampled.is_offloaded() {
                    return;
                }
                let score = policy.score(&sampled).unwrap_or_else(|| random.next_u64());
                candidates.push(Candidate { score, key });
            });
            // Stable, so ties go to the latest sample, which is still in the CPU cache.
            candidates.sort_by_key(|candidate| candidate.score);
            candidates.drain(..candidates.len().saturating_sub(POOL_SIZE));
            self.sampled_at_ms = now.0;
            if sample.is_blocked {
                return None;
            }
            self.unused_samples += sample.keys;
        }
        self.unused_samples =
            self.unused_samples.saturating_sub(samples_per_eviction((policy, samples)));
        self.candidates.pop()
    }
}

/// Eviction time limit per command. As in Redis: 0.5 ms at tenacity 10, growing by 15 % per unit
/// above that, and unlimited at 100.
pub fn time_limit(tenacity: u32) -> Option<Duration> {
    const BASE_LIMIT_US: f64 = 500.0;
    let us = match tenacity {
        0..=10 => BASE_LIMIT_US * f64::from(tenacity) / 10.0,
        11..=99 => BASE_LIMIT_US * 1.15f64.powi(tenacity as i32 - 10),
        _ => return None,
    };
    Some(Duration::from_micros(us as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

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
