//! The AOF: a reader of the replication log that runs on a dedicated thread.
//!
//! The [`writer`] thread appends new log bytes to a file and fsyncs according to `appendfsync`. No
//! other thread blocks on the disk. Replies that require durability are held ([`release`]), and one
//! fsync releases them all. [`rewrite`] compacts the AOF into a snapshot plus later writes;
//! [`load`] reads it at startup.
//!
//! **Invariants:** under `always`, no reply exposes data that is not durable; after a disk error,
//! writes are refused until the AOF is intact again.

mod commands_base;
mod group_commit;
mod info;
pub mod load;
mod outdated;
mod pending;
mod position;
mod release;
pub mod rewrite;
mod tail;
mod writer;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_encryption::{EncryptedDisk, key_store};
use slotward_persistence::Disk;
use slotward_persistence::aof::{FileNames, Journal, SyncPolicy};
use slotward_replication::ReaderHandle;
use slotward_system::Folder;
use slotward_types::{Millis, ReplOffset};
use tokio::sync::{Notify, oneshot};

use crate::node::Node;
use crate::node::shutdown::ShutdownOptions;
use crate::persistence::snapshot;

pub use info::fields;
pub use load::load_read_only;
pub use load::start;
pub(crate) use outdated::note_unused;
pub use rewrite::tick;
use slotward_node_base::platform::clock;
use slotward_node_base::services::disk_health::Watched;
use slotward_node_base::services::held_replies::HeldReplies;
pub(crate) use tail::read_tail;
use writer::Writer;

/// Writers are held once the AOF lags this many bytes behind the replication log.
const LAG_BYTES_MAX: u64 = 64 << 20;
/// Under `everysec`, writers are held once an fsync takes this long, which bounds data loss.
const SYNC_MS_MAX: u64 = 2000;
/// Where no reply waits for the AOF, it is given up once it has lagged by [`LAG_BYTES_MAX`] for
/// this long, or with a write that has been pending for half of it.
const LAG_TIME_MAX: Millis = Millis(2000);
/// The error reply for writes while the disk hangs.
const HUNG: &str = "MISCONF Errors writing to the AOF file: the disk does not respond";
/// Release offset that holds no replies.
const RELEASE_ALL: u64 = u64::MAX;
/// The value of `unsynced_since` while no byte awaits an fsync. Real times are stored above it.
const ALL_SYNCED: u64 = 0;

/// The state of the AOF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Disabled.
    Off,
    /// Being written, but not valid until its base is complete.
    Starting,
    /// Enabled and complete.
    On,
}

/// A task that runs on the writer thread, between reads of the log.
type WriterTask = Box<dyn FnOnce(&mut Writer) + Send>;

/// Handle to the writer thread.
struct WriterHandle {
    tasks: Mutex<Vec<WriterTask>>,
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
    waker: std::task::Waker,
}

/// AOF state shared with the rest of the node.
pub struct Aof {
    phase: AtomicU8,
    /// Replies that depend on the log up to this offset may be sent.
    release_offset: AtomicU64,
    /// The offset written to the file.
    written_offset: AtomicU64,
    /// The fsynced offset.
    durable_offset: AtomicU64,
    /// The write time of the oldest unsynced byte, or [`ALL_SYNCED`].
    unsynced_since: AtomicU64,
    has_failed: AtomicBool,
    write_error: Mutex<&'static str>,
    /// Whether the writer is blocked on a hung disk. Unlike `has_failed`, a timer sets and clears it.
    is_hung: AtomicBool,
    /// The writer's reader of the log, and the time since which it has lagged too far.
    reader: Mutex<Option<(ReaderHandle, Option<Millis>)>>,
    outdated: Mutex<Option<outdated::OutdatedAof>>,
    held_replies: Arc<HeldReplies>,
    /// The total number of fsync waiters so far, and the total at which to wake the writer.
    arrivals: AtomicU64,
    wake_at_arrivals: AtomicU64,
    /// Notified after an fsync, or when the AOF is closed.
    synced: Notify,
    writer_handle: OnceLock<WriterHandle>,
    stats: info::AofStats,
    rewrites: Mutex<rewrite::Rewrites>,
    /// `DEBUG AOF-FLUSH-SLEEP`: microseconds before each write.
    pub flush_sleep_us: AtomicU64,
}

impl Aof {
    /// Creates a disabled AOF. Progress wakes the given held replies.
    pub(crate) fn new(held_replies: Arc<HeldReplies>) -> Aof {
        Aof {
            phase: AtomicU8::new(Phase::Off as u8),
            release_offset: AtomicU64::new(RELEASE_ALL),
            written_offset: AtomicU64::new(0),
            durable_offset: AtomicU64::new(0),
            unsynced_since: AtomicU64::new(ALL_SYNCED),
            has_failed: AtomicBool::new(false),
            write_error: Mutex::new(""),
            is_hung: AtomicBool::new(false),
            reader: Mutex::default(),
            outdated: Mutex::default(),
            held_replies,
            arrivals: AtomicU64::new(0),
            wake_at_arrivals: AtomicU64::new(0),
            synced: Notify::new(),
            writer_handle: OnceLock::new(),
            stats: info::AofStats::default(),
            rewrites: Mutex::default(),
            flush_sleep_us: AtomicU64::new(0),
        }
    }

    /// What the AOF is doing.
    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Off,
            1 => Phase::Starting,
            _ => Phase::On,
        }
    }

    /// Whether the AOF is disabled.
    pub fn is_off(&self) -> bool {
        self.phase() == Phase::Off
    }

    fn set_phase(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// The fsynced offset: `None` if the AOF is off, and 0 until the first base is complete.
    ///
    /// Without its base, a restart would not load the new increment, however much of it is on disk.
    pub(crate) fn durable_offset(&self) -> Option<ReplOffset> {
        match self.phase() {
            Phase::Off => None,
            Phase::Starting => Some(ReplOffset(0)),
            Phase::On => Some(ReplOffset(self.durable_offset.load(Ordering::Acquire))),
        }
    }

    /// Notified after each fsync, and when the AOF is closed.
    pub(crate) fn synced(&self) -> &Notify {
        &self.synced
    }

    /// The error reply for writes, if the disk has failed.
    #[inline]
    pub fn write_error(&self) -> Option<&'static str> {
        if self.is_hung.load(Ordering::Relaxed) {
            return Some(HUNG);
        }
        self.has_failed.load(Ordering::Relaxed).then(|| *self.write_error.lock())
    }

    /// Treats a hung disk like a failed one for as long as it hangs.
    pub(crate) fn set_hung(&self, is_hung: bool) {
        // `appendonly no` is how an operator goes on without the disk.
        let is_hung = is_hung && !self.is_off();
        if self.is_hung.load(Ordering::Relaxed) != is_hung {
            self.is_hung.store(is_hung, Ordering::SeqCst);
            self.held_replies.wake_all();
        }
    }

    /// Records a disk failure. Until [`Aof::recover`], writes are refused and no reply waits for
    /// the disk.
    fn fail(&self, node: &Node, error: &std::io::Error) {
        node.persistence.disk.aof.set_error(Some(error));
        *self.write_error.lock() = write_error_text(error);
        self.has_failed.store(true, Ordering::SeqCst);
        self.held_replies.wake_all();
    }

    fn recover(&self, node: &Node) {
        if self.has_failed.swap(false, Ordering::SeqCst) {
            node.persistence.disk.aof.set_error(None);
            tracing::warn!("AOF write error looks solved. The AOF is being written again.");
        }
    }

    /// Whether the log retains more than this for a writer that is at work.
    #[inline]
    pub(crate) fn lags_by(&self, log_end: ReplOffset, bytes: u64) -> bool {
        self.phase() != Phase::Off
            && log_end.0.saturating_sub(self.written_offset.load(Ordering::Relaxed)) > bytes
            && self.write_error().is_none()
            && self.reader.lock().as_ref().is_some_and(|(handle, _)| !handle.is_lost())
    }

    /// Bounds the log that is retained for a writer that cannot keep up, where holding replies does
    /// not: on a replica, and until the first base is complete. The AOF is rewritten later.
    fn limit_lag(&self, node: &Node) {
        let mut reader = self.reader.lock();
        let Some((handle, lagging_since)) = &mut *reader else { return };
        let written = self.written_offset.load(Ordering::Relaxed);
        let lag_bytes = node.replication.offset().0.saturating_sub(written);
        let has_backpressure = self.phase() == Phase::On && !node.replication.is_following();
        if has_backpressure || lag_bytes <= LAG_BYTES_MAX {
            *lagging_since = None;
            return;
        }
        let now = clock::boot_now();
        if now.since(*lagging_since.get_or_insert(now)) < LAG_TIME_MAX
            && node.persistence.disk.aof.blocked_for().0 < LAG_TIME_MAX.0 / 2
        {
            return;
        }
        handle.abandon();
        *reader = None;
        drop(reader);
        self.fail(node, &std::io::Error::other("the disk cannot keep up"));
        tracing::error!("the AOF is {lag_bytes} bytes behind: it is given up, and rewritten later");
    }

    /// Queues a task for the writer thread, starting the thread if needed.
    fn submit(&self, node: &Arc<Node>, task: impl FnOnce(&mut Writer) + Send + 'static) {
        let writer_handle = self.writer_handle.get_or_init(|| WriterHandle::start(node));
        writer_handle.tasks.lock().push(Box::new(task));
        writer_handle.waker.wake_by_ref();
    }

    /// Runs a task on the writer thread and awaits its result. Fails if the thread has exited.
    async fn call_writer<R: Send + 'static>(
        &self,
        node: &Arc<Node>,
        task: impl FnOnce(&mut Writer) -> R + Send + 'static,
    ) -> anyhow::Result<R> {
        let (sender, receiver) = oneshot::channel();
        self.submit(node, move |writer| {
            // The caller may have stopped waiting.
            let _ignored = sender.send(task(writer));
        });
        receiver.await.map_err(|_| anyhow::anyhow!("the AOF writer thread has exited"))
    }

    /// Whether fsyncs are suspended during a rewrite (`no-appendfsync-on-rewrite`).
    fn is_fsync_suspended(&self, settings: &Settings) -> bool {
        settings.no_appendfsync_on_rewrite && self.is_rewriting()
    }

    /// Holds the replies to writes while the disk cannot keep up. Called a few times a second.
    fn apply_backpressure(&self, node: &Node) {
        if self.phase() != Phase::On || self.has_failed.load(Ordering::Relaxed) {
            return;
        }
        let settings = node.live.load().settings.clone();
        let policy = SyncPolicy::from_setting(settings.appendfsync);
        if policy == SyncPolicy::Always {
            return;
        }
        let written_offset = self.written_offset.load(Ordering::Relaxed);
        let since = self.unsynced_since.load(Ordering::Relaxed);
        let waited_ms = clock::boot_now().since(Millis(since)).0;
        let is_stuck = policy == SyncPolicy::EverySecond
            && since != ALL_SYNCED
            && waited_ms > 1000 + SYNC_MS_MAX
            && !self.is_fsync_suspended(&settings);
        if is_stuck {
            if self.release_offset.load(Ordering::Relaxed) == RELEASE_ALL {
                tracing::warn!(
                    "Asynchronous AOF fsync is taking too long (disk is busy?). Writes wait for it."
                );
                self.stats.delayed_syncs.fetch_add(1, Ordering::Relaxed);
            }
            self.release_to(self.durable_offset.load(Ordering::Relaxed));
        } else if node.replication.offset().0.saturating_sub(written_offset) > LAG_BYTES_MAX {
            self.release_to(written_offset);
        } else {
            self.release_to(RELEASE_ALL);
        }
    }
}

impl WriterHandle {
    fn start(node: &Arc<Node>) -> WriterHandle {
        let (thread, waker) = writer::start(node);
        WriterHandle { tasks: Mutex::default(), thread: Mutex::new(thread), waker }
    }
}

/// Writes and fsyncs up to the current offset. Returns `false` if the AOF is incomplete or the disk
/// fails.
pub async fn flush(node: &Arc<Node>) -> bool {
    let at = node.replication.offset();
    node.persistence.aof.phase() == Phase::On
        && node
            .persistence
            .aof
            .call_writer(node, move |writer| writer.flush(at))
            .await
            .unwrap_or(false)
}

/// Waits until an AOF that was just turned off is complete. The wait is bounded, because a stalled
/// disk is one reason to turn it off.
pub async fn wait_until_closed(node: &Arc<Node>) {
    const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);
    // The writer runs its tasks in order.
    if tokio::time::timeout(TIMEOUT, node.persistence.aof.call_writer(node, |_| ())).await.is_err()
    {
        tracing::warn!("The AOF is off, but its last writes are still being flushed");
    }
}

/// The data's shard and epoch, if sentinels manage the node. Only then does the AOF track its
/// replication position.
fn managed_epoch(node: &Node) -> Option<(slotward_topology::ShardId, slotward_types::Epoch)> {
    node.replication.shard_epoch().filter(|_| node.role.load().is_managed())
}

/// The AOF directory.
pub(crate) fn directory(settings: &Settings) -> EncryptedDisk {
    let path = Path::new(&settings.dir).join(&settings.appenddirname);
    key_store().disk(Folder::new(path)).except_manifests()
}

fn names(settings: &Settings) -> FileNames {
    FileNames::new(&settings.appendfilename)
}

/// Removes temporary files left in the AOF directory by an earlier run.
///
/// # Errors
/// When the disk fails.
pub(crate) fn remove_temp_files(settings: &Settings) -> std::io::Result<()> {
    let directory = directory(settings);
    match snapshot::remove_temp_files(&directory, settings.port) {
        // No AOF has been created yet.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        removed => removed?,
    }
    let names = names(settings);
    let mut leftovers = directory.names()?.into_iter().filter(|name| names.is_temporary(name));
    leftovers.try_for_each(|name| directory.remove(&name))
}

/// Opens the AOF's manifest, creating the directory if needed.
fn open_journal(node: &Node, settings: &Settings) -> anyhow::Result<Journal> {
    let path = Path::new(&settings.dir).join(&settings.appenddirname);
    let is_new = !path.is_dir();
    std::fs::create_dir_all(&path).map_err(|error| {
        anyhow::anyhow!("Can't open or create append-only dir {}: {error}", settings.appenddirname)
    })?;
    if is_new {
        // If a crash lost the directory's name, it would lose the files in it too.
        slotward_system::sync_folder(Path::new(&settings.dir))?;
    }
    let disk = Watched { inner: directory(settings), user: Arc::clone(&node.persistence.disk.aof) };
    Ok(Journal::open(Arc::new(disk), names(settings))?)
}

/// Whether shutdown is allowed. It is refused while the data may exist only in memory.
pub fn may_shut_down(node: &Node, request: ShutdownOptions) -> bool {
    // While the AOF is starting, its files are missing or out of date. A replica can get the data
    // from its master again.
    if node.persistence.aof.phase() != Phase::Starting || node.replication.is_following() {
        return true;
    }
    if request.force {
        tracing::warn!("Writing initial AOF. Exit anyway.");
    } else {
        tracing::warn!("Writing initial AOF, can't exit.");
    }
    request.force
}

/// Flushes and closes the AOF, and joins the writer thread.
pub fn finish(node: &Arc<Node>) {
    let Some(writer_handle) = node.persistence.aof.writer_handle.get() else { return };
    let at = node.replication.offset();
    node.persistence.aof.submit(node, move |writer| writer.shut_down(at));
    if let Some(thread) = writer_handle.thread.lock().take()
        && thread.join().is_err()
    {
        tracing::error!("the AOF writer thread panicked");
    }
}

/// Applies changed settings. `was_enabled` is the previous value of `appendonly`.
pub(crate) fn on_settings(node: &Arc<Node>, was_enabled: bool) {
    let settings = node.live.load().settings.clone();
    let is_sync_always = SyncPolicy::from_setting(settings.appendfsync) == SyncPolicy::Always;
    if is_sync_always
        && node.persistence.aof.phase() == Phase::On
        && !node.persistence.aof.is_fsync_suspended(&settings)
    {
        // The new policy applies to every reply after this change.
        node.persistence.aof.release_to(node.persistence.aof.durable_offset.load(Ordering::SeqCst));
    }
    match (settings.appendonly, node.persistence.aof.phase()) {
        // At startup, the AOF is off until it is loaded. A rewrite would replace it with the part
        // that is in memory so far.
        (true, Phase::Off) if was_enabled && node.persistence.loading.is_active() => {}
        (true, Phase::Off) => rewrite::enable(node),
        (false, Phase::Starting | Phase::On) => rewrite::disable(node),
        // The fsync policy or the retention of old files may have changed.
        _ if node.persistence.aof.writer_handle.get().is_some() => {
            rewrite::remove_obsolete_files(node)
        }
        _ => {}
    }
}

/// The error reply for refused writes. Interned and leaked, since there are few distinct disk
/// errors.
fn write_error_text(error: &std::io::Error) -> &'static str {
    static INTERNED: Mutex<Vec<&'static str>> = Mutex::new(Vec::new());
    let text = format!("MISCONF Errors writing to the AOF file: {}", os_error_text(error));
    let mut interned = INTERNED.lock();
    match interned.iter().find(|other| **other == text) {
        Some(interned) => interned,
        None => {
            let text: &'static str = text.leak();
            interned.push(text);
            text
        }
    }
}

/// The OS error message without the error number.
fn os_error_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}
