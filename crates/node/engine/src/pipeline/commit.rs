//! The last step: logs a transaction's or script's effects, serves blocked clients, and sends
//! invalidations.

use slotward_keyspace::Locked;

use super::{Completion, Ready};
use crate::commands::call::CommandResult;
use crate::connection::caller::ReplyMode;
use crate::pipeline::context::ExecutionContext;

impl ExecutionContext<'_> {
    /// Ends a client's command, script or transaction, while its slots are still `locked`. Without a
    /// `completion`, the caller counts the command itself.
    #[inline(always)]
    pub(crate) fn commit(
        &mut self,
        completion: Option<Completion<'_>>,
        locked: &mut Locked<'static>,
    ) {
        // First, because the log must have an `LPUSH` before the `BLPOP` that it unblocks.
        if self.unit.is_atomic() {
            self.append_pending_effects(locked);
        }
        // Before the blocked clients, whose commands have their own time and statistics.
        if let Some(completion) = completion {
            self.finish_command(completion);
        }
        // Under the same locks, so that no other client can take the element first.
        if self.node.keyspace.has_ready() {
            // Their effects go straight to the log, so the batched writes must be appended first.
            self.end_staging();
            if let Err(contended) = self.serve_blocked(locked) {
                self.unit.unserved_slots.extend(contended.ready);
            }
        }
        // Last, because the blocked clients may have changed keys too.
        self.node.tracking.flush();
    }

    /// Ends a client's node command, whose handler has taken and released its own locks.
    pub(crate) fn commit_node_call(
        &mut self,
        ready: Ready<'_>,
        reply_start: usize,
        outcome: CommandResult,
    ) {
        let completion = self.end_node_call(ready, reply_start, outcome);
        self.commit(Some(completion), &mut Locked::new());
    }

    /// Appends the effects of a transaction or script as one unit, so that no replica gets only some.
    fn append_pending_effects(&mut self, locked: &Locked<'static>) {
        let Some(effects) = self.unit.pending_effects.take() else { return };
        if effects.is_empty() {
            return;
        }
        let mut slots = locked.slots();
        let only_slot = slots.next().filter(|_| slots.next().is_none());
        self.node.replication.append_timestamp(self.admission.now);
        self.caller.last_write = self.node.replication.append(only_slot, &effects.as_commands());
    }

    /// Ends a command whose effects the enclosing transaction or script commits. Its reply is part of
    /// theirs, so `CLIENT REPLY` does not suppress it.
    #[inline]
    pub(crate) fn complete_nested(&mut self, completion: Completion<'_>) {
        let reply_mode = std::mem::replace(&mut self.caller.reply_mode, ReplyMode::On);
        self.finish_command(completion);
        self.caller.reply_mode = reply_mode;
    }
}
