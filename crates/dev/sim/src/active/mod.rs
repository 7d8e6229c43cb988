//! Active-active replication of one slot in two to five regions.
//!
//! Regions join a founder that has data, and write from their first moment. Links stall and break,
//! keys expire and are evicted, masters fail over, slots move, shards restart from old files or none,
//! clocks are wrong, and regions are removed and join again.
//!
//! Each merge is compared with the specification. At the end, all regions must
//! have identical data and no records.

mod bitmap;
mod clients;
mod commands;
mod data;
mod links;
mod members;
mod order;
mod repairs;
mod shard;
mod spec;
mod standby;

use std::rc::Rc;

use slotward_crdt::{CLOCK_SKEW_MS_MAX, Kind, Note, Pruning, RegionId, Timestamp};
use slotward_types::UnixMillis;

use self::bitmap::{BitWrite, Usage};
use self::links::Link;
use self::members::{Seat, regions};
use self::shard::{SLOT, Shard, slots};
use self::spec::Write;
use crate::Random;

/// How far the clocks of healthy nodes differ, in milliseconds.
const SKEW_MAX: u64 = 120;
/// The error of a wrong clock.
const WRONG_CLOCK_MS: i64 = 20 * CLOCK_SKEW_MS_MAX;
const KINDS: [Kind; 8] = [
    Kind::String,
    Kind::Set,
    Kind::SortedSet,
    Kind::SortedSet,
    Kind::Hash,
    Kind::Json,
    Kind::List,
    Kind::Stream,
];
/// The steps without faults in which the regions must converge.
const QUIET_STEPS_MAX: u64 = 3000;

/// What has happened in some runs.
#[derive(Debug, Default)]
pub struct Report {
    commands: u64,
    commands_in_recovery: u64,
    merges: u64,
    copies: u64,
    restorations: u64,
    failovers: u64,
    moves: u64,
    losses: u64,
    removals: u64,
    joins: u64,
}

/// What a run consists of. Rates are per mille and step.
struct Plan {
    steps: u64,
    /// Whether only the founder has clients.
    is_standby: bool,
    /// Whether every key has a TTL, as with sessions or rate limiters.
    always_ttl: bool,
    /// The types of new keys.
    kinds: Vec<Kind>,
    bitmap: Usage,
    commands_per_deletion: u64,
    commands: u64,
    evictions: u64,
    prunings: u64,
    failovers: u64,
    moves: u64,
    losses: u64,
    membership_changes: u64,
}

struct World {
    random: Random,
    plan: Plan,
    now: i64,
    seats: Vec<Seat>,
    shards: Vec<Shard>,
    links: Vec<Link>,
    /// Sources and targets between which nothing arrives.
    cuts: Vec<(usize, usize)>,
    wrong_clock: Option<usize>,
    writes: Vec<Write>,
    bit_writes: Vec<BitWrite>,
}

/// Runs one seed.
///
/// # Errors
///
/// The first violation.
pub fn run(seed: u64, report: &mut Report) -> Result<(), String> {
    let outcome = order::run(seed).and_then(|()| World::new(seed).run(report));
    outcome.map_err(|violation| format!("seed {seed}: {violation}"))
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = Random::new(seed);
        let mut seats = vec![Seat::Live(0); random.one_of(&[2, 2, 3, 3, 3, 4])];
        seats.extend(random.chance(400).then_some(Seat::Vacant));
        // One draw less would change the runs whose seeds are known to find the rarest bugs.
        let is_standby = random.chance(800) && random.chance(250);
        let mut plan = Plan {
            steps: 200 + random.below(500),
            is_standby,
            always_ttl: random.chance(300),
            kinds: (0..=random.below(4)).map(|_| random.one_of(&KINDS)).collect(),
            bitmap: Usage::None,
            commands_per_deletion: random.one_of(&[12, 12, 60]),
            commands: 30 + random.below(350),
            evictions: random.one_of(&[0, 0, 10, 50]),
            prunings: [0, 0, 0, 20, 200][(seed % 5) as usize],
            failovers: random.one_of(&[0, 4, 15]),
            moves: random.one_of(&[0, 0, 30]),
            losses: if is_standby { 0 } else { random.one_of(&[0, 0, 6, 25]) },
            membership_changes: if is_standby { 0 } else { random.one_of(&[0, 6, 25]) },
        };
        // Without a random number, so that the other runs do not depend on it.
        if seed % 4 == 3 {
            plan.bitmap = Usage::of(seed / 4, plan.losses > 0);
        }
        World {
            wrong_clock: (plan.losses + plan.membership_changes == 0 && random.chance(30))
                .then_some(0),
            random,
            plan,
            now: 1000,
            shards: RegionId::all()
                .take(seats.len())
                .map(|id| Shard::new(id, seats.clone()))
                .collect(),
            seats,
            links: Vec::new(),
            cuts: Vec::new(),
            writes: Vec::new(),
            bit_writes: Vec::new(),
        }
    }

    fn time_in(&self, region: usize) -> UnixMillis {
        let error = if self.wrong_clock == Some(region) { WRONG_CLOCK_MS } else { 0 };
        UnixMillis(self.now + self.shards[region].skew + error)
    }

    fn any_member(&mut self) -> usize {
        self.random.one_of(&regions(&self.seats, |seat| seat != Seat::Vacant)).index()
    }

    fn run(&mut self, report: &mut Report) -> Result<(), String> {
        for _ in 0..self.random.below(8) {
            self.run_command(RegionId::FOUNDER.index());
        }
        for region in 0..self.shards.len() {
            self.change_master(region, self.shards[region].end(), true);
            self.shards[region].saved = self.shards[region].replicated;
        }
        for _ in 0..self.plan.steps {
            if self.random.chance(self.plan.evictions) {
                let region = self.any_member();
                self.evict(region);
            }
            if self.plan.prunings > 0 && self.random.chance(self.plan.prunings) {
                let region = self.any_member();
                self.prune(region);
            }
            let region =
                if self.plan.is_standby { RegionId::FOUNDER.index() } else { self.any_member() };
            if self.random.chance(self.plan.commands) {
                report.commands += 1;
                report.commands_in_recovery +=
                    u64::from(!self.shards[region].clock().is_confirmed());
                self.run_command(region);
            }
            self.step(true, report)?;
            self.inject_fault(report);
            if self.random.chance(self.plan.losses / 12) {
                self.lose_data_twice(report)?;
            }
        }
        self.cuts.clear();
        if self.wrong_clock.take().is_some() {
            self.now += WRONG_CLOCK_MS;
        }
        for _ in 0..QUIET_STEPS_MAX {
            self.step(false, report)?;
            if self.is_settled() {
                return self.check_converged();
            }
        }
        Err("the regions never settle".to_owned())
    }

    fn step(&mut self, is_faulty: bool, report: &mut Report) -> Result<(), String> {
        self.now += 1 + self.random.below(4) as i64;
        let region = self.any_member();
        let peer = self.any_member();
        self.connect(region, peer);

        let now = self.time_in(region);
        let shard = &mut self.shards[region];
        if self.random.chance(600) {
            let notes = shard.metadata.heartbeat(
                &slots(),
                &shard.counted,
                &mut shard.recovery,
                Timestamp::at(now),
            );
            if let Some(Note::Advance(groups)) = notes.last() {
                shard.last_heartbeat.clone_from(groups);
            }
            shard.append(notes);
        }
        shard.metadata.collect(SLOT, self.random.below(4) as usize);
        if self.random.chance(300) {
            shard.replicated = shard.end();
        }
        if self.random.chance(40) {
            shard.saved = shard.replicated;
        }
        if shard.clock().vector.latest().millis().0 > now.0 + 2 * CLOCK_SKEW_MS_MAX {
            return Err("a wrong clock has spread to another region".to_owned());
        }
        self.expire(region);
        if self.random.chance(100) {
            self.spread_membership(region);
        }
        self.step_links(is_faulty, report)
    }

    fn prune(&mut self, region: usize) {
        let age = self.random.one_of(&[0, 0, 50]);
        let until = Timestamp::at(UnixMillis(self.time_in(region).0 - age));
        let shard = &mut self.shards[region];
        // A rebase does not repeat a pruned expiry or eviction, which the specification has no place for.
        let clock = shard.clock();
        if clock.is_blank() || (!clock.is_confirmed() && shard.has_lost_data) {
            return;
        }
        let peers = shard.counted.iter().filter(|id| **id != shard.id);
        let known = peers.map(|id| (*id, shard.receivers[id.index()].known_writes(&slots())));
        let pruning = Pruning { until, known: known.collect() };
        Rc::make_mut(&mut shard.knowledge).is_pruned = true;
        shard.apply(vec![Note::Prune(slots(), pruning)]);
    }

    fn change_master(&mut self, region: usize, len: usize, may_lack_data: bool) {
        self.shards[region].skew = self.random.below(SKEW_MAX) as i64;
        let now = self.time_in(region);
        // The host's clock is ahead until the master has heard from another region.
        let error = if self.random.chance(50) { WRONG_CLOCK_MS } else { 0 };
        let shard = &mut self.shards[region];
        shard.change_master(len, may_lack_data, Timestamp::at(UnixMillis(now.0 + error)));
        self.correct_start(region, now, error > 0);
    }

    /// Rule 29. The wrong time may also be that of an earlier master.
    fn correct_start(&mut self, region: usize, now: UnixMillis, is_late: bool) {
        let first_write = self.writes.len();
        let has_clients =
            is_late && !self.plan.is_standby && !self.shards[region].clock().is_confirmed();
        for _ in 0..if has_clients { self.random.below(4) } else { 0 } {
            self.run_command(region);
        }
        let shard = &mut self.shards[region];
        let before = shard.clock().vector[shard.id];
        shard.apply(shard.metadata.correct_start(&slots(), Timestamp::at(now)));
        let amount = before.0 - shard.clock().vector[shard.id].0;
        self.writes[first_write..].iter_mut().for_each(|write| commands::shift_back(write, amount));
        // The specification now has other versions than the log before this point.
        if self.writes.len() > first_write {
            shard.replicated = shard.end();
            shard.saved = shard.end();
        }
    }

    fn inject_fault(&mut self, report: &mut Report) {
        let region = self.any_member();
        if self.random.chance(15) {
            self.cuts.clear();
            for _ in 0..self.random.below(4) {
                let cut = (self.any_member(), self.any_member());
                self.cuts.push(cut);
            }
        }

        let shard = &mut self.shards[region];
        if self.random.chance(self.plan.failovers) {
            let extra = self.random.below((shard.end() - shard.replicated) as u64 + 1);
            let len = shard.replicated + extra as usize;
            let may_lack_data = self.random.chance(500);
            self.change_master(region, len, may_lack_data);
            report.failovers += 1;
        } else if self.random.chance(self.plan.moves) {
            if shard.advance_move() {
                shard.skew = self.random.below(SKEW_MAX) as i64;
                report.moves += 1;
            }
        } else if self.random.chance(self.plan.losses) {
            self.lose_data(region);
            report.losses += 1;
        } else if self.random.chance(self.plan.membership_changes) {
            self.change_membership(report);
        }
    }

    fn lose_data(&mut self, region: usize) {
        // A restart takes longer than clocks differ.
        self.now += SKEW_MAX as i64;
        self.shards[region].has_lost_data = true;
        let len = if self.random.chance(200) { 0 } else { self.shards[region].saved };
        self.change_master(region, len, true);
        // A replica enters the new in-sync set only once it has the log so far.
        self.shards[region].replicated = self.shards[region].end();
    }

    /// A write that one region has lost passes from a second to a third, after the third has reported.
    /// The second then loses it too. Independent faults hardly ever line up like this.
    fn lose_data_twice(&mut self, report: &mut Report) -> Result<(), String> {
        const STEPS_PER_STAGE: usize = 50;
        let members: Vec<usize> = self.members().into_iter().map(RegionId::index).collect();
        let [first, second, third] = members[..] else { return Ok(()) };
        let saved: Vec<usize> = self.shards.iter().map(|shard| shard.replicated).collect();
        self.run_command(first);
        let stages = [
            (vec![(first, third), (second, third)], Some(first)),
            (vec![(first, second), (second, third)], None),
            (vec![(first, second)], Some(second)),
        ];
        for (cuts, loser) in stages {
            self.cuts = cuts;
            (0..STEPS_PER_STAGE).try_for_each(|_| self.step(false, report))?;
            if let Some(loser) = loser {
                self.shards[loser].saved = saved[loser];
                self.lose_data(loser);
                report.losses += 1;
            }
        }
        self.cuts.clear();
        Ok(())
    }

    fn member_shards(&self) -> impl Iterator<Item = &Shard> {
        self.members().into_iter().map(|id| &self.shards[id.index()])
    }

    fn is_settled(&self) -> bool {
        let vector = self.shards[self.members()[0].index()].clock().vector;
        !self.seats.contains(&Seat::Closing)
            && self.member_shards().all(|shard| {
                let clock = shard.clock();
                clock.is_confirmed() && clock.vector == vector && shard.metadata.bytes() == 0
            })
    }

    fn check_converged(&self) -> Result<(), String> {
        let first = &self.shards[self.members()[0].index()];
        let mut all = spec::Knowledge::default();
        for shard in self.member_shards() {
            all.merge(&shard.knowledge);
            if (&shard.data.elements, &shard.data.lists)
                != (&first.data.elements, &first.data.lists)
            {
                return Err("the regions have different data".to_owned());
            }
        }
        self.member_shards()
            .try_for_each(|shard| all.check_groups(&self.writes, &shard.data, true))?;
        self.check_bitmap(&all, &first.data)?;
        all.check(&self.writes, &first.data)
    }
}

#[cfg(test)]
mod tests {
    use slotward_crdt::{Plant, plant};

    use super::*;

    #[test]
    fn random_runs_converge_to_the_specification() {
        let mut report = Report::default();
        (0..300).try_for_each(|seed| run(seed, &mut report)).unwrap();
        let Report { commands_in_recovery, copies, moves, losses, removals, joins, .. } = report;
        let counts =
            [commands_in_recovery, copies, report.restorations, moves, losses, removals, joins];
        assert!(counts.iter().all(|count| *count > 10), "{report:?}");
    }

    #[test]
    fn every_planted_bug_is_found() {
        // These find the rarest bugs. If the simulation changes, the search only takes longer.
        let hints = [104, 127, 133, 170, 176, 179, 780, 877, 1629, 2489];
        for &bug in Plant::ALL {
            plant(Some(bug));
            let seed = hints
                .into_iter()
                .chain(0..20_000)
                .find(|seed| run(*seed, &mut Report::default()).is_err());
            let seed = seed.unwrap_or_else(|| panic!("{bug:?} is not found"));
            plant(None);
            run(seed, &mut Report::default()).unwrap();
        }
    }
}
