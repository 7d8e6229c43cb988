//! The requests of `region-port`. A client sends [`VERSION`], a [`Hello`], then [`Request`]s. Each
//! reply is a `Result` with an error text.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use slotward_regions::{Backfill, Checkpoint, Lineages, Region};
use slotward_topology::{SharedStateKind, SlotRanges};
use slotward_types::{Millis, NodeId, ReplId, ReplOffset};

use super::active::protocol::{ActiveRequest, Envelope, Purpose};

/// The protocol version. A node refuses any other.
pub(super) const VERSION: u32 = 1;

/// Selects the node that serves the connection. Any node relays to it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Hello {
    /// The node, or `None` for any master.
    pub(super) target: Option<NodeId>,
    /// The client's region, if it expects to reach the other one of its pair.
    pub(super) from: Option<Region>,
}

/// A request. Each variant names its replies.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Request {
    /// `NodeStatus`.
    NodeStatus,
    /// `RegionStatus`.
    RegionStatus,
    /// [`NodeFacts`].
    NodeFacts,
    /// [`NodeFacts`] of all nodes.
    RegionFacts,
    /// Returns the payload of the users.
    Users,
    /// The master's `Checkpoint`, once it has entered this state.
    Checkpoint(Region),
    /// [`MasterLag`].
    Lag,
    /// Blocks from the node's log, then `None`.
    Search(Backfill),
    /// Makes an independent region a primary with this state. `()`.
    Pair(Region),
    /// Makes the primary of this follower independent. `()`.
    Unpair(Region),
    /// [`Summary`].
    Exchange(Exchange),
    /// Turns the connection into a link with `ToSource` and `ToFollower` messages.
    Link(Region),
    /// [`CopyHeader`], parts with commands, then `None`. The region log keeps the writes since
    /// the copy until the connection closes.
    Copy(Region, SlotRanges),
    /// An encoded request of `slotward_verify`. Its encoded response.
    Verify(ByteBuf),
    /// See [`ActiveRequest`].
    Active(ActiveRequest),
    /// The place of a request that no release sends.
    Retired,
    /// Dedicates the connection of an active region to one purpose. `()`, then its messages.
    Attach(Envelope, Purpose),
    /// The keys in the node's `INFO encryption`, as a `String`.
    Encryption,
}

/// The facts that `follow` checks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NodeFacts {
    pub(super) id: Option<NodeId>,
    pub(super) address: String,
    pub(super) announced: String,
    pub(super) region_name: String,
    pub(super) is_cluster: bool,
    pub(super) is_master: bool,
    pub(super) has_data: bool,
    pub(super) slots: SlotRanges,
    pub(super) databases: u16,
    pub(super) bulk_bytes_max: u64,
    pub(super) data_bytes: u64,
    /// From `Node::capacity_bytes`, so it may exceed the setting.
    pub(super) maxmemory: u64,
}

/// The age of a follower master's data in `slots`, which a replica has once it reaches `offset` of
/// the history `repl_id`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MasterLag {
    pub(super) lag: Option<Millis>,
    pub(super) slots: SlotRanges,
    pub(super) term: u64,
    pub(super) repl_id: ReplId,
    pub(super) offset: ReplOffset,
}

/// Tells the other region this one's state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Exchange {
    pub(super) region: Region,
    /// The sender's announced address, if it is the coordinator.
    pub(super) coordinator: Option<String>,
    /// What keeps the sender from following.
    pub(super) problem: Option<String>,
    /// The hashes of the definitions that a follower's coordinator has.
    pub(super) definitions: Vec<(SharedStateKind, u64)>,
}

/// The reply to an [`Exchange`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) region: Region,
    pub(super) masters: Vec<SourceMaster>,
    /// The requested definitions that differ.
    pub(super) definitions: Vec<(SharedStateKind, ByteBuf)>,
    /// The final positions of a yielding primary.
    pub(super) last: Option<Checkpoint>,
}

/// A master of the primary.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SourceMaster {
    pub(super) id: NodeId,
    pub(super) announced: Option<String>,
    pub(super) slots: SlotRanges,
}

/// The start of a copy.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CopyHeader {
    pub(super) lineages: Lineages,
    /// The memory that the slots take at the source.
    pub(super) bytes: u64,
}
