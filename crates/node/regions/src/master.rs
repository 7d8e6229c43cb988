//! This node as its shard's master, for one epoch.
//!
//! See docs/internals/cross-region.md.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::ensure;
use slotward_clients::pause::Paused;
use slotward_engine::Node;
use slotward_engine::node::role::RoleWord;
use slotward_engine::state::regions::Gate;
use slotward_regions::{Region, is_replicated};
use slotward_topology::SlotMap;
use slotward_types::{Epoch, ReplOffset};

const ACK_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The node, and the role that a task was started in.
#[derive(Clone)]
pub(super) struct Master {
    pub(super) node: Arc<Node>,
    pub(super) role: RoleWord,
}

impl Master {
    pub(super) fn new(node: &Arc<Node>) -> anyhow::Result<Master> {
        let role = node.role.load();
        // A managed node outside any shard is a master in epoch 0.
        ensure!(
            role.is_master()
                && role.is_managed()
                && role.epoch() > Epoch(0)
                && node.role.holds_lease(role),
            "the node is not a serving master"
        );
        Ok(Master { node: node.clone(), role })
    }

    /// Whether the epoch lasts.
    pub(super) fn is_current(&self) -> bool {
        self.node.role.load() == self.role
    }

    /// Whether the master holds its lease and is not handing over.
    pub(super) fn may_append(&self) -> bool {
        self.node.pause.hold_mode() == Paused::Nothing && self.node.role.may_reply(self.role)
    }

    /// Fails unless the master may send data to this follower.
    ///
    /// Callers check again after a wait, since a failover or a switch may have happened during it.
    pub(super) fn ensure_serves(&self, follower: &Region) -> anyhow::Result<()> {
        ensure!(self.is_current(), "the shard has a new master");
        ensure!(
            self.node.regions.region().is_some_and(|region| region.serves(follower)),
            "the other region is not the primary of this term; if it was restored from older files, run slotward cluster switch --force here"
        );
        Ok(())
    }

    /// Waits until the in-sync set holds the log up to `end`. Data leaves the region only then, so
    /// that a failover cannot take back what the follower has.
    pub(super) async fn wait_replicated(&self, end: ReplOffset) -> anyhow::Result<()> {
        self.wait_for_in_sync_set(end, is_replicated).await
    }

    /// Waits until `holds` accepts `end` and the offset of the in-sync set.
    pub(super) async fn wait_for_in_sync_set(
        &self,
        end: ReplOffset,
        holds: fn(ReplOffset, ReplOffset) -> bool,
    ) -> anyhow::Result<()> {
        let node = &self.node;
        loop {
            let (in_sync_offset, _) = node.in_sync.status(end);
            let is_held = holds(end, in_sync_offset);
            // Checked after reading the offset: in another epoch, it would describe another
            // master's log.
            ensure!(self.is_current(), "the shard has a new master");
            if is_held && node.role.may_reply(self.role) {
                return Ok(());
            }
            // Replicas would otherwise acknowledge only with the next lease renewal. The stored
            // offset is beyond the log after a full sync.
            let offset = node.replication.offset().0;
            if !is_held
                && !(end.0..=offset).contains(&node.regions.ack_requested.load(Ordering::Relaxed))
            {
                node.regions.ack_requested.store(offset, Ordering::Relaxed);
                let master = self.clone();
                node.spawn_on_applier(async move |worker| {
                    let _barrier = worker.participant.enter();
                    if master.may_append() {
                        master.node.replication.request_acks();
                    }
                });
            }
            tokio::time::sleep(ACK_POLL_INTERVAL).await;
        }
    }
}

/// Detects that slots may have arrived or left.
#[derive(Default)]
pub(super) struct OwnershipWatch(Option<(Arc<SlotMap>, Gate)>);

impl OwnershipWatch {
    pub(super) fn has_changed(&mut self, node: &Node) -> bool {
        let map = node.cluster.slot_map.load_full();
        let gate = node.regions.gate();
        match self.0.replace((map.clone(), gate)) {
            Some((old_map, old_gate)) => !Arc::ptr_eq(&old_map, &map) || old_gate != gate,
            None => true,
        }
    }
}
