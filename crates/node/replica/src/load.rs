//! Loads a master's RDB into a new keyspace, directly or through a file, on dedicated threads.

use std::io::{self, Read};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};

use slotward_encryption::SpoolFile;
use slotward_engine::node::Node;
use slotward_engine::node::capacity::CapacityError;
use slotward_engine::node::live::LiveSettings;
use slotward_engine::state::loading::{CurrentLoad, LoadProgress};
use slotward_engine::state::regions::POSITIONS_AUX;
use slotward_keyspace::{Detached, Keyspace};
use slotward_runtime::memory;
use slotward_runtime::threads::{allow_preemption, cores};
use slotward_storage::load::{self, ExpiredKeyPolicy, LoadError, RdbMetadata, STREAM_DB_AUX};
use slotward_storage::parts::LoadedParts;
use slotward_storage::spool::spool_file;
use tokio::sync::oneshot;

/// Values up to this size are checked even on a node that is above its limit.
const CHECKED_VALUE_BYTES_MIN: u64 = 16 << 20;
const FILE_CHUNK_BYTES: usize = 256 << 10;

/// A loaded data set.
pub(crate) struct LoadedDataSet {
    /// Separate from the node's keyspace until the two are swapped.
    pub(crate) keyspace: Keyspace,
    /// The stream's selected database at the snapshot's offset.
    pub(crate) stream_db: u16,
    /// The number of keys.
    pub(crate) key_count: u64,
    /// Functions, index definitions and the like.
    pub(crate) parts: LoadedParts,
    /// The slots' positions, if there is a second region.
    pub(crate) positions: Option<String>,
}

/// Receives the result of a loader thread.
pub(super) type Outcome<T> = oneshot::Receiver<Result<T, LoadError>>;
/// Returns the RDB chunk by chunk, and `None` at the end.
pub(super) type Chunks = Box<dyn FnMut() -> Option<Vec<u8>> + Send>;

/// A whole RDB in a temporary file.
pub(super) struct SpooledRdb {
    file: SpoolFile,
    /// The parts, as far as the check has read them.
    pub(super) parts: LoadedParts,
}

/// Asks the link to take the old data out of the keyspace.
pub(super) struct DropRequest {
    pub(super) current: Arc<CurrentLoad>,
    pub(super) old_data: mpsc::SyncSender<Detached>,
}

/// Gives a load the memory of the old data.
pub(super) struct OldDataDropper {
    /// The memory use above which that is needed.
    pub(super) ceiling: u64,
    pub(super) drop_requests: oneshot::Sender<DropRequest>,
}

impl OldDataDropper {
    /// Blocks until the old data are freed. Returns `None` if the link has ended instead.
    fn drop_old_data(self, current: Arc<CurrentLoad>) -> Option<()> {
        let (old_data, dropped) = mpsc::sync_channel(1);
        self.drop_requests.send(DropRequest { current, old_data }).ok()?;
        drop(dropped.recv().ok()?);
        // The pages belong to other threads' arenas, so the load could not reuse them.
        memory::purge_all();
        Some(())
    }
}

/// The number of loader threads: half of the cores, because the old data may still be served. Each
/// has buffers, so a small node gets fewer.
fn threads(live: &LiveSettings) -> usize {
    const MAXMEMORY_PER_THREAD: u64 = 64 << 20;
    let by_memory = match live.maxmemory {
        0 => usize::MAX,
        maxmemory => (maxmemory / MAXMEMORY_PER_THREAD) as usize,
    };
    (cores() / 2).min(by_memory).clamp(2, 8)
}

/// Starts a thread that loads the RDB into a new keyspace.
pub(super) fn start(
    node: Arc<Node>,
    mut chunks: Chunks,
    current: Arc<CurrentLoad>,
    mut dropper: Option<OldDataDropper>,
) -> io::Result<Outcome<LoadedDataSet>> {
    let keyspace = node.keyspace.new_staging();
    let live = node.live.load_full();
    spawn(move |is_cancelled| {
        let mut overflow: Option<CapacityError> = None;
        let next = || {
            let is_needed = |it: &mut OldDataDropper| {
                memory::allocated() > it.ceiling || node.is_storage_full()
            };
            if let Some(dropper) = dropper.take_if(is_needed) {
                dropper.drop_old_data(current.clone())?;
            }
            node.replication.work_steps.fetch_add(1, Ordering::Relaxed);
            overflow = overflow.or(node.check_overflow().err());
            if overflow.is_some() || is_cancelled() { None } else { chunks() }
        };
        load(keyspace, &live, ChunkReader::new(next), &current.progress)
            .map_err(|error| overflow.map_or(error, Into::into))
    })
}

/// Starts a thread that writes the RDB to a temporary file. It also decodes every value, so that a
/// snapshot that this node must refuse does not cost it its data. The check ends at a value that does
/// not fit beside those data.
pub(super) fn start_spooling(
    node: Arc<Node>,
    mut chunks: Chunks,
) -> io::Result<Outcome<SpooledRdb>> {
    let live = node.live.load_full();
    spawn(move |_| {
        let file = spool_file(&live.settings.dir).map_err(LoadError::Spool)?;
        let mut write_error = None;
        let mut spool_chunk = || {
            let chunk = chunks().filter(|_| write_error.is_none())?;
            file.append(&chunk).map_err(|error| write_error = Some(error)).ok()?;
            node.replication.work_steps.fetch_add(1, Ordering::Relaxed);
            Some(chunk)
        };
        let ceiling = load::swap_ceiling(&live).max(memory::allocated() + CHECKED_VALUE_BYTES_MIN);
        let mut is_too_large = false;
        let next = || {
            is_too_large |= memory::allocated() > ceiling;
            if is_too_large { None } else { spool_chunk() }
        };
        let mut checked = load::check(ChunkReader::new(next), node.keyspace, &live, threads(&live));
        if is_too_large {
            memory::purge_all();
            while spool_chunk().is_some() {}
            checked = Ok(RdbMetadata::default());
        }
        if let Some(error) = write_error {
            return Err(LoadError::Spool(error));
        }
        Ok(SpooledRdb { file, parts: checked?.parts })
    })
}

/// Like [`start`], for an RDB in a file.
pub(super) fn start_from_file(
    node: Arc<Node>,
    spooled: SpooledRdb,
    dropper: Option<OldDataDropper>,
) -> io::Result<Outcome<LoadedDataSet>> {
    let mut file = spooled.file.reader()?;
    let current = CurrentLoad::new(file.len()?);
    let next = move || {
        let mut chunk = vec![0; FILE_CHUNK_BYTES];
        let read = file.read(&mut chunk).inspect_err(|error| {
            tracing::error!("cannot read the full sync's temporary file: {error}");
        });
        chunk.truncate(read.ok().filter(|read| *read > 0)?);
        Some(chunk)
    };
    start(node, Box::new(next), current, dropper)
}

/// Runs `work` on a loader thread. Its argument tells whether the result is no longer wanted.
fn spawn<T: Send + 'static>(
    work: impl FnOnce(&dyn Fn() -> bool) -> Result<T, LoadError> + Send + 'static,
) -> io::Result<Outcome<T>> {
    let (result_tx, outcome) = oneshot::channel();
    std::thread::Builder::new().name("load".into()).spawn(move || {
        allow_preemption();
        let outcome = work(&|| result_tx.is_closed());
        // The receiver is gone if the replication target changed.
        let _sent = result_tx.send(outcome);
    })?;
    Ok(outcome)
}

/// Adapts received chunks to `Read`.
struct ChunkReader<N> {
    next: N,
    chunk: Vec<u8>,
    position: usize,
}

impl<N> ChunkReader<N> {
    fn new(next: N) -> Self {
        ChunkReader { next, chunk: Vec::new(), position: 0 }
    }
}

impl<N: FnMut() -> Option<Vec<u8>>> Read for ChunkReader<N> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.position == self.chunk.len() {
            match (self.next)() {
                Some(chunk) => {
                    self.chunk = chunk;
                    self.position = 0;
                }
                None => return Ok(0),
            }
        }
        let len = buffer.len().min(self.chunk.len() - self.position);
        buffer[..len].copy_from_slice(&self.chunk[self.position..self.position + len]);
        self.position += len;
        Ok(len)
    }
}

fn load(
    keyspace: Keyspace,
    live: &LiveSettings,
    source: impl Read,
    progress: &LoadProgress,
) -> Result<LoadedDataSet, LoadError> {
    // Only the master deletes expired keys.
    let expired_policy = ExpiredKeyPolicy::Keep;
    let (metadata, _, _) =
        load::load(source, &keyspace, live, expired_policy, threads(live), progress)?;
    let stream_db = metadata.aux.get(STREAM_DB_AUX).and_then(|db| db.parse().ok()).unwrap_or(0);
    let keys = progress.keys.load(Ordering::Relaxed);
    let positions = metadata.aux.get(POSITIONS_AUX).cloned();
    Ok(LoadedDataSet { keyspace, stream_db, key_count: keys, parts: metadata.parts, positions })
}
