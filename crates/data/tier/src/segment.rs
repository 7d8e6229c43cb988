//! Segments, and the handles that keep them alive.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

use crate::device::AlignedBuffer;
use crate::format::{self, Item, UNIT_BYTES};
use crate::patch::Patch;
use crate::plants::{Plant, planted};
use crate::prefetch::Read;
use crate::retained::SegmentCopy;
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
    /// The patches of its records, by offset, with the records' sizes in units.
    pub(crate) patches: Mutex<BTreeMap<u32, (u16, Arc<Patch>)>>,
    /// Whether it is being compacted or moved.
    pub(crate) is_retiring: AtomicBool,
    /// The number of snapshots that have yet to read it.
    pub(crate) selections: AtomicU32,
    /// Its bytes, if they have been moved out of the file.
    pub(crate) copy: OnceLock<Arc<dyn SegmentCopy>>,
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
            patches: Mutex::default(),
            is_retiring: AtomicBool::new(false),
            selections: AtomicU32::new(0),
            copy: OnceLock::new(),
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
        while let Err(error) = self.read_at(&mut buffer, start) {
            if attempts == READ_ATTEMPTS {
                device.fail(&format!("the read at byte {position} failed: {error}"));
            }
            attempts += 1;
        }
        (buffer, start)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u32) -> io::Result<()> {
        if self.copy.get().is_none() {
            self.shared.device.read_at(buffer, self.position + u64::from(offset))?;
        }
        // If the segment was moved during that read, its range may hold other bytes by now.
        self.copy.get().map_or(Ok(()), |copy| copy.read_at(buffer, offset))
    }

    /// Makes its range of the file available to other segments.
    pub(crate) fn free_range(&self) {
        self.shared.space.lock().give_back(self.position);
        self.shared.device.wake_writer();
    }

    /// Decrypts the record at `offset` in place.
    pub(crate) fn open(&self, offset: u32, record: &mut [u8]) {
        if !format::open(&*self.shared.cipher, self.id, offset, record)
            && !planted(Plant::IgnoresDamage)
        {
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
        if self.copy.get().is_none() {
            self.free_range();
        }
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

    /// Shows what the disk has to `visit`, for a thread that may block.
    pub fn read_stored<R>(&self, visit: impl FnOnce(Item<'_>) -> R) -> R {
        let buffered = self.segment.read_buffered(self.offset);
        visit(Item::decode(&buffered.unwrap_or_else(|| self.read_from_disk())))
    }

    /// Like [`Location::read_stored`], for a thread that should have prefetched the record.
    pub(crate) fn read<R>(&self, visit: impl FnOnce(Item<'_>) -> R) -> R {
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
    flags: u8,
}

/// The expiry time on disk is out of date.
const HAS_NEW_EXPIRY: u8 = 1;
/// The segment has a patch for the value on disk.
const HAS_PATCH: u8 = 2;

// Each offloaded key has one in memory.
const _: () = assert!(size_of::<Record>() == 16);

impl Record {
    pub(crate) fn new(segment: Arc<Segment>, offset: u32, item: &Item<'_>) -> Record {
        let bytes = item.record_bytes();
        let units = u16::try_from(bytes / UNIT_BYTES).expect("the size was checked");
        segment.appended_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Record::at(Location { segment, offset, units, form: item.form })
    }

    /// Claims a location that no other record refers to.
    pub(crate) fn at(location: Location) -> Record {
        let bytes = location.bytes() as u64;
        let Location { segment, offset, units, form } = location;
        let counters = &segment.shared.counters;
        counters.records.fetch_add(1, Ordering::Relaxed);
        counters.live_bytes.fetch_add(bytes, Ordering::Relaxed);
        segment.live_bytes.fetch_add(bytes, Ordering::Relaxed);
        Record { segment, offset, units, form, flags: 0 }
    }

    /// Shows its value and form to `visit`. Blocks on the disk, unless the record is
    /// [prefetched](Location::prefetch) or not written yet.
    pub fn read<R>(&self, visit: impl FnOnce(Item<'_>) -> R) -> R {
        self.location().read(|stored| {
            let patched = self.patch().map(|patch| patch.apply(stored.value));
            let value = patched.as_deref().unwrap_or(stored.value);
            visit(Item { form: self.form, value, ..stored })
        })
    }

    pub(crate) fn patch(&self) -> Option<Arc<Patch>> {
        (self.flags & HAS_PATCH != 0).then(|| self.segment.patches.lock()[&self.offset].1.clone())
    }

    pub(crate) fn set_patch(&mut self, patch: Arc<Patch>) {
        let counters = &self.segment.shared.counters;
        counters.patch_bytes.fetch_add(patch.memory() as u64, Ordering::Relaxed);
        let other = self.segment.patches.lock().insert(self.offset, (self.units, patch));
        assert!(other.is_none(), "a location has only one record");
        self.flags |= HAS_PATCH;
    }

    /// The memory of its patch.
    pub fn heap_bytes(&self) -> usize {
        self.patch().map_or(0, |patch| patch.memory())
    }

    pub(crate) fn has_new_expiry(&self) -> bool {
        self.flags & HAS_NEW_EXPIRY != 0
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
        self.flags |= HAS_NEW_EXPIRY;
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let bytes = self.bytes() as u64;
        let counters = &self.segment.shared.counters;
        if self.flags & HAS_PATCH != 0
            && let Some((_, patch)) = self.segment.patches.lock().remove(&self.offset)
        {
            counters.patch_bytes.fetch_sub(patch.memory() as u64, Ordering::Relaxed);
        }
        counters.records.fetch_sub(1, Ordering::Relaxed);
        counters.live_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.segment.live_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}
