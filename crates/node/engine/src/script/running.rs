//! Suspending, resuming and finishing a running script.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_clients::tracking;
use slotward_commands::{CmdError, CommandId};
use slotward_keyspace::DbIndex;
use slotward_resp::{Args, OwnedArgs};
use slotward_runtime::clock::{self, Ticks};
use slotward_script::{ScriptOutcome, Step};
use slotward_types::Slot;

use super::debug;
use super::history::{Run, SHORT_RUN};
use super::host::{INTERRUPTED, ScriptHost, ScriptLocks, ScriptWait, Session};
use super::machines::Interpreter;
use super::registry::ScriptHandle;
use super::thread::{OWN_THREAD_AFTER, ScriptThread};
use crate::commands::call::CommandResult;
use crate::connection::batch::Batch;
use crate::connection::caller::ReplyMode;
use crate::locks::ExclusiveGuard;
use crate::pipeline::context::ExecutionContext;
use crate::pipeline::{Completion, Ready};
use crate::worker::Worker;

/// Attempts to take the multi-slot lock while holding a slot. Bounded, because its holder may be
/// waiting for that slot.
const MULTI_SLOT_ATTEMPTS: u32 = 20;

/// A script in progress.
pub struct RunningScript {
    pub(crate) interpreter: Box<Interpreter>,
    pub(crate) session: Session,
    pub(crate) id: CommandId,
    pub(crate) is_function: bool,
    /// The connection state to restore.
    pub(crate) saved: SavedConnState,
    pub(crate) started_at: Ticks,
    /// Offset of the script's reply in the reply buffer.
    pub(crate) reply_start: usize,
}

/// Connection state that a script overrides while it runs.
pub(crate) struct SavedConnState {
    db: DbIndex,
    pub(crate) reply_mode: ReplyMode,
    /// The script runs in a transaction, which propagates the script's effects.
    pub(crate) in_transaction: bool,
}

impl SavedConnState {
    /// Starts to collect the effects of a script or a module's command that has passed the checks.
    pub(crate) fn begin(context: &mut ExecutionContext<'_>, _checked: Ready<'_>) -> SavedConnState {
        let saved = SavedConnState {
            db: context.caller.db,
            reply_mode: std::mem::replace(&mut context.caller.reply_mode, ReplyMode::On),
            in_transaction: context.unit.is_atomic(),
        };
        context.unit.pending_effects.get_or_insert_default();
        context.effects.set_scripted(true);
        saved
    }
}

impl RunningScript {
    /// Runs until the script finishes or is suspended again.
    fn resume(&mut self, context: &mut ExecutionContext<'_>) -> Step {
        self.session.slice_start = Ticks::now();
        *context.last_tick = self.session.slice_start;
        tracking::restore_pending(self.session.invalidations.take());
        let mut host = ScriptHost { context, session: &mut self.session };
        let step = self.interpreter.machine.resume(&mut host);
        if step != Step::Done {
            self.interpreter.report_growth();
            self.session.invalidations = context.node.tracking.take_pending();
        }
        step
    }

    /// Registers the script as long-running, on its first suspension.
    pub(crate) fn register(
        mut self,
        context: &ExecutionContext<'_>,
        argv: Args<'_>,
    ) -> RunningScript {
        if self.session.sandbox.is_none() {
            self.session.locks.long_guard.get_or_insert_with(|| context.node.barrier.long_guard());
        }
        let name = String::from_utf8_lossy(self.interpreter.machine.name()).into_owned();
        let micros = clock::ticks_to_micros(Ticks::now().since(self.started_at));
        let started_at = Instant::now() - Duration::from_micros(micros);
        let handle =
            Arc::new(ScriptHandle::new(name, OwnedArgs::from(argv), self.is_function, started_at));
        if self.session.has_written {
            handle.try_mark_written();
        }
        context.node.scripts.register(handle.clone());
        self.interpreter.report_growth();
        self.session.handle = Some(handle);
        self.session.invalidations = context.node.tracking.take_pending();
        self.session.publish_locks();
        self
    }
}

impl ExecutionContext<'_> {
    /// Finishes a script, and returns its locks. If it was abandoned, the caller must roll it back.
    pub(crate) fn end_script(&mut self, running: RunningScript, argv: Args<'_>) -> ScriptLocks {
        let RunningScript {
            mut interpreter, mut session, id, saved, started_at, reply_start, ..
        } = running;
        let outcome = interpreter.machine.take_outcome();
        if interpreter.machine.take_out_of_memory()
            && let ScriptOutcome::Failed { text, .. } = &outcome
        {
            session.limit_error = Some(text.clone());
        }
        self.caller.db = saved.db;
        self.effects.set_scripted(false);
        self.unit.script_micros = None;
        // A killed script has written nothing, and must not run again.
        if let Some(speculation) = self.unit.speculation.as_mut().filter(|_| session.is_killed()) {
            speculation.is_abandoned = false;
            speculation.is_script_killed = true;
        }
        self.record_run(&session, argv);
        self.caller.reply_mode = saved.reply_mode;
        if !self.is_abandoned() {
            *self.last_tick = started_at;
            let outcome = self.settle_outcome(id, reply_start, outcome, &mut session);
            let completion = Completion { id, argv, reply_start, outcome };
            if saved.in_transaction {
                self.complete_nested(completion);
            } else {
                self.commit(Some(completion), &mut session.locks.locked);
            }
        }
        if let Some(handle) = session.handle.take() {
            let ms = handle.running_for().as_millis() as u64;
            self.node.observe.record_latency(&self.admission.live.settings, "script", ms);
            self.node.scripts.unregister(&handle);
        }
        self.save_final_log(&mut interpreter);
        self.worker.interpreters.release(self.node, interpreter);
        session.locks
    }

    fn record_run(&self, session: &Session, argv: Args<'_>) {
        let run = Run {
            has_speculated: session.has_speculated,
            is_exclusive: session.locks.exclusive.is_some() || self.is_abandoned(),
            // A script that waits for the disk is suspended even while a barrier action is pending.
            is_short: session.values.is_none()
                && session.handle.as_ref().is_none_or(|handle| handle.running_for() < SHORT_RUN),
        };
        self.worker.script_history.record(argv, &run);
    }

    /// Undoes a script that the node has cut short, or makes its writes final. Returns its result.
    fn settle_outcome(
        &mut self,
        id: CommandId,
        reply_start: usize,
        outcome: ScriptOutcome,
        session: &mut Session,
    ) -> CommandResult {
        let outcome = self.check_cut_short(outcome, session);
        // A transaction decides for all of its commands.
        if !session.in_transaction {
            if self.failure_to_undo().is_some() {
                self.undo(&mut session.locks.locked);
            } else {
                self.end_speculation();
                self.end_undo();
            }
        }
        match outcome {
            ScriptOutcome::Replied => Ok(()),
            ScriptOutcome::Failed { text, is_counted } => {
                self.fail_script(id, reply_start, text, is_counted)
            }
        }
    }

    /// Records it in the undo log if the node has ended the script. A script that fails by itself
    /// keeps its writes, as in Redis.
    #[inline]
    fn check_cut_short(&mut self, outcome: ScriptOutcome, session: &Session) -> ScriptOutcome {
        if session.is_interrupted {
            self.note_interruption(INTERRUPTED);
            return ScriptOutcome::Failed { text: INTERRUPTED.to_owned(), is_counted: false };
        }
        // An error that the script has not caught is followed by its location.
        if let ScriptOutcome::Failed { text, .. } = &outcome
            && session.limit_error.as_ref().is_some_and(|error| text.starts_with(error))
        {
            self.note_failure(text);
        }
        outcome
    }

    /// Reports a script's failure. Errors raised by commands were already counted.
    fn fail_script(
        &mut self,
        id: CommandId,
        start: usize,
        text: String,
        counted: bool,
    ) -> CommandResult {
        if !counted {
            return Err(CmdError::Other(text.into()));
        }
        self.worker.stats.command(id.index()).failed.add(1);
        self.reply.truncate(start);
        self.reply.error(&text);
        Ok(())
    }
}

/// Drives a suspended script to completion.
pub(crate) async fn run_to_completion(
    batch: &mut Batch<'_>,
    mut running: Box<RunningScript>,
    argv: Args<'_>,
) -> ScriptLocks {
    let mut step = Step::Blocked;
    let mut thread = None::<ScriptThread>;
    loop {
        let suspended_at = Ticks::now();
        wait(batch, &mut running.session).await;
        running.session.make_up_for_wait(Ticks::now().since(suspended_at));
        let must_abort = running.session.must_abort(&batch.context());
        step = match &mut thread {
            Some(thread) if step == Step::Paused && !must_abort => {
                (running.interpreter, step) = thread.run(running.interpreter).await;
                if step == Step::Done {
                    tracking::restore_pending(running.session.invalidations.take());
                }
                step
            }
            _ => running.resume(&mut batch.context()),
        };
        if step == Step::Done {
            return batch.context().end_script(*running, argv);
        }
        running.session.publish_locks();
        match step {
            Step::Stopped => debug::prompt(batch, &mut running).await,
            _ => debug::interrupt_if_slow(batch, &mut running, step),
        }
        let handle = running.session.handle.as_ref().expect("a suspended script is registered");
        if step == Step::Paused && thread.is_none() && handle.running_for() >= OWN_THREAD_AFTER {
            thread = ScriptThread::new(handle.clone());
        }
    }
}

/// Marks the script as busy once it exceeds `busy-reply-threshold`.
pub(crate) fn check_busy(batch: &Batch<'_>, handle: &Arc<ScriptHandle>) {
    let threshold = Duration::from_millis(batch.admission.live.settings.busy_reply_threshold);
    if !threshold.is_zero() && handle.running_for() >= threshold {
        batch.worker.node.scripts.on_busy(handle);
    }
}

/// Waits for the resource that the script needs, or yields.
pub(crate) async fn wait(batch: &mut Batch<'_>, session: &mut Session) {
    // A module's command has no handle.
    if let Some(handle) = &session.handle {
        check_busy(batch, handle);
    }
    if session.lacks_values() {
        Box::pin(session.wait_for_values(batch)).await;
    } else {
        wait_for_locks(batch.worker, session).await;
    }
}

/// Acquires what the session waits for. The caller has a long barrier guard.
async fn wait_for_locks(worker: &Worker, session: &mut Session) {
    let handle = session.handle.clone();
    let killed = async {
        match &handle {
            Some(handle) => handle.killed().await,
            None => std::future::pending().await,
        }
    };

    match session.waiting_for.take() {
        None => tokio::task::yield_now().await,
        Some(ScriptWait::Retry) => tokio::time::sleep(Duration::from_millis(1)).await,
        Some(ScriptWait::Slot(slot)) => {
            tokio::select! {
                biased;
                (_barrier_guard, guard) = worker.lock(slot) => session.locks.locked.insert_unordered(guard),
                // The command is retried, and then rejected.
                () = killed => {}
            }
        }
        Some(ScriptWait::All) => {
            for slot in Slot::all() {
                if !session.locks.locked.holds(slot) {
                    let (_barrier_guard, guard) = worker.lock(slot).await;
                    session.locks.locked.insert_unordered(guard);
                }
            }
        }
        Some(ScriptWait::MultiSlotLock) => {
            for _ in 0..MULTI_SLOT_ATTEMPTS {
                session.locks.exclusive = ExclusiveGuard::try_acquire(worker);
                if session.locks.exclusive.is_some() {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            session.multi_slot_timed_out = true;
        }
    }
}
