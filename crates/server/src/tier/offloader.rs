//! The thread that offloads the least used values, and judges the tier's status.
//!
//! It runs in every role and during loading, unlike eviction. It samples keys in *laps*, each of as many
//! samples as there are keys. Only a whole lap can show that nothing is left to offload.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_keyspace::{KeyHandle, Sampler, SizeRange};
use slotward_node::execution::eviction;
use slotward_node::execution::tier::{lock_briefly, view};
use slotward_node::node::Node;
use slotward_node::node::live::LiveSettings;
use slotward_node::node::tier::{BEFORE_ALL_EXPIRIES, OFFLOAD_PERCENT, percent_of};
use slotward_node_base::platform::barrier::Participant;
use slotward_node_base::platform::clock;
use slotward_node_base::platform::threads::{Yielder, pin_to_cpus};
use slotward_node_base::services::tier::{Tier, TierStatus, capacity_bytes, score};
use slotward_tier::{AppendError, Garbage};
use slotward_types::UnixMillis;
use smallvec::SmallVec;

const KEYS_PER_SAMPLE: usize = 128;
/// Victims are chosen once there are this many candidates, or the lap ends.
const CANDIDATES_MIN: usize = 64;
/// One in this many candidates is offloaded.
const CANDIDATES_PER_VICTIM: usize = 4;
/// A lap is poor if it frees less than this fraction of `maxmemory`.
const LAP_YIELD_DIVISOR: u64 = 64;
/// Laps must stay poor for this long, so that briefly locked slots cause no eviction.
const POOR_TIME_MIN: Duration = Duration::from_millis(50);
/// The same if the samples account for too little memory: a long transaction may be hiding values.
const UNEXPLAINED_POOR_TIME_MIN: Duration = Duration::from_secs(3);
/// A generous estimate of a key's memory outside its entry.
const TABLE_BYTES_PER_KEY: u64 = 32;
/// The typical memory of an offloaded key. Evicting such keys helps only if they use this share of it.
const OFFLOADED_KEY_BYTES: u64 = 64;
const EVICTABLE_KEYS_PERCENT: u64 = 25;
/// The share of a full tier that eviction may remove before the tier is judged again.
const EVICTED_PERCENT_PER_CHECK: u64 = 2;
/// How long writers wait for a snapshot to release the free space of a full tier.
const RETAINED_WAIT_MAX: Duration = Duration::from_secs(1);
/// An exhausted tier is searched at this fraction of the thread's time.
const EXHAUSTED_DUTY_DIVISOR: u32 = 16;
const IDLE_INTERVAL: Duration = Duration::from_millis(20);
const BLOCKED_INTERVAL: Duration = Duration::from_millis(2);
/// Stands in for a `disk-timeout-ms` of 0: writers must not wait for ever.
const DEFAULT_STALL_TIME: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Lap {
    sampled_keys: u64,
    /// The memory of those keys.
    sampled_bytes: u64,
    freed_bytes: u64,
    /// Whether a victim was spared for a lock or the disk, so that the yield says nothing.
    is_hindered: bool,
}

struct Offloader<'n> {
    node: &'n Node,
    tier: &'n Tier,
    participant: Participant,
    sampler: Sampler,
    /// Sampled keys that may be offloaded, with their scores.
    candidates: Vec<(u64, KeyHandle)>,
    lap: Lap,
    /// The end of the first in a series of poor laps. The others offload every candidate.
    poor_since: Option<Instant>,
    /// Why offloading cannot make room, if that is so.
    shortage: Option<TierStatus>,
    /// Since when a full tier has had only garbage that is still being read.
    retained_since: Option<Instant>,
    /// The lowest score among the last victims, and their time.
    last_victims: Option<(u64, Instant)>,
    /// The bytes written so far, and when writers last had no reason to wait longer.
    written_bytes: u64,
    progress_at: Instant,
}

pub(super) fn run(node: &Node) {
    pin_to_cpus(&node.live.load().settings.bio_cpulist);
    let tier = node.tier().expect("the tier is open");
    let mut offloader = Offloader {
        node,
        tier,
        participant: node.barrier.participant(),
        sampler: Sampler::new(node.seed_for(0), false),
        candidates: Vec::new(),
        lap: Lap::default(),
        poor_since: None,
        shortage: None,
        retained_since: None,
        last_victims: None,
        written_bytes: 0,
        progress_at: Instant::now(),
    };
    let mut yielder = Yielder::new();
    while !node.process.shutdown.is_stopping() {
        let started_at = Instant::now();
        let live = node.live.load_full();
        let pause = offloader.step(&live);
        offloader.publish(&live);
        match pause {
            Some(pause) => _ = tier.wakeup.wait(Some(pause)),
            None if offloader.shortage == Some(TierStatus::Exhausted) => {
                std::thread::sleep(
                    (started_at.elapsed() * EXHAUSTED_DUTY_DIVISOR).min(IDLE_INTERVAL),
                );
            }
            None => yielder.maybe_yield(),
        }
    }
}

impl Offloader<'_> {
    /// Does a fraction of a millisecond of work. Returns how long to wait for more, if at all.
    fn step(&mut self, live: &LiveSettings) -> Option<Duration> {
        let store = &self.tier.store;
        let used = self.node.measure_memory().saturating_sub(store.queued_bytes());
        let excess = used.saturating_sub(percent_of(live.maxmemory, OFFLOAD_PERCENT));
        if live.maxmemory == 0 || excess == 0 {
            self.lap = Lap::default();
            self.poor_since = None;
            self.shortage = None;
            self.retained_since = None;
            if live.settings.tier_offload_all {
                self.sample();
                self.offload(live, self.candidates.len(), u64::MAX);
            }
            return Some(IDLE_INTERVAL);
        }
        if self.shortage == Some(TierStatus::Full) {
            self.on_full();
        }
        if store.is_busy() || self.shortage == Some(TierStatus::Full) {
            return Some(BLOCKED_INTERVAL);
        }
        let sampled_keys = self.sample();
        self.lap.sampled_keys += sampled_keys as u64;
        let is_lap_complete = self.lap.sampled_keys >= self.node.keyspace.total_keys();
        let mut is_blocked = sampled_keys == 0;
        if self.candidates.len() >= CANDIDATES_MIN || is_lap_complete || is_blocked {
            let count = match self.poor_since {
                Some(_) => self.candidates.len(),
                None => self.candidates.len().div_ceil(CANDIDATES_PER_VICTIM),
            };
            is_blocked |= !self.offload(live, count, excess);
        }
        if self.lap.freed_bytes >= live.maxmemory / LAP_YIELD_DIVISOR {
            self.lap = Lap::default();
            self.poor_since = None;
            self.shortage.take_if(|status| *status == TierStatus::Exhausted);
        } else if is_lap_complete {
            self.end_poor_lap(live);
        }
        is_blocked.then_some(BLOCKED_INTERVAL)
    }

    fn end_poor_lap(&mut self, live: &LiveSettings) {
        let lap = std::mem::take(&mut self.lap);
        if lap.is_hindered {
            return;
        }
        let seen_bytes = lap.sampled_bytes + lap.sampled_keys * TABLE_BYTES_PER_KEY;
        let unseen_bytes = self.node.keyspace.memory_used().saturating_sub(seen_bytes);
        let is_explained = unseen_bytes < percent_of(live.maxmemory, 100 - OFFLOAD_PERCENT);
        let time_min = if is_explained { POOR_TIME_MIN } else { UNEXPLAINED_POOR_TIME_MIN };
        if self.poor_since.get_or_insert_with(Instant::now).elapsed() >= time_min {
            self.shortage = Some(TierStatus::Exhausted);
        }
    }

    /// The time from which a key must have enough TTL left to be worth a write.
    fn ttl_origin(&self) -> UnixMillis {
        if eviction::is_enforced(self.node) { clock::unix_now() } else { BEFORE_ALL_EXPIRIES }
    }

    /// Adds candidates. Returns the number of keys that it has looked at.
    fn sample(&mut self) -> usize {
        let node = self.node;
        let sizes = SizeRange::of(node.keyspace.tiering().expect("the tier is open"));
        let now = clock::unix_now();
        let _barrier_guard = self.participant.enter();
        let ttl_origin = self.ttl_origin();
        let request = (KEYS_PER_SAMPLE, false);
        let sample = self.sampler.sample(node.keyspace, now, request, |handle, key| {
            self.lap.sampled_bytes += key.memory() as u64;
            if key.can_offload(sizes, ttl_origin)
                && !node.must_stay_in_memory(handle.db, key.key, key.kind())
            {
                self.candidates.push((score(&key), handle));
            }
        });
        sample.keys
    }

    /// Offloads the best `count` candidates, or fewer if they free `bytes_max`, and discards the rest.
    /// Returns `false` if it must wait for the tier.
    fn offload(&mut self, live: &LiveSettings, count: usize, bytes_max: u64) -> bool {
        let mut candidates = std::mem::take(&mut self.candidates);
        candidates.sort_unstable_by_key(|(score, _)| std::cmp::Reverse(*score));
        let mut freed_bytes = 0;
        let mut is_ready = true;
        for (score, handle) in candidates.drain(..).take(count) {
            match self.offload_key(live, score, handle) {
                Ok(0) | Err(AppendError::TooLarge) => {}
                Ok(bytes) => {
                    freed_bytes += bytes as u64;
                    self.last_victims = Some((score, Instant::now()));
                }
                Err(error) => {
                    if error == AppendError::Full {
                        self.on_full();
                    }
                    self.lap.is_hindered = true;
                    is_ready = false;
                }
            }
            if !is_ready || freed_bytes >= bytes_max {
                break;
            }
        }
        self.candidates = candidates;
        self.lap.freed_bytes += freed_bytes;
        is_ready
    }

    /// Offloads a candidate, unless it has been used since it was sampled.
    fn offload_key(
        &mut self,
        live: &LiveSettings,
        sampled_score: u64,
        handle: KeyHandle,
    ) -> Result<usize, AppendError> {
        let node = self.node;
        let _barrier_guard = self.participant.enter();
        let Some(mut locked) = lock_briefly(node, handle.slot) else {
            self.lap.is_hindered = true;
            return Ok(0);
        };
        let mut db = view(node, live, &mut locked, handle.db, clock::unix_now());
        let Some(key) = db.find_sampled(handle) else { return Ok(0) };
        if score(&key) < sampled_score || node.must_stay_in_memory(handle.db, key.key, key.kind()) {
            return Ok(0);
        }
        let key = SmallVec::<[u8; 64]>::from_slice(key.key);
        drop(db);
        view(node, live, &mut locked, handle.db, self.ttl_origin())
            .offload(&node.keyspace.key(&key))
    }

    /// A tier whose garbage is about to be freed is only slow, and no reason to evict.
    fn on_full(&mut self) {
        let store = &self.tier.store;
        let live_bytes = store.live_bytes();
        let garbage = store.is_full().then(|| store.garbage());
        if garbage != Some(Garbage::Retained) {
            self.retained_since = None;
        }
        let is_full = match garbage {
            None | Some(Garbage::Compactable) => false,
            Some(Garbage::Retained) => {
                self.retained_since.get_or_insert_with(Instant::now).elapsed() > RETAINED_WAIT_MAX
            }
            Some(Garbage::None) => true,
        };
        self.shortage = is_full.then_some(TierStatus::Full);
        if is_full {
            let floor = live_bytes - percent_of(live_bytes, EVICTED_PERCENT_PER_CHECK);
            self.tier.eviction_floor_bytes.store(floor, Ordering::Relaxed);
        }
    }

    /// Tells the other threads what they depend on.
    fn publish(&mut self, live: &LiveSettings) {
        let tier = self.tier;
        let usage = tier.store.usage();
        let capacity = capacity_bytes(&live.settings, live.maxmemory);
        // The default must not shrink with `maxmemory`, which is when more values need the tier.
        let may_shrink = live.settings.tier_size != 0;
        if capacity > usage.capacity_bytes || capacity < usage.capacity_bytes && may_shrink {
            tier.store.set_capacity(capacity);
        }
        // If nothing has been offloaded since, the values in memory are that much older now.
        if let Some((score, at)) = self.last_victims {
            tier.promotion_score.store(score + at.elapsed().as_secs(), Ordering::Relaxed);
        }
        let frees_disk = self.shortage == Some(TierStatus::Full) && self.retained_since.is_none();
        let frees_memory = usage.records * OFFLOADED_KEY_BYTES
            > percent_of(live.maxmemory, EVICTABLE_KEYS_PERCENT);
        tier.spares_offloaded.store(!frees_disk && !frees_memory, Ordering::Relaxed);
        let has_written =
            std::mem::replace(&mut self.written_bytes, usage.written_bytes) != usage.written_bytes;
        tier.is_exhausted.store(self.shortage == Some(TierStatus::Exhausted), Ordering::Relaxed);
        let is_needed = tier.store.is_busy()
            || live.maxmemory > 0 && self.node.memory_counted() > live.maxmemory;
        let is_waiting = self.shortage.is_none() || tier.store.queued_bytes() > 0;
        if has_written || !is_needed || !is_waiting {
            self.progress_at = Instant::now();
        }
        let stall_time = match live.settings.disk_timeout_ms {
            0 => DEFAULT_STALL_TIME,
            timeout_ms => Duration::from_millis(timeout_ms),
        };
        let is_stalled = tier.has_write_error() || self.progress_at.elapsed() > stall_time;
        tier.set_status(match self.shortage {
            _ if is_stalled => TierStatus::Stalled,
            // The memory of queued writes is about to be free.
            Some(status) if tier.store.queued_bytes() == 0 => status,
            _ => TierStatus::Working,
        });
    }
}
