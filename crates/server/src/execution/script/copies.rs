//! A sandbox of copied keys, which a debugged script uses instead of the real data.
//!
//! A key is copied on first access. The script sees its value as of that moment, and its changes
//! are invisible to other clients.

use std::collections::HashSet;

use slotward_commands::{Call, CommandId, Effects, EventClass, Fieldsets, Flags, take_removals};
use slotward_keyspace::{Db, DbIndex, EntryRef, ExpiryPolicy, Keyspace, Locked};
use slotward_rdb::ReadLimits;
use slotward_resp::{Args, Reply};
use slotward_types::{Slot, UnixMillis};

use super::host::{Caller, Need, Stop};
use crate::execution::call::{CommandInfo, CommandResult, Exec, Handler};
use crate::execution::data_command::DataHandler;
use crate::execution::execute::ExecutionContext;

const ABOUT_ALL: &str = "ERR This command needs more than the keys that it names, but the \
    debugger works on copies of keys: use SCRIPT DEBUG SYNC";

/// The private keyspace of one debugged script.
pub(super) struct Copies {
    keyspace: Keyspace,
    known: HashSet<(DbIndex, Box<[u8]>)>,
    fieldsets: Fieldsets,
}

/// The slot of a key to be copied is locked.
struct IsTaken;

struct Parcel {
    key: Box<[u8]>,
    dump: Vec<u8>,
    expires_at: Option<UnixMillis>,
}

impl Parcel {
    fn of(entry: &EntryRef<'_>) -> Parcel {
        let dump = slotward_rdb::dump(&entry.value, true);
        Parcel { key: entry.key.into(), dump, expires_at: entry.expires_at }
    }
}

impl Copies {
    pub(super) fn new(databases: u16, seed: u64) -> Copies {
        let keyspace = Keyspace::new(databases, seed);
        Copies { keyspace, known: HashSet::new(), fieldsets: Fieldsets::default() }
    }

    fn run(
        &mut self,
        context: &ExecutionContext<'_>,
        (id, run): (CommandId, DataHandler),
        argv: Args<'_>,
        reply: &mut Reply,
    ) -> Result<CommandResult, IsTaken> {
        let data = &context.admission.live.data;
        let (db, start) = (context.conn.db, reply.len());
        let mut indexes = Vec::new();
        // Invalid key arguments: the handler reports the error.
        let _ = context.node.commands.registry().keys_of(id, argv, &mut indexes);
        let mut slots = Vec::new();
        for index in indexes {
            self.copy_key(context, &argv[index])?;
            slots.push(slotward_types::slot_of(&argv[index]));
        }
        loop {
            let mut effects = Effects::new(EventClass::NONE);
            effects.set_scripted(true);
            let mut locked = lock(&self.keyspace, &mut slots);
            let (now, policy) = (context.admission.now, ExpiryPolicy::Delete);
            let allows = |access: slotward_commands::Indirect<'_>| {
                context
                    .conn
                    .account
                    .as_ref()
                    .is_none_or(|user| user.allows(context.node, db, argv, access))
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
                allows: Some(&allows),
            };
            let outcome = run(&mut call);
            take_removals(&mut call.db, false);
            drop(call);
            drop(locked);
            if !effects.needs_more() {
                return Ok(outcome);
            }
            // Only the handler knows which keys it needs, so copy whole slots.
            reply.truncate(start);
            for slot in effects.take_needs() {
                self.copy_slot(context, slot)?;
                slots.push(slot);
            }
        }
    }

    fn copy_key(&mut self, context: &ExecutionContext<'_>, key: &[u8]) -> Result<(), IsTaken> {
        let db = context.conn.db;
        if self.known.contains(&(db, key.into())) {
            return Ok(());
        }
        let found = context.node.keyspace.key(key);
        let parcel = look(context, found.slot, |data| {
            let expires_at = data.expires_at(&found)?;
            let dump = slotward_rdb::dump(&data.peek(&found)?, true);
            Some(Parcel { key: key.into(), dump, expires_at })
        })?;
        self.known.insert((db, key.into()));
        parcel.into_iter().for_each(|parcel| self.insert(context, &parcel));
        Ok(())
    }

    fn copy_slot(&mut self, context: &ExecutionContext<'_>, slot: Slot) -> Result<(), IsTaken> {
        let mut parcels = Vec::new();
        look(context, slot, |data| {
            let mut cursor = 0;
            loop {
                cursor =
                    data.scan_slot(slot, cursor, &mut |entry| parcels.push(Parcel::of(&entry)));
                if cursor == 0 {
                    return;
                }
            }
        })?;
        for parcel in parcels {
            if self.known.insert((context.conn.db, parcel.key.clone())) {
                self.insert(context, &parcel);
            }
        }
        Ok(())
    }

    fn insert(&mut self, context: &ExecutionContext<'_>, parcel: &Parcel) {
        let limits = &context.admission.live.data.limits;
        // The value is already in memory, so no size limit applies.
        let any = ReadLimits::NONE;
        let value =
            slotward_rdb::restore(&parcel.dump, limits, any).expect("a fresh dump can be restored");
        let key = self.keyspace.key(&parcel.key);
        let mut locked = Locked::from(self.keyspace.lock_blocking(key.slot));
        let (db, now, policy) = (context.conn.db, context.admission.now, ExpiryPolicy::Ignore);
        let mut data = Db::new(&self.keyspace, &mut locked, db, now, policy, limits);
        data.insert(&key, value, parcel.expires_at);
    }
}

/// Runs a closure on a slot's live data.
fn look<R>(
    context: &ExecutionContext<'_>,
    slot: Slot,
    look: impl FnOnce(&mut Db<'_>) -> R,
) -> Result<R, IsTaken> {
    let keyspace = context.node.keyspace;
    let _inside = context.worker.participant.enter();
    let mut locked = Locked::from(keyspace.try_lock(slot).ok_or(IsTaken)?);
    let (now, policy) = (context.admission.now, ExpiryPolicy::Hide);
    let limits = &context.admission.live.data.limits;
    Ok(look(&mut Db::new(keyspace, &mut locked, context.conn.db, now, policy, limits)))
}

fn lock<'k>(keyspace: &'k Keyspace, slots: &mut Vec<Slot>) -> Locked<'k> {
    slots.sort_unstable();
    slots.dedup();
    let mut locked = Locked::new();
    slots.iter().for_each(|slot| locked.push(keyspace.lock_blocking(*slot)));
    locked
}

impl Caller<'_, '_> {
    /// Runs a command in the sandbox. Returns `false` if it touches no data and can run normally.
    pub(super) fn run_on_copies(
        &mut self,
        id: CommandId,
        info: &CommandInfo,
        argv: Args<'_>,
        reply: &mut Reply,
    ) -> Result<bool, Stop> {
        let Caller { context, session } = self;
        let copies = session.copies.as_mut().expect("checked by the caller");
        let start = reply.len();
        let is_about_data = [Flags::READ, Flags::WRITE, Flags::MAY_REPLICATE];
        match info.exec {
            Exec::Data(run) => {
                let Ok(outcome) = copies.run(context, (id, run), argv, reply) else {
                    session.need = Some(Need::Moment);
                    return Err(Stop::Waits);
                };
                if let Err(error) = outcome {
                    reply.truncate(start);
                    reply.error(&error.to_string());
                }
                Ok(true)
            }
            Exec::Node(Handler::Immediate(_))
                if !is_about_data.iter().any(|flag| info.flags.has(*flag)) =>
            {
                Ok(false)
            }
            _ => Err(ABOUT_ALL.into()),
        }
    }
}
