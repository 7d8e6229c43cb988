//! Round-trip and validation tests.

use std::sync::Arc;

use prost::Message;
use slotward_failover::{
    Ack, Entry, FailoverMode, FailoverRequest, Heartbeat, LinkState, NodeRole, Outcome,
    PeerMessage, Prepare, Prepared, PromotionBasis, Proposer, Registration, Rejected, ReplPosition,
    SentinelId, StateEdit, ToNode, ToSentinel, Vote,
};
use slotward_topology::{
    ClientEndpoints, CommittedMove, Deployment, DivergencePoint, FormerMaster, Health, InSyncSet,
    Liveness, Member, Move, MoveId, Moves, Node, NodeHealth, NodeKind, Phase, PromotionRecord,
    ReleasedGroup, Shard, ShardHints, ShardId, SharedState, SharedStateKind, SlotRanges, Timing,
    Topology, UnmanagedGroups,
};
use slotward_types::{Epoch, Incarnation, Millis, NodeId, ReplId, ReplOffset};

use crate::control as wire;
use crate::{FromNode, FromSentinel, InvalidMessage};

const SHARD: ShardId = ShardId(3);
const EPOCH: Epoch = Epoch(5);
const DIVERGENCE: DivergencePoint =
    DivergencePoint { taken: ReplOffset(7), end: ReplOffset(9), exact: true };

fn id(byte: u8) -> NodeId {
    NodeId::from_bytes([byte; 20])
}

fn member(byte: u8) -> Member {
    Member { node: id(byte), incarnation: Incarnation(byte.into()) }
}

fn slots() -> SlotRanges {
    let mut slots = SlotRanges::new();
    slots.insert_range(0, 100).unwrap();
    slots.insert_range(16_383, 16_383).unwrap();
    slots
}

/// Encodes and decodes, as a connection does.
fn round_trip<W: Message + Default>(message: W) -> W {
    W::decode(message.encode_to_vec().as_slice()).unwrap()
}

fn client_endpoints() -> ClientEndpoints {
    ClientEndpoints {
        hostname: "n.example".into(),
        ipv4: "192.0.2.1".into(),
        ipv6: "::1".into(),
        port: 4,
        tls_port: 5,
        hidden: true,
    }
}

fn change_state(deployment: Deployment, edit: StateEdit) -> Entry {
    let by = Proposer { member: member(1), deployment };
    Entry::ChangeState { by, kind: SharedStateKind::Users, version: 4, edit }
}

fn topology() -> Topology {
    let node = |byte, kind| Node {
        id: id(byte),
        incarnation: Incarnation(byte.into()),
        host: "h".into(),
        port: 7000,
        cport: 17_000,
        tls_port: 7100,
        kind,
        met: true,
        zone: "z".into(),
        priority: 0,
        for_clients: client_endpoints(),
        config_epoch: EPOCH,
        safety: slotward_topology::SafetyReport {
            version: 3,
            settings: slotward_topology::ShardSettings {
                waits_in_sync: true,
                is_durable: false,
                stale_failover: true,
            },
            needs_sentinels: true,
        },
    };
    let shard = Shard {
        id: SHARD,
        name: "shard-1".into(),
        epoch: EPOCH,
        master: member(1),
        waived: true,
        members: [id(1), id(2)].into(),
        in_sync: InSyncSet { version: 4, members: [member(1), member(2)].into() },
        slots: slots(),
        phase: Phase::Served,
        takeovers: vec![PromotionRecord {
            epoch: EPOCH,
            from: member(1),
            to: member(2),
            cut: DIVERGENCE,
        }],
    };
    let plain = NodeKind::Plain { group: "mymaster".into() };
    let begun = Move {
        slots: slots(),
        source: SHARD,
        source_epoch: EPOCH,
        target: ShardId(4),
        target_epoch: EPOCH.next(),
    };
    let master = FormerMaster { member: member(2), host: "m".into(), port: 1, tls_port: 2 };
    let left = ReleasedGroup { epoch: EPOCH, master: Some(master) };
    Topology {
        places: ShardHints::default(),
        sharing: slotward_topology::Sharing::View {
            owner: Some(Deployment::Group(ShardId(2))),
            recovering: vec![SharedStateKind::Users],
        },
        version: 77,
        nodes: [node(1, NodeKind::Cluster), node(2, plain)].map(|node| (node.id, node)).into(),
        shards: [(SHARD, shard)].into(),
        shards_ever: 9,
        timing: Timing { fencing_strict: true, ..Timing::default() },
        moves: Moves {
            ever: 8,
            running: [(MoveId(7), begun)].into(),
            arrived: [(MoveId(2), CommittedMove { shard: SHARD, slots: slots() })].into(),
            open: [((ShardId(1), 7), slotward_topology::OpenSlot::Importing(ShardId(2)))].into(),
        },
        functions: SharedState { version: 6, payload: vec![1, 2, 3] },
        users: SharedState { version: 7, payload: b"user default on".to_vec() },
        settings: SharedState { version: 8, payload: b"hz 20".to_vec() },
        auth_keys: SharedState { version: 3, payload: vec![5] },
        regions: SharedState { version: 2, payload: vec![6] },
        indexes: SharedState { version: 9, payload: vec![4] },
        unmanaged: UnmanagedGroups {
            claimed: ["a".to_owned()].into(),
            released: [("b".to_owned(), left), ("c".to_owned(), ReleasedGroup::default())].into(),
        },
        features_used: slotward_topology::Features::OPEN_SLOTS,
    }
}

#[test]
fn entries_round_trip() {
    let registration = Registration {
        member: member(1),
        host: "h".into(),
        port: 1,
        cport: 2,
        tls_port: 3,
        kind: NodeKind::Plain { group: String::new() },
        zone: String::new(),
        priority: 100,
        for_clients: client_endpoints(),
    };
    let node = member(1);
    for entry in [
        Entry::Register(registration),
        Entry::Meet { by: id(1), host: "::1".into(), port: 65_535 },
        Entry::Forget { by: id(1), node: id(2) },
        Entry::AddSlots { node, slots: slots() },
        Entry::DelSlots { node, slots: SlotRanges::new() },
        Entry::GiveSlots { by: node, slots: slots(), to: id(2) },
        Entry::SetConfigEpoch { node, epoch: EPOCH },
        Entry::BumpEpoch { node },
        Entry::Replicate { node, master: id(2) },
        Entry::Reset { node },
        Entry::Serve { shard: SHARD, epoch: EPOCH, by: node },
        Entry::SetInSync {
            shard: SHARD,
            epoch: EPOCH,
            version: 0,
            by: node,
            members: [node, member(2)].into(),
        },
        Entry::Promote {
            shard: SHARD,
            epoch: EPOCH,
            to: node,
            basis: PromotionBasis::RanOut,
            cut: Some(DIVERGENCE),
        },
        Entry::Promote {
            shard: SHARD,
            epoch: EPOCH,
            to: node,
            basis: PromotionBasis::Gone,
            cut: None,
        },
        Entry::Promote {
            shard: SHARD,
            epoch: EPOCH,
            to: node,
            basis: PromotionBasis::Consent,
            cut: None,
        },
        Entry::Promote {
            shard: SHARD,
            epoch: EPOCH,
            to: node,
            basis: PromotionBasis::Confirmed,
            cut: None,
        },
        Entry::Promote {
            shard: SHARD,
            epoch: EPOCH,
            to: node,
            basis: PromotionBasis::AllRestarted,
            cut: None,
        },
        Entry::Promote {
            shard: SHARD,
            epoch: EPOCH,
            to: node,
            basis: PromotionBasis::NeverServed,
            cut: None,
        },
        Entry::StepBack { node },
        Entry::ReportEnd { shard: SHARD, epoch: EPOCH, by: node, end: ReplOffset(12) },
        Entry::SetTiming(Timing::default()),
        Entry::BeginMove {
            slots: slots(),
            source: SHARD,
            source_epoch: EPOCH,
            target: ShardId(4),
            target_epoch: EPOCH.next(),
        },
        Entry::CommitMove {
            id: MoveId(9),
            source_epoch: EPOCH,
            target_epoch: EPOCH.next(),
            by: node,
        },
        Entry::PatchCommon {
            kind: SharedStateKind::Users,
            version: 3,
            prefix: 10,
            suffix: 20,
            middle: b"new".to_vec(),
        },
        Entry::SetOpenSlot {
            by: member(1),
            slot: 7,
            open: Some(slotward_topology::OpenSlot::Migrating(ShardId(2))),
        },
        Entry::SetOpenSlot { by: member(1), slot: 7, open: None },
        Entry::ReportSafety { by: member(1), report: Default::default() },
        Entry::SeparateState,
        change_state(Deployment::Cluster, StateEdit::Replace(vec![1])),
        change_state(Deployment::Group(ShardId(2)), StateEdit::Restore(vec![2])),
        change_state(
            Deployment::Node(member(1).node),
            StateEdit::Patch { prefix: 1, suffix: 2, middle: vec![3] },
        ),
        Entry::Promote {
            shard: ShardId(1),
            epoch: EPOCH,
            to: member(2),
            basis: slotward_failover::PromotionBasis::FencedByMember { in_sync_version: 4 },
            cut: None,
        },
        Entry::CancelMove { id: MoveId(9) },
        Entry::Claim { group: "mymaster".into() },
        Entry::Release { group: "mymaster".into(), epoch: EPOCH },
        Entry::SetCommon { kind: SharedStateKind::Functions, version: 3, payload: vec![0, 255] },
        Entry::SetCommon { kind: SharedStateKind::Users, version: 4, payload: vec![] },
        Entry::SetCommon { kind: SharedStateKind::Settings, version: 0, payload: vec![1] },
        Entry::SetCommon { kind: SharedStateKind::Indexes, version: 1, payload: vec![2] },
    ] {
        assert_eq!(round_trip(wire::Entry::from(&entry)).try_into(), Ok(entry));
    }
}

#[test]
fn outcomes_round_trip() {
    let address = Rejected::UnknownAddress { host: "h".into(), port: 7 };
    for outcome in [
        Outcome::Applied,
        Outcome::Unknown,
        Outcome::Rejected(Rejected::StaleEpoch(EPOCH)),
        Outcome::Rejected(Rejected::StaleVersion(0)),
        Outcome::Rejected(Rejected::StaleIncarnation),
        Outcome::Rejected(Rejected::NotMaster),
        Outcome::Rejected(Rejected::NotInSync),
        Outcome::Rejected(Rejected::UnknownShard),
        Outcome::Rejected(Rejected::UnknownNode(id(1))),
        Outcome::Rejected(address),
        Outcome::Rejected(Rejected::SlotBusy(0)),
        Outcome::Rejected(Rejected::SlotUnassigned(9)),
        Outcome::Rejected(Rejected::Refused("because".into())),
        Outcome::Rejected(Rejected::SlotMoving(16_383)),
        Outcome::Rejected(Rejected::UnknownMove(MoveId(3))),
        Outcome::Rejected(Rejected::StaleCommon { kind: SharedStateKind::Users, version: 3 }),
    ] {
        assert_eq!(round_trip(wire::ProposeReply::from(&outcome)).try_into(), Ok(outcome));
    }
}

#[test]
fn node_messages_round_trip() {
    let history = ReplPosition { epoch: EPOCH, offset: ReplOffset(u64::MAX) };
    let heartbeat = |role, link, shard| {
        ToSentinel::Heartbeat(Heartbeat {
            from: member(1),
            seq: 1,
            shard,
            epoch: EPOCH,
            promised: EPOCH.next(),
            role,
            repl_id: ReplId::from_bytes([4; 20]),
            history,
            written: ReplOffset(7),
            link,
            lease: Millis(1000),
            serving: true,
            topology: 3,
            features: slotward_topology::Features::ALL,
            stale_failover: true,
            rollback_files: 2,
            indexing: true,
            disk: slotward_failover::DiskStatus::ReadOnly,
            ahead: false,
            sentinels: vec![SentinelId(3), SentinelId(u64::MAX)],
            last_topology: 8,
        })
    };
    let prepared = Prepared {
        from: member(2),
        shard: SHARD,
        epoch: EPOCH,
        history,
        master_gone: true,
        was_master: false,
    };
    let request =
        |to, mode| ToSentinel::Failover(FailoverRequest { shard: SHARD, epoch: EPOCH, to, mode });
    for message in [
        FromNode::Open(member(1)),
        FromNode::Protocol(heartbeat(NodeRole::Unassigned, LinkState::None, None)),
        FromNode::Protocol(heartbeat(NodeRole::Master, LinkState::Down, Some(ShardId(0)))),
        FromNode::Protocol(heartbeat(NodeRole::Replica, LinkState::Syncing, Some(SHARD))),
        FromNode::Protocol(heartbeat(NodeRole::Halted, LinkState::Up, Some(SHARD))),
        FromNode::Protocol(heartbeat(NodeRole::Halted, LinkState::Gone, Some(SHARD))),
        FromNode::Protocol(ToSentinel::Prepared(prepared)),
        FromNode::Protocol(request(None, FailoverMode::HandOver)),
        FromNode::Protocol(request(Some(id(2)), FailoverMode::Force)),
        FromNode::Protocol(request(Some(id(2)), FailoverMode::UnfencedTakeover)),
    ] {
        assert_eq!(round_trip(wire::NodeMessage::from(&message)).try_into(), Ok(message));
    }
}

#[test]
fn sentinel_messages_round_trip() {
    let ack = |lease| Ack {
        sentinel: SentinelId(8),
        voters: 3,
        members_version: 17,
        incarnation: Incarnation(2),
        seq: 9,
        lease,
        features: slotward_topology::Features::ALL,
        leader_topology: Some(9),
    };
    let health = |liveness| NodeHealth {
        liveness,
        offset: ReplOffset(1),
        loading: true,
        waiting: true,
        detached: true,
        empty: true,
    };
    let all = [Liveness::Online, Liveness::Suspected, Liveness::Failed];
    let all = (0u8..).zip(all).map(|(byte, liveness)| (id(byte), health(liveness)));
    let prepare = |catch_up| Prepare { shard: SHARD, epoch: EPOCH, catch_up };
    for message in [
        FromSentinel::Welcome(SentinelId(u64::MAX)),
        FromSentinel::Protocol(ToNode::Ack(ack(None))),
        FromSentinel::Protocol(ToNode::Ack(ack(Some(Epoch(0))))),
        FromSentinel::Protocol(ToNode::Topology(Arc::new(topology()))),
        FromSentinel::Protocol(ToNode::Topology(Arc::new(Topology::default()))),
        FromSentinel::Protocol(ToNode::Health(Arc::new(Health(all.collect())))),
        FromSentinel::Protocol(ToNode::Prepare(prepare(None))),
        FromSentinel::Protocol(ToNode::Prepare(prepare(Some(ReplOffset(0))))),
    ] {
        assert_eq!(round_trip(wire::SentinelMessage::from(&message)).try_into(), Ok(message));
    }
    let vote = Vote { shard: SHARD, epoch: EPOCH, ack_left: Millis(7), gone: true, hears: false };
    let mode = FailoverMode::Force;
    for message in [
        PeerMessage::Vote(vote),
        PeerMessage::Failover(FailoverRequest { shard: SHARD, epoch: EPOCH, to: None, mode }),
        PeerMessage::Revoke { shard: SHARD, epoch: EPOCH },
    ] {
        let envelope = wire::PeerEnvelope { from: 1, to: 2, message: Some(message.clone().into()) };
        assert_eq!(round_trip(envelope).message.unwrap().try_into(), Ok(message));
    }
}

#[test]
fn malformed_messages_are_rejected() {
    let mut wrong = wire::Topology::from(&topology());
    wrong.shards[0].slots.push(wire::SlotRange { first: 5, last: 16_384 });
    assert_eq!(Topology::try_from(wrong), Err(InvalidMessage::Invalid("a slot range")));
    let mut wrong = wire::Topology::from(&topology());
    wrong.nodes[0].member.as_mut().unwrap().node.pop();
    assert_eq!(Topology::try_from(wrong), Err(InvalidMessage::Invalid("a node's id")));
    let mut wrong = wire::Topology::from(&topology());
    wrong.timing = None;
    let missing = InvalidMessage::Missing("the topology's timing");
    assert_eq!(Topology::try_from(wrong), Err(missing));
    let empty = FromNode::try_from(wire::NodeMessage::default());
    assert_eq!(empty, Err(InvalidMessage::Missing("the message")));
    let mut wrong = wire::Topology::from(&topology());
    wrong.nodes[1].port = 70_000;
    assert_eq!(Topology::try_from(wrong), Err(InvalidMessage::Invalid("a port")));
}
