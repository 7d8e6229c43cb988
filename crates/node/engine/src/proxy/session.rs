//! The entry's state for one client of a cluster.

use std::sync::Arc;

use slotward_clients::proxy::Endpoint;
use slotward_proxy::{CommandOrder, Pipeline, Pop};
use slotward_script::Script;
use slotward_types::Slot;

use super::pool::LinkLease;
use super::written::WrittenShards;

/// A client of a cluster's proxy port.
#[derive(Default)]
pub struct Session {
    pub(super) endpoint: Endpoint,
    /// Set by `CLIENT ORDER`.
    pub(super) order: Option<CommandOrder>,
    pub(super) window: Window,
    pub(super) watch: Option<RemoteWatch>,
    pub(super) written: WrittenShards,
    pub(super) local_attempt: LocalAttempt,
    /// Whether retries have timed out in the current pipeline, whose rest then fails quickly.
    pub(super) has_timed_out: bool,
}

/// The commands that are forwarded together.
#[derive(Default)]
pub(super) struct Window {
    pub(super) pipeline: Pipeline,
    pub(super) kind: WindowKind,
    /// Whether a command may be slow, and must not delay other clients.
    pub(super) needs_own_link: bool,
    /// The cached scripts that the commands refer to.
    pub(super) scripts: Vec<Arc<Script>>,
    /// Whether the keys that the commands read are tracked.
    pub(super) tracks_reads: bool,
    /// Set if the command is a blocking pop.
    pub(super) pop: Option<Pop>,
}

/// Except for `Pipelined`, a window has one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum WindowKind {
    #[default]
    Pipelined,
    Single,
    Wait,
    Watch(Slot),
    WatchedExec,
}

/// Keys that are watched at their owner.
pub(super) struct RemoteWatch {
    pub(super) slot: Slot,
    /// The link that holds the watch. `None` if the watch is lost, so that `EXEC` must fail.
    pub(super) link: Option<LinkLease>,
    pub(super) is_asking: bool,
}

/// Whether the current command bypasses the links because the entry has its slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum LocalAttempt {
    #[default]
    None,
    Running,
    Rejected,
}

impl Session {
    pub(super) fn new(endpoint: Endpoint) -> Session {
        Session { endpoint, ..Session::default() }
    }

    /// Returns whether the rejected command can be forwarded instead.
    pub(super) fn on_local_rejection(&mut self) -> bool {
        let was_running = self.local_attempt == LocalAttempt::Running;
        if was_running {
            self.local_attempt = LocalAttempt::Rejected;
        }
        was_running
    }
}
