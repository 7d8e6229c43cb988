//! Keeps versions without regions out of a cluster that has them. Such a node would accept writes
//! in a follower. Its messages are ignored, so it counts as down and is never promoted.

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
            && !beat.features.includes(Features::REGIONS)
        {
            if Regions::of_node(topology, beat.from.node).is_none() {
                self.0.remove(&stream);
            } else if self.0.insert(stream) {
                let node = &topology.nodes[&beat.from.node];
                tracing::error!(
                    "ignoring {}:{}: its version lacks the feature regions; upgrade it",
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
