//! Segments, and the handles that keep them alive.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::device::AlignedBuffer;
use crate::format::{self, Item, UNIT_BYTES};
use crate::prefetch::Read;
use crate::store::Shared;

/// Attempts at a read before its value counts as lost.
const READ_ATTEMPTS: usize = 3;

/// Whole records that are not on disk yet.
pub(crate) struct Block {
    pub(crate) offset: u32,
    pub(crate) bytes: Vec<u8>,
}

/// A range of the file that is filled once. Dropping it makes the range available again.
pub(crate) struct Segment {
    /// Never reused, because it is part of the nonces.
    pub(crate) id: u64,
    /// Where it starts in the file.
    pub(crate) position: u64,
    pub(crate) shared: Arc<Shared>,
    /// The size of all records that were appended, and of those that a key still refers to.
    pub(crate) appended_bytes: AtomicU64,
    pub(crate) live_bytes: AtomicU64,
    /// What compaction has had to leave behind; `u64::MAX` before the first attempt.
    pub(crate) unmoved_bytes: AtomicU64,
    /// Everything before this offset is on disk, and everything after it is in `unwritten`.
    pub(crate) written_end: AtomicU32,
    pub(crate) unwritten: Mutex<VecDeque<Block>>,
    /// The records that are prefetched, by offset.
    pub(crate) reads: Mutex<BTreeMap<u32, Weak<Read>>>,
}

impl Segment {
    pub(crate) fn new(id: u64, position: u64, shared: Arc<Shared>) -> Segment {
        Segment {
            id,
            position,
            shared,
            appended_bytes: AtomicU64::new(0),
            live_bytes: AtomicU64::new(0),
            unmoved_bytes: AtomicU64::new(u64::MAX),
            written_end: AtomicU32::new(0),
            unwritten: Mutex::default(),
            reads: Mutex::default(),
        }
    }

    /// A copy of the record at `offset`, unless it is on disk.
    pub(crate) fn read_buffered(&self, offset: u32) -> Option<Vec<u8>> {
        let unwritten = self.unwritten.lock();
        let block = unwritten.iter().rfind(|block| block.offset <= offset)?;
        let rest = &block.bytes[(offset - block.offset) as usize..];
        Some(rest[..format::declared_bytes(rest).expect("a record starts here")].to_vec())
    }

    /// Counts a read of at least `len` bytes from `offset`. Returns its empty buffer, and the offset at
    /// which that starts.
    pub(crate) fn begin_read(&self, offset: u32, len: usize) -> (AlignedBuffer, u32) {
        let Shared { device, counters, .. } = &*self.shared;
        let alignment = device.read_alignment();
        let start = offset as usize / alignment * alignment;
        let end = (offset as usize + len).next_multiple_of(alignment);
        let buffer = AlignedBuffer::zeroed(end - start);
        counters.reads.fetch_add(1, Ordering::Relaxed);
        counters.read_bytes.fetch_add(buffer.len() as u64, Ordering::Relaxed);
        (buffer, start as u32)
    }

    /// Reads at least `len` bytes from `offset`. Returns them with the offset at which they start.
    pub(crate) fn read_range(&self, offset: u32, len: usize) -> (AlignedBuffer, u32) {
        let device = &self.shared.device;
        let (mut buffer, start) = self.begin_read(offset, len);
        let position = self.position + u64::from(start);
        let mut attempts = 1;
        while let Err(error) = device.read_at(&mut buffer, position) {
            if attempts == READ_ATTEMPTS {
                device.fail(&format!("the read at byte {position} failed: {error}"));
            }
            attempts += 1;
        }
        (buffer, start)
    }

    /// Decrypts the record at `offset` in place.
    pub(crate) fn open(&self, offset: u32, record: &mut [u8]) {
        if !format::open(&*self.shared.cipher, self.id, offset, record) {
            self.fail_damaged(offset);
        }
    }

    pub(crate) fn fail_damaged(&self, offset: u32) -> ! {
        let position = self.position + u64::from(offset);
        self.shared.device.fail(&format!("the record at byte {position} is damaged"))
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        self.shared.space.lock().give_back(self.position);
        self.shared.device.wake_writer();
    }
}

/// Where a record is. Keeps it readable, even after its key has changed.
#[derive(Clone)]
pub struct Location {
    pub(crate) segment: Arc<Segment>,
    pub(crate) offset: u32,
    pub(crate) units: u16,
    pub(crate) form: u8,
}

impl Location {
    /// The record's size.
    pub fn bytes(&self) -> usize {
        usize::from(self.units) * UNIT_BYTES
    }

    /// See [`Item::form`].
    pub fn form(&self) -> u8 {
        self.form
    }

    /// Identifies the record, and sorts by age.
    pub fn id(&self) -> (u64, u32) {
        (self.segment.id, self.offset)
    }

    /// Shows the record's contents to `visit`. Blocks on the disk, unless the record is
    /// [prefetched](Location::prefetch) or not written yet.
    pub fn read<R>(&self, visit: impl FnOnce(Item<'_>) -> R) -> R {
        if let Some(prefetch) = self.find_prefetch()
            && let Some(record) = prefetch.record()
        {
            return visit(Item::decode(record));
        }
        let record = self.segment.read_buffered(self.offset).unwrap_or_else(|| {
            self.segment.shared.counters.blocking_reads.fetch_add(1, Ordering::Relaxed);
            self.read_from_disk()
        });
        visit(Item::decode(&record))
    }

    pub(crate) fn read_from_disk(&self) -> Vec<u8> {
        let (buffer, start) = self.segment.read_range(self.offset, self.bytes());
        self.open_in(&buffer, start)
    }

    /// Decrypts the record from bytes that were read at the offset `start`.
    pub(crate) fn open_in(&self, buffer: &[u8], start: u32) -> Vec<u8> {
        // The copy frees the pages around a small record.
        let mut record = buffer[(self.offset - start) as usize..][..self.bytes()].to_vec();
        self.segment.open(self.offset, &mut record);
        record
    }
}

impl std::fmt::Debug for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Location(segment {}, offset {})", self.segment.id, self.offset)
    }
}

/// A key's claim on its record. Dropping it turns the record into garbage, so deletions, flushes and
/// replaced keyspaces need not know about the store.
pub struct Record {
    // These repeat the fields of `Location`, whose padding would make room for nothing else.
    pub(crate) segment: Arc<Segment>,
    pub(crate) offset: u32,
    units: u16,
    form: u8,
    pub(crate) has_new_expiry: bool,
}

// Each offloaded key has one in memory.
const _: () = assert!(size_of::<Record>() == 16);

impl Record {
    pub(crate) fn new(segment: Arc<Segment>, offset: u32, item: &Item<'_>) -> Record {
        let bytes = item.record_bytes();
        let units = u16::try_from(bytes / UNIT_BYTES).expect("the size was checked");
        let counters = &segment.shared.counters;
        counters.records.fetch_add(1, Ordering::Relaxed);
        counters.live_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        segment.appended_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        segment.live_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Record { segment, offset, units, form: item.form, has_new_expiry: false }
    }

    /// Where it is.
    pub fn location(&self) -> Location {
        Location {
            segment: self.segment.clone(),
            offset: self.offset,
            units: self.units,
            form: self.form,
        }
    }

    /// Whether it is at this location.
    pub fn is_at(&self, location: &Location) -> bool {
        Arc::ptr_eq(&self.segment, &location.segment) && self.offset == location.offset
    }

    /// Its size.
    pub fn bytes(&self) -> usize {
        usize::from(self.units) * UNIT_BYTES
    }

    /// See [`Item::form`].
    pub fn form(&self) -> u8 {
        self.form
    }

    /// Notes that the expiry time on disk is out of date.
    pub fn mark_new_expiry(&mut self) {
        self.has_new_expiry = true;
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let bytes = self.bytes() as u64;
        let counters = &self.segment.shared.counters;
        counters.records.fetch_sub(1, Ordering::Relaxed);
        counters.live_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.segment.live_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}
