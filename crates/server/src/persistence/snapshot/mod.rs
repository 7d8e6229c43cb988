//! Snapshots: the data set as it was at one instant, made into an RDB stream while writes go on.
//!
//! A snapshot begins in the worker barrier, where it is tied to an offset of the log. A thread then
//! walks the keyspace and encodes. Whoever is about to change what the walk has not reached encodes it
//! first, apart; that joins the stream whenever the walk hands on what it has. Replicas
//! (`replication`), files (`save`) and the append-only file all take their data sets from here.

mod save;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_keyspace::{DbIndex, EntryRef, SnapshotId, SnapshotSink, WalkCursor, WalkStep};
use slotward_rdb::{Dialect, Form, LargeEntry, Preamble, Section, StreamAux, Writer};
use slotward_replication::StreamPoint;
use slotward_topology::ShardId;
use slotward_types::{Epoch, Slot, slot_of};

use crate::node::Node;
use crate::platform::barrier::Participant;
use crate::platform::clock;
use crate::platform::threads::Courtesy;
pub(crate) use crate::services::pressure::Pressure;
pub(crate) use save::{
    SaveError, Saving, Target, begin_save, begin_save_of, remove_remains, temporary_name,
};

/// How much is encoded before it is handed on.
const CHUNK_BYTES: usize = 256 << 10;
/// Entries walked between two looks at the barrier: a fraction of a millisecond.
const WALK_ENTRIES: usize = 128;
/// The same while every key is to take time (`rdb-key-save-delay`).
const WALK_ENTRIES_SLOWLY: usize = 8;
/// Places for what comes ahead of the walk: who finds one taken uses the next. Threads of other
/// snapshots bring much, and may have to wait for a processor while they hold one.
const PLACES_AHEAD: usize = 4;
/// A place with so much is emptied: somebody who is about to write waits while it grows.
const PLACE_BYTES: usize = 64 << 10;
/// The longest sleep of a slow walk: how soon it notices that it is to end.
const NAP: Duration = Duration::from_millis(20);

/// How far a snapshot has come.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Keys that there are to write.
    pub(crate) keys_total: AtomicU64,
    /// Keys written.
    pub(crate) keys: AtomicU64,
    /// Bytes encoded ahead of the walk because something was about to change.
    pub(crate) ahead_bytes: AtomicU64,
    stopped: AtomicBool,
}

impl Progress {
    /// Has the snapshot end without a result.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// How much of it is done, of 1.
    pub(crate) fn share(&self) -> f64 {
        let total = self.keys_total.load(Ordering::Relaxed).max(1);
        (self.keys.load(Ordering::Relaxed) as f64 / total as f64).min(1.0)
    }

    /// Whether it was told to end.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }
}

/// What a snapshot needs that takes time to get, before the barrier.
pub(crate) struct Prepared {
    node: Arc<Node>,
    participant: Participant,
    preamble: Preamble,
    form: Form,
    progress: Arc<Progress>,
    /// The slots that it holds, ascending; all if none.
    slots: Option<Arc<[Slot]>>,
}

impl Prepared {
    /// As the settings say; `progress` will tell how far it is.
    pub(crate) fn new(node: &Arc<Node>, progress: Arc<Progress>) -> Prepared {
        let live = node.live.load();
        let settings = &live.settings;
        let preamble = Preamble {
            redis_version: crate::REDIS_VERSION.to_owned(),
            created_at: clock::unix_now(),
            memory_bytes: node.keyspace.memory_used(),

            ..Preamble::default()
        };
        let form = Form {
            compress: settings.rdbcompression,
            checksum: settings.rdbchecksum,
            dialect: dialect(settings),
            ..Form::default()
        };
        let participant = node.barrier.participant();
        Prepared { node: node.clone(), participant, preamble, form, progress, slots: None }
    }

    /// Has hashes with fields that end written in the form of whoever reads them.
    pub(crate) fn set_dialect(&mut self, dialect: Dialect) {
        self.form.dialect = dialect;
    }

    /// Says that a log of commands goes on after the data set.
    pub(crate) fn set_log_base(&mut self) {
        self.preamble.is_log_base = true;
    }

    /// The whole stream of a data set without keys, with functions or without. The caller is inside an action of
    /// the barrier; `point` is where the log is.
    pub(crate) fn without_keys(&mut self, point: StreamPoint, with_functions: bool) -> Vec<u8> {
        self.preamble.stream = Some(StreamAux { id: point.id, offset: point.offset, db: point.db });
        let mut writer = Writer::new(&self.preamble, self.form);
        if with_functions {
            self.node.scripts.functions.load().texts().for_each(|text| writer.function(text));
        }
        [writer.take(), writer.finish()].concat()
    }

    /// Begins the snapshot. The caller is inside an action of the barrier; `point` is where the log is.
    pub(crate) fn begin(mut self, point: Option<StreamPoint>) -> Snapshot {
        let keyspace = self.node.keyspace;
        self.preamble.stream =
            point.map(|point| StreamAux { id: point.id, offset: point.offset, db: point.db });
        self.preamble.more = self.node.replication.history().map(history_aux).into_iter().collect();
        self.form.field_ttls = keyspace.has_ending_fields();
        let keys = (0..keyspace.databases()).map(|db| keyspace.dbsize(DbIndex(db))).sum();
        let progress = self.progress;
        progress.keys_total.store(keys, Ordering::Relaxed);
        let section = || Section::new(Form { compress: false, ..self.form });
        let mut writer = Writer::new(&self.preamble, self.form);
        self.node.scripts.functions.load().texts().for_each(|text| writer.function(text));
        self.node.search.save(&mut writer);
        let sink = Arc::new(Sink {
            pressure: self.node.pressure.clone(),
            slots: self.slots,
            writer: Mutex::new(writer),
            walked: Mutex::new(Section::new(self.form)),
            ahead: std::array::from_fn(|_| Mutex::new(section())),
            full: Mutex::default(),
            large: Mutex::default(),
            progress: progress.clone(),
        });
        let id = keyspace.begin_snapshot(sink.clone());
        Snapshot { node: self.node, participant: self.participant, sink, id, progress }
    }
}

/// In which shard's history the data stand: the newest epoch in them decides who is ahead when all
/// nodes of the shard were restarted.
const HISTORY: &str = "slotward-history";

fn history_aux((shard, epoch): (ShardId, Epoch)) -> (&'static str, String) {
    (HISTORY, format!("{shard} {epoch}"))
}

/// What a file says of the history it stands in.
pub(crate) fn history_of(more: &BTreeMap<String, String>) -> Option<(ShardId, Epoch)> {
    let (shard, epoch) = more.get(HISTORY)?.split_once(' ')?;
    Some((ShardId(shard.parse().ok()?), Epoch(epoch.parse().ok()?)))
}

fn dialect(settings: &Settings) -> Dialect {
    if settings.rdb_dialect == "valkey" { Dialect::Valkey } else { Dialect::Redis }
}

/// Takes entries from the walk, and from those who are about to change them.
struct Sink {
    writer: Mutex<Writer>,
    /// What the walk found in its present turn, under locks of slots: the rest of the work comes after them.
    walked: Mutex<Section>,
    /// What came ahead of the walk: never compressed, since it may become much.
    ahead: [Mutex<Section>; PLACES_AHEAD],
    /// What such places held when they were full.
    full: Mutex<Vec<Section>>,
    /// Large values, frozen where they were delivered: the walk writes them without a slot.
    large: Mutex<Vec<LargeEntry>>,
    progress: Arc<Progress>,
    /// Hears how much waits in `ahead`.
    pressure: Arc<Pressure>,
    /// Keys of other slots are left out.
    slots: Option<Arc<[Slot]>>,
}

impl SnapshotSink for Sink {
    fn group(&self, db: DbIndex, entries: &mut dyn Iterator<Item = EntryRef<'_>>) {
        let mut walked = self.walked.lock();
        for entry in entries {
            if !self.put_off(db, &entry) {
                walked.entry(db, &entry);
            }
        }
    }

    fn group_ahead(&self, db: DbIndex, entries: &mut dyn Iterator<Item = EntryRef<'_>>) {
        let free = self.ahead.iter().find_map(Mutex::try_lock);
        let mut ahead = free.unwrap_or_else(|| self.ahead[0].lock());
        let before = ahead.len();
        for entry in entries {
            if !self.put_off(db, &entry) {
                ahead.entry(db, &entry);
            }
        }
        let more = (ahead.len() - before) as u64;
        if ahead.len() >= PLACE_BYTES {
            self.full.lock().push(ahead.take());
        }
        self.progress.ahead_bytes.fetch_add(more, Ordering::Relaxed);
        self.pressure.add(more);
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        let (places, full) = (self.ahead.iter_mut().map(Mutex::get_mut), self.full.get_mut());
        self.pressure.take(places.chain(full).map(|section| section.len() as u64).sum());
    }
}

impl Sink {
    /// Whether an entry is not to be written now: it is left out, or takes long and is frozen for later.
    fn put_off(&self, db: DbIndex, entry: &EntryRef<'_>) -> bool {
        if self
            .slots
            .as_ref()
            .is_some_and(|slots| slots.binary_search(&slot_of(entry.key)).is_err())
        {
            return true;
        }
        let Some(value) = entry.value.freeze_if_large() else { return false };
        let (key, expires_at) = (entry.key.to_vec(), entry.expires_at);
        self.large.lock().push(LargeEntry { db, key, value, expires_at });
        true
    }

    /// What was encoded, if it is enough for a chunk. The rest waits for more.
    fn next_chunk(&self) -> Option<Vec<u8>> {
        let mut writer = self.writer.lock();
        writer.append(&mut self.walked.lock());
        while writer.pending_bytes() < CHUNK_BYTES {
            let mut section = self.full.lock().pop()?;
            self.pressure.take(section.len() as u64);
            writer.append(&mut section);
        }
        Some(writer.take())
    }

    /// To be called when nothing is delivered any more: the last chunks get what is left in the places.
    fn end_ahead(&self) {
        let rest = self.ahead.iter().map(|place| place.lock().take());
        self.full.lock().extend(rest);
    }
}

/// A snapshot that has begun.
pub(crate) struct Snapshot {
    node: Arc<Node>,
    participant: Participant,
    sink: Arc<Sink>,
    id: SnapshotId,
    progress: Arc<Progress>,
}

impl Snapshot {
    /// Walks to the end and hands on the stream piece by piece; gives how many bytes it has. To be
    /// called on a thread that does nothing else.
    ///
    /// # Errors
    /// What `hand_on` gave, or that it was stopped.
    pub(crate) fn walk(
        self,
        mut hand_on: impl FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<u64> {
        let mut cursor =
            self.sink.slots.clone().map_or_else(WalkCursor::default, WalkCursor::within);
        let mut courtesy = Courtesy::new();
        let mut bytes = 0;
        let mut hand_on = |chunk: Vec<u8>| {
            bytes += chunk.len() as u64;
            hand_on(chunk)
        };
        loop {
            let delay_us = self.node.live.load().settings.rdb_key_save_delay;
            let entries = if delay_us > 0 { WALK_ENTRIES_SLOWLY } else { WALK_ENTRIES };
            let walked = {
                let _inside = self.participant.enter();
                self.node.keyspace.walk_snapshot(self.id, &mut cursor, entries)
            };
            let large = std::mem::take(&mut *self.sink.large.lock());
            for entry in large {
                self.sink.writer.lock().large(&entry, &mut hand_on)?;
            }
            self.hand_on_chunks(&mut courtesy, &mut hand_on)?;
            courtesy.after_walk(walked);
            let keys = self.sink.writer.lock().entries();
            let more = keys - self.progress.keys.swap(keys, Ordering::Relaxed);
            if delay_us > 0 {
                self.dawdle(Duration::from_micros(delay_us as u64 * more));
            }
            if self.progress.is_stopped() {
                return Err(io::Error::other("it was stopped"));
            }
            if walked == WalkStep::All {
                break;
            }
        }
        // From here on nothing is delivered.
        self.node.keyspace.end_snapshot(self.id);
        self.sink.end_ahead();
        self.hand_on_chunks(&mut courtesy, &mut hand_on)?;
        self.progress.keys.store(self.sink.writer.lock().entries(), Ordering::Relaxed);
        let last = self.sink.writer.lock().finish();
        hand_on(last)?;
        Ok(bytes)
    }

    fn hand_on_chunks(
        &self,
        courtesy: &mut Courtesy,
        hand_on: &mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        while let Some(chunk) = self.sink.next_chunk() {
            hand_on(chunk)?;
            courtesy.give_way();
        }
        Ok(())
    }

    /// Whoever wants that no longer does not wait for its end: there is no child to be killed.
    fn dawdle(&self, mut left: Duration) {
        let is_wanted = || {
            self.node.live.load().settings.rdb_key_save_delay > 0 && !self.node.shutdown.has_begun()
        };
        while !left.is_zero() && !self.progress.is_stopped() && is_wanted() {
            let nap = left.min(NAP);
            std::thread::sleep(nap);
            left -= nap;
        }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.node.keyspace.end_snapshot(self.id);
    }
}
