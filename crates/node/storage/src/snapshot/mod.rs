//! Point-in-time snapshots, encoded as an RDB stream while writes continue.
//!
//! A snapshot starts inside the worker barrier, which ties it to a log offset. The snapshot thread
//! then scans and encodes the keyspace, with helpers on idle cores (`scan`). Before changing an
//! entry that the scan has not reached, a writer encodes it into a side buffer (copy-on-write), which
//! the snapshot thread merges into the stream. Used for full syncs (`replication`), RDB files (`save`)
//! and AOF bases.

mod save;
mod scan;
mod set_aside;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_engine::hooks::tier::Placement;
use slotward_engine::node::Node;
use slotward_engine::state::regions::POSITIONS_AUX;
use slotward_engine::state::saves::Progress;
use slotward_engine::state::snapshot_size::SnapshotSize;
use slotward_keyspace::{
    DbIndex, EntryRef, Frozen, LargeEntry, SnapshotId, SnapshotSink, ValueRef,
};
use slotward_rdb::{Dialect, Preamble, RdbOptions, ReplicationAux, Section, Writer};
use slotward_replication::StreamPoint;
use slotward_runtime::barrier::Participant;
use slotward_runtime::clock;
use slotward_runtime::pressure::PendingEntry;
use slotward_runtime::threads::{Yielder, allow_preemption};
use slotward_topology::ShardId;
use slotward_types::{Epoch, Slot, slot_of};

use crate::parts::{self, LateFields};
use scan::{DELAYED_STEP_ENTRIES, Helpers, STEP_ENTRIES, Scan, Scanner};
use set_aside::SetAside;

pub use save::{
    SaveError, SaveHandle, SaveTarget, StartedSave, begin_save, begin_save_slots,
    remove_temp_files, temporary_name,
};
pub use slotward_runtime::pressure::Pressure;

/// Target size of an output chunk.
const CHUNK_BYTES: usize = 256 << 10;
/// After this long, a partial chunk is output. Data that compress well, or come from a slow disk, can
/// take longer to fill one than a replica waits.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// Number of copy-on-write side buffers; a writer takes the first that is unlocked. Other
/// snapshots' threads add a lot of data, and may be preempted while holding a buffer's lock.
const SIDE_BUFFERS: usize = 4;
/// Size at which a side buffer is rotated, since growing it stalls a writer.
const SIDE_BUFFER_BYTES: usize = 64 << 10;
/// Maximum single sleep under `rdb-key-save-delay`. Bounds the cancellation latency.
const SLEEP_MAX: Duration = Duration::from_millis(20);

/// The slow part of snapshot setup, done before entering the barrier.
pub struct PreparedSnapshot {
    node: Arc<Node>,
    participant: Participant,
    preamble: Preamble,
    options: RdbOptions,
    progress: Arc<Progress>,
    /// The slots to include, ascending; `None` for all.
    slots: Option<Arc<[Slot]>>,
}

impl PreparedSnapshot {
    /// Prepares a snapshot with the current settings.
    pub fn new(node: &Arc<Node>, progress: Arc<Progress>) -> PreparedSnapshot {
        let live = node.live.load();
        let settings = &live.settings;
        let preamble = Preamble {
            redis_version: slotward_types::REDIS_VERSION.to_owned(),
            created_at: clock::unix_now(),
            memory_bytes: node.data_bytes(),
            ..Preamble::default()
        };
        let options = RdbOptions {
            compress: settings.rdbcompression,
            checksum: settings.rdbchecksum,
            dialect: dialect(settings),
            ..RdbOptions::default()
        };
        let participant = node.barrier.participant();
        PreparedSnapshot {
            node: node.clone(),
            participant,
            preamble,
            options,
            progress,
            slots: None,
        }
    }

    /// Sets the RDB dialect used for hashes with field TTLs.
    pub fn set_dialect(&mut self, dialect: Dialect) {
        self.options.dialect = dialect;
    }

    /// Marks the snapshot as an AOF base.
    pub(crate) fn set_aof_base(&mut self) {
        self.preamble.is_aof_base = true;
    }

    /// Returns a complete RDB with no keys, optionally with functions. Call inside a barrier
    /// action; `point` is the log position.
    pub fn empty_rdb(&mut self, point: StreamPoint, with_functions: bool) -> Vec<u8> {
        self.preamble.replication =
            Some(ReplicationAux { id: point.id, offset: point.offset, db: point.db });
        let mut writer = Writer::new(&self.preamble, self.options);
        if with_functions {
            self.node.scripts.functions.load().sources().for_each(|text| writer.function(text));
        }
        [writer.take(), writer.finish()].concat()
    }

    /// Starts the snapshot. Call inside a barrier action; `point` is the log position.
    ///
    /// No command is between its change and its append there, so the snapshot has exactly the
    /// effects of the log up to `point`.
    pub fn begin(mut self, point: Option<StreamPoint>) -> Snapshot {
        let keyspace = self.node.keyspace;
        self.preamble.replication =
            point.map(|point| ReplicationAux { id: point.id, offset: point.offset, db: point.db });
        self.preamble.extra_aux =
            self.node.replication.shard_epoch().map(epoch_aux).into_iter().collect();
        let positions = self.slots.is_none().then(|| self.node.positions_aux()).flatten();
        self.preamble.extra_aux.extend(positions.map(|text| (POSITIONS_AUX, text)));
        if self.slots.is_none() && !self.preamble.is_aof_base {
            self.preamble
                .extra_aux
                .extend(crate::aof::outdated::snapshot_aux(&self.node, self.node.stats.changes()));
        }
        if self.node.tier().is_some_and(|tier| tier.store.live_bytes() > 0) {
            let text = Placement::Memory.text(self.node.live.load().maxmemory);
            self.preamble.extra_aux.push((Placement::AUX, text));
        }
        self.options.field_ttls = keyspace.has_expiring_fields();
        let keys = keyspace.total_keys();
        let progress = self.progress;
        progress.keys_total.store(keys, Ordering::Relaxed);
        progress.size.set_data_bytes(self.node.data_bytes());
        let section = || Section::new(RdbOptions { compress: false, ..self.options });
        let mut writer = Writer::new(&self.preamble, self.options);
        let late_fields = parts::capture(&self.node, self.slots.is_none(), &mut writer);
        let sink = Arc::new(Sink {
            pressure: self.node.persistence.pressure.clone(),
            slots: self.slots,
            writer: Mutex::new(writer),
            options: self.options,
            side_buffers: std::array::from_fn(|_| Mutex::new(section())),
            full_buffers: Mutex::default(),
            large_entries: Mutex::default(),
            progress: progress.clone(),
        });
        self.node.measure_overhead();
        self.node.persistence.pressure.record_progress();
        let id = keyspace.begin_snapshot(sink.clone());
        let PreparedSnapshot { node, participant, .. } = self;
        let emitted_at = Mutex::new(Instant::now());
        Snapshot { node, participant, sink, id, progress, late_fields, emitted_at }
    }
}

/// Auxiliary field with the data's shard and epoch. After a whole shard restarts, the newest epoch
/// determines which node is ahead.
///
/// Offsets alone cannot: a deposed master may have the longer log. The name is part of the file
/// format.
const EPOCH_AUX: &str = "slotward-history";

fn epoch_aux((shard, epoch): (ShardId, Epoch)) -> (&'static str, String) {
    (EPOCH_AUX, format!("{shard} {epoch}"))
}

/// Parses the shard and epoch from the auxiliary fields.
pub(crate) fn parse_epoch_aux(aux: &BTreeMap<String, String>) -> Option<(ShardId, Epoch)> {
    let (shard, epoch) = aux.get(EPOCH_AUX)?.split_once(' ')?;
    Some((ShardId(shard.parse().ok()?), Epoch(epoch.parse().ok()?)))
}

fn cancelled() -> io::Error {
    io::Error::other("the snapshot was cancelled")
}

fn dialect(settings: &Settings) -> Dialect {
    if settings.rdb_dialect == "valkey" { Dialect::Valkey } else { Dialect::Redis }
}

/// Receives the entries that writers are about to change, and the large ones.
struct Sink {
    writer: Mutex<Writer>,
    options: RdbOptions,
    /// Buffers for copy-on-write entries. Uncompressed, since the volume can be high.
    side_buffers: [Mutex<Section>; SIDE_BUFFERS],
    /// Full side buffers awaiting output.
    full_buffers: Mutex<Vec<Section>>,
    /// Large values, frozen on delivery so that the snapshot thread can encode them without a slot
    /// lock.
    large_entries: Mutex<Vec<(LargeEntry, PendingEntry)>>,
    progress: Arc<Progress>,
    /// Tracks the bytes in side buffers, for backpressure.
    pressure: Arc<Pressure>,
    /// The slots to include; `None` for all.
    slots: Option<Arc<[Slot]>>,
}

impl SnapshotSink for Sink {
    fn group(&self, db: DbIndex, entries: &mut dyn Iterator<Item = EntryRef<'_>>) {
        let free = self.side_buffers.iter().find_map(Mutex::try_lock);
        let mut buffer = free.unwrap_or_else(|| self.side_buffers[0].lock());
        let len_before = buffer.len();
        self.encode(&mut buffer, db, entries);
        let added = (buffer.len() - len_before) as u64;
        if buffer.len() >= SIDE_BUFFER_BYTES {
            self.full_buffers.lock().push(buffer.take());
        }
        self.progress.cow_bytes.fetch_add(added, Ordering::Relaxed);
        self.pressure.add(added);
    }

    fn large(&self, entry: LargeEntry) {
        if self.includes(&entry.key) {
            self.large_entries.lock().push((entry, self.pressure.add_large_entry()));
        }
    }

    fn includes(&self, key: &[u8]) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.binary_search(&slot_of(key)).is_ok())
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        let buffers = self.side_buffers.iter_mut().map(Mutex::get_mut);
        let full_buffers = self.full_buffers.get_mut();
        self.pressure.sub(buffers.chain(full_buffers).map(|section| section.len() as u64).sum());
    }
}

impl Sink {
    fn encode(
        &self,
        out: &mut Section,
        db: DbIndex,
        entries: &mut dyn Iterator<Item = EntryRef<'_>>,
    ) {
        let mut read_bytes = 0;
        for entry in entries.filter(|entry| self.includes(entry.key)) {
            out.entry(db, &entry);
            read_bytes += SnapshotSize::of_entry(&entry);
        }
        self.progress.size.on_read(read_bytes);
    }

    fn has_large(&self) -> bool {
        !self.large_entries.lock().is_empty()
    }

    fn next_large(&self) -> Option<(LargeEntry, PendingEntry)> {
        self.large_entries.lock().pop()
    }

    fn next_full_buffer(&self) -> Option<Section> {
        let section = self.full_buffers.lock().pop()?;
        self.pressure.sub(section.len() as u64);
        Some(section)
    }

    /// Returns the encoded bytes once there are `bytes_min` of them.
    fn next_chunk(&self, bytes_min: usize) -> Option<Vec<u8>> {
        let mut writer = self.writer.lock();
        while writer.pending_bytes() < bytes_min {
            writer.append(&mut self.next_full_buffer()?);
        }
        Some(writer.take())
    }

    /// Queues the remaining side buffers for output. Call once the sink receives no more entries.
    fn flush_side_buffers(&self) {
        let rest = self.side_buffers.iter().map(|buffer| buffer.lock().take());
        self.full_buffers.lock().extend(rest);
    }
}

/// A snapshot in progress.
pub struct Snapshot {
    node: Arc<Node>,
    participant: Participant,
    sink: Arc<Sink>,
    id: SnapshotId,
    /// What the parts have left for this thread to write.
    late_fields: Vec<LateFields>,
    emitted_at: Mutex<Instant>,
    progress: Arc<Progress>,
}

impl Snapshot {
    /// Scans the keyspace, passing each chunk to `emit`. Returns the total size in bytes. Call on a
    /// dedicated thread.
    ///
    /// # Errors
    /// If `emit` fails or the snapshot is cancelled.
    pub fn encode(
        mut self,
        mut emit: impl FnMut(Vec<u8>) -> io::Result<()> + Send,
    ) -> io::Result<u64> {
        allow_preemption();
        let mut yielder = Yielder::new();
        let mut bytes = 0;
        let pressure = &self.node.persistence.pressure;
        let progress = &self.progress;
        let mut emit = |chunk: Vec<u8>| {
            if progress.is_stopped() {
                return Err(cancelled());
            }
            bytes += chunk.len() as u64;
            progress.size.on_encoded(chunk.len());
            pressure.record_progress();
            emit(chunk)
        };
        for (name, value) in std::mem::take(&mut self.late_fields).into_iter().flatten() {
            self.sink.writer.lock().aux(name, &value);
            self.emit_chunks(&mut yielder, &mut emit)?;
        }
        let mut set_aside = SetAside::new(&self.node);
        let scan = Scan::new(&self.node, self.id, &self.sink);
        std::thread::scope(|scope| {
            let scanner = Scanner::new(&scan, &self.participant);
            self.scan(scanner, Helpers::start(&scan, scope), &mut set_aside, &mut emit)
        })?;
        // The sink receives no more entries after this call.
        let remaining = self.node.keyspace.end_snapshot(self.id);
        self.sink.flush_side_buffers();
        self.node.finish_snapshot(|| {
            self.emit_chunks(&mut yielder, &mut emit)?;
            while set_aside.append_next(&mut self.sink.writer.lock())? {
                self.emit_chunks(&mut yielder, &mut emit)?;
            }
            if !remaining.is_empty() {
                let text = Placement::Tier.text(self.node.live.load().maxmemory);
                self.sink.writer.lock().aux(Placement::AUX, text.as_bytes());
            }
            remaining.read(self.node.keyspace, |db, entry| {
                self.write_remaining(db, entry, &mut yielder, &mut emit)
            })
        })?;
        self.update_key_count();
        let last_chunk = self.sink.writer.lock().finish();
        emit(last_chunk)?;
        progress.size.on_complete();
        Ok(bytes)
    }

    fn scan(
        &self,
        mut scanner: Scanner<'_>,
        mut helpers: Helpers<'_>,
        set_aside: &mut SetAside,
        emit: &mut (dyn FnMut(Vec<u8>) -> io::Result<()> + Send),
    ) -> io::Result<()> {
        let mut yielder = Yielder::new();
        loop {
            let delay_us = self.node.live.load().settings.rdb_key_save_delay;
            helpers.adjust(delay_us > 0);
            let entries = if delay_us > 0 { DELAYED_STEP_ENTRIES } else { STEP_ENTRIES };
            let is_done = if scanner.step(entries) {
                self.sink.writer.lock().append(&mut scanner.scanned);
                false
            } else {
                helpers.wait()
            };
            self.write_pending(set_aside, &mut yielder, emit)?;
            let own_keys = self.update_key_count();
            // One at a time, because the queues behind `emit` count chunks, not bytes.
            for mut section in helpers.sections() {
                self.sink.writer.lock().append(&mut section);
                self.write_pending(set_aside, &mut yielder, emit)?;
                self.update_key_count();
            }
            yielder.after_walk(scanner.last_step);
            if delay_us > 0 {
                self.sleep_save_delay(Duration::from_micros(delay_us as u64 * own_keys));
            }
            if self.progress.is_stopped() {
                return Err(cancelled());
            }
            if is_done {
                return Ok(());
            }
        }
    }

    /// Writes the large entries and the writers' buffers, and emits the full chunks.
    fn write_pending(
        &self,
        set_aside: &mut SetAside,
        yielder: &mut Yielder,
        emit: &mut (dyn FnMut(Vec<u8>) -> io::Result<()> + Send),
    ) -> io::Result<()> {
        self.node.persistence.pressure.record_progress();
        // The newest comes first, since a writer may be waiting for it.
        while let Some((entry, _pending)) = self.sink.next_large() {
            // The writer cannot report that a module has failed to save a value.
            if let Frozen::Lent(value) = &entry.value
                && let ValueRef::Module(value) = value.get()
            {
                value.object.save().map_err(io::Error::other)?;
            }
            let mut read = self.progress.size.begin_large(entry.bytes);
            self.sink.writer.lock().large_entry(entry, |chunk| {
                read.on_piece(chunk.len());
                set_aside.relieve(&self.sink)?;
                emit(chunk)
            })?;
        }
        set_aside.append_next(&mut self.sink.writer.lock())?;
        self.emit_chunks(yielder, emit)
    }

    /// Publishes the number of keys written. Returns by how much it has grown.
    fn update_key_count(&self) -> u64 {
        let keys = self.sink.writer.lock().entries();
        keys - self.progress.keys.swap(keys, Ordering::Relaxed)
    }

    /// Writes an entry that the scan has left, so a loader receives the others first.
    fn write_remaining(
        &self,
        db: DbIndex,
        entry: &EntryRef<'_>,
        yielder: &mut Yielder,
        emit: &mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.sink.writer.lock().entry(db, entry);
        self.update_key_count();
        self.progress.size.on_read(SnapshotSize::of_entry(entry));
        let delay_us = self.node.live.load().settings.rdb_key_save_delay;
        if delay_us > 0 {
            self.sleep_save_delay(Duration::from_micros(delay_us as u64));
        }
        self.emit_chunks(yielder, emit)
    }

    fn emit_chunks(
        &self,
        yielder: &mut Yielder,
        emit: &mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        let bytes_min =
            || if self.emitted_at.lock().elapsed() < SILENCE_MAX { CHUNK_BYTES } else { 1 };
        while let Some(chunk) = self.sink.next_chunk(bytes_min()) {
            emit(chunk)?;
            *self.emitted_at.lock() = Instant::now();
            yielder.maybe_yield();
        }
        Ok(())
    }

    /// Sleeps for `rdb-key-save-delay`. Interruptible, since there is no child process to kill.
    fn sleep_save_delay(&self, mut remaining: Duration) {
        let is_delayed = || {
            self.node.live.load().settings.rdb_key_save_delay > 0
                && !self.node.process.shutdown.is_stopping()
        };
        while !remaining.is_zero() && !self.progress.is_stopped() && is_delayed() {
            let step = remaining.min(SLEEP_MAX);
            std::thread::sleep(step);
            remaining -= step;
        }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        drop(self.node.keyspace.end_snapshot(self.id));
    }
}
