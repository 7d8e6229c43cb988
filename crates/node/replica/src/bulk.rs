//! RDB transfer between nodes, on dedicated threads so that it does not stall the workers that own
//! the links.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use slotward_engine::node::Node;
use slotward_replication::{Payload, PayloadProgress};
use slotward_runtime::threads::{Yielder, allow_preemption};
use tokio::sync::{mpsc, oneshot};

use crate::link_to_master::LinkError;

/// Bytes per system call. Small, because the kernel might not preempt a system call.
const IO_BYTES: usize = 64 << 10;
/// Interval between cancellation checks.
const POLL_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// Handle to a thread that writes to a socket. The thread exits soon after the handle is dropped.
pub(super) struct RdbSender {
    chunks: mpsc::Sender<Arc<Vec<u8>>>,
    outcome: oneshot::Receiver<io::Result<()>>,
}

impl RdbSender {
    /// Starts the thread, which must be the socket's only writer until it finishes. It fails with
    /// `TimedOut` if the peer accepts nothing for `stall_timeout`.
    pub(super) fn start(socket: BorrowedFd<'_>, stall_timeout: Duration) -> io::Result<RdbSender> {
        let socket = socket.try_clone_to_owned()?;
        let (chunks, chunk_rx) = mpsc::channel(1);
        let (mut result_tx, outcome) = oneshot::channel();
        std::thread::Builder::new().name("bulk".into()).spawn(move || {
            allow_preemption();
            let result = write_all(&socket, chunk_rx, &mut result_tx, stall_timeout);
            // The receiver is gone if the link has closed.
            let _sent = result_tx.send(result);
        })?;
        Ok(RdbSender { chunks, outcome })
    }

    /// Queues the next chunk, waiting for capacity.
    pub(super) async fn send(&mut self, chunk: Arc<Vec<u8>>) -> io::Result<()> {
        match self.chunks.send(chunk).await {
            Ok(()) => Ok(()),
            Err(_) => outcome(&mut self.outcome).await,
        }
    }

    /// Waits until everything is written.
    pub(super) async fn finish(mut self) -> io::Result<()> {
        drop(self.chunks);
        outcome(&mut self.outcome).await
    }
}

async fn outcome(result_rx: &mut oneshot::Receiver<io::Result<()>>) -> io::Result<()> {
    result_rx.await.unwrap_or_else(|_| Err(io::Error::other("the RDB sender thread exited")))
}

fn write_all(
    socket: &OwnedFd,
    mut chunks: mpsc::Receiver<Arc<Vec<u8>>>,
    result_tx: &mut oneshot::Sender<io::Result<()>>,
    stall_timeout: Duration,
) -> io::Result<()> {
    let mut yielder = Yielder::new();
    while let Some(chunk) = chunks.blocking_recv() {
        // A large chunk on a slow link can take long, so time out only on lack of progress.
        let mut remaining = &chunk[..];
        let mut progressed_at = Instant::now();
        while !remaining.is_empty() && !result_tx.is_closed() {
            match send(socket, &remaining[..remaining.len().min(IO_BYTES)], SendFlags::NOSIGNAL) {
                Ok(written) => {
                    remaining = &remaining[written..];
                    progressed_at = Instant::now();
                }
                Err(Errno::AGAIN) if progressed_at.elapsed() > stall_timeout => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                Err(Errno::AGAIN) => wait(socket, PollFlags::OUT)?,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            yielder.maybe_yield();
        }
    }
    Ok(())
}

fn wait(socket: &OwnedFd, events: PollFlags) -> io::Result<()> {
    match poll(&mut [PollFd::new(socket, events)], Some(&POLL_TIMEOUT)) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The bytes received after the RDB, or the error that ended the transfer.
pub(super) type TransferResult = Result<Vec<u8>, LinkError>;

/// Reads the RDB from the master's socket on the loader thread. Must be the socket's only reader.
pub(super) struct RdbReceiver {
    node: Arc<Node>,
    socket: OwnedFd,
    payload: Payload,
    /// Received bytes not yet processed.
    input: Vec<u8>,
    /// Reports the transfer's result. `None` once it has completed or failed.
    result_tx: Option<oneshot::Sender<TransferResult>>,
}

impl RdbReceiver {
    /// Starts with the bytes already received. The returned receiver is notified on completion or
    /// failure.
    pub(super) fn new(
        node: Arc<Node>,
        socket: BorrowedFd<'_>,
        payload: Payload,
        input: Vec<u8>,
    ) -> io::Result<(RdbReceiver, oneshot::Receiver<TransferResult>)> {
        let (result_tx, result_rx) = oneshot::channel();
        let socket = socket.try_clone_to_owned()?;
        Ok((RdbReceiver { node, socket, payload, input, result_tx: Some(result_tx) }, result_rx))
    }

    /// The next, possibly empty, chunk of the RDB; `None` at the end.
    pub(super) fn next_chunk(&mut self) -> Option<Vec<u8>> {
        let mut result_tx = self.result_tx.take()?;
        // The receiver is gone if the replication target changed.
        if self.input.is_empty()
            && let Err(error) = self.read(&mut result_tx)
        {
            let _sent = result_tx.send(Err(error));
            return None;
        }
        let mut chunk = Vec::new();
        let progress = self.payload.feed(&self.input, &mut chunk);
        self.node.replication.link.on_received(self.payload.received());
        match progress {
            PayloadProgress::Done { rest } => {
                let _sent = result_tx.send(Ok(self.input.split_off(rest)));
            }
            PayloadProgress::Incomplete => {
                self.input.clear();
                self.result_tx = Some(result_tx);
            }
        }
        Some(chunk)
    }

    /// Blocks until more data arrives.
    fn read(&mut self, result_tx: &mut oneshot::Sender<TransferResult>) -> Result<(), LinkError> {
        let started_at = Instant::now();
        self.input.resize(IO_BYTES, 0);
        while !result_tx.is_closed() {
            match recv(&self.socket, &mut *self.input, RecvFlags::empty()) {
                Ok((0, _)) => return Err(LinkError::Closed),
                Ok((read, _)) => {
                    self.input.truncate(read);
                    let counter = &self.node.stats.shared.replication_in;
                    counter.fetch_add(read as u64, Ordering::Relaxed);
                    return Ok(());
                }
                Err(Errno::AGAIN) => wait(&self.socket, PollFlags::IN)?,
                Err(Errno::INTR) => {}
                Err(error) => return Err(LinkError::Io(error.into())),
            }
            let stall_timeout = self.node.live.load().settings.repl_timeout;
            if started_at.elapsed() > Duration::from_secs(stall_timeout) {
                return Err(LinkError::TimedOut);
            }
        }
        Err(LinkError::Replaced)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn pair() -> (UnixStream, UnixStream) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        (ours, theirs)
    }

    #[tokio::test]
    async fn chunks_arrive_in_order() {
        let (ours, mut theirs) = pair();
        let reading = std::thread::spawn(move || {
            let mut all = Vec::new();
            theirs.read_to_end(&mut all).unwrap();
            all
        });
        let mut outbound = RdbSender::start(ours.as_fd(), TIMEOUT).unwrap();
        for byte in 0..20 {
            outbound.send(Arc::new(vec![byte; 3 * IO_BYTES + 1])).await.unwrap();
        }
        outbound.finish().await.unwrap();
        drop(ours);
        let expected = (0..20).flat_map(|byte| vec![byte; 3 * IO_BYTES + 1]).collect::<Vec<u8>>();
        assert!(reading.join().unwrap() == expected);
    }

    #[tokio::test]
    async fn stalled_writer_exits_on_drop() {
        let (ours, mut theirs) = pair();
        let mut outbound = RdbSender::start(ours.as_fd(), TIMEOUT).unwrap();
        outbound.send(Arc::new(vec![1; 100 * IO_BYTES])).await.unwrap();
        drop((outbound, ours));
        let mut all = Vec::new();
        // The read reaches EOF only once the thread has closed its descriptor too.
        theirs.read_to_end(&mut all).unwrap();
        assert!(all.len() < 100 * IO_BYTES);
    }

    #[tokio::test]
    async fn slow_transfer_with_progress_does_not_time_out() {
        let (ours, mut theirs) = pair();
        let reading = std::thread::spawn(move || {
            let mut chunk = vec![0; IO_BYTES];
            for _ in 0..50 {
                theirs.read_exact(&mut chunk).unwrap();
                std::thread::sleep(TIMEOUT / 40);
            }
        });
        let mut outbound = RdbSender::start(ours.as_fd(), TIMEOUT).unwrap();
        outbound.send(Arc::new(vec![1; 50 * IO_BYTES])).await.unwrap();
        outbound.finish().await.unwrap();
        reading.join().unwrap();
    }

    #[tokio::test]
    async fn stalled_socket_times_out() {
        let (ours, _theirs) = pair();
        let mut outbound = RdbSender::start(ours.as_fd(), Duration::ZERO).unwrap();
        outbound.send(Arc::new(vec![1; 100 * IO_BYTES])).await.unwrap();
        assert_eq!(outbound.finish().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn closed_socket_is_reported() {
        let (ours, theirs) = pair();
        drop(theirs);
        let mut outbound = RdbSender::start(ours.as_fd(), TIMEOUT).unwrap();
        outbound.send(Arc::new(vec![1])).await.unwrap();
        assert_eq!(outbound.finish().await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
