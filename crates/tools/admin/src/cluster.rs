//! The subcommands of `slotward cluster`.

use std::process::ExitCode;

use clap::Subcommand;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::exit_code;
use slotward_admin_client::profile::Target;
use slotward_admin_cluster::{
    apply, change, form, history, layout, ok_to_stop, password, recover, regions, rekey, status,
    up, verify,
};
use slotward_admin_data::rollback;

use crate::doctor;

/// The subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start sentinels and data nodes on this machine and form a cluster; restarts any that are
    /// missing
    Up(up::Up),
    /// Form a cluster from running nodes; skips steps that are already done
    #[command(visible_alias = "create")]
    Form(form::Form),
    /// Converge on the given nodes, masters, replicas and sentinels from any state; removes all other
    /// members
    Apply(Box<apply::Apply>),
    /// Check that a node or sentinel can stop without an outage
    OkToStop(ok_to_stop::OkToStop),
    /// Stop the processes that `up` started
    Down(layout::Layout),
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
    /// Add a sentinel, a replica, or a master with its share of the slots
    Add(Box<change::Add>),
    /// Remove a node or a sentinel; a master's slots and replicas move to the others
    Remove(Box<change::Remove>),
    /// Replace a node, a sentinel or a whole machine, alive or dead
    Replace(Box<change::Replace>),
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
            Command::Verify(_) | Command::Regions(_) => Target::Local,
            _ => Target::Implicit,
        }
    }
}

/// Runs a subcommand.
pub(crate) fn run(access: &Access, command: &Command) -> ExitCode {
    let result = match command {
        Command::Up(up) => up::up(access, up),
        Command::Form(form) => form::form_cluster(access, form),
        Command::Apply(options) => apply::apply(access, options),
        Command::OkToStop(options) => ok_to_stop::run(access, options),
        Command::Down(layout) => layout::down(layout),
        Command::Status(status) => status::status(access, status),
        Command::History(options) => history::history(access, options),
        Command::Doctor(options) => return doctor::run(access, options),
        Command::Verify(options) => return verify::run(access, options),
        Command::Rebalance(options) => change::rebalance(access, options),
        Command::Reshard(options) => change::reshard(access, options),
        Command::Add(options) => change::add(access, options),
        Command::Remove(options) => change::remove(access, options),
        Command::Replace(options) => change::replace(access, options),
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
    exit_code(result)
}
