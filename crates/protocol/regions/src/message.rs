//! The messages of a link between a follower's master and a primary's master.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotward_topology::SlotRanges;
use slotward_types::{Millis, Slot};

use crate::block::Block;
use crate::lineage::{Lineage, Position};

/// Lineages by slot.
pub type Lineages = BTreeMap<Slot, Lineage>;

/// A request for the units after some positions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    pub(crate) serial: u64,
    pub(crate) positions: Vec<(Slot, Position)>,
}

impl Subscription {
    /// The requested slots.
    pub fn slots(&self) -> SlotRanges {
        self.positions.iter().map(|(slot, _)| *slot).collect()
    }
}

/// A message from the follower.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToSource {
    /// Adds slots to the link.
    Subscribe(Subscription),
    /// Removes slots from the link.
    Unsubscribe(SlotRanges),
    /// Requests an answer after all units logged so far. Carries the follower's time.
    Probe(Millis),
}

/// A message from the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToFollower {
    /// The reply to a subscription. Later messages about its slots refer to it.
    Subscribed {
        /// The serial number of the subscription that this answers (rule 4).
        serial: u64,
        /// The slots whose units follow.
        accepted: SlotRanges,
        /// The source's lineages that do not include the follower's position.
        diverged: Lineages,
    },
    /// The next units.
    Units(Block),
    /// No log has the next unit of these slots, so they must be copied.
    Missing(SlotRanges),
    /// The source no longer owns these slots.
    Moved(SlotRanges),
    /// The answer to a probe.
    Answer(Millis),
    /// A mark of `slotward cluster verify`, after all units that precede it.
    Mark(String),
}
