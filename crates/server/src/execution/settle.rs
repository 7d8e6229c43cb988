//! Command completion: error replies, statistics and reply suppression.

use slotward_commands::{CmdError, CommandId, CommandLookup};
use slotward_resp::Args;

use crate::execution::call::CommandResult;
use crate::execution::conn::Replies;
use crate::execution::execute::{ExecutionContext, Flow};
use crate::platform::clock::Ticks;
use crate::services::pubsub;

impl ExecutionContext<'_> {
    #[cold]
    pub(super) fn unknown(&mut self, found: CommandLookup, argv: Args<'_>) -> Flow {
        let text = self.node.commands.registry().unknown_command_error(found, argv).to_string();
        self.refuse(&text)
    }

    #[cold]
    pub(crate) fn container(&mut self, id: CommandId, argv: Args<'_>) -> Flow {
        if argv.len() < 2 {
            return self.reject(id, &self.node.commands.registry().arity_error(id).to_string());
        }
        self.unknown(CommandLookup::UnknownSubcommand(id), argv)
    }

    /// Rejects a known command without executing it.
    #[cold]
    pub(crate) fn reject(&mut self, id: CommandId, text: &str) -> Flow {
        self.worker.stats.command(id.index()).rejected.add(1);
        self.refuse(text)
    }

    #[cold]
    fn refuse(&mut self, text: &str) -> Flow {
        if let Some(transaction) = &mut self.conn.transaction {
            transaction.abort();
        }
        let start = self.reply.len();
        self.worker.stats.on_error(text);
        self.reply.error(text);
        self.suppress_reply(start);
        Flow::Next
    }

    /// Completes a command: writes any error reply and updates the statistics.
    #[inline]
    pub(crate) fn settle(
        &mut self,
        id: CommandId,
        start: usize,
        outcome: CommandResult,
        argv: Args<'_>,
    ) {
        let has_failed = outcome.is_err();
        if let Err(error) = outcome {
            self.reply.truncate(start);
            if error == CmdError::ReplyTooLong && self.admission.live.output.hard_bytes > 0 {
                self.conn.client.kill_for_output_limit(
                    &self.node.stats,
                    "the requested reply exceeds the output buffer limit",
                );
            }
            let text = error.to_string();
            self.worker.stats.on_error(&text);
            self.reply.error(&text);
        }
        self.count(id, start, has_failed, argv);
        self.suppress_reply(start);
    }

    /// Counts an executed command, and inspects it if it was slow or large.
    #[inline]
    pub(crate) fn count(&mut self, id: CommandId, start: usize, has_failed: bool, argv: Args<'_>) {
        let stats = &self.worker.stats;
        let counters = stats.command(id.index());
        if has_failed {
            counters.failed.add(1);
        }
        stats.commands.add(1);
        counters.calls.add(1);
        let now = Ticks::now();
        let ticks = now.since(*self.last);
        counters.ticks.add(ticks);
        stats.ticks.add(ticks);
        *self.last = now;
        if self.admission.live.tracks_latency {
            counters.durations.record(ticks);
        }
        let reply_bytes = self.reply.len() - start;
        let attention = self.admission.attention.get();
        if ticks >= attention.ticks || reply_bytes >= attention.reply_bytes {
            self.observe_command(id, ticks, reply_bytes, argv);
        }
    }

    /// Appends pending push messages after the replies.
    #[cold]
    pub(crate) fn deliver_messages(&mut self) {
        pubsub::deliver_pending(self.worker);
        if self.conn.mailbox.has_mail() {
            self.conn.mailbox.move_to(self.reply.buffer_mut());
        }
    }

    /// Called after each command of a subscribed or tracking connection.
    #[cold]
    pub(crate) fn after_listener(&mut self) {
        if let Some(tracked) = &mut self.conn.tracked {
            tracked.after_command(self.conn.transaction.is_some());
        }
        self.conn.pushed = false;
        self.deliver_messages();
    }

    /// Discards the reply under `CLIENT REPLY OFF|SKIP`.
    #[inline]
    pub(crate) fn suppress_reply(&mut self, start: usize) {
        if self.conn.replies != Replies::On {
            self.suppress_reply_cold(start);
        }
    }

    #[cold]
    fn suppress_reply_cold(&mut self, start: usize) {
        let start = if std::mem::take(&mut self.conn.pushed) { self.reply.len() } else { start };
        match self.conn.replies {
            Replies::On => {}
            Replies::Off => self.reply.truncate(start),
            // Neither `CLIENT REPLY SKIP` nor the next command gets a reply.
            Replies::SkipNext => {
                self.reply.truncate(start);
                self.conn.replies = Replies::Skip;
            }
            Replies::Skip => {
                self.reply.truncate(start);
                self.conn.replies = Replies::On;
            }
        }
    }
}
