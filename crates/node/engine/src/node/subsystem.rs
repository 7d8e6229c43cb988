//! How a subsystem above the engine joins the node. None of this is on the path of a data command.

use std::any::Any;
use std::future::{Future, ready};
use std::pin::Pin;
use std::sync::Arc;

use slotward_clients::pubsub::Scope;

use crate::commands::call::{CommandResult, NodeCall, NodeCommand};
use crate::node::Node;

/// A future that stays on its worker.
pub type LocalFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A part of the product with its own state, commands and tasks, such as storage or search. Each method
/// does nothing by default.
pub trait Subsystem: Any + Send + Sync {
    /// The commands to add to the table.
    fn commands(&self) -> Vec<NodeCommand> {
        Vec::new()
    }

    /// The name of a container, and the subcommands to add to it.
    fn subcommands(&self) -> Option<(&'static str, &'static [NodeCommand])> {
        None
    }

    /// Prepares what a load of the data needs. The workers have not started.
    ///
    /// # Errors
    /// If the node must not start.
    fn open(&self, _node: &Arc<Node>) -> anyhow::Result<()> {
        Ok(())
    }

    /// Starts the subsystem's tasks. The data are loaded, and replication has not started.
    ///
    /// # Errors
    /// If the node must not start.
    fn start(&self, _node: &Arc<Node>) -> anyhow::Result<()> {
        Ok(())
    }

    /// Runs once a second on a worker, and delays the node's other timers meanwhile.
    fn on_timer<'a>(&self, _node: &'a Arc<Node>) -> LocalFuture<'a, ()> {
        Box::pin(ready(()))
    }

    /// Appends the subsystem's lines, if it has any in this section of `INFO`.
    fn info(&self, _node: &Node, _section: &str, _out: &mut String) {}

    /// Sees a message that a client has published on this node, in its channel's order.
    fn on_publish(&self, _node: &Node, _scope: Scope, _channel: &[u8], _message: &[u8]) {}

    /// Answers another node's `SLOTWARD ASK`, if the subsystem knows the kind of query.
    fn answer<'a>(&self, _call: &'a mut NodeCall<'_>) -> LocalFuture<'a, Option<CommandResult>> {
        Box::pin(ready(None))
    }

    /// Completes the subsystem's files. The workers have stopped, and the AOF is complete.
    fn stop(&self, _node: &Node) {}
}

impl Node {
    /// The subsystem of this type.
    ///
    /// # Panics
    /// If the server has not registered it.
    pub fn subsystem<T: Subsystem>(&self) -> &T {
        let mut all = self.subsystems.iter().map(|it| &**it as &dyn Any);
        all.find_map(<dyn Any>::downcast_ref).expect("the subsystem is registered")
    }
}
