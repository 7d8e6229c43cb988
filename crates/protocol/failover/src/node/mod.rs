//! The data node's side: its role, its epoch, its leases and its promises.

mod high_water;
mod machine;
mod master;
mod voter_count;

pub use high_water::HighWater;
pub use machine::NodeMachine;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use slotward_topology::{Member, ReleasedGroup, ShardId, ShardSettings, Topology};
use slotward_types::{Epoch, Millis, ReplId, ReplOffset};

use crate::entry::{Entry, Registration, Rejected};
use crate::message::{
    DiskStatus, FailoverMode, LeaseAck, LeasePing, SentinelId, ToNode, ToSentinel,
};

/// The expiry time of a lease that never expires, because no other node could take over.
pub const FOREVER: Millis = Millis(u64::MAX);

/// Identifies a disk write, to match its completion event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct PersistId(pub u64);

/// Identifies a proposal, to match its outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ProposalId(pub u64);

/// Identifies a halt request, to match its completion event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct HaltId(pub u64);

/// The outcome of a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Committed and applied.
    Applied,
    /// Committed, but rejected when applied.
    Rejected(Rejected),
    /// The entry may or may not be applied later.
    Unknown,
}

/// A node's durable state besides its id and incarnation: the highest epoch it has seen or
/// promised, and that epoch's shard (shard ids are never reused).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeState {
    /// The shard that `epoch` belongs to. Epochs of different shards are not comparable.
    pub shard: Option<ShardId>,
    /// The node acts in no older epoch of this shard (rule 1).
    pub epoch: Epoch,
}

/// A node's startup configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// The node's registration. `member.incarnation` is new and already persisted.
    pub registration: Registration,
    /// The number of configured sentinels. With 0, the node owns its topology and needs no lease.
    pub sentinel_count: u32,
    /// The state loaded from disk.
    pub state: NodeState,
    /// The newest epoch of the node's loaded data; 0 if the node starts empty.
    pub history_epoch: Epoch,
    /// The lag at which a replica is proposed for the in-sync set, however old its missing writes are.
    pub lag_bytes_max: u64,
    /// Maximum time that a graceful shutdown waits for a successor.
    pub handover_timeout: Millis,
    /// The number of replicas this node had when it was taken over. A new shard's master waits
    /// briefly for them to become promotable, so that it does not serve without successors.
    pub replica_count: usize,
    /// The last topology accepted by an earlier incarnation. Topologies behind it are ignored.
    pub last_topology: Option<Arc<Topology>>,
    /// Periodic heartbeats are due at multiples of their interval from this time.
    pub heartbeat_origin: Millis,
}

/// An input to the node's state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeEvent {
    /// A timer tick, at least four times per heartbeat interval.
    Tick,
    /// A stream to this sentinel was opened.
    SentinelUp(SentinelId),
    /// The stream to this sentinel ended.
    SentinelDown(SentinelId),
    /// A message from a sentinel.
    FromSentinel(SentinelId, ToNode),
    /// The state is now durable.
    Persisted(PersistId),
    /// The outcome of a proposal.
    Proposed(ProposalId, Outcome),
    /// Replication or serving has halted as requested; nothing more will be applied.
    Halted(HaltId),
    /// The data plane was demoted from master of this epoch. It executed nothing after this offset,
    /// and now discards any writes that the new master lacks.
    HistoryEnded {
        /// The epoch in which this node was master.
        epoch: Epoch,
        /// The final log offset.
        end: ReplOffset,
    },
    /// The node has synchronised with the master of this epoch: the local log is a prefix of the
    /// master's.
    LinkUp {
        /// The epoch in which the handshake was made.
        epoch: Epoch,
    },
    /// A full sync with the master of this epoch has started.
    LinkSyncing {
        /// The epoch in which the handshake was made.
        epoch: Epoch,
    },
    /// The link to the master was lost or could not be established.
    LinkDown {
        /// Whether the master closed an established link.
        closed: bool,
    },
    /// The result of a connection attempt to the master's address.
    MasterProbed {
        /// The probed master's epoch.
        epoch: Epoch,
        /// Whether the connection was accepted.
        reached: bool,
    },
    /// As a replica: a lease ping arrived from the master.
    LeasePing(LeasePing),
    /// As a master: a replica acknowledged on its link.
    LeaseAck(LeaseAck),
    /// As a master: this node closed a replica's link, so the replica may conclude that we have
    /// exited.
    ReplicaGone {
        /// The replica whose acknowledgement no longer counts (rule 10).
        member: Member,
        /// The epoch of the link.
        epoch: Epoch,
    },
    /// The node's announced registration changed within the same incarnation.
    Announced(Box<Registration>),
    /// This replica received `CLUSTER FAILOVER`.
    FailoverRequested(FailoverMode),
    /// Shutdown was requested (`SIGTERM`).
    StopRequested,
    /// Shutdown was aborted. A handover in progress continues.
    StopCancelled,
    /// The data plane has completed [`NodeEffect::Resume`].
    Resumed,
}

/// An output of the node's state machine. Effects may be executed immediately: the machine delays
/// any that depend on a disk write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeEffect {
    /// Write and fsync, then report [`NodeEvent::Persisted`].
    Persist(PersistId, NodeState),
    /// Send to every sentinel with an open stream.
    Broadcast(ToSentinel),
    /// Send to this sentinel.
    Send(SentinelId, ToSentinel),
    /// Propose to the sentinels, then report [`NodeEvent::Proposed`].
    Propose(ProposalId, Entry),
    /// Replicate from this master in this epoch, with a partial resync if possible, and reject
    /// handshakes of other epochs. Supersedes any earlier role change.
    Follow {
        /// The epoch that the handshake carries.
        epoch: Epoch,
        /// The incarnation to replicate from.
        master: Member,
        /// The master's host.
        host: String,
        /// The master's port.
        port: u16,
    },
    /// Apply all received data and start a new replication ID in this epoch. Writes are still
    /// refused until [`NodeEffect::AcceptWrites`].
    BecomeMaster {
        /// The epoch in which the log has made this node master.
        epoch: Epoch,
    },
    /// Become an unassigned master, outside any shard.
    Detach,
    /// The group was released: continue as a plain master or replica. Always the last effect.
    Release(ReleasedGroup),
    /// Stop replicating, apply everything received, then report [`NodeEvent::Halted`]. As a master:
    /// stop executing commands, send pending replies under the current lease, give up the lease,
    /// then report; replicas stay connected for the rest of the log. No promise is sent before the
    /// report.
    Halt(HaltId),
    /// Writes may be executed and acknowledged in this epoch until the lease expires.
    AcceptWrites {
        /// The only epoch in which the lease is valid.
        epoch: Epoch,
        /// The lease's expiry time; [`FOREVER`] if it never expires.
        until: Millis,
    },
    /// The lease's expiry time changed.
    Lease {
        /// The epoch of the last [`NodeEffect::AcceptWrites`].
        epoch: Epoch,
        /// The new expiry time.
        until: Millis,
    },
    /// Stop executing and replying; drop held replies.
    RefuseWrites,
    /// Replies to writes that must survive a failover wait for acknowledgements from these members
    /// ([`HighWater`]): all that are promotable or about to be.
    Await {
        /// The epoch in which this node is master.
        epoch: Epoch,
        /// The required replicas.
        members: Vec<Member>,
    },
    /// Publish this topology to the data plane.
    Publish(Arc<Topology>),
    /// Send to every replica on the replication stream.
    PingReplicas(LeasePing),
    /// Reply to the master on the replication link.
    ReplyToMaster(LeaseAck),
    /// Try to connect to the master's address, then report [`NodeEvent::MasterProbed`].
    ProbeMaster {
        /// The master's epoch.
        epoch: Epoch,
        /// The master's host.
        host: String,
        /// The master's port.
        port: u16,
    },
    /// The process may exit once it has stopped executing and sent all pending replies.
    Stop,
    /// Undo [`NodeEffect::Stop`] once it is complete, then send [`NodeEvent::Resumed`].
    Resume,
}

/// The data plane's state, sampled by the I/O layer before each step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataPlane {
    /// The current replication id.
    pub repl_id: ReplId,
    /// The end of the log (on a replica: received and applied).
    pub offset: ReplOffset,
    /// The end offset of the last data command. Only keepalives follow it.
    pub last_write_offset: ReplOffset,
    /// Whether replies wait for the whole in-sync set. If so, lagging replicas are removed from the
    /// set, because they would stall all clients.
    pub in_sync: bool,
    /// This node's own values of the settings that apply to a whole shard.
    pub settings: ShardSettings,
    /// The number of rollback files on the node.
    pub rollback_files: u32,
    /// Whether search indexes are being built.
    pub indexing: bool,
    /// The status of the node's disk.
    pub disk: DiskStatus,
    /// Whether the node, as master, refuses writes because it cannot persist them.
    pub cannot_persist: bool,
    /// The time after which writes wait for a silent member of the in-sync set, if they ever do. The
    /// member is removed before that, even if `down_after` is longer. A replica whose delay is well
    /// below it may join the set.
    pub lag_max: Option<Millis>,
}
