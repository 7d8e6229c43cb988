//! The replicas that a master does not serve, because the sync would expose or destroy data.

use std::sync::atomic::Ordering;

use slotward_encryption::{Policy, key_store};
use slotward_engine::node::Node;
use slotward_replication::Peer;

/// Why a replica is not served. The text is the error reply.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// It would store the data of an encrypted node in plaintext.
    #[error("ERR the replica does not encrypt its files, but its master does. {}", Policy::ADVICE)]
    Unencrypted,
    /// It may hold the only copy of the data that this master has started without.
    #[error(
        "ERR the master has started without its data files, and a sync would erase the replica's \
         keys. Restart the master with its volume, or promote the replica. If the master has the \
         right data now, as after a restore, send the replica REPLICAOF NO ONE and then \
         REPLICAOF host port"
    )]
    MissingFiles,
}

/// Checks a replica that requests a sync.
///
/// # Errors
/// If it must not be served.
pub fn check(node: &Node, peer: &Peer) -> Result<(), Refusal> {
    // An empty mount point looks like a first start. Only a replica that returns tells them apart.
    if peer.is_returning && node.replication.lacks_files.load(Ordering::Relaxed) {
        return Err(Refusal::MissingFiles);
    }
    check_encryption(peer)
}

/// Also applies to a running link, because the key file can change.
pub(super) fn check_encryption(peer: &Peer) -> Result<(), Refusal> {
    // Redis and `redis-cli --rdb` have no encryption. The tools check their own keys.
    let stores_plaintext = peer.is_unencrypted || !peer.is_slotward;
    if stores_plaintext && key_store().keys().policy() == Policy::Required {
        return Err(Refusal::Unencrypted);
    }
    Ok(())
}
