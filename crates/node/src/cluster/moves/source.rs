//! The source of a slot move: sends a snapshot of the slots to the target's master, then later
//! writes.

use std::convert::Infallible;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use slotward_commands::{CommandLookup, Flags};
use slotward_encryption::{Policy, key_store};
use slotward_failover::{MoveEvent, StageKey};
use slotward_keyspace::{Db, DbIndex, Locked};
use slotward_node_base::platform::clock;
use slotward_node_base::platform::stream::Stream;
use slotward_regions::Record;
use slotward_replication::{Frame, Target, attachment_unit};
use slotward_resp::encode_command;
use slotward_resp::info::field;
use slotward_topology::{Member, SlotRanges};
use slotward_types::{ReplOffset, Slot, slot_of};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::copy::{self, Commands, END_OF_PARTS};
use super::wire;
use crate::execution::worker::Worker;
use crate::node::Node;

/// Maximum log bytes scanned per batch.
const CHUNK_BYTES: usize = 256 << 10;
/// Timeout for connecting and writing to the target.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum sleep before the rate limit is read again.
const THROTTLE_SLEEP_MAX: Duration = Duration::from_millis(50);
/// How long a new master's first slots wait for backups. One that is stuck must not prevent scaling.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a reply from the target.
const REPLY_BYTES_MAX: usize = 4096;

/// The slots to send and their destination.
pub(super) struct Job {
    pub(super) key: StageKey,
    pub(super) attempt: u32,
    pub(super) from: Member,
    pub(super) to: Member,
    pub(super) slots: SlotRanges,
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
            worker.node.cluster.moves.notify(MoveEvent::StreamDown { id, attempt });
        });
        OutgoingCopy { attempt, end, _alive: alive }
    }

    /// Sets the final offset: nothing after it touches the slots or has been sent. The caller must
    /// not yield between reading the log's end and this call.
    pub(super) fn end_at(&self, end: ReplOffset) {
        self.end.send_replace(Some(end));
    }
}

/// Counts the keys in these slots, across all databases.
async fn count_keys(worker: &Worker, slots: &[Slot]) -> u64 {
    let keyspace = worker.node.keyspace;
    let now = clock::unix_now();
    let live = worker.node.live.load_full();
    let mut keys = 0;
    for db in (0..keyspace.databases()).map(DbIndex).filter(|db| keyspace.dbsize(*db) > 0) {
        for &slot in slots {
            let (_barrier_guard, guard) = worker.lock(slot).await;
            let mut locked = Locked::from(guard);
            let policy = worker.node.expiry_policy();
            keys += Db::new(keyspace, &mut locked, db, now, policy, &live.data.limits)
                .slot_len(slot) as u64;
        }
    }
    keys
}

/// Waits until the running backups follow the target, if these are its first slots.
async fn wait_for_backups(node: &Node, job: &Job) {
    let target = job.to.node;
    let is_new = || {
        let map = node.cluster.slot_map.load();
        map.topology().shard_of(target).is_some_and(|shard| shard.slots.is_empty())
    };
    let started = Instant::now();
    while is_new() && !node.persistence.backups.all_follow(target, clock::boot_now()) {
        let id = job.key.id;
        if started.elapsed() > BACKUP_TIMEOUT {
            tracing::warn!("slot move {id}: a backup does not follow the target, and gets a gap");
            return;
        }
        node.cluster.moves.notify(MoveEvent::CopyProgress { id, attempt: job.attempt });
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
    let slots: Arc<[Slot]> = job.slots.slots().collect();
    let progress =
        node.cluster.moves.reports.begin_copy(job.key.id, count_keys(worker, &slots).await);
    let capture = || {
        let lineages = node.with_positions(|positions, _| positions.lineages(&job.slots));
        (lineages, node.capture_attachments(&job.slots))
    };
    let (mut copy, (lineages, mut attachments)) =
        copy::begin(node, slots.clone(), progress, capture).await?;
    let mut positions = Record::Set(lineages).for_move(&job.slots);
    let at = copy.changes.position();
    let id = job.key.id;
    let attempt = job.attempt;
    let report_progress = || node.cluster.moves.notify(MoveEvent::CopyProgress { id, attempt });
    let mut throttle = Throttle { excess_bytes: 0.0, since: Instant::now() };
    for number in 0u32.. {
        let mut part = match part_of_attachments(&mut attachments) {
            Some(part) => part,
            None => copy.parts.recv().await.context("the copy ended early")?,
        };
        let is_last = part == END_OF_PARTS;
        if let Some(record) = positions.take_if(|_| is_last) {
            part = record.to_unit();
            // A follower region may still need the units before the copy, which only this shard
            // has.
            while node.in_sync.status(at).0 < at {
                report_progress();
                tokio::time::sleep(super::TICK).await;
            }
        }
        let at = if is_last { at.to_string() } else { wire::MORE_PARTS.to_owned() };
        link.send(&[wire::PART, number.to_string().as_bytes(), at.as_bytes(), &part]).await?;
        if is_last {
            break;
        }
        throttle.excess_bytes += part.len() as f64;
        while let Some(wait) = throttle.wait(node) {
            report_progress();
            tokio::time::sleep(wait).await;
        }
        report_progress();
    }
    send_changes(node, job, link, copy, end_rx).await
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

/// Sends the writes that follow the snapshot, up to the offset in `end_rx`.
async fn send_changes(
    node: &Arc<Node>,
    job: &Job,
    mut link: TargetConnection,
    mut copy: copy::SlotCopy,
    mut end_rx: watch::Receiver<Option<ReplOffset>>,
) -> anyhow::Result<Infallible> {
    let mut filter = SlotFilter {
        node,
        slots: &job.slots,
        commands: Commands::default(),
        cross_slot_command: None,
    };
    let mut sent_offset = copy.changes.position();
    let mut final_sent = false;
    loop {
        link.read_replies(node, job)?;
        // Do not await between here and updating `sent_offset`: see `OutgoingCopy::end_at`.
        let limit = *end_rx.borrow_and_update();
        let upto =
            copy.changes.read(CHUNK_BYTES, limit, |frame, bytes| filter.on_frame(frame, bytes))?;
        if let Some(command) = filter.cross_slot_command.take() {
            // The target can neither run the command, which would change its other slots, nor skip
            // it. A new snapshot includes its result.
            bail!("{command} also affects other slots: restarting the copy");
        }
        // A range is sent even if it has no commands for the slots. The target's reports would
        // otherwise fall behind the log, and the source would never pause.
        if upto > sent_offset {
            let from = sent_offset.to_string();
            let to = upto.to_string();
            sent_offset = upto;
            let commands = filter.commands.take();
            link.send(&[wire::ENTRIES, from.as_bytes(), to.as_bytes(), &commands]).await?;
            continue;
        }
        // `FINAL` lets the target commit, so it follows everything up to the pause.
        if limit == Some(sent_offset) && !final_sent {
            final_sent = true;
            link.send(&[wire::FINAL, sent_offset.to_string().as_bytes()]).await?;
        }
        let log_ready = std::future::poll_fn(|context| copy.changes.poll_ready(context));
        tokio::select! {
            ready = link.stream.readable() => ready?,
            changed = end_rx.changed() => changed?,
            () = log_ready, if limit.is_none() => {}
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

/// Filters the log for writes to the moving slots.
struct SlotFilter<'n> {
    node: &'n Arc<Node>,
    slots: &'n SlotRanges,
    commands: Commands,
    /// A command that affects both moving and other slots.
    cross_slot_command: Option<String>,
}

impl SlotFilter<'_> {
    fn contains(&self, slot: Slot) -> bool {
        self.slots.contains(slot)
    }

    fn on_frame(&mut self, frame: &Frame, bytes: &[u8]) {
        match frame.target {
            Target::Slot(slot) if self.contains(slot) => self.keep(frame, bytes),
            Target::Slot(_) => {}
            Target::Barrier => self.inspect(frame, bytes),
        }
    }

    fn keep(&mut self, frame: &Frame, bytes: &[u8]) {
        self.commands.append_encoded(DbIndex(frame.db), bytes);
    }

    /// Inspects a frame that is not limited to one slot, command by command.
    fn inspect(&mut self, frame: &Frame, bytes: &[u8]) {
        if let Some(record) =
            Record::from_unit(bytes).and_then(|record| record.for_move(self.slots))
        {
            return self.keep(frame, &record.to_unit());
        }
        let mut parser = self.node.log_parser(frame.start, frame.db);
        parser.feed(bytes);
        let table = &self.node.commands;
        let mut moving = 0;
        let mut others = 0;
        let mut indexes = Vec::new();
        while let Ok(Some(unit)) = parser.next_unit() {
            for (_, argv) in unit.commands() {
                let CommandLookup::Command(id) = table.find_logged(argv) else { continue };
                if table.info(id).flags.contains(Flags::WHOLE_DATABASES) {
                    self.cross_slot_command = Some(table.registry().full_name(id).to_owned());
                    return;
                }
                indexes.clear();
                // Key extraction cannot fail for a command that was executed.
                let _ = table.registry().key_indexes(id, argv, &mut indexes);
                for index in &indexes {
                    let is_moving = self.contains(slot_of(&argv[*index]));
                    moving += usize::from(is_moving);
                    others += usize::from(!is_moving);
                }
            }
        }
        match (moving, others) {
            (0, _) => {
                let attachments = Node::attachments_for_move(bytes, self.slots);
                if !attachments.is_empty() {
                    self.keep(frame, &attachment_unit(&attachments));
                }
            }
            (_, 0) => self.keep(frame, bytes),
            _ => self.cross_slot_command = Some("a transaction".to_owned()),
        }
    }
}

/// The connection to the target's master.
struct TargetConnection {
    stream: Stream,
    replies: Vec<u8>,
}

impl TargetConnection {
    async fn open(node: &Node, job: &Job) -> anyhow::Result<TargetConnection> {
        let use_tls = node.live.load().settings.tls_cluster;
        let map = node.cluster.slot_map.load_full();
        let to = map.topology().nodes.get(&job.to.node).context("the target is not known")?;
        let host = &to.host;
        let port = to.port_for(use_tls);
        let stream = timeout(IO_TIMEOUT, node.connect_member(use_tls, host, port)).await??;
        let mut target = node.log_in(stream).await?;
        if key_store().keys().policy() == Policy::Required {
            let info = target.request_text(&["INFO", "encryption"]).await;
            let info = info.context("cannot ask whether the target encrypts its files")?;
            if field(&info, "encryption_enabled") != Some("1") {
                let error = format!(
                    "{host}:{port} does not encrypt its files, but the source does. {}",
                    Policy::ADVICE
                );
                node.cluster.moves.reports.on_error(job.key.id, error.clone());
                bail!(error);
            }
        }
        let argv = [
            "SLOTWARD".to_owned(),
            "TAKESLOTS".to_owned(),
            job.key.id.0.to_string(),
            job.key.source_epoch.to_string(),
            job.attempt.to_string(),
            job.from.node.to_string(),
            job.from.incarnation.0.to_string(),
        ];
        target.request_text(&argv).await?;
        let (stream, replies) = target.into_parts();
        Ok(TargetConnection { stream, replies })
    }

    async fn send(&self, argv: &[&[u8]]) -> anyhow::Result<()> {
        let mut command =
            Vec::with_capacity(64 + argv.iter().map(|word| word.len()).sum::<usize>());
        encode_command(&mut command, argv.iter().copied());
        timeout(IO_TIMEOUT, self.stream.write_all(&command)).await??;
        Ok(())
    }

    /// Passes the target's progress reports to the state machine. Each line is `<offset> <0 or 1>`.
    fn read_replies(&mut self, node: &Node, job: &Job) -> anyhow::Result<()> {
        let mut bytes = [0; 1024];
        loop {
            match self.stream.try_read(&mut bytes) {
                Ok(0) => bail!("the target closed the connection"),
                Ok(count) => self.replies.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        while let Some(end) = memchr::memchr(b'\n', &self.replies) {
            let line: Vec<u8> = self.replies.drain(..=end).collect();
            let line = std::str::from_utf8(&line)?.trim();
            let (upto, replicated) =
                line.split_once(' ').context("invalid reply from the target")?;
            let upto = ReplOffset(upto.parse()?);
            let replicated = replicated == "1";
            let id = job.key.id;
            let attempt = job.attempt;
            node.cluster.moves.notify(MoveEvent::Staged { id, attempt, upto, replicated });
        }
        ensure!(self.replies.len() <= REPLY_BYTES_MAX, "the target's reply is too long");
        Ok(())
    }
}
