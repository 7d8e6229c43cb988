//! `MULTI`, `EXEC`, `WATCH`: queued commands that run as one.
//!
//! **Invariant:** while a transaction runs, it holds the slots of all its commands and of all
//! watched keys; what it propagates is one contiguous piece of the log.

use slotward_commands::{CmdError, CommandId, Flags, Group};
use slotward_keyspace::{Db, DbIndex, Locked, Watch};
use slotward_resp::{Args, OwnedArgs};
use slotward_types::Slot;

use crate::execution::admission::Admission;
use crate::execution::batch::Batch;
use crate::execution::call::{CommandInfo, CommandResult, Exec, Handler};
use crate::execution::conn::{End, Replies};
use crate::execution::data_command::DataCall;
use crate::execution::execute::{ExecutionContext, Flow};
use crate::execution::locking;
use crate::execution::parked;
use crate::execution::prepare::{Prepared, slots_of};
use crate::execution::script;
use crate::execution::watched::WatchedKeys;
use crate::node::Node;
use crate::platform::barrier::Inside;
use crate::platform::clock::{self, Ticks};
use crate::services::clients::mark;

/// What has been queued since `MULTI`.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    queue: Vec<(CommandId, OwnedArgs)>,
    bytes: u64,
    spoiled: bool,
}

impl Transaction {
    /// Queues a command.
    pub(crate) fn queue(&mut self, id: CommandId, args: OwnedArgs) {
        // The rest of a transaction that cannot succeed need not be kept.
        if !self.spoiled {
            self.bytes += args.as_args().bytes_total() as u64;
            self.queue.push((id, args));
        }
    }

    /// A command could not be queued: `EXEC` will refuse.
    pub(crate) fn spoil(&mut self) {
        self.spoiled = true;
        self.queue = Vec::new();
        self.bytes = 0;
    }

    /// What the arguments of its commands take.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// How many commands are queued.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }
}

const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

/// What a transaction needs before it can run.
struct Needs {
    /// The slots of its keys, ascending: what the cluster must have given to this node.
    routed: Vec<Slot>,
    /// These and the slots of the watched keys, ascending: what is held.
    slots: Vec<Slot>,
    /// Whether one of its commands is about more than its keys.
    whole: bool,
    /// Whether one of its commands may have to wait: a script, or one that finds keys as it runs.
    scripts: bool,
    /// Whether all that it asks about is the cluster (`redis-cli --cluster fix`).
    only_cluster: bool,
    /// Properties of all its commands together, as far as they decide whether it may run.
    flags: Flags,
    /// Properties that each of its commands has.
    common: Flags,
}

/// Runs the queued commands and counts the one that asked for it.
pub(crate) async fn exec(batch: &mut Batch<'_>) -> Result<(), End> {
    let id = CommandId(batch.conn.last_command);
    let (begun, start) = (Ticks::now(), batch.scratch.reply.len());
    exec_queued(batch).await?;
    if let Some(wish) = batch.conn.master_wish.take() {
        let node = batch.worker.node.clone();
        node.replication.carry_out(&node, wish).await;
        batch.renew()?;
    }
    let has_failed = batch.scratch.reply.as_bytes().get(start) == Some(&b'-');
    let args: OwnedArgs = std::iter::once(&b"EXEC"[..]).collect();
    let mut context = batch.context();
    *context.last = begun;
    context.count(id, start, has_failed, args.as_args());
    Ok(())
}

async fn exec_queued(batch: &mut Batch<'_>) -> Result<(), End> {
    let transaction = batch.conn.transaction.take().unwrap_or_default();
    let watched = std::mem::take(&mut batch.conn.watched);
    batch.conn.end_transaction();
    if transaction.spoiled {
        refuse(batch, ABORTED);
        return Ok(());
    }
    let node = batch.worker.node.clone();
    loop {
        let needs = needs(&node, &transaction, &watched);
        let writes = needs.flags.has(Flags::WRITE) || needs.flags.has(Flags::MAY_REPLICATE);
        batch.conn.client.mark(mark::BLOCKED, true);
        node.pause.wait_if(writes).await;
        batch.conn.client.mark(mark::BLOCKED, false);
        if batch.admission.limits_memory && needs.flags.has(Flags::WRITE) {
            let worker = batch.worker;
            let _inside = worker.participant.enter();
            if let Some(text) = batch.context().admission(needs.flags) {
                refuse(batch, &because_of(text));
                return Ok(());
            }
        }
        if attempt(batch, &transaction, &watched, &needs, writes).await? {
            return Ok(());
        }
    }
}

/// Waits for what the transaction needs and runs it. False if a pause has begun meanwhile, or it needs more now:
/// nothing was executed.
async fn attempt(
    batch: &mut Batch<'_>,
    transaction: &Transaction,
    watched: &WatchedKeys,
    needs: &Needs,
    writes: bool,
) -> Result<bool, End> {
    let node = batch.worker.node.clone();
    if needs.only_cluster && transaction.len() > 0 {
        return ask_cluster(batch, transaction).await;
    }
    if needs.scripts {
        return attempt_with_scripts(batch, transaction, watched, needs, writes).await;
    }
    if needs.whole {
        let all: Vec<Slot> = Slot::all().collect();
        batch.renew()?;
        let has_run = node
            .barrier
            .run_when(|| {
                if node.pause.stops(writes) {
                    return Some(false);
                }
                let mut locked = locking::lock_in_action(&node, &all)?;
                run(batch, transaction, watched, needs, &mut locked);
                Some(true)
            })
            .await;
        batch.renew()?;
        return Ok(has_run);
    }
    let worker = batch.worker;
    let held = locking::lock(worker, &needs.slots);
    let held = script::or_busy(&node, Some(&needs.slots), Flags::NONE, held).await;
    let (_gate, _inside, mut locked) = match held {
        Ok(held) => held,
        Err(text) => {
            refuse(batch, &because_of(text));
            return Ok(true);
        }
    };
    batch.renew()?;
    // It begins in the barrier, so not from here on.
    if node.pause.stops(writes) || follows_far_rules(&node, needs.flags) {
        return Ok(false);
    }
    run(batch, transaction, watched, needs, &mut locked);
    Ok(true)
}

/// Runs a transaction that holds no data: each of its commands may wait for what the sentinels decide, as it
/// would alone.
async fn ask_cluster(batch: &mut Batch<'_>, transaction: &Transaction) -> Result<bool, End> {
    let node = batch.worker.node.clone();
    batch.renew()?;
    batch.scratch.reply.array(transaction.len());
    for (id, args) in &transaction.queue {
        let argv = args.as_args();
        let mut context = batch.context();
        if context.is_refused_by_now(*id, argv) {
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
        context.settle_quietly(*id, start, outcome, argv);
    }
    batch.renew()?;
    Ok(true)
}

/// The same for one that runs scripts. They may have to wait, so it is not run in the barrier: who has
/// passed the gate alone and holds all slots is as much alone.
async fn attempt_with_scripts(
    batch: &mut Batch<'_>,
    transaction: &Transaction,
    watched: &WatchedKeys,
    needs: &Needs,
    writes: bool,
) -> Result<bool, End> {
    let node = batch.worker.node.clone();
    let all: Vec<Slot> = if needs.whole { Slot::all().collect() } else { Vec::new() };
    let slots = if needs.whole { &all } else { &needs.slots };
    let alone = needs.whole || !batch.admission.live.settings.cluster_enabled;
    let hold = script::hold(batch.worker, slots, alone);
    let (inside, held) = match script::or_busy(&node, Some(slots), Flags::NONE, hold).await {
        Ok(held) => held,
        Err(text) => {
            refuse(batch, &because_of(text));
            return Ok(true);
        }
    };
    batch.renew()?;
    if node.pause.stops(writes) {
        return Ok(false);
    }
    let (mut inside, mut held) = (Some(inside), Some(held));
    let locked = script::locked(&mut held);
    if !begin(batch, transaction, watched, needs, locked) {
        return Ok(true);
    }
    for (id, args) in &transaction.queue {
        let argv = args.as_args();
        if batch.context().is_refused_by_now(*id, argv) {
            continue;
        }
        if let Exec::Script(calls) = node.commands.info(*id).exec {
            script::run_queued(batch, *id, calls, argv, &mut held, &mut inside).await;
        } else {
            run_queued(batch, *id, argv, script::locked(&mut held), &mut inside).await;
        }
    }
    end(batch, script::locked(&mut held));
    Ok(true)
}

/// Runs a queued command, which may find that it needs more slots. The gate of several was passed alone.
async fn run_queued<'w>(
    batch: &mut Batch<'w>,
    id: CommandId,
    argv: Args<'_>,
    locked: &mut Locked<'static>,
    inside: &mut Option<Inside<'w>>,
) {
    let worker = batch.worker;
    loop {
        let start = batch.scratch.reply.len();
        batch.context().run_queued(id, argv, locked);
        let more = batch.scratch.effects.take_needs();
        if more.is_empty() {
            return;
        }
        batch.scratch.reply.truncate(start);
        for slot in more {
            if !locked.holds(slot) {
                locking::lock_one_more(worker, slot, inside, locked).await;
            }
        }
    }
}

fn refuse(batch: &mut Batch<'_>, text: &str) {
    batch.worker.stats.on_error(text);
    batch.scratch.reply.error(text);
}

/// What `EXEC` answers when the transaction may not run.
pub(crate) fn because_of(refusal: &str) -> String {
    format!("EXECABORT Transaction discarded because of: {refusal}")
}

/// Whether a command with these flags may need slots that compaction rules lead to. Definite while the slots of its
/// keys are held.
pub(crate) fn follows_far_rules(node: &Node, flags: Flags) -> bool {
    flags.has(Flags::FOLLOWS_RULES) && node.keyspace.has_far_rules() && !node.is_cluster()
}

fn needs(node: &Node, transaction: &Transaction, watched: &WatchedKeys) -> Needs {
    let registry = node.commands.registry();
    let mut needs = Needs {
        routed: Vec::new(),
        slots: Vec::new(),
        whole: false,
        scripts: false,
        only_cluster: watched.is_empty(),
        flags: Flags::NONE,
        common: Flags::STALE,
    };
    let is_cluster = node.is_cluster();
    let mut indexes = Vec::new();
    for (id, args) in &transaction.queue {
        let argv = args.as_args();
        indexes.clear();
        // Arguments that name no keys as they should make the command fail when its turn comes.
        if registry.keys_of(*id, argv, &mut indexes).is_ok() {
            let slots = indexes.iter().map(|index| slotward_types::slot_of(&argv[*index]));
            needs.routed.extend(slots);
        }
        let info = node.commands.info(*id);
        let mut flags = info.flags;
        if let Exec::Script(calls) = info.exec {
            flags = script::flags_of(node, calls, argv, flags);
            needs.scripts = true;
        }
        needs.scripts |= registry.may_need_more(*id) && !is_cluster;
        needs.scripts |= follows_far_rules(node, flags);
        needs.flags = needs.flags.and(flags);
        if !flags.has(Flags::STALE) {
            needs.common = Flags::NONE;
        }
        needs.whole |= info.exec.is_about_more_than_keys();
        needs.only_cluster = needs.only_cluster && registry.command(*id).group == Group::Cluster;
    }
    let watched = watched.iter().map(Watch::slot);
    needs.slots = needs.routed.iter().copied().chain(watched).collect();
    for slots in [&mut needs.routed, &mut needs.slots] {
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
    needs: &Needs,
    locked: &mut Locked<'static>,
) {
    if begin(batch, transaction, watched, needs, locked) {
        for (id, args) in &transaction.queue {
            let mut context = batch.context();
            if !context.is_refused_by_now(*id, args.as_args()) {
                context.run_queued(*id, args.as_args(), locked);
            }
        }
        end(batch, locked);
    }
}

/// Begins the reply, if the transaction may run.
fn begin(
    batch: &mut Batch<'_>,
    transaction: &Transaction,
    watched: &WatchedKeys,
    needs: &Needs,
    locked: &mut Locked<'static>,
) -> bool {
    if batch.admission.is_outdated(&batch.worker.node) {
        // The role changed while the slots were waited for, or a pause has ended. What was executed
        // before, in the old role, may not be answered in the new one.
        let word = batch.admission.word;
        if word.is_managed() && batch.worker.node.role.load() != word {
            batch.conn.client.kill();
            return false;
        }
        batch.admission = Admission::new(&batch.worker.node);
    }
    notice_expired(batch, watched, locked);
    let mut context = batch.context();
    if watched.iter().any(Watch::is_dirty) {
        context.reply.null_array();
        return false;
    }
    let is_write = needs.flags.has(Flags::WRITE);
    let touches_data = is_write || needs.flags.has(Flags::READ);
    let refusal = match touches_data {
        true => context.admission.refusal(needs.flags),
        false => context.admission.stale_refusal(needs.common),
    };
    let queue = transaction.queue.iter().map(|(id, args)| (*id, args.as_args()));
    let flags = if is_write { Flags::WRITE } else { Flags::READ };
    let refused = refusal.map(because_of).or_else(|| {
        let routed = context.route_transaction(queue, &needs.routed, flags, locked);
        routed.err().map(|error| error.to_string())
    });
    if let Some(text) = refused {
        context.worker.stats.on_error(&text);
        context.reply.error(&text);
        return false;
    }
    context.reply.array(transaction.len());
    context.conn.propagated = Some(Vec::new());
    true
}

/// Appends what the transaction changed, and serves those who waited for it.
fn end(batch: &mut Batch<'_>, locked: &mut Locked<'static>) {
    let context = batch.context();
    let propagated = context.conn.propagated.take().expect("it was set before the first command");
    if !propagated.is_empty() {
        let commands: Vec<(DbIndex, _)> =
            propagated.iter().map(|(db, args)| (*db, args.as_args())).collect();
        let mut slots = locked.slots();
        let slot = slots.next().filter(|_| slots.next().is_none());
        context.node.replication.tell_time(context.admission.now);
        context.conn.last_write = context.node.replication.append(slot, &commands);
    }
    context.node.tracking.flush();
    if context.node.keyspace.has_ready() {
        // It may have taken long.
        batch.admission.now = clock::unix_now();
        if let Err(missing) = batch.context().serve_waiting(locked) {
            batch.conn.unserved.extend(missing.ready);
        }
    }
}

/// A watched key whose time came meanwhile has changed: looking at it makes its watch notice.
fn notice_expired(batch: &Batch<'_>, watched: &WatchedKeys, locked: &mut Locked<'static>) {
    if watched.is_empty() {
        return;
    }
    let admission = &batch.admission;
    let node = &batch.worker.node;
    let limits = &admission.live.data.limits;
    let mut db =
        Db::new(node.keyspace, locked, DbIndex(0), admission.now, admission.policy, limits);
    for watch in watched.iter() {
        db.select(watch.db());
        let key = db.key(watch.key());
        db.exists(&key);
    }
    node.propagate_expired(&mut db);
}

impl ExecutionContext<'_> {
    /// Queues a command of a transaction, after the tests that it would have to pass now.
    pub(crate) fn enqueue(
        &mut self,
        id: CommandId,
        info: &CommandInfo,
        prepared: &Prepared,
        argv: Args<'_>,
        slots: &[Slot],
    ) -> Flow {
        if matches!(info.exec, Exec::Container) {
            return self.container(id, argv);
        }
        if info.flags.has(Flags::NO_MULTI) {
            let text = "ERR Command not allowed inside a transaction";
            return self.reject(id, text);
        }
        let is_data = matches!(info.exec, Exec::Data(_));
        if let Err(error) = self.route_queued((id, argv, info.flags), slots_of(prepared, slots)) {
            return self.reject(id, &error.to_string());
        }
        let flags = match info.exec {
            Exec::Script(calls) => script::flags_of(self.node, calls, argv, info.flags),
            _ => info.flags,
        };
        if (is_data || flags.has(Flags::WRITE))
            && let Some(refusal) = self.admission(flags)
        {
            return self.reject(id, refusal);
        }
        let transaction = self.conn.transaction.as_mut().expect("MULTI was said");
        transaction.queue(id, OwnedArgs::from(argv));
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
                self.call_and_propagate(&data, locked)
            }
            Exec::Node(handler) => self.call_queued_node(id, handler, argv, locked),
            Exec::Script(_) | Exec::Container => {
                unreachable!("scripts are run where they may wait; containers are not queued")
            }
        };
        self.settle_quietly(id, start, outcome, argv);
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
                parked::at_once(run(&mut call))
            }
            Handler::Script(_) => unreachable!("the table of commands makes scripts of them"),
        };
        if self.node.commands.info(id).flags.is_of_data() {
            self.conn.tell_of_all(self.admission.word);
        }
        self.propagate_and_audit(id, &outcome, argv);
        outcome
    }

    /// Like [`ExecutionContext::settle`]; the reply is part of `EXEC`'s and stays.
    fn settle_quietly(
        &mut self,
        id: CommandId,
        start: usize,
        outcome: CommandResult,
        argv: Args<'_>,
    ) {
        let replies = std::mem::replace(&mut self.conn.replies, Replies::On);
        self.settle(id, start, outcome, argv);
        self.conn.replies = replies;
    }
}

/// `EXEC` and `DISCARD` need a transaction.
pub(crate) fn without_multi(command: &str) -> CmdError {
    CmdError::Other(format!("ERR {command} without MULTI").into())
}
