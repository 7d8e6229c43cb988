//! The replication log: a node's effects, in order, at shard-wide offsets.
//!
//! Appending briefly takes one mutex, under the slot lock of the change. Reading takes the mutex
//! only once per block: the end of the log is published atomically after the bytes are stored.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::task::Waker;

use parking_lot::Mutex;
use slotward_types::{ReplId, ReplOffset, Slot};

use crate::batch::{Batch, Target};
use crate::block::{BLOCK_BYTES, Block};
use crate::history::{History, Resume};
use crate::reader::{LogReader, ReaderState};

/// Retention limits of the log.
#[derive(Debug, Clone, Copy)]
pub struct Retention {
    /// Bytes retained for partial resyncs (`repl-backlog-size`).
    pub backlog_bytes: u64,
    /// Maximum lag before a reader is dropped (the hard `client-output-buffer-limit replica`);
    /// `None` is unlimited. Effectively at least `backlog_bytes`.
    pub reader_lag_bytes_max: Option<u64>,
}

impl Default for Retention {
    fn default() -> Self {
        Retention { backlog_bytes: 1 << 20, reader_lag_bytes_max: Some(256 << 20) }
    }
}

/// One batch in the log, for readers that filter by slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame {
    /// The start offset. Gaps between frames hold `SELECT`s.
    pub start: ReplOffset,
    /// The length in bytes.
    pub bytes: u64,
    /// The database of the first command. It is selected before the frame or, for a transaction,
    /// possibly inside it.
    pub db: u16,
    /// The slots that the batch changes.
    pub target: Target,
}

/// The log state reported by `INFO` and heartbeats.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogStatus {
    /// The replication IDs.
    pub history: History,
    /// Offset of the first retained byte.
    pub first_offset: ReplOffset,
    /// Offset after the last byte.
    pub end: ReplOffset,
    /// Whether the log is recording.
    pub active: bool,
    /// Memory held by the blocks.
    pub memory_bytes: u64,
}

/// The stream position at which a snapshot starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamPoint {
    /// The replication ID.
    pub id: ReplId,
    /// The offset.
    pub offset: ReplOffset,
    /// The selected database, or `None` if a `SELECT` comes next.
    pub db: Option<u16>,
}

/// The log of a node's effects.
///
/// Inactive until the first replica attaches or the node is managed. An inactive log records
/// nothing and its offset does not advance.
pub struct Log {
    active: AtomicBool,
    /// Offset after the last byte that readers may read.
    end: AtomicU64,
    state: Mutex<State>,
    waiters: WaitingReaders,
}

pub(crate) struct State {
    history: History,
    /// The stream's selected database; `None` makes the next append emit a `SELECT`.
    db: Option<u16>,
    end: u64,
    /// Contiguous blocks; all but the last are full.
    pub(crate) blocks: VecDeque<Arc<Block>>,
    /// First retained offset: inside the first block, or `end` if there are no blocks.
    first_offset: u64,
    readers: Vec<Arc<ReaderState>>,
    retention: Retention,
    frames: VecDeque<Frame>,
    /// Number of frame readers.
    frame_readers: usize,
    /// Ranges (from, to) of control commands, sorted and disjoint.
    control_ranges: VecDeque<(u64, u64)>,
    /// The latest range without data changes, including its `SELECT`.
    idle_range: (u64, u64),
}

impl Log {
    /// Creates an inactive log with replication ID `id`.
    pub fn new(id: ReplId, retention: Retention) -> Log {
        Log {
            active: AtomicBool::new(false),
            end: AtomicU64::new(0),
            state: Mutex::new(State {
                history: History::new(id),
                db: None,
                end: 0,
                blocks: VecDeque::new(),
                first_offset: 0,
                readers: Vec::new(),
                retention,
                frames: VecDeque::new(),
                frame_readers: 0,
                control_ranges: VecDeque::new(),
                idle_range: (0, 0),
            }),
            waiters: WaitingReaders::default(),
        }
    }

    /// Whether effects are recorded. Check before building a batch.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.active.load(Relaxed)
    }

    /// Starts recording under `new_id`, since unrecorded writes invalidate the old ID. Does nothing
    /// if already active. The caller holds the worker barrier, so no operation is between its
    /// effect and its append.
    pub fn activate(&self, new_id: ReplId) {
        let mut state = self.state.lock();
        if !self.active.swap(true, AcqRel) {
            state.history = History::new(new_id);
            state.db = None;
        }
    }

    /// Stops recording and discards the contents. The caller holds the worker barrier.
    pub fn deactivate(&self) {
        let mut state = self.state.lock();
        self.active.store(false, Release);
        state.drop_bytes();
    }

    /// Appends a batch, with a `SELECT` if needed, and as a transaction if it has several commands.
    /// Returns the new end offset. Does nothing if the log is inactive or the batch is empty.
    ///
    /// Call it under the slot locks of the change.
    pub fn append(&self, batch: &Batch) -> ReplOffset {
        if !self.is_active() || batch.is_empty() {
            return self.end();
        }
        if let (1, Some((db, bytes))) = (batch.len(), batch.as_single_db()) {
            return self.append_one(db, batch.target(), bytes);
        }
        let mut state = self.state.lock();
        state.store_transaction(batch);
        self.publish(&state)
    }

    /// [`Log::append`] for a single command that is already encoded.
    pub fn append_one(&self, db: u16, target: Target, bytes: &[u8]) -> ReplOffset {
        if !self.is_active() {
            return self.end();
        }
        let mut state = self.state.lock();
        state.select(db);
        let start = state.end;
        state.store(bytes);
        state.record_frame(start, db, target);
        self.publish(&state)
    }

    /// Appends encoded commands, each as its own batch. `commands` gives the slot of each and its
    /// range in `input`.
    pub fn append_each(
        &self,
        db: u16,
        input: &[u8],
        commands: &[(Slot, Range<usize>)],
    ) -> ReplOffset {
        if !self.is_active() {
            return self.end();
        }
        let mut state = self.state.lock();
        state.select(db);
        let mut start = state.end;
        for contiguous in commands.chunk_by(|(_, prev), (_, next)| prev.end == next.start) {
            state.store(&input[contiguous[0].1.start..contiguous[contiguous.len() - 1].1.end]);
        }
        if state.frame_readers > 0 {
            for (slot, range) in commands {
                let (target, bytes) = (Target::Slot(*slot), range.len() as u64);
                state.frames.push_back(Frame { start: ReplOffset(start), bytes, db, target });
                start += bytes;
            }
        }
        self.publish(&state)
    }

    /// Appends the master's bytes verbatim; `db` is the database selected after them. Returns the
    /// new end offset.
    pub fn append_verbatim(&self, bytes: &[u8], db: u16, target: Target) -> ReplOffset {
        let mut state = self.state.lock();
        let start = state.end;
        state.store(bytes);
        state.db = Some(db);
        state.record_frame(start, db, target);
        self.publish(&state)
    }

    /// Appends a control command for replicas (`PING`, `REPLCONF GETACK`).
    pub fn append_control(&self, batch: &Batch) -> ReplOffset {
        if !self.is_active() || batch.is_empty() {
            return self.end();
        }
        let mut state = self.state.lock();
        let before = state.end;
        for (db, bytes) in batch.entries() {
            state.select(db);
            state.store_control(bytes, db);
        }
        state.mark_idle_since(before);
        self.publish(&state)
    }

    /// Appends a control command from the master verbatim.
    pub fn append_verbatim_control(&self, bytes: &[u8], db: u16) -> ReplOffset {
        let mut state = self.state.lock();
        let before = state.end;
        state.store_control(bytes, db);
        state.db = Some(db);
        state.mark_idle_since(before);
        self.publish(&state)
    }

    /// Appends to `out` the ranges of control commands between two offsets. The AOF omits them.
    pub fn control_ranges(
        &self,
        from: ReplOffset,
        to: ReplOffset,
        out: &mut Vec<(ReplOffset, ReplOffset)>,
    ) {
        let state = self.state.lock();
        let index = state.control_ranges.partition_point(|(_, end)| *end <= from.0);
        let overlapping =
            state.control_ranges.range(index..).take_while(|(start, _)| *start < to.0);
        out.extend(
            overlapping.map(|(start, end)| {
                (ReplOffset((*start).max(from.0)), ReplOffset((*end).min(to.0)))
            }),
        );
    }

    fn publish(&self, state: &State) -> ReplOffset {
        self.end.store(state.end, Release);
        ReplOffset(state.end)
    }

    /// Offset after the last byte.
    #[inline]
    pub fn end(&self) -> ReplOffset {
        ReplOffset(self.end.load(Acquire))
    }

    /// The position from which this node would request a partial resync.
    pub fn resume_position(&self) -> Resume {
        let state = self.state.lock();
        Resume { id: state.history.id(), next: ReplOffset(state.end) }
    }

    /// Offset after the last data change. Only control commands follow it.
    pub fn last_write_offset(&self) -> ReplOffset {
        let state = self.state.lock();
        let (from, to) = state.idle_range;
        ReplOffset(if to == state.end { from } else { state.end })
    }

    /// Returns the log's state, for reporting.
    pub fn status(&self) -> LogStatus {
        let state = self.state.lock();
        LogStatus {
            history: state.history.clone(),
            first_offset: ReplOffset(state.first_offset),
            end: ReplOffset(state.end),
            active: self.is_active(),
            memory_bytes: (state.blocks.len() * Block::MEMORY_BYTES) as u64,
        }
    }

    /// Sets the retention limits, effective from the next block.
    pub fn set_retention(&self, retention: Retention) {
        self.state.lock().retention = retention;
    }

    // --- changes of role

    /// Promotes this node to master: switches to `new_id` and keeps the old ID for partial resyncs.
    pub fn promote(&self, new_id: ReplId) {
        let mut state = self.state.lock();
        let end = ReplOffset(state.end);
        state.history.promote(new_id, end);
        state.db = None;
    }

    /// Adopts the master's `id` after a partial resync.
    pub fn adopt(&self, id: ReplId) {
        let mut state = self.state.lock();
        self.active.store(true, Release);
        let end = ReplOffset(state.end);
        state.history.adopt(id, end);
    }

    /// Resets the log to replication ID `id` at `offset` after a full sync, dropping all readers.
    /// The caller holds the worker barrier in which the keyspace is swapped.
    pub fn restart(&self, id: ReplId, offset: ReplOffset, db: Option<u16>) {
        let mut state = self.state.lock();
        state.drop_bytes();
        state.history = History::new(id);
        state.db = db;
        state.end = offset.0;
        state.first_offset = offset.0;
        state.idle_range = (offset.0, offset.0);
        self.active.store(true, Release);
        self.publish(&state);
    }

    // --- readers

    /// Attaches a reader at `from`, if the replication ID matches and the offset is still retained.
    pub fn attach(self: &Arc<Log>, from: Resume) -> Option<LogReader> {
        let mut state = self.state.lock();
        let is_retained = (state.first_offset..=state.end).contains(&from.next.0);
        if !self.is_active() || !is_retained || !state.history.includes(from, ReplOffset(state.end))
        {
            return None;
        }
        Some(state.attach(self, from.next.0))
    }

    /// Attaches a reader at the end, for a full sync whose snapshot starts now. The caller holds
    /// the worker barrier. A master emits a fresh `SELECT` next; a replica relays its stream
    /// verbatim, so the returned point carries the database.
    pub fn attach_at_end(self: &Arc<Log>, is_master: bool) -> (LogReader, StreamPoint) {
        let mut state = self.state.lock();
        let snapshot_point = state.mark_end(is_master);
        (state.attach(self, snapshot_point.offset.0), snapshot_point)
    }

    /// Marks the end for a snapshot whose reader is already attached.
    pub fn mark_end(&self, is_master: bool) -> StreamPoint {
        self.state.lock().mark_end(is_master)
    }

    /// The current position if the log is active, for a snapshot without a reader. The caller holds
    /// the worker barrier.
    pub fn snapshot_point(&self) -> Option<StreamPoint> {
        let state = self.state.lock();
        let snapshot_point =
            StreamPoint { id: state.history.id(), offset: ReplOffset(state.end), db: state.db };
        self.is_active().then_some(snapshot_point)
    }

    /// Registers or unregisters a frame reader. To register, hold the worker barrier and read from
    /// the returned offset.
    pub fn record_frames(&self, enable: bool) -> ReplOffset {
        let mut state = self.state.lock();
        state.frame_readers =
            if enable { state.frame_readers + 1 } else { state.frame_readers - 1 };
        if state.frame_readers == 0 {
            state.frames = VecDeque::new();
        }
        ReplOffset(state.end)
    }

    /// The database selected at the end of the log, if any.
    pub fn db(&self) -> Option<u16> {
        self.state.lock().db
    }

    /// Appends to `out` at most `max` frames that begin at `from` or later.
    pub fn frames(&self, from: ReplOffset, max: usize, out: &mut Vec<Frame>) {
        let state = self.state.lock();
        let index = state.frames.partition_point(|frame| frame.start < from);
        out.extend(state.frames.range(index..).take(max));
    }

    /// Wakes the readers that wait for more. Called once per batch of commands, not per append.
    #[inline]
    pub fn wake(&self) {
        self.waiters.wake();
    }

    pub(crate) fn register_waker(&self, waker: &Waker) {
        self.waiters.add(waker);
    }

    pub(crate) fn block_at(&self, at: u64) -> Option<Arc<Block>> {
        let state = self.state.lock();
        let first = state.blocks.front()?.start;
        let index = at.checked_sub(first)? / BLOCK_BYTES as u64;
        state.blocks.get(usize::try_from(index).ok()?).cloned()
    }

    /// Frees the blocks that are no longer needed, without waiting for the next append.
    pub fn trim(&self) {
        let mut state = self.state.lock();
        while state.pop_unneeded_block().is_some() {}
    }

    pub(crate) fn detach(&self, shared: &Arc<ReaderState>) {
        let mut state = self.state.lock();
        state.readers.retain(|other| !Arc::ptr_eq(other, shared));
        // Free the blocks retained only for this reader.
        while state.pop_unneeded_block().is_some() {}
    }
}

impl State {
    fn mark_end(&mut self, is_master: bool) -> StreamPoint {
        if is_master {
            self.db = None;
        }
        StreamPoint { id: self.history.id(), offset: ReplOffset(self.end), db: self.db }
    }

    fn store_control(&mut self, bytes: &[u8], db: u16) {
        let start = self.end;
        self.store(bytes);
        self.record_frame(start, db, Target::Barrier);
        match self.control_ranges.back_mut() {
            Some((_, end)) if *end == start => *end = self.end,
            _ => self.control_ranges.push_back((start, self.end)),
        }
    }

    /// Records that the bytes since this offset contain no data changes.
    fn mark_idle_since(&mut self, before: u64) {
        let from = if self.idle_range.1 == before { self.idle_range.0 } else { before };
        self.idle_range = (from, self.end);
    }

    fn attach(&mut self, log: &Arc<Log>, at: u64) -> LogReader {
        let shared = Arc::new(ReaderState::new(at));
        self.readers.push(shared.clone());
        LogReader::new(log.clone(), shared, at)
    }

    fn select(&mut self, db: u16) {
        if self.db != Some(db) {
            let digits = db.to_string();
            self.store(
                format!("*2\r\n$6\r\nSELECT\r\n${}\r\n{digits}\r\n", digits.len()).as_bytes(),
            );
            self.db = Some(db);
        }
    }

    fn store_transaction(&mut self, batch: &Batch) {
        let first_db = batch.entries().next().map(|(db, _)| db).expect("the batch is not empty");
        let start = self.end;
        self.store(b"*1\r\n$5\r\nMULTI\r\n");
        match batch.as_single_db() {
            Some((_, bytes)) => {
                self.select(first_db);
                self.store(bytes);
            }
            None => batch.entries().for_each(|(db, bytes)| {
                self.select(db);
                self.store(bytes);
            }),
        }
        self.store(b"*1\r\n$4\r\nEXEC\r\n");
        self.record_frame(start, first_db, batch.target());
    }

    fn record_frame(&mut self, start: u64, db: u16, target: Target) {
        if self.frame_readers > 0 {
            let bytes = self.end - start;
            self.frames.push_back(Frame { start: ReplOffset(start), bytes, db, target });
        }
    }

    fn store(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.blocks.back().is_none_or(|block| block.end() == self.end) {
                let block = self.next_block();
                self.blocks.push_back(block);
            }
            let block = self.blocks.back().expect("the log has a block with free space");
            let at = (self.end - block.start) as usize;
            let (part, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - at));
            // SAFETY: the state is locked, and bytes from `end` onwards are unpublished.
            #[allow(unsafe_code)]
            unsafe {
                block.store(at, part);
            }
            self.end += part.len() as u64;
            bytes = rest;
        }
    }

    /// Returns the next block, reusing an evicted one if possible.
    fn next_block(&mut self) -> Arc<Block> {
        let mut spare = None;
        while let Some(block) = self.pop_unneeded_block() {
            spare = Some(block);
        }
        if let Some(mut block) = spare
            && let Some(unshared) = Arc::get_mut(&mut block)
        {
            unshared.reuse(self.end);
            return block;
        }
        Arc::new(Block::new(self.end))
    }

    /// Removes the oldest block if the rest covers the backlog and no reader needs it. Drops
    /// readers that exceed the lag limit.
    fn pop_unneeded_block(&mut self) -> Option<Arc<Block>> {
        let oldest_end = self.blocks.front()?.end();
        // `max(1)` keeps the newest block, which may not be full.
        if self.end.saturating_sub(oldest_end) < self.retention.backlog_bytes.max(1) {
            return None;
        }
        let lag_max =
            self.retention.reader_lag_bytes_max.map(|max| max.max(self.retention.backlog_bytes));
        let end = self.end;
        self.readers.retain(|reader| {
            let keep = reader.is_lag_exempt()
                || lag_max.is_none_or(|max| end.saturating_sub(reader.position()) <= max);
            if !keep {
                reader.mark_lost();
            }
            keep
        });
        if self.readers.iter().any(|reader| reader.position() < oldest_end) {
            return None;
        }
        self.first_offset = oldest_end;
        while self.frames.front().is_some_and(|frame| frame.start.0 < oldest_end) {
            self.frames.pop_front();
        }
        while self.control_ranges.front().is_some_and(|(_, end)| *end <= oldest_end) {
            self.control_ranges.pop_front();
        }
        self.blocks.pop_front()
    }

    fn drop_bytes(&mut self) {
        // Must precede publishing the new end. A reader loads the end and then checks whether it is
        // lost, so it never applies a new offset to an old block.
        self.readers.drain(..).for_each(|reader| reader.mark_lost());
        self.blocks.clear();
        self.frames.clear();
        self.control_ranges.clear();
        self.first_offset = self.end;
    }
}

/// Readers waiting for new data.
#[derive(Default)]
struct WaitingReaders {
    count: AtomicUsize,
    wakers: Mutex<Vec<Waker>>,
}

impl WaitingReaders {
    fn add(&self, waker: &Waker) {
        let mut wakers = self.wakers.lock();
        if !wakers.iter().any(|other| other.will_wake(waker)) {
            wakers.push(waker.clone());
        }
        // The waiter rechecks the end after this, and the writer checks the count after appending,
        // so a wakeup cannot be lost.
        self.count.store(wakers.len(), SeqCst);
        std::sync::atomic::fence(SeqCst);
    }

    #[inline]
    fn wake(&self) {
        std::sync::atomic::fence(SeqCst);
        if self.count.load(SeqCst) > 0 {
            self.wake_all();
        }
    }

    #[cold]
    fn wake_all(&self) {
        let wakers = {
            let mut wakers = self.wakers.lock();
            self.count.store(0, SeqCst);
            std::mem::take(&mut *wakers)
        };
        wakers.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_types::Slot;

    fn id(byte: u8) -> ReplId {
        ReplId::from_bytes([byte; 20])
    }

    fn log(backlog_bytes: u64, reader_lag_bytes_max: u64) -> Arc<Log> {
        let retention =
            Retention { backlog_bytes, reader_lag_bytes_max: Some(reader_lag_bytes_max) };
        let log = Arc::new(Log::new(id(1), retention));
        log.activate(id(2));
        log
    }

    fn batch(commands: &[(u16, &str)]) -> Batch {
        let mut batch = Batch::new();
        for (db, text) in commands {
            let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
            batch.command(*db, Target::Slot(Slot::ZERO), words);
        }
        batch
    }

    fn text(reader: &mut LogReader) -> String {
        let mut out = Vec::new();
        reader.read(usize::MAX, &mut out).unwrap();
        let mut words = Vec::new();
        for line in String::from_utf8(out).unwrap().split("\r\n") {
            match line.bytes().next() {
                Some(b'*') => words.push("|"),
                Some(b'$') | None => {}
                // Leaked by a test, once.
                Some(_) => words.push(String::leak(line.to_owned())),
            }
        }
        words.join(" ")
    }

    #[test]
    fn pings_are_not_counted_as_written() {
        let log = log(1 << 20, 1 << 20);
        let written = log.append(&batch(&[(0, "SET a 1")]));
        // A snapshot begins here: the next command selects its database again.
        log.mark_end(true);
        for _ in 0..2 {
            log.append_control(&batch(&[(0, "PING")]));
            assert_eq!(log.last_write_offset(), written);
        }
        assert!(log.end() > written);
        let next = log.append(&batch(&[(0, "SET a 2")]));
        assert_eq!(log.last_write_offset(), next);
        log.restart(id(3), ReplOffset(500), None);
        assert_eq!(log.last_write_offset(), ReplOffset(500));
    }

    #[test]
    fn append_adds_select_multi_and_exec() {
        let log = log(1 << 20, 1 << 20);
        let (mut reader, point) = log.attach_at_end(true);
        assert_eq!((point.id, point.offset), (id(2), ReplOffset(0)));
        for (why, commands, want) in [
            ("the first selects", vec![(0, "SET a 1")], "| SELECT 0 | SET a 1"),
            ("the same database again", vec![(0, "SET a 2")], "| SET a 2"),
            ("another database", vec![(3, "SET a 3")], "| SELECT 3 | SET a 3"),
            (
                "several are one",
                vec![(3, "DEL a"), (3, "SET b 1")],
                "| MULTI | DEL a | SET b 1 | EXEC",
            ),
            (
                "and may be of several databases",
                vec![(3, "DEL a"), (1, "SET a 1")],
                "| MULTI | DEL a | SELECT 1 | SET a 1 | EXEC",
            ),
            ("which is where the stream stays", vec![(1, "DEL a")], "| DEL a"),
            (
                "the first is selected inside, as Redis does",
                vec![(2, "DEL a"), (2, "SET b 1")],
                "| MULTI | SELECT 2 | DEL a | SET b 1 | EXEC",
            ),
            ("empty input appends nothing", vec![], ""),
        ] {
            let end = log.append(&batch(&commands));
            assert_eq!(text(&mut reader), want, "{why}");
            assert_eq!(reader.position(), end, "{why}");
        }
    }

    #[test]
    fn full_sync_forces_a_select() {
        let log = log(1 << 20, 1 << 20);
        log.append(&batch(&[(5, "SET a 1")]));
        let (mut reader, point) = log.attach_at_end(true);
        assert_eq!(point.db, None);
        log.append(&batch(&[(5, "SET a 2")]));
        assert_eq!(text(&mut reader), "| SELECT 5 | SET a 2");
        let (_, point) = log.attach_at_end(false);
        assert_eq!(point.db, Some(5), "a replica adds no SELECT to its stream");
    }

    #[test]
    fn inactive_log_records_nothing() {
        let log = Arc::new(Log::new(id(1), Retention::default()));
        assert!(!log.is_active());
        assert_eq!(log.append(&batch(&[(0, "SET a 1")])), ReplOffset(0));
        assert!(log.attach(log.resume_position()).is_none(), "what it missed has no name");
        log.activate(id(2));
        assert_eq!(log.status().history.id(), id(2));
        assert!(log.append(&batch(&[(0, "SET a 1")])) > ReplOffset(0));
        log.activate(id(3));
        assert_eq!(log.status().history.id(), id(2), "an active log keeps its name");
    }

    #[test]
    fn resume_needs_matching_history_and_backlog() {
        let log = log(100_000, 1 << 20);
        let value = "x".repeat(1000);
        for _ in 0..500 {
            log.append(&batch(&[(0, &format!("SET a {value}"))]));
        }
        let status = log.status();
        assert!(status.first_offset.0 > 0, "the oldest went");
        assert!(status.end.0 - status.first_offset.0 >= 100_000, "a whole backlog stayed");
        for (why, id, next, want) in [
            // Check this first: blocks beyond the backlog are freed when a reader detaches.
            ("the oldest byte that is there", id(2), status.first_offset.0, true),
            ("missed nothing", id(2), status.end.0, true),
            ("a byte that is gone", id(2), status.first_offset.0 - 1, false),
            ("ahead of the master", id(2), status.end.0 + 1, false),
            ("another history", id(9), status.end.0, false),
        ] {
            let from = Resume { id, next: ReplOffset(next) };
            assert_eq!(log.attach(from).is_some(), want, "{why}");
        }
    }

    #[test]
    fn unread_bytes_are_retained_up_to_the_lag_limit() {
        let log = log(100_000, 1_000_000);
        let (mut reader, _) = log.attach_at_end(true);
        let command = format!("SET a {}", "x".repeat(9000));
        for _ in 0..50 {
            log.append(&batch(&[(0, &command)]));
        }
        let mut out = Vec::new();
        assert_eq!(reader.read(1000, &mut out), Ok(1000), "far behind the backlog, still served");
        for _ in 0..100 {
            log.append(&batch(&[(0, &command)]));
        }
        assert!(reader.is_lost(), "beyond the limit the reader is dropped");
        assert_eq!(reader.read(1000, &mut out), Err(crate::reader::ReaderLost));
        let status = log.status();
        assert!(status.memory_bytes < 300_000, "and its bytes with it: {}", status.memory_bytes);
    }

    #[test]
    fn slices_outlive_the_retention_of_their_blocks() {
        let log = log(1, 1 << 30);
        let (mut reader, _) = log.attach_at_end(true);
        let mut slices = Vec::new();
        for letter in 'a'..='z' {
            log.append_verbatim(&[letter as u8; 40_000], 0, Target::Barrier);
            assert_eq!(reader.read_slices(usize::MAX, |slice| slices.push(slice)), Ok(40_000));
        }
        assert!(log.status().memory_bytes > 1_000_000);
        reader.release();
        log.trim();
        assert!(log.status().memory_bytes < 200_000);
        log.restart(id(7), ReplOffset(0), None);
        log.append_verbatim(&[0; 200_000], 0, Target::Barrier);
        let bytes = slices.iter().flat_map(|slice| slice.iter().copied());
        assert!(bytes.eq((b'a'..=b'z').flat_map(|letter| [letter; 40_000])));
    }

    #[test]
    fn restart_drops_readers() {
        let log = log(1 << 20, 1 << 20);
        log.append(&batch(&[(0, "SET a 1")]));
        let (mut reader, _) = log.attach_at_end(true);
        log.restart(id(7), ReplOffset(5000), Some(2));
        log.append_verbatim(b"*1\r\n$4\r\nPING\r\n", 2, Target::Barrier);
        assert!(reader.read(100, &mut Vec::new()).is_err());
        let mut next = log.attach(Resume { id: id(7), next: ReplOffset(5000) }).unwrap();
        assert_eq!(text(&mut next), "| PING");
    }

    #[test]
    fn replicas_resume_with_the_old_id_after_promotion() {
        let log = log(1 << 20, 1 << 20);
        let end = log.append(&batch(&[(0, "SET a 1")]));
        log.promote(id(3));
        let mut other = log.attach(Resume { id: id(2), next: end }).unwrap();
        log.append(&batch(&[(0, "SET a 2")]));
        assert_eq!(text(&mut other), "| SELECT 0 | SET a 2", "a promotion emits SELECT again");
        let beyond = Resume { id: id(2), next: ReplOffset(end.0 + 1) };
        assert!(log.attach(beyond).is_none(), "the old master kept writing: the histories diverge");
    }

    #[test]
    fn frames_record_offsets_and_targets() {
        let log = log(1 << 20, 1 << 20);
        log.append(&batch(&[(0, "SET a 1")]));
        let from = log.record_frames(true);
        log.append(&batch(&[(0, "SET a 1")]));
        let mut wide = Batch::new();
        wide.command(1, Target::Barrier, [&b"FLUSHDB"[..]]);
        let end = log.append(&wide);
        let mut frames = Vec::new();
        log.frames(from, 10, &mut frames);
        let targets: Vec<_> = frames.iter().map(|f| (f.db, f.target)).collect();
        assert_eq!(targets, [(0, Target::Slot(Slot::ZERO)), (1, Target::Barrier)]);
        assert_eq!(frames[0].start, from);
        assert_eq!(frames[1].start.0 + frames[1].bytes, end.0);
    }

    #[test]
    fn append_each_records_one_frame_per_command() {
        let (contiguous, one_by_one) = (log(1 << 20, 1 << 20), log(1 << 20, 1 << 20));
        let slots = [3, 9, 3].map(|number| Slot::new(number).unwrap());
        let commands =
            ["*2\r\n$4\r\nINCR\r\n$1\r\na\r\n", "*1\r\n$1\r\nb\r\n", "*1\r\n$2\r\ncd\r\n"];
        let found = [&contiguous, &one_by_one].map(|log| {
            let (mut reader, _) = log.attach_at_end(true);
            let from = log.record_frames(true);
            let pairs = slots.iter().zip(&commands);
            if Arc::ptr_eq(log, &contiguous) {
                // A command that changes nothing lies between the last two.
                let input =
                    [commands[0], commands[1], "*1\r\n$4\r\nPING\r\n", commands[2]].concat();
                let range = |command: &str| {
                    let start = input.find(command).expect("the input contains the command");
                    start..start + command.len()
                };
                let places: Vec<_> = pairs.map(|(s, c)| (*s, range(c))).collect();
                log.append_each(4, input.as_bytes(), &places);
            } else {
                pairs.for_each(|(slot, command)| {
                    log.append_one(4, Target::Slot(*slot), command.as_bytes());
                });
            }
            let mut frames = Vec::new();
            log.frames(from, 10, &mut frames);
            (text(&mut reader), frames)
        });
        assert_eq!(found[0].1.len(), 3);
        assert_eq!(found[0], found[1]);
    }

    #[test]
    fn readers_copy_while_writers_append() {
        const WRITERS: usize = 3;
        const COMMANDS: usize = 3000;
        let log = log(1 << 20, 1 << 30);
        let (mut reader, _) = log.attach_at_end(true);
        std::thread::scope(|scope| {
            for writer in 0..WRITERS {
                let log = &log;
                scope.spawn(move || {
                    for count in 0..COMMANDS {
                        log.append(&batch(&[(0, &format!("SET {writer} {count}"))]));
                    }
                });
            }
            let limits =
                crate::StreamLimits { unit_bytes_max: 1 << 20, databases: 16, annotated: false };
            let mut parser = crate::StreamParser::new(ReplOffset(0), 0, limits);
            let mut next = [0; WRITERS];
            while next.iter().sum::<usize>() < WRITERS * COMMANDS {
                let mut out = Vec::new();
                reader.read(10_000, &mut out).unwrap();
                parser.feed(&out);
                while let Some(unit) = parser.next_unit().unwrap() {
                    for (_, args) in unit.commands() {
                        let number = |index: usize| -> usize {
                            std::str::from_utf8(&args[index]).unwrap().parse().unwrap()
                        };
                        assert_eq!(number(2), next[number(1)], "each writer's order is kept");
                        next[number(1)] += 1;
                    }
                }
                std::thread::yield_now();
            }
        });
    }

    #[test]
    fn waiting_reader_is_woken_by_new_data() {
        struct Flag(AtomicUsize);
        impl std::task::Wake for Flag {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, SeqCst);
            }
        }
        let log = log(1 << 20, 1 << 20);
        let (reader, _) = log.attach_at_end(true);
        let flag = Arc::new(Flag(AtomicUsize::new(0)));
        let waker = Waker::from(flag.clone());
        let mut context = std::task::Context::from_waker(&waker);
        assert!(reader.poll_ready(&mut context).is_pending());
        log.append(&batch(&[(0, "SET a 1")]));
        log.append(&batch(&[(0, "SET a 1")]));
        assert_eq!(flag.0.load(SeqCst), 0, "an append alone wakes no reader");
        log.wake();
        log.wake();
        assert_eq!(flag.0.load(SeqCst), 1);
        assert!(reader.poll_ready(&mut context).is_ready());
    }
}
