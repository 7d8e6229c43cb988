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

/// Each has its own lanes, because each waits for something else while it has a permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaneUser {
    /// A parked command, which waits for its slots.
    Reader,
    /// A parked command that also waits for room in memory.
    Writer,
    /// A task that waits only for the disk. It may hold the slots that the others wait for.
    Other,
}

const USERS: usize = LaneUser::Other as usize + 1;

/// The memory that the values of these records will take.
pub fn total_loaded_bytes(locations: &[Location]) -> usize {
    locations.iter().map(loaded_bytes).sum()
}

/// A user and a size class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lane {
    user: LaneUser,
    class: usize,
}

impl Lane {
    /// The lane for reading these records.
    pub fn of(user: LaneUser, locations: &[Location]) -> Lane {
        let bytes = total_loaded_bytes(locations);
        let class = SIZE_CLASSES.iter().position(|class| bytes <= class.bytes_max);
        Lane { user, class: class.expect("the last class has no limit") }
    }

    /// The size up to which a load of `bytes` may grow within its class. 0 in the unlimited one.
    pub fn bytes_max(bytes: usize) -> usize {
        let mut limits = SIZE_CLASSES.iter().map(|class| class.bytes_max);
        limits.find(|max| bytes <= *max && *max < usize::MAX).unwrap_or(0)
    }
}

/// A place in a lane.
pub struct Permit {
    /// The lane that it is for.
    pub lane: Lane,
    _permit: OwnedSemaphorePermit,
}

/// The lanes of a node.
pub struct Lanes([[Arc<Semaphore>; SIZE_CLASSES.len()]; USERS]);

impl Lanes {
    pub(super) fn new() -> Lanes {
        let of_user = |_| SIZE_CLASSES.map(|class| Arc::new(Semaphore::new(class.permits)));
        Lanes(std::array::from_fn(of_user))
    }

    /// Waits for a place. The caller must have no other among the lanes of parked commands.
    pub async fn enter(&self, lane: Lane) -> Permit {
        let semaphore = self.0[lane.user as usize][lane.class].clone();
        Permit { lane, _permit: semaphore.acquire_owned().await.expect("it is never closed") }
    }
}
