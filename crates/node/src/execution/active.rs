//! The part of a command's execution that only an active region needs.

use slotward_commands::{CmdError, Expiration, KeyspaceStore, unmergeable_error};
use slotward_keyspace::{Db, ExpiryPolicy, Locked};
use slotward_replication::attachment_command;
use slotward_resp::{Args, OwnedArgs};

use crate::execution::call::Exec;
use crate::execution::context::ExecutionContext;
use crate::execution::pipeline::{Check, Origin, Request, Stop};

impl ExecutionContext<'_> {
    /// Refuses a write that regions cannot merge, by name.
    #[inline(always)]
    pub(super) fn check_mergeable(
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
        registry.command(request.id).merge.check(self.admission.has_merge_v2, name)
    }

    /// Whether `redis.set_repl` may keep a write out of the log. Other regions get it in any case,
    /// so the replicas need it too.
    pub(super) fn may_skip_propagation(&self) -> bool {
        !self.admission.records_changes
    }

    /// Has the handler report its changes, if other regions need them. Returns whether it will.
    #[inline]
    pub(super) fn start_recording(&mut self, request: &Request<'_>) -> bool {
        let admission = self.admission;
        let is_recorded = admission.records_changes && request.writes();
        if is_recorded {
            self.effects.elements.start(self.conn.db, admission.region, admission.has_merge_v2);
        }
        is_recorded
    }

    /// Updates the metadata after a write, and adds the notes to the commands to propagate.
    #[inline(never)]
    pub(super) fn record_changes(
        &mut self,
        argv: Args<'_>,
        expired: &[Expiration],
        locked: &mut Locked<'static>,
    ) {
        let node = self.node;
        let changes = self.effects.elements.finish();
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
            for note in node.record_removal(expiration.db, expiration.key(), &expiration.changes())
            {
                self.effects.propagate(note.as_args().iter());
            }
        }
        let now = self.admission.now;
        let limits = &self.admission.live.data.limits;
        let store = KeyspaceStore(Db::new(
            node.keyspace,
            locked,
            self.conn.db,
            now,
            ExpiryPolicy::Ignore,
            limits,
        ));
        for in_slot in changes.chunk_by(|change, next| change.slot == next.slot) {
            let changes = in_slot.iter().map(|it| (&it.key, &it.change));
            for note in node.record_changes(in_slot[0].slot, &store, changes, now) {
                self.effects.propagate(attachment_command(&note.encode()));
            }
        }
    }
}
