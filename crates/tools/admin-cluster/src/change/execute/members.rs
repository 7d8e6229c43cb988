//! The steps that need the sentinels' status: those for sentinels and for non-clustered groups, and
//! the wait for a replica.

use std::cell::RefCell;

use anyhow::{Context, ensure};
use slotward_resp::info::field;
use slotward_topology::cluster_nodes::NodeLine;
use slotward_types::host_port;

use super::{Executor, with_master};
use crate::ok_to_stop;
use crate::status::{NodeReport, Report, SentinelReport};

/// The flag of a node outside cluster mode, in [`Executor::lines_from`].
pub(super) const GROUP_FLAG: &str = "group";

impl Executor<'_> {
    pub(super) fn report(&self) -> anyhow::Result<Report> {
        self.sentinels.managed_report(&self.access)
    }

    /// The members of the cluster and of all groups, as `CLUSTER NODES` would list them.
    pub(super) fn lines_from(&self, report: &Report) -> Vec<NodeLine> {
        let line = |node: &NodeReport, master: &NodeReport, slots: &[(u16, u16)]| {
            let is_master = node.id == master.id;
            let flags =
                [("master", is_master), ("fail", !node.is_online()), (GROUP_FLAG, !node.met)];
            NodeLine {
                id: node.id.clone(),
                address: node.endpoint(self.access.uses_tls()),
                flags: flags
                    .iter()
                    .filter(|(_, is_set)| *is_set)
                    .map(|(flag, _)| (*flag).to_owned())
                    .collect(),
                master: (!is_master).then(|| master.id.clone()),
                slots: if is_master { slots.to_vec() } else { Vec::new() },
                ..NodeLine::default()
            }
        };
        let assigned = report.shards.iter().flat_map(|shard| {
            shard.members.iter().map(|node| line(node, &shard.members[0], &shard.slots))
        });
        let unassigned = report.unassigned.iter().filter(|node| node.met);
        assigned.chain(unassigned.map(|node| line(node, node, &[]))).collect()
    }

    /// Waits until the node has synced with its master.
    pub(super) fn sync(&self, node: &str) -> anyhow::Result<()> {
        let is_done = |lines: &[NodeLine]| {
            let id = &self.find(lines, node)?.id;
            Ok(self.report()?.node(id).is_some_and(NodeReport::has_synced))
        };
        let nodes = |lines: &[NodeLine]| with_master(lines, node);
        self.retry_until(&self.wait(format!("{node} to be in sync"), &nodes), is_done, |_| Ok(()))
    }

    /// Makes a node outside cluster mode a member of the group.
    pub(super) fn attend(&self, node: &str, group: &str) -> anyhow::Result<()> {
        let is_done = |_: &[NodeLine]| {
            let report = self.report()?;
            let shard = report.shards.iter().find(|shard| shard.name == group);
            let mut members = shard.into_iter().flat_map(|shard| &shard.members);
            Ok(members.any(|member| member.is_online() && member.has_address(node)))
        };
        let request = |_: &[NodeLine]| {
            let report = self.report()?;
            let with_grpc_port = |one: &SentinelReport| {
                format!("{}@{}", one.address, host_port::port(&one.grpc_address).unwrap_or("0"))
            };
            let sentinels: Vec<String> = report.sentinels.iter().map(with_grpc_port).collect();
            let mut command =
                vec!["SLOTWARD", "ATTEND", report.group.as_deref().unwrap_or_default(), group, ""];
            command.extend(sentinels.iter().map(String::as_str));
            let mut client = self.access.connect(node)?;
            let Err(refusal) = client.call(&command) else { return Ok(()) };
            // A copied `replicaof` may name a master that has been replaced since.
            let info = client.text(&["INFO", "replication", "keyspace"])?;
            if field(&info, "master_link_status") == Some("down") && !info.contains(":keys=") {
                client.call(&["REPLICAOF", "NO", "ONE"])?;
            }
            Err(refusal.into())
        };
        let what = format!("{node} to join {group}, which it must announce that address to");
        self.retry_until(&self.wait(what, &|_| vec![node.to_owned()]), is_done, request)
    }

    /// Shuts a replica down.
    pub(super) fn stop(&mut self, node: &str) -> anyhow::Result<()> {
        // It may be the only node that the plan has started with.
        let lines = self.lines()?;
        self.ask_only(lines.into_iter().filter(|line| line.address != node).collect());
        let is_done = |lines: &[NodeLine]| {
            Ok(lines.iter().all(|line| line.address != node || line.is_down()))
        };
        let request = |lines: &[NodeLine]| {
            ensure!(self.find(lines, node)?.master.is_some(), "{node} has become a master");
            // A node that stops does not reply.
            match self.access.connect(node).and_then(|mut client| client.call(&["SHUTDOWN"])) {
                Err(error) if error.reply().is_some() => Err(error.into()),
                _ => Ok(()),
            }
        };
        self.retry_until(
            &self.wait(format!("{node} to stop"), &|_| vec![node.to_owned()]),
            is_done,
            request,
        )
    }

    /// Makes the sentinel a voter, and waits until every running node is connected to it.
    pub(super) fn admit(&self, sentinel: &str) -> anyhow::Result<()> {
        let id = self.sentinels.identify(&self.access, sentinel)?.id;
        let missing = RefCell::new(Vec::new());
        let is_done = |_: &[NodeLine]| {
            let report = self.report()?;
            let voter = report.sentinels.iter().find(|one| one.id == id && one.voter && !one.down);
            let Some(voter) = voter else { return Ok(false) };
            let nodes = report
                .members()
                .filter(|node| node.is_online() && node.unreached.contains(&voter.address));
            missing.replace(nodes.map(|node| node.address.clone()).collect());
            Ok(missing.borrow().is_empty())
        };
        let request = |_: &[NodeLine]| {
            let report = self.report()?;
            let others = report.sentinels.iter().filter(|one| one.id != id && !one.down);
            let mut join = vec!["SENTINEL", "SLOTWARD-JOIN"];
            join.extend(others.map(|one| one.grpc_address.as_str()));
            let mut client = self.sentinels.connect(&self.access, sentinel)?;
            client.call(&["SENTINEL", "SLOTWARD-VOTER", "YES"])?;
            client.call(&join)?;
            Ok(())
        };
        let what = format!("the sentinel {sentinel} to join");
        self.retry_until(&self.wait(what, &|_| Vec::new()), is_done, request).with_context(|| {
            match &missing.borrow()[..] {
                [] => format!("the log of {sentinel} may say why it is no voter"),
                nodes => format!("{} cannot reach the gRPC port of {sentinel}", nodes.join(", ")),
            }
        })
    }

    /// Takes the sentinel's vote away. An embedded one loses it by itself once its node has left.
    pub(super) fn retire(&self, sentinel: &str) -> anyhow::Result<()> {
        let is_done = |_: &[NodeLine]| {
            let report = self.report()?;
            let is_voter = report.sentinels.iter().any(|one| one.voter && one.has_name(sentinel));
            Ok(!is_voter && report.quorum_problem().is_none())
        };
        let request = |_: &[NodeLine]| {
            let report = self.report()?;
            let old = report.sentinels.iter().find(|one| one.voter && one.has_name(sentinel));
            let Some(old) = old.filter(|_| !report.has_embedded_sentinels()) else { return Ok(()) };
            if old.down {
                let leader = report.leader.as_ref().context("the sentinels have no leader")?;
                let mut leader = self.sentinels.connect(&self.access, leader)?;
                leader.call(&["SENTINEL", "SLOTWARD-FORGET", &old.id])?;
            } else {
                let mut client = self.sentinels.connect(&self.access, &old.address)?;
                ensure!(
                    client.text(&["SENTINEL", "MYID"])? == old.id,
                    "{sentinel} leads to another sentinel"
                );
                client.call(&["SENTINEL", "SLOTWARD-VOTER", "NO"])?;
            }
            Ok(())
        };
        let what = format!("the sentinel {sentinel} to give up its vote");
        self.retry_until(&self.wait(what, &|_| Vec::new()), is_done, request)
    }

    /// Waits until the sentinels' majority does not depend on this node.
    pub(super) fn wait_for_other_voters(&self, node: &str) -> anyhow::Result<()> {
        let is_done = |_: &[NodeLine]| {
            let report = self.sentinels.any_report(&self.access)?;
            let address = report.node(node).map_or(node, |node| &node.address);
            Ok(ok_to_stop::majority_obstacle(&report, address).is_none())
        };
        let what = format!("enough other sentinels to restart {node}");
        self.retry_until(&self.wait(what, &|_| Vec::new()), is_done, |_| Ok(()))
    }
}
