//! Registers regions with the node.

use std::net::TcpListener;
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_clients::pubsub::Scope;
use slotward_engine::Node;
use slotward_engine::commands::call::NodeCommand;
use slotward_engine::node::subsystem::Subsystem;

use super::{active, commands};

/// Replication between regions.
pub struct RegionsSubsystem {
    /// The sockets of `region-port`, until the start.
    listeners: Mutex<Option<Vec<TcpListener>>>,
}

impl RegionsSubsystem {
    /// The caller opens the port, so that a conflict shows before the data are loaded.
    pub fn new(listeners: Option<Vec<TcpListener>>) -> RegionsSubsystem {
        RegionsSubsystem { listeners: Mutex::new(listeners) }
    }
}

impl Subsystem for RegionsSubsystem {
    fn subcommands(&self) -> Option<(&'static str, &'static [NodeCommand])> {
        Some(("slotward", commands::SUBCOMMANDS))
    }

    fn start(&self, node: &Arc<Node>) -> anyhow::Result<()> {
        super::start(node, self.listeners.lock().take())
    }

    fn info(&self, node: &Node, section: &str, out: &mut String) {
        if section == "regions" {
            super::info(node, out);
        }
    }

    fn on_publish(&self, node: &Node, scope: Scope, channel: &[u8], message: &[u8]) {
        if node.is_active_region() && node.live.load().settings.region_pubsub {
            active::forward(node, scope, channel, message);
        }
    }

    fn stop(&self, node: &Node) {
        super::finish(node);
    }
}
