//! Commands that cannot run immediately: the connection is parked, and its worker serves other
//! clients.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use slotward_commands::{CommandId, CommandLookup, Flags};
use slotward_keyspace::Locked;
use slotward_resp::Args;
use slotward_types::Slot;

use crate::execution::admission::Admission;
use crate::execution::batch::Batch;
use crate::execution::call::{CommandResult, Exec, Handler, HandlerFuture, NodeCall};
use crate::execution::conn::CloseReason;
use crate::execution::execute::{Flow, Wait};
use crate::execution::loans;
use crate::execution::locking::{self, ExclusiveGuard};
use crate::execution::prepare::slots_of;
use crate::execution::pubsub::deliver_pending;
use crate::execution::script;
use crate::execution::tier;
use crate::execution::transaction;
use crate::node::Node;
use crate::node::cluster_change::ConflictRetry;
use crate::platform::barrier::BarrierGuard;
use crate::platform::stream::Stream;
use crate::platform::working_memory;
use crate::services::clients::mark;
use crate::services::pause::Paused;

/// Waits for the requirements of the command at `index`, then runs it. Returns `false` if it must
/// be retried.
pub(crate) async fn wait(
    batch: &mut Batch<'_>,
    stream: &Stream,
    buffer: &[u8],
    index: usize,
    wait: Wait,
) -> Result<bool, CloseReason> {
    if batch.context().reject_if_link_would_stall(&wait) {
        batch.conn.loads = None;
        return Ok(true);
    }
    match wait {
        Wait::Slot(slot) => {
            let worker = batch.worker;
            match or_busy(batch, index, Some(&[slot]), worker.lock(slot)).await {
                Some((barrier_guard, guard)) => {
                    resume(batch, buffer, index, barrier_guard, &mut Locked::from(guard))
                        .map(is_done)
                }
                None => Ok(true),
            }
        }
        Wait::Forward => batch.forward(stream).await.map(|()| false),
        Wait::ClusterKeys(id) => query_cluster_keys(batch, stream, buffer, index, id).await,
        Wait::Slots => run_multi_slot(batch, buffer, index).await,
        Wait::MoreSlots => run_with_dynamic_slots(batch, buffer, index).await,
        Wait::Script(reason) => run_script(batch, buffer, index, reason).await,
        Wait::Module(id) => Box::pin(run_module(batch, buffer, index, id)).await,
        Wait::Pause(writes) => {
            // A maintenance notification must precede the pause that it announces.
            deliver_pending(batch.worker);
            batch.flush(stream).await?;
            batch.conn.client.set_flag(mark::BLOCKED, true);
            batch.worker.node.pause.wait(writes).await;
            batch.conn.client.set_flag(mark::BLOCKED, false);
            if would_pop_for_nobody(batch, index) {
                return Err(CloseReason::Closed);
            }
            batch.refresh_admission()?;
            Ok(false)
        }
        Wait::Barrier => {
            batch.flush(stream).await?;
            batch.worker.node.barrier.wait_for_release().await;
            batch.refresh_admission().map(|()| false)
        }
        Wait::Snapshot(loan) => {
            batch.flush(stream).await?;
            loans::wait(&batch.worker.node, loan, || false).await;
            batch.refresh_admission().map(|()| false)
        }
        Wait::Load => tier::wait_for_values(batch, stream, buffer, index).await,
        Wait::Room => tier::wait_for_room(batch, stream).await.map(|()| false),
        Wait::Exec => {
            if batch.worker.node.pause.data_mode() != Paused::Nothing {
                deliver_pending(batch.worker);
                batch.flush(stream).await?;
            }
            transaction::exec(batch).await
        }
        Wait::Node(id) => run_node_command(batch, stream, buffer, index, id).await,
    }
}

/// Whether the command is a blocking one, and its client has left while it was paused.
fn would_pop_for_nobody(batch: &Batch<'_>, index: usize) -> bool {
    let CommandLookup::Command(id) = batch.scratch.group[index].lookup() else { return false };
    let flags = batch.worker.node.commands.info(id).flags;
    flags.contains(Flags::BLOCKING.union(Flags::WRITE))
        && batch.conn.transaction.is_none()
        && !batch.conn.client.has_flag(mark::PROXY_LINK)
        && batch.conn.client.has_hung_up()
}

/// Returns whether the command is done.
async fn run_node_command(
    batch: &mut Batch<'_>,
    stream: &Stream,
    buffer: &[u8],
    index: usize,
    id: CommandId,
) -> Result<bool, CloseReason> {
    let mut is_done = try_exclusive(batch, buffer, index, id).await;
    if !is_done {
        // This may be slow, so flush earlier replies first.
        let flags = batch.worker.node.commands.info(id).flags;
        match flags.contains(Flags::READ) {
            true => batch.flush_before_query(stream).await?,
            false => batch.flush(stream).await?,
        }
        batch.refresh_admission()?;
        // The flush may have outlasted a switch of regions, so the command is admitted again.
        if flags.contains(Flags::WRITE)
            && (batch.admission.refusal(flags).is_some() || batch.worker.node.pause.blocks(true))
        {
            return Ok(false);
        }
        is_done = node_command(batch, buffer, index, id).await;
        batch.record_query_reply();
        if flags.accesses_data() && !batch.context().has_entry_handed_over() {
            batch.conn.depend_on_whole_log(batch.admission.role);
        }
    }
    // The command may have made any key ready (`SWAPDB`). So may a suspended script, which only a
    // write should wait for.
    let node = &batch.worker.node;
    let keyspace = node.keyspace;
    if keyspace.has_ready()
        && (node.commands.info(id).flags.contains(Flags::WRITE) || !node.barrier.has_long_guards())
    {
        batch.conn.unserved_slots = keyspace.ready_slots();
    }
    batch.refresh_admission()?;
    Ok(is_done)
}

async fn query_cluster_keys(
    batch: &mut Batch<'_>,
    stream: &Stream,
    buffer: &[u8],
    index: usize,
    id: CommandId,
) -> Result<bool, CloseReason> {
    batch.flush(stream).await?;
    batch.refresh_admission()?;
    let spans = std::mem::take(&mut batch.scratch.spans);
    let argv = batch.scratch.group[index].argv(buffer, &spans);
    let mut context = batch.context();
    context.effects.clear();
    let outcome =
        working_memory::track(Box::pin(context.node_call(argv, None).query_cluster_keys(id))).await;
    context.finish_node_command(id, 0, outcome, argv);
    batch.scratch.spans = spans;
    batch.refresh_admission().map(|()| true)
}

async fn run_script(
    batch: &mut Batch<'_>,
    buffer: &[u8],
    index: usize,
    reason: script::ParkReason,
) -> Result<bool, CloseReason> {
    let prepared = batch.scratch.group[index];
    let spans = std::mem::take(&mut batch.scratch.spans);
    let slots = std::mem::take(&mut batch.scratch.slots);
    let argv = prepared.argv(buffer, &spans);
    let result = script::run_parked(batch, &prepared, argv, &slots, reason).await;
    batch.scratch.spans = spans;
    batch.scratch.slots = slots;
    result
}

async fn run_module(
    batch: &mut Batch<'_>,
    buffer: &[u8],
    index: usize,
    id: CommandId,
) -> Result<bool, CloseReason> {
    let prepared = batch.scratch.group[index];
    let spans = std::mem::take(&mut batch.scratch.spans);
    let slots = std::mem::take(&mut batch.scratch.slots);
    let result = script::module::run_parked(
        batch,
        id,
        prepared.argv(buffer, &spans),
        slots_of(&prepared, &slots),
    )
    .await;
    batch.scratch.spans = spans;
    batch.scratch.slots = slots;
    result
}

/// Locks the slots of a multi-key command and runs it.
async fn run_multi_slot(
    batch: &mut Batch<'_>,
    buffer: &[u8],
    index: usize,
) -> Result<bool, CloseReason> {
    let worker = batch.worker;
    let prepared = batch.scratch.group[index];
    let slots: Vec<Slot> = slots_of(&prepared, &batch.scratch.slots).to_vec();
    let acquire = locking::lock(worker, &slots);
    match or_busy(batch, index, Some(&slots), acquire).await {
        Some((barrier_guard, mut locked)) => {
            resume(batch, buffer, index, barrier_guard, &mut locked).map(is_done)
        }
        None => Ok(true),
    }
}

fn is_done(flow: Flow) -> bool {
    matches!(flow, Flow::Next)
}

/// Awaits `wait`. If a script delays the wait for too long, replies `BUSY` and returns `None`.
async fn or_busy<T>(
    batch: &mut Batch<'_>,
    index: usize,
    slots: Option<&[Slot]>,
    wait: impl Future<Output = T>,
) -> Option<T> {
    let node = &batch.worker.node;
    let CommandLookup::Command(id) = batch.scratch.group[index].lookup() else {
        return Some(wait.await);
    };
    match script::or_busy(node, slots, node.commands.info(id).flags, wait).await {
        Ok(value) => Some(value),
        Err(text) => {
            batch.context().reject(id, text);
            None
        }
    }
}

/// Retries a command that discovers keys as it runs, until all their slots are locked. The
/// exclusive multi-slot lock allows waiting for any slot.
async fn run_with_dynamic_slots(
    batch: &mut Batch<'_>,
    buffer: &[u8],
    index: usize,
) -> Result<bool, CloseReason> {
    let worker = batch.worker;
    let multi_slot = ExclusiveGuard::acquire(worker);
    let Some(multi_slot) = or_busy(batch, index, None, multi_slot).await else { return Ok(true) };
    let prepared = batch.scratch.group[index];
    let mut slots: Vec<Slot> = slots_of(&prepared, &batch.scratch.slots).to_vec();
    loop {
        slots.append(&mut batch.scratch.effects.take_needed_slots());
        slots.sort_unstable();
        slots.dedup();
        let acquire = locking::lock_under(&multi_slot, worker, &slots);
        let Some((barrier_guard, mut locked)) = or_busy(batch, index, Some(&slots), acquire).await
        else {
            return Ok(true);
        };
        match resume(batch, buffer, index, barrier_guard, &mut locked)? {
            Flow::Wait(Wait::MoreSlots) => {}
            flow => return Ok(is_done(flow)),
        }
    }
}

fn resume(
    batch: &mut Batch<'_>,
    buffer: &[u8],
    index: usize,
    _barrier_guard: BarrierGuard<'_>,
    locked: &mut Locked<'static>,
) -> Result<Flow, CloseReason> {
    batch.refresh_admission()?;
    let prepared = batch.scratch.group[index];
    let spans = std::mem::take(&mut batch.scratch.spans);
    let slots = std::mem::take(&mut batch.scratch.slots);
    let flow = batch.context().resume(&prepared, prepared.argv(buffer, &spans), &slots, locked);
    batch.scratch.spans = spans;
    batch.scratch.slots = slots;
    Ok(flow)
}

/// Runs an exclusive command if the worker barrier is available immediately. Otherwise, or for
/// other commands, does nothing and returns `false`.
async fn try_exclusive(batch: &mut Batch<'_>, buffer: &[u8], index: usize, id: CommandId) -> bool {
    let node = &batch.worker.node;
    let info = node.commands.info(id);
    let Exec::Node(Handler::Exclusive(run)) = info.exec else { return false };
    let writes = info.flags.contains(Flags::WRITE);
    let accesses_data = info.flags.accesses_data();
    let prepared = batch.scratch.group[index];
    let spans = std::mem::take(&mut batch.scratch.spans);
    let argv = prepared.argv(buffer, &spans);
    batch.scratch.effects.clear();
    let start = batch.scratch.reply.len();
    let mut context = batch.context();
    let is_done = node.barrier.try_run(|| {
        if accesses_data && node.pause.blocks(writes) || context.admission.is_outdated(node) {
            return false;
        }
        let outcome = run(&mut context.node_call(argv, None));
        // A cluster change needs the sentinels, so retry on the async path.
        let is_local = context.conn.cluster_change.take().is_none();
        if is_local {
            context.finish_node_command(id, start, outcome, argv);
        } else {
            context.reply.truncate(start);
        }
        is_local
    });
    batch.scratch.spans = spans;
    let is_done = is_done.unwrap_or(false);
    if is_done && writes {
        node.persistence.saves.wait_for_flush_save().await;
    }
    is_done
}

/// Runs a node command. Returns `false`, without executing it, if a pause has started.
async fn node_command(batch: &mut Batch<'_>, buffer: &[u8], index: usize, id: CommandId) -> bool {
    let node = &batch.worker.node;
    let prepared = batch.scratch.group[index];
    let spans = std::mem::take(&mut batch.scratch.spans);
    let argv = prepared.argv(buffer, &spans);
    let Exec::Node(handler) = node.commands.info(id).exec else {
        unreachable!("Wait::Node requires a node command")
    };
    batch.scratch.effects.clear();
    let start = batch.scratch.reply.len();
    let mut is_done = true;
    match handler {
        Handler::Immediate(run) => batch.context().run_immediate(id, run, argv),
        Handler::Exclusive(run) => is_done = run_exclusive(batch, node, (id, run), argv).await,
        Handler::Script(_) => unreachable!("scripts use Wait::Script"),
        Handler::Async(run) | Handler::ImmediateOrAsync(_, run) => {
            let mut context = batch.context();
            let outcome = working_memory::track(run(&mut context.node_call(argv, None))).await;
            context.finish_node_command(id, start, outcome, argv);
        }
    }
    batch.scratch.spans = spans;
    is_done
}

/// Runs a command inside the worker barrier. If it requests a cluster change, waits for the
/// decision and retries on conflict. Returns `false` if it must wait for a pause to end.
async fn run_exclusive(
    batch: &mut Batch<'_>,
    node: &Arc<Node>,
    (id, run): (CommandId, fn(&mut NodeCall<'_>) -> CommandResult),
    argv: Args<'_>,
) -> bool {
    let flags = node.commands.info(id).flags;
    let writes = flags.contains(Flags::WRITE);
    let accesses_data = flags.accesses_data();
    let start = batch.scratch.reply.len();
    let retry = ConflictRetry::begin();
    loop {
        let mut context = batch.context();
        let mut is_paused = false;
        let action = node.barrier.run(|| {
            if context.conn.client.is_killed() {
                return;
            }
            // Recheck: a pause also starts inside the barrier, and no blocked command may run after
            // that.
            is_paused = accesses_data && node.pause.blocks(writes);
            if is_paused {
                return;
            }
            // The role may have changed while waiting for the barrier.
            if context.admission.is_outdated(node)
                && let Some(refusal) = Admission::new(node).refusal(flags)
            {
                context.reject(id, refusal);
                return;
            }
            let outcome = run(&mut context.node_call(argv, None));
            context.finish_node_command(id, start, outcome, argv);
        });
        if let Err(text) = script::or_busy(node, None, flags, action).await {
            batch.context().reject(id, text);
        }
        if is_paused {
            return false;
        }
        let Some(change) = batch.conn.cluster_change.take() else {
            if writes {
                node.persistence.saves.wait_for_flush_save().await;
            }
            return true;
        };
        let control =
            node.cluster.control.get().expect("a cluster change requires the control plane");
        let Err(refusal) = control.change_for(&batch.conn.client, *change).await else {
            return true;
        };
        batch.scratch.reply.truncate(start);
        if !retry.should_retry(&refusal).await {
            batch.context().reject(id, &refusal.text);
            return true;
        }
    }
}

/// Polls a handler once. With all slots locked it should not need to wait.
pub(crate) fn poll_once(mut future: HandlerFuture<'_>) -> CommandResult {
    match Pin::new(&mut future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => Err(slotward_commands::CmdError::text(
            "ERR This command would have to wait, which it cannot inside a transaction",
        )),
    }
}
