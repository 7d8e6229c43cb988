//! Limits the number of connections that do not authenticate, so that they cannot use up `maxclients`.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotward_clients::registry::Client;
use slotward_engine::Node;
use slotward_runtime::clock;

const UNAUTHENTICATED_MAX: usize = 256;
/// Grace period before a connection counts: thousands of clients may connect at once and all be
/// about to send `AUTH`.
const GRACE_MS: i64 = 2000;

/// Connections still unauthenticated after the grace period, by ID.
#[derive(Default)]
pub(crate) struct Unauthenticated(BTreeMap<u64, Arc<Client>>);

impl Unauthenticated {
    pub(crate) fn add(&mut self, client: Arc<Client>) {
        if clock::unix_now().0 - client.connected_at.0 > GRACE_MS {
            self.0.insert(client.id, client);
        }
    }

    /// Closes the oldest connections in excess of the limit.
    pub(crate) fn enforce_limit(&mut self, node: &Node) {
        self.0.retain(|id, client| {
            client.account.load().is_none() && node.clients.get(*id).is_some()
        });
        let count_max = UNAUTHENTICATED_MAX.min(node.live.load().settings.maxclients as usize / 2);
        while self.0.len() > count_max
            && let Some((_, oldest)) = self.0.pop_first()
        {
            oldest.kill();
        }
    }
}
