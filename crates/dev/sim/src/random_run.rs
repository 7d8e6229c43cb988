//! One randomized run: a period of faults, then a fault-free period in which the cluster must
//! converge.

use slotward_failover::{DiskStatus, FailoverMode, NodeEvent, PromotionBasis};
use slotward_topology::Timing;
use slotward_types::Millis;

use crate::faults::Faults;
use crate::random::Random;
use crate::world::{MS, Plan, Proc, World};

/// A run's statistics, which show its coverage.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Number of events.
    pub events: u64,
    /// Promotions by basis: master exited, lease expired, master consented, master confirmed, all
    /// restarted.
    pub promotions: [u64; 5],
    /// Number of client replies.
    pub replies: u64,
    /// Numbers of partial and full syncs.
    pub syncs: [u64; 2],
}

impl Report {
    /// Adds another run's statistics.
    pub fn add(&mut self, other: &Report) {
        self.events += other.events;
        self.replies += other.replies;
        for (sum, count) in self.promotions.iter_mut().zip(other.promotions) {
            *sum += count;
        }
        for (sum, count) in self.syncs.iter_mut().zip(other.syncs) {
            *sum += count;
        }
    }

    fn of(world: &World) -> Report {
        let count = |wanted: PromotionBasis| {
            world.promotions().iter().filter(|(_, _, basis)| *basis == wanted).count() as u64
        };
        Report {
            events: world.events,
            promotions: [
                PromotionBasis::Gone,
                PromotionBasis::RanOut,
                PromotionBasis::Consent,
                PromotionBasis::Confirmed,
                PromotionBasis::AllRestarted,
            ]
            .map(count),
            replies: world.checker.replies,
            syncs: [world.checker.partial_syncs, world.checker.full_syncs],
        }
    }
}

/// Derives the world's configuration from a seed.
pub fn plan(seed: u64) -> Plan {
    let mut random = Random::new(seed ^ 0x5eed);
    let shards = random.one_of(&[&[2][..], &[3], &[3], &[2, 2], &[3, 2]]);
    let strict = random.chance(100);
    let timing = match random.below(5) {
        0 => Timing { lease: Millis(3000), down_after: Millis(3400), ..Timing::default() },
        1 => Timing { lease: Millis(500), down_after: Millis(600), ..Timing::default() },
        _ => Timing::default(),
    };
    let sentinels = if random.chance(100) { 5 } else { 3 };
    Plan {
        seed,
        sentinels,
        voters: sentinels,
        shards: shards.to_vec(),
        // Exactly the maximum drift that the margin allows.
        drift_percent: u64::from(timing.drift_percent),
        timing: Timing { fencing_strict: strict, ..timing },
        repl_timeout_us: random.one_of(&[2_000, 6_000]) * MS,
        has_lifelines: forces_promotions(seed),
        has_proxies: has_proxies(seed),
    }
}

/// Whether replicas outside the in-sync set are promoted in this seed's run.
fn forces_promotions(seed: u64) -> bool {
    seed % 4 == 3
}

/// Whether the nodes are behind proxies in this seed's run.
fn has_proxies(seed: u64) -> bool {
    seed % 5 == 2
}

/// Requests a takeover on some node, or changes its `stale-replica-failover`.
fn invite_forced_promotion(world: &mut World, random: &mut Random) {
    let node = random.one_of(&world.nodes().collect::<Vec<_>>());
    match random.below(3) {
        0 => world.send_if_running(node, NodeEvent::FailoverRequested(FailoverMode::Takeover)),
        1 => world.stale_failover.extend([node]),
        _ => world.stale_failover.retain(|other| *other != node),
    }
}

/// Runs the seed's fault schedule in this world.
///
/// # Errors
/// On an invariant violation or a failure to converge.
pub fn simulate(mut world: World, seed: u64) -> Result<Report, String> {
    let mut random = Random::new(seed ^ 0xfa17);
    world.run_for(3_000 + random.below(1500));
    world.faults = Faults::random(&mut random);
    for _ in 0..6 + random.below(12) {
        inject_fault(&mut world, &mut random);
        if has_proxies(seed) && random.chance(250) {
            world.fail_proxy(random.one_of(&world.nodes().collect::<Vec<_>>()));
        }
        if forces_promotions(seed) {
            invite_forced_promotion(&mut world, &mut random);
        }
        world.run_for(20 + random.below(1_400));
        if world.violation().is_some() {
            break;
        }
    }
    world.heal();
    let converges = world.converges_within(60_000);
    world.check_registers();
    match world.violation() {
        Some(violation) => Err(format!("seed {seed} {violation}")),
        None if !converges => {
            Err(format!("seed {seed} does not converge:\n{}", world.dump_state()))
        }
        None => Ok(Report::of(&world)),
    }
}

/// Like [`simulate`], but also reports a failed assertion as an error.
///
/// # Errors
/// On a violation, a failure to converge or a panic.
pub fn simulate_seed(seed: u64) -> Result<Report, String> {
    catch_panic(|| simulate(World::new(plan(seed)), seed)).map_err(|violation| {
        if violation.starts_with("seed") { violation } else { format!("seed {seed} {violation}") }
    })
}

/// Turns a failed assertion into an error.
pub(crate) fn catch_panic<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let run = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
    run.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.to_owned()));
        Err(format!("fails an assertion: {}", text.unwrap_or_default()))
    })
}

/// Injects or repairs a random fault.
fn inject_fault(world: &mut World, random: &mut Random) {
    let procs = world.procs().len() as u64;
    let proc = random.below(procs) as Proc;
    let other = random.below(procs) as Proc;
    let is_node = world.nodes().contains(&proc);
    match random.below(28) {
        22 if is_node => world.back_up_dir(proc),
        23 if is_node => world.restore_dir(proc, random.one_of(&[300, 900])),
        24..=26 => {
            let status = random.one_of(&[DiskStatus::Hung, DiskStatus::Failing, DiskStatus::Full]);
            world.break_disk(proc, status, 500 + random.below(9_000));
        }
        27 => starve(world, proc, random),
        0 | 1 => world.kill(proc),
        2 => world.power_off(proc),
        3..=6 if !world.is_alive(proc) => {
            let kept_per_mille = random.one_of(&[0, 0, 900, 1000]);
            world.start_with_data_permille(proc, kept_per_mille);
        }
        3 if is_node => {
            // An immediate restart, as by a supervisor.
            world.kill(proc);
            world.start_with_data_permille(proc, 0);
        }
        4 if proc != other => world.cut_link(proc, other),
        5 | 6 => world.freeze(proc),
        7 | 8 => world.thaw(proc),
        9 => world.isolate(proc),
        10..=12 => world.rejoin(proc),
        // A one-way partition from the sentinels. Replication links are unaffected.
        13 => world.sentinels().for_each(|sentinel| world.cut_link(proc, sentinel)),
        14 => world.sentinels().for_each(|sentinel| world.cut_link(sentinel, proc)),
        15 if is_node => {
            world.nodes().filter(|&node| node != proc).for_each(|node| world.partition(proc, node))
        }
        16 => split_network(world, random),
        17 => world.sentinels().for_each(|sentinel| world.kill(sentinel)),
        18 if is_node => world.send_if_running(proc, NodeEvent::StopRequested),
        19 | 20 if is_node => {
            let mode = random.one_of(&[FailoverMode::HandOver, FailoverMode::Force]);
            world.send_if_running(proc, NodeEvent::FailoverRequested(mode));
        }
        _ => {
            let dead: Vec<Proc> = world.procs().filter(|&proc| !world.is_alive(proc)).collect();
            if !dead.is_empty() {
                world.start_with_data_permille(
                    random.one_of(&dead),
                    random.one_of(&[0, 0, 900, 1000]),
                );
            }
        }
    }
}

/// Lets a process run only in short bursts for a while, as on an overloaded machine.
fn starve(world: &mut World, proc: Proc, random: &mut Random) {
    for _ in 0..5 {
        world.freeze(proc);
        world.run_for(50 + random.below(400));
        world.thaw(proc);
        world.run_for(random.below(20));
    }
}

/// Partitions the network into two random sides.
fn split_network(world: &mut World, random: &mut Random) {
    let side: Vec<bool> = world.procs().map(|_| random.chance(500)).collect();
    for one in world.procs() {
        for other in world.procs() {
            if side[one] != side[other] {
                world.cut_link(one, other);
            }
        }
    }
}
