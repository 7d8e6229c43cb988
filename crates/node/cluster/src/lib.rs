//! A node as a member of a cluster or group: its link to the sentinels, slot moves and fan-out
//! queries.
//!
//! The engine routes by the slot map and the role, which this crate publishes.

pub mod cached_sockets;
pub mod commands;
pub mod control;
pub mod fan_out;
mod info;
pub mod moves;
pub mod open_slots;
pub mod pubsub;
pub mod recall;
pub mod users;

use slotward_engine::commands::call::NodeCommand;
use slotward_engine::node::Node;
use slotward_engine::node::subsystem::Subsystem;

use crate::cached_sockets::CachedSockets;

/// The cluster subsystem.
#[derive(Default)]
pub struct Cluster {
    /// Connections to other servers, for `MIGRATE` and fan-out queries.
    pub cached_sockets: CachedSockets,
    replies: slotward_topology::ReplyCache,
}

impl Subsystem for Cluster {
    fn commands(&self) -> Vec<NodeCommand> {
        use commands::{cluster, foreign_moves, migrate};

        [cluster::COMMANDS, foreign_moves::COMMANDS, migrate::COMMANDS].concat()
    }

    fn subcommands(&self) -> Option<(&'static str, &'static [NodeCommand])> {
        Some(("slotward", commands::members::SUBCOMMANDS))
    }

    fn info(&self, node: &Node, section: &str, out: &mut String) {
        match section {
            "cluster" => info::write_cluster(node, out),
            slotward_metrics::SECTION => info::write_metrics(node, out),
            _ => {}
        }
    }
}
