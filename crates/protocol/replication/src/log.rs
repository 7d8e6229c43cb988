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
use slotward_types::{ReplId, ReplOffset};

use crate::batch::{Batch, Target};
use crate::block::{BLOCK_BYTES, Block};
use crate::history::{History, Resume};
use crate::reader::{LogReader, ReaderState};
use crate::sequence::Sequence;

/// Minimum distance between recorded [`Boundary`] points.
const BOUNDARY_BYTES: u64 = 256 << 10;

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
    /// The history that `offset` counts in.
    pub id: ReplId,
    /// The snapshot has the effects of all bytes before this offset, and of none after it.
    pub offset: ReplOffset,
    /// The selected database, or `None` if a `SELECT` comes next.
    pub db: Option<u16>,
}

/// An offset between two commands or transactions, from which the log can be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Boundary {
    /// The first byte of the next command or transaction.
    pub offset: ReplOffset,
    /// The selected database; 0 if a `SELECT` comes next.
    pub db: u16,
}

/// What the blocks hold. Written once per block, so it is cheap to read from any thread.
#[derive(Default)]
#[repr(align(128))]
struct Extent {
    first_offset: AtomicU64,
    blocks: AtomicUsize,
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
    extent: Arc<Extent>,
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
    /// Ranges of control commands, sorted and disjoint.
    control_ranges: VecDeque<Range<u64>>,
    /// The latest range without data changes, including its `SELECT`.
    idle_range: Range<u64>,
    boundaries: VecDeque<Boundary>,
    /// The offset from which the next boundary is recorded.
    next_boundary: u64,
    extent: Arc<Extent>,
}

impl Log {
    /// Creates an inactive log with replication ID `id`.
    pub fn new(id: ReplId, retention: Retention) -> Log {
        let extent = Arc::<Extent>::default();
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
                idle_range: 0..0,
                boundaries: VecDeque::new(),
                next_boundary: 0,
                extent: Arc::clone(&extent),
            }),
            extent,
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
    /// Call it under the slot locks of the change. Otherwise two writes to one key could be logged
    /// in another order than they ran in, and replicas would end up with another value.
    pub fn append(&self, batch: &Batch) -> ReplOffset {
        if !self.is_active() || batch.is_empty() {
            return self.end();
        }
        if batch.len() == 1
            && let Some((db, bytes)) = batch.as_single_db()
        {
            return self.append_one(db, batch.target(), bytes);
        }
        let mut state = self.state.lock();
        state.store_transaction(batch);
        self.publish(&mut state)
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
        self.publish(&mut state)
    }

    /// Appends each command as its own batch. Call it under the locks of all their slots.
    pub fn append_each(&self, commands: &Sequence) -> ReplOffset {
        if !self.is_active() {
            return self.end();
        }
        let mut state = self.state.lock();
        for (entries, bytes) in commands.by_db() {
            state.select(entries[0].db);
            let mut start = state.end;
            state.store(bytes);
            if state.frame_readers == 0 {
                continue;
            }
            for entry in entries {
                let db = entry.db;
                let target = Target::Slot(entry.slot);
                let bytes = entry.len as u64;
                state.frames.push_back(Frame { start: ReplOffset(start), bytes, db, target });
                start += bytes;
            }
        }
        self.publish(&mut state)
    }

    /// Appends the master's bytes verbatim; `db` is the database selected after them. Returns the
    /// new end offset.
    ///
    /// Re-encoding them could change their length, and an offset would no longer mean the same on
    /// every node of the shard.
    pub fn append_verbatim(&self, bytes: &[u8], db: u16, target: Target) -> ReplOffset {
        let mut state = self.state.lock();
        let start = state.end;
        state.store(bytes);
        state.db = Some(db);
        state.record_frame(start, db, target);
        self.publish(&mut state)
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
        self.publish(&mut state)
    }

    /// Appends a control command from the master verbatim.
    pub fn append_verbatim_control(&self, bytes: &[u8], db: u16) -> ReplOffset {
        let mut state = self.state.lock();
        let before = state.end;
        state.store_control(bytes, db);
        state.db = Some(db);
        state.mark_idle_since(before);
        self.publish(&mut state)
    }

    /// Appends to `out` the ranges of control commands between two offsets. The AOF omits them.
    pub fn control_ranges(
        &self,
        from: ReplOffset,
        to: ReplOffset,
        out: &mut Vec<(ReplOffset, ReplOffset)>,
    ) {
        let state = self.state.lock();
        let index = state.control_ranges.partition_point(|range| range.end <= from.0);
        let overlapping =
            state.control_ranges.range(index..).take_while(|range| range.start < to.0);
        out.extend(
            overlapping.map(|range| {
                (ReplOffset(range.start.max(from.0)), ReplOffset(range.end.min(to.0)))
            }),
        );
    }

    /// At most `max` boundaries after `from`, ascending. The end of the log is the last boundary.
    pub fn boundaries(&self, from: ReplOffset, max: usize) -> Vec<Boundary> {
        let state = self.state.lock();
        let index = state.boundaries.partition_point(|boundary| boundary.offset <= from);
        let end = state.boundary_at_end();
        let inner = state.boundaries.range(index..).filter(|inner| inner.offset < end.offset);
        inner.copied().chain([end]).take(max).collect()
    }

    fn publish(&self, state: &mut State) -> ReplOffset {
        if state.end >= state.next_boundary {
            state.boundaries.push_back(state.boundary_at_end());
            state.next_boundary = state.end + BOUNDARY_BYTES;
        }
        // The end moves once per append, so it never falls inside a command or a transaction. The
        // release ordering lets readers copy the bytes before it without the lock.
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
        let idle = &state.idle_range;
        ReplOffset(if idle.end == state.end { idle.start } else { state.end })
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

    /// The memory held by the blocks, and the number of bytes retained. Takes no lock, so the two
    /// may differ by a block.
    pub fn memory_and_retained_bytes(&self) -> (u64, u64) {
        let memory = self.extent.blocks.load(Relaxed) * Block::MEMORY_BYTES;
        (memory as u64, self.end().0.saturating_sub(self.extent.first_offset.load(Relaxed)))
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
    ///
    /// Neither old ID is kept: the data that they described is gone, so no reader may resume from
    /// them.
    pub fn restart(&self, id: ReplId, offset: ReplOffset, db: Option<u16>) {
        let mut state = self.state.lock();
        state.drop_bytes();
        state.history = History::new(id);
        state.db = db;
        state.end = offset.0;
        state.first_offset = offset.0;
        state.idle_range = offset.0..offset.0;
        state.publish_extent();
        self.active.store(true, Release);
        self.publish(&mut state);
    }

    // --- readers

    /// Attaches a reader at `from`, if the replication ID matches and the offset is still retained.
    ///
    /// The check and the registration share one lock, so the bytes cannot be trimmed, nor the
    /// history replaced, in between.
    pub fn attach(self: &Arc<Log>, from: Resume) -> Option<LogReader> {
        let mut state = self.state.lock();
        let is_retained = (state.first_offset..=state.end).contains(&from.next.0);
        let is_prefix = state.history.includes(from, ReplOffset(state.end));
        // An inactive log has missed writes, whatever its ID and offset say.
        if !self.is_active() || !is_retained || !is_prefix {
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

    /// Whether a frame reader is registered.
    pub fn has_frame_readers(&self) -> bool {
        self.state.lock().frame_readers > 0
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
        self.state.lock().trim();
    }

    pub(crate) fn detach(&self, shared: &Arc<ReaderState>) {
        let mut state = self.state.lock();
        state.readers.retain(|other| !Arc::ptr_eq(other, shared));
        // Free the blocks retained only for this reader.
        state.trim();
    }
}

impl State {
    fn boundary_at_end(&self) -> Boundary {
        Boundary { offset: ReplOffset(self.end), db: self.db.unwrap_or(0) }
    }

    fn publish_extent(&self) {
        self.extent.first_offset.store(self.first_offset, Relaxed);
        self.extent.blocks.store(self.blocks.len(), Relaxed);
    }

    fn trim(&mut self) {
        while self.pop_unneeded_block().is_some() {}
        self.publish_extent();
    }

    fn mark_end(&mut self, is_master: bool) -> StreamPoint {
        // A reader that starts here has seen no `SELECT`, so a master emits one. A replica cannot:
        // it must not add bytes to its master's stream.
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
            Some(last) if last.end == start => last.end = self.end,
            _ => self.control_ranges.push_back(start..self.end),
        }
    }

    /// Records that the bytes since this offset contain no data changes.
    fn mark_idle_since(&mut self, before: u64) {
        let from = if self.idle_range.end == before { self.idle_range.start } else { before };
        self.idle_range = from..self.end;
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
                self.publish_extent();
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
        // A reader or a `LogSlice` may still refer to the block. Its bytes may be overwritten only
        // if nothing does.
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
        // A slow reader is dropped, because the alternatives are to delay writes or to grow without
        // bound.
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
        while self.control_ranges.front().is_some_and(|range| range.end <= oldest_end) {
            self.control_ranges.pop_front();
        }
        while self.boundaries.front().is_some_and(|boundary| boundary.offset.0 < oldest_end) {
            self.boundaries.pop_front();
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
        self.boundaries.clear();
        self.next_boundary = 0;
        self.first_offset = self.end;
        self.publish_extent();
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
mod tests;
