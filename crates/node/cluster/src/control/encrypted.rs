//! Keeps a new node without encryption out of a cluster that requires it.

use std::time::Duration;

use slotward_encryption::{Policy, key_store};
use slotward_engine::node::{Grant, Node};
use slotward_resp::info::field;
use tokio::time::timeout;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// One of the two nodes of a `CLUSTER MEET`.
struct Side {
    name: String,
    policy: Policy,
    /// It has neither peers nor keys. Any other node may be a member that meets the rest again, or
    /// belong to an unencrypted cluster that is getting its first encrypted node.
    is_new: bool,
}

/// Checks the two nodes before either learns anything from the other.
///
/// # Errors
/// Returns the error reply.
pub(super) async fn check_meet(node: &Node, host: &str, port: u16) -> Result<(), String> {
    // The handshake reports a peer that cannot be reached.
    let Ok(Some(peer)) = timeout(QUERY_TIMEOUT, query(node, host, port)).await else {
        return Ok(());
    };
    let own = Side {
        name: "this node".to_owned(),
        policy: key_store().keys().policy(),
        is_new: !has_peers(node) && node.keyspace.total_keys() == 0,
    };
    let (plain, other) = match (own.policy, peer.policy) {
        (Policy::Plaintext, Policy::Plaintext) => return Ok(()),
        (Policy::Plaintext, _) => (own, peer),
        (_, Policy::Plaintext) => (peer, own),
        _ => return Ok(()),
    };
    let problem = format!("{} does not encrypt its files, but {} does", plain.name, other.name);
    if plain.is_new && other.policy == Policy::Required {
        return Err(format!("ERR {problem}. {}", Policy::ADVICE));
    }
    tracing::warn!("{problem}: set encryption-key-file on every node");
    Ok(())
}

fn has_peers(node: &Node) -> bool {
    let map = node.cluster.slot_map.load();
    map.topology().visible_to(map.me()).len() > 1
}

async fn query(node: &Node, host: &str, port: u16) -> Option<Side> {
    let use_tls = node.live.load().settings.tls_cluster;
    let stream = node.connect(use_tls, host, port).await.ok()?;
    let mut peer = node.log_in(stream, Grant::Join).await.ok()?;
    let info = peer.request_text(&["INFO", "encryption", "keyspace"]).await.ok()?;
    let cluster = peer.request_text(&["CLUSTER", "INFO"]).await.ok()?;
    Some(Side {
        name: format!("{host}:{port}"),
        policy: Policy::from_info(&info),
        is_new: field(&cluster, "cluster_known_nodes") == Some("1") && !info.contains(":keys="),
    })
}
