//! The ports and directories of a local cluster, and `slotward cluster down`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use slotward_admin_client::output::print_line;
use slotward_admin_client::progress::Progress;
use slotward_config::Role;

use super::CALL_TIMEOUT;
use super::process::{self, Instance};

/// The layout of a local cluster. Its directory holds no state beyond the processes' own files.
#[derive(Debug, Clone, Args)]
pub struct Layout {
    /// Base directory for all processes' data
    #[arg(long, default_value = "data")]
    pub(super) dir: PathBuf,
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1")]
    pub(super) host: String,
    /// Port of the first data node; the others use consecutive ports
    #[arg(long, default_value_t = 7000)]
    pub(super) port: u16,
    /// Port of the first sentinel; the others use consecutive ports
    #[arg(long, default_value_t = 26_379)]
    sentinel_port: u16,
    /// Number of masters
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(super) masters: u16,
    /// Number of replicas per master
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(0..=10))]
    replicas: u16,
    /// Number of sentinels
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    sentinels: u16,
}

impl Layout {
    /// Checks that all ports are in range and do not overlap.
    pub(super) fn check(&self) -> anyhow::Result<()> {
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
    pub(super) fn sentinel_instances(&self) -> Vec<Instance> {
        (self.sentinel_port..)
            .take(self.sentinels.into())
            .map(|port| self.instance(Role::Sentinel, port))
            .collect()
    }

    /// The data nodes' processes.
    pub(super) fn node_instances(&self) -> Vec<Instance> {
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
    pub(super) fn sentinel_list(&self) -> String {
        let addresses: Vec<String> =
            self.sentinel_instances().iter().map(Instance::address).collect();
        addresses.join(" ")
    }
}

/// Runs `down`.
pub fn down(layout: &Layout) -> anyhow::Result<()> {
    let instances = layout.existing_instances();
    let running: Vec<(&Instance, u32)> =
        instances.iter().filter_map(|instance| Some((instance, instance.pid()?))).collect();
    if running.is_empty() {
        return print_line("Nothing of this cluster is running.");
    }
    let progress = Progress::new("Stopping", running.len());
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
