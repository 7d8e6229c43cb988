//! A replica's side of a full sync: receives the snapshot, and replaces the data set with it.
//!
//! **Invariant:** a member of the in-sync set always has one whole copy. It drops its old data only
//! once all of the new data are in memory, or in a file.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_engine::state::loading::CurrentLoad;
use slotward_engine::state::master_link::LinkPhase;
use slotward_failover::NodeEvent;
use slotward_keyspace::Detached;
use slotward_replication::{Framing, Identities, Payload, PayloadProgress, Resume, StreamParser};
use slotward_runtime::memory;
use slotward_runtime::random::random_id;
use slotward_storage::load::LoadError;
use slotward_topology::SlotMarker;
use slotward_types::{ReplId, ReplOffset};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::bulk::RdbReceiver;
use super::link_to_master::{LinkError, LinkToMaster};
use super::load::{self, Chunks, DropRequest, LoadedDataSet, OldDataDropper, Outcome};
use super::load_plan::{LoadPlan, OldData};
use super::wire::Wire;
use super::{KEEPALIVE, divergence};

/// Maximum RDB chunks queued for the loader.
const LOAD_QUEUE_CAPACITY: usize = 16;
/// The master paces its writers only for a replica that it has recently heard from.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const DROP_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl LinkToMaster {
    /// Replaces the data set with the master's.
    pub(super) async fn full_sync(
        &self,
        wire: &mut Wire,
        id: ReplId,
        offset: ReplOffset,
        framing: Framing,
    ) -> Result<StreamParser, LinkError> {
        let node = &self.node;
        self.link().set_phase(LinkPhase::Syncing);
        self.is_loading_file.set(false);
        // The new master may belong to another cluster, whose topology versions are unrelated.
        node.cluster.moves.replica_slots.on_marker(SlotMarker::default());
        self.link().received_bytes.store(0, Ordering::Relaxed);
        if let Some(Identities { replica: identity, .. }) = self.target.members {
            node.replication.emit_event(NodeEvent::LinkSyncing { epoch: identity.epoch });
            // Writes that the master lacks exist only here. If they cannot be saved, the sync fails
            // and they stay.
            let saving = divergence::save(node, Resume { id, next: offset });
            self.with_keepalive(wire, saving).await?.map_err(LinkError::Rollback)?;
        } else {
            let saving = divergence::save_unmanaged(
                node,
                Resume { id, next: offset },
                self.has_followed.get(),
            );
            self.with_keepalive(wire, saving).await?.map_err(LinkError::Rollback)?;
        }
        let choosing = LoadPlan::choose(node, self.has_spool_failed.take());
        let plan = self.with_keepalive(wire, choosing).await?;
        let (drop_requests, requested) = oneshot::channel();
        let dropper = match plan.old_data {
            OldData::Keep => None,
            OldData::DropAbove(ceiling) => Some(OldDataDropper { ceiling, drop_requests }),
        };
        let payload = Payload::new(framing);
        let loading = async {
            if plan.uses_file {
                return self.load_through_file(wire, payload, dropper).await;
            }
            tracing::info!(%id, offset = offset.0, "MASTER <-> REPLICA sync: Loading DB in memory");
            let current = CurrentLoad::new(0);
            let start = |chunks| load::start(node.clone(), chunks, current, dropper);
            self.receive(wire, payload, start).await
        };
        let loaded = tokio::select! {
            biased;
            loaded = loading => loaded?,
            never = self.drop_data_on_request(requested) => return never,
        };
        let db = loaded.stream_db;
        self.install(loaded, id, offset).await?;
        Ok(self.parser(offset, db))
    }

    async fn load_through_file(
        &self,
        wire: &mut Wire,
        payload: Payload,
        dropper: Option<OldDataDropper>,
    ) -> Result<LoadedDataSet, LinkError> {
        tracing::info!("MASTER <-> REPLICA sync: receiving the RDB to disk");
        let start = |chunks| load::start_spooling(self.node.clone(), chunks);
        let mut spooled = self.receive(wire, payload, start).await.inspect_err(|error| {
            self.has_spool_failed.set(matches!(error, LinkError::Load(LoadError::Spool(_))));
        })?;
        std::mem::take(&mut spooled.parts).prepare(&self.worker)?;
        self.is_loading_file.set(true);
        tracing::info!("MASTER <-> REPLICA sync: Loading DB in memory");
        let mut outcome = load::start_from_file(self.node.clone(), spooled, dropper)?;
        // The file is a whole copy, so it is loaded even if the master has failed.
        let loaded = match self.with_keepalive(wire, &mut outcome).await {
            Ok(loaded) => loaded,
            Err(_) => outcome.await,
        };
        Ok(loaded.map_err(|_| LoadError::ThreadExited)??)
    }

    /// Drops the old data when the loader asks for their memory. Never returns.
    async fn drop_data_on_request<T>(&self, requested: oneshot::Receiver<DropRequest>) -> T {
        if let Ok(DropRequest { current, old_data }) = requested.await {
            let dropped = self.drop_data(current).await;
            // The loader frees them, unless it has exited.
            if let Err(dropped) = old_data.send(dropped) {
                self.node.housekeeping.lazy_free.drop_later(dropped);
            }
        }
        std::future::pending().await
    }

    /// Empties the keyspace, and answers clients with `LOADING`. The log keeps its position, so the
    /// files on disk stay as they are.
    async fn drop_data(&self, current: Arc<CurrentLoad>) -> Detached {
        let node = &self.node;
        // The master removes a member that acknowledges nothing.
        while !self.is_loading_file.get() && self.is_in_sync_member() {
            tokio::time::sleep(DROP_POLL_INTERVAL).await;
        }
        let empty = node.keyspace.new_staging();
        loop {
            // A running snapshot would keep the old data in memory.
            node.persistence.saves.stop();
            node.replication.replicas.disconnect_all();
            crate::snapshot::stop_all(node);
            let drop_data = || {
                (!node.keyspace.has_snapshots()).then(|| {
                    node.persistence.loading.begin_without_data(current.clone());
                    let old = node.keyspace.replace(&empty);
                    node.tracking.flush();
                    old
                })
            };
            if !node.keyspace.has_snapshots()
                && let Some(old) = node.barrier.run(drop_data).await
            {
                self.has_dropped_data.set(true);
                tracing::info!("MASTER <-> REPLICA sync: Flushing old data");
                return old;
            }
            tokio::time::sleep(DROP_POLL_INTERVAL).await;
        }
    }

    fn is_in_sync_member(&self) -> bool {
        let Some(Identities { replica: identity, .. }) = self.target.members else { return false };
        let map = self.node.cluster.slot_map.load();
        map.topology().shard_of(identity.node).is_some_and(|shard| {
            let mut members = shard.in_sync.members.iter();
            members.any(|it| it.node == identity.node && it.incarnation == identity.incarnation)
        })
    }

    /// Handles the failure of a full sync that has dropped the data. The node goes on answering
    /// `LOADING`, which also keeps it from overwriting its files.
    pub(super) async fn on_data_lost(&self, error: &LinkError) {
        let node = &self.node;
        if self.is_in_sync_member() {
            // A node without data must leave the in-sync set. Membership applies to one
            // incarnation, so only a restart ends it at once. The restart also loads the old files.
            tracing::error!(
                "cannot load a full sync after dropping the old data, exiting: {error}"
            );
            std::process::exit(1);
        }
        tracing::warn!(
            "this replica has no data until its next full sync, or until a restart loads its files: {error}"
        );
        let id = random_id();
        let forget_position = || {
            node.reset_region_state(|| node.replication.log.restart(id, ReplOffset(0), None));
        };
        node.barrier.run(forget_position).await;
    }

    /// Swaps the loaded data in.
    async fn install(
        &self,
        mut loaded: LoadedDataSet,
        id: ReplId,
        offset: ReplOffset,
    ) -> Result<(), LinkError> {
        let node = &self.node;
        let replication = &self.node.replication;
        let keys = loaded.key_count;
        let parts = std::mem::take(&mut loaded.parts).prepare(&self.worker)?;
        // The data, the position and the epoch change in one barrier action, so no command or
        // snapshot sees the new data at the old offset. Restarting the log also cuts off the AOF,
        // which is then rewritten from the new data.
        let old = node
            .barrier
            .run(|| {
                let had_keys =
                    node.keyspace.total_keys() > 0 || node.persistence.loading.is_data_dropped();
                let old = node.keyspace.replace(&loaded.keyspace);
                // Functions and index definitions are replaced too, so there is always a change.
                self.worker.stats.changes.add(keys.max(1));
                if keys > 0 || had_keys {
                    node.request_save();
                }
                let installed = parts.install(node);
                node.replace_positions(loaded.positions.as_ref(), || {
                    replication.log.restart(id, offset, Some(loaded.stream_db));
                });
                if let Some(Identities { replica: identity, .. }) = self.target.members {
                    let map = node.cluster.slot_map.load();
                    let shard = map.topology().shard_of(identity.node).map(|shard| shard.id);
                    replication.set_shard_epoch(shard.map(|shard| (shard, identity.epoch)));
                }
                if node.persistence.loading.is_data_dropped() {
                    node.persistence.loading.end();
                }
                node.tracking.flush();
                installed.map(|()| old)
            })
            .await;
        // The log already has the master's ID and offset, so a partial resync would leave the
        // indexes missing.
        self.link().needs_full_sync.store(old.is_err(), Ordering::Relaxed);
        let old = old?;
        replication.is_unverified.store(false, Ordering::Relaxed);
        slotward_storage::aof::outdated::note_synced_with_master(node);
        node.housekeeping.lazy_free.drop_later((old, loaded, parts));
        // This node's own replicas hold the data that was just replaced.
        replication.replicas.disconnect_all();
        tracing::info!(keys, "MASTER <-> REPLICA sync: Finished with success");
        Ok(())
    }

    /// Passes the snapshot to the thread that `start` spawns, and returns that thread's result.
    async fn receive<T>(
        &self,
        wire: &mut Wire,
        payload: Payload,
        start: impl FnOnce(Chunks) -> std::io::Result<Outcome<T>>,
    ) -> Result<T, LinkError> {
        let outcome = match wire.stream.plain_socket() {
            Some(socket) => {
                let received = std::mem::take(&mut wire.received);
                let (mut receiver, rest) =
                    RdbReceiver::new(self.node.clone(), socket, payload, received)?;
                let outcome = start(Box::new(move || receiver.next_chunk()))?;
                let Ok(rest) = self.with_keepalive(wire, rest).await? else {
                    return Err(load_error(outcome).await);
                };
                wire.received = rest?;
                outcome
            }
            // With TLS, only the worker can decrypt the stream.
            None => self.decrypt(wire, payload, start).await?,
        };
        Ok(self.with_keepalive(wire, outcome).await?.map_err(|_| LoadError::ThreadExited)??)
    }

    async fn decrypt<T>(
        &self,
        wire: &mut Wire,
        mut payload: Payload,
        start: impl FnOnce(Chunks) -> std::io::Result<Outcome<T>>,
    ) -> Result<Outcome<T>, LinkError> {
        let (chunks, mut received) = mpsc::channel(LOAD_QUEUE_CAPACITY);
        let outcome = start(Box::new(move || received.blocking_recv()))?;
        let mut last_keepalive = Instant::now();
        loop {
            let mut chunk = Vec::new();
            let received = std::mem::take(&mut wire.received);
            let progress = payload.feed(&received, &mut chunk);
            self.link().on_received(payload.received());
            if !chunk.is_empty() && self.with_keepalive(wire, chunks.send(chunk)).await?.is_err() {
                return Err(load_error(outcome).await);
            }
            if let PayloadProgress::Done { rest } = progress {
                wire.received = received[rest..].to_vec();
                return Ok(outcome);
            }
            if last_keepalive.elapsed() > KEEPALIVE_INTERVAL {
                wire.write(KEEPALIVE).await?;
                last_keepalive = Instant::now();
            }
            wire.read().await?;
        }
    }

    /// Awaits a slow operation while sending keepalives to the master. They make it pace its writers,
    /// so without progress, as on a hung disk, there are only enough to avoid its timeout.
    async fn with_keepalive<T>(
        &self,
        wire: &Wire,
        future: impl Future<Output = T>,
    ) -> Result<T, LinkError> {
        // Freeing the old data shows only in the memory use.
        let progress = || {
            (self.node.replication.work_steps.load(Ordering::Relaxed), memory::allocated() >> 20)
        };
        let mut future = pin!(future);
        let mut reported = progress();
        let mut reported_at = Instant::now();
        loop {
            tokio::select! {
                biased;
                result = &mut future => return Ok(result),
                () = tokio::time::sleep(KEEPALIVE_INTERVAL) => {}
            }
            if std::mem::replace(&mut reported, progress()) != reported
                || reported_at.elapsed() >= IDLE_KEEPALIVE_INTERVAL.min(wire.repl_timeout() / 3)
            {
                wire.write(KEEPALIVE).await?;
                reported_at = Instant::now();
            }
        }
    }
}

/// The reason the loader thread stopped early.
async fn load_error<T>(outcome: Outcome<T>) -> LinkError {
    match outcome.await {
        Ok(Ok(_)) => LinkError::TrailingData,
        Ok(Err(error)) => error.into(),
        Err(_) => LoadError::ThreadExited.into(),
    }
}
