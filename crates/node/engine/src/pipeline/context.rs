//! What a command runs with, and how an attempt to run it ends.

use std::rc::Rc;
use std::sync::Arc;

use slotward_commands::Effects;
use slotward_keyspace::SnapshotRef;
use slotward_resp::Reply;
use slotward_runtime::clock::Ticks;
use slotward_types::Slot;

use crate::connection::Conn;
use crate::connection::caller::Caller;
use crate::connection::session::ClientSession;
use crate::node::Node;
use crate::output::Output;
use crate::pipeline::admission::Admission;
use crate::script;
use crate::unit::Unit;
use crate::worker::Worker;

/// The context in which a command executes.
pub struct ExecutionContext<'t> {
    /// The node.
    pub node: &'t Arc<Node>,
    /// The worker.
    pub worker: &'t Rc<Worker>,
    /// Whose command runs.
    pub caller: &'t mut Caller,
    /// The caller's modes, such as `MULTI`.
    pub session: &'t mut ClientSession,
    /// The command, transaction or script that this is a part of.
    pub unit: &'t mut Unit,
    /// What the replies depend on.
    pub output: &'t mut Output,
    /// The batch's admission state.
    pub admission: &'t Admission,
    /// The reply buffer.
    pub reply: &'t mut Reply,
    /// The command's effects.
    pub effects: &'t mut Effects,
    /// When the last command ended.
    pub(crate) last_tick: &'t mut Ticks,
}

/// The result of attempting a command.
#[derive(Debug)]
pub enum Flow {
    /// Completed or rejected.
    Next,
    /// The command must wait first.
    Wait(Wait),
    /// The admission state must be read again, or the client was killed. Nothing was executed.
    /// Also returned for a command that must be forwarded after all.
    Outdated,
}

impl Flow {
    /// What this means for a parked command. One that would wait again starts over.
    pub(crate) fn attempt(&self) -> Attempt {
        if matches!(self, Flow::Next) { Attempt::Done } else { Attempt::Retry }
    }
}

/// How the wait of a parked command has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempt {
    /// The command has its reply.
    Done,
    /// It has not run, and must be admitted again.
    Retry,
}

/// The reason a command is parked.
#[derive(Debug)]
pub enum Wait {
    /// The command's slot is locked.
    Slot(Slot),
    /// One of the command's several slots is locked.
    Slots,
    /// An async or exclusive node command.
    Node,
    /// `EXEC` must run the queued commands of a transaction.
    Exec,
    /// A pause is in effect.
    Pause {
        /// Whether a pause of writes applies to the command.
        may_write: bool,
    },
    /// The command might delay a pending barrier action.
    Barrier,
    /// The command would have to copy a large value that a snapshot still needs.
    Snapshot(SnapshotRef),
    /// The command would see a part of a replicated batch that is applied out of order.
    Order,
    /// The command needs offloaded values.
    Load,
    /// The command would allocate while offloading is behind.
    FreeMemory,
    /// The command's handler needs additional slots.
    MoreSlots,
    /// A precondition of a script.
    Script(script::ParkReason),
    /// A module's command must take its locks.
    Module,
    /// The proxy client's earlier commands must be forwarded first.
    Forward,
    /// A proxy client's command needs the answers of other nodes.
    FanOut,
}

impl<'t> ExecutionContext<'t> {
    /// The context for a command of `conn`.
    #[inline(always)]
    pub(crate) fn new(
        worker: &'t Rc<Worker>,
        conn: &'t mut Conn,
        unit: &'t mut Unit,
        admission: &'t Admission,
        reply: &'t mut Reply,
        effects: &'t mut Effects,
        last_tick: &'t mut Ticks,
    ) -> ExecutionContext<'t> {
        let Conn { caller, session, output, .. } = conn;
        let node = &worker.node;
        ExecutionContext {
            node,
            worker,
            caller,
            session,
            unit,
            output,
            admission,
            reply,
            effects,
            last_tick,
        }
    }

    /// The same context with another reply buffer.
    pub(crate) fn with_reply<'r>(&'r mut self, reply: &'r mut Reply) -> ExecutionContext<'r> {
        ExecutionContext {
            node: self.node,
            worker: self.worker,
            caller: self.caller,
            session: self.session,
            unit: self.unit,
            output: self.output,
            admission: self.admission,
            reply,
            effects: self.effects,
            last_tick: self.last_tick,
        }
    }
}
