//! Full syncs: replicas that request one at about the same time share a snapshot.
//!
//! Replicas that support an EOF marker get the RDB as it is generated; for the others it is spooled
//! to a file first.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_engine::node::Node;
use slotward_engine::state::saves::Progress;
use slotward_rdb::Dialect;
use slotward_replication::{LogReader, Peer, StreamPoint};
use slotward_runtime::clock;
use slotward_runtime::random::{random_bytes, random_id};
use slotward_storage::Storage;
use slotward_storage::snapshot::{PreparedSnapshot, Snapshot};
use slotward_storage::spool::spool_file;
use tokio::sync::{mpsc, oneshot};

use crate::ReplicaSubsystem;
use crate::copy::{CHUNK_BYTES, Outbox, QUEUED_CHUNKS_MAX};
use crate::snapshot_queue::{Chunk, FullSyncs, RdbBody, RdbFile, StartedSnapshot, WaitingReplica};

/// Below this key count a full sync is quick, so the default delay is skipped.
const DELAY_KEYS_MIN: u64 = 1_000_000;
/// The default `repl-diskless-sync-delay`, in seconds.
const DEFAULT_DELAY_S: u64 = 5;
/// Poll interval during the delay.
const DELAY_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl FullSyncs {
    /// Waits for the next snapshot, shared with other waiting replicas.
    ///
    /// # Errors
    /// If the snapshot could not be started.
    pub(crate) async fn join_next(
        &self,
        node: &Arc<Node>,
        peer: &Peer,
    ) -> Result<StartedSnapshot, oneshot::error::RecvError> {
        let (start, started) = oneshot::channel();
        let is_first = {
            let mut waiting = self.waiting.lock();
            // Valkey's format has no idempotency state.
            let dialect = if peer.is_slotward {
                Some(Dialect::Redis)
            } else {
                peer.supports_valkey_rdb.then_some(Dialect::Valkey)
            };
            waiting.push(WaitingReplica {
                supports_eof: peer.supports_eof,
                dialect,
                start_tx: start,
            });
            waiting.len() == 1
        };
        if is_first {
            let task_node = node.clone();
            node.spawn_on_applier(move |_| start_shared_snapshot(task_node));
        }
        started.await
    }
}

/// Cancels the snapshots that are being made for replicas.
pub(crate) fn stop_all(node: &Node) {
    node.subsystem::<Storage>()
        .replica_snapshots
        .lock()
        .iter()
        .for_each(|progress| progress.stop());
}

/// Whether more replicas may join before the snapshot begins (`repl-diskless-sync-delay`).
fn should_delay(node: &Node, keys: u64, waited: Duration) -> bool {
    let live = node.live.load();
    let settings = &live.settings;
    let delay = settings.repl_diskless_sync_delay;
    let replicas_max = settings.repl_diskless_sync_max_replicas as usize;
    let waiting = node.subsystem::<ReplicaSubsystem>().full_syncs.waiting_count();
    let is_full = replicas_max > 0 && waiting >= replicas_max;
    // A second snapshot is cheap, so by default only a large data set is worth the delay.
    let delay_applies = delay != DEFAULT_DELAY_S || keys > DELAY_KEYS_MIN;
    settings.repl_diskless_sync
        && waiting > 0
        && !is_full
        && !node.subsystem::<ReplicaSubsystem>().full_syncs.needs_spool()
        && delay_applies
        && waited < Duration::from_secs(delay)
}

/// Waits for more replicas to join, then starts one snapshot per dialect.
async fn start_shared_snapshot(node: Arc<Node>) {
    let keys = node.keyspace.total_keys();
    let started_at = Instant::now();
    while should_delay(&node, keys, started_at.elapsed()) {
        tokio::time::sleep(DELAY_POLL_INTERVAL).await;
    }
    let mut waiting =
        std::mem::take(&mut *node.subsystem::<ReplicaSubsystem>().full_syncs.waiting.lock());
    waiting.retain(|waiting| !waiting.start_tx.is_closed());
    while let Some(dialect) = waiting.first().map(|first| first.dialect) {
        start_snapshot(
            node.clone(),
            waiting.extract_if(.., |other| other.dialect == dialect).collect(),
        )
        .await;
    }
}

async fn start_snapshot(node: Arc<Node>, waiting: Vec<WaitingReplica>) {
    let count = waiting.len();
    let progress = Arc::<Progress>::default();
    node.subsystem::<Storage>().replica_snapshots.lock().push(progress.clone());
    let mut prepared = PreparedSnapshot::new(&node, progress.clone());
    if let Some(dialect) = waiting[0].dialect {
        prepared.set_dialect(dialect);
    }
    let new_id = random_id();
    let replication = &node.replication;
    // The readers attach in the barrier action that starts the snapshot, so each write reaches a
    // replica exactly once: in the snapshot, or in the stream after it.
    let (readers, snapshot) = node
        .barrier
        .run(|| {
            let is_master = !replication.is_following();
            if is_master {
                replication.log.activate(new_id);
                replication.is_propagating.store(true, std::sync::atomic::Ordering::SeqCst);
            }
            let readers: Vec<(LogReader, StreamPoint)> =
                (0..count).map(|_| replication.log.attach_at_end(is_master)).collect();
            let (_, point) = readers[0];
            let snapshot = prepared.begin(Some(point));
            (readers, snapshot)
        })
        .await;
    let mut sinks = ReplicaSinks::default();
    for (waiting, (reader, point)) in waiting.into_iter().zip(readers) {
        let body = sinks.open(waiting.supports_eof);
        // A disconnected replica is detected when its chunk channel closes.
        let progress = progress.clone();
        let _sent = waiting.start_tx.send(StartedSnapshot { point, reader, body, progress });
    }
    let thread = std::thread::Builder::new().name("snapshot".into());
    let running = RunningSnapshot { node: node.clone(), progress };
    if let Err(error) = thread.spawn(move || run(&running, snapshot, sinks)) {
        tracing::error!("cannot start the snapshot thread: {error}");
    }
}

/// Keeps a snapshot registered as running until dropped.
struct RunningSnapshot {
    node: Arc<Node>,
    progress: Arc<Progress>,
}

impl Drop for RunningSnapshot {
    fn drop(&mut self) {
        let mut running = self.node.subsystem::<Storage>().replica_snapshots.lock();
        running.retain(|progress| !Arc::ptr_eq(progress, &self.progress));
    }
}

/// The destinations of the RDB chunks.
#[derive(Default)]
struct ReplicaSinks {
    streams: Vec<mpsc::Sender<Chunk>>,
    spools: Vec<oneshot::Sender<RdbFile>>,
    /// Number of replicas still connected at the end.
    served_count: usize,
}

impl ReplicaSinks {
    fn open(&mut self, supports_eof: bool) -> RdbBody {
        if supports_eof {
            let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);
            self.streams.push(sender);
            RdbBody::Streamed { mark: new_eof_mark(), chunks }
        } else {
            let (sender, spooled) = oneshot::channel();
            self.spools.push(sender);
            RdbBody::Spooled(spooled)
        }
    }
}

/// A random 40-character EOF marker, with a negligible chance of occurring in the data.
pub(super) fn new_eof_mark() -> [u8; 40] {
    let mut mark = [0; 40];
    hex::encode_to_slice(random_bytes::<20>(), &mut mark).expect("two digits for each byte");
    mark
}

/// Generates the snapshot on this thread, for all waiting replicas.
fn run(running: &RunningSnapshot, snapshot: Snapshot, mut sinks: ReplicaSinks) {
    let started_at = clock::boot_now();
    let outcome = sinks.serve(&running.node, snapshot);
    let took_ms = clock::boot_now().since(started_at).0;
    match outcome {
        Ok(bytes) => {
            let replicas = sinks.served_count;
            tracing::info!(bytes, replicas, took_ms, "a snapshot for replicas is complete");
        }
        Err(error) => {
            tracing::warn!("a snapshot for replicas failed: {error}");
            for stream in sinks.streams.drain(..) {
                // Ignore replicas that have disconnected.
                let _sent = stream.blocking_send(Err(error.to_string()));
            }
            for spool in sinks.spools.drain(..) {
                let _sent = spool.send(Err(error.to_string()));
            }
        }
    }
}

impl ReplicaSinks {
    fn serve(&mut self, node: &Arc<Node>, snapshot: Snapshot) -> io::Result<u64> {
        let dir = node.live.load().settings.dir.clone();
        let file = if self.spools.is_empty() { None } else { Some(spool_file(&dir)?) };
        let mut outbox = Outbox::new(node, self.streams.clone(), |chunk| Ok(Arc::new(chunk)));
        let bytes = snapshot.encode(|chunk| {
            if let Some(file) = &file {
                file.append(&chunk)?;
            }
            // One step of the scan can yield megabytes, and the queues count chunks, not bytes.
            if chunk.len() > 2 * CHUNK_BYTES {
                chunk.chunks(CHUNK_BYTES).try_for_each(|part| outbox.push(part.to_vec()))?;
            } else {
                outbox.push(chunk)?;
            }
            self.spools.retain(|spool| !spool.is_closed());
            if outbox.receivers().is_empty() && self.spools.is_empty() {
                return Err(io::Error::other("no replica is left"));
            }
            Ok(())
        })?;
        self.served_count = outbox.receivers().len() + self.spools.len();
        if let Some(file) = file {
            let file = Arc::new(file);
            for spool in self.spools.drain(..) {
                let _sent = spool.send(Ok((file.clone(), bytes)));
            }
        }
        outbox.finish()?;
        Ok(bytes)
    }
}
