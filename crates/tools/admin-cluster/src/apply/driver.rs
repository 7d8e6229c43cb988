//! Reads the status and performs the planned actions.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use slotward_admin_client::access::Access;
use slotward_admin_client::client::Client;
use slotward_admin_client::on_disk;
use slotward_admin_client::progress::Progress;
use slotward_resp::info::field;

use super::plan::{Action, next_action};
use super::slots::{self, Range};
use super::{DesiredState, Outcome, Refused, is_same_address, preview, transfer};
use crate::capacity::{self, DoesNotFit, PlannedMove};
use crate::change::batch::{BatchLimit, Moves};
use crate::change::require_region_port;
use crate::form::{FormationSpec, NodeAddress};
use crate::recover::guard;
use crate::status::{NodeReport, Report, SentinelOptions};

/// Short, because a stale DNS record makes a connection hang.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for an action with several steps. It is resumed in the next iteration.
const ACTION_TIMEOUT: Duration = Duration::from_secs(15);
const DISCARD_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the result of a memory check is reused. It may visit all keys of the sources.
const CHECK_LIFETIME: Duration = Duration::from_secs(30);

/// The last memory check.
struct MemoryCheck {
    moves: Vec<PlannedMove>,
    allow_eviction: bool,
    outcome: Result<(), DoesNotFit>,
    at: Instant,
}

/// A move whose outcome has not been seen yet.
struct RequestedMove {
    source_id: String,
    slot_count: usize,
    /// The source's moves before the request.
    earlier: Moves,
}

pub(crate) struct Driver {
    pub(crate) access: Access,
    sentinels: SentinelOptions,
    /// The address that returned the last status.
    contact: Option<String>,
    /// Whether slots have moved since the nodes last saved their data.
    has_moved: bool,
    memory_check: Option<MemoryCheck>,
    requested_move: Option<RequestedMove>,
    batch_limit: BatchLimit,
}

impl Driver {
    /// The seeds of `access` may be nodes or sentinels.
    pub(crate) fn new(access: Access, sentinels: SentinelOptions) -> Driver {
        Driver {
            access,
            sentinels,
            contact: None,
            has_moved: false,
            memory_check: None,
            requested_move: None,
            batch_limit: BatchLimit::default(),
        }
    }

    /// Returns the current status.
    pub(crate) fn observe(&mut self) -> anyhow::Result<Report> {
        let source = self.sentinels.source(&self.access);
        let quick = source.with_addresses(self.contact.as_slice()).report(TIMEOUT).ok();
        let is_current = |report: &Report| {
            !report.shards.is_empty() && report.has_sentinels() && report.quorum_problem().is_none()
        };
        let mut report = match quick.filter(is_current) {
            Some(report) => report,
            None => {
                self.contact = None;
                let (report, contact) = source.newest_with_address(TIMEOUT)?;
                self.contact = Some(contact);
                report
            }
        };
        report.shards.retain(|shard| !shard.members.is_empty());
        let members = report.shards.iter_mut().flat_map(|shard| &mut shard.members);
        for node in members.chain(&mut report.unassigned) {
            node.address = node.endpoint(self.access.uses_tls());
        }
        if !report.nodes().any(|node| self.is_seed(&node.address)) {
            // A stale DNS record may have led to another cluster.
            self.contact = None;
        }
        Ok(report)
    }

    fn is_seed(&self, address: &str) -> bool {
        self.access.seeds().iter().any(|seed| is_same_address(seed, address))
    }

    /// Performs the next action.
    pub(crate) fn step(
        &mut self,
        report: &Report,
        desired: &DesiredState,
    ) -> anyhow::Result<Outcome> {
        let action = next_action(report, desired);
        if self.has_moved && matches!(action, None | Some(Action::Reset(_))) {
            let masters = report.shards.iter().map(|shard| shard.members[0].address.clone());
            let access = self.access.with_seeds(masters.collect());
            self.has_moved = false;
            on_disk::persist_until(
                &access,
                &access.topology()?.shards,
                Some(Instant::now() + ACTION_TIMEOUT),
            )?;
            return Ok(Outcome::Waiting("the moved keys are being saved".to_owned()));
        }
        let Some(action) = action else { return Ok(Outcome::Converged) };
        match &action {
            Action::Wait(why) | Action::Blocked(why) => return Ok(Outcome::Waiting(why.clone())),
            Action::Refuse(why) => bail!(Refused(why.clone())),
            Action::Form(masters) => self.form(desired, *masters)?,
            Action::Rebuild => {
                let access = self.access.with_seeds(desired.nodes.clone());
                guard::rebuild_if_behind(&access, Instant::now() + ACTION_TIMEOUT, false)?;
            }
            Action::Meet(address) => self.meet(report, desired, address)?,
            Action::Follow { node, master } => {
                self.call(node, &["CLUSTER", "REPLICATE", &master.id])?
            }
            Action::Move { from, to, range } => {
                self.check_memory(report, desired)?;
                return self.start_move(report, from, to, *range).map(Outcome::Changed);
            }
            Action::Migrate { from, to, slot } => transfer::migrate(
                &self.access,
                self.connect(from)?,
                (to, self.connect(to)?),
                *slot,
            )?,
            Action::HandOver { to } => self.hand_over(to)?,
            Action::Reset(node) => self.call(node, &["CLUSTER", "RESET"])?,
            Action::Forget(node) => {
                let container = if node.met { "CLUSTER" } else { "SLOTWARD" };
                self.connect_any(report)?.call(&[container, "FORGET", &node.id])?;
            }
            Action::SetVoter(address, is_voter) => {
                self.call_sentinel(
                    address,
                    &["SENTINEL", "SLOTWARD-VOTER", if *is_voter { "YES" } else { "NO" }],
                )?;
            }
            Action::ForgetSentinels(leader) => {
                let shard = report.shards.first().context("there is no shard yet")?;
                self.call_sentinel(leader, &["SENTINEL", "RESET", &shard.name])?;
            }
        }
        Ok(Outcome::Changed(action.to_string()))
    }

    /// Starts to move the range, or a part of it if moves have failed. Returns a description.
    fn start_move(
        &mut self,
        report: &Report,
        from: &NodeReport,
        to: &NodeReport,
        range: Range,
    ) -> anyhow::Result<String> {
        let mut client = self.connect(from)?;
        let moves = Moves(client.call(Moves::COMMAND)?);
        let mut note = String::new();
        if let Some(last) = self.requested_move.take().filter(|last| last.source_id == from.id) {
            match moves.failure_since(&last.earlier) {
                Some(why) => {
                    self.batch_limit.on_failure(last.slot_count);
                    let why = if why.is_empty() { "it was cancelled" } else { why };
                    note = format!(", after a failed move: {why}");
                }
                None => self.batch_limit.on_success(),
            }
        }
        let target = report.shards.iter().find(|shard| shard.members[0].id == to.id);
        let slot_count = self.batch_limit.apply(slots::len(range));
        let range = slots::shorten(range, slot_count, target.map_or(&[], |shard| &shard.slots));
        let first = range.0.to_string();
        let last = range.1.to_string();
        client.call(&["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &first, &last, "NODE", &to.id])?;
        self.requested_move =
            Some(RequestedMove { source_id: from.id.clone(), slot_count, earlier: moves });
        self.has_moved = true;
        Ok(format!("{}{note}", Action::Move { from: from.clone(), to: to.clone(), range }))
    }

    /// Checks that all remaining moves fit, so that a change is refused before its first one.
    pub(super) fn check_memory(
        &mut self,
        report: &Report,
        desired: &DesiredState,
    ) -> anyhow::Result<()> {
        let moves = preview::moves(report.clone(), desired);
        let allow_eviction = desired.allow_eviction;
        if let Some(last) = &self.memory_check
            && last.at.elapsed() < CHECK_LIFETIME
            && last.allow_eviction == allow_eviction
            && last.moves.ends_with(&moves)
            && (last.outcome.is_ok() || last.moves == moves)
        {
            return Ok(last.outcome.clone()?);
        }
        let outcome = match capacity::check(&self.access, &moves, allow_eviction) {
            Ok(()) => Ok(()),
            Err(error) => Err(error.downcast::<DoesNotFit>()?),
        };
        let check = MemoryCheck { moves, allow_eviction, outcome, at: Instant::now() };
        Ok(self.memory_check.insert(check).outcome.clone()?)
    }

    /// Promotes a replica without losing writes.
    pub(crate) fn hand_over(&self, to: &NodeReport) -> anyhow::Result<()> {
        self.call(to, if to.met { &["CLUSTER", "FAILOVER"] } else { &["SLOTWARD", "HANDOVER"] })
    }

    /// Sends a command to a sentinel, after checking that its name leads to it.
    pub(crate) fn call_sentinel(&self, address: &str, command: &[&str]) -> anyhow::Result<()> {
        let mut client = self.sentinels.connect(&self.access, address)?;
        let status: serde_json::Value =
            serde_json::from_str(&client.text(&["SENTINEL", "SLOTWARD-STATUS"])?)?;
        ensure!(status["me"] == address, "{address} leads to the sentinel {}", status["me"]);
        Ok(client.call(command).map(drop)?)
    }

    fn call(&self, node: &NodeReport, command: &[&str]) -> anyhow::Result<()> {
        Ok(self.connect(node)?.call(command).map(drop)?)
    }

    /// Connects to a node. In a cluster, also checks that its name leads to it.
    fn connect(&self, node: &NodeReport) -> anyhow::Result<Client> {
        let mut client = self.access.connect_with_timeout(&node.address, TIMEOUT)?;
        let is_same = !node.met || client.text(&["CLUSTER", "MYID"])? == node.id;
        ensure!(is_same, "{} leads to another node", node.address);
        Ok(client)
    }

    /// Connects to a running node, preferably a listed member.
    pub(super) fn connect_any(&self, report: &Report) -> anyhow::Result<Client> {
        let mut nodes = Vec::from_iter(report.nodes().filter(|node| node.is_online()));
        nodes.sort_by_key(|node| {
            (node.role.is_empty(), node.dns_stale, !self.is_seed(&node.address))
        });
        let none = Err(anyhow!("no node is running"));
        nodes
            .into_iter()
            .take(3)
            .fold(none, |client, node| client.or_else(|_| self.connect(node)))
            .context("the addresses that nodes announce must be reachable from here")
    }

    fn form(&self, desired: &DesiredState, masters: usize) -> anyhow::Result<()> {
        for address in &desired.nodes {
            self.access.connect_with_timeout(address, TIMEOUT)?;
        }
        let nodes: Result<Vec<NodeAddress>, String> =
            desired.nodes.iter().map(|node| node.parse()).collect();
        let nodes = &nodes.map_err(anyhow::Error::msg)?;
        let access = &self.access;
        let source = &self.sentinels.source_or(access, desired.nodes.clone());
        let deadline = Instant::now() + ACTION_TIMEOUT;
        FormationSpec { access, nodes, source, masters, deadline }
            .run(&Progress::new("Cluster", crate::form::STEPS))
    }

    fn meet(&self, report: &Report, desired: &DesiredState, address: &str) -> anyhow::Result<()> {
        let mut client = self.access.connect_with_timeout(address, TIMEOUT)?;
        let id = client.text(&["CLUSTER", "MYID"])?;
        let known = report.nodes().find(|node| node.id == id);
        if let Some(NodeReport { address: announced, .. }) = known {
            ensure!(
                is_same_address(announced, address),
                "{address} leads to the node {announced}: list announced addresses"
            );
        } else {
            let info = client.text(&["CLUSTER", "INFO"])?;
            ensure!(
                field(&info, "cluster_known_nodes") == Some("1"),
                "{address} belongs to another cluster"
            );
        }
        if let Ok(member) = self.connect_any(report) {
            require_region_port(&self.access, member, address)
                .map_err(|error| Refused(error.to_string()))?;
        }
        let is_in_shard = known.is_some_and(|node| !node.role.is_empty());
        let info = client.text(&["INFO", "persistence", "keyspace"])?;
        ensure!(field(&info, "loading") == Some("0"), "{address} is loading its data");
        if !is_in_shard && info.contains(":keys=") {
            let why = format!(
                "{address} has keys and cannot join. --discard-stale-keys moves them to a rollback file"
            );
            ensure!(desired.discard_stale_keys, Refused(why));
            ensure!(
                known.is_some(),
                "{address} has keys, and has not registered with the sentinels"
            );
            self.access
                .connect_with_timeout(address, DISCARD_TIMEOUT)?
                .call(&["SLOTWARD", "DISCARD"])?;
        }
        // A node that lost its directory cannot join while its old identity has the address.
        let is_predecessor = |node: &&NodeReport| {
            known.is_none() && !node.is_online() && is_same_address(&node.address, address)
        };
        if let Some(old) = report.nodes().find(is_predecessor) {
            self.connect_any(report)?.call(&["CLUSTER", "FORGET", &old.id])?;
        }
        let NodeAddress { host, port } = address.parse().map_err(anyhow::Error::msg)?;
        self.connect_any(report)?.call(&["CLUSTER", "MEET", &host, &port.to_string()])?;
        Ok(())
    }
}
