//! The AOF: a reader of the replication log that runs on a dedicated thread.
//!
//! The [`writer`] thread appends new log bytes to a file and fsyncs according to `appendfsync`. No
//! other thread blocks on the disk. Replies that require durability are held by the engine, and one
//! fsync releases them all. [`rewrite`] compacts the AOF into a snapshot plus later writes;
//! [`load`] reads it at startup.
//!
//! **Invariants:** under `always`, no reply exposes data that is not durable; after a disk error,
//! writes are refused until the AOF is intact again.

mod commands_base;
mod group_commit;
mod info;
pub mod load;
pub mod outdated;
mod pending;
mod position;
pub mod rewrite;
pub(crate) mod state;
mod tail;
mod writer;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_encryption::{EncryptedDisk, key_store};
use slotward_engine::node::Node;
use slotward_engine::state::aof::{ALL_SYNCED, LAG_BYTES_MAX, Phase, RELEASE_ALL};
use slotward_engine::state::disk_health::Watched;
use slotward_engine::state::shutdown::ShutdownOptions;
use slotward_persistence::Disk;
use slotward_persistence::aof::{FileNames, Journal, SyncPolicy};
use slotward_runtime::clock;
use slotward_system::Directory;
use slotward_types::Millis;
use tokio::sync::oneshot;

use crate::aof::state::{AofState, WriterHandle};
use crate::snapshot;
use writer::Writer;

pub use info::fields;
pub use load::load_read_only;
pub use load::start;
pub(crate) use outdated::{note_snapshot, note_unused};
pub use rewrite::tick;
pub use tail::read_tail;

/// Under `everysec`, writers are held once an fsync takes this long, which bounds data loss.
const SYNC_MS_MAX: u64 = 2000;
/// Where no reply waits for the AOF, it is given up once it has lagged by [`LAG_BYTES_MAX`] for
/// this long, or with a write that has been pending for half of it.
const LAG_TIME_MAX: Millis = Millis(2000);

/// Records a disk failure. Until [`recover`], writes are refused and no reply waits for
/// the disk.
fn fail(node: &Node, error: &std::io::Error) {
    let aof = &node.persistence.aof;
    node.persistence.disk.aof.set_error(Some(error));
    *aof.write_error.lock() = write_error_text(error);
    aof.has_failed.store(true, Ordering::SeqCst);
    aof.held_replies.wake_all();
}

fn recover(node: &Node) {
    let aof = &node.persistence.aof;
    if aof.has_failed.swap(false, Ordering::SeqCst) {
        node.persistence.disk.aof.set_error(None);
        tracing::warn!("AOF write error looks solved. The AOF is being written again.");
    }
}

/// Bounds the log that is retained for a writer that cannot keep up, where holding replies does
/// not: on a replica, and until the first base is complete. The AOF is rewritten later.
fn limit_lag(node: &Node) {
    let aof = &node.persistence.aof;
    let mut reader = aof.reader.lock();
    let Some((handle, lagging_since)) = &mut *reader else { return };
    let written = aof.written_offset.load(Ordering::Relaxed);
    let lag_bytes = node.replication.offset().0.saturating_sub(written);
    let has_backpressure = aof.phase() == Phase::On && !node.replication.is_following();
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
    fail(node, &std::io::Error::other("the disk cannot keep up"));
    tracing::error!("the AOF is {lag_bytes} bytes behind: it is given up, and rewritten later");
}

/// Queues a task for the writer thread, starting the thread if needed.
fn submit(node: &Arc<Node>, task: impl FnOnce(&mut Writer) + Send + 'static) {
    let writer_handle = AofState::of(node).writer_handle.get_or_init(|| WriterHandle::start(node));
    writer_handle.tasks.lock().push(Box::new(move |writer| {
        task(writer.downcast_mut().expect("the thread passes its `Writer`"));
    }));
    writer_handle.waker.wake_by_ref();
}

/// Runs a task on the writer thread and awaits its result. Fails if the thread has exited.
async fn call_writer<R: Send + 'static>(
    node: &Arc<Node>,
    task: impl FnOnce(&mut Writer) -> R + Send + 'static,
) -> anyhow::Result<R> {
    let (sender, receiver) = oneshot::channel();
    submit(node, move |writer| {
        // The caller may have stopped waiting.
        let _ignored = sender.send(task(writer));
    });
    receiver.await.map_err(|_| anyhow::anyhow!("the AOF writer thread has exited"))
}

/// Whether fsyncs are suspended during a rewrite (`no-appendfsync-on-rewrite`).
fn is_fsync_suspended(node: &Node, settings: &Settings) -> bool {
    settings.no_appendfsync_on_rewrite && AofState::of(node).is_rewriting()
}

/// Holds the replies to writes while the disk cannot keep up. Called a few times a second.
fn apply_backpressure(node: &Node) {
    let aof = &node.persistence.aof;
    if aof.phase() != Phase::On || aof.has_failed.load(Ordering::Relaxed) {
        return;
    }
    let settings = node.live.load().settings.clone();
    let policy = SyncPolicy::from_setting(settings.appendfsync);
    if policy == SyncPolicy::Always {
        return;
    }
    let written_offset = aof.written_offset.load(Ordering::Relaxed);
    let since = aof.unsynced_since.load(Ordering::Relaxed);
    let waited_ms = clock::boot_now().since(Millis(since)).0;
    let is_stuck = policy == SyncPolicy::EverySecond
        && since != ALL_SYNCED
        && waited_ms > 1000 + SYNC_MS_MAX
        && !is_fsync_suspended(node, &settings);
    if is_stuck {
        if aof.release_offset.load(Ordering::Relaxed) == RELEASE_ALL {
            tracing::warn!(
                "Asynchronous AOF fsync is taking too long (disk is busy?). Writes wait for it."
            );
            AofState::of(node).stats.delayed_syncs.fetch_add(1, Ordering::Relaxed);
        }
        aof.release_to(aof.durable_offset.load(Ordering::Relaxed));
    } else if node.replication.offset().0.saturating_sub(written_offset) > LAG_BYTES_MAX {
        aof.release_to(written_offset);
    } else {
        aof.release_to(RELEASE_ALL);
    }
}

impl WriterHandle {
    fn start(node: &Arc<Node>) -> WriterHandle {
        let (thread, waker) = writer::start(node);
        node.persistence.aof.writer_waker.get_or_init(|| waker.clone());
        WriterHandle { tasks: Mutex::default(), thread: Mutex::new(thread), waker }
    }
}

/// Writes and fsyncs up to the current offset. Returns `false` if the AOF is incomplete or the disk
/// fails.
pub async fn flush(node: &Arc<Node>) -> bool {
    let at = node.replication.offset();
    node.persistence.aof.phase() == Phase::On
        && call_writer(node, move |writer| writer.flush(at)).await.unwrap_or(false)
}

/// Waits until an AOF that was just turned off is complete. The wait is bounded, because a stalled
/// disk is one reason to turn it off.
pub async fn wait_until_closed(node: &Arc<Node>) {
    const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);
    // The writer runs its tasks in order.
    if tokio::time::timeout(TIMEOUT, call_writer(node, |_| ())).await.is_err() {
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
    key_store().disk(Directory::for_logs(path)).except_manifests()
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
        slotward_system::sync_directory(Path::new(&settings.dir))?;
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
    let Some(writer_handle) = AofState::of(node).writer_handle.get() else { return };
    let at = node.replication.offset();
    submit(node, move |writer| writer.shut_down(at));
    if let Some(thread) = writer_handle.thread.lock().take()
        && thread.join().is_err()
    {
        tracing::error!("the AOF writer thread panicked");
    }
}

/// Applies changed settings. `was_enabled` is the previous value of `appendonly`.
pub fn on_settings(node: &Arc<Node>, was_enabled: bool) {
    let settings = node.live.load().settings.clone();
    let is_sync_always = SyncPolicy::from_setting(settings.appendfsync) == SyncPolicy::Always;
    if is_sync_always
        && node.persistence.aof.phase() == Phase::On
        && !is_fsync_suspended(node, &settings)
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
        _ if AofState::of(node).writer_handle.get().is_some() => {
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
