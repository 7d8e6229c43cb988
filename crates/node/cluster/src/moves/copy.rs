//! A point-in-time snapshot of a set of slots, encoded as commands, and a log reader starting at
//! that point.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use slotward_engine::node::Node;
use slotward_engine::state::move_reports::Progress;
use slotward_engine::state::snapshot_size::SnapshotSize;
use slotward_keyspace::{
    DbIndex, EntryRef, Frozen, FrozenTable, Kind, LargeEntry, SnapshotSink, ValueRef, WalkCursor,
    WalkStep,
};
use slotward_rdb::{PIECE_BYTES, dump, needs_pieces, split};
use slotward_replica::copy::{Outbox, QUEUED_CHUNKS_MAX};
use slotward_replication::FrameReader;
use slotward_resp::{encode_command, format_double};
use slotward_runtime::pressure::{PendingEntry, Pressure};
use slotward_runtime::threads::{Yielder, allow_preemption};
use slotward_types::{Slot, UnixMillis, slot_of};
use tokio::sync::mpsc;

/// Target size of one snapshot part.
const PART_BYTES: usize = 256 << 10;
/// Entries scanned between barrier checks.
const SCAN_ENTRIES: usize = 128;
/// The prefix of an encoded transaction.
const MULTI_PREFIX: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
/// Maximum elements and bytes of a large value per command.
const ELEMENTS_MAX: usize = 512;
const ELEMENT_BYTES_MAX: usize = 64 << 10;

/// The part that follows the last one. It tells a complete snapshot from a scan that died, which
/// only closes the channel.
pub(super) const END_OF_PARTS: Vec<u8> = Vec::new();

/// A copy in progress.
pub struct SlotCopy {
    /// The snapshot's parts. [`END_OF_PARTS`], which is empty, follows them.
    pub parts: mpsc::Receiver<Vec<u8>>,
    /// The writes after the snapshot.
    pub(super) changes: FrameReader,
}

/// Begins a copy of these slots (ascending). Calls `capture` at the same point in time.
/// `accepts_pieces` is whether the receiver and its replicas know `RESTORE-PIECE`.
pub async fn begin<T>(
    node: &Arc<Node>,
    slots: Arc<[Slot]>,
    progress: Arc<Progress>,
    accepts_pieces: bool,
    capture: impl FnOnce() -> T,
) -> io::Result<(SlotCopy, T)> {
    let sink = Arc::new(Sink {
        slots: slots.clone(),
        out: Mutex::new(Commands::new(accepts_pieces)),
        full_parts: Mutex::default(),
        large_entries: Mutex::default(),
        progress,
        pressure: node.persistence.pressure.clone(),
    });
    let participant = node.barrier.participant();
    // The snapshot and the log reader start in one barrier action, so each write is in exactly one
    // of them.
    let begin = || {
        node.measure_overhead();
        sink.pressure.record_progress();
        (node.keyspace.begin_snapshot(sink.clone()), node.replication.read_frames(), capture())
    };
    let (id, changes, captured) = node.barrier.run(begin).await;
    let (parts, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let scan_node = node.clone();
    let scan = move || {
        allow_preemption();
        let keyspace = scan_node.keyspace;
        let mut cursor = WalkCursor::within(slots);
        let mut step = WalkStep::More;
        let mut yielder = Yielder::new();
        let mut outbox = Outbox::new(&scan_node, vec![parts], std::convert::identity);
        // Returns false if the receiver is gone, or the disk has lost a part.
        let mut send_part = |part: Vec<u8>| {
            sink.pressure.record_progress();
            sink.progress.size.on_encoded(part.len());
            outbox.push(part).is_ok() && !outbox.receivers().is_empty()
        };
        let mut is_open = true;
        while is_open && step != WalkStep::Done {
            step = {
                let _barrier_guard = participant.enter();
                keyspace.walk_snapshot(id, &mut cursor, SCAN_ENTRIES)
            };
            sink.pressure.record_progress();
            is_open = sink.send_ready(&mut send_part);
            yielder.after_walk(step);
        }
        let remaining = keyspace.end_snapshot(id);
        let send_entry = |db, entry: &EntryRef<'_>| {
            sink.group(db, &mut std::iter::once(*entry));
            sink.send_ready(&mut send_part).then_some(()).ok_or(())
        };
        if is_open
            && scan_node.finish_snapshot(|| remaining.read(keyspace, send_entry)).is_ok()
            && sink.send_rest(&mut send_part)
            && send_part(END_OF_PARTS)
        {
            sink.progress.size.on_complete();
            // The receiver misses the end if this fails.
            let _failed = outbox.finish();
        }
    };
    let thread = std::thread::Builder::new().name("slots".to_owned()).spawn(scan);
    thread.inspect_err(|_| drop(node.keyspace.end_snapshot(id)))?;
    Ok((SlotCopy { parts: receiver, changes }, captured))
}

/// Receives entries from the scan, and from writers that are about to modify them.
///
/// **Invariant:** no lock is held while a part is sent. That waits for a worker, which may need the
/// sink's locks to execute a write.
struct Sink {
    slots: Arc<[Slot]>,
    out: Mutex<Commands>,
    /// They count as pressure, so that writers cannot add to them without limit.
    full_parts: Mutex<VecDeque<Vec<u8>>>,
    large_entries: Mutex<Vec<(LargeEntry, PendingEntry)>>,
    progress: Arc<Progress>,
    pressure: Arc<Pressure>,
}

impl SnapshotSink for Sink {
    fn group(&self, db: DbIndex, entries: &mut dyn Iterator<Item = EntryRef<'_>>) {
        let mut entries = entries.peekable();
        // All entries of a group are in the same slot.
        let Some(first) = entries.peek() else { return };
        if !self.includes(first.key) {
            return;
        }
        let mut out = self.out.lock();
        let (mut keys, mut bytes) = (0, 0);
        for entry in entries {
            keys += 1;
            bytes += SnapshotSize::of_entry(&entry);
            out.entry(db, &entry);
        }
        self.progress.keys_copied.fetch_add(keys, Ordering::Relaxed);
        self.progress.size.on_read(bytes);
        self.end_part(&mut out, PART_BYTES);
    }

    fn large(&self, entry: LargeEntry) {
        if self.includes(&entry.key) {
            self.progress.keys_copied.fetch_add(1, Ordering::Relaxed);
            self.large_entries.lock().push((entry, self.pressure.add_large_entry()));
        }
    }

    fn includes(&self, key: &[u8]) -> bool {
        self.slots.binary_search(&slot_of(key)).is_ok()
    }
}

impl Sink {
    /// Queues the buffered commands as a part, if there are at least `bytes_min` bytes.
    fn end_part(&self, out: &mut Commands, bytes_min: usize) {
        if out.bytes.len() >= bytes_min {
            let mut part = out.take();
            part.shrink_to_fit();
            self.pressure.add(part.len() as u64);
            self.full_parts.lock().push_back(part);
        }
    }

    fn next_part(&self) -> Option<Vec<u8>> {
        let part = self.full_parts.lock().pop_front()?;
        self.pressure.sub(part.len() as u64);
        Some(part)
    }

    fn next_large(&self) -> Option<(LargeEntry, PendingEntry)> {
        self.large_entries.lock().pop()
    }

    /// Sends the large values and the full parts. Returns false if `send_part` does.
    fn send_ready(&self, send_part: &mut impl FnMut(Vec<u8>) -> bool) -> bool {
        // The newest comes first, since a writer may be waiting for it.
        while let Some((entry, _pending)) = self.next_large() {
            let mut read = self.progress.size.begin_large(entry.bytes);
            // Other keys go between the pieces, so that they do not pile up behind a huge value.
            let mut send_piece = |piece: Vec<u8>| {
                read.on_piece(piece.len());
                send_part(piece) && self.next_part().is_none_or(&mut *send_part)
            };
            let mut rest = Commands::new(self.out.lock().accepts_pieces);
            if !rest.append_large(entry, &mut send_piece) {
                return false;
            }
            let mut out = self.out.lock();
            out.append(rest);
            self.end_part(&mut out, PART_BYTES);
            drop(out);
            if !self.next_part().is_none_or(&mut *send_part) {
                return false;
            }
        }
        std::iter::from_fn(|| self.next_part()).all(send_part)
    }

    /// Like [`Sink::send_ready`], once no more entries arrive.
    fn send_rest(&self, send_part: &mut impl FnMut(Vec<u8>) -> bool) -> bool {
        self.send_ready(send_part) && {
            self.end_part(&mut self.out.lock(), 1);
            self.send_ready(send_part)
        }
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        while self.next_part().is_some() {}
    }
}

/// A buffer of encoded commands.
#[derive(Default)]
pub(super) struct Commands {
    bytes: Vec<u8>,
    /// The selected database, if known.
    db: Option<DbIndex>,
    /// Whether the receiver knows `RESTORE-PIECE`. If not, only the types that ordinary commands
    /// can extend are split.
    accepts_pieces: bool,
}

impl Commands {
    fn new(accepts_pieces: bool) -> Commands {
        Commands { accepts_pieces, ..Commands::default() }
    }

    /// Takes the buffered bytes. Later commands start with a new `SELECT`.
    pub(super) fn take(&mut self) -> Vec<u8> {
        self.db = None;
        std::mem::take(&mut self.bytes)
    }

    /// Appends an encoded command or transaction for `db`. A transaction may select another
    /// database.
    pub(super) fn append_encoded(&mut self, db: DbIndex, commands: &[u8]) {
        self.select(db);
        self.bytes.extend_from_slice(commands);
        if commands.starts_with(MULTI_PREFIX) {
            self.db = None;
        }
    }

    fn append(&mut self, other: Commands) {
        if !other.bytes.is_empty() {
            self.bytes.extend_from_slice(&other.bytes);
            self.db = other.db;
        }
    }

    fn select(&mut self, db: DbIndex) {
        if self.db != Some(db) {
            self.db = Some(db);
            let number = db.0.to_string();
            encode_command(&mut self.bytes, [b"SELECT".as_slice(), number.as_bytes()]);
        }
    }

    fn command(&mut self, args: &[&[u8]]) {
        encode_command(&mut self.bytes, args.iter().copied());
    }

    fn entry(&mut self, db: DbIndex, entry: &EntryRef<'_>) {
        self.select(db);
        match &entry.value {
            ValueRef::String(text) => {
                text.with_bytes(|text| self.command(&[b"SET", entry.key, text]));
            }
            // A sparse filter takes little memory, but has a large payload.
            value if self.accepts_pieces && needs_pieces(value, PART_BYTES) => {
                let Ok(()) = split::<Infallible>(entry.key, value, PIECE_BYTES, &mut |args| {
                    self.command(args);
                    Ok(())
                });
            }
            value => self.value(entry.key, value),
        }
        self.expire(entry.key, entry.expires_at);
    }

    fn value(&mut self, key: &[u8], value: &ValueRef<'_>) {
        self.command(&[b"RESTORE", key, b"0", &dump(value, false), b"REPLACE"]);
    }

    /// Sets the expiry time with a separate command, so that a key that expires in transit still
    /// exists for a later TTL extension.
    fn expire(&mut self, key: &[u8], at: Option<UnixMillis>) {
        if let Some(at) = at {
            self.command(&[b"PEXPIREAT", key, at.0.to_string().as_bytes()]);
        }
    }

    /// Splits a large value into multiple commands. Returns false if the receiver is gone.
    fn append_large(
        &mut self,
        entry: LargeEntry,
        send_part: &mut impl FnMut(Vec<u8>) -> bool,
    ) -> bool {
        let db = entry.db;
        let key = entry.key.as_slice();
        let mut writer = LargeValueWriter { commands: self, send_part, db, key, is_open: true };
        match entry.value {
            Frozen::Table(table) => writer.write_table(table),
            Frozen::Lent(value) => writer.write_value(&value.get()),
        }
        let is_open = writer.is_open;
        self.select(db);
        self.expire(key, entry.expires_at);
        is_open
    }
}

/// Writes one large value as multiple commands.
struct LargeValueWriter<'c, H> {
    commands: &'c mut Commands,
    send_part: &'c mut H,
    db: DbIndex,
    key: &'c [u8],
    is_open: bool,
}

impl<H: FnMut(Vec<u8>) -> bool> LargeValueWriter<'_, H> {
    fn write_command(&mut self, args: &[&[u8]]) {
        if !self.is_open {
            return;
        }
        self.commands.select(self.db);
        self.commands.command(args);
        if self.commands.bytes.len() >= PART_BYTES {
            self.is_open = (self.send_part)(self.commands.take());
        }
    }

    fn write_value(&mut self, value: &ValueRef<'_>) {
        let key = self.key;
        match value {
            ValueRef::List(list) => {
                let mut batch = Elements::default();
                for item in list.iter() {
                    if !self.is_open {
                        return;
                    }
                    batch.push(item.to_vec());
                    if batch.is_full() {
                        self.write_batch(b"RPUSH", &mut batch);
                    }
                }
                self.write_batch(b"RPUSH", &mut batch);
            }
            ValueRef::String(text) => text.with_bytes(|text| {
                for piece in text.chunks(ELEMENT_BYTES_MAX) {
                    self.write_command(&[b"APPEND", key, piece]);
                }
            }),
            value if self.commands.accepts_pieces => {
                let written = split(key, value, PIECE_BYTES, &mut |args| {
                    self.write_command(args);
                    if self.is_open { Ok(()) } else { Err(()) }
                });
                self.is_open = written.is_ok();
            }
            value => {
                self.commands.select(self.db);
                self.commands.value(key, value);
            }
        }
    }

    fn write_table(&mut self, table: FrozenTable) {
        let kind = table.kind();
        let (add, expire, keyword): (&[u8], &[u8], &[u8]) = match kind {
            Kind::Hash => (b"HSET", b"HPEXPIREAT", b"FIELDS"),
            Kind::ZSet => (b"ZADD", b"ZPEXPIREAT", b"MEMBERS"),
            _ => (b"SADD", b"SPEXPIREAT", b"MEMBERS"),
        };
        // A TTL can be set only after its member has been added.
        let write = |writer: &mut Self, batch: &mut Elements| {
            writer.write_batch(add, batch);
            for (member, at) in batch.expiries.drain(..) {
                let at = at.0.to_string();
                writer.write_command(&[expire, writer.key, at.as_bytes(), keyword, b"1", &member]);
            }
        };
        let mut batch = Elements::default();
        table.read(&mut |member| {
            if let Some(score) = member.score {
                batch.push(format_double(score).into_bytes());
            }
            batch.push(member.name.to_vec());
            if kind == Kind::Hash {
                batch.push(member.value.to_vec());
            }
            batch.expiries.extend(member.expires_at.map(|at| (member.name.to_vec(), at)));
            if batch.is_full() {
                write(self, &mut batch);
            }
            self.is_open
        });
        write(self, &mut batch);
    }

    /// Writes the batch's arguments as one command, and removes them.
    fn write_batch(&mut self, name: &[u8], batch: &mut Elements) {
        if !batch.args.is_empty() {
            let all = [name, self.key].into_iter().chain(batch.args.iter().map(Vec::as_slice));
            self.write_command(&all.collect::<Vec<_>>());
            batch.args.clear();
            batch.bytes = 0;
        }
    }
}

/// The elements of a large value that go into one command.
#[derive(Default)]
struct Elements {
    args: Vec<Vec<u8>>,
    bytes: usize,
    expiries: Vec<(Vec<u8>, UnixMillis)>,
}

impl Elements {
    fn push(&mut self, arg: Vec<u8>) {
        self.bytes += arg.len();
        self.args.push(arg);
    }

    fn is_full(&self) -> bool {
        self.args.len() >= ELEMENTS_MAX || self.bytes >= ELEMENT_BYTES_MAX
    }
}
