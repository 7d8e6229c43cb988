//! Handles the requests of `slotward cluster verify`. The tool may have neither a route to the other
//! region nor a login there, so a node relays its requests over `region-port`.

use std::sync::Arc;

use anyhow::Context;
use serde_bytes::ByteBuf;
use slotward_cluster::control;
use slotward_engine::Node;
use slotward_replica::ReplicaSubsystem;
use slotward_replica::verify::start_as_master;
use slotward_runtime::clock;
use slotward_topology::SlotRanges;
use slotward_types::NodeId;
use slotward_verify::{Member, Request, Response, decode, encode};
use tokio::time::timeout;

use super::active::route::{Destination, peer_named};
use super::status::PEER_TIMEOUT;
use super::{dial, members, pairing, protocol};

/// Allows for a node whose clock is ahead of its master's.
const EXPIRY_MARGIN_MS: i64 = 1000;

/// Handles an encoded request on this node.
pub(crate) async fn handle(node: &Arc<Node>, request: &[u8]) -> anyhow::Result<Vec<u8>> {
    let response = match decode(request).context("the request is invalid, or of another version")? {
        Request::Members { uses_tls } => Response::Members(list_members(node, uses_tls)),
        Request::Start { mut mark, crosses_regions } => {
            mark.cutoff_ms = clock::unix_now().0 + EXPIRY_MARGIN_MS;
            start_as_master(node, mark, crosses_regions).await?;
            Response::Running
        }
        Request::Fetch(id) => node.subsystem::<ReplicaSubsystem>().verification.fetch(id),
    };
    Ok(encode(&response))
}

/// Has a node of the other region handle an encoded request. `None` selects any master.
/// `region` chooses among active regions.
pub(crate) async fn relay(
    node: &Arc<Node>,
    target: Option<NodeId>,
    region: Option<&str>,
    request: &[u8],
) -> anyhow::Result<Vec<u8>> {
    let own = super::active::committed(node);
    let mut destination = None;
    if let Some(own) = &own {
        destination.insert(Destination::new(node, own, peer_named(own, region)?.id)).target =
            target;
    }
    let limit = destination.as_ref().map_or(PEER_TIMEOUT, Destination::time_limit);
    let connecting = async {
        if let Some(destination) = destination {
            return destination.connect().await;
        }
        let region = pairing::committed(node).context(pairing::NO_REGION)?;
        match target {
            Some(id) => dial::peer_node(node, &region, id).await,
            None => dial::peer(node, &region, None, None).await,
        }
    };
    let mut connection =
        timeout(limit, connecting).await.ok().context("the connection timed out")??;
    let response: ByteBuf = connection
        .call(&protocol::Request::Verify(ByteBuf::from(request)))
        .await
        .context("the request failed in the other region, whose version must support verify")?;
    Ok(response.into_vec())
}

fn list_members(node: &Node, uses_tls: bool) -> Vec<Member> {
    if !control::has_sentinels(node) {
        return Vec::new();
    }
    let map = node.cluster.slot_map.load();
    let describe = |member: members::Member| {
        let other = map.topology().nodes.get(&member.id)?;
        Some(Member {
            id: Some(member.id),
            address: format!("{}:{}", other.host, other.port_for(uses_tls)),
            slots: if node.is_cluster() { member.slots } else { SlotRanges::full() },
            is_master: member.is_master,
        })
    };
    members::all(node).into_iter().filter_map(describe).collect()
}
