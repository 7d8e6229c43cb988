//! The data node: listeners, workers, timers and node-level commands.
//!
//! Owns all of a node's sockets, threads and clocks. Logic that needs no I/O belongs in the pure
//! crates.
//!
//! **Invariant:** a command executes on the thread that read it, under the locks of its slots,
//! inside the worker barrier; its effects enter the replication log under the same locks.

mod cluster;
mod commands;
mod connections;
mod execution;
mod http;
mod node;
mod persistence;
mod platform;
mod proxy;
mod regions;
mod replication;
mod run;
mod search;
mod secrets;
mod services;
mod settings;
mod stop;
mod timers;
mod watchdog;

pub use cluster::control::{
    EmbeddedSentinel, EmbeddedSentinelConfig, GroupCallback, SentinelLauncher,
};
pub use node::Host;
pub use run::{replay_aof, run};
pub use slotward_allocator::Allocator;
use slotward_types::REDIS_VERSION;

/// The Slotward version.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
