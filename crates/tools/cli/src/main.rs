//! The `slotward` binary.
//!
//! `slotward server` and `slotward sentinel` take the arguments of `redis-server` and
//! `redis-sentinel`, and the binary acts as those programs when invoked by their names.
//! `slotward cluster` is for operators. This crate owns process startup (settings, logging, PID
//! file), not the servers' behaviour.
//!
//! It passes the server a function that starts an embedded sentinel, so neither crate depends on
//! the other. A process with a password in its arguments re-executes itself without it.

mod health;
mod log;
mod manual;
mod roles;
mod secrets;
mod start;
mod supervisor;

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use slotward_admin as admin;
use slotward_config::Role;

/// `INFO memory` reads this allocator's statistics, and its size classes fit keyspace entries
/// (docs/internals/crates.md).
#[cfg(not(feature = "asan"))]
#[global_allocator]
static ALLOCATOR: slotward_server::Allocator = slotward_server::Allocator;

/// A Redis-compatible, clustered in-memory datastore.
#[derive(Debug, Parser)]
#[command(name = "slotward", version = env!("VERSION_AND_COMMIT"), about, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a data node; takes redis-server's arguments: [FILE] [--OPTION VALUE...]... [-]
    #[allow(rustdoc::broken_intra_doc_links, reason = "help text")]
    #[command(disable_help_flag = true)]
    Server {
        /// A configuration file and options.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Run a sentinel, which monitors masters and performs failover
    #[command(disable_help_flag = true)]
    Sentinel {
        /// A configuration file and options.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Start, stop, inspect and manage a cluster
    Cluster(Box<admin::ClusterCommand>),
    /// Show the shards and nodes of a cluster; short for `cluster status`
    Status(Box<admin::StatusCommand>),
    /// Check a cluster and report problems with advice; short for `cluster doctor`
    Doctor(Box<admin::DoctorCommand>),
    /// Manage named connection settings
    Profile(Box<admin::ProfileCommand>),
    /// Write the keys of a node or cluster as JSON Lines
    Export(Box<admin::ExportCommand>),
    /// Load keys from JSON Lines into a node or cluster
    Import(Box<admin::ImportCommand>),
    /// Delete the keys that match a pattern, on all shards
    Delete(Box<admin::DeleteCommand>),
    /// Set the TTL of the keys that match a pattern, on all shards
    Expire(Box<admin::ExpireCommand>),
    /// Move a running Redis, Valkey or Slotward deployment into another one
    Migrate(Box<admin::MigrateCommand>),
    /// Back up a whole cluster, once or continuously with --follow
    Backup(Box<admin::BackupCommand>),
    /// Restore a backup into a cluster with any number of shards, or into the data directories of a
    /// new one
    Restore(Box<admin::RestoreCommand>),
    /// Check that the node or sentinel in this container responds at its configured address
    Health(health::Options),
    /// Verify a snapshot, AOF or backup
    Check(Box<admin::CheckCommand>),
    /// Create a key for encryption at rest
    Keygen(Box<admin::KeygenCommand>),
    /// Make an unencrypted copy of a snapshot, an AOF or a data directory
    Decrypt(Box<admin::DecryptCommand>),
    /// Inject a fault into a running group under write load, and show the effect on clients
    Drill(Box<admin::DrillCommand>),
    /// Serve a web console for monitoring and managing a cluster
    Console(Box<admin::ConsoleCommand>),
    /// Show a live view of all nodes: load, latency, memory, lag and hot spots
    Top(Box<admin::TopCommand>),
    /// Print a shell completion script
    Completions(manual::Completions),
    /// Write the man pages to a directory
    #[command(hide = true)]
    ManPages(manual::ManPages),
}

fn main() -> ExitCode {
    let arguments = match secrets::arguments() {
        Ok(arguments) => arguments,
        Err(error) => {
            // There is nowhere to report a failure to write to stderr.
            let _ = writeln!(std::io::stderr(), "the arguments cannot be read: {error}");
            return ExitCode::FAILURE;
        }
    };
    let name = arguments.first().cloned().unwrap_or_default();
    let name = Path::new(&name).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    // Building the parser for all tools would leave its pages in a server's resident memory.
    let subcommand = arguments
        .get(1)
        .and_then(|word| word.to_str())
        .filter(|_| arguments.get(2).is_none_or(|word| word != "--"));
    // Man pages are the only files that are meant for every account.
    if subcommand != Some("man-pages") {
        slotward_system::restrict_umask();
    }
    match (name, subcommand) {
        ("redis-server" | "valkey-server", _) => start::run(Role::Server, &arguments[1..]),
        ("redis-sentinel" | "valkey-sentinel", _) => start::run(Role::Sentinel, &arguments[1..]),
        (_, Some("server")) => start::run(Role::Server, &arguments[2..]),
        (_, Some("sentinel")) => start::run(Role::Sentinel, &arguments[2..]),
        _ => match Arguments::parse_from(arguments).command {
            Command::Server { arguments } => start::run(Role::Server, &arguments),
            Command::Sentinel { arguments } => start::run(Role::Sentinel, &arguments),
            Command::Health(options) => health::run(&options),
            Command::Cluster(command) => command.run(),
            Command::Status(command) => command.run(),
            Command::Doctor(command) => command.run(),
            Command::Profile(command) => command.run(),
            Command::Delete(command) => command.run(),
            Command::Expire(command) => command.run(),
            Command::Export(command) => command.run(),
            Command::Import(command) => command.run(),
            Command::Migrate(command) => command.run(),
            Command::Backup(command) => command.run(),
            Command::Restore(command) => command.run(),
            Command::Check(command) => command.run(slotward_server::replay_aof),
            Command::Keygen(command) => command.run(),
            Command::Decrypt(command) => command.run(),
            Command::Drill(command) => command.run(),
            Command::Console(command) => command.run(),
            Command::Top(command) => command.run(),
            Command::Completions(options) => manual::completions(Arguments::command(), &options),
            Command::ManPages(options) => manual::man_pages(Arguments::command(), &options),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_names_are_unique() {
        Arguments::command().debug_assert();
    }
}
