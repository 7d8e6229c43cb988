//! Maintains the voters among embedded sentinels. The others are learners, and replace unreachable
//! voters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use slotward_tasks::Ticker;
use slotward_topology::survival::Place;
use slotward_topology::{Node, VoterCandidate, choose_voters};
use slotward_types::host_port;

use super::{Control, PROPOSE_TIMEOUT, SentinelView};
use crate::raft::{Group, RaftId};
use crate::report::RateLimitedLog;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which an unreachable voter is replaced. Longer than a restart takes.
const VOTER_TIMEOUT: Duration = Duration::from_secs(10);

/// Maintains the voter set for the sentinel's lifetime. Acts only on the leader.
pub(crate) async fn assign(group: Group, control: Control) {
    let mut log = RateLimitedLog::new(Duration::from_secs(30));
    let mut ticker = Ticker::new(CHECK_INTERVAL);
    loop {
        ticker.tick().await;
        let Some(view) = control.view().await else { return };
        if !view.group.is_leader {
            continue;
        }
        let me = group.raft_id();
        let nodes = nodes_of_members(&view);
        let selected = voters(&view, &nodes, me);
        // A leader gives up its vote only after it has transferred leadership.
        let voters: BTreeSet<RaftId> = selected.iter().copied().chain([me]).collect();
        if voters != view.group.voters {
            if let Err(error) = group.set_voters(voters).await {
                log.info(|| format!("cannot change the voters: {error}"));
            }
        } else if !selected.contains(&me) {
            group.transfer_leadership(|id| !view.is_down(id)).await;
        } else {
            let learners = view.group.members.keys().copied().filter(|id| !voters.contains(id));
            let departed = learners.filter(|id| !nodes.contains_key(id) && is_lost(&view, *id));
            // The next pass retries if needed.
            let _result =
                tokio::time::timeout(PROPOSE_TIMEOUT, group.remove_members(departed.collect()))
                    .await;
        }
    }
}

/// The node in which each member runs, if it is registered.
fn nodes_of_members(view: &SentinelView) -> BTreeMap<RaftId, &Node> {
    let mut nodes: Vec<&Node> = view.topology.nodes.values().collect();
    // A lost directory leaves two nodes with one address. The later entry wins.
    nodes.sort_by_key(|node| is_in_cluster(view, node));
    let by_address: BTreeMap<(&str, u16), &Node> =
        nodes.into_iter().map(|node| ((&*node.host, node.port), node)).collect();
    let members = view.group.members.iter();
    members
        .filter_map(|(id, it)| Some((*id, *by_address.get(&host_port::parse(&it.resp)?)?)))
        .collect()
}

fn is_lost(view: &SentinelView, id: RaftId) -> bool {
    view.liveness.get(&id).is_some_and(|(silence, _)| *silence >= VOTER_TIMEOUT)
}

fn is_in_cluster(view: &SentinelView, node: &Node) -> bool {
    node.met || view.topology.shard_of(node.id).is_some()
}

/// Selects the voters. A node that has left the cluster is about to be stopped, and gets no vote.
fn voters(view: &SentinelView, nodes: &BTreeMap<RaftId, &Node>, me: RaftId) -> BTreeSet<RaftId> {
    let is_reachable = |id: &RaftId| !is_lost(view, *id);
    // A sentinel and its node report a new address separately, so they may not match for a while.
    let stays =
        |id: &RaftId| nodes.get(id).map_or(is_reachable(id), |node| is_in_cluster(view, node));
    let mut members: Vec<RaftId> = view.group.members.keys().copied().collect();
    if members.iter().any(|id| stays(id) && is_reachable(id)) {
        members.retain(stays);
    }
    let candidate = |id: &RaftId| {
        let is_voter = view.group.voters.contains(id);
        let address = view.group.members[id].resp.clone();
        let zone = nodes.get(id).map(|node| node.zone.clone()).unwrap_or_default();
        VoterCandidate {
            place: Place { address, zone },
            is_available: if is_voter { is_reachable(id) } else { !view.is_down(*id) },
            is_voter,
            is_leader: *id == me,
        }
    };
    let candidates: Vec<VoterCandidate> = members.iter().map(candidate).collect();
    choose_voters(&candidates).into_iter().map(|index| members[index]).collect()
}
