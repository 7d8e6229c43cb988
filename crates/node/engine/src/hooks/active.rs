//! The part of a command's execution that only an active region needs.

use std::sync::atomic::Ordering;

use slotward_commands::{
    Access, CmdError, Command, Expiration, Group, KeyspaceStore, unmergeable_error,
};
use slotward_crdt::{Change, SlotState};
use slotward_keyspace::{Db, DbEvent, DbEvents, DbIndex, ExpiryPolicy, Locked};
use slotward_replication::attachment_command;
use slotward_resp::{Args, OwnedArgs};

use crate::commands::call::Exec;
use crate::node::Node;
use crate::pipeline::admission::Admission;
use crate::pipeline::context::ExecutionContext;
use crate::pipeline::{Check, Origin, Request, Stop};
use crate::state::regions::reads::ReadKey;

const TOO_MANY_DELETIONS: &str = "OOM no room is left to remember deletions for an unreachable region. \
    Restore its link, or remove it with 'slotward cluster leave --region NAME --force'.";

/// A view of the locked slots that includes expired keys.
fn stored_keys<'a>(
    node: &Node,
    admission: &'a Admission,
    db: DbIndex,
    locked: &'a mut Locked<'static>,
) -> Db<'a> {
    let limits = &admission.live.data.limits;
    Db::new(node.keyspace, locked, db, admission.now, ExpiryPolicy::Ignore, limits)
}

impl ExecutionContext<'_> {
    /// Refuses a write that regions cannot merge, by name, or that this one could not remember.
    #[inline(always)]
    pub(crate) fn check_mergeable(
        &self,
        origin: Origin<'_>,
        request: &Request<'_>,
    ) -> Result<(), Stop> {
        if !self.admission.records_changes || !request.writes() {
            return Ok(());
        }
        self.check_merge_rule(origin, request)
            .map_err(|error| Stop::reject(Check::Mergeable, error))
    }

    #[inline(never)]
    fn check_merge_rule(&self, origin: Origin<'_>, request: &Request<'_>) -> Result<(), CmdError> {
        if let Origin::Module(module, _) | Origin::ModuleKey(module) = origin {
            return Err(unmergeable_error(&module.name.to_uppercase()));
        }
        // A script counts as a write by its declared flags, but each of its calls is checked instead.
        if matches!(request.info.exec, Exec::Script(_)) {
            return Ok(());
        }
        let registry = self.node.commands.registry();
        let name = || registry.full_name(request.id).replace('|', " ").to_uppercase();
        let command = registry.command(request.id);
        command.merge.check(name)?;
        // What has begun to write must finish.
        let may_refuse = match origin {
            Origin::InTransaction | Origin::Unblocked => false,
            Origin::Script(caller) => !caller.has_written,
            _ => true,
        };
        if self.admission.is_cut_off
            && may_refuse
            && self
                .node
                .holds_too_many_deletions(&self.admission.live, || self.holds_tombstone(command))
        {
            return Err(CmdError::text(TOO_MANY_DELETIONS));
        }
        Ok(())
    }

    /// Whether a command usually leaves a tombstone that cannot be pruned.
    fn holds_tombstone(&self, command: &Command) -> bool {
        let is_held = match command.group {
            Group::Generic | Group::String => true,
            Group::List | Group::Stream => false,
            _ => self.node.regions.active.unconfirmed.load(Ordering::Relaxed) > 0,
        };
        is_held && command.keys.iter().any(|spec| spec.access.contains(Access::DELETE))
    }

    /// Whether `redis.set_repl` may keep a write out of the log. Other regions get it in any case,
    /// so the replicas need it too.
    pub(crate) fn may_skip_propagation(&self) -> bool {
        !self.admission.records_changes
    }

    /// Has the handler report its changes, if other regions need them. Returns whether it will.
    #[inline]
    pub(crate) fn start_recording(
        &mut self,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
    ) -> bool {
        let admission = self.admission;
        let is_recorded = admission.records_changes && request.writes();
        if is_recorded {
            self.effects.elements.start(self.caller.db, admission.region);
            if admission.is_cut_off {
                self.find_absent_keys(request, locked);
            }
        }
        is_recorded
    }

    /// Notes which of the command's keys do not exist yet. A key that was created after its slot's
    /// last delta needs no tombstone. That saves memory only while no deltas leave, so these
    /// lookups are made only then.
    #[inline(never)]
    fn find_absent_keys(&mut self, request: &Request<'_>, locked: &mut Locked<'static>) {
        let mut indexes = Vec::new();
        let registry = self.node.commands.registry();
        if registry.key_indexes(request.id, request.argv, &mut indexes).is_err() {
            return;
        }
        let db = self.caller.db;
        let view = stored_keys(self.node, self.admission, db, locked);
        for name in indexes.into_iter().map(|index| &request.argv[index]) {
            let key = view.key(name);
            // A blocked command may be served without the slots of its other keys.
            if view.holds(key.slot) && view.stored_in(db, &key).is_none() {
                self.effects.elements.was_absent(db, name);
            }
        }
    }

    /// Queues the keys that a command has touched for the other regions.
    #[inline(never)]
    pub(crate) fn report_reads(&self, events: &DbEvents, locked: &mut Locked<'static>) {
        for (_, db, name) in events.iter().filter(|(event, ..)| *event == DbEvent::Touched) {
            let view = stored_keys(self.node, self.admission, *db, locked);
            let key = view.key(name);
            if let Some(count) = view.access_count(&key) {
                let read = ReadKey { slot: key.slot, db: db.0, name: name.to_vec(), count };
                self.node.regions.active.reads.push(read);
            }
        }
    }

    /// Updates the metadata after a write, and adds the notes to the commands to propagate.
    #[inline(never)]
    pub(crate) fn record_changes(
        &mut self,
        argv: Args<'_>,
        expired: &[Expiration],
        locked: &mut Locked<'static>,
    ) {
        let node = self.node;
        if self.admission.is_cut_off {
            for expiration in expired.iter().filter(|it| it.field_count() == 0) {
                self.effects.elements.was_absent(expiration.db, expiration.key());
            }
        }
        let mut changes = self.effects.elements.finish();
        // A key that this command has found expired is about to be deleted tentatively.
        changes.retain(|it| {
            let may_return = |state: &SlotState| match &it.change {
                Change::RemovedMissing(name) => state.may_member_return(&it.key, name),
                _ => state.may_key_return(&it.key),
            };
            !matches!(it.change, Change::DeletedMissing | Change::RemovedMissing(_))
                || !expired.is_empty()
                || node.regions.active.metadata().read(it.slot, may_return) != Some(false)
        });
        if changes.is_empty() && expired.is_empty() {
            return;
        }
        // Even a write that has left all values as they were is logged. A note must not stand
        // alone in a transaction, since slot moves go by the keys of commands.
        let has_written = !changes.is_empty() || self.effects.changes() > 0;
        if has_written && self.effects.rewritten().is_none_or(<[_]>::is_empty) {
            let original = node.commands.with_original_name(argv);
            self.effects.propagate(original.as_ref().map_or(argv, OwnedArgs::as_args).iter());
        }
        for expiration in expired {
            for note in node.record_removal(expiration.db, expiration.key(), expiration.changes()) {
                self.effects.propagate(note.as_args().iter());
            }
        }
        let now = self.admission.now;
        let store = KeyspaceStore(stored_keys(node, self.admission, self.caller.db, locked));
        for in_slot in changes.chunk_by(|change, next| change.slot == next.slot) {
            let changes = in_slot.iter().map(|it| (&it.key, &it.change));
            for note in node.record_changes(in_slot[0].slot, &store, changes, now) {
                self.effects.propagate(attachment_command(&note.encode_short()));
            }
        }
    }
}
