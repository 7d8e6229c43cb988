//! Tests that apply sequences of log entries.

use super::*;
use crate::entry::Registration;
use slotward_topology::{ClientEndpoints, NodeKind};
use slotward_types::Incarnation;

fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 20])
}

fn member_at(number: u8, incarnation: u64) -> Member {
    Member { node: id(number), incarnation: Incarnation(incarnation) }
}

fn registration(number: u8, incarnation: u64, kind: NodeKind) -> Entry {
    Entry::Register(Registration {
        member: member_at(number, incarnation),
        host: "127.0.0.1".to_owned(),
        port: 7000 + u16::from(number),
        cport: 17000 + u16::from(number),
        tls_port: 0,
        kind,
        zone: String::new(),
        priority: 100,
        for_clients: ClientEndpoints::default(),
    })
}

fn ranges(start: u16, end: u16) -> SlotRanges {
    SlotRanges::try_from(vec![(start, end)]).unwrap()
}

struct Log(Topology, u64);

impl Log {
    fn new(nodes: u8) -> Self {
        let mut log = Log(Topology::default(), 0);
        for number in 1..=nodes {
            log.ok(registration(number, 1, NodeKind::Cluster));
        }
        log
    }

    fn apply(&mut self, entry: Entry) -> ApplyResult {
        self.1 += 1;
        let before = self.0.clone();
        let outcome = apply(&mut self.0, self.1, &entry);
        if outcome.is_err() {
            assert_eq!(self.0, before, "a refused entry left a trace: {entry:?}");
        }
        outcome
    }

    fn ok(&mut self, entry: Entry) -> Vec<Change> {
        let description = format!("{entry:?}");
        self.apply(entry).unwrap_or_else(|error| panic!("{description}: {error}"))
    }

    fn meet_all(&mut self) {
        let nodes: Vec<NodeId> = self.0.nodes.keys().copied().collect();
        for node in nodes {
            self.ok(Entry::Meet { by: node, host: "127.0.0.1".into(), port: 7001 });
        }
    }

    /// A served shard of three members, all in sync.
    fn shard_of_three() -> (Self, ShardId) {
        let mut log = Log::new(3);
        log.ok(Entry::AddSlots { node: member_at(1, 1), slots: SlotRanges::full() });
        log.meet_all();
        for number in [2, 3] {
            log.ok(Entry::Replicate { node: member_at(number, 1), master: id(1) });
        }
        let shard = *log.0.shards.keys().next().unwrap();
        log.ok(Entry::Serve { shard, epoch: Epoch(1), by: member_at(1, 1) });
        let members = BTreeSet::from([member_at(1, 1), member_at(2, 1), member_at(3, 1)]);
        let by = member_at(1, 1);
        log.ok(Entry::SetInSync { shard, epoch: Epoch(1), version: 1, by, members });
        (log, shard)
    }
}

#[test]
fn redis_cli_creates_a_cluster() {
    let mut log = Log::new(6);
    for (number, start, end) in [(1, 0, 5460), (2, 5461, 10922), (3, 10923, 16383)] {
        log.ok(Entry::AddSlots { node: member_at(number, 1), slots: ranges(start, end) });
    }
    for number in 1..=6 {
        let epoch = Epoch(u64::from(number));
        log.ok(Entry::SetConfigEpoch { node: member_at(number, 1), epoch });
    }
    assert_eq!(log.0.visible_to(Some(id(2))).len(), 1, "alone until it is met");
    log.meet_all();
    assert_eq!(log.0.visible_to(Some(id(2))).len(), 6);
    for (replica, master) in [(4, 1), (5, 2), (6, 3)] {
        log.ok(Entry::Replicate { node: member_at(replica, 1), master: id(master) });
    }
    let epochs: BTreeSet<Epoch> = log.0.shards.values().map(|shard| shard.epoch).collect();
    assert_eq!(epochs.len(), 3, "epochs come out distinct");
    let names: Vec<&str> = log.0.shards.values().map(|shard| shard.name.as_str()).collect();
    assert_eq!(names, ["shard-1", "shard-2", "shard-3"]);
    assert_eq!(log.0.slots_assigned(), 16_384);
    assert!(log.0.shards.values().all(|shard| shard.members.len() == 2));
}

#[test]
fn a_plain_group_forms_by_registering() {
    let mut log = Log(Topology::default(), 0);
    let plain = || NodeKind::Plain { group: "mymaster".to_owned() };
    for number in 1..=3 {
        log.ok(registration(number, 1, plain()));
    }
    let shard = log.0.shard_named("mymaster").unwrap();
    assert_eq!((shard.master, shard.members.len()), (member_at(1, 1), 3));
    assert_eq!(shard.in_sync.members, BTreeSet::from([member_at(1, 1)]));
    let other = registration(4, 1, NodeKind::Plain { group: String::new() });
    assert!(log.apply(other).is_err(), "a group needs a name");
}

#[test]
fn invalid_client_requests_are_rejected() {
    let (mut log, _) = Log::shard_of_three();
    let one = || ranges(0, 0);
    let table = [
        (
            "slots that have an owner",
            Entry::AddSlots { node: member_at(1, 1), slots: one() },
            "ERR Slot 0 is already busy",
        ),
        (
            "a replica takes no slots",
            Entry::AddSlots { node: member_at(2, 1), slots: one() },
            "ERR not the master of this shard",
        ),
        (
            "an unregistered incarnation",
            Entry::DelSlots { node: member_at(1, 2), slots: one() },
            "ERR this incarnation of the node is not registered",
        ),
        (
            "an owner of slots follows nobody",
            Entry::Replicate { node: member_at(1, 1), master: id(2) },
            "ERR I can only replicate a master, not a replica.",
        ),
        (
            "itself",
            Entry::Replicate { node: member_at(1, 1), master: id(1) },
            "ERR Can't replicate myself",
        ),
        ("its master", Entry::Forget { by: id(2), node: id(1) }, "ERR Can't forget my master!"),
        (
            "itself again",
            Entry::Forget { by: id(2), node: id(2) },
            "ERR I tried hard but I can't forget myself...",
        ),
        (
            "who never registered",
            Entry::Meet { by: id(1), host: "10.0.0.1".into(), port: 1 },
            "ERR No node at 10.0.0.1:1 has registered with the sentinels; start it with the same sentinels",
        ),
    ];
    for (why, entry, want) in table {
        assert_eq!(log.apply(entry).unwrap_err().to_string(), want, "{why}");
    }
}

#[test]
fn stale_promotions_are_rejected() {
    let promote = |shard, epoch, to, basis| {
        let cut = None;
        Entry::Promote { shard, epoch, to, basis, cut }
    };
    let (mut log, shard) = Log::shard_of_three();
    let unknown = promote(ShardId(9), Epoch(1), member_at(2, 1), PromotionBasis::RanOut);
    assert_eq!(log.apply(unknown), Err(Rejected::UnknownShard));
    log.ok(registration(3, 2, NodeKind::Cluster));
    for (why, epoch, to, basis, want) in [
        (
            "a stale epoch",
            0,
            member_at(2, 1),
            PromotionBasis::RanOut,
            Rejected::StaleEpoch(Epoch(1)),
        ),
        ("an earlier run", 1, member_at(3, 1), PromotionBasis::RanOut, Rejected::StaleIncarnation),
        ("a restarted member", 1, member_at(3, 2), PromotionBasis::Gone, Rejected::NotInSync),
        ("not the master", 1, member_at(2, 1), PromotionBasis::Confirmed, Rejected::NotInSync),
        (
            "a member has not restarted",
            1,
            member_at(3, 2),
            PromotionBasis::AllRestarted,
            Rejected::NotInSync,
        ),
        ("it has served", 1, member_at(2, 1), PromotionBasis::NeverServed, Rejected::NotInSync),
    ] {
        assert_eq!(log.apply(promote(shard, Epoch(epoch), to, basis)), Err(want), "{why}");
    }
    log.ok(promote(shard, Epoch(1), member_at(2, 1), PromotionBasis::Gone));
    let after = &log.0.shards[&shard];
    assert_eq!((after.epoch, after.master, after.waived), (Epoch(2), member_at(2, 1), true));
    assert!(after.in_sync.members.contains(&member_at(1, 1)), "the old master stays in the set");
    let again = promote(shard, Epoch(1), member_at(1, 1), PromotionBasis::Gone);
    assert_eq!(log.apply(again), Err(Rejected::StaleEpoch(Epoch(2))), "decided twice");
}

/// A promotion of `to`, with the data loss estimated from the old master's last heartbeat.
fn promote_with(shard: ShardId, epoch: u64, to: Member, taken: u64, end: u64) -> Entry {
    let cut = DivergencePoint { taken: ReplOffset(taken), end: ReplOffset(end), exact: false };
    Entry::Promote { shard, epoch: Epoch(epoch), to, basis: PromotionBasis::Gone, cut: Some(cut) }
}

#[test]
fn promotion_gets_highest_config_epoch() {
    let (mut log, shard) = Log::shard_of_three();
    log.ok(registration(4, 1, NodeKind::Cluster));
    log.ok(Entry::SetConfigEpoch { node: member_at(4, 1), epoch: Epoch(7) });
    log.ok(promote_with(shard, 1, member_at(2, 1), 1, 1));
    let promoted = &log.0.shards[&shard];
    assert_eq!((promoted.epoch, log.0.config_epoch(promoted)), (Epoch(2), Epoch(8)));
    log.ok(registration(5, 1, NodeKind::Cluster));
    let set_epoch = |epoch| Entry::SetConfigEpoch { node: member_at(5, 1), epoch: Epoch(epoch) };
    assert!(log.apply(set_epoch(8)).is_err(), "it is shown for another");
    log.ok(set_epoch(2));
}

#[test]
fn stopping_replica_leaves_in_sync_set() {
    let (mut log, shard) = Log::shard_of_three();
    let version = |log: &Log| log.0.shards[&shard].in_sync.version;
    let before = version(&log);
    assert!(log.apply(Entry::StepBack { node: member_at(1, 1) }).is_err(), "the master");
    let other_run = log.apply(Entry::StepBack { node: member_at(2, 7) });
    assert_eq!(other_run, Err(Rejected::StaleIncarnation));
    assert_eq!(log.ok(Entry::StepBack { node: member_at(2, 1) }), [Change::InSync(shard)]);
    assert_eq!(version(&log), before + 1);
    assert_eq!(log.ok(Entry::StepBack { node: member_at(2, 1) }), [], "it is out already");
    let to = member_at(2, 1);
    let promoted = log.apply(promote_with(shard, 1, to, 1, 1));
    assert_eq!(promoted, Err(Rejected::NotInSync));
}

#[test]
fn promotion_records_data_loss() {
    let (mut log, shard) = Log::shard_of_three();
    let (m, r) = (member_at(1, 1), member_at(2, 1));
    let report =
        |epoch, by, end| Entry::ReportEnd { shard, epoch: Epoch(epoch), by, end: ReplOffset(end) };
    log.ok(promote_with(shard, 1, r, 100, 120));
    for (why, entry, want) in [
        ("another node", report(2, r, 130), Rejected::NotMaster),
        ("another run", report(2, member_at(1, 2), 130), Rejected::NotMaster),
        (
            "no such shard",
            Entry::ReportEnd { shard: ShardId(9), epoch: Epoch(2), by: m, end: ReplOffset(1) },
            Rejected::UnknownShard,
        ),
    ] {
        assert_eq!(log.apply(entry), Err(want), "{why}");
    }
    assert!(log.apply(report(1, m, 130)).is_err(), "no master was deposed by that epoch");
    let cut = |log: &Log| log.0.shards[&shard].last_promotion().unwrap().cut;
    assert_eq!((cut(&log).lost_bytes(), cut(&log).exact), (20, false));
    let changed = log.ok(report(2, m, 135));
    assert_eq!(changed, [Change::Takeover { shard, epoch: Epoch(2) }]);
    assert_eq!((cut(&log).lost_bytes(), cut(&log).exact), (35, true));
    assert_eq!(log.ok(report(2, m, 150)), [], "it is known exactly already");
    // Confirming the same master loses no data.
    let basis = PromotionBasis::Confirmed;
    log.ok(Entry::Promote { shard, epoch: Epoch(2), to: r, basis, cut: None });
    assert_eq!(log.0.shards[&shard].takeovers.len(), 1);
}

#[test]
fn log_diverges_at_first_missed_promotion() {
    let (mut log, shard) = Log::shard_of_three();
    log.ok(promote_with(shard, 1, member_at(2, 1), 100, 120));
    log.ok(promote_with(shard, 2, member_at(1, 1), 90, 300));
    let shared =
        |epoch, offset| log.0.shards[&shard].common_offset(Epoch(epoch), ReplOffset(offset)).0;
    for (why, epoch, offset, want) in [
        ("the present master's", 3, 500, 500),
        ("of the epoch before", 2, 500, 90),
        ("less than was taken", 2, 80, 80),
        ("two takeovers ago", 1, 500, 90),
        ("nothing at all", 0, 500, 0),
    ] {
        assert_eq!(shared(epoch, offset), want, "{why}");
    }
}

#[test]
fn only_recent_promotion_records_are_kept() {
    let (mut log, shard) = Log::shard_of_three();
    for epoch in 1..=PROMOTIONS_MAX as u64 + 3 {
        let to = if epoch % 2 == 1 { member_at(2, 1) } else { member_at(1, 1) };
        log.ok(promote_with(shard, epoch, to, epoch, epoch));
    }
    let takeovers = &log.0.shards[&shard].takeovers;
    assert_eq!(takeovers.len(), PROMOTIONS_MAX);
    assert_eq!(takeovers[0].epoch, Epoch(5), "the oldest go first");
}

#[test]
fn full_restart_resets_in_sync_set() {
    let (mut log, shard) = Log::shard_of_three();
    for number in 1..=3 {
        log.ok(registration(number, 2, NodeKind::Cluster));
    }
    let to = member_at(3, 2);
    let basis = PromotionBasis::AllRestarted;
    log.ok(Entry::Promote { shard, epoch: Epoch(1), to, basis, cut: None });
    assert_eq!(log.0.shards[&shard].in_sync.members, BTreeSet::from([to]));
}

#[test]
fn in_sync_change_requires_master_and_current_version() {
    let (mut log, shard) = Log::shard_of_three();
    let set = |epoch, version, by, members: &[Member]| Entry::SetInSync {
        shard,
        epoch: Epoch(epoch),
        version,
        by,
        members: members.iter().copied().collect(),
    };
    let (m, r) = (member_at(1, 1), member_at(2, 1));
    for (why, entry, want) in [
        ("a replica", set(1, 2, r, &[m, r]), Rejected::NotMaster),
        ("an old version", set(1, 1, m, &[m]), Rejected::StaleVersion(2)),
        ("an old epoch", set(0, 2, m, &[m]), Rejected::StaleEpoch(Epoch(1))),
        ("an unknown incarnation", set(1, 2, m, &[m, member_at(2, 7)]), Rejected::StaleIncarnation),
    ] {
        assert_eq!(log.apply(entry), Err(want), "{why}");
    }
    assert!(log.apply(set(1, 2, m, &[r])).is_err(), "without the master");
    log.ok(set(1, 2, m, &[m, r]));
    log.ok(Entry::Forget { by: id(1), node: id(2) });
    assert_eq!(log.0.shards[&shard].in_sync.version, 4, "leaving raises the version");
    log.ok(Entry::Forget { by: id(3), node: id(2) });
}

#[test]
fn new_node_replaces_unjoined_node_at_same_address() {
    let mut log = Log::new(1);
    let Entry::Register(mut reregistration) = registration(9, 1, NodeKind::Cluster) else {
        panic!()
    };
    reregistration.port = 7001;
    let changes = log.ok(Entry::Register(reregistration));
    assert_eq!(changes, [Change::NodeForgotten(id(1)), Change::Node(id(9))]);
}
