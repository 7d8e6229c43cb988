//! Takes a client's command into the [pipeline](crate::pipeline), by the kind of its handler.
//!
//! Everything here is synchronous. A command that cannot complete immediately returns a [`Wait`],
//! which the connection's task awaits in `parked`.

use std::sync::atomic::Ordering;

use slotward_commands::{CommandLookup, Flags};
use slotward_keyspace::Locked;
use slotward_resp::Args;
use slotward_types::Slot;

use crate::commands::call::{Exec, Handler};
use crate::locks;
use crate::pipeline::context::{ExecutionContext, Flow, Wait};
use crate::pipeline::prepare::PreparedCommand;
use crate::pipeline::{Admitted, Origin, Request, Stop};

impl ExecutionContext<'_> {
    /// Executes one command as far as possible without waiting.
    #[inline]
    pub fn run(&mut self, prepared: &PreparedCommand, argv: Args<'_>, slots: &[Slot]) -> Flow {
        if self.session.proxy.is_some()
            && let Some(flow) = self.intercept(prepared, argv, slots)
        {
            return flow;
        }
        let CommandLookup::Command(id) = prepared.lookup() else {
            return self.reject_unknown(prepared.lookup(), argv);
        };
        let request = prepared.request(self.node, id, argv, slots);
        self.caller.last_command = id.0;
        self.worker.stats.last_command.store(id.0 + 1, Ordering::Relaxed);
        // Staged writes keep their slots locked, which a slow command must not prolong.
        if argv.len() > request.info.fast_argc_max {
            self.append_staged();
        }
        let attempt =
            if self.session.transaction.is_some() && !request.flags.contains(Flags::NOT_QUEUED) {
                self.enqueue(&request)
            } else {
                self.dispatch(&request, prepared)
            };
        attempt.unwrap_or_else(|stop| self.reject_or_wait(id, stop))
    }

    #[inline(always)]
    fn dispatch(
        &mut self,
        request: &Request<'_>,
        prepared: &PreparedCommand,
    ) -> Result<Flow, Stop> {
        match request.info.exec {
            Exec::Data(_) => self.run_data_command(request, prepared),
            Exec::Script(_) => self.run_script(request),
            _ => self.run_other_command(request),
        }
    }

    #[inline(always)]
    fn run_data_command(
        &mut self,
        request: &Request<'_>,
        prepared: &PreparedCommand,
    ) -> Result<Flow, Stop> {
        let admitted = self.admit(Origin::Client, request)?;
        let slot = request.slot();
        let mut locked = match slot {
            Some(slot) => {
                let staged_lock = self.worker.staged_writes.take_lock(slot, prepared);
                let locked =
                    staged_lock.or_else(|| self.node.keyspace.try_lock(slot).map(Locked::from));
                locked.ok_or(Stop::Wait(Wait::Slot(slot)))?
            }
            None => {
                self.append_staged();
                locks::try_lock(self.node, request.slots).ok_or(Stop::Wait(Wait::Slots))?
            }
        };
        let attempt = self.run_locked(admitted, &mut locked);
        if let Some(slot) = slot {
            self.release_slot(slot, locked, prepared.next_shares_slot);
        }
        attempt
    }

    /// Runs a parked data command whose slots are now `locked`.
    pub(crate) fn resume(&mut self, request: &Request<'_>, locked: &mut Locked<'static>) -> Flow {
        self.admit(Origin::Resumed, request)
            .and_then(|admitted| self.run_locked(admitted, locked))
            .unwrap_or_else(|stop| self.reject_or_wait(request.id, stop))
    }

    /// Takes a data command through the remaining steps.
    #[inline(always)]
    fn run_locked(
        &mut self,
        admitted: Admitted<'_>,
        locked: &mut Locked<'static>,
    ) -> Result<Flow, Stop> {
        let ready = self.check_locked(admitted, locked)?;
        let completion = self.execute(ready, locked);
        // In both of these cases the handler has changed nothing, and will run again.
        if completion.outcome.is_ok()
            && let Some(wait_for) = self.effects.take_wait()
        {
            self.block(ready.request(), *wait_for, completion.reply_start, locked);
            return Ok(Flow::Next);
        }
        if self.effects.needs_more_slots() {
            self.reply.truncate(completion.reply_start);
            return Err(Stop::Wait(Wait::MoreSlots));
        }
        self.commit(Some(completion), locked);
        Ok(Flow::Next)
    }

    #[inline(never)]
    fn run_script(&mut self, request: &Request<'_>) -> Result<Flow, Stop> {
        let admitted = self.admit(Origin::Eval, request)?;
        Ok(self.begin_script(admitted.request(), &mut None))
    }

    /// Runs a node command if it can reply at once. A module's command always takes the async path.
    #[inline(never)]
    fn run_other_command(&mut self, request: &Request<'_>) -> Result<Flow, Stop> {
        let was_asking = self.session.asking;
        let admitted = self.admit(Origin::Client, request)?;
        let Exec::Node(handler) = request.info.exec else {
            return Ok(Flow::Wait(Wait::Module));
        };
        // Routing has used up `ASKING`, but runs again if the command is stopped here.
        let ready = self.check_locked(admitted, &mut Locked::new()).inspect_err(|stop| {
            self.session.asking |= was_asking && !matches!(stop, Stop::Reject(..));
        })?;
        let may_wait = !matches!(handler, Handler::Immediate(_));
        if request.flags.accesses_data() || (may_wait && !request.flags.contains(Flags::STALE)) {
            self.output.pin_role(self.admission.role);
        }
        let reply_start = self.reply.len();
        let outcome = match handler {
            Handler::Immediate(run) => Some(run(&mut self.node_call(ready, None))),
            Handler::ImmediateOrAsync(run, _) => run(&mut self.node_call(ready, None)),
            Handler::Exclusive(_) | Handler::Async(_) | Handler::Script(_) => None,
        };
        let Some(outcome) = outcome else { return Ok(Flow::Wait(Wait::Node)) };
        // `EXEC` replies later, once the transaction has run.
        if std::mem::take(&mut self.unit.exec_requested) {
            return Ok(Flow::Wait(Wait::Exec));
        }
        self.commit_node_call(ready, reply_start, outcome);
        Ok(Flow::Next)
    }
}
