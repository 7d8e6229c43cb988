//! The `slotward` binary.
//!
//! `slotward server` and `slotward sentinel` take the arguments of `redis-server` and
//! `redis-sentinel`; called by these names the binary is these programs. `slotward cluster` is for
//! operators. Owns the start of a process (settings, logging, pid file) and nothing of what it
//! then does.

mod access;
mod backup;
mod check;
mod client;
mod cluster;
mod console;
mod drill;
mod health;
mod log;
mod manual;
mod on_disk;
mod roles;
mod secrets;
mod start;
mod stop;
mod supervisor;
mod top;

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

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
    Cluster {
        #[command(flatten)]
        access: access::Access,
        #[command(subcommand)]
        command: cluster::Command,
    },
    /// Keep the data of a whole cluster elsewhere: one moment, or with --follow every second
    Backup {
        #[command(flatten)]
        access: access::Access,
        #[command(flatten)]
        options: Box<backup::Options>,
    },
    /// Fill a cluster of any number of shards, or the folders of one to be started, from a backup
    Restore {
        #[command(flatten)]
        access: access::Access,
        #[command(flatten)]
        options: Box<backup::RestoreOptions>,
    },
    /// Tell whether the node or sentinel of this container answers; where it serves, its settings say
    Health(health::Options),
    /// Look through a file that a node has kept, and say what is wrong with it
    Check {
        #[command(subcommand)]
        command: check::Command,
    },
    /// Break a node of a running group under writes and show what clients see of it
    Drill {
        #[command(flatten)]
        access: access::Access,
        #[command(flatten)]
        options: Box<drill::Options>,
    },
    /// Serve a page that shows a cluster in a browser, and changes it
    Console {
        #[command(flatten)]
        access: access::Access,
        #[command(flatten)]
        options: Box<console::Options>,
    },
    /// Show all nodes at a glance: load, latencies, memory, lag, and what costs most
    Top {
        #[command(flatten)]
        access: access::Access,
        #[command(flatten)]
        options: top::Options,
    },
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
        "redis-server" => start::run(roles::Role::Server, &arguments[1..]),
        "redis-sentinel" => start::run(roles::Role::Sentinel, &arguments[1..]),
        _ => match Arguments::parse_from(arguments).command {
            Command::Server { arguments } => start::run(roles::Role::Server, &arguments),
            Command::Sentinel { arguments } => start::run(roles::Role::Sentinel, &arguments),
            Command::Cluster { access, command } => {
                reach(&access, || cluster::run(&access, &command))
            }
            Command::Backup { access, options } => {
                reach(&access, || backup::backup(&access, &options))
            }
            Command::Restore { access, options } => {
                reach(&access, || backup::restore(&access, &options))
            }
            Command::Health(options) => health::run(&options),
            Command::Check { command } => check::run(&command),
            Command::Drill { access, options } => reach(&access, || drill::run(&access, &options)),
            Command::Console { access, options } => {
                reach(&access, || console::run(&access, &options))
            }
            Command::Top { access, options } => reach(&access, || top::run(&access, &options)),
            Command::Completions(options) => manual::completions(Arguments::command(), &options),
            Command::ManPages(options) => manual::man_pages(Arguments::command(), &options),
        },
    }
}

/// Runs a command whose connections are made as the options say.
fn reach(options: &access::Access, command: impl FnOnce() -> ExitCode) -> ExitCode {
    match options.apply() {
        Ok(()) => command(),
        Err(error) => {
            // Nobody is left to be told if this fails.
            let _ = writeln!(std::io::stderr(), "{error:#}");
            ExitCode::FAILURE
        }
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
