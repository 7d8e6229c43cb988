//! The requests of `region-port` that concern active regions.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use slotward_crdt::Batch;
use slotward_regions::active::Membership;

use crate::regions::protocol::SourceMaster;

/// A request with one reply, which each variant names.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::regions) enum ActiveRequest {
    /// Fails if the node could not be part of an active region. `()`.
    CheckNode { with_keys: bool },
    /// Fails if the region could not be joined. The `NodeFacts` of all nodes.
    CheckFounder,
    /// Gives an independent region this state, unless it has it already. `()`.
    Admit(Membership),
    /// Makes the other region of this one's group independent. `()`.
    Remove(Membership),
    /// [`Summary`]. `address` is the sender's announced one, if it is the coordinator.
    Exchange { from: Membership, address: Option<String> },
    /// `ActiveMaster`.
    NodeStatus,
    /// `ActiveStatus`.
    RegionStatus,
}

/// What a master needs to know about the other region.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) masters: Vec<SourceMaster>,
    /// The replying node's Unix time, in milliseconds.
    pub(super) now: i64,
}

/// A message from the source of a link. The other direction carries subscriptions.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum LinkMessage {
    /// The next chunk of the delta with this index in the next batch. A large delta travels this
    /// way, so that it has no size limit.
    Chunk(usize, ByteBuf),
    Batch(Batch),
    /// A mark of `slotward cluster verify`, after all writes that precede it.
    Mark(String),
}
