//! Appends records to write buffers, and writes those to the device.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::bases::Bases;
use crate::device::{AlignedBuffer, Cipher, Device, PAGE_BYTES};
use crate::format::{self, Item, UNIT_BYTES};
use crate::plants::{Plant, planted};
use crate::scan::Victim;
use crate::segment::{Block, Record, Segment};
use crate::space::{Space, SpaceChange};

/// A segment is compacted once this share of it is garbage, which bounds the space amplification
/// at 2.
const GARBAGE_PERCENT: u64 = 50;
/// The same in a full store. Each byte that is freed then costs up to four that are rewritten.
const GARBAGE_PERCENT_WHEN_FULL: u64 = 20;
/// The same in a store that is full before its usable size. Spares and the unused ends of segments
/// take up to a fifth of a small store.
const GARBAGE_PERCENT_WHEN_OWED: u64 = 5;
/// The share of its size that a store can fill with records, whatever garbage it has.
const USABLE_PERCENT: u64 = 75;

/// The sizes that a store keeps for life.
#[derive(Debug, Clone, Copy)]
pub struct Geometry {
    /// The size of a segment.
    pub segment_bytes: usize,
    /// The usual size of a write.
    pub block_bytes: usize,
    /// Appends wait while this much is queued for the device.
    pub queued_bytes_max: usize,
}

impl Geometry {
    /// The sizes for a store of this capacity, beside this much memory.
    pub fn new(capacity_bytes: u64, memory_bytes: u64) -> Geometry {
        let power_of_two = |bytes: u64, min: u64, max: u64| 1 << bytes.clamp(min, max).ilog2();
        let segment_bytes: usize = power_of_two(capacity_bytes / 32, 1 << 20, 64 << 20);
        let queued_bytes_max: usize = power_of_two(memory_bytes / 16, 512 << 10, 16 << 20);
        let block_bytes = (queued_bytes_max / 8).min(segment_bytes / 8).min(1 << 20);
        Geometry { segment_bytes, block_bytes, queued_bytes_max }
    }

    /// The size of the largest record. The unused end of a segment is smaller than what compaction
    /// frees.
    pub fn record_bytes_max(&self) -> usize {
        (self.segment_bytes / 8).min(usize::from(u16::MAX) * UNIT_BYTES)
    }
}

/// Why a record is appended. Each purpose fills its own segment, because values that have survived
/// one segment tend to stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A value leaves memory.
    Offload,
    /// A value leaves a segment with much garbage.
    Compaction,
}

/// Why a record was not appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendError {
    /// The device must catch up first.
    Busy,
    /// The capacity or the disk is used up.
    Full,
    /// The record would exceed [`Geometry::record_bytes_max`].
    TooLarge,
}

/// The state of the space that no key needs any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Garbage {
    /// There is too little to free a segment.
    None,
    /// Compaction will free a segment.
    Compactable,
    /// Segments will be free once their readers, such as a snapshot, are done.
    Retained,
}

/// A store's statistics.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// The records that keys refer to.
    pub records: u64,
    /// Their size.
    pub live_bytes: u64,
    /// The disk space in use.
    pub allocated_bytes: u64,
    /// The limit on that.
    pub capacity_bytes: u64,
    /// Reads from the device.
    pub reads: u64,
    /// Those of them that were for one record, and were not prefetched.
    pub blocking_reads: u64,
    /// Bytes read from the device.
    pub read_bytes: u64,
    /// Bytes written to the device.
    pub written_bytes: u64,
    /// Bytes appended by offloading.
    pub offloaded_bytes: u64,
    /// Bytes appended by compaction.
    pub compacted_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) records: AtomicU64,
    pub(crate) live_bytes: AtomicU64,
    pub(crate) reads: AtomicU64,
    pub(crate) blocking_reads: AtomicU64,
    pub(crate) read_bytes: AtomicU64,
    /// The memory of the records that have been prefetched.
    pub(crate) prefetched_bytes: AtomicU64,
    pub(crate) patch_bytes: AtomicU64,
    written_bytes: AtomicU64,
    /// By [`Purpose`].
    appended_bytes: [AtomicU64; 2],
    /// The memory of the blocks in the queue.
    queued_bytes: AtomicU64,
}

/// The part of a store that its segments need.
pub(crate) struct Shared {
    pub(crate) device: Arc<dyn Device>,
    pub(crate) cipher: Box<dyn Cipher>,
    pub(crate) geometry: Geometry,
    pub(crate) counters: Counters,
    /// Locked last: any thread may drop a segment.
    pub(crate) space: Mutex<Space>,
}

/// A segment that is being filled.
struct Head {
    segment: Arc<Segment>,
    /// The offset of the next record.
    end: usize,
    /// The bytes left in the open block; `None` if all blocks are queued.
    block_room: Option<usize>,
}

#[derive(Default)]
struct State {
    /// By [`Purpose`].
    heads: [Option<Head>; 2],
    /// The segment of each block that waits for the device, and the block's memory.
    queue: VecDeque<(Arc<Segment>, usize)>,
    /// The segments that take no more records.
    closed: Vec<Weak<Segment>>,
    next_id: u64,
}

/// The store of one node.
pub struct Store {
    pub(crate) shared: Arc<Shared>,
    state: Mutex<State>,
    pub(crate) bases: Mutex<Bases>,
    /// The node's memory, which limits bases and patches.
    pub(crate) memory_bytes: AtomicU64,
}

impl Store {
    /// Creates an empty store. It ignores what the device holds.
    pub fn new(
        device: Arc<dyn Device>,
        cipher: Box<dyn Cipher>,
        geometry: Geometry,
        capacity_bytes: u64,
    ) -> Store {
        let space = Mutex::new(Space::new(geometry.segment_bytes as u64, capacity_bytes));
        let shared = Shared { device, cipher, geometry, counters: Counters::default(), space };
        Store {
            shared: Arc::new(shared),
            state: Mutex::default(),
            bases: Mutex::default(),
            memory_bytes: AtomicU64::new(0),
        }
    }

    /// Its sizes.
    pub fn geometry(&self) -> Geometry {
        self.shared.geometry
    }

    /// Changes the limit on disk space. Above a lowered limit, the store is full.
    pub fn set_capacity(&self, bytes: u64) {
        self.shared.space.lock().capacity_bytes = bytes;
        self.shared.device.wake_writer();
    }

    /// Tells how much free space the disk has.
    pub fn set_disk_free_bytes(&self, bytes: u64) {
        let mut space = self.shared.space.lock();
        space.disk_bytes = space.allocated_bytes.saturating_add(bytes);
    }

    /// Tells how much memory the node has.
    pub fn set_memory_bytes(&self, bytes: u64) {
        self.memory_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The size of the records that the store can be relied on to hold.
    pub fn usable_bytes(&self) -> u64 {
        self.shared.space.lock().limit_bytes() / 100 * USABLE_PERCENT
    }

    /// The memory that the queued writes will free.
    pub fn queued_bytes(&self) -> u64 {
        self.shared.counters.queued_bytes.load(Ordering::Relaxed)
    }

    /// The size of the records that keys refer to.
    pub fn live_bytes(&self) -> u64 {
        self.shared.counters.live_bytes.load(Ordering::Relaxed)
    }

    /// The bytes that offloading has appended so far.
    pub(crate) fn offloaded_bytes(&self) -> u64 {
        self.shared.counters.appended_bytes[Purpose::Offload as usize].load(Ordering::Relaxed)
    }

    /// The memory of the records that prefetches keep.
    pub fn prefetched_bytes(&self) -> u64 {
        self.shared.counters.prefetched_bytes.load(Ordering::Relaxed)
    }

    /// Whether appends must wait for queued writes.
    pub fn is_busy(&self) -> bool {
        self.queued_bytes() >= self.shared.geometry.queued_bytes_max as u64
    }

    /// Whether offloading cannot begin another segment.
    pub fn is_full(&self) -> bool {
        self.shared.space.lock().check(Purpose::Offload) == Err(AppendError::Full)
    }

    /// Whether compaction can begin another segment, now or after an allocation.
    pub fn can_compact(&self) -> bool {
        self.shared.space.lock().check(Purpose::Compaction) != Err(AppendError::Full)
    }

    /// Copies an item into a write buffer. Never waits for the device.
    ///
    /// # Errors
    /// If there is no room for it.
    pub fn append(&self, purpose: Purpose, item: &Item<'_>) -> Result<Record, AppendError> {
        let geometry = self.shared.geometry;
        let bytes = item.record_bytes();
        if bytes > geometry.record_bytes_max() {
            return Err(AppendError::TooLarge);
        }
        if self.is_busy() {
            return Err(AppendError::Busy);
        }
        let mut state = self.state.lock();
        let head = state.heads[purpose as usize].as_ref();
        if head.and_then(|head| head.block_room).is_none_or(|room| room < bytes) {
            self.begin_block(&mut state, purpose, bytes)?;
        }
        let head = state.heads[purpose as usize].as_mut().expect("a block is open");
        let mut blocks = head.segment.unwritten.lock();
        item.encode(&mut blocks.back_mut().expect("a block is open").bytes);
        drop(blocks);
        let record = Record::new(head.segment.clone(), head.end as u32, item);
        head.end += bytes;
        head.block_room = head.block_room.map(|room| room - bytes);
        // The memory of a large record must not stay in use until the next append.
        if bytes >= geometry.block_bytes {
            self.queue_block(&mut state, purpose);
        }
        let appended = &self.shared.counters.appended_bytes[purpose as usize];
        appended.fetch_add(bytes as u64, Ordering::Relaxed);
        Ok(record)
    }

    /// Opens a block with room for at least `bytes`, in a new segment if necessary.
    fn begin_block(
        &self,
        state: &mut State,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<(), AppendError> {
        let Geometry { segment_bytes, block_bytes, .. } = self.shared.geometry;
        self.queue_block(state, purpose);
        let head = &mut state.heads[purpose as usize];
        if let Some(full) = head.take_if(|head| head.end + bytes > segment_bytes) {
            state.closed.push(Arc::downgrade(&full.segment));
        }
        if head.is_none() {
            let position = self.shared.space.lock().take(purpose);
            self.shared.device.wake_writer();
            let segment = Arc::new(Segment::new(state.next_id, position?, self.shared.clone()));
            state.next_id += u64::from(!planted(Plant::ReusesSegmentId));
            *head = Some(Head { segment, end: 0, block_room: None });
        }
        let head = head.as_mut().expect("set above");
        let room = block_bytes.max(bytes).min(segment_bytes - head.end);
        let block = Block { offset: head.end as u32, bytes: Vec::with_capacity(room) };
        head.segment.unwritten.lock().push_back(block);
        head.block_room = Some(room);
        Ok(())
    }

    /// Hands the open block, if any, to the writer.
    fn queue_block(&self, state: &mut State, purpose: Purpose) {
        let Some(head) = &mut state.heads[purpose as usize] else { return };
        if head.block_room.take().is_none() {
            return;
        }
        head.end = head.end.next_multiple_of(PAGE_BYTES);
        let memory = head.segment.unwritten.lock().back().map_or(0, |block| block.bytes.capacity());
        state.queue.push_back((head.segment.clone(), memory));
        self.shared.counters.queued_bytes.fetch_add(memory as u64, Ordering::Relaxed);
        self.shared.device.wake_writer();
    }

    /// Writes the oldest queued block, and returns whether there was one. Blocks. Only one thread may
    /// call this.
    ///
    /// # Errors
    /// If the write fails. The block then stays readable, and the next call tries it again.
    pub fn write_next(&self) -> io::Result<bool> {
        let Some((segment, memory)) = self.state.lock().queue.front().cloned() else {
            return Ok(false);
        };
        let (offset, mut buffer) = {
            let blocks = segment.unwritten.lock();
            let block = blocks.front().expect("the block is queued");
            let mut buffer = AlignedBuffer::zeroed(block.bytes.len().next_multiple_of(PAGE_BYTES));
            buffer[..block.bytes.len()].copy_from_slice(&block.bytes);
            (block.offset, buffer)
        };
        let Shared { device, cipher, counters, .. } = &*self.shared;
        format::seal_block(&**cipher, segment.id, offset, &mut buffer);
        let outcome = device.write_at(&buffer, segment.position + u64::from(offset));
        if !planted(Plant::DropsFailedWrite) {
            outcome?;
        }
        // From here on, readers go to the disk.
        segment.written_end.store(offset + buffer.len() as u32, Ordering::Release);
        let block = segment.unwritten.lock().pop_front();
        drop(block);
        self.state.lock().queue.pop_front();
        counters.written_bytes.fetch_add(buffer.len() as u64, Ordering::Relaxed);
        counters.queued_bytes.fetch_sub(memory as u64, Ordering::Relaxed);
        Ok(true)
    }

    /// Reserves disk space for the next segments, and releases what is no longer needed. Blocks. Only
    /// one thread may call this.
    ///
    /// # Errors
    /// If space cannot be reserved. The store then counts as full until a later call succeeds, or a
    /// segment is freed.
    pub fn maintain_space(&self) -> io::Result<()> {
        let Shared { device, space, geometry, .. } = &*self.shared;
        let range = |position: u64| position..position + geometry.segment_bytes as u64;
        loop {
            let Some(change) = space.lock().next_change() else { return Ok(()) };
            match change {
                SpaceChange::Release(position) => device.release(range(position)),
                SpaceChange::Allocate(position) => {
                    if let Err(error) = device.allocate(range(position)) {
                        // The file system may have reserved a part.
                        device.release(range(position));
                        space.lock().is_disk_full = true;
                        return Err(error);
                    }
                }
            }
            space.lock().finish(change);
        }
    }

    /// The segments in the file that take no more records.
    pub(crate) fn closed_segments(&self) -> Vec<Arc<Segment>> {
        let mut state = self.state.lock();
        state.closed.retain(|segment| segment.strong_count() > 0);
        let segments = state.closed.iter().filter_map(Weak::upgrade);
        segments.filter(|segment| segment.copy.get().is_none()).collect()
    }

    /// All segments in the file.
    pub(crate) fn segments(&self) -> Vec<Arc<Segment>> {
        let mut segments = self.closed_segments();
        segments.extend(self.state.lock().heads.iter().flatten().map(|head| head.segment.clone()));
        segments
    }

    /// The closed segments with enough garbage, and their live bytes.
    fn wasteful_segments(&self) -> Vec<(Arc<Segment>, u64)> {
        self.trim_bases();
        let percent = if !self.is_full() {
            GARBAGE_PERCENT
        } else if self.live_bytes() < self.usable_bytes() {
            GARBAGE_PERCENT_WHEN_OWED
        } else {
            GARBAGE_PERCENT_WHEN_FULL
        };
        let wasteful = self.closed_segments().into_iter().filter_map(|segment| {
            let live = segment.live_bytes.load(Ordering::Relaxed);
            // Keys that compaction cannot reach, such as those of a full sync in progress, must not
            // make it read their segment over and over.
            let appended = segment.appended_bytes.load(Ordering::Relaxed);
            let before = appended.min(segment.unmoved_bytes.load(Ordering::Relaxed));
            (live * 100 <= before * (100 - percent)).then_some((segment, live))
        });
        wasteful.collect()
    }

    /// What will free a segment next.
    pub fn garbage(&self) -> Garbage {
        let segments = self.wasteful_segments();
        if segments.is_empty() {
            Garbage::None
        } else if self.can_compact() && segments.iter().any(|(_, live)| *live > 0) {
            Garbage::Compactable
        } else {
            Garbage::Retained
        }
    }

    /// The segment that is most worth compacting, if any is.
    pub fn next_victim(&self) -> Option<Victim> {
        let mut segments = self.wasteful_segments();
        segments.retain(|(segment, live)| *live > 0 && segment.unwritten.lock().is_empty());
        let (segment, _) = segments.into_iter().min_by_key(|(_, live)| *live)?;
        self.bases.lock().exclude(&segment);
        Some(Victim(segment))
    }

    /// Its statistics.
    pub fn usage(&self) -> Usage {
        let counters = &self.shared.counters;
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let space = self.shared.space.lock();
        Usage {
            records: load(&counters.records),
            live_bytes: load(&counters.live_bytes),
            allocated_bytes: space.allocated_bytes,
            capacity_bytes: space.capacity_bytes,
            reads: load(&counters.reads),
            blocking_reads: load(&counters.blocking_reads),
            read_bytes: load(&counters.read_bytes),
            written_bytes: load(&counters.written_bytes),
            offloaded_bytes: self.offloaded_bytes(),
            compacted_bytes: load(&counters.appended_bytes[Purpose::Compaction as usize]),
        }
    }
}
