//! The model of the sentinels' Raft log: one totally ordered log with a changing leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use slotward_failover::{
    Entry, NodeEvent, Outcome, PromotionBasis, ProposalId, SentinelEvent, apply,
};
use slotward_topology::{ShardId, Timing, Topology};

use super::{Event, MS, Proc, Scheduled, World};

/// An in-flight proposal.
#[derive(Debug)]
pub(super) struct Proposal {
    from: Proc,
    run: u64,
    id: ProposalId,
    entry: Entry,
    /// The leader at the time of the proposal.
    leader: Proc,
}

pub(super) struct Group {
    pub(super) leader: Proc,
    /// The first `voters` sentinels are voters.
    pub(super) voters: usize,
    index: u64,
    /// Every committed topology, oldest first.
    versions: Vec<Arc<Topology>>,
    /// Per sentinel: the number of versions applied.
    applied: Vec<usize>,
    pub(super) promotions: Vec<(u64, ShardId, PromotionBasis)>,
}

impl Group {
    pub(super) fn new(timing: Timing, sentinels: usize, voters: usize) -> Group {
        let topology = Topology { timing, ..Topology::default() };
        Group {
            leader: 0,
            voters,
            index: 0,
            versions: vec![Arc::new(topology)],
            applied: vec![1; sentinels],
            promotions: Vec::new(),
        }
    }

    pub(super) fn latest_topology(&self) -> &Arc<Topology> {
        self.versions.last().expect("the initial topology exists")
    }

    /// Returns the topology that a sentinel recovers at startup: `behind` versions before the last
    /// one it applied.
    pub(super) fn recover_topology(&mut self, sentinel: Proc, behind: usize) -> Arc<Topology> {
        let applied = &mut self.applied[sentinel];
        *applied = applied.saturating_sub(behind).max(1);
        Arc::clone(&self.versions[*applied - 1])
    }
}

impl World {
    fn reaches_majority(&self, leader: Proc) -> bool {
        let reachable = self
            .sentinels()
            .filter(|&s| self.is_running(s) && (s == leader || self.net.is_connected(s, leader)))
            .count();
        self.is_running(leader) && reachable > self.plan.sentinels / 2
    }

    pub(super) fn elect(&mut self) {
        let has_majority = self.reaches_majority(self.group.leader);
        if has_majority && !self.random.chance(self.faults.leader_change) {
            return;
        }
        let eligible: BTreeSet<Proc> =
            self.sentinels().filter(|&s| self.reaches_majority(s)).collect();
        let others: Vec<Proc> =
            eligible.iter().copied().filter(|&s| s != self.group.leader).collect();
        if others.is_empty() {
            return;
        }
        self.group.leader = self.random.one_of(&others);
        self.trace_line(|world| format!("{} leads the group", world.name(world.group.leader)));
        for sentinel in self.sentinels() {
            if self.is_alive(sentinel) {
                let delay = 50 * MS + self.random.below(150 * MS);
                self.schedule_local(delay, sentinel, Event::Elected);
            }
        }
    }

    pub(super) fn propose(&mut self, from: Proc, id: ProposalId, entry: Entry) {
        let leader = self.group.leader;
        let reachable = from == leader || self.net.is_connected(from, leader);
        let not_leading = self.is_sentinel(from) && from != leader;
        let lost = self.random.chance(self.faults.loss);
        if !reachable || not_leading || lost || !self.reaches_majority(leader) {
            self.send_outcome(800 * MS, from, id, Outcome::Unknown);
            return;
        }
        let mut delay = 500 + self.random.below(self.faults.delay_max_us.max(MS) * 2);
        if self.random.chance(self.faults.long_delay) {
            delay += self.random.below(3000 * MS);
        }
        let run = self.procs[from].run;
        self.schedule(delay, Scheduled::Commit(Proposal { from, run, id, entry, leader }));
    }

    fn send_outcome(&mut self, delay: u64, to: Proc, id: ProposalId, outcome: Outcome) {
        let event = if self.is_sentinel(to) {
            Event::Sentinel(SentinelEvent::Proposed(id, outcome))
        } else {
            Event::Node(NodeEvent::Proposed(id, outcome))
        };
        self.schedule_local(delay, to, event);
    }

    pub(super) fn commit(&mut self, proposal: Proposal) {
        let Proposal { from, run, id, entry, leader } = proposal;
        let same_run = self.is_alive(from) && self.procs[from].run == run;
        // An entry appended by a former leader may survive or be lost.
        let lost = leader != self.group.leader && self.random.chance(500);
        if lost || !self.reaches_majority(self.group.leader) {
            if same_run {
                self.send_outcome(MS, from, id, Outcome::Unknown);
            }
            return;
        }
        self.group.index += 1;
        let mut topology = Topology::clone(self.group.latest_topology());
        let outcome = match apply(&mut topology, self.group.index, &entry) {
            Ok(_) => Outcome::Applied,
            Err(rejected) => Outcome::Rejected(rejected),
        };
        self.trace_line(|world| {
            format!("log {}: {}", world.group.index, describe_outcome(world, &entry, &outcome))
        });
        if outcome == Outcome::Applied && topology.version == self.group.index {
            self.checker.on_topology(self.group.latest_topology(), &topology);
            self.group.versions.push(Arc::new(topology));
            if let Entry::Promote { shard, basis, .. } = &entry {
                self.group.promotions.push((self.now, *shard, *basis));
                self.on_promoted(*shard, *basis);
            }
        }
        let is_outcome_known = !self.random.chance(self.faults.loss);
        if same_run {
            let outcome = if is_outcome_known { outcome } else { Outcome::Unknown };
            let delay = 50 + self.random.below(self.faults.delay_max_us.max(MS));
            self.send_outcome(delay, from, id, outcome);
        }
        self.catch_up_log(self.group.leader);
        for sentinel in self.sentinels() {
            if self.random.chance(700) {
                self.catch_up_log(sentinel);
            }
        }
    }

    fn on_promoted(&mut self, shard: ShardId, basis: PromotionBasis) {
        if basis == PromotionBasis::AllRestarted || basis.is_forced() {
            // No node that acknowledged writes is left.
            let name = &self.topology().shards[&shard].name;
            let shard_index = (0..self.plan.shards.len()).find(|&s| World::group_name(s) == *name);
            let shard_index = shard_index.expect("every shard was planned");
            self.checker.reset_guarantees(shard_index, self.now);
            self.abandon_ops(shard_index);
        }
    }

    /// Applies the next committed entry, or all of them, on a sentinel.
    pub(super) fn catch_up_log(&mut self, sentinel: Proc) {
        let applied_before = self.group.applied[sentinel];
        let committed = self.group.versions.len();
        let leader = self.group.leader;
        let reachable = sentinel == leader || self.net.is_connected(sentinel, leader);
        if applied_before == committed
            || !reachable
            || !self.is_running(sentinel)
            || !self.reaches_majority(leader)
        {
            return;
        }
        let all = sentinel == leader || self.random.chance(500);
        let applied = if all { committed } else { applied_before + 1 };
        self.group.applied[sentinel] = applied;
        let topology = Arc::clone(&self.group.versions[applied - 1]);
        self.step_sentinel(sentinel, SentinelEvent::Applied(topology));
    }

    /// Commits an entry immediately (for scenarios).
    pub(crate) fn append(&mut self, entry: &Entry) -> Outcome {
        self.group.index += 1;
        let mut topology = Topology::clone(self.group.latest_topology());
        let outcome = match apply(&mut topology, self.group.index, entry) {
            Ok(_) => Outcome::Applied,
            Err(rejected) => Outcome::Rejected(rejected),
        };
        self.trace_line(|world| {
            format!("log {}: {}", world.group.index, describe_outcome(world, entry, &outcome))
        });
        if topology.version == self.group.index {
            self.group.versions.push(Arc::new(topology));
        }
        outcome
    }

    /// Sets the number of voters. Sentinels learn of it with their next leader notification.
    pub(crate) fn set_voters(&mut self, voters: usize) {
        self.group.voters = voters;
    }

    /// Notifies a sentinel of the leader and the voters.
    pub(crate) fn notify_membership(&mut self, sentinel: Proc) {
        self.schedule_local(100, sentinel, Event::Elected);
    }

    /// The Raft leader.
    pub(crate) fn leader(&self) -> Proc {
        self.group.leader
    }
}

fn describe_outcome(world: &World, entry: &Entry, outcome: &Outcome) -> String {
    let text = world.describe_entry(entry);
    match outcome {
        Outcome::Applied => text,
        Outcome::Rejected(why) => format!("{text}: refused: {why}"),
        Outcome::Unknown => format!("{text}: unknown"),
    }
}
