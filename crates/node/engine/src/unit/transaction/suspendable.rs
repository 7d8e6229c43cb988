//! Transactions that may wait while they run: those with scripts, or with commands that discover
//! their keys.

use std::collections::BTreeMap;

use slotward_commands::Flags;
use slotward_keyspace::Locked;
use slotward_runtime::barrier::BarrierGuard;
use slotward_types::Slot;

use super::{
    ExecAttempt, Plan, Transaction, abort_after_failure, begin, check, end, execabort_error,
    reply_error,
};
use crate::commands::call::Exec;
use crate::connection::CloseReason;
use crate::connection::batch::Batch;
use crate::locks;
use crate::pipeline::{Admitted, Request};
use crate::script::{self, ScriptLocks};
use crate::worker::Worker;

/// The replies of the scripts that were killed in an abandoned attempt, by position in the queue.
type KilledScripts = BTreeMap<usize, Vec<u8>>;

/// Like `try_exec` in the parent module. Scripts may suspend, so the transaction cannot run as a
/// barrier action. The exclusive multi-slot lock plus all slots gives the same isolation.
pub(super) async fn try_exec(
    batch: &mut Batch<'_>,
    plan: Plan<'_>,
) -> Result<ExecAttempt, CloseReason> {
    let Plan { transaction, watched, needs, .. } = plan;
    let worker = batch.worker;
    let node = &batch.worker.node;
    let all: Vec<Slot> = if needs.whole_keyspace { Slot::all().collect() } else { Vec::new() };
    let slots = if needs.whole_keyspace { &all } else { &needs.slots };
    let is_cluster = batch.admission.live.settings.cluster_enabled;
    let mut exclusive = needs.whole_keyspace
        || needs.has_exclusive_module
        || (needs.may_discover_keys && !is_cluster);
    for (id, argv) in transaction.commands() {
        if matches!(node.commands.info(id).exec, Exec::Script(_)) {
            script::wait_for_barrier(worker, argv).await;
        }
    }
    let mut killed = KilledScripts::new();
    loop {
        let acquire = script::acquire_locks(worker, slots, exclusive);
        let (barrier_guard, mut locks) =
            match script::or_busy(node, Some(slots), Flags::NONE, acquire).await {
                Ok(locks) => locks,
                Err(text) => {
                    reply_error(batch, &execabort_error(text));
                    return Ok(ExecAttempt::Done);
                }
            };
        batch.refresh_admission()?;
        // Checked under the locks, because a function may have been replaced meanwhile.
        let is_speculative = !exclusive && !keeps_to_its_keys(worker, transaction);
        // Undoing a write to a watched key would leave its watch dirty.
        if is_speculative
            && (!watched.is_empty()
                || has_module(worker, transaction)
                || !batch.context().may_speculate())
        {
            exclusive = true;
            continue;
        }
        let ready = match check(batch, plan, &mut locks.locked) {
            Ok(ready) => ready,
            Err(attempt) => return Ok(attempt),
        };
        batch.context().begin_undo();
        if is_speculative {
            batch.context().begin_speculation();
        }
        begin(batch, ready, transaction);
        if run(batch, transaction, locks, barrier_guard, &mut killed).await {
            return Ok(ExecAttempt::Done);
        }
        exclusive = true;
    }
}

/// Whether the transaction's scripts provably need only the slots that it has locked.
fn keeps_to_its_keys(worker: &Worker, transaction: &Transaction) -> bool {
    !worker.node.keyspace.has_cross_slot_rules()
        && transaction.commands().all(|(id, argv)| match worker.node.commands.info(id).exec {
            Exec::Script(invocation) => script::is_proven(worker, invocation, argv),
            _ => true,
        })
}

/// Whether the transaction has a module's command, which cannot run twice.
fn has_module(worker: &Worker, transaction: &Transaction) -> bool {
    let commands = &worker.node.commands;
    transaction.commands().any(|(id, _)| matches!(commands.info(id).exec, Exec::Module(_)))
}

/// Runs the queued commands. Returns `false` if they were abandoned and rolled back.
async fn run<'w>(
    batch: &mut Batch<'w>,
    transaction: &Transaction,
    mut locks: ScriptLocks,
    barrier_guard: BarrierGuard<'w>,
    killed: &mut KilledScripts,
) -> bool {
    let node = &batch.worker.node;
    let mut barrier_guard = Some(barrier_guard);
    for (index, (id, argv)) in transaction.commands().enumerate() {
        let mut context = batch.context();
        if let Some(reply) = killed.get(&index) {
            context.reply.raw(reply);
            continue;
        }
        let request = Request::new(node, id, argv);
        let Some(admitted) = context.admit_queued(&request) else { continue };
        let start = context.reply.len();
        if matches!(request.info.exec, Exec::Script(_)) {
            let mut passed = Some(locks);
            script::run_queued(batch, &request, &mut passed, &mut barrier_guard).await;
            locks = passed.expect("a script returns its locks");
            if let Some(speculation) = &mut batch.unit.speculation
                && std::mem::take(&mut speculation.is_script_killed)
            {
                killed.insert(index, batch.scratch.reply.as_bytes()[start..].to_vec());
            }
        } else if matches!(request.info.exec, Exec::Module(_)) {
            context.prepare_undo(&request, &mut locks.locked);
            if let Some(ready) = context.check_queued(admitted, &mut locks.locked) {
                let run = crate::module::run_locked(batch, ready, locks, &mut barrier_guard);
                locks = Box::pin(run).await;
            }
        } else {
            if !context.prepare_command(&request, &mut locks.locked) {
                locks.exclusive = context.try_exclusive();
            }
            if !context.is_abandoned() {
                run_command(batch, admitted, &mut locks.locked, &mut barrier_guard).await;
            }
        }
        if batch.context().is_abandoned() {
            batch.context().roll_back(&mut locks.locked);
            drop(locks);
            return false;
        }
        if abort_after_failure(batch, request.info, start, &mut locks.locked) {
            drop(locks);
            return true;
        }
    }
    batch.context().end_speculation();
    end(batch, &mut locks.locked);
    // The slots must be released before the barrier.
    drop(locks);
    true
}

/// Runs a queued command. If it may discover more slots, the multi-slot lock is held exclusively.
async fn run_command<'w>(
    batch: &mut Batch<'w>,
    admitted: Admitted<'_>,
    locked: &mut Locked<'static>,
    barrier_guard: &mut Option<BarrierGuard<'w>>,
) {
    let worker = batch.worker;
    loop {
        batch.context().run_queued(admitted, locked);
        let needed_slots = batch.scratch.effects.take_needed_slots();
        if needed_slots.is_empty() {
            return;
        }
        for slot in needed_slots {
            if !locked.holds(slot) {
                locks::lock_one_more(worker, slot, barrier_guard, locked).await;
            }
        }
    }
}
