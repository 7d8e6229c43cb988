//! Loads persisted data at startup. Clients get `LOADING` errors in the meantime.

use std::fs;
use std::future::Future;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use arc_swap::ArcSwap;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_persistence::{Disk, FileSource};
use slotward_system::Folder;
use slotward_types::Slot;
use tokio::sync::oneshot;

use crate::execution::script::{self, Functions};
use crate::node::Node;
use crate::persistence::aof;
use crate::persistence::load::{self, About, Counts, Due, LoadError};
use crate::platform::clock;
use crate::{persistence::saves, persistence::snapshot};

/// Interval between progress log lines.
const REPORT: Duration = Duration::from_secs(2);

/// The current or most recent load.
#[derive(Debug, Default)]
pub(crate) struct Loading {
    active: AtomicBool,
    now: ArcSwap<CurrentLoad>,
}

/// The state of one load.
#[derive(Debug, Default)]
pub(crate) struct CurrentLoad {
    /// The start time, in Unix milliseconds.
    pub(crate) begun_ms: i64,
    /// Total bytes to read.
    pub(crate) bytes_total: u64,
    /// Progress counters.
    pub(crate) counts: Counts,
}

impl CurrentLoad {
    /// The fraction read, from 0 to 1.
    pub(crate) fn share(&self) -> f64 {
        let bytes = self.counts.bytes.load(Ordering::Relaxed);
        (bytes as f64 / self.bytes_total.max(1) as f64).min(1.0)
    }

    /// Estimated seconds remaining at the average rate so far.
    pub(crate) fn seconds_left(&self) -> u64 {
        let elapsed = (clock::unix_now().0 - self.begun_ms).max(0) as f64 / 1000.0;
        let share = self.share();
        if share == 0.0 { 0 } else { (elapsed * (1.0 - share) / share) as u64 }
    }

    /// Awaits one step of the load, logging progress periodically.
    pub(crate) async fn reported<F: Future>(&self, part: F) -> F::Output {
        let mut part = std::pin::pin!(part);
        let mut ticks = tokio::time::interval(REPORT);
        ticks.tick().await;
        loop {
            tokio::select! {
                outcome = &mut part => return outcome,
                _ = ticks.tick() => tracing::info!(
                    keys = self.counts.keys.load(Ordering::Relaxed),
                    "loading: {:.0} %, about {} s left", self.share() * 100.0, self.seconds_left()
                ),
            }
        }
    }
}

impl Loading {
    /// Whether a load is in progress.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.active.load(Ordering::Relaxed)
    }

    /// The current or most recent load.
    pub(crate) fn now(&self) -> Arc<CurrentLoad> {
        self.now.load_full()
    }

    /// Starts a load. Clients get `LOADING` until [`Loading::end`].
    pub(crate) fn begin(&self, bytes_total: u64) -> Arc<CurrentLoad> {
        let begun_ms = clock::unix_now().0;
        let now = Arc::new(CurrentLoad { begun_ms, bytes_total, counts: Counts::default() });
        self.now.store(now.clone());
        self.active.store(true, Ordering::Release);
        now
    }

    /// Clients are served from now on.
    pub(crate) fn end(&self) {
        self.active.store(false, Ordering::Release);
    }
}

/// A file that was loaded.
pub(crate) struct Loaded {
    /// The RDB's metadata.
    pub(crate) about: About,
    /// The file, positioned where reading stopped.
    pub(crate) file: Box<dyn FileSource>,
    /// Bytes already read past the end of the RDB.
    pub(crate) rest: Vec<u8>,
}

/// Loads the RDB at the start of a file, using all cores. `current` comes from [`Loading::begin`].
pub(crate) async fn load_rdb(
    node: &Arc<Node>,
    file: Box<dyn FileSource>,
    due: Due,
    now: &Arc<CurrentLoad>,
) -> Result<Loaded, LoadError> {
    let (sender, receiver) = oneshot::channel();
    let (loading, counting) = (node.clone(), now.clone());
    let spawned = std::thread::Builder::new().name("load".into()).spawn(move || {
        let live = loading.live.load_full();
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let into = (loading.keyspace, &*live);
        let outcome = load::load(file, into, (due, threads), &counting.counts);
        // The receiver is gone if the process is shutting down.
        let _unwanted = sender.send(outcome);
    });
    spawned.map_err(|_| LoadError::Gone)?;
    let outcome = now.reported(receiver).await;
    let (about, file, rest) = outcome.map_err(|_| LoadError::Gone)??;
    keep_functions(node, about.functions.clone(), about.scripts.clone()).await?;
    let search = node.search.take_loaded(&about.search);
    search.map_err(|error| LoadError::Search(error.to_string()))?;
    Ok(Loaded { about, file, rest })
}

/// Replaces the function libraries with the loaded ones, and caches the loaded scripts.
async fn keep_functions(
    node: &Arc<Node>,
    texts: Vec<Vec<u8>>,
    scripts: Vec<Vec<u8>>,
) -> Result<(), LoadError> {
    let (sender, receiver) = oneshot::channel();
    node.spawn_on_applier(move |worker| async move {
        script::keep_texts(&worker, &scripts);
        let functions = Functions::of_data_set(&worker, &texts).map_err(LoadError::Function);
        let kept = functions.map(|them| worker.node.scripts.take_loaded(Arc::new(them)));
        // The receiver is gone if the process is shutting down.
        let _unwanted = sender.send(kept);
    });
    receiver.await.map_err(|_| LoadError::Gone)?
}

/// Loads the AOF or snapshot of the previous run, if any.
///
/// # Errors
/// If a file cannot be read. The node must not start: its next snapshot would overwrite data that
/// may be repairable.
pub(crate) async fn load_kept(node: &Arc<Node>) -> anyhow::Result<()> {
    remove_remains(node);
    if node.live.load().settings.appendonly {
        return aof::start(node).await;
    }
    load_snapshot(node).await
}

/// Removes temporary files left by crashes. Each can be as large as the data set.
fn remove_remains(node: &Node) {
    let settings = node.live.load().settings.clone();
    let snapshots = saves::file_of(&settings)
        .and_then(|(folder, _)| snapshot::remove_remains(&folder, settings.port));
    let log = if settings.appendonly { aof::remove_remains(&settings) } else { Ok(()) };
    // The config and ACL files are also written through temporary files.
    let others = [&node.config_file, &settings.aclfile];
    let others = others.into_iter().filter(|file| !file.is_empty());
    let others = others.map(|file| slotward_system::remove_remains(Path::new(file)));
    for error in [snapshots, log].into_iter().chain(others).filter_map(Result::err) {
        tracing::warn!("cannot remove leftover temporary files: {error}");
    }
}

/// Loads the snapshot file, if there is one.
///
/// # Errors
/// When it cannot be read.
pub(crate) async fn load_snapshot(node: &Arc<Node>) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    let fatal = |error: &dyn std::fmt::Display| {
        anyhow::anyhow!("Fatal error loading the DB {}: {error}. Exiting.", settings.dbfilename)
    };
    let (disk, name) = saves::file_of(&settings).map_err(|error| fatal(&error))?;
    let file = match disk.open(&name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(|error| fatal(&error))?,
    };
    let now = node.loading.begin(file.len().map_err(|error| fatal(&error))?);
    // A master deletes expired keys; a replica waits for its master to do so.
    let managed = node.role.load().is_managed();
    let due = if managed || settings.replicaof.is_some() { Due::Keep } else { Due::Drop };
    let loaded = load_rdb(node, file, due, &now).await.map_err(|error| {
        let advice = error.advice();
        anyhow::anyhow!("{}{advice}", fatal(&error))
    })?;
    if now.counts.has_skipped_modules() {
        keep_original(Path::new(&settings.dir), &settings.dbfilename)?;
    }
    if let Some(stream) = loaded.about.stream {
        let is_master = due == Due::Drop;
        node.replication.came_back(stream, is_master);
        node.replication.set_history(snapshot::history_of(&loaded.about.more));
        if is_master {
            // Replicas that partially resync still hold these keys, so propagate their expiry.
            now.counts.expired.fetch_add(remove_due(node), Ordering::Relaxed);
        }
    }
    let seconds = (clock::unix_now().0 - now.begun_ms) as f64 / 1000.0;
    tracing::info!(
        "Done loading RDB, keys loaded: {}, keys expired: {}.",
        now.counts.keys.load(Ordering::Relaxed),
        now.counts.expired.load(Ordering::Relaxed)
    );
    tracing::info!("DB loaded from disk: {seconds:.3} seconds");
    node.saves.on_kept(node.stats.changes());
    Ok(())
}

/// Keeps a backup of a file whose module data was skipped, since the next save would lose that
/// data.
///
/// # Errors
/// When that fails. The node must not start then.
pub(crate) fn keep_original(folder: &Path, name: &str) -> anyhow::Result<()> {
    let path = folder.join(name);
    let keep = || {
        let changed = fs::metadata(&path)?.modified()?.duration_since(UNIX_EPOCH);
        // The same file gets the same name at each start.
        let kept = format!("{name}.with-modules-{}", changed.map_or(0, |since| since.as_secs()));
        let other = folder.join(&kept);
        if !other.exists() && fs::hard_link(&path, &other).is_err() {
            // Not every file system has links.
            fs::copy(&path, &other)?;
            fs::File::open(&other)?.sync_all()?;
        }
        Folder::new(folder).sync_names()?;
        Ok::<String, io::Error>(kept)
    };
    let kept = keep().with_context(|| {
        format!("{name} holds data of modules, and cannot be kept under another name")
    })?;
    tracing::warn!("{name} holds data of modules: it is kept as {kept}");
    Ok(())
}

/// Keys examined between propagations of expired keys.
const KEYS_AT_ONCE: usize = 4096;

/// Deletes expired keys and returns their count. Runs before clients are served.
fn remove_due(node: &Node) -> u64 {
    let (live, now) = (node.live.load(), clock::unix_now());
    let mut removed = 0;
    while let Some(slot) = node.keyspace.next_due_slot(now, 0..Slot::COUNT) {
        let mut locked = Locked::from(node.keyspace.lock_blocking(slot));
        let (policy, limits) = (ExpiryPolicy::Delete, &live.data.limits);
        let mut db = Db::new(node.keyspace, &mut locked, DbIndex(0), now, policy, limits);
        while node.keyspace.is_due(slot, now) {
            db.expire_due(slot, KEYS_AT_ONCE);
            removed += node.propagate_expired(&mut db) as u64;
        }
    }
    removed
}
