//! Writing replies to a client.
//!
//! Small replies are deferred until the worker has executed all connections ready in this round.
//! Waking a sleeping client process costs more than a few commands, and back-to-back writes need
//! only one wakeup. With `io_uring`, the deferred writes share one system call.
//!
//! **Invariant:** replies leave in the order of the commands, and only while the role under which
//! the commands were executed still holds.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use slotward_runtime::stream::Stream;

use crate::connection::{CloseReason, Conn};
use crate::output::delay::Point;
use crate::output::replies::Replies;
use crate::output::{in_sync, output_buffer};
use crate::worker::{PooledScratch, Worker};

/// Buffered replies are flushed before the next group once they exceed this size.
pub(crate) const REPLY_FLUSH_BYTES: usize = 128 << 10;
/// Larger replies are written immediately: a wakeup is cheap compared with copying them.
const DEFERRED_BYTES_MAX: usize = 16 << 10;

/// When replies are handed to the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteTiming {
    /// Before any other connection runs, unless the replies wait for the disk or for replicas.
    Immediately,
    /// Batched with the replies of the other ready connections.
    RoundEnd,
}

/// Writes a finished batch's replies, and returns its buffers to the pool before waiting.
pub async fn finish_batch(
    worker: &Rc<Worker>,
    stream: &Stream,
    conn: &mut Conn,
    mut scratch: PooledScratch,
) -> Result<(), CloseReason> {
    // Pending push messages follow the replies. While blocked, leave them queued so that they stay
    // ordered with the reply.
    if conn.session.has_pushes_to_write() && conn.session.blocked.is_none() {
        conn.session.mailbox().drain_into(scratch.reply.buffer_mut());
    }
    if scratch.reply.is_empty() || scratch.reply.bytes_after(0) > DEFERRED_BYTES_MAX {
        write(worker, stream, conn, Replies::of(&scratch.reply), WriteTiming::Immediately).await?;
        drop(scratch);
        conn.output.reply_memory.set(0);
        return pace(worker, stream, conn).await;
    }
    if scratch.reply.buffer_mut().capacity() > REPLY_FLUSH_BYTES {
        // An earlier reply of the batch was large. Its buffer must not stay in the pool.
        scratch.reply.buffer_mut().shrink_to(DEFERRED_BYTES_MAX);
    }
    conn.output.reply_memory.set(0);
    let replies = scratch.take_replies();
    drop(scratch);
    worker.deferred_replies.update(|count| count + 1);
    // The ring defers to the end of the round by itself, but waking log readers should be deferred
    // too.
    if !matches!(stream, Stream::Ring(_)) || worker.node.replication.is_propagating() {
        RoundEnd::default().await;
    }
    let written =
        write(worker, stream, conn, Replies::contiguous(&replies), WriteTiming::RoundEnd).await;
    worker.deferred_replies.update(|count| count - 1);
    written?;
    worker.recycle_replies(replies);
    pace(worker, stream, conn).await
}

/// Waits while the client reads its buffered replies.
#[inline]
pub(crate) async fn pace(
    worker: &Rc<Worker>,
    stream: &Stream,
    conn: &mut Conn,
) -> Result<(), CloseReason> {
    if Point::AfterReplies.is_due(worker, conn) {
        Box::pin(Point::AfterReplies.wait(worker, Some(stream), conn)).await?;
    }
    Ok(())
}

/// Writes replies if the role they were produced in still holds. Buffers whatever the socket does
/// not accept.
#[inline]
pub(crate) async fn write(
    worker: &Rc<Worker>,
    stream: &Stream,
    conn: &mut Conn,
    replies: Replies<'_>,
    timing: WriteTiming,
) -> Result<(), CloseReason> {
    let node = &worker.node;
    node.replication.wake();
    conn.output.seal(node);
    let point =
        if replies.buffer.is_empty() { Point::WithoutReplies } else { Point::BeforeReplies };
    if point.is_due(worker, conn) {
        Box::pin(point.wait(worker, Some(stream), conn)).await?;
    }
    let pending = conn.output.release(conn.caller.last_write);
    let reply_role = pending.as_ref().map(|pending| pending.role);
    if replies.buffer.is_empty() {
        return Ok(());
    }
    let errors;
    let replies = if std::mem::take(&mut conn.output.is_unconfirmed) {
        errors = in_sync::replace_with_errors(&replies.joined()).ok_or(CloseReason::Dropped)?;
        Replies::contiguous(&errors)
    } else {
        replies
    };
    if reply_role.is_some_and(|reply_role| !node.role.may_reply(reply_role)) {
        return Err(CloseReason::Dropped);
    }
    // A forwarded reply is in transit from here on. Dropping it would fail commands in a handover.
    let reply_role = reply_role.filter(|_| conn.session.proxy.is_none());
    let stats = &worker.stats;
    stats.writes.add(1);
    if conn.output.buffer.is_some() || replies.len() > DEFERRED_BYTES_MAX {
        let limit = node.live.load().output_limit.hard_bytes;
        if limit > 0 && replies.len() as u64 > limit && conn.caller.client.has_output_limit() {
            conn.caller.client.kill_for_output_limit(&node.stats, "a reply exceeds the limit");
            return Err(CloseReason::Closed);
        }
    }
    if conn.output.buffer.is_some() {
        return output_buffer::enqueue(worker, stream, conn, replies.parts(0), reply_role);
    }
    let written = match stream {
        Stream::Ring(socket) if timing == WriteTiming::RoundEnd => {
            socket.write_batched(replies.buffer).await
        }
        _ => replies.try_write(stream),
    };
    let written = match written {
        Ok(written) => written,
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
        Err(error) if outlives_peer(conn, &error) => return Ok(()),
        Err(_) => return Err(CloseReason::Closed),
    };
    stats.bytes_out.add(written as u64);
    conn.caller.client.bytes_out.add(written as u64);
    if written < replies.len() {
        output_buffer::enqueue(worker, stream, conn, replies.parts(written), reply_role)
    } else {
        Ok(())
    }
}

/// Whether to discard the replies and execute the input that has been read. A proxy port writes
/// replies in the middle of a pipeline, whose rest would be lost if the client has already closed.
#[cold]
fn outlives_peer(conn: &Conn, error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
        && conn.session.is_proxy_client()
        && !conn.caller.client.is_killed()
}

/// Writes pending push messages, while the connection has no replies to write.
pub async fn deliver_pushes(
    worker: &Rc<Worker>,
    stream: &Stream,
    conn: &Conn,
) -> Result<(), CloseReason> {
    let mailbox = &conn.session.mailbox();
    while mailbox.has_messages() {
        let mut scratch = worker.take_scratch();
        mailbox.copy_to(scratch.reply.buffer_mut(), REPLY_FLUSH_BYTES);
        let written = match stream {
            Stream::Ring(socket) if scratch.reply.len() <= DEFERRED_BYTES_MAX => {
                let written = socket.write_batched(scratch.reply.as_bytes());
                drop(scratch);
                written.await
            }
            _ => {
                let written = stream.try_write(scratch.reply.as_bytes());
                drop(scratch);
                written
            }
        };
        match written {
            Ok(count) => {
                worker.stats.writes.add(1);
                worker.stats.bytes_out.add(count as u64);
                conn.caller.client.bytes_out.add(count as u64);
                mailbox.advance(count);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if stream.writable().await.is_err() || conn.caller.client.is_killed() {
                    return Err(CloseReason::Closed);
                }
            }
            Err(_) => return Err(CloseReason::Closed),
        }
    }
    if conn.caller.client.is_killed() { Err(CloseReason::Closed) } else { Ok(()) }
}

/// A future that completes after every currently ready task of the worker has run.
#[derive(Default)]
pub struct RoundEnd {
    queued: bool,
}

impl Future for RoundEnd {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.queued {
            return Poll::Ready(());
        }
        self.queued = true;
        // The run queue is FIFO, so this task goes to the back.
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn round_ends_after_all_ready_tasks_ran() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build_local(tokio::runtime::LocalOptions::default())
            .expect("a runtime without i/o");
        let log = Rc::new(RefCell::new(Vec::new()));
        let begin = |number| {
            let log = log.clone();
            tokio::task::spawn_local(async move {
                log.borrow_mut().push(("executed", number));
                RoundEnd::default().await;
                log.borrow_mut().push(("written", number));
            })
        };
        runtime.block_on(async {
            for task in [0, 1, 2].map(begin) {
                task.await.expect("it succeeds");
            }
        });
        let expected = [("executed", 0), ("executed", 1), ("executed", 2)].into_iter().chain([
            ("written", 0),
            ("written", 1),
            ("written", 2),
        ]);
        assert!(log.borrow().iter().copied().eq(expected), "{:?}", log.borrow());
    }
}
