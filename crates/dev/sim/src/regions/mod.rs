//! Two regions under faults, running the state machines of `slotward_regions`.
//!
//! Failovers and slot moves are modelled by their outcomes, since other simulations check their
//! protocols. Links deliver late and break, logs are trimmed or lost, and whole shards restart from
//! older files.

mod check;
mod links;
mod node;
mod roles;
mod shards;

use slotward_regions::{Checkpoint, Region, Resync, Role};
use slotward_topology::SlotRanges;
use slotward_types::{Millis, Slot};

use crate::random::Random;
use check::Oracle;
use links::{Link, Transfer};
use shards::{Move, Shard};

const SLOTS: usize = 4;
/// Steps without faults within which the regions must converge.
const SETTLE_STEPS_MAX: usize = 600;

/// A violation's description.
type Verdict = Result<(), String>;

fn all_slots() -> SlotRanges {
    Slot::all().take(SLOTS).collect()
}

/// Event counts of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Report {
    pub writes: u64,
    pub failovers: u64,
    pub moves: u64,
    pub restarts: u64,
    pub planned_switches: u64,
    pub forced_switches: u64,
    pub reported_losses: u64,
}

/// One region.
struct Site {
    /// The state in its Raft log.
    state: Region,
    shards: Vec<Shard>,
    owners: [usize; SLOTS],
    moves: Vec<Move>,
    /// The masters' checkpoints in the current state, collected one by one.
    checkpoints: Vec<Option<Checkpoint>>,
    /// States of the other region that are in transit.
    inbox: Vec<(Region, Option<Checkpoint>)>,
}

struct World<'r> {
    random: Random,
    now: Millis,
    sites: [Site; 2],
    links: Vec<Link>,
    transfers: Vec<Transfer>,
    oracle: Oracle,
    /// The source of IDs for writes, eras and links.
    serial: u64,
    /// Whether every delayed action happens at once.
    is_settling: bool,
    report: &'r mut Report,
}

/// Runs one seed, and adds its events to the report.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, report: &mut Report) -> Verdict {
    let mut random = Random::new(seed);
    let pair = Region::pair(1, "east", "west", false);
    let sites = [pair.primary, pair.follower].map(|state| {
        let shards = 1 + random.below(3);
        let nodes = 1 + random.below(3) as usize;
        Site {
            owners: std::array::from_fn(|_| random.below(shards) as usize),
            shards: (0..shards)
                .map(|_| Shard::new(nodes, &state, random.one_of(&[20, 300, 800])))
                .collect(),
            checkpoints: vec![None; shards as usize],
            moves: Vec::new(),
            inbox: Vec::new(),
            state,
        }
    });
    let mut world = World {
        random,
        now: Millis(0),
        sites,
        links: Vec::new(),
        transfers: Vec::new(),
        oracle: Oracle::default(),
        serial: 0,
        is_settling: true,
        report,
    };
    world.run().map_err(|violation| format!("seed {seed}, at {} ms: {violation}", world.now.0))
}

impl World<'_> {
    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Whether a delayed action happens in this step.
    fn is_due(&mut self, per_mille: u64) -> bool {
        self.is_settling || self.random.chance(per_mille)
    }

    fn any_slot(&mut self) -> Slot {
        Slot::new(self.random.below(SLOTS as u64)).expect("the slot is in range")
    }

    fn run(&mut self) -> Verdict {
        (0..self.sites[0].shards.len()).for_each(|shard| self.start_era((0, shard)));
        (0..5).try_for_each(|_| self.write(0))?;
        self.settle()?;
        self.is_settling = false;
        self.oracle.forbids_copies = true;
        let faults = self.random.one_of(&[15, 40, 90]);
        let steps = 100 + self.random.below(100);
        let [trims, restarts, switches, forces] = [(250, 10), (200, 8), (600, 60), (300, 8)]
            .map(|(share, rate)| if self.random.chance(share) { rate } else { 0 });
        let outage_start = self.random.below(2 * steps);
        for step in 0..steps {
            for site in 0..2 {
                let at = (site, self.random.below(self.sites[site].shards.len() as u64) as usize);
                if self.random.chance(600) {
                    self.write(site)?;
                }
                if self.random.chance(faults) {
                    self.fail_over(at);
                }
                if self.random.chance(faults) {
                    self.evict_replica(at);
                }
                if self.random.chance(2 * faults) {
                    self.begin_move(at);
                }
                if self.random.chance(faults) {
                    self.disturb_links(at);
                }
                if self.random.chance(trims) {
                    self.trim_logs(at);
                }
                if self.random.chance(restarts) {
                    self.restart_shard(at);
                }
                if self.random.chance(switches) {
                    self.transition(site, Region::claim);
                }
                if self.random.chance(15) {
                    self.transition(site, Region::on_timeout);
                }
                if self.random.chance(forces) {
                    self.force(site);
                }
            }
            self.step(!(outage_start..outage_start + 40).contains(&step))?;
        }
        self.is_settling = true;
        self.settle()
    }

    fn step(&mut self, is_connected: bool) -> Verdict {
        self.now += Millis(500);
        for site in 0..2 {
            self.replicate(site);
            self.advance_moves(site)?;
            self.apply_roles(site);
            if is_connected {
                self.exchange(site)?;
            }
        }
        if is_connected {
            self.advance_links()?;
            self.advance_copies()?;
        }
        self.check_step()
    }

    /// Runs without faults until all nodes agree. An operator resumes diverged slots.
    fn settle(&mut self) -> Verdict {
        for step in 0..SETTLE_STEPS_MAX {
            for site in 0..2 {
                self.transition(site, Region::on_timeout);
                let state = &mut self.sites[site].state;
                if step > 20 && self.oracle.may_diverge && state.role == Role::Following {
                    state.resync = Resync::Replace;
                    self.oracle.may_discard = true;
                }
            }
            self.step(true)?;
            if self.has_converged() {
                return Ok(());
            }
        }
        Err("the regions do not converge".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use slotward_regions::{Plant, plant};

    use super::*;

    #[test]
    fn random_runs_are_clean() {
        let mut report = Report::default();
        (0..300).try_for_each(|seed| run(seed, &mut report)).unwrap();
        let Report { moves, restarts, planned_switches, reported_losses, .. } = report;
        assert!(
            [moves, restarts, planned_switches, reported_losses].iter().all(|count| *count > 20),
            "{report:?}"
        );
    }

    #[test]
    fn every_planted_bug_is_found() {
        for &bug in Plant::ALL {
            plant(Some(bug));
            let seed = (0..20_000)
                .find(|seed| run(*seed, &mut Report::default()).is_err())
                .unwrap_or_else(|| panic!("{bug:?} is not found"));
            plant(None);
            run(seed, &mut Report::default()).unwrap();
        }
    }
}
