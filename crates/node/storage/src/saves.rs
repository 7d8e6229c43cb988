//! Starts RDB saves: on request, at save points, after bulk loads and at shutdown.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_clients::pause::Paused;
use slotward_config::Settings;
use slotward_encryption::{EncryptedDisk, key_store};
use slotward_engine::node::Node;
use slotward_engine::state::saves::SaveOutcome;
use slotward_engine::state::shutdown::ShutdownOptions;
use slotward_system::Directory;
use slotward_tasks::Ticker;
use tokio::sync::oneshot;

use crate::snapshot::{self, SaveError, SaveTarget, StartedSave};
use crate::{aof, disk_monitor};

/// Poll interval while waiting for a cancelled save to exit.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Interval between measurements of free disk space.
const DISK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a client's save waits for one that the node has requested, before it is refused.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(1);
const STOPPING: &str = "ERR the node is stopping";

/// The reason a save could not start.
#[derive(Debug, thiserror::Error)]
pub enum SaveRefused {
    /// Another save is running.
    #[error("ERR Background save already in progress")]
    Busy,
    /// The node has no data set to save.
    #[error("LOADING This replica has no data until its full sync is complete")]
    NoData,
    /// The save has failed.
    #[error("ERR {0}")]
    Failed(#[from] SaveError),
}

fn outcome_of(error: &SaveError) -> SaveOutcome {
    match error {
        SaveError::Stopped => SaveOutcome::Cancelled,
        SaveError::Io(_) => SaveOutcome::Failed,
    }
}

/// The directory and name of the snapshot file, after resolving symbolic links.
pub fn rdb_location(settings: &Settings) -> io::Result<(EncryptedDisk, String)> {
    let (directory, name) =
        Directory::split_path(&Path::new(&settings.dir).join(&settings.dbfilename))?;
    Ok((key_store().disk(directory), name))
}

/// Starts a save of the state at some instant during this call. Returns a receiver for the result.
pub async fn begin(node: &Arc<Node>) -> Result<oneshot::Receiver<Result<(), String>>, SaveRefused> {
    if node.persistence.loading.is_data_dropped() {
        return Err(SaveRefused::NoData);
    }
    let settings = node.live.load().settings.clone();
    let (directory, name) = rdb_location(&settings).map_err(SaveError::Io)?;
    let progress = node.persistence.saves.reserve().ok_or(SaveRefused::Busy)?;
    let target = SaveTarget { disk: Arc::new(directory), name, is_aof_base: false, progress };
    let result = snapshot::begin_save(node, target, || node.stats.changes()).await;
    let saving = result.inspect_err(|error| {
        tracing::error!("cannot begin to save the data set: {error}");
        on_failed(node, error);
    })?;
    let (result_tx, result_rx) = oneshot::channel();
    let task_node = node.clone();
    // Use a separate task, since the requesting client may disconnect.
    node.spawn_on_applier(move |_| async move {
        let outcome = finish(&task_node, saving).await;
        let _ignored = result_tx.send(outcome);
    });
    Ok(result_rx)
}

/// Like [`begin`], but first waits for the background save of a `FLUSHALL`, and briefly for that
/// of [`Node::request_save`]. Clients do not expect either.
pub async fn begin_for_client(
    node: &Arc<Node>,
) -> Result<oneshot::Receiver<Result<(), String>>, SaveRefused> {
    let saves = &node.persistence.saves;
    saves.wait_for_flush_save().await;
    let started = Instant::now();
    while saves.pending_request().is_some()
        && saves.state().running.is_some()
        && started.elapsed() < REQUEST_WAIT_MAX
    {
        tokio::time::sleep(CANCEL_POLL_INTERVAL).await;
    }
    begin(node).await
}

fn on_failed(node: &Node, error: &SaveError) {
    if let SaveError::Io(error) = error {
        node.persistence.disk.snapshots.set_error(Some(error));
    }
    node.persistence.saves.on_ended(outcome_of(error));
}

async fn finish(node: &Node, saving: StartedSave<u64>) -> Result<(), String> {
    match saving.handle.finish().await {
        Ok(bytes) => {
            aof::note_snapshot(node).await;
            node.persistence.saves.on_ended(SaveOutcome::Saved { changes: saving.at_start });
            tracing::info!(bytes, "DB saved on disk");
            Ok(())
        }
        Err(error @ SaveError::Stopped) => {
            node.persistence.saves.on_ended(outcome_of(&error));
            tracing::info!("the snapshot was cancelled");
            Err("ERR The snapshot was cancelled by another command".to_owned())
        }
        Err(error) => {
            on_failed(node, &error);
            tracing::error!(
                event = "disk-failed",
                advice = "free space in the data directory (setting dir), then send BGSAVE",
                "the data set was not saved: {error}"
            );
            Err(format!("ERR {error}"))
        }
    }
}

/// Saves a snapshot and waits for it to complete.
///
/// # Errors
/// The error reply if the save failed.
pub async fn save(node: &Arc<Node>) -> Result<(), String> {
    let result_rx = begin_for_client(node).await.map_err(|error| error.to_string())?;
    result_rx.await.unwrap_or_else(|_| Err(STOPPING.to_owned()))
}

/// Starts a save if a save point is due, or one was requested. Called periodically.
pub fn tick(node: &Arc<Node>) {
    let live = node.live.load();
    if live.settings.save.is_empty() || node.persistence.loading.is_active() {
        return;
    }
    let saves = &node.persistence.saves;
    if let Some(point) = saves.due_save_point(&live.settings.save, node.stats.changes()) {
        tracing::info!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
    } else if saves.pending_request().is_some() && saves.may_start() {
        tracing::info!("Saving ahead of the save points...");
    } else {
        return;
    }
    let node = node.clone();
    node.clone().spawn_on_applier(move |_| async move {
        // On failure, the error was logged or another save is running.
        let _ignored = begin(&node).await;
    });
}

/// Periodically measures free space in the data directory. A slow disk does not block the worker.
pub async fn watch_disk(node: Arc<Node>) {
    let mut ticker = Ticker::new(DISK_INTERVAL);
    loop {
        let dir = node.live.load().settings.dir.clone();
        let stat = slotward_tasks::spawn_blocking(move || rustix::fs::statvfs(dir).ok()).await;
        // Some file systems report no size at all.
        let disk = stat.ok().flatten().filter(|disk| disk.f_blocks > 0);
        node.persistence.saves.state.lock().disk_free_bytes =
            disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        ticker.tick().await;
    }
}

/// Cancels any running save after `FLUSHALL`. If save points are configured, also writes an empty
/// snapshot, as Redis does, so that a restart does not restore the data.
pub fn on_flush_all(node: &Arc<Node>) {
    // A running save still has the flushed keys, and would put them back on disk.
    node.persistence.saves.stop();
    if node.live.load().settings.save.is_empty() {
        return;
    }
    // Add 1 for the flush itself, which is counted as a change after this call.
    node.persistence.saves.mark_saved(node.stats.changes() + 1);
    node.persistence.saves.saving_after_flush.store(true, Ordering::Release);
    let node = node.clone();
    node.clone().spawn_on_applier(move |_| async move {
        if save_when_idle(&node).await.is_err() {
            // Retry at the next save point.
            node.persistence.saves.mark_saved(0);
        }
        node.persistence.saves.saving_after_flush.store(false, Ordering::Release);
    });
}

/// Like [`save`], but waits for a running save first.
async fn save_when_idle(node: &Arc<Node>) -> Result<(), String> {
    let result_rx = loop {
        match begin(node).await {
            Err(SaveRefused::Busy) => tokio::time::sleep(CANCEL_POLL_INTERVAL).await,
            result => break result.map_err(|error| error.to_string())?,
        }
    };
    result_rx.await.unwrap_or_else(|_| Err(STOPPING.to_owned()))
}

/// Whether a shutdown with these options saves a snapshot.
pub fn saves_on_shutdown(node: &Node, request: ShutdownOptions) -> bool {
    let is_wanted = request.save.unwrap_or(!node.live.load().settings.save.is_empty());
    is_wanted && !node.persistence.loading.is_data_dropped()
}

/// Saves before shutdown, if required. Returns `false` if shutdown must be aborted. Commands stay
/// paused until the process exits or the shutdown is aborted.
pub async fn save_on_shutdown(node: &Arc<Node>, request: ShutdownOptions) -> bool {
    let is_wanted = saves_on_shutdown(node, request);
    // A requested save with all writes reaches the disk sooner than a new one, and a supervisor may
    // kill the process at any moment.
    if !is_wanted || node.persistence.saves.pending_request() != Some(node.stats.changes()) {
        node.persistence.saves.stop();
    }
    if !is_wanted {
        return true;
    }
    // Writes acknowledged from here on would be missing from the file.
    node.barrier.run(|| node.pause.hold_for_shutdown(Paused::Everything)).await;
    node.flush_replies().await;
    tracing::info!("Saving the final RDB snapshot before exiting.");
    let failures = node.persistence.saves.failures.load(Ordering::Relaxed);
    let result = tokio::select! {
        biased;
        () = disk_monitor::hang(node) => Err(node.persistence.disk.cause()),
        result = save_when_idle(node) => result,
    };
    match result {
        Ok(()) => true,
        // The error has been logged.
        Err(_) if request.force => {
            tracing::warn!("Error trying to save the DB, exiting anyway.");
            true
        }
        Err(_) => {
            tracing::warn!("Error trying to save the DB, can't exit.");
            // Only the client that requested the shutdown sees the error.
            node.persistence.saves.failures.store(failures, Ordering::Relaxed);
            false
        }
    }
}
