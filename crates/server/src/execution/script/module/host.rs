//! Gives a module's command access to keys and to other commands.

use slotward_commands::{
    CommandId, CommandLookup, Databases, EventClass, Flags, IndirectAccess, KeyShape,
    unmergeable_error,
};
use slotward_config::Settings;
use slotward_keyspace::{Db, ExpiryPolicy, Key, Value, ValueRef};
use slotward_modules::{CallOptions, Host, Refusal, Situation, ValueAccess};
use slotward_resp::{Args, OwnedArgs, Reply};
use slotward_types::{ModuleValue, UnixMillis, slot_of};

use super::effects::{Journal, ValueChange};
use crate::execution::admission::OUT_OF_MEMORY;
use crate::execution::call::{CommandInfo, Exec};
use crate::execution::data_command::DataCall;
use crate::execution::script::host::{CallError, ScriptHost};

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

/// The part of a module's situation that follows from the settings.
pub(crate) fn node_situation(settings: &Settings, is_replica: bool) -> Situation {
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
            context.conn.db,
            admission.now,
            policy,
            limits,
        );
        db.set_actor(context.conn.client.id);
        db.set_access_tracking(false);
        work(&mut db, &keyspace.key(name))
    }

    /// Checks a key against the user's key patterns. The declared keys have passed already.
    fn check_access(&self, key: &[u8], writes: bool) -> Result<(), Refusal> {
        let context = &self.script.context;
        let Some(account) = context.conn.account.as_ref().filter(|_| !context.conn.is_unlimited())
        else {
            return Ok(());
        };
        let is_declared = || self.journal.declared_keys(context, self.argv).contains(key);
        let exceeds_flags = writes && self.journal.command.row.flags.contains(Flags::READ);
        let access = if writes { IndirectAccess::Write(key) } else { IndirectAccess::Read(key) };
        if (!exceeds_flags && is_declared())
            || account.allows(context.node, context.conn.db, self.argv, access)
        {
            return Ok(());
        }
        context.record_key_denial(account, key);
        Err(Refusal::Fatal("NOPERM No permissions to access a key".into()))
    }

    /// Admits a write by a command that was not admitted as one.
    pub(super) fn check_write(&mut self) -> Result<(), Refusal> {
        let ScriptHost { context, session } = &mut self.script;
        let command = self.journal.command;
        if context.admission.records_changes {
            return Err(Refusal::Fatal(
                unmergeable_error(&command.full_name.to_uppercase()).to_string(),
            ));
        }
        if command.row.is_write() || context.admission.is_replay() {
            return Ok(());
        }
        let refusal = if session.read_only {
            Some("ERR Write commands are not allowed from read-only scripts.")
        } else if context.node.pause.blocks(true) {
            Some("TRYAGAIN Writes are paused")
        } else {
            context.admission.refusal(Flags::WRITE)
        };
        if let Some(text) = refusal {
            return Err(Refusal::Fatal(text.into()));
        }
        Ok(session.mark_written()?)
    }

    fn is_out_of_memory(&self) -> bool {
        let context = &self.script.context;
        context.admission.limits_memory
            && context.node.memory_counted() > context.admission.live.maxmemory
    }

    fn builtin(&self, argv: Args<'_>) -> (CommandId, CommandInfo) {
        let commands = &self.script.context.node.commands;
        let CommandLookup::Command(id) = commands.find_logged(argv) else {
            unreachable!("a built-in command")
        };
        (id, *commands.info(id))
    }

    /// The refusals of `Call` that the module may handle.
    fn admit_call(
        &mut self,
        id: CommandId,
        argv: Args<'_>,
        options: CallOptions,
    ) -> Result<(), Refusal> {
        let node = self.script.context.node;
        let registry = node.commands.registry();
        let info = node.commands.info(id);
        let name = registry.full_name(id);
        if !info.arity.accepts(argv.len()) || matches!(info.exec, Exec::Container) {
            return Err(Refusal::Rejected(libc::EINVAL, registry.arity_error(id).to_string()));
        }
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
            Exec::Node(_) if is_noscript => {
                !matches!(name, "config|get" | "config|set" | "module|list" | "role")
            }
            _ => matches!(registry.command(id).scope.databases, Databases::At(_)),
        };
        if is_unsupported {
            let module = self.journal.command.module.name();
            return Err(Refusal::Fatal(format!(
                "ERR the module '{module}' called the command '{name}', which is not supported"
            )));
        }
        if options.is_read_only && info.flags.contains(Flags::WRITE) {
            let text = format!("ERR Write command '{name}' was called while write is not allowed.");
            return Err(Refusal::Rejected(libc::ENOSPC, text));
        }
        if options.checks_memory && info.flags.contains(Flags::DENYOOM) && self.is_out_of_memory() {
            return Err(Refusal::Rejected(libc::ENOSPC, OUT_OF_MEMORY.into()));
        }
        if options.checks_acl
            && let Some(text) = self.script.context.denial_in_module(id, argv)
        {
            return Err(Refusal::Rejected(libc::EACCES, text));
        }
        Ok(())
    }

    /// The checks and records for a call that is about to run.
    fn prepare_call(
        &mut self,
        id: CommandId,
        info: &CommandInfo,
        argv: Args<'_>,
    ) -> Result<(), Refusal> {
        let writes = info.flags.contains(Flags::WRITE);
        if writes {
            self.check_write()?;
        }
        let context = &self.script.context;
        if context.conn.proxy.is_some()
            && let Some(error) = context.proxy_error_in_script(id)
        {
            return Err(Refusal::Fatal(error));
        }
        context
            .check_atomic_budget(info.flags)
            .and(context.check_script_effects(info.flags))
            .map_err(CallError::from)?;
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
        let (id, info) = self.builtin(touch.as_args());
        self.script.lock_keys(id, &info, touch.as_args())?;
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

    fn value(&mut self, key: &[u8], access: ValueAccess) -> Result<Option<ModuleValue>, Refusal> {
        if access == ValueAccess::Write {
            self.check_write()?;
            self.check_access(key, true)?;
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
        let (id, info) = self.builtin(argv);
        let Exec::Data(run) = info.exec else {
            unreachable!("keys are accessed with data commands")
        };
        if info.flags.contains(Flags::WRITE) {
            self.check_write()?;
            self.check_access(&argv[1], true)?;
            self.journal.written_keys.insert(argv[1].into());
        }
        let ScriptHost { context, session } = &mut self.script;
        let mut context = context.with_reply(reply);
        let data = DataCall {
            id,
            flags: info.flags,
            run,
            argv,
            key: None,
            slot: None,
            actor: context.conn.client.id,
        };
        context.effects.set_event_mask(EventClass::NONE);
        let outcome = context.call_and_propagate(&data, &mut session.locks.locked);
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
        let info = *commands.info(id);
        if self.script.session.suspended_modules.is_empty() {
            self.admit_call(id, argv, options)?;
            if options.is_dry_run {
                return Ok(());
            }
            self.prepare_call(id, &info, argv)?;
            self.journal.call_start = self.effects().len();
            self.script.execute(id, &info, argv, reply)?;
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
            self.journal.requested.push((context.conn.db, argv));
        }
        is_valid
    }

    fn replicate_verbatim(&mut self) {
        self.journal.is_verbatim = true;
        self.journal.requested.push((self.script.context.conn.db, self.argv.into()));
    }

    fn notify(&mut self, class: EventClass, event: &str, key: &[u8]) {
        let context = &self.script.context;
        context.node.pubsub.notify(
            context.admission.live.data.notify,
            (class, event),
            context.conn.db,
            key,
        );
    }

    fn situation(&self) -> Situation {
        let context = &self.script.context;
        let admission = context.admission;
        let last_command =
            (context.conn.last_command != u16::MAX).then_some(CommandId(context.conn.last_command));
        Situation {
            db: context.conn.db.0,
            client_id: context.conn.client.id,
            now_ms: admission.now.0,
            in_script: context.effects.is_scripted(),
            in_transaction: last_command
                .is_some_and(|id| context.node.commands.info(id).flags.contains(Flags::RUNS_QUEUE)),
            is_out_of_memory: self.is_out_of_memory(),
            is_replayed: admission.is_replay(),
            is_loading: context.node.persistence.loading.is_active(),
            is_paused: context.node.pause.blocks(true),
            ..node_situation(&admission.live.settings, !admission.role.is_master())
        }
    }
}
