//! The `slotward` binary.
//!
//! `slotward server` and `slotward sentinel` take the arguments of `redis-server` and
//! `redis-sentinel`; called by these names the binary is these programs. `slotward cluster` is for
//! operators. Owns the start of a process (settings, logging, pid file) and nothing of what it
//! then does.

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

/// `INFO memory` reads its statistics; its size classes fit our entries (docs/architecture.md).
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
    #[command(disable_help_flag = true)]
    Server {
        /// A configuration file and options.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Run a sentinel; takes the same form of arguments
    #[command(disable_help_flag = true)]
    Sentinel {
        /// A configuration file and options.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Start, stop and look at a cluster
    Cluster(Box<admin::ClusterCommand>),
    /// Keep the data of a whole cluster elsewhere: one moment, or with --follow every second
    Backup(Box<admin::BackupCommand>),
    /// Fill a cluster of any number of shards, or the folders of one to be started, from a backup
    Restore(Box<admin::RestoreCommand>),
    /// Tell whether the node or sentinel of this container answers; where it serves, its settings say
    Health(health::Options),
    /// Look through a file that a node has kept, and say what is wrong with it
    Check(Box<admin::CheckCommand>),
    /// Break a node of a running group under writes and show what clients see of it
    Drill(Box<admin::DrillCommand>),
    /// Serve a page that shows a cluster in a browser, and changes it
    Console(Box<admin::ConsoleCommand>),
    /// Show all nodes at a glance: load, latencies, memory, lag, and what costs most
    Top(Box<admin::TopCommand>),
    /// Print the script with which a shell completes these commands
    Completions(manual::Completions),
    /// Write the man pages into a folder
    #[command(hide = true)]
    ManPages(manual::ManPages),
}

fn main() -> ExitCode {
    let arguments = match secrets::arguments() {
        Ok(arguments) => arguments,
        Err(error) => {
            // Nobody is left to be told if this fails.
            let _ = writeln!(std::io::stderr(), "the arguments cannot be read: {error}");
            return ExitCode::FAILURE;
        }
    };
    let name = arguments.first().cloned().unwrap_or_default();
    let name = Path::new(&name).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    match name {
        "redis-server" => start::run(Role::Server, &arguments[1..]),
        "redis-sentinel" => start::run(Role::Sentinel, &arguments[1..]),
        _ => match Arguments::parse_from(arguments).command {
            Command::Server { arguments } => start::run(Role::Server, &arguments),
            Command::Sentinel { arguments } => start::run(Role::Sentinel, &arguments),
            Command::Health(options) => health::run(&options),
            Command::Cluster(command) => command.run(),
            Command::Backup(command) => command.run(),
            Command::Restore(command) => command.run(),
            Command::Check(command) => command.run(),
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
    fn no_two_options_of_a_command_have_one_name() {
        Arguments::command().debug_assert();
    }
}
