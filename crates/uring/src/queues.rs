//! The kernel's two queues: requests go in, completions come out and change the state of their sockets.
#![allow(unsafe_code)]

use std::io;
use std::net::TcpStream;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::task::Waker;

use io_uring::types::{CancelBuilder, Fd};
use io_uring::{IoUring, cqueue, opcode, squeue};

use crate::backlog::Backlog;
use crate::buffers::{Buffers, Filled, GROUP};
use crate::state::{BULK_BYTES, Reading, State, Writing};

const SUBMISSIONS: u32 = 256;
/// Beyond these the kernel keeps completions in a list of its own: none is lost.
const COMPLETIONS: u32 = 1024;
/// The replies of a round are handed over early when there are so many bytes of them.
const OUTGOING_BYTES_MAX: usize = 128 << 10;

/// The place of a socket in the table.
pub(crate) type Index = usize;

/// What a socket asks of the kernel.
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

    /// The number by which its completions name it.
    fn tag(self, index: Index) -> u64 {
        (index * Self::ALL.len() + self as usize) as u64
    }

    fn of_tag(tag: u64) -> (Index, Request) {
        (tag as usize / Self::ALL.len(), Self::ALL[tag as usize % Self::ALL.len()])
    }
}

/// A ring with its sockets.
pub(crate) struct Queues {
    ring: IoUring,
    buffers: Buffers,
    /// Only a socket that has [`BULK_BYTES`] in [`State::received`] has more here.
    backlog: Backlog,
    sockets: Vec<Option<State>>,
    vacant: Vec<Index>,
    /// The replies of this round, one behind the other.
    outgoing: Vec<u8>,
    /// Which of them go to whom.
    sends: Vec<(Index, Range<usize>)>,
    /// Sends that the kernel has and has not completed.
    sending: usize,
    /// Completions that are out of the queue and have not been looked at.
    completed: Vec<cqueue::Entry>,
    /// The task that submits, while it sleeps.
    pub(crate) submitter: Option<Waker>,
}

impl Queues {
    pub(crate) fn new() -> io::Result<Queues> {
        // A single issuer came with Linux 6.0, as did requests that receive again and again: older kernels refuse here.
        let ring = IoUring::builder()
            .setup_single_issuer()
            .setup_coop_taskrun()
            .setup_submit_all()
            .setup_cqsize(COMPLETIONS)
            .build(SUBMISSIONS)?;
        // A filter of system calls may allow a ring and forbid its use.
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
            sending: 0,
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
        self.sockets[index].as_mut().expect("a socket stays while it has a user or a request")
    }

    /// Takes a socket out of the table, unless the kernel still has a request that names it.
    pub(crate) fn remove(&mut self, index: Index) -> Option<State> {
        let mut state = self.sockets[index].take_if(|state| state.requests == 0)?;
        while let Some(buffer) = self.backlog.next_of(index) {
            self.buffers.take(buffer, &mut state.received);
            if state.is_abandoned {
                state.received.clear();
            }
        }
        self.vacant.push(index);
        Some(state)
    }

    /// Gives a socket that has been read from the next of its backlog.
    #[inline]
    pub(crate) fn refill(&mut self, index: Index) {
        let Some(state) = &mut self.sockets[index] else { return };
        while state.received.len() < BULK_BYTES
            && let Some(buffer) = self.backlog.next_of(index)
        {
            self.buffers.take(buffer, &mut state.received);
        }
    }

    /// Whether the kernel has few buffers, even after those were copied that nobody reads.
    fn lacks_buffers(&mut self) -> bool {
        while self.backlog.is_long() {
            let Some((index, buffer)) = self.backlog.next_overdue() else { return true };
            let state = self.sockets[index].as_mut().expect("a socket takes its backlog with it");
            self.buffers.take(buffer, &mut state.received);
        }
        false
    }

    /// Has the kernel receive for a socket, or say when there is something.
    pub(crate) fn await_bytes(&mut self, index: Index) {
        // Without a buffer, a request to receive ends at once and would be made again and again.
        let lacks_buffers = self.lacks_buffers();
        let state = self.state(index);
        let socket = Fd(state.stream.as_raw_fd());
        if state.is_bulk() || lacks_buffers {
            state.reading = Reading::Polling;
            let poll = opcode::PollAdd::new(socket, libc::POLLIN as u32);
            self.push(index, Request::Readable, poll.build());
        } else {
            state.reading = Reading::Receiving;
            self.push(index, Request::Receive, opcode::RecvMulti::new(socket, GROUP).build());
        }
    }

    /// Has the kernel say when a socket takes more.
    pub(crate) fn await_room(&mut self, index: Index) {
        let state = self.state(index);
        state.writing = Writing::Polling;
        let poll = opcode::PollAdd::new(Fd(state.stream.as_raw_fd()), libc::POLLOUT as u32);
        self.push(index, Request::Writable, poll.build());
    }

    /// Ends all that the kernel waits for on behalf of a socket.
    pub(crate) fn cancel_all(&mut self, index: Index) {
        self.stop_reading(index);
        if self.state(index).writing == Writing::Polling {
            self.cancel(index, Request::Writable);
        }
    }

    fn stop_reading(&mut self, index: Index) {
        let state = self.state(index);
        let request = match state.reading {
            Reading::Receiving => Request::Receive,
            Reading::Polling => Request::Readable,
            _ => return,
        };
        state.reading = Reading::Cancelling;
        self.cancel(index, request);
    }

    fn cancel(&mut self, index: Index, request: Request) {
        self.push(index, Request::Cancel, opcode::AsyncCancel::new(request.tag(index)).build());
    }

    /// Keeps bytes for the next submission. [`State::sent`] then says how many of them the socket took.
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

    /// Whether something waits to be handed to the kernel, or to be fetched from it.
    pub(crate) fn has_work(&mut self) -> bool {
        let submissions = self.ring.submission();
        !self.sends.is_empty() || !submissions.is_empty() || submissions.cq_overflow()
    }

    /// Hands all requests to the kernel.
    pub(crate) fn submit(&mut self) {
        let mut sends = std::mem::take(&mut self.sends);
        self.sending += sends.len();
        for (index, range) in sends.drain(..) {
            let socket = Fd(self.state(index).stream.as_raw_fd());
            let bytes = &self.outgoing[range];
            let send = opcode::Send::new(socket, bytes.as_ptr(), bytes.len() as u32)
                .flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL);
            self.enqueue(&send.build().user_data(Request::Send.tag(index)));
        }
        self.sends = sends;
        self.enter(0);
        self.reap();
        // Sends that may not wait are complete by now. This makes sure of it before their bytes go.
        while self.sending > 0 {
            self.enter(1);
            self.reap();
        }
        self.outgoing.clear();
    }

    /// Looks at all completions, and wakes whom they concern.
    pub(crate) fn reap(&mut self) {
        self.completed.extend(self.ring.completion());
        let mut next = 0;
        // Looking at one may fetch more.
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
        let (index, request) = Request::of_tag(completion.user_data());
        let (result, is_last) = (completion.result(), !cqueue::more(completion.flags()));
        let state = self.sockets[index].as_mut().expect("a socket stays while it has a request");
        if let Some(id) = cqueue::buffer_select(completion.flags()) {
            // SAFETY: this completion names the buffer, and is looked at once.
            let buffer = unsafe { Filled::new(id, result.max(0) as usize) };
            match state.received.len() < BULK_BYTES {
                true => self.buffers.take(buffer, &mut state.received),
                false => self.backlog.keep(index, buffer),
            }
        }
        match request {
            Request::Receive if is_last => state.on_last_receive(result),
            Request::Receive | Request::Cancel => {}
            // Also after an error: the system call finds it again.
            Request::Readable => state.reading = Reading::Ready,
            Request::Writable => {
                state.writing = Writing::Ready;
                state.is_half_closed |= result > 0 && result & i32::from(libc::POLLRDHUP) != 0;
            }
            Request::Send => {
                let sent =
                    usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
                state.note_write(&sent);
                state.sent = Some(sent);
                self.sending -= 1;
            }
        }
        state.requests -= u32::from(is_last);
        if state.is_abandoned {
            self.remove(index);
            return;
        }
        state.waker.wake_by_ref();
        if state.received.len() >= BULK_BYTES {
            state.note_read(BULK_BYTES);
            self.stop_reading(index);
        }
    }

    fn push(&mut self, index: Index, request: Request, entry: squeue::Entry) {
        self.state(index).requests += 1;
        self.enqueue(&entry.user_data(request.tag(index)));
        self.wake_submitter();
    }

    fn enqueue(&mut self, entry: &squeue::Entry) {
        // SAFETY: a request names a socket, which stays open until its last completion, and at most bytes of
        // `outgoing`, which `submit` leaves alone until theirs.
        while unsafe { self.ring.submission().push(entry) }.is_err() {
            self.enter(0);
            self.completed.extend(self.ring.completion());
        }
    }

    /// One system call. Who needs more than it has done calls again.
    fn enter(&mut self, completions: usize) {
        if let Err(error) = self.ring.submit_and_wait(completions) {
            let passing = [libc::EINTR, libc::EAGAIN, libc::EBUSY, libc::ENOMEM];
            let is_passing = error.raw_os_error().is_some_and(|code| passing.contains(&code));
            assert!(is_passing, "the kernel refuses a ring that it has accepted: {error}");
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
        // By itself the kernel would end the requests some time later, and sockets would stay open until then.
        let _none_left = self.ring.submitter().register_sync_cancel(None, CancelBuilder::any());
        let unregistered = self.ring.submitter().unregister_buf_ring(GROUP);
        unregistered.expect("buffers that were registered can be taken back");
    }
}
