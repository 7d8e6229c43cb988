//! What the ring knows of one socket, and what each completion changes about that.

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsRawFd, RawFd};
use std::task::{Context, Poll, Waker};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Who sends so much at once is better read by system calls, straight into the buffer that is meant. Also, a socket
/// stops receiving when so much waits to be read.
pub(crate) const BULK_BYTES: usize = 8 << 10;
/// After so many smaller reads in a row the kernel receives by itself again.
const SMALL_READS: u8 = 8;

/// How bytes get here at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    /// The socket had nothing more, and the kernel has not been asked yet.
    Drained,
    /// The socket may have something: a system call reads it.
    Ready,
    /// The kernel receives into provided buffers.
    Receiving,
    /// The kernel says when there is something.
    Polling,
    /// The kernel has been asked to end one of these two.
    Cancelling,
    /// Nothing more comes. With the number of the error, if there was one.
    Ended(Option<i32>),
}

/// Whether the socket takes more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writing {
    /// As far as we know.
    Ready,
    /// It took nothing, and the kernel has not been asked yet.
    Full,
    /// The kernel says when it does.
    Polling,
}

/// One socket.
#[derive(Debug)]
pub(crate) struct State {
    /// The socket in the runtime's `epoll`, once it is half closed. Dropped before `stream`.
    epoll: Option<Box<AsyncFd<RawFd>>>,
    /// Whether the peer sends no more. The ring then ends every poll at once, whatever it was asked for.
    pub(crate) is_half_closed: bool,
    /// Stays open while the kernel has a request that names it.
    pub(crate) stream: TcpStream,
    pub(crate) reading: Reading,
    pub(crate) writing: Writing,
    /// What the kernel has received and nobody has read, or the beginning of that: the rest is in the backlog.
    pub(crate) received: Vec<u8>,
    /// What came of the last write of a round.
    pub(crate) sent: Option<io::Result<usize>>,
    /// Requests whose last completion has not come.
    pub(crate) requests: u32,
    /// Nobody uses it any more: it is closed with its last request.
    pub(crate) is_abandoned: bool,
    /// Of the one task that uses it.
    pub(crate) waker: Waker,
    small_reads_missing: u8,
}

impl State {
    pub(crate) fn new(stream: TcpStream) -> State {
        State {
            epoll: None,
            is_half_closed: false,
            stream,
            reading: Reading::Drained,
            writing: Writing::Ready,
            received: Vec::new(),
            sent: None,
            requests: 0,
            is_abandoned: false,
            waker: Waker::noop().clone(),
            small_reads_missing: 0,
        }
    }

    /// Whether it is read by system calls.
    pub(crate) fn is_bulk(&self) -> bool {
        self.small_reads_missing > 0
    }

    /// So many bytes came at once.
    pub(crate) fn note_read(&mut self, bytes: usize) {
        self.small_reads_missing = match bytes >= BULK_BYTES {
            true => SMALL_READS,
            false => self.small_reads_missing.saturating_sub(1),
        };
    }

    /// The kernel has stopped receiving, with this result.
    pub(crate) fn on_last_receive(&mut self, result: i32) {
        self.reading = match -result {
            0 => Reading::Ended(None),
            // Bytes came and the queue of completions was full; or no buffer was free; or we asked for it.
            ..0 | libc::ENOBUFS | libc::ECANCELED | libc::EINTR | libc::EAGAIN => Reading::Ready,
            error => Reading::Ended(Some(error)),
        };
    }

    /// Waits for room in a half-closed socket through `epoll`. `None` if the ring is to do it.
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
            self.writing = Writing::Ready;
        }))
    }

    /// Notes what a write says about room in the socket.
    pub(crate) fn note_write(&mut self, result: &io::Result<usize>) {
        let is_full = result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        if is_full && self.writing == Writing::Ready {
            self.writing = Writing::Full;
        }
    }
}
