//! AOF rewrites: a snapshot replaces everything logged before it.
//!
//! One rewrite runs at a time, as a background task. The snapshot starts inside the worker barrier,
//! where the writer is also directed to a new file.
//!
//! The order of the steps makes a crash harmless at any point. The new increment starts at the
//! offset of the snapshot. The base is written under a temporary name, fsynced and renamed. Only
//! then does the manifest list it, and only once that manifest is durable are the old files
//! removed.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_config::Settings;
use slotward_engine::node::Node;
use slotward_engine::state::aof::Phase;
use slotward_engine::state::saves::Progress;
use slotward_persistence::Disk;
use slotward_persistence::aof::{AofPart, BaseFormat, GrowthLimits, Retry, RewriteBackoff};
use slotward_runtime::clock;
use slotward_runtime::random::random_id;
use slotward_types::{Backoff, Millis};
use tokio::sync::oneshot;

use super::{commands_base, directory};
use crate::aof::state::{AofState, Rewrites, RunningRewrite};
use crate::snapshot::{SaveTarget, begin_save};

/// The delay after failing to start the AOF.
const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The effect of a rewrite on the AOF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RewriteKind {
    /// The AOF continues in a new incremental file.
    Continue,
    /// The AOF was missing or unreliable, and restarts from this snapshot.
    Restart,
    /// The AOF is off: only a base is written.
    BaseOnly,
}

impl Rewrites {
    /// The kind of rewrite due now, if any.
    fn due(&mut self, node: &Node, settings: &Settings) -> Option<RewriteKind> {
        let aof = &node.persistence.aof;
        if self.running.is_some() {
            return None;
        }
        let now = clock::boot_now();
        if self.needs_restart && settings.appendonly {
            return (now >= self.restart_at).then_some(RewriteKind::Restart);
        }
        if aof.is_rewrite_scheduled.swap(false, Ordering::SeqCst) {
            return Some(kind_for_phase(aof.phase()));
        }
        let limits = GrowthLimits {
            percentage: settings.auto_aof_rewrite_percentage,
            bytes_min: settings.auto_aof_rewrite_min_size,
        };
        let bytes = AofState::of(node).stats.current_size();
        let base_bytes = AofState::of(node).stats.base_size();
        if aof.phase() != Phase::On || !limits.are_exceeded(bytes, base_bytes) {
            return None;
        }
        match self.backoff.check(now) {
            Retry::Allowed => {
                let growth = bytes.saturating_sub(base_bytes) * 100 / base_bytes.max(1);
                tracing::info!("Starting automatic rewriting of AOF on {growth}% growth");
                Some(RewriteKind::Continue)
            }
            Retry::TooEarly => None,
            Retry::Delayed { minutes } => {
                tracing::warn!(
                    "Background AOF rewrite has repeatedly failed and triggered the limit, will retry \
                     in {minutes} minutes"
                );
                None
            }
        }
    }
}

fn kind_for_phase(phase: Phase) -> RewriteKind {
    match phase {
        Phase::On => RewriteKind::Continue,
        Phase::Starting => RewriteKind::Restart,
        Phase::Off => RewriteKind::BaseOnly,
    }
}

/// Updates backpressure and starts any due rewrite. Called a few times a second.
pub fn tick(node: &Arc<Node>) {
    if AofState::of(node).writer_handle.get().is_none() {
        return;
    }
    super::apply_backpressure(node);
    super::limit_lag(node);
    // The base would hold a partly loaded data set.
    if node.persistence.loading.is_active() {
        return;
    }
    let settings = node.live.load().settings.clone();
    let due = AofState::of(node).rewrites.lock().due(node, &settings);
    if let Some(kind) = due {
        begin(node, kind);
    }
}

/// Starts a rewrite for `BGREWRITEAOF`. Returns `false` if a rewrite is already running.
pub fn request(node: &Arc<Node>) -> bool {
    let kind = kind_for_phase(node.persistence.aof.phase());
    AofState::of(node).rewrites.lock().backoff = RewriteBackoff::default();
    begin(node, kind).is_some()
}

/// Handles `appendonly` changing to `yes`.
pub fn enable(node: &Arc<Node>) {
    node.persistence.aof.set_phase(Phase::Starting);
    if begin(node, RewriteKind::Restart).is_none() {
        tracing::info!(
            "AOF was enabled but there is already a rewrite in the background: it begins after that"
        );
        AofState::of(node).schedule_restart();
    }
}

/// Handles `appendonly` changing to `no`.
pub fn disable(node: &Arc<Node>) {
    let mut rewrites = AofState::of(node).rewrites.lock();
    rewrites.needs_restart = false;
    node.persistence.aof.is_rewrite_scheduled.store(false, Ordering::SeqCst);
    if let Some(running) = &rewrites.running {
        tracing::info!("Killing running AOF rewrite child: the AOF was turned off");
        running.progress.stop();
    }
    drop(rewrites);
    node.persistence.aof.set_phase(Phase::Off);
    let at = node.replication.offset();
    super::submit(node, move |writer| writer.disable(at));
}

/// Starts a rewrite and returns a receiver for its result, or `None` if a rewrite is already
/// running.
pub(super) fn begin(node: &Arc<Node>, kind: RewriteKind) -> Option<oneshot::Receiver<bool>> {
    let progress = Arc::<Progress>::default();
    {
        let mut rewrites = AofState::of(node).rewrites.lock();
        if rewrites.running.is_some() {
            return None;
        }
        rewrites.running =
            Some(RunningRewrite { started_at: Instant::now(), progress: progress.clone() });
        node.persistence.aof.is_rewrite_scheduled.store(false, Ordering::SeqCst);
        rewrites.needs_restart &= kind != RewriteKind::Restart;
        rewrites.count += 1;
    }
    let (result_tx, result_rx) = oneshot::channel();
    let task_node = node.clone();
    node.spawn_on_applier(move |_| async move {
        let node = task_node;
        let outcome = rewrite(&node, kind, progress).await;
        if let Err(error) = &outcome {
            tracing::warn!("Background AOF rewrite terminated with error: {error:#}");
        } else {
            tracing::info!("Background AOF rewrite finished successfully");
        }
        on_end(&node, kind, outcome.is_ok());
        // Most callers drop the receiver.
        let _ignored = result_tx.send(outcome.is_ok());
    });
    Some(result_rx)
}

fn on_end(node: &Arc<Node>, kind: RewriteKind, succeeded: bool) {
    let is_enabled = node.live.load().settings.appendonly;
    let mut rewrites = AofState::of(node).rewrites.lock();
    let running = rewrites.running.take();
    rewrites.last_duration_s = running.map(|running| running.started_at.elapsed().as_secs());
    rewrites.has_failed = !succeeded;
    rewrites.backoff.on_end(succeeded);
    if kind != RewriteKind::Restart {
        return;
    }
    if succeeded {
        rewrites.restart_backoff = None;
    } else if is_enabled {
        let delay = rewrites.restart_backoff.get_or_insert(RESTART_BACKOFF).next_delay();
        rewrites.restart_at = clock::boot_now() + Millis(delay.as_millis() as u64);
        rewrites.needs_restart = true;
    }
}

async fn rewrite(
    node: &Arc<Node>,
    kind: RewriteKind,
    progress: Arc<Progress>,
) -> anyhow::Result<()> {
    let outcome = write_and_install(node, kind, progress).await;
    // A provisional increment is useless without its base. After any other rewrite fails, the old
    // base and all increments are still a complete AOF.
    if outcome.is_err() && kind == RewriteKind::Restart {
        super::call_writer(node, |writer| writer.abandon()).await?;
    }
    remove_parts(node, outcome?).await
}

/// Writes and installs a base. Returns the obsolete files.
async fn write_and_install(
    node: &Arc<Node>,
    kind: RewriteKind,
    progress: Arc<Progress>,
) -> anyhow::Result<Vec<AofPart>> {
    let settings = node.live.load().settings.clone();
    let format = if settings.aof_use_rdb_preamble { BaseFormat::Rdb } else { BaseFormat::Commands };
    let base =
        super::call_writer(node, move |w| w.journal().map(|journal| journal.next_base(format)))
            .await??;
    let disk: Arc<dyn Disk> = Arc::new(directory(&settings));
    let name = match format {
        BaseFormat::Rdb => base.name.clone(),
        BaseFormat::Commands => format!("temp-{}.rdb", base.name),
    };
    let target = SaveTarget { disk: disk.clone(), name: name.clone(), is_aof_base: true, progress };
    let new_id = random_id();
    let (result_tx, switch_rx) = oneshot::channel();
    let saving = begin_save(node, target, || switch_file(node, kind, new_id, result_tx)).await?;
    let first_increment = switch_rx.await??;
    tracing::info!("Background append only file rewriting started");
    let mut bytes = saving.handle.finish().await?;
    if format == BaseFormat::Commands {
        let base = base.name.clone();
        let live = node.live.load_full();
        let convert = move || commands_base::write(&disk, &name, &base, &live);
        bytes = slotward_tasks::spawn_blocking(convert).await??;
    }
    super::call_writer(node, move |writer| writer.install(base, bytes, first_increment)).await?
}

/// Switches the AOF to a new file at the current offset. Runs inside the worker barrier.
///
/// No command runs between the start of the snapshot and this switch, so each write is either in
/// the base or in the new file. One that was in both would be applied twice.
fn switch_file(
    node: &Arc<Node>,
    kind: RewriteKind,
    new_id: slotward_types::ReplId,
    result_tx: oneshot::Sender<anyhow::Result<Option<u64>>>,
) {
    let epoch = super::managed_epoch(node);
    // A dropped receiver means that the snapshot failed, which is reported elsewhere.
    match kind {
        RewriteKind::Continue => {
            let point = node.replication.mark_end();
            super::submit(node, move |writer| {
                let _ignored = result_tx.send(writer.begin_increment(&point, epoch).map(Some));
            });
        }
        RewriteKind::Restart => {
            let (reader, point) = node.replication.attach_reader(new_id);
            super::submit(node, move |writer| {
                let _ignored = result_tx.send(writer.restart(reader, &point, epoch).map(|()| None));
            });
        }
        RewriteKind::BaseOnly => _ = result_tx.send(Ok(None)),
    }
}

/// Removes obsolete AOF files, then drops them from the manifest.
///
/// In the other order, a crash would leave files that nothing lists. In this one it leaves entries
/// without files, so a missing file is no error.
async fn remove_parts(node: &Arc<Node>, parts: Vec<AofPart>) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    if parts.is_empty() || settings.aof_disable_auto_gc {
        return Ok(());
    }
    let parts = slotward_tasks::spawn_blocking(move || -> io::Result<Vec<AofPart>> {
        let disk = directory(&settings);
        for part in &parts {
            tracing::info!("Removing the history file {} in the background", part.name);
            match disk.remove(&part.name) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(parts)
    })
    .await??;
    super::call_writer(node, move |w| w.journal()?.prune_history(&parts).map_err(Into::into))
        .await?
}

/// Removes obsolete files, in case `aof-disable-auto-gc` was turned off.
pub fn remove_obsolete_files(node: &Arc<Node>) {
    let task_node = node.clone();
    node.spawn_on_applier(move |_| async move {
        let parts =
            super::call_writer(&task_node, |w| w.journal().map(|j| j.removable_files().to_vec()))
                .await;
        if let Ok(Ok(parts)) = parts
            && let Err(error) = remove_parts(&task_node, parts).await
        {
            tracing::warn!("cannot remove old files of the AOF: {error:#}");
        }
    });
}
