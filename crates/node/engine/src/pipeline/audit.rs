//! Audit logging of administrative commands.

use slotward_commands::{CommandId, CommandLookup, Flags};
use slotward_resp::Args;

use crate::commands::call::{CommandResult, NodeCall};
use crate::pipeline::context::ExecutionContext;

impl ExecutionContext<'_> {
    /// Logs an executed node command if it is audited.
    pub(crate) fn audit(&self, id: CommandId, argv: Args<'_>, outcome: &CommandResult) {
        if self.node.commands.info(id).flags.contains(Flags::AUDITED) && !self.effects.query_only()
        {
            let error = outcome.as_ref().err().map(ToString::to_string);
            let registry = self.node.commands.registry();
            let client = &self.caller.client;
            self.node.observe.audit.record(registry, (id, argv), client, error.as_deref());
        }
    }
}

/// Logs a command before it runs, because it may never return.
pub fn audit_before_run(call: &NodeCall<'_>) {
    if let CommandLookup::Command(id) = call.node.commands.find(call.argv) {
        let registry = call.node.commands.registry();
        call.node.observe.audit.record(registry, (id, call.argv), &call.caller.client, None);
    }
}
