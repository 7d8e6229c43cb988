//! Selects five, three or one of the embedded sentinels as voters. The others are learners, and
//! replace unreachable voters.

use std::collections::BTreeSet;
use std::time::Duration;

use slotward_tasks::Ticker;
use slotward_types::host_port;

use super::{Control, SentinelView};
use crate::raft::{Group, RaftId};
use crate::report::RateLimitedLog;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which an unreachable voter is replaced. Longer than a restart takes.
const VOTER_TIMEOUT: Duration = Duration::from_secs(10);

/// Maintains the voter set for the sentinel's lifetime. Acts only on the leader.
pub(crate) async fn assign(group: Group, control: Control) {
    let mut log = RateLimitedLog::new(Duration::from_secs(30));
    let mut nodes = 0;
    let mut ticker = Ticker::new(CHECK_INTERVAL);
    loop {
        ticker.tick().await;
        let Some(view) = control.view().await else { return };
        let nodes_before = std::mem::replace(&mut nodes, view.topology.nodes.len());
        if !view.group.is_leader {
            continue;
        }
        if nodes < nodes_before {
            // A node was removed. Remove its sentinel too, if it has stopped.
            control.remove_unreachable().await;
            continue;
        }
        let me = group.raft_id();
        let selected = voters(&view, group.raft_id());
        // A leader gives up its vote only after it has transferred leadership.
        let voters: BTreeSet<RaftId> = selected.iter().copied().chain([me]).collect();
        if !selected.contains(&me) && voters == view.group.voters {
            let is_up = |id| view.liveness.get(&id).is_some_and(|(_, down)| !down);
            group.transfer_leadership(is_up).await;
        }
        if voters != view.group.voters
            && let Err(error) = group.set_voters(voters).await
        {
            log.info(|| format!("cannot change the voters: {error}"));
        }
    }
}

/// Selects the voters: reachable current voters first, then other reachable members. A node that has
/// left the cluster is about to be stopped, and gets no vote.
fn voters(view: &SentinelView, me: RaftId) -> BTreeSet<RaftId> {
    let is_reachable = |id: &RaftId| {
        *id == me || view.liveness.get(id).is_none_or(|(elapsed, _)| *elapsed < VOTER_TIMEOUT)
    };
    let mut members: Vec<RaftId> = view.group.members.keys().copied().collect();
    let is_in_cluster = |id: &RaftId| {
        let address = host_port::parse(&view.group.members[id].resp);
        let nodes =
            view.topology.nodes.values().filter(|node| Some((&*node.host, node.port)) == address);
        nodes.map(|node| node.met || view.topology.shard_of(node.id).is_some()).max() != Some(false)
    };
    if members.iter().any(|id| is_in_cluster(id) && is_reachable(id)) {
        members.retain(is_in_cluster);
    }
    members.sort_by_key(|id| (*id != me, !is_reachable(id), !view.group.voters.contains(id), *id));
    let voter_count = match members.len() {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    };
    members.truncate(voter_count);
    members.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft::{Member, Status};

    #[test]
    fn voters_are_capped_and_replaced_when_unreachable() {
        let cases = [
            ("alone", 1, &[1][..], &[][..], &[1][..]),
            ("of two one votes", 2, &[1], &[], &[1]),
            ("with the third there are three", 3, &[1], &[], &[1, 2, 3]),
            ("a fourth listens", 4, &[1, 2, 3], &[], &[1, 2, 3]),
            ("a silent one is replaced", 4, &[1, 2, 3], &[3], &[1, 2, 4]),
            ("no replacement is available", 3, &[1, 2, 3], &[3], &[1, 2, 3]),
            ("five of many", 9, &[1, 2, 4], &[2], &[1, 3, 4, 5, 6]),
            ("no voter is demoted just for ordering", 9, &[1, 6, 7, 8, 9], &[], &[1, 6, 7, 8, 9]),
        ];
        for (why, members, voters, elapsed, want) in cases {
            let member = |id: u64| {
                let member = Member { id: String::new(), resp: String::new(), grpc: String::new() };
                (id, member)
            };
            let status = Status {
                leader: Some(1),
                is_leader: true,
                term: 1,
                members: (1..=members).map(member).collect(),
                voters: voters.iter().copied().collect(),
                is_disk_stalled: false,
            };
            let silence = |id: &u64| (*id, (VOTER_TIMEOUT, true));
            let view = SentinelView {
                fencing: Default::default(),
                topology: std::sync::Arc::default(),
                nodes: BTreeMap::new(),
                health: slotward_topology::Health::default(),
                group: status,
                name: None,
                liveness: elapsed.iter().map(silence).collect(),
                history: std::sync::Arc::default(),
                stale_hosts: Default::default(),
                greeted_by: Default::default(),
                uncommitted_events: Vec::new(),
                features: slotward_topology::Features::ALL,
                authentication: "open",
            };
            assert_eq!(super::voters(&view, 1), want.iter().copied().collect(), "{why}");
        }
    }
}
