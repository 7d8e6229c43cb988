//! A connection from an entry to an owner, driven by its own task.
//!
//! **Invariant:** the socket is always read, whatever the clients do, and every segment gets its
//! replies or a failure.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use slotward_clients::proxy::Upstream;
use slotward_proxy::{LinkFailure, SegmentReplies};
use slotward_resp::ReplyScanner;
use slotward_runtime::spare_buffers::SpareBuffers;
use slotward_runtime::stream::{Stream, poll_read_vec};
use slotward_types::NodeId;
use tokio::io::AsyncWrite;
use tokio::sync::oneshot;

use super::connect::{self, LinkOptions};
use super::peers;
use crate::worker::Worker;

/// A link is closed after a whole interval without use.
const SHARED_IDLE_INTERVAL: Duration = Duration::from_secs(60);
const EXCLUSIVE_IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Spare capacity for a read.
const SHARED_READ_BYTES: usize = 32 << 10;
const EXCLUSIVE_READ_BYTES: usize = 1 << 10;
/// Larger buffers are released after use.
const RETAINED_BYTES_MAX: usize = 128 << 10;

pub(super) struct Link {
    pub(super) owner: NodeId,
    pub(super) options: Rc<LinkOptions>,
    /// Whether a client has the link to itself.
    pub(super) is_leased: Cell<bool>,
    pub(super) is_shared: bool,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// Segments that have not been offered to the socket, and their number.
    queued: Vec<u8>,
    queued_count: usize,
    /// The bytes being written, of which `written` are done.
    output: Vec<u8>,
    written: usize,
    /// The number of replies and the recipient of each unanswered segment.
    waiting: VecDeque<(usize, oneshot::Sender<SegmentReplies>)>,
    /// Input for the first waiting segment, and the ends of its complete replies.
    input: Vec<u8>,
    ends: Vec<usize>,
    scanner: ReplyScanner,
    /// The memory of `queued`, `output` and `input`.
    memory: SpareBuffers,
    waker: Option<Waker>,
    was_used: bool,
    is_half_closed: bool,
    /// Set when the task has ended.
    error: Option<String>,
}

impl Link {
    pub(super) fn new(owner: NodeId, options: Rc<LinkOptions>, is_shared: bool) -> Link {
        Link { owner, options, is_leased: Cell::new(false), is_shared, state: RefCell::default() }
    }

    pub(super) fn is_open(&self) -> bool {
        let state = self.state.borrow();
        state.error.is_none() && !state.is_half_closed
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state.borrow().waiting.is_empty()
    }

    /// Queues a segment. The segments of one worker round share a system call.
    pub(super) fn send(
        &self,
        reply_count: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> oneshot::Receiver<SegmentReplies> {
        let (mut state, (sender, receiver)) = (self.state.borrow_mut(), oneshot::channel());
        encode(&mut state.queued);
        state.queued_count += 1;
        state.waiting.push_back((reply_count, sender));
        state.was_used = true;
        state.wake();
        state.fail_if_closed();
        receiver
    }

    /// Makes the owner end a blocked command and close the link. Replies are still delivered.
    pub(super) fn half_close(&self) {
        let mut state = self.state.borrow_mut();
        state.is_half_closed = true;
        state.wake();
    }

    /// Connects, and transfers segments until the link fails or is unused.
    pub(super) async fn run(&self, worker: &Worker) {
        let node = &worker.node;
        node.network.proxy.links.fetch_add(1, Ordering::Relaxed);
        let error = tokio::select! {
            biased;
            () = peers::failed(node, self.owner) => io::Error::other("the sentinels report that it has failed"),
            error = self.transfer(worker) => error,
            () = self.unused() => io::ErrorKind::TimedOut.into(),
        };
        node.network.proxy.links.fetch_sub(1, Ordering::Relaxed);
        let mut state = self.state.borrow_mut();
        state.error = Some(connect::describe_failure(node, &Upstream::Member(self.owner), &error));
        state.fail_if_closed();
    }

    async fn transfer(&self, worker: &Worker) -> io::Error {
        let mut stream = match Box::pin(connect::open_link(worker, self.owner, &self.options)).await
        {
            Ok(stream) => stream,
            Err(error) => return error,
        };
        let read_bytes = if self.is_shared { SHARED_READ_BYTES } else { EXCLUSIVE_READ_BYTES };
        poll_fn(|context| {
            let mut state = self.state.borrow_mut();
            state.waker.get_or_insert_with(|| context.waker().clone());
            // Read first: segments that were never written to a closed socket can be retried.
            let result = state
                .read(&mut stream, context, read_bytes)
                .and_then(|()| state.write(&mut stream, context));
            result.err().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    async fn unused(&self) {
        loop {
            tokio::time::sleep(if self.is_shared {
                SHARED_IDLE_INTERVAL
            } else {
                EXCLUSIVE_IDLE_INTERVAL
            })
            .await;
            let was_used = std::mem::take(&mut self.state.borrow_mut().was_used);
            if !was_used && !self.is_leased.get() && self.is_idle() {
                return;
            }
        }
    }
}

impl State {
    fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    fn measure(&mut self) {
        self.memory.set(self.queued.capacity() + self.output.capacity() + self.input.capacity());
    }

    fn read(
        &mut self,
        stream: &mut Stream,
        context: &mut Context<'_>,
        read_bytes: usize,
    ) -> io::Result<()> {
        loop {
            self.input.reserve(read_bytes);
            self.measure();
            match poll_read_vec(stream, context, &mut self.input)? {
                Poll::Pending => return Ok(()),
                Poll::Ready(0) => return Err(io::Error::other("it closed the connection")),
                Poll::Ready(_) => self.deliver()?,
            }
        }
    }

    /// Passes the replies of complete segments to their clients.
    fn deliver(&mut self) -> io::Result<()> {
        let mut start = 0;
        while let Some((reply_count, _)) = self.waiting.front() {
            let scanned = self.ends.last().copied().unwrap_or(0);
            if self.ends.len() < *reply_count {
                let Some(len) =
                    self.scanner.scan(&self.input[start + scanned..]).map_err(io::Error::other)?
                else {
                    break;
                };
                self.ends.reserve_exact(reply_count - self.ends.len());
                self.ends.push(scanned + len);
            } else if scanned > RETAINED_BYTES_MAX {
                let rest = self.input[start + scanned..].to_vec();
                let bytes = Bytes::from(std::mem::replace(&mut self.input, rest));
                self.complete(bytes.slice(std::mem::take(&mut start)..), None);
            } else {
                self.complete(Bytes::copy_from_slice(&self.input[start..start + scanned]), None);
                start += scanned;
            }
        }
        self.input.drain(..start);
        if self.waiting.is_empty() && !self.input.is_empty() {
            Err(io::Error::other("it sent an unexpected reply"))
        } else {
            Ok(())
        }
    }

    fn complete(&mut self, bytes: Bytes, failure: Option<LinkFailure>) {
        let (_, sender) = self.waiting.pop_front().expect("a segment is waiting");
        // The client may have disconnected.
        drop(sender.send(SegmentReplies { bytes, ends: std::mem::take(&mut self.ends), failure }));
    }

    fn write(&mut self, stream: &mut Stream, context: &mut Context<'_>) -> io::Result<()> {
        loop {
            if self.written == self.output.len() {
                self.output.clear();
                self.output.shrink_to(RETAINED_BYTES_MAX);
                std::mem::swap(&mut self.output, &mut self.queued);
                self.written = 0;
                self.queued_count = 0;
                self.measure();
            }
            if self.output.is_empty() {
                if self.is_half_closed {
                    stream.shut_down_writes();
                }
                return Ok(());
            }
            match Pin::new(&mut *stream).poll_write(context, &self.output[self.written..])? {
                Poll::Ready(count) => self.written += count,
                Poll::Pending => return Ok(()),
            }
        }
    }

    fn fail_if_closed(&mut self) {
        let Some(message) = self.error.clone() else { return };
        while !self.waiting.is_empty() {
            let failure = LinkFailure {
                was_sent: self.waiting.len() > self.queued_count,
                message: message.clone(),
            };
            let bytes = std::mem::take(&mut self.input).into();
            self.complete(bytes, Some(failure));
        }
    }
}
