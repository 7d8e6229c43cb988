//! `MULTI`, `EXEC`, `WATCH`: queued commands that run atomically.
//!
//! **Invariant:** a running transaction holds the slots of all its commands and watched keys, and
//! its effects are contiguous in the log.

mod suspendable;

use slotward_commands::{CmdError, CommandId, Flags, Group};
use slotward_keyspace::{Db, DbIndex, Locked, Watch};
use slotward_resp::{Args, OwnedArgs, Span};
use slotward_types::Slot;

use crate::execution::admission::Admission;
use crate::execution::admission::READ_ONLY;
use crate::execution::batch::Batch;
use crate::execution::call::{CommandInfo, CommandResult, Exec, Handler};
use crate::execution::conn::{CloseReason, ReplyMode};
use crate::execution::data_command::DataCall;
use crate::execution::execute::Wait;
use crate::execution::execute::{ExecutionContext, Flow};
use crate::execution::loans;
use crate::execution::locking;
use crate::execution::parked;
use crate::execution::pending_effects::PendingEffects;
use crate::execution::prepare::{PreparedCommand, slots_of};
use crate::execution::script;
use crate::execution::undo::limit_error;
use crate::execution::watched::{Presence, WatchedKeys};
use crate::node::Node;
use crate::platform::clock::{self, Ticks};
use crate::services::clients::mark;
use crate::services::pause::Paused;

/// The commands queued since `MULTI`.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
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
    pub(crate) fn commands(&self) -> impl ExactSizeIterator<Item = (CommandId, Args<'_>)> {
        self.queue.iter().map(|(id, args)| (*id, args.as_args()))
    }

    /// Total size of the queued arguments.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of queued commands.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }
}

pub(crate) const WATCH_INSIDE_MULTI: CmdError =
    CmdError::text("ERR WATCH inside MULTI is not allowed");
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
    /// The union of the commands' flags, for admission.
    flags: Flags,
    /// Flags shared by all commands.
    common_flags: Flags,
}

/// The outcome of locking a transaction's slots and running it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// It has run, or was refused.
    Done,
    /// Nothing has run: a pause has started, or it now needs more locks.
    Retry,
    /// Nothing has run: it needs offloaded values, or earlier replies must be sent first.
    AdmitAgain,
}

/// Runs the queued commands and counts the `EXEC`. Returns `false`, with the transaction still open,
/// if the `EXEC` must be admitted again.
pub(crate) async fn exec(batch: &mut Batch<'_>) -> Result<bool, CloseReason> {
    let id = CommandId(batch.conn.last_command);
    let started_at = Ticks::now();
    let start = batch.scratch.reply.len();
    let transaction = batch.conn.transaction.take().unwrap_or_default();
    let watched = std::mem::take(&mut batch.conn.watched);
    if exec_queued(batch, &transaction, &watched).await? == Attempt::AdmitAgain {
        batch.conn.transaction = Some(transaction);
        batch.conn.watched = watched;
        return Ok(false);
    }
    // A transaction that was refused early has not ended yet.
    if batch.conn.client.has_flag(mark::MULTI) {
        batch.conn.end_transaction();
    }
    if let Some(target) = batch.conn.deferred_replicaof.take() {
        let node = &batch.worker.node;
        node.replication.apply_replicaof(node, target).await;
        batch.refresh_admission()?;
    }
    let has_failed = batch.scratch.reply.as_bytes().get(start) == Some(&b'-');
    let argv = Args::new(b"EXEC", &[Span { start: 0, len: 4 }]);
    let mut context = batch.context();
    *context.last_tick = started_at;
    context.record_stats(id, start, has_failed, argv);
    context.suppress_reply(start);
    Ok(true)
}

async fn exec_queued(
    batch: &mut Batch<'_>,
    transaction: &Transaction,
    watched: &WatchedKeys,
) -> Result<Attempt, CloseReason> {
    if transaction.is_aborted {
        reply_error(batch, ABORTED);
        return Ok(Attempt::Done);
    }
    let node = &batch.worker.node;
    if node.keyspace.has_snapshots() {
        loans::wait_for_all(batch.worker, batch.conn.db, transaction.commands()).await;
    }
    loop {
        let needs = lock_requirements(node, transaction, watched);
        let writes =
            needs.flags.contains(Flags::WRITE) || needs.flags.contains(Flags::MAY_REPLICATE);
        if node.pause.blocks(writes) {
            // A handover waits for these replies, so they must not wait for the end of its pause.
            // After an abandoned attempt, the transaction cannot be admitted again.
            if batch.conn.pending_replies.is_some() && batch.conn.client.has_flag(mark::MULTI) {
                return Ok(Attempt::AdmitAgain);
            }
            batch.conn.client.set_flag(mark::BLOCKED, true);
            node.pause.wait(writes).await;
            batch.conn.client.set_flag(mark::BLOCKED, false);
            batch.refresh_admission()?;
        }
        // Any refusal that is not about memory is left to `begin`, which can redirect instead.
        if batch.admission.limits_memory
            && needs.flags.contains(Flags::WRITE)
            && batch.admission.refusal(needs.flags).is_none()
        {
            let worker = batch.worker;
            let _barrier_guard = worker.participant.enter();
            if let Some(text) = batch.context().admission(needs.flags) {
                batch.conn.end_transaction();
                if batch.context().retry_through_proxy(text).is_none() {
                    reply_error(batch, &execabort_error(text));
                }
                return Ok(Attempt::Done);
            }
        }
        let attempt = try_exec(batch, transaction, watched, &needs, writes).await?;
        if attempt != Attempt::Retry {
            return Ok(attempt);
        }
    }
}

/// Locks and runs the transaction.
async fn try_exec(
    batch: &mut Batch<'_>,
    transaction: &Transaction,
    watched: &WatchedKeys,
    needs: &LockRequirements,
    writes: bool,
) -> Result<Attempt, CloseReason> {
    let node = &batch.worker.node;
    if needs.only_cluster && transaction.len() > 0 {
        return exec_cluster_only(batch, transaction).await;
    }
    if needs.may_suspend {
        return suspendable::try_exec(batch, transaction, watched, needs, writes).await;
    }
    if needs.whole_keyspace {
        let all_slots: Vec<Slot> = Slot::all().collect();
        batch.refresh_admission()?;
        let attempt = node
            .barrier
            .run_when(|| {
                if node.pause.blocks(writes) {
                    return Some(Attempt::Retry);
                }
                let mut locked = locking::try_lock_in_action(node, &all_slots)?;
                // Slow commands may have delayed the action.
                batch.admission.now = clock::unix_now();
                Some(run(batch, transaction, watched, needs, &mut locked))
            })
            .await;
        batch.refresh_admission()?;
        return Ok(attempt);
    }
    let worker = batch.worker;
    let locks = locking::lock(worker, &needs.slots);
    let locks = script::or_busy(node, Some(&needs.slots), Flags::NONE, locks).await;
    let (_barrier_guard, mut locked) = match locks {
        Ok(locks) => locks,
        Err(text) => {
            reply_error(batch, &execabort_error(text));
            return Ok(Attempt::Done);
        }
    };
    batch.refresh_admission()?;
    // A pause starts in a barrier action, so none can start after this check.
    if node.pause.blocks(writes) || follows_cross_slot_rules(node, needs.flags) {
        return Ok(Attempt::Retry);
    }
    Ok(run(batch, transaction, watched, needs, &mut locked))
}

/// Runs a transaction of cluster commands without locks. Each may wait for the sentinels, as it
/// would outside a transaction.
async fn exec_cluster_only(
    batch: &mut Batch<'_>,
    transaction: &Transaction,
) -> Result<Attempt, CloseReason> {
    let node = &batch.worker.node;
    batch.refresh_admission()?;
    batch.scratch.reply.array(transaction.len());
    for (id, args) in &transaction.queue {
        let argv = args.as_args();
        let mut context = batch.context();
        if context.reject_queued_if_denied(*id, argv) {
            continue;
        }
        let Exec::Node(Handler::Async(run) | Handler::ImmediateOrAsync(_, run)) =
            node.commands.info(*id).exec
        else {
            context.run_queued(*id, argv, &mut Locked::new());
            continue;
        };
        let start = context.reply.len();
        context.effects.clear();
        let outcome = run(&mut context.node_call(argv, None)).await;
        context.propagate_and_audit(*id, &outcome, argv);
        context.finish_queued(*id, start, outcome, argv);
    }
    batch.refresh_admission()?;
    Ok(Attempt::Done)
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
        common_flags: Flags::STALE,
    };
    let is_cluster = node.is_cluster();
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
        if matches!(info.exec, Exec::Module(_)) {
            needs.may_suspend = true;
            needs.has_exclusive_module |=
                script::module::needs_exclusive(node, !indexes.is_empty());
        }
        needs.may_suspend |= registry.may_need_more_slots(*id) && !is_cluster;
        needs.may_suspend |= follows_cross_slot_rules(node, flags);
        needs.may_discover_keys |=
            registry.may_need_more_slots(*id) || flags.contains(Flags::FOLLOWS_COMPACTION_RULES);
        needs.flags = needs.flags.union(flags);
        if !flags.contains(Flags::STALE) {
            needs.common_flags = Flags::NONE;
        }
        needs.whole_keyspace |= info.exec.needs_whole_keyspace();
        needs.only_cluster = needs.only_cluster && registry.command(*id).group == Group::Cluster;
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
fn run(
    batch: &mut Batch<'_>,
    transaction: &Transaction,
    watched: &WatchedKeys,
    needs: &LockRequirements,
    locked: &mut Locked<'static>,
) -> Attempt {
    if batch.context().lacks_values(transaction, locked) {
        return Attempt::AdmitAgain;
    }
    if may_exceed_memory(batch, transaction) {
        batch.context().begin_undo();
    }
    if !begin(batch, transaction, watched, needs, locked) {
        batch.context().end_undo();
        return Attempt::Done;
    }
    for (id, argv) in transaction.commands() {
        let mut context = batch.context();
        if context.reject_queued_if_denied(id, argv) {
            continue;
        }
        if context.conn.undo.is_none() {
            context.run_queued(id, argv, locked);
            continue;
        }
        let start = context.reply.len();
        let info = *context.node.commands.info(id);
        context.prepare_undo((id, &info), argv, locked);
        context.run_queued(id, argv, locked);
        if abort_after_failure(batch, (&info, start), locked) {
            return Attempt::Done;
        }
    }
    end(batch, locked);
    Attempt::Done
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
    (info, start): (&CommandInfo, usize),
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

/// Checks that the transaction may run, and writes the reply header. Returns `false` if it may not.
fn begin(
    batch: &mut Batch<'_>,
    transaction: &Transaction,
    watched: &WatchedKeys,
    needs: &LockRequirements,
    locked: &mut Locked<'static>,
) -> bool {
    batch.conn.end_transaction();
    if batch.conn.client.is_killed() {
        return false;
    }
    if batch.admission.is_outdated(&batch.worker.node) {
        // The role changed or a pause ended while waiting for the slots. Replies from the old role
        // must not be sent in the new one.
        let role = batch.admission.role;
        if role.is_managed() && batch.worker.node.role.load() != role {
            batch.conn.client.kill();
            return false;
        }
        batch.admission = Admission::new(&batch.worker.node);
        batch.apply_conn_options();
    }
    let has_changed = has_watched_changed(batch, watched, locked);
    let mut context = batch.context();
    if has_changed {
        context.reply.null_array();
        return false;
    }
    let is_write = needs.flags.contains(Flags::WRITE);
    let touches_data = is_write || needs.flags.contains(Flags::READ);
    let refusal = match touches_data {
        true => context.admission.refusal(needs.flags),
        false => context.admission.stale_refusal(needs.common_flags),
    };
    let queue = transaction.commands();
    let flags = if is_write { Flags::WRITE } else { Flags::READ };
    // On a node that has become a replica since the commands were queued, a redirect comes first.
    let is_routed = refusal.is_none() || !context.admission.role.is_master();
    let routed =
        is_routed.then(|| context.route_transaction(queue, &needs.key_slots, flags, locked));
    let redirect = routed.and_then(Result::err).map(|error| error.to_string());
    let refusal = refusal.filter(|_| redirect.is_none());
    let error_text = redirect.or_else(|| refusal.map(execabort_error));
    if refusal == Some(READ_ONLY) && context.redirect_writer() {
        return false;
    }
    if let Some(text) = error_text {
        if context.retry_through_proxy(refusal.unwrap_or(&text)).is_none() {
            context.worker.stats.on_error(&text);
            context.reply.error(&text);
        }
        return false;
    }
    context.reply.array(transaction.len());
    context.conn.pending_effects = Some(PendingEffects::default());
    true
}

/// Appends the transaction's effects and serves blocked clients.
fn end(batch: &mut Batch<'_>, locked: &mut Locked<'static>) {
    let mut context = batch.context();
    context.end_undo();
    let propagated = context.conn.pending_effects.take().expect("set when the transaction started");
    if !propagated.is_empty() {
        let commands = propagated.as_commands();
        let mut slots = locked.slots();
        let slot = slots.next().filter(|_| slots.next().is_none());
        context.node.replication.append_timestamp(context.admission.now);
        context.conn.last_write = context.node.replication.append(slot, &commands);
    }
    context.node.tracking.flush();
    if context.node.keyspace.has_ready() {
        // Refresh the time, since the transaction may have been slow.
        batch.admission.now = clock::unix_now();
        if let Err(contended) = batch.context().serve_blocked(locked) {
            batch.conn.unserved_slots.extend(contended.ready);
        }
    }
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
        // The lookup deletes an expired key, which dirties its watch. An active region deletes it later.
        let exists = db.exists(&key);
        has_changed |= match before {
            Presence::Visible if admission.records_changes && !exists => true,
            Presence::Hidden if admission.records_changes => exists,
            _ => watch.is_dirty(),
        };
    }
    node.propagate_expired(&mut db);
    has_changed
}

impl ExecutionContext<'_> {
    /// Checks a command and queues it in the transaction.
    pub(crate) fn enqueue(
        &mut self,
        id: CommandId,
        info: &CommandInfo,
        prepared: &PreparedCommand,
        argv: Args<'_>,
        slots: &[Slot],
    ) -> Flow {
        if matches!(info.exec, Exec::Container) {
            return self.reject_container(id, argv);
        }
        if info.flags.contains(Flags::NO_MULTI) {
            let text = "ERR Command not allowed inside a transaction";
            return self.reject(id, text);
        }
        let is_data = matches!(info.exec, Exec::Data(_) | Exec::Module(_));
        if let Err(error) = self.route_queued(id, argv, info.flags, slots_of(prepared, slots)) {
            return self.reject(id, &error.to_string());
        }
        let flags = match info.exec {
            Exec::Script(invocation) => script::flags_of(self.node, invocation, argv, info.flags),
            _ => info.flags,
        };
        if (is_data || flags.contains(Flags::WRITE))
            && let Some(refusal) = self.admission(flags)
        {
            // A handover is in progress: wait until the new master is known.
            if self.node.pause.hold_mode() != Paused::Nothing {
                return Flow::Wait(Wait::Pause(true));
            }
            return self.reject(id, refusal);
        }
        self.queue_command(id, argv)
    }

    /// Queues a command that has passed all checks.
    pub(crate) fn queue_command(&mut self, id: CommandId, argv: Args<'_>) -> Flow {
        let transaction = self.conn.transaction.as_mut().expect("inside MULTI");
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

    /// Runs one queued command of a transaction whose slots are all held.
    pub(crate) fn run_queued(
        &mut self,
        id: CommandId,
        argv: Args<'_>,
        locked: &mut Locked<'static>,
    ) {
        let info = *self.node.commands.info(id);
        let start = self.reply.len();
        let outcome = match info.exec {
            Exec::Data(run) => {
                let actor = self.conn.client.id;
                let data =
                    DataCall { id, flags: info.flags, run, argv, key: None, slot: None, actor };
                self.check_atomic_budget(info.flags)
                    .and_then(|()| self.call_and_propagate(&data, locked))
            }
            Exec::Node(handler) => self.call_queued_node(id, handler, argv, locked),
            Exec::Script(_) | Exec::Module(_) | Exec::Container => {
                unreachable!("scripts and modules may suspend; containers are not queued")
            }
        };
        // The command will be repeated once it has those slots.
        if info.locks_on_demand && self.effects.needs_more_slots() {
            return;
        }
        self.finish_queued(id, start, outcome, argv);
    }

    fn call_queued_node(
        &mut self,
        id: CommandId,
        handler: Handler,
        argv: Args<'_>,
        locked: &mut Locked<'static>,
    ) -> CommandResult {
        self.effects.clear();
        let mut call = self.node_call(argv, Some(locked));
        let outcome = match handler {
            Handler::Immediate(run) | Handler::Exclusive(run) => run(&mut call),
            Handler::Async(run) | Handler::ImmediateOrAsync(_, run) => {
                parked::poll_once(run(&mut call))
            }
            Handler::Script(_) => unreachable!("script handlers are mapped to Exec::Script"),
        };
        if self.node.commands.info(id).flags.accesses_data() {
            self.conn.depend_on_whole_log(self.admission.role);
        }
        self.propagate_and_audit(id, &outcome, argv);
        outcome
    }

    /// Like [`ExecutionContext::finish_command`], but never suppresses the reply, which is part of
    /// `EXEC`'s.
    fn finish_queued(
        &mut self,
        id: CommandId,
        start: usize,
        outcome: CommandResult,
        argv: Args<'_>,
    ) {
        let reply_mode = std::mem::replace(&mut self.conn.reply_mode, ReplyMode::On);
        self.finish_command(id, start, outcome, argv);
        self.conn.reply_mode = reply_mode;
    }
}

/// The error for `EXEC` or `DISCARD` outside a transaction.
pub(crate) fn without_multi_error(command: &str) -> CmdError {
    CmdError::Other(format!("ERR {command} without MULTI").into())
}
