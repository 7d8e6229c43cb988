//! Version negotiation: what a process supports.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of features. Sentinels announce their features to each other. The leader appends an entry
/// that needs a feature only if every member supports the feature, because an older sentinel stops
/// at an entry that it cannot decode.
///
/// The bits are part of the protocol. Unknown bits are preserved and ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Features(pub u64);

/// A node or sentinel runs a release that this one does not talk to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("its version is too old: upgrade it to 0.5.0 first")]
pub struct TooOld;

impl Features {
    /// No feature.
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
    /// The features of 0.5.0, which every member must have. They are still announced, since that
    /// release looks for them.
    pub const REQUIRED: Features = Features(0b1111_1111);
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

    /// Checks the features that a node or sentinel has announced.
    ///
    /// # Errors
    ///
    /// If it lacks one of [`Features::REQUIRED`].
    pub fn check_version(self) -> Result<(), TooOld> {
        if self.includes(Features::REQUIRED) { Ok(()) } else { Err(TooOld) }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_0_5_are_too_old() {
        let [of_0_4, of_0_5] = [0b111_1111, 0b1111_1111].map(Features);
        assert_eq!(Features::NONE.check_version(), Err(TooOld));
        assert_eq!(of_0_4.check_version(), Err(TooOld));
        assert_eq!(of_0_5.check_version(), Ok(()));
        assert_eq!(Features::ALL.check_version(), Ok(()));
    }
}
