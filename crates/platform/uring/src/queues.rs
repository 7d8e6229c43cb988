//! The submission and completion queues. Completions update the state of their sockets.
#![allow(unsafe_code)]

use std::io;
use std::net::TcpStream;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::task::Waker;

use io_uring::types::{CancelBuilder, Fd};
use io_uring::{IoUring, cqueue, opcode, squeue};

use crate::backlog::Backlog;
use crate::buffers::{Buffers, FilledBuffer, GROUP};
use crate::state::{BULK_BYTES, ReadState, State, WriteState};

const SQ_ENTRIES: u32 = 256;
/// Completion queue size. The kernel keeps any overflow in a list, so none is lost.
const CQ_ENTRIES: u32 = 1024;
/// A round's replies are submitted early once they reach this size.
const OUTGOING_BYTES_MAX: usize = 128 << 10;

/// A socket's index in the table.
pub(crate) type Index = usize;

/// The type of an `io_uring` operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    Receive,
    Readable,
    Writable,
    Send,
    Cancel,
}

impl Request {
    const ALL: [Request; 5] =
        [Request::Receive, Request::Readable, Request::Writable, Request::Send, Request::Cancel];

    /// The `user_data` that identifies its completions.
    fn tag(self, index: Index) -> u64 {
        (index * Self::ALL.len() + self as usize) as u64
    }

    fn from_tag(tag: u64) -> (Index, Request) {
        (tag as usize / Self::ALL.len(), Self::ALL[tag as usize % Self::ALL.len()])
    }
}

/// A ring with its sockets.
pub(crate) struct Queues {
    ring: IoUring,
    buffers: Buffers,
    /// Overflow data of sockets whose [`State::received`] has reached [`BULK_BYTES`].
    backlog: Backlog,
    sockets: Vec<Option<State>>,
    vacant: Vec<Index>,
    /// The replies of this round, concatenated.
    outgoing: Vec<u8>,
    /// The socket and range of each reply.
    sends: Vec<(Index, Range<usize>)>,
    /// Number of sends in flight.
    sends_in_flight: usize,
    /// Completions dequeued but not yet processed.
    completed: Vec<cqueue::Entry>,
    /// The submitter task's waker, while it sleeps.
    pub(crate) submitter: Option<Waker>,
}

impl Queues {
    pub(crate) fn new() -> io::Result<Queues> {
        // Single-issuer mode and multishot receive both need Linux 6.0, so older kernels fail here.
        let ring = IoUring::builder()
            .setup_single_issuer()
            .setup_coop_taskrun()
            .setup_submit_all()
            .setup_cqsize(CQ_ENTRIES)
            .build(SQ_ENTRIES)?;
        // A seccomp filter may allow creating a ring but not entering it.
        ring.submit()?;
        // SAFETY: `drop` unregisters them.
        let buffers = unsafe { Buffers::register(&ring.submitter())? };
        Ok(Queues {
            ring,
            buffers,
            backlog: Backlog::default(),
            sockets: Vec::new(),
            vacant: Vec::new(),
            outgoing: Vec::new(),
            sends: Vec::new(),
            sends_in_flight: 0,
            completed: Vec::new(),
            submitter: None,
        })
    }

    pub(crate) fn descriptor(&self) -> RawFd {
        self.ring.as_raw_fd()
    }

    pub(crate) fn insert(&mut self, stream: TcpStream) -> Index {
        let index = self.vacant.pop().unwrap_or_else(|| {
            self.sockets.push(None);
            self.sockets.len() - 1
        });
        self.sockets[index] = Some(State::new(stream));
        index
    }

    #[inline]
    pub(crate) fn state(&mut self, index: Index) -> &mut State {
        self.sockets[index].as_mut().expect("socket outlives its handle and requests")
    }

    /// Removes a socket from the table, unless it has requests in flight.
    pub(crate) fn remove(&mut self, index: Index) -> Option<State> {
        let mut state = self.sockets[index].take_if(|state| state.requests == 0)?;
        while let Some(buffer) = self.backlog.pop_for(index) {
            self.buffers.take(buffer, &mut state.received);
            if state.is_abandoned {
                state.received.clear();
            }
        }
        self.vacant.push(index);
        Some(state)
    }

    /// Refills a socket's receive buffer from its backlog.
    #[inline]
    pub(crate) fn refill(&mut self, index: Index) {
        let Some(state) = &mut self.sockets[index] else { return };
        while state.received.len() < BULK_BYTES
            && let Some(buffer) = self.backlog.pop_for(index)
        {
            self.buffers.take(buffer, &mut state.received);
        }
    }

    /// Whether buffers are still scarce after reclaiming the overdue ones.
    fn lacks_buffers(&mut self) -> bool {
        while self.backlog.holds_most_buffers() {
            let Some((index, buffer)) = self.backlog.pop_overdue() else { return true };
            let state = self.sockets[index].as_mut().expect("removed sockets have no backlog");
            self.buffers.take(buffer, &mut state.received);
        }
        false
    }

    /// Starts a multishot receive, or a poll for readability.
    pub(crate) fn arm_read(&mut self, index: Index) {
        // Without buffers a receive fails immediately, which would cause a busy loop.
        let lacks_buffers = self.lacks_buffers();
        let state = self.state(index);
        let socket = Fd(state.stream.as_raw_fd());
        if state.is_bulk() || lacks_buffers {
            state.reading = ReadState::Polling;
            let poll = opcode::PollAdd::new(socket, libc::POLLIN as u32);
            self.push(index, Request::Readable, poll.build());
        } else {
            state.reading = ReadState::Receiving;
            self.push(index, Request::Receive, opcode::RecvMulti::new(socket, GROUP).build());
        }
    }

    /// Starts a poll for writability.
    pub(crate) fn arm_writable(&mut self, index: Index) {
        let state = self.state(index);
        state.writing = WriteState::Polling;
        let poll = opcode::PollAdd::new(Fd(state.stream.as_raw_fd()), libc::POLLOUT as u32);
        self.push(index, Request::Writable, poll.build());
    }

    /// Cancels a socket's pending receives and polls.
    pub(crate) fn cancel_all(&mut self, index: Index) {
        self.stop_reading(index);
        if self.state(index).writing == WriteState::Polling {
            self.cancel(index, Request::Writable);
        }
    }

    fn stop_reading(&mut self, index: Index) {
        let state = self.state(index);
        let request = match state.reading {
            ReadState::Receiving => Request::Receive,
            ReadState::Polling => Request::Readable,
            _ => return,
        };
        state.reading = ReadState::Cancelling;
        self.cancel(index, request);
    }

    fn cancel(&mut self, index: Index, request: Request) {
        self.push(index, Request::Cancel, opcode::AsyncCancel::new(request.tag(index)).build());
    }

    /// Queues bytes for the next submission. The result appears in [`State::sent`].
    #[inline]
    pub(crate) fn send(&mut self, index: Index, bytes: &[u8]) {
        if self.outgoing.len() + bytes.len() > OUTGOING_BYTES_MAX {
            self.submit();
        }
        let state = self.state(index);
        state.sent = None;
        state.requests += 1;
        self.sends.push((index, self.outgoing.len()..self.outgoing.len() + bytes.len()));
        self.outgoing.extend_from_slice(bytes);
        self.wake_submitter();
    }

    /// Whether there are requests to submit or overflowed completions to fetch.
    pub(crate) fn has_work(&mut self) -> bool {
        !self.sends.is_empty() || self.has_requests()
    }

    fn has_requests(&mut self) -> bool {
        let submissions = self.ring.submission();
        !submissions.is_empty() || submissions.cq_overflow()
    }

    /// Sends the only queued reply with a plain system call, which is cheaper than a batch of one.
    fn send_directly(&mut self) {
        let Some((index, range)) = self.sends.pop() else { return };
        let state = self.sockets[index].as_mut().expect("socket outlives its requests");
        let sent = io::Write::write(&mut &state.stream, &self.outgoing[range]);
        self.outgoing.clear();
        state.record_write(&sent);
        state.sent = Some(sent);
        state.requests -= 1;
        if state.is_abandoned {
            self.remove(index);
        } else {
            state.waker.wake_by_ref();
        }
    }

    /// Submits all pending requests.
    pub(crate) fn submit(&mut self) {
        if self.sends.len() == 1 && !self.has_requests() {
            self.send_directly();
            return self.reap();
        }
        let mut sends = std::mem::take(&mut self.sends);
        self.sends_in_flight += sends.len();
        for (index, range) in sends.drain(..) {
            let socket = Fd(self.state(index).stream.as_raw_fd());
            let bytes = &self.outgoing[range];
            let send = opcode::Send::new(socket, bytes.as_ptr(), bytes.len() as u32)
                .flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL);
            self.enqueue(&send.build().user_data(Request::Send.tag(index)));
        }
        self.sends = sends;
        enter(&self.ring, 0);
        self.reap();
        // Non-blocking sends should be complete by now. Make sure before reusing their buffer.
        while self.sends_in_flight > 0 {
            enter(&self.ring, 1);
            self.reap();
        }
        self.outgoing.clear();
    }

    /// Processes all completions and wakes their tasks.
    pub(crate) fn reap(&mut self) {
        self.completed.extend(self.ring.completion());
        let mut next = 0;
        // Processing one may dequeue more.
        while let Some(completion) = self.completed.get(next).cloned() {
            self.on_completion(&completion);
            next += 1;
        }
        self.completed.clear();
        if self.has_work() {
            self.wake_submitter();
        }
    }

    fn on_completion(&mut self, completion: &cqueue::Entry) {
        let (index, request) = Request::from_tag(completion.user_data());
        let result = completion.result();
        let is_last = !cqueue::more(completion.flags());
        let state = self.sockets[index].as_mut().expect("socket outlives its requests");
        if let Some(id) = cqueue::buffer_select(completion.flags()) {
            // SAFETY: the buffer comes from this completion, which is processed only once.
            let buffer = unsafe { FilledBuffer::new(id, result.max(0) as usize) };
            if state.received.len() < BULK_BYTES {
                self.buffers.take(buffer, &mut state.received);
            } else {
                self.backlog.push(index, buffer);
            }
        }
        match request {
            Request::Receive if is_last => state.on_last_receive(result),
            Request::Receive | Request::Cancel => {}
            // Even on an error, which the next read reports.
            Request::Readable => state.reading = ReadState::Ready,
            Request::Writable => {
                state.writing = WriteState::Ready;
                state.is_half_closed |= result > 0 && result & i32::from(libc::POLLRDHUP) != 0;
            }
            Request::Send => {
                let sent =
                    usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
                state.record_write(&sent);
                state.sent = Some(sent);
                self.sends_in_flight -= 1;
            }
        }
        state.requests -= u32::from(is_last);
        if state.is_abandoned {
            self.remove(index);
            return;
        }
        state.waker.wake_by_ref();
        if state.received.len() >= BULK_BYTES {
            state.record_read(BULK_BYTES);
            self.stop_reading(index);
        }
    }

    fn push(&mut self, index: Index, request: Request, entry: squeue::Entry) {
        self.state(index).requests += 1;
        self.enqueue(&entry.user_data(request.tag(index)));
        self.wake_submitter();
    }

    fn enqueue(&mut self, entry: &squeue::Entry) {
        // SAFETY: a request refers only to its socket, which stays open until its last completion,
        // and to bytes of `outgoing`, which `submit` leaves unchanged until the sends complete.
        while unsafe { self.ring.submission().push(entry) }.is_err() {
            enter(&self.ring, 0);
            self.completed.extend(self.ring.completion());
        }
    }

    #[inline]
    fn wake_submitter(&mut self) {
        if let Some(submitter) = self.submitter.take() {
            submitter.wake();
        }
    }
}

impl Drop for Queues {
    fn drop(&mut self) {
        // Cancel synchronously. Ring teardown is asynchronous and would keep the sockets open for a
        // while.
        let _none_left = self.ring.submitter().register_sync_cancel(None, CancelBuilder::any());
        let unregistered = self.ring.submitter().unregister_buf_ring(GROUP);
        unregistered.expect("failed to unregister the buffer ring");
    }
}

/// Calls `io_uring_enter` once. The caller retries if needed.
pub(crate) fn enter(ring: &IoUring, completions: usize) {
    if let Err(error) = ring.submit_and_wait(completions) {
        let transient = [libc::EINTR, libc::EAGAIN, libc::EBUSY, libc::ENOMEM];
        let is_transient = error.raw_os_error().is_some_and(|code| transient.contains(&code));
        assert!(is_transient, "io_uring_enter failed: {error}");
    }
}
