//! Whether a plain server lets sentinels take it over.
//!
//! They ask what they remember, which may be long ago: in the meantime somebody may have released the node and have
//! it follow another master. So the node looks for itself at what their log says now.
//!
//! **Invariant:** a node that follows a master outside the group is not taken over, and so never promoted in its place;
//! nor is one that holds data of its own while the group has a master.

use std::sync::Arc;
use std::time::Duration;

use slotward_topology::{Shard, Topology};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::streams::Sentinel;
use super::{SentinelGroup, changes, release};
use crate::node::Node;

/// For all sentinels together. Whoever asked waits for two seconds.
const PATIENCE: Duration = Duration::from_millis(900);

/// Asks the sentinels about themselves. Gives whether their log does not have the group yet.
///
/// # Errors
/// The reply's text: why the node stays what it is.
pub(super) async fn to_join(
    node: &Arc<Node>,
    sentinel_group: &SentinelGroup,
) -> Result<bool, String> {
    let topology = ask_all(node, sentinel_group).await?;
    let name = &sentinel_group.name;
    if topology.unmanaged.released.contains_key(name) {
        return Err(format!("ERR the sentinels have released {name}"));
    }
    let shard = topology.plain_group(name);
    match release::followed(node).filter(|_| node.replication.is_following()) {
        Some((host, port)) => {
            let is_member = shard.is_some_and(|shard| is_member(&topology, shard, &host, port));
            if is_member || shares_group(node, sentinel_group, &host, port).await {
                return Ok(shard.is_none());
            }
            Err(format!("ERR this node follows {host}:{port}, which is no server of {name}"))
        }
        None if shard.is_some() && changes::has_keys(node) => {
            Err(format!("ERR this node is master of data of its own, and {name} has a master"))
        }
        None => Ok(shard.is_none()),
    }
}

/// The newest topology that they know. Most of them have to answer: a node that gives up its role serves nothing
/// until it has a lease from them.
async fn ask_all(node: &Arc<Node>, sentinel_group: &SentinelGroup) -> Result<Topology, String> {
    let connector = node.security.connector(&node.live.load().settings);
    let mut asked = JoinSet::new();
    for at in &sentinel_group.sentinels {
        let sentinel =
            Sentinel::new(at, connector.clone()).map_err(|error| format!("ERR {error:#}"))?;
        asked.spawn(async move { sentinel.topology(PATIENCE).await });
    }
    let answers: Vec<Topology> = asked.join_all().await.into_iter().flatten().collect();
    let (answered, all) = (answers.len(), sentinel_group.sentinels.len());
    if answered <= all / 2 {
        return Err(format!(
            "ERR only {answered} of {all} sentinels answer this node at their gRPC ports"
        ));
    }
    let newest = answers.into_iter().max_by_key(|topology| topology.version);
    Ok(newest.expect("more than half have answered"))
}

fn is_member(topology: &Topology, shard: &Shard, host: &str, port: u16) -> bool {
    let host = changes::known_host(topology, host, port);
    let found = host.and_then(|host| topology.node_at(&host, port));
    found.is_some_and(|found| shard.members.contains(&found.id))
}

/// Whether the master says itself that it belongs to the same group: it may be known there by another address.
async fn shares_group(
    node: &Arc<Node>,
    sentinel_group: &SentinelGroup,
    host: &str,
    port: u16,
) -> bool {
    let asking = async {
        let secured = node.live.load().settings.tls_replication;
        let stream = node.connect(secured, host, port).await?;
        node.log_in(stream).await?.ask_text(&["SLOTWARD", "GROUP"]).await
    };
    let said = timeout(PATIENCE, asking).await;
    said.is_ok_and(|said| said.is_ok_and(|said| said == group_line(sentinel_group)))
}

/// What a node answers to `SLOTWARD GROUP`.
pub(crate) fn group_line(sentinel_group: &SentinelGroup) -> String {
    format!("{} {}", sentinel_group.group, sentinel_group.name)
}
