//! Asks for merge versions, to refuse regions that are too old.

use std::sync::Arc;

use anyhow::Context;
use slotward_engine::Node;
use slotward_regions::active::{Membership, TooOld};

use super::protocol::ActiveRequest;
use super::route::Destination;
use crate::connection::Connection;
use crate::protocol::Request;
use crate::{dial, members};

/// How a node reports a request that it does not know.
const UNKNOWN_REQUEST: &str = "damaged block";

/// Names the cause if a node could not decode a request: 0.5.0 knows all that are sent.
pub(crate) fn explain(error: anyhow::Error) -> anyhow::Error {
    if error.to_string().starts_with(UNKNOWN_REQUEST) { TooOld.into() } else { error }
}

/// Fails if the node at the other end is too old. Call before it hears of the group's merge version,
/// which it would adopt without having the rules.
pub(super) async fn check_node(connection: &mut Connection) -> anyhow::Result<()> {
    let version = connection.call(&Request::Active(ActiveRequest::NodeVersion)).await;
    Ok(Membership::check_version(version.map_err(explain)?)?)
}

/// The merge version that all of this region's nodes have.
pub(super) async fn of_region(node: &Arc<Node>) -> anyhow::Result<u8> {
    for member in members::all(node) {
        check_node(&mut dial::member(node, member.id).await?).await.context(member.address)?;
    }
    Ok(Membership::MERGE_VERSION)
}

/// Fails if any node of any region is too old. Call before the group's merge version is raised: nodes
/// of 0.5.0 pass it on without asking, so it would reach older ones through them.
pub(super) async fn check_group(node: &Arc<Node>, own: &Membership) -> anyhow::Result<()> {
    of_region(node).await?;
    for peer in own.peers() {
        let version = Destination::new(node, own, peer.id).call(ActiveRequest::RegionVersion).await;
        let checked = version.map_err(explain).and_then(|it| Ok(Membership::check_version(it)?));
        checked.with_context(|| format!("cannot confirm the version of region {}", peer.name))?;
    }
    Ok(())
}
