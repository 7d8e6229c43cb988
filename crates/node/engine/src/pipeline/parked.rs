//! Commands that cannot run immediately: the connection is parked, and its worker serves other
//! clients.

use std::future::Future;

use slotward_clients::pause::Paused;
use slotward_clients::registry::mark;
use slotward_commands::{CommandLookup, Flags};
use slotward_keyspace::Locked;
use slotward_resp::Span;
use slotward_runtime::barrier::BarrierGuard;
use slotward_runtime::working_memory;
use slotward_types::Slot;

use crate::connection::CloseReason;
use crate::connection::batch::Batch;
use crate::connection::pubsub::deliver_pending;
use crate::locks::{self, ExclusiveGuard, snapshot_refs};
use crate::node::Node;
use crate::pipeline::context::{Attempt, Flow, Wait};
use crate::pipeline::prepare::{PreparedCommand, slots_of};
use crate::pipeline::{Origin, Request, node_command};
use crate::script;
use crate::unit::transaction;

/// A command of the batch, with the buffers that its request borrows. They leave the batch while the
/// command runs, because it needs the rest of the batch mutably.
struct ParkedCommand<'a> {
    node: &'a Node,
    buffer: &'a [u8],
    prepared: PreparedCommand,
    spans: Vec<Span>,
    slots: Vec<Slot>,
}

impl<'a> ParkedCommand<'a> {
    fn take<'b: 'a>(batch: &mut Batch<'b>, buffer: &'a [u8], index: usize) -> ParkedCommand<'a> {
        ParkedCommand {
            node: &batch.worker.node,
            buffer,
            prepared: batch.scratch.group[index],
            spans: std::mem::take(&mut batch.scratch.spans),
            slots: std::mem::take(&mut batch.scratch.slots),
        }
    }

    fn request(&self) -> Request<'_> {
        let CommandLookup::Command(id) = self.prepared.lookup() else {
            unreachable!("an unknown command does not wait")
        };
        let argv = self.prepared.argv(self.buffer, &self.spans);
        self.prepared.request(self.node, id, argv, &self.slots)
    }

    fn restore(self, batch: &mut Batch<'_>) {
        batch.scratch.spans = self.spans;
        batch.scratch.slots = self.slots;
    }
}

/// Waits for the requirements of the command at `index`, then runs it.
pub(crate) async fn wait(
    batch: &mut Batch<'_>,
    buffer: &[u8],
    index: usize,
    wait: Wait,
) -> Result<Attempt, CloseReason> {
    if batch.context().reject_if_link_would_stall(&wait) {
        batch.unit.release_values();
        return Ok(Attempt::Done);
    }
    match wait {
        Wait::Slot(slot) => {
            let worker = batch.worker;
            match or_busy(batch, index, Some(&[slot]), worker.lock(slot)).await {
                Some((barrier_guard, guard)) => {
                    resume(batch, buffer, index, barrier_guard, &mut Locked::from(guard))
                        .map(|flow| flow.attempt())
                }
                None => Ok(Attempt::Done),
            }
        }
        Wait::Forward => batch.forward().await.map(|()| Attempt::Retry),
        Wait::FanOut => {
            batch.flush().await?;
            batch.refresh_admission()?;
            let command = ParkedCommand::take(batch, buffer, index);
            let attempt = run_across_shards(batch, &command.request()).await;
            command.restore(batch);
            batch.refresh_admission().map(|()| attempt)
        }
        Wait::Slots => run_multi_slot(batch, buffer, index).await,
        Wait::MoreSlots => run_with_dynamic_slots(batch, buffer, index).await,
        Wait::Script(reason) => {
            let command = ParkedCommand::take(batch, buffer, index);
            let result = script::run_parked(batch, &command.request(), reason).await;
            command.restore(batch);
            result
        }
        Wait::Module => {
            let command = ParkedCommand::take(batch, buffer, index);
            let result = Box::pin(crate::module::run_parked(batch, &command.request())).await;
            command.restore(batch);
            result
        }
        Wait::Pause { may_write } => {
            // A maintenance notification must precede the pause that it announces.
            deliver_pending(batch.worker);
            batch.flush().await?;
            batch.conn.caller.client.set_flag(mark::BLOCKED, true);
            batch.worker.node.pause.wait(may_write).await;
            batch.conn.caller.client.set_flag(mark::BLOCKED, false);
            if is_blocked_client_gone(batch, index) {
                return Err(CloseReason::Closed);
            }
            batch.refresh_admission()?;
            Ok(Attempt::Retry)
        }
        Wait::Barrier => {
            batch.flush().await?;
            batch.worker.node.barrier.wait_for_release().await;
            batch.refresh_admission().map(|()| Attempt::Retry)
        }
        Wait::Snapshot(reference) => {
            batch.flush().await?;
            snapshot_refs::wait(&batch.worker.node, reference, || false).await;
            batch.refresh_admission().map(|()| Attempt::Retry)
        }
        Wait::Order => {
            batch.worker.node.replication.read_order.wait().await;
            batch.refresh_admission().map(|()| Attempt::Retry)
        }
        Wait::Load => batch.wait_for_values(buffer, index).await,
        Wait::FreeMemory => batch.wait_for_memory().await.map(|()| Attempt::Retry),
        Wait::Exec => {
            if batch.worker.node.pause.data_mode() != Paused::Nothing {
                deliver_pending(batch.worker);
                batch.flush().await?;
            }
            transaction::exec(batch).await
        }
        Wait::Node => {
            let command = ParkedCommand::take(batch, buffer, index);
            let result = node_command::run(batch, &command.request()).await;
            command.restore(batch);
            result
        }
    }
}

/// Whether the command is a blocking one, and its client has left while it was paused.
fn is_blocked_client_gone(batch: &Batch<'_>, index: usize) -> bool {
    let CommandLookup::Command(id) = batch.scratch.group[index].lookup() else { return false };
    let flags = batch.worker.node.commands.info(id).flags;
    flags.contains(Flags::BLOCKING.union(Flags::WRITE))
        && batch.conn.session.transaction.is_none()
        && !batch.conn.caller.client.has_flag(mark::PROXY_LINK)
        && batch.conn.caller.client.has_hung_up()
}

/// Runs a proxy client's command over all shards.
async fn run_across_shards(batch: &mut Batch<'_>, request: &Request<'_>) -> Attempt {
    let mut context = batch.context();
    let ready = context
        .admit(Origin::Forwarded, request)
        .and_then(|admitted| context.check_locked(admitted, &mut Locked::new()));
    let ready = match ready {
        Ok(ready) => ready,
        Err(stop) => return context.reject_or_wait(request.id, stop).attempt(),
    };
    let handler = request.info.across_shards.expect("the proxy policy implies this handler");
    let outcome = working_memory::track(handler(&mut context.node_call(ready, None))).await;
    context.commit_node_call(ready, 0, outcome);
    Attempt::Done
}

/// Locks the slots of a multi-key command and runs it.
async fn run_multi_slot(
    batch: &mut Batch<'_>,
    buffer: &[u8],
    index: usize,
) -> Result<Attempt, CloseReason> {
    let worker = batch.worker;
    let prepared = batch.scratch.group[index];
    let slots: Vec<Slot> = slots_of(&prepared, &batch.scratch.slots).to_vec();
    let acquire = locks::lock(worker, &slots);
    match or_busy(batch, index, Some(&slots), acquire).await {
        Some((barrier_guard, mut locked)) => {
            resume(batch, buffer, index, barrier_guard, &mut locked).map(|flow| flow.attempt())
        }
        None => Ok(Attempt::Done),
    }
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
) -> Result<Attempt, CloseReason> {
    let worker = batch.worker;
    let multi_slot = ExclusiveGuard::acquire(worker);
    let Some(multi_slot) = or_busy(batch, index, None, multi_slot).await else {
        return Ok(Attempt::Done);
    };
    let prepared = batch.scratch.group[index];
    let mut slots: Vec<Slot> = slots_of(&prepared, &batch.scratch.slots).to_vec();
    loop {
        slots.append(&mut batch.scratch.effects.take_needed_slots());
        slots.sort_unstable();
        slots.dedup();
        let acquire = locks::lock_under(&multi_slot, worker, &slots);
        let Some((barrier_guard, mut locked)) = or_busy(batch, index, Some(&slots), acquire).await
        else {
            return Ok(Attempt::Done);
        };
        match resume(batch, buffer, index, barrier_guard, &mut locked)? {
            Flow::Wait(Wait::MoreSlots) => {}
            flow => return Ok(flow.attempt()),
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
    let command = ParkedCommand::take(batch, buffer, index);
    let flow = batch.context().resume(&command.request(), locked);
    command.restore(batch);
    Ok(flow)
}
