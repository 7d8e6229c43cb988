//! Decides whether a plain server accepts being taken over by sentinels.
//!
//! The sentinels' request may be based on stale state: the node may since have been released and
//! pointed at another master. The node therefore fetches and checks the current topology itself.
//!
//! **Invariant:** a node is not taken over if it replicates a master outside the group (so it is
//! never promoted in that master's place), or if it has its own data while the group has a master.
//! The exception is a member that has restarted without its data directory, or with a snapshot of
//! the group.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_engine::node::{Grant, Node};
use slotward_engine::state::release_marker;
use slotward_topology::{Shard, Topology};
use slotward_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::streams::Sentinel;
use super::{SentinelGroup, changes, release};

/// Timeout for querying all sentinels in parallel. The requester waits for two seconds.
const QUERY_TIMEOUT: Duration = Duration::from_millis(900);
/// A replica that has just started needs far less to reach a master that runs.
const MASTER_GONE_AFTER_S: u64 = 2;

/// Checks with the sentinels that this node may join. Returns whether the group is new to the
/// topology.
///
/// # Errors
/// Returns the error reply if the node refuses.
pub(super) async fn check_join(
    node: &Arc<Node>,
    sentinel_group: &SentinelGroup,
) -> Result<bool, String> {
    let topology = fetch_topology(node, sentinel_group).await?;
    let name = &sentinel_group.name;
    if topology.unmanaged.released.contains_key(name) {
        return Err(format!("ERR the sentinels have released {name}"));
    }
    let shard = topology.plain_group(name);
    match release::configured_master(node).filter(|_| node.replication.is_following()) {
        Some((host, port)) => {
            let is_member = shard.is_some_and(|shard| is_member(&topology, shard, &host, port));
            if is_member || shares_group(node, sentinel_group, &host, port).await {
                return Ok(shard.is_none());
            }
            // Its file may name a master that has been replaced since.
            let link = &node.replication.link;
            let is_master_gone =
                !node.replication.is_linked() && link.down_seconds() >= MASTER_GONE_AFTER_S;
            if is_master_gone && replaces_wiped_member(node, sentinel_group, &topology) {
                return Ok(false);
            }
            Err(format!(
                "ERR this node replicates {host}:{port}, which is not a member of {name}. If it belongs \
                 to {name}, send it REPLICAOF with that master's address, or REPLICAOF NO ONE"
            ))
        }
        None if replaces_wiped_member(node, sentinel_group, &topology) => Ok(false),
        None if shard.is_some() && changes::has_keys(node) => Err(format!(
            "ERR this node is a master with its own data, and {name} already has a master. If it is \
             unrelated, remove the member that had its address with `slotward cluster remove`. To \
             replace its data with the group's, send it REPLICAOF. To replace the group's data with \
             its own, send the sentinels SENTINEL REMOVE and SENTINEL MONITOR"
        )),
        None => Ok(shard.is_none()),
    }
}

/// Whether the node has the address of a member, and brought no data but the group's. Other keys then
/// come from clients that mistook it for the master, and would do so for as long as it refused. The
/// full sync saves them to a rollback file.
///
/// A server that has loaded other data may just have been given a freed address.
fn replaces_wiped_member(node: &Node, sentinel_group: &SentinelGroup, topology: &Topology) -> bool {
    let settings = &node.live.load().settings;
    let Some(shard) = topology.plain_group(&sentinel_group.name) else { return false };
    let host = super::announced_host(settings, &sentinel_group.host, &sentinel_group.sentinels);
    let port = super::announced_port(settings);
    let has_my_address = |id: &NodeId| {
        topology.nodes.get(id).is_some_and(|member| member.host == host && member.port == port)
    };
    let loading = &node.persistence.loading;
    let has_brought_keys = if node.replication.is_following() {
        changes::has_keys(node)
    } else {
        loading.started_with_keys.load(Ordering::Relaxed)
            || loading.current().progress.keys.load(Ordering::Relaxed) > 0
    };
    let has_group_data = node.replication.shard_epoch().is_some_and(|(id, _)| id == shard.id);
    !release_marker::has_release_marker(settings)
        && (!has_brought_keys || has_group_data)
        && shard.members.iter().any(has_my_address)
}

/// Fetches the sentinels' newest topology. A majority must reply, because a managed node serves
/// nothing until they grant it a lease.
async fn fetch_topology(
    node: &Arc<Node>,
    sentinel_group: &SentinelGroup,
) -> Result<Topology, String> {
    let connector = node.network.security.connector(&node.live.load().settings);
    let mut requests = JoinSet::new();
    for at in &sentinel_group.sentinels {
        let sentinel =
            Sentinel::new(at, connector.clone()).map_err(|error| format!("ERR {error:#}"))?;
        requests.spawn(async move { sentinel.topology(QUERY_TIMEOUT).await });
    }
    let replies: Vec<Topology> = requests.join_all().await.into_iter().flatten().collect();
    let reply_count = replies.len();
    let total = sentinel_group.sentinels.len();
    if reply_count <= total / 2 {
        return Err(format!(
            "ERR only {reply_count} of {total} sentinels are reachable from this node on their gRPC ports"
        ));
    }
    let newest = replies.into_iter().max_by_key(|topology| topology.version);
    Ok(newest.expect("a majority replied"))
}

fn is_member(topology: &Topology, shard: &Shard, host: &str, port: u16) -> bool {
    let host = changes::known_host(topology, host, port);
    let found = host.and_then(|host| topology.node_at(&host, port));
    found.is_some_and(|found| shard.members.contains(&found.id))
}

/// Whether the master itself reports the same group. It may be registered under another address.
async fn shares_group(
    node: &Arc<Node>,
    sentinel_group: &SentinelGroup,
    host: &str,
    port: u16,
) -> bool {
    let request = async {
        let use_tls = node.live.load().settings.tls_replication;
        let stream = node.connect(use_tls, host, port).await?;
        node.log_in(stream, Grant::Join).await?.request_text(&["SLOTWARD", "GROUP"]).await
    };
    let reply = timeout(QUERY_TIMEOUT, request).await;
    reply.is_ok_and(|reply| reply.is_ok_and(|reply| reply == group_line(sentinel_group)))
}

/// The reply to `SLOTWARD GROUP`.
pub fn group_line(sentinel_group: &SentinelGroup) -> String {
    format!("{} {}", sentinel_group.group, sentinel_group.name)
}
