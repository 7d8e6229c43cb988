//! Every reason to slow a client down, and the point of a batch at which it applies.
//!
//! | Point | Delay | Who waits | For what |
//! |---|---|---|---|
//! | Before a large group of writes | `ReplicaOverrun` | Its client | The log to come near a replica's limit again |
//! | After a command | `SnapshotCopies` | A writer that made a snapshot retain data | The snapshot to free some |
//! | After a group | `Subscribers` | A publisher | Room in the subscribers' queues |
//! | | `SnapshotBuffers` | A writer | Snapshots to write what writes have handed to them |
//! | | `Indexing` | Any client | The indexes to take the changed documents |
//! | | `RegionCounter` | A writer | The positions of its writes to be counted |
//! | Before the replies | `Fsync` | A writer; with `appendfsync always`, a reader too | The AOF |
//! | | `ReplicaLag` | A writer | Replicas that are too far behind |
//! | | `InSync` | A client with `write-acks insync` | The in-sync set to have what the replies show |
//! | After the replies | `SlowReader` | A client that reads slowly | Its socket |
//! | After the batch | `Eviction` | A client that allocates | Eviction, indexing or defragmentation |
//!
//! A delayed client holds no lock, and its worker serves the others. Unlike a
//! [`Wait`](crate::pipeline::context::Wait), a delay never makes a command run again.
//!
//! To add one, name it in [`Delay`], list it at its point, and say when it is due and how it waits.

use std::rc::Rc;
use std::time::Duration;

use slotward_clients::registry::mark;
use slotward_commands::{CommandId, Flags};
use slotward_persistence::aof::SyncPolicy;
use slotward_runtime::stream::Stream;

use crate::connection::{CloseReason, Conn};
use crate::locks::snapshot_refs;
use crate::memory::backpressure;
use crate::node::Node;
use crate::output::{in_sync, output_buffer, replica_lag};
use crate::worker::Worker;

/// A reason to slow a client down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delay {
    ReplicaOverrun,
    SnapshotCopies,
    Subscribers,
    SnapshotBuffers,
    Indexing,
    RegionCounter,
    Fsync,
    ReplicaLag,
    InSync,
    SlowReader,
    Eviction,
}

/// A point at which clients may be delayed.
#[derive(Debug, Clone, Copy)]
pub enum Point {
    /// Before a group that has writes and comes from a large input.
    BeforeLargeWrites,
    /// After a command during which a snapshot had to retain data.
    AfterRetention,
    /// After a group of commands.
    AfterGroup,
    /// Before replies are written.
    BeforeReplies,
    /// In place of that, for a client without replies.
    WithoutReplies,
    /// After replies have been written or buffered.
    AfterReplies,
    /// Before the next input is read.
    AfterBatch,
}

impl Point {
    #[inline(always)]
    const fn delays(self) -> &'static [Delay] {
        use Delay::*;

        match self {
            Point::BeforeLargeWrites => &[ReplicaOverrun],
            Point::AfterRetention => &[SnapshotCopies],
            Point::AfterGroup => &[Subscribers, SnapshotBuffers, Indexing, RegionCounter],
            Point::BeforeReplies => &[Fsync, ReplicaLag, InSync],
            Point::WithoutReplies => &[ReplicaLag],
            Point::AfterReplies => &[SlowReader],
            Point::AfterBatch => &[Eviction],
        }
    }

    /// Whether to call [`Point::wait`]. This is all that a client pays while nothing is behind.
    #[inline(always)]
    pub fn is_due(self, worker: &Worker, conn: &Conn) -> bool {
        self.delays().iter().any(|delay| delay.is_due(worker, conn))
    }

    /// Waits for each delay that is due. Box the future, to keep the connection's own small.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub async fn wait(
        self,
        worker: &Rc<Worker>,
        stream: Option<&Stream>,
        conn: &mut Conn,
    ) -> Result<(), CloseReason> {
        for delay in self.delays() {
            // An earlier wait may have changed the answer.
            if delay.is_due(worker, conn) {
                delay.wait(worker, stream, conn).await?;
            }
        }
        Ok(())
    }
}

impl Delay {
    #[inline(always)]
    fn is_due(self, worker: &Worker, conn: &Conn) -> bool {
        let node = &worker.node;
        let Conn { caller, session, output, .. } = conn;
        match self {
            Delay::ReplicaOverrun => replica_lag::is_overrun(node, Duration::ZERO),
            // Expiry and eviction retain data too, so readers are exempt. So is a link, which other
            // clients share.
            Delay::SnapshotCopies => {
                may_have_written(node, caller.last_command)
                    && !caller.client.has_flag(mark::PROXY_LINK)
                    && snapshot_refs::must_throttle(node)
            }
            Delay::Subscribers => output.has_published,
            Delay::SnapshotBuffers => {
                output.has_written && node.persistence.pressure.is_over_limit()
            }
            Delay::Indexing => node.search.pressure().is_over_limit(),
            Delay::RegionCounter => node.regions.is_far_ahead_of_counter(caller.last_write),
            Delay::Fsync => {
                let aof = &node.persistence.aof;
                let may_show_writes =
                    || output.exposes_data() || aof.holds_replies(caller.last_write);
                aof.holds_replies(node.replication.offset())
                    && (output.has_written || (may_show_writes() && syncs_always(node)))
            }
            // Each write is checked once, so that the reads after it do not wait.
            Delay::ReplicaLag => {
                output.paced_write != caller.last_write
                    && replica_lag::may_wait(node, caller.last_write)
            }
            Delay::InSync => output.awaits_in_sync && node.in_sync.is_behind(output.reply_offset),
            Delay::SlowReader => output.buffer.as_ref().is_some_and(|it| !it.is_stalled(worker)),
            Delay::Eviction => session.throttle.is_due && session.blocked.is_none(),
        }
    }

    async fn wait(
        self,
        worker: &Rc<Worker>,
        stream: Option<&Stream>,
        conn: &mut Conn,
    ) -> Result<(), CloseReason> {
        let node = &worker.node;
        match self {
            Delay::ReplicaOverrun => replica_lag::wait_for_turn(node, &conn.caller).await,
            Delay::SnapshotCopies => snapshot_refs::throttle(node).await,
            Delay::Subscribers => {
                conn.output.has_published = false;
                node.pubsub.wait_for_capacity().await;
            }
            Delay::SnapshotBuffers => backpressure::wait_for_snapshots(node, &conn.caller).await,
            Delay::Indexing => _ = node.search.pressure().wait_for_capacity().await,
            Delay::RegionCounter => node.wait_for_counter().await,
            Delay::Fsync => {
                node.persistence.aof.wait_until_released(worker, conn.caller.last_write).await?;
            }
            Delay::ReplicaLag => replica_lag::wait(node, &conn.caller).await,
            Delay::InSync => {
                let output = &mut conn.output;
                output.is_unconfirmed =
                    !in_sync::wait_confirmed(worker, output.reply_offset, output.role()).await;
            }
            Delay::SlowReader => {
                let stream = stream.expect("only a socket has buffered output");
                output_buffer::drain_until_stalled(worker, stream, conn).await?;
            }
            Delay::Eviction => backpressure::wait(worker, &mut conn.session).await,
        }
        Ok(())
    }
}

fn may_have_written(node: &Node, command: u16) -> bool {
    let has = |flag| node.commands.info(CommandId(command)).flags.contains(flag);
    command != u16::MAX
        && [Flags::WRITE, Flags::MAY_REPLICATE, Flags::RUNS_QUEUE].into_iter().any(has)
}

fn syncs_always(node: &Node) -> bool {
    SyncPolicy::from_setting(node.live.load().settings.appendfsync) == SyncPolicy::Always
}
