//! A slot's position, and the eras that led to it.
//!
//! A count alone does not identify a write: after a failover or a forced switch, two masters may
//! each continue from count 10. They do so in different eras (rule 9), so era and count together
//! do. As with a Raft term and index, two nodes at the same position have the same writes up to it.

use serde::{Deserialize, Serialize};

use crate::plant::{Plant, planted};

/// Maximum number of past eras per slot. Eras without a write to the slot do not count.
const PAST_ERAS_MAX: usize = 32;

/// A period in which one master writes a slot, like a Raft term. The ID is random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Era(#[serde(with = "postcard::fixint::le")] pub u64);

/// Identifies a unit (a command or transaction) of a slot, and the slot's data after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The era in which the unit was written.
    pub era: Era,
    /// The number of units so far, over all eras.
    pub count: u64,
}

impl Position {
    /// Rules 2 and 3: whether this unit directly follows the one with `count`.
    pub(crate) fn follows(self, count: u64) -> bool {
        self.count.checked_sub(1) == Some(count)
            || (planted(Plant::RepeatsUnits) && self.count == count)
            || (planted(Plant::SkipsUnits) && self.count > count)
    }
}

/// The positions that a slot has passed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[repr(align(64))] // Counting a unit touches one cache line.
pub struct Lineage {
    position: Position,
    /// The era of the next unit.
    pub(crate) next_era: Era,
    /// The last position of each past era, oldest first.
    past: Vec<Position>,
    /// The lowest count whose era is still known.
    first_count: u64,
}

impl Lineage {
    /// Starts a lineage. Count 0 stands for the data that the slot already has.
    pub(crate) fn new(era: Era) -> Lineage {
        Lineage {
            position: Position { era, count: 0 },
            next_era: era,
            past: Vec::new(),
            first_count: 0,
        }
    }

    /// The current position.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Counts a unit, and returns its position.
    #[inline]
    pub(crate) fn advance(&mut self) -> Position {
        // An era is recorded only at its first unit, so that failovers and restarts without a write
        // to this slot do not displace the eras that a follower may still be in.
        if self.position.era != self.next_era {
            if self.past.len() >= PAST_ERAS_MAX {
                self.first_count = self.past.remove(0).count.saturating_add(1);
            }
            self.past.reserve_exact(1);
            self.past.push(self.position);
        }
        self.position =
            Position { era: self.next_era, count: self.position.count.saturating_add(1) };
        self.position
    }

    fn era_ends(&self) -> impl Iterator<Item = &Position> {
        self.past.iter().chain([&self.position])
    }

    /// Whether the slot has passed this position.
    ///
    /// If so, a follower at that position has a prefix of this slot's writes, and can continue from
    /// it. A position whose era is forgotten is not included, since that can no longer be shown.
    pub fn includes(&self, position: Position) -> bool {
        if position.count < self.first_count {
            return false;
        }
        // The unit with this count was written in the first era that reaches it.
        let era_end = self.era_ends().find(|end| position.count <= end.count);
        era_end.is_some_and(|end| end.era == position.era)
    }

    /// The count of the last unit that both lineages have, if they are related.
    pub fn common_count(&self, other: &Lineage) -> Option<u64> {
        // An era has one writer, so both sides agree on it as far as the shorter one goes.
        let shared_end = |ours: &Position| {
            let theirs = other.era_ends().find(|end| end.era == ours.era)?;
            Some(theirs.count.min(ours.count))
        };
        self.era_ends().filter_map(shared_end).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(eras: impl IntoIterator<Item = u64>) -> Lineage {
        let mut lineage = Lineage::new(Era(1));
        for era in eras {
            lineage.next_era = Era(era);
            lineage.advance();
        }
        lineage
    }

    #[test]
    fn equal_counts_of_different_eras_do_not_match() {
        let (old, new) = (written([1, 1, 1, 2]), written([1, 1, 3, 3, 3]));
        assert!(!new.includes(old.position()) && !new.includes(written([1, 1, 1]).position()));
        assert!(new.includes(written([1, 1]).position()) && new.includes(written([]).position()));
        assert_eq!(old.common_count(&new), Some(2));
        assert_eq!(old.common_count(&Lineage::new(Era(9))), None);
    }

    #[test]
    fn only_recent_eras_are_kept() {
        let lineage = written(1..=100);
        assert!(lineage.includes(written(1..=68).position()));
        assert!(!lineage.includes(written(1..=67).position()));
    }
}
