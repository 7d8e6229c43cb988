//! Runs a module's commands from a replication stream or an AOF.

use std::rc::Rc;

use slotward_commands::{CmdError, CommandId, Effects};
use slotward_keyspace::{DbIndex, Locked};
use slotward_resp::{Args, Reply};
use slotward_runtime::clock::Ticks;
use slotward_types::Slot;

use crate::commands::call::CommandResult;
use crate::connection::Conn;
use crate::connection::caller::Caller;
use crate::pipeline::admission::Admission;
use crate::pipeline::context::ExecutionContext;
pub(crate) use crate::script::host::{CallError, ScriptHost, ScriptLocks, ScriptWait, Session};
use crate::unit::Unit;
use crate::unit::pending_effects::PendingEffects;
use crate::worker::Worker;

/// The state that an applier keeps for modules.
pub(crate) struct ModuleReplay {
    conn: Conn,
    unit: Unit,
    admission: Admission,
    session: Session,
}

impl ModuleReplay {
    pub(crate) fn new(worker: &Worker) -> ModuleReplay {
        ModuleReplay {
            conn: Conn::local(Caller::for_replay(&worker.node, DbIndex(0))),
            unit: Unit::default(),
            admission: Admission::for_replay(&worker.node),
            session: Session::new(ScriptLocks::none(), Ticks::now()),
        }
    }

    /// Runs a command. If `effects` then needs more slots, the command is suspended: lock them, and
    /// call again. That happens only if it [may wait for slots](super::may_wait_for_slots).
    pub(crate) fn run(
        &mut self,
        worker: &Rc<Worker>,
        id: CommandId,
        db: DbIndex,
        argv: Args<'_>,
        locked: &mut Locked<'static>,
        effects: &mut Effects,
    ) -> CommandResult {
        self.conn.caller.db = db;
        // The log already has the command, so its effects are collected and dropped.
        self.unit.pending_effects.get_or_insert_with(PendingEffects::default);
        effects.set_event_mask(self.admission.live.data.notify);
        let (nested_reply, now) = (&mut Reply::default(), &mut Ticks::now());
        let (conn, unit) = (&mut self.conn, &mut self.unit);
        let mut context =
            ExecutionContext::new(worker, conn, unit, &self.admission, nested_reply, effects, now);
        let session = &mut self.session;
        session.caller_is_exclusive =
            super::may_wait_for_slots(&worker.node, !context.keys_of(id, argv).is_empty());
        let mut reply = Reply::default();
        std::mem::swap(locked, &mut session.locks.locked);
        let outcome =
            ScriptHost { context: &mut context, session }.run_module(id, argv, &mut reply);
        std::mem::swap(locked, &mut session.locks.locked);
        effects.clear();
        match session.waiting_for.take() {
            Some(ScriptWait::Slot(slot)) => effects.need_slot(slot),
            Some(_) => Slot::all().for_each(|slot| effects.need_slot(slot)),
            None => self.unit.pending_effects = None,
        }
        if let Err(CallError::Refused(text)) = outcome {
            return Err(CmdError::Other(text));
        }
        // A module may ask for replication and then reply with an error, so this is no divergence.
        if let Some(text) = reply.as_bytes().strip_prefix(b"-") {
            tracing::warn!(
                "the command '{}' in the log failed: {}",
                worker.node.commands.registry().full_name(id),
                String::from_utf8_lossy(text).trim_end()
            );
        }
        Ok(())
    }
}
