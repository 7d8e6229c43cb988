//! Per-socket state and its transitions.

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsRawFd, RawFd};
use std::task::{Context, Poll, Waker};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// At this read size, direct system calls into the destination buffer are faster. A socket also
/// stops receiving once this much is unread.
pub(crate) const BULK_BYTES: usize = 8 << 10;
/// Consecutive small reads after which multishot receive is used again.
const SMALL_READS_TO_REARM: u8 = 8;

/// The read state of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadState {
    /// No data is available, and no request is pending.
    Drained,
    /// Data may be available for a direct read.
    Ready,
    /// The kernel receives into provided buffers.
    Receiving,
    /// A poll for readability is pending.
    Polling,
    /// The receive or poll is being cancelled.
    Cancelling,
    /// EOF, or an error with its code.
    Ended(Option<i32>),
}

/// The write state of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteState {
    /// Presumed writable.
    Ready,
    /// A write would block, and no poll is pending.
    Full,
    /// A poll for writability is pending.
    Polling,
}

/// One socket.
#[derive(Debug)]
pub(crate) struct State {
    /// The socket in the runtime's `epoll`, once it is half closed. Dropped before `stream`.
    epoll: Option<Box<AsyncFd<RawFd>>>,
    /// Whether the peer has shut down its write side. Every ring poll then completes immediately,
    /// whatever its event mask.
    pub(crate) is_half_closed: bool,
    /// Stays open while it has requests in flight.
    pub(crate) stream: TcpStream,
    pub(crate) reading: ReadState,
    pub(crate) writing: WriteState,
    /// Received but unread bytes. Any excess is in the backlog.
    pub(crate) received: Vec<u8>,
    /// The result of the last batched write.
    pub(crate) sent: Option<io::Result<usize>>,
    /// Number of requests in flight.
    pub(crate) requests: u32,
    /// The handle was dropped. The socket closes when its last request completes.
    pub(crate) is_abandoned: bool,
    /// The waker of the owning task.
    pub(crate) waker: Waker,
    small_reads_needed: u8,
}

impl State {
    pub(crate) fn new(stream: TcpStream) -> State {
        State {
            epoll: None,
            is_half_closed: false,
            stream,
            reading: ReadState::Drained,
            writing: WriteState::Ready,
            received: Vec::new(),
            sent: None,
            requests: 0,
            is_abandoned: false,
            waker: Waker::noop().clone(),
            small_reads_needed: 0,
        }
    }

    /// Whether it is read by system calls.
    pub(crate) fn is_bulk(&self) -> bool {
        self.small_reads_needed > 0
    }

    /// Records the size of a read.
    pub(crate) fn record_read(&mut self, bytes: usize) {
        self.small_reads_needed = if bytes >= BULK_BYTES {
            SMALL_READS_TO_REARM
        } else {
            self.small_reads_needed.saturating_sub(1)
        };
    }

    /// Handles the final completion of a multishot receive.
    pub(crate) fn on_last_receive(&mut self, result: i32) {
        self.reading = match -result {
            0 => ReadState::Ended(None),
            // The completion queue was full, no buffer was free, or we cancelled it.
            ..0 | libc::ENOBUFS | libc::ECANCELED | libc::EINTR | libc::EAGAIN => ReadState::Ready,
            error => ReadState::Ended(Some(error)),
        };
    }

    /// Polls a half-closed socket for writability through `epoll`. Returns `None` if the ring
    /// should be used.
    #[allow(unsafe_code)]
    pub(crate) fn poll_half_closed(&mut self, context: &mut Context<'_>) -> Option<Poll<()>> {
        if self.is_half_closed && self.epoll.is_none() {
            // SAFETY: `stream` owns the descriptor, and is dropped after `epoll`.
            let registered = unsafe {
                AsyncFd::register_with_interest(self.stream.as_raw_fd(), Interest::WRITABLE)
            };
            self.epoll = registered.ok().map(Box::new);
        }
        Some(self.epoll.as_ref()?.poll_write_ready(context).map(|ready| {
            ready.into_iter().for_each(|mut ready| ready.clear_ready());
            self.writing = WriteState::Ready;
        }))
    }

    /// Updates the write state from a write's result.
    pub(crate) fn record_write(&mut self, result: &io::Result<usize>) {
        let is_full = result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        if is_full && self.writing == WriteState::Ready {
            self.writing = WriteState::Full;
        }
    }
}
