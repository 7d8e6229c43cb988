//! Scripts and functions: `EVAL`, `FCALL` and related commands.
//!
//! Like any command, a script runs on the worker that read it, inside the worker barrier and under
//! its slot locks. Each worker has its own interpreters ([`InterpreterPool`]). Sources are shared
//! by the node ([`Scripts`]) and compiled per interpreter on first use.
//!
//! A long script is suspended periodically ([`RunningScript`]) so that its worker can serve other
//! clients. It keeps its slots, stays inside the barrier with its own flag, and sees a frozen
//! clock. A CPU-bound script moves to a dedicated [`thread`]. After `busy-reply-threshold`,
//! commands that it blocks get `BUSY`.
//!
//! Locking: a script starts with the slots of its declared keys. One that may need others
//! [speculates](crate::unit::speculation), or takes [`Barrier::multi_slot_lock`] exclusively and locks
//! slots on demand. So it has that lock before its first write that cannot be undone.
//!
//! **Invariants:** a script's effects are appended to the log atomically, under all its locks; a
//! script that has written runs to completion, even if its connection closes, unless it is
//! [undone](crate::unit::undo) or the process exits.
//!
//! [`Barrier::multi_slot_lock`]: slotward_runtime::barrier::Barrier::multi_slot_lock

mod copies;
pub mod debug;
mod forwarded;
pub mod functions;
mod history;
pub(crate) mod host;
pub mod machines;
pub mod registry;
pub mod replay;
pub(crate) mod running;
pub mod start;
mod thread;
mod tier;

pub(crate) use debug::Debug;
pub(crate) use forwarded::{cache_text, is_missing, prepare_forwarding};
pub use functions::{
    Functions, LoadOptions, install_cluster_functions, reload_functions, stored_functions,
};
pub(crate) use history::History;
pub(crate) use host::ScriptLocks;
pub use machines::InterpreterPool;
pub use registry::Scripts;
pub use replay::{cache_scripts, is_script, replay};
pub use running::RunningScript;
pub use start::ParkReason;
pub(crate) use start::{
    acquire_locks, flags_of, is_proven, or_busy, run_parked, run_queued, wait_for_barrier,
};

/// The kind of script invocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScriptInvocation {
    /// How the command names its script.
    pub source: ScriptSource,
    /// Writes are not allowed.
    pub read_only: bool,
}

/// How a command names its script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptSource {
    /// Source passed as an argument.
    Text,
    /// A cached script, by SHA1.
    Digest,
    /// A function.
    Function,
}
