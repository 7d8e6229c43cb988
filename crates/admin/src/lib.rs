//! The operator's tools: cluster management, backup and restore, checks, drills, `top`, and the
//! standalone console.
//!
//! Each `…Command` type is one subcommand with its options, and [`ManagedCluster`] serves the
//! Kubernetes operator. The tools keep no state: pid files show what runs locally, and the nodes
//! report the rest.
//!
//! **Invariant:** a tool changes a running cluster's data and topology only through RESP commands.

mod access;
mod backup;
mod check;
mod client;
mod cluster;
mod console;
mod drill;
mod on_disk;
mod stop;
mod top;

use std::io::Write;
use std::process::ExitCode;

use clap::Args;

use access::Access;
pub use cluster::apply::{DesiredState, Outcome, Sharding};
pub use cluster::managed::{ManagedCluster, ShardSummary, Snapshot};

/// `slotward cluster`.
#[derive(Debug, Args)]
pub struct ClusterCommand {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: cluster::Command,
}

impl ClusterCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, &self.command, cluster::run)
    }
}

/// `slotward backup`.
#[derive(Debug, Args)]
pub struct BackupCommand {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    options: backup::Options,
}

impl BackupCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, &self.options, backup::backup)
    }
}

/// `slotward restore`.
#[derive(Debug, Args)]
pub struct RestoreCommand {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    options: backup::RestoreOptions,
}

impl RestoreCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, &self.options, backup::restore)
    }
}

/// `slotward check`.
#[derive(Debug, Args)]
pub struct CheckCommand {
    #[command(subcommand)]
    command: check::Command,
}

impl CheckCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        check::run(&self.command)
    }
}

/// `slotward drill`.
#[derive(Debug, Args)]
pub struct DrillCommand {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    options: drill::Options,
}

impl DrillCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, &self.options, drill::run)
    }
}

/// `slotward console`.
#[derive(Debug, Args)]
pub struct ConsoleCommand {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    options: console::Options,
}

impl ConsoleCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, &self.options, console::run)
    }
}

/// `slotward top`.
#[derive(Debug, Args)]
pub struct TopCommand {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    options: top::Options,
}

impl TopCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, &self.options, top::run)
    }
}

/// Loads the credentials, then runs a command.
fn run_connected<O>(access: &Access, options: &O, run: fn(&Access, &O) -> ExitCode) -> ExitCode {
    match access.load() {
        Ok(access) => run(&access, options),
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "{error:#}");
            ExitCode::FAILURE
        }
    }
}
