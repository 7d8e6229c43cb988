//! Executing commands: what every command passes, and which way it goes then.
//!
//! Everything here runs between two awaits of a connection's task. What cannot be done at once
//! (a slot is taken, several slots are needed, a command waits by its nature) is handed back as a
//! [`Wait`], and the connection does it with an await in the right places (`parked`).
//!
//! **Invariant:** role and ownership are looked at under the lock of the slot; effects are appended
//! to the log before that lock is given up.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_commands::{CommandId, Effects, Flags, Found};
use slotward_resp::{Args, Reply};
use slotward_types::Slot;

use crate::execution::admission::{Admission, OUT_OF_MEMORY};
use crate::execution::call::Exec;
use crate::execution::conn::Conn;
use crate::execution::eviction;
use crate::execution::prepare::{Prepared, slots_of};
use crate::execution::script;
use crate::execution::transaction;
use crate::execution::worker::Worker;
use crate::node::Node;
use crate::platform::clock::Ticks;
use crate::services::pause::Paused;

/// What a command is executed with.
pub(crate) struct ExecutionContext<'t> {
    /// The node.
    pub(crate) node: &'t Arc<Node>,
    /// The worker.
    pub(crate) worker: &'t Rc<Worker>,
    /// The connection.
    pub(crate) conn: &'t mut Conn,
    /// What holds for the batch.
    pub(crate) admission: &'t Admission,
    /// Where replies go.
    pub(crate) reply: &'t mut Reply,
    /// Where effects go.
    pub(crate) effects: &'t mut Effects,
    /// When the last command ended.
    pub(crate) last: &'t mut Ticks,
    /// What the commands of the group were decoded from.
    pub(crate) input: &'t [u8],
}

/// What became of a command.
#[derive(Debug)]
pub(crate) enum Flow {
    /// It is done, one way or the other.
    Next,
    /// It has to wait for something first.
    Wait(Wait),
    /// Role, epoch or pause are no longer those of the view; nothing was executed.
    Outdated,
}

/// What a command has to wait for.
#[derive(Debug)]
pub(crate) enum Wait {
    /// Its slot, which somebody else holds.
    Slot(Slot),
    /// Several slots.
    Slots,
    /// It waits by its nature.
    Node(CommandId),
    /// It runs the queued commands of a transaction.
    Exec,
    /// A pause; whether it may write.
    Pause(bool),
    /// The slots of more keys, which its handler has found.
    More,
    /// It is a script, and waits for this.
    Script(script::Before),
}

impl ExecutionContext<'_> {
    /// Executes one command as far as that is possible at once.
    #[inline]
    pub(crate) fn run(&mut self, prepared: &Prepared, argv: Args<'_>, slots: &[Slot]) -> Flow {
        let Found::Command(id) = prepared.found() else {
            return self.unknown(prepared.found(), argv);
        };
        let info = *self.node.commands.info(id);
        if !info.arity.admits(argv.len()) {
            return self.reject(id, &self.node.commands.registry().arity_text(id).to_string());
        }
        if self.conn.is_to_be_checked(id, argv) && self.is_refused(id, info.flags, argv) {
            return Flow::Next;
        }
        if self.conn.listening
            && !info.flags.has(Flags::WHILE_SUBSCRIBED)
            && self.conn.is_confined()
        {
            return self.reject_confined(id);
        }
        if let Some(text) = self.admission.busy
            && !info.flags.has(Flags::ALLOW_BUSY)
        {
            return self.reject_busy(id, info.flags, text);
        }
        self.conn.last_command = id.0;
        self.worker.stats.last_command.store(id.0 + 1, Ordering::Relaxed);
        if argv.len() != info.brief_with {
            self.append_staged();
        }
        if self.conn.transaction.is_some() && !info.flags.has(Flags::NOT_QUEUED) {
            return self.enqueue(id, &info, prepared, argv, slots);
        }
        match info.exec {
            Exec::Data(handler) => self.data(id, &info, handler, prepared, argv, slots),
            Exec::Node(handler) => {
                if let Err(error) = self.route_node_command(slots_of(prepared, slots), info.flags) {
                    return self.reject(id, &error.to_string());
                }
                self.node_command(id, &info, handler, argv)
            }
            Exec::Script(calls) => {
                self.begin_script((id, &info, calls), slots_of(prepared, slots), argv, &mut None)
            }
            Exec::Container => self.container(id, argv),
        }
    }

    #[cold]
    fn reject_busy(&mut self, id: CommandId, flags: Flags, text: &str) -> Flow {
        if !flags.has(Flags::RUNS_QUEUE) || self.conn.transaction.is_none() {
            return self.reject(id, text);
        }
        self.conn.end_transaction();
        self.reject(id, &transaction::because_of(text))
    }

    #[cold]
    fn reject_confined(&mut self, id: CommandId) -> Flow {
        let name = self.node.commands.registry().full_name(id);
        let text = format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
             RESET are allowed in this context"
        );
        self.reject(id, &text)
    }

    /// Why a command with these flags may not be executed, if it may not. Makes room if memory is used
    /// up, also before those that need none: no slot is held here.
    #[inline]
    pub(crate) fn admission(&mut self, flags: Flags) -> Option<&'static str> {
        let refusal = self.admission.refusal(flags);
        if refusal.is_none()
            && self.admission.limits_memory
            && self.node.memory_estimate() > self.admission.live.settings.maxmemory
        {
            self.append_staged();
            let has_room = eviction::make_room(self.worker, &self.admission.live);
            if self.conn.listening {
                // That keys went comes before the reply of the command that they went for.
                self.deliver_messages();
            }
            return (!has_room && flags.has(Flags::DENYOOM)).then_some(OUT_OF_MEMORY);
        }
        refusal
    }

    /// What a command with these flags has to wait for during a pause, if it has.
    pub(crate) fn waits(paused: Paused, flags: Flags) -> Option<Wait> {
        match paused {
            Paused::Nothing => None,
            Paused::Writes if !flags.has(Flags::WRITE) && !flags.has(Flags::MAY_REPLICATE) => None,
            _ => Some(Wait::Pause(flags.has(Flags::WRITE) || flags.has(Flags::MAY_REPLICATE))),
        }
    }
}
