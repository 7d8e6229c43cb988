//! The health of the node's disk, as its users experience it.
//!
//! A thread that is blocked on a hung disk cannot report that. Each user therefore only counts the
//! calls that it starts and finishes, and a timer notices when none finishes.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_encryption::key_store;
use slotward_failover::DiskStatus;
use slotward_persistence::{Disk, FileSink, FileSource};
use slotward_types::Millis;

/// Maximum wait in [`DiskHealth::write_cache`].
const CACHE_WAIT_MAX: Duration = Duration::from_secs(1);

const TIER_FILE: &str = "the file in tier-dir";

/// An unhealthy status and its cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskFault {
    /// What is wrong with the disk.
    pub status: DiskStatus,
    /// The reason, for the log and for error replies.
    pub cause: String,
    /// Whether it is the disk of `tier-dir`, rather than that of `dir`.
    is_in_tier: bool,
}

/// One writer of files, such as the AOF.
#[derive(Debug)]
pub struct DiskUser {
    /// What it writes, for messages.
    name: &'static str,
    /// `write`, or `read` for a user that only reads.
    call: &'static str,
    started: AtomicU64,
    finished: AtomicU64,
    /// The value of `finished` at the last check, and the wait for the next call to finish.
    last_check: Mutex<(u64, Millis)>,
    fault: Mutex<Option<DiskFault>>,
}

impl DiskUser {
    fn new(name: &'static str) -> Arc<DiskUser> {
        DiskUser::with_call(name, "write")
    }

    fn with_call(name: &'static str, call: &'static str) -> Arc<DiskUser> {
        let (started, finished, last_check, fault) = Default::default();
        Arc::new(DiskUser { name, call, started, finished, last_check, fault })
    }

    /// Runs a call that may block on the disk.
    pub fn watch<T>(&self, call: impl FnOnce() -> T) -> T {
        self.started.fetch_add(1, Ordering::Relaxed);
        let result = call();
        self.finished.fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Like [`DiskUser::watch`], for a write whose result decides whether this user has a fault.
    pub fn write(&self, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let result = self.watch(call);
        self.set_error(result.as_ref().err());
        result
    }

    /// Records an error that lasts until the next call of this function.
    pub fn set_error(&self, error: Option<&io::Error>) {
        *self.fault.lock() = error.map(|error| {
            let status = match error.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskStatus::Full,
                io::ErrorKind::ReadOnlyFilesystem => DiskStatus::ReadOnly,
                _ => DiskStatus::Failing,
            };
            let cause = format!("cannot write {}: {error}", self.name);
            DiskFault { status, cause, is_in_tier: self.name == TIER_FILE }
        });
    }

    /// The last error, if it still applies.
    pub fn fault(&self) -> Option<DiskFault> {
        self.fault.lock().clone()
    }

    /// The fault to report if this user is blocked.
    pub fn hung(&self) -> DiskFault {
        let cause = format!("a {} of {} has not returned in time", self.call, self.name);
        DiskFault { status: DiskStatus::Hung, cause, is_in_tier: self.name == TIER_FILE }
    }

    /// Updates [`DiskUser::blocked_for`]. `elapsed` is the time since the last check.
    pub fn check(&self, elapsed: Millis) {
        let finished = self.finished.load(Ordering::Relaxed);
        let is_busy = self.started.load(Ordering::Relaxed) > finished;
        let mut last_check = self.last_check.lock();
        let (finished_before, waited) = *last_check;
        let is_blocked = is_busy && finished == finished_before;
        *last_check = (finished, if is_blocked { waited + elapsed } else { Millis(0) });
    }

    /// The time for which a call had been pending at the last check.
    pub fn blocked_for(&self) -> Millis {
        self.last_check.lock().1
    }
}

/// Writes the local copies of cluster-wide state.
#[derive(Debug, Default)]
struct CacheWriter {
    pending: Mutex<BTreeMap<PathBuf, Vec<u8>>>,
    /// Held while writing, so that older contents cannot overtake newer ones.
    writing: Mutex<()>,
}

impl CacheWriter {
    fn flush(&self) {
        let _writing = self.writing.lock();
        let pending = std::mem::take(&mut *self.pending.lock());
        for (path, contents) in pending {
            if let Err(error) = key_store().replace(&path, &contents) {
                tracing::error!("cannot save {} for the next start: {error}", path.display());
            }
        }
    }
}

/// The users of the disk, and the verdict that follows from them.
#[derive(Debug)]
pub struct DiskHealth {
    /// The AOF's writer.
    pub aof: Arc<DiskUser>,
    /// The writers of snapshots.
    pub snapshots: Arc<DiskUser>,
    /// The node's state file.
    pub state: Arc<DiskUser>,
    /// A periodic write, so that an idle node knows its disk too.
    pub probe: Arc<DiskUser>,
    /// The writes to the tier.
    pub(crate) tier: Arc<DiskUser>,
    /// The threads that read offloaded values.
    tier_readers: Mutex<Vec<Arc<DiskUser>>>,
    /// Whether a read of one of them has been pending for `disk-timeout-ms`.
    pub(crate) is_read_hung: Arc<AtomicBool>,
    /// The duration of the last probe, in milliseconds.
    pub probe_ms: AtomicU64,
    caches: Arc<CacheWriter>,
    fault: Mutex<Option<DiskFault>>,
}

impl Default for DiskHealth {
    fn default() -> DiskHealth {
        DiskHealth {
            aof: DiskUser::new("the AOF"),
            snapshots: DiskUser::new("the snapshot"),
            state: DiskUser::new("the node's state"),
            probe: DiskUser::new("the data directory"),
            tier: DiskUser::new(TIER_FILE),
            tier_readers: Mutex::default(),
            is_read_hung: Arc::default(),
            probe_ms: AtomicU64::new(0),
            caches: Arc::default(),
            fault: Mutex::default(),
        }
    }
}

impl DiskHealth {
    /// Adds a user that reads the tier.
    pub(crate) fn add_tier_reader(&self) -> Arc<DiskUser> {
        let user = DiskUser::with_call(TIER_FILE, "read");
        self.tier_readers.lock().push(user.clone());
        user
    }

    /// The users whose calls must return in time.
    pub fn timed_users(&self) -> Vec<Arc<DiskUser>> {
        let writers = [&self.aof, &self.state, &self.probe, &self.tier];
        writers.into_iter().chain(self.tier_readers.lock().iter()).cloned().collect()
    }

    /// The current status.
    pub fn status(&self) -> DiskStatus {
        self.fault.lock().as_ref().map(|fault| fault.status).unwrap_or_default()
    }

    /// Why the disk is unhealthy; empty if it is not.
    pub fn cause(&self) -> String {
        self.fault.lock().as_ref().map(|fault| fault.cause.clone()).unwrap_or_default()
    }

    /// The directory whose disk is unhealthy; `dir` if none is.
    pub fn directory<'s>(&self, settings: &'s Settings) -> &'s str {
        let is_in_tier = self.fault.lock().as_ref().is_some_and(|fault| fault.is_in_tier);
        if is_in_tier { &settings.tier_dir } else { &settings.dir }
    }

    /// Replaces a local copy of cluster-wide state. Waits for that only briefly, because role changes
    /// queue behind it. The write continues, and the newest contents win.
    pub async fn write_cache(&self, path: PathBuf, contents: Vec<u8>) {
        let caches = Arc::clone(&self.caches);
        caches.pending.lock().insert(path, contents);
        let write = slotward_tasks::spawn_blocking(move || caches.flush());
        if self.status().is_healthy() {
            let _finished = tokio::time::timeout(CACHE_WAIT_MAX, write).await;
        }
    }

    /// The error of a writer other than those of the AOF and of snapshots.
    pub fn other_fault(&self) -> Option<DiskFault> {
        [&self.state, &self.probe, &self.tier].into_iter().find_map(|user| user.fault())
    }

    /// Publishes the verdict, which was reached with this `timeout`.
    pub fn set_fault(&self, fault: Option<DiskFault>, timeout: Millis) {
        let is_read_hung = fault.as_ref().is_some_and(|fault| fault.status == DiskStatus::Hung)
            && self.tier_readers.lock().iter().any(|reader| reader.blocked_for() >= timeout);
        self.is_read_hung.store(is_read_hung, Ordering::Relaxed);
        *self.fault.lock() = fault;
    }
}

/// A [`Disk`] or [`FileSink`] whose writing calls are [watched](DiskUser::watch) one by one, so that
/// a long job on a working disk shows progress.
pub struct Watched<T> {
    /// The file or directory.
    pub inner: T,
    /// Records its calls.
    pub user: Arc<DiskUser>,
}

impl<D> Watched<D> {
    fn sink(
        &self,
        open: impl FnOnce() -> io::Result<Box<dyn FileSink>>,
    ) -> io::Result<Box<dyn FileSink>> {
        Ok(Box::new(Watched { inner: self.user.watch(open)?, user: Arc::clone(&self.user) }))
    }
}

impl<D: Disk> Disk for Watched<D> {
    fn create(&self, name: &str) -> io::Result<Box<dyn FileSink>> {
        self.sink(|| self.inner.create(name))
    }

    fn append(&self, name: &str) -> io::Result<Box<dyn FileSink>> {
        self.sink(|| self.inner.append(name))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn FileSource>> {
        self.user.watch(|| self.inner.open(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.user.watch(|| self.inner.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.user.watch(|| self.inner.remove(name))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.user.watch(|| self.inner.names())
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.user.watch(|| self.inner.sync_dir())
    }
}

impl Write for Watched<Box<dyn FileSink>> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.user.watch(|| self.inner.write(bytes))
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.user.watch(|| self.inner.write_vectored(parts))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.user.watch(|| self.inner.flush())
    }
}

impl FileSink for Watched<Box<dyn FileSink>> {
    fn sync(&mut self) -> io::Result<()> {
        self.user.watch(|| self.inner.sync())
    }

    fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        self.user.watch(|| self.inner.truncate(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_call_that_stays_pending_counts_as_blocked() {
        let user = DiskUser::new("a file");
        let blocked_after_check = || {
            user.check(Millis(100));
            user.blocked_for().0
        };
        assert_eq!(blocked_after_check(), 0, "idle");
        let first = user.watch(|| [(); 3].map(|()| blocked_after_check()));
        assert_eq!(first, [100, 200, 300]);
        assert_eq!(user.watch(blocked_after_check), 0, "the next call starts over");
    }
}
