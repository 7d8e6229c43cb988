//! Checks whether one topology can be a successor of another.
//!
//! Comparing versions is not enough: a sentinel group that was restored from old directories, or
//! re-created, reuses version numbers for different content. Monotonic counters are compared
//! instead.

use crate::deployment::{Deployment, Sharing};
use crate::topology::{PROMOTIONS_MAX, PromotionRecord, Shard, SharedStateKind, Topology};

/// A rebuilt sentinel group starts its versions and Raft terms at the next multiple of this.
pub const GENERATION_STEP: u64 = 1_000_000_000;

impl Shard {
    /// Whether this shard can be a later state of `known`. A restored leader can reach the same
    /// epoch by confirming a stale master, so the last promotion must also be present.
    fn is_successor_of(&self, known: &Shard) -> bool {
        let has_promotion = known.last_promotion().is_none_or(|last| {
            let is_same =
                |record: &PromotionRecord| (record.epoch, record.to) == (last.epoch, last.to);
            let is_evicted =
                self.takeovers.len() == PROMOTIONS_MAX && self.takeovers[0].epoch > last.epoch;
            is_evicted || self.takeovers.iter().any(is_same)
        });
        let is_later =
            self.epoch > known.epoch || (self.epoch, self.master) == (known.epoch, known.master);
        is_later && has_promotion && self.in_sync.version >= known.in_sync.version
    }
}

impl Topology {
    /// The number of times the sentinel group was rebuilt.
    pub fn generation(&self) -> u64 {
        self.version / GENERATION_STEP
    }

    /// Whether this topology lacks a change that `known` has. A rebuilt group supersedes all earlier groups.
    pub fn is_behind(&self, known: &Topology) -> bool {
        if self.generation() != known.generation() {
            return self.generation() < known.generation();
        }
        let has_older_shard = known.shards.values().any(|known| {
            self.shards.get(&known.id).is_some_and(|shard| !shard.is_successor_of(known))
        });
        has_older_shard
            || self.shards_ever < known.shards_ever
            || self.moves.ever < known.moves.ever
            || SharedStateKind::ALL.into_iter().any(|kind| self.has_older_state(known, kind))
    }

    /// Versions are comparable only within a deployment.
    fn has_older_state(&self, known: &Topology, kind: SharedStateKind) -> bool {
        let known_version = known.shared_state(kind).version;
        if !kind.is_per_deployment() || !self.is_separated() {
            return self.shared_state(kind).version < known_version;
        }
        known.owner().is_some_and(|owner| {
            let is_comparable =
                matches!(self.sharing, Sharing::Separate(_)) || self.owner() == Some(owner);
            is_comparable
                && !matches!(owner, Deployment::Node(_))
                && !self.is_recovering(owner, kind)
                && self.state_of(owner, kind).version < known_version
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_version_does_not_hide_a_missing_move() {
        let mut known = Topology { version: 10, ..Topology::default() };
        known.moves.ever = 1;
        let restored = Topology { version: 12, ..Topology::default() };
        assert!(restored.is_behind(&known));
        assert!(!known.is_behind(&known));
        let rebuilt = Topology { version: GENERATION_STEP, ..Topology::default() };
        assert!(!rebuilt.is_behind(&known));
        assert!(known.is_behind(&rebuilt));
    }
}
