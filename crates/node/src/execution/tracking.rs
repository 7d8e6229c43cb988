//! Tracks the keys that a connection reads.

use std::sync::atomic::{Ordering, fence};

use slotward_node_base::services::clients::mark;
use slotward_types::slot_of;

use crate::execution::conn::Conn;
use crate::execution::context::ExecutionContext;
use crate::execution::pipeline::Request;
use crate::node::Node;

/// All client flags related to tracking.
pub const TRACKING_FLAGS: u32 =
    mark::TRACKING | mark::BROADCAST | mark::NO_LOOP | mark::REDIRECT_BROKEN;

impl Conn {
    /// Disables tracking.
    pub fn disable_tracking(&mut self, node: &Node) {
        let Some(state) = self.tracking.take() else { return };
        for prefix in &state.prefixes {
            node.tracking.remove_prefix(self.client.id, prefix);
        }
        self.client.set_flag(TRACKING_FLAGS, false);
        self.client.redirect_id.store(0, Ordering::Relaxed);
        if node.tracking.clients.fetch_sub(1, Ordering::SeqCst) == 1 {
            // No tracking clients remain.
            let slots = node.tracking.table.slots();
            slots.into_iter().for_each(|slot| node.tracking.invalidate_slot(slot));
        }
    }
}

impl ExecutionContext<'_> {
    /// Adds the keys read by a command to the tracking table. Their slots must be locked.
    #[cold]
    pub(crate) fn track_read(&mut self, request: &Request<'_>) {
        let Some(tracked) = &self.conn.tracking else { return };
        let client = &self.conn.client;
        if !tracked.tracks_reads() || client.has_flag(mark::BROADCAST) {
            return;
        }
        let mut indexes = Vec::new();
        if self
            .node
            .commands
            .registry()
            .key_indexes(request.id, request.argv, &mut indexes)
            .is_err()
        {
            return;
        }
        let tracking = &self.node.tracking;
        for index in indexes {
            let key = &request.argv[index];
            let slot = slot_of(key);
            tracking.track_key(slot, key, client);
            fence(Ordering::SeqCst);
            if !self.node.may_read(slot) {
                tracking.invalidate_slot(slot);
            }
        }
        let live = &self.admission.live;
        tracking.enforce_limit(live.settings.tracking_table_max_keys, live.data.memory_limit);
    }
}
