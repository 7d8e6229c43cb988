//! The Raft log: all entries in memory, every change to them in the [`Wal`].
//!
//! Entries and votes are acknowledged once durable. The commit index is only a hint, so it is not
//! fsynced.
//!
//! **Invariant:** the order of changes in memory is the order of records in the file: both are
//! decided under one lock.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::backoff::{ElectionBackoff, Standing};
use super::log_writer::{Completion, Job, Writer, WriterProgress};
use super::wal::{Kind, Record, Wal, WalError};
use super::{Member, RaftId, TypeConfig, host, scaled_clock};

/// The disk counts as stalled once a write of the log has taken this long.
pub(super) const STALL_TIME: Duration = Duration::from_secs(3);

/// Maximum size of the entries in one message, unless a single entry is larger.
const BATCH_BYTES: usize = 1 << 20;

/// The Raft log store. Shared by clones.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    inner: Mutex<Inner>,
    writer: Mutex<Option<JoinHandle<()>>>,
    progress: Arc<WriterProgress>,
    pacing: OnceLock<Pacing>,
}

/// What is needed to adapt Raft's clock to this member's elections.
struct Pacing {
    me: RaftId,
    election_timeout: Duration,
    backoff: Mutex<ElectionBackoff>,
}

struct Inner {
    entries: BTreeMap<u64, CachedEntry>,
    vote: Option<VoteOf<TypeConfig>>,
    purged: Option<LogIdOf<TypeConfig>>,
    committed: Option<LogIdOf<TypeConfig>>,
    /// The writer thread's queue. `None` once the log is closed.
    jobs: Option<UnboundedSender<Job>>,
}

struct CachedEntry {
    entry: EntryOf<TypeConfig>,
    /// The approximate size on the wire.
    bytes: usize,
}

impl LogStore {
    /// Opens the log in `dir`, which exists.
    pub(crate) fn open(dir: &Path) -> Result<LogStore, WalError> {
        let (wal, records) = Wal::open(dir)?;
        let (jobs, queue) = unbounded_channel();
        let mut inner = Inner {
            entries: BTreeMap::new(),
            vote: None,
            purged: None,
            committed: None,
            jobs: Some(jobs),
        };
        for record in records {
            inner
                .replay(&record)
                .map_err(|source| WalError::Io { path: dir.to_owned(), source })?;
        }
        inner.check_contiguous(dir)?;
        let progress = Arc::<WriterProgress>::default();
        let thread = host::start_writer(Writer { wal, queue, progress: Arc::clone(&progress) })
            .map_err(|source| WalError::Io { path: dir.to_owned(), source })?;
        let inner = Mutex::new(inner);
        let writer = Mutex::new(thread);
        Ok(LogStore {
            shared: Arc::new(Shared { inner, writer, progress, pacing: OnceLock::new() }),
        })
    }

    /// Makes the votes of member `me` adjust Raft's clock.
    pub(super) fn pace_elections(&self, me: RaftId, election_timeout: Duration) {
        let backoff = Mutex::new(ElectionBackoff::new(Instant::now()));
        self.shared.pacing.get_or_init(|| Pacing { me, election_timeout, backoff });
    }

    /// Applies the current election backoff to Raft's clock.
    pub(super) fn update_backoff(&self) {
        let Some(pacing) = self.shared.pacing.get() else { return };
        let backoff = pacing.backoff.lock().expect("the lock is not poisoned");
        let factor = backoff.factor(Instant::now(), pacing.election_timeout);
        if scaled_clock::set_backoff(factor) < factor {
            tracing::info!("the election is slow: its timeouts are multiplied by {factor}");
        }
    }

    fn on_vote_saved(&self, vote: &VoteOf<TypeConfig>, latency: Duration) {
        let Some(pacing) = self.shared.pacing.get() else { return };
        let standing = match vote.is_committed() {
            false => Standing::Electing,
            true if *vote.leader_id().node_id() == pacing.me => Standing::Leading,
            true => Standing::Following,
        };
        let mut backoff = pacing.backoff.lock().expect("the lock is not poisoned");
        backoff.on_vote(Instant::now(), standing, latency);
        drop(backoff);
        self.update_backoff();
    }

    /// The time that the current write has taken so far; zero if there is none.
    pub(super) fn busy_for(&self) -> Duration {
        self.shared.progress.busy_for()
    }

    /// Whether the current write has taken [`STALL_TIME`].
    pub(super) fn is_stalled(&self) -> bool {
        self.busy_for() >= STALL_TIME
    }

    /// The last vote, which may not be on disk yet.
    pub(super) fn vote(&self) -> Option<VoteOf<TypeConfig>> {
        self.lock().vote
    }

    /// The term of [`LogStore::vote`].
    pub(super) fn voted_term(&self) -> u64 {
        self.vote().map_or(0, |vote| vote.leader_id().term())
    }

    /// The index of the last entry that this process has fsynced.
    pub(super) fn durable_index(&self) -> u64 {
        self.shared.progress.durable_index()
    }

    /// The id of the last purged entry, which a snapshot covers.
    pub(crate) fn purged(&self) -> Option<LogIdOf<TypeConfig>> {
        self.lock().purged
    }

    /// The last log index, or 0 if the log is empty.
    pub(crate) fn last_index(&self) -> u64 {
        let inner = self.lock();
        let last = inner.entries.last_key_value().map(|(index, _)| *index);
        last.or(inner.purged.map(|id| id.index())).unwrap_or(0)
    }

    /// The last entry that is known to be committed.
    pub(super) fn committed(&self) -> Option<LogIdOf<TypeConfig>> {
        self.lock().committed
    }

    /// The total size of the retained entries.
    pub(super) fn bytes(&self) -> usize {
        self.lock().entries.values().map(|cached| cached.bytes).sum()
    }

    /// Looks up a member in the log's last membership entry.
    pub(super) fn member(&self, id: RaftId) -> Option<Member> {
        let inner = self.lock();
        let last = inner.entries.values().rev().find_map(|cached| match &cached.entry.payload {
            EntryPayload::Membership(membership) => Some(membership),
            _ => None,
        });
        last?.get_node(&id).cloned()
    }

    /// Flushes the queue and stops the writer thread.
    pub(crate) fn close(&self) {
        self.lock().jobs = None;
        let thread = self.shared.writer.lock().expect("the lock is not poisoned").take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.shared.inner.lock().expect("the lock is not poisoned")
    }

    /// Applies `change`, queues `record` and returns once it is durable.
    async fn write_durably(
        &self,
        change: impl FnOnce(&mut Inner),
        record: Record,
    ) -> Result<(), io::Error> {
        let _pause = scaled_clock::Pause::begin();
        let (done, wait) = oneshot::channel();
        {
            let mut inner = self.lock();
            change(&mut inner);
            inner.send(Job { records: vec![record], done: Completion::Durable(done) })?;
        }
        wait.await.map_err(|_| closed())?
    }
}

impl Inner {
    fn replay(&mut self, record: &Record) -> io::Result<()> {
        match record.kind {
            Kind::Entry => {
                let entry = decode(&record.payload)?;
                let bytes = record.payload.len();
                self.entries.insert(record.index, CachedEntry { entry, bytes });
            }
            Kind::Vote => self.vote = Some(decode(&record.payload)?),
            Kind::Truncate => self.truncate_from(record.index),
            Kind::Purge => self.purge(decode(&record.payload)?),
            Kind::Committed => self.committed = decode(&record.payload)?,
            Kind::Sealed => unreachable!("the WAL does not return seal records"),
        }
        Ok(())
    }

    /// Checks that the entries are contiguous, starting after the last purged one.
    fn check_contiguous(&self, dir: &Path) -> Result<(), WalError> {
        let first_index = self.purged.map_or(0, |purged| purged.index() + 1);
        let mut found = (first_index..).zip(self.entries.keys());
        match found.find(|(wanted, first)| wanted != *first) {
            None => Ok(()),
            Some((wanted, &first)) => Err(WalError::Gap { path: dir.to_owned(), first, wanted }),
        }
    }

    fn truncate_from(&mut self, index: u64) {
        self.entries.split_off(&index);
    }

    fn purge(&mut self, upto: LogIdOf<TypeConfig>) {
        self.entries = self.entries.split_off(&(upto.index() + 1));
        self.purged = self.purged.max(Some(upto));
    }

    fn send(&self, job: Job) -> io::Result<()> {
        let jobs = self.jobs.as_ref().ok_or_else(closed)?;
        jobs.send(job).map_err(|_| closed())
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<EntryOf<TypeConfig>>, io::Error> {
        Ok(self.lock().entries.range(range).map(|(_, cached)| cached.entry.clone()).collect())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<EntryOf<TypeConfig>>, io::Error> {
        let inner = self.lock();
        let mut bytes = 0;
        let fits = |(index, cached): &(&u64, &CachedEntry)| {
            bytes += cached.bytes;
            **index == start || bytes <= BATCH_BYTES
        };
        let batch = inner.entries.range(start..end).take_while(fits);
        Ok(batch.map(|(_, cached)| cached.entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<TypeConfig>>, io::Error> {
        Ok(self.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let inner = self.lock();
        let last = inner.entries.last_key_value().map(|(_, cached)| cached.entry.log_id());
        Ok(LogState { last_purged_log_id: inner.purged, last_log_id: last.or(inner.purged) })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<TypeConfig>) -> Result<(), io::Error> {
        let record = Record { kind: Kind::Vote, index: 0, payload: encode(vote)? };
        let started = Instant::now();
        self.write_durably(|inner| inner.vote = Some(*vote), record).await?;
        self.on_vote_saved(vote, started.elapsed());
        Ok(())
    }

    async fn save_committed(
        &mut self,
        committed: Option<LogIdOf<TypeConfig>>,
    ) -> Result<(), io::Error> {
        let index = committed.map_or(0, |id| id.index());
        let record = Record { kind: Kind::Committed, index, payload: encode(&committed)? };
        let mut inner = self.lock();
        inner.committed = committed;
        inner.send(Job { records: vec![record], done: Completion::NoSync })
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<TypeConfig>>, io::Error> {
        Ok(self.lock().committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryOf<TypeConfig>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut inner = self.lock();
        let mut records = Vec::new();
        for entry in entries {
            let index = entry.index();
            let payload = encode(&entry)?;
            inner.entries.insert(index, CachedEntry { entry, bytes: payload.len() });
            records.push(Record { kind: Kind::Entry, index, payload });
        }
        inner.send(Job { records, done: Completion::Flushed(callback) })
    }

    async fn truncate_after(
        &mut self,
        last_log_id: Option<LogIdOf<TypeConfig>>,
    ) -> Result<(), io::Error> {
        let index = last_log_id.map_or(0, |id| id.index() + 1);
        let record = Record { kind: Kind::Truncate, index, payload: Vec::new() };
        self.write_durably(|inner| inner.truncate_from(index), record).await
    }

    async fn purge(&mut self, log_id: LogIdOf<TypeConfig>) -> Result<(), io::Error> {
        let record = Record { kind: Kind::Purge, index: log_id.index(), payload: encode(&log_id)? };
        // Waiting for a slow disk would stop a leader's heartbeats. If the record is lost in a
        // crash, the entries are still there.
        let mut inner = self.lock();
        inner.purge(log_id);
        inner.send(Job { records: vec![record], done: Completion::Background })
    }
}

fn closed() -> io::Error {
    io::Error::other("the Raft log is closed")
}

fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    postcard::to_vec(value).map_err(io::Error::other)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(io::Error::other)
}
