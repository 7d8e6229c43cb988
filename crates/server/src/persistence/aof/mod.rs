//! The append-only log on disk: a reader of the replication log, on a thread of its own.
//!
//! The thread ([`writer`]) copies what is new in the log to a file and syncs it as `appendfsync` says.
//! Nobody else waits for the disk. Where a reply may only leave once its effect is on disk, the
//! connection waits ([`release`]); one sync serves all that wait. [`rewrite`] replaces the log by a
//! snapshot and what followed it, [`load`] reads it at the start.
//!
//! **Invariants:** under `always`, no reply leaves that tells of what is not on disk; what failed on disk
//! is not relied on afterwards: writes are refused until the log is whole again.

mod commands;
mod commands_base;
mod group_commit;
mod info;
mod load;
mod position;
mod release;
mod rewrite;
mod tail;
mod writer;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_persistence::Disk;
use slotward_persistence::aof::{FileNames, Journal, SyncPolicy};
use slotward_system::Folder;
use slotward_types::{Millis, ReplOffset};
use tokio::sync::{Notify, oneshot};

use crate::node::Node;
use crate::node::shutdown::Wish;
use crate::persistence::snapshot;
use crate::platform::clock;
use crate::services::gates::Gates;

pub(crate) use commands::{bgrewriteaof, debug_flush_sleep, debug_load};
pub(crate) use info::fields;
pub(crate) use load::load_read_only;
pub(crate) use load::start;
pub(crate) use rewrite::tick;
pub(crate) use tail::read_tail;
use writer::Writer;

/// Replies wait once the file is this far behind the log in memory.
const LAG_BYTES_MAX: u64 = 64 << 20;
/// Under `everysec`, replies wait once a sync has taken this long: more than that is never lost.
const SYNC_MS_MAX: u64 = 2000;
/// All replies may leave.
const ALL: u64 = u64::MAX;

/// How far the log on disk is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// There is none.
    Off,
    /// It is written, but counts only once its base is complete.
    Starting,
    /// It is there.
    On,
}

/// What is done on the writer's thread, between two looks at the log.
type Order = Box<dyn FnOnce(&mut Writer) + Send>;

/// The thread that writes.
struct Desk {
    orders: Mutex<Vec<Order>>,
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
    waker: std::task::Waker,
}

/// The log on disk, as the rest of the node sees it.
pub(crate) struct Aof {
    phase: AtomicU8,
    /// Replies may leave that tell of the log up to here.
    released: AtomicU64,
    /// What is in the file.
    written: AtomicU64,
    /// What is on disk for certain.
    durable: AtomicU64,
    /// When the oldest byte was written that is not on disk; 0 if there is none.
    unsynced_since: AtomicU64,
    has_failed: AtomicBool,
    refusal: Mutex<&'static str>,
    gates: Arc<Gates>,
    /// Connections that have begun to wait for the disk, ever, and at how many the writer is woken.
    arrivals: AtomicU64,
    called_at: AtomicU64,
    /// Notified when more is on disk, or the log ends.
    synced: Notify,
    desk: OnceLock<Desk>,
    numbers: info::Numbers,
    rewrites: Mutex<rewrite::Rewrites>,
    /// `DEBUG AOF-FLUSH-SLEEP`: microseconds before each write.
    flush_sleep_us: AtomicU64,
}

impl Aof {
    /// No log yet. Who waits for it is told at these gates.
    pub(crate) fn new(gates: Arc<Gates>) -> Aof {
        Aof {
            phase: AtomicU8::new(Phase::Off as u8),
            released: AtomicU64::new(ALL),
            written: AtomicU64::new(0),
            durable: AtomicU64::new(0),
            unsynced_since: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
            refusal: Mutex::new(""),
            gates,
            arrivals: AtomicU64::new(0),
            called_at: AtomicU64::new(0),
            synced: Notify::new(),
            desk: OnceLock::new(),
            numbers: info::Numbers::default(),
            rewrites: Mutex::default(),
            flush_sleep_us: AtomicU64::new(0),
        }
    }

    /// How far it is.
    pub(crate) fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Off,
            1 => Phase::Starting,
            _ => Phase::On,
        }
    }

    /// Whether there is none, and none is begun.
    pub(crate) fn is_off(&self) -> bool {
        self.phase() == Phase::Off
    }

    fn set_phase(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// What is on disk, if anything is kept there; nothing while the first base is not complete.
    pub(crate) fn durable(&self) -> Option<ReplOffset> {
        match self.phase() {
            Phase::Off => None,
            Phase::Starting => Some(ReplOffset(0)),
            Phase::On => Some(ReplOffset(self.durable.load(Ordering::Acquire))),
        }
    }

    /// Waits until the log has been synced once more, or has ended.
    pub(crate) fn synced(&self) -> &Notify {
        &self.synced
    }

    /// Why changes are refused, if the disk does not take them.
    #[inline]
    pub(crate) fn refusal(&self) -> Option<&'static str> {
        self.has_failed.load(Ordering::Relaxed).then(|| *self.refusal.lock())
    }

    /// The disk failed: until [`Aof::recover`], changes are refused and nobody waits for it.
    fn fail(&self, error: &std::io::Error) {
        *self.refusal.lock() = refusal_text(error);
        self.has_failed.store(true, Ordering::SeqCst);
        self.gates.open();
    }

    fn recover(&self) {
        if self.has_failed.swap(false, Ordering::SeqCst) {
            tracing::warn!("AOF write error looks solved. The AOF is being written again.");
        }
    }

    /// Has something done on the writer's thread, which is started if need be.
    fn order(&self, node: &Arc<Node>, order: impl FnOnce(&mut Writer) + Send + 'static) {
        let desk = self.desk.get_or_init(|| Desk::start(node));
        desk.orders.lock().push(Box::new(order));
        desk.waker.wake_by_ref();
    }

    /// The same, and waits for the outcome; none if the thread has ended.
    async fn ask<R: Send + 'static>(
        &self,
        node: &Arc<Node>,
        question: impl FnOnce(&mut Writer) -> R + Send + 'static,
    ) -> anyhow::Result<R> {
        let (sender, receiver) = oneshot::channel();
        self.order(node, move |writer| {
            // Who asked may have stopped waiting.
            let _unwanted = sender.send(question(writer));
        });
        receiver.await.map_err(|_| anyhow::anyhow!("the thread that writes the AOF has ended"))
    }

    /// Whether syncs wait for a rewrite, which has the disk to itself.
    fn is_held_off(&self, settings: &Settings) -> bool {
        settings.no_appendfsync_on_rewrite && self.is_rewriting()
    }

    /// Looks, a few times a second, whether the disk keeps up: if not, replies wait for it.
    fn watch(&self, node: &Node) {
        if self.phase() != Phase::On || self.has_failed.load(Ordering::Relaxed) {
            return;
        }
        let settings = node.live.load().settings.clone();
        let policy = SyncPolicy::from_word(settings.appendfsync);
        if policy == SyncPolicy::Always {
            return;
        }
        let written = self.written.load(Ordering::Relaxed);
        let since = self.unsynced_since.load(Ordering::Relaxed);
        let waited = clock::boot_now().since(Millis(since)).0;
        let is_stuck = policy == SyncPolicy::EverySecond
            && since > 0
            && waited > 1000 + SYNC_MS_MAX
            && !self.is_held_off(&settings);
        if is_stuck {
            if self.released.load(Ordering::Relaxed) == ALL {
                tracing::warn!(
                    "Asynchronous AOF fsync is taking too long (disk is busy?). Writes wait for it."
                );
                self.numbers.delayed_syncs.fetch_add(1, Ordering::Relaxed);
            }
            self.release_to(self.durable.load(Ordering::Relaxed));
        } else if node.replication.offset().0.saturating_sub(written) > LAG_BYTES_MAX {
            self.release_to(written);
        } else {
            self.release_to(ALL);
        }
    }
}

impl Desk {
    fn start(node: &Arc<Node>) -> Desk {
        let (thread, waker) = writer::start(node);
        Desk { orders: Mutex::default(), thread: Mutex::new(thread), waker }
    }
}

/// Puts the log on disk up to its present end. False if there is no complete log, or the disk fails.
pub(crate) async fn flush(node: &Arc<Node>) -> bool {
    let at = node.replication.offset();
    node.aof.phase() == Phase::On
        && node.aof.ask(node, move |writer| writer.flush(at)).await.unwrap_or(false)
}

/// The shard and epoch of the data, while sentinels manage the node. Only then the files say where they stand.
fn managed_history(node: &Node) -> Option<(slotward_topology::ShardId, slotward_types::Epoch)> {
    node.replication.history().filter(|_| node.role.load().is_managed())
}

/// Where the files are.
pub(crate) fn folder(settings: &Settings) -> Folder {
    Folder::new(Path::new(&settings.dir).join(&settings.appenddirname))
}

fn names(settings: &Settings) -> FileNames {
    FileNames::new(&settings.appendfilename)
}

/// Removes what an earlier run has begun to write into the folder of the log.
///
/// # Errors
/// When the disk fails.
pub(crate) fn remove_remains(settings: &Settings) -> std::io::Result<()> {
    let folder = folder(settings);
    match snapshot::remove_remains(&folder, settings.port) {
        // The first log is still to be begun.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        removed => removed?,
    }
    let names = names(settings);
    let mut remains = folder.names()?.into_iter().filter(|name| names.is_temporary(name));
    remains.try_for_each(|name| folder.remove(&name))
}

/// The log as its manifest tells it. The folder is made if it is missing.
fn open_journal(settings: &Settings) -> anyhow::Result<Journal> {
    let path = Path::new(&settings.dir).join(&settings.appenddirname);
    std::fs::create_dir_all(&path).map_err(|error| {
        anyhow::anyhow!("Can't open or create append-only dir {}: {error}", settings.appenddirname)
    })?;
    Ok(Journal::open(Arc::new(folder(settings)), names(settings))?)
}

/// Whether the process may end: not while the data set may be nowhere but in memory.
pub(crate) fn may_end(node: &Node, wish: Wish) -> bool {
    if node.aof.phase() != Phase::Starting || node.replication.is_following() {
        return true;
    }
    if wish.force {
        tracing::warn!("Writing initial AOF. Exit anyway.");
    } else {
        tracing::warn!("Writing initial AOF, can't exit.");
    }
    wish.force
}

/// Ends the log in order: everything is on disk when this returns.
pub(crate) fn finish(node: &Arc<Node>) {
    let Some(desk) = node.aof.desk.get() else { return };
    let at = node.replication.offset();
    node.aof.order(node, move |writer| writer.end(at));
    if let Some(thread) = desk.thread.lock().take()
        && thread.join().is_err()
    {
        tracing::error!("the thread that writes the AOF panicked");
    }
}

/// Takes changed settings over.
pub(crate) fn on_settings(node: &Arc<Node>) {
    let settings = node.live.load().settings.clone();
    let always = SyncPolicy::from_word(settings.appendfsync) == SyncPolicy::Always;
    if always && node.aof.phase() == Phase::On && !node.aof.is_held_off(&settings) {
        // For whatever is answered after this change.
        node.aof.release_to(node.aof.durable.load(Ordering::SeqCst));
    }
    match (settings.appendonly, node.aof.phase()) {
        (true, Phase::Off) => rewrite::begin_log(node),
        (false, Phase::Starting | Phase::On) => rewrite::end_log(node),
        // How often it is synced may have changed, or whether old files are kept.
        _ if node.aof.desk.get().is_some() => rewrite::collect(node),
        _ => {}
    }
}

/// What writes are refused with. Kept for ever; there are only so many errors of a disk.
fn refusal_text(error: &std::io::Error) -> &'static str {
    static KNOWN: Mutex<Vec<&'static str>> = Mutex::new(Vec::new());
    let text = format!("MISCONF Errors writing to the AOF file: {}", system_text(error));
    let mut known = KNOWN.lock();
    match known.iter().find(|other| **other == text) {
        Some(known) => known,
        None => {
            let text: &'static str = text.leak();
            known.push(text);
            text
        }
    }
}

/// The error as the system words it, without its number.
fn system_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}
