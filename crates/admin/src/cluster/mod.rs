//! `slotward cluster`: runs a local cluster, and inspects or changes any cluster.

pub(crate) mod apply;
pub(crate) mod capacity;
mod change;
pub(crate) mod doctor;
mod encrypted;
pub(crate) mod form;
mod history;
pub(crate) mod managed;
mod ok_to_stop;
mod password;
mod placement;
pub(crate) mod process;
pub(crate) mod progress;
mod recover;
mod regions;
mod rekey;
mod rollback;
pub(crate) mod status;
mod up;
mod verify;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use slotward_config::Role;

use process::Instance;

use crate::access::Access;
use crate::profile::Target;

/// Timeout for one call to a local node.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start sentinels and data nodes on this machine and form a cluster; restarts any that are
    /// missing
    Up(Up),
    /// Form a cluster from running nodes; skips steps that are already done
    #[command(visible_alias = "create")]
    Form(Form),
    /// Converge on the given nodes, masters, replicas and sentinels from any state; removes all other
    /// members
    Apply(Box<apply::Apply>),
    /// Check that a node or sentinel can stop without an outage
    OkToStop(ok_to_stop::OkToStop),
    /// Stop the processes that `up` started
    Down(Layout),
    /// Show shards, slots, roles, offsets, epochs, leases and the Raft leader
    Status(status::Status),
    /// Show cluster events: node failures, failovers, lost writes and administrative changes
    History(history::History),
    /// Check all nodes and sentinels, and report problems with advice
    Doctor(Box<doctor::Doctor>),
    /// Check that replicas and the other region hold the same keys as the masters, without pausing writes
    Verify(verify::Verify),
    /// Balance slots across masters by slot count, keys, memory or load
    Rebalance(Box<change::Rebalance>),
    /// Move slots to a master
    Reshard(Box<change::Reshard>),
    /// Add a node to a running cluster, as a replica or as a master with its share of the slots
    Add(Box<change::Add>),
    /// Remove a node from a running cluster; its slots and replicas move to the others
    Remove(Box<change::Remove>),
    /// Promote a replica to master without data loss
    Failover(Box<change::Failover>),
    /// Recover a cluster that cannot heal itself; first shows the plan and the data it would lose
    Recover(recover::Recover),
    /// List, replay or delete rollback files, which hold data that nodes had to discard
    Rollback(Box<rollback::Rollback>),
    /// Show or change the settings that all nodes share
    Config(Box<change::Config>),
    /// Rotate a user's password; the old one stays valid until --end-old
    Password(Box<password::Password>),
    /// Enable, rotate or disable encryption at rest: convert all files to the first line of the key
    /// file
    Rekey(rekey::Rekey),
    /// Perform a rolling upgrade of all nodes, replicas first
    Upgrade(Box<change::Upgrade>),
    /// Make this cluster or group a read-only follower of another region
    Follow(regions::Follow),
    /// Show the roles, lag and problems of both regions
    Regions(regions::Regions),
    /// Make this region the primary
    Switch(regions::Switch),
    /// Make this region independent of the other one, and writable
    Unfollow,
    /// Join other regions, so that all accept writes
    Join(regions::active::Join),
    /// Leave a group of active regions, or remove a lost one
    Leave(regions::active::Leave),
}

impl Command {
    /// Which sources may choose the cluster.
    pub(crate) fn target(&self) -> Target {
        match self {
            Command::Up(_) | Command::Down(_) | Command::Form(_) | Command::Apply(_) => {
                Target::Explicit
            }
            _ => Target::Implicit,
        }
    }
}

/// The layout of a local cluster. Its directory holds no state beyond the processes' own files.
#[derive(Debug, Clone, Args)]
pub(crate) struct Layout {
    /// Base directory for all processes' data
    #[arg(long, default_value = "data")]
    dir: PathBuf,
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1")]
    host: String,
    /// Port of the first data node; the others use consecutive ports
    #[arg(long, default_value_t = 7000)]
    port: u16,
    /// Port of the first sentinel; the others use consecutive ports
    #[arg(long, default_value_t = 26_379)]
    sentinel_port: u16,
    /// Number of masters
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    masters: u16,
    /// Number of replicas per master
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(0..=10))]
    replicas: u16,
    /// Number of sentinels
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    sentinels: u16,
}

/// The options of `up`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Up {
    #[command(flatten)]
    layout: Layout,
    /// Timeout in seconds
    #[arg(long, default_value_t = 120)]
    timeout_s: u64,
    /// Extra configuration file line for every data node; may be repeated
    #[arg(long = "node-option", value_name = "'NAME VALUE'")]
    node_options: Vec<String>,
    /// Extra configuration file line for every sentinel; may be repeated
    #[arg(long = "sentinel-option", value_name = "'NAME VALUE'")]
    sentinel_options: Vec<String>,
}

/// The options of `form`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Form {
    /// The nodes' announced addresses, masters first; defaults to --cluster
    #[arg(value_name = "HOST:PORT")]
    nodes: Vec<form::NodeAddress>,
    /// Number of masters; the remaining nodes become their replicas
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    masters: u16,
    #[command(flatten)]
    sentinels: status::SentinelOptions,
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

/// Runs a subcommand.
pub(crate) fn run(access: &Access, command: &Command) -> ExitCode {
    let result = match command {
        Command::Up(up) => up::up(access, up),
        Command::Form(form) => form_cluster(access, form),
        Command::Apply(options) => apply::apply(access, options),
        Command::OkToStop(options) => ok_to_stop::run(access, options),
        Command::Down(layout) => down(layout),
        Command::Status(status) => status::status(access, status),
        Command::History(options) => history::history(access, options),
        Command::Doctor(options) => return doctor::run(access, options),
        Command::Verify(options) => return verify::run(access, options),
        Command::Rebalance(options) => change::rebalance(access, options),
        Command::Reshard(options) => change::reshard(access, options),
        Command::Add(options) => change::add(access, options),
        Command::Remove(options) => change::remove(access, options),
        Command::Failover(options) => change::failover(access, options),
        Command::Recover(options) => recover::recover(access, options),
        Command::Rollback(options) => rollback::rollback(access, options),
        Command::Config(options) => change::config(access, options),
        Command::Password(options) => password::password(access, options),
        Command::Rekey(options) => rekey::rekey(access, options),
        Command::Follow(options) => regions::follow(access, options),
        Command::Regions(options) => regions::regions(access, options),
        Command::Switch(options) => regions::switch(access, options),
        Command::Join(options) => regions::active::join(access, options),
        Command::Leave(options) => regions::active::leave(access, options),
        Command::Unfollow => regions::unfollow(access),
        Command::Upgrade(options) => change::upgrade(access, options),
    };
    crate::exit_code(result)
}

impl Layout {
    /// Checks that all ports are in range and do not overlap.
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

    /// Returns every instance that has a directory here, regardless of port, data nodes first.
    fn existing_instances(&self) -> Vec<Instance> {
        let entries = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut existing_instances: Vec<Instance> = entries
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
        existing_instances.sort_by_key(|instance| (instance.role == Role::Sentinel, instance.port));
        existing_instances
    }

    /// The sentinels' addresses in configuration syntax.
    fn sentinel_list(&self) -> String {
        let addresses: Vec<String> =
            self.sentinel_instances().iter().map(Instance::address).collect();
        addresses.join(" ")
    }
}

fn form_cluster(access: &Access, options: &Form) -> anyhow::Result<()> {
    let deadline = Instant::now() + Duration::from_secs(options.timeout_s);
    let named = access.seeds().iter().map(|name| name.parse().map_err(anyhow::Error::msg));
    let nodes = match &options.nodes[..] {
        [] => named.collect::<anyhow::Result<Vec<_>>>()?,
        nodes => nodes.to_vec(),
    };
    anyhow::ensure!(!nodes.is_empty(), "no nodes specified: list them as HOST:PORT, masters first");
    let source = &options
        .sentinels
        .source_or(access, nodes.iter().map(form::NodeAddress::address).collect());
    let masters = usize::from(options.masters);
    let spec = form::FormationSpec { access, nodes: &nodes, source, masters, deadline };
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
    let progress = progress::Progress::new("Cluster", form::STEPS);
    spec.run(&progress)?;
    progress.finish("The cluster is formed.");
    if options.json { Ok(()) } else { print_line(&status::table(source)?) }
}

fn down(layout: &Layout) -> anyhow::Result<()> {
    let instances = layout.existing_instances();
    let running: Vec<(&Instance, u32)> =
        instances.iter().filter_map(|instance| Some((instance, instance.pid()?))).collect();
    if running.is_empty() {
        return print_line("Nothing of this cluster is running.");
    }
    let progress = progress::Progress::new("Stopping", running.len());
    // Stop all nodes first and at once: in a full shutdown there is no replica to fail over to.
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
                process::wait_until(deadline + CALL_TIMEOUT, || instance.pid() != Some(pid));
                progress.note(&format!("{} did not stop in time and was killed", instance.name()));
            }
            instance.remove_pid_file();
            progress.done(&instance.name());
        }
    }
    progress.finish("Stopped.");
    Ok(())
}

/// Prints a line.
pub(crate) fn print_line(text: &str) -> anyhow::Result<()> {
    // A closed pipe (`| head`) is not an error.
    let _ = writeln!(std::io::stdout(), "{text}");
    Ok(())
}
