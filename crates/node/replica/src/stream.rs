//! Parses, applies, logs and acknowledges the master's stream.
//!
//! **Invariant:** no barrier action runs between a unit's changes and the append of its bytes.
//!
//! A snapshot or a promotion therefore finds the data and the log at the same offset. An
//! acknowledgement reports the end of the log, so it never covers bytes that are not applied.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_engine::apply::{Applier, ApplyError, BatchApplier, Failure, OnHang, UnitBatch};
use slotward_engine::memory::backpressure::wait_for_disk;
use slotward_engine::node::Node;
use slotward_engine::node::capacity::CapacityError;
use slotward_engine::script;
use slotward_engine::worker::Worker;
use slotward_failover::{LeasePing, NodeEvent};
use slotward_keyspace::DbIndex;
use slotward_regions::Record;
use slotward_replication::{Freshness, LinkDecoder, LinkEvent, StreamParser, Target, Unit};
use slotward_resp::{Args, encode_command};
use slotward_runtime::clock;
use slotward_topology::SlotMarker;
use slotward_types::{Millis, ReplOffset};
use slotward_verify::Mark;
use smallvec::SmallVec;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use crate::link_to_master::{LinkError, LinkToMaster, TICK, TargetReceiver};
use crate::wire::Wire;
use crate::{INDEXING_OPTION, verify};

/// Size of the read buffer.
pub(super) const READ_BYTES: usize = 256 << 10;
/// Reading stops at this size, so that acknowledgements and lease pings are not delayed for long.
const RECEIVED_BYTES_MAX: usize = 4 * READ_BYTES;
/// Minimum time for which buffers stay enlarged after a backlog or a large write.
const BUFFER_RELEASE_DELAY: Duration = Duration::from_millis(100);
/// Number of units that are parsed at a time.
const UNITS_PER_PARSE: usize = 64;
/// Time limit for draining received data before closing the link.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// Time after which the applier lets its thread's other tasks run.
const TIME_SLICE: Duration = Duration::from_millis(5);
/// Interval at which progress is acknowledged. The master paces its writers by it.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(25);

/// A link whose stream is being applied.
pub(super) struct Streaming<'f> {
    pub(super) to_master: &'f LinkToMaster,
    pub(super) wire: Wire,
    pub(super) parser: StreamParser,
    pub(super) batches: BatchApplier,
    /// In a managed shard, separates stamps from stream bytes.
    pub(super) frames: Option<LinkDecoder>,
    pub(super) freshness: Freshness,
    /// An acknowledged offset that was not durable yet. It is acknowledged again after the fsync.
    pub(super) pending_fsync_ack: Option<ReplOffset>,
    pub(super) last_ack: Cell<LastAck>,
    pub(super) progress_ticks: Interval,
    /// When a backlog or a large write last enlarged the buffers, unless they have been freed since.
    pub(super) backlog_at: Option<Instant>,
}

/// The timer for [`Streaming::progress_ticks`].
pub(super) fn progress_ticks() -> Interval {
    let mut ticks = interval(PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// What was last acknowledged on a link.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LastAck {
    offset: ReplOffset,
    /// The newest stamp that was echoed.
    stamp: Option<u64>,
}

/// Streaming ends only with an error.
pub(super) enum Never {}

impl Streaming<'_> {
    /// Applies the stream until the link fails or the target changes.
    pub(super) async fn run(mut self, targets: &mut TargetReceiver) -> Result<Never, LinkError> {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_io = Instant::now();
        let mut has_logged_overflow = false;
        self.apply_received().await?;
        loop {
            self.release_buffers_after_backlog();
            let link = self.to_master.link();
            let overflow = self.to_master.node.check_overflow().err();
            if let Some(error) = overflow
                && !std::mem::replace(&mut has_logged_overflow, true)
            {
                tracing::error!("replication is paused: {error}");
            }
            // A replica cannot refuse writes, so its stream waits until it can store them.
            let is_paused = overflow.is_some() || self.to_master.node.is_storage_stalled();
            let has_progress =
                self.to_master.node.replication.log.end() > self.last_ack.get().offset;
            tokio::select! {
                biased;
                _ = targets.changed() => {
                    self.drain().await;
                    return Err(LinkError::Replaced);
                }
                () = link.notify.notified() => {
                    if let Some(sent) = self.to_master.take_lease_ack() {
                        self.acknowledge(Some(sent)).await?;
                    }
                }
                _ = self.progress_ticks.tick(), if has_progress => self.acknowledge(None).await?,
                () = self.to_master.node.persistence.aof.synced().notified(), if self.pending_fsync_ack.is_some() => {
                    if self.to_master.node.persistence.aof.durable_offset() >= self.pending_fsync_ack {
                        self.pending_fsync_ack = None;
                        self.acknowledge(None).await?;
                    }
                }
                _ = ticks.tick() => {
                    if last_io.elapsed() > self.wire.repl_timeout() {
                        return Err(LinkError::TimedOut);
                    }
                    self.acknowledge(None).await?;
                }
                ready = self.wire.stream.readable(), if !is_paused => {
                    ready?;
                    if self.wire.try_read()? {
                        last_io = Instant::now();
                        link.record_io();
                        self.read_more();
                        self.apply_received().await?;
                    }
                }
            }
        }
    }

    /// Frees the megabytes that a backlog has left in the buffers. They count towards `maxmemory`,
    /// and would take that room from the data for as long as the link lasts.
    fn release_buffers_after_backlog(&mut self) {
        if self.backlog_at.take_if(|at| at.elapsed() >= BUFFER_RELEASE_DELAY).is_some() {
            self.wire.received.shrink_to_fit();
            self.parser.release_buffers();
            self.batches.release_buffers();
        }
    }

    /// Reads what else has arrived, so that a replica that is behind gets large batches. The next
    /// read reports any error, after these bytes are applied.
    fn read_more(&mut self) {
        while self.wire.received.len() < RECEIVED_BYTES_MAX && self.wire.try_read().unwrap_or(false)
        {
        }
    }

    /// Applies the data remaining in the socket's receive buffer.
    ///
    /// After a crash of the master, these may be the only copy of its last writes.
    async fn drain(&mut self) {
        // Let the runtime poll for data that arrived while this thread was busy or stopped.
        tokio::task::yield_now().await;
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while Instant::now() < deadline {
            match self.wire.try_read() {
                Ok(true) => {
                    if let Err(error) = self.apply_received().await {
                        tracing::warn!(
                            "the rest of the master's stream cannot be applied: {error}"
                        );
                        return;
                    }
                }
                Ok(false) | Err(_) => return,
            }
        }
    }

    async fn apply_received(&mut self) -> Result<(), LinkError> {
        let received = std::mem::take(&mut self.wire.received);
        let received_at = clock::boot_now();
        let mut ack_wanted = false;
        match &mut self.frames {
            None => self.parser.feed(&received),
            Some(frames) => {
                let mut stamp = None;
                let parser = &mut self.parser;
                frames.feed(&received, |event| match event {
                    LinkEvent::Stream(bytes) => parser.feed(bytes),
                    LinkEvent::Stamp { sent_ms: sent, lease_ms: lease, log_end } => {
                        self.freshness.on_stamp(received_at, sent, log_end);
                        stamp = Some((sent, lease));
                    }
                    LinkEvent::AckRequest => ack_wanted = true,
                })?;
                // The stamp is not echoed here. The echo is a promise, which the state machine must
                // record before it is sent.
                if let Some((sent, lease)) = stamp
                    && let Some(members) = self.to_master.target.members
                {
                    let master = members.master;
                    self.to_master.node.replication.emit_event(NodeEvent::LeasePing(LeasePing {
                        from: slotward_topology::Member {
                            node: master.node,
                            incarnation: master.incarnation,
                        },
                        epoch: master.epoch,
                        sent: Millis(sent),
                        lease: Millis(lease),
                    }));
                }
            }
        }
        self.batches.is_behind = received.len() >= READ_BYTES;
        // A large write may arrive in small parts.
        if self.batches.is_behind || self.parser.pending_bytes() >= READ_BYTES {
            self.backlog_at = Some(Instant::now());
        }
        // Reuse the buffer.
        self.wire.received = received;
        self.wire.received.clear();
        match self.apply_and_report().await {
            Ok(requested) => ack_wanted |= requested,
            // The data matches the log, so the next link can resume.
            Err(LinkError::Apply(error)) if error.is_interrupted => {
                self.to_master.node.replication.wake();
                return Err(CapacityError::Hung.into());
            }
            Err(error) => {
                if let LinkError::Apply(apply_error) = &error {
                    self.to_master.on_apply_error(apply_error).await;
                }
                return Err(error);
            }
        }
        self.to_master.node.replication.wake();
        let as_of = match self.frames {
            None => Some(received_at),
            Some(_) => self.freshness.on_applied(self.to_master.node.replication.log.end()),
        };
        if let Some(as_of) = as_of {
            self.to_master.link().fresh_as_of.store(as_of.0, Ordering::Relaxed);
        }
        if ack_wanted {
            self.acknowledge(None).await?;
            let node = &self.to_master.node;
            let end = node.replication.log.end();
            self.pending_fsync_ack =
                node.persistence.aof.durable_offset().filter(|durable| *durable < end).map(|_| end);
        }
        self.to_master.node.wait_for_counter().await;
        wait_for_disk(&self.to_master.node).await;
        Ok(())
    }

    /// Applies all complete units, and shows the master meanwhile that this node is at work. Returns
    /// whether the master requested an acknowledgement.
    async fn apply_and_report(&mut self) -> Result<bool, LinkError> {
        let replication = &self.to_master.node.replication;
        let acks = Acks { to_master: self.to_master, wire: &self.wire, last: &self.last_ack };
        let progress = || (replication.log.end(), replication.work_steps.load(Ordering::Relaxed));
        let mut reported = progress();
        let mut applying = pin!(apply_units(self.to_master, &mut self.parser, &mut self.batches));
        loop {
            tokio::select! {
                biased;
                // First, so that short work sets no timer.
                outcome = &mut applying => return outcome,
                _ = self.progress_ticks.tick() => {
                    // A node that waits for a hung disk must leave the in-sync set.
                    if std::mem::replace(&mut reported, progress()) != reported {
                        acks.report_progress().await;
                    }
                }
            }
        }
    }

    /// Acknowledges our offset, echoing the master's stamp if given.
    pub(super) async fn acknowledge(&self, sent: Option<u64>) -> Result<(), LinkError> {
        Acks { to_master: self.to_master, wire: &self.wire, last: &self.last_ack }.send(sent).await
    }
}

impl LinkToMaster {
    /// The stamp that the state machine has promised to this master, and that is not echoed yet.
    fn take_lease_ack(&self) -> Option<u64> {
        let (epoch, sent) = self.link().lease_ack.lock().take()?;
        // An acknowledgement meant for an earlier master would be a false promise to this one.
        (self.target.members?.replica.epoch == epoch).then_some(sent)
    }
}

/// The sending half of a link.
struct Acks<'s> {
    to_master: &'s LinkToMaster,
    wire: &'s Wire,
    last: &'s Cell<LastAck>,
}

impl Acks<'_> {
    /// Shows the master that a long backlog is being applied.
    ///
    /// New stamps wait behind that backlog, so the last one is repeated. That promises nothing new, but
    /// keeps this node in the in-sync set.
    async fn report_progress(&self) {
        let stamp = self.to_master.take_lease_ack().or(self.last.get().stamp);
        // What was received is applied even if the link has failed. The next read reports that.
        let _sent = self.send(stamp).await;
    }

    async fn send(&self, sent: Option<u64>) -> Result<(), LinkError> {
        let node = &self.to_master.node;
        let end = node.replication.log.end();
        self.last.set(LastAck { offset: end, stamp: sent.or(self.last.get().stamp) });
        let offset = end.to_string();
        let durable = node.persistence.aof.durable_offset();
        let mut words = vec![b"REPLCONF".to_vec(), b"ACK".to_vec(), offset.clone().into()];
        if let Some(durable) = durable {
            words.extend([b"FACK".to_vec(), durable.to_string().into()]);
        }
        if let Some(sent) = sent {
            words.extend([b"STAMP".to_vec(), sent.to_string().into()]);
        }
        let mut out = Vec::new();
        if node.is_indexing() {
            let report = [&b"REPLCONF"[..], b"ACK", offset.as_bytes(), INDEXING_OPTION, b"1"];
            encode_command(&mut out, report);
        }
        encode_command(&mut out, words.iter().map(Vec::as_slice));
        self.wire.write(&out).await
    }
}

/// Applies all complete units. Returns whether the master requested an acknowledgement.
async fn apply_units(
    to_master: &LinkToMaster,
    parser: &mut StreamParser,
    batches: &mut BatchApplier,
) -> Result<bool, LinkError> {
    let node = &to_master.node;
    let mut append = |batch: &UnitBatch, _: &[Failure]| {
        if batch.has_attachments {
            node.apply_master_attachments(batch.bytes());
        }
        let end = node.replication.log.append_verbatim(batch.bytes(), batch.db, Target::Barrier);
        assert_eq!(end, batch.end, "a replica's log offset must match its master's");
    };
    let mut yielded_at = Instant::now();
    let mut ack_wanted = false;
    loop {
        let units = match parser.next_units(UNITS_PER_PARSE) {
            Ok(units) if !units.is_empty() => units,
            end => {
                batches.finish(&mut append).await.map_err(|failure| failure.error)?;
                return Ok(end.map(|_| ack_wanted)?);
            }
        };
        for unit in units.iter() {
            ack_wanted |= unit.ack_requested;
            let is_data =
                !unit.is_empty() || (!unit.is_control && Record::from_unit(unit.bytes()).is_none());
            if !(is_data && batches.try_queue(&unit)) {
                batches.finish(&mut append).await.map_err(|failure| failure.error)?;
                apply_alone(&to_master.worker, &unit).await?;
            } else if batches.is_full() {
                batches.submit(&mut append).await.map_err(|failure| failure.error)?;
            } else {
                continue;
            }
            wait_for_disk(node).await;
            if yielded_at.elapsed() >= TIME_SLICE {
                tokio::task::yield_now().await;
                yielded_at = Instant::now();
            }
        }
    }
}

/// Applies and logs a unit that is not suitable for a batch.
async fn apply_alone(worker: &Rc<Worker>, unit: &Unit<'_>) -> Result<(), ApplyError> {
    let node = &worker.node;
    let append = || append_unit(node, unit, Target::Barrier);
    if unit.is_control
        && let Some(mark) = Mark::from_unit(unit.bytes())
    {
        verify::start_as_replica(node, mark).await;
    }
    if unit.is_empty() {
        let _inside = worker.participant.enter();
        match Record::from_unit(unit.bytes()) {
            Some(record) => node.on_record(&record, append),
            None => append(),
        }
        return Ok(());
    }
    let commands: SmallVec<(DbIndex, Args<'_>), 4> =
        unit.commands().map(|(db, args)| (DbIndex(db), args)).collect();
    ApplyError::check(node, &commands)?;
    let mut applier = Applier::new(worker);
    if commands.iter().any(|(_, argv)| script::is_script(node, *argv)) {
        // Masters before Redis 5 replicate scripts instead of their effects.
        return run_scripts(&mut applier, &commands, append).await;
    }
    applier.on_hang = OnHang::Interrupt;
    applier.apply(&commands, append).await;
    applier.outcome()
}

/// Applies commands that include scripts, one by one. `after` is called before the last one's locks
/// are released.
async fn run_scripts(
    applier: &mut Applier<'_>,
    commands: &[(DbIndex, Args<'_>)],
    after: impl FnOnce(),
) -> Result<(), ApplyError> {
    let worker = applier.worker();
    let mut after = Some(after);
    for (index, command @ (db, argv)) in commands.iter().enumerate() {
        let is_last = index + 1 == commands.len();
        let then = after.take_if(|_| is_last);
        let then = || then.into_iter().for_each(|after| after());
        if script::is_script(&worker.node, *argv) {
            script::replay(worker, *db, *argv, then).await?;
        } else {
            applier.apply(std::slice::from_ref(command), then).await;
            applier.outcome()?;
        }
    }
    Ok(())
}

/// Appends a unit's bytes to our log verbatim.
fn append_unit(node: &Node, unit: &Unit<'_>, target: Target) {
    if unit.has_attachments {
        node.apply_master_attachments(unit.bytes());
    }
    let log = &node.replication.log;
    let end = if unit.is_control {
        if let Some(second) = unit.timestamp_s {
            node.replication.on_master_timestamp(second);
        }
        if let Some(marker) = SlotMarker::from_command(unit.bytes()) {
            node.cluster.moves.replica_slots.on_marker(marker);
        }
        log.append_verbatim_control(unit.bytes(), unit.db)
    } else {
        log.append_verbatim(unit.bytes(), unit.db, target)
    };
    // Partial resyncs and the choice of a successor both compare offsets across nodes.
    assert_eq!(end, unit.end, "a replica's log offset must match its master's");
}
