//! `slotward cluster`: a whole cluster on this machine, a look at any cluster, and changes to one.

mod change;
mod doctor;
pub(crate) mod form;
mod history;
mod password;
mod placement;
pub(crate) mod process;
pub(crate) mod progress;
mod recover;
mod rollback;
pub(crate) mod status;
mod up;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use slotward_config::Role;

use process::Instance;

use crate::access::Access;

/// How long one call to a node of this machine may take.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// The cluster's commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start sentinels and data nodes on this machine and form a cluster; heals what is missing
    Up(Up),
    /// Form a cluster of nodes that run anywhere; does only what is missing
    #[command(visible_alias = "create")]
    Form(Form),
    /// Stop what `up` started
    Down(Layout),
    /// Show shards, slots, roles, offsets, epochs, leases and the Raft leader
    Status(status::Status),
    /// Show what happened: who fell silent, who took over, what was lost, what was changed by whom
    History(history::History),
    /// Look at all nodes and sentinels, and say what is wrong and what to do
    Doctor(Box<doctor::Doctor>),
    /// Give every master its share of the slots, by number, keys, memory or load
    Rebalance(Box<change::Rebalance>),
    /// Move slots to a master
    Reshard(Box<change::Reshard>),
    /// Make a node part of a running cluster, as a replica or as a master with its share of the slots
    Add(Box<change::Add>),
    /// Take a node out of a running cluster; its slots and replicas go to the others
    Remove(Box<change::Remove>),
    /// Have a replica take over from its master, without losing anything
    Failover(Box<change::Failover>),
    /// Get a cluster back that does not recover by itself; shows a plan and what it loses first
    Recover(recover::Recover),
    /// List, replay or delete the files in which nodes keep data that they had to discard
    Rollback(Box<rollback::Rollback>),
    /// Show or change the settings that all nodes share
    Config(Box<change::Config>),
    /// Give a user another password: both are valid until all clients have the new one
    Password(Box<password::Password>),
    /// Restart all nodes as another version while the cluster serves: replicas first
    Upgrade(Box<change::Upgrade>),
}

/// What runs where. The folder remembers nothing but what the processes keep in it.
#[derive(Debug, Clone, Args)]
pub(crate) struct Layout {
    /// Folder of everything the processes keep
    #[arg(long, default_value = "data")]
    dir: PathBuf,
    /// Address on which they listen
    #[arg(long, default_value = "127.0.0.1")]
    host: String,
    /// Port of the first data node; the others follow
    #[arg(long, default_value_t = 7000)]
    port: u16,
    /// Port of the first sentinel; the others follow
    #[arg(long, default_value_t = 26_379)]
    sentinel_port: u16,
    /// Masters
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    masters: u16,
    /// Replicas of each master
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(0..=10))]
    replicas: u16,
    /// Sentinels
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    sentinels: u16,
}

/// The options of `up`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Up {
    #[command(flatten)]
    layout: Layout,
    /// Give up after so many seconds
    #[arg(long, default_value_t = 120)]
    timeout_s: u64,
    /// Another option for every data node, as a line of a configuration file; may be repeated
    #[arg(long = "node-option", value_name = "'NAME VALUE'")]
    node_options: Vec<String>,
    /// Another option for every sentinel, as a line of a configuration file; may be repeated
    #[arg(long = "sentinel-option", value_name = "'NAME VALUE'")]
    sentinel_options: Vec<String>,
}

/// The options of `form`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Form {
    /// The nodes as they announce themselves, HOST:PORT, the masters first; --cluster names them, too
    #[arg(value_name = "HOST:PORT")]
    nodes: Vec<form::Place>,
    /// How many of them are masters; the others become their replicas
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    masters: u16,
    #[command(flatten)]
    sentinels: status::SentinelOptions,
    /// Give up after so many seconds
    #[arg(long, default_value_t = 120)]
    timeout_s: u64,
    /// Show what would be done, and do nothing
    #[arg(long)]
    dry_run: bool,
    /// Print what is missing as JSON
    #[arg(long)]
    json: bool,
}

/// Runs one of them.
pub(crate) fn run(access: &Access, command: &Command) -> ExitCode {
    let result = match command {
        Command::Up(up) => up::up(access, up),
        Command::Form(form) => form_cluster(access, form),
        Command::Down(layout) => down(layout),
        Command::Status(status) => status::status(access, status),
        Command::History(options) => history::history(access, options),
        Command::Doctor(options) => return doctor::run(access, options),
        Command::Rebalance(options) => change::rebalance(access, options),
        Command::Reshard(options) => change::reshard(access, options),
        Command::Add(options) => change::add(access, options),
        Command::Remove(options) => change::remove(access, options),
        Command::Failover(options) => change::failover(access, options),
        Command::Recover(options) => recover::recover(access, options),
        Command::Rollback(options) => rollback::rollback(access, options),
        Command::Config(options) => change::config(access, options),
        Command::Password(options) => password::password(access, options),
        Command::Upgrade(options) => change::upgrade(access, options),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "Error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

impl Layout {
    /// Checks that all ports exist and do not overlap.
    fn check(&self) -> anyhow::Result<()> {
        let nodes = u32::from(self.port)..u32::from(self.port) + self.node_count();
        let sentinels = u32::from(self.sentinel_port)
            ..u32::from(self.sentinel_port) + u32::from(self.sentinels);
        let offset = u32::from(slotward_types::GRPC_PORT_OFFSET);
        let grpc = sentinels.start + offset..sentinels.end + offset;
        anyhow::ensure!(nodes.end.max(grpc.end) <= 65_536, "these ports go beyond 65535");
        for (whose, ports) in [("the sentinels", sentinels), ("the sentinels' gRPC", grpc)] {
            anyhow::ensure!(
                nodes.end <= ports.start || ports.end <= nodes.start,
                "the ports of the nodes ({nodes:?}) and of {whose} ({ports:?}) overlap"
            );
        }
        Ok(())
    }

    fn node_count(&self) -> u32 {
        u32::from(self.masters) * (1 + u32::from(self.replicas))
    }

    /// The sentinels' processes.
    fn sentinel_instances(&self) -> Vec<Instance> {
        (self.sentinel_port..)
            .take(self.sentinels.into())
            .map(|port| self.instance(Role::Sentinel, port))
            .collect()
    }

    /// The data nodes' processes.
    fn node_instances(&self) -> Vec<Instance> {
        (self.port..)
            .take(self.node_count() as usize)
            .map(|port| self.instance(Role::Server, port))
            .collect()
    }

    fn instance(&self, role: Role, port: u16) -> Instance {
        let name = match role {
            Role::Server => format!("node-{port}"),
            Role::Sentinel => format!("sentinel-{port}"),
        };
        Instance { role, host: self.host.clone(), port, dir: self.dir.join(name) }
    }

    /// Whatever has a folder here, on which ports it may be; data nodes first.
    fn found(&self) -> Vec<Instance> {
        let entries = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut found: Vec<Instance> = entries
            .filter_map(|entry| {
                let name = entry.file_name().into_string().ok()?;
                let (role, port) = match name.split_once('-')? {
                    ("node", port) => (Role::Server, port),
                    ("sentinel", port) => (Role::Sentinel, port),
                    _ => return None,
                };
                Some(self.instance(role, port.parse().ok()?))
            })
            .collect();
        found.sort_by_key(|instance| (instance.role == Role::Sentinel, instance.port));
        found
    }

    /// The sentinels' addresses as settings name them.
    fn sentinel_list(&self) -> String {
        let addresses: Vec<String> =
            self.sentinel_instances().iter().map(Instance::address).collect();
        addresses.join(" ")
    }
}

fn form_cluster(access: &Access, options: &Form) -> anyhow::Result<()> {
    let deadline = Instant::now() + Duration::from_secs(options.timeout_s);
    let named = access.named().iter().map(|name| name.parse().map_err(anyhow::Error::msg));
    let nodes = match &options.nodes[..] {
        [] => named.collect::<anyhow::Result<Vec<_>>>()?,
        nodes => nodes.to_vec(),
    };
    anyhow::ensure!(!nodes.is_empty(), "which nodes? Name them as HOST:PORT, the masters first");
    let source =
        &options.sentinels.source_or(access, nodes.iter().map(form::Place::address).collect());
    let masters = usize::from(options.masters);
    let forming = form::Forming { access, nodes: &nodes, source, masters, deadline };
    if options.dry_run || options.json {
        forming.preflight(options.dry_run)?;
        let missing = forming.missing()?;
        say(&if options.json { serde_json::to_string(&missing)? } else { missing.to_string() })?;
    }
    if options.dry_run {
        return Ok(());
    }
    let progress = progress::Progress::new("Cluster", form::STEPS);
    forming.run(&progress)?;
    progress.finish("The cluster is formed.");
    if options.json { Ok(()) } else { say(&status::table(source)?) }
}

fn down(layout: &Layout) -> anyhow::Result<()> {
    let instances = layout.found();
    let running: Vec<(&Instance, u32)> =
        instances.iter().filter_map(|instance| Some((instance, instance.pid()?))).collect();
    if running.is_empty() {
        return say("Nothing of this cluster is running.");
    }
    let progress = progress::Progress::new("Stopping", running.len());
    // Nodes first, all at once: a master of a cluster that goes down has nobody to hand over to.
    let (nodes, sentinels): (Vec<_>, Vec<_>) =
        running.into_iter().partition(|(instance, _)| instance.role == Role::Server);
    for group in [nodes, sentinels] {
        for (_, pid) in &group {
            process::terminate(*pid);
        }
        for (instance, pid) in group {
            let deadline = Instant::now() + Duration::from_secs(20);
            if !process::wait_until(deadline, || instance.pid() != Some(pid)) {
                process::kill(pid);
                process::wait_until(deadline + PATIENCE, || instance.pid() != Some(pid));
                progress
                    .note(&format!("{} did not stop when asked and was killed", instance.name()));
            }
            instance.forget();
            progress.done(&instance.name());
        }
    }
    progress.finish("Stopped.");
    Ok(())
}

/// Prints a line.
pub(crate) fn say(text: &str) -> anyhow::Result<()> {
    // A reader that went away (`| head`) is no failure of ours.
    let _ = writeln!(std::io::stdout(), "{text}");
    Ok(())
}
