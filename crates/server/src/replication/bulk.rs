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
use slotward_replication::{Payload, PayloadProgress};
use tokio::sync::{mpsc, oneshot};

use crate::node::Node;
use crate::platform::threads::{Courtesy, stand_far_back};
use crate::replication::follower::Broken;

/// Bytes per system call. Small, because the kernel may not preempt one.
const PIECE_BYTES: usize = 64 << 10;
/// Interval between cancellation checks.
const PAUSE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// A thread that writes to a socket. It exits soon after this is dropped.
pub(super) struct Outbound {
    chunks: mpsc::Sender<Arc<Vec<u8>>>,
    outcome: oneshot::Receiver<io::Result<()>>,
}

impl Outbound {
    /// Starts the thread, which must be the socket's only writer until it finishes. It fails with
    /// `TimedOut` if the peer accepts nothing for `stall_timeout`.
    pub(super) fn start(socket: BorrowedFd<'_>, patience: Duration) -> io::Result<Outbound> {
        let socket = socket.try_clone_to_owned()?;
        let (chunks, received) = mpsc::channel(1);
        let (mut tell, outcome) = oneshot::channel();
        std::thread::Builder::new().name("bulk".into()).spawn(move || {
            stand_far_back();
            let written = write_all(&socket, received, &mut tell, patience);
            // The receiver is gone if the link has closed.
            let _unwanted = tell.send(written);
        })?;
        Ok(Outbound { chunks, outcome })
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

async fn outcome(awaited: &mut oneshot::Receiver<io::Result<()>>) -> io::Result<()> {
    awaited.await.unwrap_or_else(|_| Err(io::Error::other("the RDB sender thread exited")))
}

fn write_all(
    socket: &OwnedFd,
    mut chunks: mpsc::Receiver<Arc<Vec<u8>>>,
    tell: &mut oneshot::Sender<io::Result<()>>,
    patience: Duration,
) -> io::Result<()> {
    let mut courtesy = Courtesy::new();
    while let Some(chunk) = chunks.blocking_recv() {
        // A large chunk on a slow link can take long, so time out only on lack of progress.
        let (mut left, mut went_on) = (&chunk[..], Instant::now());
        while !left.is_empty() && !tell.is_closed() {
            match send(socket, &left[..left.len().min(PIECE_BYTES)], SendFlags::NOSIGNAL) {
                Ok(written) => (left, went_on) = (&left[written..], Instant::now()),
                Err(Errno::AGAIN) if went_on.elapsed() > patience => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                Err(Errno::AGAIN) => wait(socket, PollFlags::OUT)?,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            courtesy.give_way();
        }
    }
    Ok(())
}

fn wait(socket: &OwnedFd, what: PollFlags) -> io::Result<()> {
    match poll(&mut [PollFd::new(socket, what)], Some(&PAUSE)) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The bytes received after the RDB, or the error that ended the transfer.
pub(super) type Received = Result<Vec<u8>, Broken>;

/// Reads the RDB from the master's socket on the loader thread, as its only reader.
pub(super) struct Inbound {
    node: Arc<Node>,
    socket: OwnedFd,
    payload: Payload,
    /// Received bytes not yet processed.
    received: Vec<u8>,
    /// Reports the transfer's result. `None` once it has completed or failed.
    tell: Option<oneshot::Sender<Received>>,
}

impl Inbound {
    /// Starts with the bytes already received. The returned receiver is notified on completion or
    /// failure.
    pub(super) fn new(
        node: Arc<Node>,
        socket: BorrowedFd<'_>,
        payload: Payload,
        received: Vec<u8>,
    ) -> io::Result<(Inbound, oneshot::Receiver<Received>)> {
        let (tell, loaded) = oneshot::channel();
        let socket = socket.try_clone_to_owned()?;
        Ok((Inbound { node, socket, payload, received, tell: Some(tell) }, loaded))
    }

    /// The next, possibly empty, chunk of the RDB; `None` at the end.
    pub(super) fn next(&mut self) -> Option<Vec<u8>> {
        let mut tell = self.tell.take()?;
        // The receiver is gone if the replication target changed.
        if self.received.is_empty()
            && let Err(error) = self.read(&mut tell)
        {
            let _unwanted = tell.send(Err(error));
            return None;
        }
        let mut piece = Vec::new();
        let progress = self.payload.feed(&self.received, &mut piece);
        self.node.replication.link.on_received(self.payload.received());
        match progress {
            PayloadProgress::Done { rest } => {
                let _unwanted = tell.send(Ok(self.received.split_off(rest)));
            }
            PayloadProgress::More => {
                self.received.clear();
                self.tell = Some(tell);
            }
        }
        Some(piece)
    }

    /// Blocks until more data arrives.
    fn read(&mut self, tell: &mut oneshot::Sender<Received>) -> Result<(), Broken> {
        let begun = Instant::now();
        self.received.resize(PIECE_BYTES, 0);
        while !tell.is_closed() {
            match recv(&self.socket, &mut *self.received, RecvFlags::empty()) {
                Ok((0, _)) => return Err(Broken::Closed),
                Ok((read, _)) => {
                    self.received.truncate(read);
                    let counter = &self.node.stats.rare.replication_in;
                    counter.fetch_add(read as u64, Ordering::Relaxed);
                    return Ok(());
                }
                Err(Errno::AGAIN) => wait(&self.socket, PollFlags::IN)?,
                Err(Errno::INTR) => {}
                Err(error) => return Err(Broken::Io(error.into())),
            }
            let patience = self.node.live.load().settings.repl_timeout;
            if begun.elapsed() > Duration::from_secs(patience) {
                return Err(Broken::Silent);
            }
        }
        Err(Broken::Replaced)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(1);

    fn pair() -> (UnixStream, UnixStream) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        (ours, theirs)
    }

    #[tokio::test]
    async fn all_chunks_arrive_in_their_order() {
        let (ours, mut theirs) = pair();
        let reading = std::thread::spawn(move || {
            let mut all = Vec::new();
            theirs.read_to_end(&mut all).unwrap();
            all
        });
        let mut outbound = Outbound::start(ours.as_fd(), PATIENCE).unwrap();
        for byte in 0..20 {
            outbound.send(Arc::new(vec![byte; 3 * PIECE_BYTES + 1])).await.unwrap();
        }
        outbound.finish().await.unwrap();
        drop(ours);
        let expected =
            (0..20).flat_map(|byte| vec![byte; 3 * PIECE_BYTES + 1]).collect::<Vec<u8>>();
        assert!(reading.join().unwrap() == expected);
    }

    #[tokio::test]
    async fn a_socket_that_takes_nothing_is_left_when_nobody_waits() {
        let (ours, mut theirs) = pair();
        let mut outbound = Outbound::start(ours.as_fd(), PATIENCE).unwrap();
        outbound.send(Arc::new(vec![1; 100 * PIECE_BYTES])).await.unwrap();
        drop((outbound, ours));
        let mut all = Vec::new();
        // It ends only when the thread has closed its side, too.
        theirs.read_to_end(&mut all).unwrap();
        assert!(all.len() < 100 * PIECE_BYTES);
    }

    #[tokio::test]
    async fn a_chunk_may_take_longer_than_the_patience_as_long_as_it_goes_on() {
        let (ours, mut theirs) = pair();
        let reading = std::thread::spawn(move || {
            let mut piece = vec![0; PIECE_BYTES];
            for _ in 0..50 {
                theirs.read_exact(&mut piece).unwrap();
                std::thread::sleep(PATIENCE / 40);
            }
        });
        let mut outbound = Outbound::start(ours.as_fd(), PATIENCE).unwrap();
        outbound.send(Arc::new(vec![1; 50 * PIECE_BYTES])).await.unwrap();
        outbound.finish().await.unwrap();
        reading.join().unwrap();
    }

    #[tokio::test]
    async fn a_socket_that_takes_nothing_for_too_long_is_given_up() {
        let (ours, _theirs) = pair();
        let mut outbound = Outbound::start(ours.as_fd(), Duration::ZERO).unwrap();
        outbound.send(Arc::new(vec![1; 100 * PIECE_BYTES])).await.unwrap();
        assert_eq!(outbound.finish().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_closed_socket_is_told() {
        let (ours, theirs) = pair();
        drop(theirs);
        let mut outbound = Outbound::start(ours.as_fd(), PATIENCE).unwrap();
        outbound.send(Arc::new(vec![1])).await.unwrap();
        assert_eq!(outbound.finish().await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
