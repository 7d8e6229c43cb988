//! Outages that do not end by a failover. The node ends the one that it safely can, and names the
//! command for the others.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use serde_json::Value;
use slotward_failover::NodeRole;
use slotward_topology::{Liveness, Topology};
use slotward_types::{Millis, NodeId};
use tokio::task::JoinHandle;

use super::super::streams;
use super::Agent;

/// A failover or an election takes far less.
const ADVICE_AFTER: Millis = Millis(10_000);
const ADVICE_INTERVAL: Millis = Millis(60_000);

/// The current outage, if any.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// When to log advice next. `None` without an outage.
    advice_at: Option<Millis>,
    rebuild: Option<JoinHandle<()>>,
    /// When to log next why the rebuild waits.
    explain_at: Option<Millis>,
}

impl Agent {
    /// Tells the operator what to do, in the log and in error replies, once an outage has lasted.
    pub(super) fn advise_on_outage(&mut self, now: Millis) {
        let lacks_master = self.lacks_master();
        if !lacks_master {
            self.node.cluster.needs_operator.store(false, Ordering::Relaxed);
        }
        if !lacks_master && self.has_sentinel_quorum() {
            self.outage.advice_at = None;
            return;
        }
        if now < *self.outage.advice_at.get_or_insert(now + ADVICE_AFTER) {
            return;
        }
        self.outage.advice_at = Some(now + ADVICE_INTERVAL);
        self.node.cluster.needs_operator.store(lacks_master, Ordering::Relaxed);
        if self.has_sentinel_quorum() {
            tracing::error!(
                "this node's shard has no master. Start its nodes. If they all run, or their \
                 directories are lost, `slotward cluster recover` shows a plan"
            );
        } else {
            tracing::warn!(
                "this node reaches {} of {} sentinels, so no failover is possible. Start them. If they \
                 are lost, `slotward cluster recover` shows a plan. If they were all replaced while \
                 this node was down, run `slotward cluster add {}:{}`",
                self.streams.len(),
                self.roster.size(),
                self.myself.host,
                self.myself.port
            );
        }
    }

    /// Whether the node belongs to a shard, and knows of no master that serves it.
    fn lacks_master(&self) -> bool {
        if self.machine.role() == NodeRole::Master {
            return self.machine.write_lease().is_none();
        }
        let topology = self.accepted_topology.borrow();
        let Some(shard) = topology.shard_of(self.myself.member.node) else { return false };
        let master = self.node.cluster.health.load().of(shard.master.node);
        let is_reported_well = master.liveness == Liveness::Online && !master.waiting;
        let is_report_current = self.machine.topology().is_some() && self.has_sentinel_quorum();
        !self.node.replication.is_link_up() && !(is_reported_well && is_report_current)
    }

    /// Rebuilds a group whose sentinels have all lost their directories, as a reboot does with the
    /// `dir /tmp` of Redis's `sentinel.conf`.
    pub(super) fn rebuild_lost_group(&mut self, now: Millis) {
        let is_running = self.outage.rebuild.as_ref().is_some_and(|task| !task.is_finished());
        if is_running || !self.machine.is_ahead(now) || self.roster.group().is_empty() {
            return;
        }
        let topology = self.accepted_topology.borrow().clone();
        let sentinels = self.sentinels_connected_first();
        let group = self.roster.group().to_owned();
        let me = self.myself.member.node;
        let should_explain = now >= *self.outage.explain_at.get_or_insert(now + ADVICE_AFTER);
        if should_explain {
            self.outage.explain_at = Some(now + ADVICE_INTERVAL);
        }
        self.outage.rebuild = Some(slotward_tasks::spawn_local(async move {
            let Some(status) = streams::status(&sentinels).await else { return };
            let absent = absent_addresses(&topology, &status.document);
            if should_explain && !absent.is_empty() {
                tracing::warn!(
                    "the sentinels have lost their log, and its rebuild waits for {}. Start them, or run \
                     `slotward cluster recover`",
                    Vec::from_iter(absent).join(", ")
                );
            }
            if !status.has_quorum || !must_rebuild(me, &topology, &group, &status.document) {
                return;
            }
            match streams::rebuild(&sentinels, &topology).await {
                Ok(()) => tracing::warn!(
                    "the sentinels have lost their log: rebuilt it from this node's topology"
                ),
                Err(error) => tracing::info!("cannot rebuild the sentinels' log yet: {error}"),
            }
        }));
    }
}

/// The addresses of the shards' nodes, whatever their group, at which none has come to the sentinels.
/// A node that has lost its directory is listed twice for a while.
fn absent_addresses(topology: &Topology, status: &Value) -> BTreeSet<String> {
    let members = topology.shards.values().flat_map(|shard| &shard.members);
    let (absent, present): (Vec<_>, _) =
        members.partition(|id| status["nodes_ahead"][id.to_string()].is_null());
    let addresses = |ids: Vec<&NodeId>| {
        let address = |id: &NodeId| {
            topology.nodes.get(id).map_or(id.to_string(), |it| format!("{}:{}", it.host, it.port))
        };
        BTreeSet::from_iter(ids.into_iter().map(address))
    };
    &addresses(absent) - &addresses(present)
}

/// Whether the sentinels are a new group that has never served, every node of a shard waits for it,
/// and `me` is the first with the newest topology. Nobody then knows of a later failover or slot
/// move, so the rebuild undoes none.
fn must_rebuild(me: NodeId, topology: &Topology, own_group: &str, status: &Value) -> bool {
    let is_unused = |shards: &Vec<Value>| shards.iter().all(|shard| shard["served"] == false);
    let is_new = status["group"] != own_group && status["shards"].as_array().is_some_and(is_unused);
    let rank = |id: &NodeId| Some((status["nodes_ahead"][id.to_string()].as_u64()?, Reverse(*id)));
    let members = topology.shards.values().flat_map(|shard| &shard.members);
    let is_first = members.filter_map(rank).max() == Some((topology.version, Reverse(me)));
    is_new && is_first && absent_addresses(topology, status).is_empty()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::super::orphans::tests::{id, shard};
    use super::*;

    #[test]
    fn one_node_rebuilds_once_all_wait_for_a_new_group() {
        let topology =
            Topology { version: 7, shards: [shard(1, &[1, 2, 3])].into(), ..Topology::default() };
        for (why, group, served, versions, want) in [
            ("the first of the newest", "new", false, &[6, 7, 7][..], &[2][..]),
            ("a node is missing", "new", false, &[7, 7], &[]),
            ("another has a newer topology", "new", false, &[7, 7, 8], &[]),
            ("restored directories", "old", false, &[7, 7, 7], &[]),
            ("the new group is in use", "new", true, &[7, 7, 7], &[]),
        ] {
            let ahead = Value::from_iter(
                (1..).map(|number| id(number).to_string()).zip(versions.iter().copied()),
            );
            let status =
                json!({"group": group, "shards": [{"served": served}], "nodes_ahead": ahead});
            let rebuilding = (1..=3).filter(|me| must_rebuild(id(*me), &topology, "old", &status));
            assert_eq!(rebuilding.collect::<Vec<u8>>(), want, "{why}");
        }
    }
}
