//! Registers search with the node.

use std::sync::Arc;

use slotward_node::Node;
use slotward_node::execution::call::{CommandResult, NodeCall, NodeCommand};
use slotward_node::node::feature::{Feature, LocalFuture};

use super::{COMMANDS, fan_out, summary, temporary};

/// The `FT.*` commands on indexes.
pub struct SearchFeature;

impl Feature for SearchFeature {
    fn commands(&self) -> &'static [NodeCommand] {
        COMMANDS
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
