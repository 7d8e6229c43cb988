//! The audit log: one line per audited command, with the client that sent it.

use std::sync::{Mutex, MutexGuard};

use slotward_commands::{AuditClient, AuditRepeats, CommandId, Flags};

use super::commands::{Call, HandlerResult, unix_now};
use super::table::TABLE;

/// Counts the repeats in a flood of audited commands.
#[derive(Debug, Default)]
pub(super) struct Audit(Mutex<AuditRepeats>);

impl Audit {
    fn repeats(&self) -> MutexGuard<'_, AuditRepeats> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Logs the counts of repeats. Call periodically.
    pub(super) fn tick(&self) {
        let counts = self.repeats().take_counts(unix_now());
        for (action, count) in counts {
            tracing::info!(
                command = action.command,
                user = action.user,
                host = action.host,
                rejected = action.is_rejected,
                count,
                "audit: repeated within a minute"
            );
        }
    }
}

/// Logs or counts an executed command if it is audited.
pub(super) fn record(call: &Call<'_>, id: CommandId, result: &HandlerResult) {
    if call.skip_audit || !TABLE.registry.command(id).flags.contains(Flags::AUDITED) {
        return;
    }
    let session = &*call.session;
    let client = AuditClient {
        user: session.user.as_deref(),
        address: &session.address,
        name: &session.name,
    };
    let error = result.as_ref().err().map(String::as_str);
    let line = call.server.audit.repeats().record(&TABLE.registry, (id, call.args), client, error);
    let Some(line) = line else { return };
    tracing::info!(
        command = line.action.command,
        user = line.action.user,
        client = session.id,
        address = session.address,
        name = line.name,
        error = line.error,
        "audit"
    );
}
