//! The interface between a script and the server that runs it.

use slotward_resp::{Args, Reply};

/// Handles a script's requests. Each [`Machine::resume`] may pass a different host.
///
/// [`Machine::resume`]: crate::Machine::resume
pub trait Host {
    /// Runs a command that the script calls and writes its reply, errors included.
    fn call(&mut self, argv: Args<'_>, reply: &mut Reply) -> Called;

    /// Called periodically while the script runs.
    fn tick(&mut self) -> Tick;

    /// The buffer for the script's reply, in the client's protocol version.
    fn reply(&mut self) -> &mut Reply;

    /// Writes to the server log. Levels range from 0 (debug) to 3 (warning).
    fn log(&mut self, level: u8, text: &[u8]);

    /// Whether the user may run this command; `None` if the command is invalid.
    fn allows(&mut self, argv: Args<'_>) -> Option<bool>;

    /// Sets where subsequent effects are propagated: see [`PropagationTargets`].
    fn spread(&mut self, to: Spread);

    /// CPU time in seconds since an arbitrary origin.
    fn processor_seconds(&mut self) -> f64;
}

/// Destinations of a script's effects (`redis.set_repl`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spread {
    /// The AOF.
    pub file: bool,
    /// The replicas.
    pub replicas: bool,
}

/// The outcome of a command call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Called {
    /// The reply was written.
    Replied,
    /// The host must wait first. The script is suspended, and the command is retried on resume.
    Waits,
}

/// The host's decision on a periodic tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tick {
    /// Keep running.
    GoOn,
    /// Yield to other tasks.
    Pause,
    /// Terminate the script.
    Die,
}
