//! The copies that a shard's master has staged in its epoch.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotward_topology::{MoveId, SlotRanges};
use slotward_types::{Epoch, ReplOffset};

/// Identifies a staged copy. Includes the epoch because a later master of the source shard may have
/// a diverged replication log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StageKey {
    /// Never reused, so a cancelled move is not mistaken for a later one of the same slots.
    pub id: MoveId,
    /// The epoch of the master that sends the copy.
    pub source_epoch: Epoch,
}

/// A unit of the source's ordered stream. The payload is carried separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Piece {
    /// A numbered snapshot part. The last one carries the snapshot's offset in the source's log.
    Part(u32, Option<ReplOffset>),
    /// All effects on the slots between two offsets of the source's log. Ranges without effects are
    /// not staged, or two moves in opposite directions would stage each other's progress forever.
    /// In the target's log, each range therefore extends back to the previous staged one.
    Entries(ReplOffset, ReplOffset),
    /// Nothing touches the slots after this offset: the source has paused.
    Final(ReplOffset),
}

/// An operation that a master applies to the data of moving slots. Replicas receive the resulting
/// writes, not the record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveRecord {
    /// Starts a copy from scratch, deleting any keys in the slots.
    Begin {
        /// The staged copy.
        key: StageKey,
        /// The slots being copied.
        slots: SlotRanges,
        /// The source's connection attempt.
        attempt: u32,
    },
    /// Adds a piece to the copy.
    Piece {
        /// The staged copy.
        key: StageKey,
        /// The piece, with its data.
        piece: Piece,
    },
    /// The staged copy is served from now on.
    Install {
        /// The staged copy.
        key: StageKey,
        /// The slots to serve.
        slots: SlotRanges,
    },
    /// Deletes the staged copy.
    Drop {
        /// The staged copy.
        key: StageKey,
    },
    /// Deletes the keys of these slots, because their owner has them.
    Leave {
        /// The slots to clear.
        slots: SlotRanges,
    },
    /// Saves the keys of these slots to a rollback file, then deletes them. Their owner may not
    /// have them.
    Discard {
        /// The slots to clear.
        slots: SlotRanges,
    },
}

/// A copy in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stage {
    /// The slots being copied.
    pub slots: SlotRanges,
    /// The source's connection attempt.
    pub attempt: u32,
    /// The number of the snapshot part that comes next.
    pub next_part: u32,
    /// The offset in the source's log up to which the copy is complete. Set once the whole snapshot
    /// has arrived.
    pub staged_offset: Option<ReplOffset>,
    /// Whether the final piece has arrived.
    pub sealed: bool,
}

/// A piece's position relative to the data received so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PieceOrder {
    Next,
    /// Already received. It is ignored, because commands such as `INCR` must not run twice.
    Duplicate,
    /// An earlier piece is missing, so the copy cannot be completed on this connection.
    Gap,
}

impl Stage {
    /// Classifies `piece`. `upto` is the last offset received from the source, which is ahead of
    /// the staged offset after empty ranges.
    pub(super) fn classify(&self, upto: Option<ReplOffset>, piece: Piece) -> PieceOrder {
        let order_of = |offset: ReplOffset| match upto {
            None => PieceOrder::Gap,
            Some(upto) if offset == upto => PieceOrder::Next,
            Some(upto) if offset < upto => PieceOrder::Duplicate,
            Some(_) => PieceOrder::Gap,
        };
        match piece {
            Piece::Part(number, _) if number < self.next_part => PieceOrder::Duplicate,
            Piece::Part(number, _) if number == self.next_part && upto.is_none() => {
                PieceOrder::Next
            }
            Piece::Part(..) => PieceOrder::Gap,
            Piece::Entries(from, to) if to > from => order_of(from),
            Piece::Entries(..) => PieceOrder::Duplicate,
            Piece::Final(_) if self.sealed => PieceOrder::Duplicate,
            // The source sends its final offset only after all preceding data.
            Piece::Final(end) if upto.is_some_and(|upto| upto > end) => PieceOrder::Gap,
            Piece::Final(end) => order_of(end),
        }
    }

    /// Whether `piece` starts where the stage ends.
    fn continues_with(&self, piece: Piece) -> bool {
        match piece {
            Piece::Part(number, _) => number == self.next_part && self.staged_offset.is_none(),
            Piece::Entries(from, to) => {
                self.staged_offset == Some(from) && to > from && !self.sealed
            }
            Piece::Final(end) => {
                self.staged_offset.is_some_and(|staged_offset| staged_offset <= end) && !self.sealed
            }
        }
    }

    fn advance(&mut self, piece: Piece) {
        match piece {
            Piece::Part(number, at) => {
                self.next_part = number + 1;
                self.staged_offset = at;
            }
            Piece::Entries(_, to) => self.staged_offset = Some(to),
            Piece::Final(_) => self.sealed = true,
        }
    }
}

/// All staged copies on a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stages(pub(super) BTreeMap<StageKey, Stage>);

impl Stages {
    /// Applies a log record.
    ///
    /// # Panics
    /// If a piece is out of order. A master only appends pieces in order.
    pub fn apply(&mut self, record: &MoveRecord) {
        match record {
            MoveRecord::Begin { key, slots, attempt } => {
                let slots = slots.clone();
                let attempt = *attempt;
                let stage =
                    Stage { slots, attempt, next_part: 0, staged_offset: None, sealed: false };
                self.0.insert(*key, stage);
            }
            MoveRecord::Piece { key, piece } => {
                let stage = self.0.get_mut(key).expect("Begin precedes every piece");
                assert!(stage.continues_with(*piece), "{piece:?} does not continue {stage:?}");
                stage.advance(*piece);
            }
            MoveRecord::Install { key, .. } | MoveRecord::Drop { key } => {
                self.0.remove(key);
            }
            MoveRecord::Leave { .. } | MoveRecord::Discard { .. } => {}
        }
    }

    /// Whether nothing is staged.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The copy staged under this key.
    pub fn get(&self, key: StageKey) -> Option<&Stage> {
        self.0.get(&key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_piece_is_accepted() {
        let at = ReplOffset;
        let stage = |next_part, upto: Option<u64>, sealed| Stage {
            slots: SlotRanges::full(),
            attempt: 1,
            next_part,
            staged_offset: upto.map(ReplOffset),
            sealed,
        };
        for (why, stage, piece, want) in [
            ("the first part", stage(0, None, false), Piece::Part(0, None), PieceOrder::Next),
            ("a part is missing", stage(1, None, false), Piece::Part(2, None), PieceOrder::Gap),
            ("a part again", stage(2, None, false), Piece::Part(1, None), PieceOrder::Duplicate),
            (
                "entries before the snapshot",
                stage(1, None, false),
                Piece::Entries(at(5), at(6)),
                PieceOrder::Gap,
            ),
            ("entries", stage(1, Some(5), false), Piece::Entries(at(5), at(6)), PieceOrder::Next),
            (
                "entries again",
                stage(1, Some(6), false),
                Piece::Entries(at(5), at(6)),
                PieceOrder::Duplicate,
            ),
            (
                "entries missing",
                stage(1, Some(5), false),
                Piece::Entries(at(6), at(7)),
                PieceOrder::Gap,
            ),
            ("the end, too early", stage(1, Some(5), false), Piece::Final(at(6)), PieceOrder::Gap),
            (
                "an end that has passed",
                stage(1, Some(6), false),
                Piece::Final(at(5)),
                PieceOrder::Gap,
            ),
            ("the end", stage(1, Some(6), false), Piece::Final(at(6)), PieceOrder::Next),
            ("the end again", stage(1, Some(6), true), Piece::Final(at(6)), PieceOrder::Duplicate),
        ] {
            assert_eq!(stage.classify(stage.staged_offset, piece), want, "{why}");
        }
    }
}
