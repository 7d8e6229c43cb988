//! The changes that wait for the receiver of a copy.
//!
//! A thread reads them from the log as they are written, so the log retains nothing for the copy,
//! however long it takes.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use slotward_engine::node::Node;
use slotward_replication::{LogReader, ReaderLost};
use slotward_runtime::threads::allow_preemption;
use slotward_storage::spool::Spool;
use slotward_types::ReplOffset;
use tokio::sync::mpsc;

use super::{CHUNK_BYTES, QUEUED_CHUNKS_MAX};

/// Changes up to this size, and half of a replica's window, wait in memory even if there is a disk.
const MEMORY_BYTES_MAX: u64 = 8 << 20;
/// The time for which changes are collected, so that writers rarely have to wake the thread.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How soon an idle thread measures the disk again, and notices that the copy has ended.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);

/// Reads the changes that a copy needs.
pub trait ChangeReader: Send + 'static {
    /// The offset up to which the log was read.
    fn position(&self) -> ReplOffset;

    /// Reads about [`CHUNK_BYTES`] more of the log, and appends what the receiver needs to `out`.
    fn read_into(&mut self, out: &mut Vec<u8>) -> Result<(), BacklogError>;

    /// Ready when there is more to read.
    fn poll_ready(&self, context: &mut Context<'_>) -> Poll<()>;
}

impl ChangeReader for LogReader {
    fn position(&self) -> ReplOffset {
        LogReader::position(self)
    }

    fn read_into(&mut self, out: &mut Vec<u8>) -> Result<(), BacklogError> {
        self.read(CHUNK_BYTES.saturating_sub(out.len()), out)?;
        Ok(())
    }

    fn poll_ready(&self, context: &mut Context<'_>) -> Poll<()> {
        LogReader::poll_ready(self, context)
    }
}

/// Why the changes cannot be delivered.
#[derive(Debug, Clone, thiserror::Error)]
pub enum BacklogError {
    /// The log has dropped changes before they were read.
    #[error(transparent)]
    Lost(#[from] ReaderLost),
    /// There is no room for them.
    #[error("neither dir nor client-output-buffer-limit replica has room for the waiting changes")]
    Full,
    /// Their file is unreadable.
    #[error("cannot read the waiting changes from a temporary file: {0}")]
    Disk(Arc<io::Error>),
    /// This command cannot be limited to the copied slots.
    #[error("{0} also affects other slots: restarting the copy")]
    CrossesSlots(String),
}

/// What a backlog delivers.
pub enum Next<R> {
    /// The changes since the last ones, up to this offset of the log. A filter may leave none.
    Changes(Vec<u8>, ReplOffset),
    /// Nothing waits any more: see [`Backlog::return_reader`].
    Reader(R),
}

/// The state of a backlog, for its connection.
#[derive(Debug, Default)]
pub struct BacklogStatus {
    /// The offset up to which the log was read.
    pub(crate) position: AtomicU64,
    /// The size of all changes so far, delivered or not.
    pub total_bytes: AtomicU64,
    /// The size of the changes that wait on disk.
    pub disk_bytes: AtomicU64,
    pub(crate) disk_room_bytes: AtomicU64,
    /// Why the thread has stopped, if it has.
    pub error: OnceLock<BacklogError>,
    wants_reader: AtomicBool,
}

/// A handle to the thread, which ends soon after this is dropped.
pub struct Backlog<R> {
    queue: mpsc::Receiver<Next<R>>,
    status: Arc<BacklogStatus>,
    thread: Thread,
}

impl<R: ChangeReader> Backlog<R> {
    /// Starts the thread that takes the changes from `reader`.
    pub fn start(node: &Arc<Node>, reader: R) -> io::Result<Backlog<R>> {
        let (sender, queue) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let position = AtomicU64::new(reader.position().0);
        let status = Arc::new(BacklogStatus { position, ..BacklogStatus::default() });
        let mut pump = Pump {
            node: node.clone(),
            status: status.clone(),
            queue: sender,
            spool: Spool::new(node),
            ends: VecDeque::new(),
            chunk: Vec::new(),
            chunk_start: reader.position(),
        };
        let run = move || {
            allow_preemption();
            if let Err(error) = pump.run(reader) {
                pump.fail(error);
            }
        };
        let thread = thread::Builder::new().name("backlog".to_owned()).spawn(run)?;
        Ok(Backlog { queue, status, thread: thread.thread().clone() })
    }

    /// Its progress, for other tasks.
    pub fn status(&self) -> Arc<BacklogStatus> {
        self.status.clone()
    }

    /// Asks for the reader, to follow the log without this thread once nothing waits.
    pub(crate) fn return_reader(&self) {
        self.status.wants_reader.store(true, Ordering::Relaxed);
        self.thread.unpark();
    }

    /// Waits for the next changes. Cancel safe.
    pub async fn next(&mut self) -> Result<Next<R>, BacklogError> {
        let error = || self.status.error.get().cloned().unwrap_or(ReaderLost.into());
        self.queue.recv().await.ok_or_else(error)
    }
}

/// Moves changes from the log to the spool, and from there to the connection's queue.
struct Pump<R> {
    node: Arc<Node>,
    status: Arc<BacklogStatus>,
    queue: mpsc::Sender<Next<R>>,
    spool: Spool,
    /// The offset at which each chunk of the spool ends.
    ends: VecDeque<ReplOffset>,
    /// The changes since `chunk_start`, which are not in the spool yet.
    chunk: Vec<u8>,
    chunk_start: ReplOffset,
}

impl<R: ChangeReader> Pump<R> {
    fn run(&mut self, mut reader: R) -> Result<(), BacklogError> {
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        while !self.queue.is_closed() {
            let before = reader.position();
            let is_drained = self.spool.is_empty() && before == self.chunk_start;
            if is_drained && self.status.wants_reader.load(Ordering::Relaxed) {
                let _closed = self.queue.blocking_send(Next::Reader(reader));
                return Ok(());
            }
            self.read(&mut reader)?;
            if self.spool.give_way() {
                return Err(BacklogError::Full);
            }
            self.deliver().map_err(|error| BacklogError::Disk(error.into()))?;
            self.status.disk_bytes.store(self.spool.disk_bytes(), Ordering::Relaxed);
            self.status.disk_room_bytes.store(self.spool.disk_room_bytes(), Ordering::Relaxed);
            let position = reader.position();
            let unread_bytes = self.node.replication.offset().0.saturating_sub(position.0);
            if position > before && unread_bytes >= CHUNK_BYTES as u64 {
                continue;
            }
            let is_idle = is_drained && position == before;
            if is_idle && reader.poll_ready(&mut Context::from_waker(&waker)).is_pending() {
                thread::park_timeout(IDLE_INTERVAL);
            } else {
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Still delivers the changes before the gap. A backup that does not follow needs only the first.
    fn fail(&mut self, error: BacklogError) {
        if matches!(self.status.error.get_or_init(|| error), BacklogError::Disk(_)) {
            return;
        }
        while !self.spool.is_empty() && !self.queue.is_closed() && self.deliver().is_ok() {
            self.spool.give_way();
            self.status.disk_bytes.store(self.spool.disk_bytes(), Ordering::Relaxed);
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Reads more of the log. A chunk ends when it is full, or could be sent at once.
    fn read(&mut self, reader: &mut R) -> Result<(), BacklogError> {
        let len = self.chunk.len();
        reader.read_into(&mut self.chunk)?;
        let position = reader.position();
        self.status.position.store(position.0, Ordering::Relaxed);
        self.status.total_bytes.fetch_add((self.chunk.len() - len) as u64, Ordering::Relaxed);
        let is_awaited = self.spool.is_empty() && self.queue.capacity() > 0;
        if position == self.chunk_start || !(is_awaited || self.chunk.len() >= CHUNK_BYTES) {
            return Ok(());
        }
        self.chunk_start = position;
        self.ends.push_back(position);
        let chunk = std::mem::take(&mut self.chunk);
        let live = self.node.live.load_full();
        if self.spool.memory_bytes() < MEMORY_BYTES_MAX.min(live.pacer_limits().window_bytes / 2) {
            self.spool.push_in_memory(chunk);
            return Ok(());
        }
        self.spool.push(chunk);
        let retention = live.retention();
        let bytes_max = retention.reader_lag_bytes_max.map(|max| max.max(retention.backlog_bytes));
        if bytes_max.is_some_and(|max| self.spool.memory_bytes() > max) {
            return Err(BacklogError::Full);
        }
        Ok(())
    }

    fn deliver(&mut self) -> io::Result<()> {
        while let Ok(permit) = self.queue.try_reserve()
            && let Some(chunk) = self.spool.pop()?
        {
            let end = self.ends.pop_front().expect("each chunk has an end");
            permit.send(Next::Changes(chunk, end));
        }
        Ok(())
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
