//! Keeps a stream to each sentinel of the [roster](super::super::roster).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use slotward_failover::{NodeEvent, SentinelId};
use slotward_topology::NodeKind;
use tokio::sync::watch;

use super::super::roster::{Identity, Members, Refusal};
use super::super::streams::{Sentinel, Stream};
use super::Agent;

const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Writes each new list of members, and retries failed writes.
pub(super) async fn write_members(path: PathBuf, mut lists: watch::Receiver<Members>) {
    while lists.changed().await.is_ok() {
        let path = path.clone();
        let text = lists.borrow_and_update().to_text();
        let write = move || slotward_system::replace(&path, text.as_bytes());
        if let Ok(Err(error)) = slotward_tasks::spawn_blocking(write).await {
            tracing::debug!("cannot save the list of sentinels: {error}");
            lists.mark_changed();
            tokio::time::sleep(WRITE_RETRY_INTERVAL).await;
        }
    }
}

impl Agent {
    /// Whether the last accepted topology has this node in a shard.
    fn has_shard(&self) -> bool {
        self.accepted_topology.borrow().shard_of(self.myself.member.node).is_some()
    }

    /// Decides whether to attach to the sentinel that has answered at this address.
    pub(super) fn admit(&mut self, address: Arc<str>, identity: Identity) -> Option<Refusal> {
        // The task that asks may have been ended since.
        if !self.stream_tasks.contains_key(&address) {
            return Some(Refusal::Alias);
        }
        self.roster.admit(address, identity, self.has_shard())
    }

    /// Follows the group's membership. Leases and failovers need a majority of all sentinels.
    pub(super) fn follow_members(&mut self) {
        let reports = self.node.cluster.directory.reports();
        for address in self.roster.on_reports(&reports, self.has_shard()) {
            self.disconnect(&address);
        }
        self.connect();
    }

    /// Maintains a task for exactly the roster's addresses, and stores the roster.
    pub(super) fn connect(&mut self) {
        let members = self.roster.members();
        if *self.stored_members.borrow() != *members {
            self.stored_members.send_replace(members.clone());
        }
        let addresses = self.roster.addresses();
        let names: Vec<Arc<str>> = addresses.iter().map(Sentinel::name_of).collect();
        let unlisted = self.stream_tasks.keys().filter(|name| !names.contains(name));
        for name in unlisted.cloned().collect::<Vec<_>>() {
            self.disconnect(&name);
        }
        for (address, name) in addresses.iter().zip(names) {
            if self.stream_tasks.contains_key(&name) {
                continue;
            }
            let connector = self.node.network.security.connector(&self.node.live.load().settings);
            let sentinel = match Sentinel::new(address, connector) {
                Ok(sentinel) => sentinel,
                Err(error) => {
                    tracing::debug!("sentinel {address}: {error:#}");
                    continue;
                }
            };
            let directory = Arc::clone(&self.node.cluster.directory);
            let stream = sentinel.clone().maintain_stream(
                self.machine.member(),
                directory,
                self.inbox_tx.clone(),
            );
            self.stream_tasks
                .insert(name, (sentinel, slotward_tasks::spawn_local(stream).abort_handle()));
        }
        let master = match &self.myself.kind {
            NodeKind::Plain { group } => group.clone(),
            NodeKind::Cluster => String::new(),
        };
        let introduction = self.roster.members().introduction(master);
        self.node.cluster.directory.set_sentinels(self.roster.group(), addresses, introduction);
    }

    fn disconnect(&mut self, address: &str) {
        if let Some((_, task)) = self.stream_tasks.remove(address) {
            task.abort();
        }
        self.on_stream_closed(address);
    }

    pub(super) fn on_stream_opened(&mut self, id: SentinelId, stream: Stream) {
        if self.stream_tasks.contains_key(&stream.address) {
            self.streams.insert(id, stream);
            self.step(NodeEvent::SentinelUp(id));
        }
    }

    pub(super) fn on_stream_closed(&mut self, address: &str) {
        self.roster.forget(address);
        let closed = self.streams.extract_if(.., |_, stream| *stream.address == *address);
        for id in closed.map(|(id, _)| id).collect::<Vec<_>>() {
            self.step(NodeEvent::SentinelDown(id));
        }
    }

    /// Returns the sentinels: first those that answer, then those that are only connected. The
    /// leader comes first, because its view decides a failover.
    pub(super) fn sentinels_connected_first(&self) -> Vec<Sentinel> {
        let usable = self.stream_tasks.iter().filter(|(address, _)| self.roster.is_usable(address));
        let mut all: Vec<Sentinel> = usable.map(|(_, (sentinel, _))| sentinel.clone()).collect();
        all.sort_by_key(|sentinel| {
            let stream = self.streams.values().find(|stream| stream.address == *sentinel.name());
            (stream.is_none(), stream.map(|stream| (stream.is_silent(), !stream.is_leader)))
        });
        all
    }

    /// Whether streams are open to a majority of sentinels.
    pub(super) fn has_sentinel_quorum(&self) -> bool {
        // The roster also lists those that have given up their votes.
        self.streams.len() >= self.machine.majority().min(self.roster.size() / 2 + 1)
    }
}
