//! The subcommands of the administration tools, and the tools that watch a cluster: `doctor`,
//! `drill`, `top` and the standalone console.
//!
//! Each `…Command` type is one subcommand with its options. The tools keep no state: pid files show
//! what runs locally, and the nodes report the rest.
//!
//! **Invariant:** a tool changes a running cluster's data and topology only through RESP commands.

mod cluster;
mod console;
mod doctor;
mod drill;
mod top;

use std::process::ExitCode;

use clap::Args;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::exit_code;
use slotward_admin_client::profile::{self, Target};
use slotward_admin_client::stop;
use slotward_admin_cluster::status;
pub use slotward_admin_data::SCRATCH_NODE_VARIABLE;
pub use slotward_admin_data::check::ReplayAof;
use slotward_admin_data::{backup, check, encryption, migrate, transfer};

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
        run_connected(&self.access, self.command.target(), &self.command, cluster::run)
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
        run_connected(&self.access, Target::Local, &self.options, backup::backup)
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
        run_connected(&self.access, Target::Explicit, &self.options, backup::restore)
    }
}

/// `slotward migrate`.
#[derive(Debug, Args)]
pub struct MigrateCommand {
    #[command(flatten)]
    options: migrate::Options,
}

impl MigrateCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        exit_code(migrate::run(&self.options))
    }
}

/// `slotward check`.
#[derive(Debug, Args)]
pub struct CheckCommand {
    #[command(subcommand)]
    command: check::Command,
    #[command(flatten)]
    keys: encryption::KeyFileOption,
}

impl CheckCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self, replay_aof: ReplayAof) -> ExitCode {
        match self.keys.load() {
            Ok(()) => check::run(&self.command, replay_aof),
            failure => exit_code(failure),
        }
    }
}

/// `slotward keygen`.
#[derive(Debug, Args)]
pub struct KeygenCommand {
    #[command(flatten)]
    options: encryption::Keygen,
}

impl KeygenCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        exit_code(encryption::keygen(&self.options))
    }
}

/// `slotward decrypt`.
#[derive(Debug, Args)]
pub struct DecryptCommand {
    #[command(flatten)]
    options: encryption::Decrypt,
}

impl DecryptCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        exit_code(encryption::decrypt(&self.options))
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
        run_connected(&self.access, Target::Explicit, &self.options, drill::run)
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
        run_connected(&self.access, Target::Implicit, &self.options, console::run)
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
        run_connected(&self.access, Target::Local, &self.options, top::run)
    }
}

/// `slotward export`.
#[derive(Debug, Args)]
pub struct ExportCommand {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    options: transfer::export::Options,
}

impl ExportCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, Target::Local, &self.options, transfer::export::run)
    }
}

/// `slotward import`.
#[derive(Debug, Args)]
pub struct ImportCommand {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    options: transfer::import::Options,
}

impl ImportCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, Target::Implicit, &self.options, transfer::import::run)
    }
}

/// `slotward delete`.
#[derive(Debug, Args)]
pub struct DeleteCommand {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    options: transfer::sweep::Options,
}

impl DeleteCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, Target::Explicit, &self.options, transfer::sweep::delete)
    }
}

/// `slotward expire`.
#[derive(Debug, Args)]
pub struct ExpireCommand {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    options: transfer::sweep::ExpireOptions,
}

impl ExpireCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, Target::Explicit, &self.options, transfer::sweep::expire)
    }
}

/// `slotward status`.
#[derive(Debug, Args)]
pub struct StatusCommand {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    options: status::Status,
}

impl StatusCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, Target::Implicit, &self.options, |access, options| {
            exit_code(status::status(access, options))
        })
    }
}

/// `slotward doctor`.
#[derive(Debug, Args)]
pub struct DoctorCommand {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    options: doctor::Doctor,
}

impl DoctorCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        run_connected(&self.access, Target::Implicit, &self.options, doctor::run)
    }
}

/// `slotward profile`.
#[derive(Debug, Args)]
pub struct ProfileCommand {
    #[command(subcommand)]
    command: profile::command::Command,
}

impl ProfileCommand {
    /// Runs the command, and prints its result.
    pub fn run(&self) -> ExitCode {
        exit_code(profile::command::run(&self.command))
    }
}

/// Loads the connection settings, then runs a command.
fn run_connected<O>(
    access: &Access,
    target: Target,
    options: &O,
    run: fn(&Access, &O) -> ExitCode,
) -> ExitCode {
    let access = match access.resolve(target).and_then(|access| access.load()) {
        Ok(access) => access,
        Err(error) => return exit_code(Err(error)),
    };
    let access = match target {
        // If there is no local cluster, the command says what it needs.
        Target::Local => status::SentinelOptions::default().find_nodes(&access).unwrap_or(access),
        Target::Implicit | Target::Explicit => access,
    };
    let code = run(&access, options);
    if code != ExitCode::SUCCESS && !stop::is_requested() {
        access.report_tls_mismatch();
    }
    code
}
