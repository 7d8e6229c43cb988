//! `MULTI`, `EXEC`, `WATCH`: queued commands that run atomically.
//!
//! **Invariant:** a running transaction holds the slots of all its commands and watched keys, and
//! its effects are contiguous in the log.

mod suspendable;

use slotward_clients::registry::mark;
use slotward_commands::{CmdError, CommandId, Flags, Group};
use slotward_keyspace::{Db, DbIndex, Locked, Watch};
use slotward_resp::{Args, OwnedArgs, Span};
use slotward_runtime::clock::{self, Ticks};
use slotward_types::Slot;

use crate::commands::call::{CommandInfo, Exec, Handler};
use crate::connection::CloseReason;
use crate::connection::batch::Batch;
use crate::locks::{self, snapshot_refs};
use crate::node::Node;
use crate::pipeline::admission::READ_ONLY;
use crate::pipeline::context::{Attempt, ExecutionContext, Flow, Wait};
use crate::pipeline::{Admitted, Check, Origin, Ready, Request, Stop};
use crate::script;
use crate::unit::pending_effects::PendingEffects;
use crate::unit::undo::limit_error;
use crate::unit::watched::{Presence, WatchedKeys};

/// The commands queued since `MULTI`.
#[derive(Debug, Default)]
pub struct Transaction {
    queue: Vec<(CommandId, OwnedArgs)>,
    bytes: u64,
    is_aborted: bool,
}

impl Transaction {
    /// Queues a command.
    pub(crate) fn queue(&mut self, id: CommandId, args: OwnedArgs) {
        // An aborted transaction never runs, so stop queueing.
        if !self.is_aborted {
            self.bytes += args.as_args().bytes_total() as u64;
            self.queue.push((id, args));
        }
    }

    /// Marks the transaction as failed after a queueing error, so that `EXEC` aborts.
    pub(crate) fn abort(&mut self) {
        self.is_aborted = true;
        self.queue = Vec::new();
        self.bytes = 0;
    }

    pub(crate) fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    /// The queued commands.
    pub fn commands(&self) -> impl ExactSizeIterator<Item = (CommandId, Args<'_>)> {
        self.queue.iter().map(|(id, args)| (*id, args.as_args()))
    }

    /// Total size of the queued arguments.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of queued commands.
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Whether no command is queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The error for `WATCH` after `MULTI`.
pub const WATCH_INSIDE_MULTI: CmdError = CmdError::text("ERR WATCH inside MULTI is not allowed");
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

/// The locks and admission flags of a transaction.
struct LockRequirements {
    /// The slots of the commands' keys, in ascending order. This node must serve them.
    key_slots: Vec<Slot>,
    /// The slots to lock, in ascending order: `key_slots` plus the slots of watched keys.
    slots: Vec<Slot>,
    /// Whether a command affects the whole keyspace.
    whole_keyspace: bool,
    /// Whether any command may suspend: a script, or a command that discovers keys as it runs.
    may_suspend: bool,
    /// Whether a command other than a script may discover keys, now or after a script's changes.
    may_discover_keys: bool,
    /// Whether a module's command needs the multi-slot lock exclusively.
    has_exclusive_module: bool,
    /// Whether only cluster commands are queued (`redis-cli --cluster fix`).
    only_cluster: bool,
    /// The union of the commands' flags, for admission. `STALE` is set only if all have it.
    flags: Flags,
}

/// A transaction that is about to run.
#[derive(Clone, Copy)]
struct Plan<'p> {
    transaction: &'p Transaction,
    watched: &'p WatchedKeys,
    needs: &'p LockRequirements,
    /// The whole transaction, as the pipeline sees it.
    request: &'p Request<'p>,
}

/// The outcome of locking a transaction's slots and running it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExecAttempt {
    /// It has run, or was refused.
    Done,
    /// Nothing has run: the node's state has changed, or it now needs more locks.
    Retry,
    /// Nothing has run: a pause is in effect. The flag is that of [`Wait::Pause`].
    Paused(bool),
    /// Nothing has run: see [`Wait::Order`].
    Unordered,
    /// Nothing has run: a check has made it wait, or earlier replies must be sent first.
    AdmitAgain,
}

/// Runs the queued commands and counts the `EXEC`. Before a retry, the transaction is open again.
pub(crate) async fn exec(batch: &mut Batch<'_>) -> Result<Attempt, CloseReason> {
    let id = CommandId(batch.conn.caller.last_command);
    let started_at = Ticks::now();
    let start = batch.scratch.reply.len();
    let transaction = batch.conn.session.transaction.take().unwrap_or_default();
    let watched = std::mem::take(&mut batch.conn.session.watched);
    if exec_queued(batch, id, &transaction, &watched).await? == ExecAttempt::AdmitAgain {
        batch.conn.session.transaction = Some(transaction);
        batch.conn.session.watched = watched;
        return Ok(Attempt::Retry);
    }
    // A transaction that was refused early has not ended yet.
    if batch.conn.caller.client.has_flag(mark::MULTI) {
        batch.conn.session.end_transaction();
    }
    if let Some(target) = batch.unit.deferred_replicaof.take() {
        let node = &batch.worker.node;
        node.replication.apply_replicaof(node, target).await;
        batch.refresh_admission()?;
    }
    let has_failed = batch.scratch.reply.as_bytes().get(start) == Some(&b'-');
    let mut context = batch.context();
    *context.last_tick = started_at;
    context.record_stats(id, start, has_failed, exec_argv());
    context.suppress_reply(start);
    Ok(Attempt::Done)
}

fn exec_argv() -> Args<'static> {
    Args::new(b"EXEC", &[Span { start: 0, len: 4 }])
}

async fn exec_queued(
    batch: &mut Batch<'_>,
    exec_id: CommandId,
    transaction: &Transaction,
    watched: &WatchedKeys,
) -> Result<ExecAttempt, CloseReason> {
    if transaction.is_aborted {
        reply_error(batch, ABORTED);
        return Ok(ExecAttempt::Done);
    }
    let worker = batch.worker;
    let node = &worker.node;
    if node.keyspace.has_snapshots() {
        snapshot_refs::wait_for_all(worker, batch.conn.caller.db, transaction.commands()).await;
    }
    while !batch.conn.caller.client.is_killed() {
        let needs = lock_requirements(node, transaction, watched);
        let exec = Request::new(node, exec_id, exec_argv());
        let request = Request { flags: needs.flags, slots: &needs.key_slots, ..exec };
        let admitted = {
            // Eviction locks slots, which is allowed only inside the barrier.
            let _barrier_guard = batch.admission.limits_memory.then(|| worker.participant.enter());
            batch.context().admit(Origin::TransactionUnlocked, &request)
        };
        let attempt = match admitted {
            Ok(admitted) => {
                let plan =
                    Plan { transaction, watched, needs: &needs, request: admitted.request() };
                try_exec(batch, plan).await?
            }
            Err(stop) => stop_transaction(batch, stop),
        };
        match attempt {
            ExecAttempt::Done | ExecAttempt::AdmitAgain => return Ok(attempt),
            ExecAttempt::Retry => {}
            ExecAttempt::Unordered => node.replication.read_order.wait().await,
            ExecAttempt::Paused(writes) => {
                // A handover waits for these replies, so they must not wait for the end of its pause.
                // After an abandoned attempt, the transaction cannot be admitted again.
                if batch.conn.output.pending_replies.is_some()
                    && batch.conn.caller.client.has_flag(mark::MULTI)
                {
                    return Ok(ExecAttempt::AdmitAgain);
                }
                batch.conn.caller.client.set_flag(mark::BLOCKED, true);
                node.pause.wait(writes).await;
                batch.conn.caller.client.set_flag(mark::BLOCKED, false);
            }
        }
        batch.refresh_admission()?;
    }
    Ok(ExecAttempt::Done)
}

/// Refuses a transaction that the pipeline has stopped, or returns why it must start again.
fn stop_transaction(batch: &mut Batch<'_>, stop: Stop) -> ExecAttempt {
    let (check, text) = match stop {
        Stop::Reject(check, text) => (check, text),
        Stop::Wait(Wait::Pause { may_write }) => return ExecAttempt::Paused(may_write),
        Stop::Wait(Wait::Order) => return ExecAttempt::Unordered,
        Stop::Wait(_) => return ExecAttempt::AdmitAgain,
        Stop::Readmit => return ExecAttempt::Retry,
    };
    batch.conn.session.end_transaction();
    let mut context = batch.context();
    let is_answered = (text.starts_with(READ_ONLY) && context.redirect_writer())
        || context.retry_through_proxy(&text).is_some();
    match check {
        _ if is_answered => {}
        // Cluster clients follow a redirect only in its plain form.
        Check::RoutingLocked => reply_error(batch, &text),
        _ => reply_error(batch, &execabort_error(&text)),
    }
    ExecAttempt::Done
}

/// Locks and runs the transaction.
async fn try_exec(batch: &mut Batch<'_>, plan: Plan<'_>) -> Result<ExecAttempt, CloseReason> {
    let worker = batch.worker;
    let node = &worker.node;
    let needs = plan.needs;
    if needs.only_cluster && !plan.transaction.is_empty() {
        return exec_cluster_only(batch, plan.transaction).await;
    }
    if needs.may_suspend {
        return suspendable::try_exec(batch, plan).await;
    }
    if needs.whole_keyspace {
        let all_slots: Vec<Slot> = Slot::all().collect();
        batch.refresh_admission()?;
        let action = || {
            let mut locked = locks::try_lock_in_action(node, &all_slots)?;
            // Slow commands may have delayed the action.
            batch.admission.now = clock::unix_now();
            Some(run(batch, plan, &mut locked))
        };
        let attempt = node.barrier.run_when(action).await;
        batch.refresh_admission()?;
        return Ok(attempt);
    }
    let locks = locks::lock(worker, &needs.slots);
    let locks = script::or_busy(node, Some(&needs.slots), Flags::NONE, locks).await;
    let (_barrier_guard, mut locked) = match locks {
        Ok(locks) => locks,
        Err(text) => {
            reply_error(batch, &execabort_error(text));
            return Ok(ExecAttempt::Done);
        }
    };
    batch.refresh_admission()?;
    if follows_cross_slot_rules(node, needs.flags) {
        return Ok(ExecAttempt::Retry);
    }
    Ok(run(batch, plan, &mut locked))
}

/// Runs a transaction of cluster commands without locks. Each may wait for the sentinels, as it
/// would outside a transaction.
async fn exec_cluster_only(
    batch: &mut Batch<'_>,
    transaction: &Transaction,
) -> Result<ExecAttempt, CloseReason> {
    let node = &batch.worker.node;
    batch.refresh_admission()?;
    batch.scratch.reply.array(transaction.len());
    for (id, argv) in transaction.commands() {
        let request = Request::new(node, id, argv);
        let mut context = batch.context();
        let Some(admitted) = context.admit_queued(&request) else { continue };
        let Exec::Node(Handler::Async(run) | Handler::ImmediateOrAsync(_, run)) = request.info.exec
        else {
            context.run_queued(admitted, &mut Locked::new());
            continue;
        };
        let Some(ready) = context.check_queued(admitted, &mut Locked::new()) else { continue };
        let reply_start = context.reply.len();
        let outcome = run(&mut context.node_call(ready, None)).await;
        let completion = context.end_node_call(ready, reply_start, outcome);
        context.complete_nested(completion);
    }
    batch.refresh_admission()?;
    Ok(ExecAttempt::Done)
}

fn reply_error(batch: &mut Batch<'_>, text: &str) {
    batch.worker.stats.on_error(text);
    batch.scratch.reply.error(text);
}

/// The `EXECABORT` reply for a refused transaction.
pub(crate) fn execabort_error(refusal: &str) -> String {
    format!("EXECABORT Transaction discarded because of: {refusal}")
}

/// Whether a command with these flags may need the destination slots of compaction rules. Stable
/// while its keys' slots are locked.
pub(crate) fn follows_cross_slot_rules(node: &Node, flags: Flags) -> bool {
    flags.contains(Flags::FOLLOWS_COMPACTION_RULES)
        && node.keyspace.has_cross_slot_rules()
        && !node.is_cluster()
}

fn lock_requirements(
    node: &Node,
    transaction: &Transaction,
    watched: &WatchedKeys,
) -> LockRequirements {
    let registry = node.commands.registry();
    let mut needs = LockRequirements {
        key_slots: Vec::new(),
        slots: Vec::new(),
        whole_keyspace: false,
        may_suspend: false,
        may_discover_keys: false,
        has_exclusive_module: false,
        only_cluster: watched.is_empty(),
        flags: Flags::NONE,
    };
    let is_cluster = node.is_cluster();
    let mut allows_stale = true;
    let mut indexes = Vec::new();
    for (id, args) in &transaction.queue {
        let argv = args.as_args();
        indexes.clear();
        // A command with invalid key arguments fails when it runs.
        if registry.key_indexes(*id, argv, &mut indexes).is_ok() {
            let slots = indexes.iter().map(|index| slotward_types::slot_of(&argv[*index]));
            needs.key_slots.extend(slots);
        }
        let info = node.commands.info(*id);
        let mut flags = info.flags;
        if let Exec::Script(invocation) = info.exec {
            flags = script::flags_of(node, invocation, argv, flags);
            needs.may_suspend = true;
        }
        if let Exec::Module(command) = info.exec {
            needs.may_suspend = true;
            needs.has_exclusive_module |=
                crate::module::needs_exclusive(node, command, !indexes.is_empty());
        }
        needs.may_suspend |= registry.may_need_more_slots(*id) && !is_cluster;
        needs.may_suspend |= follows_cross_slot_rules(node, flags);
        needs.may_discover_keys |=
            registry.may_need_more_slots(*id) || flags.contains(Flags::FOLLOWS_COMPACTION_RULES);
        needs.flags = needs.flags.union(flags);
        allows_stale &= flags.contains(Flags::STALE);
        needs.whole_keyspace |= info.exec.needs_whole_keyspace();
        needs.only_cluster = needs.only_cluster && registry.command(*id).group == Group::Cluster;
    }
    needs.flags = needs.flags.without(Flags::LOADING.union(Flags::STALE));
    if allows_stale {
        needs.flags = needs.flags.union(Flags::STALE);
    }
    let watched = watched.iter().map(Watch::slot);
    needs.slots = needs.key_slots.iter().copied().chain(watched).collect();
    for slots in [&mut needs.key_slots, &mut needs.slots] {
        slots.sort_unstable();
        slots.dedup();
    }
    needs
}

/// Runs a transaction whose slots are all held.
fn run(batch: &mut Batch<'_>, plan: Plan<'_>, locked: &mut Locked<'static>) -> ExecAttempt {
    let node = &batch.worker.node;
    let ready = match check(batch, plan, locked) {
        Ok(ready) => ready,
        Err(attempt) => return attempt,
    };
    if may_exceed_memory(batch, plan.transaction) {
        batch.context().begin_undo();
    }
    begin(batch, ready, plan.transaction);
    for (id, argv) in plan.transaction.commands() {
        let request = Request::new(node, id, argv);
        let mut context = batch.context();
        let Some(admitted) = context.admit_queued(&request) else { continue };
        if context.unit.undo.is_none() {
            context.run_queued(admitted, locked);
            continue;
        }
        let start = context.reply.len();
        context.prepare_undo(&request, locked);
        context.run_queued(admitted, locked);
        if abort_after_failure(batch, request.info, start, locked) {
            return ExecAttempt::Done;
        }
    }
    end(batch, locked);
    ExecAttempt::Done
}

/// Whether a command of the transaction may be refused for lack of memory after others have run.
fn may_exceed_memory(batch: &Batch<'_>, transaction: &Transaction) -> bool {
    /// No constant-time command stores more than this multiple of its arguments.
    const GROWTH_MAX: usize = 64;
    let limit = batch.admission.live.atomic_memory_limit.bytes;
    let may_expand = |id| {
        let info = batch.worker.node.commands.info(id);
        info.flags.contains(Flags::DENYOOM) && info.fast_argc_max == 0
    };
    limit < usize::MAX
        && (transaction.bytes as usize > limit / GROWTH_MAX
            || transaction.commands().any(|(id, _)| may_expand(id)))
}

/// Undoes the transaction if the node has cut short one of its writes or scripts. Takes the last
/// command and the start of its reply. Returns whether the transaction has ended.
fn abort_after_failure(
    batch: &mut Batch<'_>,
    info: &CommandInfo,
    start: usize,
    locked: &mut Locked<'static>,
) -> bool {
    let mut context = batch.context();
    let reply = context.reply.as_bytes().get(start..).unwrap_or_default();
    if matches!(info.exec, Exec::Data(_))
        && info.flags.contains(Flags::WRITE)
        && let Some(text) = limit_error(reply).map(str::to_owned)
    {
        context.note_failure(&text);
    }
    let Some(error) = context.failure_to_undo().map(execabort_error) else { return false };
    context.undo(locked);
    reply_error(batch, &error);
    true
}

/// Checks a transaction under its locks. Unless it must start again, this ends the client's `MULTI`.
///
/// # Errors
/// If it does not run now. With [`ExecAttempt::Done`], it has its reply.
fn check<'p>(
    batch: &mut Batch<'_>,
    plan: Plan<'p>,
    locked: &mut Locked<'static>,
) -> Result<Ready<'p>, ExecAttempt> {
    let mut context = batch.context();
    let verdict = context
        .admit(Origin::TransactionLocked(plan.transaction), plan.request)
        .and_then(|admitted| context.check_locked(admitted, locked));
    match verdict {
        // Looking at the watched keys may expire them, which needs a current admission.
        Err(Stop::Reject(..)) if context.is_outdated() => return Err(ExecAttempt::Retry),
        Err(stop @ (Stop::Wait(_) | Stop::Readmit)) => return Err(stop_transaction(batch, stop)),
        _ => batch.conn.session.end_transaction(),
    }
    // This comes before a redirect: on another node, the transaction would run without its watches.
    if has_watched_changed(batch, plan.watched, locked) {
        batch.scratch.reply.null_array();
        return Err(ExecAttempt::Done);
    }
    verdict.map_err(|stop| stop_transaction(batch, stop))
}

/// Writes the reply header, and starts to collect the effects.
fn begin(batch: &mut Batch<'_>, _checked: Ready<'_>, transaction: &Transaction) {
    batch.scratch.reply.array(transaction.len());
    batch.unit.pending_effects = Some(PendingEffects::default());
}

/// Commits the transaction.
fn end(batch: &mut Batch<'_>, locked: &mut Locked<'static>) {
    if batch.worker.node.keyspace.has_ready() {
        // The transaction may have been slow, and blocked clients must not get expired data.
        batch.admission.now = clock::unix_now();
    }
    let mut context = batch.context();
    context.end_undo();
    context.commit(None, locked);
}

/// Whether a watched key has changed or expired.
fn has_watched_changed(
    batch: &Batch<'_>,
    watched: &WatchedKeys,
    locked: &mut Locked<'static>,
) -> bool {
    if watched.is_empty() {
        return false;
    }
    let admission = &batch.admission;
    let node = &batch.worker.node;
    let limits = &admission.live.data.limits;
    let mut db =
        Db::new(node.keyspace, locked, DbIndex(0), admission.now, admission.expiry_policy, limits);
    let mut has_changed = false;
    for (watch, before) in watched.with_presence() {
        db.select(watch.db());
        let key = db.key(watch.key());
        // The lookup deletes an expired key, which dirties its watch, unless that is deferred.
        let exists = db.exists(&key);
        has_changed |= match before {
            Presence::Visible if admission.defers_expiry() && !exists => true,
            Presence::Hidden if admission.defers_expiry() => exists,
            _ => watch.is_dirty(),
        };
    }
    node.propagate_expired(&mut db);
    has_changed
}

impl ExecutionContext<'_> {
    /// Checks a command and queues it in the transaction.
    #[inline(never)]
    pub(crate) fn enqueue(&mut self, request: &Request<'_>) -> Result<Flow, Stop> {
        let mut request = *request;
        if let Exec::Script(invocation) = request.info.exec
            && request.info.arity.accepts(request.argv.len())
        {
            request.flags = script::flags_of(self.node, invocation, request.argv, request.flags);
        }
        self.admit(Origin::Queueing, &request)?;
        Ok(self.queue_command(request.id, request.argv))
    }

    /// Queues a command that has passed all checks.
    pub(crate) fn queue_command(&mut self, id: CommandId, argv: Args<'_>) -> Flow {
        let transaction = self.session.transaction.as_mut().expect("inside MULTI");
        transaction.queue(id, OwnedArgs::from(argv));
        if let Err(error) =
            self.admission.live.atomic_memory_limit.check(transaction.bytes as usize)
        {
            return self.reject(id, &error.to_string());
        }
        let start = self.reply.len();
        self.reply.simple("QUEUED");
        self.suppress_reply(start);
        Flow::Next
    }

    /// Admits a command of the running transaction. If that fails, its error is in the reply.
    fn admit_queued<'r>(&mut self, request: &'r Request<'r>) -> Option<Admitted<'r>> {
        self.admit(Origin::InTransaction, request)
            .map_err(|stop| self.reject_queued(request.id, stop))
            .ok()
    }

    /// Like [`ExecutionContext::admit_queued`], for the second step.
    fn check_queued<'r>(
        &mut self,
        admitted: Admitted<'r>,
        locked: &mut Locked<'static>,
    ) -> Option<Ready<'r>> {
        let id = admitted.request().id;
        self.check_locked(admitted, locked).map_err(|stop| self.reject_queued(id, stop)).ok()
    }

    #[cold]
    fn reject_queued(&mut self, id: CommandId, stop: Stop) {
        let text = stop.into_nested_error();
        self.worker.stats.command(id.index()).rejected.add(1);
        self.worker.stats.on_error(&text);
        self.reply.error(&text);
    }

    /// Runs a queued data or node command whose slots are all held.
    fn run_queued(&mut self, admitted: Admitted<'_>, locked: &mut Locked<'static>) {
        self.effects.clear();
        if let Some(ready) = self.check_queued(admitted, locked) {
            self.run_nested(ready, locked);
        }
    }

    /// Runs a data or node command of a transaction or script. If the effects then ask for more
    /// slots, the command has changed nothing, and the caller repeats it with those.
    #[inline]
    pub(crate) fn run_nested(&mut self, ready: Ready<'_>, locked: &mut Locked<'static>) {
        let completion = match ready.request().info.exec {
            Exec::Data(_) => self.execute(ready, locked),
            Exec::Node(handler) => self.execute_nested_node_command(ready, handler, locked),
            Exec::Script(_) | Exec::Module(_) | Exec::Container => {
                unreachable!("scripts and modules may suspend; containers are not admitted")
            }
        };
        if self.effects.needs_more_slots() {
            self.reply.truncate(completion.reply_start);
        } else {
            self.complete_nested(completion);
        }
    }
}

/// The error for `EXEC` or `DISCARD` outside a transaction.
pub fn without_multi_error(command: &str) -> CmdError {
    CmdError::Other(format!("ERR {command} without MULTI").into())
}
