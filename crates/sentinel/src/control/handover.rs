//! Keeps planned failovers away from replicas that clients cannot use yet: those with a stale DNS
//! record, or with search indexes that are being built.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slotward_failover::{FailoverMode, FailoverRequest, Heartbeat, LinkState};
use slotward_topology::{Node, Shard, ShardId};
use slotward_types::NodeId;

use super::SentinelView;

/// A request is dropped after waiting this long.
const DEFERRAL_MAX: Duration = Duration::from_secs(600);

/// The requests that wait for a replica's indexes.
#[derive(Default)]
pub(super) struct DeferredHandovers(BTreeMap<ShardId, (FailoverRequest, Instant)>);

impl DeferredHandovers {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Stores the request if it must wait. Returns whether it must.
    pub(super) fn defer(&mut self, view: &SentinelView, request: FailoverRequest) -> bool {
        let must_wait = awaits_indexes(view, &request);
        if must_wait && self.0.insert(request.shard, (request, Instant::now())).is_none() {
            tracing::info!("a planned failover waits for the replica's search indexes");
        }
        must_wait
    }

    /// Takes the requests that need not wait any longer.
    pub(super) fn take_ready(&mut self, view: &SentinelView) -> Vec<FailoverRequest> {
        self.0.retain(|id, (request, since)| {
            let shard = view.topology.shards.get(id).filter(|shard| shard.epoch == request.epoch);
            let is_valid = since.elapsed() < DEFERRAL_MAX
                && shard.is_some_and(|shard| successors(view, shard, request).next().is_some());
            if !is_valid {
                tracing::info!("dropped a planned failover that waited for search indexes");
            }
            is_valid
        });
        let ready = self.0.extract_if(.., |_, (request, _)| !awaits_indexes(view, request));
        ready.map(|(_, (request, _))| request).collect()
    }
}

/// The last heartbeat of a node that is up.
fn heartbeat(view: &SentinelView, id: NodeId) -> Option<&Heartbeat> {
    view.nodes.get(&id).filter(|status| status.connected && !status.sdown)?.heartbeat.as_ref()
}

fn is_indexing(view: &SentinelView, id: NodeId) -> bool {
    heartbeat(view, id).is_some_and(|beat| beat.indexing)
}

/// The replicas that could take over under this request.
fn successors<'v>(
    view: &'v SentinelView,
    shard: &Shard,
    request: &FailoverRequest,
) -> impl Iterator<Item = &'v Node> {
    shard.replicas().filter_map(|id| view.topology.nodes.get(&id)).filter(|node| {
        request.to.map_or(node.priority > 0, |to| to == node.id)
            && shard.in_sync.members.contains(&node.member())
            && heartbeat(view, node.id).is_some()
    })
}

fn awaits_indexes(view: &SentinelView, request: &FailoverRequest) -> bool {
    let Some(shard) = view.topology.shards.get(&request.shard) else { return false };
    let mut successors = successors(view, shard, request).peekable();
    request.mode == FailoverMode::HandOver
        && heartbeat(view, shard.master.node).is_some()
        && successors.peek().is_some()
        && successors.all(|node| is_indexing(view, node.id))
}

/// Names a usable successor, if the leader might otherwise select one that is not.
pub(super) fn select_successor(view: &SentinelView, request: &mut FailoverRequest) {
    let Some(shard) = view.topology.shards.get(&request.shard) else { return };
    let drawbacks = |node: &Node| {
        let has_bad_disk = heartbeat(view, node.id).is_some_and(|beat| !beat.disk.is_healthy());
        [has_bad_disk, view.stale_hosts.contains(&node.host), is_indexing(view, node.id)]
    };
    if request.to.is_some()
        || request.mode != FailoverMode::HandOver
        || successors(view, shard, request).all(|node| !drawbacks(node).contains(&true))
    {
        return;
    }
    let linked = successors(view, shard, request)
        .filter(|node| heartbeat(view, node.id).is_some_and(|beat| beat.link == LinkState::Up));
    request.to = linked.min_by_key(|node| (drawbacks(node), node.priority)).map(|node| node.id);
}
