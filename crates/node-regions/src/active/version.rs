//! Finds out which merge version all nodes of all regions have.

use std::sync::Arc;

use anyhow::{Context, ensure};
use slotward_engine::Node;
use slotward_regions::active::Membership;

use super::preflight;
use super::protocol::ActiveRequest;
use super::route::Destination;
use crate::protocol::Request;
use crate::{dial, members};

/// The last merge version whose nodes cannot be asked for theirs.
pub(super) const UNREPORTED: u8 = 2;

/// The lowest merge version among this region's nodes, which must have at least version 2.
pub(super) async fn of_region(node: &Arc<Node>) -> anyhow::Result<u8> {
    let mut lowest = Membership::MERGE_VERSION;
    for member in members::all(node) {
        let mut connection = dial::member(node, member.id).await?;
        let version = match connection.call(&Request::Active(ActiveRequest::NodeVersion)).await {
            Err(error) if preflight::is_unknown_request(&error) => UNREPORTED,
            reply => reply.context(member.address)?,
        };
        lowest = lowest.min(version);
    }
    Ok(lowest)
}

/// Fails unless a region with this merge version can join a group.
pub(super) fn check_joining(group: &Membership, version: u8) -> anyhow::Result<()> {
    ensure!(
        version >= group.merge_version,
        "its group has merge version {}, which a node of the joining region lacks: upgrade that region",
        group.merge_version
    );
    Ok(())
}

/// Fails unless all nodes and sentinels of all regions have the version after the group's.
pub(super) async fn check_next(node: &Arc<Node>, own: &Membership) -> anyhow::Result<()> {
    if !own.has_v2() {
        preflight::check_version(node).await?;
        for peer in own.peers() {
            Destination::new(node, own, peer.id).call::<()>(ActiveRequest::CheckVersion).await?;
        }
        return Ok(());
    }
    // The member that admits regions decides, so that none joins unchecked in between.
    ensure!(own.peers().all(|peer| own.id < peer.id), "another region raises the merge version");
    // Sentinels only store the number of a later version.
    let mut lowest = of_region(node).await?;
    for peer in own.peers() {
        let destination = Destination::new(node, own, peer.id);
        lowest = lowest.min(destination.call(ActiveRequest::RegionVersion).await?);
    }
    ensure!(lowest > own.merge_version, "a node has merge version {lowest}");
    Ok(())
}
