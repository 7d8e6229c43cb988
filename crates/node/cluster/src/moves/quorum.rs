//! Keeps a source from pausing its slots while the sentinels have no majority.
//!
//! Only an entry in their log ends the pause, and the copy may have taken hours since the last one.
//! Without a majority the source keeps serving and streaming, and finishes once they are back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_engine::node::Node;
use slotward_engine::state::moves::Event;
use slotward_failover::MoveEvent;
use slotward_topology::MoveId;

use crate::control;

/// How long a verified majority allows a pause. Under writes, the target may need a few more
/// reports to be close enough.
const VALIDITY: Duration = Duration::from_millis(50);

/// Holds back the reports that would let the state machine pause.
#[derive(Default)]
pub(super) struct QuorumGate {
    verified_at: Option<Instant>,
    is_checking: bool,
    /// Each move's latest report, if it awaits the check.
    held: BTreeMap<MoveId, MoveEvent>,
}

impl QuorumGate {
    /// Returns the event for the state machine. Until the majority is verified, a target that is
    /// ready counts as still waiting for its replicas.
    pub(super) fn filter(&mut self, node: &Arc<Node>, event: MoveEvent) -> MoveEvent {
        let MoveEvent::Staged { id, attempt, upto, replicated } = event else { return event };
        self.held.remove(&id);
        if !replicated || self.verified_at.is_some_and(|at| at.elapsed() < VALIDITY) {
            return event;
        }
        self.held.insert(id, event);
        if !std::mem::replace(&mut self.is_checking, true) {
            let node = Arc::clone(node);
            slotward_tasks::spawn_local(async move {
                let verified_at = control::has_quorum(&node).await.then(Instant::now);
                node.cluster.moves.send(Event::QuorumChecked(verified_at));
            });
        }
        MoveEvent::Staged { id, attempt, upto, replicated: false }
    }

    /// Ends the check, and returns the reports that it lets through. After a failure, the target's
    /// next report starts another check.
    pub(super) fn on_checked(&mut self, verified_at: Option<Instant>) -> Vec<MoveEvent> {
        self.is_checking = false;
        self.verified_at = verified_at;
        let held = std::mem::take(&mut self.held);
        held.into_values().filter(|_| verified_at.is_some()).collect()
    }
}
