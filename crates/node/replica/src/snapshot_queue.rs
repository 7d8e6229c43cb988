//! The replicas that wait for a snapshot.

use std::sync::Arc;

use parking_lot::Mutex;
use slotward_encryption::SpoolFile;
use slotward_engine::state::saves::Progress;
use slotward_rdb::Dialect;
use slotward_replication::{LogReader, StreamPoint};
use tokio::sync::{mpsc, oneshot};

/// An RDB chunk, or the error that ended the snapshot.
pub(crate) type Chunk = Result<Arc<Vec<u8>>, String>;

/// The whole data set in a file, and its length.
pub(crate) type RdbFile = Result<(Arc<SpoolFile>, u64), String>;

/// The transfer mode of a replica's RDB.
pub(crate) enum RdbBody {
    /// Streamed as it is generated, and terminated by a marker.
    Streamed {
        /// The random EOF marker.
        mark: [u8; 40],
        /// The RDB chunks.
        chunks: mpsc::Receiver<Chunk>,
    },
    /// Spooled to a file, and sent once complete.
    Spooled(oneshot::Receiver<RdbFile>),
}

/// A snapshot that has begun.
pub(crate) struct StartedSnapshot {
    /// The snapshot's position in the stream.
    pub(crate) point: StreamPoint,
    /// Reads the log from that position.
    pub(crate) reader: LogReader,
    /// The data set.
    pub(crate) body: RdbBody,
    pub(crate) progress: Arc<Progress>,
}

pub(crate) struct WaitingReplica {
    pub(crate) supports_eof: bool,
    /// `None` for that of `rdb-dialect`.
    pub(crate) dialect: Option<Dialect>,
    pub(crate) start_tx: oneshot::Sender<StartedSnapshot>,
}

/// Replicas that wait for the next snapshot.
#[derive(Default)]
pub(crate) struct FullSyncs {
    pub(crate) waiting: Mutex<Vec<WaitingReplica>>,
}

impl FullSyncs {
    /// Whether a waiting replica needs a spooled RDB. As in Redis, such a snapshot starts
    /// immediately: old tools expect the reply header without delay.
    pub(crate) fn needs_spool(&self) -> bool {
        self.waiting.lock().iter().any(|waiting| !waiting.supports_eof)
    }

    /// Number of connected replicas waiting for the next snapshot.
    pub(crate) fn waiting_count(&self) -> usize {
        self.waiting.lock().iter().filter(|waiting| !waiting.start_tx.is_closed()).count()
    }
}
