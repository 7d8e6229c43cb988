//! The thread that offloads the least used values. It runs in every role and during loading, unlike
//! eviction.

use std::cmp::Reverse;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_engine::hooks::tier::{lock_briefly, view};
use slotward_engine::memory::eviction;
use slotward_engine::node::Node;
use slotward_engine::node::live::LiveSettings;
use slotward_engine::node::tier::{OFFLOAD_PERCENT, percent_of};
use slotward_engine::state::tier::Tier;
use slotward_keyspace::{KeyHandle, Sampler, SizeRange};
use slotward_runtime::barrier::Participant;
use slotward_runtime::clock;
use slotward_runtime::threads::{Yielder, pin_to_cpus};
use slotward_tier::{AppendError, Heat, Prefetch};
use smallvec::SmallVec;

use super::estimate::{Estimate, LARGE_VALUE_BYTES, Lap, Totals};
use super::status::StatusMonitor;

const KEYS_PER_SAMPLE: usize = 128;
/// Victims are chosen once there are this many candidates, or the lap ends.
const CANDIDATES_MIN: usize = 64;
/// One in this many candidates is offloaded.
const CANDIDATES_PER_VICTIM: usize = 4;
/// Limits the memory that one choice of victims frees, and so that of their bases.
const VICTIM_BYTES_MAX: u64 = 1 << 20;
/// Victims whose bases take longer to read are written whole.
const BASE_WAIT_MAX: Duration = Duration::from_millis(100);
const BASE_POLL_INTERVAL: Duration = Duration::from_micros(100);
/// Heat is halved after this many reads and offloads per value in memory, or at least this many.
const MOVES_PER_VALUE: u64 = 8;
const MOVES_MIN: u64 = 1024;
/// While there is little to offload, sampling takes this fraction of the thread's time.
const IDLE_DUTY_DIVISOR: u32 = 16;
const IDLE_INTERVAL: Duration = Duration::from_millis(20);
const IDLE_INTERVAL_MAX: Duration = Duration::from_millis(100);
const BLOCKED_INTERVAL: Duration = Duration::from_millis(2);

/// A sampled key whose value can be offloaded.
struct Candidate {
    score: u64,
    handle: KeyHandle,
    hash: u64,
    /// The memory of its value.
    bytes: u64,
}

struct Offloader<'n> {
    node: &'n Node,
    tier: &'n Tier,
    participant: Participant,
    sampler: Sampler,
    candidates: Vec<Candidate>,
    lap: Lap,
    /// The time that the lap's samples have taken.
    lap_time: Duration,
    estimate: Estimate,
    status: StatusMonitor<'n>,
    /// The score up to which the last victims were chosen, and their time.
    last_victims: Option<(u64, Instant)>,
    /// The values offloaded so far, and their sum with the reads when heat was last halved.
    offloads: u64,
    moves_at_halving: u64,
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
        lap_time: Duration::ZERO,
        estimate: Estimate::default(),
        status: StatusMonitor::new(node, tier),
        last_victims: None,
        offloads: 0,
        moves_at_halving: 0,
    };
    let mut yielder = Yielder::new();
    while !node.process.shutdown.is_stopping() {
        let live = node.live.load_full();
        let pause = offloader.step(&live);
        offloader.update_heat(&live);
        offloader.status.publish(&live, &offloader.estimate, offloader.offloads);
        match pause {
            Some(pause) => _ = tier.wakeup.wait(Some(pause)),
            None => yielder.maybe_yield(),
        }
    }
}

impl Offloader<'_> {
    /// Does a fraction of a millisecond of work. Returns how long to wait for more, if at all.
    fn step(&mut self, live: &LiveSettings) -> Option<Duration> {
        let Offloader { node, tier, .. } = *self;
        let is_cache = eviction::is_enforced(node)
            && live.eviction_policy.is_some_and(|policy| policy.has_candidates(node.keyspace));
        let used = node.measure_memory().saturating_sub(tier.store.queued_bytes());
        if is_cache != self.estimate.is_cache {
            self.estimate = Estimate::new(is_cache);
        }
        self.estimate.is_loading = node.persistence.loading.is_active();
        if live.maxmemory == 0 || used <= percent_of(live.maxmemory, OFFLOAD_PERCENT) {
            self.rest(live);
            return Some(IDLE_INTERVAL);
        }
        if self.status.check_full(is_cache) {
            return Some(IDLE_INTERVAL);
        }
        if tier.store.is_busy() {
            return Some(BLOCKED_INTERVAL);
        }
        let mut is_blocked = self.sample() == 0;
        let keys = node.keyspace.total_keys();
        let is_lap_complete = self.lap.is_complete(keys);
        if self.candidates.len() >= CANDIDATES_MIN || is_lap_complete || is_blocked {
            let count = self.candidates.len().div_ceil(CANDIDATES_PER_VICTIM);
            let wanted = self.estimate.wanted_bytes(&self.lap, used, live.maxmemory);
            is_blocked |= !self.offload(live, count, wanted);
        }
        let pause = if is_lap_complete { self.end_lap(live, keys, used) } else { None };
        is_blocked.then_some(BLOCKED_INTERVAL).or(pause)
    }

    /// The step while memory has room.
    fn rest(&mut self, live: &LiveSettings) {
        self.estimate.on_free_memory();
        self.status.on_free_memory();
        if live.settings.tier_offload_all {
            self.sample();
            self.offload(live, self.candidates.len(), u64::MAX);
        }
        self.lap = Lap::default();
        self.lap_time = Duration::ZERO;
    }

    /// Returns the pause before the next lap, if there is little to do.
    fn end_lap(&mut self, live: &LiveSettings, keys: u64, used: u64) -> Option<Duration> {
        let maxmemory = live.maxmemory;
        let totals =
            Totals { keys, bytes: self.node.keyspace.memory_used(), used_bytes: used, maxmemory };
        self.estimate.update(&std::mem::take(&mut self.lap), totals, Instant::now());
        self.status.on_verdict();
        let pause = std::mem::take(&mut self.lap_time) * IDLE_DUTY_DIVISOR;
        let is_idle = if self.estimate.is_exhausted {
            self.estimate.surplus_bytes == 0
        } else {
            self.estimate.wanted_bytes(&self.lap, used, maxmemory) == 0
        };
        is_idle.then(|| pause.clamp(IDLE_INTERVAL, IDLE_INTERVAL_MAX))
    }

    /// Adds candidates. Returns the number of keys that it has looked at.
    fn sample(&mut self) -> usize {
        let Offloader { node, tier, .. } = *self;
        let started_at = Instant::now();
        let sizes = SizeRange::of(node.keyspace.tiering().expect("the tier is open"));
        let now = clock::unix_now();
        let _barrier_guard = self.participant.enter();
        let evicts_all = node.live.load().eviction_policy.is_some_and(|policy| !policy.volatile);
        let request = (KEYS_PER_SAMPLE, false);
        let sample = self.sampler.sample(node.keyspace, now, request, |handle, key| {
            self.lap.bytes += key.memory() as u64;
            if key.can_offload(sizes) && !node.must_stay_in_memory(handle.db, key.key, key.kind()) {
                let hash = node.keyspace.key(key.key).hash;
                let bytes = (key.memory() - key.key.len()) as u64;
                self.lap.values += 1;
                self.lap.value_bytes += bytes;
                self.candidates.push(Candidate {
                    score: tier.score(&key, hash),
                    handle,
                    hash,
                    bytes,
                });
            } else if key.is_offloaded() {
                self.lap.offloaded_bytes += key.memory() as u64;
            } else if key.memory() >= LARGE_VALUE_BYTES && (evicts_all || key.expires_at.is_some())
            {
                self.lap.large_bytes += key.memory() as u64;
            }
        });
        self.lap.keys += sample.keys as u64;
        self.lap_time += started_at.elapsed();
        sample.keys
    }

    /// Offloads the best `count` candidates, or fewer if they free `bytes_max`, and discards the rest.
    /// Returns `false` if it must wait for the tier.
    fn offload(&mut self, live: &LiveSettings, count: usize, bytes_max: u64) -> bool {
        let mut candidates = std::mem::take(&mut self.candidates);
        if bytes_max == 0 || count == 0 {
            return true;
        }
        candidates.sort_unstable_by_key(|candidate| Reverse(candidate.score));
        self.last_victims = Some((candidates[count - 1].score, Instant::now()));
        let mut bytes = 0;
        let needed = candidates[..count].iter().position(|candidate| {
            bytes += candidate.bytes;
            bytes >= bytes_max.min(VICTIM_BYTES_MAX)
        });
        let mut victims_left = needed.map_or(count, |last| last + 1);
        let _bases = self.read_bases(&candidates[..victims_left]);
        for candidate in candidates {
            match self.offload_key(live, &candidate) {
                Ok(bytes) => {
                    self.lap.freed_bytes += bytes as u64;
                    self.offloads += u64::from(bytes > 0);
                    victims_left -= 1;
                }
                // Only encoding shows this. The next candidate takes its place.
                Err(AppendError::TooLarge) => {
                    self.lap.value_bytes = self.lap.value_bytes.saturating_sub(candidate.bytes);
                }
                Err(AppendError::Busy) => return false,
                Err(AppendError::Full) => {
                    self.status.on_full_store();
                    return false;
                }
            }
            if victims_left == 0 {
                break;
            }
        }
        true
    }

    /// Reads the earlier records of the victims. This thread reports a hung disk, so others read.
    fn read_bases(&self, victims: &[Candidate]) -> Vec<Prefetch> {
        let bases = victims.iter().filter_map(|victim| self.tier.store.base_of(victim.hash));
        let reads: Vec<Prefetch> = bases.map(|base| base.prefetch()).collect();
        let started_at = Instant::now();
        while !reads.iter().all(Prefetch::is_done) && started_at.elapsed() < BASE_WAIT_MAX {
            std::thread::sleep(BASE_POLL_INTERVAL);
        }
        reads
    }

    /// Offloads a candidate, unless it is locked or has been used since it was sampled.
    fn offload_key(
        &self,
        live: &LiveSettings,
        candidate: &Candidate,
    ) -> Result<usize, AppendError> {
        let Offloader { node, tier, .. } = *self;
        let Candidate { score, handle, hash, .. } = *candidate;
        let _barrier_guard = self.participant.enter();
        let Some(mut locked) = lock_briefly(node, handle.slot) else { return Ok(0) };
        let mut db = view(node, live, &mut locked, handle.db, clock::unix_now());
        let Some(key) = db.find_sampled(handle) else { return Ok(0) };
        if tier.score(&key, hash) < score
            || node.must_stay_in_memory(handle.db, key.key, key.kind())
        {
            return Ok(0);
        }
        let key = SmallVec::<u8, 64>::from(key.key);
        db.offload(&node.keyspace.key(&key))
    }

    /// Lets old uses fade as values move, and tells workers which ones to promote.
    fn update_heat(&mut self, live: &LiveSettings) {
        let usage = self.tier.store.usage();
        // Uses are not counted while all values fit in memory.
        if usage.records == 0 {
            return;
        }
        let heat = self.tier.heat.get_or_init(|| Heat::new(live.maxmemory));
        let moves = self.offloads + usage.reads;
        let period = (self.estimate.values * MOVES_PER_VALUE).max(MOVES_MIN).min(heat.capacity());
        if moves - self.moves_at_halving >= period {
            heat.halve();
            self.moves_at_halving = moves;
        }
        // If nothing has been offloaded since, the values in memory have grown colder.
        if let Some((score, at)) = self.last_victims {
            let score = score.saturating_mul(1 + at.elapsed().as_secs());
            self.tier.promotion_score.store(score, Ordering::Relaxed);
        }
    }
}
