//! A key whose clients change some of its bits, and its specification.
//!
//! With only such changes and `DEL`, it must be what one server would have after running the changes that
//! no deletion has seen, in the order of their versions. A `SET` keeps only the changes that have seen it.
//! With other commands too, regions must converge.

use std::ops::Range;
use std::rc::Rc;

use slotward_crdt::{Change, KeyName, Kind, Name, Precedence, RegionId, Store};
use slotward_types::tag_of;

use super::World;
use super::clients::Transaction;
use super::data::{Data, encode};
use super::shard::SLOT;
use super::spec::{Action, Knowledge, WriteSet};

/// Few enough for changes to overlap, and enough for several blocks.
const BITS: u64 = 40;
const VALUE: &[u8] = b"5";

pub(super) fn key() -> KeyName {
    KeyName { db: 2, name: tag_of(SLOT).into() }
}

/// The commands that a run uses on the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    None,
    Bits,
    BitsAndDeletions,
    /// One `SET` too.
    BitsAndValue,
    Any,
}

impl Usage {
    /// What a deletion removes after a loss of data is left to the other keys' specification.
    pub(super) fn of(number: u64, has_losses: bool) -> Usage {
        match number % 7 {
            0 => Usage::Bits,
            1..=3 if has_losses => Usage::Bits,
            1 | 2 => Usage::BitsAndDeletions,
            3 => Usage::BitsAndValue,
            _ => Usage::Any,
        }
    }
}

/// A change of some bits, a deletion, or the `SET`.
pub(super) struct BitWrite {
    /// Its index among all writes, where it does nothing.
    id: usize,
    /// Empty for the last two.
    bits: Range<u64>,
    /// Whether the bits are 1, or else whether it is the `SET`.
    is_set: bool,
    seen: WriteSet,
}

fn write_bits(string: &mut Vec<u8>, bits: Range<u64>, is_set: bool) {
    string.resize(string.len().max(bits.end.div_ceil(8) as usize), 0);
    for bit in bits {
        let (byte, mask) = (&mut string[bit as usize / 8], 0x80 >> (bit % 8));
        *byte = if is_set { *byte | mask } else { *byte & !mask };
    }
}

impl Transaction<'_> {
    fn string(&self) -> Option<Vec<u8>> {
        self.data().value(&self.key, &Name::STRING)
    }

    fn set(&mut self, name: &Name, value: Vec<u8>, change: Change) {
        let key = self.key.clone();
        self.data_mut().set(&key, name, Some(value));
        self.record(&[change]);
    }

    fn clear(&mut self) {
        let key = self.key.clone();
        self.data_mut().delete(&key);
    }

    fn record_bits(&mut self, change: Change, bits: Range<u64>, is_set: bool) {
        let seen = self.world.shards[self.region].knowledge.known.clone();
        self.world.bit_writes.push(BitWrite { id: self.world.writes.len(), bits, is_set, seen });
        let version = self.record(&[change]);
        self.specify(&[(None, Action::Remove)], version);
    }

    fn change_bits(&mut self) {
        let start = self.world.random.below(BITS);
        let bits = start..start + self.world.random.one_of(&[1, 1, 1, 4, 20]);
        let is_set = self.world.random.chance(600);
        let (key, old) = (self.key.clone(), self.string());
        let change = Change::Patched { bits: bits.clone(), creates: old.is_none() };
        let mut string = old.unwrap_or_default();
        write_bits(&mut string, bits.clone(), is_set);
        self.data_mut().set(&key, &Name::STRING, Some(string));
        self.record_bits(change, bits, is_set);
    }

    /// Runs a command that treats the string as a whole, or uses the key for another type.
    fn change_otherwise(&mut self) {
        let member = Name::new(Kind::Set, b"member");
        let old = self.string();
        let number = old.as_ref().map_or(Some(0), |it| {
            let number = String::from_utf8_lossy(it).parse::<i32>().ok();
            number.filter(|number| number.to_string().as_bytes() == it)
        });
        match (self.world.random.below(7), self.kind(), number) {
            (0, ..) => {
                self.clear();
                self.set(&Name::STRING, b"5".to_vec(), Change::Replaced);
            }
            (1, Some(_), _) => self.delete_tentatively(None, Action::Evict),
            (2, Some(_), _) => {
                let at = encode(Kind::Expiry, self.any_time());
                self.set(&Name::EXPIRY, at, Change::EXPIRY);
            }
            (_, Some(Kind::Set), _) => {
                self.clear();
                self.record(&[Change::Removed(member), Change::EMPTIED]);
            }
            (3, None, _) => {
                self.set(&member, Vec::new(), Change::Assigned(member.clone(), Precedence::Latest));
            }
            (4 | 5, _, Some(number)) => {
                let sum = encode(Kind::String, f64::from(number) + 1.0);
                self.set(&Name::STRING, sum, Change::Incremented(Name::STRING, old));
            }
            _ => {
                let appended = [old.unwrap_or_default(), b"x".to_vec()].concat();
                self.set(&Name::STRING, appended, Change::EDITED);
            }
        }
    }
}

impl World {
    pub(super) fn run_bitmap_command(&mut self, region: usize) {
        if self.shards[region].metadata.is_empty() {
            return;
        }
        let usage = self.plan.bitmap;
        let is_confirmed = self.shards[region].clock().is_confirmed();
        // A rebase repeats a change on whatever value the copy has, which this check does not model.
        if usage == Usage::BitsAndValue && !is_confirmed {
            return;
        }
        let may_delete = usage == Usage::Any || (usage == Usage::BitsAndDeletions && is_confirmed);
        let deletes = may_delete && self.random.below(self.plan.commands_per_deletion) == 0;
        let is_other =
            usage == Usage::Any && self.random.below(self.plan.commands_per_deletion) < 5;

        let sets_value = usage == Usage::BitsAndValue
            && self.bit_writes.len() > 10
            && self.bit_writes.iter().all(|it| !it.bits.is_empty());

        let mut transaction = self.begin(region, key());
        let kind = transaction.kind();
        if kind.is_none() {
            transaction.record(&[Change::Created]);
        }
        if sets_value {
            transaction.data_mut().set(&key(), &Name::STRING, Some(VALUE.to_vec()));
            transaction.record_bits(Change::Replaced, 0..0, true);
        } else if deletes && kind.is_some() {
            transaction.clear();
            transaction.record_bits(Change::Deleted, 0..0, false);
        } else if is_other || kind == Some(Kind::Set) {
            transaction.change_otherwise();
        } else {
            transaction.change_bits();
        }
        transaction.commit();
    }

    /// Rules 30 and 31.
    pub(super) fn check_bitmap(&self, knowledge: &Knowledge, data: &Data) -> Result<(), String> {
        // A concurrent change may take back a deletion that was pruned (rule 33).
        let has_exact_deletions =
            self.plan.bitmap == Usage::BitsAndDeletions && self.plan.prunings == 0;
        if !matches!(self.plan.bitmap, Usage::Bits | Usage::BitsAndValue) && !has_exact_deletions {
            return Ok(());
        }
        let known = self.bit_writes.iter().filter(|it| knowledge.known.contains(it.id));
        let (deletions, mut changes): (Vec<_>, Vec<_>) = known.partition(|it| it.bits.is_empty());
        changes.retain(|it| !deletions.iter().any(|deletion| deletion.seen.contains(it.id)));
        // The sort is stable, and changes that were repeated on a copy have one version.
        changes.sort_by_key(|it| knowledge.version(&self.writes, it.id));

        let mut expected = None;
        if let Some(value) = deletions.iter().find(|it| it.is_set) {
            changes.retain(|it| it.seen.contains(value.id));
            expected = Some(VALUE.to_vec());
        }
        for change in changes {
            write_bits(expected.get_or_insert_default(), change.bits.clone(), change.is_set);
        }
        let found = data.value(&key(), &Name::STRING);
        if found != expected {
            return Err(format!("the bitmap is {found:?}, not {expected:?}"));
        }
        Ok(())
    }

    /// With clients in one region only, a merge there leaves the string as it was, or removes it.
    pub(super) fn check_standby_bitmap(
        &self,
        region: usize,
        before: &Rc<Data>,
    ) -> Result<(), String> {
        let [old, new] =
            [before, &self.shards[region].data].map(|it| it.value(&key(), &Name::STRING));
        if region == RegionId::FOUNDER.index() && new.is_some() && new != old {
            return Err(format!("a region without clients has changed {old:?} to {new:?}"));
        }
        Ok(())
    }
}
