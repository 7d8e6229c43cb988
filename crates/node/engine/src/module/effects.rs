//! Decides what replicas and the AOF receive for a module's command.
//!
//! Effects are exact, whatever the module has computed them from. So changes of built-in types are
//! logged as the commands that made them, and a value of a module's type as a `RESTORE`. That would
//! cost too much for a large value, whose changes are logged as the module has requested.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use slotward_commands::{CommandId, CommandLookup, Flags};
use slotward_keyspace::{Db, DbIndex, Key, ValueRef};
use slotward_modules::{Host, ModuleCommand, Outcome};
use slotward_resp::{Args, OwnedArgs, Reply};
use slotward_types::{Slot, slot_of};

use super::host::ModuleHost;
use crate::pipeline::context::ExecutionContext;
use crate::unit::pending_effects::PendingEffects;

/// Values up to this size in memory are always logged whole.
const SMALL_VALUE_BYTES: usize = 2 << 10;

/// What a command has done with a value of a module's type, in ascending certainty of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ValueChange {
    Read,
    Opened,
    Replaced,
}

/// What a command has done so far.
pub(super) struct Journal {
    pub(super) id: CommandId,
    pub(super) command: &'static ModuleCommand,
    declared_keys: OnceCell<BTreeSet<Box<[u8]>>>,
    /// Each with whether its access was counted.
    pub(super) open_keys: BTreeMap<Box<[u8]>, bool>,
    /// The slots of all keys that it has accessed.
    pub(super) slots: BTreeSet<Slot>,
    values: BTreeMap<Box<[u8]>, ValueChange>,
    /// The commands that the module wants replicas to run.
    pub(super) requested: Vec<(DbIndex, OwnedArgs)>,
    pub(super) is_verbatim: bool,
    /// Whether it has seen or done something that would differ if it ran again.
    pub(super) is_nondeterministic: bool,
    /// The keys that built-in commands have written on its behalf.
    pub(super) written_keys: BTreeSet<Box<[u8]>>,
    /// The number of pending effects before the command, and before its latest `Call`.
    start: usize,
    pub(super) call_start: usize,
}

impl Journal {
    pub(super) fn new(
        context: &ExecutionContext<'_>,
        id: CommandId,
        command: &'static ModuleCommand,
    ) -> Journal {
        let start = context.unit.pending_effects.as_ref().map_or(0, PendingEffects::len);
        Journal {
            id,
            command,
            declared_keys: OnceCell::new(),
            open_keys: BTreeMap::new(),
            slots: BTreeSet::new(),
            values: BTreeMap::new(),
            requested: Vec::new(),
            is_verbatim: false,
            is_nondeterministic: false,
            written_keys: BTreeSet::new(),
            start,
            call_start: start,
        }
    }

    pub(super) fn declared_keys(
        &self,
        context: &ExecutionContext<'_>,
        argv: Args<'_>,
    ) -> &BTreeSet<Box<[u8]>> {
        self.declared_keys
            .get_or_init(|| context.keys_of(self.id, argv).into_iter().map(Box::from).collect())
    }

    pub(super) fn record(&mut self, key: &[u8], change: ValueChange) {
        let known = self.values.entry(key.into()).or_insert(change);
        *known = change.max(*known);
    }

    fn keys_with(&self, at_least: ValueChange) -> Vec<Box<[u8]>> {
        self.values
            .iter()
            .filter(|(_, change)| **change >= at_least)
            .map(|(key, _)| key.clone())
            .collect()
    }
}

impl ModuleHost<'_, '_> {
    pub(super) fn effects(&mut self) -> &mut PendingEffects {
        self.script.context.unit.pending_effects.as_mut().expect("a module's effects are buffered")
    }

    fn is_logged(&self) -> bool {
        let context = &self.script.context;
        context.node.replication.is_propagating() && !context.admission.is_replay()
    }

    /// Hands the values of a command's declared keys to the running snapshots before it starts. The
    /// module may reach them through pointers of its own, and may hold a lock that `rdb_save` needs.
    pub(super) fn prepare_declared_values(&mut self) {
        if self.journal.command.row.flags.contains(Flags::READ) {
            return;
        }
        for name in self.script.context.keys_of(self.journal.id, self.argv) {
            let value = self.with_key(name, |db, key| {
                db.holds(key.slot).then(|| db.module_value(key))??;
                let value = db.module_value_mut(key).cloned();
                db.mark_unchanged();
                value
            });
            if let Some(value) = value {
                value.object.detach_views();
                self.journal.record(name, ValueChange::Read);
                self.journal.slots.insert(slot_of(name));
            }
        }
    }

    /// Fails a command that has created a value whose type cannot be saved, and deletes that value. It
    /// would make every snapshot fail.
    pub(super) fn refuse_unsavable_values(&mut self, outcome: &mut Outcome) {
        for name in self.journal.keys_with(ValueChange::Replaced) {
            let checked =
                self.with_key(&name, |db, key| Some(db.module_value(key)?.object.check_type()));
            if let Some(Err(reason)) = checked {
                let delete: OwnedArgs = [b"DEL", &*name].into_iter().collect();
                let _admitted_before = self.apply(delete.as_args(), &mut Reply::default());
                outcome.reply = Err(format!("ERR {reason}"));
            }
        }
    }

    /// Records what the latest `Call` has done.
    pub(super) fn record_call(&mut self, id: CommandId, argv: Args<'_>, replicates: bool) {
        let context = &self.script.context;
        let effects = context
            .unit
            .pending_effects
            .as_ref()
            .map_or(&[][..], |all| all.since(self.journal.call_start));
        // A command that is logged as another one has usually drawn on the clock or on chance. TTLs are
        // the exception, since `log_request` corrects them.
        let is_repeatable = |effect: Args<'_>| {
            [&argv[0], b"PEXPIREAT"].iter().any(|name| name.eq_ignore_ascii_case(&effect[0]))
        };
        let tips = context.node.commands.registry().command(id).tips;
        self.journal.is_nondeterministic |=
            tips.iter().any(|tip| tip.starts_with("nondeterministic_output"))
                || !effects.iter().all(|(_, effect)| is_repeatable(effect.as_args()));
        if replicates {
            self.journal.requested.extend_from_slice(effects);
        }
    }

    /// Updates the sizes of the command's values, and logs their changes.
    pub(super) fn finish(&mut self, outcome: &Outcome) {
        // A replica would not refuse what was refused here, so only the effects of such a command count.
        if !self.journal.requested.is_empty()
            && (outcome.reply.is_err() || self.check_write().is_err())
        {
            self.journal.requested.clear();
        }
        let has_request = !self.journal.requested.is_empty();
        if has_request {
            self.journal.command.has_replicated.store(true, Ordering::Relaxed);
        }
        let start = self.journal.start;
        let has_effects = self.effects().has_writes_since(start);
        let mut changed = self.journal.keys_with(ValueChange::Opened);
        self.charge(&changed, outcome.allocated_bytes);
        if has_request {
            // Nothing keeps the module from changing a value that it has opened for reading.
            changed = self.journal.keys_with(ValueChange::Read);
        }
        self.script.context.worker.stats.changes.add(changed.len() as u64);
        self.script.context.output.has_written |= has_request || !changed.is_empty();
        if !self.is_logged() {
            return;
        }
        if changed.is_empty() {
            // A command without any key can only have changed the module's global state.
            if self.journal.slots.is_empty() && !has_effects && self.request_covers_keys() {
                self.log_request();
            }
            return;
        }
        let is_large = |db: &mut Db<'_>, key: &Key<'_>| {
            db.module_value(key).is_some_and(|value| value.bytes > SMALL_VALUE_BYTES)
        };
        if outcome.reply.is_ok() && changed.iter().any(|key| self.with_key(key, is_large)) {
            let is_nondeterministic =
                outcome.is_nondeterministic || self.journal.is_nondeterministic;
            if has_request
                && !(self.journal.is_verbatim && is_nondeterministic)
                && self.request_covers_keys()
            {
                return self.log_request();
            }
            // Unless the command never asks to be replicated, it has left the values as they were.
            let is_error = outcome.reply.as_ref().is_ok_and(|reply| reply.starts_with(b"-"));
            if !has_request
                && (is_error || self.journal.command.has_replicated.load(Ordering::Relaxed))
            {
                changed = self.journal.keys_with(ValueChange::Replaced);
            }
        }
        let unsaved = changed.iter().filter(|key| !self.log_value(key)).count();
        if unsaved > 0 && outcome.reply.is_ok() {
            // The value cannot be saved, so only running the command again can reproduce its value.
            if !has_request && !self.journal.command.is_timer {
                self.journal.requested.push((self.script.context.caller.db, self.argv.into()));
            }
            self.log_request();
        }
    }

    /// Divides the memory that the command has allocated among these values.
    fn charge(&mut self, keys: &[Box<[u8]>], allocated_bytes: isize) {
        for key in keys {
            self.with_key(key, |db, key| {
                if let Some(value) = db.module_value_mut(key) {
                    value.bytes =
                        value.bytes.saturating_add_signed(allocated_bytes / keys.len() as isize);
                }
            });
        }
    }

    /// Slot moves and regions select commands by their keys. A command that uses a slot which it
    /// does not name would miss them, and one that names an unlocked slot would be out of order.
    fn request_covers_keys(&self) -> bool {
        let context = &self.script.context;
        let mut named = BTreeSet::new();
        for (_, command) in &self.journal.requested {
            let CommandLookup::Command(id) = context.node.commands.find_logged(command.as_args())
            else {
                return false;
            };
            let keys = context.keys_of(id, command.as_args());
            if keys.is_empty() && !self.journal.slots.is_empty() && context.node.is_cluster() {
                return false;
            }
            named.extend(keys.into_iter().map(slot_of));
        }
        let is_locked = named.iter().all(|slot| self.script.session.locks.locked.holds(*slot));
        !context.node.is_cluster() || (is_locked && self.journal.slots.is_subset(&named))
    }

    /// Replaces the command's effects with the module's request.
    fn log_request(&mut self) {
        let start = self.journal.start;
        // Replicas do not expire keys themselves, and must see what the module has seen.
        self.effects().keep_expirations_since(start);
        let requested = std::mem::take(&mut self.journal.requested);
        self.effects().extend(requested.into_iter());
        // A relative TTL would start again on a replica, and with every load of the AOF.
        let db = self.script.context.caller.db;
        for key in std::mem::take(&mut self.journal.written_keys) {
            if let Some(at) =
                self.with_key(&key, |db, key| db.holds(key.slot).then(|| db.expires_at(key))??)
            {
                let command =
                    [&b"PEXPIREAT"[..], &key, at.0.to_string().as_bytes()].into_iter().collect();
                self.effects().push((db, command));
            }
        }
    }

    pub(super) fn log_value_if_changed(&mut self, key: &[u8]) {
        if self.is_logged()
            && self.journal.values.get(key).is_some_and(|change| *change >= ValueChange::Opened)
        {
            self.log_value(key);
        }
    }

    /// Logs the key's whole value, if it still has a module's type. Returns `false` if it cannot be saved.
    fn log_value(&mut self, name: &[u8]) -> bool {
        let command = self.with_key(name, |db, key| {
            let expires_at = db.expires_at(key)?.map_or(0, |at| at.0).to_string();
            let value = db.module_value_mut(key)?;
            let command = value.object.save().map(|saved| {
                // The estimate is too low if the module has an allocator of its own.
                value.bytes = value.bytes.max(saved.parts.bytes());
                let payload = slotward_rdb::dump(&ValueRef::Module(&saved.into()), false);
                OwnedArgs::from_iter([
                    &b"RESTORE"[..],
                    name,
                    expires_at.as_bytes(),
                    &payload,
                    b"REPLACE",
                    b"ABSTTL",
                ])
            });
            db.mark_unchanged();
            Some(command)
        });
        let db = self.script.context.caller.db;
        command
            .is_none_or(|command| command.map(|command| self.effects().push((db, command))).is_ok())
    }
}
