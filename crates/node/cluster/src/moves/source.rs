//! The source of a slot move: sends a snapshot of the slots to the target's master, then later
//! writes.

use std::cell::Cell;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use slotward_engine::node::Node;
use slotward_engine::state::copies::{CopyKind, CopySample};
use slotward_engine::state::snapshot_size::SnapshotSize;
use slotward_engine::worker::Worker;
use slotward_failover::{Entry, MoveEvent, StageKey};
use slotward_regions::Record;
use slotward_replica::copy::{Backlog, BacklogError, BacklogStatus, CHUNK_BYTES, Next};
use slotward_replication::attachment_unit;
use slotward_runtime::clock;
use slotward_runtime::memory::human_bytes;
use slotward_storage::Storage;
use slotward_topology::{Member, SlotRanges};
use slotward_types::{ReplOffset, Slot};
use tokio::sync::{mpsc, oneshot, watch};

use super::connection::TargetConnection;
use super::copy::{self, END_OF_PARTS, SlotCopy};
use super::filter::SlotChanges;
use super::{measure, wire};
use crate::control;

/// How often a copy's progress is recorded, and work on this node is reported as progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum sleep before the rate limit is read again.
const THROTTLE_SLEEP_MAX: Duration = Duration::from_millis(50);
/// How long a new master's first slots wait for backups. One that is stuck must not prevent scaling.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// The slots to send and their destination.
pub(super) struct Job {
    pub(super) key: StageKey,
    pub(super) attempt: u32,
    pub(super) from: Member,
    pub(super) to: Member,
    pub(super) slots: SlotRanges,
}

impl Job {
    /// Tells the state machine that the copy has not stalled.
    pub(super) fn report_progress(&self, node: &Node) {
        let event = MoveEvent::CopyProgress { id: self.key.id, attempt: self.attempt };
        node.cluster.moves.notify(event);
    }

    /// Awaits work on this node, which a new attempt could not do any faster.
    async fn with_progress<T>(&self, node: &Node, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
                Ok(outcome) => return outcome,
                Err(_) => self.report_progress(node),
            }
        }
    }
}

/// An outgoing copy. Dropping it stops the transfer.
pub(super) struct OutgoingCopy {
    /// The connection attempt.
    pub(super) attempt: u32,
    end: watch::Sender<Option<ReplOffset>>,
    _alive: oneshot::Sender<Infallible>,
}

impl OutgoingCopy {
    /// Starts sending. Failures are reported to the state machine.
    pub(super) fn start(worker: &Rc<Worker>, job: Job) -> OutgoingCopy {
        let (end, end_rx) = watch::channel(None);
        let (alive, stopped) = oneshot::channel();
        let worker = worker.clone();
        let id = job.key.id;
        let attempt = job.attempt;
        slotward_tasks::spawn_local(async move {
            let result = tokio::select! {
                biased;
                _ = stopped => return,
                result = send_slots(&worker, &job, end_rx) => result,
            };
            let Err(error) = result;
            tracing::warn!("slot move {id}, attempt {attempt}: {error:#}");
            worker.node.cluster.moves.reports.on_error(id, format!("{error:#}"));
            worker.node.cluster.moves.notify(MoveEvent::StreamDown { id, attempt });
        });
        OutgoingCopy { attempt, end, _alive: alive }
    }

    /// Sets the final offset: nothing after it touches the slots.
    pub(super) fn end_at(&self, end: ReplOffset) {
        self.end.send_replace(Some(end));
    }
}

/// Waits until the running backups follow the target, if these are its first slots.
async fn wait_for_backups(node: &Node, job: &Job) {
    let target = job.to.node;
    let is_new = || {
        let map = node.cluster.slot_map.load();
        map.topology().shard_of(target).is_some_and(|shard| shard.slots.is_empty())
    };
    let started = Instant::now();
    while is_new() && !node.subsystem::<Storage>().backups.all_follow(target, clock::boot_now()) {
        let id = job.key.id;
        if started.elapsed() > BACKUP_TIMEOUT {
            tracing::warn!("slot move {id}: a backup does not follow the target, and gets a gap");
            return;
        }
        job.report_progress(node);
        tokio::time::sleep(super::TICK).await;
    }
}

async fn send_slots(
    worker: &Worker,
    job: &Job,
    end_rx: watch::Receiver<Option<ReplOffset>>,
) -> anyhow::Result<Infallible> {
    let node = &worker.node;
    wait_for_backups(node, job).await;
    let link = TargetConnection::open(node, job).await?;
    let measured = job.with_progress(node, measure::slots(worker, &job.slots)).await;
    let progress = node.cluster.moves.reports.begin_copy(job.key.id, measured.keys);
    progress.size.set_data_bytes(measured.bytes);
    let capture = || {
        let lineages = node.with_positions(|positions, _| positions.lineages(&job.slots));
        (lineages, node.capture_attachments(&job.slots))
    };
    let slots: Arc<[Slot]> = job.slots.slots().collect();
    let (SlotCopy { parts, changes: frames }, (lineages, mut attachments)) =
        copy::begin(node, slots, progress.clone(), link.accepts_pieces, capture).await?;
    let positions = Record::Set(lineages).for_move(&job.slots);
    let at = frames.position();
    let changes = SlotChanges { node: node.clone(), slots: job.slots.clone(), frames };
    let backlog = Backlog::start(node, changes)?;
    let status = backlog.status();
    let sender =
        Sender { node, job, link, snapshot_bytes: Cell::new(0), change_bytes: Cell::new(None) };
    let send = async {
        sender.send_snapshot(parts, &mut attachments, positions, at).await?;
        sender.send_changes(backlog, at, end_rx).await
    };
    tokio::select! {
        biased;
        error = sender.watch(&progress.size, &status) => Err(error),
        error = sender.link.read_replies() => Err(error),
        outcome = send => outcome,
    }
}

/// The next part with attachments, if any are left.
fn part_of_attachments(attachments: &mut dyn Iterator<Item = Vec<u8>>) -> Option<Vec<u8>> {
    let mut part = Vec::new();
    while part.len() < CHUNK_BYTES
        && let Some(attachment) = attachments.next()
    {
        part.extend(attachment_unit(&[attachment]));
    }
    (!part.is_empty()).then_some(part)
}

/// One attempt of a move.
struct Sender<'j> {
    node: &'j Arc<Node>,
    job: &'j Job,
    link: TargetConnection<'j>,
    /// The bytes sent of the snapshot, and of the changes once they have begun.
    snapshot_bytes: Cell<u64>,
    change_bytes: Cell<Option<u64>>,
}

impl Sender<'_> {
    /// Sends the slots as they were at offset `at`.
    async fn send_snapshot(
        &self,
        mut parts: mpsc::Receiver<Vec<u8>>,
        attachments: &mut dyn Iterator<Item = Vec<u8>>,
        mut positions: Option<Record>,
        at: ReplOffset,
    ) -> anyhow::Result<()> {
        let Sender { node, job, link, .. } = self;
        let mut throttle = Throttle { excess_bytes: 0.0, since: Instant::now() };
        for number in 0u32.. {
            let mut part = match part_of_attachments(attachments) {
                Some(part) => part,
                None => {
                    job.with_progress(node, parts.recv()).await.context("the copy ended early")?
                }
            };
            let is_last = part == END_OF_PARTS;
            if let Some(record) = positions.take_if(|_| is_last) {
                part = record.to_unit();
                // A follower region may still need the units before the copy, which only this shard
                // has.
                while node.in_sync.status(at).0 < at {
                    job.report_progress(node);
                    tokio::time::sleep(super::TICK).await;
                }
            }
            let at = if is_last { at.to_string() } else { wire::MORE_PARTS.to_owned() };
            link.send(&[wire::PART, number.to_string().as_bytes(), at.as_bytes(), &part]).await?;
            let sent_bytes = self.snapshot_bytes.get() + part.len() as u64;
            throttle.excess_bytes += part.len() as f64;
            while !is_last && let Some(wait) = throttle.wait(node) {
                // A large part counts as sent at the limited rate, or the wait would look like a stall.
                self.snapshot_bytes.set(sent_bytes - throttle.excess_bytes as u64);
                job.report_progress(node);
                tokio::time::sleep(wait).await;
            }
            self.snapshot_bytes.set(sent_bytes);
            if is_last {
                break;
            }
        }
        Ok(())
    }

    /// Sends the writes from `sent_offset` on, up to the offset in `end_rx`.
    async fn send_changes(
        &self,
        mut backlog: Backlog<SlotChanges>,
        mut sent_offset: ReplOffset,
        mut end_rx: watch::Receiver<Option<ReplOffset>>,
    ) -> anyhow::Result<Infallible> {
        self.change_bytes.set(Some(0));
        // A range may reach beyond the final offset, after which nothing touches the slots.
        while end_rx.borrow_and_update().is_none_or(|end| sent_offset < end) {
            let next = tokio::select! {
                next = backlog.next() => next?,
                changed = end_rx.changed() => {
                    changed?;
                    // The last writes may not have woken the log's readers yet.
                    self.node.replication.wake();
                    continue;
                }
            };
            let Next::Changes(commands, upto) = next else { unreachable!("the reader stays") };
            // A range is sent even if it has no commands for the slots. The target's reports would
            // otherwise fall behind the log, and the source would never pause.
            let from = std::mem::replace(&mut sent_offset, upto).to_string();
            let to = upto.to_string();
            self.link.send(&[wire::ENTRIES, from.as_bytes(), to.as_bytes(), &commands]).await?;
            self.change_bytes.update(|bytes| bytes.map(|bytes| bytes + commands.len() as u64));
        }
        // `FINAL` lets the target commit, so it follows everything up to the pause.
        self.link.send(&[wire::FINAL, sent_offset.to_string().as_bytes()]).await?;
        drop(backlog);
        std::future::pending().await
    }

    /// Records the progress, until the changes are lost.
    async fn watch(&self, size: &SnapshotSize, backlog: &BacklogStatus) -> anyhow::Error {
        let Sender { node, job, .. } = self;
        let map = node.cluster.slot_map.load_full();
        let target = map.topology().nodes.get(&job.to.node);
        let peer = target.map(|it| format!("{}:{}", it.host, it.port_for(false)));
        let progress =
            node.replication.copies.register(CopyKind::SlotMove, peer.unwrap_or_default());
        loop {
            let snapshot_bytes = self.snapshot_bytes.get();
            let change_bytes = self.change_bytes.get();
            let written_bytes = backlog.total_bytes.load(Ordering::Relaxed);
            let left_bytes = size.expected_bytes().saturating_sub(snapshot_bytes);
            let sample = CopySample {
                sent_bytes: snapshot_bytes + change_bytes.unwrap_or(0),
                snapshot_left_bytes: change_bytes.is_none().then_some(left_bytes),
                written_bytes,
                waiting_bytes: written_bytes.saturating_sub(change_bytes.unwrap_or(0)),
                spooled_bytes: backlog.disk_bytes.load(Ordering::Relaxed),
            };
            progress.record(clock::boot_now(), sample);
            match backlog.error.get() {
                None => tokio::time::sleep(PROGRESS_INTERVAL).await,
                Some(error @ BacklogError::Full) => {
                    // Another attempt would fail too. Fewer slots at a time may not.
                    control::propose(node, Entry::CancelMove { id: job.key.id });
                    let report = progress.report();
                    return anyhow!(
                        "{error}: the slots take {}/s of writes, and the copy runs at {}/s",
                        human_bytes(report.write_rate),
                        human_bytes(report.send_rate)
                    );
                }
                Some(error) => return error.clone().into(),
            }
        }
    }
}

/// Limits a copy to the configured rate.
struct Throttle {
    /// Bytes sent in excess of the rate's allowance.
    excess_bytes: f64,
    since: Instant,
}

impl Throttle {
    /// Returns the time to sleep before checking again, or `None` if sending may continue. The rate
    /// may change in between.
    fn wait(&mut self, node: &Node) -> Option<Duration> {
        let rate = node.live.load().settings.slot_migration_bytes_per_second as f64;
        let now = Instant::now();
        let allowed =
            rate * now.duration_since(std::mem::replace(&mut self.since, now)).as_secs_f64();
        self.excess_bytes = if rate == 0.0 { 0.0 } else { (self.excess_bytes - allowed).max(0.0) };
        (self.excess_bytes > 0.0)
            .then(|| THROTTLE_SLEEP_MAX.min(Duration::from_secs_f64(self.excess_bytes / rate)))
    }
}
