//! Batches the log appends of small writes: pipelined commands, evictions and expirations.
//!
//! An append costs more than copying a short command, and all workers share the log's lock.
//! **Invariant:** the worker holds the written slots and stays inside the barrier until the writes
//! are appended. No client sees a change that the log lacks, and each client's writes are logged in
//! order.

use std::cell::RefCell;
use std::ops::Range;

use slotward_keyspace::Locked;
use slotward_replication::{Sequence, is_attachment};
use slotward_resp::Args;
use slotward_types::{ReplOffset, Slot};
use smallvec::SmallVec;

use crate::node::Node;
use crate::pipeline::context::ExecutionContext;
use crate::pipeline::prepare::{PREFETCH_GROUP, PreparedCommand};

/// Larger commands are appended immediately, to keep the log's lock hold times short.
const COMMAND_BYTES_MAX: usize = 1 << 10;

/// Writes that are not in the log yet, and the locks of their slots.
#[derive(Debug, Default)]
pub(crate) struct HeldWrites {
    pub(crate) commands: Sequence,
    locks: SmallVec<(Slot, Locked<'static>), PREFETCH_GROUP>,
}

impl HeldWrites {
    /// Returns the slot's lock if it is held here. Give it back with [`HeldWrites::keep_lock`].
    #[inline]
    pub(crate) fn take_lock(&mut self, slot: Slot) -> Option<Locked<'static>> {
        let index = self.locks.iter().position(|(held, _)| *held == slot)?;
        Some(self.locks.swap_remove(index).1)
    }

    /// Keeps a slot locked until the next [`HeldWrites::append`].
    #[inline]
    pub(crate) fn keep_lock(&mut self, slot: Slot, locked: Locked<'static>) {
        self.locks.push((slot, locked));
    }

    /// Appends the writes and unlocks their slots. Returns the new offset, if there were any.
    pub(crate) fn append(&mut self, node: &Node) -> Option<ReplOffset> {
        let end = (!self.commands.is_empty()).then(|| node.replication.append_each(&self.commands));
        self.commands.clear();
        self.locks.clear();
        end
    }
}

/// A worker's staged writes for the current group.
#[derive(Debug, Default)]
pub(crate) struct StagedWrites(RefCell<StagingState>);

#[derive(Debug, Default)]
struct StagingState {
    /// More commands of the group may follow.
    is_open: bool,
    /// The current command's input range. `None` once it is done, because the commands of blocked
    /// clients are not staged.
    input_range: Option<Range<usize>>,
    /// The current command's slot has staged writes.
    slot_has_writes: bool,
    /// The staged writes, and the locked slots except the current command's.
    held: HeldWrites,
    /// A slot without staged writes that the last command has left locked for the next one.
    passed_on: Option<(Slot, Locked<'static>)>,
}

impl StagedWrites {
    /// Enables staging if the group has more than one command.
    pub(crate) fn open(&self, commands: usize) {
        self.0.borrow_mut().is_open = commands > 1;
    }

    /// Starts a command. Returns its slot's lock if an earlier command has kept it. End the command
    /// with [`ExecutionContext::release_slot`].
    #[inline]
    pub(crate) fn take_lock(
        &self,
        slot: Slot,
        prepared: &PreparedCommand,
    ) -> Option<Locked<'static>> {
        let staged = &mut *self.0.borrow_mut();
        staged.input_range = Some(prepared.input_range.0..prepared.input_range.1);
        if let Some((passed_on, locked)) = staged.passed_on.take()
            && passed_on == slot
        {
            return Some(locked);
        }
        let locked = staged.held.take_lock(slot)?;
        staged.slot_has_writes = true;
        Some(locked)
    }

    /// Whether the current command's slot has staged writes.
    #[inline]
    pub(crate) fn slot_has_writes(&self) -> bool {
        self.0.borrow().slot_has_writes
    }
}

impl ExecutionContext<'_> {
    /// Stages the last command's write, as received or as rewritten. Returns `false` if it must be
    /// appended immediately.
    #[inline]
    pub(crate) fn stage(&self, slot: Slot, argv: Args<'_>) -> bool {
        let staged = &mut *self.worker.staged_writes.0.borrow_mut();
        let Some(range) = staged.input_range.clone().filter(|_| staged.is_open) else {
            return false;
        };
        let commands = &mut staged.held.commands;
        let db = self.caller.db.0;
        match self.effects.rewritten() {
            None if range.len() <= COMMAND_BYTES_MAX => {
                let Some(bytes) = argv.as_decoded(range) else { return false };
                commands.push_encoded(db, slot, bytes);
            }
            Some([rewritten]) if rewritten.as_args().bytes_total() <= COMMAND_BYTES_MAX => {
                commands.push(db, slot, rewritten.as_args());
            }
            Some(unit @ [write, attachment])
                if is_attachment(attachment.as_args())
                    && write.as_args().bytes_total() + attachment.as_args().bytes_total()
                        <= COMMAND_BYTES_MAX =>
            {
                commands.push_transaction(db, slot, unit.iter().map(|command| command.as_args()));
            }
            _ => return false,
        }
        staged.slot_has_writes = true;
        true
    }

    /// Ends a single-slot command. The slot stays locked for its staged writes, or for the next
    /// command: a hot slot then moves between cores once per pipeline, not once per command.
    #[inline]
    pub(crate) fn release_slot(
        &mut self,
        slot: Slot,
        locked: Locked<'static>,
        is_needed_next: bool,
    ) {
        let mut staged = self.worker.staged_writes.0.borrow_mut();
        staged.input_range = None;
        if !std::mem::take(&mut staged.slot_has_writes) {
            if is_needed_next {
                staged.passed_on = Some((slot, locked));
            }
            return;
        }
        staged.held.keep_lock(slot, locked);
        drop(staged);
        if !is_needed_next && self.node.keyspace.is_contended(slot) {
            self.append_all_staged();
        }
    }

    /// Appends the staged writes and unlocks all kept slots. Call before any other append, before a
    /// potentially slow command, and at the end of the group.
    #[inline]
    pub(crate) fn append_staged(&mut self) {
        let mut staged = self.worker.staged_writes.0.borrow_mut();
        staged.passed_on = None;
        if !staged.held.commands.is_empty() {
            drop(staged);
            self.append_all_staged();
        }
    }

    /// Appends the staged writes and disables staging.
    pub(crate) fn end_staging(&mut self) {
        self.append_staged();
        self.worker.staged_writes.0.borrow_mut().is_open = false;
    }

    fn append_all_staged(&mut self) {
        let staged = &mut *self.worker.staged_writes.0.borrow_mut();
        self.node.replication.append_timestamp(self.admission.now);
        let end = staged.held.append(self.node).expect("writes are staged");
        self.caller.last_write = end;
        if self.output.awaits_in_sync {
            self.output.depend_on_log(Some(end));
        }
        staged.slot_has_writes = false;
    }
}
