//! Splits commands and transactions by slot, and puts their replies together again.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use slotward_resp::{Args, Reply, encode_command};
use slotward_types::{Slot, slot_of};

use crate::merge::write_merged;
use crate::merge::{UNKNOWN_FORMAT, array_body, take_element};
use crate::{CommandOrder, Merge};

/// The start of the reply to an `EXEC` that ran nothing. The cause follows.
pub(crate) const ABORTED: &[u8] = b"-EXECABORT Transaction discarded because of: ";

/// Calls `emit` with one command per slot. The arguments in `keys` are groups of `step` that each
/// start with a key, and all commands get the arguments before and after them.
///
/// Returns for each key the index of its command.
pub(crate) fn split_command(
    argv: Args<'_>,
    (keys, step): (Range<usize>, usize),
    mut emit: impl FnMut(Slot, &[&[u8]]),
) -> Vec<u16> {
    let mut by_slot: Vec<_> =
        keys.clone().step_by(step).map(|at| (slot_of(&argv[at]), at)).collect();
    by_slot.sort_unstable();
    let mut key_parts = vec![0; by_slot.len()];
    let mut args = Vec::new();
    for (index, part) in (0..).zip(by_slot.chunk_by(|one, next| one.0 == next.0)) {
        part.iter().for_each(|(_, at)| key_parts[(at - keys.start) / step] = index);
        let own = part.iter().flat_map(|(_, at)| *at..at + step);
        args.clear();
        args.extend((0..keys.start).chain(own).chain(keys.end..argv.len()).map(|at| &argv[at]));
        emit(part[0].0, &args);
    }
    key_parts
}

/// Commands of a transaction that concern one slot, and run as one transaction.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) slot: Slot,
    pub(crate) encoded: Vec<u8>,
    pub(crate) command_count: usize,
    pub(crate) may_write: bool,
    /// Whether it runs only after all earlier parts.
    pub(crate) is_barrier: bool,
    /// Whether it has an order relative to the part before it.
    pub(crate) begins_step: bool,
}

impl Part {
    fn new(slot: Slot, begins_step: bool) -> Part {
        Part {
            slot,
            encoded: Vec::new(),
            command_count: 0,
            may_write: false,
            is_barrier: false,
            begins_step,
        }
    }

    fn add(&mut self, args: &[&[u8]], may_write: bool) {
        encode_command(&mut self.encoded, args.iter().copied());
        self.command_count += 1;
        self.may_write |= may_write;
    }
}

/// Where the results of one of the client's commands are.
#[derive(Debug)]
pub(crate) struct Placement {
    /// The indexes of its parts.
    parts: Vec<usize>,
    merge: Merge,
    key_parts: Vec<u16>,
}

/// A transaction that runs as several, each on one slot.
///
/// With [`CommandOrder::Slot`], a slot has one part. Otherwise only consecutive commands share a
/// part, because joining an earlier one would overtake the commands in between.
#[derive(Debug)]
pub struct SplitTransaction {
    order: CommandOrder,
    /// In the order of their first commands.
    pub(crate) parts: Vec<Part>,
    pub(crate) placements: Vec<Placement>,
    /// The parts that the next command may join.
    part_of_slot: BTreeMap<Slot, usize>,
}

impl SplitTransaction {
    /// An empty transaction of a client with this order.
    pub fn new(order: CommandOrder) -> SplitTransaction {
        SplitTransaction {
            order,
            parts: Vec::new(),
            placements: Vec::new(),
            part_of_slot: BTreeMap::new(),
        }
    }

    /// Adds a command that runs whole.
    pub fn push(&mut self, slot: Slot, argv: Args<'_>, may_write: bool) {
        self.close_parts_unless(|open| open.keys().eq([&slot]));
        let part = self.add_to_part(slot, &Vec::from_iter(argv.iter()), may_write);
        self.place_whole(part);
    }

    /// Adds a command that runs after all earlier ones, such as a `PUBLISH` that announces them.
    pub fn push_after_all(&mut self, slot: Slot, argv: Args<'_>) {
        self.close_parts_unless(|_| false);
        self.parts.push(Part { is_barrier: true, ..Part::new(slot, true) });
        let index = self.parts.len() - 1;
        self.parts[index].add(&Vec::from_iter(argv.iter()), true);
        self.place_whole(index);
    }

    fn place_whole(&mut self, part: usize) {
        let merge = Merge::AllSucceeded;
        self.placements.push(Placement { parts: vec![part], merge, key_parts: Vec::new() });
    }

    /// Adds a command that is split, as in [`crate::Pipeline::push_split`].
    pub fn push_split(
        &mut self,
        argv: Args<'_>,
        keys: (Range<usize>, usize),
        may_write: bool,
        merge: Merge,
    ) {
        let slots = || keys.0.clone().step_by(keys.1).map(|at| slot_of(&argv[at]));
        self.close_parts_unless(|open| open.len() == 1 && slots().all(|it| open.contains_key(&it)));
        let mut parts = Vec::new();
        let key_parts = split_command(argv, keys, |slot, args| {
            parts.push(self.add_to_part(slot, args, may_write))
        });
        self.placements.push(Placement { parts, merge, key_parts });
    }

    /// Makes the next command begin a step, if the order needs that.
    fn close_parts_unless(&mut self, may_join: impl FnOnce(&BTreeMap<Slot, usize>) -> bool) {
        if self.order != CommandOrder::Slot && !may_join(&self.part_of_slot) {
            self.part_of_slot.clear();
        }
    }

    /// Returns the index of the part.
    fn add_to_part(&mut self, slot: Slot, args: &[&[u8]], may_write: bool) -> usize {
        let begins_step = self.part_of_slot.is_empty();
        let index = *self.part_of_slot.entry(slot).or_insert(self.parts.len());
        if index == self.parts.len() {
            self.parts.push(Part::new(slot, begins_step));
        }
        self.parts[index].add(args, may_write);
        index
    }
}

/// Appends the reply to the client's `EXEC`, given the reply to that of each part.
///
/// An error in place of the array would say that nothing has run. So unless all parts failed alike,
/// a part's error becomes the result of each of its commands.
pub(crate) fn write_results(placements: &[Placement], replies: &[&[u8]], out: &mut Reply) {
    if replies[0].starts_with(b"-") && replies.iter().all(|reply| *reply == replies[0]) {
        return out.raw(replies[0]);
    }
    let mut parts: Vec<PartResults<'_>> =
        replies.iter().map(|reply| PartResults::new(reply)).collect();
    out.array(placements.len());
    for placement in placements {
        let results: Vec<_> =
            placement.parts.iter().map(|index| parts[*index].take_next()).collect();
        match results.iter().map(Option::as_deref).collect::<Option<Vec<_>>>() {
            Some(results) => write_merged(placement.merge, &results, &placement.key_parts, out),
            None => out.error(UNKNOWN_FORMAT),
        }
    }
}

/// The results of a part that have not been used yet.
enum PartResults<'r> {
    Executed(&'r [u8]),
    /// The error, without its first byte.
    Failed(&'r [u8]),
}

impl<'r> PartResults<'r> {
    fn new(reply: &'r [u8]) -> PartResults<'r> {
        match reply.strip_prefix(ABORTED).or(reply.strip_prefix(b"-")) {
            Some(error) => PartResults::Failed(error),
            None => PartResults::Executed(array_body(reply).unwrap_or_default()),
        }
    }

    fn take_next(&mut self) -> Option<Cow<'r, [u8]>> {
        match self {
            PartResults::Executed(body) => take_element(body).map(Cow::Borrowed),
            PartResults::Failed(error) => Some([b"-", *error].concat().into()),
        }
    }
}
