//! Starting a script: lookup, admission and locking.

use std::future::Future;
use std::sync::Arc;

use slotward_commands::{CmdError, CommandId, Flags, parse_integer};
use slotward_keyspace::Locked;
use slotward_resp::Args;
use slotward_script::{Script, ScriptFlags, Sha, Step};
use slotward_types::{Slot, UnixMillis};

use super::functions::FunctionRef;
use super::host::{ScriptHost, ScriptLocks, Session};
use super::machines::Interpreter;
use super::registry::key_positions;
use super::running::{RunningScript, SavedConnState, run_to_completion};
use super::{ScriptInvocation, ScriptSource};
use crate::execution::admission::OUT_OF_MEMORY;
use crate::execution::batch::Batch;
use crate::execution::call::CommandInfo;
use crate::execution::conn::CloseReason;
use crate::execution::eviction;
use crate::execution::execute::{ExecutionContext, Flow, Wait};
use crate::execution::locking::{self, MultiSlotGuard};
use crate::execution::prepare::{PreparedCommand, slots_of};
use crate::execution::worker::Worker;
use crate::node::Node;
use crate::platform::barrier::BarrierGuard;
use crate::services::pause::Paused;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// A script that is ready to run in an interpreter.
struct Callee {
    which: CalleeId,
    flags: Option<ScriptFlags>,
    uses_declared_keys: bool,
}

enum CalleeId {
    Script(Sha),
    Function(FunctionRef),
}

/// The reason a script is parked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ParkReason {
    /// An interpreter.
    Machine,
    /// The slots of its keys.
    Keys,
    /// The exclusive multi-slot lock.
    MultiSlotLock,
    /// The script has started and is suspended.
    Suspended,
}

impl ExecutionContext<'_> {
    /// Runs a script as far as possible without waiting. `held` has any locks already acquired.
    pub(crate) fn begin_script(
        &mut self,
        (id, info, calls): (CommandId, &CommandInfo, ScriptInvocation),
        keys: &[Slot],
        argv: Args<'_>,
        held: &mut Option<ScriptLocks>,
    ) -> Flow {
        let worker = self.worker;
        let in_transaction = self.conn.propagated.is_some();
        if !in_transaction && let Some(flow) = self.start_debugging(id, calls, argv) {
            return flow;
        }
        let Some((mut interpreter, copies)) = self.take_interpreter(in_transaction) else {
            return Flow::Wait(Wait::Script(ParkReason::Machine));
        };
        let start = self.reply.len();
        let split = split_args(calls, argv);
        let callee =
            split.and_then(|split| Ok((split, self.find_script(&mut interpreter, calls, argv)?)));
        let ((key_args, args), callee) = match callee {
            Ok(found) => found,
            Err(text) => {
                worker.interpreters.release(self.node, interpreter);
                self.feed_script_to_monitors(id, argv);
                self.settle(id, start, Err(CmdError::Other(text.into())), argv);
                return Flow::Next;
            }
        };
        let flags = effective_flags(info.flags, callee.flags);
        let begun = self.may_begin(id, flags, &callee, calls, keys).and_then(|is_out_of_memory| {
            if held.is_none() {
                *held = Some(self.hold(keys, &callee)?);
            }
            // A transaction has already done these checks.
            if !in_transaction {
                if self.admission.is_outdated(self.node) {
                    return Err(Flow::Outdated);
                }
                self.route_script((id, argv, info.flags), keys, held)
                    .map_err(|error| self.reject(id, &error.to_string()))?;
            }
            Ok(is_out_of_memory)
        });
        // A script rejected because of its declared flags is still shown to monitors.
        let is_refused = matches!(begun, Err(Flow::Next)) && callee.flags.is_some();
        if begun.is_ok() || is_refused {
            self.feed_script_to_monitors(id, argv);
        }
        let is_out_of_memory = match begun {
            Ok(begun) => begun,
            Err(flow) => {
                worker.interpreters.release(self.node, interpreter);
                return flow;
            }
        };
        let mut session = Session::new(held.take().expect("it was taken above"), *self.last);
        session.sandbox = copies;
        session.flags = callee.flags;
        session.is_out_of_memory = is_out_of_memory;
        session.read_only =
            calls.read_only || callee.flags.is_some_and(|flags| flags.has(ScriptFlags::NO_WRITES));
        let (running, step) = self.start(id, interpreter, &callee.which, (key_args, args), session);
        if step == Step::Done {
            *held = Some(self.end_script(running, argv));
            return Flow::Next;
        }
        self.conn.running = Some(Box::new(running.enter(self, argv)));
        Flow::Wait(Wait::Script(ParkReason::Suspended))
    }

    /// Sends the script to `MONITOR` clients, ahead of the commands it runs.
    fn feed_script_to_monitors(&mut self, id: CommandId, argv: Args<'_>) {
        if self.node.observe.has_watchers() {
            self.feed_monitors(id, argv);
        }
    }

    fn route_script(
        &mut self,
        command: (CommandId, Args<'_>, Flags),
        keys: &[Slot],
        held: &mut Option<ScriptLocks>,
    ) -> Result<(), CmdError> {
        match (keys, held) {
            ([slot], Some(held)) if !self.node.served.contains(*slot) => {
                self.route_command(command, *slot, &mut held.locked)
            }
            _ => self.route_all(keys, command.2),
        }
    }

    /// Runs a script until it finishes or is suspended.
    #[inline]
    fn start(
        &mut self,
        id: CommandId,
        mut interpreter: Box<Interpreter>,
        which: &CalleeId,
        (keys, args): (Args<'_>, Args<'_>),
        mut session: Session,
    ) -> (RunningScript, Step) {
        let (started, start) = (session.slice_from, self.reply.len());
        let is_open = |slot| !self.node.served.contains(slot) && self.node.open_slots.is_open(slot);
        if session.held.locked.slots().any(is_open) {
            session.only_keys = Some(keys.iter().map(<[u8]>::to_vec).collect());
        }
        let saved = SavedConnState::begin(self);
        let step = {
            let mut caller = ScriptHost { context: self, session: &mut session };
            let machine = &mut interpreter.machine;
            match which {
                CalleeId::Script(sha) => machine.run(sha, keys, args, &mut caller),
                CalleeId::Function(function) => {
                    machine.run_function(function.library, &function.name, keys, args, &mut caller)
                }
            }
        };
        let is_function = matches!(which, CalleeId::Function(_));
        (RunningScript { interpreter, session, id, is_function, saved, started, start }, step)
    }

    /// Checks that the script may run now. Returns whether `maxmemory` is exceeded.
    fn may_begin(
        &mut self,
        id: CommandId,
        flags: Flags,
        callee: &Callee,
        calls: ScriptInvocation,
        keys: &[Slot],
    ) -> Result<bool, Flow> {
        if let Some(declared) = callee.flags {
            if declared.has(ScriptFlags::NO_CLUSTER) && self.admission.live.settings.cluster_enabled
            {
                let text = "ERR Can not run script on cluster, 'no-cluster' flag is set.";
                return Err(self.reject(id, text));
            }
            if calls.read_only && !declared.has(ScriptFlags::NO_WRITES) {
                let text = "ERR Can not execute a script with write flag using *_ro command.";
                return Err(self.reject(id, text));
            }
        }
        let may_be_stale = self.admission.is_stale() && flags.has(Flags::STALE);
        let is_out_of_memory = self.admission.limits_memory
            && !eviction::enforce_maxmemory(self.worker, &self.admission.live);
        let refusal = match self.admission.refusal(flags) {
            Some(refusal) if !may_be_stale => Some(refusal),
            _ if is_out_of_memory && flags.has(Flags::DENYOOM) => Some(OUT_OF_MEMORY),
            _ => None,
        };
        if let Some(refusal) = refusal {
            // A handover is in progress: wait until the new master is known.
            let is_held = self.node.pause.held() != Paused::Nothing;
            if is_held && self.conn.propagated.is_none() {
                return Err(Flow::Wait(Wait::Pause(true)));
            }
            if !self.admission.role.is_master()
                && let Err(moved) = self.route_all(keys, flags)
            {
                return Err(self.reject(id, &moved.to_string()));
            }
            return Err(self.reject(id, refusal));
        }
        match Self::pause_wait(self.node.pause.of_data(), flags) {
            // A transaction has already waited out the pause.
            Some(wait) if self.conn.propagated.is_none() => Err(Flow::Wait(wait)),
            _ => Ok(is_out_of_memory),
        }
    }

    /// Tries to take the script's locks without waiting.
    fn hold(&self, keys: &[Slot], callee: &Callee) -> Result<ScriptLocks, Flow> {
        let wait = |reason| Flow::Wait(Wait::Script(reason));
        if !callee.uses_declared_keys && !self.admission.live.settings.cluster_enabled {
            let multi_slot = MultiSlotGuard::try_exclusive(&self.node.barrier)
                .ok_or(wait(ParkReason::MultiSlotLock))?;
            return Ok(ScriptLocks { locked: Locked::new(), multi_slot, stay: None });
        }
        let (multi_slot, locked) =
            locking::try_lock(self.node, keys).ok_or(wait(ParkReason::Keys))?;
        Ok(ScriptLocks { locked, multi_slot, stay: None })
    }

    /// Finds the command's script and compiles it in the interpreter.
    fn find_script(
        &mut self,
        interpreter: &mut Interpreter,
        calls: ScriptInvocation,
        argv: Args<'_>,
    ) -> Result<Callee, String> {
        match calls.source {
            ScriptSource::Function => {
                let function = self.find_function(interpreter, &argv[1])?;
                let flags = Some(function.flags);
                Ok(Callee { which: CalleeId::Function(function), flags, uses_declared_keys: false })
            }
            ScriptSource::Digest => {
                let sha = Sha::parse(&argv[1]).ok_or(NO_SCRIPT)?;
                if interpreter.machine.compiled(&sha).is_none() {
                    let script = self.node.scripts.get(&sha).ok_or(NO_SCRIPT)?;
                    compile(interpreter, &script)?;
                }
                Ok(self.callee(interpreter, &sha))
            }
            ScriptSource::Text => {
                let text = &argv[1];
                let recalled = self.worker.interpreters.get_cached(text, |script| *script.sha());
                if let Some(sha) = recalled
                    && interpreter.machine.compiled(&sha).is_some()
                {
                    return Ok(self.callee(interpreter, &sha));
                }
                let script = add_script(self.node, interpreter, text, false, self.admission.now)?;
                self.worker.interpreters.cache(&script);
                Ok(self.callee(interpreter, script.sha()))
            }
        }
    }

    fn callee(&self, interpreter: &Interpreter, sha: &Sha) -> Callee {
        let script = interpreter.machine.compiled(sha).expect("it was compiled");
        // Read before writing, to avoid contention with other workers running it.
        let seconds = self.admission.now.0 as u64 / 1000;
        if script.last_use() != seconds {
            script.record_use(seconds);
        }
        let uses_declared_keys = script.uses_only_declared_keys();
        Callee { which: CalleeId::Script(*sha), flags: script.flags(), uses_declared_keys }
    }
}

/// Compiles a script and caches it, either permanently or subject to LRU eviction.
pub(super) fn add_script(
    node: &Node,
    interpreter: &mut Interpreter,
    text: &[u8],
    permanent: bool,
    now: UnixMillis,
) -> Result<Arc<Script>, String> {
    let script = match node.scripts.get(&Sha::of(text)) {
        Some(script) => script,
        None => {
            let registry = node.commands.registry();
            let script = Script::new(text, &|name| key_positions(registry, name));
            Arc::new(script.map_err(|text| format!("ERR {text}"))?)
        }
    };
    compile(interpreter, &script)?;
    script.record_use(now.0 as u64 / 1000);
    node.scripts.insert(&script, permanent);
    Ok(script)
}

fn compile(interpreter: &mut Interpreter, script: &Arc<Script>) -> Result<(), String> {
    let compiled = interpreter.machine.compile(script);
    compiled.map_err(|text| format!("ERR Error compiling script (new function): {text}"))
}

/// The keys and the other arguments.
fn split_args(calls: ScriptInvocation, argv: Args<'_>) -> Result<(Args<'_>, Args<'_>), String> {
    let count = parse_integer(&argv[2]).ok_or(match calls.source {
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
    let mut flags = if declared.has(ScriptFlags::NO_WRITES) { Flags::READ } else { Flags::WRITE };
    if !declared.has(ScriptFlags::NO_WRITES) && !declared.has(ScriptFlags::ALLOW_OOM) {
        flags = flags.and(Flags::DENYOOM);
    }
    if declared.has(ScriptFlags::ALLOW_STALE) {
        flags = flags.and(Flags::STALE);
    }
    flags
}

/// Looks up a script's declared flags, falling back to its command's.
pub(crate) fn flags_of(
    node: &Node,
    calls: ScriptInvocation,
    argv: Args<'_>,
    command: Flags,
) -> Flags {
    let scripts = &node.scripts;
    let declared = match calls.source {
        ScriptSource::Function => scripts.functions.load().flags(&argv[1]),
        ScriptSource::Digest => Sha::parse(&argv[1]).and_then(|sha| scripts.get(&sha)?.flags()),
        ScriptSource::Text if argv[1].starts_with(b"#!") => {
            Script::new(&argv[1], &|_| None).ok().and_then(|script| script.flags())
        }
        ScriptSource::Text => None,
    };
    declared.map_or(command, |declared| effective_flags(command, Some(declared)))
}

/// Whether a command names a script by a digest that is not known here.
pub(super) fn is_missing(node: &Node, calls: ScriptInvocation, argv: Args<'_>) -> bool {
    let known = || Sha::parse(argv.get(1)?).and_then(|sha| node.scripts.get(&sha));
    calls.source == ScriptSource::Digest && known().is_none()
}

/// Locks slots. Also takes the multi-slot lock if there are several, or exclusively if `exclusive`
/// is set.
pub(crate) async fn hold<'w>(
    worker: &'w Worker,
    slots: &[Slot],
    exclusive: bool,
) -> (BarrierGuard<'w>, ScriptLocks) {
    if !exclusive {
        let (multi_slot, inside, locked) = locking::lock(worker, slots).await;
        return (inside, ScriptLocks { locked, multi_slot, stay: None });
    }
    let multi_slot = MultiSlotGuard::exclusive(&worker.node.barrier).await;
    let (inside, locked) = locking::lock_under(&multi_slot, worker, slots).await;
    (inside, ScriptLocks { locked, multi_slot, stay: None })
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
        got = wait => Ok(got),
        text = node.scripts.refusal(slots, flags) => Err(text),
    }
}

/// The slots that are held.
pub(crate) fn locked(held: &mut Option<ScriptLocks>) -> &mut Locked<'static> {
    &mut held.as_mut().expect("a script returns its locks").locked
}

/// Runs a script inside a transaction, using the transaction's locks.
pub(crate) async fn run_queued(
    batch: &mut Batch<'_>,
    id: CommandId,
    calls: ScriptInvocation,
    argv: Args<'_>,
    held: &mut Option<ScriptLocks>,
    inside: &mut Option<BarrierGuard<'_>>,
) {
    let info = *batch.worker.node.commands.info(id);
    let flow = batch.context().begin_script((id, &info, calls), &[], argv, held);
    if let Flow::Wait(wait) = flow {
        assert!(
            matches!(wait, Wait::Script(ParkReason::Suspended)),
            "a transaction has waited for {wait:?}"
        );
        // The script now stays inside the barrier with its own flag.
        *inside = None;
        let running = batch.conn.running.take().expect("the script is suspended");
        *held = Some(run_to_completion(batch, running, argv).await);
    }
}

/// Waits for a script's requirements and runs it to completion. Returns `false` if it must be
/// retried.
pub(crate) async fn run_parked(
    batch: &mut Batch<'_>,
    prepared: &PreparedCommand,
    argv: Args<'_>,
    slots: &[Slot],
    before: ParkReason,
) -> Result<bool, CloseReason> {
    let worker = batch.worker;
    let node = worker.node.clone();
    let Some((id, info, calls)) = prepared.as_script(&node) else { return Ok(true) };
    if before == ParkReason::Machine {
        worker.interpreters.wait().await;
        batch.renew()?;
        return Ok(false);
    }
    if before != ParkReason::Suspended {
        let keys = slots_of(prepared, slots);
        // With the exclusive multi-slot lock, slots are locked on demand.
        let exclusive = before == ParkReason::MultiSlotLock;
        let waits_for = if exclusive { None } else { Some(keys) };
        let held = hold(worker, if exclusive { &[] } else { keys }, exclusive);
        let (inside, held) = match or_busy(&node, waits_for, info.flags, held).await {
            Ok(held) => held,
            Err(text) => {
                batch.context().reject(id, text);
                return Ok(true);
            }
        };
        batch.renew()?;
        let flow = batch.context().begin_script((id, &info, calls), keys, argv, &mut Some(held));
        drop(inside);
        match flow {
            Flow::Next => return Ok(true),
            Flow::Wait(Wait::Script(ParkReason::Suspended)) => {}
            _ => return Ok(false),
        }
    }
    let running = batch.conn.running.take().expect("the script is suspended");
    drop(run_to_completion(batch, running, argv).await);
    batch.renew()?;
    Ok(true)
}
