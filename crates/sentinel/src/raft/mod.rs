//! The sentinels' Raft group. All use of openraft is confined to this module.
//!
//! A log entry is a topology change, and its result is a [`RaftOutcome`]. A sentinel's Raft id
//! comes from its disk, not its address: after disk loss it returns with a new id, since it may
//! have forgotten its vote.

mod backoff;
mod features;
mod formation;
mod group;
mod history;
mod host;
mod introductions;
mod ledger;
mod log;
mod log_writer;
mod machine;
mod membership;
mod messages;
mod network;
mod pace;
mod rebuild;
mod retirement;
mod rtt;
mod scaled_clock;
mod service;
#[cfg(test)]
mod simulation;
mod stored;
#[cfg(test)]
mod tests;
mod upkeep;
mod wal;

use std::fmt;

use serde::{Deserialize, Serialize};
use slotward_failover::{Entry, Rejected};
use slotward_proto::{InvalidMessage, raft as wire};
use slotward_types::NodeId;
use slotward_types::host_port;

pub(crate) use formation::GroupId;
pub use group::GroupError;
pub(crate) use group::raft_id;
pub(crate) use group::{Group, GroupConfig, ProposeError, Status};
pub(crate) use history::{BATCH_MAX, ClusterHistory, entry as history_entry};
pub(crate) use machine::FILE as SNAPSHOT_FILE;
pub(crate) use network::{is_connect_error, open_channel};
pub(crate) use wal::SEGMENT_PREFIX;
pub use wal::WalError;

/// A sentinel's Raft id: the first eight bytes of its id.
pub(crate) type RaftId = u64;

/// A member's id and addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The member's id, 40 hexadecimal digits.
    pub(crate) id: String,
    /// The RESP address, `host:port`.
    pub(crate) resp: String,
    /// The gRPC address, `host:port`.
    pub(crate) grpc: String,
}

impl Member {
    /// The address in the format that nodes parse: `host:port@grpcport`.
    pub(crate) fn full_address(&self) -> String {
        let port = host_port::port(&self.grpc).unwrap_or("0");
        format!("{}@{port}", self.resp)
    }

    /// Whether both addresses are well-formed.
    pub(crate) fn has_valid_addresses(&self) -> bool {
        is_address(&self.resp) && is_address(&self.grpc)
    }
}

impl From<&Member> for wire::Sentinel {
    fn from(member: &Member) -> Self {
        let id: NodeId = member.id.parse().expect("a member's id is valid");
        wire::Sentinel {
            id: id.as_bytes().to_vec().into(),
            resp_address: member.resp.clone(),
            grpc_address: member.grpc.clone(),
            features: 0,
            keys_serial: 0,
            is_retired: false,
            zone: String::new(),
            tls_port: 0,
        }
    }
}

impl TryFrom<wire::Sentinel> for Member {
    type Error = InvalidMessage;

    fn try_from(sentinel: wire::Sentinel) -> Result<Self, InvalidMessage> {
        let id = <[u8; 20]>::try_from(&sentinel.id[..])
            .map_err(|_| InvalidMessage::Invalid("a sentinel's id"))?;
        let member = Member {
            id: NodeId::from_bytes(id).to_string(),
            resp: sentinel.resp_address,
            grpc: sentinel.grpc_address,
        };
        if !member.has_valid_addresses() {
            return Err(InvalidMessage::Invalid("a sentinel's address"));
        }
        Ok(member)
    }
}

/// Whether `text` is a valid `host:port`.
pub(crate) fn is_address(text: &str) -> bool {
    let host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:[]%".contains(&byte);
    host_port::split(text).is_some_and(|(host, port)| {
        (1..=256).contains(&host.len())
            && host.bytes().all(host_byte)
            && port.parse::<u16>().is_ok_and(|port| port > 0)
    })
}

/// The payload of a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal(pub(crate) Entry);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

/// The result of a committed proposal: the resulting topology version, or the reason it was
/// rejected when applied.
pub(crate) type RaftOutcome = Result<u64, Rejected>;

openraft::declare_raft_types!(
    pub(crate) TypeConfig:
        D = Proposal,
        R = RaftOutcome,
        NodeId = RaftId,
        Node = Member,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, RaftId>,
        AsyncRuntime = scaled_clock::ScaledRuntime,
);

pub(crate) type Raft = openraft::Raft<TypeConfig, machine::StateMachine>;
