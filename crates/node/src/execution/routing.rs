//! Slot routing: serve locally, redirect or refuse.

use slotward_commands::{CmdError, Flags};
use slotward_node_base::platform::clock;
use slotward_topology::{ClusterDown, Route, SlotMap};
use slotward_types::Slot;

use crate::execution::context::ExecutionContext;

/// The error for writes while the cluster is down but reads are allowed.
const CLUSTER_DOWN_READ_ONLY: &str =
    "CLUSTERDOWN The cluster is down and only accepts read commands";

impl ExecutionContext<'_> {
    /// Slow path for a slot outside the served set. Allows the command, or returns a redirect or
    /// error.
    #[cold]
    pub(crate) fn route(&self, slot: Slot, flags: Flags) -> Result<(), CmdError> {
        let settings = &self.admission.live.settings;
        if !settings.cluster_enabled {
            return Ok(());
        }
        let map = self.node.cluster.slot_map.load();
        let is_shard_channel = flags.contains(Flags::PUBSUB);
        let reads = flags.contains(Flags::READ) && !flags.contains(Flags::WRITE);
        let replica_reads =
            is_shard_channel || (self.conn.readonly && reads && !self.may_lack_keys(&map, slot));
        let full_coverage = settings.cluster_require_full_coverage
            && !(is_shard_channel && settings.cluster_allow_pubsubshard_when_down)
            && !(reads && settings.cluster_allow_reads_when_down);
        let route = map.route(slot, replica_reads, full_coverage);
        let is_down = route == Route::Down(ClusterDown::State);
        if is_down && !reads && settings.cluster_allow_reads_when_down {
            return Err(CmdError::text(CLUSTER_DOWN_READ_ONLY));
        }
        match route.error_reply(&self.conn.client.viewpoint(settings)) {
            None => Ok(()),
            Some(refusal) => Err(CmdError::Other(refusal.into())),
        }
    }

    /// Whether a slot move has deleted the slot's keys on this replica, or may hide some from a
    /// client that has limited the staleness of its reads.
    fn may_lack_keys(&self, map: &SlotMap, slot: Slot) -> bool {
        let slots = &self.node.cluster.moves.replica_slots;
        slots.has_left(map, slot)
            || self.conn.staleness_max.is_some_and(|limit| {
                let age = self.node.replication.staleness();
                slots.may_lack_keys(clock::boot_now(), (age, limit), map, slot)
            })
    }

    /// Whether the connection belongs to a `MIGRATE` with a stale fencing token.
    #[cold]
    pub(crate) fn is_fenced(&self) -> bool {
        let node = self.node;
        let token = self.conn.fence.as_deref();
        token.is_some_and(|token| {
            !node.cluster.moves.fencing.accepts(node.cluster.slot_map.load().topology(), *token)
        })
    }

    /// [`ExecutionContext::route`] for the slots of a command with several keys.
    pub(crate) fn route_all(&self, slots: &[Slot], flags: Flags) -> Result<(), CmdError> {
        match slots {
            [] => Ok(()),
            [slot] if self.node.cluster.served_slots.contains(*slot) => Ok(()),
            [slot] => self.route(*slot, flags),
            _ if self.admission.live.settings.cluster_enabled => {
                Err(CmdError::text(slotward_topology::CROSS_SLOT))
            }
            _ => Ok(()),
        }
    }
}
