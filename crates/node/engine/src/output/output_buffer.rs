//! Buffers replies that the client's socket does not accept.
//!
//! A slow reader gets backpressure: its input is no longer read. But a client may send a whole
//! pipeline before reading any reply, which would deadlock. So after a short stall, reading resumes
//! and replies are buffered, up to `client-output-buffer-limit`.
//!
//! **Invariant:** buffered replies are sent before later ones, and only in the role they were
//! produced in.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use slotward_allocator::TransientScope;
use slotward_clients::registry::{Client, mark};
use slotward_config::BufferLimit;
use slotward_runtime::memory;
use slotward_runtime::stream::Stream;
use slotward_runtime::working_memory::WorkingMemory;

use crate::connection::{CloseReason, Conn};
use crate::memory::memory_limits;
use crate::node::role::RoleWord;
use crate::output::replies::{Part, try_write_parts};
use crate::worker::Worker;

/// Reading resumes after the client has accepted no output for this long.
const STALL_TIMEOUT: Duration = Duration::from_millis(100);
/// The same while clients exceed their limit, when buffering for a slow client would cost it its
/// connection.
const STALL_TIMEOUT_OVER_LIMIT: Duration = Duration::from_secs(1);
/// A client is behind once output has waited this long, however steadily it reads.
const BEHIND_AFTER: Duration = Duration::from_millis(500);
/// Interval between checks of the soft limit.
const LIMIT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum chunk size. Small replies share a chunk.
const CHUNK_BYTES: usize = 16 << 10;

/// Maximum output buffered for an unauthenticated client.
const UNAUTHENTICATED_BYTES_MAX: usize = 64 << 10;

/// The pending output of one client.
#[derive(Debug, Default)]
pub struct OutputBuffer {
    /// Chunked, so that growth never reallocates.
    chunks: VecDeque<Chunk>,
    /// Bytes of the first chunk already written.
    front_offset: usize,
    pending_bytes: usize,
    /// Total capacity of the chunks.
    allocated_bytes: usize,
    /// The part of it that is not shared with stored values.
    copied_bytes: usize,
    /// Size of the largest chunk copied so far.
    largest_chunk: usize,
    /// The role the replies were produced in, if they expose data.
    reply_role: Option<RoleWord>,
    /// For how long the client has been seen to accept nothing.
    stalled_for: Duration,
    /// Whether the client has ever stalled. Its kernel may accept more later although it does not read.
    has_stalled: bool,
    /// The time buffering started.
    started_at: Option<Instant>,
    /// Output that is being read, and so will be freed soon.
    working: WorkingMemory,
}

#[derive(Debug)]
enum Chunk {
    Copied(Vec<u8>),
    /// A part of a stored value.
    Shared(Bytes),
}

impl Chunk {
    fn bytes(&self) -> &[u8] {
        match self {
            Chunk::Copied(bytes) => bytes,
            Chunk::Shared(bytes) => bytes,
        }
    }

    /// The size that counts towards the client's limits. A shared value may have been deleted.
    fn capacity(&self) -> usize {
        match self {
            Chunk::Copied(bytes) => bytes.capacity(),
            Chunk::Shared(bytes) => bytes.len(),
        }
    }
}

impl OutputBuffer {
    fn put_shared(&mut self, bytes: Bytes) {
        if let Some(Chunk::Copied(last)) = self.chunks.back_mut() {
            self.allocated_bytes -= last.capacity() - last.len();
            self.copied_bytes -= last.capacity() - last.len();
            last.shrink_to_fit();
        }
        self.pending_bytes += bytes.len();
        self.allocated_bytes += bytes.len();
        self.chunks.push_back(Chunk::Shared(bytes));
    }

    fn put(&mut self, mut replies: &[u8]) {
        self.pending_bytes += replies.len();
        if let Some(Chunk::Copied(last)) = self.chunks.back_mut() {
            let spare = (last.capacity() - last.len()).min(replies.len());
            last.extend_from_slice(&replies[..spare]);
            replies = &replies[spare..];
        }
        if !replies.is_empty() {
            let mut chunk = Vec::with_capacity(replies.len().max(CHUNK_BYTES));
            chunk.extend_from_slice(replies);
            self.allocated_bytes += chunk.capacity();
            self.copied_bytes += chunk.capacity();
            self.largest_chunk = self.largest_chunk.max(chunk.capacity());
            self.chunks.push_back(Chunk::Copied(chunk));
        }
    }

    /// Whether the client may be waiting to send more before it reads.
    pub(crate) fn is_stalled(&self, worker: &Worker) -> bool {
        match worker.node.live.load().exceeded_client_limit() {
            Some(_) => self.stalled_for >= STALL_TIMEOUT_OVER_LIMIT,
            None => self.stalled_for >= STALL_TIMEOUT,
        }
    }

    /// Publishes the memory usage. Output counts against the client only once it is behind, which
    /// a proxy link never is.
    fn publish_usage(&mut self, client: &Client) {
        self.has_stalled |= !self.stalled_for.is_zero();
        let is_behind = self.has_stalled
            || self.started_at.is_some_and(|since| since.elapsed() >= BEHIND_AFTER);
        let is_unread = is_behind && client.has_output_limit();
        let unread = if is_unread { self.copied_bytes } else { 0 };
        self.working.set(self.copied_bytes - unread);
        client.buffers.set_output(unread as u64, self.largest_chunk as u64);
        client.output_bytes.store(self.allocated_bytes as u64, Ordering::Relaxed);
    }

    /// Writes as much as the socket accepts. Returns the number of bytes.
    fn write(&mut self, worker: &Worker, stream: &Stream) -> io::Result<usize> {
        let before = self.pending_bytes;
        while let Some(first) = self.chunks.front() {
            let rest = self.chunks.iter().skip(1).map(Chunk::bytes);
            match try_write_parts(
                stream,
                std::iter::once(&first.bytes()[self.front_offset..]).chain(rest),
            ) {
                Ok(count) => self.advance(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        worker.stats.bytes_out.add((before - self.pending_bytes) as u64);
        Ok(before - self.pending_bytes)
    }

    fn advance(&mut self, count: usize) {
        self.pending_bytes -= count;
        self.front_offset += count;
        while let Some(first) =
            self.chunks.front().filter(|first| first.bytes().len() <= self.front_offset)
        {
            self.allocated_bytes -= first.capacity();
            if let Chunk::Copied(bytes) = first {
                self.copied_bytes -= bytes.capacity();
            }
            self.front_offset -= first.bytes().len();
            self.chunks.pop_front();
        }
    }
}

impl Conn {
    /// The output buffer limit of this connection's class.
    fn output_limit(&self, worker: &Worker) -> BufferLimit {
        let live = worker.node.live.load();
        if self.caller.client.has_flag(mark::SUBSCRIBED) {
            live.settings.client_output_buffer_limit.pubsub
        } else {
            live.output_limit
        }
    }

    /// Writes buffered output without blocking. Returns whether the buffer is now empty.
    fn write_buffered(&mut self, worker: &Worker, stream: &Stream) -> Result<bool, CloseReason> {
        let Some(output) = &mut self.output.buffer else { return Ok(true) };
        if output.reply_role.is_some_and(|reply_role| !worker.node.role.may_reply(reply_role)) {
            return Err(CloseReason::Dropped);
        }
        let written = output.write(worker, stream).map_err(|_| CloseReason::Closed)?;
        if written > 0 {
            self.caller.client.bytes_out.add(written as u64);
            output.stalled_for = Duration::ZERO;
        }
        output.publish_usage(&self.caller.client);
        let remaining = output.pending_bytes;
        let since = output.started_at;
        if remaining == 0 {
            self.output.buffer = None;
            record_output_latency(worker, since);
            self.caller.client.soft_limit_since.store(0, Ordering::Relaxed);
        }
        Ok(remaining == 0)
    }

    /// Closes a client that exceeds its output buffer limit.
    fn check_output_limit(&mut self, worker: &Worker) -> Result<(), CloseReason> {
        let limit = self.output_limit(worker);
        if self.caller.client.is_killed() {
            return Err(CloseReason::Closed);
        }
        let unread = self.output.buffer.as_ref().map_or(0, |output| output.pending_bytes);
        if self.caller.account.is_none() && unread > UNAUTHENTICATED_BYTES_MAX {
            return Err(CloseReason::Dropped);
        }
        if self.caller.client.exceeds_output_limit(&limit) {
            record_output_latency(
                worker,
                self.output.buffer.as_ref().and_then(|output| output.started_at),
            );
            self.caller
                .client
                .kill_for_output_limit(&worker.node.stats, "it does not read its replies");
            return Err(CloseReason::Closed);
        }
        Ok(())
    }

    /// Waits until the socket is writable, then writes. Returns whether the buffer is empty, or
    /// `None` on timeout.
    async fn wait_buffered(
        &mut self,
        worker: &Worker,
        stream: &Stream,
        timeout: Duration,
    ) -> Result<Option<bool>, CloseReason> {
        match tokio::time::timeout(timeout, stream.writable()).await {
            Ok(Ok(())) => self.write_buffered(worker, stream).map(Some),
            Ok(Err(_)) => Err(CloseReason::Closed),
            Err(_elapsed) => Ok(None),
        }
    }
}

/// Records how long replies waited for the client, as a latency event.
fn record_output_latency(worker: &Worker, since: Option<Instant>) {
    let ms = since.map_or(0, |since| since.elapsed().as_millis() as u64);
    if ms > 0 {
        let node = &worker.node;
        node.observe.record_latency(&node.live.load().settings, "client-output", ms);
    }
}

/// Appends replies that the socket did not accept to the output buffer.
#[cold]
pub(crate) fn enqueue<'r>(
    worker: &Worker,
    stream: &Stream,
    conn: &mut Conn,
    parts: impl Iterator<Item = Part<'r>>,
    reply_role: Option<RoleWord>,
) -> Result<(), CloseReason> {
    let is_shared_link = conn.session.is_shared_link();
    let output = conn.output.buffer.get_or_insert_default();
    output.started_at.get_or_insert_with(Instant::now);
    if let (Some(old_role), Some(new_role)) = (output.reply_role, reply_role)
        && old_role != new_role
        && old_role.is_managed()
    {
        return Err(CloseReason::Dropped);
    }
    output.reply_role = reply_role.or(output.reply_role);
    // One large reply is allowed, since it has been allocated already.
    let backlog = output.allocated_bytes - output.largest_chunk.min(output.allocated_bytes);
    let bytes_max = memory_limits::output_limit(&worker.node, &worker.node.live.load()).bytes;
    // Shared strings may take no additional memory. Backpressure bounds the output of a shared link.
    if backlog.min(memory::allocated() as usize) > bytes_max && !is_shared_link {
        conn.caller.client.kill_for_output_limit(
            &worker.node.stats,
            "its unread replies exceed the memory limit",
        );
        return Err(CloseReason::Closed);
    }
    // For a moment, the replies exist twice.
    let copying = TransientScope::enter();
    for (part, owner) in parts {
        match owner {
            Some(value) => output.put_shared(value.slice_ref(part)),
            None => output.put(part),
        }
    }
    output.publish_usage(&conn.caller.client);
    drop(copying);
    if conn.write_buffered(worker, stream)? {
        Ok(())
    } else {
        // One batch of requests can produce many times the limit before it ends.
        worker.node.limit_client_buffers(&worker.node.live.load());
        conn.check_output_limit(worker)
    }
}

/// Waits until the output is drained, or the client stalls and reading must resume.
pub(crate) async fn drain_until_stalled(
    worker: &Worker,
    stream: &Stream,
    conn: &mut Conn,
) -> Result<(), CloseReason> {
    loop {
        let unsent_before = conn.caller.client.unsent_bytes();
        match conn.wait_buffered(worker, stream, STALL_TIMEOUT).await? {
            Some(true) => return Ok(()),
            Some(false) => conn.check_output_limit(worker)?,
            // An entry reads its links whatever it has left to send, so waiting cannot deadlock.
            None if conn.session.is_shared_link() => conn.check_output_limit(worker)?,
            None => {
                let is_reading = conn.caller.client.unsent_bytes() < unsent_before;
                let Some(output) = &mut conn.output.buffer else { return Ok(()) };
                output.stalled_for =
                    if is_reading { Duration::ZERO } else { output.stalled_for + STALL_TIMEOUT };
                output.publish_usage(&conn.caller.client);
                if output.is_stalled(worker) {
                    // Record the latency now: the client may never read.
                    record_output_latency(worker, output.started_at);
                    return conn.check_output_limit(worker);
                }
                conn.check_output_limit(worker)?;
            }
        }
    }
}

/// Writes all buffered output. Call before a connection closes or is handed over.
pub async fn drain(worker: &Worker, stream: &Stream, conn: &mut Conn) -> Result<(), CloseReason> {
    while conn.output.buffer.is_some() {
        conn.check_output_limit(worker)?;
        conn.wait_buffered(worker, stream, LIMIT_CHECK_INTERVAL).await?;
    }
    Ok(())
}

/// Writes buffered output while the connection waits for input.
pub fn poll(
    worker: &Worker,
    stream: &Stream,
    conn: &mut Conn,
    context: &mut Context<'_>,
) -> Poll<Result<(), CloseReason>> {
    while conn.output.buffer.is_some() {
        std::task::ready!(stream.poll_writable(context)).map_err(|_| CloseReason::Closed)?;
        conn.write_buffered(worker, stream)?;
    }
    Poll::Ready(Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_writes_preserve_order() {
        for portion in [1, 7, 16 << 10, 40_000] {
            let mut output = OutputBuffer::default();
            let mut wanted = Vec::new();
            for (number, len) in [5usize, 0, 20_000, 3, 16 << 10, 9].into_iter().enumerate() {
                let replies = vec![number as u8; len];
                wanted.extend_from_slice(&replies);
                match number {
                    4 => output.put_shared(replies.into()),
                    _ => output.put(&replies),
                }
            }
            assert_eq!(output.pending_bytes, wanted.len());
            let mut seen = Vec::new();
            while let Some(first) = output.chunks.front() {
                let rest = &first.bytes()[output.front_offset..];
                let count = portion.min(rest.len());
                seen.extend_from_slice(&rest[..count]);
                output.advance(count);
            }
            assert!(
                seen == wanted && output.pending_bytes == 0 && output.allocated_bytes == 0,
                "by {portion}"
            );
        }
    }
}
