//! A sentinel: a member of the Raft group that stores the topology, monitors the nodes and serves
//! Redis Sentinel clients.
//!
//! Contains openraft and its storage (`raft`), peer discovery (`discovery`), the I/O driver of
//! [`slotward_failover::SentinelMachine`] (`control`), the I/O driver of
//! [`slotward_redis_sentinel::Monitor`] for groups of non-Slotward servers (`watched`), the Pub/Sub
//! events and scripts of both (`events`), and the RESP server on port 26379 (`resp`). Failure
//! detection and promotion decisions belong to `failover`, and the wire formats between processes
//! to `proto`.
//!
//! Three threads have a runtime each, so that blocking never delays a heartbeat: `sentinel-raft`
//! (openraft), `sentinel-ctl` (node streams and the state machine) and `sentinel-resp`. Two more do
//! disk I/O: `sentinel-log` and `sentinel-disk`.
//!
//! **Invariants:** anything acknowledged to another member is durable; a revocation is durable
//! before the vote is sent; a group is formed once, by a majority of its sentinels, and a sentinel
//! never changes groups.

mod addresses;
mod auth;
mod config;
mod control;
mod discovery;
mod disk;
mod embedded;
mod encryption;
mod events;
mod grpc;
mod http;
mod layout;
mod link;
mod process;
mod raft;
mod report;
mod resp;
mod shard_metrics;
mod status;
mod watched;

pub use config::{
    EmbeddedMode, InvalidConfig, Monitor, Security, SentinelAddress, SentinelConfig, timing,
};
pub use control::RevocationsError;
pub use embedded::Embedded;
pub use encryption::encrypted_files;
pub use process::{Sentinel, SentinelError, run};
pub use raft::{GroupError, WalError};

/// The log filter for operators. It quiets the Raft library and the gRPC stack, which log every
/// retry; this crate logs the relevant errors itself.
pub const LOG_FILTER: &str = "info,openraft=off,tonic=warn,h2=warn,hyper=warn,tower=warn";
