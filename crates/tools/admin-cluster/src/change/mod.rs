//! Changes to a running cluster: slot assignment, membership, failover and upgrades.
//!
//! Every command first builds a plan, prints it, and then executes it.

pub(crate) mod batch;
mod execute;
mod group;
mod plan;
mod replace;
mod risk;
mod settings;
mod stall;
mod weigh;

use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde::Serialize;
use slotward_admin_client::access::{Access, Shard};
use slotward_admin_client::client::is_known;
use slotward_admin_client::output::{note, print_line};
use slotward_admin_client::progress::Progress;
use slotward_admin_client::stop;
use slotward_resp::KnownError;
use slotward_resp::info::field;
use slotward_topology::cluster_nodes::NodeLine;
use slotward_topology::rebalance::Owner;
use slotward_types::Slot;

use super::capacity::{self, DoesNotFit, PlannedMove};
use super::form::NodeAddress;
use super::placement;
use super::recover::guard::{self, LOST_DIR_ADVICE};
use super::status::{NodeReport, SentinelOptions};
use execute::{Executor, Scope};
use plan::{Step, masters};
use replace::Member;
pub use replace::{Replace, replace};
use risk::RiskCheck;
pub use settings::{Config, config};
use weigh::Measure;

/// Options shared by these commands.
#[derive(Debug, Clone, Args)]
pub(crate) struct ChangeOptions {
    /// Print the plan without executing it
    #[arg(long)]
    dry_run: bool,
    /// Print the plan as JSON
    #[arg(long)]
    json: bool,
    /// Overall timeout in seconds; by default, the command runs while it makes progress
    #[arg(long)]
    timeout_s: Option<u64>,
    /// Give up after this many seconds without progress
    #[arg(long, default_value_t = 30)]
    stall_timeout_s: u64,
}

/// Options of the commands that can change what the cluster survives.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct RiskOptions {
    /// Go ahead although this would survive fewer failures: a shard's name, the address of one of its
    /// nodes, or `sentinels`; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    accept_risk: Vec<String>,
    #[command(flatten)]
    sentinels: SentinelOptions,
}

impl RiskOptions {
    fn checker<'a>(&'a self, access: &'a Access) -> RiskCheck<'a> {
        RiskCheck { access, sentinels: &self.sentinels, accepted: &self.accept_risk }
    }
}

/// Options that control slot balancing.
#[derive(Debug, Clone, Args)]
pub(crate) struct BalanceOptions {
    /// The metric to balance across masters
    #[arg(long, value_enum, default_value_t = Measure::Slots)]
    by: Measure,
    /// Load sampling period in seconds
    #[arg(long, default_value_t = 10)]
    observe_s: u64,
    /// Move slots even if their target then evicts keys to stay within maxmemory
    #[arg(long)]
    allow_eviction: bool,
}

/// The options of `rebalance`.
#[derive(Debug, Clone, Args)]
pub struct Rebalance {
    #[command(flatten)]
    common: ChangeOptions,
    #[command(flatten)]
    risks: RiskOptions,
    #[command(flatten)]
    sharing: BalanceOptions,
    /// A master's relative weight (default 1); 0 drains all its slots; may be repeated
    #[arg(long = "weight", value_name = "NODE=WEIGHT")]
    weights: Vec<Weight>,
    /// Do nothing if every master is within this percentage of its share
    #[arg(long, default_value_t = 2.0)]
    threshold: f64,
}

/// The options of `reshard`.
#[derive(Debug, Clone, Args)]
pub struct Reshard {
    #[command(flatten)]
    common: ChangeOptions,
    #[command(flatten)]
    risks: RiskOptions,
    /// The target master: HOST:PORT or a node ID prefix
    #[arg(long, value_name = "NODE")]
    to: String,
    /// Number of slots to move
    #[arg(
        long,
        value_name = "COUNT",
        conflicts_with = "ranges",
        required_unless_present = "ranges"
    )]
    slots: Option<usize>,
    /// Source masters; defaults to all others, proportionally
    #[arg(long, value_name = "NODE", value_delimiter = ',', conflicts_with = "ranges")]
    from: Vec<String>,
    /// Slots to move, e.g. 0-99,200
    #[arg(long, value_name = "RANGES", value_delimiter = ',')]
    ranges: Vec<Range>,
    /// Move slots even if their target then evicts keys to stay within maxmemory
    #[arg(long)]
    allow_eviction: bool,
}

/// The options of `add`.
#[derive(Debug, Clone, Args)]
pub struct Add {
    #[command(flatten)]
    common: ChangeOptions,
    #[command(flatten)]
    risks: RiskOptions,
    #[command(flatten)]
    sharing: BalanceOptions,
    /// Address at which the others reach the new node or sentinel; it must be running and empty
    #[arg(value_name = "HOST:PORT")]
    node: NodeAddress,
    /// Add it as a master and give it its share of the slots
    #[arg(long)]
    master: bool,
    /// With --master: an empty node that becomes its replica before the slots move; may be repeated
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', requires = "master")]
    with_replica: Vec<NodeAddress>,
    /// Add it as a replica of this master; defaults to one with few replicas in another zone
    #[arg(long, value_name = "NODE", conflicts_with = "master")]
    replica_of: Option<String>,
}

/// The options of `remove`.
#[derive(Debug, Clone, Args)]
pub struct Remove {
    #[command(flatten)]
    common: ChangeOptions,
    #[command(flatten)]
    risks: RiskOptions,
    #[command(flatten)]
    sharing: BalanceOptions,
    /// The node or sentinel: HOST:PORT or an ID prefix; a master's slots are first moved to the others
    node: String,
    /// Succeed if the node is not in the cluster
    #[arg(long)]
    if_exists: bool,
}

/// The options of `failover`.
#[derive(Debug, Clone, Args)]
pub struct Failover {
    #[command(flatten)]
    common: ChangeOptions,
    /// The replica that takes over, or the master that hands over to its best replica
    node: String,
}

/// The options of `upgrade`.
#[derive(Debug, Clone, Args)]
pub struct Upgrade {
    #[command(flatten)]
    common: ChangeOptions,
    /// Shell command that restarts a node on the new version; {node}, {host} and {port} are
    /// substituted
    #[arg(long)]
    command: String,
    /// Also restart masters without replicas; their slots are unavailable meanwhile
    #[arg(long)]
    allow_outage: bool,
}

/// `NODE=WEIGHT`
#[derive(Debug, Clone)]
struct Weight(String, f64);

impl FromStr for Weight {
    type Err = String;

    fn from_str(text: &str) -> Result<Weight, String> {
        let parts =
            text.rsplit_once('=').and_then(|(node, weight)| Some((node, weight.parse().ok()?)));
        match parts {
            Some((node, weight)) if (0.0..1e9).contains(&weight) => {
                Ok(Weight(node.to_owned(), weight))
            }
            _ => Err(format!("'{text}' is not NODE=WEIGHT")),
        }
    }
}

/// `FIRST-LAST`, or one slot
#[derive(Debug, Clone, Copy)]
struct Range(u16, u16);

impl FromStr for Range {
    type Err = String;

    fn from_str(text: &str) -> Result<Range, String> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (first.parse(), last.parse()) {
            (Ok(first), Ok(last)) if first <= last && last < Slot::COUNT => Ok(Range(first, last)),
            _ => Err(format!("'{text}' is not a slot range (0 to {})", Slot::COUNT - 1)),
        }
    }
}

/// A planned change.
#[derive(Debug, Serialize)]
struct Plan {
    steps: Vec<Step>,
    /// Per-master load, if slots are rebalanced.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    shares: Vec<Share>,
    #[serde(skip_serializing_if = "str::is_empty")]
    unit: &'static str,
    #[serde(skip)]
    allow_eviction: bool,
    /// Whether the steps may name sentinels, or nodes outside cluster mode.
    #[serde(skip)]
    uses_status: bool,
}

/// A master's load before and after the change.
#[derive(Debug, Serialize)]
struct Share {
    node: String,
    before: f64,
    after: f64,
}

impl From<Vec<Step>> for Plan {
    fn from(steps: Vec<Step>) -> Plan {
        Plan { steps, shares: Vec::new(), unit: "", allow_eviction: false, uses_status: false }
    }
}

impl Plan {
    fn for_members(steps: Vec<Step>) -> Plan {
        Plan { uses_status: true, ..steps.into() }
    }

    fn check_memory(&self, access: &Access) -> anyhow::Result<()> {
        let mut moves = Vec::new();
        for step in &self.steps {
            if let Step::Move { from, to, slots } = step {
                let planned = |range: &(u16, u16)| PlannedMove {
                    from: from.clone(),
                    to: to.clone(),
                    range: *range,
                };
                moves.extend(slots.iter().map(planned));
            }
        }
        capacity::check(access, &moves, self.allow_eviction)
    }
}

/// Finds a node by address or ID prefix.
fn find_node<'l>(lines: &'l [NodeLine], name: &str) -> anyhow::Result<&'l NodeLine> {
    let mut named = lines.iter().filter(|line| line.has_address(name) || line.id.starts_with(name));
    match (named.next(), named.next()) {
        (Some(line), None) if !name.is_empty() => Ok(line),
        (Some(_), Some(_)) => bail!("'{name}' matches several nodes"),
        _ => bail!("there is no node '{name}' in the cluster"),
    }
}

/// Whether `name` is a full address or ID that is not in the cluster.
fn is_gone(lines: &[NodeLine], name: &str) -> bool {
    let is_id = name.len() == 40 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_full_name = is_id || name.parse::<NodeAddress>().is_ok();
    is_full_name && lines.iter().all(|line| !line.has_address(name) && line.id != name)
}

fn owners(lines: &[NodeLine]) -> Vec<Owner> {
    masters(lines).map(Owner::new).collect()
}

/// Returns a function that queries a node's zone.
fn zone(access: &Access) -> impl Fn(&NodeLine) -> String {
    |line| placement::zone(access.connect(&line.address))
}

impl BalanceOptions {
    /// Plans a rebalance and computes the resulting loads.
    fn plan_balance(
        &self,
        access: &Access,
        lines: &[NodeLine],
        mut owners: Vec<Owner>,
        tolerance: f64,
    ) -> anyhow::Result<Plan> {
        let sample_period = Duration::from_secs(self.observe_s);
        let loads = weigh::slot_loads(self.by, access, lines, sample_period)?;
        let before: Vec<f64> = owners.iter().map(|owner| owner.load(&loads)).collect();
        let mut steps = plan::balance(&mut owners, &loads, tolerance)?;
        plan::sync_before_slots(lines, &mut steps);
        let share = |(owner, before): (&Owner, f64)| Share {
            node: owner.address.clone(),
            before,
            after: owner.load(&loads),
        };
        let shares = owners.iter().zip(before).map(share).collect();
        Ok(Plan {
            shares,
            unit: self.by.unit(),
            allow_eviction: self.allow_eviction,
            ..steps.into()
        })
    }
}

impl ChangeOptions {
    /// The end of `--timeout-s`, counted from now.
    fn deadline(&self) -> Option<Instant> {
        Instant::now().checked_add(Duration::from_secs(self.timeout_s?))
    }

    fn print(&self, plan: &Plan) -> anyhow::Result<()> {
        if self.json {
            return print_line(&serde_json::to_string(plan)?);
        }
        for Share { node, before, after } in &plan.shares {
            print_line(&format!("{node}: {before:.0} {} -> {after:.0}", plan.unit))?;
        }
        plan.steps.iter().try_for_each(|step| print_line(&step.to_string()))
    }

    /// Prints the plan and executes it.
    fn run(&self, access: &Access, risks: &RiskOptions, plan: &Plan) -> anyhow::Result<()> {
        self.print(plan)?;
        let is_harmless =
            |step: &Step| matches!(step, Step::TakeOver { .. } | Step::Restart { .. });
        if !plan.steps.iter().all(is_harmless) {
            risks.checker(access).check(&[], &plan.steps)?;
        }
        let mut is_checked = match plan.check_memory(access) {
            Err(error) if error.is::<DoesNotFit>() => return Err(error),
            // A node that has yet to join may not be running.
            outcome => outcome.is_ok(),
        };
        if self.dry_run {
            return Ok(());
        }
        let progress = Progress::new("Cluster", execute::progress_units(&plan.steps));
        let deadline = self.deadline();
        let stall_timeout = Duration::from_secs(self.stall_timeout_s);
        let mut executor = Executor {
            access: access.clone(),
            sentinels: &risks.sentinels,
            uses_status: plan.uses_status,
            deadline,
            stall_timeout,
            progress: &progress,
        };
        if !plan.steps.is_empty() {
            executor.skip_dead_seeds()?;
        }
        let is_sync = |step: &Step| matches!(step, Step::Sync { .. });
        let after_syncs = plan.steps.iter().rposition(is_sync).map(|index| index + 1);
        for (index, step) in plan.steps.iter().enumerate() {
            // A sync can take hours, and only now do the sentinels know all about the new nodes.
            if after_syncs == Some(index) {
                let checker = risks.checker(&executor.access);
                let (done, rest) = plan.steps.split_at(index);
                checker.check_midway(done, rest, stall_timeout)?;
            }
            if matches!(step, Step::Move { .. }) && !std::mem::replace(&mut is_checked, true) {
                executor.check_memory(plan)?;
            }
            executor.execute_step(step)?;
        }
        if !plan.steps.is_empty() {
            let subjects: Vec<&str> = plan.steps.iter().filter_map(Step::subject).collect();
            executor
                .wait_until_serving(Scope::Masters, &subjects)
                .context("all steps are done, but the cluster is not healthy")?;
            executor.persist_moved(&plan.steps)?;
        }
        progress.finish(if plan.steps.is_empty() { "Nothing to do." } else { "Done." });
        Ok(())
    }
}

/// Gives every master its share of the slots.
pub fn rebalance(access: &Access, options: &Rebalance) -> anyhow::Result<()> {
    stop::listen()?;
    let Rebalance { common, risks, sharing, weights, threshold } = options;
    let lines = access.nodes()?;
    let mut owners = owners(&lines);
    for Weight(name, weight) in weights {
        let node = find_node(&lines, name)?;
        let owner = owners.iter_mut().find(|owner| owner.address == node.address);
        owner.with_context(|| format!("{} is not a master", node.address))?.weight = *weight;
    }
    common.run(access, risks, &sharing.plan_balance(access, &lines, owners, threshold / 100.0)?)
}

/// Moves slots to a master.
pub fn reshard(access: &Access, options: &Reshard) -> anyhow::Result<()> {
    stop::listen()?;
    let Reshard { common, risks, to, slots, from, ranges, allow_eviction } = options;
    let lines = access.nodes()?;
    let to = find_node(&lines, to)?;
    ensure!(to.has_flag("master"), "{} is not a master", to.address);
    let mut steps = match slots {
        Some(count) => {
            let mut sources = owners(&lines);
            sources.retain(|owner| owner.address != to.address);
            if !from.is_empty() {
                let named = from
                    .iter()
                    .map(|name| find_node(&lines, name))
                    .collect::<Result<Vec<_>, _>>()?;
                sources.retain(|owner| named.iter().any(|line| line.address == owner.address));
            }
            plan::move_count(&sources, &to.address, *count)?
        }
        None => {
            let mut slots: Vec<u16> =
                ranges.iter().flat_map(|Range(first, last)| *first..=*last).collect();
            slots.sort_unstable();
            slots.dedup();
            plan::move_slots(&owners(&lines), &to.address, &slots)?
        }
    };
    plan::sync_before_slots(&lines, &mut steps);
    common.run(access, risks, &Plan { allow_eviction: *allow_eviction, ..steps.into() })
}

/// Adds a node to the cluster.
pub fn add(access: &Access, options: &Add) -> anyhow::Result<()> {
    stop::listen()?;
    let Add { common, risks, sharing, node, master, with_replica, replica_of } = options;
    let node = node.address();
    if let Some(steps) = plan_outside_cluster(access, options, &node)? {
        return common.run(access, risks, &Plan::for_members(steps));
    }
    guard::refuse_lost_shard(access)?;
    let mut lines = access.nodes()?;
    let new_nodes: Vec<String> =
        [node.clone()].into_iter().chain(with_replica.iter().map(NodeAddress::address)).collect();
    for node in &new_nodes {
        require_region_port(access, access.connect_any()?.0, node)?;
    }
    let members = lines.iter().filter(|line| !line.has_flag("fail"));
    let members: Vec<String> = members.map(|line| line.address.clone()).collect();
    super::encrypted::check_new_nodes(access, &members, &new_nodes)?;
    let mut first_steps = Vec::new();
    let mut old_master = None;
    if let Some(old) = previous_node_id(access, &lines, &node)? {
        old_master = find_node(&lines, &old)?.master.clone();
        lines.retain(|line| line.id != old);
        first_steps.push(Step::Forget { node: old });
    }
    // The others may not have missed it yet.
    let is_alone =
        || access.connect(&node)?.text(&["CLUSTER", "NODES"]).map(|it| it.lines().count() == 1);
    if let Some(line) = lines.iter_mut().find(|line| line.address == node && line.slots.is_empty())
        && is_alone().is_ok_and(|is_alone| is_alone)
    {
        line.flags.push("fail".to_owned());
    }
    if !master {
        let master = replica_of.as_ref().or(old_master.as_ref());
        let master = master.map(|name| find_node(&lines, name)).transpose()?;
        first_steps.extend(plan::add_replica(&lines, &node, master, zone(access))?);
        return common.run(access, risks, &first_steps.into());
    }
    let mut owners = owners(&lines);
    owners.iter_mut().for_each(|owner| owner.can_receive = false);
    match owners.iter_mut().find(|owner| owner.address == node) {
        Some(owner) => owner.can_receive = true,
        None => owners.push(Owner {
            address: node.clone(),
            weight: 1.0,
            slots: Vec::new(),
            can_donate: false,
            can_receive: true,
        }),
    }
    let mut plan = sharing.plan_balance(access, &lines, owners, 0.0)?;
    let new_master = lines.iter().find(|line| line.address == node).cloned();
    if new_master.is_none() {
        first_steps.push(Step::Meet { node: node.clone() });
    }
    let new_master = new_master.unwrap_or_else(|| NodeLine::new_node(&node));
    for replica in &new_nodes[1..] {
        ensure!(*replica != node, "{node} cannot be its own replica");
        first_steps.extend(plan::add_replica(&lines, replica, Some(&new_master), zone(access))?);
    }
    let syncs = new_nodes[1..].iter().map(|replica| Step::Sync { node: replica.clone() });
    first_steps.extend(syncs.filter(|step| !plan.steps.contains(step)));
    plan.steps.splice(0..0, first_steps);
    common.run(access, risks, &plan)
}

/// Plans `add` for a sentinel, or for a node of a non-clustered group. Returns `None` for any other.
fn plan_outside_cluster(
    access: &Access,
    options: &Add,
    node: &str,
) -> anyhow::Result<Option<Vec<Step>>> {
    let sentinels = &options.risks.sentinels;
    if options.master {
        return Ok(None);
    }
    if let Ok(identity) = sentinels.identify(access, node) {
        let report = sentinels.managed_report(access)?;
        return Ok(Some(vec![replace::admit(&report, node, identity.group.as_deref())?]));
    }
    if !access.nodes().is_err_and(|error| is_known(&error, KnownError::ClusterDisabled)) {
        return Ok(None);
    }
    let report = sentinels.managed_report(access)?;
    let names = options.replica_of.as_ref().map_or(access.seeds(), std::slice::from_ref);
    let is_named = |member: &NodeReport| {
        names.iter().any(|name| member.has_address(name) || member.id.starts_with(name))
    };
    let is_only = report.shards.len() == 1 && options.replica_of.is_none();
    let group = report.shards.iter().find(|shard| is_only || shard.members.iter().any(is_named));
    let group = group.context("name a member of the group with --replica-of")?.name.clone();
    let node = node.to_owned();
    Ok(Some(vec![Step::Attend { node: node.clone(), group }, Step::Sync { node }]))
}

/// Fails if the cluster has a second region that the node at `address` could not reach as a master.
pub(super) fn require_region_port(
    access: &Access,
    mut member: slotward_admin_client::client::Client,
    address: &str,
) -> anyhow::Result<()> {
    let info = member.text(&["INFO", "regions"]).unwrap_or_default();
    if field(&info, "region_role").is_none_or(|role| role == "none") {
        return Ok(());
    }
    // The join step waits for an unreachable node, and reports it.
    let reply =
        access.connect(address).and_then(|mut node| node.call(&["CONFIG", "GET", "region-port"]));
    let Ok(reply) = reply else { return Ok(()) };
    let port = reply.as_array().and_then(|pair| pair.get(1)?.as_str());
    ensure!(
        port.is_some_and(|port| port != "0"),
        "{address} has no region-port, which every node of a cluster with regions needs"
    );
    Ok(())
}

/// Returns the previous node ID at this address, if the node there has lost its data directory and
/// with it that ID.
fn previous_node_id(
    access: &Access,
    lines: &[NodeLine],
    address: &str,
) -> anyhow::Result<Option<String>> {
    let Some(known) = lines.iter().find(|line| line.address == address) else { return Ok(None) };
    // An unreachable node is presumed to be the old one.
    let Ok(id) = access.connect(address).and_then(|mut node| node.text(&["CLUSTER", "MYID"]))
    else {
        return Ok(None);
    };
    if id == known.id || lines.iter().any(|line| line.id == id) {
        return Ok(None);
    }
    ensure!(
        known.slots.is_empty(),
        "{address} has lost its data directory, and no replica has taken over its slots. {LOST_DIR_ADVICE}"
    );
    Ok(Some(known.id.clone()))
}

/// Removes a node from the cluster.
pub fn remove(access: &Access, options: &Remove) -> anyhow::Result<()> {
    stop::listen()?;
    let Remove { common, risks, sharing, node, if_exists } = options;
    let report = risks.sentinels.any_report(access).unwrap_or_default();
    let member = if report.sentinels.is_empty() { None } else { Member::find(&report, node)? };
    if let Some(member) = member.filter(|member| !member.is_cluster_node(&report)) {
        return common.run(
            access,
            risks,
            &Plan::for_members(replace::remove(access, &report, member)?),
        );
    }
    let lines = match access.nodes() {
        Err(error)
            if is_known(&error, KnownError::ClusterDisabled) && !report.sentinels.is_empty() =>
        {
            ensure!(*if_exists, "{node} is not a member of a group, nor a sentinel");
            return common.run(access, risks, &Plan::from(Vec::new()));
        }
        lines => lines?,
    };
    if is_gone(&lines, node) {
        let has_left = execute::is_empty_and_alone(access, node);
        let members: Vec<&str> = lines.iter().map(|line| &*line.address).collect();
        ensure!(
            has_left || *if_exists,
            "{node} is not in the cluster, whose nodes are {}",
            members.join(", ")
        );
        // An earlier run may have ended before resetting the node itself.
        if has_left && !common.dry_run {
            execute::reset(access, node);
        }
        if !common.json {
            print_line(&format!("{node} is not in the cluster."))?;
        }
        return common.run(access, risks, &Plan::from(Vec::new()));
    }
    if guard::remove_lost_master(access, node, common.dry_run, common.json)? {
        return Ok(());
    }
    let node = find_node(&lines, node)?;
    let mut plan = Plan::from(Vec::new());
    if !node.slots.is_empty() {
        let mut owners = owners(&lines);
        for owner in &mut owners {
            let leaves = owner.address == node.address;
            owner.can_donate = leaves;
            owner.weight = if leaves { 0.0 } else { 1.0 };
        }
        plan = sharing.plan_balance(access, &lines, owners, 0.0)?;
    }
    plan.steps = plan::remove(&lines, node, plan.steps, zone(access))?;
    plan.steps
        .extend(report.node(&node.id).and_then(|node| replace::retire_embedded(&report, node)));
    common.run(access, risks, &plan)
}

/// Performs a manual failover.
pub fn failover(access: &Access, options: &Failover) -> anyhow::Result<()> {
    stop::listen()?;
    let Failover { common, node } = options;
    if !access.partial_topology()?.is_cluster {
        return group::failover(access, common, node);
    }
    let lines = access.nodes()?;
    let node = find_node(&lines, node)?;
    let (node, from) = match &node.master {
        Some(master) => (node.address.clone(), find_node(&lines, master)?.address.clone()),
        None => {
            let replicas = node.replicas(&lines).filter(|line| !line.has_flag("fail"));
            let replicas = replicas.map(|line| line.address.clone());
            let slots = node.slots.clone();
            let master = node.address.clone();
            let shard = Shard { slots, master, replicas: replicas.collect() };
            let best = access.best_source(&shard);
            ensure!(best != shard.master, "{best} has no replica that could take over");
            (best, shard.master)
        }
    };
    common.run(access, &RiskOptions::default(), &vec![Step::TakeOver { node, from }].into())
}

/// Performs a rolling restart of all nodes.
pub fn upgrade(access: &Access, options: &Upgrade) -> anyhow::Result<()> {
    stop::listen()?;
    let Upgrade { common, command, allow_outage } = options;
    let (lines, down): (Vec<NodeLine>, Vec<NodeLine>) =
        access.nodes()?.into_iter().partition(|line| execute::is_running(access, line));
    for line in down {
        ensure!(
            line.slots.is_empty(),
            "the master {} is down: start it, or wait for its failover",
            line.address
        );
        note(&format!(
            "Warning: {} is down and is left out. Upgrade it before it starts.",
            line.address
        ));
    }
    common.run(
        access,
        &RiskOptions::default(),
        &plan::upgrade(&lines, command, *allow_outage)?.into(),
    )
}
