//! Command routing and redirection errors.

use std::fmt;

use slotward_types::Slot;

use crate::topology::Node;
use crate::viewpoint::Viewpoint;

/// The error for a command whose keys hash to different slots.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// The routing decision for a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route<'a> {
    /// Serve locally, provided that the node holds a valid lease.
    Serve,
    /// Redirect the client to another node.
    Moved {
        /// The slot.
        slot: Slot,
        /// The slot's master.
        to: &'a Node,
    },
    /// No node serves the slot.
    Down(ClusterDown),
}

/// The reason a slot is not served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterDown {
    /// The slot has no owner.
    Unassigned,
    /// Full coverage is required but a slot is unassigned, or this master has lost its lease.
    State,
}

impl fmt::Display for ClusterDown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ClusterDown::Unassigned => "CLUSTERDOWN Hash slot not served",
            ClusterDown::State => "CLUSTERDOWN The cluster is down",
        })
    }
}

impl Route<'_> {
    /// Returns the error for this client, or `None` if the slot is served locally.
    pub fn error_reply(&self, client: &Viewpoint) -> Option<String> {
        match self {
            Route::Serve => None,
            Route::Moved { slot, to } => Some(redirect("MOVED", *slot, to, client)),
            Route::Down(down) => Some(down.to_string()),
        }
    }

    /// Returns an `ASK` redirection. Unlike `MOVED`, it applies to one command only.
    pub fn ask(slot: Slot, to: &Node, client: &Viewpoint) -> String {
        redirect("ASK", slot, to, client)
    }
}

fn redirect(code: &str, slot: Slot, to: &Node, client: &Viewpoint) -> String {
    format!("{code} {slot} {}:{}", client.endpoint(to), client.port(to))
}
