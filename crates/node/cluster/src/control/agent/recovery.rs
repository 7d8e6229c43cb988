//! Handling of lost, restored or copied data directories, and reporting of discarded data.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::json;
use slotward_config::SentinelAddress;
use slotward_failover::{ClusterEvent, Entry, EventKind, NodeRole};
use slotward_runtime::clock;
use slotward_storage::Storage;
use slotward_topology::{GENERATION_STEP, Health, Liveness, Topology};
use slotward_types::Incarnation;
use tokio::sync::oneshot;

use super::super::changes;
use super::super::orders::Order;
use super::super::streams::{self, Proposal, Sentinel};
use super::Agent;
use crate::control::Control;

impl Agent {
    /// The newest topology accepted by this or an earlier incarnation.
    fn last_topology(&self) -> Option<Arc<Topology>> {
        Some(Arc::clone(&self.accepted_topology.borrow())).filter(|topology| topology.version > 0)
    }

    /// Saves the replaced topology for rollback files, if it has the epoch in which the node's data
    /// was written.
    pub(super) fn keep_for_rollback(&self, previous: Arc<Topology>) {
        let Some((id, epoch)) = self.node.replication.shard_epoch() else { return };
        if previous.shards.get(&id).is_some_and(|shard| shard.epoch == epoch) {
            self.node.subsystem::<Storage>().rollbacks.topology.store(Some(previous));
        }
    }

    /// Sentinels that have lost their log number shards and epochs anew. If the old log is then
    /// rebuilt, equal numbers do not mean that the node's data has anything in common with the shard's.
    pub(super) fn note_unrelated_data(&mut self, previous: &Topology, topology: &Topology) {
        let is_rebuilt = topology.version / GENERATION_STEP > previous.version / GENERATION_STEP;
        let Some(old) = previous.shard_of(self.myself.member.node).filter(|_| is_rebuilt) else {
            return;
        };
        let knows_master = topology.shards.get(&old.id).is_some_and(|shard| {
            let mut masters = shard.takeovers.iter().map(|it| it.from).chain([shard.master]);
            masters.any(|master| master.node == old.master.node)
        });
        if !knows_master && self.machine.disown_data() {
            // Without an epoch, the next sync saves all keys to a rollback file.
            self.node.replication.set_shard_epoch(None);
            self.node.replication.was_current.store(false, Ordering::Relaxed);
        }
    }

    /// Handles `SLOTWARD TOPOLOGY`.
    pub(super) fn describe_topology(&self, reply_tx: oneshot::Sender<Option<String>>) {
        let Some(topology) = self.last_topology() else { return drop(reply_tx.send(None)) };
        let sentinels = self.sentinels_connected_first();
        let is_ahead = self.machine.is_ahead(clock::boot_now());
        slotward_tasks::spawn_local(async move {
            let status = streams::status(&sentinels).await;
            let quorum = status.is_some_and(|status| status.has_quorum);
            let nodes = topology.nodes.values().map(|node| {
                let address = format!("{}:{}", node.host, node.port);
                json!({"id": node.id.to_string(), "address": address, "tls_port": node.tls_port})
            });
            let nodes: Vec<_> = nodes.collect();
            let document = json!({"version": topology.version, "ahead": is_ahead, "quorum": quorum, "nodes": nodes});
            drop(reply_tx.send(Some(document.to_string())));
        });
    }

    /// Handles `SLOTWARD STATUS`. Sentinels that lost their log cannot report the loss, so the node
    /// adds that flag.
    pub(super) fn describe_status(&self, reply_tx: oneshot::Sender<Option<String>>) {
        let sentinels = self.sentinels_connected_first();
        let is_ahead = self.machine.is_ahead(clock::boot_now());
        slotward_tasks::spawn_local(async move {
            let document = streams::status(&sentinels).await.map(|status| {
                let mut document = status.document;
                if is_ahead && document["shards"].as_array().is_some_and(Vec::is_empty) {
                    document["sentinels_empty"] = true.into();
                }
                document.to_string()
            });
            drop(reply_tx.send(document));
        });
    }

    /// Adjusts a sentinel's health report. Without a quorum, a suspected master is never declared
    /// failed or replaced, so it is marked as not serving.
    pub(super) fn adjusted_health(&self, health: &Arc<Health>) -> Arc<Health> {
        let mut health = Arc::clone(health);
        if !self.has_sentinel_quorum() {
            let nodes = Arc::make_mut(&mut health).0.values_mut();
            nodes.for_each(|node| node.waiting |= node.liveness == Liveness::Suspected);
        }
        health
    }

    /// Handles `SLOTWARD REBUILD`, preferring this node's embedded sentinel.
    pub(super) fn rebuild(&self, reply_tx: oneshot::Sender<Result<(), String>>) {
        let Some(topology) = self.last_topology() else {
            return drop(reply_tx.send(Err("ERR this node has no topology".to_owned())));
        };
        let settings = self.node.live.load().settings.clone();
        let embedded = settings
            .bus_port()
            .filter(|_| Control::of(&self.node).sentinel_host.is_running())
            .and_then(|bus_port| {
                let published = Some(settings.cluster_announce_bus_port).filter(|port| *port > 0);
                let address = SentinelAddress {
                    host: self.myself.host.clone(),
                    port: self.myself.port,
                    grpc_port: published.unwrap_or(bus_port),
                };
                Sentinel::new(&address, self.node.network.security.connector(&settings)).ok()
            });
        let mut sentinels = Vec::from_iter(self.sentinels_connected_first());
        if let Some(embedded) = embedded {
            // The nodes would not find a leader that they have no stream to.
            let is_known = sentinels.iter().any(|known| known.name() == embedded.name());
            sentinels.insert(if is_known { 0 } else { sentinels.len() }, embedded);
        }
        slotward_tasks::spawn_local(async move {
            drop(reply_tx.send(streams::rebuild(&sentinels, &topology).await));
        });
    }

    /// Logs once that the sentinels' topology is ignored.
    pub(super) fn log_stale_sentinels(&mut self) {
        let is_ahead = self.machine.is_ahead(clock::boot_now());
        if !std::mem::replace(&mut self.was_ahead, is_ahead) && is_ahead {
            tracing::error!(
                "the sentinels' topology is older than this node's: their directories were lost \
                 or restored from old backups. The node keeps its data and ignores them. Start all \
                 nodes and, if this lasts, run `slotward cluster recover`; to use the node in another cluster instead, stop it \
                 and remove {}",
                self.topology_path.display()
            );
        }
    }

    /// Handles repeated rejections caused by another live incarnation. Exits unless this
    /// incarnation was registered and may therefore hold writes.
    pub(super) fn on_duplicate(&self) {
        if !self.was_registered {
            tracing::error!(
                "another process is running as node {}: this directory is a copy of its \
                 directory. To add a node, start it with an empty directory. Exiting",
                self.myself.member.node
            );
            std::process::exit(1);
        }
    }

    /// Handles the registration of a later incarnation of this node. Ensures that the next start
    /// uses an even higher incarnation.
    pub(super) fn on_superseded(&mut self, by: Incarnation) {
        if std::mem::replace(&mut self.is_superseded, true) {
            return;
        }
        if let Err(error) = self.file.raise_incarnation(by) {
            tracing::error!("cannot write the node's state: {error}");
        }
        tracing::error!(
            "a later incarnation of this node is registered: a copy of its directory was started, \
             or the clock was set back. Stop the copy, if there is one, and start this node again"
        );
        if !self.was_registered {
            std::process::exit(1);
        }
    }

    /// Saves the keys of a node that returns after its shard was given up. They exist nowhere else.
    pub(super) fn save_abandoned_keys(&mut self) {
        let Some((shard, _)) = self.node.replication.shard_epoch() else { return };
        let is_removed = |topology: &Arc<Topology>| !topology.shards.contains_key(&shard);
        if self.machine.role() == NodeRole::Unassigned
            && self.machine.topology().is_some_and(is_removed)
            && self.saved_shard != Some(shard)
            && changes::has_keys(&self.node)
        {
            self.saved_shard = Some(shard);
            self.order(Order::SaveAbandonedKeys);
        }
    }

    /// Prunes old rollback files, and reports new ones to the cluster history.
    pub(super) fn maintain_rollbacks(&self) {
        let node = Arc::clone(&self.node);
        if node.subsystem::<Storage>().rollbacks.count() > 0 {
            let node = Arc::clone(&node);
            drop(slotward_tasks::spawn_blocking(move || {
                node.subsystem::<Storage>()
                    .rollbacks
                    .prune(&node.live.load().settings, clock::unix_now())
            }));
        }
        let reports = node.subsystem::<Storage>().rollbacks.take_reports();
        if reports.is_empty() {
            return;
        }
        let address = format!("{}:{}", self.myself.host, self.myself.port);
        let shard =
            self.machine.topology().and_then(|topology| topology.shard_of(self.myself.member.node));
        let events: Vec<ClusterEvent> = reports
            .iter()
            .map(|(at, text)| ClusterEvent {
                at_ms: at.0.unsigned_abs(),
                shard: shard.map(|shard| shard.name.clone()),
                ..ClusterEvent::new(EventKind::Rollback, format!("{address}: {text}"))
                    .with_address(&address)
            })
            .collect();
        let entry = Entry::history(serde_json::to_vec(&events).expect("events serialize"));
        let sentinels = self.sentinels_connected_first();
        slotward_tasks::spawn_local(async move {
            if streams::propose(&sentinels, Proposal::anonymous(&entry), streams::REQUEST_TIMEOUT)
                .await
                .is_none()
            {
                node.subsystem::<Storage>().rollbacks.report(reports);
            }
        });
    }
}
