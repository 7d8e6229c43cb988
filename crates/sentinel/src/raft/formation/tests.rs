//! Seeded simulation of group formation under message loss, delay, duplication, crashes, partitions
//! and disk loss.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

/// SplitMix64, the only source of randomness.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, count: usize) -> usize {
        (self.next() % count as u64) as usize
    }

    fn percent(&mut self, chance: u64) -> bool {
        self.next() % 100 < chance
    }
}

fn member(host: usize, disk: u8) -> Member {
    Member {
        id: format!("{:02x}{disk:02x}{}", host + 1, "0".repeat(36)),
        resp: format!("h{host}:1"),
        grpc: format!("h{host}:2"),
    }
}

/// A sentinel's host. A crash loses memory but keeps the ledger. After disk loss, the sentinel
/// returns with a new id.
struct Host {
    member: Member,
    disks: u8,
    disk: Ledger,
    running: Option<Formation>,
}

impl Host {
    fn new(index: usize) -> Host {
        Host { member: member(index, 0), disks: 0, disk: Ledger::default(), running: None }
    }

    fn start(&mut self) {
        let id = super::super::raft_id(&self.member);
        self.running = Some(Formation::new(id, self.disk.clone()));
    }
}

#[derive(Debug, Clone)]
enum Body {
    Ask(PaxosRequest),
    Answer(PaxosReply),
}

#[derive(Debug, Clone)]
struct Message {
    from: Member,
    to: usize,
    /// The recipient's id. A new id on the same host rejects the message.
    id: RaftId,
    from_host: usize,
    body: Body,
}

struct World {
    random: Random,
    hosts: Vec<Host>,
    wire: Vec<Message>,
    cuts: BTreeSet<(usize, usize)>,
    needed: usize,
    lossy: bool,
    lose_disks: bool,
    /// Every plan that any sentinel considered chosen.
    decided: BTreeMap<GroupId, Plan>,
}

impl World {
    fn new(seed: u64, hosts: usize, lose_disks: bool) -> World {
        World {
            random: Random(seed),
            hosts: (0..hosts).map(Host::new).collect(),
            wire: Vec::new(),
            cuts: BTreeSet::new(),
            needed: hosts / 2 + 1,
            lossy: true,
            lose_disks,
            decided: BTreeMap::new(),
        }
    }

    fn send(&mut self, from: usize, to: usize, body: Body) {
        let (sender, receiver) = (self.hosts[from].member.clone(), &self.hosts[to].member);
        let id = super::super::raft_id(receiver);
        let message = Message { from: sender, to, id, from_host: from, body };
        if self.lossy && self.random.percent(5) {
            self.wire.push(message.clone());
        }
        self.wire.push(message);
    }

    fn send_all(&mut self, from: usize, request: &PaxosRequest) {
        for to in (0..self.hosts.len()).filter(|to| *to != from) {
            self.send(from, to, Body::Ask(request.clone()));
        }
    }

    /// Persists the ledger, or crashes first, in which case nothing is sent.
    fn persist(&mut self, host: usize) -> bool {
        if self.lossy && self.random.percent(2) {
            self.hosts[host].running = None;
            return false;
        }
        let formation = self.hosts[host].running.as_ref().expect("it runs");
        let ledger = formation.ledger().clone();
        if let Some(plan) = &ledger.plan {
            self.decided.insert(plan.group, plan.clone());
        }
        self.hosts[host].disk = ledger;
        if self.lossy && self.random.percent(2) {
            self.hosts[host].running = None;
            return false;
        }
        true
    }

    fn deliver(&mut self, message: Message) {
        let host = &mut self.hosts[message.to];
        if super::super::raft_id(&host.member) != message.id {
            return;
        }
        let Some(formation) = host.running.as_mut() else { return };
        match message.body {
            Body::Ask(request) => {
                let answer = formation.on_request(request);
                if self.persist(message.to) {
                    self.send(message.to, message.from_host, Body::Answer(answer));
                }
            }
            Body::Answer(answer) => {
                let next = formation.on_reply(super::super::raft_id(&message.from), answer);
                if self.persist(message.to)
                    && let Some(request) = next
                {
                    self.send_all(message.to, &request);
                }
            }
        }
    }

    fn attempt(&mut self, host: usize) {
        let group = GroupId(u128::from(self.random.next()));
        // The recently seen peers: possibly incomplete, possibly with stale ids.
        let mut others: Vec<usize> = (0..self.hosts.len()).filter(|other| *other != host).collect();
        while others.len() + 1 > self.needed && self.random.percent(30) {
            others.swap_remove(self.random.below(others.len()));
        }
        let members = others.iter().chain([&host]).map(|at| self.hosts[*at].member.clone());
        let members = members.map(|m| (super::super::raft_id(&m), m)).collect();
        let Some(formation) = self.hosts[host].running.as_mut() else { return };
        if let Some(request) = formation.begin(self.needed, Plan { group, members })
            && self.persist(host)
        {
            self.send_all(host, &request);
        }
    }

    fn step(&mut self) {
        let count = self.hosts.len();
        let (host, other) = (self.random.below(count), self.random.below(count));
        match self.random.below(100) {
            0..60 if !self.wire.is_empty() => {
                let index = self.random.below(self.wire.len());
                let message = self.wire.swap_remove(index);
                let cut = self.cuts.contains(&(message.from_host, message.to));
                if !(self.lossy && (cut || self.random.percent(10))) {
                    self.deliver(message);
                }
            }
            // After healing, sentinels wait for replies before retrying.
            60..70 if self.lossy || self.wire.is_empty() => self.attempt(host),
            70..80 if self.hosts[host].running.is_none() => self.hosts[host].start(),
            80..82 if self.lossy => self.hosts[host].running = None,
            82..84 if self.lossy => drop(self.cuts.insert((host, other))),
            84..88 => drop(self.cuts.remove(&(host, other))),
            88 if self.lossy && self.lose_disks && self.random.percent(20) => {
                let lost = &mut self.hosts[host];
                lost.running = None;
                lost.disk = Ledger::default();
                lost.disks += 1;
                lost.member = member(host, lost.disks);
            }
            _ => {}
        }
    }

    /// Counts the groups that could elect a leader: a majority of their initial members belong to
    /// them, with their original disks.
    fn viable_groups(&self) -> usize {
        let belongs = |id: RaftId, group| {
            let found = self.hosts.iter().find(|host| super::super::raft_id(&host.member) == id);
            found.is_some_and(|host| host.disk.group == Some(group))
        };
        let works = |plan: &&Plan| {
            let own = plan.members.keys().filter(|id| belongs(**id, plan.group)).count();
            own > plan.members.len() / 2
        };
        self.decided.values().filter(works).count()
    }

    fn heal(&mut self) {
        self.lossy = false;
        self.cuts.clear();
        self.hosts.iter_mut().filter(|host| host.running.is_none()).for_each(Host::start);
    }
}

#[test]
fn exactly_one_group_is_eventually_decided() {
    let mut contested = 0;
    for seed in 0..3000 {
        let hosts = [2, 3, 3, 3, 5][(seed % 5) as usize];
        let mut world = World::new(seed, hosts, false);
        for _ in 0..400 {
            world.step();
            assert!(world.decided.len() <= 1, "seed {seed}: {:?}", world.decided);
        }
        contested += usize::from(world.decided.is_empty());
        world.heal();
        for _ in 0..20_000 {
            world.step();
            if world.hosts.iter().all(|host| host.disk.group.is_some()) {
                break;
            }
        }
        assert_eq!(world.decided.len(), 1, "seed {seed}");
        let group = *world.decided.keys().next().unwrap();
        for host in &world.hosts {
            assert_eq!(host.disk.group, Some(group), "seed {seed}: {}", host.member.resp);
        }
        let members = world.decided[&group].members.len();
        assert!(members >= world.needed, "seed {seed}: {members} members");
    }
    assert!(contested > 10, "faults were frequent enough to matter: {contested}");
}

#[test]
fn only_one_group_can_elect_a_leader_after_disk_loss() {
    let (mut lost, mut several) = (0, 0);
    for seed in 0..3000 {
        let mut world = World::new(seed, 3, true);
        for _ in 0..600 {
            world.step();
        }
        lost += world.hosts.iter().map(|host| usize::from(host.disks)).sum::<usize>();
        several += usize::from(world.decided.len() > 1);
        // Disk loss during formation may cause a second plan to be chosen, as it would fork a Raft
        // log. But a sentinel belongs to one group, and three hosts hold only one majority.
        assert!(world.viable_groups() <= 1, "seed {seed}: {:?}", world.decided);
    }
    assert!(lost > 300, "{lost} disks were lost");
    assert!(several > 0, "the case occurred");
}

#[test]
fn a_minority_quorum_can_form_two_groups() {
    let two = (0..200).any(|seed| {
        let mut world = World::new(seed, 4, false);
        world.needed = 2;
        (0..400).for_each(|_| world.step());
        world.decided.len() > 1
    });
    assert!(two, "a quorum of half is too small, and the simulation sees it");
}

#[test]
fn a_late_sentinel_joins_only_the_decided_group() {
    let [a, b, c] = [0, 1, 2].map(|host| member(host, 0));
    let [ida, idb, idc] = [&a, &b, &c].map(super::super::raft_id);
    let wish = |group, of: &[(RaftId, &Member)]| {
        let members = of.iter().map(|(id, member)| (*id, (*member).clone())).collect();
        Plan { group: GroupId(group), members }
    };
    let [mut at_a, mut at_b, mut at_c] =
        [ida, idb, idc].map(|id| Formation::new(id, Ledger::default()));
    let prepare = at_a.begin(2, wish(7, &[(ida, &a), (idb, &b)])).unwrap();
    let accept = at_a.on_reply(idb, at_b.on_request(prepare)).unwrap();
    let decided = at_a.on_reply(idb, at_b.on_request(accept)).unwrap();
    assert_eq!(at_a.group(), Some(GroupId(7)));
    assert_eq!(at_b.group(), None, "it has accepted, and not heard yet that this was decisive");
    // The proposer crashes before announcing the decision. A third sentinel retries with the
    // acceptor.
    let prepare = at_c.begin(2, wish(8, &[(idb, &b), (idc, &c)])).unwrap();
    let accept = at_c.on_reply(idb, at_b.on_request(prepare)).unwrap();
    at_c.on_reply(idb, at_b.on_request(accept));
    assert_eq!(at_c.group(), Some(GroupId(7)), "not a group of its own");
    assert_eq!(at_c.plan(), None, "it is not among the first members: it has to join");
    assert!(!at_c.bind_to_group(GroupId(9), None), "one group for life");
    assert!(matches!(at_b.on_request(decided), PaxosReply::Formed(GroupId(7), Some(_))));
    assert!(at_b.begin(2, wish(10, &[(idb, &b)])).is_none());
}

#[test]
fn invalid_plans_are_rejected() {
    let a = member(0, 0);
    let id = super::super::raft_id(&a);
    let plan = |members: &[(RaftId, Member)]| Plan {
        group: GroupId(1),
        members: members.iter().cloned().collect(),
    };
    assert!(plan(&[(id, a.clone())]).is_valid());
    assert!(!plan(&[]).is_valid(), "no members");
    assert!(!plan(&[(id + 1, a.clone())]).is_valid(), "another's number");
    let bad = Member { id: "x".into(), ..a.clone() };
    assert!(!PaxosRequest::Decided(plan(&[(id, bad.clone())])).is_valid(), "no id");
    assert!(!PaxosReply::Formed(GroupId(1), Some(plan(&[(id, bad)]))).is_valid());
    // A plan with a different group name is ignored without a panic.
    let mut formation = Formation::new(id, Ledger::default());
    formation.on_reply(5, PaxosReply::Formed(GroupId(2), Some(plan(&[(id, a)]))));
    assert_eq!((formation.group(), formation.plan()), (Some(GroupId(2)), None));
}
