//! Messages between nodes and sentinels. `proto` defines the wire format.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use slotward_topology::{Features, Health, Member, ShardId, Topology};
use slotward_types::{Epoch, Incarnation, Millis, NodeId, ReplId, ReplOffset};

/// A sentinel's id in the Raft group.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct SentinelId(pub u64);

/// A node's current role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeRole {
    /// Not in a shard.
    Unassigned,
    /// Master of its shard in the reported epoch, with or without a lease.
    Master,
    /// Replicating from its master, or trying to connect.
    Replica,
    /// Waiting for the failover's outcome after promising a newer epoch or restarting as master.
    Halted,
}

/// The state of a replica's link to its master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkState {
    /// The node has no master.
    None,
    /// Not connected.
    Down,
    /// A full sync is in progress.
    Syncing,
    /// Replicating.
    Up,
    /// The master's process is known to have exited.
    Gone,
}

/// Whether a node can persist its data and its state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DiskStatus {
    /// The disk works, however slowly. Also assumed for nodes that do not report a status.
    #[default]
    Healthy,
    /// A write or fsync has not returned within `disk-timeout-ms`.
    Hung,
    /// The disk returns errors.
    Failing,
    /// The file system is read-only.
    ReadOnly,
    /// The disk or the quota is full.
    Full,
}

impl DiskStatus {
    /// Whether the disk works.
    pub fn is_healthy(self) -> bool {
        self == DiskStatus::Healthy
    }

    /// The name in `INFO` and in the cluster's status.
    pub fn name(self) -> &'static str {
        match self {
            DiskStatus::Healthy => "ok",
            DiskStatus::Hung => "hung",
            DiskStatus::Failing => "failing",
            DiskStatus::ReadOnly => "read-only",
            DiskStatus::Full => "full",
        }
    }
}

/// A node's replication position, ordered by the epoch of its last entry, then by offset (rule 5 in
/// docs/internals/failover.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct ReplPosition {
    /// The epoch of the last log entry.
    pub epoch: Epoch,
    /// The replication offset.
    pub offset: ReplOffset,
}

/// The status that a node sends to every sentinel once per heartbeat interval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The node and its incarnation. A restarted master gets no lease (rule 4).
    pub from: Member,
    /// Sequence number within this incarnation.
    pub seq: u64,
    /// The sender's shard, according to its own topology.
    pub shard: Option<ShardId>,
    /// The sender's current epoch.
    pub epoch: Epoch,
    /// The highest epoch that the sender has promised or seen.
    pub promised: Epoch,
    /// The node's role.
    pub role: NodeRole,
    /// The node's replication id.
    pub repl_id: ReplId,
    /// The node's replication position.
    pub history: ReplPosition,
    /// The end offset of the last write in the sender's replication log.
    pub written: ReplOffset,
    /// The state of the sender's replication link.
    pub link: LinkState,
    /// The lease duration that an acknowledgement of this heartbeat grants.
    pub lease: Millis,
    /// Whether the sender currently accepts writes.
    pub serving: bool,
    /// The node's topology version.
    pub topology: u64,
    /// The features that the sender supports.
    pub features: Features,
    /// `stale-replica-failover`: the sender may be promoted from outside the in-sync set.
    pub stale_failover: bool,
    /// The number of rollback files on the sender.
    pub rollback_files: u32,
    /// Whether search indexes are being built.
    pub indexing: bool,
    /// Whether the sender has a newer topology than the sentinels, and therefore ignores theirs.
    pub ahead: bool,
    /// The status of the sender's disk.
    pub disk: DiskStatus,
    /// The sentinels to which the sender has a stream. Empty from version 0.5.
    pub sentinels: Vec<SentinelId>,
    /// The version of the last topology that the sender accepted, in this or an earlier incarnation.
    pub last_topology: u64,
}

impl Heartbeat {
    /// Whether nothing but the sender's offsets has changed since `last`.
    pub(crate) fn repeats(&self, last: &Heartbeat) -> bool {
        let history = ReplPosition { offset: self.history.offset, ..last.history };
        *self == Heartbeat { seq: self.seq, history, written: self.written, ..last.clone() }
    }
}

/// A message from a node to a sentinel, on the node's stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToSentinel {
    /// A periodic heartbeat.
    Heartbeat(Heartbeat),
    /// The reply to [`ToNode::Prepare`].
    Prepared(Prepared),
    /// The node received `CLUSTER FAILOVER` or is shutting down.
    Failover(FailoverRequest),
}

/// A message from a sentinel to a node, on the node's stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToNode {
    /// Acknowledges a heartbeat.
    Ack(Ack),
    /// A newer topology.
    Topology(Arc<Topology>),
    /// The sentinel's view of node health, for `CLUSTER NODES` and similar commands.
    Health(Arc<Health>),
    /// A request to promise an epoch.
    Prepare(Prepare),
}

/// The reply to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// The acknowledging sentinel. Each counts once towards a majority.
    pub sentinel: SentinelId,
    /// The number of voters known to the sender.
    pub voters: u32,
    /// The index of the log entry that set those voters, or 0 if it is unknown.
    pub members_version: u64,
    /// The incarnation that sent the heartbeat.
    pub incarnation: Incarnation,
    /// The heartbeat's sequence number.
    pub seq: u64,
    /// The epoch whose lease this ack renews, if any.
    pub lease: Option<Epoch>,
    /// The features supported by all sentinels.
    pub features: Features,
    /// The sender's topology version, if the sender is the leader. No node has a higher version
    /// unless the Raft log was rolled back.
    pub leader_topology: Option<u64>,
}

/// Requests that a node promise an epoch, stop acting in older ones and report its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepare {
    /// The shard in failover. A node of another shard ignores the request.
    pub shard: ShardId,
    /// The epoch to promise.
    pub epoch: Epoch,
    /// In a manual failover, the consenting master's offset, which the replica must reach before it
    /// promises.
    pub catch_up: Option<ReplOffset>,
}

/// The reply to a prepare, sent once the node may act on its promise (rule 1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// The incarnation that promised. The reply is void once the node restarts (rule 4).
    pub from: Member,
    /// The shard in failover.
    pub shard: ShardId,
    /// The epoch promised.
    pub epoch: Epoch,
    /// The node's replication position, frozen until the epoch begins.
    pub history: ReplPosition,
    /// Whether the sender's replication link closed because the previous epoch's master exited.
    pub master_gone: bool,
    /// Whether the sender's topology names this incarnation as master, whether or not it served.
    pub was_master: bool,
}

/// The mode of a manual failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailoverMode {
    /// The master hands over: pauses, lets the successor catch up, consents.
    HandOver,
    /// Without the master's consent: the sentinels revoke its epoch and wait for its lease to
    /// expire.
    Force,
    /// Like `Force`, but any shard member is eligible (`CLUSTER FAILOVER FORCE|TAKEOVER`).
    /// Promoting a member outside the in-sync set loses the writes that it lacks.
    Takeover,
    /// Like `Takeover`, even if the old master cannot be stopped (`ACCEPT-SPLIT-BRAIN`).
    UnfencedTakeover,
}

impl FailoverMode {
    /// Whether any shard member is eligible.
    pub fn is_takeover(self) -> bool {
        matches!(self, FailoverMode::Takeover | FailoverMode::UnfencedTakeover)
    }
}

/// A manual failover request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverRequest {
    /// The shard whose master is to be replaced.
    pub shard: ShardId,
    /// The epoch at the time of the request. The request is ignored in any other epoch, so
    /// duplicates are harmless.
    pub epoch: Epoch,
    /// The node to promote; `None` selects the best candidate.
    pub to: Option<NodeId>,
    /// The failover mode.
    pub mode: FailoverMode,
}

/// A message between sentinels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerMessage {
    /// To every sentinel: the sender has durably revoked the epoch.
    Vote(Vote),
    /// To the leader: a forwarded failover request.
    Failover(FailoverRequest),
    /// From the leader: revoke this epoch and vote (a forced failover).
    Revoke {
        /// The shard whose master is to lose its lease.
        shard: ShardId,
        /// The epoch to revoke.
        epoch: Epoch,
    },
}

/// Announces that the sender no longer grants leases in an epoch. Resent until the epoch ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The shard whose master gets no more leases from the sender.
    pub shard: ShardId,
    /// The epoch revoked.
    pub epoch: Epoch,
    /// The time until the sender's earlier acknowledgements expire.
    pub ack_left: Millis,
    /// Whether the master's process is known to have exited.
    pub gone: bool,
    /// Whether the master is currently reachable from the sender.
    pub hears: bool,
}

/// Sent by a master on each replication stream once per heartbeat interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasePing {
    /// The sender. A replica replies only to the incarnation that it follows.
    pub from: Member,
    /// The master's epoch.
    pub epoch: Epoch,
    /// The send time on the master's clock. Replicas echo it without interpreting it.
    pub sent: Millis,
    /// The lease duration that the master assumes.
    pub lease: Millis,
}

/// A replica's reply to a lease ping: its offset, and a promise not to serve until that lease
/// expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseAck {
    /// The incarnation that promises. It speaks for no other replica (rule 8).
    pub from: Member,
    /// The ping's epoch.
    pub epoch: Epoch,
    /// The master's clock, echoed.
    pub sent: Millis,
    /// The replica's replication offset.
    pub offset: ReplOffset,
}
