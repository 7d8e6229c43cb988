//! The nodes of this region, and requests to several of them.

use std::sync::Arc;

use anyhow::Context;
use serde::de::DeserializeOwned;
use slotward_engine::Node;
use slotward_topology::SlotRanges;
use slotward_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connection::IDLE_TIMEOUT;
use super::dial::{self, MEMBER_TIMEOUT};
use super::protocol::Request;

/// A node of one of the region's shards.
#[derive(Debug, Clone)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) address: String,
    pub(super) shard: String,
    pub(super) slots: SlotRanges,
    pub(super) is_master: bool,
}

/// All nodes, in shard order.
pub(super) fn all(node: &Node) -> Vec<Member> {
    let map = node.cluster.slot_map.load_full();
    let kind = node.kind();
    let members = map
        .topology()
        .shards
        .values()
        .flat_map(|shard| shard.members.iter().map(move |id| (shard, *id)));
    members
        .filter_map(|(shard, id)| {
            let other =
                map.topology().nodes.get(&id).filter(|other| Some(&other.kind) == kind.as_ref())?;
            let slots = if other.is_cluster() { shard.slots.clone() } else { node.region_slots() };
            Some(Member {
                id,
                address: format!("{}:{}", other.host, other.port),
                shard: shard.name.clone(),
                slots,
                is_master: shard.master.node == id,
            })
        })
        .collect()
}

/// The masters that own slots. The first is the coordinator.
pub(super) fn masters(node: &Node) -> Vec<Member> {
    all(node).into_iter().filter(|member| member.is_master && !member.slots.is_empty()).collect()
}

/// The master of this node's shard.
pub(super) fn own_master(node: &Node) -> Option<NodeId> {
    let map = node.cluster.slot_map.load();
    Some(map.topology().shard_of(map.me()?)?.master.node)
}

/// Sends a request to these nodes concurrently, and returns the replies in the same order.
pub(super) async fn call_each<T: DeserializeOwned + 'static>(
    node: &Arc<Node>,
    members: &[Member],
    request: Request,
) -> Vec<anyhow::Result<T>> {
    // A switch must not wait long for an unreachable node.
    let limit = if matches!(request, Request::NodeFacts) { IDLE_TIMEOUT } else { MEMBER_TIMEOUT };
    let mut calls = JoinSet::new();
    for (index, &Member { id, .. }) in members.iter().enumerate() {
        let node = node.clone();
        let request = request.clone();
        calls.spawn_local(async move {
            let call = async { dial::member(&node, id).await?.call(&request).await };
            (index, timeout(limit, call).await.ok().context("the request timed out").flatten())
        });
    }
    let mut replies = calls.join_all().await;
    replies.sort_by_key(|(index, _)| *index);
    replies.into_iter().map(|(_, reply)| reply).collect()
}
