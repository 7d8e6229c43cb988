//! Executes node commands, then propagates and audits them.

use slotward_commands::{CommandId, Flags};
use slotward_keyspace::Locked;
use slotward_resp::Args;

use crate::execution::admission::OUT_OF_MEMORY;
use crate::execution::call::{CommandInfo, CommandResult, Handler, NodeCall};
use crate::execution::execute::{ExecutionContext, Flow, Wait};

impl ExecutionContext<'_> {
    /// Runs a node command if it can reply immediately; otherwise returns the condition to wait
    /// for.
    pub(super) fn node_command(
        &mut self,
        id: CommandId,
        info: &CommandInfo,
        handler: Handler,
        argv: Args<'_>,
    ) -> Flow {
        let accesses_data = info.flags.accesses_data();
        let pause = &self.node.pause;
        let paused = if accesses_data { pause.data_mode() } else { pause.client_mode() };
        if let Some(wait) = Self::pause_wait(paused, info.flags) {
            return Flow::Wait(wait);
        }
        let refusal = match info.flags.contains(Flags::WRITE) {
            true => self.admission(info.flags),
            false => self.admission.stale_refusal(info.flags),
        };
        let allocates = info.flags.contains(Flags::PUBSUB.union(Flags::DENYOOM));
        if allocates && self.admission.limits_memory && !self.make_room(true) {
            return self.reject(id, OUT_OF_MEMORY);
        }
        if let Some(refusal) = refusal {
            return self.reject(id, refusal);
        }
        let may_wait = !matches!(handler, Handler::Immediate(_));
        if accesses_data || (may_wait && !info.flags.contains(Flags::STALE)) {
            self.conn.pin_role(self.admission.role);
        }
        match handler {
            Handler::Immediate(run) => {
                self.run_immediate(id, run, argv);
                if self.conn.exec_requested {
                    self.conn.exec_requested = false;
                    return Flow::Wait(Wait::Exec);
                }
                Flow::Next
            }
            Handler::ImmediateOrAsync(run, _) => {
                let start = self.reply.len();
                self.effects.clear();
                let Some(outcome) = run(&mut self.node_call(argv, None)) else {
                    return Flow::Wait(Wait::Node(id));
                };
                self.finish_node_command(id, start, outcome, argv);
                Flow::Next
            }
            Handler::Exclusive(_) | Handler::Async(_) | Handler::Script(_) => {
                Flow::Wait(Wait::Node(id))
            }
        }
    }

    /// Runs a synchronous node handler.
    pub(crate) fn run_immediate(
        &mut self,
        id: CommandId,
        run: fn(&mut NodeCall<'_>) -> CommandResult,
        argv: Args<'_>,
    ) {
        let start = self.reply.len();
        self.effects.clear();
        let outcome = run(&mut self.node_call(argv, None));
        if self.conn.exec_requested {
            // `EXEC` replies later, once the transaction has run.
            return;
        }
        self.finish_node_command(id, start, outcome, argv);
    }

    /// Builds the call context for a node handler.
    pub(crate) fn node_call<'c>(
        &'c mut self,
        argv: Args<'c>,
        locked: Option<&'c mut Locked<'static>>,
    ) -> NodeCall<'c> {
        self.limit_reply(true);
        NodeCall {
            argv,
            conn: &mut *self.conn,
            node: self.node,
            worker: self.worker,
            live: &self.admission.live,
            log_thresholds: &self.admission.log_thresholds,
            reply: &mut *self.reply,
            effects: &mut *self.effects,
            now: self.admission.now,
            role: self.admission.role,
            locked,
        }
    }

    /// Propagates, audits and counts a node command.
    pub(crate) fn finish_node_command(
        &mut self,
        id: CommandId,
        start: usize,
        outcome: CommandResult,
        argv: Args<'_>,
    ) {
        self.propagate_and_audit(id, &outcome, argv);
        self.finish_command(id, start, outcome, argv);
        self.node.tracking.flush();
    }

    /// Propagates and audits a node command, inside or outside a transaction.
    pub(crate) fn propagate_and_audit(
        &mut self,
        id: CommandId,
        outcome: &CommandResult,
        argv: Args<'_>,
    ) {
        if outcome.is_ok() && (self.effects.changes() > 0 || self.effects.rewritten().is_some()) {
            self.propagate(None, argv, Vec::new());
        }
        self.audit(id, argv, outcome);
    }
}
