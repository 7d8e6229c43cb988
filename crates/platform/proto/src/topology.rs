//! Wire conversions for the topology and node health.

use slotward_topology as ours;
use slotward_types::{Epoch, Incarnation, Millis, ReplOffset};

use crate::control as wire;
use crate::{InvalidMessage, id_bytes, node_id, port, required};

impl From<ours::Member> for wire::Member {
    fn from(member: ours::Member) -> Self {
        wire::Member { node: id_bytes(member.node), incarnation: member.incarnation.0 }
    }
}

impl TryFrom<wire::Member> for ours::Member {
    type Error = InvalidMessage;

    fn try_from(member: wire::Member) -> Result<Self, InvalidMessage> {
        Ok(ours::Member {
            node: node_id(&member.node)?,
            incarnation: Incarnation(member.incarnation),
        })
    }
}

/// Decodes a required member field.
pub(crate) fn member(
    member: Option<wire::Member>,
    name: &'static str,
) -> Result<ours::Member, InvalidMessage> {
    required(member, name)?.try_into()
}

impl From<&ours::NodeKind> for wire::NodeKind {
    fn from(kind: &ours::NodeKind) -> Self {
        wire::NodeKind {
            plain_group: match kind {
                ours::NodeKind::Cluster => None,
                ours::NodeKind::Plain { group } => Some(group.clone()),
            },
        }
    }
}

impl From<wire::NodeKind> for ours::NodeKind {
    fn from(kind: wire::NodeKind) -> Self {
        match kind.plain_group {
            None => ours::NodeKind::Cluster,
            Some(group) => ours::NodeKind::Plain { group },
        }
    }
}

impl From<&ours::ClientEndpoints> for wire::ForClients {
    fn from(endpoints: &ours::ClientEndpoints) -> Self {
        wire::ForClients {
            hostname: endpoints.hostname.clone(),
            ipv4: endpoints.ipv4.clone(),
            ipv6: endpoints.ipv6.clone(),
            port: endpoints.port.into(),
            tls_port: endpoints.tls_port.into(),
            hidden: endpoints.hidden,
        }
    }
}

impl TryFrom<wire::ForClients> for ours::ClientEndpoints {
    type Error = InvalidMessage;

    fn try_from(endpoints: wire::ForClients) -> Result<Self, InvalidMessage> {
        Ok(ours::ClientEndpoints {
            hostname: endpoints.hostname,
            ipv4: endpoints.ipv4,
            ipv6: endpoints.ipv6,
            port: port(endpoints.port)?,
            tls_port: port(endpoints.tls_port)?,
            hidden: endpoints.hidden,
        })
    }
}

impl From<&ours::Node> for wire::Node {
    fn from(node: &ours::Node) -> Self {
        wire::Node {
            member: Some(node.member().into()),
            host: node.host.clone(),
            port: node.port.into(),
            cport: node.cport.into(),
            tls_port: node.tls_port.into(),
            kind: Some((&node.kind).into()),
            met: node.met,
            zone: node.zone.clone(),
            priority: node.priority,
            for_clients: Some((&node.for_clients).into()),
            config_epoch: node.config_epoch.0,
            safety: (node.safety.version > 0).then(|| node.safety.into()),
        }
    }
}

impl TryFrom<wire::Node> for ours::Node {
    type Error = InvalidMessage;

    fn try_from(node: wire::Node) -> Result<Self, InvalidMessage> {
        let member = member(node.member, "a node's member")?;
        Ok(ours::Node {
            id: member.node,
            incarnation: member.incarnation,
            host: node.host,
            port: port(node.port)?,
            cport: port(node.cport)?,
            tls_port: port(node.tls_port)?,
            kind: required(node.kind, "a node's kind")?.into(),
            met: node.met,
            zone: node.zone,
            priority: node.priority,
            for_clients: node.for_clients.unwrap_or_default().try_into()?,
            config_epoch: Epoch(node.config_epoch),
            safety: node.safety.map(Into::into).unwrap_or_default(),
        })
    }
}

impl From<ours::SafetyReport> for wire::SafetyReport {
    fn from(report: ours::SafetyReport) -> Self {
        let ours::SafetyReport { version, settings, needs_sentinels } = report;
        let ours::ShardSettings { waits_in_sync, is_durable, stale_failover } = settings;
        wire::SafetyReport { version, waits_in_sync, is_durable, stale_failover, needs_sentinels }
    }
}

impl From<wire::SafetyReport> for ours::SafetyReport {
    fn from(report: wire::SafetyReport) -> Self {
        let wire::SafetyReport {
            version,
            waits_in_sync,
            is_durable,
            stale_failover,
            needs_sentinels,
        } = report;
        let settings = ours::ShardSettings { waits_in_sync, is_durable, stale_failover };
        ours::SafetyReport { version, settings, needs_sentinels }
    }
}

/// Encodes a slot set as ranges.
pub(crate) fn ranges_to_wire(slots: &ours::SlotRanges) -> Vec<wire::SlotRange> {
    let ranges = slots.ranges().iter();
    ranges
        .map(|&(first, last)| wire::SlotRange { first: first.into(), last: last.into() })
        .collect()
}

/// Decodes ranges into a slot set.
pub(crate) fn ranges_from_wire(
    ranges: Vec<wire::SlotRange>,
) -> Result<ours::SlotRanges, InvalidMessage> {
    const INVALID: InvalidMessage = InvalidMessage::Invalid("a slot range");
    let mut slots = ours::SlotRanges::new();
    for range in ranges {
        let first = u16::try_from(range.first).map_err(|_| INVALID)?;
        let last = u16::try_from(range.last).map_err(|_| INVALID)?;
        slots.insert_range(first, last).map_err(|_| INVALID)?;
    }
    Ok(slots)
}

impl From<&ours::Shard> for wire::Shard {
    fn from(shard: &ours::Shard) -> Self {
        wire::Shard {
            id: shard.id.0,
            name: shard.name.clone(),
            epoch: shard.epoch.0,
            master: Some(shard.master.into()),
            waived: shard.waived,
            members: shard.members.iter().copied().map(id_bytes).collect(),
            in_sync_version: shard.in_sync.version,
            in_sync: shard.in_sync.members.iter().copied().map(Into::into).collect(),
            slots: ranges_to_wire(&shard.slots),
            served: shard.phase == ours::Phase::Served,
            takeovers: shard.takeovers.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::Shard> for ours::Shard {
    type Error = InvalidMessage;

    fn try_from(shard: wire::Shard) -> Result<Self, InvalidMessage> {
        let in_sync = shard.in_sync.into_iter().map(ours::Member::try_from);
        Ok(ours::Shard {
            id: ours::ShardId(shard.id),
            name: shard.name,
            epoch: Epoch(shard.epoch),
            master: member(shard.master, "a shard's master")?,
            waived: shard.waived,
            members: shard.members.iter().map(|id| node_id(id)).collect::<Result<_, _>>()?,
            in_sync: ours::InSyncSet {
                version: shard.in_sync_version,
                members: in_sync.collect::<Result<_, _>>()?,
            },
            slots: ranges_from_wire(shard.slots)?,
            phase: if shard.served { ours::Phase::Served } else { ours::Phase::New },
            takeovers: shard
                .takeovers
                .into_iter()
                .map(ours::PromotionRecord::try_from)
                .collect::<Result<_, _>>()?,
        })
    }
}

impl From<ours::DivergencePoint> for wire::Cut {
    fn from(cut: ours::DivergencePoint) -> Self {
        wire::Cut { taken: cut.taken.0, end: cut.end.0, exact: cut.exact }
    }
}

impl From<wire::Cut> for ours::DivergencePoint {
    fn from(cut: wire::Cut) -> Self {
        let taken = ReplOffset(cut.taken);
        let end = ReplOffset(cut.end);
        ours::DivergencePoint { taken, end: end.max(taken), exact: cut.exact }
    }
}

impl From<&ours::PromotionRecord> for wire::Takeover {
    fn from(takeover: &ours::PromotionRecord) -> Self {
        wire::Takeover {
            epoch: takeover.epoch.0,
            from: Some(takeover.from.into()),
            to: Some(takeover.to.into()),
            cut: Some(takeover.cut.into()),
        }
    }
}

impl TryFrom<wire::Takeover> for ours::PromotionRecord {
    type Error = InvalidMessage;

    fn try_from(takeover: wire::Takeover) -> Result<Self, InvalidMessage> {
        Ok(ours::PromotionRecord {
            epoch: Epoch(takeover.epoch),
            from: member(takeover.from, "a takeover's old master")?,
            to: member(takeover.to, "a takeover's new master")?,
            cut: required(takeover.cut, "a takeover's cut")?.into(),
        })
    }
}

impl From<&ours::Timing> for wire::Timing {
    fn from(timing: &ours::Timing) -> Self {
        wire::Timing {
            heartbeat_ms: timing.heartbeat.0,
            lease_ms: timing.lease.0,
            drift_percent: timing.drift_percent,
            down_after_ms: timing.down_after.0,
            reconnect_wait_ms: timing.reconnect_wait.0,
            fencing_strict: timing.fencing_strict,
        }
    }
}

impl From<wire::Timing> for ours::Timing {
    fn from(timing: wire::Timing) -> Self {
        ours::Timing {
            heartbeat: Millis(timing.heartbeat_ms),
            lease: Millis(timing.lease_ms),
            drift_percent: timing.drift_percent,
            down_after: Millis(timing.down_after_ms),
            reconnect_wait: Millis(timing.reconnect_wait_ms),
            fencing_strict: timing.fencing_strict,
        }
    }
}

impl From<&ours::Topology> for wire::Topology {
    fn from(topology: &ours::Topology) -> Self {
        wire::Topology {
            version: topology.version,
            nodes: topology.nodes.values().map(Into::into).collect(),
            shards: topology.shards.values().map(Into::into).collect(),
            shards_ever: topology.shards_ever,
            timing: Some((&topology.timing).into()),
            moves: Some((&topology.moves).into()),
            functions: Some((&topology.functions).into()),
            users: Some((&topology.users).into()),
            settings: Some((&topology.settings).into()),
            auth_keys: Some((&topology.auth_keys).into()),
            regions: (topology.regions.version > 0).then(|| (&topology.regions).into()),
            indexes: Some((&topology.indexes).into()),
            unmanaged: Some((&topology.unmanaged).into()),
            features_used: topology.features_used.0,
            view: view_to_wire(&topology.sharing),
        }
    }
}

impl TryFrom<wire::Topology> for ours::Topology {
    type Error = InvalidMessage;

    fn try_from(topology: wire::Topology) -> Result<Self, InvalidMessage> {
        let timing = ours::Timing::from(required(topology.timing, "the topology's timing")?);
        timing.check().map_err(|_| InvalidMessage::Invalid("the topology's timing"))?;
        let nodes = topology.nodes.into_iter().map(ours::Node::try_from);
        let shards = topology.shards.into_iter().map(ours::Shard::try_from);
        Ok(ours::Topology {
            places: ours::ShardHints::default(),
            features_used: ours::Features(topology.features_used),
            sharing: topology.view.map(TryInto::try_into).transpose()?.unwrap_or_default(),
            version: topology.version,
            nodes: nodes.map(|node| node.map(|node| (node.id, node))).collect::<Result<_, _>>()?,
            shards: shards
                .map(|shard| shard.map(|shard| (shard.id, shard)))
                .collect::<Result<_, _>>()?,
            shards_ever: topology.shards_ever,
            timing,
            // Sentinel versions without slot moves omit this field.
            moves: topology.moves.map(TryInto::try_into).transpose()?.unwrap_or_default(),
            functions: topology.functions.map(Into::into).unwrap_or_default(),
            users: topology.users.map(Into::into).unwrap_or_default(),
            settings: topology.settings.map(Into::into).unwrap_or_default(),
            auth_keys: topology.auth_keys.map(Into::into).unwrap_or_default(),
            regions: topology.regions.map(Into::into).unwrap_or_default(),
            indexes: topology.indexes.map(Into::into).unwrap_or_default(),
            unmanaged: topology.unmanaged.map(TryInto::try_into).transpose()?.unwrap_or_default(),
        })
    }
}

/// The states in the sentinels' log are never sent together.
fn view_to_wire(sharing: &ours::Sharing) -> Option<wire::View> {
    match sharing {
        ours::Sharing::Common => None,
        ours::Sharing::Separate(_) => Some(wire::View::default()),
        ours::Sharing::View { owner, recovering } => Some(wire::View {
            owner: owner.map(Into::into),
            recovering: recovering
                .iter()
                .map(|kind| wire::CommonKind::from(*kind).into())
                .collect(),
        }),
    }
}

impl TryFrom<wire::View> for ours::Sharing {
    type Error = InvalidMessage;

    fn try_from(view: wire::View) -> Result<Self, InvalidMessage> {
        Ok(ours::Sharing::View {
            owner: view.owner.map(TryInto::try_into).transpose()?,
            recovering: view.recovering.into_iter().map(common_kind).collect::<Result<_, _>>()?,
        })
    }
}

impl From<ours::Deployment> for wire::Deployment {
    fn from(deployment: ours::Deployment) -> Self {
        use wire::deployment::Deployment as D;
        let deployment = match deployment {
            ours::Deployment::Cluster => D::Cluster(wire::Empty {}),
            ours::Deployment::Group(shard) => D::Group(shard.0),
            ours::Deployment::Node(node) => D::Node(id_bytes(node)),
        };
        wire::Deployment { deployment: Some(deployment) }
    }
}

impl TryFrom<wire::Deployment> for ours::Deployment {
    type Error = InvalidMessage;

    fn try_from(deployment: wire::Deployment) -> Result<Self, InvalidMessage> {
        use wire::deployment::Deployment as D;
        Ok(match required(deployment.deployment, "the deployment")? {
            D::Cluster(_) => ours::Deployment::Cluster,
            D::Group(shard) => ours::Deployment::Group(ours::ShardId(shard)),
            D::Node(node) => ours::Deployment::Node(node_id(&node)?),
        })
    }
}

impl From<&ours::UnmanagedGroups> for wire::Unmanaged {
    fn from(unmanaged: &ours::UnmanagedGroups) -> Self {
        let released = unmanaged.released.iter().map(|(group, released)| wire::Released {
            group: group.clone(),
            epoch: released.epoch.0,
            master: released.master.as_ref().map(|master| wire::FormerMaster {
                member: Some(master.member.into()),
                host: master.host.clone(),
                port: master.port.into(),
                tls_port: master.tls_port.into(),
            }),
        });
        let claimed = unmanaged.claimed.iter().cloned().collect();
        wire::Unmanaged { claimed, released: released.collect() }
    }
}

impl TryFrom<wire::Unmanaged> for ours::UnmanagedGroups {
    type Error = InvalidMessage;

    fn try_from(unmanaged: wire::Unmanaged) -> Result<Self, InvalidMessage> {
        let released = unmanaged.released.into_iter().map(|released| {
            let master = released.master.map(|master| {
                Ok::<_, InvalidMessage>(ours::FormerMaster {
                    member: member(master.member, "a released group's master")?,
                    host: master.host,
                    port: port(master.port)?,
                    tls_port: port(master.tls_port)?,
                })
            });
            let epoch = Epoch(released.epoch);
            let master = master.transpose()?;
            Ok((released.group, ours::ReleasedGroup { epoch, master }))
        });
        Ok(ours::UnmanagedGroups {
            claimed: unmanaged.claimed.into_iter().collect(),
            released: released.collect::<Result<_, _>>()?,
        })
    }
}

impl From<&ours::SharedState> for wire::Common {
    fn from(common: &ours::SharedState) -> Self {
        wire::Common { version: common.version, payload: common.payload.clone() }
    }
}

impl From<wire::Common> for ours::SharedState {
    fn from(common: wire::Common) -> Self {
        ours::SharedState { version: common.version, payload: common.payload }
    }
}

impl From<ours::SharedStateKind> for wire::CommonKind {
    fn from(kind: ours::SharedStateKind) -> Self {
        match kind {
            ours::SharedStateKind::Functions => wire::CommonKind::Functions,
            ours::SharedStateKind::Users => wire::CommonKind::Users,
            ours::SharedStateKind::Settings => wire::CommonKind::Settings,
            ours::SharedStateKind::Indexes => wire::CommonKind::Indexes,
            ours::SharedStateKind::AuthKeys => wire::CommonKind::AuthKeys,
            ours::SharedStateKind::Regions => wire::CommonKind::Regions,
        }
    }
}

/// Decodes a `CommonKind` from its wire value.
pub(crate) fn common_kind(number: i32) -> Result<ours::SharedStateKind, InvalidMessage> {
    match wire::CommonKind::try_from(number) {
        Ok(wire::CommonKind::Functions) => Ok(ours::SharedStateKind::Functions),
        Ok(wire::CommonKind::Users) => Ok(ours::SharedStateKind::Users),
        Ok(wire::CommonKind::Settings) => Ok(ours::SharedStateKind::Settings),
        Ok(wire::CommonKind::Indexes) => Ok(ours::SharedStateKind::Indexes),
        Ok(wire::CommonKind::AuthKeys) => Ok(ours::SharedStateKind::AuthKeys),
        Ok(wire::CommonKind::Regions) => Ok(ours::SharedStateKind::Regions),
        _ => Err(InvalidMessage::Invalid("the kind of cluster-wide state")),
    }
}

impl From<&ours::Moves> for wire::Moves {
    fn from(moves: &ours::Moves) -> Self {
        let running = moves.running.iter().map(|(id, slot_move)| wire::Move {
            id: id.0,
            slots: ranges_to_wire(&slot_move.slots),
            source: slot_move.source.0,
            source_epoch: slot_move.source_epoch.0,
            target: slot_move.target.0,
            target_epoch: slot_move.target_epoch.0,
        });
        let arrived = moves.arrived.iter().map(|(id, arrival)| wire::Arrival {
            id: id.0,
            shard: arrival.shard.0,
            slots: ranges_to_wire(&arrival.slots),
        });
        let open = moves.open.iter().map(|((shard, slot), open)| wire::ShardOpenSlot {
            shard: shard.0,
            open: Some(open_to_wire(*slot, Some(*open))),
        });
        wire::Moves {
            ever: moves.ever,
            running: running.collect(),
            arrived: arrived.collect(),
            open: open.collect(),
        }
    }
}

pub(crate) fn open_to_wire(slot: u16, open: Option<ours::OpenSlot>) -> wire::OpenSlot {
    let state = open.map(|open| match open {
        ours::OpenSlot::Migrating(to) => wire::open_slot::State::MigratingTo(to.0),
        ours::OpenSlot::Importing(from) => wire::open_slot::State::ImportingFrom(from.0),
    });
    wire::OpenSlot { slot: slot.into(), state }
}

pub(crate) fn open_from_wire(
    open: Option<wire::OpenSlot>,
) -> Result<(u16, Option<ours::OpenSlot>), InvalidMessage> {
    let open = required(open, "the open slot")?;
    let slot = u16::try_from(open.slot).map_err(|_| InvalidMessage::Invalid("a slot"))?;
    let state = open.state.map(|state| match state {
        wire::open_slot::State::MigratingTo(to) => ours::OpenSlot::Migrating(ours::ShardId(to)),
        wire::open_slot::State::ImportingFrom(from) => {
            ours::OpenSlot::Importing(ours::ShardId(from))
        }
    });
    Ok((slot, state))
}

impl TryFrom<wire::Moves> for ours::Moves {
    type Error = InvalidMessage;

    fn try_from(moves: wire::Moves) -> Result<Self, InvalidMessage> {
        let running = moves.running.into_iter().map(|slot_move| {
            let ours = ours::Move {
                slots: ranges_from_wire(slot_move.slots)?,
                source: ours::ShardId(slot_move.source),
                source_epoch: Epoch(slot_move.source_epoch),
                target: ours::ShardId(slot_move.target),
                target_epoch: Epoch(slot_move.target_epoch),
            };
            Ok((ours::MoveId(slot_move.id), ours))
        });
        let arrived = moves.arrived.into_iter().map(|arrival| {
            let slots = ranges_from_wire(arrival.slots)?;
            let ours = ours::CommittedMove { shard: ours::ShardId(arrival.shard), slots };
            Ok((ours::MoveId(arrival.id), ours))
        });
        let open = moves.open.into_iter().map(|entry| {
            let (slot, open) = open_from_wire(entry.open)?;
            Ok(((ours::ShardId(entry.shard), slot), required(open, "the slot's state")?))
        });
        Ok(ours::Moves {
            open: open.collect::<Result<_, InvalidMessage>>()?,
            ever: moves.ever,
            running: running.collect::<Result<_, _>>()?,
            arrived: arrived.collect::<Result<_, _>>()?,
        })
    }
}

impl From<&ours::Health> for wire::Health {
    fn from(health: &ours::Health) -> Self {
        let nodes = health.0.iter().map(|(&node, health)| wire::NodeHealth {
            node: id_bytes(node),
            liveness: match health.liveness {
                ours::Liveness::Online => wire::Liveness::Online,
                ours::Liveness::Suspected => wire::Liveness::Suspected,
                ours::Liveness::Failed => wire::Liveness::Failed,
            }
            .into(),
            offset: health.offset.0,
            loading: health.loading,
            waiting: health.waiting,
            detached: health.detached,
            empty: health.empty,
        });
        wire::Health { nodes: nodes.collect() }
    }
}

impl TryFrom<wire::Health> for ours::Health {
    type Error = InvalidMessage;

    fn try_from(health: wire::Health) -> Result<Self, InvalidMessage> {
        let nodes = health.nodes.into_iter().map(|node| {
            let liveness = match node.liveness() {
                wire::Liveness::Online => ours::Liveness::Online,
                wire::Liveness::Suspected => ours::Liveness::Suspected,
                wire::Liveness::Failed => ours::Liveness::Failed,
                wire::Liveness::Unspecified => {
                    return Err(InvalidMessage::Invalid("a node's liveness"));
                }
            };
            let health = ours::NodeHealth {
                liveness,
                offset: ReplOffset(node.offset),
                loading: node.loading,
                waiting: node.waiting,
                detached: node.detached,
                empty: node.empty,
            };
            Ok((node_id(&node.node)?, health))
        });
        Ok(ours::Health(nodes.collect::<Result<_, _>>()?))
    }
}
