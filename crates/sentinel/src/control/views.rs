//! The topology as each node receives it: with the users, settings, functions and indexes of its
//! own deployment only.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slotward_failover::{Entry, NodeStatus};
use slotward_tasks::Ticker;
use slotward_topology::{Deployment, Features, Topology};
use slotward_types::{Millis, NodeId};

use super::Control;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The separation does not wait for a node that has been silent for this long. If it returns with
/// version 0.5, it receives its deployment's state, but cannot change it.
const DEAD_AFTER: Millis = Millis(5000);

/// The views of the current topology, which the nodes of a deployment share.
#[derive(Default)]
pub(super) struct Views {
    of: Arc<Topology>,
    by_owner: BTreeMap<Option<Deployment>, Arc<Topology>>,
}

impl Views {
    pub(super) fn for_node(&mut self, topology: Arc<Topology>, node: NodeId) -> Arc<Topology> {
        if !topology.is_separated() {
            return topology;
        }
        if !Arc::ptr_eq(&self.of, &topology) {
            *self = Views { of: topology, by_owner: BTreeMap::new() };
        }
        let owner = self.of.source_for(node);
        Arc::clone(self.by_owner.entry(owner).or_insert_with(|| Arc::new(self.of.view_for(owner))))
    }
}

/// Runs for the sentinel's lifetime. As leader, gives each deployment its own state as soon as all
/// sentinels and nodes support that.
pub(super) async fn separate_state(control: Control, group: crate::raft::Group) {
    let is_ready = |node: &NodeStatus| {
        let features = node.heartbeat.as_ref().map(|beat| beat.features).unwrap_or_default();
        features.includes(Features::SEPARATE_STATE) || node.since_heartbeat > DEAD_AFTER
    };
    let mut ticker = Ticker::new(CHECK_INTERVAL);
    loop {
        ticker.tick().await;
        if group.is_state_separated() {
            // Only a rebuild from an older topology undoes it.
            tokio::time::sleep(super::PROPOSE_TIMEOUT).await;
        } else if group.status().is_leader
            && let Some(view) = control.view().await
            && view.features.includes(Features::SEPARATE_STATE)
            && !view.nodes.is_empty()
            && view.nodes.values().all(is_ready)
        {
            // The next pass retries if needed.
            let _result = control.propose(Entry::SeparateState).await;
        }
    }
}
