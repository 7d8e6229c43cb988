//! Keeps the replies to `CLUSTER SLOTS` and `CLUSTER SHARDS`, which every client asks for after a
//! failover.

use std::sync::{Arc, Mutex, MutexGuard};

use slotward_resp::{Protocol, Reply};
use slotward_types::NodeId;

use crate::render::{self, TopologyView};
use crate::topology::{Health, Topology};
use crate::viewpoint::Viewpoint;

/// Each kind of client has its own reply. More kinds appear only as settings change.
const ENTRIES_MAX: usize = 16;

/// The latest replies. An entry has all inputs of its reply, so nothing needs to invalidate it.
#[derive(Debug, Default)]
pub struct ReplyCache {
    slots: Entries,
    shards: Entries,
}

#[derive(Debug, Default)]
struct Entries(Mutex<Vec<Arc<Entry>>>);

#[derive(Debug)]
struct Entry {
    client: Viewpoint,
    protocol: Protocol,
    /// Holding it keeps another topology from getting its address.
    topology: Arc<Topology>,
    viewer: Option<NodeId>,
    health: Health,
    reply: Box<[u8]>,
}

impl ReplyCache {
    /// `CLUSTER SLOTS`. `topology` is that of the view.
    pub fn slots(&self, topology: &Arc<Topology>, view: &TopologyView<'_>, reply: &mut Reply) {
        self.slots.write(render::slots, topology, view, reply);
    }

    /// `CLUSTER SHARDS`. `topology` is that of the view.
    pub fn shards(&self, topology: &Arc<Topology>, view: &TopologyView<'_>, reply: &mut Reply) {
        self.shards.write(render::shards, topology, view, reply);
    }
}

impl Entries {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Entry>>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// `render` must not read the view's time.
    fn write(
        &self,
        render: fn(&TopologyView<'_>, &mut Reply),
        topology: &Arc<Topology>,
        view: &TopologyView<'_>,
        reply: &mut Reply,
    ) {
        let protocol = reply.protocol();
        let is_for_client =
            |entry: &Entry| entry.client == *view.client && entry.protocol == protocol;
        let latest = self.lock().iter().find(|entry| is_for_client(entry)).cloned();
        if let Some(entry) = latest
            && std::ptr::eq(&*entry.topology, view.topology)
            && entry.viewer == view.viewer
            && entry.health == *view.health
        {
            return reply.raw(&entry.reply);
        }
        let mut rendered = Reply::new(Vec::new(), protocol);
        render(view, &mut rendered);
        reply.raw(rendered.as_bytes());
        let entry = Arc::new(Entry {
            client: view.client.clone(),
            protocol,
            topology: topology.clone(),
            viewer: view.viewer,
            health: view.health.clone(),
            reply: rendered.into_buffer().into(),
        });
        let mut entries = self.lock();
        entries.retain(|entry| !is_for_client(entry));
        entries.truncate(ENTRIES_MAX - 1);
        entries.insert(0, entry);
    }
}
