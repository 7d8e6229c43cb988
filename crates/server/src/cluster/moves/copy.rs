//! A point-in-time snapshot of a set of slots, encoded as commands, and a log reader starting at
//! that point.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use slotward_keyspace::{
    DbIndex, EntryRef, ExpiryTimes, Frozen, SnapshotSink, Value, ValueRef, WalkCursor, WalkStep,
};
use slotward_rdb::{LargeEntry, dump};
use slotward_replication::FrameReader;
use slotward_resp::{encode_command, format_double};
use slotward_types::{Slot, UnixMillis, slot_of};
use tokio::sync::mpsc;

use super::reports::Progress;
use crate::node::Node;
use crate::platform::threads::{Yielder, lower_priority};

/// Target size of one snapshot part.
const PART_BYTES: usize = 256 << 10;
/// Maximum number of queued parts before backpressure blocks the scan.
const QUEUED_PARTS_MAX: usize = 8;
/// Entries scanned between barrier checks.
const SCAN_ENTRIES: usize = 128;
/// The prefix of an encoded transaction.
const MULTI_PREFIX: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
/// Maximum elements and bytes of a large value per command.
const ELEMENTS_MAX: usize = 512;
const ELEMENT_BYTES_MAX: usize = 64 << 10;

/// A copy in progress.
pub(crate) struct SlotCopy {
    /// The snapshot's parts. An empty part marks the end.
    pub(crate) parts: mpsc::Receiver<Vec<u8>>,
    /// The writes after the snapshot.
    pub(super) changes: FrameReader,
}

/// Begins a copy of these slots (ascending). Calls `capture` at the same point in time.
pub(crate) async fn begin<T>(
    node: &Arc<Node>,
    slots: Arc<[Slot]>,
    progress: Arc<Progress>,
    capture: impl FnOnce() -> T,
) -> io::Result<(SlotCopy, T)> {
    let sink = Arc::new(Sink {
        slots: slots.clone(),
        out: Mutex::default(),
        large_entries: Mutex::default(),
        progress,
    });
    let participant = node.barrier.participant();
    let begin =
        || (node.keyspace.begin_snapshot(sink.clone()), node.replication.read_frames(), capture());
    let (id, changes, captured) = node.barrier.run(begin).await;
    let (parts, receiver) = mpsc::channel(QUEUED_PARTS_MAX);
    let scan_node = node.clone();
    let scan = move || {
        lower_priority();
        let (keyspace, mut cursor) = (scan_node.keyspace, WalkCursor::within(slots));
        let (mut step, mut yielder) = (WalkStep::More, Yielder::new());
        // The receiver may have been dropped.
        let mut send_part = |part: Vec<u8>| parts.blocking_send(part).is_ok();
        let mut is_open = true;
        while is_open && step != WalkStep::Done {
            step = {
                let _barrier_guard = participant.enter();
                keyspace.walk_snapshot(id, &mut cursor, SCAN_ENTRIES)
            };
            is_open =
                sink.send_part(if step == WalkStep::Done { 1 } else { PART_BYTES }, &mut send_part);
            yielder.after_walk(step);
        }
        keyspace.end_snapshot(id);
        if is_open {
            send_part(Vec::new());
        }
    };
    let thread = std::thread::Builder::new().name("slots".to_owned()).spawn(scan);
    thread.inspect_err(|_| node.keyspace.end_snapshot(id))?;
    Ok((SlotCopy { parts: receiver, changes }, captured))
}

/// Receives entries from the scan, and from writers that are about to modify them.
struct Sink {
    slots: Arc<[Slot]>,
    out: Mutex<Commands>,
    large_entries: Mutex<Vec<LargeEntry>>,
    progress: Arc<Progress>,
}

impl SnapshotSink for Sink {
    fn group(&self, db: DbIndex, entries: &mut dyn Iterator<Item = EntryRef<'_>>) {
        let mut entries = entries.peekable();
        // All entries of a group are in the same slot.
        let Some(first) = entries.peek() else { return };
        if self.slots.binary_search(&slot_of(first.key)).is_err() {
            return;
        }
        let mut out = self.out.lock();
        for entry in entries {
            self.progress.keys_copied.fetch_add(1, Ordering::Relaxed);
            match entry.value.freeze_if_large() {
                None => out.entry(db, &entry),
                Some(value) => {
                    let (key, expires_at) = (entry.key.to_vec(), entry.expires_at);
                    self.large_entries.lock().push(LargeEntry { db, key, value, expires_at });
                }
            }
        }
    }
}

impl Sink {
    /// Sends the large values, and the buffered commands if there are at least `bytes_min` bytes.
    /// Returns false if the receiver is gone.
    ///
    /// **Invariant:** no lock is held during `send_part`. It waits for a worker, which may need the
    /// sink's locks to execute a write.
    fn send_part(&self, bytes_min: usize, send_part: &mut impl FnMut(Vec<u8>) -> bool) -> bool {
        let large_entries = std::mem::take(&mut *self.large_entries.lock());
        let mut rest = Commands::default();
        if !large_entries.into_iter().all(|entry| rest.append_large(&entry, send_part)) {
            return false;
        }
        let mut out = self.out.lock();
        out.append(rest);
        let part = if out.bytes.len() >= bytes_min { out.take() } else { Vec::new() };
        drop(out);
        part.is_empty() || send_part(part)
    }
}

/// A buffer of encoded commands.
#[derive(Default)]
pub(super) struct Commands {
    bytes: Vec<u8>,
    /// The selected database, if known.
    db: Option<DbIndex>,
}

impl Commands {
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
        entry: &LargeEntry,
        send_part: &mut impl FnMut(Vec<u8>) -> bool,
    ) -> bool {
        let (db, key) = (entry.db, entry.key.as_slice());
        let mut writer = LargeValueWriter { commands: self, send_part, db, key, is_open: true };
        match &entry.value {
            Frozen::Set(set) => {
                writer.write_elements(b"SADD", set.iter().map(|member| [member.to_vec()]));
                writer.write_expiries(b"SPEXPIREAT", b"MEMBERS", set.expiry_times());
            }
            Frozen::ZSet(zset) => {
                let pairs = zset.iter();
                let pairs = pairs
                    .map(|(member, score)| [format_double(score).into_bytes(), member.to_vec()]);
                writer.write_elements(b"ZADD", pairs);
                writer.write_expiries(b"ZPEXPIREAT", b"MEMBERS", zset.expiry_times());
            }
            Frozen::Hash(hash) => {
                let pairs = hash.iter().map(|(field, value, _)| [field.to_vec(), value.to_vec()]);
                writer.write_elements(b"HSET", pairs);
                writer.write_expiries(b"HPEXPIREAT", b"FIELDS", hash.expiry_times());
            }
            Frozen::Copy(Value::List(list)) => {
                writer.write_elements(b"RPUSH", list.iter().map(|item| [item.to_vec()]));
            }
            Frozen::Copy(value) => match value.as_ref() {
                ValueRef::String(text) => text.with_bytes(|text| {
                    for piece in text.chunks(ELEMENT_BYTES_MAX) {
                        writer.write_command(&[b"APPEND", key, piece]);
                    }
                }),
                value => {
                    writer.commands.select(db);
                    writer.commands.value(key, &value);
                }
            },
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

    /// Writes one command per member that has a TTL.
    fn write_expiries(&mut self, name: &[u8], keyword: &[u8], times: &ExpiryTimes) {
        for (member, at) in times.iter() {
            let at = at.0.to_string();
            self.write_command(&[name, self.key, at.as_bytes(), keyword, b"1", member]);
        }
    }

    /// Writes the elements in batches, one command per batch.
    fn write_elements<const N: usize>(
        &mut self,
        name: &[u8],
        elements: impl Iterator<Item = [Vec<u8>; N]>,
    ) {
        let (mut args, mut bytes) = (Vec::new(), 0);
        let mut elements = elements.peekable();
        while let Some(element) = elements.next() {
            bytes += element.iter().map(Vec::len).sum::<usize>();
            args.extend(element);
            let is_full = args.len() >= ELEMENTS_MAX || bytes >= ELEMENT_BYTES_MAX;
            if is_full || elements.peek().is_none() {
                let key = self.key;
                let all = [name, key].into_iter().chain(args.iter().map(Vec::as_slice));
                self.write_command(&all.collect::<Vec<_>>());
                (args, bytes) = (Vec::new(), 0);
            }
        }
    }
}
