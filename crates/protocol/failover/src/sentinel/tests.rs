//! Tests of a single sentinel. The simulator (`crates/dev/sim`) covers groups.

use std::ops::Range;

use slotward_topology::{ClientEndpoints, Features, Member, NodeKind, SlotRanges, Topology};
use slotward_types::{Incarnation, Millis, NodeId, ReplId, ReplOffset};

use super::*;
use crate::entry::{Entry, Registration};
use crate::message::{DiskStatus, Heartbeat, LinkState, NodeRole, ReplPosition};
use crate::state::apply;

/// A topology with one master that never sends a heartbeat.
fn topology() -> Topology {
    let master = Member { node: NodeId::from_bytes([1; 20]), incarnation: Incarnation(1) };
    let registration = Registration {
        member: master,
        host: "127.0.0.1".to_owned(),
        port: 7001,
        cport: 17001,
        tls_port: 0,
        kind: NodeKind::Cluster,
        zone: String::new(),
        priority: 100,
        for_clients: ClientEndpoints::default(),
    };
    let mut topology = Topology::default();
    let entries = [
        Entry::Register(registration),
        Entry::AddSlots { node: master, slots: SlotRanges::full() },
    ];
    for (index, entry) in (1..).zip(entries) {
        apply(&mut topology, index, &entry).unwrap();
    }
    topology
}

fn sentinel(id: u64) -> SentinelMachine {
    let config = SentinelConfig {
        id: SentinelId(id),
        topology: Arc::new(topology()),
        revoked: Revocations::new(),
        master_offsets: MasterOffsets::new(),
        log_end: 0,
    };
    SentinelMachine::new(Millis(1), config)
}

/// Counts the votes that the sentinel sends during `period`, in a group of these voters.
fn votes(machine: &mut SentinelMachine, voters: [u64; 3], period: Range<u64>) -> usize {
    let voters = voters.map(SentinelId).into();
    let mut events = vec![SentinelEvent::Leader { leader: Some(SentinelId(1)), voters }];
    let mut count = 0;
    for now in period.step_by(25) {
        events.push(SentinelEvent::Tick);
        while let Some(event) = events.pop() {
            let mut effects = Vec::new();
            machine.step(Millis(now), event, &mut effects);
            for effect in effects {
                match effect {
                    SentinelEffect::Persist(id, _) => events.push(SentinelEvent::Persisted(id)),
                    SentinelEffect::ToPeer(_, PeerMessage::Vote(_)) => count += 1,
                    _ => {}
                }
            }
        }
    }
    count
}

#[test]
fn non_voter_sends_no_votes() {
    assert!(votes(&mut sentinel(2), [1, 2, 3], 1..10_000) > 100, "twice a heartbeat or so");
    assert_eq!(votes(&mut sentinel(9), [1, 2, 3], 1..10_000), 0);
}

#[test]
fn new_voter_gives_a_master_time_to_connect() {
    let mut machine = sentinel(9);
    let timeout = 10_000 + machine.topology().timing.down_after.0;
    // The master connected while this sentinel was a voter before, and no probe has reached it.
    let master = machine.topology().shards.values().next().unwrap().master;
    let stream = StreamId(1);
    for event in [SentinelEvent::StreamOpened(stream, master), SentinelEvent::StreamClosed(stream)]
    {
        machine.step(Millis(1), event, &mut Vec::new());
    }
    votes(&mut machine, [1, 2, 3], 1..10_000);
    assert_eq!(votes(&mut machine, [1, 2, 9], 10_000..timeout), 0);
    assert!(votes(&mut machine, [1, 2, 9], timeout..timeout + 100) > 0);
}

/// Sends a heartbeat from the topology's only node. Returns whether it is acknowledged.
fn heartbeat(machine: &mut SentinelMachine, now: u64, role: NodeRole, seq: u64) -> bool {
    let shard = machine.topology().shards.values().next().unwrap();
    let beat = Heartbeat {
        from: shard.master,
        seq,
        shard: Some(shard.id),
        epoch: shard.epoch,
        promised: shard.epoch,
        role,
        repl_id: ReplId::from_bytes([9; 20]),
        history: ReplPosition { epoch: shard.epoch, offset: ReplOffset(seq) },
        written: ReplOffset(seq),
        link: LinkState::None,
        lease: Millis(1000),
        serving: role == NodeRole::Master,
        topology: machine.topology().version,
        features: Features::ALL,
        stale_failover: false,
        rollback_files: 0,
        indexing: false,
        ahead: false,
        sentinels: Vec::new(),
        last_topology: 0,
        disk: DiskStatus::Healthy,
    };
    let mut effects = Vec::new();
    let event = SentinelEvent::FromNode(StreamId(1), ToSentinel::Heartbeat(beat));
    machine.step(Millis(now), event, &mut effects);
    effects.iter().any(|effect| matches!(effect, SentinelEffect::ToNode(_, ToNode::Ack(_))))
}

fn connected_sentinel() -> SentinelMachine {
    let mut machine = sentinel(2);
    let master = machine.topology().shards.values().next().unwrap().master;
    machine.step(Millis(1), SentinelEvent::StreamOpened(StreamId(1), master), &mut Vec::new());
    votes(&mut machine, [1, 2, 3], 1..2);
    machine
}

#[test]
fn a_sentinel_is_steady_only_while_nothing_is_pending() {
    let mut machine = connected_sentinel();
    heartbeat(&mut machine, 100, NodeRole::Master, 1);
    heartbeat(&mut machine, 101, NodeRole::Master, 2);
    assert!(machine.is_steady());
    heartbeat(&mut machine, 102, NodeRole::Halted, 3);
    assert!(!machine.is_steady(), "the change is batched, and not evaluated yet");
    machine.step(Millis(125), SentinelEvent::Tick, &mut Vec::new());
    assert!(machine.is_steady());
    assert_eq!(machine.next_timeout(), Millis(102) + machine.topology().timing.down_after);
}

#[test]
fn only_a_replica_without_news_goes_unanswered() {
    let mut machine = connected_sentinel();
    let mut acknowledged = |role, seqs: Range<u64>| -> Vec<u64> {
        seqs.filter(|seq| heartbeat(&mut machine, seq * 100, role, *seq)).collect()
    };
    assert_eq!(acknowledged(NodeRole::Replica, 1..8), [1, 3, 6]);
    assert_eq!(acknowledged(NodeRole::Master, 8..12), [8, 9, 10, 11]);
}
