//! The AOF writer thread: appends new log bytes to the file and fsyncs when due.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use slotward_config::Settings;
use slotward_engine::node::Node;
use slotward_engine::state::aof::{ALL_SYNCED, LAG_BYTES_MAX, Phase, RELEASE_ALL};
use slotward_persistence::aof::{AofPart, Journal, SyncPolicy, timestamp_line};
use slotward_replication::{LogReader, ReaderLost, StreamPoint};
use slotward_resp::encode_command;
use slotward_runtime::clock;
use slotward_runtime::threads::pin_to_cpus;
use slotward_topology::ShardId;
use slotward_types::{Epoch, Millis, ReplId, ReplOffset, UnixMillis};

use super::group_commit::GroupCommit;
use super::load::LoadedEnd;
use super::pending::{PendingWrite, skip};
use super::position::{UNKNOWN_POS_LINE, at_line, epoch_line, pos_line};
use super::{managed_epoch, open_journal, os_error_text, outdated};
use crate::aof::state::AofState;

/// Interval between writes when no reply waits for them. A wakeup per command would cost more than
/// the writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(2);
/// Delay before retrying a failed write.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval between fsyncs under `everysec`.
const SYNC_PERIOD_MS: u64 = 1000;
/// Minimum interval between logged write errors.
const ERROR_LOG_INTERVAL_MS: u64 = 30_000;

/// The writer thread's state.
pub(super) struct Writer {
    node: Arc<Node>,
    journal: Option<Journal>,
    reader: Option<LogReader>,
    /// Bytes read from the log but not yet written.
    pending: PendingWrite,
    /// The log offset at the end of `pending`.
    pending_end: ReplOffset,
    control_ranges: Vec<(ReplOffset, ReplOffset)>,
    last_sync: Millis,
    has_unsynced: bool,
    group_commit: GroupCommit,
    /// The epoch that was last written.
    epoch: Option<(ShardId, Epoch)>,
    /// Whether appended commands advance the file's replication position. `file_position` is the
    /// position at the end of the file, if up to date.
    tracks_position: bool,
    file_position: Option<(ReplId, ReplOffset)>,
    timestamps: Timestamps,
    error_logged_at: Option<Millis>,
    waker: Waker,
    is_stopped: bool,
}

/// Timestamp annotations (`aof-timestamp-enabled`).
#[derive(Default)]
struct Timestamps {
    /// The last time the writer had caught up with the log. Unread commands are newer.
    caught_up_at: Option<UnixMillis>,
    /// The last timestamp written, in Unix seconds.
    last_second: i64,
}

impl Timestamps {
    /// The annotation to write before the next commands; empty if none is due.
    fn line(&mut self, now: UnixMillis) -> String {
        let second = self.caught_up_at.unwrap_or(now).0 / 1000;
        if second <= self.last_second {
            return String::new();
        }
        self.last_second = second;
        timestamp_line(second)
    }
}

/// Wakes the thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Starts the writer thread. The returned waker is usable immediately.
pub(super) fn start(node: &Arc<Node>) -> (Option<JoinHandle<()>>, Waker) {
    let node = node.clone();
    let thread = std::thread::Builder::new().name("aof".into()).spawn(move || {
        pin_to_cpus(&node.live.load().settings.bio_cpulist);
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        Writer {
            node,
            journal: None,
            reader: None,
            pending: PendingWrite::default(),
            pending_end: ReplOffset(0),
            control_ranges: Vec::new(),
            last_sync: Millis(0),
            has_unsynced: false,
            group_commit: GroupCommit::default(),
            epoch: None,
            tracks_position: false,
            file_position: None,
            timestamps: Timestamps::default(),
            error_logged_at: None,
            waker,
            is_stopped: false,
        }
        .run();
    });
    match thread {
        Ok(thread) => {
            let waker = Waker::from(Arc::new(Unpark(thread.thread().clone())));
            (Some(thread), waker)
        }
        Err(error) => {
            // Queued tasks will never run.
            tracing::error!("cannot start the AOF writer thread: {error}");
            (None, Waker::noop().clone())
        }
    }
}

/// Returns the header of a new incremental file. The header selects the current database, because a
/// replica's stream does not repeat `SELECT`.
fn increment_header(point: &StreamPoint, epoch: Option<(ShardId, Epoch)>) -> Vec<u8> {
    let mut header = Vec::new();
    if let Some(db) = point.db {
        encode_command(&mut header, [&b"SELECT"[..], db.to_string().as_bytes()]);
    }
    if let Some(epoch) = epoch {
        header.extend(epoch_line(epoch).bytes().chain(pos_line(point.id, point.offset).bytes()));
    }
    header
}

impl Writer {
    fn run(mut self) {
        loop {
            self.group_commit.wait_for_clients(&self.node.persistence.aof);
            // Read the offset before taking the tasks, so that a task queued at some offset runs
            // before any later bytes are read.
            let now = clock::unix_now();
            let end = self.node.replication.offset();
            let handle = AofState::of(&self.node).writer_handle.get();
            let tasks = handle.map(|handle| std::mem::take(&mut *handle.tasks.lock()));
            tasks.into_iter().flatten().for_each(|task| task(&mut self));
            if self.is_stopped {
                return;
            }
            let settings = self.node.live.load().settings.clone();
            let has_written = self.write_to(end, now, &settings);
            self.sync_if_due(&settings);
            // The settings may have changed during the I/O.
            self.release_replies(&self.node.live.load().settings);
            self.park(has_written, &settings);
        }
    }

    fn policy(settings: &Settings) -> SyncPolicy {
        SyncPolicy::from_setting(settings.appendfsync)
    }

    // --- writing

    /// Writes the log up to `end`. Returns whether anything was written.
    fn write_to(&mut self, end: ReplOffset, now: UnixMillis, settings: &Settings) -> bool {
        // The bytes of a failed write are retried before any more are read, so the file has no gap.
        if self.pending.is_empty() && !self.read_to(end, now, settings) {
            return false;
        }
        let sleep_us = AofState::of(&self.node).flush_sleep_us.load(Ordering::Relaxed);
        if sleep_us > 0 {
            std::thread::sleep(Duration::from_micros(sleep_us));
        }
        let journal =
            self.journal.as_mut().expect("the journal is open while a reader is attached");
        let started = clock::boot_now();
        // A position is trusted after a crash only if a checksum covers it.
        if let Err(error) = self.pending.write(journal, self.tracks_position) {
            self.on_error(&error);
            return false;
        }
        // Until now, the log's accounting kept these bytes from counting towards `maxmemory`.
        self.reader.iter().for_each(LogReader::release);
        let ms = clock::boot_now().since(started).0;
        self.node.observe.record_latency(settings, "aof-write", ms);
        let aof = &self.node.persistence.aof;
        aof.written_offset.store(self.pending_end.0, Ordering::Release);
        if !std::mem::replace(&mut self.has_unsynced, true) {
            aof.unsynced_since.store(clock::boot_now().0.max(1), Ordering::Relaxed);
        }
        // A successful write ends a failure only if the file is a complete AOF that will get all
        // later writes. Under `always`, it takes an fsync.
        if Self::policy(settings) != SyncPolicy::Always
            && !self.is_provisional()
            && self.is_attached()
        {
            super::recover(&self.node);
        }
        self.update_size_stats();
        true
    }

    /// Moves the log up to `end` into `pending`. Returns whether the log had new bytes.
    fn read_to(&mut self, end: ReplOffset, now: UnixMillis, settings: &Settings) -> bool {
        let Some(reader) = &self.reader else { return false };
        let from = reader.position();
        // `end` may be an offset of a log that has been replaced since.
        let to = ReplOffset(end.0.clamp(from.0, from.0 + reader.lag_bytes()));
        self.control_ranges.clear();
        // Load the epoch, the ID and the ranges before reading the log: if the data set is replaced
        // in between, the read fails.
        let epoch = managed_epoch(&self.node);
        let (id, _) = self.node.replication.id_and_offset();
        let id = epoch.map(|_| id);
        if to > from {
            self.node.replication.control_ranges(from, to, &mut self.control_ranges);
            if settings.aof_timestamp_enabled {
                self.pending.annotate(self.timestamps.line(now));
            }
            self.annotate_position(epoch, id, from, to);
        }
        if self.read_commands(to, id).is_err() {
            tracing::info!("the data set was replaced, or the AOF fell behind: restarting it");
            // Its base would be outdated, and the one that is needed cannot begin before it ends.
            if let Some(running) = &AofState::of(&self.node).rewrites.lock().running {
                running.progress.stop();
            }
            self.detach();
            self.node.persistence.aof.set_phase(Phase::Starting);
            return false;
        }
        self.timestamps.caught_up_at = settings.aof_timestamp_enabled.then_some(now);
        self.pending_end = to;
        to > from
    }

    /// Reads up to `to`, without the control commands. With an `id`, a position annotation follows
    /// each gap.
    fn read_commands(&mut self, to: ReplOffset, id: Option<ReplId>) -> Result<(), ReaderLost> {
        let Some(reader) = &mut self.reader else { return Ok(()) };
        for (first, range_end) in &self.control_ranges {
            self.pending.read(reader, *first)?;
            skip(reader, *range_end)?;
            if let Some(id) = id.filter(|_| *range_end < to) {
                self.pending.annotate(pos_line(id, *range_end));
            }
        }
        self.pending.read(reader, to)
    }

    /// Annotates the epoch and stream position of the bytes between two offsets, unless they are
    /// already implied. Control commands alone write nothing, so an idle node's file does not grow.
    fn annotate_position(
        &mut self,
        epoch: Option<(ShardId, Epoch)>,
        id: Option<ReplId>,
        from: ReplOffset,
        to: ReplOffset,
    ) {
        let is_new_epoch = epoch != self.epoch;
        if is_new_epoch {
            self.epoch = epoch;
            self.file_position = None;
            self.pending.annotate(epoch.map(epoch_line).unwrap_or_default());
        }
        let Some(id) = id else {
            if std::mem::take(&mut self.tracks_position) {
                self.pending.annotate(UNKNOWN_POS_LINE.to_owned());
            }
            return;
        };
        let begins_with_data = self.control_ranges.first().is_none_or(|(first, _)| *first > from);
        if self.file_position != Some((id, from)) && (begins_with_data || is_new_epoch) {
            self.pending.annotate(pos_line(id, from));
        }
        let ends_with_data = self.control_ranges.last().is_none_or(|(_, end)| *end < to);
        self.file_position = ends_with_data.then_some((id, to));
        self.tracks_position = true;
    }

    /// Records that a new file starts with the [`increment_header`] for these arguments.
    fn on_header(&mut self, point: &StreamPoint, epoch: Option<(ShardId, Epoch)>) {
        self.epoch = epoch;
        self.tracks_position = epoch.is_some();
        self.file_position = epoch.map(|_| (point.id, point.offset));
    }

    /// Whether the file can still get all later writes.
    fn is_attached(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| !reader.is_lost())
    }

    fn is_provisional(&self) -> bool {
        self.journal.as_ref().is_some_and(Journal::is_provisional)
    }

    fn update_size_stats(&self) {
        let bytes = self.journal.as_ref().map_or(0, Journal::increment_bytes);
        AofState::of(&self.node).stats.increment_bytes.store(bytes, Ordering::Relaxed);
    }

    // --- syncing

    fn sync_if_due(&mut self, settings: &Settings) {
        if !self.has_unsynced || super::is_fsync_suspended(&self.node, settings) {
            return;
        }
        let elapsed_ms = clock::boot_now().since(self.last_sync).0;
        let is_due = match Self::policy(settings) {
            SyncPolicy::Never => false,
            // An fsync of a provisional file makes nothing recoverable, so it is not worth one per
            // write.
            SyncPolicy::Always if !self.is_provisional() => true,
            _ => elapsed_ms >= SYNC_PERIOD_MS,
        };
        if is_due {
            self.sync();
        }
    }

    /// Fsyncs the file. Returns whether it succeeded.
    fn sync(&mut self) -> bool {
        let Some(journal) = &mut self.journal else { return false };
        self.group_commit.on_fsync_start(&self.node.persistence.aof);
        let started = clock::boot_now();
        let result = journal.sync();
        self.group_commit.on_fsync_end(&self.node.persistence.aof);
        self.last_sync = clock::boot_now();
        let settings = &self.node.live.load().settings;
        let event = match Self::policy(settings) {
            SyncPolicy::Always => "aof-fsync-always",
            // This fsync delays the next write, but not clients.
            _ => "aof-write-pending-fsync",
        };
        self.node.observe.record_latency(settings, event, self.last_sync.since(started).0);
        match result {
            Ok(()) => {
                self.on_synced();
                true
            }
            Err(error) => {
                self.on_error(&error);
                false
            }
        }
    }

    fn on_synced(&mut self) {
        self.has_unsynced = false;
        let aof = &self.node.persistence.aof;
        aof.unsynced_since.store(ALL_SYNCED, Ordering::Relaxed);
        // No manifest lists a provisional file, so a crash would lose it despite the fsync.
        if self.is_provisional() {
            return;
        }
        let written = aof.written_offset.load(Ordering::Relaxed);
        aof.durable_offset.store(written, Ordering::SeqCst);
        if self.pending.is_empty() && self.is_attached() {
            super::recover(&self.node);
        }
        aof.synced.notify_waiters();
    }

    /// Publishes the offset up to which replies may be sent.
    fn release_replies(&self, settings: &Settings) {
        let aof = &self.node.persistence.aof;
        let is_sync_always = Self::policy(settings) == SyncPolicy::Always;
        // After a failure, replies to earlier writes are held until those are durable.
        let is_active = aof.phase() == Phase::On || aof.write_error().is_some();
        if is_sync_always && is_active && !super::is_fsync_suspended(&self.node, settings) {
            aof.release_to(aof.durable_offset.load(Ordering::Relaxed));
        } else if self.lag_bytes() <= LAG_BYTES_MAX {
            aof.release_to(RELEASE_ALL);
        }
    }

    fn lag_bytes(&self) -> u64 {
        self.reader.as_ref().map_or(0, LogReader::lag_bytes)
    }

    // --- error handling

    fn on_error(&mut self, error: &io::Error) {
        let now = clock::boot_now();
        if self.error_logged_at.is_none_or(|at| now.since(at).0 > ERROR_LOG_INTERVAL_MS) {
            self.error_logged_at = Some(now);
            tracing::error!(
                event = "disk-failed",
                advice = "free space on this disk; writes are accepted again within a second",
                "Error writing to the AOF file: {}",
                os_error_text(error)
            );
        }
        super::fail(&self.node, error);
        let is_broken = self.journal.as_ref().is_some_and(Journal::is_broken);
        if is_broken {
            tracing::error!(
                "the AOF is unreliable after this error: writes are refused until it has been rewritten"
            );
        }
        // A master refuses writes, but a replica's stream continues and cannot be retained
        // indefinitely.
        if is_broken || self.lag_bytes() > LAG_BYTES_MAX {
            self.detach();
        }
    }

    /// Detaches from the log and schedules a restart, whose snapshot covers the missed writes.
    fn detach(&mut self) {
        self.drop_reader();
        outdated::note_closed(&self.node);
        self.pending.clear();
        self.has_unsynced = false;
        self.node.persistence.aof.unsynced_since.store(ALL_SYNCED, Ordering::Relaxed);
        AofState::of(&self.node).schedule_restart();
    }

    fn drop_reader(&mut self) {
        self.reader = None;
        *self.node.persistence.aof.reader.lock() = None;
    }

    // --- idling

    fn park(&mut self, has_written: bool, settings: &Settings) {
        let policy = Self::policy(settings);
        if has_written {
            if policy != SyncPolicy::Always || self.is_provisional() {
                std::thread::park_timeout(WRITE_INTERVAL);
            }
            return;
        }
        if !self.pending.is_empty() {
            std::thread::park_timeout(RETRY_DELAY);
            return;
        }
        if let Some(reader) = &self.reader
            && let Poll::Ready(()) = reader.poll_ready(&mut Context::from_waker(&self.waker))
        {
            return;
        }
        let mut timeout_ms = None;
        if self.has_unsynced && policy != SyncPolicy::Never {
            let elapsed_ms = clock::boot_now().since(self.last_sync).0;
            timeout_ms = Some(SYNC_PERIOD_MS.saturating_sub(elapsed_ms).max(1));
        }
        if settings.aof_timestamp_enabled && self.reader.is_some() {
            let next = 1000 - clock::unix_now().0.rem_euclid(1000) as u64;
            timeout_ms = Some(timeout_ms.map_or(next, |timeout_ms| timeout_ms.min(next)));
        }
        match timeout_ms {
            Some(millis) => std::thread::park_timeout(Duration::from_millis(millis)),
            None => std::thread::park(),
        }
    }

    // --- tasks

    /// The journal, opened on first use.
    pub(super) fn journal(&mut self) -> anyhow::Result<&mut Journal> {
        if self.journal.is_none() {
            let settings = self.node.live.load().settings.clone();
            self.journal = Some(open_journal(&self.node, &settings)?);
        }
        Ok(self.journal.as_mut().expect("the journal was just opened"))
    }

    /// Resumes appending to the loaded AOF.
    pub(super) fn resume(
        &mut self,
        mut journal: Journal,
        reader: LogReader,
        end: LoadedEnd,
    ) -> io::Result<()> {
        self.tracks_position = end.position.is_tracking();
        journal.resume(end.unsealed)?;
        self.journal = Some(journal);
        self.attach(reader);
        self.on_complete();
        self.update_size_stats();
        Ok(())
    }

    fn attach(&mut self, reader: LogReader) {
        // Unlike a replica, the AOF slows writers down when it lags. `Aof::limit_lag` covers the
        // cases in which it cannot.
        reader.exempt_from_lag_limit();
        let aof = &self.node.persistence.aof;
        aof.written_offset.store(reader.position().0, Ordering::Release);
        *aof.reader.lock() = Some((reader.handle(), None));
        self.pending_end = reader.position();
        self.pending.clear();
        self.has_unsynced = false;
        self.reader = Some(reader);
        self.timestamps = Timestamps::default();
    }

    /// Marks the AOF as complete.
    fn on_complete(&mut self) {
        self.on_synced();
        self.node.persistence.aof.set_phase(Phase::On);
        self.error_logged_at = None;
        *AofState::of(&self.node).outdated.lock() = None;
        if self.is_attached() {
            super::recover(&self.node);
        }
    }

    /// Starts a new AOF whose base is the snapshot that has just begun.
    pub(super) fn restart(
        &mut self,
        reader: LogReader,
        point: &StreamPoint,
        epoch: Option<(ShardId, Epoch)>,
    ) -> anyhow::Result<()> {
        if let Err(error) = self.journal()?.begin_provisional(&increment_header(point, epoch)) {
            // The previous file has been closed, so its remaining writes have nowhere to go.
            if self.reader.is_some() {
                self.detach();
            }
            return Err(error.into());
        }
        self.on_header(point, epoch);
        self.attach(reader);
        self.node.persistence.aof.set_phase(Phase::Starting);
        self.update_size_stats();
        Ok(())
    }

    /// Rotates the incremental file at the start of a snapshot. Returns the new sequence number.
    pub(super) fn begin_increment(
        &mut self,
        point: &StreamPoint,
        epoch: Option<(ShardId, Epoch)>,
    ) -> anyhow::Result<u64> {
        // The old file must end exactly at the snapshot's offset. It is deleted once the base is
        // installed, and all of the new file is replayed on top of that base.
        let is_written = self.write_all_to(point.offset);
        anyhow::ensure!(is_written, "the AOF cannot be written");
        let journal =
            self.journal.as_mut().expect("the journal is open while a reader is attached");
        let bytes_before = journal.increment_bytes();
        match journal.begin_increment(&increment_header(point, epoch)) {
            Ok(number) => {
                self.on_header(point, epoch);
                AofState::of(&self.node)
                    .stats
                    .closed_bytes
                    .fetch_add(bytes_before, Ordering::Relaxed);
                self.timestamps.last_second = 0;
                self.on_synced();
                self.update_size_stats();
                Ok(number)
            }
            Err(error) => {
                if journal.is_broken() {
                    self.on_error(&error);
                }
                Err(error.into())
            }
        }
    }

    /// Installs a complete base. Returns the obsolete files.
    pub(super) fn install(
        &mut self,
        base: AofPart,
        bytes: u64,
        first_increment: Option<u64>,
    ) -> anyhow::Result<Vec<AofPart>> {
        // Before the installation, while the manifest still lists the old files.
        outdated::back_up_if_diverged(&self.node)?;
        let journal = self.journal()?;
        let was_provisional = journal.is_provisional();
        journal.install_base(base, first_increment)?;
        let removable = journal.removable_files().to_vec();
        let total = bytes + journal.increment_bytes();
        let stats = &AofState::of(&self.node).stats;
        stats.closed_bytes.store(bytes, Ordering::Relaxed);
        stats.base_bytes.store(total, Ordering::Relaxed);
        if was_provisional {
            self.on_complete();
        } else if self.reader.is_none() {
            outdated::note_closed(&self.node);
        }
        Ok(removable)
    }

    /// Discards the provisional incremental file after its base could not be written.
    pub(super) fn abandon(&mut self) {
        if self.is_provisional() {
            tracing::info!("Removing the temp incr aof file in the background");
            self.detach();
            self.close();
        }
    }

    /// Flushes up to this offset and closes the AOF, for `appendonly no`.
    pub(super) fn disable(&mut self, at: ReplOffset) {
        if self.flush(at) {
            self.seal();
        }
        self.drop_reader();
        self.pending.clear();
        self.has_unsynced = false;
        self.close();
        outdated::note_closed(&self.node);
        let aof = &self.node.persistence.aof;
        super::recover(&self.node);
        aof.release_to(RELEASE_ALL);
        aof.synced.notify_waiters();
    }

    /// Adds the checksum of the last writes. Returns whether that succeeded.
    fn seal(&mut self) -> bool {
        self.journal.as_mut().is_none_or(|journal| journal.seal().is_ok())
    }

    fn close(&mut self) {
        if let Some(journal) = &mut self.journal {
            journal.close();
        }
        self.update_size_stats();
    }

    /// Writes the log up to `at`, the log's end when the task was queued. Returns whether
    /// everything was written.
    fn write_all_to(&mut self, at: ReplOffset) -> bool {
        let settings = self.node.live.load().settings.clone();
        while self.write_to(at, clock::unix_now(), &settings) {}
        let is_written = self.reader.as_ref().is_some_and(|reader| reader.position() >= at);
        is_written && self.pending.is_empty()
    }

    /// Writes the log up to `at` and fsyncs it.
    pub(super) fn flush(&mut self, at: ReplOffset) -> bool {
        self.write_all_to(at) && (!self.has_unsynced || self.sync())
    }

    /// Records the final position, so that this node or its replicas can partially resync after a
    /// restart. Command execution has stopped.
    fn write_position(&mut self) -> bool {
        let point =
            self.node.replication.stream_point().filter(|_| self.node.replication.is_log_shared());
        let (Some(point), Some(journal)) = (point, &mut self.journal) else { return true };
        // The checksum of this line reveals if the last commands are removed together with theirs.
        let guard = pos_line(point.id, point.offset);
        journal.append(guard.as_bytes()).is_ok()
            && journal.seal().is_ok()
            && journal.append(at_line(&point).as_bytes()).is_ok()
    }

    /// Writes the annotations that end the file.
    fn write_trailer(&mut self) -> bool {
        if let Some(line) = outdated::saved_line(&self.node)
            && self.journal.as_mut().is_some_and(|file| file.append(line.as_bytes()).is_err())
        {
            return false;
        }
        self.seal() && self.write_position() && self.sync()
    }

    /// Flushes the AOF and stops the thread.
    pub(super) fn shut_down(&mut self, at: ReplOffset) {
        if self.reader.is_some() && !(self.flush(at) && self.write_trailer()) {
            tracing::error!("the end of the AOF could not be written");
        }
        self.close();
        self.is_stopped = true;
    }
}
