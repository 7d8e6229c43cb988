//! Proposals and their outcomes on the wire.

use slotward_failover::{self as ours, Entry, Proposer, StateEdit};
use slotward_topology::{Member, MoveId, ShardId, SharedStateKind, SlotRanges};
use slotward_types::{Epoch, NodeId, ReplOffset};

use crate::control as wire;
use crate::topology::{
    common_kind, member, open_from_wire, open_to_wire, ranges_from_wire, ranges_to_wire,
};
use crate::{InvalidMessage, id_bytes, node_id, port, required};

impl From<&Entry> for wire::Entry {
    fn from(entry: &Entry) -> Self {
        use wire::entry::Entry as E;
        let entry = match entry {
            Entry::Register(registration) => E::Register(registration.into()),
            Entry::Meet { by, host, port } => meet(*by, host, *port),
            Entry::Forget { by, node } => {
                E::Forget(wire::Forget { by: id_bytes(*by), node: id_bytes(*node) })
            }
            Entry::AddSlots { node, slots } => E::AddSlots(slot_change(*node, slots)),
            Entry::DelSlots { node, slots } => E::DelSlots(slot_change(*node, slots)),
            Entry::GiveSlots { by, slots, to } => E::GiveSlots(wire::GiveSlots {
                by: member_to_wire(*by),
                slots: ranges_to_wire(slots),
                to: id_bytes(*to),
            }),
            Entry::SetConfigEpoch { node, epoch } => E::SetConfigEpoch(wire::SetConfigEpoch {
                node: member_to_wire(*node),
                epoch: epoch.0,
            }),
            Entry::BumpEpoch { node } => E::BumpEpoch((*node).into()),
            Entry::Replicate { node, master } => E::Replicate(wire::Replicate {
                node: member_to_wire(*node),
                master: id_bytes(*master),
            }),
            Entry::Reset { node } => E::Reset((*node).into()),
            Entry::Serve { shard, epoch, by } => serve(*shard, *epoch, *by),
            Entry::SetInSync { shard, epoch, version, by, members } => {
                E::SetInSync(wire::SetInSync {
                    shard: shard.0,
                    epoch: epoch.0,
                    version: *version,
                    by: member_to_wire(*by),
                    members: members.iter().copied().map(Into::into).collect(),
                })
            }
            Entry::Promote { shard, epoch, to, basis, cut } => {
                promote(*shard, *epoch, *to, *basis, *cut)
            }
            Entry::StepBack { node } => E::StepBack((*node).into()),
            Entry::ReportEnd { shard, epoch, by, end } => E::ReportEnd(wire::ReportEnd {
                shard: shard.0,
                epoch: epoch.0,
                by: member_to_wire(*by),
                end: end.0,
            }),
            Entry::SetTiming(timing) => E::SetTiming(timing.into()),
            Entry::SetCommon { kind, version, payload } => {
                E::SetCommon(set_common(*kind, *version, payload))
            }
            Entry::BeginMove { slots, source, source_epoch, target, target_epoch } => {
                begin_move(slots, (*source, *source_epoch), (*target, *target_epoch))
            }
            Entry::CommitMove { id, source_epoch, target_epoch, by } => {
                commit_move(*id, (*source_epoch, *target_epoch), *by)
            }
            Entry::CancelMove { id } => E::CancelMove(wire::CancelMove { id: id.0 }),
            Entry::Claim { group } => E::Claim(group.clone()),
            Entry::Release { group, epoch } => release(group, *epoch),
            Entry::PatchCommon { kind, version, prefix, suffix, middle } => {
                E::PatchCommon(patch_common(*kind, *version, (*prefix, *suffix), middle))
            }
            Entry::SetOpenSlot { by, slot, open } => set_open_slot(*by, open_to_wire(*slot, *open)),
            Entry::ReportSafety { by, report } => report_safety(*by, *report),
            Entry::SeparateState => E::SeparateState(wire::Empty {}),
            Entry::ChangeState { by, kind, version, edit } => {
                change_state(*by, *kind, *version, edit)
            }
        };
        wire::Entry { entry: Some(entry) }
    }
}

fn meet(by: NodeId, host: &str, port: u16) -> wire::entry::Entry {
    wire::entry::Entry::Meet(wire::Meet {
        by: id_bytes(by),
        host: host.to_owned(),
        port: port.into(),
    })
}

fn commit_move(id: MoveId, (source, target): (Epoch, Epoch), by: Member) -> wire::entry::Entry {
    wire::entry::Entry::CommitMove(wire::CommitMove {
        id: id.0,
        source_epoch: source.0,
        target_epoch: target.0,
        by: member_to_wire(by),
    })
}

fn patch_common(
    kind: SharedStateKind,
    version: u64,
    (prefix, suffix): (u64, u64),
    middle: &[u8],
) -> wire::PatchCommon {
    let kind = wire::CommonKind::from(kind).into();
    let middle = middle.to_vec();
    wire::PatchCommon { kind, version, prefix, suffix, middle, by: None }
}

fn change_state(
    by: Proposer,
    kind: SharedStateKind,
    version: u64,
    edit: &StateEdit,
) -> wire::entry::Entry {
    let member = member_to_wire(by.member);
    let by = Some(wire::Proposer { member, deployment: Some(by.deployment.into()) });
    match edit {
        StateEdit::Replace(payload) | StateEdit::Restore(payload) => {
            let is_restore = matches!(edit, StateEdit::Restore(_));
            let set = set_common(kind, version, payload);
            wire::entry::Entry::SetCommon(wire::SetCommon { by, is_restore, ..set })
        }
        StateEdit::Patch { prefix, suffix, middle } => {
            let patch = patch_common(kind, version, (*prefix, *suffix), middle);
            wire::entry::Entry::PatchCommon(wire::PatchCommon { by, ..patch })
        }
    }
}

fn set_open_slot(by: Member, open: wire::OpenSlot) -> wire::entry::Entry {
    wire::entry::Entry::SetOpenSlot(wire::SetOpenSlot { by: member_to_wire(by), open: Some(open) })
}

fn report_safety(by: Member, report: slotward_topology::SafetyReport) -> wire::entry::Entry {
    wire::entry::Entry::ReportSafety(wire::ReportSafety {
        by: member_to_wire(by),
        report: Some(report.into()),
    })
}

fn promote(
    shard: ShardId,
    epoch: Epoch,
    to: Member,
    basis: ours::PromotionBasis,
    cut: Option<slotward_topology::DivergencePoint>,
) -> wire::entry::Entry {
    wire::entry::Entry::Promote(wire::Promote {
        shard: shard.0,
        epoch: epoch.0,
        to: member_to_wire(to),
        basis: basis_to_wire(basis).into(),
        cut: cut.map(Into::into),
        in_sync_version: match basis {
            ours::PromotionBasis::FencedByMember { in_sync_version } => in_sync_version,
            _ => 0,
        },
    })
}

fn release(group: &str, epoch: Epoch) -> wire::entry::Entry {
    wire::entry::Entry::Release(wire::Release { group: group.to_owned(), epoch: epoch.0 })
}

fn serve(shard: ShardId, epoch: Epoch, by: Member) -> wire::entry::Entry {
    wire::entry::Entry::Serve(wire::Serve {
        shard: shard.0,
        epoch: epoch.0,
        by: member_to_wire(by),
    })
}

impl TryFrom<wire::Entry> for Entry {
    type Error = InvalidMessage;

    fn try_from(entry: wire::Entry) -> Result<Self, InvalidMessage> {
        use wire::entry::Entry as E;
        Ok(match required(entry.entry, "the entry")? {
            E::Register(registration) => Entry::Register(registration.try_into()?),
            E::Meet(meet) => {
                Entry::Meet { by: node_id(&meet.by)?, host: meet.host, port: port(meet.port)? }
            }
            E::Forget(forget) => {
                Entry::Forget { by: node_id(&forget.by)?, node: node_id(&forget.node)? }
            }
            E::AddSlots(change) => {
                let (node, slots) = slot_change_from_wire(change)?;
                Entry::AddSlots { node, slots }
            }
            E::DelSlots(change) => {
                let (node, slots) = slot_change_from_wire(change)?;
                Entry::DelSlots { node, slots }
            }
            E::GiveSlots(given) => given.try_into()?,
            E::SetConfigEpoch(wire::SetConfigEpoch { node, epoch }) => {
                let node = member(node, "the entry's node")?;
                Entry::SetConfigEpoch { node, epoch: Epoch(epoch) }
            }
            E::BumpEpoch(node) => Entry::BumpEpoch { node: node.try_into()? },
            E::Replicate(replicate) => Entry::Replicate {
                node: member(replicate.node, "the entry's node")?,
                master: node_id(&replicate.master)?,
            },
            E::Reset(node) => Entry::Reset { node: node.try_into()? },
            E::Serve(wire::Serve { shard, epoch, by }) => {
                let by = member(by, "the entry's proposer")?;
                Entry::Serve { shard: ShardId(shard), epoch: Epoch(epoch), by }
            }
            E::SetInSync(set) => set.try_into()?,
            E::Promote(promote) => Entry::Promote {
                basis: basis_from_wire(&promote)?,
                shard: ShardId(promote.shard),
                epoch: Epoch(promote.epoch),
                to: member(promote.to, "the candidate")?,
                cut: promote.cut.map(Into::into),
            },
            E::StepBack(node) => Entry::StepBack { node: node.try_into()? },
            E::ReportEnd(report) => Entry::ReportEnd {
                shard: ShardId(report.shard),
                epoch: Epoch(report.epoch),
                by: member(report.by, "the entry's proposer")?,
                end: ReplOffset(report.end),
            },
            E::SetTiming(timing) => Entry::SetTiming(timing.into()),
            E::SetCommon(set) => set.try_into()?,
            E::BeginMove(begin) => begin.try_into()?,
            E::CommitMove(commit) => commit.try_into()?,
            E::CancelMove(cancel) => Entry::CancelMove { id: MoveId(cancel.id) },
            E::Claim(group) => Entry::Claim { group },
            E::PatchCommon(patch) => patch.try_into()?,
            E::SetOpenSlot(set) => set.try_into()?,
            E::ReportSafety(report) => report.try_into()?,
            E::SeparateState(_) => Entry::SeparateState,
            E::Release(wire::Release { group, epoch }) => {
                Entry::Release { group, epoch: Epoch(epoch) }
            }
        })
    }
}

impl TryFrom<wire::Proposer> for Proposer {
    type Error = InvalidMessage;

    fn try_from(by: wire::Proposer) -> Result<Self, InvalidMessage> {
        Ok(Proposer {
            member: member(by.member, "the entry's proposer")?,
            deployment: required(by.deployment, "the proposer's deployment")?.try_into()?,
        })
    }
}

impl TryFrom<wire::SetCommon> for Entry {
    type Error = InvalidMessage;

    fn try_from(set: wire::SetCommon) -> Result<Self, InvalidMessage> {
        let kind = common_kind(set.kind)?;
        let wire::Common { version, payload } = required(set.common, "the cluster-wide state")?;
        let Some(by) = set.by else { return Ok(Entry::SetCommon { kind, version, payload }) };
        let edit =
            if set.is_restore { StateEdit::Restore(payload) } else { StateEdit::Replace(payload) };
        Ok(Entry::ChangeState { by: by.try_into()?, kind, version, edit })
    }
}

impl TryFrom<wire::PatchCommon> for Entry {
    type Error = InvalidMessage;

    fn try_from(patch: wire::PatchCommon) -> Result<Self, InvalidMessage> {
        let wire::PatchCommon { kind, version, prefix, suffix, middle, by } = patch;
        let kind = common_kind(kind)?;
        let Some(by) = by else {
            return Ok(Entry::PatchCommon { kind, version, prefix, suffix, middle });
        };
        let edit = StateEdit::Patch { prefix, suffix, middle };
        Ok(Entry::ChangeState { by: by.try_into()?, kind, version, edit })
    }
}

impl TryFrom<wire::SetInSync> for Entry {
    type Error = InvalidMessage;

    fn try_from(set: wire::SetInSync) -> Result<Self, InvalidMessage> {
        Ok(Entry::SetInSync {
            shard: ShardId(set.shard),
            epoch: Epoch(set.epoch),
            version: set.version,
            by: member(set.by, "the entry's proposer")?,
            members: set.members.into_iter().map(Member::try_from).collect::<Result<_, _>>()?,
        })
    }
}

impl TryFrom<wire::SetOpenSlot> for Entry {
    type Error = InvalidMessage;

    fn try_from(set: wire::SetOpenSlot) -> Result<Self, InvalidMessage> {
        let (slot, open) = open_from_wire(set.open)?;
        Ok(Entry::SetOpenSlot { by: member(set.by, "the entry's proposer")?, slot, open })
    }
}

impl TryFrom<wire::ReportSafety> for Entry {
    type Error = InvalidMessage;

    fn try_from(entry: wire::ReportSafety) -> Result<Self, InvalidMessage> {
        let report = required(entry.report, "the node's report")?.into();
        Ok(Entry::ReportSafety { by: member(entry.by, "the entry's proposer")?, report })
    }
}

impl TryFrom<wire::GiveSlots> for Entry {
    type Error = InvalidMessage;

    fn try_from(entry: wire::GiveSlots) -> Result<Self, InvalidMessage> {
        Ok(Entry::GiveSlots {
            by: member(entry.by, "the entry's proposer")?,
            slots: ranges_from_wire(entry.slots)?,
            to: node_id(&entry.to)?,
        })
    }
}

impl TryFrom<wire::BeginMove> for Entry {
    type Error = InvalidMessage;

    fn try_from(begin: wire::BeginMove) -> Result<Self, InvalidMessage> {
        Ok(Entry::BeginMove {
            slots: ranges_from_wire(begin.slots)?,
            source: ShardId(begin.source),
            source_epoch: Epoch(begin.source_epoch),
            target: ShardId(begin.target),
            target_epoch: Epoch(begin.target_epoch),
        })
    }
}

impl TryFrom<wire::CommitMove> for Entry {
    type Error = InvalidMessage;

    fn try_from(commit: wire::CommitMove) -> Result<Self, InvalidMessage> {
        Ok(Entry::CommitMove {
            id: MoveId(commit.id),
            source_epoch: Epoch(commit.source_epoch),
            target_epoch: Epoch(commit.target_epoch),
            by: member(commit.by, "the target's master")?,
        })
    }
}

fn set_common(kind: SharedStateKind, version: u64, payload: &[u8]) -> wire::SetCommon {
    wire::SetCommon {
        kind: wire::CommonKind::from(kind).into(),
        common: Some(wire::Common { version, payload: payload.to_vec() }),
        ..wire::SetCommon::default()
    }
}

fn begin_move(
    slots: &SlotRanges,
    source: (ShardId, Epoch),
    target: (ShardId, Epoch),
) -> wire::entry::Entry {
    wire::entry::Entry::BeginMove(wire::BeginMove {
        slots: ranges_to_wire(slots),
        source: source.0.0,
        source_epoch: source.1.0,
        target: target.0.0,
        target_epoch: target.1.0,
    })
}

fn member_to_wire(member: Member) -> Option<wire::Member> {
    Some(member.into())
}

fn slot_change_from_wire(change: wire::SlotChange) -> Result<(Member, SlotRanges), InvalidMessage> {
    Ok((member(change.node, "the entry's node")?, ranges_from_wire(change.slots)?))
}

fn slot_change(node: Member, slots: &SlotRanges) -> wire::SlotChange {
    wire::SlotChange { node: Some(node.into()), slots: ranges_to_wire(slots) }
}

fn basis_to_wire(basis: ours::PromotionBasis) -> wire::Basis {
    match basis {
        ours::PromotionBasis::RanOut => wire::Basis::RanOut,
        ours::PromotionBasis::Gone => wire::Basis::Gone,
        ours::PromotionBasis::Consent => wire::Basis::Consent,
        ours::PromotionBasis::Confirmed => wire::Basis::Confirmed,
        ours::PromotionBasis::AllRestarted => wire::Basis::AllRestarted,
        ours::PromotionBasis::NeverServed => wire::Basis::NeverServed,
        ours::PromotionBasis::Forced => wire::Basis::Forced,
        ours::PromotionBasis::FencedByMember { .. } => wire::Basis::FencedByMember,
        ours::PromotionBasis::FencedBySentinels => wire::Basis::FencedBySentinels,
    }
}

fn basis_from_wire(promote: &wire::Promote) -> Result<ours::PromotionBasis, InvalidMessage> {
    Ok(match promote.basis() {
        wire::Basis::Unspecified => return Err(InvalidMessage::Invalid("a promotion's basis")),
        wire::Basis::RanOut => ours::PromotionBasis::RanOut,
        wire::Basis::Gone => ours::PromotionBasis::Gone,
        wire::Basis::Consent => ours::PromotionBasis::Consent,
        wire::Basis::Confirmed => ours::PromotionBasis::Confirmed,
        wire::Basis::AllRestarted => ours::PromotionBasis::AllRestarted,
        wire::Basis::NeverServed => ours::PromotionBasis::NeverServed,
        wire::Basis::Forced => ours::PromotionBasis::Forced,
        wire::Basis::FencedByMember => {
            ours::PromotionBasis::FencedByMember { in_sync_version: promote.in_sync_version }
        }
        wire::Basis::FencedBySentinels => ours::PromotionBasis::FencedBySentinels,
    })
}

impl From<&ours::Registration> for wire::Registration {
    fn from(registration: &ours::Registration) -> Self {
        wire::Registration {
            member: Some(registration.member.into()),
            host: registration.host.clone(),
            port: registration.port.into(),
            cport: registration.cport.into(),
            tls_port: registration.tls_port.into(),
            kind: Some((&registration.kind).into()),
            zone: registration.zone.clone(),
            priority: registration.priority,
            for_clients: Some((&registration.for_clients).into()),
        }
    }
}

impl TryFrom<wire::Registration> for ours::Registration {
    type Error = InvalidMessage;

    fn try_from(registration: wire::Registration) -> Result<Self, InvalidMessage> {
        Ok(ours::Registration {
            member: member(registration.member, "the registered member")?,
            host: registration.host,
            port: port(registration.port)?,
            cport: port(registration.cport)?,
            tls_port: port(registration.tls_port)?,
            kind: required(registration.kind, "the node's kind")?.into(),
            zone: registration.zone,
            priority: registration.priority,
            for_clients: registration.for_clients.unwrap_or_default().try_into()?,
        })
    }
}

impl From<&ours::Rejected> for wire::Rejected {
    fn from(rejected: &ours::Rejected) -> Self {
        use wire::rejected::Reason as R;
        let reason = match rejected {
            ours::Rejected::StaleEpoch(epoch) => R::StaleEpoch(epoch.0),
            ours::Rejected::StaleVersion(version) => R::StaleVersion(*version),
            ours::Rejected::StaleIncarnation => R::StaleIncarnation(wire::Empty {}),
            ours::Rejected::NotMaster => R::NotMaster(wire::Empty {}),
            ours::Rejected::NotInSync => R::NotInSync(wire::Empty {}),
            ours::Rejected::UnknownShard => R::UnknownShard(wire::Empty {}),
            ours::Rejected::UnknownNode(node) => R::UnknownNode(id_bytes(*node)),
            ours::Rejected::UnknownAddress { host, port } => {
                R::UnknownAddress(wire::Address { host: host.clone(), port: (*port).into() })
            }
            ours::Rejected::SlotBusy(slot) => R::SlotBusy((*slot).into()),
            ours::Rejected::SlotUnassigned(slot) => R::SlotUnassigned((*slot).into()),
            ours::Rejected::Refused(why) => R::Refused(why.clone()),
            ours::Rejected::SlotMoving(slot) => R::SlotMoving((*slot).into()),
            ours::Rejected::UnknownMove(id) => R::UnknownMove(id.0),
            ours::Rejected::StaleCommon { kind, version } => R::StaleCommon(wire::StaleCommon {
                kind: wire::CommonKind::from(*kind).into(),
                version: *version,
            }),
        };
        wire::Rejected { reason: Some(reason) }
    }
}

impl TryFrom<wire::Rejected> for ours::Rejected {
    type Error = InvalidMessage;

    fn try_from(rejected: wire::Rejected) -> Result<Self, InvalidMessage> {
        use wire::rejected::Reason as R;
        let slot = |slot| u16::try_from(slot).map_err(|_| InvalidMessage::Invalid("a slot"));
        Ok(match required(rejected.reason, "the reason")? {
            R::StaleEpoch(epoch) => ours::Rejected::StaleEpoch(Epoch(epoch)),
            R::StaleVersion(version) => ours::Rejected::StaleVersion(version),
            R::StaleIncarnation(_) => ours::Rejected::StaleIncarnation,
            R::NotMaster(_) => ours::Rejected::NotMaster,
            R::NotInSync(_) => ours::Rejected::NotInSync,
            R::UnknownShard(_) => ours::Rejected::UnknownShard,
            R::UnknownNode(node) => ours::Rejected::UnknownNode(node_id(&node)?),
            R::UnknownAddress(address) => {
                ours::Rejected::UnknownAddress { port: port(address.port)?, host: address.host }
            }
            R::SlotBusy(number) => ours::Rejected::SlotBusy(slot(number)?),
            R::SlotUnassigned(number) => ours::Rejected::SlotUnassigned(slot(number)?),
            R::Refused(why) => ours::Rejected::Refused(why),
            R::SlotMoving(number) => ours::Rejected::SlotMoving(slot(number)?),
            R::UnknownMove(id) => ours::Rejected::UnknownMove(MoveId(id)),
            R::StaleCommon(wire::StaleCommon { kind, version }) => {
                ours::Rejected::StaleCommon { kind: common_kind(kind)?, version }
            }
        })
    }
}

impl From<&ours::Outcome> for wire::ProposeReply {
    /// Sets the topology version to 0: only the sentinel that applied the entry knows it.
    fn from(outcome: &ours::Outcome) -> Self {
        use wire::propose_reply::Outcome as O;
        let outcome = match outcome {
            ours::Outcome::Applied => O::Applied(0),
            ours::Outcome::Rejected(rejected) => O::Rejected(rejected.into()),
            ours::Outcome::Unknown => O::Unknown(String::new()),
        };
        wire::ProposeReply { outcome: Some(outcome) }
    }
}

impl TryFrom<wire::ProposeReply> for ours::Outcome {
    type Error = InvalidMessage;

    fn try_from(reply: wire::ProposeReply) -> Result<Self, InvalidMessage> {
        use wire::propose_reply::Outcome as O;
        Ok(match required(reply.outcome, "the outcome")? {
            O::Applied(_) => ours::Outcome::Applied,
            O::Rejected(rejected) => ours::Outcome::Rejected(rejected.try_into()?),
            O::Unknown(_) => ours::Outcome::Unknown,
        })
    }
}
