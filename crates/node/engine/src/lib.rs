//! The path of a command, and the state of a data node that commands read.
//!
//! Start with [`pipeline`], which has the steps of one command. A [`connection`] runs them in
//! batches, a [`unit`](mod@unit) takes them to the log, and [`output`] decides when their replies may leave.
//! Storage, replication, the cluster and the other [subsystems](node::subsystem::Subsystem) are
//! crates above this one.
//!
//! **Invariant:** a command executes on the thread that read it, under the locks of its slots,
//! inside the worker barrier; its effects enter the replication log under the same locks.

pub mod apply;
pub mod blocking;
pub mod commands;
pub mod connection;
pub mod hooks;
pub mod locks;
pub mod memory;
pub mod module;
pub mod node;
pub mod output;
pub mod pipeline;
pub mod proxy;
pub mod script;
pub mod state;
#[cfg(test)]
pub(crate) mod testing;
pub mod unit;
pub mod worker;

pub use node::Node;
