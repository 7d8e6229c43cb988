//! Deterministic simulation of concurrent slot moves, running the source and target state machines
//! under faults.
//!
//! Failover is abstracted: any in-sync member may be promoted at any time and gets the lease
//! immediately (the rest of this crate tests that protocol). Messages may be delayed, reordered,
//! duplicated or lost. A node may stall at any step, including between looking up a slot's owner
//! and locking the slot.
//!
//! Checked at every step: only the owner executes commands for a slot; it has every acknowledged
//! write (except those lost in a failover without in-sync mode); acknowledged writes were executed
//! by the owner; no staged copy is visible before its commit. Checked at the end: every move has
//! finished, nothing is staged, replicas match their masters, and every slot is served.

mod check;
mod node;
#[cfg(test)]
mod scenarios;
mod world;

pub use world::Report;

use std::panic::{AssertUnwindSafe, catch_unwind};

use slotward_failover::{Entry, Plant};
use slotward_topology::{MoveId, ShardId};

use crate::Random;
use world::{SLOTS, World, index_of};

/// Number of random steps before the faults stop.
const STEPS: u64 = 600;

/// Maximum number of fault-free rounds until convergence.
const ROUNDS_MAX: u32 = 600;

/// The planted bugs that this simulation must detect.
pub const PLANTS: &[Plant] = &[
    Plant::MoveSourceResumes,
    Plant::MoveCommitWithoutEpochs,
    Plant::MoveCommitWithoutId,
    Plant::MoveSkipsReplicaWait,
    Plant::MoveStagesOutliveEpoch,
    Plant::MoveSkipsDiskWait,
    Plant::MoveStreamUnchecked,
    Plant::MoveOwnerBeforeLock,
    Plant::MoveReplyOfOlderEpoch,
];

/// Runs one seed.
///
/// # Errors
/// The first invariant violation.
pub fn run(seed: u64) -> Result<Report, String> {
    catch_panic(|| {
        let mut random = Random::new(seed);
        let mut world = random_world(&mut random);
        run_random_steps(&mut world, &mut random);
        finish(&mut world)
    })
}

/// Runs one seed, and returns its trace and result.
pub fn trace(seed: u64) -> (Vec<String>, Result<Report, String>) {
    let mut random = Random::new(seed);
    let mut world = random_world(&mut random);
    world.trace = Some(Vec::new());
    let outcome = catch_panic(|| {
        run_random_steps(&mut world, &mut random);
        finish(&mut world)
    });
    (world.trace.unwrap_or_default(), outcome)
}

/// Reports a failed assertion as a violation.
fn catch_panic(run: impl FnOnce() -> Result<Report, String>) -> Result<Report, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(format!("assertion: {}", text.unwrap_or_default()))
    })
}

fn random_world(random: &mut Random) -> World {
    let shards = random.one_of(&[2, 2, 3]);
    let per_shard = random.one_of(&[2, 3]);
    World::new(shards, per_shard, random.chance(500))
}

/// Stops the faults and checks for convergence.
fn finish(world: &mut World) -> Result<Report, String> {
    if world.violation.is_none() {
        world.heal();
        let mut rounds = 0;
        while let Some(violation) = world.convergence_blocker() {
            rounds += 1;
            if rounds > ROUNDS_MAX {
                world.report_violation(violation);
                break;
            }
            let shards: Vec<ShardId> = world.topology.shards.keys().copied().collect();
            for shard in shards {
                world.replace_lost_master(shard);
                world.update_in_sync_set(shard, None);
            }
            world.run_round(&|_| false);
        }
        world.check_all();
    }
    world.finish();
    match world.violation.take() {
        None => Ok(world.report),
        Some(violation) => Err(violation),
    }
}

fn run_random_steps(world: &mut World, random: &mut Random) {
    // Vary the fault rate: in some runs, hardly any move completes.
    let fault_skip_rate = random.one_of(&[0, 500, 900, 970]);
    for _ in 0..20 {
        world.run_round(&|_| false);
    }
    for _ in 0..STEPS {
        random_step(world, random, fault_skip_rate);
        if world.violation.is_some() {
            return;
        }
    }
}

/// Executes one random step.
fn random_step(world: &mut World, random: &mut Random, fault_skip_rate: u64) {
    let any_node =
        |world: &World, random: &mut Random| random.below(world.nodes.len() as u64) as usize;
    let roll = random.below(1000);
    let roll = if roll >= 965 && random.chance(fault_skip_rate) { roll % 550 } else { roll };
    match roll {
        0..550 => deliver_random(world, random),
        550..680 => {
            let node = any_node(world, random);
            let upper_bound = 1 + random.below(4) as usize;
            world.pull(node, upper_bound);
        }
        680..790 => {
            let streams: Vec<(usize, MoveId)> = (0..world.nodes.len())
                .flat_map(|node| world.nodes[node].streams.keys().map(move |&id| (node, id)))
                .collect();
            if !streams.is_empty() {
                let (node, id) = random.one_of(&streams);
                world.send_next_piece(node, id, 1 + random.below(4) as usize);
            }
        }
        790..870 => {
            let upper_bound = if random.chance(20) { 400 } else { 12 };
            world.now += random.below(upper_bound);
            let node = any_node(world, random);
            world.tick(node);
        }
        870..945 => {
            let slot = random.below(u64::from(SLOTS)) as u16;
            let owner = world.master_of(world.owner_of(slot));
            let node = if random.chance(800) { owner } else { any_node(world, random) };
            world.write(node, slot);
        }
        945..965 => begin_random_move(world, random),
        965..969 => {
            let running: Vec<MoveId> = world.topology.moves.running.keys().copied().collect();
            if !running.is_empty() {
                let id = random.one_of(&running);
                world.in_flight.push(world::InFlight::Propose(Entry::CancelMove { id }));
            }
        }
        969..978 => {
            let shard = any_shard(world, random);
            let members: Vec<usize> = in_sync(world, shard);
            let to = random.one_of(&members);
            world.fail_over(shard, to);
        }
        978..986 => {
            let node = any_node(world, random);
            let shard = world.nodes[node].shard;
            let excluded = random.chance(300).then_some(node);
            world.update_in_sync_set(shard, excluded);
        }
        986..993 => {
            let node = any_node(world, random);
            world.nodes[node].frozen = !world.nodes[node].frozen;
        }
        _ => crash_or_restart(world, random),
    }
}

fn any_shard(world: &World, random: &mut Random) -> ShardId {
    let shards: Vec<ShardId> = world.topology.shards.keys().copied().collect();
    random.one_of(&shards)
}

/// Returns the promotable nodes. There is always at least one.
fn in_sync(world: &World, shard: ShardId) -> Vec<usize> {
    let members = world.topology.shards[&shard].in_sync.members.iter();
    members
        .map(|member| (index_of(member.node), *member))
        .filter(|&(index, member)| world.nodes[index].is_up && world.nodes[index].member == member)
        .map(|(index, _)| index)
        .collect()
}

fn begin_random_move(world: &mut World, random: &mut Random) {
    let source = any_shard(world, random);
    let target = any_shard(world, random);
    let owned: Vec<u16> = (0..SLOTS).filter(|&slot| world.owner_of(slot) == source).collect();
    let slots: Vec<u16> = owned.into_iter().filter(|_| random.chance(500)).collect();
    if source != target && !slots.is_empty() {
        world.begin(&slots, source, target);
    }
}

/// Delivers a pending event, usually in order. Messages may be duplicated or dropped.
fn deliver_random(world: &mut World, random: &mut Random) {
    if world.in_flight.is_empty() {
        return;
    }
    let count = world.in_flight.len() as u64;
    let at = if random.chance(100) { random.below(count) } else { random.below(count.min(4)) };
    let at = at as usize;
    if world.in_flight[at].to().is_some_and(|to| world.nodes[to].frozen) {
        // Requeue the event, so that it does not block the others.
        let event = world.in_flight.remove(at);
        world.in_flight.push(event);
        return;
    }
    if random.chance(60) {
        let event = world.in_flight.remove(at);
        world.in_flight.push(event);
        return;
    }
    let lossy = world.in_flight[at].is_message();
    let event = if lossy && random.chance(15) {
        world.in_flight[at].clone()
    } else {
        world.in_flight.remove(at)
    };
    if !(lossy && random.chance(10)) {
        world.deliver(event);
    }
}

/// Crashes a node if its shard can tolerate that, or restarts one with all, part or none of its
/// log.
fn crash_or_restart(world: &mut World, random: &mut Random) {
    let node = random.below(world.nodes.len() as u64) as usize;
    if !world.nodes[node].is_up {
        let log_len = world.nodes[node].log.len() as u64;
        let keep = random.one_of(&[0, log_len, log_len]).min(log_len);
        let keep = if random.chance(300) { random.below(keep + 1) } else { keep };
        return world.restart(node, keep as usize);
    }
    let shard = world.nodes[node].shard;
    if in_sync(world, shard).iter().any(|&other| other != node) {
        world.crash(node);
        if random.chance(700) {
            world.replace_lost_master(shard);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_uphold_the_invariants_with_good_coverage() {
        let mut total = Report::default();
        for seed in 0..400 {
            let report = run(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
            total.started += report.started;
            total.committed += report.committed;
            total.failovers += report.failovers;
            total.acknowledged += report.acknowledged;
            total.lost_writes += report.lost_writes;
        }
        assert!(total.started > 1_000 && total.committed > 300, "dull: {total:?}");
        assert!(total.failovers > 500 && total.acknowledged > 3_000, "dull: {total:?}");
        assert!(total.lost_writes > 0, "nothing was ever left behind: {total:?}");
    }

    #[test]
    fn runs_are_deterministic() {
        assert_eq!(run(11), run(11));
        assert_eq!(trace(11).1, run(11));
        assert!(!trace(11).0.is_empty());
    }
}
