//! The master's side of a replica's link: the initial sync, then streaming the log.
//!
//! Runs as a task on the connection's worker. The task is woken at most once per batch of commands,
//! and sends all new log bytes. A busy link batches them: see [`SendRate`].

mod catch_up;
mod full_sync;

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use slotward_clients::registry::mark;
use slotward_commands::{CommandLookup, Flags};
use slotward_engine::connection::DetachedConnection;
use slotward_engine::node::Node;
use slotward_engine::state::replicas::{Replica, ReplicaState};
use slotward_engine::worker::Worker;
use slotward_failover::{LeaseAck, NodeEvent};
use slotward_replication::{
    LogReader, Replconf, Resume, push_ack_request_frame, push_stamp_frame, push_stream_header,
};
use slotward_resp::{Args, CommandDecoder, Decoded, Limits};
use slotward_tasks::{Ticker, Timer};
use slotward_types::{Millis, ReplOffset};
use tokio::time::{Interval, MissedTickBehavior, interval_at, timeout};

use crate::copy::{BacklogError, CHUNK_BYTES};
use crate::output::{Output, SendRate};
use crate::pacing::StreamPacer;
use crate::{INDEXING_OPTION, refusal};
use catch_up::Transfer;

/// RDB bytes written before yielding to the worker's other connections.
const WRITE_BYTES_PER_TURN: usize = 64 << 10;
/// Maximum unparsed input. Replicas send only short commands.
const INPUT_BYTES_MAX: usize = 64 << 10;
/// How long writes are batched while the replica's acknowledgement is outstanding. The runtime's timer
/// rounds this up to a millisecond.
const ACK_WINDOW: Duration = Duration::from_micros(500);
const TICK: Duration = Duration::from_secs(1);

/// A replica's sync request.
#[derive(Debug, Clone, Copy)]
pub struct SyncRequest {
    /// The position for a partial resync.
    pub resume: Option<Resume>,
    /// The replica sent `PSYNC`, so it expects a sync type reply and sends acknowledgements.
    pub psync: bool,
}

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error("the replica closed the link")]
    Closed,
    #[error("the link broke: {0}")]
    Io(#[from] io::Error),
    #[error("the replica was refused: {0}")]
    Refused(String),
    #[error("the role of this node has changed")]
    RoleChanged,
    #[error("the replica timed out")]
    TimedOut,
    #[error("the replica fell too far behind")]
    TooFarBehind,
    #[error("the replica fell too far behind: {0}")]
    Backlog(#[from] BacklogError),
    #[error("the replica sent an invalid command")]
    Protocol,
    #[error(
        "Replica generated a reply to command '{0}', disconnecting it: this command is not \
        allowed on a replication link"
    )]
    UnexpectedCommand(String),
    #[error("the snapshot failed: {0}")]
    Snapshot(String),
}

impl SessionError {
    fn from_send_error(error: io::Error) -> SessionError {
        if error.kind() == io::ErrorKind::TimedOut {
            SessionError::TimedOut
        } else {
            SessionError::Io(error)
        }
    }
}

/// Serves a replica until its link ends.
pub async fn serve(detached: Rc<DetachedConnection>, request: SyncRequest) {
    let node = detached.worker.node.clone();
    let peer = detached.handshake.as_deref().cloned().unwrap_or_default();
    detached.client.set_flag(mark::REPLICA, true);
    let replica = node.replication.replicas.register(&detached.client, peer, request.psync);
    tracing::info!(
        replica = replica.ip,
        port = replica.peer.listening_port,
        "a replica requested a sync"
    );
    let mut session = Session {
        node: node.clone(),
        connection: detached.clone(),
        replica: replica.clone(),
        request,
        input: Input { buffer: detached.unread.clone(), decoder: CommandDecoder::default() },
        has_acked: false,
        lacks_aof_since: None,
        reports_indexing: false,
        ack_requested: None,
        send_rate: SendRate::new(Instant::now()),
        send_timer: Timer::default(),
        sent_bytes: Rc::default(),
        pacer: None,
        ticks: ticks(),
    };
    let result = session.run().await;
    let closed_by_peer = matches!(result, Err(SessionError::Closed));
    if matches!(result, Err(SessionError::TimedOut)) && replica.state() != ReplicaState::Online {
        tracing::warn!(replica = replica.ip, "Disconnecting timedout replica (full sync)");
    }
    if let Err(error) = result {
        tracing::info!(
            replica = replica.ip,
            port = replica.peer.listening_port,
            "the link to a replica ended: {error}"
        );
    }
    node.replication.replicas.unregister(&replica);
    if !node.replication.replicas.is_any_waiting() {
        crate::snapshot::stop_all(&node);
    }
    // The link's end is reported before the connection closes. The replica may mistake a closed
    // connection for a crash, so the master must stop relying on its promise first.
    if let Some(member) = replica.peer.member.filter(|_| !closed_by_peer) {
        let of = slotward_topology::Member { node: member.node, incarnation: member.incarnation };
        node.replication.emit_event(NodeEvent::ReplicaGone { member: of, epoch: member.epoch });
    }
}

/// The first tick is delayed, so that the sync reply precedes any keepalive.
fn ticks() -> Interval {
    let mut ticks = interval_at((Instant::now() + TICK).into(), TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Unparsed input from the replica.
struct Input {
    buffer: Vec<u8>,
    decoder: CommandDecoder,
}

struct Session {
    node: Arc<Node>,
    connection: Rc<DetachedConnection>,
    replica: Arc<Replica>,
    request: SyncRequest,
    input: Input,
    /// Whether the replica has acknowledged anything on this link.
    has_acked: bool,
    lacks_aof_since: Option<Instant>,
    /// An `INDEXING` report precedes the next acknowledgement.
    reports_indexing: bool,
    /// The offset and time of the last acknowledgement request, if clients wait for it.
    ack_requested: Option<(ReplOffset, Instant)>,
    send_rate: SendRate,
    send_timer: Timer,
    sent_bytes: Rc<Cell<u64>>,
    /// Set once the replica streams the log.
    pacer: Option<StreamPacer>,
    ticks: Interval,
}

/// An event in the streaming loop.
enum Event {
    Received,
    Writable,
    LogReady,
    Notified,
    Tick,
}

impl Session {
    async fn run(&mut self) -> Result<(), SessionError> {
        self.admit().await?;
        let reader = match self.resume() {
            Some(reader) => self.partial_resync(reader).await?,
            None => {
                let transfer = self.full_sync().await?;
                if self.replica.peer.rdb_only {
                    drop(transfer);
                    return self.close_gracefully().await;
                }
                self.go_online(transfer.sent_offset(), true);
                self.send_backlog(transfer).await?
            }
        };
        self.stream(reader).await
    }

    async fn partial_resync(&mut self, reader: LogReader) -> Result<LogReader, SessionError> {
        let (id, _) = self.node.replication.id_and_offset();
        let line = if self.replica.peer.supports_psync2 {
            format!("+CONTINUE {id}\r\n")
        } else {
            "+CONTINUE\r\n".to_owned()
        };
        self.write_all(line.as_bytes()).await?;
        tracing::info!(replica = self.replica.ip, "accepted a partial resync");
        self.go_online(reader.position(), false);
        if self.replica.peer.is_copy_only {
            let transfer = Transfer::start(self, reader)?;
            return self.send_backlog(transfer).await;
        }
        Ok(reader)
    }

    fn go_online(&mut self, position: ReplOffset, is_full_sync: bool) {
        self.replica.acknowledge(ReplOffset(0));
        self.replica.set_state(ReplicaState::Online);
        let (node, replica) = (self.node.clone(), self.replica.clone());
        self.pacer = Some(StreamPacer::new(node, replica, position, is_full_sync));
    }

    /// Rejects the replica if this node cannot serve it.
    async fn admit(&mut self) -> Result<(), SessionError> {
        let replication = &self.node.replication;
        let refusal = if let Err(refusal) = refusal::check(&self.node, &self.replica.peer) {
            Some(format!("-{refusal}\r\n"))
        } else if replication.is_following() && !replication.is_link_up() {
            // This node's data may be stale, or about to be replaced by a full sync.
            Some("-NOMASTERLINK Can't SYNC while not connected with my master\r\n".to_owned())
        } else {
            let local = *replication.identity.lock();
            let local_epoch = local.map(|local| local.epoch);
            // A replica must be in the master's epoch, which may have changed since its `REPLCONF`.
            // The replica is registered by now, so a later epoch disconnects it.
            match self.replica.peer.member {
                Some(member) if local_epoch != Some(member.epoch) => {
                    Some(format!("-STALEEPOCH this node left epoch {}\r\n", member.epoch))
                }
                _ => None,
            }
        };
        match refusal {
            None => {
                // From now on, a replica that returns may have its keys from this run.
                if self.replica.is_follower {
                    replication.lacks_files.store(false, Ordering::Relaxed);
                }
                Ok(())
            }
            Some(line) => {
                self.write_all(line.as_bytes()).await?;
                Err(SessionError::Refused(line.trim_end().to_owned()))
            }
        }
    }

    fn resume(&self) -> Option<LogReader> {
        let replication = &self.node.replication;
        if self.replica.peer.rdb_only {
            return None;
        }
        let reader = self.request.resume.and_then(|from| replication.log.attach(from));
        if reader.is_some() {
            replication.counters.on_sync_served(&replication.counters.partial);
        } else if self.request.resume.is_some() {
            replication.counters.partial_denied.fetch_add(1, Ordering::Relaxed);
        }
        reader
    }

    // --- the log

    async fn stream(&mut self, mut reader: LogReader) -> Result<(), SessionError> {
        let framed = self.replica.peer.member.is_some();
        let mut out = Output::default();
        let mut over_soft_since = None;
        let mut lag_before = u64::MAX;
        loop {
            if out.is_empty() {
                reader.release();
                self.fill(&mut reader, framed, &mut out)?;
                self.replica.output_bytes.store(out.memory_bytes() as u64, Ordering::Relaxed);
            }
            match self.next_event(&reader, !out.is_empty()).await? {
                Event::Received => self.receive()?,
                Event::Writable => {
                    self.on_written(count_written(out.write_to(&self.connection.stream))?)
                }
                Event::LogReady => {
                    yield_to_clients(&reader, &mut lag_before, self.ack_requested.is_some()).await
                }
                Event::Notified => self.check_disconnect()?,
                Event::Tick => {
                    self.check_peer()?;
                    self.check_lag(&reader, &mut over_soft_since)?;
                }
            }
        }
    }

    /// Fills the output buffer: any pending lease ping, then new log bytes.
    fn fill(
        &mut self,
        reader: &mut LogReader,
        framed: bool,
        out: &mut Output,
    ) -> Result<(), SessionError> {
        if framed {
            self.push_lease_ping(out);
        }
        let is_nothing_new = reader.lag_bytes() == 0 && !reader.is_lost();
        if is_nothing_new || (out.is_empty() && self.batch_until(reader).is_some()) {
            return Ok(());
        }
        let bytes = reader.lag_bytes().min(CHUNK_BYTES as u64) as usize;
        if framed {
            push_stream_header(&mut out.tail, bytes);
        }
        out.add_log(reader, bytes, &self.connection.stream)
            .map_err(|_| SessionError::TooFarBehind)?;
        // Bytes logged under a new replication ID must not reach a replica that knows only the old
        // ID, or its next partial resync would fail.
        self.check_disconnect()?;
        if let Some(pacer) = &mut self.pacer {
            pacer.on_sent(reader.position());
        }
        let now = Instant::now();
        self.send_rate.on_send(now);
        let is_awaited = framed && self.node.in_sync.is_used(&self.node);
        self.ack_requested = is_awaited.then(|| (reader.position(), now));
        if is_awaited {
            push_ack_request_frame(&mut out.tail);
        }
        Ok(())
    }

    fn push_lease_ping(&self, out: &mut Output) {
        let Some(ping) = self.replica.pending_ping.lock().take() else { return };
        let role = &self.node.role;
        // The replica takes its data for current once it reaches this offset. Without a lease, a new
        // master may have later writes.
        let end = if role.holds_lease(role.load()) {
            self.node.replication.log.end()
        } else {
            slotward_replication::Freshness::NO_LEASE
        };
        push_stamp_frame(&mut out.tail, ping.sent.0, ping.lease.0, end);
    }

    /// The time until which new writes are batched for the next send, if they are. Writes that
    /// clients wait for are batched only while an acknowledgement is outstanding.
    fn batch_until(&self, reader: &LogReader) -> Option<Instant> {
        if reader.lag_bytes() >= CHUNK_BYTES as u64 {
            return None;
        }
        let now = Instant::now();
        if let Some((offset, requested_at)) = self.ack_requested {
            let until = requested_at + ACK_WINDOW;
            return (self.replica.acked() < offset && now < until).then_some(until);
        }
        let is_awaited = reader.position() < self.node.replication.replicas.awaited_offset();
        self.send_rate.next_send(now).filter(|_| !is_awaited)
    }

    async fn next_event(
        &mut self,
        reader: &LogReader,
        has_pending_output: bool,
    ) -> Result<Event, SessionError> {
        let stream = &self.connection.stream;
        let batch_until = self.batch_until(reader).filter(|_| !has_pending_output);
        let expects_ack = self.ack_requested.is_some();
        let log_ready = async {
            match batch_until {
                // The acknowledgement nearly always comes first, and cancelling this timer is free.
                Some(until) if expects_ack => tokio::time::sleep_until(until.into()).await,
                Some(until) => self.send_timer.sleep_until(until).await,
                None => {}
            }
            std::future::poll_fn(|context| {
                if has_pending_output { Poll::Pending } else { reader.poll_ready(context) }
            })
            .await;
        };
        tokio::select! {
            ready = stream.readable() => ready.map(|()| Event::Received).map_err(SessionError::Io),
            ready = stream.writable(), if has_pending_output => {
                ready.map(|()| Event::Writable).map_err(SessionError::Io)
            }
            () = log_ready => Ok(Event::LogReady),
            () = self.replica.notify.notified() => Ok(Event::Notified),
            _ = self.ticks.tick() => Ok(Event::Tick),
        }
    }

    fn check_disconnect(&self) -> Result<(), SessionError> {
        if self.replica.must_disconnect.load(Ordering::Acquire) {
            Err(SessionError::RoleChanged)
        } else {
            Ok(())
        }
    }

    /// Fails if the replica is silent, or may no longer have this node's data.
    fn check_peer(&self) -> Result<(), SessionError> {
        refusal::check_encryption(&self.replica.peer)
            .map_err(|refusal| SessionError::Refused(refusal.to_string()))?;
        let timed_out = Duration::from_secs(self.replica.lag_seconds()) > self.repl_timeout();
        // A `SYNC` client sends no acknowledgements.
        if self.request.psync && timed_out { Err(SessionError::TimedOut) } else { Ok(()) }
    }

    fn check_lag(
        &self,
        reader: &LogReader,
        over_since: &mut Option<Instant>,
    ) -> Result<(), SessionError> {
        let live = self.node.live.load();
        let limit = live.settings.client_output_buffer_limit.replica;
        // A partial resync may legitimately start a whole backlog behind, and a full sync further.
        let is_catching_up = self.pacer.as_ref().is_some_and(StreamPacer::is_effective);
        if limit.soft_bytes == 0
            || reader.lag_bytes() <= limit.soft_bytes.max(live.backlog_bytes())
            || is_catching_up
        {
            *over_since = None;
            return Ok(());
        }
        let since = over_since.get_or_insert_with(Instant::now);
        if since.elapsed() > Duration::from_secs(limit.soft_seconds) {
            return Err(SessionError::TooFarBehind);
        }
        Ok(())
    }

    fn repl_timeout(&self) -> Duration {
        Duration::from_secs(self.node.live.load().settings.repl_timeout)
    }

    // --- the socket

    /// Writes all bytes. Fails if the replica accepts nothing for `repl-timeout`.
    async fn write_all(&self, bytes: &[u8]) -> Result<(), SessionError> {
        let mut remaining = bytes;
        while !remaining.is_empty() {
            match timeout(self.repl_timeout(), self.connection.stream.writable()).await {
                Ok(ready) => ready?,
                Err(_) => return Err(SessionError::TimedOut),
            }
            let chunk = &remaining[..remaining.len().min(WRITE_BYTES_PER_TURN)];
            remaining = &remaining[self.write_some(chunk)?..];
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Writes without blocking.
    fn write_some(&self, bytes: &[u8]) -> io::Result<usize> {
        let written = count_written(self.connection.stream.try_write(bytes))?;
        self.on_written(written);
        Ok(written)
    }

    /// During a full sync, any traffic shows that the replica is at work.
    fn on_traffic(&self) {
        if self.pacer.is_none() {
            self.replica.write_limit.record_progress();
        }
    }

    fn on_written(&self, bytes: usize) {
        self.on_traffic();
        self.sent_bytes.update(|sent| sent + bytes as u64);
        self.connection.client.bytes_out.add(bytes as u64);
        self.node.stats.shared.replication_out.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Reads available input and processes its acknowledgements.
    fn receive(&mut self) -> Result<(), SessionError> {
        let mut chunk = [0; 4096];
        loop {
            match self.connection.stream.try_read(&mut chunk) {
                Ok(0) => return Err(SessionError::Closed),
                Ok(read) => {
                    self.on_traffic();
                    self.connection.client.bytes_in.add(read as u64);
                    self.input.buffer.extend_from_slice(&chunk[..read]);
                    if self.input.buffer.len() > INPUT_BYTES_MAX {
                        self.parse_input()?;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        self.parse_input()
    }

    /// Logs why in-sync writes time out. A replica's first AOF may take a moment.
    fn report_missing_aof(&mut self, is_missing: bool) {
        const INTERVAL: Duration = Duration::from_secs(10);
        if !is_missing {
            self.lacks_aof_since = None;
        } else if self.lacks_aof_since.get_or_insert_with(Instant::now).elapsed() >= INTERVAL {
            self.lacks_aof_since = None;
            tracing::warn!(
                replica = %self.replica.ip,
                "the shard has insync-durable, and this replica has no AOF: in-sync writes time out until it has one"
            );
        }
    }

    fn parse_input(&mut self) -> Result<(), SessionError> {
        let mut buffer = std::mem::take(&mut self.input.buffer);
        let mut at = 0;
        loop {
            let mut spans = Vec::new();
            self.input.decoder = CommandDecoder::default();
            let decoded =
                self.input.decoder.decode(&mut buffer, at, &mut spans, &Limits::UNAUTHENTICATED);
            match decoded.map_err(|_| SessionError::Protocol)? {
                Decoded::Incomplete { .. } => break,
                Decoded::Command { end } => {
                    self.on_command(Args::new(&buffer, &spans))?;
                    at = end;
                }
            }
        }
        buffer.drain(..at);
        if buffer.len() > INPUT_BYTES_MAX {
            return Err(SessionError::Protocol);
        }
        self.input.buffer = buffer;
        Ok(())
    }

    fn on_command(&mut self, args: Args<'_>) -> Result<(), SessionError> {
        if args.is_empty() {
            // A keepalive.
            return Ok(());
        }
        let table = &self.node.commands;
        match table.find(args) {
            CommandLookup::Command(id) if table.info(id).flags.contains(Flags::REPLICA_LINK) => {}
            CommandLookup::Command(id) => {
                return Err(SessionError::UnexpectedCommand(
                    table.registry().full_name(id).to_owned(),
                ));
            }
            _ => return Err(SessionError::UnexpectedCommand("unknown".to_owned())),
        }
        if args.get(3) == Some(INDEXING_OPTION) {
            self.reports_indexing = true;
            return Ok(());
        }
        // Handshake options cannot change during the link.
        let mut peer = self.replica.peer.clone();
        let Replconf::Ack { offset, stamp, durable } = peer.on_replconf(args.from(1), None) else {
            return Ok(());
        };
        // An offset beyond the log's end would acknowledge future writes.
        let offset = offset.min(self.node.replication.log.end());
        self.has_acked = true;
        self.replica
            .is_indexing
            .store(std::mem::take(&mut self.reports_indexing), Ordering::Relaxed);
        self.replica.acknowledge(offset);
        if let Some(pacer) = &mut self.pacer {
            pacer.on_ack(offset);
        }
        let durable = durable.map(|durable| durable.min(offset));
        self.replica.set_durable(durable);
        self.node.replication.replicas.ack_notify.notify_waiters();
        // The acknowledgement counts for the node, incarnation and epoch of the handshake, whatever
        // the current epoch is.
        let Some(member) = self.replica.peer.member else { return Ok(()) };
        let epoch = member.epoch;
        let from = slotward_topology::Member { node: member.node, incarnation: member.incarnation };
        let needs_fsync = self.node.live.load().is_in_sync_durable;
        self.report_missing_aof(needs_fsync && durable.is_none());
        // If only fsynced bytes count, a replica without an AOF confirms nothing.
        let effective_offset = if needs_fsync { durable.unwrap_or(ReplOffset(0)) } else { offset };
        let end = self.node.replication.offset();
        self.node.in_sync.successors.on_ack(epoch, from, offset, end);
        self.node.in_sync.on_ack(epoch, from, effective_offset);
        if let Some(sent) = stamp {
            // A replica with a stalled disk lags, and leaves the in-sync set.
            let has_aof = self.replica.durable().is_some();
            let offset = if has_aof && self.node.in_sync.is_used(&self.node) {
                effective_offset
            } else {
                offset
            };
            let ack = LeaseAck { from, epoch, sent: Millis(sent), offset };
            self.node.replication.emit_event(NodeEvent::LeaseAck(ack));
        }
        Ok(())
    }
}

/// Lets the worker's other connections run before the next send: if clients wait for the replica, so
/// that their writes share it, and between large sends, unless the lag is growing.
async fn yield_to_clients(reader: &LogReader, lag_before: &mut u64, is_awaited: bool) {
    let lag = reader.lag_bytes();
    let should_yield = if lag < CHUNK_BYTES as u64 {
        *lag_before = u64::MAX;
        is_awaited
    } else {
        lag < std::mem::replace(lag_before, lag.min(*lag_before))
    };
    if should_yield {
        tokio::task::yield_now().await;
    }
}

/// The bytes that a non-blocking write has taken.
fn count_written(result: io::Result<usize>) -> io::Result<usize> {
    match result {
        Ok(0) => Err(io::ErrorKind::WriteZero.into()),
        Ok(written) => Ok(written),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        Err(error) => Err(error),
    }
}

/// Appends periodic `PING`s to the stream, so that they also reach sub-replicas.
pub(crate) async fn keep_alive(worker: Rc<Worker>) {
    let node = worker.node.clone();
    let mut ticks = Ticker::new(TICK);
    let mut last_ping = Instant::now();
    let mut no_replicas_since = Instant::now();
    loop {
        ticks.tick().await;
        let (period, ttl) = {
            let settings = &node.live.load().settings;
            (settings.repl_ping_replica_period, settings.repl_backlog_ttl)
        };
        if !node.replication.replicas.all().is_empty() {
            no_replicas_since = Instant::now();
        } else if ttl > 0 && no_replicas_since.elapsed() > Duration::from_secs(ttl) {
            super::free_backlog(&node).await;
        }
        if last_ping.elapsed() < Duration::from_secs(period) {
            continue;
        }
        last_ping = Instant::now();
        if node.replication.is_propagating() && node.replication.replicas.count_online(|_| true) > 0
        {
            let _barrier_guard = worker.participant.enter();
            // Do not append without a lease: a new master may already be writing from this offset.
            if !node.role.holds_lease(node.role.load()) {
                continue;
            }
            node.replication.append_control(&[b"PING"]);
        }
    }
}
