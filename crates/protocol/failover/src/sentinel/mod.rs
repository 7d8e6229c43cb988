//! The sentinel's side: failure detection, revocations and, on the leader, failovers.

mod announce;
mod disks;
mod leader;
mod machine;
mod requests;
#[cfg(test)]
mod tests;
mod watch;

pub use leader::Fencing;
pub use machine::SentinelMachine;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotward_topology::{Features, Member, ShardId, Topology};
use slotward_types::{Epoch, Millis, NodeId, ReplOffset};

use crate::entry::Entry;
use crate::history::ClusterEvent;
use crate::message::{FailoverRequest, Heartbeat, PeerMessage, SentinelId, ToNode, ToSentinel};
use crate::node::{Outcome, PersistId, ProposalId};

/// Distinguishes a node's successive streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct StreamId(pub u64);

/// A sentinel's durable state besides the Raft log: the highest revoked epoch per shard.
pub type Revocations = BTreeMap<ShardId, Epoch>;

/// The last reported epoch and offset of each shard's master. Used only to report data loss, even
/// after a full cluster restart.
pub type MasterOffsets = BTreeMap<ShardId, (Epoch, ReplOffset)>;

/// An input to the sentinel's state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SentinelEvent {
    /// A timer tick: at least every 10 ms while a stream is closed, otherwise four times per
    /// heartbeat, unless the machine [is steady](SentinelMachine::is_steady).
    Tick,
    /// A node opened a stream (replaces an older one of the same node).
    StreamOpened(StreamId, Member),
    /// A stream ended.
    StreamClosed(StreamId),
    /// A node has opened its lifeline: an idle connection that it never closes while it runs, and of
    /// which a firewall has no packet to reject.
    LifelineOpened {
        /// The node's incarnation.
        of: Member,
        /// Whether the connection is known to end in the node's own kernel, and not in a proxy.
        is_direct: bool,
    },
    /// A node's lifeline has closed.
    LifelineClosed {
        /// The node's incarnation.
        of: Member,
        /// Whether it ended with a FIN and no last message, as when the process at its end dies.
        was_idle: bool,
    },
    /// The measured round-trip time of this stream.
    RoundTrip(StreamId, Millis),
    /// A message from a node on this stream.
    FromNode(StreamId, ToSentinel),
    /// A message from another sentinel.
    FromPeer(SentinelId, PeerMessage),
    /// The Raft group's current leader and voters, as known locally.
    Leader {
        /// The leader, if one is known.
        leader: Option<SentinelId>,
        /// All voters.
        voters: BTreeSet<SentinelId>,
    },
    /// The index of the log entry that set the voters of the next [`SentinelEvent::Leader`].
    MembersVersion(u64),
    /// The features supported by all members of the Raft group.
    Features(Features),
    /// The topology after applying more log entries.
    Applied(Arc<Topology>),
    /// The outcome of a proposal.
    Proposed(ProposalId, Outcome),
    /// Whether a connection attempt to a node's client port succeeded.
    Probed(NodeId, bool),
    /// The revocations are now durable.
    Persisted(PersistId),
    /// This sentinel received `SENTINEL FAILOVER`.
    FailoverRequested(FailoverRequest),
}

/// An output of the sentinel's state machine. Effects may be executed immediately: the machine
/// delays any that depend on a disk write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SentinelEffect {
    /// Write and fsync, then report [`SentinelEvent::Persisted`].
    Persist(PersistId, Revocations),
    /// Save the masters' offsets in the background.
    SaveOffsets(MasterOffsets),
    /// Send to this node, if it has a stream.
    ToNode(NodeId, ToNode),
    /// Send to this sentinel.
    ToPeer(SentinelId, PeerMessage),
    /// Append to the log (leader only), then report [`SentinelEvent::Proposed`].
    Propose(ProposalId, Entry),
    /// Connect and close immediately, then report [`SentinelEvent::Probed`]. Times out after
    /// [`SentinelMachine::reconnect_wait`].
    Probe {
        /// The node whose stream has closed.
        node: NodeId,
        /// The node's host.
        host: String,
        /// The node's client port.
        port: u16,
    },
    /// Publish to subscribers, as Redis's sentinels do. The caller derives the events that follow from
    /// the topology, such as `+switch-master`.
    Publish {
        /// The channel: `+sdown`, `+try-failover`…
        channel: &'static str,
        /// The node that the event is about. Its address depends on the subscriber.
        node: NodeId,
        /// The words that follow the node's description, if any.
        details: String,
    },
    /// Record an event in the cluster history.
    RecordEvent(ClusterEvent),
}

/// A sentinel's view of a node, for `SENTINEL MASTERS` and similar commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// The last heartbeat from the node's current incarnation, if any.
    pub heartbeat: Option<Heartbeat>,
    /// The time since the last heartbeat, or since the sentinel started.
    pub since_heartbeat: Millis,
    /// Whether a stream is open.
    pub connected: bool,
    /// Whether its lifeline is direct, so that its crash can be proved. `None` before it has one.
    pub is_direct: Option<bool>,
    /// Subjectively down.
    pub sdown: bool,
    /// Objectively down: the node is a master, and a majority has voted that it cannot reach it.
    pub odown: bool,
    /// Whether this sentinel, as leader, has a failover of the node's shard in progress.
    pub failing_over: bool,
}

/// A sentinel's startup configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentinelConfig {
    /// This sentinel's id.
    pub id: SentinelId,
    /// The revocations loaded from disk.
    pub revoked: Revocations,
    /// The masters' saved offsets, if any.
    pub master_offsets: MasterOffsets,
    /// The topology applied from the Raft log so far.
    pub topology: Arc<Topology>,
    /// The last log index at startup. Entries up to it are replays.
    pub log_end: u64,
}
