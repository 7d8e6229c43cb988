//! The audit log: one line for each audited command, with the client that sent it.

use parking_lot::Mutex;
use slotward_commands::{
    AuditLimit, CommandId, Registry, format_audit_command, format_audit_error,
};
use slotward_resp::Args;
use slotward_types::UnixMillis;

use crate::platform::clock;
use crate::services::clients::Client;

/// Writes rate-limited audit lines, and reports how many were suppressed.
#[derive(Debug, Default)]
pub(crate) struct Audit(Mutex<AuditLimit>);

impl Audit {
    /// Logs a command, subject to the rate limit.
    pub(crate) fn record(
        &self,
        registry: &Registry,
        (id, argv): (CommandId, Args<'_>),
        client: &Client,
        error: Option<&str>,
    ) {
        if !self.0.lock().should_log(id, clock::unix_now()) {
            return;
        }
        let account = client.account.load();
        let user = account.as_ref().map(|account| String::from_utf8_lossy(&account.name));
        tracing::info!(
            command = format_audit_command(registry, id, argv),
            user = user.as_deref(),
            client = client.id,
            address = &*client.address(),
            name = client.names.lock().name.as_str(),
            error = error.map(|error| format_audit_error(registry, id, argv, error)),
            "audit"
        );
    }

    /// Logs the counts of suppressed lines. Call periodically.
    pub(crate) fn tick(&self, registry: &Registry, now: UnixMillis) {
        for (id, count) in self.0.lock().take_suppressed(now) {
            let command = registry.full_name(id).replace('|', " ");
            tracing::info!(command, count, "audit: more of the same within a minute, left out");
        }
    }
}
