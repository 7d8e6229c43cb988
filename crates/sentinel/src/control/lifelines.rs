//! The nodes' lifelines: idle calls that end only with the node's process.

use std::collections::BTreeMap;

use slotward_failover::{SentinelEvent, StreamId};
use slotward_proto::control::Welcome;
use slotward_topology::Member;
use slotward_types::NodeId;
use tokio::sync::mpsc;

/// A node's call.
pub(super) struct OpenLifeline {
    pub(super) id: StreamId,
    /// Keeps the call open until it is dropped.
    pub(super) call: mpsc::Sender<Result<Welcome, tonic::Status>>,
    /// Whether its connection is known to have no proxy.
    pub(super) is_direct: bool,
}

/// The newest lifeline of each node.
#[derive(Default)]
pub(super) struct Lifelines(BTreeMap<NodeId, OpenLifeline>);

impl Lifelines {
    /// Ends the node's previous lifeline.
    pub(super) fn on_opened(&mut self, of: Member, lifeline: OpenLifeline) -> SentinelEvent {
        let is_direct = lifeline.is_direct;
        self.0.insert(of.node, lifeline);
        SentinelEvent::LifelineOpened { of, is_direct }
    }

    pub(super) fn on_closed(
        &mut self,
        id: StreamId,
        of: Member,
        was_idle: bool,
    ) -> Option<SentinelEvent> {
        let is_newest = self.0.get(&of.node).is_some_and(|newest| newest.id == id);
        is_newest.then(|| {
            self.0.remove(&of.node);
            SentinelEvent::LifelineClosed { of, was_idle }
        })
    }
}
