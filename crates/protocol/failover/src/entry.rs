//! Entries of the sentinels' Raft log. Each is conditional, so a decision based on stale state is
//! rejected when it is applied (rule 3 in docs/internals/failover.md).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use slotward_topology::{
    ClientEndpoints, Deployment, DivergencePoint, Features, Member, MoveId, Node, NodeKind,
    OpenSlot, SafetyReport, ShardId, SharedStateKind, SlotRanges, Timing, Topology,
};
use slotward_types::{Epoch, NodeId, ReplOffset};

/// A proposed topology change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// Registers a new node, incarnation or address. The first node of a plain group becomes its
    /// master; later ones become replicas.
    Register(Registration),
    /// `CLUSTER MEET`: `by` and the node at the given address join the cluster.
    Meet {
        /// The node that received the command.
        by: NodeId,
        /// The other node's host.
        host: String,
        /// The other node's client port.
        port: u16,
    },
    /// `CLUSTER FORGET`.
    Forget {
        /// The node that received the command.
        by: NodeId,
        /// The node to remove.
        node: NodeId,
    },
    /// `CLUSTER ADDSLOTS`, `ADDSLOTSRANGE`: the node's shard takes unowned slots; a node without a
    /// shard becomes the master of a new one.
    AddSlots {
        /// The node that received the command.
        node: Member,
        /// The slots to assign.
        slots: SlotRanges,
    },
    /// `CLUSTER DELSLOTS`, `DELSLOTSRANGE`, `FLUSHSLOTS`: the master releases slots that it owns.
    DelSlots {
        /// The node that received the command.
        node: Member,
        /// The slots to unassign.
        slots: SlotRanges,
    },
    /// `CLUSTER SETSLOT … NODE`: reassigns slots after a key-by-key migration. With no slots, only
    /// makes the node the master of an empty shard.
    GiveSlots {
        /// The node that received the command.
        by: Member,
        /// The slots to reassign.
        slots: SlotRanges,
        /// The new owner.
        to: NodeId,
    },
    /// `CLUSTER SET-CONFIG-EPOCH`.
    SetConfigEpoch {
        /// The node that received the command.
        node: Member,
        /// The requested epoch.
        epoch: Epoch,
    },
    /// `CLUSTER BUMPEPOCH`: the shard's epoch becomes the highest, under the same master.
    BumpEpoch {
        /// The node that received the command.
        node: Member,
    },
    /// `CLUSTER REPLICATE`: the node becomes a replica in the shard of `master`. If it is a master
    /// without slots, its replicas move with it.
    Replicate {
        /// The node that received the command.
        node: Member,
        /// The master to replicate.
        master: NodeId,
    },
    /// `CLUSTER RESET`: the node leaves its shard (a shard whose master leaves is dissolved) and
    /// the cluster.
    Reset {
        /// The node that received the command.
        node: Member,
    },
    /// The master of a new shard is about to accept the shard's first write.
    Serve {
        /// The shard that leaves its initial phase.
        shard: ShardId,
        /// The shard's expected epoch.
        epoch: Epoch,
        /// The proposer, which must still be the shard's master.
        by: Member,
    },
    /// The master updates the in-sync set.
    SetInSync {
        /// The shard whose set is replaced.
        shard: ShardId,
        /// The shard's expected epoch.
        epoch: Epoch,
        /// The expected version of the in-sync set.
        version: u64,
        /// The proposer, which must still be the shard's master.
        by: Member,
        /// The new in-sync set, including the master.
        members: BTreeSet<Member>,
    },
    /// Starts the shard's next epoch under the given master.
    Promote {
        /// The shard whose epoch ends.
        shard: ShardId,
        /// The shard's expected current epoch.
        epoch: Epoch,
        /// The new master, which may be the current one.
        to: Member,
        /// The reason the promotion is safe.
        basis: PromotionBasis,
        /// The divergence point known to the leader; `None` if the master is unchanged or the shard
        /// has no replication history.
        cut: Option<DivergencePoint>,
    },
    /// Changes the cluster-wide timing.
    SetTiming(Timing),
    /// A replica that is shutting down leaves the in-sync set, so it is no longer promotable or
    /// needed for the master's lease. The master still requires the replica's promises until it
    /// learns of this entry (rule 3).
    StepBack {
        /// The incarnation that leaves the set.
        node: Member,
    },
    /// A deposed master, still in the same incarnation, reports its final offset. It executed
    /// nothing after that and is about to follow its successor.
    ReportEnd {
        /// The shard that the proposer was master of.
        shard: ShardId,
        /// The epoch in which the master was replaced.
        epoch: Epoch,
        /// The deposed master.
        by: Member,
        /// The deposed master's final replication offset.
        end: ReplOffset,
    },
    /// Replaces state that all deployments have in common. Every node applies it before acting on
    /// later entries.
    SetCommon {
        /// The kind of state.
        kind: SharedStateKind,
        /// The expected current version.
        version: u64,
        /// The complete new state.
        payload: Vec<u8>,
    },
    /// Starts a slot move. Ids are assigned in log order.
    BeginMove {
        /// The slots to move.
        slots: SlotRanges,
        /// The current owner.
        source: ShardId,
        /// The source's expected epoch.
        source_epoch: Epoch,
        /// The future owner.
        target: ShardId,
        /// The target's expected epoch.
        target_epoch: Epoch,
    },
    /// Transfers ownership, once the target's master and all required replicas hold the slots' data
    /// (rule 11).
    CommitMove {
        /// The move to commit.
        id: MoveId,
        /// The source's epoch, in which the copy was made.
        source_epoch: Epoch,
        /// The target's epoch, in which the copy was staged.
        target_epoch: Epoch,
        /// The target's master.
        by: Member,
    },
    /// Leaves the slots with the source. May be proposed at any time before the commit: by the
    /// source on timeout, by a target that cannot hold the data, or by an operator.
    CancelMove {
        /// The move to cancel.
        id: MoveId,
    },
    /// Prepares to manage a non-clustered group: from now on the group's master changes only
    /// through the Raft log, and its nodes may register.
    Claim {
        /// The group's name.
        group: String,
    },
    /// Drops a claim, or stops managing a non-clustered group, whose nodes keep running unmanaged.
    Release {
        /// The group's name.
        group: String,
        /// The group's expected epoch; ignored for a claim.
        epoch: Epoch,
    },
    /// [`Entry::SetCommon`] as a delta: the new payload is the old one with its middle replaced.
    PatchCommon {
        /// The kind of state.
        kind: SharedStateKind,
        /// The expected current version.
        version: u64,
        /// Bytes kept at the start.
        prefix: u64,
        /// Bytes kept at the end.
        suffix: u64,
        /// The new bytes between prefix and suffix.
        middle: Vec<u8>,
    },
    /// `CLUSTER SETSLOT … MIGRATING|IMPORTING|STABLE`: the state belongs to the shard, so it survives a failover.
    SetOpenSlot {
        /// The shard's master.
        by: Member,
        /// The slot's number.
        slot: u16,
        /// The slot's state; none for `STABLE`.
        open: Option<OpenSlot>,
    },
    /// Records the settings of a node that apply to its whole shard.
    ReportSafety {
        /// The node.
        by: Member,
        /// The new report. Its version must follow that of the current one.
        report: SafetyReport,
    },
    /// Gives each deployment its own copy of the users, settings, functions and indexes.
    SeparateState,
    /// A node changes the state of its deployment.
    ChangeState {
        /// The node.
        by: Proposer,
        /// The kind of state.
        kind: SharedStateKind,
        /// The expected current version; for [`StateEdit::Restore`], the version of the copy.
        version: u64,
        /// The change.
        edit: StateEdit,
    },
}

/// The preconditions of an [`Entry::ChangeState`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposer {
    /// The node, which must still be in this incarnation.
    pub member: Member,
    /// The deployment that it must still belong to.
    pub deployment: Deployment,
}

/// A change to one kind of state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateEdit {
    /// The complete new state.
    Replace(Vec<u8>),
    /// The new state is the old one with its middle replaced.
    Patch {
        /// Bytes kept at the start.
        prefix: u64,
        /// Bytes kept at the end.
        suffix: u64,
        /// The new bytes between prefix and suffix.
        middle: Vec<u8>,
    },
    /// A member's copy of state that a rebuilt log lacks.
    Restore(Vec<u8>),
}

impl Entry {
    /// Marks an [`Entry::SetCommon`] as carrying cluster history events. No topology reaches this
    /// version, so sentinels without history support reject the entry and continue.
    pub const HISTORY_VERSION: u64 = u64::MAX;

    /// The entry that adds events, a JSON array of [`crate::ClusterEvent`], to the cluster's history.
    pub fn history(events: Vec<u8>) -> Entry {
        Entry::SetCommon {
            kind: SharedStateKind::Functions,
            version: Entry::HISTORY_VERSION,
            payload: events,
        }
    }

    /// An entry that changes nothing. Its outcome, even a rejection, shows that a majority of the
    /// sentinels has just committed an entry.
    pub fn no_op() -> Entry {
        Entry::history(b"[]".to_vec())
    }

    /// The features that every sentinel must support before this entry is appended.
    pub fn required_features(&self) -> Features {
        match self {
            Entry::Promote { basis: PromotionBasis::Forced, .. } => Features::FORCED_PROMOTION,
            Entry::Promote {
                basis: PromotionBasis::FencedByMember { .. } | PromotionBasis::FencedBySentinels,
                ..
            }
            | Entry::ReportSafety { .. } => Features::SHARD_SETTINGS,
            Entry::SetCommon { kind: SharedStateKind::AuthKeys, .. } => Features::MEMBER_AUTH,
            Entry::SetCommon { kind: SharedStateKind::Regions, payload, .. } => {
                slotward_regions::Regions::needed_feature(payload)
            }
            Entry::ChangeState {
                kind: SharedStateKind::Regions,
                edit: StateEdit::Replace(payload),
                ..
            } => Features::SEPARATE_STATE.union(slotward_regions::Regions::needed_feature(payload)),
            Entry::SeparateState | Entry::ChangeState { .. } => Features::SEPARATE_STATE,
            Entry::PatchCommon { .. } => Features::SHARED_STATE_DELTAS,
            Entry::SetOpenSlot { .. } => Features::OPEN_SLOTS,
            _ => Features::NONE,
        }
    }

    /// Converts a payload replacement into a delta against `topology`, if enough of the payload is
    /// unchanged.
    pub fn as_delta(&self, topology: &Topology) -> Option<Entry> {
        /// Minimum number of unchanged bytes that makes a delta worthwhile.
        const UNCHANGED_BYTES_MIN: usize = 1024;
        let (kind, version, new, by) = match self {
            Entry::SetCommon { kind, version, payload } => (*kind, *version, payload, None),
            Entry::ChangeState { by, kind, version, edit: StateEdit::Replace(payload) } => {
                (*kind, *version, payload, Some(*by))
            }
            _ => return None,
        };
        let old =
            by.map_or(topology.shared_state(kind), |by| topology.state_of(by.deployment, kind));
        let old = Some(old).filter(|old| old.version == version)?;
        let prefix = old.payload.iter().zip(new).take_while(|(a, b)| a == b).count();
        let ends = old.payload[prefix..].iter().rev().zip(new[prefix..].iter().rev());
        let suffix = ends.take_while(|(a, b)| a == b).count();
        if prefix + suffix < UNCHANGED_BYTES_MIN {
            return None;
        }
        let middle = new[prefix..new.len() - suffix].to_vec();
        let (prefix, suffix) = (prefix as u64, suffix as u64);
        Some(match by {
            Some(by) => {
                let edit = StateEdit::Patch { prefix, suffix, middle };
                Entry::ChangeState { by, kind, version, edit }
            }
            None => Entry::PatchCommon { kind, version, prefix, suffix, middle },
        })
    }

    /// The size of the complete state that the entry carries, if any.
    pub fn payload_len(&self) -> usize {
        match self {
            Entry::SetCommon { payload, .. }
            | Entry::ChangeState {
                edit: StateEdit::Replace(payload) | StateEdit::Restore(payload),
                ..
            } => payload.len(),
            _ => 0,
        }
    }
}

/// The information that a node sends when it registers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The node and its current incarnation.
    pub member: Member,
    /// Announced host.
    pub host: String,
    /// Announced client port.
    pub port: u16,
    /// The port shown after `@`.
    pub cport: u16,
    /// The TLS port, or 0 if there is none.
    pub tls_port: u16,
    /// The mode that the node was started in.
    pub kind: NodeKind,
    /// Failure domain, may be empty.
    pub zone: String,
    /// The node's `replica-priority`. A replica with priority 0 is not added to the in-sync set,
    /// but an operator can force its promotion.
    pub priority: u32,
    /// Client-facing addresses that supplement or override the host and ports.
    pub for_clients: ClientEndpoints,
}

impl Registration {
    /// Builds the node's topology record from this registration and the `previous` record, if any.
    pub fn to_node(&self, previous: Option<&Node>) -> Node {
        Node {
            id: self.member.node,
            incarnation: self.member.incarnation,
            host: self.host.clone(),
            port: self.port,
            cport: self.cport,
            tls_port: self.tls_port,
            kind: self.kind.clone(),
            met: previous.is_some_and(|node| node.met),
            zone: self.zone.clone(),
            priority: self.priority,
            for_clients: self.for_clients.clone(),
            config_epoch: previous.map_or(Epoch(0), |node| node.config_epoch),
            safety: previous.map(|node| node.safety).unwrap_or_default(),
        }
    }
}

/// The reason a promotion is safe, verified by the leader before proposing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PromotionBasis {
    /// A majority of sentinels revoked the epoch and their acknowledgements have expired. The
    /// candidate waits for its own promises to expire.
    RanOut,
    /// A majority of sentinels and the candidate saw the master's process exit (the fast path).
    Gone,
    /// The master itself promised the next epoch before it replied.
    Consent,
    /// The same incarnation of the master continues.
    Confirmed,
    /// The old master and all in-sync members have restarted and replied; the highest replication
    /// position wins.
    AllRestarted,
    /// The shard has never served.
    NeverServed,
    /// An operator, or `stale-replica-failover`, accepts the data loss of promoting a member
    /// outside the in-sync set. Also used for a restarted member that has the most surviving data.
    /// The old master has stopped, or an operator has accepted that it may not have.
    Forced,
    /// Like `Forced`, but the old master may be running. A member of its in-sync set has stopped
    /// renewing its lease, and that lease has expired.
    FencedByMember {
        /// The version of the set that has this member.
        in_sync_version: u64,
    },
    /// Like `Forced`, but the old master may be running. It has reported that it serves only under a
    /// lease from the sentinels, and that lease has expired.
    FencedBySentinels,
}

impl PromotionBasis {
    /// Whether the in-sync set is reset to just the new master, because no other member is known to
    /// have its data.
    pub fn resets_in_sync_set(self) -> bool {
        self.is_forced()
            || matches!(self, PromotionBasis::AllRestarted | PromotionBasis::NeverServed)
    }

    /// Whether the new master may be any member of the shard.
    pub fn is_forced(self) -> bool {
        use PromotionBasis::{FencedByMember, FencedBySentinels, Forced};
        matches!(self, Forced | FencedByMember { .. } | FencedBySentinels)
    }

    /// Whether the candidate may ignore its promises to the outgoing epoch's master (never older
    /// promises: rule 6).
    ///
    /// A promise only protects that master's lease. In these cases the master has exited, or gave
    /// up its lease before it consented.
    pub fn waives_promises(self) -> bool {
        matches!(self, PromotionBasis::Gone | PromotionBasis::Consent)
    }
}

/// A change made by an applied entry, used for notifications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A node registered, restarted or moved.
    Node(NodeId),
    /// A node was removed from the topology.
    NodeForgotten(NodeId),
    /// A shard was created.
    ShardCreated(ShardId),
    /// A shard was removed.
    ShardDissolved(ShardId),
    /// A shard's slots changed.
    Slots(ShardId),
    /// A shard's members changed.
    Members(ShardId),
    /// A shard's in-sync set changed.
    InSync(ShardId),
    /// A shard has a new epoch, and possibly a new master.
    Epoch {
        /// The shard whose epoch was raised.
        shard: ShardId,
        /// The old master.
        from: Member,
        /// The new master.
        to: Member,
        /// The new epoch.
        epoch: Epoch,
    },
    /// A failover's data loss record was updated.
    Takeover {
        /// The shard that failed over.
        shard: ShardId,
        /// The failover's epoch.
        epoch: Epoch,
    },
    /// A shard is about to serve for the first time.
    Served(ShardId),
    /// The timing changed.
    Timing,
    /// Cluster-wide state changed.
    Common(SharedStateKind),
    /// A slot move started.
    MoveBegun(MoveId),
    /// A slot move was committed.
    MoveCommitted(MoveId),
    /// A slot move was cancelled.
    MoveCancelled(MoveId),
    /// A non-clustered group was claimed or released.
    Group(String),
}

/// The reason an entry was rejected. The message is the error reply to the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejected {
    /// The epoch changed after the entry was proposed.
    #[error("ERR the shard is in epoch {0}, not the expected one")]
    StaleEpoch(Epoch),
    /// The in-sync set changed after the entry was proposed.
    #[error("ERR the in-sync set has version {0}, not the expected one")]
    StaleVersion(u64),
    /// The proposer is not the node's registered incarnation.
    #[error("ERR this incarnation of the node is not registered")]
    StaleIncarnation,
    /// The cluster-wide state changed after the entry was proposed.
    #[error("ERR the {kind} have version {version}, not the expected one")]
    StaleCommon {
        /// The kind of state.
        kind: SharedStateKind,
        /// The current version.
        version: u64,
    },
    /// The proposer is not the shard's master.
    #[error("ERR not the master of this shard")]
    NotMaster,
    /// The candidate may not be promoted.
    #[error("ERR the candidate is not in the in-sync set")]
    NotInSync,
    /// No such shard.
    #[error("ERR no such shard")]
    UnknownShard,
    /// No such node.
    #[error("ERR Unknown node {0}")]
    UnknownNode(NodeId),
    /// No node is registered at that address.
    #[error(
        "ERR No node at {host}:{port} has registered with the sentinels; start it with the same \
         sentinels"
    )]
    UnknownAddress {
        /// The requested host.
        host: String,
        /// The requested port.
        port: u16,
    },
    /// The slot has an owner.
    #[error("ERR Slot {0} is already busy")]
    SlotBusy(u16),
    /// The proposer does not own the slot.
    #[error("ERR Slot {0} is already unassigned")]
    SlotUnassigned(u16),
    /// Any other reason, as a message for the client.
    #[error("ERR {0}")]
    Refused(String),
    /// The slot is being moved to another shard.
    #[error("ERR Slot {0} is being moved")]
    SlotMoving(u16),
    /// The move has finished or was never started.
    #[error("ERR slot move {0} is not running")]
    UnknownMove(MoveId),
}
