//! Advances the simulated sentinels, carries their messages, and makes proposals.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use slotward_commands::Random;
use slotward_failover::Entry;

use super::checks::Checks;
use super::disk::Plant;
use super::network::{Message, Network, refuse};
use super::sentinel::{Sentinel, Slot};
use crate::raft::{RaftId, raft_id};

const STEP_MS: u64 = 5;
/// Each round changes the membership, injects faults, and waits for the group to recover.
const ROUNDS: u32 = 3;
const FAULTS_MS: u64 = 2500;
/// The longest election backoff is half a minute.
const RECOVERY_MS_MAX: u64 = 120_000;
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Names sort by time.
fn proposal_name(now_ms: u64, slot: Slot) -> String {
    format!("{now_ms:07}-{slot}")
}

pub(super) struct World {
    pub(super) random: Random,
    pub(super) now_ms: u64,
    pub(super) sentinels: BTreeMap<Slot, Sentinel>,
    pub(super) network: Network,
    /// Sentinels that are gone for good, and that the leader is asked to remove.
    pub(super) departed: BTreeSet<RaftId>,
    pub(super) plant: Plant,
    snapshot_every: u64,
    checks: Arc<Mutex<Checks>>,
    trace: DefaultHasher,
}

impl World {
    pub(super) fn new(seed: u64, plant: Plant) -> World {
        let mut random = Random::new(seed);
        let mut network = Network::default();
        // One group in five spans an ocean, and needs stretched timeouts.
        network.latency_ms = if random.below(5) == 0 { 40 + random.below(110) } else { 0 };
        World {
            sentinels: (0..3).map(|slot| (slot, Sentinel::new(plant, &mut random))).collect(),
            snapshot_every: 4 + random.below(40),
            random,
            now_ms: 0,
            network,
            departed: BTreeSet::new(),
            plant,
            checks: Arc::default(),
            trace: DefaultHasher::new(),
        }
    }

    /// Returns a hash of all events.
    ///
    /// # Panics
    /// On a violation.
    pub(super) fn run(mut self) -> u64 {
        for round in 0..ROUNDS {
            // In one run of three, the faults hit a group that is still forming.
            if round > 0 || self.random.below(3) > 0 {
                self.recover();
                self.change_membership();
            }
            for _ in 0..FAULTS_MS / STEP_MS {
                if self.happens_every(300) {
                    self.inject_fault();
                }
                self.step();
            }
        }
        self.recover();
        self.sentinels.values_mut().for_each(Sentinel::kill);
        self.trace.finish()
    }

    fn happens_every(&mut self, interval_ms: u64) -> bool {
        self.random.below(interval_ms) < STEP_MS
    }

    fn recover(&mut self) {
        self.heal();
        self.wait_for_progress(World::has_expected_members);
    }

    /// Waits until `is_done`, and until all running sentinels have applied a new proposal.
    pub(super) fn wait_for_progress(&mut self, is_done: impl Fn(&World) -> bool) {
        let deadline = self.now_ms + RECOVERY_MS_MAX;
        let now = proposal_name(self.now_ms + STEP_MS, 0);
        let has_progressed = |sentinel: &Sentinel| {
            let topology = sentinel.group().map(|group| group.inner.machine.topology());
            topology.is_some_and(|topology| topology.unmanaged.claimed.last() > Some(&now))
        };
        while !is_done(self) || !self.running().all(has_progressed) {
            assert!(
                self.now_ms < deadline,
                "violation: the group does not recover\n{}",
                self.describe()
            );
            (0..10).for_each(|_| self.step());
        }
    }

    fn running(&self) -> impl Iterator<Item = &Sentinel> {
        self.sentinels.values().filter(|sentinel| sentinel.is_running())
    }

    /// Whether every sentinel runs, and has applied a membership of exactly these sentinels.
    fn has_expected_members(&self) -> bool {
        let all = || self.sentinels.values();
        let members: BTreeMap<_, _> = all().map(|it| (raft_id(&it.member), &it.member)).collect();
        let voters = all().filter(|it| !it.is_retired).map(|it| raft_id(&it.member)).collect();
        let voters: [BTreeSet<RaftId>; 1] = [voters];
        all().all(|sentinel| {
            sentinel.group().is_some_and(|group| {
                let applied = group.inner.machine.membership();
                let membership = applied.membership();
                membership.get_joint_config()[..] == voters
                    && membership.nodes().eq(members.iter().map(|(id, member)| (id, *member)))
            })
        })
    }

    fn describe(&self) -> String {
        let lines = self.sentinels.iter().map(|(slot, sentinel)| {
            let state = sentinel.group().map(|group| (group.applied_index(), group.status()));
            format!("{slot} {}: {state:?}\n", raft_id(&sentinel.member))
        });
        lines.collect()
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        while let Some((from, message)) = self.network.receive(self.now_ms) {
            self.deliver(from, message);
        }
        for slot in self.sentinels.keys().copied().collect::<Vec<_>>() {
            self.give_turn(slot);
        }
        if let Some(violation) = &self.checks.lock().unwrap().violation {
            panic!("violation at {} ms: {violation}", self.now_ms);
        }
    }

    fn give_turn(&mut self, slot: Slot) {
        let _span = tracing::info_span!("sentinel", slot, ms = self.now_ms).entered();
        let is_suspended = self.now_ms < self.sentinels[&slot].resumes_at_ms;
        if !is_suspended && !self.sentinels[&slot].is_running() {
            let seeds = self.sentinels.values().map(|it| it.member.grpc.clone()).collect();
            let sentinel = self.sentinels.get_mut(&slot).unwrap();
            sentinel.start(seeds, self.snapshot_every, &self.checks);
        }
        self.observe(slot);
        let sentinel = self.sentinels.get_mut(&slot).unwrap();
        sentinel.advance(Duration::from_millis(STEP_MS), is_suspended);
        let sent = std::mem::take(&mut *sentinel.hardware.outbox.lock().unwrap());
        if sentinel.hardware.disk.lock().unwrap().has_killed {
            return sentinel.kill();
        }
        assert!(!sentinel.has_failed(), "violation at {} ms: sentinel {slot} stops", self.now_ms);
        for message in sent {
            self.network.send(self.now_ms, slot, message, &mut self.random);
        }
    }

    /// Checks a sentinel's status, and gives work to a leader, even to an outdated one.
    fn observe(&mut self, slot: Slot) {
        let (proposes, removes) = (self.happens_every(120), self.happens_every(500));
        let sentinel = &self.sentinels[&slot];
        let Some(group) = sentinel.group() else { return };
        group.set_retired(sentinel.is_retired);
        let (is_leader, term) = {
            let status = group.inner.status.borrow();
            (status.is_leader, status.term)
        };
        (term, group.applied_index()).hash(&mut self.trace);
        group.name().into_iter().for_each(|name| self.checks.lock().unwrap().on_group(name));
        if !is_leader {
            return;
        }
        self.checks.lock().unwrap().on_leader(term, group.raft_id());
        if proposes {
            let (name, checks) = (proposal_name(self.now_ms, slot), self.checks.clone());
            sentinel.spawn(|group| async move {
                let result =
                    group.propose(Entry::Claim { group: name.clone() }, PROPOSAL_TIMEOUT).await;
                checks.lock().unwrap().on_result(name, result);
            });
        }
        if removes && group.status().members.keys().any(|id| self.departed.contains(id)) {
            let departed = self.departed.clone();
            sentinel.spawn(|group| async move {
                let _retried =
                    tokio::time::timeout(PROPOSAL_TIMEOUT, group.remove_members(departed)).await;
            });
        }
    }

    fn deliver(&mut self, from: Slot, message: Message) {
        match message {
            Message::Response { to, response, caller } => {
                (self.now_ms, from, to).hash(&mut self.trace);
                if !self.network.is_cut(from, to) {
                    let _abandoned = caller.send(Ok(response));
                }
            }
            Message::Request { address, request, caller } => {
                (self.now_ms, from, &address, request.uri().path()).hash(&mut self.trace);
                let found = self.sentinels.iter().find(|(_, it)| it.member.grpc == address);
                let Some((&to, sentinel)) = found.filter(|(_, it)| !it.is_off) else { return };
                match self.network.is_cut(from, to) {
                    true if self.network.conditions.rejects => refuse(caller),
                    true => {}
                    false if sentinel.group().is_none() => refuse(caller),
                    false => sentinel.handle(from, request, caller),
                }
            }
        }
    }
}
