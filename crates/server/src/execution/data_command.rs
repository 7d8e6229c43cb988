//! Executes data commands: locks slots, calls the handler, propagates effects.

use slotward_allocator::TransientScope;
use slotward_commands::{
    Call, CommandId, CommandLookup, EventClass, Flags, KeyShape, take_expirations,
};
use slotward_keyspace::{Db, Key, Locked};
use slotward_resp::Args;
use slotward_types::Slot;

use crate::execution::call::{CommandInfo, CommandResult, Exec};
use crate::execution::execute::{ExecutionContext, Flow, Wait};
use crate::execution::loans;
use crate::execution::locking;
use crate::execution::prepare::{PreparedCommand, Slots};
use crate::platform::barrier::Hold;
use crate::services::fencing;
use crate::services::pause::Paused;

pub(crate) type DataHandler = fn(&mut Call<'_>) -> CommandResult;

/// One execution of a data command.
pub(crate) struct DataCall<'a> {
    /// The command ID.
    pub(crate) id: CommandId,
    /// The command flags.
    pub(crate) flags: Flags,
    /// The command's handler.
    pub(crate) run: DataHandler,
    /// The command's arguments.
    pub(crate) argv: Args<'a>,
    /// The command's first key.
    pub(crate) key: Option<Key<'a>>,
    /// The command's slot, if all its keys hash to the same one.
    pub(crate) slot: Option<Slot>,
    /// The ID of the calling client.
    pub(crate) actor: u64,
}

impl ExecutionContext<'_> {
    #[inline]
    pub(super) fn data(
        &mut self,
        id: CommandId,
        info: &CommandInfo,
        run: DataHandler,
        prepared: &PreparedCommand,
        argv: Args<'_>,
        slots: &[Slot],
    ) -> Flow {
        if let Some(refusal) = self.admission(info.flags) {
            return self.redirect_or_reject(id, info.flags, prepared, refusal);
        }
        if let Some(wait) = Self::pause_wait(self.node.pause.data_mode(), info.flags) {
            return Flow::Wait(wait);
        }
        let key = prepared.key.map(|key| key.key(argv));
        let actor = self.conn.client.id;
        let mut data = DataCall { id, flags: info.flags, run, argv, key, slot: None, actor };
        match prepared.slots {
            Slots::One(slot) => {
                let staged_lock = self.worker.staged_writes.take_lock(slot, prepared);
                let Some(mut locked) =
                    staged_lock.or_else(|| self.node.keyspace.try_lock(slot).map(Locked::from))
                else {
                    return Flow::Wait(Wait::Slot(slot));
                };
                data.slot = Some(slot);
                let flow = self.run_in_slot(&data, slot, &mut locked);
                self.release_slot(slot, locked, prepared.next_shares_slot);
                flow
            }
            Slots::None => self.call(&data, &mut Locked::new()),
            Slots::Many(from, to) => {
                let slots = &slots[from as usize..to as usize];
                self.append_staged();
                let Some(mut locked) = locking::try_lock(self.node, slots) else {
                    return Flow::Wait(Wait::Slots);
                };
                self.run_in_slots(&data, slots, &mut locked)
            }
        }
    }

    /// Rejects a command. A redirect takes precedence, since another node may be able to serve it.
    #[cold]
    pub(super) fn redirect_or_reject(
        &mut self,
        id: CommandId,
        flags: Flags,
        prepared: &PreparedCommand,
        refusal: &'static str,
    ) -> Flow {
        // A handover is in progress: wait until the new master is known.
        if self.node.pause.hold_mode() != Paused::Nothing {
            return Flow::Wait(Wait::Pause(true));
        }
        if let Slots::One(slot) = prepared.slots
            && let Err(error) = self.route(slot, flags)
        {
            return self.reject(id, &error.to_string());
        }
        self.reject(id, refusal)
    }

    /// Executes a data command whose one slot is held.
    #[inline]
    fn run_in_slot(
        &mut self,
        data: &DataCall<'_>,
        slot: Slot,
        locked: &mut Locked<'static>,
    ) -> Flow {
        if self.is_outdated() {
            return Flow::Outdated;
        }
        if data.flags.contains(Flags::ASKING) && self.is_fenced() {
            return self.reject(data.id, fencing::STALE_TOKEN_ERROR);
        }
        if !self.node.cluster.served_slots.contains(slot)
            && let Err(error) = self.route_command(data.id, data.argv, data.flags, slot, locked)
        {
            return self.reject(data.id, &error.to_string());
        }
        self.call(data, locked)
    }

    fn run_in_slots(
        &mut self,
        data: &DataCall<'_>,
        slots: &[Slot],
        locked: &mut Locked<'static>,
    ) -> Flow {
        if self.is_outdated() {
            return Flow::Outdated;
        }
        if let Err(error) = self.route_all(slots, data.flags) {
            return self.reject(data.id, &error.to_string());
        }
        self.call(data, locked)
    }

    /// Resumes a parked data command whose slots are now `locked`.
    pub(crate) fn resume(
        &mut self,
        prepared: &PreparedCommand,
        argv: Args<'_>,
        slots: &[Slot],
        locked: &mut Locked<'static>,
    ) -> Flow {
        let CommandLookup::Command(id) = prepared.lookup() else { return Flow::Next };
        let info = *self.node.commands.info(id);
        let Exec::Data(run) = info.exec else { return Flow::Next };
        if let Some(refusal) = self.admission.refusal(info.flags) {
            return self.redirect_or_reject(id, info.flags, prepared, refusal);
        }
        // Permissions may have been revoked while waiting for the slots.
        if self.conn.needs_acl_check(id, argv) && self.reject_if_denied(id, info.flags, argv) {
            return Flow::Next;
        }
        // A pause may have started in the meantime.
        if let Some(wait) = Self::pause_wait(self.node.pause.data_mode(), info.flags) {
            return Flow::Wait(wait);
        }
        let key = prepared.key.map(|key| key.key(argv));
        let actor = self.conn.client.id;
        let data = DataCall { id, flags: info.flags, run, argv, key, slot: None, actor };
        match prepared.slots {
            Slots::One(slot) => {
                self.run_in_slot(&DataCall { slot: Some(slot), ..data }, slot, locked)
            }
            Slots::Many(from, to) => {
                self.run_in_slots(&data, &slots[from as usize..to as usize], locked)
            }
            Slots::None => Flow::Next,
        }
    }

    /// Calls the handler, propagates its effects and updates the statistics.
    #[inline]
    fn call(&mut self, data: &DataCall<'_>, locked: &mut Locked<'static>) -> Flow {
        if self.node.barrier.holds(Hold::RecentlySlow) && self.is_held_with_keys(data, locked) {
            return Flow::Wait(Wait::Barrier);
        }
        if data.flags.contains(Flags::WRITE) && self.node.keyspace.has_snapshots() {
            let is_only_key = matches!(self.node.commands.info(data.id).shape, KeyShape::One(_));
            let command = (data.id, self.conn.db, data.argv);
            let key = data.key.filter(|_| is_only_key);
            if let Some(loan) = loans::find(self.node, locked, command, key) {
                return Flow::Wait(Wait::Snapshot(loan));
            }
        }
        if self.node.tier().is_some()
            && let Some(flow) = self.check_data_values(data, locked)
        {
            return flow;
        }
        let start = self.reply.len();
        let outcome = self.call_and_propagate(data, locked);
        if outcome.is_ok()
            && let Some(wait_for) = self.effects.take_wait()
        {
            self.block(data, *wait_for, start, locked);
            return Flow::Next;
        }
        if self.effects.needs_more_slots() {
            self.reply.truncate(start);
            return Flow::Wait(Wait::MoreSlots);
        }
        self.finish_command(data.id, start, outcome, data.argv);
        if self.node.keyspace.has_ready() {
            self.end_staging();
            if let Err(contended) = self.serve_blocked(locked) {
                self.conn.unserved_slots.extend(contended.ready);
            }
        }
        self.node.tracking.flush();
        Flow::Next
    }

    /// Calls the handler of a data command and appends its effects.
    #[inline]
    pub(crate) fn call_and_propagate(
        &mut self,
        data: &DataCall<'_>,
        locked: &mut Locked<'static>,
    ) -> CommandResult {
        self.effects.clear();
        // This changes only in a barrier action, so it is stable until the effects are appended.
        self.effects.set_propagating(self.node.replication.is_propagating());
        self.conn.pin_role_in_slot(self.admission.role);
        // A write must not lose its reply, so it checks the size itself beforehand.
        self.limit_reply(!data.flags.contains(Flags::WRITE));
        let admission = self.admission;
        let is_recorded = admission.records_changes && data.flags.contains(Flags::WRITE);
        if is_recorded {
            // A client may have been blocked since before the region became active.
            self.check_mergeable(data.id, data.flags)?;
            self.effects.elements.start(self.conn.db, admission.region, admission.has_merge_v2);
        }
        let event_classes = admission.live.data.notify;
        let (outcome, expired, db_events, (hits, misses)) = {
            let mut random = self.worker.random.borrow_mut();
            let node = self.node;
            let account = &self.conn.account;
            let db = self.conn.db;
            let allows = |access: slotward_commands::IndirectAccess<'_>| {
                account.as_ref().is_none_or(|account| account.allows(node, db, data.argv, access))
            };
            let mut call = Call {
                argv: data.argv,
                db: Db::new(
                    self.node.keyspace,
                    locked,
                    self.conn.db,
                    admission.now,
                    admission.policy_for(data.flags),
                    &admission.live.data.limits,
                ),
                reply: &mut *self.reply,
                random: &mut random,
                settings: &admission.live.data,
                effects: &mut *self.effects,
                fieldsets: &mut self.conn.fieldsets,
                first_key: data.key,
                acl_check: Some(&allows),
            };
            configure_view(&mut call.db, data, event_classes);
            if let Some((request, capacity)) = self.conn.large_request.as_deref() {
                call.db.share_request(request.clone(), *capacity);
            }
            if self.conn.no_touch {
                call.db.set_access_tracking(false);
            }
            // A read stores nothing, so no keys are evicted for its reply or intermediate results.
            let is_transient = admission.limits_memory && !data.flags.contains(Flags::WRITE);
            let _transient = is_transient.then(TransientScope::enter);
            let outcome = (data.run)(&mut call);
            let expired = take_expirations(&mut call.db, admission.live.data.lazy_free.expire);
            (outcome, expired, call.db.take_events(), call.db.hits_and_misses())
        };
        if data.flags.contains(Flags::READ) {
            if self.conn.receives_pushes {
                self.track_read(data);
            }
            self.worker.stats.hits.add(hits.into());
            self.worker.stats.misses.add(misses.into());
        }
        if !event_classes.is_none() {
            self.notify(data, &expired, db_events);
        }
        if is_recorded {
            self.record_changes(data.argv, &expired, locked);
        }
        if self.effects.changes() > 0 || self.effects.rewritten().is_some() || !expired.is_empty() {
            self.propagate(data.slot, data.argv, expired);
        }
        self.record_log_dependency(data);
        if let Some(tier) = self.node.tier() {
            self.offload_after(tier, data, locked);
        }
        outcome
    }

    /// Makes an in-sync reply wait for the writes that the command may have seen.
    #[inline]
    fn record_log_dependency(&mut self, data: &DataCall<'_>) {
        // Staged writes record the slot's log dependency when they are appended.
        if self.conn.awaits_in_sync && !self.worker.staged_writes.slot_has_writes() {
            // The effects of a transaction or script are not in the log yet.
            let slot = data.slot.filter(|_| self.conn.pending_effects.is_none());
            self.conn.depend_on_log(slot.map(|slot| self.node.replication.slot_offset(slot)));
        }
    }
}

/// Sets up the database view that a command runs on.
#[inline]
fn configure_view(db: &mut Db<'_>, data: &DataCall<'_>, event_classes: EventClass) {
    db.set_actor(data.actor);
    if !data.flags.contains(Flags::WRITE) {
        db.allow_hidden_members();
    }
    if event_classes.intersects(EventClass::IMPLICIT) {
        db.enable_events();
    }
}
