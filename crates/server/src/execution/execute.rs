//! Command dispatch, and the checks common to all commands.
//!
//! Everything here is synchronous. A command that cannot complete immediately (its slots are
//! locked, or it is async) returns a [`Wait`], which the connection's task awaits in `parked`.
//!
//! **Invariant:** role and ownership are checked under the slot lock, and effects are appended to
//! the log before it is released.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_commands::{CommandId, CommandLookup, Effects, Flags};
use slotward_keyspace::Loan;
use slotward_resp::{Args, Reply};
use slotward_types::Slot;

use crate::execution::admission::{Admission, OUT_OF_MEMORY};
use crate::execution::call::Exec;
use crate::execution::conn::Conn;
use crate::execution::eviction;
use crate::execution::prepare::{PreparedCommand, slots_of};
use crate::execution::script;
use crate::execution::transaction;
use crate::execution::worker::Worker;
use crate::node::Node;
use crate::platform::barrier::Hold;
use crate::platform::clock::Ticks;
use crate::services::pause::Paused;

/// The context in which a command executes.
pub(crate) struct ExecutionContext<'t> {
    /// The node.
    pub(crate) node: &'t Arc<Node>,
    /// The worker.
    pub(crate) worker: &'t Rc<Worker>,
    /// The connection.
    pub(crate) conn: &'t mut Conn,
    /// The batch's admission state.
    pub(crate) admission: &'t Admission,
    /// The reply buffer.
    pub(crate) reply: &'t mut Reply,
    /// The command's effects.
    pub(crate) effects: &'t mut Effects,
    /// When the last command ended.
    pub(crate) last_tick: &'t mut Ticks,
}

/// The result of attempting a command.
#[derive(Debug)]
pub(crate) enum Flow {
    /// Completed or rejected.
    Next,
    /// The command must wait first.
    Wait(Wait),
    /// The admission state must be read again, or the client was killed. Nothing was executed.
    /// Also returned for a command that must be forwarded after all.
    Outdated,
}

/// The reason a command is parked.
#[derive(Debug)]
pub(crate) enum Wait {
    /// The command's slot is locked.
    Slot(Slot),
    /// One of the command's several slots is locked.
    Slots,
    /// An async or exclusive node command.
    Node(CommandId),
    /// `EXEC` must run the queued commands of a transaction.
    Exec,
    /// A pause is in effect. The flag is set if the command may write.
    Pause(bool),
    /// The command might delay a pending barrier action.
    Barrier,
    /// The command would have to copy a large value that a snapshot still needs.
    Snapshot(Loan),
    /// The command needs offloaded values.
    Load,
    /// The command would allocate while offloading is behind.
    Room,
    /// The command's handler needs additional slots.
    MoreSlots,
    /// A precondition of a script.
    Script(script::ParkReason),
    /// A module's command must take its locks.
    Module(CommandId),
    /// The proxy client's earlier commands must be forwarded first.
    Forward,
    /// A proxy client's command needs the keys of all shards.
    ClusterKeys(CommandId),
}

impl ExecutionContext<'_> {
    /// Executes one command as far as possible without waiting.
    #[inline]
    pub(crate) fn run(
        &mut self,
        prepared: &PreparedCommand,
        argv: Args<'_>,
        slots: &[Slot],
    ) -> Flow {
        if self.conn.proxy.is_some()
            && let Some(flow) = self.intercept(prepared, argv, slots)
        {
            return flow;
        }
        let CommandLookup::Command(id) = prepared.lookup() else {
            return self.reject_unknown(prepared.lookup(), argv);
        };
        let info = *self.node.commands.info(id);
        if !info.arity.accepts(argv.len()) {
            return self.reject(id, &self.node.commands.registry().arity_error(id).to_string());
        }
        if self.conn.needs_acl_check(id, argv) && self.reject_if_denied(id, info.flags, argv) {
            return Flow::Next;
        }
        if self.conn.receives_pushes
            && !info.flags.contains(Flags::WHILE_SUBSCRIBED)
            && self.conn.is_in_subscriber_mode()
        {
            return self.reject_while_subscribed(id);
        }
        if let Some(text) = self.admission.busy_error
            && !info.flags.contains(Flags::ALLOW_BUSY)
        {
            return self.reject_or_abort(id, info.flags, text);
        }
        if let Err(error) = self.check_mergeable(id, info.flags) {
            return self.reject(id, &error.to_string());
        }
        if self.node.barrier.holds(Hold::RecentlySlow) && self.is_held(id, &info, argv) {
            return Flow::Wait(Wait::Barrier);
        }
        self.conn.last_command = id.0;
        self.worker.stats.last_command.store(id.0 + 1, Ordering::Relaxed);
        if argv.len() > info.fast_argc_max {
            self.append_staged();
        }
        if self.conn.transaction.is_some() && !info.flags.contains(Flags::NOT_QUEUED) {
            return self.enqueue(id, &info, prepared, argv, slots);
        }
        if self.node.tier().is_some()
            && let Some(flow) = self.check_tier(id, &info, argv)
        {
            return flow;
        }
        match info.exec {
            Exec::Data(handler) => self.data(id, &info, handler, prepared, argv, slots),
            Exec::Node(handler) => {
                if let Err(error) = self.route_node_command(slots_of(prepared, slots), info.flags) {
                    return self.reject(id, &error.to_string());
                }
                self.node_command(id, &info, handler, argv)
            }
            Exec::Script(invocation) => self.begin_script(
                (id, &info, invocation),
                slots_of(prepared, slots),
                argv,
                &mut None,
            ),
            Exec::Module(_) => self.admit_module(id, &info, prepared),
            Exec::Container => self.reject_container(id, argv),
        }
    }

    /// The same context with another reply buffer.
    pub(super) fn with_reply<'r>(&'r mut self, reply: &'r mut Reply) -> ExecutionContext<'r> {
        ExecutionContext {
            node: self.node,
            worker: self.worker,
            conn: self.conn,
            admission: self.admission,
            reply,
            effects: self.effects,
            last_tick: self.last_tick,
        }
    }

    /// Whether the command must not run as admitted. Call with its slots locked: once a role change
    /// or a kill has been acknowledged, no client can then see a key change afterwards.
    #[inline]
    pub(crate) fn is_outdated(&self) -> bool {
        self.admission.is_outdated(self.node) || self.conn.client.is_killed()
    }

    /// Rejects a command. If that is `EXEC`, its transaction is discarded.
    #[cold]
    pub(super) fn reject_or_abort(&mut self, id: CommandId, flags: Flags, text: &str) -> Flow {
        if !flags.contains(Flags::RUNS_QUEUE) || self.conn.transaction.is_none() {
            return self.reject(id, text);
        }
        self.conn.end_transaction();
        self.reject(id, &transaction::execabort_error(text))
    }

    #[cold]
    fn reject_while_subscribed(&mut self, id: CommandId) -> Flow {
        let name = self.node.commands.registry().full_name(id);
        let text = format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
             RESET are allowed in this context"
        );
        self.reject(id, &text)
    }

    /// The error reply if a command with these flags is refused. Also enforces `maxmemory`, even
    /// for commands that do not allocate, since no slot is locked here.
    #[inline]
    pub(crate) fn admission(&mut self, flags: Flags) -> Option<&'static str> {
        let refusal = self.admission.refusal(flags);
        if refusal.is_some() || !self.admission.limits_memory {
            return refusal;
        }
        let allocates = flags.contains(Flags::DENYOOM);
        // Redis accepts member TTLs at any usage. Refusing them only well above the limit lets a
        // client set the TTL of what it has just written.
        let sets_ttls = flags.contains(Flags::SETS_MEMBER_TTLS);
        let is_refused = !self.make_room(allocates || sets_ttls)
            && (allocates
                || sets_ttls && eviction::is_far_above_target(self.node, &self.admission.live));
        is_refused.then_some(OUT_OF_MEMORY)
    }

    /// The wait that this pause imposes on a command with these flags, if any.
    pub(crate) fn pause_wait(paused: Paused, flags: Flags) -> Option<Wait> {
        match paused {
            Paused::Nothing => None,
            Paused::Writes
                if !flags.contains(Flags::WRITE) && !flags.contains(Flags::MAY_REPLICATE) =>
            {
                None
            }
            _ => Some(Wait::Pause(
                flags.contains(Flags::WRITE) || flags.contains(Flags::MAY_REPLICATE),
            )),
        }
    }
}
