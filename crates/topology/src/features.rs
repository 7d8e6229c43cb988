//! Version negotiation: what a process supports beyond version 0.2.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of features. Sentinels announce their features to each other. The leader appends an entry
/// that needs a feature only if every member supports the feature, because an older sentinel stops
/// at an entry that it cannot decode.
///
/// The bits are part of the protocol. Unknown bits are preserved and ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Features(pub u64);

impl Features {
    /// Version 0.2 and older.
    pub const NONE: Features = Features(0);
    /// Promotion of a replica outside the in-sync set.
    pub const FORCED_PROMOTION: Features = Features(1);
    /// Changes of users, settings, functions and indexes as deltas.
    pub const SHARED_STATE_DELTAS: Features = Features(1 << 1);
    /// `MIGRATING` and `IMPORTING` as part of the topology.
    pub const OPEN_SLOTS: Features = Features(1 << 2);
    /// Mutual authentication of nodes and sentinels.
    pub const MEMBER_AUTH: Features = Features(1 << 3);
    /// Replication between regions.
    pub const REGIONS: Features = Features(1 << 4);
    /// Regions that all accept writes.
    pub const ACTIVE_ACTIVE: Features = Features(1 << 5);
    /// Up to five such regions, and the types of merge version 2.
    pub const ACTIVE_ACTIVE_V2: Features = Features(1 << 6);
    /// Settings that apply to a whole shard, and forced promotions that the log verifies.
    pub const SHARD_SETTINGS: Features = Features(1 << 7);
    /// Each cluster and group has its own users, settings, functions and indexes.
    pub const SEPARATE_STATE: Features = Features(1 << 8);
    /// All features supported by this version.
    pub const ALL: Features = Features(0b1_1111_1111);

    const NAMES: [(Features, &str); 9] = [
        (Features::FORCED_PROMOTION, "forced-promotion"),
        (Features::SHARED_STATE_DELTAS, "common-deltas"),
        (Features::OPEN_SLOTS, "open-slots"),
        (Features::MEMBER_AUTH, "member-auth"),
        (Features::REGIONS, "regions"),
        (Features::ACTIVE_ACTIVE, "active-active"),
        (Features::ACTIVE_ACTIVE_V2, "active-active-v2"),
        (Features::SHARD_SETTINGS, "shard-settings"),
        (Features::SEPARATE_STATE, "separate-state"),
    ];

    /// Whether every feature of `other` is in this set.
    pub fn includes(self, other: Features) -> bool {
        self.0 & other.0 == other.0
    }

    /// The features in both sets.
    #[must_use]
    pub fn intersection(self, other: Features) -> Features {
        Features(self.0 & other.0)
    }

    /// The features in either set.
    #[must_use]
    pub fn union(self, other: Features) -> Features {
        Features(self.0 | other.0)
    }

    /// Returns the names of the features known to this version.
    pub fn names(self) -> Vec<&'static str> {
        let known = Features::NAMES.iter().filter(|(feature, _)| self.includes(*feature));
        known.map(|(_, name)| *name).collect()
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().join(", "))
    }
}
