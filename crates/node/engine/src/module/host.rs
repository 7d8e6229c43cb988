//! Gives a module's command access to keys and to other commands.

use slotward_commands::{
    CommandId, CommandLookup, Databases, EventClass, Flags, IndirectAccess, KeyShape, Nesting,
};
use slotward_config::Settings;
use slotward_keyspace::{Db, ExpiryPolicy, Key, Value, ValueRef};
use slotward_modules::{CallOptions, Host, Refusal, Situation, ValueAccess};
use slotward_resp::{Args, OwnedArgs, Reply};
use slotward_types::{ModuleValue, UnixMillis, slot_of};

use super::effects::{Journal, ValueChange};
use crate::commands::call::Exec;
use crate::node::Node;
use crate::pipeline::acl::allows_indirect;
use crate::pipeline::{Admitted, Check, ModuleCaller, Origin, Request, Stop};
use crate::script::host::{CallError, ScriptHost};

pub(super) struct ModuleHost<'a, 't> {
    pub(super) script: ScriptHost<'a, 't>,
    pub(super) journal: &'a mut Journal,
    pub(super) argv: Args<'a>,
}

impl From<CallError> for Refusal {
    fn from(error: CallError) -> Refusal {
        match error {
            CallError::WouldBlock => Refusal::WouldBlock,
            CallError::Refused(text) => Refusal::Fatal(text.replace("ERR Script ", "ERR Module ")),
            CallError::Abandoned => unreachable!("a speculation ends before a module runs"),
        }
    }
}

impl From<Stop> for Refusal {
    /// The API has error codes for some refusals. The others end the module's command.
    fn from(stop: Stop) -> Refusal {
        let code = match stop {
            Stop::Reject(Check::Arity, _) => Some(libc::EINVAL),
            Stop::Reject(Check::Permissions, _) => Some(libc::EACCES),
            Stop::Reject(Check::Memory, _) => Some(libc::ENOSPC),
            _ => None,
        };
        let text = stop.into_nested_error().into_owned();
        match code {
            Some(code) => Refusal::Rejected(code, text),
            None => Refusal::Fatal(text),
        }
    }
}

/// A request for a command that the node has built itself.
fn builtin<'r>(node: &'r Node, argv: Args<'r>) -> Request<'r> {
    let CommandLookup::Command(id) = node.commands.find_logged(argv) else {
        unreachable!("a built-in command")
    };
    Request::new(node, id, argv)
}

/// The part of a module's situation that follows from the settings.
pub fn node_situation(settings: &Settings, is_replica: bool) -> Situation {
    let has_maxmemory = settings.maxmemory.to_bytes(u32::MAX.into()).is_some_and(|bytes| bytes > 0);
    Situation {
        is_replica,
        is_read_only: is_replica && settings.replica_read_only,
        is_cluster: settings.cluster_enabled,
        has_aof: settings.appendonly,
        has_save_points: !settings.save.is_empty(),
        has_maxmemory,
        evicts: has_maxmemory && settings.maxmemory_policy != "noeviction",
        ..Situation::default()
    }
}

impl ModuleHost<'_, '_> {
    /// Accesses an open key. Opening has deleted it if it had expired and this node may do so.
    pub(super) fn with_key<R>(
        &mut self,
        name: &[u8],
        work: impl FnOnce(&mut Db<'_>, &Key<'_>) -> R,
    ) -> R {
        let ScriptHost { context, session } = &mut self.script;
        let admission = context.admission;
        let policy = if admission.is_replay() { ExpiryPolicy::Ignore } else { ExpiryPolicy::Hide };
        let keyspace = context.node.keyspace;
        let limits = &admission.live.data.limits;
        let mut db = Db::new(
            keyspace,
            &mut session.locks.locked,
            context.caller.db,
            admission.now,
            policy,
            limits,
        );
        db.set_actor(context.caller.client.writer_id());
        db.set_access_tracking(false);
        work(&mut db, &keyspace.key(name))
    }

    /// Checks a key against the user's key patterns. The declared keys have passed already.
    fn check_access(&self, key: &[u8], writes: bool) -> Result<(), Refusal> {
        let context = &self.script.context;
        let Some(account) =
            context.caller.account.as_ref().filter(|_| !context.caller.is_unlimited())
        else {
            return Ok(());
        };
        let is_declared = || self.journal.declared_keys(context, self.argv).contains(key);
        let exceeds_flags = writes && self.journal.command.row.flags.contains(Flags::READ);
        let access = if writes { IndirectAccess::Write(key) } else { IndirectAccess::Read(key) };
        if (!exceeds_flags && is_declared())
            || allows_indirect(context.node, Some(account), context.caller.db, self.argv, access)
        {
            return Ok(());
        }
        context.record_key_denial(account, key);
        Err(Refusal::Fatal("NOPERM No permissions to access a key".into()))
    }

    fn as_caller(&self) -> ModuleCaller {
        let ScriptHost { context, session } = &self.script;
        ModuleCaller::new(self.journal.command, context.admission.is_replay(), session.read_only)
    }

    /// Admits an access to an open key.
    fn admit_key_access<'r>(&mut self, request: &'r Request<'r>) -> Result<Admitted<'r>, Refusal> {
        let admitted = self.script.context.admit(Origin::ModuleKey(self.as_caller()), request)?;
        self.mark_if_write(request)?;
        Ok(admitted)
    }

    /// Admits a direct change of a value, which has no command of its own.
    pub(super) fn check_write(&mut self) -> Result<(), Refusal> {
        let command = Request::new(self.script.context.node, self.journal.id, self.argv);
        self.admit_key_access(&Request { flags: Flags::WRITE, ..command }).map(drop)
    }

    /// Whether a command without the flag `write` runs on a replica, or in a read-only script.
    fn is_unflagged_reader(&self) -> bool {
        let command = self.journal.command;
        let ScriptHost { context, session } = &self.script;
        !command.row.is_write()
            && !command.is_timer
            && (session.read_only || !context.admission.role.is_master())
    }

    /// An enclosing script cannot be killed after a write that it did not know of.
    fn mark_if_write(&mut self, request: &Request<'_>) -> Result<(), CallError> {
        if request.writes() && !self.as_caller().is_admitted_write {
            self.script.session.mark_written()?;
        }
        Ok(())
    }

    /// The refusals that follow from the API, and from the options of the call.
    fn check_call_options(
        &self,
        request: &Request<'_>,
        options: CallOptions,
    ) -> Result<(), Refusal> {
        let Request { id, info, .. } = *request;
        let registry = self.script.context.node.commands.registry();
        let name = registry.full_name(id);
        let is_noscript = info.flags.contains(Flags::NOSCRIPT);
        if is_noscript && options.is_script {
            return Err(Refusal::Rejected(
                libc::ESPIPE,
                format!("ERR command '{name}' is not allowed on script mode"),
            ));
        }
        // These commands act on the client's connection, or would change what open keys refer to.
        let is_unsupported = match info.exec {
            Exec::Script(_) => true,
            Exec::Node(_) if is_noscript => registry.command(id).nesting != Nesting::ModulesOnly,
            _ => matches!(registry.command(id).scope.databases, Databases::At(_)),
        };
        if is_unsupported {
            let module = self.journal.command.module.name();
            return Err(Refusal::Fatal(format!(
                "ERR the module '{module}' called the command '{name}', which is not supported"
            )));
        }
        if options.is_read_only && request.writes() {
            let text = format!("ERR Write command '{name}' was called while write is not allowed.");
            return Err(Refusal::Rejected(libc::ENOSPC, text));
        }
        Ok(())
    }

    /// The checks and records for a call that is about to run.
    fn prepare_call(&mut self, request: &Request<'_>) -> Result<(), Refusal> {
        let Request { id, info, argv, .. } = *request;
        let writes = request.writes();
        self.mark_if_write(request)?;
        let context = &self.script.context;
        // Such a command may read or move a value, which replicas must then already have.
        let may_use_values =
            writes && !(info.is_self_contained && matches!(info.shape, KeyShape::One(_)));
        for key in context.keys_of(id, argv) {
            self.check_access(key, writes)?;
            self.journal.slots.insert(slot_of(key));
            if writes {
                self.journal.written_keys.insert(key.into());
            }
            if may_use_values {
                self.log_value_if_changed(key);
            }
        }
        Ok(())
    }
}

impl Host for ModuleHost<'_, '_> {
    fn open(&mut self, key: &[u8], touches: bool) -> Result<(), Refusal> {
        if self.journal.open_keys.get(key).is_some_and(|was_touched| *was_touched || !touches) {
            return Ok(());
        }
        self.check_access(key, false)?;
        let touch: OwnedArgs = [b"TOUCH", key].into_iter().collect();
        self.script.lock_keys(&builtin(self.script.context.node, touch.as_args()))?;
        // Later accesses to an open key cannot wait for the disk.
        if self.with_key(key, |db, key| db.needs_disk(key)) {
            let dump: OwnedArgs = [b"DUMP", key].into_iter().collect();
            self.script.require_values(&builtin(self.script.context.node, dump.as_args()))?;
            self.with_key(key, |db, key| db.load(key));
        }
        self.journal.open_keys.insert(key.into(), touches);
        self.journal.slots.insert(slot_of(key));
        if touches {
            self.apply(touch.as_args(), &mut Reply::default())?;
        }
        // An expired key that is only hidden here would exist for a replica.
        self.journal.is_nondeterministic |= self.with_key(key, |db, key| db.has_expired_data(key));
        Ok(())
    }

    fn inspect(&mut self, key: &[u8], visit: &mut dyn FnMut(ValueRef<'_>, Option<UnixMillis>)) {
        if !self.journal.open_keys.contains_key(key) {
            return;
        }
        self.with_key(key, |db, key| {
            // The module may keep a pointer into the value until its command ends.
            db.load(key);
            if let Some(entry) = db.kind(key).and_then(|_| db.stored_in(db.index(), key)) {
                visit(entry.value, entry.expires_at);
            }
        });
    }

    fn terminated_string(&mut self, key: &[u8]) -> Option<*const [u8]> {
        self.with_key(key, |db, key| db.terminated_string(key).map(std::ptr::from_ref))
    }

    fn value(&mut self, key: &[u8], access: ValueAccess) -> Result<Option<ModuleValue>, Refusal> {
        let mut access = access;
        if access == ValueAccess::Write {
            match self.check_write() {
                Ok(()) => self.check_access(key, true)?,
                // Many modules open every key for writing. Redis goes by the flag alone, and so lets
                // a command without it run where writes are refused, such as on a replica.
                Err(_) if self.is_unflagged_reader() => access = ValueAccess::Read,
                Err(refusal) => return Err(refusal),
            }
        }
        let value = self.with_key(key, |db, key| {
            if access == ValueAccess::Read {
                return db.module_value(key).cloned();
            }
            let value = db.module_value_mut(key).cloned();
            if access == ValueAccess::MaybeWrite {
                db.mark_unchanged();
            }
            value
        });
        if value.is_some() {
            self.journal.record(
                key,
                if access == ValueAccess::Write { ValueChange::Opened } else { ValueChange::Read },
            );
        }
        Ok(value)
    }

    fn set_value(&mut self, key: &[u8], value: ModuleValue) -> Result<(), Refusal> {
        self.check_write()?;
        self.check_access(key, true)?;
        let events = self.with_key(key, |db, key| {
            db.enable_events();
            db.insert(key, Value::Module(value), None);
            db.take_events()
        });
        self.script.context.publish_notifications(&[], (events, &[]), false);
        self.journal.record(key, ValueChange::Replaced);
        Ok(())
    }

    fn apply(&mut self, argv: Args<'_>, reply: &mut Reply) -> Result<(), Refusal> {
        let request = builtin(self.script.context.node, argv);
        let admitted = self.admit_key_access(&request)?;
        if request.writes() {
            self.check_access(&argv[1], true)?;
            self.journal.written_keys.insert(argv[1].into());
        }
        let ScriptHost { context, session } = &mut self.script;
        let mut context = context.with_reply(reply);
        let ready = context.check_locked(admitted, &mut session.locks.locked)?;
        // The module sends its own notifications, and the statistics count only its command.
        context.effects.set_event_mask(EventClass::NONE);
        let outcome = context.execute(ready, &mut session.locks.locked).outcome;
        context.effects.set_event_mask(context.admission.live.data.notify);
        context
            .check_reply_limit(outcome)
            .map_err(|error| Refusal::Rejected(libc::EINVAL, error.to_string()))
    }

    fn call(
        &mut self,
        argv: Args<'_>,
        options: CallOptions,
        reply: &mut Reply,
    ) -> Result<(), Refusal> {
        let commands = &self.script.context.node.commands;
        let id = match commands.find_logged(argv) {
            CommandLookup::Command(id)
                if commands.is_enabled(argv) || self.script.context.admission.is_replay() =>
            {
                id
            }
            unknown => {
                let error = commands.registry().unknown_command_error(unknown, argv);
                return Err(Refusal::Rejected(libc::ENOENT, error.to_string()));
            }
        };
        if self.script.session.suspended_modules.is_empty() {
            let mut request = Request::new(self.script.context.node, id, argv);
            self.check_call_options(&request, options)?;
            // A dry run must not end the module's command, as a refused write would.
            if options.is_dry_run {
                request.flags = request.flags.without(Flags::WRITE);
            }
            let origin = Origin::Module(self.as_caller(), options);
            let admitted = self.script.context.admit(origin, &request)?;
            if options.is_dry_run {
                return Ok(());
            }
            self.prepare_call(&request)?;
            self.journal.call_start = self.effects().len();
            self.script.execute(admitted, reply)?;
        } else {
            self.script.run_module(id, argv, reply)?;
        }
        self.record_call(id, argv, options.replicates);
        Ok(())
    }

    fn replicate(&mut self, argv: OwnedArgs) -> bool {
        let context = &self.script.context;
        let commands = &context.node.commands;
        let is_valid = matches!(commands.find_logged(argv.as_args()), CommandLookup::Command(id)
            if commands.info(id).arity.accepts(argv.as_args().len()));
        if is_valid {
            self.journal.requested.push((context.caller.db, argv));
        }
        is_valid
    }

    fn replicate_verbatim(&mut self) {
        self.journal.is_verbatim = true;
        self.journal.requested.push((self.script.context.caller.db, self.argv.into()));
    }

    fn notify(&mut self, class: EventClass, event: &str, key: &[u8]) {
        let context = &self.script.context;
        let notifier = context.node.pubsub.notifier(context.admission.live.data.notify);
        notifier.notify((class, event), context.caller.db, key);
    }

    fn situation(&self) -> Situation {
        let context = &self.script.context;
        let admission = context.admission;
        let last_command = (context.caller.last_command != u16::MAX)
            .then_some(CommandId(context.caller.last_command));
        Situation {
            db: context.caller.db.0,
            client_id: context.caller.client.id,
            now_ms: admission.now.0,
            in_script: context.effects.is_scripted(),
            in_transaction: last_command
                .is_some_and(|id| context.node.commands.info(id).flags.contains(Flags::RUNS_QUEUE)),
            is_out_of_memory: context.is_above_maxmemory(),
            is_replayed: admission.is_replay(),
            is_loading: context.node.persistence.loading.is_active(),
            is_paused: context.node.pause.blocks(true),
            ..node_situation(&admission.live.settings, !admission.role.is_master())
        }
    }
}
