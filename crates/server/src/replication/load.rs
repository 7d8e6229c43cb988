//! Loads a master's RDB into a new keyspace, on dedicated threads.

use std::io::{self, Read};
use std::sync::Arc;

use slotward_keyspace::Keyspace;
use slotward_search::StoredSearch;
use tokio::sync::oneshot;

use crate::node::Node;
use crate::node::live::LiveSettings;
use crate::persistence::load::{
    self, ExpiredKeyPolicy, LoadError, LoadProgress, RdbMetadata, STREAM_DB_AUX,
};
use crate::platform::threads::allow_preemption;
use crate::services::regions::POSITIONS_AUX;

/// Number of loader threads. Few, because the old data is still being served.
const THREADS: usize = 2;

/// A loaded data set.
pub(crate) struct LoadedDataSet {
    /// Separate from the node's keyspace until the two are swapped.
    pub(crate) keyspace: Keyspace,
    /// The stream's selected database at the snapshot's offset.
    pub(crate) stream_db: u16,
    /// The number of keys.
    pub(crate) key_count: u64,
    /// Source code of the function libraries.
    pub(crate) functions: Vec<Vec<u8>>,
    /// Scripts that an old Redis master may call with `EVALSHA`.
    pub(crate) scripts: Vec<Vec<u8>>,
    /// Search index definitions.
    pub(crate) search: StoredSearch,
    /// The slots' positions, if there is a second region.
    pub(crate) positions: Option<String>,
    /// The metadata of an active region.
    pub(crate) active: Option<slotward_crdt::Metadata>,
}

/// Receives the result of a load.
pub(crate) type LoadReceiver = oneshot::Receiver<Result<LoadedDataSet, LoadError>>;

/// Starts the loader thread. `next` returns the RDB chunk by chunk, and `None` at the end.
pub(crate) fn start(
    node: Arc<Node>,
    mut next: impl FnMut() -> Option<Vec<u8>> + Send + 'static,
) -> io::Result<LoadReceiver> {
    let keyspace = node.keyspace.new_staging();
    let live = node.live.load_full();
    let (result_tx, outcome) = oneshot::channel();
    std::thread::Builder::new().name("load".into()).spawn(move || {
        // The shard has one copy fewer until the load ends, so it keeps its normal priority.
        allow_preemption();
        let mut is_overflowing = false;
        let next = || {
            is_overflowing |= node.is_tier_overflowing();
            if is_overflowing { None } else { next() }
        };
        let source = ChunkReader { next, chunk: Vec::new(), position: 0 };
        let outcome = load(keyspace, &live, source)
            .map_err(|error| if is_overflowing { LoadError::TierFull } else { error });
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
) -> Result<LoadedDataSet, LoadError> {
    let progress = LoadProgress::default();
    // Only the master deletes expired keys.
    let expired_policy = ExpiredKeyPolicy::Keep;
    let (metadata, _, _) = load::load(source, &keyspace, live, expired_policy, THREADS, &progress)?;
    let stream_db = metadata.aux.get(STREAM_DB_AUX).and_then(|db| db.parse().ok()).unwrap_or(0);
    let keys = progress.keys.into_inner();
    let positions = metadata.aux.get(POSITIONS_AUX).cloned();
    let RdbMetadata { functions, scripts, search, active, .. } = metadata;
    Ok(LoadedDataSet {
        keyspace,
        stream_db,
        key_count: keys,
        functions,
        scripts,
        search,
        positions,
        active,
    })
}
