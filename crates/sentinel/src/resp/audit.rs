//! The audit log: one line per audited command, with the client that sent it.

use std::sync::Mutex;
use std::time::{SystemTime, UNIX_EPOCH};

use slotward_commands::{AuditLimit, CommandId, Flags, format_audit_command, format_audit_error};
use slotward_types::UnixMillis;

use super::commands::{Call, HandlerResult, printable};
use super::table::TABLE;

/// Rate-limits audit lines and counts the suppressed ones.
#[derive(Debug, Default)]
pub(super) struct Audit(Mutex<AuditLimit>);

fn now() -> UnixMillis {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    UnixMillis(now.map_or(0, |now| now.as_millis() as i64))
}

impl Audit {
    fn should_log(&self, id: CommandId) -> bool {
        self.0.lock().expect("the lock is not poisoned").should_log(id, now())
    }

    /// Logs the number of suppressed lines. Call periodically.
    pub(super) fn tick(&self) {
        let suppressed = self.0.lock().expect("the lock is not poisoned").take_suppressed(now());
        for (id, count) in suppressed {
            let command = TABLE.registry.full_name(id).replace('|', " ");
            tracing::info!(command, count, "audit: more of the same within a minute, left out");
        }
    }
}

/// Logs an executed command if it is audited.
pub(super) fn record(call: &Call<'_>, id: CommandId, result: &HandlerResult) {
    let is_audited = TABLE.registry.command(id).flags.contains(Flags::AUDITED) && !call.skip_audit;
    if !is_audited || !call.server.audit.should_log(id) {
        return;
    }
    let session = &*call.session;
    let user = session.user.as_deref().map(|name| printable(name, 128));
    tracing::info!(
        command = format_audit_command(&TABLE.registry, id, call.args),
        user,
        client = session.id,
        address = session.address,
        name = session.name,
        error = result.as_ref().err().map(|error| format_audit_error(
            &TABLE.registry,
            id,
            call.args,
            error
        )),
        "audit"
    );
}
