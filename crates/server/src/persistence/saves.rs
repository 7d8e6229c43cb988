//! The snapshot file: when it is written, and how that went.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_config::{SavePoint, Settings};
use slotward_system::Folder;
use slotward_types::Millis;
use tokio::sync::oneshot;

use crate::node::Node;
use crate::node::shutdown::Wish;
use crate::persistence::snapshot::{self, Progress, SaveError, Saving, Target};
use crate::platform::clock;
use crate::services::pause::Paused;

/// Seconds after a failure before the save points have another try.
const RETRY_S: i64 = 5;
/// Between two looks whether a stopped save has ended.
const STOP_WAIT: Duration = Duration::from_millis(10);
/// The same for an empty file, for which somebody waits with every `FLUSHALL`.
const EMPTY_WAIT: Duration = Duration::from_millis(1);
/// Between two measurements of the free disk space.
const DISK_INTERVAL: Duration = Duration::from_secs(2);
const STOPPING: &str = "ERR the node is stopping";

/// What is known of saves.
#[derive(Debug)]
pub(crate) struct Saves {
    state: Mutex<State>,
    /// Whether the last one failed.
    failed: AtomicBool,
    /// Whether the file is being made empty after all data were removed.
    emptying: AtomicBool,
}

/// What `INFO` tells.
#[derive(Debug, Clone)]
pub(crate) struct State {
    /// The one that is under way.
    pub(crate) running: Option<Begun>,
    /// When the last one succeeded, in seconds of the calendar; before the first, when the node
    /// started.
    pub(crate) last_save_s: i64,
    /// When the last one was begun.
    last_try_s: i64,
    /// How long the last one took; below zero if there was none.
    pub(crate) last_took_s: i64,
    /// How many succeeded.
    pub(crate) count: u64,
    /// How many changes of the node's life the file holds.
    saved_changes: u64,
    /// Bytes encoded ahead of the last one's walk.
    pub(crate) last_ahead_bytes: u64,
    /// Free space in the node's folder at the last measurement.
    pub(crate) disk_free_bytes: Option<u64>,
}

/// A save that is under way.
#[derive(Debug, Clone)]
pub(crate) struct Begun {
    /// When it was begun, in seconds of the calendar.
    pub(crate) at_s: i64,
    /// How far it is.
    pub(crate) progress: Arc<Progress>,
}

/// Why a save was not begun.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    #[error("ERR Background save already in progress")]
    Busy,
    #[error("ERR {0}")]
    Failed(#[from] SaveError),
}

impl Default for Saves {
    fn default() -> Self {
        let state = State {
            running: None,
            last_save_s: now_s(),
            last_try_s: 0,
            last_took_s: -1,
            count: 0,
            saved_changes: 0,
            last_ahead_bytes: 0,
            disk_free_bytes: None,
        };
        Saves {
            state: Mutex::new(state),
            failed: AtomicBool::new(false),
            emptying: AtomicBool::new(false),
        }
    }
}

fn now_s() -> i64 {
    clock::unix_now().0 / 1000
}

impl Saves {
    /// Waits until the file is empty after all data were removed: a crash after the answer brings nothing back.
    pub(crate) async fn until_emptied(&self) {
        while self.emptying.load(Ordering::Acquire) {
            tokio::time::sleep(EMPTY_WAIT).await;
        }
    }

    /// What is known at the moment.
    pub(crate) fn state(&self) -> State {
        self.state.lock().clone()
    }

    /// Whether the last save failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }

    /// Whether changes are to be refused, since they could not be kept.
    #[inline]
    pub(crate) fn refuses_writes(&self, settings: &Settings) -> bool {
        self.has_failed() && settings.stop_writes_on_bgsave_error && !settings.save.is_empty()
    }

    /// Changes that the file does not hold, of so many in the node's life.
    pub(crate) fn unsaved(&self, changes: u64) -> u64 {
        changes.saturating_sub(self.state.lock().saved_changes)
    }

    /// Ends the save that is under way, if one is, without a result.
    pub(crate) fn stop(&self) {
        if let Some(running) = &self.state.lock().running {
            running.progress.stop();
        }
    }

    /// The file holds so many changes of the node's life.
    pub(crate) fn on_kept(&self, changes: u64) {
        self.state.lock().saved_changes = changes;
    }

    /// Makes sure that there is only one at a time.
    fn reserve(&self) -> Result<Arc<Progress>, Refused> {
        let mut state = self.state.lock();
        if state.running.is_some() {
            return Err(Refused::Busy);
        }
        let progress = Arc::<Progress>::default();
        state.last_try_s = now_s();
        state.running = Some(Begun { at_s: state.last_try_s, progress: progress.clone() });
        Ok(progress)
    }

    fn on_ended(&self, outcome: Result<u64, &SaveError>) {
        let mut state = self.state.lock();
        let Some(begun) = state.running.take() else { return };
        state.last_ahead_bytes = begun.progress.ahead_bytes.load(Ordering::Relaxed);
        match outcome {
            Ok(changes) => {
                state.last_save_s = now_s();
                state.last_took_s = state.last_save_s - begun.at_s;
                state.count += 1;
                state.saved_changes = changes;
                self.failed.store(false, Ordering::Relaxed);
            }
            Err(SaveError::Stopped) => {}
            Err(SaveError::Io(_)) => self.failed.store(true, Ordering::Relaxed),
        }
    }

    /// The save point that is due, with so many changes in the node's life.
    fn due(&self, points: &[SavePoint], changes: u64) -> Option<SavePoint> {
        let unsaved = self.unsaved(changes);
        let state = self.state.lock();
        if state.running.is_some() || (self.has_failed() && now_s() - state.last_try_s <= RETRY_S) {
            return None;
        }
        due(points, unsaved, now_s() - state.last_save_s)
    }
}

/// The first point that so many changes in so many seconds reach.
fn due(points: &[SavePoint], changes: u64, seconds: i64) -> Option<SavePoint> {
    let reached = |point: &&SavePoint| changes >= point.changes && seconds > point.seconds as i64;
    points.iter().find(reached).copied()
}

/// The folder and the name of the snapshot file, to which a symbolic link may lead.
pub(crate) fn file_of(settings: &Settings) -> io::Result<(Folder, String)> {
    Folder::of(&Path::new(&settings.dir).join(&settings.dbfilename))
}

/// Begins to write the snapshot file; what is in it is the state of a moment before this returns.
/// What becomes of it can be waited for.
pub(crate) async fn begin(
    node: &Arc<Node>,
) -> Result<oneshot::Receiver<Result<(), String>>, Refused> {
    let settings = node.live.load().settings.clone();
    let (folder, name) = file_of(&settings).map_err(SaveError::Io)?;
    let progress = node.saves.reserve()?;
    let target = Target { disk: Arc::new(folder), name, is_log_base: false, progress };
    let begun = snapshot::begin_save(node, target, || node.stats.changes()).await;
    let saving = begun.inspect_err(|error| {
        tracing::error!("cannot begin to save the data set: {error}");
        node.saves.on_ended(Err(error));
    })?;
    let (tell, ended) = oneshot::channel();
    let saved = node.clone();
    // Apart from who asked: that may be a client that goes.
    node.spawn_on_applier(move |_| async move {
        let outcome = finish(&saved, saving).await;
        let _unwanted = tell.send(outcome);
    });
    Ok(ended)
}

/// Like [`begin`]; does not show that removing all data goes on in the background.
pub(crate) async fn begin_for_client(
    node: &Arc<Node>,
) -> Result<oneshot::Receiver<Result<(), String>>, Refused> {
    node.saves.until_emptied().await;
    begin(node).await
}

async fn finish(node: &Node, saving: Saving<u64>) -> Result<(), String> {
    match saving.running.finish().await {
        Ok(bytes) => {
            node.saves.on_ended(Ok(saving.at_start));
            tracing::info!(bytes, "DB saved on disk");
            Ok(())
        }
        Err(error @ SaveError::Stopped) => {
            node.saves.on_ended(Err(&error));
            tracing::info!("the snapshot was cancelled");
            Err("ERR The snapshot was cancelled by another command".to_owned())
        }
        Err(error) => {
            node.saves.on_ended(Err(&error));
            tracing::error!(
                event = "disk-failed",
                advice = "make room in the folder of the setting dir, then send BGSAVE",
                "the data set was not saved: {error}"
            );
            Err(format!("ERR {error}"))
        }
    }
}

/// Writes the snapshot file and waits until it is there.
///
/// # Errors
/// Why there is no new one.
pub(crate) async fn save(node: &Arc<Node>) -> Result<(), String> {
    let ended = begin_for_client(node).await.map_err(|refused| refused.to_string())?;
    ended.await.unwrap_or_else(|_| Err(STOPPING.to_owned()))
}

/// Begins a save if a save point is due. Called now and then.
pub(crate) fn tick(node: &Arc<Node>) {
    let live = node.live.load();
    if live.settings.save.is_empty() || node.loading.is_active() {
        return;
    }
    if let Some(point) = node.saves.due(&live.settings.save, node.stats.changes()) {
        tracing::info!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
        let node = node.clone();
        node.clone().spawn_on_applier(move |_| async move {
            // What stands in its way has been said, or goes on.
            let _later = begin(&node).await;
        });
    }
}

/// Measures the free space in the node's folder, as long as the node runs. A slow disk does not block the worker.
pub(crate) async fn watch_disk(node: Arc<Node>) {
    loop {
        let dir = node.live.load().settings.dir.clone();
        let measured = tokio::task::spawn_blocking(move || rustix::fs::statvfs(dir).ok()).await;
        // Some file systems report no size at all.
        let disk = measured.ok().flatten().filter(|disk| disk.f_blocks > 0);
        node.saves.state.lock().disk_free_bytes =
            disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        tokio::time::sleep(DISK_INTERVAL).await;
    }
}

/// All data were removed: a save under way is of no use any more. Where save points are set, the file
/// is made empty, too, as Redis does it: or a restart would bring everything back.
pub(crate) fn on_flush_all(node: &Arc<Node>) {
    node.saves.stop();
    if node.live.load().settings.save.is_empty() {
        return;
    }
    // The removal counts as a change after this.
    node.saves.on_kept(node.stats.changes() + 1);
    node.saves.emptying.store(true, Ordering::Release);
    let node = node.clone();
    node.clone().spawn_on_applier(move |_| async move {
        if save_after_others(&node).await.is_err() {
            // The next save point has another try.
            node.saves.on_kept(0);
        }
        node.saves.emptying.store(false, Ordering::Release);
    });
}

/// Like [`save`]; one that is under way is waited for.
async fn save_after_others(node: &Arc<Node>) -> Result<(), String> {
    let ended = loop {
        match begin(node).await {
            Err(Refused::Busy) => tokio::time::sleep(STOP_WAIT).await,
            begun => break begun.map_err(|refused| refused.to_string())?,
        }
    };
    ended.await.unwrap_or_else(|_| Err(STOPPING.to_owned()))
}

/// Saves the data before the process ends, if that is wanted; false if it must not end yet. Nothing is
/// executed any more from here on, unless it fails.
pub(crate) async fn save_at_the_end(node: &Arc<Node>, wish: Wish) -> bool {
    node.saves.stop();
    if !wish.save.unwrap_or(!node.live.load().settings.save.is_empty()) {
        return true;
    }
    // What is answered from here on would not be in the file.
    node.barrier.run(|| node.pause.hold(Paused::Everything, Millis(u64::MAX))).await;
    node.replies_written().await;
    tracing::info!("Saving the final RDB snapshot before exiting.");
    let had_failed = node.saves.has_failed();
    match save_after_others(node).await {
        Ok(()) => true,
        // Why has been said.
        Err(_) if wish.force => {
            tracing::warn!("Error trying to save the DB, exiting anyway.");
            true
        }
        Err(_) => {
            tracing::warn!("Error trying to save the DB, can't exit.");
            // Who asked for the end has been told; the others go on as before.
            node.saves.failed.store(had_failed, Ordering::Relaxed);
            node.pause.let_go();
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_save_point_is_due_after_its_time_with_its_changes() {
        let points =
            [SavePoint { seconds: 3600, changes: 1 }, SavePoint { seconds: 60, changes: 100 }];
        for (why, changes, seconds, want) in [
            ("nothing changed", 0, 10_000, None),
            ("a little, long ago", 1, 3601, Some(3600)),
            ("a little, lately", 99, 3600, None),
            ("much, lately", 100, 61, Some(60)),
            ("much, just now", 1_000_000, 60, None),
        ] {
            assert_eq!(due(&points, changes, seconds).map(|point| point.seconds), want, "{why}");
        }
    }

    #[test]
    fn one_at_a_time_and_a_failure_is_remembered() {
        let saves = Saves::default();
        let settings = slotward_config::Config::new().settings().clone();
        saves.reserve().unwrap();
        assert!(matches!(saves.reserve(), Err(Refused::Busy)));
        saves.on_ended(Err(&SaveError::Stopped));
        assert!(!saves.refuses_writes(&settings), "somebody stopped it");
        saves.reserve().unwrap();
        saves.on_ended(Err(&SaveError::Io(std::io::ErrorKind::StorageFull.into())));
        assert!(saves.refuses_writes(&settings));
        assert_eq!(saves.due(&[SavePoint { seconds: 0, changes: 0 }], 1), None, "not at once");
        saves.reserve().unwrap();
        saves.on_ended(Ok(7));
        assert!(!saves.refuses_writes(&settings));
        assert_eq!(saves.unsaved(10), 3);
    }
}
