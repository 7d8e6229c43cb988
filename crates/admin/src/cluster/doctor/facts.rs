//! What is known of a cluster when it is judged. Everything that a [rule](super::rules) looks at is here, so that rules
//! are functions.

use std::collections::BTreeMap;

use slotward_topology::cluster_nodes::NodeLine;
use slotward_types::Slot;
use slotward_types::host_port;

use crate::cluster::status::Report;

/// A cluster, or a master and its replicas.
#[derive(Debug, Clone, Default)]
pub(super) struct Facts {
    /// Whether the nodes share slots.
    pub(super) is_cluster: bool,
    /// All nodes.
    pub(super) nodes: Vec<Node>,
    /// What each sentinel that was asked says.
    pub(super) sentinels: Vec<Sentinel>,
    /// The status with the newest topology, if the nodes have sentinels.
    pub(super) status: Option<Report>,
    /// What new connections are presented with.
    pub(super) ports: super::ports::Ports,
    /// When it was looked, in seconds since 1970.
    pub(super) now_s: i64,
    /// The age of the newest backup in seconds, if backups were to be looked at; `None` in it if there is none.
    pub(super) backup_age_s: Option<Option<i64>>,
}

/// A node, as the others see it and as it answers.
#[derive(Debug, Clone)]
pub(super) struct Node {
    /// Host and port.
    pub(super) address: String,
    /// The address of its master; none if it is one.
    pub(super) master: Option<String>,
    /// The slots that it owns, as first and last.
    pub(super) slots: Vec<(u16, u16)>,
    /// What it says of itself, or why it does not.
    pub(super) answer: Result<Answer, String>,
}

/// What a node says of itself.
#[derive(Debug, Clone, Default)]
pub(super) struct Answer {
    /// `INFO`.
    pub(super) info: BTreeMap<String, String>,
    /// `CONFIG GET`.
    pub(super) settings: BTreeMap<String, String>,
    /// How far its clock is ahead of ours, and how inexact that is, in milliseconds.
    pub(super) clock: (i64, i64),
    /// Its slow log.
    pub(super) slow: Vec<Slow>,
    /// `LATENCY LATEST`.
    pub(super) delays: Vec<Delay>,
    /// The largest keys among those that were looked at, and their bytes.
    pub(super) large_keys: Vec<(String, u64)>,
    /// Keys that `HOTKEYS` has found, and the share of the processor time that each took, in percent.
    pub(super) hot_keys: Vec<(String, u64)>,
    /// Slots that are moved by hand, as `CLUSTER NODES` shows them.
    pub(super) open_slots: Vec<String>,
    /// Moves of slots that go on: the slots, and since when, in seconds since 1970.
    pub(super) moves: Vec<(String, i64)>,
    /// What it refused to tell.
    pub(super) refused: Vec<String>,
}

/// An entry of the slow log.
#[derive(Debug, Clone, Default)]
pub(super) struct Slow {
    /// In seconds since 1970.
    pub(super) at_s: i64,
    /// How long it took.
    pub(super) micros: u64,
    /// Its name.
    pub(super) command: String,
}

/// An event of `LATENCY`.
#[derive(Debug, Clone, Default)]
pub(super) struct Delay {
    /// Its name.
    pub(super) event: String,
    /// When it was there last, in seconds since 1970.
    pub(super) at_s: i64,
    /// How long that was, in milliseconds.
    pub(super) ms: u64,
}

/// A sentinel.
#[derive(Debug, Clone)]
pub(super) struct Sentinel {
    /// Where it was asked.
    pub(super) address: String,
    /// What it says, or why it does not.
    pub(super) answer: Result<Report, String>,
}

impl Answer {
    /// A field of `INFO`.
    pub(super) fn text(&self, name: &str) -> &str {
        self.info.get(name).map_or("", String::as_str)
    }

    /// The same as a number; 0 if there is none.
    pub(super) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// A setting, if it was told.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }
}

impl Node {
    /// Its host.
    pub(super) fn host(&self) -> &str {
        host_port::host(&self.address)
    }

    /// What it says, if it does.
    pub(super) fn told(&self) -> Option<&Answer> {
        self.answer.as_ref().ok()
    }

    /// How many slots it owns.
    pub(super) fn slot_count(&self) -> usize {
        self.slots.iter().map(|(first, last)| usize::from(last - first) + 1).sum()
    }
}

impl Facts {
    /// Nodes of a cluster, not asked yet.
    pub(super) fn of_cluster(lines: &[NodeLine]) -> Vec<Node> {
        let address_of = |id: &String| {
            let line = lines.iter().find(|line| line.id == *id);
            line.map(|line| line.address.clone())
        };
        let node = |line: &NodeLine| Node {
            address: line.address.clone(),
            master: line.master.as_ref().and_then(address_of),
            slots: line.slots.clone(),
            answer: Err("it was not asked".to_owned()),
        };
        lines.iter().map(node).collect()
    }

    /// Nodes that answer, with what they say.
    pub(super) fn told(&self) -> impl Iterator<Item = (&Node, &Answer)> {
        self.nodes.iter().filter_map(|node| Some((node, node.told()?)))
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

    /// How many slots have no master.
    pub(super) fn slots_without_owner(&self) -> usize {
        let owned: usize = self.nodes.iter().map(Node::slot_count).sum();
        if self.is_cluster { usize::from(Slot::COUNT).saturating_sub(owned) } else { 0 }
    }
}
