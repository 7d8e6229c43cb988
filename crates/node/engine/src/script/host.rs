//! The host interface through which a running script calls into the node.

use std::borrow::Cow;
use std::sync::Arc;

use slotward_clients::tracking::PendingInvalidations;
use slotward_commands::{Access, CmdError, CommandId, CommandLookup, Flags, KeyShape};
use slotward_keyspace::{Db, ExpiryPolicy, Locked};
use slotward_resp::{Args, Reply};
use slotward_runtime::barrier::LongBarrierGuard;
use slotward_runtime::clock::{self, Ticks};
use slotward_script::{CallOutcome, Host, PropagationTargets, ScriptFlags, Tick};
use slotward_types::Slot;

use super::copies::DebugSandbox;
use super::history::SHORT_RUN;
use super::registry::{HeldLocks, ScriptHandle};
use super::tier::ScriptValues;
use crate::commands::call::Exec;
use crate::locks::ExclusiveGuard;
use crate::module::ModuleCall;
use crate::node::Node;
use crate::pipeline::context::ExecutionContext;
use crate::pipeline::{Admitted, Origin, Request, ScriptCaller, Stop};
use crate::state::regions::Mode;
use crate::unit::pending_effects::PendingEffects;
use crate::unit::undo::{is_limit_error, limit_error};

/// A script's time slice. It lets the scripts of a job queue finish without being suspended.
const SLICE_MICROS: u64 = 250;
/// The longest slice of a script on a busy worker.
const SLICE_MICROS_MAX: u64 = 5000;

/// Number of slices a script may run without yielding while a barrier action is pending.
const BARRIER_GRACE_SLICES: u64 = SHORT_RUN.as_micros() as u64 / SLICE_MICROS;

pub(crate) const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";
pub(crate) const INTERRUPTED: &str =
    "ERR The script was interrupted by a shutdown or a failover, and has changed no key";
/// Ends an abandoned attempt, whose reply is discarded.
const ABANDONED: &str = "ERR The script will run again";
const NOT_LOCAL: &str = "ERR Script attempted to access a non local key in a cluster node";
const CROSS_SLOT: &str = "ERR Script attempted to access keys that do not hash to the same slot";

/// The resource a suspended script waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScriptWait {
    /// This slot.
    Slot(Slot),
    /// All slots.
    All,
    /// The exclusive multi-slot lock. The wait is bounded, since the script already holds a slot.
    /// A script that speculates runs again instead, so this is for the debugger and for modules.
    MultiSlotLock,
    /// A short delay before retrying.
    Retry,
}

/// A script's locks. Drop order matters: slots first, the barrier last.
pub(crate) struct ScriptLocks {
    pub(crate) locked: Locked<'static>,
    pub(crate) exclusive: Option<ExclusiveGuard>,
    pub(crate) long_guard: Option<LongBarrierGuard>,
}

impl ScriptLocks {
    /// No locks.
    pub(crate) fn none() -> ScriptLocks {
        ScriptLocks::new(Locked::new(), None)
    }

    pub(crate) fn new(locked: Locked<'static>, exclusive: Option<ExclusiveGuard>) -> ScriptLocks {
        ScriptLocks { locked, exclusive, long_guard: None }
    }
}

/// The locks and state of a running script.
pub(crate) struct Session {
    pub(crate) locks: ScriptLocks,
    pub(crate) waiting_for: Option<ScriptWait>,
    pub(crate) values: Option<Box<ScriptValues>>,
    /// Acquiring the multi-slot lock timed out.
    pub(crate) multi_slot_timed_out: bool,
    /// The script has started speculatively.
    pub(crate) has_speculated: bool,
    pub(crate) flags: Option<ScriptFlags>,
    pub(crate) read_only: bool,
    /// `maxmemory` was exceeded when the script started.
    pub(crate) is_out_of_memory: bool,
    pub(crate) has_written: bool,
    pub(crate) in_transaction: bool,
    /// The node has ended the script: see [`Session::must_abort`].
    pub(crate) is_interrupted: bool,
    /// The last error from a limit of the node, which the script could not foresee.
    pub(crate) limit_error: Option<String>,
    /// With a tier: whether a write has run, or an enclosing transaction may have run one.
    /// `has_written` is set before the first write waits for its values.
    pub(crate) has_run_write: bool,
    /// Propagation is currently disabled.
    pub(crate) skips_propagation: bool,
    pub(crate) slice_start: Ticks,
    pub(crate) slice_ticks: u64,
    pub(crate) handle: Option<Arc<ScriptHandle>>,
    /// Pending tracking invalidations, saved while suspended.
    pub(crate) invalidations: Option<Box<PendingInvalidations>>,
    /// During a manual slot migration, the keys known to be on this node.
    pub(crate) local_keys: Option<Vec<Vec<u8>>>,
    /// Scratch buffer for key indexes.
    pub(crate) key_indexes: Vec<usize>,
    /// The debug sandbox, used instead of the real data.
    pub(crate) sandbox: Option<Box<DebugSandbox>>,
    /// The commands of modules that wait with the session, outermost last.
    pub(crate) suspended_modules: Vec<ModuleCall>,
    /// The number of running commands of modules.
    pub(crate) module_depth: usize,
    /// A module's timer runs, which holds the multi-slot lock exclusively from its start.
    pub(crate) is_timer: bool,
    /// An applier holds the multi-slot lock exclusively, and waits for slots on the session's behalf.
    pub(crate) caller_is_exclusive: bool,
}

impl Session {
    /// Creates the state of a script that starts at `now`.
    pub(crate) fn new(locks: ScriptLocks, now: Ticks) -> Session {
        Session {
            locks,
            waiting_for: None,
            values: None,
            multi_slot_timed_out: false,
            has_speculated: false,
            flags: None,
            read_only: false,
            is_out_of_memory: false,
            has_written: false,
            in_transaction: false,
            is_interrupted: false,
            limit_error: None,
            has_run_write: false,
            skips_propagation: false,
            slice_start: now,
            slice_ticks: clock::micros_to_ticks(SLICE_MICROS),
            handle: None,
            invalidations: None,
            local_keys: None,
            key_indexes: Vec::new(),
            sandbox: None,
            suspended_modules: Vec::new(),
            module_depth: 0,
            is_timer: false,
            caller_is_exclusive: false,
        }
    }

    /// Records the declared keys if their slot is moving key by key. Routing has found them here.
    pub(crate) fn note_local_keys<'k>(
        &mut self,
        node: &Node,
        keys: impl FnOnce() -> Vec<&'k [u8]>,
    ) {
        let is_open = |slot| {
            !node.cluster.served_slots.contains(slot) && node.cluster.open_slots.is_open(slot)
        };
        if self.locks.locked.slots().any(is_open) {
            self.local_keys = Some(keys().into_iter().map(<[u8]>::to_vec).collect());
        }
    }

    /// What the checks of a command need to know about the script.
    #[inline]
    fn as_caller(&self) -> ScriptCaller {
        let allows_oom = self.flags.is_some_and(|flags| flags.contains(ScriptFlags::ALLOW_OOM));
        ScriptCaller {
            is_read_only: self.read_only,
            has_written: self.has_written,
            is_out_of_memory: self.is_out_of_memory && !allows_oom,
        }
    }

    /// Call before a write, after which the script cannot be killed.
    pub(crate) fn mark_written(&mut self) -> Result<(), CallError> {
        if !self.has_written
            && self.handle.as_ref().is_some_and(|handle| !handle.try_mark_written())
        {
            return Err(KILLED.into());
        }
        self.has_written = true;
        Ok(())
    }

    /// Whether the script should yield.
    #[inline]
    fn is_slice_over(&self, now: Ticks, node: &Node) -> bool {
        let ticks = now.since(self.slice_start);
        // While a barrier action is pending, let short scripts finish without suspending. Otherwise
        // the action could starve.
        ticks >= self.slice_ticks
            && (ticks >= self.slice_ticks * BARRIER_GRACE_SLICES
                || self.handle.is_some()
                || !node.barrier.has_pending_action())
    }

    /// Makes the next slice as long as the script has just waited. It holds locks, so it must not
    /// fall to a small share of a busy worker: its clients would get `BUSY`.
    pub(crate) fn make_up_for_wait(&mut self, waited_ticks: u64) {
        let [shortest, longest] = [SLICE_MICROS, SLICE_MICROS_MAX].map(clock::micros_to_ticks);
        self.slice_ticks = waited_ticks.clamp(shortest, longest);
    }

    /// Whether the script must abort. A shutdown or a role change ends it only if no write remains.
    pub(crate) fn must_abort(&mut self, context: &ExecutionContext<'_>) -> bool {
        if self.is_killed() || context.is_abandoned() {
            return true;
        }
        let leaves_nothing = context.can_undo()
            || self.sandbox.is_some()
            || !(self.has_written || self.in_transaction);
        self.is_interrupted |= leaves_nothing && self.is_in_the_way(context);
        self.is_interrupted
    }

    /// Whether a shutdown or a role change waits for the script.
    fn is_in_the_way(&self, context: &ExecutionContext<'_>) -> bool {
        let role = &context.node.role;
        let admitted_as = context.admission.role;
        role.load() != admitted_as
            || self.handle.as_ref().is_some_and(|handle| {
                handle.is_asked_to_stop() || (handle.is_busy() && !role.holds_lease(admitted_as))
            })
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.handle.as_ref().is_some_and(|handle| handle.is_killed())
    }

    /// Publishes the locks that the script holds.
    pub(crate) fn publish_locks(&self) {
        if let Some(handle) = &self.handle {
            *handle.locks.lock() = HeldLocks {
                slots: self.locks.locked.slots().collect(),
                multi_slot: self.locks.exclusive.is_some(),
            };
        }
    }
}

/// Why a command was not run.
pub(crate) enum CallError {
    /// The command was rejected with this error.
    Refused(Cow<'static, str>),
    /// The script must wait first.
    WouldBlock,
    /// The script's speculation was abandoned.
    Abandoned,
}

impl From<&'static str> for CallError {
    fn from(text: &'static str) -> CallError {
        CallError::Refused(text.into())
    }
}

impl From<Stop> for CallError {
    fn from(stop: Stop) -> CallError {
        CallError::Refused(stop.into_nested_error())
    }
}

impl From<CmdError> for CallError {
    fn from(error: CmdError) -> CallError {
        CallError::Refused(error.to_string().into())
    }
}

/// Handles a script's calls during one turn of its connection.
pub(crate) struct ScriptHost<'a, 't> {
    pub(crate) context: &'a mut ExecutionContext<'t>,
    pub(crate) session: &'a mut Session,
}

impl Host for ScriptHost<'_, '_> {
    #[inline]
    fn call(&mut self, argv: Args<'_>, reply: &mut Reply) -> CallOutcome {
        let node = self.context.node;
        let (id, text) = match node.commands.find(argv) {
            CommandLookup::Command(id) => match self.run(id, argv, reply) {
                Ok(()) => {
                    if let Some(text) = limit_error(reply.as_bytes()) {
                        self.session.limit_error = Some(text.to_owned());
                    }
                    return CallOutcome::Replied;
                }
                Err(CallError::WouldBlock) => return CallOutcome::WouldBlock,
                Err(CallError::Refused(text)) => (Some(id), text),
                Err(CallError::Abandoned) => {
                    reply.error(ABANDONED);
                    return CallOutcome::Replied;
                }
            },
            _ => (None, "ERR Unknown Redis command called from script".into()),
        };
        if is_limit_error(&text) || (self.session.multi_slot_timed_out && text == CROSS_SLOT) {
            self.session.limit_error = Some(text.to_string());
        }
        let stats = &self.context.worker.stats;
        if let Some(id) = id {
            stats.command(id.index()).rejected.add(1);
        }
        stats.on_error(&text);
        reply.error(&text);
        CallOutcome::Replied
    }

    fn tick(&mut self) -> Tick {
        let ScriptHost { context, session } = self;
        if session.must_abort(context) {
            return Tick::Kill;
        }
        if session.is_slice_over(Ticks::now(), context.node) { Tick::Pause } else { Tick::Continue }
    }

    fn reply(&mut self) -> &mut Reply {
        self.context.reply
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        if !self.context.is_abandoned() {
            log(level, text);
        }
    }

    fn allows(&mut self, argv: Args<'_>) -> Option<bool> {
        match self.context.node.commands.find(argv) {
            CommandLookup::Command(id) => Some(self.context.allows(id, argv)),
            _ => None,
        }
    }

    fn set_propagation(&mut self, to: PropagationTargets) {
        // Replicas and the AOF share one log. An extra copy does less harm than a lost write.
        self.session.skips_propagation = !to.replicas && !to.aof;
    }

    fn cpu_seconds(&mut self) -> f64 {
        let cpu_time = clock::cpu_seconds();
        cpu_time.user + cpu_time.system
    }
}

impl ScriptHost<'_, '_> {
    #[inline]
    fn run(&mut self, id: CommandId, argv: Args<'_>, reply: &mut Reply) -> Result<(), CallError> {
        // A module's command that has started must finish, so it is not admitted again.
        if !self.session.suspended_modules.is_empty() {
            return self.run_module(id, argv, reply);
        }
        if self.context.is_abandoned() {
            return Err(CallError::Abandoned);
        }
        if self.session.is_interrupted {
            return Err(INTERRUPTED.into());
        }
        let request = Request::new(self.context.node, id, argv);
        let admitted = self.context.admit(Origin::Script(self.session.as_caller()), &request)?;
        // The command's duration must not include the Lua code that ran before it.
        *self.context.last_tick = Ticks::now();
        // Check the time slice here too: a few Lua instructions can run slow commands.
        if self.session.is_slice_over(*self.context.last_tick, self.context.node) {
            return Err(if self.session.is_killed() {
                KILLED.into()
            } else {
                CallError::WouldBlock
            });
        }
        if self.session.sandbox.is_some() && self.run_in_sandbox(admitted, reply)? {
            return Ok(());
        }
        self.execute(admitted, reply)
    }

    /// Locks the keys of an admitted command, and runs it.
    pub(crate) fn execute(
        &mut self,
        admitted: Admitted<'_>,
        reply: &mut Reply,
    ) -> Result<(), CallError> {
        let request = admitted.request();
        self.lock_keys(request)?;
        let ready = self.context.check_locked(admitted, &mut self.session.locks.locked)?;
        // Only now, so that a refused write leaves the script free to be killed. A module's calls are
        // marked by its host.
        if request.writes() && matches!(admitted.origin(), Origin::Script(_)) {
            self.session.mark_written()?;
        }
        self.require_values(request)?;
        if !self.context.prepare_command(request, &mut self.session.locks.locked) {
            self.lock_exclusively()?;
        }
        if matches!(request.info.exec, Exec::Module(_)) {
            return self.run_module(request.id, request.argv, reply);
        }
        let ScriptHost { context, session } = self;
        let propagated_len = context.unit.pending_effects.as_ref().map_or(0, PendingEffects::len);
        context.with_reply(reply).run_nested(ready, &mut session.locks.locked);
        if context.effects.needs_more_slots() {
            let mut needed_slots = context.effects.take_needed_slots();
            // A node command asks only for a slot that it has found locked.
            if matches!(request.info.exec, Exec::Node(_)) {
                session.waiting_for = needed_slots.pop().map(ScriptWait::Slot);
                return Err(CallError::WouldBlock);
            }
            needed_slots.into_iter().try_for_each(|slot| self.lock_slot(slot, request.flags))?;
            return self.execute(admitted, reply);
        }
        if session.skips_propagation
            && context.may_skip_propagation()
            && let Some(propagated) = &mut context.unit.pending_effects
        {
            propagated.truncate(propagated_len);
        }
        Ok(())
    }

    /// Locks the slots of a command's keys.
    #[inline]
    pub(crate) fn lock_keys(&mut self, request: &Request<'_>) -> Result<(), CallError> {
        let Request { id, info, argv, key, .. } = *request;
        let node = self.context.node;
        if self.session.local_keys.is_some() {
            self.check_open_slot(id, argv)?;
        }
        // A module's command cannot be repeated after waiting for a slot.
        if info.locks_on_demand && self.session.module_depth == 0 {
            return self.lock_exclusively();
        }
        if info.exec.needs_whole_keyspace() && !has_key_args(node, id) {
            return self.lock_all_slots();
        }
        match info.shape {
            KeyShape::One(_) => key.map_or(Ok(()), |key| self.lock_slot(key.slot, info.flags)),
            KeyShape::None => Ok(()),
            _ => {
                let mut indexes = std::mem::take(&mut self.session.key_indexes);
                indexes.clear();
                // Invalid key arguments: the handler reports the error.
                let has_valid_keys =
                    node.commands.registry().key_indexes(id, argv, &mut indexes).is_ok();
                let slots = indexes.iter().map(|index| slotward_types::slot_of(&argv[*index]));
                // A follower may have the slots on different nodes.
                let must_split = info.flags.contains(Flags::WRITE)
                    && node.regions.gate().mode() != Mode::Off
                    && node.is_cluster();
                let result = if must_split && slots.clone().min() != slots.clone().max() {
                    Err(CROSS_SLOT.into())
                } else if has_valid_keys {
                    slots.into_iter().try_for_each(|slot| self.lock_slot(slot, info.flags))
                } else {
                    Ok(())
                };
                self.session.key_indexes = indexes;
                result
            }
        }
    }

    /// While a slot moves key by key, an undeclared key that is absent here may be on the other node.
    #[cold]
    fn check_open_slot(&mut self, id: CommandId, argv: Args<'_>) -> Result<(), CallError> {
        let ScriptHost { context, session } = self;
        let node = context.node;
        let admission = context.admission;
        let known = session.local_keys.get_or_insert_default();
        let locked = &mut session.locks.locked;
        let limits = &admission.live.data.limits;
        let mut db = Db::new(
            node.keyspace,
            locked,
            context.caller.db,
            admission.now,
            ExpiryPolicy::Hide,
            limits,
        );
        for name in context.keys_of(id, argv) {
            let key = node.keyspace.key(name);
            if node.cluster.served_slots.contains(key.slot)
                || known.iter().any(|known| known == name)
            {
                continue;
            }
            if !db.holds(key.slot) || db.expires_at(&key).is_none() {
                return Err(NOT_LOCAL.into());
            }
            known.push(name.to_vec());
        }
        Ok(())
    }

    #[inline]
    fn lock_slot(&mut self, slot: Slot, flags: Flags) -> Result<(), CallError> {
        if self.session.locks.locked.holds(slot) { Ok(()) } else { self.acquire_slot(slot, flags) }
    }

    #[cold]
    fn acquire_slot(&mut self, slot: Slot, flags: Flags) -> Result<(), CallError> {
        let ScriptHost { context, session } = self;
        if session.is_killed() {
            return Err(KILLED.into());
        }
        if session.caller_is_exclusive {
            session.waiting_for = Some(ScriptWait::Slot(slot));
            return Err(CallError::WouldBlock);
        }
        let is_cluster = context.admission.live.settings.cluster_enabled;
        if is_cluster
            && !context.node.cluster.served_slots.contains(slot)
            && (context.node.cluster.open_slots.is_open(slot)
                || context.route(slot, flags).is_err())
        {
            return Err(NOT_LOCAL.into());
        }
        // A module's command cannot be undone, so its success must not depend on a lock being free.
        // A timer can wait for any slot, but another region may have the slots on different nodes.
        let may_cross = session.is_timer && context.node.regions.gate().mode() == Mode::Off;
        let has_slot = session.locks.locked.slots().next().is_some();
        if is_cluster && session.module_depth > 0 && has_slot && !may_cross {
            return Err(CROSS_SLOT.into());
        }
        // Taking a free slot cannot deadlock. In a cluster, the lock also excludes slot moves.
        if !is_cluster && self.try_lock_slot(slot) {
            return Ok(());
        }
        let Session { locks, flags: declared, .. } = &*self.session;
        if locks.locked.slots().next().is_some() || !is_cluster {
            let may_cross = !is_cluster
                // A command such as `SCAN` has already crossed slots.
                || locks.locked.slots().nth(1).is_some()
                || declared.is_none_or(|flags| flags.contains(ScriptFlags::CROSS_SLOT));
            if !may_cross {
                return Err(CROSS_SLOT.into());
            }
            self.lock_exclusively()?;
        }
        if is_cluster && self.try_lock_slot(slot) {
            return Ok(());
        }
        self.session.waiting_for = Some(ScriptWait::Slot(slot));
        Err(CallError::WouldBlock)
    }

    fn try_lock_slot(&mut self, slot: Slot) -> bool {
        let guard = self.context.node.keyspace.try_lock(slot);
        guard.map(|guard| self.session.locks.locked.insert_unordered(guard)).is_some()
    }

    fn lock_all_slots(&mut self) -> Result<(), CallError> {
        if self.session.locks.locked.slots().count() == usize::from(Slot::COUNT) {
            return Ok(());
        }
        // A module's command cannot be undone, so its success must not depend on a lock being free.
        let Session { locks, module_depth, caller_is_exclusive, .. } = &*self.session;
        if *module_depth > 0 && locks.exclusive.is_none() && !caller_is_exclusive {
            return Err(CROSS_SLOT.into());
        }
        self.lock_exclusively()?;
        self.session.waiting_for = Some(ScriptWait::All);
        Err(CallError::WouldBlock)
    }

    /// Takes the multi-slot lock, so that the script may wait for slots.
    #[cold]
    pub(crate) fn lock_exclusively(&mut self) -> Result<(), CallError> {
        let ScriptHost { context, session } = self;
        if session.locks.exclusive.is_some() || session.caller_is_exclusive {
            return Ok(());
        }
        // An applier that lacks the lock cannot wait.
        if session.multi_slot_timed_out || context.admission.is_replay() {
            return Err(CROSS_SLOT.into());
        }
        session.locks.exclusive = context.try_exclusive();
        if session.locks.exclusive.is_some() {
            return Ok(());
        }
        if context.is_abandoned() {
            return Err(CallError::Abandoned);
        }
        session.waiting_for = Some(ScriptWait::MultiSlotLock);
        Err(CallError::WouldBlock)
    }
}

/// Whether the command takes key arguments. A keyless node command may access every slot.
fn has_key_args(node: &Node, id: CommandId) -> bool {
    node.commands
        .registry()
        .command(id)
        .keys
        .iter()
        .any(|keys| !keys.access.contains(Access::NOT_KEY))
}

/// Writes a script's message to the server log.
pub(crate) fn log(level: u8, text: &[u8]) {
    let text = String::from_utf8_lossy(text);
    match level {
        0 => tracing::debug!(target: "script", "{text}"),
        1 | 2 => tracing::info!(target: "script", "{text}"),
        _ => tracing::warn!(target: "script", "{text}"),
    }
}
