//! Tracks the keys that a connection reads.

use std::sync::atomic::{Ordering, fence};

use slotward_clients::registry::mark;
use slotward_clients::tracking::TrackingState;
use slotward_proxy::{Interest, RemoteReader};
use slotward_types::slot_of;

use crate::connection::session::ClientSession;
use crate::node::Node;
use crate::pipeline::Request;
use crate::pipeline::context::ExecutionContext;
use crate::proxy::feeds;

/// All client flags related to tracking.
pub const TRACKING_FLAGS: u32 =
    mark::TRACKING | mark::BROADCAST | mark::NO_LOOP | mark::REDIRECT_BROKEN;

impl ClientSession {
    /// Enables tracking, or adds `BCAST` prefixes. The caller sets the options.
    pub fn enable_tracking(&mut self, node: &Node, prefixes: Vec<Box<[u8]>>) -> &mut TrackingState {
        self.receives_pushes = true;
        let remote = self.remote_reader();
        let state = self.tracking.get_or_insert_with(|| {
            node.tracking.add_client();
            if let Some(reader) = remote {
                feeds::add(node, Interest::Reader(reader));
            }
            Box::default()
        });
        for prefix in prefixes {
            if !state.prefixes.insert(prefix.clone()) {
                continue;
            }
            match remote {
                Some(reader) => feeds::add(node, Interest::Prefix(reader, prefix.into())),
                None => node.tracking.add_prefix(self.client.id, &prefix),
            }
        }
        state
    }

    /// Disables tracking.
    pub fn disable_tracking(&mut self, node: &Node) {
        let Some(state) = self.tracking.take() else { return };
        let remote = self.remote_reader();
        for prefix in state.prefixes {
            match remote {
                Some(reader) => feeds::remove(node, Interest::Prefix(reader, prefix.into())),
                None => node.tracking.remove_prefix(self.client.id, &prefix),
            }
        }
        if let Some(reader) = remote {
            feeds::remove(node, Interest::Reader(reader));
        }
        self.client.set_flag(TRACKING_FLAGS, false);
        self.client.redirect_id.store(0, Ordering::Relaxed);
        node.tracking.remove_client();
    }

    /// How the owners of its keys know a proxy client.
    pub(crate) fn remote_reader(&self) -> Option<RemoteReader> {
        let reads_replicas = self.client.has_flag(mark::READER);
        self.is_proxy_client().then(|| RemoteReader::new(self.client.id, reads_replicas))
    }

    /// Whether the keys that the current command reads are tracked for this client.
    pub(crate) fn tracks_reads(&self) -> bool {
        self.tracking.as_ref().is_some_and(|state| state.tracks_reads())
            && !self.client.has_flag(mark::BROADCAST)
    }
}

impl ExecutionContext<'_> {
    /// Adds the keys read by a command to the tracking table. Their slots must be locked.
    #[cold]
    pub(crate) fn track_read(&mut self, request: &Request<'_>) {
        let own_id = self.session.tracks_reads().then_some(self.caller.client.id);
        let Some(reader) = own_id.or_else(|| self.session.segment_reader()) else { return };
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
            tracking.track_key(slot, key, reader);
            fence(Ordering::SeqCst);
            if !self.node.may_track(slot) {
                tracking.invalidate_slot(slot);
            }
        }
        let live = &self.admission.live;
        tracking.enforce_limit(live.settings.tracking_table_max_keys, live.data.memory_limit);
    }
}
