//! Starting a script: lookup, admission and locking.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use slotward_commands::{CmdError, CommandId, Flags, parse_integer};
use slotward_resp::Args;
use slotward_runtime::barrier::BarrierGuard;
use slotward_script::{Script, ScriptFlags, Sha, Step};
use slotward_types::{Slot, UnixMillis};

use super::functions::FunctionRef;
use super::host::{ScriptHost, ScriptLocks, Session};
use super::machines::Interpreter;
use super::registry::key_positions;
use super::running::{RunningScript, SavedConnState, run_to_completion};
use super::{ScriptInvocation, ScriptSource};
use crate::commands::call::Exec;
use crate::connection::CloseReason;
use crate::connection::batch::Batch;
use crate::locks::{self, ExclusiveGuard};
use crate::node::Node;
use crate::pipeline::admission::LOADING;
use crate::pipeline::context::{Attempt, ExecutionContext, Flow, Wait};
use crate::pipeline::{Check, Completion, Origin, Ready, Request, Stop};
use crate::worker::Worker;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// A script that is ready to run in an interpreter.
struct Callee {
    target: CalleeId,
    flags: Option<ScriptFlags>,
    uses_declared_keys: bool,
}

enum CalleeId {
    Script(Sha),
    Function(FunctionRef),
}

/// The reason a script is parked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParkReason {
    /// Waiting for a free interpreter.
    Interpreter,
    /// Waiting for the slots of the declared keys.
    Keys,
    /// Waiting for the exclusive multi-slot lock.
    MultiSlotLock,
    /// Waiting for a barrier action: see [`wait_for_barrier`].
    Barrier,
    /// The script has started and is suspended.
    Suspended,
}

impl ExecutionContext<'_> {
    /// Runs a script as far as possible without waiting. `locks` contains any locks already
    /// acquired.
    pub(crate) fn begin_script(
        &mut self,
        command: &Request<'_>,
        locks: &mut Option<ScriptLocks>,
    ) -> Flow {
        let Request { id, argv, .. } = *command;
        let Exec::Script(invocation) = command.info.exec else { unreachable!("not a script") };
        let worker = self.worker;
        let in_transaction = self.unit.is_atomic();
        if !in_transaction && let Some(flow) = self.start_debugging(id, invocation, argv) {
            return flow;
        }
        let Some((mut interpreter, sandbox)) = self.take_interpreter(in_transaction) else {
            return Flow::Wait(Wait::Script(ParkReason::Interpreter));
        };
        let callee = split_args(invocation, argv)
            .and_then(|split| Ok((split, self.find_script(&mut interpreter, invocation, argv)?)));
        let (arguments, callee) = match callee {
            Ok(found) => found,
            Err(text) => {
                worker.interpreters.release(self.node, interpreter);
                return self.fail_lookup(command, text);
            }
        };

        let request = Request { flags: effective_flags(command.flags, callee.flags), ..*command };
        let checked = self.check_script(&request, invocation, &callee, locks);
        // A script rejected because of its declared flags is still shown to monitors.
        let is_refused = matches!(checked, Err(Flow::Next)) && callee.flags.is_some();
        if checked.is_ok() || is_refused {
            self.feed_script_to_monitors(id, argv);
        }
        let (ready, is_out_of_memory) = match checked {
            Ok(checked) => checked,
            Err(flow) => {
                worker.interpreters.release(self.node, interpreter);
                return flow;
            }
        };

        let mut session = Session::new(locks.take().expect("locked above"), *self.last_tick);
        if !in_transaction {
            self.begin_undo();
            if self.must_speculate(&callee, &session.locks) {
                self.begin_speculation();
            }
        }
        session.in_transaction = in_transaction;
        session.has_speculated = self.unit.speculation.is_some();
        session.has_run_write = in_transaction;
        session.sandbox = sandbox;
        session.flags = callee.flags;
        session.is_out_of_memory = is_out_of_memory;
        session.read_only = invocation.read_only || declares_no_writes(&callee);
        let (running, step) = self.start(ready, interpreter, &callee.target, arguments, session);
        self.after_first_step(running, step, argv, locks)
    }

    /// Replies to a command whose script is unknown or does not compile.
    #[cold]
    fn fail_lookup(&mut self, command: &Request<'_>, text: String) -> Flow {
        let Request { id, argv, .. } = *command;
        if let Err(stop) = self.check_missing_script(command) {
            return self.reject_or_wait(id, stop);
        }
        self.feed_script_to_monitors(id, argv);
        let outcome = Err(CmdError::Other(text.into()));
        self.finish_command(Completion { id, argv, reply_start: self.reply.len(), outcome });
        Flow::Next
    }

    /// Only a node that would run a function may report it as missing, which clients do not retry.
    /// Any other may have yet to get it from its files, its master or its sentinels.
    fn check_missing_script(&mut self, command: &Request<'_>) -> Result<(), Stop> {
        let in_transaction = self.unit.is_atomic();
        if self.admission.is_loading() && !in_transaction {
            return Err(Stop::reject(Check::Role, LOADING));
        }
        // After `NOSCRIPT`, a client sends the text, which takes the checks with its own flags.
        if !matches!(command.info.exec, Exec::Script(it) if it.source == ScriptSource::Function) {
            return Ok(());
        }
        // As in Redis, a stale replica answers: only a function's own flags can forbid stale data.
        let flags = effective_flags(command.flags, None).union(Flags::STALE);
        let request = Request { flags, ..*command };
        if in_transaction {
            return self.admit(Origin::QueuedScript, &request).map(drop);
        }
        self.admit(Origin::ScriptStart { was_parked: false }, &request)?;
        let routed = self.route_queued(request.id, request.argv, request.flags, request.slots);
        self.session.asking = false;
        routed.map_err(|error| Stop::reject(Check::RoutingUnlocked, error))
    }

    /// Takes a whole script through the checks, and locks its keys unless `locks` has them. Also
    /// returns whether `maxmemory` is exceeded.
    #[inline]
    fn check_script<'r>(
        &mut self,
        request: &'r Request<'r>,
        invocation: ScriptInvocation,
        callee: &Callee,
        locks: &mut Option<ScriptLocks>,
    ) -> Result<(Ready<'r>, bool), Flow> {
        let id = request.id;
        if let Some(text) = self.declared_flags_error(invocation, callee) {
            return Err(self.reject(id, text));
        }
        let origin = match self.unit.pending_effects {
            Some(_) => Origin::QueuedScript,
            None => Origin::ScriptStart { was_parked: locks.is_some() },
        };
        let admitted = self.admit(origin, request).map_err(|stop| self.reject_or_wait(id, stop))?;
        // A script without flags would fail only at its first write.
        if !self.admission.role.is_master()
            && request.flags.contains(Flags::MAY_REPLICATE)
            && self.redirect_writer()
        {
            return Err(Flow::Next);
        }
        let locks = match locks {
            Some(locks) => locks,
            None => locks.insert(self.try_lock_script(request.slots, callee, request.argv)?),
        };
        let ready = self
            .check_locked(admitted, &mut locks.locked)
            .map_err(|stop| self.reject_or_wait(id, stop))?;
        Ok((ready, admitted.is_out_of_memory()))
    }

    /// The error if the script's own flags forbid this call.
    fn declared_flags_error(
        &self,
        invocation: ScriptInvocation,
        callee: &Callee,
    ) -> Option<&'static str> {
        let declared = callee.flags?;
        if declared.contains(ScriptFlags::NO_CLUSTER)
            && self.admission.live.settings.cluster_enabled
        {
            return Some("ERR Can not run script on cluster, 'no-cluster' flag is set.");
        }
        (invocation.read_only && !declared.contains(ScriptFlags::NO_WRITES))
            .then_some("ERR Can not execute a script with write flag using *_ro command.")
    }

    /// Finishes or suspends a script that has just started.
    #[inline]
    fn after_first_step(
        &mut self,
        running: RunningScript,
        step: Step,
        argv: Args<'_>,
        locks: &mut Option<ScriptLocks>,
    ) -> Flow {
        if step != Step::Done {
            self.unit.script = Some(Box::new(running.register(self, argv)));
            return Flow::Wait(Wait::Script(ParkReason::Suspended));
        }
        let in_transaction = running.saved.in_transaction;
        let locks = locks.insert(self.end_script(running, argv));
        if self.is_abandoned() && !in_transaction {
            self.roll_back(&mut locks.locked);
            return Flow::Wait(Wait::Script(ParkReason::MultiSlotLock));
        }
        Flow::Next
    }

    fn keeps_to_its_keys(&self, callee: &Callee) -> bool {
        // A compaction rule leads from a declared key to another.
        callee.uses_declared_keys && !self.node.keyspace.has_cross_slot_rules()
    }

    /// Whether a script may need slots that it could not wait for.
    fn must_speculate(&self, callee: &Callee, locks: &ScriptLocks) -> bool {
        !self.keeps_to_its_keys(callee) && locks.exclusive.is_none() && self.session.debug.is_none()
    }

    /// Sends the script to `MONITOR` clients, ahead of the commands it runs.
    fn feed_script_to_monitors(&mut self, id: CommandId, argv: Args<'_>) {
        if self.node.observe.has_watchers() {
            self.feed_monitors(id, argv);
        }
    }

    /// Runs a script until it finishes or is suspended.
    #[inline]
    fn start(
        &mut self,
        ready: Ready<'_>,
        mut interpreter: Box<Interpreter>,
        target: &CalleeId,
        (keys, args): (Args<'_>, Args<'_>),
        mut session: Session,
    ) -> (RunningScript, Step) {
        let started = session.slice_start;
        let start = self.reply.len();
        session.note_local_keys(self.node, || keys.iter().collect());
        let saved = SavedConnState::begin(self, ready);
        let step = {
            let mut host = ScriptHost { context: self, session: &mut session };
            let machine = &mut interpreter.machine;
            match target {
                CalleeId::Script(sha) => machine.run(sha, keys, args, &mut host),
                CalleeId::Function(function) => {
                    machine.run_function(function.library, &function.name, keys, args, &mut host)
                }
            }
        };
        let is_function = matches!(target, CalleeId::Function(_));
        (
            RunningScript {
                interpreter,
                session,
                id: ready.request().id,
                is_function,
                saved,
                started_at: started,
                reply_start: start,
            },
            step,
        )
    }

    /// Tries to take the script's locks without waiting.
    fn try_lock_script(
        &self,
        slots: &[Slot],
        callee: &Callee,
        argv: Args<'_>,
    ) -> Result<ScriptLocks, Flow> {
        let wait = |reason| Flow::Wait(Wait::Script(reason));
        if delays_barrier(self.worker, argv) {
            return Err(wait(ParkReason::Barrier));
        }
        let needs_exclusive = !self.keeps_to_its_keys(callee)
            && (!self.may_speculate() || !self.worker.script_history.of(argv).should_speculate());
        let reason = if needs_exclusive { ParkReason::MultiSlotLock } else { ParkReason::Keys };
        let acquire = || ExclusiveGuard::try_acquire(self.worker).ok_or(wait(reason));
        let exclusive = needs_exclusive.then(acquire).transpose()?;
        let slots = initial_slots(self.worker, slots, needs_exclusive);
        let locked = locks::try_lock(self.node, slots).ok_or(wait(reason))?;
        Ok(ScriptLocks::new(locked, exclusive))
    }

    /// Finds the command's script and compiles it in the interpreter.
    fn find_script(
        &mut self,
        interpreter: &mut Interpreter,
        invocation: ScriptInvocation,
        argv: Args<'_>,
    ) -> Result<Callee, String> {
        match invocation.source {
            ScriptSource::Function => {
                let function = self.find_function(interpreter, &argv[1])?;
                let flags = Some(function.flags);
                let uses_declared_keys = function.is_proven;
                Ok(Callee { target: CalleeId::Function(function), flags, uses_declared_keys })
            }
            ScriptSource::Digest => {
                let sha = Sha::parse(&argv[1]).ok_or(NO_SCRIPT)?;
                if let Some(script) = interpreter.machine.compiled(&sha) {
                    return Ok(self.callee(script));
                }
                let script = self.node.scripts.get(&sha).ok_or(NO_SCRIPT)?;
                compile(interpreter, &script)?;
                Ok(self.callee(&script))
            }
            ScriptSource::Text => {
                let text = &argv[1];
                let cached = self.worker.interpreters.get_cached(text, |script| *script.sha());
                if let Some(script) = cached.and_then(|sha| interpreter.machine.compiled(&sha)) {
                    return Ok(self.callee(script));
                }
                let script = add_script(self.node, interpreter, text, false, self.admission.now)?;
                self.worker.interpreters.cache(&script);
                Ok(self.callee(&script))
            }
        }
    }

    /// Another worker may evict or flush the script at any time. It still runs, because an
    /// interpreter drops removed scripts only between calls.
    fn callee(&self, script: &Script) -> Callee {
        // Read before writing, to avoid contention with other workers running the same script.
        let seconds = self.admission.now.0 as u64 / 1000;
        if script.last_use() != seconds {
            script.record_use(seconds);
        }
        let uses_declared_keys = script.uses_only_declared_keys();
        Callee {
            target: CalleeId::Script(*script.sha()),
            flags: script.flags(),
            uses_declared_keys,
        }
    }
}

/// Compiles a script and caches it, either permanently or subject to LRU eviction.
pub fn add_script(
    node: &Node,
    interpreter: &mut Interpreter,
    text: &[u8],
    permanent: bool,
    now: UnixMillis,
) -> Result<Arc<Script>, String> {
    let cached = node.scripts.get(&Sha::of(text));
    let needs_room = cached.is_none() && !permanent;
    let script = match cached {
        Some(script) => script,
        None => {
            let registry = node.commands.registry();
            let script = Script::new(text, &|name| key_positions(registry, name));
            Arc::new(script.map_err(|text| format!("ERR {text}"))?)
        }
    };
    compile(interpreter, &script)?;
    script.record_use(now.0 as u64 / 1000);
    if needs_room {
        node.scripts.make_room(text.len(), node.live.load().data.memory_limit);
    }
    node.scripts.insert(&script, permanent);
    Ok(script)
}

fn compile(interpreter: &mut Interpreter, script: &Arc<Script>) -> Result<(), String> {
    let compiled = interpreter.machine.compile(script);
    compiled.map_err(|text| format!("ERR Error compiling script (new function): {text}"))
}

/// Splits the arguments into `KEYS` and `ARGV`.
fn split_args(
    invocation: ScriptInvocation,
    argv: Args<'_>,
) -> Result<(Args<'_>, Args<'_>), String> {
    let count = parse_integer(&argv[2]).ok_or(match invocation.source {
        ScriptSource::Function => "ERR Bad number of keys provided",
        _ => "ERR value is not an integer or out of range",
    })?;
    let rest = argv.from(3);
    let count =
        usize::try_from(count).map_err(|_| "ERR Number of keys can't be negative".to_owned())?;
    if count > rest.len() {
        return Err("ERR Number of keys can't be greater than number of args".into());
    }
    Ok((rest.to(count), rest.from(count)))
}

/// The flags used for admission: from the script's declared flags, or else its command's.
fn effective_flags(command: Flags, declared: Option<ScriptFlags>) -> Flags {
    let Some(declared) = declared else {
        // Write permission is checked at the first write.
        return command.without(Flags::STALE);
    };
    let mut flags =
        if declared.contains(ScriptFlags::NO_WRITES) { Flags::READ } else { Flags::WRITE };
    if !declared.contains(ScriptFlags::NO_WRITES) && !declared.contains(ScriptFlags::ALLOW_OOM) {
        flags = flags.union(Flags::DENYOOM);
    }
    if declared.contains(ScriptFlags::ALLOW_STALE) {
        flags = flags.union(Flags::STALE);
    }
    flags
}

/// Looks up a script's declared flags, falling back to its command's.
pub(crate) fn flags_of(
    node: &Node,
    invocation: ScriptInvocation,
    argv: Args<'_>,
    command: Flags,
) -> Flags {
    let scripts = &node.scripts;
    let declared = match invocation.source {
        ScriptSource::Function => scripts.functions.load().flags(&argv[1]),
        ScriptSource::Digest => Sha::parse(&argv[1]).and_then(|sha| scripts.get(&sha)?.flags()),
        ScriptSource::Text if argv[1].starts_with(b"#!") => {
            Script::new(&argv[1], &|_| None).ok().and_then(|script| script.flags())
        }
        ScriptSource::Text => None,
    };
    declared.map_or(command, |declared| effective_flags(command, Some(declared)))
}

/// Whether the command is an `EVALSHA` of a script that is not cached.
pub(super) fn is_missing(node: &Node, invocation: ScriptInvocation, argv: Args<'_>) -> bool {
    let cached = || Sha::parse(argv.get(1)?).and_then(|sha| node.scripts.get(&sha));
    invocation.source == ScriptSource::Digest && cached().is_none()
}

/// Whether the command's script is known to access only its declared keys.
pub(crate) fn is_proven(worker: &Worker, invocation: ScriptInvocation, argv: Args<'_>) -> bool {
    let scripts = &worker.node.scripts;
    let name = &argv[1];
    let of_script = |script: &Arc<Script>| script.uses_only_declared_keys();
    match invocation.source {
        ScriptSource::Function => scripts.functions.load().is_proven(name),
        ScriptSource::Digest => {
            Sha::parse(name).and_then(|sha| scripts.get(&sha)).as_ref().is_some_and(of_script)
        }
        ScriptSource::Text => worker.interpreters.get_cached(name, of_script).unwrap_or(false),
    }
}

/// Whether this script might keep a pending barrier action waiting.
#[inline]
fn delays_barrier(worker: &Worker, argv: Args<'_>) -> bool {
    let node = &worker.node;
    node.barrier.has_pending_action()
        && !worker.script_history.of(argv).are_short()
        && node.scripts.busy().is_none()
}

/// Holds back a script that is not known to be short while a barrier action is pending. Otherwise,
/// overlapping scripts could delay a snapshot or a failover forever.
pub(crate) async fn wait_for_barrier(worker: &Worker, argv: Args<'_>) {
    while delays_barrier(worker, argv) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// The declared slots that a script locks before it starts. Under the exclusive multi-slot lock it
/// can lock them on demand, but routing in a cluster holds only for locked slots.
fn initial_slots<'s>(worker: &Worker, slots: &'s [Slot], exclusive: bool) -> &'s [Slot] {
    if exclusive && !worker.node.is_cluster() { &[] } else { slots }
}

/// Locks slots, after the multi-slot lock if `exclusive` is set.
pub(crate) async fn acquire_locks<'w>(
    worker: &'w Worker,
    slots: &[Slot],
    exclusive: bool,
) -> (BarrierGuard<'w>, ScriptLocks) {
    if !exclusive {
        let (barrier_guard, locked) = locks::lock(worker, slots).await;
        return (barrier_guard, ScriptLocks::new(locked, None));
    }
    let exclusive = ExclusiveGuard::acquire(worker).await;
    let (barrier_guard, locked) = locks::lock_under(&exclusive, worker, slots).await;
    (barrier_guard, ScriptLocks::new(locked, Some(exclusive)))
}

/// Awaits `wait`, or returns the `BUSY` error if a script past the threshold blocks it.
pub(crate) async fn or_busy<T>(
    node: &Node,
    slots: Option<&[Slot]>,
    flags: Flags,
    wait: impl Future<Output = T>,
) -> Result<T, &'static str> {
    tokio::select! {
        biased;
        value = wait => Ok(value),
        text = node.scripts.wait_for_busy(slots, flags) => Err(text),
    }
}

/// Runs a script inside a transaction, using the transaction's locks.
pub(crate) async fn run_queued(
    batch: &mut Batch<'_>,
    request: &Request<'_>,
    locks: &mut Option<ScriptLocks>,
    barrier_guard: &mut Option<BarrierGuard<'_>>,
) {
    let flow = batch.context().begin_script(request, locks);
    if let Flow::Wait(wait) = flow {
        assert!(
            matches!(wait, Wait::Script(ParkReason::Suspended)),
            "unexpected wait inside a transaction: {wait:?}"
        );
        // The script now stays inside the barrier with its own flag.
        *barrier_guard = None;
        let running = batch.unit.script.take().expect("the script is suspended");
        *locks = Some(run_to_completion(batch, running, request.argv).await);
    }
}

/// Waits for a script's requirements and runs it to completion.
pub(crate) async fn run_parked(
    batch: &mut Batch<'_>,
    request: &Request<'_>,
    mut reason: ParkReason,
) -> Result<Attempt, CloseReason> {
    let worker = batch.worker;
    let Request { id, info, argv, slots: key_slots, .. } = *request;
    loop {
        match reason {
            ParkReason::Interpreter => worker.interpreters.wait().await,
            ParkReason::Barrier => wait_for_barrier(worker, argv).await,
            ParkReason::Suspended => {
                let running = batch.unit.script.take().expect("the script is suspended");
                let mut locks = run_to_completion(batch, running, argv).await;
                if batch.context().is_abandoned() {
                    batch.context().roll_back(&mut locks.locked);
                    reason = ParkReason::MultiSlotLock;
                    continue;
                }
                drop(locks);
                return batch.refresh_admission().map(|()| Attempt::Done);
            }
            ParkReason::Keys | ParkReason::MultiSlotLock => {
                let exclusive = reason == ParkReason::MultiSlotLock;
                let waits_for = (!exclusive).then_some(key_slots);
                let locks =
                    acquire_locks(worker, initial_slots(worker, key_slots, exclusive), exclusive);
                let (_barrier_guard, locks) =
                    match or_busy(&worker.node, waits_for, info.flags, locks).await {
                        Ok(locks) => locks,
                        Err(text) => {
                            batch.context().reject(id, text);
                            return Ok(Attempt::Done);
                        }
                    };
                batch.refresh_admission()?;
                match batch.context().begin_script(request, &mut Some(locks)) {
                    Flow::Next => return Ok(Attempt::Done),
                    Flow::Wait(Wait::Script(next)) => reason = next,
                    _ => return Ok(Attempt::Retry),
                }
                continue;
            }
        }
        return batch.refresh_admission().map(|()| Attempt::Retry);
    }
}

fn declares_no_writes(callee: &Callee) -> bool {
    callee.flags.is_some_and(|flags| flags.contains(ScriptFlags::NO_WRITES))
}
