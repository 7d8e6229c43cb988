//! The parts of the cluster status document that the CLI reads.

use serde::Deserialize;
use slotward_topology::Fitness;
use slotward_types::host_port;

use super::node_stats::NodeStats;
use crate::apply::is_same_address;

/// A sentinel's status document, defined in `status.rs` of the sentinel crate. Unused fields are
/// ignored.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Report {
    /// The name of the sentinels' group.
    pub(crate) group: Option<String>,
    /// The address of the leader.
    pub leader: Option<String>,
    /// The address of the sentinel whose view this is.
    pub(crate) me: Option<String>,
    /// The ID of that sentinel; absent before version 0.6.
    pub(crate) id: Option<String>,
    /// How the gRPC port is protected; empty before version 0.3.
    #[serde(default)]
    pub(crate) authentication: String,
    /// The Raft term.
    pub(crate) term: u64,
    /// The topology's version.
    pub(crate) version: u64,
    /// Slots that have an owner.
    pub slots_assigned: u64,
    /// The sentinels.
    pub sentinels: Vec<SentinelReport>,
    /// The shards.
    pub shards: Vec<ShardReport>,
    /// Nodes in no shard.
    pub(crate) unassigned: Vec<NodeReport>,
    /// Slot moves in progress.
    #[serde(default)]
    pub(crate) moves: Vec<MoveReport>,
    /// Whether sentinels are configured but none replies. The report then comes from the nodes.
    #[serde(default)]
    pub(crate) sentinels_silent: bool,
    /// Whether the sentinels list no shards although nodes own slots. If so, `shards` comes from
    /// the nodes.
    #[serde(default)]
    pub(crate) sentinels_empty: bool,
}

/// A sentinel, as seen by the reporting sentinel.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct SentinelReport {
    /// The sentinel's ID.
    #[serde(default)]
    pub(crate) id: String,
    /// The sentinel's zone, or empty.
    #[serde(default)]
    pub(crate) zone: String,
    /// The sentinel's client address.
    pub address: String,
    /// The sentinel's gRPC address, used by nodes and sentinels.
    #[serde(default)]
    pub(crate) grpc_address: String,
    /// Whether the sentinel is unreachable.
    pub down: bool,
    /// The time since its last reply.
    #[serde(default)]
    pub(crate) silence_ms: u64,
    /// Whether the sentinel counts towards the majority.
    #[serde(default = "yes")]
    pub(crate) voter: bool,
}

/// A shard.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct ShardReport {
    /// The shard's name.
    pub name: String,
    /// The shard's state.
    pub(crate) state: String,
    /// The shard's epoch.
    pub epoch: u64,
    /// The shard's slots, as inclusive ranges.
    pub slots: Vec<(u16, u16)>,
    /// The slots that the shard is importing key by key.
    #[serde(default)]
    pub(crate) importing: Vec<u16>,
    /// The shard's nodes, the master first.
    pub members: Vec<NodeReport>,
    /// The shard's most recent failovers.
    #[serde(default)]
    pub takeovers: Vec<TakeoverReport>,
    /// What a crash of the master would cost. Absent without sentinels.
    pub(crate) crash_wait: Option<CrashWait>,
}

/// The time from a master's crash until a replica may be promoted.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct CrashWait {
    pub(crate) ms: u64,
    pub(crate) reason: String,
}

/// A change of a shard's master, and the writes lost in it.
#[derive(Debug, Clone, Deserialize)]
pub struct TakeoverReport {
    /// The failover's epoch.
    pub epoch: u64,
    /// The old master.
    pub from: String,
    /// The new master.
    pub to: String,
    /// The offset at which the two masters' replication logs diverge.
    pub taken: u64,
    /// The old master's final offset.
    pub end: u64,
    /// The difference between `end` and `taken`.
    pub lost_bytes: u64,
    /// Whether the old master itself confirmed `end`.
    pub exact: bool,
}

/// A slot move in progress.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct MoveReport {
    /// The slots, as inclusive ranges.
    pub(crate) slots: Vec<(u16, u16)>,
    /// The source shard's name.
    pub(crate) from: String,
    /// The target shard's name.
    pub(crate) to: String,
}

/// A node.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct NodeReport {
    /// The node's id.
    pub(crate) id: String,
    /// The node's client address.
    pub address: String,
    /// The node's role.
    #[serde(default)]
    pub role: String,
    /// The node's state.
    pub(crate) state: String,
    /// The state of the node's replication link.
    pub(crate) link: Option<String>,
    /// The node's replication offset.
    pub(crate) offset: Option<u64>,
    /// The epoch of the node's data; 0 if it has none of its shard.
    pub(crate) history_epoch: Option<u64>,
    /// The voters to which the node has no stream.
    #[serde(default)]
    pub(crate) unreached: Vec<String>,
    /// The node's replication lag in bytes.
    pub(crate) lag: Option<u64>,
    /// Whether the node accepts writes.
    pub(crate) serving: bool,
    /// The remaining lease time.
    pub(crate) lease_ms_left: u64,
    /// Whether the node is eligible for promotion.
    #[serde(default)]
    pub(crate) promotable: bool,
    /// Whether the node is a cluster member. Nodes that have not joined or have left are ignored.
    #[serde(default = "yes")]
    pub(crate) met: bool,
    /// The node's TLS port, if it has one.
    pub(crate) tls_port: Option<u16>,
    /// Number of rollback files. Older versions do not report it.
    pub(crate) rollback_files: Option<u64>,
    /// Whether search indexes are being built.
    pub(crate) indexing: Option<bool>,
    /// The status of the node's disk. Older versions do not report it.
    pub(crate) disk: Option<String>,
    /// Whether the node has a newer topology than the sentinels. Not reported by older versions.
    pub(crate) ahead: Option<bool>,
    /// Whether the node's host name does not lead to it yet.
    #[serde(default)]
    pub(crate) dns_stale: bool,
    /// The node's failure domain.
    #[serde(default)]
    pub(crate) zone: String,
    /// The node's `replica-priority`.
    pub(crate) priority: Option<u64>,
    /// The time since the node's last heartbeat.
    #[serde(default)]
    pub(crate) silence_ms: u64,
    /// Whether the node has a stream to the reporting sentinel.
    pub(crate) connected: Option<bool>,
    /// Statistics queried from the node itself.
    #[serde(flatten)]
    pub(crate) figures: NodeStats,
}

fn yes() -> bool {
    true
}

impl ShardReport {
    /// The number of slots.
    pub(crate) fn slot_count(&self) -> usize {
        self.slots.iter().map(|(first, last)| usize::from(last - first) + 1).sum()
    }
}

impl SentinelReport {
    /// Whether this is the sentinel's address or ID.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        self.id == name || is_same_address(&self.address, name)
    }
}

impl NodeReport {
    /// Whether the node announces this address, with or without TLS.
    pub(crate) fn has_address(&self, address: &str) -> bool {
        is_same_address(&self.address, address) || is_same_address(&self.endpoint(true), address)
    }

    /// Whether the node is running.
    pub(crate) fn is_online(&self) -> bool {
        self.state == "online" && self.connected != Some(false)
    }

    /// Whether the node is running and has its shard's data.
    pub(crate) fn is_in_sync(&self) -> bool {
        self.is_online()
            && self.promotable
            && (self.role == "master" || self.link.as_deref() == Some("up"))
    }

    /// Whether a wait for its sync is over. A replica with priority 0 never joins the in-sync set.
    pub(crate) fn has_synced(&self) -> bool {
        self.is_in_sync()
            || (self.priority == Some(0) && self.is_online() && self.link.as_deref() == Some("up"))
    }

    /// Whether the node is a replica to which its master can hand over.
    pub(crate) fn can_take_over(&self) -> bool {
        self.fitness() == Fitness::Promotable && !self.dns_stale && self.disk_fault().is_none()
    }

    /// What is wrong with the disk of a running node, such as `hung`.
    pub(crate) fn disk_fault(&self) -> Option<&str> {
        self.disk.as_deref().filter(|disk| *disk != "ok" && self.is_online())
    }

    /// The address to connect to, with or without TLS.
    pub fn endpoint(&self, tls: bool) -> String {
        match (host_port::split(&self.address), self.tls_port) {
            (Some((host, _)), Some(port @ 1..)) if tls => format!("{host}:{port}"),
            _ => self.address.clone(),
        }
    }
}

impl Report {
    /// All nodes, in shards or not.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeReport> {
        self.shards.iter().flat_map(|shard| &shard.members).chain(&self.unassigned)
    }

    /// The nodes that are in a shard or have joined the cluster.
    pub(crate) fn members(&self) -> impl Iterator<Item = &NodeReport> {
        self.nodes().filter(|node| node.met || !node.role.is_empty())
    }

    /// The node with this ID or address. Of two at one address, this is the one that runs.
    pub(crate) fn node(&self, name: &str) -> Option<&NodeReport> {
        let named = self.nodes().filter(|node| node.id == name || node.has_address(name));
        named.max_by_key(|node| node.is_online())
    }

    /// Whether the sentinels run inside the nodes.
    pub(crate) fn has_embedded_sentinels(&self) -> bool {
        let is_in_node = |one: &SentinelReport| {
            self.nodes().any(|node| node.is_online() && one.has_name(&node.address))
        };
        self.sentinels.iter().any(|one| !one.down && is_in_node(one))
    }

    /// The members of shards that are suspected or failed.
    pub fn dead_nodes(&self) -> impl Iterator<Item = &NodeReport> {
        self.shards.iter().flat_map(|shard| &shard.members).filter(|node| node.state != "online")
    }

    /// Whether the nodes have sentinels, in whatever state.
    pub(crate) fn has_sentinels(&self) -> bool {
        self.sentinels_silent || self.sentinels_empty || !self.sentinels.is_empty()
    }

    /// Sort key for reports of one cluster: the greatest has the newest topology. An empty
    /// sentinel's report ranks lowest, and at equal versions a partitioned sentinel's ranks below
    /// the majority's, and a follower's below the leader's.
    pub(crate) fn recency(&self) -> impl Ord + use<> {
        let has_group = !self.sentinels.is_empty();
        (
            !self.shards.is_empty(),
            has_group,
            self.version,
            self.quorum_problem().is_none(),
            self.term,
            self.me == self.leader,
        )
    }

    /// Returns why the sentinels have no quorum, or `None` if they have one. A leader that has lost
    /// its majority still reports itself as leader.
    pub(crate) fn quorum_problem(&self) -> Option<String> {
        if self.sentinels_silent {
            return Some("no sentinel answers".to_owned());
        }
        if self.sentinels.is_empty() {
            return self.sentinels_empty.then(|| "the sentinels have no leader".to_owned());
        }
        let voters = || self.sentinels.iter().filter(|sentinel| sentinel.voter);
        let all = voters().count();
        let up = voters().filter(|sentinel| !sentinel.down).count();
        if up <= all / 2 {
            return Some(format!("the sentinels have lost their majority, {up} of {all} are up"));
        }
        let is_leader =
            |one: &SentinelReport| !one.down && self.leader.as_ref() == Some(&one.address);
        (!self.sentinels.iter().any(is_leader)).then(|| "the sentinels have no leader".to_owned())
    }

    /// The shards with data whose master accepts no writes, each with a description.
    pub(crate) fn unavailable_shards(&self) -> impl Iterator<Item = (&ShardReport, String)> {
        let has_data = |shard: &&ShardReport| self.slots_assigned == 0 || !shard.slots.is_empty();
        self.shards.iter().filter(has_data).filter_map(|shard| {
            let why = match shard.state.as_str() {
                "ok" => return None,
                "waiting" => "it is up, but accepts no writes",
                "failing over" => "it is down, and the failover has not finished",
                _ => "it is down",
            };
            Some((shard, format!("{} has no working master: {why}", shard.name)))
        })
    }

    /// Returns the problems that need an operator's attention, one line each, most severe first.
    pub fn problems(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.unavailable_shards().map(|(_, what)| what).collect();
        lines.extend(self.quorum_problem().map(|why| format!("{why}: no failover is possible")));
        if self.sentinels_empty {
            lines.push("the nodes know more than the sentinels, which have no shards".to_owned());
        }
        for node in self.nodes().filter(|node| node.ahead == Some(true)) {
            lines.push(format!("{} knows a newer topology than the sentinels", node.address));
        }
        let needs_recovery = !lines.is_empty() && self.has_sentinels();
        if (1..16384).contains(&self.slots_assigned) {
            lines.push(format!("{} slots have no owner", 16384 - self.slots_assigned));
        }
        lines.extend(self.dead_nodes().map(|node| format!("{} is down", node.address)));
        lines.extend(self.nodes().filter_map(|node| {
            Some(format!("the disk of {} is {}", node.address, node.disk_fault()?))
        }));
        if needs_recovery {
            lines.push("if this lasts, `slotward cluster recover` shows a plan".to_owned());
        }
        for node in self.nodes() {
            let endless = node.figures.copies.iter().filter(|copy| copy.falling_behind);
            lines.extend(endless.map(|copy| format!("{}: {copy}", node.address)));
            if let Some(count @ 1..) = node.rollback_files {
                lines.push(format!(
                    "{} keeps discarded data in {count} rollback file{}: see `slotward cluster rollback`",
                    node.address,
                    if count == 1 { "" } else { "s" }
                ));
            }
        }
        lines
    }

    /// Whether every shard has a serving master and promotable replicas.
    pub fn is_ready(&self) -> bool {
        self.readiness_problems().is_empty()
    }

    /// Lists the shards and nodes that are not ready yet, with their states.
    pub(crate) fn readiness_problems(&self) -> Vec<String> {
        let mut pending = Vec::new();
        if self.sentinels_silent {
            pending.push("the sentinels (none answers)".to_owned());
        }
        for shard in self.shards.iter().filter(|shard| shard.state != "ok") {
            pending.push(format!("{} ({})", shard.name, shard.state));
        }
        for node in self.shards.iter().flat_map(|shard| &shard.members) {
            let reason = match (node.state.as_str(), node.link.as_deref()) {
                ("online", _) if node.role == "master" && node.promotable => continue,
                ("online", Some("up")) if node.promotable => continue,
                ("online", Some("up")) => "it does not have all data yet".to_owned(),
                ("online", link) => format!("link {}", link.unwrap_or("unknown")),
                (state, _) => state.to_owned(),
            };
            pending.push(format!("{} ({reason})", node.address));
        }
        let unassigned = self.unassigned.iter().filter(|node| node.met);
        pending.extend(unassigned.map(|node| format!("{} (it is in no shard)", node.address)));
        pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(version: u64, down: &[bool]) -> Report {
        let sentinel = |(index, down): (usize, &bool)| SentinelReport {
            address: format!("s:{index}"),
            down: *down,
            voter: index < 3,
            ..SentinelReport::default()
        };
        Report {
            leader: Some("s:0".to_owned()),
            version,
            sentinels: down.iter().enumerate().map(sentinel).collect(),
            shards: vec![ShardReport { state: "ok".to_owned(), ..ShardReport::default() }],
            ..Report::default()
        }
    }

    #[test]
    fn quorum_needs_a_leader_and_a_majority() {
        assert_eq!(group(1, &[false, false, true]).problems(), [""; 0]);
        assert_eq!(Report::default().quorum_problem(), None, "a server without sentinels");
        let lost = group(1, &[false, true, true, false, false]).quorum_problem();
        assert!(lost.unwrap().contains("1 of 3"), "learners do not count");
        assert!(group(1, &[true, false, false]).quorum_problem().unwrap().contains("no leader"));
    }

    #[test]
    fn the_newest_topology_wins() {
        let recreated = Report { shards: Vec::new(), ..group(99, &[false; 3]) };
        let cut_off = group(8, &[false, true, true]);
        let order =
            [Report::default(), recreated, group(7, &[false; 3]), cut_off, group(8, &[false; 3])];
        assert!(order.windows(2).all(|pair| pair[0].recency() < pair[1].recency()));
    }
}
