//! Loads persisted data at startup. Clients get `LOADING` errors in the meantime.

use std::fs;
use std::io::{self, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use anyhow::Context;
use slotward_encryption::key_store;
use slotward_engine::node::Node;
use slotward_engine::state::loading::CurrentLoad;
use slotward_engine::state::regions::POSITIONS_AUX;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_persistence::{Disk, FileSource};
use slotward_runtime::clock;
use slotward_runtime::threads::allow_preemption;
use slotward_system::Directory;
use slotward_types::Slot;
use tokio::sync::oneshot;

use crate::load::{self, ExpiredKeyPolicy, LoadError, RdbMetadata};
use crate::parts::LoadedParts;
use crate::{aof, rollback, saves, snapshot};

/// What `rdbchecksum no` writes in place of the checksum at the end of an RDB.
const NO_CHECKSUM: [u8; 8] = [0; 8];

/// The result of loading an RDB file.
pub(crate) struct LoadedRdb {
    /// The RDB's metadata.
    pub(crate) metadata: RdbMetadata,
    /// The file, positioned where reading stopped.
    pub(crate) file: Box<dyn FileSource>,
    /// Bytes already read past the end of the RDB.
    pub(crate) trailing_bytes: Vec<u8>,
    /// Whether the state beside the keys refers to those that have expired.
    needs_expired_keys: bool,
}

/// Loads the RDB at the start of a file, using all cores. `current` comes from `Loading::begin`.
pub(crate) async fn load_rdb(
    node: &Arc<Node>,
    file: Box<dyn FileSource>,
    expired_policy: ExpiredKeyPolicy,
    current: &Arc<CurrentLoad>,
) -> Result<LoadedRdb, LoadError> {
    let (sender, receiver) = oneshot::channel();
    let thread_node = node.clone();
    let thread_load = current.clone();
    let spawned = std::thread::Builder::new().name("load".into()).spawn(move || {
        allow_preemption();
        let live = thread_node.live.load_full();
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let keyspace = thread_node.keyspace;
        let outcome =
            load::load(file, keyspace, &live, expired_policy, threads, &thread_load.progress);
        // The receiver is gone if the process is shutting down.
        let _ignored = sender.send(outcome);
    });
    spawned.map_err(|_| LoadError::ThreadExited)?;
    let outcome = current.with_progress_log(receiver).await;
    let (mut metadata, file, rest) = outcome.map_err(|_| LoadError::ThreadExited)??;
    node.load_positions(metadata.aux.get(POSITIONS_AUX));
    let needs_expired_keys = metadata.parts.need_expired_keys();
    install_parts(node, std::mem::take(&mut metadata.parts)).await?;
    Ok(LoadedRdb { metadata, file, trailing_bytes: rest, needs_expired_keys })
}

/// Runs on the applier, because functions are compiled in a worker's interpreter.
async fn install_parts(node: &Arc<Node>, parts: LoadedParts) -> Result<(), LoadError> {
    let (sender, receiver) = oneshot::channel();
    node.spawn_on_applier(move |worker| async move {
        let result = parts.prepare(&worker).and_then(|parts| parts.install(&worker.node));
        // The receiver is gone if the process is shutting down.
        let _ignored = sender.send(result);
    });
    receiver.await.map_err(|_| LoadError::ThreadExited)?
}

/// Loads the AOF or snapshot of the previous run, if any.
///
/// # Errors
/// If a file cannot be read. The node must not start: its next snapshot would overwrite data that
/// may be repairable.
pub async fn load_persisted(node: &Arc<Node>) -> anyhow::Result<()> {
    remove_temp_files(node);
    if node.live.load().settings.appendonly {
        return aof::start(node).await;
    }
    load_snapshot(node).await?;
    aof::note_unused(node);
    Ok(())
}

/// Removes temporary files left by crashes. Each can be as large as the data set.
fn remove_temp_files(node: &Node) {
    let settings = node.live.load().settings.clone();
    let snapshots = saves::rdb_location(&settings)
        .and_then(|(directory, _)| snapshot::remove_temp_files(&directory, settings.port));
    let log = if settings.appendonly { aof::remove_temp_files(&settings) } else { Ok(()) };
    let rollbacks = rollback::remove_temp_files(&settings);
    // The config and ACL files are also written through temporary files.
    let config_files = [&node.config.file, &settings.aclfile];
    let config_files = config_files.into_iter().filter(|file| !file.is_empty());
    let config_files = config_files.map(|file| slotward_system::remove_temp_file(Path::new(file)));
    for error in [snapshots, log, rollbacks].into_iter().chain(config_files).filter_map(Result::err)
    {
        tracing::warn!("cannot remove leftover temporary files: {error}");
    }
}

/// Loads the snapshot file, if there is one.
///
/// # Errors
/// If the file cannot be read.
pub(crate) async fn load_snapshot(node: &Arc<Node>) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    if settings.dbfilename.is_empty() {
        return Ok(());
    }
    let fatal = |error: &dyn std::fmt::Display| {
        anyhow::anyhow!("Fatal error loading the DB {}: {error}. Exiting.", settings.dbfilename)
    };
    let (disk, name) = saves::rdb_location(&settings).map_err(|error| fatal(&error))?;
    let file = match disk.open(&name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let expects_files = settings.appendonly || !settings.save.is_empty();
            node.replication.lacks_files.store(expects_files, Ordering::Relaxed);
            return Ok(());
        }
        opened => opened.map_err(|error| fatal(&error))?,
    };
    if let Some(offset) = file.torn_at() {
        return Err(fatal(&format!("the encrypted file is cut off after {offset} bytes")));
    }
    let current = node.persistence.loading.begin(file.len().map_err(|error| fatal(&error))?);
    // A master deletes expired keys; a replica waits for its master to do so.
    let managed = node.role.load().is_managed();
    let expired_policy = if managed || settings.replicaof.is_some() {
        ExpiredKeyPolicy::Keep
    } else {
        ExpiredKeyPolicy::Drop
    };
    let mut loaded = load_rdb(node, file, expired_policy, &current).await.map_err(|error| {
        let advice = error.advice();
        anyhow::anyhow!("{}{advice}", fatal(&error))
    })?;
    if current.progress.has_skipped_modules() {
        back_up_original(Path::new(&settings.dir), &settings.dbfilename)?;
    }
    if let Some(position) = loaded.metadata.repl_position {
        let is_master = expired_policy == ExpiredKeyPolicy::Drop;
        let end = loaded.file.stream_position()? - loaded.trailing_bytes.len() as u64;
        let is_verified = has_checksum(&mut *loaded.file, end)?;
        node.replication.restore_position(position, is_master, is_verified);
        node.replication.set_shard_epoch(snapshot::parse_epoch_aux(&loaded.metadata.aux));
        if is_master && !loaded.needs_expired_keys {
            // Replicas that partially resync still hold these keys, so propagate their expiry.
            current.progress.expired_keys.fetch_add(remove_expired(node), Ordering::Relaxed);
        }
    }
    let seconds = (clock::unix_now().0 - current.started_at_ms) as f64 / 1000.0;
    tracing::info!(
        "Done loading RDB, keys loaded: {}, keys expired: {}.",
        current.progress.keys.load(Ordering::Relaxed),
        current.progress.expired_keys.load(Ordering::Relaxed)
    );
    tracing::info!("DB loaded from disk: {seconds:.3} seconds");
    node.persistence.saves.mark_saved(node.stats.changes());
    Ok(())
}

/// Whether the RDB that ends at offset `end` has a checksum.
pub(crate) fn has_checksum(file: &mut dyn FileSource, end: u64) -> io::Result<bool> {
    let mut checksum = [0; 8];
    file.seek(SeekFrom::Start(end.saturating_sub(checksum.len() as u64)))?;
    file.read_exact(&mut checksum)?;
    Ok(checksum != NO_CHECKSUM)
}

/// Keeps a backup of a file whose module data was skipped, since the next save would lose that
/// data.
///
/// # Errors
/// If the backup fails. The node must not start in that case.
pub(crate) fn back_up_original(directory: &Path, name: &str) -> anyhow::Result<()> {
    let backup_name = keep_copy(directory, name, "with-modules").with_context(|| {
        format!("{name} holds data of modules, and cannot be kept under another name")
    })?;
    tracing::warn!("{name} holds data of modules: it is kept as {backup_name}");
    Ok(())
}

/// Keeps a file as `NAME.REASON-TIME`, which is returned.
pub(crate) fn keep_copy(directory: &Path, name: &str, reason: &str) -> io::Result<String> {
    let path = slotward_system::resolve_symlinks(&directory.join(name))?;
    let mtime = fs::metadata(&path)?.modified()?.duration_since(UNIX_EPOCH);
    // Derive the name from the mtime, so that restarts reuse the same backup.
    let backup_name = format!("{name}.{reason}-{}", mtime.map_or(0, |since| since.as_secs()));
    let backup_path = directory.join(&backup_name);
    if !backup_path.exists() && fs::hard_link(&path, &backup_path).is_err() {
        // Fall back to copying on file systems without hard links.
        fs::copy(&path, &backup_path)?;
        fs::File::open(&backup_path)?.sync_all()?;
    }
    Directory::new(directory).sync_dir()?;
    key_store().track(&backup_path)?;
    Ok(backup_name)
}

/// Keys examined between propagations of expired keys.
const EXPIRE_BATCH: usize = 4096;

/// Deletes expired keys and returns their count. Runs before clients are served.
fn remove_expired(node: &Node) -> u64 {
    let live = node.live.load();
    let now = clock::unix_now();
    let mut removed = 0;
    while let Some(slot) = node.keyspace.next_due_slot(now, 0..Slot::COUNT) {
        let mut locked = Locked::from(node.keyspace.lock_blocking(slot));
        let policy = ExpiryPolicy::Delete;
        let limits = &live.data.limits;
        let mut db = Db::new(node.keyspace, &mut locked, DbIndex(0), now, policy, limits);
        while node.keyspace.is_due(slot, now) {
            db.expire_due(slot, EXPIRE_BATCH);
            removed += node.propagate_expired(&mut db) as u64;
        }
    }
    removed
}
