//! A sandbox of copied keys, which a debugged script uses instead of the real data.
//!
//! A key is copied on first access. The script sees its value as of that moment, and its changes
//! are invisible to other clients.

use std::collections::HashSet;

use slotward_commands::{Call, CommandId, Effects, EventClass, Fieldsets, Flags, take_expirations};
use slotward_keyspace::{Db, DbIndex, EntryRef, ExpiryPolicy, Keyspace, Locked};
use slotward_rdb::ReadLimits;
use slotward_resp::{Args, Reply};
use slotward_types::{Slot, UnixMillis};

use super::host::{CallError, ScriptHost, ScriptWait};
use crate::commands::call::{CommandResult, Exec, Handler};
use crate::pipeline::acl::allows_indirect;
use crate::pipeline::context::ExecutionContext;
use crate::pipeline::{Admitted, DataHandler, Request};

const NEEDS_SYNC_DEBUG: &str = "ERR This command needs more than the keys that it names, but the \
    debugger works on copies of keys: use SCRIPT DEBUG SYNC";

/// The private keyspace of one debugged script.
pub(crate) struct DebugSandbox {
    keyspace: Keyspace,
    copied_keys: HashSet<(DbIndex, Box<[u8]>)>,
    fieldsets: Fieldsets,
}

/// The slot of a key to be copied is locked.
struct SlotLocked;

struct DumpedKey {
    key: Box<[u8]>,
    dump: Vec<u8>,
    expires_at: Option<UnixMillis>,
}

impl DumpedKey {
    fn of(entry: &EntryRef<'_>) -> DumpedKey {
        let dump = slotward_rdb::dump(&entry.value, true);
        DumpedKey { key: entry.key.into(), dump, expires_at: entry.expires_at }
    }
}

impl DebugSandbox {
    pub(super) fn new(databases: u16, seed: u64) -> DebugSandbox {
        let keyspace = Keyspace::new(databases, seed);
        DebugSandbox { keyspace, copied_keys: HashSet::new(), fieldsets: Fieldsets::default() }
    }

    fn run(
        &mut self,
        context: &ExecutionContext<'_>,
        (id, run): (CommandId, DataHandler),
        argv: Args<'_>,
        reply: &mut Reply,
    ) -> Result<CommandResult, SlotLocked> {
        let data = &context.admission.live.data;
        let db = context.caller.db;
        let start = reply.len();
        let mut indexes = Vec::new();
        // Invalid key arguments: the handler reports the error.
        let _ = context.node.commands.registry().key_indexes(id, argv, &mut indexes);
        let mut slots = Vec::new();
        for index in indexes {
            self.copy_key(context, &argv[index])?;
            slots.push(slotward_types::slot_of(&argv[index]));
        }
        loop {
            let mut effects = Effects::new(EventClass::NONE);
            effects.set_scripted(true);
            let mut locked = lock(&self.keyspace, &mut slots);
            let now = context.admission.now;
            let policy = ExpiryPolicy::Delete;
            let allows = |access: slotward_commands::IndirectAccess<'_>| {
                allows_indirect(context.node, context.caller.account.as_deref(), db, argv, access)
            };
            let mut call = Call {
                argv,
                db: Db::new(&self.keyspace, &mut locked, db, now, policy, &data.limits),
                reply: &mut *reply,
                random: &mut context.worker.random.borrow_mut(),
                settings: data,
                effects: &mut effects,
                fieldsets: &mut self.fieldsets,
                first_key: None,
                acl_check: Some(&allows),
            };
            let outcome = run(&mut call);
            take_expirations(&mut call.db, false);
            drop(call);
            drop(locked);
            if !effects.needs_more_slots() {
                return Ok(outcome);
            }
            // Only the handler knows which keys it needs, so copy whole slots.
            reply.truncate(start);
            for slot in effects.take_needed_slots() {
                self.copy_slot(context, slot)?;
                slots.push(slot);
            }
        }
    }

    fn copy_key(&mut self, context: &ExecutionContext<'_>, key: &[u8]) -> Result<(), SlotLocked> {
        let db = context.caller.db;
        if self.copied_keys.contains(&(db, key.into())) {
            return Ok(());
        }
        let hashed_key = context.node.keyspace.key(key);
        let dumped = read_slot(context, hashed_key.slot, |data| {
            let expires_at = data.expires_at(&hashed_key)?;
            let dump = slotward_rdb::dump(&data.peek(&hashed_key)?, true);
            Some(DumpedKey { key: key.into(), dump, expires_at })
        })?;
        self.copied_keys.insert((db, key.into()));
        dumped.into_iter().for_each(|dumped| self.insert(context, &dumped));
        Ok(())
    }

    fn copy_slot(&mut self, context: &ExecutionContext<'_>, slot: Slot) -> Result<(), SlotLocked> {
        let mut dumped_keys = Vec::new();
        read_slot(context, slot, |data| {
            let mut cursor = 0;
            loop {
                cursor = data
                    .scan_slot(slot, cursor, &mut |entry| dumped_keys.push(DumpedKey::of(&entry)));
                if cursor == 0 {
                    return;
                }
            }
        })?;
        for dumped in dumped_keys {
            if self.copied_keys.insert((context.caller.db, dumped.key.clone())) {
                self.insert(context, &dumped);
            }
        }
        Ok(())
    }

    fn insert(&mut self, context: &ExecutionContext<'_>, dumped: &DumpedKey) {
        let limits = &context.admission.live.data.limits;
        // The value is already in memory, so no size limit applies.
        let no_limits = ReadLimits::NONE;
        let value = slotward_rdb::restore(&dumped.dump, limits, no_limits)
            .expect("a fresh dump can be restored");
        let key = self.keyspace.key(&dumped.key);
        let mut locked = Locked::from(self.keyspace.lock_blocking(key.slot));
        let db = context.caller.db;
        let now = context.admission.now;
        let policy = ExpiryPolicy::Ignore;
        let mut data = Db::new(&self.keyspace, &mut locked, db, now, policy, limits);
        data.insert(&key, value, dumped.expires_at);
    }
}

/// Runs a closure on a slot's live data.
fn read_slot<R>(
    context: &ExecutionContext<'_>,
    slot: Slot,
    read_slot: impl FnOnce(&mut Db<'_>) -> R,
) -> Result<R, SlotLocked> {
    let keyspace = context.node.keyspace;
    let _barrier_guard = context.worker.participant.enter();
    let mut locked = Locked::from(keyspace.try_lock(slot).ok_or(SlotLocked)?);
    let now = context.admission.now;
    let policy = ExpiryPolicy::Hide;
    let limits = &context.admission.live.data.limits;
    Ok(read_slot(&mut Db::new(keyspace, &mut locked, context.caller.db, now, policy, limits)))
}

fn lock<'k>(keyspace: &'k Keyspace, slots: &mut Vec<Slot>) -> Locked<'k> {
    slots.sort_unstable();
    slots.dedup();
    let mut locked = Locked::new();
    slots.iter().for_each(|slot| locked.push(keyspace.lock_blocking(*slot)));
    locked
}

impl ScriptHost<'_, '_> {
    /// Runs a command in the sandbox. Returns `false` if it touches no data and can run normally.
    pub(super) fn run_in_sandbox(
        &mut self,
        admitted: Admitted<'_>,
        reply: &mut Reply,
    ) -> Result<bool, CallError> {
        let ScriptHost { context, session } = self;
        let ready = context.check_locked(admitted, &mut session.locks.locked)?;
        let Request { id, info, argv, .. } = *ready.request();
        if ready.request().writes() {
            session.mark_written()?;
        }
        let sandbox = session.sandbox.as_mut().expect("checked by the caller");
        let start = reply.len();
        let data_flags = [Flags::READ, Flags::WRITE, Flags::MAY_REPLICATE];
        match info.exec {
            Exec::Data(run) => {
                let Ok(outcome) = sandbox.run(context, (id, run), argv, reply) else {
                    session.waiting_for = Some(ScriptWait::Retry);
                    return Err(CallError::WouldBlock);
                };
                if let Err(error) = outcome {
                    reply.truncate(start);
                    reply.error(&error.to_string());
                }
                Ok(true)
            }
            Exec::Node(Handler::Immediate(_))
                if !data_flags.iter().any(|flag| info.flags.contains(*flag)) =>
            {
                Ok(false)
            }
            _ => Err(NEEDS_SYNC_DEBUG.into()),
        }
    }
}
