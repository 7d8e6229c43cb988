//! Scripted scenarios for the slot move rule. Each passes with the rule and fails with its planted
//! bug.
//!
//! Shard 1 is n0 (master) and n1 with slots 0 to 2; shard 2 is n2 and n3 with slots 3 to 5. In each
//! scenario, slot 0 moves from shard 1 to shard 2.

use slotward_failover::{Admission, Entry, Piece, Plant, StageKey, plant};
use slotward_topology::MoveId;
use slotward_types::{Epoch, ReplOffset};

use super::world::{InFlight, Report, World, shard, to_slot};
use super::{catch_panic, finish};

type Script = fn(&mut World);

fn run_script(script: Script, in_sync: bool, bug: Option<Plant>) -> Result<Report, String> {
    plant(bug);
    let outcome = catch_panic(|| {
        let mut world = World::new(2, 2, in_sync);
        world.run_rounds(20, &|_| false);
        script(&mut world);
        finish(&mut world)
    });
    plant(None);
    outcome
}

/// Asserts that the scenario passes, and that with `bug` it fails with an error containing
/// `expected`.
fn assert_detects(script: Script, in_sync: bool, bug: Plant, expected: &str) {
    let result = run_script(script, in_sync, None);
    assert!(result.is_ok(), "without a bug: {result:?}");
    let error = run_script(script, in_sync, Some(bug)).expect_err("the bug was not detected");
    assert!(error.contains(expected), "unexpected violation: {error}");
}

fn assert_passes(script: Script) {
    for in_sync in [false, true] {
        let result = run_script(script, in_sync, None);
        assert!(result.is_ok(), "in_sync {in_sync}: {result:?}");
    }
}

impl World {
    /// Runs fault-free rounds, delaying the events that match `held_back`.
    fn run_rounds(&mut self, rounds: u32, held_back: &dyn Fn(&InFlight) -> bool) {
        for _ in 0..rounds {
            self.run_round(held_back);
        }
    }

    /// Runs a round until `steps_left` reaches zero.
    fn run_partial_round(&mut self, steps_left: &mut u32) {
        let mut step = || steps_left.checked_sub(1).map(|rest| *steps_left = rest).is_some();
        let mut events = std::mem::take(&mut self.in_flight).into_iter();
        while events.len() > 0 && step() {
            events.next().into_iter().for_each(|event| self.deliver(event));
        }
        self.in_flight.extend(events);
        for index in 0..self.nodes.len() {
            if !step() {
                return;
            }
            self.run_turn(index);
        }
        self.now += 5;
    }

    /// Writes to the slot's owner and waits for the reply.
    fn write_and_wait(&mut self, slot: u16) {
        let owner = self.master_of(self.owner_of(slot));
        self.write(owner, slot);
        self.run_rounds(4, &|event| !touches_data(event));
    }

    fn begin_move(&mut self) -> MoveId {
        self.begin(&[0], shard(1), shard(2)).expect("the move can start")
    }

    fn serves_slot(&self, node: usize) -> bool {
        matches!(self.nodes[node].machine.admit(to_slot(0)), Admission::Execute(_))
    }

    /// Removes the matching pending events, for later delivery.
    fn intercept(&mut self, predicate: &dyn Fn(&InFlight) -> bool) -> Vec<InFlight> {
        let (caught, rest) = std::mem::take(&mut self.in_flight).into_iter().partition(predicate);
        self.in_flight = rest;
        caught
    }

    /// Runs until the target proposes the commit, which is held back.
    fn run_until_commit(&mut self) {
        self.begin_move();
        self.run_rounds(20, &is_commit);
        assert!(self.in_flight.iter().any(is_commit), "the target never proposed the commit");
        assert!(
            !self.serves_slot(0) && !self.serves_slot(2),
            "the slot must be paused on both sides"
        );
    }
}

fn touches_data(event: &InFlight) -> bool {
    matches!(event, InFlight::Execute { .. } | InFlight::Reply { .. })
}

fn is_commit(event: &InFlight) -> bool {
    matches!(event, InFlight::Propose(Entry::CommitMove { .. }))
}

fn is_execution(event: &InFlight) -> bool {
    matches!(event, InFlight::Execute { .. })
}

fn is_proposal(event: &InFlight) -> bool {
    matches!(event, InFlight::Propose(_))
}

fn is_final(event: &InFlight) -> bool {
    matches!(event, InFlight::Piece { piece: Piece::Final(_), .. })
}

fn is_topology_for(node: usize) -> impl Fn(&InFlight) -> bool {
    move |event| matches!(event, InFlight::Topology { to, .. } if *to == node)
}

#[test]
fn a_fault_free_move_transfers_the_data() {
    assert_passes(|world| {
        (0..5).for_each(|_| world.write_and_wait(0));
        world.begin_move();
        world.run_rounds(3, &|_| false);
        world.write_and_wait(0);
        world.run_rounds(20, &|_| false);
        assert!(
            world.topology.moves.running.is_empty()
                && world.serves_slot(2)
                && !world.serves_slot(0)
        );
        assert_eq!(world.nodes[2].live[&0].len(), 6);
        assert!(!world.nodes[0].live.contains_key(&0), "the source must delete the slot");
        world.write_and_wait(0);
        // Move the slot back.
        world.begin(&[0], shard(2), shard(1)).expect("the move back can start");
        world.run_rounds(30, &|_| false);
        assert_eq!(world.nodes[0].live[&0].len(), 7);
    });
}

#[test]
fn the_source_stays_paused_until_commit_or_cancel() {
    let script: Script = |world| {
        world.write_and_wait(0);
        world.run_until_commit();
        world.now += 1_000;
        world.run_rounds(4, &is_proposal);
        // The source's timeout has expired, but the source may only propose a cancellation.
        world.write_and_wait(0);
        let delayed = world.intercept(&is_commit);
        world.intercept(&is_proposal);
        delayed.into_iter().for_each(|commit| world.deliver(commit));
    };
    assert_detects(script, false, Plant::MoveSourceResumes, "two owners");
    assert_detects(script, true, Plant::MoveSourceResumes, "two owners");
}

#[test]
fn a_progressing_copy_may_exceed_the_stall_timeout() {
    assert_passes(|world| {
        (0..3).for_each(|slot| world.write_and_wait(slot));
        let id = world.begin(&[0, 1, 2], shard(1), shard(2)).expect("the move can start");
        while world.nodes[0].streams.is_empty() {
            world.run_rounds(1, &|_| false);
        }
        let key = StageKey { id, source_epoch: Epoch(1) };
        let started_at = world.now;
        while world.nodes[2]
            .machine
            .stages()
            .get(key)
            .is_none_or(|stage| stage.staged_offset.is_none())
        {
            world.now += 290;
            world.run_rounds(1, &|_| false);
        }
        assert!(world.now - started_at > 300, "the copy was too quick");
        assert_eq!(world.nodes[0].streams.values().next().map(|out| out.attempt), Some(1));
    });
}

#[test]
fn a_timeout_cancels_the_move_and_the_source_resumes() {
    assert_passes(|world| {
        world.begin_move();
        world.run_rounds(8, &|event| is_final(event) || is_proposal(event));
        assert!(!world.serves_slot(0), "the source must be paused");
        world.now += 1_000;
        world.run_rounds(4, &is_final);
        assert!(world.topology.moves.running.is_empty() && world.serves_slot(0));
        world.write_and_wait(0);
    });
}

#[test]
fn a_commit_from_an_older_source_epoch_is_rejected() {
    let script: Script = |world| {
        world.write_and_wait(0);
        world.run_until_commit();
        let delayed = world.intercept(&is_commit);
        world.fail_over(shard(1), 1);
        world.run_rounds(4, &is_commit);
        world.write_and_wait(0);
        delayed.into_iter().for_each(|commit| world.deliver(commit));
        world.run_rounds(4, &|_| false);
    };
    assert_detects(script, true, Plant::MoveCommitWithoutEpochs, "two owners");
}

#[test]
fn a_commit_applies_only_to_its_own_move() {
    let script: Script = |world| {
        world.write_and_wait(0);
        world.run_until_commit();
        let delayed = world.intercept(&is_commit);
        let id = MoveId(world.topology.moves.ever);
        world.deliver(InFlight::Propose(Entry::CancelMove { id }));
        world.run_rounds(2, &|_| false);
        world.write_and_wait(0);
        world.begin_move();
        world.run_rounds(1, &|_| false);
        delayed.into_iter().for_each(|commit| world.deliver(commit));
        world.run_rounds(4, &|_| false);
    };
    assert_detects(
        script,
        true,
        Plant::MoveCommitWithoutId,
        "committed before its copy was sealed",
    );
}

#[test]
fn the_targets_replica_has_the_slot_before_the_commit() {
    let script: Script = |world| {
        world.begin_move();
        // A write that has been routed already, and is executed just before the barrier.
        let barrier = |event: &InFlight| matches!(event, InFlight::Barrier { .. });
        world.write(0, 0);
        let write = world.intercept(&is_execution);
        let sent = |event: &InFlight| matches!(event, InFlight::Notify { .. }) || barrier(event);
        world.run_rounds(8, &sent);
        world.nodes[3].frozen = true;
        write.into_iter().for_each(|write| world.deliver(write));
        world.run_rounds(12, &|_| false);
        world.fail_over(shard(2), 3);
        world.nodes[3].frozen = false;
        world.run_rounds(6, &|_| false);
    };
    assert_detects(script, true, Plant::MoveSkipsReplicaWait, "n3 may be promoted without write");
}

#[test]
fn a_late_topology_does_not_wipe_the_staged_copy() {
    let script: Script = |world| {
        world.write_and_wait(0);
        world.begin_move();
        let delayed = world.intercept(&is_topology_for(3));
        world.run_rounds(8, &|event| is_commit(event) || is_topology_for(3)(event));
        // The replica has replicated the whole copy before it learns of the move.
        delayed.into_iter().for_each(|topology| world.deliver(topology));
        world.run_rounds(3, &is_commit);
        // The master crashes right after the commit, so its follow-up records never reach the
        // replica.
        let commit = world.intercept(&is_commit);
        world.crash(2);
        commit.into_iter().take(1).for_each(|commit| world.deliver(commit));
        world.fail_over(shard(2), 3);
        world.run_rounds(6, &|_| false);
        world.write_and_wait(0);
    };
    assert_passes(script);
}

#[test]
fn a_reelected_master_keeps_slots_imported_as_a_replica() {
    let script: Script = |world| {
        world.write_and_wait(0);
        world.begin_move();
        world.run_rounds(8, &is_commit);
        // The target's failover cancels the move. A second move transfers the slot to the new
        // master.
        world.fail_over(shard(2), 3);
        world.run_rounds(8, &|_| false);
        world.begin_move();
        world.run_rounds(20, &|_| false);
        world.fail_over(shard(2), 2);
        world.run_rounds(8, &|_| false);
    };
    assert_detects(script, true, Plant::MoveStagesOutliveEpoch, "without it");
}

#[test]
fn the_copy_is_on_the_targets_disk_before_the_commit() {
    let script: Script = |world| {
        world.write_and_wait(0);
        world.nodes[2].disk_full = true;
        world.begin_move();
        world.run_rounds(12, &|_| false);
        world.nodes[2].disk_full = false;
        world.run_rounds(12, &|_| false);
    };
    assert_detects(script, true, Plant::MoveSkipsDiskWait, "a power cut would lose");
}

#[test]
fn a_deposed_sources_entries_are_rejected() {
    let script: Script = |world| {
        let from_old = |event: &InFlight| {
            matches!(event, InFlight::Piece { from: (0, _), piece: Piece::Entries(..), .. })
        };
        world.begin_move();
        world.run_rounds(4, &|event| matches!(event, InFlight::Notify { .. }) || is_commit(event));
        // n0 executes a write that n1 never gets, and sends it to the target.
        world.nodes[1].frozen = true;
        world.write(0, 0);
        world.run_rounds(2, &|event| matches!(event, InFlight::Notify { .. }) || from_old(event));
        let delayed = world.intercept(&from_old);
        assert_eq!(delayed.len(), 1, "the entry is in flight");
        world.nodes[0].frozen = true;
        world.nodes[1].frozen = false;
        world.fail_over(shard(1), 1);
        world.run_rounds(6, &|_| false);
        world.begin_move();
        world.run_rounds(5, &|event| matches!(event, InFlight::Notify { .. }) || is_commit(event));
        // The new source's snapshot ends at the offset where the old source's delayed entry starts.
        let stages = world.nodes[2].machine.stages();
        let key = StageKey { id: MoveId(2), source_epoch: Epoch(2) };
        let upto =
            stages.get(key).and_then(|stage| stage.staged_offset).expect("the snapshot is staged");
        world.write(1, 0);
        world.intercept(&is_execution).into_iter().for_each(|write| world.deliver(write));
        delayed.into_iter().for_each(|piece| world.deliver(at_offset(piece, upto)));
        world.nodes[0].frozen = false;
        world.run_rounds(20, &|_| false);
        world.write_and_wait(0);
    };
    assert_detects(script, false, Plant::MoveStreamUnchecked, "without it");
}

/// Moves the entries to another offset, since two logs may diverge anywhere.
fn at_offset(event: InFlight, upto: ReplOffset) -> InFlight {
    match event {
        InFlight::Piece { from, to, key, attempt, piece: Piece::Entries(..), data } => {
            let piece = Piece::Entries(upto, ReplOffset(upto.0 + 1));
            InFlight::Piece { from, to, key, attempt, piece, data }
        }
        other => other,
    }
}

#[test]
fn ownership_is_checked_under_the_slot_lock() {
    let script: Script = |world| {
        world.write(0, 0);
        // The worker has looked up the owner, and stalls before taking the lock.
        let frozen = world.intercept(&is_execution);
        world.begin_move();
        world.run_rounds(20, &|_| false);
        assert!(world.serves_slot(2), "the slot has moved");
        frozen.into_iter().for_each(|write| world.deliver(write));
        world.run_rounds(4, &|_| false);
    };
    assert_detects(script, false, Plant::MoveOwnerBeforeLock, "not the owner");
    assert_detects(script, true, Plant::MoveOwnerBeforeLock, "not the owner");
}

#[test]
fn a_reelected_master_drops_replies_of_earlier_epochs() {
    let script: Script = |world| {
        // n0 executes a write that n1 never gets, and stalls before replying.
        world.nodes[1].frozen = true;
        world.write(0, 0);
        world.intercept(&is_execution).into_iter().for_each(|write| {
            world.deliver(write);
        });
        let reply = world.intercept(&|event| matches!(event, InFlight::Reply { .. }));
        assert_eq!(reply.len(), 1, "the write was executed");
        world.nodes[1].frozen = false;
        world.fail_over(shard(1), 1);
        world.run_rounds(6, &|_| false);
        world.begin_move();
        world.run_rounds(20, &|_| false);
        assert!(world.serves_slot(2), "the slot has moved");
        world.update_in_sync_set(shard(1), None);
        world.fail_over(shard(1), 0);
        world.run_rounds(6, &|_| false);
        reply.into_iter().for_each(|reply| world.deliver(reply));
        world.run_rounds(6, &|_| false);
    };
    assert_detects(script, false, Plant::MoveReplyOfOlderEpoch, "without it");
    assert_detects(script, true, Plant::MoveReplyOfOlderEpoch, "without it");
}

#[test]
fn the_targets_failover_before_the_commit_cancels() {
    assert_passes(|world| {
        world.write_and_wait(0);
        world.run_until_commit();
        world.fail_over(shard(2), 3);
        assert!(world.topology.moves.running.is_empty());
        world.run_rounds(6, &|_| false);
        assert!(world.serves_slot(0), "the source resumes");
        assert!(!world.nodes[3].live.contains_key(&0), "the staged copy is dropped");
        world.write_and_wait(0);
    });
}

#[test]
fn a_source_restart_cancels_the_move() {
    assert_passes(|world| {
        world.write_and_wait(0);
        world.begin_move();
        world.run_rounds(4, &is_commit);
        world.crash(0);
        world.restart(0, usize::MAX);
        world.run_rounds(10, &is_commit);
        assert!(!world.serves_slot(0), "a restarted source must not serve");
        world.replace_lost_master(shard(1));
        world.run_rounds(6, &|_| false);
        assert!(world.serves_slot(1) && world.topology.moves.running.is_empty());
        world.write_and_wait(0);
    });
}

#[test]
fn concurrent_moves_finish_independently() {
    assert_passes(|world| {
        (0..6).for_each(|slot| world.write_and_wait(slot));
        let first = world.begin_move();
        let second = world.begin(&[1], shard(1), shard(2)).expect("a second move can start");
        let back = world
            .begin(&[3, 4], shard(2), shard(1))
            .expect("a move in the opposite direction can start");
        assert!(world.begin(&[0, 2], shard(1), shard(2)).is_none(), "slot 0 is already moving");
        world.run_rounds(2, &|_| false);
        world.deliver(InFlight::Propose(Entry::CancelMove { id: second }));
        world.run_rounds(30, &|_| false);
        let arrived: Vec<MoveId> = world.topology.moves.arrived.keys().copied().collect();
        assert_eq!(arrived, [first, back]);
        (0..6).for_each(|slot| world.write_and_wait(slot));
    });
}

/// Moves slot 0 under writes. After `steps` steps (a delivery or a node's turn), fails over the
/// shards in `sides`, crashing their masters if `crashes` is set. Returns whether the move had
/// already finished.
fn fail_over_after(
    steps: u32,
    sides: &[u64],
    crashes: bool,
    in_sync: bool,
) -> Result<bool, String> {
    let mut had_finished = false;
    catch_panic(|| {
        let mut world = World::new(2, 2, in_sync);
        world.run_rounds(20, &|_| false);
        (0..3).for_each(|_| world.write_and_wait(0));
        world.begin_move();
        let mut steps_left = steps;
        while steps_left > 0 {
            let owner = world.master_of(world.owner_of(0));
            world.write(owner, 0);
            world.run_partial_round(&mut steps_left);
        }
        had_finished = world.topology.moves.running.is_empty();
        for &side in sides {
            let (master, replica) = if side == 1 { (0, 1) } else { (2, 3) };
            if crashes {
                world.crash(master);
            }
            world.fail_over(shard(side), replica);
        }
        world.run_rounds(30, &|_| false);
        world.write_and_wait(0);
        finish(&mut world)
    })?;
    Ok(had_finished)
}

/// Tries one kind of failover at every step of the move, and returns the first violation.
fn fail_over_at_every_step(sides: &[u64], crashes: bool, in_sync: bool) -> Result<(), String> {
    let describe =
        |steps| format!("{sides:?} after {steps} steps, dying: {crashes}, in sync: {in_sync}");
    let mut steps = 0;
    while !fail_over_after(steps, sides, crashes, in_sync)
        .map_err(|violation| format!("{}: {violation}", describe(steps)))?
    {
        steps += 1;
    }
    assert!((50..1000).contains(&steps), "{}", describe(steps));
    Ok(())
}

#[test]
fn either_side_may_fail_over_at_every_step() {
    for sides in [&[1][..], &[2], &[1, 2]] {
        for (crashes, in_sync) in [(false, false), (false, true), (true, false), (true, true)] {
            assert_eq!(fail_over_at_every_step(sides, crashes, in_sync), Ok(()));
        }
    }
    plant(Some(Plant::MoveCommitWithoutEpochs));
    let found = fail_over_at_every_step(&[1], true, true);
    plant(None);
    assert!(found.is_err(), "the bug was not detected");
}

/// Random search detects each of these bugs within its seed budget.
#[test]
fn random_search_finds_planted_bugs() {
    for (bug, seeds) in [
        (Plant::MoveCommitWithoutEpochs, 20),
        (Plant::MoveReplyOfOlderEpoch, 20),
        (Plant::MoveCommitWithoutId, 400),
        (Plant::MoveStreamUnchecked, 400),
        (Plant::MoveOwnerBeforeLock, 400),
    ] {
        plant(Some(bug));
        let found = (0..seeds).any(|seed| super::run(seed).is_err());
        plant(None);
        assert!(found, "{bug:?} is not found in {seeds} seeds");
    }
}
