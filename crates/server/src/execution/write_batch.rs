//! Batches the log appends of small pipelined writes.
//!
//! An append costs more than copying a short command, so a worker stages the writes of a group.
//! **Invariant:** the worker holds the written slots and stays inside the barrier until the writes
//! are appended. No client sees a change that the log lacks, and each client's writes are logged in
//! order.

use std::cell::RefCell;
use std::ops::Range;

use slotward_keyspace::Locked;
use slotward_resp::Args;
use slotward_types::Slot;
use smallvec::SmallVec;

use crate::execution::execute::ExecutionContext;
use crate::execution::prepare::PREFETCH_GROUP;

/// Larger commands are appended immediately, to keep the log's lock hold times short.
const COMMAND_BYTES_MAX: usize = 1 << 10;

/// A worker's staged writes for the current group.
#[derive(Debug, Default)]
pub(crate) struct StagedWrites(RefCell<StagingState>);

#[derive(Debug, Default)]
struct StagingState {
    /// More commands of the group may follow.
    is_open: bool,
    /// The current command's input range. Empty once it is done, because commands of scripts and
    /// blocked clients come from other buffers.
    input_range: (usize, usize),
    /// The current command's slot has staged writes.
    slot_has_writes: bool,
    /// The slot and input range of each staged command.
    commands: SmallVec<[(Slot, Range<usize>); PREFETCH_GROUP]>,
    /// The locked slots, except the current command's.
    locks: SmallVec<[(Slot, Locked<'static>); PREFETCH_GROUP]>,
}

impl StagedWrites {
    /// Enables staging if the group has more than one command.
    pub(crate) fn open(&self, commands: usize) {
        self.0.borrow_mut().is_open = commands > 1;
    }

    /// Starts the command at `input_range`. Returns the slot's lock if it is held for staged
    /// writes; return the lock with [`StagedWrites::keep_lock`].
    #[inline]
    pub(crate) fn take_lock(
        &self,
        slot: Slot,
        input_range: (usize, usize),
    ) -> Option<Locked<'static>> {
        let writes = &mut *self.0.borrow_mut();
        writes.input_range = input_range;
        let index = writes.locks.iter().position(|(held, _)| *held == slot)?;
        writes.slot_has_writes = true;
        Some(writes.locks.swap_remove(index).1)
    }

    /// Whether the current command's slot has staged writes.
    #[inline]
    pub(crate) fn slot_has_writes(&self) -> bool {
        self.0.borrow().slot_has_writes
    }

    /// Keeps the last command's slot locked if it has staged writes.
    #[inline]
    pub(crate) fn keep_lock(&self, slot: Slot, locked: Locked<'static>) {
        let writes = &mut *self.0.borrow_mut();
        writes.input_range = (0, 0);
        if std::mem::take(&mut writes.slot_has_writes) {
            writes.locks.push((slot, locked));
        }
    }

    /// Stages a write verbatim. Returns `false` if it is large or not in the log's encoding.
    #[inline]
    fn add(&self, slot: Slot, argv: Args<'_>) -> bool {
        let writes = &mut *self.0.borrow_mut();
        let (from, to) = writes.input_range;
        if to - from > COMMAND_BYTES_MAX {
            return false;
        }
        if argv.as_decoded(from..to).is_none() {
            return false;
        }
        writes.commands.push((slot, from..to));
        writes.slot_has_writes = true;
        true
    }
}

impl ExecutionContext<'_> {
    /// Stages the last command's write. Returns `false` if it must be appended immediately.
    #[inline]
    pub(crate) fn stage(&self, slot: Option<Slot>, argv: Args<'_>) -> bool {
        let staged = &self.worker.staged_writes;
        // Release a contended slot immediately.
        slot.is_some_and(|slot| {
            staged.0.borrow().is_open
                && !self.node.keyspace.is_contended(slot)
                && staged.add(slot, argv)
        })
    }

    /// Appends the staged writes and unlocks their slots. Call before any other append, before a
    /// potentially slow command, and at the end of the group.
    #[inline]
    pub(crate) fn append_staged(&mut self) {
        if !self.worker.staged_writes.0.borrow().commands.is_empty() {
            self.append_all_staged();
        }
    }

    /// Appends the staged writes and disables staging.
    pub(crate) fn end_staging(&mut self) {
        self.append_staged();
        self.worker.staged_writes.0.borrow_mut().is_open = false;
    }

    fn append_all_staged(&mut self) {
        let writes = &mut *self.worker.staged_writes.0.borrow_mut();
        let replication = &self.node.replication;
        replication.append_timestamp(self.admission.now);
        let end = replication.append_each(self.conn.db, self.input, &writes.commands);
        self.conn.last_write = end;
        if self.conn.awaits_in_sync {
            self.conn.depend_on_log(Some(end));
        }
        writes.commands.clear();
        writes.locks.clear();
        writes.slot_has_writes = false;
    }
}
