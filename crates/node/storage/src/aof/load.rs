//! Loads the AOF, at startup and for `DEBUG LOADAOF`.

use std::fmt::Display;
use std::fs;
use std::io::Seek;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use slotward_config::Settings;
use slotward_encryption::{EncryptedDisk, key_store};
use slotward_engine::apply::{Applier, ApplyError, BatchApplier, Failure, UnitBatch};
use slotward_engine::memory::backpressure;
use slotward_engine::node::Node;
use slotward_engine::node::subsystem::LocalFuture;
use slotward_engine::script::{self, Functions};
use slotward_engine::state::aof::Phase;
use slotward_engine::state::loading::CurrentLoad;
use slotward_engine::worker::Worker;
use slotward_keyspace::DbIndex;
use slotward_persistence::aof::{
    CommandFile, Journal, Segment, Verdict, Verifier, check, has_rdb_magic, is_emptied_base,
};
use slotward_persistence::{Disk, truncate_with_backup};
use slotward_replication::StreamError;
use slotward_resp::Args;
use slotward_runtime::random::random_id;
use slotward_system::Directory;
use slotward_topology::ShardId;
use slotward_types::Epoch;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::position::{PositionTracker, parse_epoch};
use super::{directory, names, open_journal, os_error_text, outdated, rewrite};
use crate::aof::state::AofState;
use crate::load::ExpiredKeyPolicy;
use crate::{loading, snapshot};

/// Timeout and poll interval for `DEBUG LOADAOF` while it waits for a base.
const BASE_WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const BASE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Loads the persisted data and resumes the AOF.
///
/// # Errors
/// If a file cannot be read or the AOF cannot be written.
pub async fn start(node: &Arc<Node>) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    // Reject writes until the AOF is open, even if there is nothing to load.
    node.persistence.loading.begin(0);
    let mut journal = open_journal(node, &settings)?;
    migrate_legacy_file(&settings, &mut journal)?;
    if journal.manifest().is_empty() || outdated::is_superseded_by_snapshot(node, &settings)? {
        // The AOF was just enabled: load the existing snapshot so that its data is not lost.
        loading::load_snapshot(node).await?;
        keep_unlisted_files(&journal)?;
        tracing::info!("Creating AOF base file on server start");
        node.persistence.aof.set_phase(Phase::Starting);
        let completion = rewrite::begin(node, rewrite::RewriteKind::Restart);
        let succeeded = completion.expect("no rewrite is running at startup").await?;
        ensure!(succeeded, "Fatal error: cannot create the AOF, see above");
        return Ok(());
    }
    let end = load(node, &journal, &settings).await?;
    keep_unlisted_files(&journal)?;
    // With sentinels, a restarted node is master only once they have promoted it, so it restores
    // its position as a replica.
    if let Some(stream) = end.position.position() {
        let is_replica = node.role.load().is_managed() || settings.replicaof.is_some();
        node.replication.restore_position(stream, !is_replica, end.is_verified);
    }
    let new_id = random_id();
    let reader = node.barrier.run(|| node.replication.attach_reader(new_id).0).await;
    let result =
        super::call_writer(node, move |writer| writer.resume(journal, reader, end)).await?;
    result.map_err(|error| anyhow!("Can't open the append-only file: {}", os_error_text(&error)))
}

fn keep_unlisted_files(journal: &Journal) -> anyhow::Result<()> {
    let kept = journal.keep_unlisted_files().context("Can't rename an unlisted file of the AOF")?;
    for name in kept {
        tracing::warn!(
            "a file that the AOF manifest does not list is not loaded, and kept as {name}"
        );
    }
    Ok(())
}

/// Migrates a pre-7 Redis single-file AOF.
fn migrate_legacy_file(settings: &Settings, journal: &mut Journal) -> anyhow::Result<()> {
    let names = names(settings);
    let dir = Path::new(&settings.dir);
    let old_path = dir.join(names.legacy_file());
    let new_path = dir.join(&settings.appenddirname).join(names.legacy_file());
    if !journal.manifest().should_adopt_legacy_file(&names, old_path.is_file(), new_path.is_file())
    {
        return Ok(());
    }
    // The manifest comes first. A crash then leaves a manifest whose base is still outside the
    // directory, and the next start completes the move. In the other order, it would find no AOF.
    journal.adopt_legacy_file()?;
    fs::rename(&old_path, &new_path).with_context(|| {
        let file = names.legacy_file();
        let dir = &settings.appenddirname;
        format!("Error trying to move the old AOF file {file} into dir {dir}")
    })?;
    key_store().track(&old_path)?;
    key_store().track(&new_path)?;
    directory(settings).sync_dir()?;
    Directory::new(dir).sync_dir()?;
    tracing::info!(
        "Successfully migrated an old-style AOF file ({}) into the AOF directory ({}).",
        names.legacy_file(),
        settings.appenddirname
    );
    Ok(())
}

/// Waits until the AOF matches the data set. After a full sync, the AOF holds the old data until
/// the new base is complete.
async fn wait_until_complete(node: &Arc<Node>) -> anyhow::Result<()> {
    let deadline = Instant::now() + BASE_WAIT_TIMEOUT;
    loop {
        let at = node.replication.offset();
        let phase = node.persistence.aof.phase();
        // The flush fails if the writer detects that the data set was replaced.
        if phase == Phase::Off
            || (phase == Phase::On
                && super::call_writer(node, move |writer| writer.flush(at)).await?)
        {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the AOF is not complete yet");
        tokio::time::sleep(BASE_POLL_INTERVAL).await;
    }
}

/// `DEBUG LOADAOF`: drops the data set and reloads it from the AOF.
pub async fn reload_aof(node: &Arc<Node>) -> anyhow::Result<()> {
    wait_until_complete(node).await?;
    let settings = node.live.load().settings.clone();
    // Client commands are rejected from this point on.
    let at = node
        .barrier
        .run(|| {
            node.persistence.loading.begin(0);
            node.replication.offset()
        })
        .await;
    let loaded = async {
        // A rewrite replaces files when it ends. None starts while the node is loading.
        let deadline = Instant::now() + BASE_WAIT_TIMEOUT;
        while AofState::of(node).is_rewriting() {
            ensure!(Instant::now() < deadline, "a rewrite is in progress");
            tokio::time::sleep(BASE_POLL_INTERVAL).await;
        }
        if node.persistence.aof.phase() == Phase::On {
            let is_flushed = super::call_writer(node, move |writer| writer.flush(at)).await?;
            ensure!(is_flushed, "the AOF cannot be written");
        }
        let journal = open_journal(node, &settings)?;
        let empty = node.keyspace.new_staging();
        let replace = || {
            let old = node.keyspace.replace(&empty);
            node.scripts.install_loaded(Arc::new(Functions::empty()));
            node.search.clear();
            node.tracking.flush();
            old
        };
        let old = node.barrier.run(replace).await;
        node.housekeeping.lazy_free.drop_later((old, empty));
        load(node, &journal, &settings).await.map(drop)
    };
    let outcome = loaded.await;
    node.persistence.loading.end();
    outcome
}

/// The state at the end of the files that were loaded.
#[derive(Debug, Clone, Copy)]
pub(super) struct LoadedEnd {
    pub(super) position: PositionTracker,
    /// The bytes of the last file that no checksum covers.
    pub(super) unsealed: Segment,
    /// Whether checksums have confirmed all of the data.
    is_verified: bool,
}

/// Loads the AOF's files in order.
async fn load(
    node: &Arc<Node>,
    journal: &Journal,
    settings: &Settings,
) -> anyhow::Result<LoadedEnd> {
    let started = Instant::now();
    let disk = directory(settings);
    let mut files = Vec::new();
    for part in journal.manifest().parts() {
        let len = disk.open(&part.name).and_then(|file| file.len()).map_err(|error| {
            let name = &part.name;
            let text = os_error_text(&error);
            anyhow!("Unable to obtain the AOF file {name} length. stat: {text}")
        })?;
        ensure!(!is_emptied_base(&part.name, len), "The AOF base file {} is empty", part.name);
        files.push((part.clone(), len));
    }
    let total: u64 = files.iter().map(|(_, len)| len).sum();
    let mut loader = Loader {
        node,
        settings,
        disk,
        current_load: node.persistence.loading.begin(total),
        bytes_before: 0,
        has_base: journal.manifest().base.is_some(),
    };
    let base = files.first().filter(|_| loader.has_base).map_or(0, |(_, len)| *len);
    // Without a base, nothing shows that the increments begin with the first write.
    let mut end = LoadedEnd {
        position: PositionTracker::default(),
        unsealed: Segment::default(),
        is_verified: base > 0,
    };
    for (index, (part, len)) in files.iter().enumerate() {
        // Trailing empty files do not count, except after a base: that was complete before them.
        let is_base = index == 0 && loader.has_base;
        let is_last = files[index + 1..].iter().all(|(_, len)| *len == 0 && !is_base);
        let file = loader.load(&part.name, index == 0, is_last).await?;
        end.position = end.position.followed_by(file.position);
        end.unsealed = file.unsealed;
        end.is_verified &= file.is_verified;
        loader.bytes_before += len;
    }
    let last = if files.len() > usize::from(loader.has_base) { files.last() } else { None };
    let stats = &AofState::of(node).stats;
    stats.base_bytes.store(base, Ordering::Relaxed);
    stats.closed_bytes.store(total - last.map_or(0, |(_, len)| *len), Ordering::Relaxed);
    node.persistence.saves.mark_saved(node.stats.changes());
    tracing::info!(
        "DB loaded from append only file: {:.3} seconds",
        started.elapsed().as_secs_f64()
    );
    Ok(end)
}

/// Loads the named files without truncating corrupt or torn tails.
pub async fn load_read_only(
    node: &Arc<Node>,
    directory: &Path,
    names: &[String],
) -> anyhow::Result<()> {
    let settings = &Settings {
        aof_load_truncated: false,
        aof_load_corrupt_tail_max_size: 0,
        ..Settings::clone(&node.live.load().settings)
    };
    let disk = key_store().disk(Directory::new(directory));
    let current_load = node.persistence.loading.begin(0);
    let loader = Loader { node, settings, disk, current_load, bytes_before: 0, has_base: false };
    for name in names {
        loader.load(name, false, false).await?;
    }
    Ok(())
}

struct Loader<'n> {
    node: &'n Arc<Node>,
    settings: &'n Settings,
    disk: EncryptedDisk,
    current_load: Arc<CurrentLoad>,
    /// Total size of the files already loaded.
    bytes_before: u64,
    has_base: bool,
}

impl Loader<'_> {
    #[inline(never)]
    fn load<'a>(
        &'a self,
        name: &'a str,
        is_first: bool,
        is_last: bool,
    ) -> LocalFuture<'a, anyhow::Result<LoadedEnd>> {
        // Boxed, because each crate that awaits an `async fn` compiles it again.
        Box::pin(self.load_file(name, is_first, is_last))
    }

    async fn load_file(
        &self,
        name: &str,
        is_first: bool,
        is_last: bool,
    ) -> anyhow::Result<LoadedEnd> {
        let started = Instant::now();
        if is_last {
            self.discard_corrupt_tail(name)?;
        }
        let mut source = self.disk.open(name)?;
        let mut from = 0;
        let mut is_rdb_verified = true;
        if has_rdb_magic(&mut *source)? {
            tracing::info!("Reading RDB base file on AOF loading...");
            // Keep expired keys: later commands may refer to them.
            let loaded =
                loading::load_rdb(self.node, source, ExpiredKeyPolicy::Keep, &self.current_load)
                    .await;
            let loaded = loaded.map_err(|error| {
                let advice = error.advice();
                anyhow!(
                    "Error reading the RDB base file {name}, AOF loading aborted: {error}.{advice}"
                )
            })?;
            if self.current_load.progress.has_skipped_modules() {
                let directory = Path::new(&self.settings.dir).join(&self.settings.appenddirname);
                loading::back_up_original(&directory, name)?;
            }
            self.node.replication.set_shard_epoch(snapshot::parse_epoch_aux(&loaded.metadata.aux));
            source = loaded.file;
            from = source.stream_position()? - loaded.trailing_bytes.len() as u64;
            is_rdb_verified = loading::has_checksum(&mut *source, from)?;
        }
        let file_bytes = source.len()?;
        let file = CommandFile::new(source, from, self.node.keyspace.databases())?;
        let (sender, receiver) = oneshot::channel();
        let current_load = self.current_load.clone();
        let bytes_before = self.bytes_before;
        let file_name = name.to_owned();
        self.node.spawn_on_applier(move |worker| async move {
            // The receiver is gone if the process is shutting down.
            let _ignored = sender.send(
                replay(worker, file, &file_name, file_bytes, &current_load, bytes_before).await,
            );
        });
        let mut end = self
            .current_load
            .with_progress_log(receiver)
            .await
            .context("the node is shutting down")??;
        if end.shard_epoch.is_some() {
            self.node.replication.set_shard_epoch(end.shard_epoch);
        }
        if let Some(at) = end.verifier.edited_at() {
            tracing::warn!("the AOF file {name} has been edited after offset {at}");
        }
        if let Some(at) = end.torn_at {
            self.truncate_torn(name, at, is_last)?;
        }
        let kind = if is_first && self.has_base { "base" } else { "incr" };
        let seconds = started.elapsed().as_secs_f64();
        tracing::info!("DB loaded from {kind} file {name}: {seconds:.3} seconds");
        let is_verified = is_rdb_verified && end.verifier.is_verified();
        Ok(LoadedEnd { position: end.position, unsealed: end.verifier.unsealed(), is_verified })
    }

    /// Applies `aof-load-corrupt-tail-max-size`. This needs a pass of its own, because a checksum
    /// follows the commands that it covers.
    fn discard_corrupt_tail(&self, name: &str) -> anyhow::Result<()> {
        let bytes_max = self.settings.aof_load_corrupt_tail_max_size;
        if bytes_max == 0 {
            return Ok(());
        }
        let report = check(&self.disk, name, None)?;
        if let Verdict::Damaged { at, .. } = report.verdict
            && report.bytes - at <= bytes_max
        {
            tracing::warn!("!!! Warning: the end of the AOF file {name} is damaged!!!");
            self.truncate(name, at)?;
            tracing::warn!("AOF {name} loaded anyway because of aof-load-corrupt-tail-max-size");
        }
        Ok(())
    }

    /// Handles a torn tail, caused by a crash or a full disk.
    ///
    /// The tail is cut from the file, and not only skipped, because new commands are appended to
    /// it.
    fn truncate_torn(&self, name: &str, at: u64, is_last: bool) -> anyhow::Result<()> {
        let appenddir = &self.settings.appenddirname;
        if !self.settings.aof_load_truncated {
            bail!(
                "Unexpected end of file reading the append only file {name} at offset {at}. You can: 1) \
                 Make a backup of your AOF file, then use slotward check aof --fix {appenddir}. 2) \
                 Alternatively you can set the 'aof-load-truncated' configuration option to yes and \
                 restart the server."
            );
        }
        // An increment is fsynced before the next begins, so a crash can tear only the last.
        // Elsewhere, truncating would apply later writes on top of a gap.
        ensure!(is_last, "Fatal error: the truncated file {name} is not the last file");
        tracing::warn!("!!! Warning: short read while loading the AOF file {name}!!!");
        self.truncate(name, at)?;
        tracing::warn!("AOF {name} loaded anyway because aof-load-truncated is enabled");
        Ok(())
    }

    fn truncate(&self, name: &str, at: u64) -> anyhow::Result<()> {
        tracing::warn!("!!! Truncating the AOF {name} at offset {at} !!!");
        let kept = truncate_with_backup(&self.disk, name, at)
            .with_context(|| format!("The AOF {name} is not truncated"))?;
        tracing::warn!("The bytes from that offset on are kept in {kept}");
        Ok(())
    }
}

/// The error for a file of `file_bytes` that is corrupt from offset `at`, with recovery advice.
fn corruption(name: &str, file_bytes: u64, at: u64, cause: &dyn Display) -> anyhow::Error {
    anyhow!(
        "Bad file format reading the append only file {name}: {cause}, at offset {at}: make a backup of \
         your AOF file, then use slotward check aof --fix <directory>, or set aof-load-corrupt-tail-max-size \
         to {} to discard the rest of the file",
        file_bytes.saturating_sub(at)
    )
}

/// The result of replaying a file.
struct ReplayOutcome {
    verifier: Verifier,
    /// The offset of a torn tail.
    torn_at: Option<u64>,
    /// The replication position after the last complete command.
    position: PositionTracker,
    /// The last shard and epoch recorded in the file.
    shard_epoch: Option<(ShardId, Epoch)>,
}

/// Fails if the file contains a command unknown to this version.
fn check_commands_known(
    node: &Node,
    commands: &[(DbIndex, Args<'_>)],
    name: &str,
) -> anyhow::Result<()> {
    let unknown = commands.iter().find(|(_, args)| !node.commands.is_known(*args));
    let Some((_, args)) = unknown else { return Ok(()) };
    let command = String::from_utf8_lossy(&args[0]);
    bail!(
        "Unknown command '{command}' reading the append only file {name}. If a module provides it, add loadmodule"
    )
}

/// Applies a unit that is not suitable for a batch.
async fn replay_alone(
    worker: &Rc<Worker>,
    commands: &[(DbIndex, Args<'_>)],
) -> Result<(), ApplyError> {
    ApplyError::check(&worker.node, commands)?;
    let mut applier = Applier::new(worker);
    if !commands.iter().any(|(_, args)| script::is_script(&worker.node, *args)) {
        applier.apply(commands, || ()).await;
        return applier.outcome();
    }
    // No client can observe a partial transaction during loading.
    for &(db, args) in commands {
        if script::is_script(&worker.node, args) {
            script::replay(worker, db, args, || ()).await?;
        } else {
            applier.apply(&[(db, args)], || ()).await;
        }
        applier.outcome()?;
    }
    Ok(())
}

/// Applies the commands of a file.
async fn replay(
    worker: Rc<Worker>,
    mut file: CommandFile,
    name: &str,
    file_bytes: u64,
    current_load: &CurrentLoad,
    bytes_before: u64,
) -> anyhow::Result<ReplayOutcome> {
    let mut position = PositionTracker::default();
    let mut shard_epoch = None;
    let mut verifier = Verifier::default();
    let mut batches = BatchApplier::new(&worker);
    // Replayed commands are not logged: they are in the AOF already.
    let ignore = &mut |_: &UnitBatch, _: &[Failure]| ();
    batches.is_behind = true;
    let apply_error = |at, error: ApplyError| {
        anyhow!("Error reading the append only file {name}, near offset {at}: {error}")
    };
    while file.read_chunk()? {
        loop {
            let at = file.parser().offset();
            let batch_error = |failure: Failure| apply_error(at, failure.error);
            let next = file.parser().next_unit();
            if !matches!(next, Ok(Some(_))) {
                batches.finish(ignore).await.map_err(batch_error)?;
            }
            let unit = match next {
                Ok(Some(unit)) => unit,
                Ok(None) => break,
                // This is a configuration error, not corruption, so do not truncate.
                Err(StreamError::BadDatabase(db)) if db.parse::<u16>().is_ok() => {
                    bail!("The append only file {name} uses database {db}: raise `databases`")
                }
                Err(error) => {
                    return Err(corruption(name, file_bytes, at.0, &file.explain(&error)));
                }
            };
            if let Err(error) = verifier.on_unit(&unit) {
                batches.finish(ignore).await.map_err(batch_error)?;
                return Err(corruption(name, file_bytes, error.at, &error));
            }
            position.on_unit(&unit);
            worker.node.count_loaded(&unit);
            if unit.has_attachments
                && let Err(error) = worker.node.apply_attachments(unit.bytes())
            {
                batches.finish(ignore).await.map_err(batch_error)?;
                return Err(corruption(name, file_bytes, at.0, &error));
            }
            shard_epoch = parse_epoch(unit.bytes()).or(shard_epoch);
            if unit.is_empty() {
                continue;
            }
            if !batches.try_queue(&unit) {
                batches.finish(ignore).await.map_err(batch_error)?;
                let commands: SmallVec<(DbIndex, Args<'_>), 4> =
                    unit.commands().map(|(db, args)| (DbIndex(db), args)).collect();
                check_commands_known(&worker.node, &commands, name)?;
                replay_alone(&worker, &commands).await.map_err(|error| apply_error(at, error))?;
            } else if batches.is_full() {
                batches.submit(ignore).await.map_err(batch_error)?;
            }
        }
        let bytes_read = bytes_before + file.parser().offset().0;
        current_load.progress.bytes.store(bytes_read, Ordering::Relaxed);
        tokio::task::yield_now().await;
        backpressure::wait_for_defrag(&worker.node).await;
    }
    if let Some((at, range)) = file.damage() {
        return Err(corruption(name, file_bytes, at, &range));
    }
    match (file.torn_at(), file.tail_damage()?) {
        (Some(at), Some(damage)) => Err(corruption(name, file_bytes, at, &damage)),
        (torn_at, _) => Ok(ReplayOutcome { verifier, torn_at, position, shard_epoch }),
    }
}
