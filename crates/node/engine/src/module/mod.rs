//! Commands of loadable modules. They run like scripts: atomically, with slots locked on demand.
//!
//! A module may open keys that it has not declared, and unlike a script it cannot be undone and run
//! again. Outside a cluster, its commands therefore hold the multi-slot lock exclusively, which
//! lets them wait for any slot. In a cluster, they keep to the slots that are locked when they
//! start, or to the first one that they need. A timer may use any slot of the node.

mod effects;
mod host;
mod replay;
pub mod timers;

use std::time::Duration;

use slotward_commands::{CmdError, CommandId, Flags};
use slotward_modules::{Invocation, Module, ModuleCommand};
use slotward_resp::{Args, Reply};
use slotward_runtime::barrier::BarrierGuard;
use slotward_runtime::clock::Ticks;

use self::effects::Journal;
use self::host::ModuleHost;
use crate::commands::call::Exec;
use crate::connection::CloseReason;
use crate::connection::batch::Batch;
use crate::node::Node;
use crate::pipeline::context::Attempt;
use crate::pipeline::{Completion, Origin, Ready, Request};
use crate::script::host::{CallError, ScriptHost, ScriptLocks, Session};
use crate::script::running::{SavedConnState, wait};
use crate::script::start::{acquire_locks, or_busy};

pub use self::host::node_situation;
pub(crate) use self::replay::ModuleReplay;

/// How long a worker waits for a module's lock before it serves other clients.
const LOCK_WAIT_MAX: Duration = Duration::from_micros(200);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// Each nested command has a stack of its own.
const NESTING_MAX: usize = 64;

/// Whether a module's command may lock further slots after its start.
fn may_wait_for_slots(node: &Node, has_keys: bool) -> bool {
    !has_keys || !node.is_cluster()
}

/// Whether a module's command needs the multi-slot lock exclusively: to wait for slots, or to stay out
/// of its module while another callback does.
pub(crate) fn needs_exclusive(node: &Node, command: &ModuleCommand, has_keys: bool) -> bool {
    may_wait_for_slots(node, has_keys) || command.module.waits_for_slots()
}

/// A slow command, or the saving of a large value, must not stall this worker too.
async fn wait_until_free(module: &'static Module) {
    while !module.is_free_within(LOCK_WAIT_MAX) {
        tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
    }
}

/// A module's command that has started.
pub(crate) struct ModuleCall {
    id: CommandId,
    invocation: Invocation,
    journal: Journal,
    started_at: Ticks,
}

/// Runs a client's command.
pub(crate) async fn run_parked(
    batch: &mut Batch<'_>,
    request: &Request<'_>,
) -> Result<Attempt, CloseReason> {
    let Request { id, info, slots, .. } = *request;
    let worker = batch.worker;
    let node = &worker.node;
    let Exec::Module(command) = info.exec else {
        unreachable!("Wait::Module requires a module's command")
    };
    wait_until_free(command.module).await;
    let exclusive = needs_exclusive(node, command, !slots.is_empty());
    let acquire = acquire_locks(worker, slots, exclusive);
    let (barrier_guard, locks) =
        match or_busy(node, (!exclusive).then_some(slots), info.flags, acquire).await {
            Ok(acquired) => acquired,
            Err(text) => return Ok(batch.context().reject(id, text).attempt()),
        };
    // Declared in this order, so that the slots are released before the barrier.
    let mut barrier_guard = Some(barrier_guard);
    let mut locks = locks;
    batch.refresh_admission()?;
    let mut context = batch.context();
    let ready = context
        .admit(Origin::Resumed, request)
        .and_then(|admitted| context.check_locked(admitted, &mut locks.locked));
    match ready {
        Ok(ready) => drop(run_locked(batch, ready, locks, &mut barrier_guard).await),
        Err(stop) => return Ok(context.reject_or_wait(id, stop).attempt()),
    }
    Ok(Attempt::Done)
}

/// Runs a command under its own locks or those of a transaction, and returns them.
pub(crate) async fn run_locked(
    batch: &mut Batch<'_>,
    ready: Ready<'_>,
    locks: ScriptLocks,
    barrier_guard: &mut Option<BarrierGuard<'_>>,
) -> ScriptLocks {
    let Request { id, argv, .. } = *ready.request();
    let worker = batch.worker;
    let node = &worker.node;
    let mut context = batch.context();
    let mut session = Session::new(locks, *context.last_tick);
    session.note_local_keys(node, || context.keys_of(id, argv));
    let saved = SavedConnState::begin(&mut context, ready);
    context.effects.set_scripted(false);
    let mut reply = Reply::new(Vec::new(), context.reply.protocol());
    let outcome = run_to_end(batch, &mut session, id, argv, &mut reply, barrier_guard).await;

    let mut context = batch.context();
    let start = context.reply.len();
    match outcome {
        Err(CallError::Refused(text)) => {
            let outcome = Err(CmdError::Other(text));
            context.complete_nested(Completion { id, argv, reply_start: start, outcome });
        }
        _ => context.reply.raw(reply.as_bytes()),
    }
    context.caller.reply_mode = saved.reply_mode;
    if !saved.in_transaction {
        context.suppress_reply(start);
        context.commit(None, &mut session.locks.locked);
    }
    session.locks
}

/// Starts or continues a command, and waits for whatever it needs.
async fn run_to_end(
    batch: &mut Batch<'_>,
    session: &mut Session,
    id: CommandId,
    argv: Args<'_>,
    reply: &mut Reply,
    barrier_guard: &mut Option<BarrierGuard<'_>>,
) -> Result<(), CallError> {
    let node = &batch.worker.node;
    loop {
        let mut host = ScriptHost { context: &mut batch.context(), session };
        match host.run_module(id, argv, reply) {
            Err(CallError::WouldBlock) => {}
            outcome => return outcome,
        }
        // The worker's other connections use its barrier flag meanwhile.
        session.locks.long_guard.get_or_insert_with(|| node.barrier.long_guard());
        *barrier_guard = None;
        let invalidations = node.tracking.take_pending();
        wait(batch, session).await;
        slotward_clients::tracking::restore_pending(invalidations);
    }
}

impl ScriptHost<'_, '_> {
    /// Starts a module's command, or continues it after [`CallError::WouldBlock`].
    pub(crate) fn run_module(
        &mut self,
        id: CommandId,
        argv: Args<'_>,
        reply: &mut Reply,
    ) -> Result<(), CallError> {
        // Nested commands are suspended from the inside out, and continued from the outside in.
        let suspended = self.session.suspended_modules.pop();
        let is_new = suspended.is_none();
        let mut call = match suspended {
            Some(call) => call,
            None => self.start_module(id, argv, reply)?,
        };
        self.session.module_depth += 1;
        let script = ScriptHost { context: self.context, session: self.session };
        let mut host = ModuleHost { script, journal: &mut call.journal, argv };
        if is_new {
            host.prepare_declared_values();
        }
        let mut outcome = call.invocation.resume(&mut host);
        if let Some(outcome) = &mut outcome {
            host.refuse_unsavable_values(outcome);
            host.finish(outcome);
        }
        self.session.module_depth -= 1;
        let Some(outcome) = outcome else {
            self.session.suspended_modules.push(call);
            return Err(CallError::WouldBlock);
        };

        let encoded = outcome.reply.map_err(|text| CallError::Refused(text.into()))?;
        let start = reply.len();
        reply.raw(&encoded);
        let error = encoded.strip_prefix(b"-");
        if let Some(text) = error {
            self.context.worker.stats.on_error(String::from_utf8_lossy(text).trim_end());
        }
        // The applier counts its own commands.
        if !self.context.admission.is_replay() && !call.journal.command.is_timer {
            *self.context.last_tick = call.started_at;
            self.context.with_reply(reply).record_stats(call.id, start, error.is_some(), argv);
        }
        Ok(())
    }

    fn start_module(
        &mut self,
        id: CommandId,
        argv: Args<'_>,
        reply: &Reply,
    ) -> Result<ModuleCall, CallError> {
        let node = self.context.node;
        let Exec::Module(command) = node.commands.info(id).exec else {
            unreachable!("not a module's command")
        };
        self.check_module(id, command, argv)?;
        if needs_exclusive(node, command, true) && !self.context.admission.is_replay() {
            self.lock_exclusively()?;
        }
        let context = &mut *self.context;
        context.output.pin_role_in_slot(context.admission.role);
        if context.output.awaits_in_sync {
            context.output.depend_on_log(None);
        }
        Ok(ModuleCall {
            id,
            invocation: Invocation::new(command, argv, reply.protocol()),
            journal: Journal::new(context, id, command),
            started_at: *context.last_tick,
        })
    }

    fn check_module(
        &self,
        id: CommandId,
        command: &ModuleCommand,
        argv: Args<'_>,
    ) -> Result<(), CallError> {
        let node = self.context.node;
        // Unloading is a barrier action, so it cannot follow this check. But a command that was
        // queued or parked may have been replaced since it was looked up.
        if !command.module.is_loaded() {
            return Err(CallError::Refused(
                format!("ERR the module '{}' was unloaded", command.module.name()).into(),
            ));
        }
        if !command.row.arity.accepts(argv.len()) {
            return Err(node.commands.registry().arity_error(id).into());
        }
        if command.is_refused_in_cluster && node.is_cluster() {
            return Err("ERR This command is not supported in cluster mode".into());
        }
        if self.session.module_depth == NESTING_MAX {
            return Err("ERR Module commands are nested too deeply".into());
        }
        Ok(self.context.check_atomic_budget(
            command.row.flags.intersection(Flags::DENYOOM.union(Flags::READ)),
        )?)
    }
}
