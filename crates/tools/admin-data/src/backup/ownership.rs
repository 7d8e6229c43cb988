//! Decides which shard's keys are authoritative during a slot move.
//!
//! During a move two shards hold a slot's keys, and each is cut by its own clock. A slot comes from the shard that
//! claims it at its cut, by the newer topology if two do. If none does, it comes from its last owner, at the offset
//! where that gave it up: nothing is written to a slot between two owners.

use serde::{Deserialize, Serialize};
use slotward_replication::Unit;
use slotward_topology::{SlotMarker, SlotRanges, cluster_nodes};

/// The slots that a shard owns, starting at a log offset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) offset: u64,
    /// The last log timestamp before this offset, in seconds.
    pub(super) second: i64,
    /// The topology's version.
    pub(super) version: u64,
    pub(super) owned: SlotRanges,
    /// Slots being imported key by key.
    pub(super) importing: SlotRanges,
}

impl Claim {
    /// Reads a [`SlotMarker`].
    pub(super) fn from_unit(unit: &Unit<'_>, second: i64) -> Option<Claim> {
        let SlotMarker { version, owned, importing } =
            SlotMarker::from_command(unit.is_control.then(|| unit.bytes())?)?;
        Some(Claim { offset: unit.end.0, second, version, owned, importing })
    }

    /// Reads a node's own line of `CLUSTER NODES`.
    pub(super) fn from_cluster_nodes(text: &str) -> Option<Claim> {
        let line = cluster_nodes::parse(text).into_iter().find(|line| line.has_flag("myself"))?;
        let mut claim = Claim::default();
        for (first, last) in line.slots {
            claim.owned.insert_range(first, last).ok()?;
        }
        for slot in line.importing {
            claim.importing.insert_range(slot, slot).ok()?;
        }
        Some(claim)
    }
}

/// Slots that are restored from one shard at one offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SlotSource {
    pub(super) shard: usize,
    /// Where its log ends, if that is before the time of the restore.
    pub(super) end: Option<u64>,
    pub(super) owned: SlotRanges,
    /// Keys in these slots are restored unless the slot's owner also has them.
    pub(super) importing: SlotRanges,
}

/// Assigns each slot to one source, given each shard's claims up to its cut.
pub(super) fn slot_sources(claims: &[Vec<Claim>]) -> Vec<SlotSource> {
    let mut candidates = Vec::new();
    for (shard, claims) in claims.iter().enumerate() {
        for (at, claim) in claims.iter().enumerate() {
            let next = claims.get(at + 1);
            let importing =
                if next.is_none() { claim.importing.clone() } else { SlotRanges::new() };
            let source = SlotSource {
                shard,
                end: next.map(|next| next.offset),
                owned: claim.owned.clone(),
                importing,
            };
            candidates.push(((next.is_none(), claim.version, at), source));
        }
    }
    candidates.sort_by_key(|(rank, _)| std::cmp::Reverse(*rank));
    let mut assigned = SlotRanges::new();
    let mut slot_sources = Vec::new();
    for (_, mut source) in candidates {
        source.owned.remove(&assigned);
        source.importing.remove(&source.owned);
        assigned.extend(&source.owned);
        if !source.owned.is_empty() || !source.importing.is_empty() {
            slot_sources.push(source);
        }
    }
    slot_sources.sort_by_key(|source| source.shard);
    slot_sources
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moving_slot_has_one_source_despite_clock_skew() {
        let claim = |version, owned: &str| Claim {
            offset: version * 10,
            version,
            owned: owned.parse().unwrap(),
            ..Claim::default()
        };
        let (source, target) = ([claim(1, "0-1"), claim(2, "0")], [claim(1, "2"), claim(2, "1-2")]);
        for (seen, want) in
            [((1, 1), (0, None)), ((1, 2), (1, None)), ((2, 2), (1, None)), ((2, 1), (0, Some(20)))]
        {
            let slot_sources =
                slot_sources(&[source[..seen.0].to_vec(), target[..seen.1].to_vec()]);
            let owners =
                slot_sources.iter().filter(|part| part.owned.includes(&"1".parse().unwrap()));
            assert_eq!(owners.map(|part| (part.shard, part.end)).collect::<Vec<_>>(), [want]);
        }
    }
}
