//! The positions of a node's slots, derived from its replication log alone. Masters, replicas and
//! the AOF loader therefore agree on them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotward_resp::{Args, encode_command};
use slotward_topology::SlotRanges;
use slotward_types::{Slot, tag_of};
use xxhash_rust::xxh3::xxh3_64;

use crate::block::{Block, Entry};
use crate::lineage::{Lineage, Position};
use crate::message::Lineages;
use crate::plant::{Plant, planted};
use crate::record::Record;

/// A larger unit does not cross; its slot is copied instead.
const UNIT_BYTES_MAX: usize = 1 << 30;

/// The data that a logged command changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// Nothing that crosses, such as a published message.
    Nothing,
    /// One slot. A non-clustered group counts as slot 0.
    Slot(Slot),
    /// Several slots, in a way that cannot be split.
    Slots(Vec<Slot>),
    /// Every slot, in this database or in all.
    Flush(Option<u16>),
}

/// The index of the database in the command of [`encode_empty`]: a number, or `ALL`.
pub const EMPTY_DB_ARG: usize = 3;

/// Encodes the command that deletes a slot's keys in one database or in all (rule 12).
///
/// A flush cannot cross as it is. The regions' layouts may differ, so a follower's master may also
/// hold slots of shards that were not flushed.
pub fn encode_empty(out: &mut Vec<u8>, slot: Slot, db: Option<u16>) {
    let db = db.map_or("ALL".to_owned(), |db| db.to_string());
    encode_command(out, ["SLOTWARD", "EMPTY", tag_of(slot), &db].map(str::as_bytes));
}

/// Whether this is the command of [`encode_empty`].
pub fn is_empty_command(argv: Args<'_>) -> bool {
    argv.iter().take(2).eq([&b"SLOTWARD"[..], b"EMPTY"])
}

/// A hash of the positions of some slots. Hashes add up, so any two layouts can be compared.
///
/// A position identifies all writes up to it, so regions with equal checkpoints have the same
/// writes. A planned switch waits for this.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    slots: SlotRanges,
    hash: u64,
}

impl Checkpoint {
    /// The hash of the positions.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Combines the checkpoints of all masters, if they cover each slot of `all` exactly once.
    ///
    /// A gap means that a master did not reply or that a slot has no position. An overlap means
    /// that two masters reported the same slot. Either way the sum would not describe the region.
    pub fn total(
        parts: impl IntoIterator<Item = Checkpoint>,
        all: &SlotRanges,
    ) -> Option<Checkpoint> {
        let mut total = Checkpoint::default();
        for part in parts {
            if total.slots.intersects(&part.slots) {
                return None;
            }
            total.slots.extend(&part.slots);
            total.hash = total.hash.wrapping_add(part.hash);
        }
        (total.slots == *all).then_some(total)
    }
}

/// The lineage of each slot that has a position.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlotPositions {
    by_slot: Vec<Option<Lineage>>,
    slots: SlotRanges,
}

impl SlotPositions {
    /// The slot's lineage.
    pub fn get(&self, slot: Slot) -> Option<&Lineage> {
        self.by_slot.get(slot.index())?.as_ref()
    }

    /// The slots that have a position.
    pub fn slots(&self) -> &SlotRanges {
        &self.slots
    }

    /// The lineages of those of the slots that have one.
    pub fn lineages(&self, slots: &SlotRanges) -> Lineages {
        slots.slots().filter_map(|slot| Some((slot, self.get(slot)?.clone()))).collect()
    }

    /// The checkpoint of those of the slots that have a position.
    pub fn checkpoint(&self, slots: &SlotRanges) -> Checkpoint {
        let hash = |slot: Slot| {
            let Position { era, count } = self.get(slot)?.position();
            Some(xxh3_64([slot.get().into(), era.0, count].map(u64::to_le_bytes).as_flattened()))
        };
        Checkpoint {
            slots: slots.intersection(&self.slots),
            hash: slots.slots().filter_map(hash).fold(0, u64::wrapping_add),
        }
    }

    fn insert(&mut self, slot: Slot, lineage: Lineage) {
        if self.by_slot.len() <= slot.index() {
            self.by_slot.resize((slot.index() + 1).next_power_of_two(), None);
        }
        self.by_slot[slot.index()] = Some(lineage);
        self.slots.insert(slot);
    }

    /// Applies a record.
    pub fn apply(&mut self, record: Record) {
        let starts = matches!(record, Record::Start(..));
        match record {
            Record::Start(slots, era) | Record::Era(slots, era) => {
                for slot in slots.slots() {
                    match self.by_slot.get_mut(slot.index()) {
                        Some(Some(_)) if starts && planted(Plant::ReusesEra) => {}
                        Some(Some(lineage)) => lineage.next_era = era,
                        _ if starts => self.insert(slot, Lineage::new(era)),
                        // A slot without a position may be half copied. `Era` must not make it look
                        // complete.
                        _ => {}
                    }
                }
            }
            Record::Set(lineages) => {
                lineages.into_iter().for_each(|(slot, lineage)| self.insert(slot, lineage))
            }
            Record::Clear(slots) => {
                slots
                    .intersection(&self.slots)
                    .slots()
                    .for_each(|slot| self.by_slot[slot.index()] = None);
                self.slots.remove(&slots);
            }
            Record::Stop => *self = SlotPositions::default(),
        }
    }

    /// Counts a unit once in each slot that it changes, and appends its entries to `block`.
    /// `commands` iterates over the unit's commands and their databases.
    #[inline]
    pub fn count<'u, I: Iterator<Item = (u16, Args<'u>)>>(
        &mut self,
        unit: &[u8],
        commands: impl Fn() -> I,
        scope: impl Fn(u16, Args<'_>) -> Scope,
        block: &mut Block,
    ) {
        let mut scopes = commands().map(|(db, argv)| (db, scope(db, argv)));
        match scopes.next() {
            Some((db, Scope::Slot(slot)))
                if scopes.all(|(_, other)| other == Scope::Slot(slot)) =>
            {
                self.advance(slot, db, unit, false, block);
            }
            Some(_) => self.split(commands().map(|(db, argv)| (db, argv, scope(db, argv))), block),
            None => {}
        }
    }

    /// Returns `false` if the slot has no position.
    #[inline]
    fn advance(
        &mut self,
        slot: Slot,
        db: u16,
        commands: &[u8],
        is_joined: bool,
        block: &mut Block,
    ) -> bool {
        let Some(Some(lineage)) = self.by_slot.get_mut(slot.index()) else { return false };
        let commands = if commands.len() > UNIT_BYTES_MAX { Entry::CANNOT_CROSS } else { commands };
        block.push(Entry { slot, position: lineage.advance(), db, is_joined, commands });
        true
    }

    /// Splits a unit into one transaction per slot.
    ///
    /// Positions are per slot, and in the other region the slots may have different masters.
    #[cold]
    fn split<'u>(
        &mut self,
        commands: impl Iterator<Item = (u16, Args<'u>, Scope)>,
        block: &mut Block,
    ) {
        let mut parts = BTreeMap::<Slot, Vec<u8>>::new();
        let mut unsplittable = BTreeSet::new();
        let mut has_flush = false;
        for (db, argv, scope) in commands {
            match scope {
                Scope::Nothing => {}
                Scope::Slot(slot) => {
                    let part = parts.entry(slot).or_default();
                    encode_command(part, [b"SELECT", db.to_string().as_bytes()]);
                    encode_command(part, argv.iter());
                }
                Scope::Slots(slots) => unsplittable.extend(slots),
                Scope::Flush(db) => {
                    for slot in self.slots.slots() {
                        has_flush = true;
                        let part = parts.entry(slot).or_default();
                        if planted(Plant::FlushesWholeNode) {
                            encode_command(part, argv.iter());
                        } else {
                            encode_empty(part, slot, db);
                        }
                    }
                }
            }
        }
        let mut is_joined = false;
        for (slot, part) in parts.iter().filter(|(slot, _)| !unsplittable.contains(*slot)) {
            let unit = [b"*1\r\n$5\r\nMULTI\r\n", &part[..], b"*1\r\n$4\r\nEXEC\r\n"].concat();
            // Joining a flush would lock all of a follower's slots while it deletes their keys.
            is_joined |= self.advance(*slot, 0, &unit, is_joined && !has_flush, block);
        }
        for slot in unsplittable {
            self.advance(slot, 0, Entry::CANNOT_CROSS, false, block);
        }
    }
}
