//! The third step: calls the handler, and passes its changes on.

use slotward_allocator::TransientScope;
use slotward_commands::{
    Call, CommandId, EventClass, Expiration, Flags, IndirectAccess, take_expirations,
};
use slotward_keyspace::{Db, DbEvents, Locked};
use slotward_resp::Args;

use super::{Ready, Request};
use crate::commands::call::{CommandResult, Exec, NodeCall};
use crate::pipeline::acl::allows_indirect;
use crate::pipeline::context::ExecutionContext;

/// A data command's handler.
pub(crate) type DataHandler = fn(&mut Call<'_>) -> CommandResult;

/// A command that has run, but has neither its error reply nor its statistics yet.
#[must_use = "pass it to `commit`, or to `complete_nested` inside a transaction or script"]
pub(crate) struct Completion<'r> {
    /// The command's ID.
    pub(crate) id: CommandId,
    /// The command's arguments.
    pub(crate) argv: Args<'r>,
    /// Where its reply starts in the reply buffer.
    pub(crate) reply_start: usize,
    /// The handler's result.
    pub(crate) outcome: CommandResult,
}

/// What the keyspace has noticed during a handler's run.
struct Observed {
    expired: Vec<Expiration>,
    events: DbEvents,
    hits: u32,
    misses: u32,
}

impl ExecutionContext<'_> {
    /// Runs a data command. Its effects go to the replication log, or to those of the enclosing
    /// transaction or script.
    #[inline]
    pub(crate) fn execute<'r>(
        &mut self,
        ready: Ready<'r>,
        locked: &mut Locked<'static>,
    ) -> Completion<'r> {
        let request = ready.request();
        let Exec::Data(handler) = request.info.exec else { unreachable!("not a data command") };
        let reply_start = self.reply.len();
        self.effects.clear();
        // This changes only in a barrier action, so it is stable until the effects are appended.
        self.effects.set_propagating(self.node.replication.is_propagating());
        self.output.pin_role_in_slot(self.admission.role);
        // Only reads get a limit. A write must not lose its reply, so its handler checks the size first.
        self.limit_reply(!request.writes());
        let is_recorded = self.start_recording(request, locked);

        let (outcome, observed) = self.call_handler(handler, request, locked);
        let Observed { expired, events, hits, misses } = observed;

        if request.flags.contains(Flags::READ) {
            // Under the lock, so that no write falls between the read and its tracking.
            if self.session.receives_pushes {
                self.track_read(request);
            }
            self.worker.stats.hits.add(hits.into());
            self.worker.stats.misses.add(misses.into());
        }
        if self.admission.reports_reads {
            self.report_reads(&events, locked);
        }
        if !self.admission.live.data.notify.is_none() {
            self.notify(request, &expired, events);
        }
        // Other regions need metadata on the changes. That is logged with the effects, so it comes first.
        if is_recorded {
            self.record_changes(request.argv, &expired, locked);
        }
        if self.effects.changes() > 0 || self.effects.rewritten().is_some() || !expired.is_empty() {
            self.propagate(request.slot(), request.argv, expired);
        }
        // After propagation, so that the offset includes the command's own write.
        self.record_log_dependency(request);
        // Last, because recording reads the new values, and would fetch them back from the disk.
        self.place_values(request, locked);
        Completion { id: request.id, argv: request.argv, reply_start, outcome }
    }

    #[inline]
    fn call_handler(
        &mut self,
        handler: DataHandler,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
    ) -> (CommandResult, Observed) {
        let node = self.node;
        let admission = self.admission;
        let settings = &admission.live.data;
        let index = self.caller.db;
        let policy = admission.policy_for(request.flags);
        let account = self.caller.account.as_deref();
        let allows = |access: IndirectAccess<'_>| {
            allows_indirect(node, account, index, request.argv, access)
        };
        let mut call = Call {
            argv: request.argv,
            db: Db::new(node.keyspace, locked, index, admission.now, policy, &settings.limits),
            reply: &mut *self.reply,
            random: &mut self.worker.random.borrow_mut(),
            settings,
            effects: &mut *self.effects,
            fieldsets: &mut self.caller.fieldsets,
            first_key: request.key,
            acl_check: Some(&allows),
        };
        // `call.db` is configured in place, which saves two copies.
        let db = &mut call.db;
        db.set_actor(self.caller.client.writer_id());
        if !request.writes() {
            db.allow_hidden_members();
        }
        if settings.notify.intersects(EventClass::IMPLICIT) || admission.reports_reads {
            db.enable_events();
        }
        if let Some((buffer, capacity)) = self.unit.large_request.as_deref() {
            db.share_request(buffer.clone(), *capacity);
        }
        if self.caller.no_touch {
            db.set_access_tracking(false);
        }

        // A read stores nothing, so no keys are evicted for its reply or intermediate results.
        let _transient = (admission.limits_memory && !request.writes()).then(TransientScope::enter);
        let outcome = handler(&mut call);
        let expired = take_expirations(&mut call.db, settings.lazy_free.expire);
        let (hits, misses) = call.db.hits_and_misses();
        (outcome, Observed { expired, events: call.db.take_events(), hits, misses })
    }

    /// Makes an in-sync reply wait for the writes that the command may have seen.
    #[inline]
    fn record_log_dependency(&mut self, request: &Request<'_>) {
        // Staged writes record the slot's log dependency when they are appended.
        if self.output.awaits_in_sync && !self.worker.staged_writes.slot_has_writes() {
            // The effects of a transaction or script are not in the log yet.
            let slot = request.slot().filter(|_| !self.unit.is_atomic());
            self.output.depend_on_log(slot.map(|slot| self.node.replication.slot_offset(slot)));
        }
    }

    /// The argument for a node command's handler, which the caller runs in the way that its kind
    /// requires. Inside a transaction or script, `locked` has the caller's slots.
    pub(crate) fn node_call<'c>(
        &'c mut self,
        ready: Ready<'c>,
        locked: Option<&'c mut Locked<'static>>,
    ) -> NodeCall<'c> {
        self.effects.clear();
        self.limit_reply(true);
        NodeCall {
            argv: ready.request().argv,
            caller: self.caller,
            session: self.session,
            unit: self.unit,
            output: self.output,
            node: self.node,
            worker: self.worker,
            live: &self.admission.live,
            log_thresholds: &self.admission.log_thresholds,
            reply: &mut *self.reply,
            effects: &mut *self.effects,
            now: self.admission.now,
            role: self.admission.role,
            locked,
        }
    }

    /// Propagates and audits a node command whose handler has returned.
    pub(crate) fn end_node_call<'r>(
        &mut self,
        ready: Ready<'r>,
        reply_start: usize,
        outcome: CommandResult,
    ) -> Completion<'r> {
        let Request { id, argv, .. } = *ready.request();
        if outcome.is_ok() && (self.effects.changes() > 0 || self.effects.rewritten().is_some()) {
            self.propagate(None, argv, Vec::new());
        }
        self.audit(id, argv, &outcome);
        Completion { id, argv, reply_start, outcome }
    }
}
