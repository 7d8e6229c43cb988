//! The `maxmemory` with which a node stays within a container.
//!
//! The rows are those of the memory table in `docs/operate/guarantees.md`. The Helm chart cannot call
//! this code, so `tests/memory/test_container.py` holds the table, the chart and the node together.

use crate::table::Settings;

/// A part of a node's resident memory.
struct Part {
    /// Its share of `maxmemory`.
    per_mille: u64,
    fixed_mib: u64,
}

const DATA: Part = Part { per_mille: 1250, fixed_mib: 32 };
const SNAPSHOT: Part = Part { per_mille: 70, fixed_mib: 8 };
const REPLICA: Part = Part { per_mille: 70, fixed_mib: 8 };
const AOF: Part = Part { per_mille: 0, fixed_mib: 64 };
const TIER: Part = Part { per_mille: 10, fixed_mib: 8 };
/// An active region's, which is more than a follower's. A region can become either while it runs.
const REGION: Part = Part { per_mille: 250, fixed_mib: 32 };

/// The features that need memory beyond `maxmemory`. Any node may take a snapshot or get a replica.
#[derive(Debug, Clone, Copy)]
pub struct MemoryPlan {
    /// Whether `appendonly` is on.
    pub has_aof: bool,
    /// Whether `tier-dir` is set.
    pub has_tier: bool,
    /// Whether `region-port` is set.
    pub has_region: bool,
}

impl MemoryPlan {
    /// The plan of a node with these settings.
    pub fn of(settings: &Settings) -> MemoryPlan {
        MemoryPlan {
            has_aof: settings.appendonly,
            has_tier: !settings.tier_dir.is_empty(),
            has_region: settings.region_port != 0,
        }
    }

    /// The highest `maxmemory` that leaves room for all parts at once.
    pub fn maxmemory(self, container_bytes: u64) -> u64 {
        largest_fit(self.other_parts().chain([REPLICA]), container_bytes)
    }

    /// What the other parts leave of a container for the changes that wait for replicas.
    pub fn replica_bytes(self, container_bytes: u64, maxmemory: u64) -> u64 {
        let bytes = |part: Part| maxmemory / 1000 * part.per_mille + (part.fixed_mib << 20);
        container_bytes.saturating_sub(self.other_parts().map(bytes).sum())
    }

    fn other_parts(self) -> impl Iterator<Item = Part> {
        let optional = [(self.has_aof, AOF), (self.has_tier, TIER), (self.has_region, REGION)];
        let optional = optional.into_iter().filter_map(|(applies, part)| applies.then_some(part));
        [DATA, SNAPSHOT].into_iter().chain(optional)
    }

    /// The most data that this much memory holds, with nothing left for buffers.
    pub fn data_bytes_max(available_bytes: u64) -> u64 {
        largest_fit([DATA], available_bytes)
    }
}

/// Counts whole MiB, so that the kernel's rounding of a limit to pages makes no difference. The fixed
/// sizes would leave a tiny container nothing, so it gets a quarter.
fn largest_fit(parts: impl IntoIterator<Item = Part>, available_bytes: u64) -> u64 {
    let available_mib = available_bytes >> 20;
    let mut free_mib = available_mib;
    let mut per_mille = 0;
    for part in parts {
        free_mib = free_mib.saturating_sub(part.fixed_mib);
        per_mille += part.per_mille;
    }
    (free_mib * 1000 / per_mille).max(available_mib / 4).max(1) << 20
}
