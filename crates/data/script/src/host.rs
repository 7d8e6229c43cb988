//! The interface between a script and the server that runs it.

use slotward_resp::{Args, Reply};

/// Handles a script's requests. Each [`Machine::resume`] may pass a different host.
///
/// [`Machine::resume`]: crate::Machine::resume
pub trait Host {
    /// Runs a command that the script calls and writes its reply, errors included.
    fn call(&mut self, argv: Args<'_>, reply: &mut Reply) -> CallOutcome;

    /// Called periodically while the script runs.
    fn tick(&mut self) -> Tick;

    /// The buffer for the script's reply, in the client's protocol version.
    fn reply(&mut self) -> &mut Reply;

    /// Writes to the server log. Levels range from 0 (debug) to 3 (warning).
    fn log(&mut self, level: u8, text: &[u8]);

    /// Whether the user may run this command; `None` if the command is invalid.
    fn allows(&mut self, argv: Args<'_>) -> Option<bool>;

    /// Sets where subsequent effects are propagated: see [`PropagationTargets`].
    fn set_propagation(&mut self, targets: PropagationTargets);

    /// CPU time in seconds since an arbitrary origin.
    fn cpu_seconds(&mut self) -> f64;
}

/// Destinations of a script's effects (`redis.set_repl`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PropagationTargets {
    /// The AOF.
    pub aof: bool,
    /// The replicas.
    pub replicas: bool,
}

/// The outcome of a command call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallOutcome {
    /// The reply was written.
    Replied,
    /// The host must wait first. The script is suspended, and the command is retried on resume.
    WouldBlock,
}

/// The host's decision on a periodic tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tick {
    /// Keep running.
    Continue,
    /// Yield to other tasks.
    Pause,
    /// Terminate the script.
    Kill,
}
