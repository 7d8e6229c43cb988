//! The node-wide state of the proxy ports.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_commands::{CommandId, Registry};
use slotward_proxy::{Policy, policy_of};
use slotward_types::NodeId;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::registry::mark;

/// One of the two proxy ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Endpoint {
    /// `proxy-port`.
    #[default]
    Primary,
    /// `proxy-read-port`.
    Reader,
}

impl Endpoint {
    /// The argument of `SLOTWARD AS`.
    pub fn name(self) -> &'static str {
        match self {
            Endpoint::Primary => "PRIMARY",
            Endpoint::Reader => "READER",
        }
    }

    /// The flag of a client that a non-clustered node serves for this endpoint.
    pub fn flag(self) -> u32 {
        match self {
            Endpoint::Primary => mark::MASTER_ONLY,
            Endpoint::Reader => mark::READER,
        }
    }
}

/// A node that serves clients of a proxy port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Upstream {
    /// This node.
    Local,
    /// Another node of the topology.
    Member(NodeId),
    /// The master of a replica without sentinels.
    Address(String, u16),
}

/// The conditions that end connections to other nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The master of a non-clustered group.
    pub master: Option<Upstream>,
    /// Whether this node knows the owner of any slot.
    pub has_routes: bool,
    /// The failed nodes, and whether each is still a master.
    pub failed: BTreeMap<NodeId, bool>,
}

/// State shared by all workers.
#[derive(Default)]
pub struct Proxy {
    /// What is known of the other nodes' reachability.
    pub peers: watch::Sender<PeerStatus>,
    /// The tasks that accept connections.
    pub accept_loops: Mutex<Vec<AbortHandle>>,
    /// Commands sent to another node.
    pub forwarded_commands: AtomicU64,
    /// Requests that were sent again.
    pub retries: AtomicU64,
    /// Requests that have failed.
    pub failed_requests: AtomicU64,
    /// Bytes passed through for a non-clustered group.
    pub relayed_bytes: AtomicU64,
    /// The number of outgoing connections.
    pub links: AtomicU64,
    policies: OnceLock<Box<[Policy]>>,
}

impl Proxy {
    /// How the proxy handles this command.
    #[inline]
    pub fn policy(&self, registry: &Registry, id: CommandId) -> Policy {
        if !registry.is_built_in(id) {
            return policy_of(registry, id);
        }
        self.policies
            .get_or_init(|| registry.built_in_ids().map(|id| policy_of(registry, id)).collect())
            [id.index()]
    }

    /// Resets the counters, for `CONFIG RESETSTAT`.
    pub fn reset_stats(&self) {
        for counter in
            [&self.forwarded_commands, &self.retries, &self.failed_requests, &self.relayed_bytes]
        {
            counter.store(0, Ordering::Relaxed);
        }
    }
}
