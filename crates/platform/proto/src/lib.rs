//! The wire formats of the control plane: code generated from `/proto`, and the conversions between
//! it and our own types.
//!
//! Incoming messages are untrusted: `TryFrom` validates them into internal types, or reports what
//! is wrong. Outgoing messages use `From`. `failover` defines their semantics.
//!
//! **Invariant:** generated types are used only in the I/O layers that send and receive them.

mod entry;
mod message;
#[cfg(test)]
mod tests;
mod topology;

pub use message::{FromNode, FromSentinel};
use slotward_types::NodeId;

pub use generated::{control::v1 as control, raft::v1 as raft};

/// Written by `cargo xtask proto`. Nested like the packages, which refer to each other by relative
/// paths.
#[allow(missing_docs, clippy::all, unreachable_pub)]
mod generated {
    pub mod control {
        /// Messages between data nodes and sentinels (`control.proto`).
        pub mod v1 {
            include!("generated/control.rs");
        }
    }

    pub mod raft {
        /// Messages between members of the sentinels' Raft group (`raft.proto`).
        pub mod v1 {
            include!("generated/raft.rs");
        }
    }
}

/// A malformed message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMessage {
    /// A required field is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A field has an invalid value.
    #[error("{0} is not valid")]
    Invalid(&'static str),
}

#[cfg(feature = "grpc")]
impl From<InvalidMessage> for tonic::Status {
    fn from(error: InvalidMessage) -> Self {
        tonic::Status::invalid_argument(error.to_string())
    }
}

/// Encodes a topology for storage on a node. Uses the wire format, so fields can be added.
pub fn encode_topology(topology: &slotward_topology::Topology) -> Vec<u8> {
    prost::Message::encode_to_vec(&control::Topology::from(topology))
}

/// Decodes the output of [`encode_topology`].
///
/// # Errors
/// If the bytes are not a valid topology.
pub fn decode_topology(bytes: &[u8]) -> Result<slotward_topology::Topology, InvalidMessage> {
    let wire: control::Topology =
        prost::Message::decode(bytes).map_err(|_| InvalidMessage::Invalid("the topology"))?;
    wire.try_into()
}

/// Unwraps a required field.
fn required<T>(field: Option<T>, name: &'static str) -> Result<T, InvalidMessage> {
    field.ok_or(InvalidMessage::Missing(name))
}

fn node_id(bytes: &[u8]) -> Result<NodeId, InvalidMessage> {
    let bytes = <[u8; 20]>::try_from(bytes).map_err(|_| InvalidMessage::Invalid("a node's id"))?;
    Ok(NodeId::from_bytes(bytes))
}

fn port(number: u32) -> Result<u16, InvalidMessage> {
    u16::try_from(number).map_err(|_| InvalidMessage::Invalid("a port"))
}

fn id_bytes(id: NodeId) -> Vec<u8> {
    id.as_bytes().to_vec()
}
