//! Forms a cluster from running nodes: assigns slots, joins the nodes and attaches replicas.
//!
//! Each step inspects the current state and adds only what is missing, so it is idempotent and
//! resumes an interrupted run.

mod preflight;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde::Serialize;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_admin_client::output::print_line;
use slotward_admin_client::progress::Progress;
use slotward_resp::{ErrorCode, KnownError};
use slotward_topology::cluster_nodes::{self, NodeLine};
use slotward_topology::to_ranges;
use slotward_types::Slot;
use slotward_types::host_port;

use super::placement;
use super::process::{Instance, wait_until};
use super::recover::guard::LOST_DIR_ADVICE;
use super::status::{self, SentinelOptions, Source};

/// Timeout for a change of the topology. The first `CLUSTER MEET` starts embedded sentinels, which
/// takes a dozen fsyncs in a row.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The options of `form`.
#[derive(Debug, Clone, Args)]
pub struct Form {
    /// The nodes' announced addresses, masters first; defaults to --cluster
    #[arg(value_name = "HOST:PORT")]
    nodes: Vec<NodeAddress>,
    /// Number of masters; the remaining nodes become their replicas
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    masters: u16,
    #[command(flatten)]
    sentinels: SentinelOptions,
    /// Timeout in seconds
    #[arg(long, default_value_t = 120)]
    timeout_s: u64,
    /// Print the plan without executing it
    #[arg(long)]
    dry_run: bool,
    /// Print the plan as JSON
    #[arg(long)]
    json: bool,
}

/// Runs `form`.
pub fn form_cluster(access: &Access, options: &Form) -> anyhow::Result<()> {
    let deadline = Instant::now() + Duration::from_secs(options.timeout_s);
    let named = access.seeds().iter().map(|name| name.parse().map_err(anyhow::Error::msg));
    let nodes = match &options.nodes[..] {
        [] => named.collect::<anyhow::Result<Vec<_>>>()?,
        nodes => nodes.to_vec(),
    };
    anyhow::ensure!(!nodes.is_empty(), "no nodes specified: list them as HOST:PORT, masters first");
    let source =
        &options.sentinels.source_or(access, nodes.iter().map(NodeAddress::address).collect());
    let masters = usize::from(options.masters);
    let spec = FormationSpec { access, nodes: &nodes, source, masters, deadline };
    if options.dry_run || options.json {
        spec.preflight(options.dry_run)?;
        let missing = spec.remaining_steps()?;
        print_line(&if options.json {
            serde_json::to_string(&missing)?
        } else {
            missing.to_string()
        })?;
    }
    if options.dry_run {
        return Ok(());
    }
    let progress = Progress::new("Cluster", STEPS);
    spec.run(&progress)?;
    progress.finish("The cluster is formed.");
    if options.json { Ok(()) } else { print_line(&status::table(source)?) }
}

/// A node's address, as reachable by this tool and by the sentinels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeAddress {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl NodeAddress {
    pub(crate) fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl From<&Instance> for NodeAddress {
    fn from(instance: &Instance) -> NodeAddress {
        NodeAddress { host: instance.host.clone(), port: instance.port }
    }
}

impl FromStr for NodeAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<NodeAddress, String> {
        let bad = || format!("'{text}' is not a node address (host:port)");
        match host_port::parse(text) {
            Some((host, port @ 1..)) => Ok(NodeAddress { host: host.to_owned(), port }),
            _ => Err(bad()),
        }
    }
}

/// The nodes to form into a cluster, masters first.
pub(crate) struct FormationSpec<'a> {
    pub(crate) access: &'a Access,
    pub(crate) nodes: &'a [NodeAddress],
    /// The status source that reports when the cluster is ready.
    pub(crate) source: &'a Source,
    pub(crate) masters: usize,
    pub(crate) deadline: Instant,
}

/// Inclusive slot ranges.
type Ranges = Vec<(u16, u16)>;

/// The remaining steps to form the cluster. Nodes are identified by address.
#[derive(Debug, Serialize)]
pub(crate) struct FormPlan {
    /// Assignments of unowned slots.
    slots: Vec<SlotAssignment>,
    /// Nodes unknown to the first node.
    joining: Vec<String>,
    /// Replicas without a master.
    following: Vec<ReplicaAssignment>,
}

#[derive(Debug, Serialize)]
struct SlotAssignment {
    node: String,
    ranges: Ranges,
}

#[derive(Debug, Serialize)]
struct ReplicaAssignment {
    node: String,
    master: String,
}

impl fmt::Display for FormPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slots = self.slots.iter().map(|SlotAssignment { node, ranges }| {
            let ranges = ranges.iter().map(|(first, last)| format!(" {first}-{last}"));
            format!("{node} gets the slots{}", ranges.collect::<String>())
        });
        let joining = self.joining.iter().map(|node| format!("{node} joins the cluster"));
        let following = &self.following;
        let following = following
            .iter()
            .map(|ReplicaAssignment { node, master }| format!("{node} follows {master}"));
        let all: Vec<String> = slots.chain(joining).chain(following).collect();
        f.write_str(if all.is_empty() { "Nothing is missing." } else { "" })?;
        f.write_str(&all.join("\n"))
    }
}

/// Delay before showing which nodes are being waited for.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// Number of progress steps that [`FormationSpec::run`] reports.
pub(crate) const STEPS: usize = 4;

impl FormationSpec<'_> {
    /// Runs the remaining steps and waits until every node agrees.
    ///
    /// # Errors
    /// Fails if a node or the sentinels refuse, or on timeout.
    pub(crate) fn run(&self, progress: &Progress) -> anyhow::Result<()> {
        self.preflight(false)?;
        progress.waiting("assigning slots");
        self.retry_step(Self::assign_slots)?;
        progress.done("slots are assigned");
        self.refuse_lost_slots()?;
        self.retry_step(Self::meet_nodes)?;
        progress.done("the nodes know each other");
        self.retry_step(Self::attach_replicas)?;
        progress.done("replicas have masters");
        progress.waiting("waiting for every node to agree");
        self.wait_for_agreement(progress)?;
        progress.done("every node agrees");
        Ok(())
    }

    fn check(&self) -> anyhow::Result<()> {
        ensure!(
            (1..=self.nodes.len()).contains(&self.masters),
            "{} masters cannot be chosen among {} nodes",
            self.masters,
            self.nodes.len()
        );
        Ok(())
    }

    /// Retries an idempotent step after a broken connection: a node may close connections when its
    /// role changes.
    fn retry_step(&self, step: impl Fn(&Self) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut outcome = Ok(());
        wait_until(self.deadline, || {
            outcome = step(self);
            let cause = outcome.as_ref().err().and_then(|error| error.downcast_ref());
            match cause {
                Some(ClientError::Io(..) | ClientError::Unreachable(..)) => false,
                Some(ClientError::ErrorReply(_, text)) => {
                    // Only unowned slots are requested, so "busy" means that the view was stale:
                    // a request whose reply was lost has taken effect since.
                    !KnownError::UnknownOutcome.matches(text)
                        && !KnownError::SlotAssigned.matches(text)
                }
                _ => true,
            }
        });
        outcome
    }

    /// Returns the steps that [`FormationSpec::run`] would take now.
    ///
    /// # Errors
    /// Fails if a node does not reply.
    pub(crate) fn remaining_steps(&self) -> anyhow::Result<FormPlan> {
        self.check()?;
        let ids = self.ids()?;
        let mut lines = self.merged_view()?;
        let slots = self.missing_slots()?;
        for (index, ranges) in &slots {
            let owner = lines.iter_mut().find(|line| line.id == ids[*index]);
            owner.into_iter().for_each(|owner| owner.slots.extend(ranges));
        }
        let address = |index: usize| self.nodes[index].address();
        let following = self.masters_for(&ids, &lines)?.into_iter().map(|(index, master)| {
            ReplicaAssignment { node: address(index), master: master.address.clone() }
        });
        Ok(FormPlan {
            following: following.collect(),
            joining: self.new_nodes()?.into_iter().map(NodeAddress::address).collect(),
            slots: slots
                .into_iter()
                .map(|(index, ranges)| SlotAssignment { node: address(index), ranges })
                .collect(),
        })
    }

    fn ids(&self) -> anyhow::Result<Vec<String>> {
        self.nodes.iter().map(|node| self.id(node)).collect()
    }

    /// Returns the unowned slots with the index of their intended master.
    fn missing_slots(&self) -> anyhow::Result<Vec<(usize, Ranges)>> {
        let taken: BTreeSet<u16> = self
            .nodes
            .iter()
            .map(|node| Ok(self.view(node)?.into_iter().flat_map(|line| line.slots)))
            .collect::<anyhow::Result<Vec<_>>>()?
            .into_iter()
            .flatten()
            .flat_map(|(first, last)| first..=last)
            .collect();
        let of = |index| slot_share(index, self.masters).filter(|slot| !taken.contains(slot));
        let all = (0..self.masters).map(|index| (index, to_ranges(of(index))));
        Ok(all.filter(|(_, ranges)| !ranges.is_empty()).collect())
    }

    fn assign_slots(&self) -> anyhow::Result<()> {
        for (index, ranges) in self.missing_slots()? {
            let mut command = vec!["CLUSTER".to_owned(), "ADDSLOTSRANGE".to_owned()];
            for (first, last) in ranges {
                command.extend([first.to_string(), last.to_string()]);
            }
            self.call_with_retry(&self.nodes[index], &command)?;
        }
        Ok(())
    }

    /// Fails fast if a master lost its data directory and no replica has its keys: waiting cannot
    /// bring them back.
    fn refuse_lost_slots(&self) -> anyhow::Result<()> {
        match lost_master(&self.nodes_by_id()?, &self.merged_view()?) {
            Some(address) => bail!(
                "{address} has lost its data directory, and no replica has the keys of its slots. {LOST_DIR_ADVICE}"
            ),
            None => Ok(()),
        }
    }

    /// The address of each of these nodes, by its id.
    fn nodes_by_id(&self) -> anyhow::Result<BTreeMap<String, String>> {
        self.nodes.iter().map(|node| Ok((self.id(node)?, node.address()))).collect()
    }

    /// Merges the views of all nodes, since a new node knows only itself.
    fn merged_view(&self) -> anyhow::Result<Vec<NodeLine>> {
        let mut lines: Vec<NodeLine> = Vec::new();
        for node in self.nodes {
            for line in self.view(node)? {
                if lines.iter().all(|known| known.id != line.id) {
                    lines.push(line);
                }
            }
        }
        Ok(lines)
    }

    /// Nodes that the first one does not know.
    fn new_nodes(&self) -> anyhow::Result<Vec<&NodeAddress>> {
        let known: BTreeSet<String> =
            self.view(&self.nodes[0])?.into_iter().map(|line| line.id).collect();
        let nodes = self.nodes.iter().zip(self.ids()?);
        Ok(nodes.filter(|(_, id)| !known.contains(id)).map(|(node, _)| node).collect())
    }

    fn meet_nodes(&self) -> anyhow::Result<()> {
        for node in self.new_nodes()? {
            let command = ["CLUSTER", "MEET", &node.host, &node.port.to_string()];
            self.call_with_retry(&self.nodes[0], &command.map(str::to_owned))?;
        }
        self.wait("every node to know the others", || {
            self.nodes.iter().all(|node| self.view(node).is_ok_and(|v| v.len() >= self.nodes.len()))
        })
    }

    /// Turns masters without slots into replicas.
    fn attach_replicas(&self) -> anyhow::Result<()> {
        let lines = self.view(&self.nodes[0])?;
        for (index, master) in self.masters_for(&self.ids()?, &lines)? {
            let command = ["CLUSTER", "REPLICATE", master.id.as_str()];
            self.call_with_retry(&self.nodes[index], &command.map(str::to_owned))?;
        }
        Ok(())
    }

    /// Picks a master for each node that has neither slots nor replicas.
    fn masters_for<'l>(
        &self,
        ids: &[String],
        lines: &'l [NodeLine],
    ) -> anyhow::Result<Vec<(usize, &'l NodeLine)>> {
        let mut indexes = Vec::new();
        let mut idle = Vec::new();
        for (index, id) in ids.iter().enumerate() {
            let Some(line) = lines.iter().find(|line| line.id == *id) else {
                bail!("{id} is missing in the topology");
            };
            // A node that lost its data directory automatically replaces its former identity.
            let replaces_old_id =
                lines.iter().any(|old| old.id != *id && old.address == line.address);
            let is_idle = line.has_flag("master") && line.slots.is_empty();
            if is_idle && !replaces_old_id && line.replicas(lines).next().is_none() {
                indexes.push(index);
                idle.push(line.clone());
            }
        }
        let zone = |line: &NodeLine| {
            let ours = ids.iter().position(|id| *id == line.id);
            let address = ours.map_or(line.address.clone(), |index| self.nodes[index].address());
            placement::zone(self.access.connect(&address))
        };
        Ok(indexes.into_iter().zip(placement::masters_for(&idle, lines, zone)?).collect())
    }

    fn wait_for_agreement(&self, progress: &Progress) -> anyhow::Result<()> {
        self.wait("every node to serve", || {
            self.nodes.iter().all(|node| {
                let client = self.access.connect(&node.address());
                client.and_then(|mut client| serves(&mut client)).unwrap_or(false)
            })
        })?;
        let mut pending = Vec::new();
        let started = Instant::now();
        let settled = wait_until(self.deadline, || {
            pending = self.source.readiness_problems();
            if started.elapsed() > REPORT_DELAY {
                progress.waiting(&format!("waiting for {}", pending.join(", ")));
            }
            pending.is_empty()
        });
        ensure!(settled, "gave up waiting for {}", pending.join(", "));
        let signatures: BTreeSet<String> =
            self.nodes.iter().map(|node| self.signature(node)).collect::<anyhow::Result<_>>()?;
        ensure!(signatures.len() == 1, "the nodes disagree about slots: try again");
        Ok(())
    }

    /// Retries a command while the sentinels are not ready for it: they may still be electing a
    /// leader.
    fn call_with_retry(&self, node: &NodeAddress, command: &[String]) -> anyhow::Result<()> {
        let words: Vec<&str> = command.iter().map(String::as_str).collect();
        let mut reply = Ok(());
        wait_until(self.deadline, || {
            reply = self
                .access
                .connect_with_timeout(&node.address(), CHANGE_TIMEOUT)
                .and_then(|mut client| client.call(&words))
                .map(drop);
            !matches!(&reply, Err(ClientError::ErrorReply(_, text)) if is_temporary(text))
        });
        reply.with_context(|| format!("{} on {}", words[..2].join(" "), node.address()))
    }

    /// The topology as this node shows it.
    fn view(&self, node: &NodeAddress) -> anyhow::Result<Vec<NodeLine>> {
        let mut client = self.access.connect(&node.address())?;
        Ok(cluster_nodes::parse(&client.text(&["CLUSTER", "NODES"])?))
    }

    fn id(&self, node: &NodeAddress) -> anyhow::Result<String> {
        let mut client = self.access.connect(&node.address())?;
        let mut reply = Ok(String::new());
        wait_until(self.deadline, || {
            reply = client.text(&["CLUSTER", "MYID"]);
            !matches!(&reply, Err(ClientError::ErrorReply(_, text)) if is_temporary(text))
        });
        Ok(reply?)
    }

    /// A canonical form of slot ownership, equal on nodes that agree.
    fn signature(&self, node: &NodeAddress) -> anyhow::Result<String> {
        let lines = self.view(node)?;
        let owning = lines.iter().filter(|line| !line.slots.is_empty());
        let mut owners: Vec<String> =
            owning.map(|line| format!("{}{:?}", line.id, line.slots)).collect();
        owners.sort();
        Ok(owners.join(","))
    }

    fn wait(&self, what: &str, condition: impl FnMut() -> bool) -> anyhow::Result<()> {
        ensure!(wait_until(self.deadline, condition), "gave up waiting for {what}");
        Ok(())
    }
}

/// Returns the address of a slot owner whose keys are lost: it and all its replicas were replaced
/// by new nodes at the same addresses. `running` maps node IDs to addresses.
fn lost_master<'l>(running: &BTreeMap<String, String>, lines: &'l [NodeLine]) -> Option<&'l str> {
    let is_gone = |line: &NodeLine| {
        !running.contains_key(&line.id) && running.values().any(|address| *address == line.address)
    };
    let lost = lines
        .iter()
        .find(|line| !line.slots.is_empty() && is_gone(line) && line.replicas(lines).all(&is_gone));
    lost.map(|line| line.address.as_str())
}

/// Whether an error reply is retryable.
pub(super) fn is_temporary(text: &str) -> bool {
    use ErrorCode::{Busy, ClusterDown, Loading, NoQuorum, TryAgain};
    matches!(ErrorCode::of(text), TryAgain | ClusterDown | Loading | NoQuorum | Busy)
        // A node that has just started replies before its sentinels know it.
        || KnownError::UnknownNode.matches(text)
        // Slow disks delay a node's start and the first election.
        || KnownError::Starting.matches(text)
}

/// Whether the node reports `cluster_state:ok` and, if it is a replica, its link is up.
pub(super) fn serves(client: &mut Client) -> Result<bool, ClientError> {
    let is_state_ok = client.text(&["CLUSTER", "INFO"])?.contains("cluster_state:ok");
    let replication = client.text(&["INFO", "replication"])?;
    let linked =
        !replication.contains("role:slave") || replication.contains("master_link_status:up");
    Ok(is_state_ok && linked)
}

/// Returns the slots of master `index` in an even split across `masters`.
pub fn slot_share(index: usize, masters: usize) -> impl Iterator<Item = u16> {
    let slots = usize::from(Slot::COUNT);
    let bound = move |index: usize| u16::try_from(slots * index / masters).unwrap_or(Slot::COUNT);
    bound(index)..bound(index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_lost_with_their_last_copy() {
        let lines = cluster_nodes::parse(
            "old-1 h:1@1 master,fail - 0 0 1 disconnected 0-8191\nold-2 h:2@1 slave,fail old-1 0 0 1 disconnected\n\
             b h:3@1 master - 0 0 2 connected 8192-16383\nnew-1 h:1@1 master - 0 0 0 connected\n",
        );
        let lost = |ids: [&str; 3]| {
            let running =
                ids.iter().zip(1..).map(|(id, port)| ((*id).to_owned(), format!("h:{port}")));
            lost_master(&running.collect(), &lines).map(str::to_owned)
        };
        assert_eq!(lost(["new-1", "new-2", "b"]).as_deref(), Some("h:1"));
        assert_eq!(lost(["new-1", "old-2", "b"]), None, "a replica has them");
        assert_eq!(lost(["old-1", "new-2", "b"]), None, "the master has them");
    }

    #[test]
    fn shares_cover_every_slot_once() {
        for masters in [1, 3, 5, 1000] {
            let all: Vec<u16> = (0..masters).flat_map(|index| slot_share(index, masters)).collect();
            assert_eq!(all, (0..Slot::COUNT).collect::<Vec<_>>(), "{masters} masters");
        }
    }

    #[test]
    fn numbers_become_ranges() {
        assert_eq!(to_ranges([1, 2, 3, 7, 9, 10].into_iter()), [(1, 3), (7, 7), (9, 10)]);
        assert_eq!(to_ranges([].into_iter()), []);
    }

    #[test]
    fn addresses_are_parsed() {
        let read = |text: &str| {
            text.parse().map(|parsed: NodeAddress| (parsed.host.clone(), parsed.address()))
        };
        assert_eq!(read("node1:7000"), Ok(("node1".to_owned(), "node1:7000".to_owned())));
        assert_eq!(read("[::1]:7000"), Ok(("::1".to_owned(), "[::1]:7000".to_owned())));
        for bad in ["", "node1", ":7000", "node1:0", "node1:x", "node1:65536"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_transient_errors_are_retried() {
        assert!(is_temporary("CLUSTERDOWN no leader"));
        assert!(is_temporary("ERR Unknown node bedc9bbd0665f46e93047878574b1285b3d3596a"));
        assert!(!is_temporary("ERR Slot 0 is already busy"));
    }
}
