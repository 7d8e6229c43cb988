//! Runs the node commands that wait: async ones, and those that need the worker barrier.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use slotward_commands::Flags;
use slotward_keyspace::Locked;
use slotward_runtime::working_memory;

use crate::commands::call::{AsyncHandler, CommandResult, Exec, Handler, HandlerFuture, NodeCall};
use crate::connection::CloseReason;
use crate::connection::batch::Batch;
use crate::node::cluster_change::ConflictRetry;
use crate::pipeline::context::{Attempt, ExecutionContext};
use crate::pipeline::{Completion, Origin, Ready, Request, Stop};
use crate::script;

type ExclusiveHandler = fn(&mut NodeCall<'_>) -> CommandResult;

/// Runs a parked node command.
pub(crate) async fn run(
    batch: &mut Batch<'_>,
    request: &Request<'_>,
) -> Result<Attempt, CloseReason> {
    let node = &batch.worker.node;
    let Exec::Node(handler) = request.info.exec else { unreachable!("not a node command") };
    let mut attempt = match handler {
        Handler::Exclusive(handler) => try_exclusive(batch, request, handler),
        _ => Attempt::Retry,
    };
    if attempt == Attempt::Retry {
        // This may be slow, so flush earlier replies first.
        if request.flags.contains(Flags::READ) {
            batch.flush_before_query().await?
        } else {
            batch.flush().await?
        }
        batch.refresh_admission()?;
        attempt = match handler {
            Handler::Exclusive(handler) => run_exclusive(batch, request, handler).await,
            Handler::Async(handler) | Handler::ImmediateOrAsync(_, handler) => {
                run_async(batch, request, handler).await
            }
            Handler::Immediate(_) | Handler::Script(_) => unreachable!("it does not wait here"),
        };
        batch.record_query_reply();
        if request.flags.accesses_data() && !batch.context().has_entry_handed_over() {
            batch.conn.output.depend_on_whole_log(batch.admission.role);
        }
    }
    if attempt == Attempt::Done && request.writes() && matches!(handler, Handler::Exclusive(_)) {
        node.persistence.saves.wait_for_flush_save().await;
    }
    // The command may have made any key ready (`SWAPDB`). So may a suspended script, which only a
    // write should wait for.
    if node.keyspace.has_ready() && (request.writes() || !node.barrier.has_long_guards()) {
        batch.unit.unserved_slots = node.keyspace.ready_slots();
    }
    batch.refresh_admission()?;
    Ok(attempt)
}

async fn run_async(batch: &mut Batch<'_>, request: &Request<'_>, handler: AsyncHandler) -> Attempt {
    let mut context = batch.context();
    let ready = match context.readmit(request) {
        Ok(ready) => ready,
        Err(stop) => return context.reject_or_wait(request.id, stop).attempt(),
    };
    let reply_start = context.reply.len();
    let outcome = working_memory::track(handler(&mut context.node_call(ready, None))).await;
    context.commit_node_call(ready, reply_start, outcome);
    Attempt::Done
}

/// Runs an exclusive command if the worker barrier is available at once.
fn try_exclusive(
    batch: &mut Batch<'_>,
    request: &Request<'_>,
    handler: ExclusiveHandler,
) -> Attempt {
    let node = &batch.worker.node;
    let mut context = batch.context();
    let attempt = node.barrier.try_run(|| {
        let ready = match context.readmit(request) {
            Ok(ready) => ready,
            Err(stop) => return context.reject_or_wait(request.id, stop).attempt(),
        };
        let reply_start = context.reply.len();
        let outcome = handler(&mut context.node_call(ready, None));
        // A cluster change needs the sentinels, so it starts again on the async path.
        if context.unit.cluster_change.take().is_some() {
            context.reply.truncate(reply_start);
            return Attempt::Retry;
        }
        context.commit_node_call(ready, reply_start, outcome);
        Attempt::Done
    });
    attempt.unwrap_or(Attempt::Retry)
}

/// Runs a command inside the worker barrier. If it requests a cluster change, waits for the
/// decision and retries on conflict.
async fn run_exclusive(
    batch: &mut Batch<'_>,
    request: &Request<'_>,
    handler: ExclusiveHandler,
) -> Attempt {
    let node = &batch.worker.node;
    let reply_start = batch.scratch.reply.len();
    let retry = ConflictRetry::begin();
    loop {
        let mut context = batch.context();
        // A pause and a role change also start inside the barrier, so the checks belong there.
        let action = node.barrier.run(|| {
            let ready = context.readmit(request)?;
            let outcome = handler(&mut context.node_call(ready, None));
            context.commit_node_call(ready, reply_start, outcome);
            Ok(())
        });
        match script::or_busy(node, None, request.flags, action).await {
            Ok(Ok(())) => {}
            Ok(Err(stop)) => return batch.context().reject_or_wait(request.id, stop).attempt(),
            Err(busy) => return batch.context().reject(request.id, busy).attempt(),
        }
        let Some(change) = batch.unit.cluster_change.take() else { return Attempt::Done };
        let Err(refusal) =
            node.cluster.control.change_for(&batch.conn.caller.client, *change).await
        else {
            return Attempt::Done;
        };
        batch.scratch.reply.truncate(reply_start);
        if !retry.should_retry(&refusal).await {
            batch.context().reject(request.id, &refusal.text);
            return Attempt::Done;
        }
    }
}

impl ExecutionContext<'_> {
    /// Checks a node command again after a wait.
    fn readmit<'r>(&mut self, request: &'r Request<'r>) -> Result<Ready<'r>, Stop> {
        let admitted = self.admit(Origin::Resumed, request)?;
        self.check_locked(admitted, &mut Locked::new())
    }

    /// Runs a node command inside a transaction or script, which has locked what it needs.
    pub(crate) fn execute_nested_node_command<'r>(
        &mut self,
        ready: Ready<'r>,
        handler: Handler,
        locked: &mut Locked<'static>,
    ) -> Completion<'r> {
        let reply_start = self.reply.len();
        let mut call = self.node_call(ready, Some(locked));
        let outcome = match handler {
            Handler::Immediate(run) | Handler::Exclusive(run) => run(&mut call),
            Handler::Async(run) | Handler::ImmediateOrAsync(_, run) => poll_once(run(&mut call)),
            Handler::Script(_) => unreachable!("script handlers are mapped to Exec::Script"),
        };
        if ready.request().flags.accesses_data() {
            self.output.depend_on_whole_log(self.admission.role);
        }
        self.end_node_call(ready, reply_start, outcome)
    }
}

/// Polls a handler once. With all slots locked it should not need to wait.
fn poll_once(mut future: HandlerFuture<'_>) -> CommandResult {
    match Pin::new(&mut future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => Err(slotward_commands::CmdError::text(
            "ERR This command would have to wait, which it cannot inside a transaction",
        )),
    }
}
