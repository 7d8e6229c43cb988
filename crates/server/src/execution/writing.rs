//! Writing replies to a client.
//!
//! Small replies wait until the other connections that are ready in this round of the worker have
//! been executed too. A write wakes the client if it sleeps, which costs more than a few commands;
//! writes that follow each other closely find it awake. Through `io_uring` they are one system call.
//!
//! **Invariant:** replies leave in the order of the commands, and only while the role under which
//! the commands were executed still holds.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use crate::execution::conn::{Conn, End};
use crate::execution::in_sync;
use crate::execution::output_buffer;
use crate::execution::worker::{Lent, Worker};
use crate::platform::stream::Stream;

/// Replies beyond this are written before the next group is executed.
pub(crate) const REPLY_BYTES_HELD: usize = 128 << 10;
/// Larger replies are written at once: waking a client is little beside copying them.
const DEFERRED_BYTES_MAX: usize = 16 << 10;

/// When replies are handed to the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    /// No other connection has a turn before, unless the replies wait for the disk or for replicas.
    Immediately,
    /// Together with those of the other connections that are ready.
    RoundEnd,
}

/// Writes the replies of a batch that has been executed; the buffers are given back before.
pub(crate) async fn finish_batch(
    worker: &Rc<Worker>,
    stream: &Stream,
    conn: &mut Conn,
    mut lent: Lent,
) -> Result<(), End> {
    // Messages that came meanwhile follow the replies; an answer that is still awaited comes before
    // those that come after it.
    if conn.mailbox.has_mail() && conn.blocked.is_none() {
        conn.mailbox.move_to(lent.reply.buffer_mut());
    }
    if lent.reply.is_empty() || lent.reply.len() > DEFERRED_BYTES_MAX {
        write(worker, stream, conn, lent.reply.as_bytes(), Moment::Immediately).await?;
        drop(lent);
        return output_buffer::be_patient(worker, stream, conn).await;
    }
    let replies = lent.take_replies();
    drop(lent);
    worker.unwritten.update(|count| count + 1);
    // A ring waits for the end of the round by itself. Readers of the log should be woken only then, too.
    if !matches!(stream, Stream::Ring(_)) || worker.node.replication.wants_writes() {
        RoundEnd::default().await;
    }
    let written = write(worker, stream, conn, &replies, Moment::RoundEnd).await;
    worker.unwritten.update(|count| count - 1);
    written?;
    worker.keep_replies(replies);
    output_buffer::be_patient(worker, stream, conn).await
}

/// Writes replies, if the role in which they were made still allows it. What the socket does not take is
/// kept.
#[inline]
pub(crate) async fn write(
    worker: &Rc<Worker>,
    stream: &Stream,
    conn: &mut Conn,
    replies: &[u8],
    moment: Moment,
) -> Result<(), End> {
    let node = &worker.node;
    node.replication.wake();
    let awaited = conn.awaited_offset(node);
    if node.aof.holds(node.replication.offset()) && !replies.is_empty() {
        // On the heap, so that connections that need not wait stay small.
        Box::pin(node.aof.wait_until_released(worker, conn.last_write)).await?;
    }
    // Kept until the replies are with the kernel.
    let owed = conn.owed.take();
    let made_in = owed.as_ref().map(|owed| owed.made_in);
    if replies.is_empty() {
        return Ok(());
    }
    let confirmed;
    let replies = match awaited {
        Some(reply_offset) => {
            confirmed =
                Box::pin(in_sync::confirmed(worker, reply_offset, made_in, replies)).await?;
            &*confirmed
        }
        None => replies,
    };
    if made_in.is_some_and(|made_in| !node.role.may_reply(made_in)) {
        return Err(End::Dropped);
    }
    let stats = &worker.stats;
    stats.writes.add(1);
    if conn.output_buffer.is_some() || replies.len() > DEFERRED_BYTES_MAX {
        let limit = node.live.load().output.hard_bytes;
        if limit > 0 && replies.len() as u64 > limit {
            conn.client.give_up(&node.stats, "a reply exceeds the limit");
            return Err(End::Closed);
        }
    }
    if conn.output_buffer.is_some() {
        return output_buffer::keep(worker, stream, conn, replies, made_in);
    }
    let written = match stream {
        Stream::Ring(socket) if moment == Moment::RoundEnd => socket.write_in_round(replies).await,
        _ => stream.try_write(replies),
    };
    let written = match written {
        Ok(written) => written,
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
        Err(_) => return Err(End::Closed),
    };
    stats.bytes_out.add(written as u64);
    conn.client.traffic[1].add(written as u64);
    match written < replies.len() {
        true => output_buffer::keep(worker, stream, conn, &replies[written..], made_in),
        false => Ok(()),
    }
}

/// Writes what is published for the connection, at a moment at which it has no replies to write.
pub(crate) async fn deliver_mail(
    worker: &Rc<Worker>,
    stream: &Stream,
    conn: &Conn,
) -> Result<(), End> {
    let mailbox = &conn.mailbox;
    while mailbox.has_mail() {
        let written = {
            let mut lent = worker.lend();
            let bytes = lent.reply.buffer_mut();
            mailbox.copy_to(bytes, REPLY_BYTES_HELD);
            stream.try_write(bytes)
        };
        match written {
            Ok(count) => {
                worker.stats.writes.add(1);
                worker.stats.bytes_out.add(count as u64);
                mailbox.advance(count);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if stream.writable().await.is_err() || conn.client.is_killed() {
                    return Err(End::Closed);
                }
            }
            Err(_) => return Err(End::Closed),
        }
    }
    if conn.client.is_killed() { Err(End::Closed) } else { Ok(()) }
}

/// Ends when every task of the worker that is ready now has had its turn.
#[derive(Default)]
pub(crate) struct RoundEnd {
    queued: bool,
}

impl Future for RoundEnd {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.queued {
            return Poll::Ready(());
        }
        self.queued = true;
        // Ready tasks run in the order in which they became ready, so this goes behind them all.
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn a_round_ends_when_all_that_were_ready_have_had_their_turn() {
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
                task.await.expect("it ends well");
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
