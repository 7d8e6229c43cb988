//! Where a command goes, and the error that says so.

use std::fmt;

use slotward_types::Slot;

use crate::topology::Node;
use crate::viewpoint::Viewpoint;

/// The error for a command whose keys lie in several slots.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// What the map says about a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route<'a> {
    /// Here, if the node's lease says so too.
    Serve,
    /// The client must ask another node.
    Moved {
        /// The slot.
        slot: Slot,
        /// Its master.
        to: &'a Node,
    },
    /// Nobody serves it.
    Down(ClusterDown),
}

/// Why nobody serves a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterDown {
    /// The slot has no owner.
    Unassigned,
    /// Some slot has no owner, and the configuration wants all of them covered; or this master has
    /// lost its lease.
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
    /// The error for a client who stands there; none where it is served.
    pub fn refusal(&self, client: &Viewpoint) -> Option<String> {
        match self {
            Route::Serve => None,
            Route::Moved { slot, to } => Some(redirect("MOVED", *slot, to, client)),
            Route::Down(down) => Some(down.to_string()),
        }
    }

    /// The error that sends a client along for one command only (`ASK`), in place of `MOVED`.
    pub fn ask(slot: Slot, to: &Node, client: &Viewpoint) -> String {
        redirect("ASK", slot, to, client)
    }
}

fn redirect(how: &str, slot: Slot, to: &Node, client: &Viewpoint) -> String {
    format!("{how} {slot} {}:{}", client.endpoint(to), client.port(to))
}
