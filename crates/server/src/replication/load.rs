//! Loads a master's RDB into a new keyspace, on dedicated threads.

use std::io::{self, Read};
use std::sync::Arc;

use slotward_keyspace::Keyspace;
use tokio::sync::oneshot;

use crate::node::live::Live;
use crate::persistence::load::{self, About, Counts, Due, LoadError};
use crate::platform::threads::stand_far_back;
use crate::search::stored::StoredSearch;

/// Number of loader threads. Few, because the old data is still being served.
const THREADS: usize = 2;

/// A loaded data set.
pub(crate) struct Loaded {
    /// The data.
    pub(crate) keyspace: Keyspace,
    /// The stream's selected database at the snapshot's offset.
    pub(crate) stream_db: u16,
    /// The number of keys.
    pub(crate) keys: u64,
    /// Source code of the function libraries.
    pub(crate) functions: Vec<Vec<u8>>,
    /// Scripts that an old master may call by their digests.
    pub(crate) scripts: Vec<Vec<u8>>,
    /// Search index definitions.
    pub(crate) search: StoredSearch,
}

/// Receives the result of a load.
pub(crate) type LoadReceiver = oneshot::Receiver<Result<Loaded, LoadError>>;

/// Starts the loader thread. `next` returns the RDB chunk by chunk, and `None` at the end.
pub(crate) fn start(
    into: Keyspace,
    live: Arc<Live>,
    next: impl FnMut() -> Option<Vec<u8>> + Send + 'static,
) -> io::Result<LoadReceiver> {
    let (tell, outcome) = oneshot::channel();
    std::thread::Builder::new().name("load".into()).spawn(move || {
        // Helper threads inherit the low priority. A master on the same machine may be serving
        // clients.
        stand_far_back();
        let source = Pieces { next, piece: Vec::new(), at: 0 };
        // The receiver is gone if the replication target changed.
        let _unwanted = tell.send(load(into, &live, source));
    })?;
    Ok(outcome)
}

/// Adapts received chunks to `Read`.
struct Pieces<N> {
    next: N,
    piece: Vec<u8>,
    at: usize,
}

impl<N: FnMut() -> Option<Vec<u8>>> Read for Pieces<N> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.at == self.piece.len() {
            match (self.next)() {
                Some(piece) => (self.piece, self.at) = (piece, 0),
                None => return Ok(0),
            }
        }
        let len = buffer.len().min(self.piece.len() - self.at);
        buffer[..len].copy_from_slice(&self.piece[self.at..self.at + len]);
        self.at += len;
        Ok(len)
    }
}

fn load(keyspace: Keyspace, live: &Live, source: impl Read) -> Result<Loaded, LoadError> {
    let counts = Counts::default();
    // Only the master deletes expired keys.
    let how = (Due::Keep, THREADS);
    let (about, _, _) = load::load(source, (&keyspace, live), how, &counts)?;
    let stream_db = about.more.get("repl-stream-db").and_then(|db| db.parse().ok()).unwrap_or(0);
    let keys = counts.keys.into_inner();
    let About { functions, scripts, search, .. } = about;
    Ok(Loaded { keyspace, stream_db, keys, functions, scripts, search })
}
