//! Parallel RDB loading: one thread splits the stream into chunks of whole entries, and all threads
//! decode and insert them.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_engine::hooks::tier::{Placement, Spill};
use slotward_engine::node::capacity::CapacityError;
use slotward_engine::node::live::LiveSettings;
use slotward_engine::state::loading::LoadProgress;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Key, Keyspace, Locked};
use slotward_rdb::{
    Entry, Event, RawEntries, RdbError, RdbItem, ReadLimits, Reader, ReplicationAux,
};
use slotward_runtime::clock;
use slotward_runtime::threads::Yielder;
use slotward_runtime::working_memory::WorkingMemory;
use slotward_types::{ReplId, ReplOffset, Slot, UnixMillis};
use smallvec::SmallVec;

use super::parts::LoadedParts;

/// Maximum chunks queued per helper thread.
const HELPER_QUEUE_CAPACITY: usize = 2;
/// Number of entries prefetched together.
const PREFETCH_BATCH: usize = 16;
/// Entries inserted per run. Limits how often threads contending for a slot hand over its lock.
const INSERT_BATCH: usize = 16 * PREFETCH_BATCH;

/// The auxiliary field with the database that the stream has selected at the snapshot's offset. A
/// replica relays its master's bytes, so no `SELECT` need follow its snapshot.
pub const STREAM_DB_AUX: &str = "repl-stream-db";
/// The handling of already expired keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiredKeyPolicy {
    /// Keep expired keys until the master deletes them.
    Keep,
    /// Drop expired keys, unless replicas may partially resync from the RDB's position.
    Drop,
}

/// The contents of an RDB other than its keys.
#[derive(Default)]
pub struct RdbMetadata {
    /// The replication position.
    pub(crate) repl_position: Option<ReplicationAux>,
    /// Auxiliary fields, by name.
    pub aux: BTreeMap<String, String>,
    /// Functions, index definitions and the like.
    pub parts: LoadedParts,
}

/// Why a data set could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The RDB is damaged or unsupported.
    #[error("{error} (at byte {position})")]
    Rdb {
        /// The underlying error.
        error: RdbError,
        /// The approximate byte offset.
        position: u64,
    },
    /// It has a database with this number.
    #[error("the data set has a database {0}, which this server does not have")]
    NoSuchDatabase(u64),
    /// A function library does not compile.
    #[error("a function library cannot be loaded: {0}")]
    Function(String),
    /// An index definition is invalid.
    #[error("a search index cannot be loaded: {0}")]
    Search(String),
    /// Other state beside the keys is invalid.
    #[error(transparent)]
    Part(Box<dyn std::error::Error + Send + Sync>),
    /// The data fit neither in memory nor on disk.
    #[error(transparent)]
    Capacity(#[from] CapacityError),
    /// The temporary file cannot be written.
    #[error("cannot write the snapshot to a temporary file: {0}")]
    Spool(std::io::Error),
    /// The loading thread has ended without a result.
    #[error("the loader thread exited")]
    ThreadExited,
    /// The load was cancelled.
    #[error("loading was cancelled")]
    Stopped,
}

impl LoadError {
    /// Recovery advice for the operator.
    pub(crate) fn advice(&self) -> &'static str {
        match self {
            LoadError::Rdb {
                error: RdbError::ModuleValue { .. } | RdbError::ModuleData(_),
                ..
            } => {
                " The file stays as it is. Load the module with `loadmodule`. Otherwise, \
                 `module-data skip` loads the rest and keeps the file under another name."
            }
            _ => "",
        }
    }

    /// Whether retrying with the same data would fail again.
    pub fn is_permanent(&self) -> bool {
        match self {
            LoadError::Rdb { error, .. } => error.is_permanent(),
            LoadError::NoSuchDatabase(_)
            | LoadError::Function(_)
            | LoadError::Search(_)
            | LoadError::Part(_)
            | LoadError::Capacity(_) => true,
            LoadError::Spool(_) | LoadError::ThreadExited | LoadError::Stopped => false,
        }
    }
}

/// Loads an RDB stream using `threads` threads, including this one. Returns its metadata, the
/// source, and any bytes read past its end.
pub fn load<R: Read>(
    source: R,
    keyspace: &Keyspace,
    live: &LiveSettings,
    expired_policy: ExpiredKeyPolicy,
    threads: usize,
    progress: &LoadProgress,
) -> Result<(RdbMetadata, R, Vec<u8>), LoadError> {
    read(source, Loader::new(keyspace, live, expired_policy, progress), threads)
}

/// Decodes an RDB stream as [`load`] would, but stores no key.
pub fn check(
    source: impl Read,
    keyspace: &Keyspace,
    live: &LiveSettings,
    threads: usize,
) -> Result<RdbMetadata, LoadError> {
    let progress = LoadProgress::default();
    let loader = Loader::new(keyspace, live, ExpiredKeyPolicy::Keep, &progress);
    let (metadata, ..) = read(source, Loader { stores_keys: false, ..loader }, threads)?;
    Ok(metadata)
}

/// The memory use up to which a new data set may be loaded beside the old one.
pub fn swap_ceiling(live: &LiveSettings) -> u64 {
    match live.maxmemory {
        0 => live.machine.available_memory() / 2,
        maxmemory => maxmemory + swap_slack(maxmemory),
    }
}

/// Gives an empty node room for a data set that fills `maxmemory`. It must stay within what the
/// manual plans for a full sync, because a replica that has data uses all of it.
fn swap_slack(maxmemory: u64) -> u64 {
    (maxmemory / 16).max(8 << 20)
}

fn read<R: Read>(
    source: R,
    loader: Loader<'_>,
    threads: usize,
) -> Result<(RdbMetadata, R, Vec<u8>), LoadError> {
    let live = loader.live;
    let mut reader = Reader::new(source, &live.data.limits, loader.limits);
    if live.settings.module_data == "skip" {
        reader = reader.skipping_modules();
    }
    let mut metadata = RdbMetadata::default();
    std::thread::scope(|scope| {
        let helpers: Vec<HelperQueue> = (1..threads)
            .map(|_| {
                let (sender, chunks) = mpsc::sync_channel(HELPER_QUEUE_CAPACITY);
                let loader = &loader;
                scope.spawn(move || loader.run_helper(&chunks));
                sender
            })
            .collect();
        let outcome = loader.distribute(&mut reader, &mut metadata, &helpers);
        if outcome.is_err() {
            loader.progress.stop();
        }
        outcome
    })?;
    if let Some(failure) = loader.failure.into_inner() {
        return Err(failure);
    }
    loader.progress.log_skipped();
    let (source, rest) = reader.into_rest();
    Ok((metadata, source, rest))
}

/// Where entries go.
#[derive(Clone, Copy)]
struct Destination {
    db: DbIndex,
    /// Set if their values return to where they were.
    placement: Option<Placement>,
}

/// Undecoded entries.
struct Chunk {
    to: Destination,
    entries: RawEntries,
    /// No values are offloaded for it.
    memory: WorkingMemory,
}

/// The queue of a helper thread.
type HelperQueue = SyncSender<Chunk>;

struct Loader<'l> {
    keyspace: &'l Keyspace,
    live: &'l LiveSettings,
    limits: ReadLimits,
    drop_expired: AtomicBool,
    now: UnixMillis,
    progress: &'l LoadProgress,
    /// The first error on a helper thread.
    failure: Mutex<Option<LoadError>>,
    /// Set if there is a tier.
    spill: Option<Spill<'l>>,
    stores_keys: bool,
}

impl<'l> Loader<'l> {
    fn new(
        keyspace: &'l Keyspace,
        live: &'l LiveSettings,
        expired_policy: ExpiredKeyPolicy,
        progress: &'l LoadProgress,
    ) -> Loader<'l> {
        Loader {
            keyspace,
            live,
            limits: ReadLimits::NONE,
            drop_expired: AtomicBool::new(expired_policy == ExpiredKeyPolicy::Drop),
            now: clock::unix_now(),
            progress,
            failure: Mutex::new(None),
            spill: Spill::new(keyspace, live),
            stores_keys: true,
        }
    }

    fn is_stopped(&self) -> bool {
        self.progress.stopped.load(Ordering::Relaxed)
    }

    fn distribute<R: Read>(
        &self,
        reader: &mut Reader<'_, R>,
        metadata: &mut RdbMetadata,
        helpers: &[HelperQueue],
    ) -> Result<(), LoadError> {
        let mut to = Destination { db: DbIndex(0), placement: None };
        let mut last_helper = 0;
        let mut yielder = Yielder::new();
        loop {
            yielder.maybe_yield();
            let next = reader.next_item();
            let position = reader.position();
            self.progress.bytes.store(position, Ordering::Relaxed);
            if self.is_stopped() {
                return Err(self.failure.lock().take().unwrap_or(LoadError::Stopped));
            }
            match next.map_err(|error| LoadError::Rdb { error, position })? {
                RdbItem::RawEntries(entries) => {
                    let mut memory = WorkingMemory::default();
                    memory.set(entries.memory_bytes());
                    let chunk = Chunk { to, entries, memory };
                    if let Some(chunk) = try_dispatch(helpers, &mut last_helper, chunk) {
                        // All helpers are busy.
                        self.load_chunk(chunk)?;
                    }
                }
                RdbItem::Event(Event::Select(number)) => {
                    let index = u16::try_from(number).ok();
                    let index = index.filter(|number| *number < self.keyspace.databases());
                    to.db = DbIndex(index.ok_or(LoadError::NoSuchDatabase(number))?);
                }
                RdbItem::Event(Event::Aux { name, value }) if name == Placement::AUX.as_bytes() => {
                    to.placement = self.spill.as_ref().and_then(|spill| spill.placement(&value));
                }
                RdbItem::Event(Event::Entry(entry)) => self.insert(to, &mut vec![entry]),
                RdbItem::Event(Event::End) => return Ok(()),
                RdbItem::Event(event) => self.on_part_event(event, metadata)?,
            }
        }
    }

    fn on_part_event(&self, event: Event, metadata: &mut RdbMetadata) -> Result<(), LoadError> {
        let skippable = match &event {
            Event::ModuleData(data) if self.live.settings.module_data == "skip" => {
                Some(data.type_name.clone())
            }
            _ => None,
        };
        match (metadata.parts.read(event), skippable) {
            (Ok(Some(event)), _) => self.on_metadata_event(event, metadata),
            (Ok(None), _) if metadata.parts.need_expired_keys() => {
                self.drop_expired.store(false, Ordering::Relaxed);
            }
            (Ok(None), _) => {}
            (Err(_), Some(module)) => self.on_skipped_module_data(&module),
            (Err(error), None) => return Err(error),
        }
        Ok(())
    }

    fn on_metadata_event(&self, event: Event, metadata: &mut RdbMetadata) {
        match event {
            Event::Aux { name, value } => {
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                metadata.aux.insert(text(&name), text(&value));
                metadata.repl_position = parse_repl_position(&metadata.aux);
                if metadata.repl_position.is_some() {
                    // Replicas that hold these keys learn of their expiry only through the log.
                    self.drop_expired.store(false, Ordering::Relaxed);
                }
            }
            Event::Skipped { key, module } => self.progress.on_skipped(&key, module.as_deref()),
            Event::SkippedModuleData(module) => self.on_skipped_module_data(&module),
            Event::Function(_)
            | Event::ModuleData(_)
            | Event::Resize { .. }
            | Event::Select(_)
            | Event::Entry(_)
            | Event::End => {}
        }
    }

    fn on_skipped_module_data(&self, module: &str) {
        self.progress.module_records.fetch_add(1, Ordering::Relaxed);
        tracing::warn!("skipping auxiliary data of module type {module}");
    }

    /// Loads chunks until the queue closes or any thread fails.
    fn run_helper(&self, chunks: &Receiver<Chunk>) {
        for chunk in chunks {
            if self.is_stopped() {
                continue;
            }
            if let Err(error) = self.load_chunk(chunk) {
                self.failure.lock().get_or_insert(error);
                self.progress.stop();
            }
        }
    }

    fn load_chunk(&self, chunk: Chunk) -> Result<(), LoadError> {
        let Chunk { to, entries, memory: _memory } = chunk;
        let mut reader = entries.into_reader(&self.live.data.limits, self.limits);
        let mut batch = Vec::with_capacity(INSERT_BATCH);
        let mut yielder = Yielder::new();
        loop {
            let next = reader.next_event();
            let next =
                next.map_err(|error| LoadError::Rdb { error, position: reader.position() })?;
            match next {
                Event::Entry(entry) => {
                    batch.push(entry);
                    if batch.len() == INSERT_BATCH {
                        self.insert(to, &mut batch);
                        yielder.maybe_yield();
                    }
                }
                Event::Skipped { key, module } => self.progress.on_skipped(&key, module.as_deref()),
                Event::End => {
                    self.insert(to, &mut batch);
                    return Ok(());
                }
                _ => {}
            }
        }
    }

    /// Drains `entries` into the keyspace.
    fn insert(&self, to: Destination, entries: &mut Vec<Entry>) {
        if !self.stores_keys {
            entries.clear();
            return;
        }
        if self.drop_expired.load(Ordering::Relaxed) {
            let before = entries.len();
            entries.retain(|entry| entry.expires_at.is_none_or(|at| at >= self.now));
            let expired = (before - entries.len()) as u64;
            self.progress.expired_keys.fetch_add(expired, Ordering::Relaxed);
        }
        self.progress.keys.fetch_add(entries.len() as u64, Ordering::Relaxed);
        let delay = self.live.settings.key_load_delay;
        if delay > 0 {
            std::thread::sleep(Duration::from_micros(delay as u64 * entries.len() as u64));
        }
        let mut held = None;
        let mut entries = entries.drain(..);
        while entries.len() > 0 {
            self.insert_batch(to, entries.by_ref().take(PREFETCH_BATCH).collect(), &mut held);
        }
        drop(held);
        if let Some(spill) = &self.spill {
            spill.make_room_for_keys(&|| self.is_stopped());
        }
    }

    /// Inserts a batch. The last slot's lock stays in `held` for the next batch.
    fn insert_batch(
        &self,
        Destination { db, placement }: Destination,
        entries: SmallVec<Entry, PREFETCH_BATCH>,
        held: &mut Option<(Slot, Locked<'l>)>,
    ) {
        let keyspace = self.keyspace;
        // Prefetch, so that the keys' cache misses overlap.
        let mut locations = SmallVec::<(Slot, u64), PREFETCH_BATCH>::new();
        for entry in &*entries {
            let key = keyspace.key(&entry.key);
            keyspace.prefetch_slot(db, &key);
            locations.push((key.slot, key.hash));
        }
        for (entry, (slot, hash)) in entries.iter().zip(&locations) {
            keyspace.prefetch_group(db, &Key { bytes: &entry.key, slot: *slot, hash: *hash });
        }
        for (Entry { key, value, expires_at }, (slot, hash)) in entries.into_iter().zip(locations) {
            let key = Key { bytes: &key, slot, hash };
            if held.as_ref().is_none_or(|(held, _)| *held != slot) {
                // Release the lock before waiting for the next one.
                *held = None;
            }
            let (_, locked) =
                held.get_or_insert_with(|| (slot, Locked::from(keyspace.lock_blocking(slot))));
            let policy = ExpiryPolicy::Ignore;
            let limits = &self.live.data.limits;
            let mut view = Db::new(keyspace, locked, db, self.now, policy, limits);
            view.insert(&key, value, expires_at);
            let spill = self.spill.as_ref().filter(|spill| !spill.keeps(&view, &key, placement));
            drop(view);
            if let Some(spill) = spill {
                *held = None;
                spill.offload(db, &key, &|| self.is_stopped());
            }
        }
    }
}

/// Sends a chunk to a helper thread. Returns the chunk if all queues are full.
fn try_dispatch(
    helpers: &[HelperQueue],
    last_helper: &mut usize,
    mut chunk: Chunk,
) -> Option<Chunk> {
    for _ in helpers {
        *last_helper = (*last_helper + 1) % helpers.len();
        match helpers[*last_helper].try_send(chunk) {
            Ok(()) => return None,
            Err(TrySendError::Full(unsent) | TrySendError::Disconnected(unsent)) => chunk = unsent,
        }
    }
    Some(chunk)
}

/// Parses the replication position from the auxiliary fields, if complete.
fn parse_repl_position(aux: &BTreeMap<String, String>) -> Option<ReplicationAux> {
    let id: ReplId = aux.get("repl-id")?.parse().ok()?;
    let offset = ReplOffset(aux.get("repl-offset")?.parse().ok()?);
    let db = aux.get(STREAM_DB_AUX).and_then(|db| db.parse().ok());
    Some(ReplicationAux { id, offset, db })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_data_sets_stay_within_the_plan_for_a_full_sync() {
        for maxmemory in [1, 56, 128, 256, 100 << 10].map(|mib: u64| mib << 20) {
            assert!(swap_slack(maxmemory) <= maxmemory * 7 / 100 + (8 << 20), "{maxmemory}");
        }
    }
}
