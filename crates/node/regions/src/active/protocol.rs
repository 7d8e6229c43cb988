//! The requests of `region-port` that concern active regions.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use slotward_crdt::{Batch, RegionId};
use slotward_engine::state::regions::outbox::Message;
use slotward_engine::state::regions::reads::ReadKey;
use slotward_regions::active::{ActiveMaster, Member, Membership, PeerLag, Roster};

use crate::protocol::SourceMaster;

/// Sent in place of the protocol version, and followed by a [`Relay`].
pub(crate) const RELAY: u32 = 1 << 31;

/// Asks a node to pass the rest of the connection on to another region.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Relay {
    pub(super) group: u64,
    pub(super) to: RegionId,
}

/// The sender of a request, and the region that it expects to have reached.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub(super) from: Membership,
    pub(super) to: RegionId,
}

impl Envelope {
    pub(super) fn is_for(&self, own: &Membership) -> bool {
        own.id == self.to && own.is_peer(&self.from)
    }
}

/// A region's request to become a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Admission {
    pub(super) group: u64,
    pub(super) new: Member,
    pub(super) founder: Member,
}

/// What a dedicated connection carries.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Subscriptions from the client, and [`LinkMessage`]s to it.
    Link,
    /// [`LinkMessage::Published`] from the client.
    Messages,
}

/// A request with one reply, which each variant names. A new variant goes last, since its place is
/// its code.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ActiveRequest {
    /// Fails if the node could not be part of an active region. `()`.
    CheckNode {
        with_keys: bool,
    },
    // The places of requests that only releases before 0.5.0 need.
    Retired1,
    Retired2,
    Retired3,
    Retired4,
    Retired5,
    Retired6,
    Retired7,
    Retired8,
    Retired9,
    /// Removes the sender. `()`.
    Remove(Membership),
    /// [`Summary`] and `Membership`. `address` is the sender's announced one, if it is the coordinator.
    Exchange {
        envelope: Envelope,
        address: Option<String>,
    },
    /// [`MasterReport`].
    MasterReport,
    /// `ActiveStatus`.
    RegionStatus,
    /// The node's merge version. `u8`.
    NodeVersion,
    /// The lowest merge version among the region's nodes. `u8`.
    RegionVersion,
    /// Fails if a region with this merge version could not join. The `NodeFacts` of all nodes, and
    /// the `Membership`, which for an independent region is the one that it would found.
    CheckJoin(u8),
    /// Adds a region with this merge version to the group. An independent region first founds it.
    /// `Membership`.
    Admit(Admission, u8),
}

/// The state of a master, for the others in its region.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct MasterReport {
    pub(super) status: ActiveMaster,
    pub(super) lags: Vec<PeerLag>,
    pub(super) roster: Roster,
    /// The number of slots that have never been confirmed or copied.
    pub(super) blank: usize,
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
    /// Messages, after the writes that precede them.
    Published(Vec<Message>),
    /// Keys that the source's clients have read.
    Read(Vec<ReadKey>),
    /// A batch that is merged in one step with those up to the next [`LinkMessage::Batch`].
    Part(Batch),
}
