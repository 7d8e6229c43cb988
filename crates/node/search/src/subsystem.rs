//! Registers search with the node.

use std::sync::Arc;

use slotward_engine::Node;
use slotward_engine::commands::call::{CommandResult, NodeCall, NodeCommand};
use slotward_engine::node::subsystem::{LocalFuture, Subsystem};

use super::{COMMANDS, fan_out, summary, temporary};

/// The `FT.*` commands on indexes.
pub struct SearchSubsystem;

impl Subsystem for SearchSubsystem {
    fn commands(&self) -> Vec<NodeCommand> {
        COMMANDS.to_vec()
    }

    fn on_timer<'a>(&self, node: &'a Arc<Node>) -> LocalFuture<'a, ()> {
        Box::pin(temporary::drop_idle_indexes(node))
    }

    fn info(&self, node: &Node, section: &str, out: &mut String) {
        if section == "search" {
            summary::write_summary(node, out);
        }
    }

    fn answer<'a>(&self, call: &'a mut NodeCall<'_>) -> LocalFuture<'a, Option<CommandResult>> {
        Box::pin(fan_out::handle_request(call))
    }
}
