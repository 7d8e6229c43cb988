//! The steps that a command takes, wherever it comes from.
//!
//! | Step | Slots | Takes | Returns |
//! |---|---|---|---|
//! | [`admit`](ExecutionContext::admit) | Not needed | An [`Origin`] and a [`Request`] | [`Admitted`] |
//! | [`check_locked`](ExecutionContext::check_locked) | Locked | [`Admitted`] | [`Ready`] |
//! | [`execute`](ExecutionContext::execute) | Locked | [`Ready`] | [`Completion`] |
//! | [`commit`](ExecutionContext::commit) | Locked | [`Completion`] | |
//!
//! Only its step can construct an `Admitted` or a `Ready`, and no client's command runs without a
//! `Ready`. The caller must hold the locks by the second step. It takes them itself, because origins
//! wait for them in different ways. If a check fails, the caller gets a [`Stop`], and turns it into a
//! reply, a script's error or a wait.
//!
//! A transaction, a script or a module's command takes the steps once as a whole. Each command in it
//! takes the first three again, and ends with [`complete_nested`](ExecutionContext::complete_nested).
//! One `commit` then covers all of them.
//!
//! A node command takes the same checks. Its handler is called with
//! [`node_call`](ExecutionContext::node_call) instead of `execute`, and locks slots itself.
//!
//! To add a check, name it in [`Check`], and call it from `admit.rs`, or from `locked.rs` if its
//! answer holds only while the slots are locked. It then runs for every origin. The table in
//! `origin.rs` exempts an origin, and says why. A check fails with [`Stop::reject`], and finds the
//! request's keys with [`keys_of`](ExecutionContext::keys_of).
//!
//! Commands from a master, an AOF, a slot move or another region take no step here. They have been
//! admitted elsewhere and must not be refused: see [`apply`](super::apply).
//!
//! **Invariant:** a data command's role and ownership are checked under its slot locks, and its effects
//! enter the replication log before those are released.

pub mod acl;
pub mod admission;
mod admit;
pub mod audit;
pub(crate) mod barrier_waits;
mod commit;
pub(crate) mod completion;
pub(crate) mod context;
pub(crate) mod dispatch;
mod execute;
mod locked;
pub(crate) mod node_command;
pub(crate) mod observe;
mod origin;
pub(crate) mod parked;
pub mod prepare;
pub(crate) mod propagation;
pub(crate) mod replica_reads;
pub mod reserved;
pub(crate) mod routing;
#[cfg(test)]
mod tests;
pub(crate) mod write_batch;

use std::borrow::Cow;

use slotward_commands::{CommandId, Flags, KeyShape};
use slotward_keyspace::Key;
use slotward_resp::Args;
use slotward_types::Slot;

use crate::commands::call::{CommandInfo, Exec};
use crate::node::Node;
use crate::pipeline::context::Wait;

pub(crate) use self::admit::Admitted;
pub(crate) use self::execute::{Completion, DataHandler};
pub(crate) use self::locked::Ready;
pub(crate) use self::origin::{Check, ModuleCaller, Origin, ScriptCaller};
#[cfg(doc)]
use crate::pipeline::context::ExecutionContext;

/// A known command and its arguments.
#[derive(Clone, Copy)]
pub(crate) struct Request<'r> {
    /// The command's ID.
    pub(crate) id: CommandId,
    /// The command's row and handler.
    pub(crate) info: &'r CommandInfo,
    /// The flags that the checks go by. For a script they follow from its declared flags, and for a
    /// transaction from those of its commands.
    pub(crate) flags: Flags,
    /// The arguments, starting with the command's name.
    pub(crate) argv: Args<'r>,
    /// The first key, if it has been hashed already.
    pub(crate) key: Option<Key<'r>>,
    /// The slots of the keys, in ascending order. Empty for a nested command: its transaction,
    /// script or module locks and routes them.
    pub(crate) slots: &'r [Slot],
}

impl<'r> Request<'r> {
    /// A request with its command's flags, and without slots.
    #[inline]
    pub(crate) fn new(node: &'r Node, id: CommandId, argv: Args<'r>) -> Request<'r> {
        let info = node.commands.info(id);
        let key = match info.shape {
            KeyShape::One(index) => argv.get(index.into()).map(|name| node.keyspace.key(name)),
            _ => None,
        };
        Request { id, info, flags: info.flags, argv, key, slots: &[] }
    }

    /// The slot of the keys, if there is exactly one.
    #[inline]
    pub(crate) fn slot(&self) -> Option<Slot> {
        if let [slot] = *self.slots { Some(slot) } else { None }
    }

    /// Whether the request may change data.
    #[inline]
    pub(crate) fn writes(&self) -> bool {
        self.flags.contains(Flags::WRITE)
    }

    /// Whether a data command's handler runs it.
    #[inline]
    fn is_data_command(&self) -> bool {
        matches!(self.info.exec, Exec::Data(_))
    }

    /// Whether a node command's handler runs it. Such a command locks no slot beforehand, and need
    /// not touch any data. A transaction has the row of `EXEC`, but does not count.
    #[inline]
    fn is_node_command(&self, origin: Origin<'_>) -> bool {
        matches!(self.info.exec, Exec::Node(_))
            && !matches!(origin, Origin::TransactionUnlocked | Origin::TransactionLocked(_))
    }
}

/// Why a command does not run now. Nothing of it has been executed.
#[derive(Debug)]
pub(crate) enum Stop {
    /// This check has failed with this error reply.
    Reject(Check, Cow<'static, str>),
    /// The command must wait without its locks, and then be admitted again.
    Wait(Wait),
    /// The node's state has changed since the admission, or the client was killed.
    Readmit,
}

impl Stop {
    /// A rejection with the text of this error.
    #[cold]
    pub(crate) fn reject(check: Check, error: impl ToString) -> Stop {
        Stop::Reject(check, error.to_string().into())
    }

    /// The error for a command inside a transaction, a script or a module's command.
    ///
    /// # Panics
    /// If it is not a rejection. For these origins, a check must reject instead of waiting.
    pub(crate) fn into_nested_error(self) -> Cow<'static, str> {
        match self {
            Stop::Reject(_, text) => text,
            other => unreachable!("a nested command cannot be stopped with {other:?}"),
        }
    }
}
