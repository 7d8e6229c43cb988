//! The command, transaction or script that is running, and that reaches the log as a whole.
//!
//! A batch owns one `Unit`, which its commands use in turn. Nothing in it outlasts the batch, so a
//! connection that waits for input, or ends, holds no effect, undo log or permit of the tier.

pub(crate) mod pending_effects;
pub(crate) mod speculation;
pub mod transaction;
pub(crate) mod undo;
pub mod watched;

use bytes::Bytes;
use slotward_types::Slot;

use crate::hooks::tier::Loads;
use crate::node::cluster_change::ClusterChange;
use crate::script::RunningScript;
use crate::unit::pending_effects::PendingEffects;
use crate::unit::speculation::Speculation;
use crate::unit::undo::UndoLog;

/// The target of `REPLICAOF`.
#[derive(Debug)]
pub enum ReplicaOf {
    /// Become a master.
    NoOne,
    /// Replicate from this host and port.
    Master(String, u16),
}

/// The state of the running command, transaction or script.
#[derive(Default)]
pub struct Unit {
    /// The effects so far of a transaction, a script or a module's command.
    pub pending_effects: Option<PendingEffects>,
    /// The earlier state of the keys that it has changed.
    pub(crate) undo: Option<Box<UndoLog>>,
    /// Set while it may have to run again.
    pub(crate) speculation: Option<Box<Speculation>>,
    /// The script, while it is suspended.
    pub(crate) script: Option<Box<RunningScript>>,
    /// The time returned to the running script, in microseconds. Frozen for the script's duration.
    pub script_micros: Option<i64>,
    /// The offloaded values that it needs, and the permit to keep them in memory.
    pub(crate) loads: Option<Box<Loads>>,
    /// The buffer of a large request, which may become a value, and its capacity.
    pub(crate) large_request: Option<Box<(Bytes, usize)>>,

    /// It is a blocked client's command, which a writer runs again.
    pub(crate) was_blocked: bool,
    /// `EXEC` was just received.
    pub exec_requested: bool,
    /// A `REPLICAOF` deferred until the transaction ends.
    pub deferred_replicaof: Option<ReplicaOf>,
    /// A change of the cluster, for whose decision the reply waits.
    pub cluster_change: Option<Box<ClusterChange>>,
    /// Slots with ready keys whose clients could not be served under the unit's locks.
    pub(crate) unserved_slots: Vec<Slot>,
}

impl Unit {
    /// A unit that collects the effects of its commands.
    pub(crate) fn atomic() -> Unit {
        Unit { pending_effects: Some(PendingEffects::default()), ..Unit::default() }
    }

    /// Whether the current command is a part of a transaction, a script or a module's command. Its
    /// effects then wait for the others'.
    #[inline]
    pub fn is_atomic(&self) -> bool {
        self.pending_effects.is_some()
    }

    /// Gives up the offloaded values and their permit. Call before a wait that may be long.
    #[inline]
    pub(crate) fn release_values(&mut self) {
        self.loads = None;
    }

    /// Ends a group of commands that have all run.
    #[inline]
    pub(crate) fn end_group(&mut self) {
        debug_assert!(!self.is_atomic(), "a unit must be committed or undone");
        self.release_values();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "committed or undone")]
    fn a_unit_cannot_be_left_open() {
        Unit::atomic().end_group();
    }
}
