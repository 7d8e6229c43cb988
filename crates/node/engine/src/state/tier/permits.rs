//! Limits how many commands load values at once, which bounds their memory.

use std::sync::Arc;

use slotward_keyspace::loaded_bytes;
use slotward_tier::Location;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The commands that load up to `bytes_max`, of which `permits` may do so at once.
struct SizeClass {
    bytes_max: usize,
    permits: usize,
}

/// Separate classes keep a large command from delaying small ones.
const SIZE_CLASSES: [SizeClass; 4] = [
    SizeClass { bytes_max: 64 << 10, permits: 128 },
    SizeClass { bytes_max: 512 << 10, permits: 16 },
    SizeClass { bytes_max: 4 << 20, permits: 4 },
    SizeClass { bytes_max: usize::MAX, permits: 1 },
];

/// Each has its own permits, because each waits for something else while it has a permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadKind {
    /// A parked command, which waits for its slots.
    Reader,
    /// A parked command that also waits for free memory.
    Writer,
    /// A task that waits only for the disk. It may hold the slots that the others wait for.
    Other,
}

const KINDS: usize = LoadKind::Other as usize + 1;

/// The memory that the values of these records will take.
pub fn total_loaded_bytes(locations: &[Location]) -> usize {
    locations.iter().map(loaded_bytes).sum()
}

/// A kind and a size class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadClass {
    kind: LoadKind,
    size: usize,
}

impl LoadClass {
    /// The class for reading these records.
    pub fn of(kind: LoadKind, locations: &[Location]) -> LoadClass {
        let bytes = total_loaded_bytes(locations);
        let class = SIZE_CLASSES.iter().position(|class| bytes <= class.bytes_max);
        LoadClass { kind, size: class.expect("the last class has no limit") }
    }

    /// The size up to which a load of `bytes` may grow within its class. 0 in the unlimited one.
    pub fn bytes_max(bytes: usize) -> usize {
        let mut limits = SIZE_CLASSES.iter().map(|class| class.bytes_max);
        limits.find(|max| bytes <= *max && *max < usize::MAX).unwrap_or(0)
    }
}

/// Lets one command load its values.
pub struct Permit {
    /// The class that it is for.
    pub class: LoadClass,
    _permit: OwnedSemaphorePermit,
}

/// The permits of a node.
pub struct LoadPermits([[Arc<Semaphore>; SIZE_CLASSES.len()]; KINDS]);

impl LoadPermits {
    pub(super) fn new() -> LoadPermits {
        let of_kind = |_| SIZE_CLASSES.map(|class| Arc::new(Semaphore::new(class.permits)));
        LoadPermits(std::array::from_fn(of_kind))
    }

    /// Waits for a permit. The caller must hold no `Reader` or `Writer` permit.
    pub async fn enter(&self, class: LoadClass) -> Permit {
        let semaphore = self.0[class.kind as usize][class.size].clone();
        Permit { class, _permit: semaphore.acquire_owned().await.expect("it is never closed") }
    }
}
