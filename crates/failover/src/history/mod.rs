//! What happened to the cluster, as people are told it afterwards.
//!
//! Every sentinel notices events; the one that leads has the log keep what it noticed. Nothing is decided on them.

mod changes;

use serde::{Deserialize, Serialize};
use slotward_topology::{Node, Shard, SlotRanges, Topology};
use slotward_types::{Epoch, Millis};

pub(crate) use changes::changes;

/// What kind of event it is. Programs rely on the names: they stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// A node or a sentinel is not heard any more.
    Silent,
    /// It is heard again.
    Heard,
    /// A majority of the sentinels does not hear a master.
    Down,
    /// Sentinels renew the lease of an epoch no more.
    Revoked,
    /// A shard has another master.
    Promoted,
    /// A shard's master goes on in a new epoch.
    Confirmed,
    /// A new master accepts writes.
    Serving,
    /// A new master has executed its first write.
    FirstWrite,
    /// The old master has told what it had executed and its successor lacks.
    Lost,
    /// Somebody asked for a failover.
    Requested,
    /// A replica may be promoted from now on.
    Promotable,
    /// A replica may not be promoted any more.
    NotPromotable,
    /// A node is registered for the first time.
    Joined,
    /// A node runs anew.
    Restarted,
    /// A node has another address.
    Readdressed,
    /// A node is in a shard.
    Placed,
    /// A node has left its shard.
    Left,
    /// A node is forgotten.
    Forgotten,
    /// Slots begin to move.
    SlotsMoving,
    /// Slots have another owner.
    SlotsMoved,
    /// Slots were to move and stay.
    SlotsStayed,
    /// Settings that all nodes share have changed.
    Settings,
    /// Users have changed.
    Users,
    /// Functions have changed.
    Functions,
    /// Search indexes were made, changed or removed.
    Indexes,
    /// Another sentinel leads.
    Leader,
    /// A node has written data that it had to discard to a rollback file.
    Rollback,
    /// The sentinel group was rebuilt from the topology that the nodes keep.
    Rebuilt,
    /// One that only a later version knows.
    #[serde(untagged)]
    Other(String),
}

/// Something that happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterEvent {
    /// Its number, the same on every sentinel; later ones have higher ones. 0 as long as the log does not have it.
    #[serde(default)]
    pub id: u64,
    /// When, by the clock of the sentinel that noticed it, in milliseconds since 1970.
    #[serde(default)]
    pub at_ms: u64,
    /// What kind of event.
    pub kind: EventKind,
    /// The shard's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<String>,
    /// The node's address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The shard's epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The same in words.
    pub text: String,
    /// What a change of master lost of the old master's log, as far as known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_bytes: Option<u64>,
    /// For how long it had been so when it was noticed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// Who asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The version of the topology that it came with; 0 for what was only observed.
    #[serde(skip)]
    pub version: u64,
    /// Which slots have another owner, and who had them.
    #[serde(skip)]
    pub moved: Option<Moved>,
}

/// Slots that have another owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Moved {
    slots: SlotRanges,
    from: Option<String>,
    to: Option<String>,
}

/// Longer texts are cut: names of settings and users can be many.
const TEXT_CHARS_MAX: usize = 400;

impl ClusterEvent {
    /// An event of this moment.
    pub fn new(kind: EventKind, text: impl Into<String>) -> ClusterEvent {
        let mut text: String = text.into();
        if let Some((cut, _)) = text.char_indices().nth(TEXT_CHARS_MAX) {
            text.truncate(cut);
            text.push('…');
        }
        ClusterEvent {
            id: 0,
            at_ms: 0,
            kind,
            shard: None,
            node: None,
            epoch: None,
            text,
            lost_bytes: None,
            for_ms: None,
            by: None,
            version: 0,
            moved: None,
        }
    }

    /// The same, about whoever has this address.
    #[must_use]
    pub fn at(self, address: impl Into<String>) -> ClusterEvent {
        ClusterEvent { node: Some(address.into()), ..self }
    }

    /// The same, about a node.
    #[must_use]
    pub(crate) fn of(self, node: &Node) -> ClusterEvent {
        self.at(address(node))
    }

    /// The same, in a shard.
    #[must_use]
    pub(crate) fn within(self, shard: &Shard) -> ClusterEvent {
        let Epoch(epoch) = shard.epoch;
        ClusterEvent { shard: Some(shard.name.clone()), epoch: Some(epoch), ..self }
    }

    /// The same, and it had been so for a while.
    #[must_use]
    pub(crate) fn lasting(self, Millis(time): Millis) -> ClusterEvent {
        ClusterEvent { for_ms: Some(time), ..self }
    }

    /// Whether both sentinels that tell these speak of the same. They may have noticed it at other moments.
    pub fn is_same(&self, other: &ClusterEvent) -> bool {
        let who = |event: &ClusterEvent| (event.shard.clone(), event.node.clone(), event.epoch);
        // These happen once in an epoch, however they are worded.
        let is_unique =
            matches!(self.kind, EventKind::Promoted | EventKind::Confirmed | EventKind::Lost);
        let is_decision = (self.version > 0 || other.version > 0) && !is_unique;
        self.kind == other.kind
            && who(self) == who(other)
            && (!is_decision || self.text == other.text)
    }

    /// Takes in the next event if it only goes on with this one: tools give slots away one by one.
    pub fn absorbs(&mut self, next: &ClusterEvent) -> bool {
        let (Some(mine), Some(more)) = (&mut self.moved, &next.moved) else { return false };
        if (&mine.from, &mine.to) != (&more.from, &more.to) || self.by != next.by {
            return false;
        }
        mine.slots.extend(&more.slots);
        let whole = ClusterEvent::slots_moved(mine.clone());
        self.text = whole.text;
        self.version = next.version;
        true
    }

    fn slots_moved(moved: Moved) -> ClusterEvent {
        let Moved { slots, from, to } = &moved;
        let text = match (from, to) {
            (Some(from), Some(to)) => format!("slots {slots} went from {from} to {to}"),
            (None, Some(to)) => format!("{to} has got the slots {slots}"),
            (Some(from), None) => format!("{from} has given up the slots {slots}"),
            (None, None) => format!("slots {slots} have another owner"),
        };
        ClusterEvent { moved: Some(moved), ..ClusterEvent::new(EventKind::SlotsMoved, text) }
    }
}

/// As people write it.
pub(crate) fn address(node: &Node) -> String {
    format!("{}:{}", node.host, node.port)
}

/// The address of the node that had this id.
fn address_of(topology: &Topology, node: slotward_types::NodeId) -> String {
    topology.nodes.get(&node).map_or_else(|| node.to_string(), address)
}
