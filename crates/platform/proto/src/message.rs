//! Wire conversions for messages between nodes and sentinels.

use std::sync::Arc;

use slotward_failover as ours;
use slotward_topology::{Features, Member, ShardId, Topology, TopologyPatch};
use slotward_types::{Epoch, Incarnation, Millis, ReplId, ReplOffset};

use crate::control as wire;
use crate::topology::member;
use crate::{InvalidMessage, id_bytes, node_id, required};

/// A message from a node on its stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FromNode {
    /// The first message: identifies the node.
    Open(Member),
    /// Any later message.
    Protocol(ours::ToSentinel),
}

/// A message from a sentinel on a node's stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FromSentinel {
    /// The first message: identifies the sentinel.
    Welcome(ours::SentinelId),
    /// Any later message except a topology patch.
    Protocol(ours::ToNode),
    /// A delta against the previous topology on this stream.
    Patch(Box<TopologyPatch>),
}

impl FromSentinel {
    /// Converts this to a state machine message, and updates `known`, the stream's last topology.
    /// Returns `None` for a welcome, or for a patch with a different base.
    pub fn resolve(self, known: &mut Arc<Topology>) -> Option<ours::ToNode> {
        let message = match self {
            FromSentinel::Protocol(message) => message,
            FromSentinel::Patch(patch) => ours::ToNode::Topology(Arc::new(patch.apply(known)?)),
            FromSentinel::Welcome(_) => return None,
        };
        if let ours::ToNode::Topology(topology) = &message {
            *known = Arc::clone(topology);
        }
        Some(message)
    }
}

impl From<&FromNode> for wire::NodeMessage {
    fn from(message: &FromNode) -> Self {
        use wire::node_message::Message as M;
        let message = match message {
            FromNode::Open(member) => M::Open((*member).into()),
            FromNode::Protocol(ours::ToSentinel::Heartbeat(beat)) => M::Heartbeat(beat.into()),
            FromNode::Protocol(ours::ToSentinel::Prepared(prepared)) => {
                M::Prepared((*prepared).into())
            }
            FromNode::Protocol(ours::ToSentinel::Failover(request)) => {
                M::Failover((*request).into())
            }
        };
        wire::NodeMessage { message: Some(message), round_trip_ms: 0, auth: None, address: None }
    }
}

impl TryFrom<wire::NodeMessage> for FromNode {
    type Error = InvalidMessage;

    fn try_from(message: wire::NodeMessage) -> Result<Self, InvalidMessage> {
        use wire::node_message::Message as M;
        Ok(match required(message.message, "the message")? {
            M::Open(member) => FromNode::Open(member.try_into()?),
            M::Heartbeat(beat) => FromNode::Protocol(ours::ToSentinel::Heartbeat(beat.try_into()?)),
            M::Prepared(prepared) => {
                FromNode::Protocol(ours::ToSentinel::Prepared(prepared.try_into()?))
            }
            M::Failover(request) => {
                FromNode::Protocol(ours::ToSentinel::Failover(request.try_into()?))
            }
        })
    }
}

impl From<&FromSentinel> for wire::SentinelMessage {
    fn from(message: &FromSentinel) -> Self {
        use wire::sentinel_message::Message as M;
        let message = match message {
            FromSentinel::Welcome(id) => M::Welcome(wire::Welcome { sentinel: id.0 }),
            FromSentinel::Patch(patch) => M::TopologyPatch(wire::TopologyPatch {
                base: patch.base_version,
                changed: Some((&patch.changed).into()),
                gone_nodes: patch.removed_nodes.iter().map(|node| id_bytes(*node)).collect(),
                gone_shards: patch.removed_shards.iter().map(|shard| shard.0).collect(),
            }),
            FromSentinel::Protocol(ours::ToNode::Ack(ack)) => M::Ack((*ack).into()),
            FromSentinel::Protocol(ours::ToNode::Topology(topology)) => {
                M::Topology(topology.as_ref().into())
            }
            FromSentinel::Protocol(ours::ToNode::Health(health)) => {
                M::Health(health.as_ref().into())
            }
            FromSentinel::Protocol(ours::ToNode::Prepare(prepare)) => M::Prepare((*prepare).into()),
        };
        wire::SentinelMessage { message: Some(message), directory: None }
    }
}

impl TryFrom<wire::SentinelMessage> for FromSentinel {
    type Error = InvalidMessage;

    fn try_from(message: wire::SentinelMessage) -> Result<Self, InvalidMessage> {
        use wire::sentinel_message::Message as M;
        Ok(FromSentinel::Protocol(match required(message.message, "the message")? {
            M::Welcome(welcome) => {
                return Ok(FromSentinel::Welcome(ours::SentinelId(welcome.sentinel)));
            }
            M::TopologyPatch(patch) => {
                let removed_ids = patch.gone_nodes.iter().map(|node| node_id(node));
                return Ok(FromSentinel::Patch(Box::new(TopologyPatch {
                    base_version: patch.base,
                    changed: required(patch.changed, "the patch's topology")?.try_into()?,
                    removed_nodes: removed_ids.collect::<Result<_, _>>()?,
                    removed_shards: patch.gone_shards.into_iter().map(ShardId).collect(),
                })));
            }
            M::Ack(ack) => ours::ToNode::Ack(ack.into()),
            M::Topology(topology) => ours::ToNode::Topology(Arc::new(topology.try_into()?)),
            M::Health(health) => ours::ToNode::Health(Arc::new(health.try_into()?)),
            M::Prepare(prepare) => ours::ToNode::Prepare(prepare.into()),
        }))
    }
}

impl From<ours::ReplPosition> for wire::History {
    fn from(history: ours::ReplPosition) -> Self {
        wire::History { epoch: history.epoch.0, offset: history.offset.0 }
    }
}

impl From<wire::History> for ours::ReplPosition {
    fn from(history: wire::History) -> Self {
        ours::ReplPosition { epoch: Epoch(history.epoch), offset: ReplOffset(history.offset) }
    }
}

impl From<&ours::Heartbeat> for wire::Heartbeat {
    fn from(beat: &ours::Heartbeat) -> Self {
        wire::Heartbeat {
            from: Some(beat.from.into()),
            seq: beat.seq,
            shard: beat.shard.map(|shard| shard.0),
            epoch: beat.epoch.0,
            promised: beat.promised.0,
            role: role_to_wire(beat.role).into(),
            repl_id: beat.repl_id.as_bytes().to_vec(),
            history: Some(beat.history.into()),
            link: link_to_wire(beat.link).into(),
            lease_ms: beat.lease.0,
            serving: beat.serving,
            topology: beat.topology,
            written: Some(beat.written.0),
            features: beat.features.0,
            stale_failover: beat.stale_failover,
            rollback_files: beat.rollback_files,
            indexing: beat.indexing,
            ahead: beat.ahead,
            disk: disk_to_wire(beat.disk).into(),
            sentinels: beat.sentinels.iter().map(|sentinel| sentinel.0).collect(),
            last_topology: beat.last_topology,
        }
    }
}

impl TryFrom<wire::Heartbeat> for ours::Heartbeat {
    type Error = InvalidMessage;

    fn try_from(beat: wire::Heartbeat) -> Result<Self, InvalidMessage> {
        let repl_id = <[u8; 20]>::try_from(beat.repl_id.as_slice());
        let history: ours::ReplPosition = required(beat.history, "the heartbeat's history")?.into();
        Ok(ours::Heartbeat {
            role: role_from_wire(beat.role())?,
            link: link_from_wire(beat.link())?,
            disk: disk_from_wire(beat.disk),
            from: member(beat.from, "the heartbeat's sender")?,
            seq: beat.seq,
            shard: beat.shard.map(ShardId),
            epoch: Epoch(beat.epoch),
            promised: Epoch(beat.promised),
            repl_id: ReplId::from_bytes(
                repl_id.map_err(|_| InvalidMessage::Invalid("a replication id"))?,
            ),
            history,
            written: beat.written.map_or(history.offset, ReplOffset),
            lease: Millis(beat.lease_ms),
            features: Features(beat.features),
            stale_failover: beat.stale_failover,
            rollback_files: beat.rollback_files,
            indexing: beat.indexing,
            ahead: beat.ahead,
            serving: beat.serving,
            topology: beat.topology,
            sentinels: beat.sentinels.into_iter().map(ours::SentinelId).collect(),
            last_topology: beat.last_topology,
        })
    }
}

fn role_to_wire(role: ours::NodeRole) -> wire::NodeRole {
    match role {
        ours::NodeRole::Unassigned => wire::NodeRole::Unassigned,
        ours::NodeRole::Master => wire::NodeRole::Master,
        ours::NodeRole::Replica => wire::NodeRole::Replica,
        ours::NodeRole::Halted => wire::NodeRole::Halted,
    }
}

fn role_from_wire(role: wire::NodeRole) -> Result<ours::NodeRole, InvalidMessage> {
    Ok(match role {
        wire::NodeRole::Unspecified => return Err(InvalidMessage::Invalid("a node's role")),
        wire::NodeRole::Unassigned => ours::NodeRole::Unassigned,
        wire::NodeRole::Master => ours::NodeRole::Master,
        wire::NodeRole::Replica => ours::NodeRole::Replica,
        wire::NodeRole::Halted => ours::NodeRole::Halted,
    })
}

fn link_to_wire(link: ours::LinkState) -> wire::LinkState {
    match link {
        ours::LinkState::None => wire::LinkState::None,
        ours::LinkState::Down => wire::LinkState::Down,
        ours::LinkState::Syncing => wire::LinkState::Syncing,
        ours::LinkState::Up => wire::LinkState::Up,
        ours::LinkState::Gone => wire::LinkState::Gone,
    }
}

fn link_from_wire(link: wire::LinkState) -> Result<ours::LinkState, InvalidMessage> {
    Ok(match link {
        wire::LinkState::Unspecified => return Err(InvalidMessage::Invalid("a link's state")),
        wire::LinkState::None => ours::LinkState::None,
        wire::LinkState::Down => ours::LinkState::Down,
        wire::LinkState::Syncing => ours::LinkState::Syncing,
        wire::LinkState::Up => ours::LinkState::Up,
        wire::LinkState::Gone => ours::LinkState::Gone,
    })
}

fn disk_to_wire(disk: ours::DiskStatus) -> wire::DiskStatus {
    match disk {
        ours::DiskStatus::Healthy => wire::DiskStatus::Healthy,
        ours::DiskStatus::Hung => wire::DiskStatus::Hung,
        ours::DiskStatus::Failing => wire::DiskStatus::Failing,
        ours::DiskStatus::ReadOnly => wire::DiskStatus::ReadOnly,
        ours::DiskStatus::Full => wire::DiskStatus::Full,
    }
}

/// A status from a newer version counts as a fault.
fn disk_from_wire(disk: i32) -> ours::DiskStatus {
    match wire::DiskStatus::try_from(disk) {
        Ok(wire::DiskStatus::Healthy) => ours::DiskStatus::Healthy,
        Ok(wire::DiskStatus::Hung) => ours::DiskStatus::Hung,
        Ok(wire::DiskStatus::Failing) | Err(_) => ours::DiskStatus::Failing,
        Ok(wire::DiskStatus::ReadOnly) => ours::DiskStatus::ReadOnly,
        Ok(wire::DiskStatus::Full) => ours::DiskStatus::Full,
    }
}

impl From<ours::Prepared> for wire::Prepared {
    fn from(prepared: ours::Prepared) -> Self {
        wire::Prepared {
            from: Some(prepared.from.into()),
            shard: prepared.shard.0,
            epoch: prepared.epoch.0,
            history: Some(prepared.history.into()),
            master_gone: prepared.master_gone,
            was_master: prepared.was_master,
        }
    }
}

impl TryFrom<wire::Prepared> for ours::Prepared {
    type Error = InvalidMessage;

    fn try_from(prepared: wire::Prepared) -> Result<Self, InvalidMessage> {
        Ok(ours::Prepared {
            from: member(prepared.from, "the prepare reply's sender")?,
            shard: ShardId(prepared.shard),
            epoch: Epoch(prepared.epoch),
            history: required(prepared.history, "the history")?.into(),
            master_gone: prepared.master_gone,
            was_master: prepared.was_master,
        })
    }
}

impl From<ours::FailoverRequest> for wire::FailoverRequest {
    fn from(request: ours::FailoverRequest) -> Self {
        wire::FailoverRequest {
            shard: request.shard.0,
            epoch: request.epoch.0,
            to: request.to.map(id_bytes),
            mode: match request.mode {
                ours::FailoverMode::HandOver => wire::FailoverMode::HandOver,
                ours::FailoverMode::Force
                | ours::FailoverMode::Takeover
                | ours::FailoverMode::UnfencedTakeover => wire::FailoverMode::Force,
            }
            .into(),
            takeover: request.mode.is_takeover(),
            accepts_split_brain: request.mode == ours::FailoverMode::UnfencedTakeover,
        }
    }
}

impl TryFrom<wire::FailoverRequest> for ours::FailoverRequest {
    type Error = InvalidMessage;

    fn try_from(request: wire::FailoverRequest) -> Result<Self, InvalidMessage> {
        Ok(ours::FailoverRequest {
            shard: ShardId(request.shard),
            epoch: Epoch(request.epoch),
            to: request.to.as_deref().map(node_id).transpose()?,
            mode: match request.mode() {
                wire::FailoverMode::HandOver => ours::FailoverMode::HandOver,
                wire::FailoverMode::Force if request.takeover && request.accepts_split_brain => {
                    ours::FailoverMode::UnfencedTakeover
                }
                wire::FailoverMode::Force if request.takeover => ours::FailoverMode::Takeover,
                wire::FailoverMode::Force => ours::FailoverMode::Force,
                wire::FailoverMode::Unspecified => {
                    return Err(InvalidMessage::Invalid("the failover's mode"));
                }
            },
        })
    }
}

impl From<ours::Ack> for wire::Ack {
    fn from(ack: ours::Ack) -> Self {
        wire::Ack {
            sentinel: ack.sentinel.0,
            voters: ack.voters,
            members_version: ack.members_version,
            incarnation: ack.incarnation.0,
            seq: ack.seq,
            lease_epoch: ack.lease.map(|epoch| epoch.0),
            features: ack.features.0,
            leader_topology: ack.leader_topology,
        }
    }
}

impl From<wire::Ack> for ours::Ack {
    fn from(ack: wire::Ack) -> Self {
        ours::Ack {
            sentinel: ours::SentinelId(ack.sentinel),
            voters: ack.voters,
            members_version: ack.members_version,
            incarnation: Incarnation(ack.incarnation),
            seq: ack.seq,
            lease: ack.lease_epoch.map(Epoch),
            features: Features(ack.features),
            leader_topology: ack.leader_topology,
        }
    }
}

impl From<ours::Prepare> for wire::Prepare {
    fn from(prepare: ours::Prepare) -> Self {
        wire::Prepare {
            shard: prepare.shard.0,
            epoch: prepare.epoch.0,
            catch_up: prepare.catch_up.map(|offset| offset.0),
        }
    }
}

impl From<wire::Prepare> for ours::Prepare {
    fn from(prepare: wire::Prepare) -> Self {
        ours::Prepare {
            shard: ShardId(prepare.shard),
            epoch: Epoch(prepare.epoch),
            catch_up: prepare.catch_up.map(ReplOffset),
        }
    }
}

impl From<ours::PeerMessage> for wire::peer_envelope::Message {
    fn from(message: ours::PeerMessage) -> Self {
        match message {
            ours::PeerMessage::Vote(vote) => Self::Vote(wire::Vote {
                shard: vote.shard.0,
                epoch: vote.epoch.0,
                ack_left_ms: vote.ack_left.0,
                gone: vote.gone,
                hears: vote.hears,
            }),
            ours::PeerMessage::Failover(request) => Self::Failover(request.into()),
            ours::PeerMessage::Revoke { shard, epoch } => {
                Self::Revoke(wire::Revoke { shard: shard.0, epoch: epoch.0 })
            }
        }
    }
}

impl TryFrom<wire::peer_envelope::Message> for ours::PeerMessage {
    type Error = InvalidMessage;

    fn try_from(message: wire::peer_envelope::Message) -> Result<Self, InvalidMessage> {
        use wire::peer_envelope::Message as M;
        Ok(match message {
            M::Vote(vote) => ours::PeerMessage::Vote(ours::Vote {
                shard: ShardId(vote.shard),
                epoch: Epoch(vote.epoch),
                ack_left: Millis(vote.ack_left_ms),
                gone: vote.gone,
                hears: vote.hears,
            }),
            M::Failover(request) => ours::PeerMessage::Failover(request.try_into()?),
            M::Revoke(revoke) => ours::PeerMessage::Revoke {
                shard: ShardId(revoke.shard),
                epoch: Epoch(revoke.epoch),
            },
        })
    }
}
