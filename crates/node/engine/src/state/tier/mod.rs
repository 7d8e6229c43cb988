//! A node's tier: its store, and the state that workers share with the threads that fill it.
//!
//! `slotward_tiering` offloads and compacts, and `hooks::tier` loads.

mod file;
mod permits;
mod pins;
mod ring;
mod spool;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use slotward_config::Settings;
use slotward_encryption::EphemeralCipher;
use slotward_keyspace::SampledKey;
use slotward_runtime::threads::Wakeup;
use slotward_tier::{Geometry, HEAT_MAX, Heat, Location, Prefetch, Store};

use crate::state::disk_health::DiskHealth;
use file::TierFile;
use permits::LoadPermits;
use pins::Pins;

pub use permits::{LoadClass, LoadKind, Permit, total_loaded_bytes};
pub use pins::PinnedKey;
pub use spool::Spool;

/// The reply to a command that has given up on a read.
pub const DISK_HUNG: &str = "MISCONF The value is offloaded, and the disk of tier-dir does not respond. See the server log.";
/// How often a task that waits for a read checks whether it still should.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The default `tier-size`: ten times the data, at a space amplification of 2.
const CAPACITY_PER_MAXMEMORY: u64 = 20;
const DEFAULT_CAPACITY_BYTES_MIN: u64 = 256 << 20;

/// The reads that one command may have in the queue, so that those of others get their turn.
const QUEUED_READS_MAX: usize = 32;

/// Marks a status that counts on eviction. The tier then keeps memory and disk space in reserve.
const IS_CACHE: u8 = 1 << 7;

/// What happens when memory reaches `maxmemory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TierStatus {
    /// Values are offloaded, and writers wait for that.
    Working,
    /// The tier has no room, so `maxmemory-policy` applies.
    Full,
    /// Memory holds nothing more that should be offloaded, so `maxmemory-policy` applies.
    Exhausted,
    /// The disk fails or hangs. Writes are refused. Nothing is evicted, since the deletions would
    /// reach the healthy replica that is about to take over.
    Stalled,
}

impl TierStatus {
    const ALL: [TierStatus; 4] =
        [TierStatus::Working, TierStatus::Full, TierStatus::Exhausted, TierStatus::Stalled];

    /// Its name in `INFO`.
    pub fn name(self) -> &'static str {
        match self {
            TierStatus::Working => "ok",
            TierStatus::Full => "full",
            TierStatus::Exhausted => "exhausted",
            TierStatus::Stalled => "stalled",
        }
    }
}

/// The tier of a node.
pub struct Tier {
    /// The records on disk.
    pub store: Store,
    file: Arc<TierFile>,
    /// A [`TierStatus`], and [`IS_CACHE`]. They are read together, because one qualifies the other.
    status: AtomicU8,
    /// Wakes the thread that offloads.
    pub wakeup: Wakeup,
    /// Wakes the thread that compacts.
    pub compactor_wakeup: Wakeup,
    /// Wakes the thread that moves segments to a [`Spool`].
    pub spooler_wakeup: Wakeup,
    /// Whether that thread is about to free a segment.
    pub is_spooling: AtomicBool,
    /// The recent uses of values. Set once the first one is offloaded.
    pub heat: OnceLock<Heat>,
    /// A read promotes a value whose [`Tier::score`] is at most this.
    pub promotion_score: AtomicU64,
    /// Whether evicting offloaded keys would free neither enough memory nor any disk space.
    pub spares_offloaded: AtomicBool,
    /// Eviction pauses once the offloaded values are down to this size, until the tier has been
    /// judged again. An offloaded key frees little memory, so one large write could evict them all.
    pub eviction_floor_bytes: AtomicU64,
    /// Whether writers offload their own values, because sampling would not find them in time.
    pub needs_writers: AtomicBool,
    /// They leave smaller values to sampling.
    pub rare_value_bytes: AtomicU64,
    /// Whether a read has been pending for `disk-timeout-ms`.
    pub is_read_hung: Arc<AtomicBool>,
    /// The keys whose values must stay in memory.
    pub pins: Pins,
    /// Limits concurrent reads.
    pub permits: LoadPermits,
    /// Commands that have waited for values.
    pub load_waits: AtomicU64,
    /// Commands that have waited for free memory.
    pub memory_waits: AtomicU64,
}

/// The disk space that the tier may use.
pub fn capacity_bytes(settings: &Settings, maxmemory: u64) -> u64 {
    match settings.tier_size {
        0 => maxmemory.saturating_mul(CAPACITY_PER_MAXMEMORY).max(DEFAULT_CAPACITY_BYTES_MIN),
        bytes => bytes,
    }
}

impl Tier {
    /// Creates an empty tier in `tier-dir`, and starts the threads that read and write its file.
    pub fn open(
        settings: &Settings,
        maxmemory: u64,
        disk: &DiskHealth,
    ) -> anyhow::Result<Arc<Tier>> {
        let file = TierFile::create(settings, disk)
            .with_context(|| format!("cannot use the tier-dir '{}'", settings.tier_dir))?;
        let capacity = capacity_bytes(settings, maxmemory);
        let geometry = Geometry::new(capacity.min(file.disk_bytes), maxmemory);
        let tier = Arc::new(Tier {
            store: Store::new(file.clone(), Box::new(EphemeralCipher::new()?), geometry, capacity),
            file,
            status: AtomicU8::new(TierStatus::Working as u8),
            wakeup: Wakeup::default(),
            compactor_wakeup: Wakeup::default(),
            spooler_wakeup: Wakeup::default(),
            is_spooling: AtomicBool::new(false),
            heat: OnceLock::new(),
            promotion_score: AtomicU64::new(u64::MAX),
            spares_offloaded: AtomicBool::new(false),
            eviction_floor_bytes: AtomicU64::new(0),
            is_read_hung: disk.is_read_hung.clone(),
            pins: Pins::default(),
            permits: LoadPermits::new(),
            rare_value_bytes: AtomicU64::new(0),
            needs_writers: AtomicBool::new(false),
            load_waits: AtomicU64::new(0),
            memory_waits: AtomicU64::new(0),
        });
        file::start_threads(&tier, settings, disk).context("cannot start the tier's threads")?;
        Ok(tier)
    }

    /// Whether values can be offloaded.
    #[inline]
    pub fn status(&self) -> TierStatus {
        self.status_of(self.status.load(Ordering::Relaxed))
    }

    /// Whether memory will be freed, by offloading or by eviction. A cache that runs out of keys to
    /// evict goes on to use its reserves.
    pub fn can_make_room(&self) -> bool {
        let published = self.status.load(Ordering::Relaxed);
        match self.status_of(published) {
            TierStatus::Working => true,
            TierStatus::Full | TierStatus::Exhausted => published & IS_CACHE != 0,
            TierStatus::Stalled => false,
        }
    }

    #[inline]
    fn status_of(&self, published: u8) -> TierStatus {
        match TierStatus::ALL[usize::from(published & !IS_CACHE)] {
            TierStatus::Full | TierStatus::Exhausted if self.may_have_room_soon() => {
                TierStatus::Working
            }
            status => status,
        }
    }

    /// Whether queued writes are about to free memory, or many keys have gone since the last verdict.
    pub fn may_have_room_soon(&self) -> bool {
        self.store.queued_bytes() > 0
            || self.store.live_bytes() < self.eviction_floor_bytes.load(Ordering::Relaxed)
    }

    /// How cold the key with this hash is. Higher scores are offloaded first.
    ///
    /// This is the idle time or the frequency that eviction uses, divided by four for each recent use.
    pub fn score(&self, key: &SampledKey<'_>, hash: u64) -> u64 {
        let heat = self.heat.get().map_or(0, |heat| heat.of(hash));
        let rarity = (1 << u8::BITS) / (u64::from(key.lfu_count) + 1);
        // The access rule in effect leaves one of the factors constant.
        ((u64::from(key.idle_seconds) + 1) * rarity) << (2 * (HEAT_MAX - heat))
    }

    /// Publishes the status, and whether it counts on eviction.
    pub fn set_status(&self, status: TierStatus, is_cache: bool) {
        let published = status as u8 | if is_cache { IS_CACHE } else { 0 };
        let previous = self.status.load(Ordering::Relaxed);
        if published == previous {
            return;
        }
        self.status.store(published, Ordering::Relaxed);
        if status == TierStatus::Stalled && previous & !IS_CACHE != status as u8 {
            tracing::error!(
                event = "tier-stalled",
                advice = "check the disk of tier-dir; the node recovers by itself once it works",
                "values cannot be offloaded, so writes are refused at maxmemory"
            );
        }
    }

    /// The memory of the records that are being read or wait for their commands, and what a tier in
    /// use needs for itself. If that counted towards `maxmemory`, a cache with little to offload would
    /// hold fewer keys than without a tier.
    pub fn buffer_bytes(&self) -> u64 {
        let open_block_bytes = self.store.geometry().block_bytes as u64;
        let own_bytes = self.heat.get().map_or(0, |heat| heat.memory_bytes() + open_block_bytes);
        own_bytes + self.store.prefetched_bytes() + self.file.ring_bytes.load(Ordering::Relaxed)
    }

    /// Whether the last write has failed.
    pub fn has_write_error(&self) -> bool {
        self.file.writes.fault().is_some()
    }

    /// Whether the file bypasses the page cache.
    pub fn is_direct(&self) -> bool {
        self.file.is_direct
    }

    /// Reads these records for a script, a stream or a node command. They stay in memory until the
    /// result is dropped.
    pub async fn prefetch(&self, locations: &[Location]) -> Vec<Prefetch> {
        let _permit = self.permits.enter(LoadClass::of(LoadKind::Other, locations)).await;
        self.read(locations).await
    }

    /// Like [`Tier::prefetch`], for a caller that has a [`Permit`].
    pub async fn read(&self, locations: &[Location]) -> Vec<Prefetch> {
        let mut reads = Vec::with_capacity(locations.len());
        for location in locations {
            if let Some(oldest) = reads.len().checked_sub(QUEUED_READS_MAX) {
                ring::wait(&self.file, &mut reads[oldest]).await;
            }
            reads.push(ring::prefetch(&self.file, location));
        }
        for read in &mut reads {
            ring::wait(&self.file, read).await;
        }
        reads
    }

    /// Awaits `work`, which must be cancel safe. Returns `None` once a read hangs and `may_give_up`.
    pub async fn unless_hung<T>(
        &self,
        work: impl Future<Output = T>,
        may_give_up: impl Fn() -> bool,
    ) -> Option<T> {
        let mut work = pin!(work);
        loop {
            if let Ok(output) = tokio::time::timeout(CHECK_INTERVAL, &mut work).await {
                return Some(output);
            }
            if self.is_read_hung.load(Ordering::Relaxed) && may_give_up() {
                return None;
            }
        }
    }

    /// Deletes the file. Values stay readable until the process exits.
    pub fn remove_file(&self) {
        self.file.remove();
    }
}
