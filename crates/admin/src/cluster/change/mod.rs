//! Changes to a running cluster: who has which slots, who is in it, who is master, which version runs.
//!
//! Every command makes a [plan](plan) first, shows it, and then [carries it out](conduct).

mod conduct;
mod plan;
mod settings;
mod stall;
mod weigh;

use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde::Serialize;
use slotward_topology::cluster_nodes::NodeLine;
use slotward_topology::rebalance::Owner;
use slotward_types::Slot;

use super::form::Place;
use super::placement;
use super::progress::Progress;
use super::recover::guard::{self, LOST_FOLDER};
use super::say;
use crate::access::{Access, Shard};
use crate::stop;
use conduct::Conductor;
use plan::{Step, masters};
pub(crate) use settings::{Config, config};
use weigh::Measure;

/// What all these commands take.
#[derive(Debug, Clone, Args)]
pub(crate) struct Common {
    /// Show what would be done, and do nothing
    #[arg(long)]
    dry_run: bool,
    /// Print the plan as JSON
    #[arg(long)]
    json: bool,
    /// Give up after so many seconds
    #[arg(long, default_value_t = 3600)]
    timeout_s: u64,
    /// Give up after so many seconds without progress
    #[arg(long, default_value_t = 30)]
    stall_timeout_s: u64,
}

/// By what slots are shared out.
#[derive(Debug, Clone, Args)]
pub(crate) struct Sharing {
    /// What the masters get equal shares of
    #[arg(long, value_enum, default_value_t = Measure::Slots)]
    by: Measure,
    /// For how many seconds the load is observed
    #[arg(long, default_value_t = 10)]
    observe_s: u64,
}

/// The options of `rebalance`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Rebalance {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    sharing: Sharing,
    /// A master's share beside the others' 1; 0 takes all its slots away; may be repeated
    #[arg(long = "weight", value_name = "NODE=WEIGHT")]
    weights: Vec<Weight>,
    /// Do nothing if no master is off its share by more percent
    #[arg(long, default_value_t = 2.0)]
    threshold: f64,
}

/// The options of `reshard`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Reshard {
    #[command(flatten)]
    common: Common,
    /// The master that gets them, HOST:PORT or the beginning of its id
    #[arg(long, value_name = "NODE")]
    to: String,
    /// How many slots
    #[arg(
        long,
        value_name = "COUNT",
        conflicts_with = "ranges",
        required_unless_present = "ranges"
    )]
    slots: Option<usize>,
    /// From which masters; without it, from all others in proportion
    #[arg(long, value_name = "NODE", value_delimiter = ',', conflicts_with = "ranges")]
    from: Vec<String>,
    /// Which slots, as 0-99,200
    #[arg(long, value_name = "RANGES", value_delimiter = ',')]
    ranges: Vec<Range>,
}

/// The options of `add`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Add {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    sharing: Sharing,
    /// The new node, empty and running, as the others reach it
    #[arg(value_name = "HOST:PORT")]
    node: Place,
    /// It becomes a master and gets its share of the slots
    #[arg(long)]
    master: bool,
    /// It follows this master; without it, one that has few replicas and stands in another zone
    #[arg(long, value_name = "NODE", conflicts_with = "master")]
    replica_of: Option<String>,
}

/// The options of `remove`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Remove {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    sharing: Sharing,
    /// The node, HOST:PORT or the beginning of its id; a master first gives its slots to the others
    node: String,
}

/// The options of `failover`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Failover {
    #[command(flatten)]
    common: Common,
    /// The replica that takes over, or the master that hands over to its best replica
    node: String,
}

/// The options of `upgrade`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Upgrade {
    #[command(flatten)]
    common: Common,
    /// What restarts a node as the new version; {node}, {host} and {port} stand for where it is
    #[arg(long)]
    command: String,
    /// Restart masters without replicas, too: their slots are gone for that time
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
            _ => Err(format!("'{text}' is no NODE=WEIGHT")),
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
            _ => Err(format!("'{text}' is no range of slots (0 to {})", Slot::COUNT - 1)),
        }
    }
}

/// What is going to happen.
#[derive(Debug, Serialize)]
struct Plan {
    steps: Vec<Step>,
    /// What the masters have, if slots are shared out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    shares: Vec<Share>,
    #[serde(skip_serializing_if = "str::is_empty")]
    unit: &'static str,
}

/// What a master has before and after.
#[derive(Debug, Serialize)]
struct Share {
    node: String,
    before: f64,
    after: f64,
}

impl From<Vec<Step>> for Plan {
    fn from(steps: Vec<Step>) -> Plan {
        Plan { steps, shares: Vec::new(), unit: "" }
    }
}

/// The node of this address, or whose id begins so.
fn find<'l>(lines: &'l [NodeLine], name: &str) -> anyhow::Result<&'l NodeLine> {
    let mut named = lines.iter().filter(|line| line.address == name || line.id.starts_with(name));
    match (named.next(), named.next()) {
        (Some(line), None) if !name.is_empty() => Ok(line),
        (Some(_), Some(_)) => bail!("'{name}' may be several nodes"),
        _ => bail!("there is no node '{name}' in the cluster"),
    }
}

/// Whether this names a node by its whole address or id, and the cluster has no such node.
fn is_gone(lines: &[NodeLine], name: &str) -> bool {
    let is_id = name.len() == 40 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_whole = is_id || name.parse::<Place>().is_ok();
    is_whole && lines.iter().all(|line| line.address != name && line.id != name)
}

fn owners(lines: &[NodeLine]) -> Vec<Owner> {
    masters(lines).map(Owner::new).collect()
}

/// Asks nodes where they stand.
fn zone(access: &Access) -> impl Fn(&NodeLine) -> String {
    |line| placement::zone(access.connect(&line.address))
}

impl Sharing {
    /// Shares slots out and says what comes of it.
    fn share_out(
        &self,
        access: &Access,
        lines: &[NodeLine],
        mut owners: Vec<Owner>,
        tolerance: f64,
    ) -> anyhow::Result<Plan> {
        let observed = Duration::from_secs(self.observe_s);
        let loads = weigh::weigh(self.by, access, lines, observed)?;
        let before: Vec<f64> = owners.iter().map(|owner| owner.load(&loads)).collect();
        let steps = plan::balance(&mut owners, &loads, tolerance)?;
        let share = |(owner, before): (&Owner, f64)| Share {
            node: owner.address.clone(),
            before,
            after: owner.load(&loads),
        };
        let shares = owners.iter().zip(before).map(share).collect();
        Ok(Plan { steps, shares, unit: self.by.unit() })
    }
}

impl Common {
    /// Shows the plan and carries it out.
    fn run(&self, access: &Access, plan: &Plan) -> anyhow::Result<()> {
        if self.json {
            say(&serde_json::to_string(plan)?)?;
        } else {
            for Share { node, before, after } in &plan.shares {
                say(&format!("{node}: {before:.0} {} -> {after:.0}", plan.unit))?;
            }
            plan.steps.iter().try_for_each(|step| say(&step.to_string()))?;
        }
        if self.dry_run {
            return Ok(());
        }
        let progress = Progress::new("Cluster", conduct::parts(&plan.steps));
        let deadline = Instant::now() + Duration::from_secs(self.timeout_s);
        let stall_timeout = Duration::from_secs(self.stall_timeout_s);
        let mut conductor =
            Conductor { access: access.clone(), deadline, stall_timeout, progress: &progress };
        plan.steps.iter().try_for_each(|step| conductor.carry_out(step))?;
        if !plan.steps.is_empty() {
            conductor.settle().context("all steps are done, but the cluster is not healthy")?;
            conductor.keep(&plan.steps)?;
        }
        progress.finish(if plan.steps.is_empty() { "Nothing to do." } else { "Done." });
        Ok(())
    }
}

/// Gives every master its share of the slots.
pub(crate) fn rebalance(access: &Access, options: &Rebalance) -> anyhow::Result<()> {
    stop::listen()?;
    let Rebalance { common, sharing, weights, threshold } = options;
    let lines = access.nodes()?;
    let mut owners = owners(&lines);
    for Weight(name, weight) in weights {
        let node = find(&lines, name)?;
        let owner = owners.iter_mut().find(|owner| owner.address == node.address);
        owner.with_context(|| format!("{} is no master", node.address))?.weight = *weight;
    }
    common.run(access, &sharing.share_out(access, &lines, owners, threshold / 100.0)?)
}

/// Moves slots to a master.
pub(crate) fn reshard(access: &Access, options: &Reshard) -> anyhow::Result<()> {
    stop::listen()?;
    let Reshard { common, to, slots, from, ranges } = options;
    let lines = access.nodes()?;
    let to = find(&lines, to)?;
    ensure!(to.is("master"), "{} is no master", to.address);
    let steps = match slots {
        Some(count) => {
            let mut givers = owners(&lines);
            givers.retain(|owner| owner.address != to.address);
            if !from.is_empty() {
                let named =
                    from.iter().map(|name| find(&lines, name)).collect::<Result<Vec<_>, _>>()?;
                givers.retain(|owner| named.iter().any(|line| line.address == owner.address));
            }
            plan::take(&givers, &to.address, *count)?
        }
        None => {
            let mut slots: Vec<u16> =
                ranges.iter().flat_map(|Range(first, last)| *first..=*last).collect();
            slots.sort_unstable();
            slots.dedup();
            plan::take_these(&owners(&lines), &to.address, &slots)?
        }
    };
    common.run(access, &steps.into())
}

/// Makes a node part of the cluster.
pub(crate) fn add(access: &Access, options: &Add) -> anyhow::Result<()> {
    stop::listen()?;
    let Add { common, sharing, node, master, replica_of } = options;
    guard::refuse_lost_shard(access)?;
    let (mut lines, node) = (access.nodes()?, node.address());
    let (mut begun, mut old_master) = (Vec::new(), None);
    if let Some(old) = predecessor(access, &lines, &node)? {
        old_master = find(&lines, &old)?.master.clone();
        lines.retain(|line| line.id != old);
        begun.push(Step::Forget { node: old });
    }
    if !master {
        let master = replica_of.as_ref().or(old_master.as_ref());
        let master = master.map(|name| find(&lines, name)).transpose()?;
        begun.extend(plan::add_replica(&lines, &node, master, zone(access))?);
        return common.run(access, &begun.into());
    }
    let mut owners = owners(&lines);
    owners.iter_mut().for_each(|owner| owner.takes = false);
    match owners.iter_mut().find(|owner| owner.address == node) {
        Some(owner) => owner.takes = true,
        None => owners.push(Owner {
            address: node.clone(),
            weight: 1.0,
            slots: Vec::new(),
            gives: false,
            takes: true,
        }),
    }
    let mut plan = sharing.share_out(access, &lines, owners, 0.0)?;
    if !lines.iter().any(|line| line.address == node) {
        plan.steps.insert(0, Step::Meet { node });
    }
    plan.steps.splice(0..0, begun);
    common.run(access, &plan)
}

/// The id of the node that was at this address before, if the one that is there now has lost its folder, and with it that id.
fn predecessor(
    access: &Access,
    lines: &[NodeLine],
    address: &str,
) -> anyhow::Result<Option<String>> {
    let Some(known) = lines.iter().find(|line| line.address == address) else { return Ok(None) };
    // A node that does not answer is the old one as far as anybody knows.
    let Ok(id) = access.connect(address).and_then(|mut node| node.text(&["CLUSTER", "MYID"]))
    else {
        return Ok(None);
    };
    if id == known.id || lines.iter().any(|line| line.id == id) {
        return Ok(None);
    }
    ensure!(
        known.slots.is_empty(),
        "{address} has lost its folder, and no replica has taken over its slots. {LOST_FOLDER}"
    );
    Ok(Some(known.id.clone()))
}

/// Takes a node out of the cluster.
pub(crate) fn remove(access: &Access, options: &Remove) -> anyhow::Result<()> {
    stop::listen()?;
    let Remove { common, sharing, node } = options;
    let lines = access.nodes()?;
    if is_gone(&lines, node) {
        // A run before this one may have ended before the node itself was told.
        conduct::reset_if_alone(access, node);
        if !common.json {
            say(&format!("{node} is not in the cluster."))?;
        }
        return common.run(access, &Plan::from(Vec::new()));
    }
    if guard::remove_lost_master(access, node, common.dry_run, common.json)? {
        return Ok(());
    }
    let node = find(&lines, node)?;
    let mut plan = Plan::from(Vec::new());
    if !node.slots.is_empty() {
        let mut owners = owners(&lines);
        for owner in &mut owners {
            let leaves = owner.address == node.address;
            owner.gives = leaves;
            owner.weight = if leaves { 0.0 } else { 1.0 };
        }
        plan = sharing.share_out(access, &lines, owners, 0.0)?;
    }
    plan.steps = plan::remove(&lines, node, plan.steps, zone(access))?;
    common.run(access, &plan)
}

/// Has a replica take over.
pub(crate) fn failover(access: &Access, options: &Failover) -> anyhow::Result<()> {
    stop::listen()?;
    let Failover { common, node } = options;
    let lines = access.nodes()?;
    let node = find(&lines, node)?;
    let (node, from) = match &node.master {
        Some(master) => (node.address.clone(), find(&lines, master)?.address.clone()),
        None => {
            let replicas = node.replicas(&lines).filter(|line| !line.is("fail"));
            let replicas = replicas.map(|line| line.address.clone());
            let (slots, master) = (node.slots.clone(), node.address.clone());
            let shard = Shard { slots, master, replicas: replicas.collect() };
            let best = access.best_source(&shard);
            ensure!(best != shard.master, "{best} has no replica that could take over");
            (best, shard.master)
        }
    };
    common.run(access, &vec![Step::TakeOver { node, from }].into())
}

/// Restarts all nodes, one after the other, while the cluster serves.
pub(crate) fn upgrade(access: &Access, options: &Upgrade) -> anyhow::Result<()> {
    stop::listen()?;
    let Upgrade { common, command, allow_outage } = options;
    let lines = access.nodes()?;
    common.run(access, &plan::upgrade(&lines, command, *allow_outage)?.into())
}
