//! Disconnects the clients of a non-clustered master that has become a replica, as Redis Sentinel
//! does. Many clients ask the sentinels for the master only when their connection ends.

use std::sync::Arc;
use std::time::Duration;

use slotward_clients::maintenance::GRACE_SECONDS;
use slotward_clients::registry::mark;
use slotward_engine::node::Node;
use slotward_runtime::clock;

/// Time for the commands that the handover paused to be refused. Their clients then know that they
/// were not executed.
const REFUSAL_TIME: Duration = Duration::from_millis(100);
/// Connections that do not depend on this node being the master.
const UNAFFECTED: u32 = mark::MASTER | mark::REPLICA | mark::MONITOR | mark::READER | mark::RELAYED;

/// Closes the connections that exist now, unless the node is promoted again first.
pub(super) async fn disconnect_clients(node: Arc<Node>) {
    let demoted_at = clock::unix_now();
    let grace = Duration::from_secs(GRACE_SECONDS.unsigned_abs());
    for (delay, spares_redirected) in [(REFUSAL_TIME, true), (grace, false)] {
        tokio::time::sleep(delay).await;
        if node.role.load().is_master() {
            return;
        }
        let settings = node.live.load().settings.clone();
        for client in node.clients.all() {
            // These are told about the new master, and get time to move there.
            let is_redirected = client.has_flag(mark::REDIRECT)
                || node.cluster.maintenance.will_redirect(&client, &settings);
            let is_spared = client.has_any_flag(UNAFFECTED) || (spares_redirected && is_redirected);
            if client.connected_at <= demoted_at && !is_spared {
                client.kill();
            }
        }
    }
}

/// For a master that has restarted. It has run no command, and as a replica it would answer reads from
/// outdated files, or from none.
pub(super) fn disconnect_clients_at_once(node: &Node) {
    for client in node.clients.all() {
        if !client.has_any_flag(UNAFFECTED) {
            client.kill();
        }
    }
}
