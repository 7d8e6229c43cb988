//! The collected state of a cluster. It holds every input of the [rules](super::rules), so they are
//! pure functions.

use std::collections::BTreeMap;

use slotward_admin_client::copies::CopyStatus;
use slotward_topology::cluster_nodes::NodeLine;
use slotward_types::Slot;
use slotward_types::host_port;

use crate::status::Report;

/// A cluster, or a master and its replicas.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Whether cluster mode is enabled.
    pub(super) is_cluster: bool,
    /// All nodes.
    pub(super) nodes: Vec<Node>,
    /// The queried sentinels and their replies.
    pub(super) sentinels: Vec<Sentinel>,
    /// The status with the newest topology, if the nodes have sentinels.
    pub(super) status: Option<Report>,
    /// Results of the port probes.
    pub(super) ports: super::ports::Ports,
    /// Collection time, in Unix seconds.
    pub(super) now_s: i64,
    /// Age of the newest backup in seconds: `None` if not checked, `Some(None)` if there is no
    /// backup.
    pub(super) backup_age_s: Option<Option<i64>>,
}

/// A node's position in the topology and its own diagnostics.
#[derive(Debug, Clone)]
pub(super) struct Node {
    /// Host and port.
    pub(super) address: String,
    /// Address of the node's master, or `None` for a master.
    pub(super) master: Option<String>,
    /// The node's slots, as inclusive ranges.
    pub(super) slots: Vec<(u16, u16)>,
    /// The node's diagnostics, or the query error.
    pub(super) reply: Result<Diagnostics, String>,
}

/// The diagnostics reported by a node.
#[derive(Debug, Clone, Default)]
pub(super) struct Diagnostics {
    /// `INFO`.
    pub(super) info: BTreeMap<String, String>,
    /// `CONFIG GET`.
    pub(super) settings: BTreeMap<String, String>,
    /// The node's clock offset from ours and its uncertainty, in milliseconds.
    pub(super) clock_offset: (i64, i64),
    /// The node's slow log.
    pub(super) slowlog: Vec<SlowlogEntry>,
    /// `LATENCY LATEST`.
    pub(super) latency_events: Vec<LatencyEvent>,
    /// The largest sampled keys and their sizes in bytes.
    pub(super) large_keys: Vec<(String, u64)>,
    /// Keys found by `HOTKEYS`, with their percentage of CPU time.
    pub(super) hot_keys: Vec<(String, u64)>,
    /// Slots in the `MIGRATING` or `IMPORTING` state, from `CLUSTER NODES`.
    pub(super) open_slots: Vec<String>,
    /// Running slot moves: the slots and the start time in Unix seconds.
    pub(super) moves: Vec<(String, i64)>,
    /// Whether a client subscribes to the hello channel of the Redis Sentinel protocol.
    pub(super) is_watched: bool,
    /// Permission errors returned for the queries.
    pub(super) permission_errors: Vec<String>,
}

/// An entry of the slow log.
#[derive(Debug, Clone, Default)]
pub(super) struct SlowlogEntry {
    /// Unix time in seconds.
    pub(super) at_s: i64,
    /// Execution time.
    pub(super) micros: u64,
    /// The command name.
    pub(super) command: String,
}

/// An event of `LATENCY`.
#[derive(Debug, Clone, Default)]
pub(super) struct LatencyEvent {
    /// The event name.
    pub(super) event: String,
    /// Time of the latest occurrence, in Unix seconds.
    pub(super) at_s: i64,
    /// The event's latency, in milliseconds.
    pub(super) ms: u64,
}

/// A sentinel.
#[derive(Debug, Clone)]
pub(super) struct Sentinel {
    /// The queried address.
    pub(super) address: String,
    /// The sentinel's status.
    pub(super) reply: Result<Report, NoStatus>,
}

/// Why a sentinel returned no status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NoStatus {
    LoginRefused,
    Down,
}

impl Diagnostics {
    /// A field of `INFO`.
    pub(super) fn text(&self, name: &str) -> &str {
        self.info.get(name).map_or("", String::as_str)
    }

    /// A numeric field of `INFO`, or 0 if it is missing.
    pub(super) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// The copies that the node is sending.
    pub(super) fn copies(&self) -> impl Iterator<Item = CopyStatus> {
        self.info.iter().filter_map(|(name, value)| CopyStatus::from_field(name, value))
    }

    /// A setting's value, if reported.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }
}

impl Node {
    /// The node's host.
    pub(super) fn host(&self) -> &str {
        host_port::host(&self.address)
    }

    /// The node's diagnostics, if it replied.
    pub(super) fn diagnostics(&self) -> Option<&Diagnostics> {
        self.reply.as_ref().ok()
    }

    /// The number of slots it owns.
    pub(super) fn slot_count(&self) -> usize {
        self.slots.iter().map(|(first, last)| usize::from(last - first) + 1).sum()
    }
}

impl Facts {
    /// Records the time of a store's newest backup in Unix seconds, or that the store has none.
    pub fn set_newest_backup(&mut self, at_s: Option<i64>) {
        self.backup_age_s = Some(at_s.map(|at_s| self.now_s - at_s));
    }

    /// Builds the cluster's nodes, not yet queried.
    pub(super) fn cluster_nodes(lines: &[NodeLine]) -> Vec<Node> {
        let address_of = |id: &String| {
            let line = lines.iter().find(|line| line.id == *id);
            line.map(|line| line.address.clone())
        };
        let node = |line: &NodeLine| Node {
            address: line.address.clone(),
            master: line.master.as_ref().and_then(address_of),
            slots: line.slots.clone(),
            reply: Err("not queried".to_owned()),
        };
        lines.iter().map(node).collect()
    }

    /// The nodes that replied, with their diagnostics.
    pub(super) fn reachable(&self) -> impl Iterator<Item = (&Node, &Diagnostics)> {
        self.nodes.iter().filter_map(|node| Some((node, node.diagnostics()?)))
    }

    /// The shards that hold data: each master with its replicas.
    pub(super) fn shards(&self) -> impl Iterator<Item = (&Node, Vec<&Node>)> {
        let holds = |node: &&Node| !self.is_cluster || !node.slots.is_empty();
        let masters = self.nodes.iter().filter(|node| node.master.is_none()).filter(holds);
        masters.map(|master| {
            let follows = |node: &&Node| node.master.as_ref() == Some(&master.address);
            (master, self.nodes.iter().filter(follows).collect())
        })
    }

    /// The number of slots without a master.
    pub(super) fn slots_without_owner(&self) -> usize {
        let owned: usize = self.nodes.iter().map(Node::slot_count).sum();
        if self.is_cluster { usize::from(Slot::COUNT).saturating_sub(owned) } else { 0 }
    }
}
