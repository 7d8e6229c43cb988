//! The data node's state, and everything on the path of a command: execution, the replication log,
//! persistence, slot ownership and the proxy.
//!
//! These are one crate because they call each other for each command, and [`Node`] owns them all.
//! Start with `execution/pipeline`. The crates above add commands and tasks through
//! [`Feature`](node::feature::Feature).
//!
//! **Invariant:** a command executes on the thread that read it, under the locks of its slots,
//! inside the worker barrier; its effects enter the replication log under the same locks.

pub mod cluster;
pub mod execution;
pub mod node;
pub mod persistence;
pub mod proxy;
pub mod replication;
pub mod settings;
pub mod state;

pub use node::Node;
