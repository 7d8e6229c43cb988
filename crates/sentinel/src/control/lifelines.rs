//! The nodes' lifelines: idle calls that end only with the node's process.

use std::collections::BTreeMap;

use slotward_failover::{SentinelEvent, StreamId};
use slotward_proto::control::Welcome;
use slotward_topology::Member;
use slotward_types::NodeId;
use tokio::sync::mpsc;

/// Keeps a call open until it is dropped.
pub(super) type Call = mpsc::Sender<Result<Welcome, tonic::Status>>;

/// The newest lifeline of each node.
#[derive(Default)]
pub(super) struct Lifelines(BTreeMap<NodeId, (StreamId, Call)>);

impl Lifelines {
    /// Ends the node's previous lifeline.
    pub(super) fn on_opened(&mut self, id: StreamId, of: Member, call: Call) -> SentinelEvent {
        self.0.insert(of.node, (id, call));
        SentinelEvent::Lifeline { of, is_open: true }
    }

    pub(super) fn on_closed(&mut self, id: StreamId, of: Member) -> Option<SentinelEvent> {
        let is_newest = self.0.get(&of.node).is_some_and(|(newest, _)| *newest == id);
        is_newest.then(|| {
            self.0.remove(&of.node);
            SentinelEvent::Lifeline { of, is_open: false }
        })
    }
}
