//! A node: one list per slot, its replication log, its positions and its region log.

use std::rc::Rc;

use slotward_regions::{Block, Record, Scope, SlotPositions};
use slotward_replication::{StreamLimits, StreamParser, Unit};
use slotward_resp::{Args, encode_command};
use slotward_types::{ReplOffset, Slot, slot_of, tag_of};

use super::SLOTS;

/// Offsets count units, and a block has one unit.
#[derive(Clone, Default)]
pub(super) struct Node {
    pub(super) lists: [Vec<u64>; SLOTS],
    pub(super) log: Vec<Rc<[u8]>>,
    pub(super) positions: SlotPositions,
    pub(super) blocks: Vec<Rc<(Block, ReplOffset)>>,
    /// The number of blocks that have been removed.
    pub(super) trimmed: usize,
}

pub(super) fn command(words: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_command(&mut out, words.iter().map(|word| word.as_bytes()));
    out
}

pub(super) fn push(slot: Slot, id: u64) -> Vec<u8> {
    command(&["RPUSH", tag_of(slot), &id.to_string()])
}

/// Joins commands and transactions into one transaction.
pub(super) fn transaction(units: &[u8]) -> Vec<u8> {
    let mut out = command(&["MULTI"]);
    parse(units, |unit| {
        unit.commands().for_each(|(_, argv)| encode_command(&mut out, argv.iter()))
    });
    [out, command(&["EXEC"])].concat()
}

fn parse(bytes: &[u8], visit: impl FnMut(Unit<'_>)) {
    let mut parser =
        StreamParser::new(ReplOffset(0), 0, StreamLimits { databases: 1, annotated: false });
    parser.feed(bytes);
    parser.next_units(usize::MAX).expect("the units are valid").iter().for_each(visit);
}

fn scope(_db: u16, argv: Args<'_>) -> Scope {
    match &argv[0] {
        b"RPUSH" => Scope::Slot(slot_of(&argv[1])),
        b"SLOTWARD" => Scope::Slot(slot_of(&argv[2])),
        _ => Scope::Flush(None),
    }
}

pub(super) fn scopes(bytes: &[u8]) -> Vec<Scope> {
    let mut scopes = Vec::new();
    parse(bytes, |unit| scopes.extend(unit.commands().map(|(db, argv)| scope(db, argv))));
    scopes
}

impl Node {
    pub(super) fn offset(&self) -> ReplOffset {
        ReplOffset(self.log.len() as u64)
    }

    pub(super) fn record(&mut self, record: &Record) {
        self.append(record.to_unit());
    }

    /// Executes, logs and counts a unit.
    pub(super) fn append(&mut self, bytes: impl Into<Rc<[u8]>>) {
        let bytes = bytes.into();
        let mut block = Block::default();
        self.log.push(bytes.clone());
        if let Some(record) = Record::from_unit(&bytes) {
            return self.positions.apply(record);
        }
        parse(&bytes, |unit| {
            for (db, argv) in unit.commands() {
                match scope(db, argv) {
                    Scope::Slot(slot) if &argv[0] == b"RPUSH" => self.lists[slot.index()]
                        .push(String::from_utf8_lossy(&argv[2]).parse().expect("IDs are numbers")),
                    Scope::Slot(slot) => self.lists[slot.index()].clear(),
                    _ => self.lists = Default::default(),
                }
            }
            self.positions.count(unit.bytes(), || unit.commands(), scope, &mut block);
        });
        if !block.is_empty() {
            self.blocks.push(Rc::new((block, self.offset())));
        }
    }

    /// Removes a slot's position and data.
    pub(super) fn clear(&mut self, slot: Slot) {
        if self.positions.get(slot).is_some() {
            self.record(&Record::Clear([slot].into_iter().collect()));
        }
        if !self.lists[slot.index()].is_empty() {
            self.append(command(&["SLOTWARD", "EMPTY", tag_of(slot), "ALL"]));
        }
    }

    pub(super) fn fill(&mut self, slot: Slot, list: &[u64]) {
        self.append(transaction(&Vec::from_iter(list.iter().flat_map(|id| push(slot, *id)))));
    }

    /// Replaces everything but the region log, as a full sync or a restart does.
    pub(super) fn load(&mut self, other: &Node) {
        self.lists = other.lists.clone();
        self.log = other.log.clone();
        self.positions = other.positions.clone();
    }
}
