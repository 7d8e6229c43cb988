//! Moves values to the tier while a data set larger than memory is loaded.
//!
//! A snapshot begins with the values that were in memory, so those stay there. The thread that
//! usually offloads cannot tell them apart, nor reach the keyspace of a full sync.

use std::sync::Once;
use std::time::Duration;

use parking_lot::Mutex;
use slotward_keyspace::{
    Db, DbIndex, ExpiryPolicy, FreeMemory, Key, Keyspace, Locked, Sampler, SizeRange, Tiering,
};
use slotward_runtime::clock;
use slotward_tier::AppendError;
use slotward_types::UnixMillis;

use crate::node::live::LiveSettings;
use crate::node::tier::{AMPLE_PERCENT, percent_of};

const DISK_WAIT: Duration = Duration::from_millis(1);
/// Keys sampled after a batch of the loader: enough to find the few values among many keys.
const SAMPLED_KEYS: usize = 1024;

/// Where values were when their snapshot was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// In memory, because they were used most.
    Memory,
    /// In the tier.
    Tier,
}

impl Placement {
    /// The auxiliary field with the placement of the values that follow it.
    pub const AUX: &str = "slotward-placement";

    /// The value of that field, on a node with this limit.
    pub fn text(self, maxmemory: u64) -> String {
        match self {
            Placement::Memory => "memory".to_owned(),
            Placement::Tier => format!("tier {maxmemory}"),
        }
    }
}

/// Offloads values on the thread that loads them.
pub struct Spill<'l> {
    keyspace: &'l Keyspace,
    tiering: &'l dyn Tiering,
    live: &'l LiveSettings,
    sampler: Mutex<Sampler>,
    full_warning: Once,
}

impl<'l> Spill<'l> {
    /// Returns `None` without a tier.
    pub fn new(keyspace: &'l Keyspace, live: &'l LiveSettings) -> Option<Spill<'l>> {
        let sampler = Mutex::new(Sampler::new(0, false));
        Some(Spill {
            keyspace,
            tiering: keyspace.tiering()?,
            live,
            sampler,
            full_warning: Once::new(),
        })
    }

    /// The placement that this [text](Placement::text) names, if this node should follow it. With
    /// much more memory than the snapshot's source, it has better use for that memory.
    pub fn placement(&self, text: &[u8]) -> Option<Placement> {
        let maxmemory = self.live.maxmemory;
        match String::from_utf8_lossy(text).split_once(' ') {
            _ if maxmemory == 0 => None,
            Some(("tier", source_maxmemory)) => {
                let is_alike =
                    percent_of(maxmemory, AMPLE_PERCENT) <= source_maxmemory.parse().ok()?;
                is_alike.then_some(Placement::Tier)
            }
            _ => (text == b"memory").then_some(Placement::Memory),
        }
    }

    /// Whether the value that was just loaded stays in memory. If cold values filled the memory that
    /// is still free, the later keys would displace hot and cold ones alike.
    pub fn keeps(&self, db: &Db<'_>, key: &Key<'_>, placement: Option<Placement>) -> bool {
        // Small values never move, and would only blur the counts of the others.
        if placement == Some(Placement::Memory)
            && db.stored_bytes(key) >= self.tiering.value_bytes_min()
        {
            self.tiering.mark_as_hot(key.hash);
        }
        placement != Some(Placement::Tier) && !self.is_needed()
    }

    /// Whether further values belong in the tier.
    fn is_needed(&self) -> bool {
        self.tiering.free_memory() != FreeMemory::Ample
    }

    /// Offloads a key, and waits for the disk if necessary. The caller holds no slot.
    pub fn offload(&self, db: DbIndex, key: &Key<'_>, is_stopped: &dyn Fn() -> bool) {
        let attempt = || {
            let mut locked = Locked::from(self.keyspace.lock_blocking(key.slot));
            let now = UnixMillis(0);
            let limits = &self.live.data.limits;
            Db::new(self.keyspace, &mut locked, db, now, ExpiryPolicy::Ignore, limits).offload(key)
        };
        let mut outcome = attempt();
        while is_wait(self.tiering, outcome) && !is_stopped() {
            std::thread::sleep(DISK_WAIT);
            outcome = attempt();
        }
        if outcome == Err(AppendError::Full) && self.is_needed() {
            self.full_warning.call_once(|| {
                tracing::warn!(
                    "The tier is full, so the remaining values are loaded into memory regardless of \
                     maxmemory. Raise tier-size, or free the disk of tier-dir"
                );
            });
        }
    }

    /// Offloads values that were loaded earlier, once the later keys need their memory. It cannot
    /// tell hot ones from others, so it waits for the limit, at which a full cache was saved.
    pub fn make_room_for_keys(&self, is_stopped: &dyn Fn() -> bool) {
        let is_needed = || self.tiering.is_above_limit();
        if !is_needed() || self.tiering.store().is_full() {
            return;
        }
        let sizes = SizeRange::of(self.tiering);
        let now = clock::unix_now();
        let mut victims = Vec::new();
        self.sampler.lock().sample(self.keyspace, now, (SAMPLED_KEYS, true), |handle, key| {
            if key.can_offload(sizes) {
                victims.push((handle.db, key.key.to_vec()));
            }
        });
        for (db, key) in victims.into_iter().take_while(|_| is_needed()) {
            self.offload(db, &self.keyspace.key(&key), is_stopped);
        }
    }
}

/// Whether an attempt will succeed later. Compaction may be freeing the space of the old data set.
fn is_wait(tiering: &dyn Tiering, outcome: Result<usize, AppendError>) -> bool {
    match outcome {
        Err(AppendError::Busy) => true,
        Err(AppendError::Full) => tiering.free_memory() == FreeMemory::Soon,
        Ok(_) | Err(AppendError::TooLarge) => false,
    }
}
