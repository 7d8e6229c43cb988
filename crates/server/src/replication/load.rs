//! Loading a data set that a master sends: on threads of its own, into a keyspace of its own.

use std::io::{self, Read};
use std::sync::Arc;

use slotward_keyspace::Keyspace;
use tokio::sync::oneshot;

use crate::node::live::Live;
use crate::persistence::load::{self, About, Counts, Due, LoadError};
use crate::platform::threads::stand_far_back;
use crate::search::stored::StoredSearch;

/// Threads that load. The old copy is served meanwhile: not all cores.
const THREADS: usize = 2;

/// A data set, loaded.
pub(crate) struct Loaded {
    /// The data.
    pub(crate) keyspace: Keyspace,
    /// The database that the stream is in where the data set stands.
    pub(crate) stream_db: u16,
    /// How many keys it has.
    pub(crate) keys: u64,
    /// The texts of its libraries of functions.
    pub(crate) functions: Vec<Vec<u8>>,
    /// Scripts that an old master may call by their digests.
    pub(crate) scripts: Vec<Vec<u8>>,
    /// Definitions of indexes.
    pub(crate) search: StoredSearch,
}

/// What becomes of a loading under way.
pub(crate) type LoadReceiver = oneshot::Receiver<Result<Loaded, LoadError>>;

/// Starts the thread. `next` gives the data set piece by piece; none if there will be no more.
pub(crate) fn start(
    into: Keyspace,
    live: Arc<Live>,
    next: impl FnMut() -> Option<Vec<u8>> + Send + 'static,
) -> io::Result<LoadReceiver> {
    let (tell, outcome) = oneshot::channel();
    std::thread::Builder::new().name("load".into()).spawn(move || {
        // So do the threads that it starts. A master on the same machine has clients, too.
        stand_far_back();
        let source = Pieces { next, piece: Vec::new(), at: 0 };
        // Nobody waits any more if another order came.
        let _unwanted = tell.send(load(into, &live, source));
    })?;
    Ok(outcome)
}

/// What was received, as a reader wants it.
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
    // A key whose time has come is its master's to remove.
    let how = (Due::Keep, THREADS);
    let (about, _, _) = load::load(source, (&keyspace, live), how, &counts)?;
    let stream_db = about.more.get("repl-stream-db").and_then(|db| db.parse().ok()).unwrap_or(0);
    let keys = counts.keys.into_inner();
    let About { functions, scripts, search, .. } = about;
    Ok(Loaded { keyspace, stream_db, keys, functions, scripts, search })
}
