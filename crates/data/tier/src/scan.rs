//! Reads many records of a segment in file order, for snapshots and compaction.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::{mem, thread};

use parking_lot::Mutex;
use roaring::RoaringBitmap;
use slotward_types::UnixMillis;

use crate::device::{AlignedBuffer, PAGE_BYTES};
use crate::format::{self, Item, LENGTH_BYTES, UNIT_BYTES};
use crate::patch::Patch;
use crate::plants::{Plant, planted};
use crate::segment::{Location, Record, Segment};

/// The size of a sequential read.
const READ_AHEAD_BYTES: u32 = 1 << 20;
/// Reading across a larger gap would take longer than another read.
const GAP_BYTES_MAX: u32 = 64 << 10;
/// The threads that read a selection. One decrypts while the other waits for the disk.
const READERS: usize = 2;
/// They hand over records in batches of this size, and larger records one by one.
const BATCH_BYTES: usize = 128 << 10;

/// The bytes of a segment that were read last. Offsets must ascend.
struct Window<'s> {
    segment: &'s Segment,
    buffer: AlignedBuffer,
    start: u32,
}

impl<'s> Window<'s> {
    fn new(segment: &'s Segment) -> Window<'s> {
        Window { segment, buffer: AlignedBuffer::default(), start: 0 }
    }

    /// Returns `len` bytes at `offset`. If that takes a read, it continues to `wanted_end`.
    fn bytes(&mut self, offset: u32, len: usize, wanted_end: impl FnOnce() -> u32) -> &mut [u8] {
        if (offset - self.start) as usize + len > self.buffer.len() {
            let written = (self.segment.written_end.load(Ordering::Acquire) - offset) as usize;
            // A length is read before its record can be authenticated.
            if len > written.min(self.segment.shared.geometry.record_bytes_max()) {
                self.segment.fail_damaged(offset);
            }
            let wanted = (wanted_end() - offset) as usize;
            (self.buffer, self.start) = self.segment.read_range(offset, wanted.clamp(len, written));
        }
        &mut self.buffer[(offset - self.start) as usize..][..len]
    }

    /// The decrypted record at an offset that is on disk, or `None` for padding.
    fn record(&mut self, offset: u32, wanted_end: impl Fn() -> u32) -> Option<&[u8]> {
        let segment = self.segment;
        let len = format::declared_bytes(self.bytes(offset, LENGTH_BYTES, &wanted_end))?;
        let record = self.bytes(offset, len, wanted_end);
        segment.open(offset, record);
        Some(record)
    }
}

/// A segment to compact. It is freed once its live records have been appended again.
pub struct Victim(pub(crate) Arc<Segment>);

impl Victim {
    /// Shows each record to `visit`, until none is live any more. Blocks.
    pub fn scan(self, mut visit: impl FnMut(&Location, Item<'_>) -> ControlFlow<()>) {
        let segment = &self.0;
        let end = segment.written_end.load(Ordering::Acquire);
        let mut window = Window::new(segment);
        let mut offset = 0;
        while offset < end && segment.live_bytes.load(Ordering::Relaxed) > 0 {
            let Some(record) = window.record(offset, || offset + READ_AHEAD_BYTES) else {
                offset = (offset + 1).next_multiple_of(PAGE_BYTES as u32);
                continue;
            };
            let units = (record.len() / UNIT_BYTES) as u16;
            let item = Item::decode(record);
            let location = Location { segment: segment.clone(), offset, units, form: item.form };
            if visit(&location, item).is_break() {
                return;
            }
            offset += record.len() as u32;
        }
        segment.unmoved_bytes.store(segment.live_bytes.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

/// The selected records of one segment.
struct Marks {
    segment: Arc<Segment>,
    /// For each database, the offsets in units.
    by_db: BTreeMap<u16, RoaringBitmap>,
    /// The expiry times that differ from those on disk, by offset and database.
    new_expiries: BTreeMap<(u32, u16), Option<UnixMillis>>,
    /// The forms and patches of changed values, likewise.
    patches: BTreeMap<(u32, u16), (u8, Arc<Patch>)>,
}

impl Drop for Marks {
    fn drop(&mut self) {
        self.segment.selections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Records to read later. It keeps them readable, at about two bytes of memory each.
#[derive(Default)]
pub struct Selection(BTreeMap<u64, Marks>);

impl Selection {
    /// Adds the record of a key in database `db` that has this expiry time.
    pub fn add(&mut self, record: &Record, db: u16, expires_at: Option<UnixMillis>) {
        let marks = self.0.entry(record.segment.id).or_insert_with(|| Marks::new(&record.segment));
        marks.by_db.entry(db).or_default().insert(record.offset / UNIT_BYTES as u32);
        if record.has_new_expiry() {
            marks.new_expiries.insert((record.offset, db), expires_at);
        }
        if let Some(patch) = record.patch()
            && !planted(Plant::SnapshotIgnoresPatch)
        {
            marks.patches.insert((record.offset, db), (record.form(), patch));
        }
    }

    /// Whether no record has been added.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Shows each record to `visit`, with its database, in no particular order. Blocks.
    ///
    /// # Errors
    /// The first error of `visit`.
    pub fn read<E>(self, mut visit: impl FnMut(u16, Item<'_>) -> Result<(), E>) -> Result<(), E> {
        let readers = READERS.min(self.0.len());
        let unread = &Mutex::new(self.0);
        thread::scope(|scope| {
            let (sender, batches) = sync_channel(1);
            for _ in 0..readers {
                let sender = sender.clone();
                let read = move || read_segments(unread, |batch| sender.send(batch));
                let reader = thread::Builder::new().name("tier-scan".to_owned());
                if reader.spawn_scoped(scope, read).is_err() {
                    break;
                }
            }
            drop(sender);
            // An error drops the receiver, which stops the readers.
            batches.into_iter().try_for_each(|batch| batch.show(&mut visit))
        })?;
        // Segments are left only if no thread could be started.
        read_segments(unread, |batch| batch.show(&mut visit))
    }
}

/// Takes segments from `unread` and emits their selected records, until none is left.
fn read_segments<E>(
    unread: &Mutex<BTreeMap<u64, Marks>>,
    mut emit: impl FnMut(Batch) -> Result<(), E>,
) -> Result<(), E> {
    loop {
        // The oldest segments are the next to be compacted, which frees them only once they are read.
        let Some((_, marks)) = unread.lock().pop_first() else { return Ok(()) };
        marks.read(&mut emit)?;
    }
}

/// Decrypted records, one after the other.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    /// The database of each record, and where it is.
    records: Vec<(u16, Range<usize>)>,
}

impl Batch {
    fn add(&mut self, db: u16, item: Item<'_>) {
        let start = self.bytes.len();
        item.encode(&mut self.bytes);
        self.records.push((db, start..self.bytes.len()));
    }

    fn show<E>(self, visit: &mut impl FnMut(u16, Item<'_>) -> Result<(), E>) -> Result<(), E> {
        let mut records = self.records.into_iter();
        records.try_for_each(|(db, range)| visit(db, Item::decode(&self.bytes[range])))
    }
}

impl Marks {
    fn new(segment: &Arc<Segment>) -> Marks {
        segment.selections.fetch_add(1, Ordering::Relaxed);
        Marks {
            segment: segment.clone(),
            by_db: BTreeMap::new(),
            new_expiries: BTreeMap::new(),
            patches: BTreeMap::new(),
        }
    }

    fn read<E>(self, emit: &mut impl FnMut(Batch) -> Result<(), E>) -> Result<(), E> {
        let mut records = Vec::new();
        for (db, units) in &self.by_db {
            records.extend(units.iter().map(|unit| (unit * UNIT_BYTES as u32, *db)));
        }
        records.sort_unstable();
        let mut window = Window::new(&self.segment);
        let mut batch = Batch::default();
        for (index, &(offset, db)) in records.iter().enumerate() {
            // Equal keys of two databases can use one record in turn. The window has decrypted it.
            if index > 0 && records[index - 1].0 == offset {
                window = Window::new(&self.segment);
            }
            let buffered = self.segment.read_buffered(offset);
            let record = match &buffered {
                Some(record) => Some(record.as_slice()),
                None => window.record(offset, || run_end(&records[index..])),
            };
            let Some(record) = record else { self.segment.fail_damaged(offset) };
            let mut item = Item::decode(record);
            if let Some(expires_at) = self.new_expiries.get(&(offset, db)) {
                item.expires_at = *expires_at;
            }
            let patched;
            if let Some((form, patch)) = self.patches.get(&(offset, db)) {
                patched = patch.apply(item.value);
                item = Item { form: *form, value: &patched, ..item };
            }
            if !batch.records.is_empty() && batch.bytes.len() + record.len() > BATCH_BYTES {
                emit(mem::take(&mut batch))?;
            }
            if batch.records.is_empty() {
                batch.bytes.reserve(BATCH_BYTES);
            }
            batch.add(db, item);
        }
        emit(batch)
    }
}

/// The end of a read that covers the first of these records, and those that follow it closely.
fn run_end(records: &[(u32, u16)]) -> u32 {
    let start = records[0].0;
    let mut last = start;
    for &(offset, _) in records {
        if offset - last > GAP_BYTES_MAX || offset - start > READ_AHEAD_BYTES {
            break;
        }
        last = offset;
    }
    last + PAGE_BYTES as u32
}
