//! The audit log: one line for each audited command, with the client that sent it.

use parking_lot::Mutex;
use slotward_commands::{AuditClient, AuditRepeats, CommandId, Registry};
use slotward_resp::Args;
use slotward_types::UnixMillis;

use crate::registry::Client;

/// Writes audit lines, and the counts of repeats in a flood.
#[derive(Debug, Default)]
pub struct Audit(Mutex<AuditRepeats>);

impl Audit {
    /// Logs or counts a command.
    pub fn record(
        &self,
        registry: &Registry,
        (id, argv): (CommandId, Args<'_>),
        client: &Client,
        error: Option<&str>,
    ) {
        let account = client.account.load();
        let address = client.address();
        let names = client.names.lock();
        let user = account.as_ref().map(|account| &account.name[..]);
        let sender = AuditClient { user, address: &address, name: names.name.as_str() };
        let Some(line) = self.0.lock().record(registry, (id, argv), sender, error) else { return };
        drop(names);
        tracing::info!(
            command = line.action.command,
            user = line.action.user,
            client = client.id,
            address = &*address,
            name = line.name,
            error = line.error,
            "audit"
        );
    }

    /// Logs the counts of repeats. Call periodically.
    pub fn tick(&self, now: UnixMillis) {
        let counts = self.0.lock().take_counts(now);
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
