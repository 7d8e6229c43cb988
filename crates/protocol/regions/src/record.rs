//! Records in the replication log that set positions.
//!
//! A record is `MULTI`, `PING <text>`, `EXEC`. Redis and older versions skip it, and unlike a bare
//! `PING` it reaches the AOF.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use slotward_resp::encode_command;
use slotward_topology::SlotRanges;

use crate::frame::{self, Codec};
use crate::lineage::Era;
use crate::message::Lineages;
use crate::plant::{Plant, planted};

const UNIT_PREFIX: &[u8] = b"*1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nPING\r\n";
const TEXT_PREFIX: &str = "region-1:";

/// A change of positions other than by a unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// Like `Era`, but also starts a lineage for slots that have none.
    Start(SlotRanges, Era),
    /// The next units of these slots belong to this era.
    Era(SlotRanges, Era),
    /// A copy of these slots is complete.
    Set(Lineages),
    /// These slots have no position: they are being replaced or have moved away.
    Clear(SlotRanges),
    /// The shard no longer belongs to a region.
    Stop,
}

impl Record {
    /// The record as ASCII text.
    pub fn to_text(&self) -> String {
        format!("{TEXT_PREFIX}{}", STANDARD.encode(frame::encode(self, Codec::Lz4)))
    }

    /// Parses [`Record::to_text`]. An unreadable record clears all positions, since none can be
    /// trusted after it. Returns `None` for other text.
    pub fn from_text(text: &[u8]) -> Option<Record> {
        let bytes = STANDARD.decode(text.strip_prefix(TEXT_PREFIX.as_bytes())?).unwrap_or_default();
        Some(frame::read(&mut &bytes[..]).unwrap_or(Record::Clear(SlotRanges::full())))
    }

    /// The record as a unit of the replication log.
    pub fn to_unit(&self) -> Vec<u8> {
        let mut unit = Vec::new();
        encode_command(&mut unit, [&b"MULTI"[..]]);
        encode_command(&mut unit, [b"PING", self.to_text().as_bytes()]);
        encode_command(&mut unit, [&b"EXEC"[..]]);
        unit
    }

    /// Parses a unit of the replication log, if it is a record.
    pub fn from_unit(unit: &[u8]) -> Option<Record> {
        let mut lines = unit.strip_prefix(UNIT_PREFIX)?.split(|byte| *byte == b'\n');
        Record::from_text(lines.nth(1)?.trim_ascii_end())
    }

    /// The part of the record that a move of these slots must carry (rule 5).
    ///
    /// The target then continues the slots' lineages, and a follower resumes there without a copy.
    pub fn for_move(mut self, moving: &SlotRanges) -> Option<Record> {
        let is_empty = match &mut self {
            Record::Start(slots, _) | Record::Era(slots, _) | Record::Clear(slots) => {
                *slots = slots.intersection(moving);
                slots.is_empty()
            }
            Record::Set(lineages) => {
                lineages.retain(|slot, _| moving.contains(*slot));
                lineages.is_empty()
            }
            Record::Stop => true,
        };
        (!is_empty && !planted(Plant::MoveDropsPositions)).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_record_clears_all_positions() {
        let record = Record::Start(SlotRanges::full(), Era(7));
        let mut unit = record.to_unit();
        assert_eq!(Record::from_unit(&unit), Some(record));
        unit[UNIT_PREFIX.len() + 25] ^= 1;
        assert_eq!(Record::from_unit(&unit), Some(Record::Clear(SlotRanges::full())));
        assert_eq!(Record::from_text(b"1790000000"), None);
    }
}
