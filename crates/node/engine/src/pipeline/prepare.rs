//! Looks up a group of commands and prefetches their keys.

use slotward_commands::{CommandId, CommandLookup, KeyShape};
use slotward_keyspace::{DbIndex, Key};
use slotward_resp::{Args, Span};
use slotward_types::Slot;
use smallvec::SmallVec;

use crate::node::Node;
use crate::pipeline::Request;
use crate::worker::Scratch;

/// Number of pipelined commands that are prefetched together.
pub const PREFETCH_GROUP: usize = 16;
/// Maximum number of keys prefetched for one command, and in one pass.
const PREFETCH_KEYS_MAX: usize = 128;

/// A parsed and looked-up command. Its arguments remain in the input buffer.
#[derive(Debug, Clone, Copy)]
pub struct PreparedCommand {
    lookup: CommandLookup,
    /// Start and end of the command's argument spans.
    spans: (u32, u32),
    /// The command's half-open byte range in the input.
    pub(crate) input_range: (usize, usize),
    pub(crate) key: Option<PreparedKey>,
    pub(crate) slots: Slots,
    /// Whether this command and the next of its group need the same single slot.
    pub(crate) next_shares_slot: bool,
    /// See [`CommandInfo::member_index`](crate::commands::call::CommandInfo::member_index).
    member_index: u16,
}

/// A key's precomputed slot and hash.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PreparedKey {
    index: u32,
    slot: Slot,
    hash: u64,
}

/// The slots of a command's keys.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Slots {
    None,
    One(Slot),
    /// Several slots: a range of `Scratch::slots`, in ascending order.
    Many(u32, u32),
}

impl PreparedCommand {
    /// Creates a command from a range of `Scratch::spans`, before lookup.
    pub(crate) fn new(from: usize, to: usize, input_range: (usize, usize)) -> PreparedCommand {
        PreparedCommand {
            lookup: CommandLookup::Unknown,
            spans: (from as u32, to as u32),
            input_range,
            key: None,
            slots: Slots::None,
            next_shares_slot: false,
            member_index: 0,
        }
    }

    /// The lookup result.
    #[inline]
    pub(crate) fn lookup(&self) -> CommandLookup {
        self.lookup
    }

    /// Index just past the command's last argument span.
    pub fn spans_end(&self) -> usize {
        self.spans.1 as usize
    }

    /// Input offset just past the command.
    pub(crate) fn end(&self) -> usize {
        self.input_range.1
    }

    /// Whether this command looks up a member in the same collection as `other`. A hash collision
    /// only wastes a prefetch.
    #[inline]
    fn shares_collection_with(&self, other: &PreparedCommand) -> bool {
        match (self.key, other.key) {
            (Some(key), Some(other)) => self.member_index != 0 && key.hash == other.hash,
            _ => false,
        }
    }

    /// The command as a request. `slots` are those of its whole group.
    #[inline]
    pub(crate) fn request<'r>(
        &'r self,
        node: &'r Node,
        id: CommandId,
        argv: Args<'r>,
        slots: &'r [Slot],
    ) -> Request<'r> {
        let info = node.commands.info(id);
        let key = self.key.map(|key| key.key(argv));
        Request { id, info, flags: info.flags, argv, key, slots: slots_of(self, slots) }
    }

    /// The command's arguments.
    #[inline]
    pub(crate) fn argv<'a>(&self, buffer: &'a [u8], spans: &'a [Span]) -> Args<'a> {
        Args::new(buffer, &spans[self.spans.0 as usize..self.spans.1 as usize])
    }
}

impl PreparedKey {
    fn of(key: &Key<'_>, index: usize) -> PreparedKey {
        PreparedKey { index: index as u32, slot: key.slot, hash: key.hash }
    }

    #[inline]
    pub(crate) fn key<'a>(&self, argv: Args<'a>) -> Key<'a> {
        let bytes = argv.get(self.index as usize).expect("key index is in range");
        Key { bytes, slot: self.slot, hash: self.hash }
    }
}

/// Keys whose slots are being fetched, and whose hash table groups and entries come next.
type PendingKeys<'b> = SmallVec<Key<'b>, PREFETCH_KEYS_MAX>;

/// Looks up a group's commands and prefetches their data in stages, so that cache misses overlap.
pub(crate) fn prepare(node: &Node, db: DbIndex, buffer: &[u8], scratch: &mut Scratch) {
    let Scratch { group, spans, slots, keys: indexes, .. } = scratch;
    let mut pending = PendingKeys::new();
    for prepared in group.iter_mut() {
        let argv = prepared.argv(buffer, spans);
        prepared.lookup = node.commands.find(argv);
        let CommandLookup::Command(id) = prepared.lookup else { continue };
        let info = node.commands.info(id);
        prepared.member_index = info.member_index;
        match info.shape {
            KeyShape::None => {}
            KeyShape::One(index) => {
                if let Some(bytes) = argv.get(index as usize) {
                    let key = node.keyspace.key(bytes);
                    begin_prefetch(node, db, key, &mut pending);
                    prepared.key = Some(PreparedKey::of(&key, index as usize));
                    prepared.slots = Slots::One(key.slot);
                }
            }
            _ => {
                indexes.clear();
                // Invalid key arguments: the handler reports the error.
                if node.commands.registry().key_indexes(id, argv, indexes).is_ok() {
                    prepare_many(node, db, (argv, indexes), prepared, slots, &mut pending);
                }
            }
        }
    }
    // Prefetching a single key would only move the stall.
    if pending.len() > 1 {
        finish_prefetch(node, db, &mut pending);
    }
    for at in 1..group.len() {
        if let (Slots::One(slot), Slots::One(next)) = (group[at - 1].slots, group[at].slots) {
            group[at - 1].next_shares_slot = slot == next;
        }
    }
    let mut rest = group.as_slice();
    while let [first, ..] = rest {
        let run_len =
            rest.iter().take_while(|prepared| prepared.shares_collection_with(first)).count();
        // Prefetching a single member gains nothing.
        if run_len > 1 {
            prefetch_members(node, db, buffer, spans, &rest[..run_len]);
        }
        rest = &rest[run_len.max(1)..];
    }
}

#[inline]
fn begin_prefetch<'b>(node: &Node, db: DbIndex, key: Key<'b>, pending: &mut PendingKeys<'b>) {
    // Prefetching an entry locks its slot, which for a hot key is worth doing only once.
    if pending.last().is_some_and(|last| last.hash == key.hash) {
        return;
    }
    if pending.len() == PREFETCH_KEYS_MAX {
        finish_prefetch(node, db, pending);
    }
    node.keyspace.prefetch_slot(db, &key);
    pending.push(key);
}

fn finish_prefetch(node: &Node, db: DbIndex, pending: &mut PendingKeys<'_>) {
    pending.iter().for_each(|key| node.keyspace.prefetch_group(db, key));
    pending.iter().for_each(|key| node.keyspace.prefetch_entry(db, key));
    pending.clear();
}

/// Prefetches the members that these commands look up in one collection.
fn prefetch_members(
    node: &Node,
    db: DbIndex,
    buffer: &[u8],
    spans: &[Span],
    commands: &[PreparedCommand],
) {
    let mut members = SmallVec::<&[u8], PREFETCH_GROUP>::new();
    for prepared in commands {
        members.extend(prepared.argv(buffer, spans).get(prepared.member_index.into()));
    }
    if let Some(key) = commands[0].key {
        let key = key.key(commands[0].argv(buffer, spans));
        node.keyspace.prefetch_members(db, &key, &members);
    }
}

fn prepare_many<'b>(
    node: &Node,
    db: DbIndex,
    (argv, indexes): (Args<'b>, &[usize]),
    prepared: &mut PreparedCommand,
    slots: &mut Vec<Slot>,
    pending: &mut PendingKeys<'b>,
) {
    let start = slots.len();
    for (at, index) in indexes.iter().enumerate() {
        let key = node.keyspace.key(argv.get(*index).expect("key index is in range"));
        if at == 0 {
            prepared.key = Some(PreparedKey::of(&key, *index));
        }
        if at < PREFETCH_KEYS_MAX {
            begin_prefetch(node, db, key, pending)
        } else {
            node.keyspace.prefetch_slot(db, &key)
        }
        slots.push(key.slot);
    }
    let first = match slots.get(start) {
        Some(first) => *first,
        None => return,
    };
    if slots[start..].iter().all(|slot| *slot == first) {
        slots.truncate(start);
        prepared.slots = Slots::One(first);
        return;
    }
    slots[start..].sort_unstable();
    let mut last_unique = start;
    for at in start + 1..slots.len() {
        if slots[at] != slots[last_unique] {
            last_unique += 1;
            slots[last_unique] = slots[at];
        }
    }
    slots.truncate(last_unique + 1);
    prepared.slots = Slots::Many(start as u32, slots.len() as u32);
}

/// The slots of a prepared command, in ascending order.
#[inline]
pub(crate) fn slots_of<'a>(prepared: &'a PreparedCommand, slots: &'a [Slot]) -> &'a [Slot] {
    match &prepared.slots {
        Slots::None => &[],
        Slots::One(slot) => std::slice::from_ref(slot),
        Slots::Many(from, to) => &slots[*from as usize..*to as usize],
    }
}
