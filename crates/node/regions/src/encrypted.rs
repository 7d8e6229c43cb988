//! Keeps a region without encryption from copying the data of one that requires it.

use std::sync::Arc;

use anyhow::ensure;
use slotward_encryption::{Policy, key_store};
use slotward_engine::Node;

use super::active::version;
use super::dial;
use super::protocol::{Hello, Request};

/// The reply to [`Request::Encryption`].
pub(super) fn info() -> String {
    let lines = key_store().info().into_iter().filter(|(_, value)| value.starts_with("id="));
    lines.map(|(name, value)| format!("{name}:{value}")).collect::<Vec<_>>().join("\n")
}

/// Compares this node with a master of the region that it is about to follow or join. The other
/// nodes of each region were compared with their own when they joined it.
pub(super) async fn check_peer(node: &Arc<Node>, addresses: &[String]) -> anyhow::Result<()> {
    let mut connection = dial::any(node, addresses, Hello { target: None, from: None }).await?;
    let info = connection.call::<String>(&Request::Encryption).await.map_err(version::explain)?;
    let (own, peer) = (key_store().keys().policy(), Policy::from_info(&info));
    ensure!(
        (own, peer) != (Policy::Plaintext, Policy::Required),
        "this region does not encrypt its files, but the other does. {}",
        Policy::ADVICE
    );
    if (own == Policy::Plaintext) != (peer == Policy::Plaintext) {
        tracing::warn!("only one of the two regions encrypts its files");
    }
    Ok(())
}
