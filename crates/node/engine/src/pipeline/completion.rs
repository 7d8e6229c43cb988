//! Command completion: error replies, statistics and reply suppression.

use slotward_clients::registry::mark;
use slotward_commands::{CmdError, CommandId, CommandLookup, Flags};
use slotward_resp::{Args, ErrorCode, Protocol};
use slotward_runtime::clock::Ticks;

use crate::connection::caller::ReplyMode;
use crate::connection::pubsub;
use crate::output::writing::REPLY_FLUSH_BYTES;
use crate::pipeline::context::{ExecutionContext, Flow};
use crate::pipeline::{Check, Completion, Stop};
use crate::unit::transaction;

impl ExecutionContext<'_> {
    #[cold]
    pub(crate) fn reject_unknown(&mut self, lookup: CommandLookup, argv: Args<'_>) -> Flow {
        let text = self.node.commands.registry().unknown_command_error(lookup, argv).to_string();
        self.reply_error(&text)
    }

    /// Replies to a client's command that the pipeline has stopped, or returns what it waits for.
    #[cold]
    pub(crate) fn reject_or_wait(&mut self, id: CommandId, stop: Stop) -> Flow {
        match stop {
            // These may concern the queued commands, which must not stay queued.
            Stop::Reject(Check::Busy | Check::ValuesInMemory, text) => {
                self.reject_or_abort(id, &text)
            }
            Stop::Reject(_, text) => self.reject(id, &text),
            Stop::Wait(wait) => Flow::Wait(wait),
            Stop::Readmit => Flow::Outdated,
        }
    }

    /// Rejects a command. If that is `EXEC`, its transaction is discarded.
    #[cold]
    pub(crate) fn reject_or_abort(&mut self, id: CommandId, text: &str) -> Flow {
        let flags = self.node.commands.info(id).flags;
        if !flags.contains(Flags::RUNS_QUEUE) || self.session.transaction.is_none() {
            return self.reject(id, text);
        }
        self.session.end_transaction();
        self.reject(id, &transaction::execabort_error(text))
    }

    /// Rejects a known command without executing it.
    #[cold]
    pub(crate) fn reject(&mut self, id: CommandId, text: &str) -> Flow {
        if let Some(loads) = &mut self.unit.loads {
            // The next command must not wait for this one's values.
            loads.wanted.clear();
        }
        if let Some(flow) = self.retry_through_proxy(text) {
            return flow;
        }
        self.worker.stats.command(id.index()).rejected.add(1);
        if ErrorCode::of(text) == ErrorCode::ReadOnly
            && let Some((host, port)) = self.master_for_redirect()
        {
            return self.reply_error(&format!("REDIRECT {host}:{port}"));
        }
        if ErrorCode::of(text) == ErrorCode::ReadOnly && self.redirect_writer() {
            return Flow::Next;
        }
        self.reply_error(text)
    }

    /// The master's address, for a client that has sent `CLIENT CAPA redirect`.
    fn master_for_redirect(&self) -> Option<(String, u16)> {
        let client = &self.caller.client;
        (client.has_flag(mark::REDIRECT)
            && !client.has_flag(mark::READER)
            && !self.node.is_cluster())
        .then(|| self.node.replication.master_address())?
    }

    /// Sends `MOVING` if the client can follow it. Returns whether that replaces the error: most
    /// clients retry the command if the connection closes without a reply.
    pub(crate) fn redirect_writer(&mut self) -> bool {
        let closes = self.caller.client.has_flag(mark::MAINTENANCE)
            && self.caller.protocol == Protocol::Resp3
            && !self.unit.is_atomic()
            && !self.node.is_cluster()
            && self.node.cluster.maintenance.redirect(
                &self.caller.client,
                &self.admission.live.settings,
                self.reply,
            );
        self.session.closing |= closes;
        closes
    }

    #[cold]
    pub(crate) fn reply_error(&mut self, text: &str) -> Flow {
        if let Some(transaction) = &mut self.session.transaction {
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
    pub(crate) fn finish_command(&mut self, completion: Completion<'_>) {
        let Completion { id, argv, reply_start: start, outcome } = completion;
        let outcome = self.check_reply_limit(outcome);
        let has_failed = outcome.is_err();
        if let Err(error) = outcome {
            self.reply.truncate(start);
            // The buffer of a refused reply must not cause evictions.
            self.reply.buffer_mut().shrink_to(2 * (start + REPLY_FLUSH_BYTES));
            if error == CmdError::ReplyTooLong
                && self.admission.live.output_limit.hard_bytes > 0
                && self.caller.client.has_output_limit()
            {
                self.caller.client.kill_for_output_limit(
                    &self.node.stats,
                    "the requested reply exceeds the output buffer limit",
                );
            }
            let text = error.to_string();
            self.worker.stats.on_error(&text);
            self.reply.error(&text);
        }
        self.record_stats(id, start, has_failed, argv);
        self.suppress_reply(start);
    }

    /// Counts an executed command, and inspects it if it was slow or large.
    #[inline]
    pub(crate) fn record_stats(
        &mut self,
        id: CommandId,
        start: usize,
        has_failed: bool,
        argv: Args<'_>,
    ) {
        let stats = &self.worker.stats;
        let counters = stats.command(id.index());
        if has_failed {
            counters.failed.add(1);
        }
        stats.commands.add(1);
        counters.calls.add(1);
        let now = Ticks::now();
        let ticks = now.since(*self.last_tick);
        counters.ticks.add(ticks);
        stats.ticks.add(ticks);
        *self.last_tick = now;
        if self.admission.live.tracks_latency {
            counters.durations.record(ticks);
        }
        if ticks >= self.worker.slow_command_ticks {
            self.session.slow_command = Some((id, now));
        }
        if self.reply.len() > REPLY_FLUSH_BYTES {
            self.output.reply_memory.set(self.reply.buffer_mut().capacity());
        }
        let reply_bytes = self.reply.bytes_after(start);
        let thresholds = self.admission.log_thresholds.get();
        if ticks >= thresholds.ticks || reply_bytes >= thresholds.reply_bytes {
            self.observe_command(id, ticks, reply_bytes, argv);
        }
    }

    /// Appends pending push messages after the replies.
    #[cold]
    pub fn deliver_messages(&mut self) {
        pubsub::deliver_pending(self.worker);
        if self.session.has_pushes_to_write() {
            self.session.mailbox().drain_into(self.reply.buffer_mut());
        }
    }

    /// Called after each command of a subscribed or tracking connection.
    #[cold]
    pub(crate) fn after_push_client_command(&mut self) {
        if let Some(tracking) = &mut self.session.tracking {
            tracking.after_command(self.session.transaction.is_some());
        }
        self.output.is_push_reply = false;
        self.deliver_messages();
    }

    /// Discards the reply under `CLIENT REPLY OFF|SKIP`.
    #[inline]
    pub(crate) fn suppress_reply(&mut self, start: usize) {
        if self.caller.reply_mode != ReplyMode::On {
            self.suppress_reply_cold(start);
        }
    }

    #[cold]
    fn suppress_reply_cold(&mut self, start: usize) {
        let start =
            if std::mem::take(&mut self.output.is_push_reply) { self.reply.len() } else { start };
        match self.caller.reply_mode {
            ReplyMode::On => {}
            ReplyMode::Off => self.reply.truncate(start),
            // Neither `CLIENT REPLY SKIP` nor the next command gets a reply.
            ReplyMode::SkipNext => {
                self.reply.truncate(start);
                self.caller.reply_mode = ReplyMode::Skip;
            }
            ReplyMode::Skip => {
                self.reply.truncate(start);
                self.caller.reply_mode = ReplyMode::On;
            }
        }
    }
}
