//! Node-level commands: table rows and handlers, one module per family.

mod acl;
mod aof;
pub(crate) mod backup;
mod client;
mod client_filter;
mod cluster;
mod cluster_keys;
mod config;
mod connection;
mod debug;
mod debug_benchmark;
mod debug_data;
mod debug_digest;
mod foreign_moves;
pub(crate) mod info;
mod info_value;
mod keyspace;
mod lolwut;
mod membership;
mod memory;
mod memory_doctor;
mod migrate;
pub(crate) mod module;
mod observe;
mod persistence;
mod proxy;
mod pubsub;
mod recovery;
mod regions;
mod replication;
mod scan;
mod script;
pub(crate) mod search;
mod series;
mod server;
mod setslot;
pub(crate) mod settings;
mod slot_moves;
mod slot_stats;
mod slotward;
mod tracking;
mod transaction;

use slotward_commands::{Arity, CmdError, Command, Flags, Group, Run};
use slotward_keyspace::DbIndex;

use crate::execution::call::{NodeCall, NodeCommand};

/// The rows of all command families.
pub(crate) fn all() -> Vec<&'static [NodeCommand]> {
    vec![
        connection::COMMANDS,
        client::COMMANDS,
        transaction::COMMANDS,
        keyspace::COMMANDS,
        scan::COMMANDS,
        series::COMMANDS,
        server::COMMANDS,
        persistence::COMMANDS,
        memory::COMMANDS,
        migrate::COMMANDS,
        module::COMMANDS,
        lolwut::COMMANDS,
        config::COMMANDS,
        debug::COMMANDS,
        cluster::COMMANDS,
        foreign_moves::COMMANDS,
        slotward::COMMANDS,
        acl::COMMANDS,
        observe::COMMANDS,
        pubsub::COMMANDS,
        search::COMMANDS,
        replication::COMMANDS,
        script::COMMANDS,
    ]
}

/// Builds a command table row. `arity` uses Redis's notation: negative means a minimum.
pub(crate) const fn row(
    name: &'static str,
    arity: i16,
    flags: Flags,
    group: Group,
    since: &'static str,
    summary: &'static str,
) -> Command {
    let arity = if arity < 0 {
        Arity::AtLeast(arity.unsigned_abs())
    } else {
        Arity::Exactly(arity.unsigned_abs())
    };
    Command { name, arity, flags, group, since, summary, run: Run::Node, ..Command::BLANK }
}

/// Builds the row of a container command, which requires a subcommand.
pub(crate) const fn container(
    name: &'static str,
    group: Group,
    since: &'static str,
    summary: &'static str,
) -> Command {
    Command { run: Run::Container, ..row(name, -2, Flags::NONE, group, since, summary) }
}

/// Allowed while loading and on a stale replica.
pub(crate) const ANYTIME: Flags = Flags::LOADING.union(Flags::STALE);
/// A connection or node command; not allowed in scripts.
pub(crate) const NODE: Flags = ANYTIME.union(Flags::NOSCRIPT);
/// An administrative command.
pub(crate) const ADMIN: Flags = NODE.union(Flags::ADMIN);

/// Parses a database index argument.
pub(crate) fn db_index(call: &NodeCall<'_>, index: usize) -> Result<DbIndex, CmdError> {
    let number = slotward_commands::parse_integer(&call.argv[index])
        .ok_or(CmdError::text("ERR invalid DB index"))?;
    u16::try_from(number)
        .ok()
        .filter(|number| *number < call.node.keyspace.databases())
        .map(DbIndex)
        .ok_or(CmdError::DbOutOfRange)
}

/// Writes the reply of a `HELP` subcommand, one line per entry of `forms`.
pub(crate) fn help(call: &mut NodeCall<'_>, name: &str, forms: &[&str]) {
    call.reply.array(forms.len() + 1);
    call.reply.simple(&format!("{name} <subcommand> [<arg> ...]. Subcommands are:"));
    forms.iter().for_each(|form| call.reply.simple(form));
}
