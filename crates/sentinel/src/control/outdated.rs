//! Keeps versions without regions out of a cluster that has them. Such a node would accept writes
//! in a follower, or fail to record them in an active region. Its messages are ignored, so it counts
//! as down and is never promoted.

use std::collections::BTreeSet;

use slotward_failover::{StreamId, ToSentinel};
use slotward_regions::Regions;
use slotward_topology::{Features, Topology};

/// The streams of such nodes.
#[derive(Debug, Default)]
pub(super) struct OutdatedNodes(BTreeSet<StreamId>);

impl OutdatedNodes {
    pub(super) fn ignores(
        &mut self,
        topology: &Topology,
        stream: StreamId,
        message: &ToSentinel,
    ) -> bool {
        if let ToSentinel::Heartbeat(beat) = message
            && !beat.features.includes(Features::ACTIVE_ACTIVE_V2)
        {
            let node = topology.nodes.get(&beat.from.node);
            // The node must be able to read its role, whichever group has caused the payload's format.
            let needed = if node.is_some_and(|node| Regions::of(topology).contains(&node.kind)) {
                Regions::needed_feature(&topology.regions.payload)
            } else {
                Features::NONE
            };
            if beat.features.includes(needed) {
                self.0.remove(&stream);
            } else if self.0.insert(stream) {
                let node = &topology.nodes[&beat.from.node];
                tracing::error!(
                    "ignoring {}:{}: its version lacks the feature {needed}; upgrade it",
                    node.host,
                    node.port
                );
            }
        }
        self.0.contains(&stream)
    }

    pub(super) fn on_closed(&mut self, stream: StreamId) {
        self.0.remove(&stream);
    }
}
