//! Consecutive units of a stream, copied out of the parser so that any thread can apply them.

use std::ops::Range;

use slotward_commands::{CommandId, CommandLookup, Flags, Group, KeyShape};
use slotward_keyspace::{DbIndex, Key};
use slotward_replication::Unit;
use slotward_resp::{Args, Span};
use slotward_types::{ReplOffset, Slot};

use super::StreamCommand;
use crate::node::Node;
use crate::unit::transaction::follows_cross_slot_rules;

/// Buffer capacity kept between batches.
const RETAINED_BYTES: usize = 1 << 20;
const RETAINED_ITEMS: usize = 16 << 10;

/// Units whose commands access only the keys that they name.
#[derive(Default)]
pub struct UnitBatch {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    commands: Vec<StoredCommand>,
    keys: Vec<StoredKey>,
    /// The slots of each unit, ascending.
    slots: Vec<Slot>,
    /// Where each unit with commands ends in the lists above.
    units: Vec<Ends>,
    /// The database after the last unit.
    pub db: u16,
    /// The stream offset after the last unit.
    pub end: ReplOffset,
    /// Whether any unit may have attachments.
    pub has_attachments: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Ends {
    commands: u32,
    keys: u32,
    slots: u32,
    bytes: usize,
    /// The database that is selected there.
    db: u16,
}

struct StoredCommand {
    id: CommandId,
    db: DbIndex,
    spans: Range<u32>,
    first_key: u32,
}

struct StoredKey {
    db: DbIndex,
    slot: Slot,
    span: Span,
    hash: u64,
}

/// A command of a batch.
pub struct BatchCommand<'b> {
    pub(super) id: CommandId,
    /// Its database.
    pub db: DbIndex,
    /// Its arguments.
    pub argv: Args<'b>,
    pub(super) first_key: Key<'b>,
}

/// Whether unapplied commands may create the first compaction rule that crosses slots. Commands
/// that follow such rules could then need slots that they do not name.
#[derive(Default, Clone, Copy)]
pub(super) struct MayAddRules(bool);

impl UnitBatch {
    /// The number of units that have commands.
    pub fn len(&self) -> usize {
        self.units.len()
    }

    /// Whether there are no units.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The stream's bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The number of arguments, as an estimate of the work.
    pub(super) fn weight(&self) -> usize {
        self.spans.len()
    }

    /// Like [`UnitBatch::weight`], for one unit.
    pub(super) fn weight_of(&self, unit: usize) -> usize {
        let commands = &self.commands[self.range(unit, |ends| ends.commands)];
        commands.iter().map(|command| command.spans.len()).sum()
    }

    fn range(&self, unit: usize, end: impl Fn(Ends) -> u32) -> Range<usize> {
        let start = unit.checked_sub(1).map_or(0, |before| end(self.units[before]));
        start as usize..end(self.units[unit]) as usize
    }

    /// The slots of a unit, ascending. There is at least one.
    pub fn slots(&self, unit: usize) -> &[Slot] {
        &self.slots[self.range(unit, |ends| ends.slots)]
    }

    /// The keys of a unit, each with its database.
    pub(super) fn keys(&self, unit: usize) -> impl Iterator<Item = (DbIndex, Key<'_>)> {
        self.keys[self.range(unit, |ends| ends.keys)].iter().map(|key| (key.db, self.key(key)))
    }

    fn key(&self, key: &StoredKey) -> Key<'_> {
        let bytes = &self.bytes[key.span.start as usize..][..key.span.len as usize];
        Key { bytes, slot: key.slot, hash: key.hash }
    }

    /// The commands of a unit.
    pub fn commands(&self, unit: usize) -> impl Iterator<Item = BatchCommand<'_>> {
        self.commands[self.range(unit, |ends| ends.commands)].iter().map(|command| {
            let spans = &self.spans[command.spans.start as usize..command.spans.end as usize];
            BatchCommand {
                id: command.id,
                db: command.db,
                argv: Args::new(&self.bytes, spans),
                first_key: self.key(&self.keys[command.first_key as usize]),
            }
        })
    }

    /// Like [`UnitBatch::commands`], without their first keys.
    pub(super) fn calls(&self, unit: usize) -> impl Iterator<Item = StreamCommand<'_>> {
        self.commands(unit).map(|command| (command.id, command.db, command.argv))
    }

    /// Keeps only the first `len` units, and the stream up to their end. No unit may be added
    /// until it is cleared.
    pub(super) fn truncate(&mut self, len: usize) {
        self.units.truncate(len);
        let Some(last) = self.units.last() else { return self.clear() };
        self.end.0 -= (self.bytes.len() - last.bytes) as u64;
        self.bytes.truncate(last.bytes);
        self.db = last.db;
    }

    /// Adds a unit. Returns `false`, with nothing changed, if it may need more than its keys' slots
    /// or has an invalid command.
    pub(super) fn try_push(
        &mut self,
        node: &Node,
        unit: &Unit<'_>,
        rules: &mut MayAddRules,
    ) -> bool {
        let spans_before = self.spans.len();
        let before = self.units.last().copied().unwrap_or_default();
        if !unit.commands().all(|command| self.try_push_command(node, unit, command, rules)) {
            self.spans.truncate(spans_before);
            self.commands.truncate(before.commands as usize);
            self.keys.truncate(before.keys as usize);
            return false;
        }
        match &self.keys[before.keys as usize..] {
            [] => {}
            [key] => self.slots.push(key.slot),
            keys => {
                let mut slots: smallvec::SmallVec<Slot, 32> =
                    keys.iter().map(|key| key.slot).collect();
                slots.sort_unstable();
                slots.dedup();
                self.slots.extend_from_slice(&slots);
            }
        }
        if !unit.is_empty() {
            let [commands, keys, slots] =
                [self.commands.len(), self.keys.len(), self.slots.len()].map(|len| len as u32);
            let bytes = self.bytes.len() + unit.bytes().len();
            self.units.push(Ends { commands, keys, slots, bytes, db: unit.db });
        }
        self.bytes.extend_from_slice(unit.bytes());
        self.db = unit.db;
        self.end = unit.end;
        self.has_attachments |= unit.has_attachments;
        true
    }

    /// Adds a command of a unit whose bytes will follow the current ones.
    #[inline]
    fn try_push_command(
        &mut self,
        node: &Node,
        unit: &Unit<'_>,
        (db, argv): (u16, Args<'_>),
        MayAddRules(may_add_rules): &mut MayAddRules,
    ) -> bool {
        let CommandLookup::Command(id) = node.commands.find_logged(argv) else { return false };
        let info = node.commands.info(id);
        let registry = node.commands.registry();
        if !info.is_self_contained || !info.arity.accepts(argv.len()) {
            return false;
        }
        let follows_rules = info.flags.contains(Flags::FOLLOWS_COMPACTION_RULES);
        if follows_rules && (*may_add_rules || follows_cross_slot_rules(node, info.flags)) {
            return false;
        }
        let first_span = self.spans.len();
        let first_key = self.keys.len();
        // The arguments are parts of the unit's bytes.
        let unit_address = unit.bytes().as_ptr().addr();
        let unit_start = self.bytes.len();
        self.spans.extend(argv.iter().map(|arg| Span {
            start: (unit_start + (arg.as_ptr().addr() - unit_address)) as u32,
            len: arg.len() as u32,
        }));
        let mut push_key = |index: usize| {
            let key = node.keyspace.key(&argv[index]);
            let span = self.spans[first_span + index];
            self.keys.push(StoredKey { db: DbIndex(db), slot: key.slot, span, hash: key.hash });
        };
        match info.shape {
            KeyShape::One(index) if usize::from(index) < argv.len() => push_key(index.into()),
            KeyShape::Range { first: 1, last: -1, step }
                if (argv.len() - 1) % usize::from(step) == 0 =>
            {
                (1..argv.len()).step_by(step.into()).for_each(push_key);
            }
            _ => {
                let mut indexes = Vec::new();
                if registry.key_indexes(id, argv, &mut indexes).is_ok() {
                    indexes.into_iter().for_each(push_key);
                }
            }
        }
        // A rule arrives with a restored value, or links two keys. Within a cluster, it cannot cross.
        let is_restore =
            info.flags.contains(Flags::DENYOOM) && registry.command(id).group == Group::Generic;
        let may_link = follows_rules && self.keys.len() > first_key + 1;
        *may_add_rules |= (is_restore || may_link) && !node.is_cluster();
        let spans = first_span as u32..self.spans.len() as u32;
        self.commands.push(StoredCommand {
            id,
            db: DbIndex(db),
            spans,
            first_key: first_key as u32,
        });
        self.keys.len() > first_key
    }

    /// Removes all units, retaining a moderate capacity for reuse.
    pub(super) fn clear(&mut self) {
        fn reset<T>(items: &mut Vec<T>, capacity: usize) {
            items.clear();
            items.shrink_to(capacity);
        }
        reset(&mut self.bytes, RETAINED_BYTES);
        reset(&mut self.spans, RETAINED_ITEMS);
        reset(&mut self.commands, RETAINED_ITEMS);
        reset(&mut self.keys, RETAINED_ITEMS);
        reset(&mut self.slots, RETAINED_ITEMS);
        self.units.clear();
        self.has_attachments = false;
    }
}
