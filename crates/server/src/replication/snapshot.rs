//! Full synchronisations: one snapshot for all replicas that ask for one at about the same time.
//!
//! Replicas that can take a data set of unknown length get it as it is made; for the others it is
//! written to a file first. What the former are too slow for goes through a file, too, before it fills
//! the memory.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_keyspace::DbIndex;
use slotward_rdb::Dialect;
use slotward_replication::{LogReader, Peer, StreamPoint};
use tokio::sync::{mpsc, oneshot};

use crate::node::Node;
use crate::persistence::snapshot::{Prepared, Pressure, Progress, Snapshot};
use crate::platform::clock;
use crate::platform::random::{random_bytes, random_id};
use crate::platform::threads::stand_back;

/// Chunks that a slow replica may be behind the walk; then the walk waits for it.
const CHUNKS_AHEAD: usize = 8;
/// Between two looks whether the slowest replica takes more.
const PAUSE: Duration = Duration::from_millis(1);
/// How much of what went through a file is sent at a time.
const SPILLED_CHUNK_BYTES: usize = 256 << 10;
/// Below this many keys a data set is quickly sent: nobody waits for other replicas.
const KEYS_WORTH_WAITING: u64 = 1_000_000;
/// The delay, in seconds, of settings that say nothing about it.
const DELAY_BY_ITSELF: u64 = 5;
/// Between two looks whether it is time to begin.
const LOOK_PAUSE: Duration = Duration::from_millis(10);

/// One piece of the data set, or why there will be no more.
pub(super) type Chunk = Result<Arc<Vec<u8>>, String>;
/// The whole data set in a file, and its length.
type Spool = Result<(Arc<File>, u64), String>;

/// How a replica gets its data set.
pub(crate) enum Body {
    /// As it is made; the mark tells its end.
    Marked {
        /// Forty random characters.
        mark: [u8; 40],
        /// The pieces.
        chunks: mpsc::Receiver<Chunk>,
    },
    /// In a file, once that is complete.
    Spooled(oneshot::Receiver<Spool>),
}

/// A snapshot that has begun.
pub(crate) struct Started {
    /// Where it stands in the stream.
    pub(crate) point: StreamPoint,
    /// Reads the stream from there.
    pub(crate) reader: LogReader,
    /// The data set.
    pub(crate) body: Body,
}

struct Waiting {
    takes_mark: bool,
    reads_valkey: bool,
    start: oneshot::Sender<Started>,
}

/// Replicas that wait for the next snapshot.
#[derive(Default)]
pub(crate) struct FullSyncs {
    waiting: Mutex<Vec<Waiting>>,
    /// Snapshots for replicas that are being made.
    running: Mutex<Vec<Arc<Progress>>>,
}

impl FullSyncs {
    /// Waits for a snapshot with whoever else does.
    ///
    /// # Errors
    /// When it could not be begun.
    pub(crate) async fn join(
        &self,
        node: &Arc<Node>,
        peer: &Peer,
    ) -> Result<Started, oneshot::error::RecvError> {
        let (start, started) = oneshot::channel();
        let is_first = {
            let mut waiting = self.waiting.lock();
            let Peer { takes_mark, reads_valkey, .. } = *peer;
            waiting.push(Waiting { takes_mark, reads_valkey, start });
            waiting.len() == 1
        };
        if is_first {
            let shared = node.clone();
            node.spawn_on_applier(move |_| begin_together(shared));
        }
        started.await
    }

    /// Whether a snapshot for replicas is being made.
    pub(crate) fn is_running(&self) -> bool {
        !self.running.lock().is_empty()
    }

    /// Nobody wants what is being made any more.
    pub(super) fn stop(&self) {
        self.running.lock().iter().for_each(|progress| progress.stop());
    }

    /// Whether somebody waits who gets the data set in a file. As in Redis, that is begun at once: old tools do not
    /// expect to be kept waiting for the first line.
    fn has_hurry(&self) -> bool {
        self.waiting.lock().iter().any(|waiting| !waiting.takes_mark)
    }

    /// How many wait for the next one and are still there.
    fn waiting_count(&self) -> usize {
        self.waiting.lock().iter().filter(|waiting| !waiting.start.is_closed()).count()
    }
}

/// Whether more replicas may join before the snapshot begins (`repl-diskless-sync-delay`).
fn is_to_wait(node: &Node, keys: u64, waited: Duration) -> bool {
    let live = node.live.load();
    let settings = &live.settings;
    let (delay, most) =
        (settings.repl_diskless_sync_delay, settings.repl_diskless_sync_max_replicas as usize);
    let waiting = node.replication.full_syncs.waiting_count();
    let is_full = most > 0 && waiting >= most;
    // Another snapshot costs little: by itself only a large data set is worth a delay.
    let is_worth_it = delay != DELAY_BY_ITSELF || keys > KEYS_WORTH_WAITING;
    settings.repl_diskless_sync
        && waiting > 0
        && !is_full
        && !node.replication.full_syncs.has_hurry()
        && is_worth_it
        && waited < Duration::from_secs(delay)
}

/// Gives others time to join, then begins the snapshot for all of them.
async fn begin_together(node: Arc<Node>) {
    let keys: u64 =
        (0..node.keyspace.databases()).map(|db| node.keyspace.dbsize(DbIndex(db))).sum();
    let begun = Instant::now();
    while is_to_wait(&node, keys, begun.elapsed()) {
        tokio::time::sleep(LOOK_PAUSE).await;
    }
    let mut waiting = std::mem::take(&mut *node.replication.full_syncs.waiting.lock());
    waiting.retain(|waiting| !waiting.start.is_closed());
    let count = waiting.len();
    if count == 0 {
        return;
    }
    let progress = Arc::<Progress>::default();
    node.replication.full_syncs.running.lock().push(progress.clone());
    let mut prepared = Prepared::new(&node, progress.clone());
    if waiting.iter().all(|waiting| waiting.reads_valkey) {
        prepared.set_dialect(Dialect::Valkey);
    }
    let new_id = random_id();
    let replication = &node.replication;
    let (readers, snapshot) = node
        .barrier
        .run(|| {
            let is_master = !replication.is_following();
            if is_master {
                replication.log.activate(new_id);
                replication.wanted.store(true, std::sync::atomic::Ordering::SeqCst);
            }
            let readers: Vec<(LogReader, StreamPoint)> =
                (0..count).map(|_| replication.log.attach_at_end(is_master)).collect();
            let snapshot = prepared.begin(Some(readers[0].1));
            (readers, snapshot)
        })
        .await;
    let mut outlets = Outlets::default();
    for (waiting, (reader, point)) in waiting.into_iter().zip(readers) {
        let body = outlets.open(waiting.takes_mark);
        // One that has gone meanwhile is found out when nobody takes its chunks.
        let _gone = waiting.start.send(Started { point, reader, body });
    }
    let thread = std::thread::Builder::new().name("snapshot".into());
    let running = Running { node: node.clone(), progress };
    if let Err(error) = thread.spawn(move || run(&running, snapshot, outlets)) {
        tracing::error!("cannot start the thread of a snapshot: {error}");
    }
}

/// A snapshot that is being made, until this is dropped.
struct Running {
    node: Arc<Node>,
    progress: Arc<Progress>,
}

impl Drop for Running {
    fn drop(&mut self) {
        let mut running = self.node.replication.full_syncs.running.lock();
        running.retain(|progress| !Arc::ptr_eq(progress, &self.progress));
    }
}

/// Where the chunks go.
#[derive(Default)]
struct Outlets {
    streams: Vec<mpsc::Sender<Chunk>>,
    spools: Vec<oneshot::Sender<Spool>>,
    /// What replicas were too slow for.
    spill: Option<File>,
    /// How many were there to the end.
    served: usize,
}

impl Outlets {
    fn open(&mut self, takes_mark: bool) -> Body {
        if takes_mark {
            let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
            self.streams.push(sender);
            Body::Marked { mark: new_mark(), chunks }
        } else {
            let (sender, spooled) = oneshot::channel();
            self.spools.push(sender);
            Body::Spooled(spooled)
        }
    }

    fn is_empty(&self) -> bool {
        self.streams.is_empty() && self.spools.is_empty()
    }
}

/// Forty characters that occur in no data set, short of a miracle.
pub(super) fn new_mark() -> [u8; 40] {
    let mut mark = [0; 40];
    for (pair, byte) in mark.chunks_exact_mut(2).zip(random_bytes::<20>()) {
        pair.copy_from_slice(format!("{byte:02x}").as_bytes());
    }
    mark
}

/// Walks to the end on this thread, for all who wait.
fn run(running: &Running, snapshot: Snapshot, mut outlets: Outlets) {
    stand_back();
    let begun = clock::boot_now();
    let outcome = outlets.serve(&running.node, snapshot);
    let took = clock::boot_now().since(begun).0;
    match outcome {
        Ok(bytes) => {
            let (replicas, took_ms) = (outlets.served, took);
            tracing::info!(bytes, replicas, took_ms, "a snapshot for replicas is complete");
        }
        Err(error) => {
            tracing::warn!("a snapshot for replicas failed: {error}");
            for stream in outlets.streams.drain(..) {
                // A replica that has gone needs no reason.
                let _gone = stream.blocking_send(Err(error.to_string()));
            }
            for spool in outlets.spools.drain(..) {
                let _gone = spool.send(Err(error.to_string()));
            }
        }
    }
}

impl Outlets {
    fn serve(&mut self, node: &Node, snapshot: Snapshot) -> io::Result<u64> {
        let dir = node.live.load().settings.dir.clone();
        let mut file = if self.spools.is_empty() { None } else { Some(spool_file(&dir)?) };
        let bytes = snapshot.walk(|chunk| {
            if let Some(file) = &mut file {
                file.write_all(&chunk)?;
            }
            self.spools.retain(|spool| !spool.is_closed());
            self.stream(chunk, &node.pressure, &dir)
        })?;
        self.served = self.streams.len() + self.spools.len();
        if let Some(file) = file {
            let file = Arc::new(file);
            for spool in self.spools.drain(..) {
                let _gone = spool.send(Ok((file.clone(), bytes)));
            }
        }
        self.stream_spilled()?;
        Ok(bytes)
    }

    /// Hands a chunk to the replicas that take them as they come, at the pace of the slowest, as long as
    /// that keeps little in memory.
    fn stream(&mut self, chunk: Vec<u8>, pressure: &Pressure, dir: &str) -> io::Result<()> {
        while self.spill.is_none() && self.streams.iter().any(|stream| stream.capacity() == 0) {
            self.streams.retain(|stream| !stream.is_closed());
            if pressure.is_rising() {
                tracing::info!("replicas are slow: the rest of their data set goes through a file");
                self.spill = Some(spool_file(dir)?);
            } else {
                std::thread::sleep(PAUSE);
            }
        }
        match &mut self.spill {
            Some(spill) => spill.write_all(&chunk)?,
            None => self.send(chunk),
        }
        self.streams.retain(|stream| !stream.is_closed());
        if self.is_empty() { Err(io::Error::other("no replica is left")) } else { Ok(()) }
    }

    fn send(&mut self, chunk: Vec<u8>) {
        let chunk = Arc::new(chunk);
        self.streams.retain(|stream| stream.blocking_send(Ok(chunk.clone())).is_ok());
    }

    /// Hands on what went through a file.
    fn stream_spilled(&mut self) -> io::Result<()> {
        let Some(mut spill) = self.spill.take() else { return Ok(()) };
        spill.seek(SeekFrom::Start(0))?;
        while !self.streams.is_empty() {
            let mut chunk = Vec::with_capacity(SPILLED_CHUNK_BYTES);
            (&spill).take(SPILLED_CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
            if chunk.is_empty() {
                break;
            }
            self.send(chunk);
        }
        Ok(())
    }
}

/// A file that has no name any more: it is gone when the last replica has it.
fn spool_file(dir: &str) -> io::Result<File> {
    let suffix: String = new_mark()[..16].iter().map(|byte| char::from(*byte)).collect();
    let path = std::path::Path::new(dir).join(format!("temp-sync-{suffix}.rdb"));
    let file = File::options().read(true).write(true).create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}
