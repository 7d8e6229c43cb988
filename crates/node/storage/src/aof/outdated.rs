//! Keeps an AOF that is no longer written from replacing a newer snapshot at startup.
//!
//! While the AOF on disk is not kept up to date, each snapshot names it by a fingerprint. A node
//! that starts with `appendonly yes` and finds that AOF unchanged loads the snapshot instead.
//!
//! Conversely, an AOF that is closed at shutdown names the snapshot that has all of its writes. A
//! node that starts with `appendonly no` from any other snapshot may lack some of them. File times
//! never choose the file to load, because copying changes them.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use slotward_config::Settings;
use slotward_encryption::{files_in, key_store};
use slotward_engine::node::Node;
use slotward_keyspace::EncodingLimits;
use slotward_persistence::aof::Journal;
use slotward_rdb::{Event, ReadLimits, Reader, crc64};

use super::{directory, names};
use crate::aof::state::{AofState, OutdatedAof};
use crate::loading;

/// The snapshot's auxiliary field. Its value is the fingerprint, and then [`DIVERGED`] if it applies.
const AUX: &str = "slotward-outdated-aof";
/// Marks a snapshot that may lack some of the AOF's writes.
const DIVERGED: &str = " diverged";
/// The annotation that names a snapshot, by its fingerprint.
pub(super) const SAVED_PREFIX: &str = "#SAVED:";
/// The bytes at the end of each file that go into the fingerprint.
const TAIL_BYTES: u64 = 4096;

/// The auxiliary field for a snapshot of the data set after this many changes.
pub(crate) fn snapshot_aux(node: &Node, changes: u64) -> Option<(&'static str, String)> {
    let outdated = AofState::of(node).outdated.lock();
    let outdated = outdated.as_ref().filter(|outdated| changes >= outdated.changes_min)?;
    Some((AUX, outdated.label.clone()))
}

/// Records that the data set is now the master's, which supersedes all that the AOF holds.
pub fn note_synced_with_master(node: &Node) {
    if let Some(outdated) = AofState::of(node).outdated.lock().as_mut() {
        outdated.label = outdated.label.replace(DIVERGED, "");
        outdated.changes_min = 0;
    }
}

/// Identifies the contents of an AOF.
struct Fingerprint {
    hash: String,
    paths: Vec<PathBuf>,
    /// The end of the last file.
    tail: Vec<u8>,
}

impl Fingerprint {
    /// The annotations after the last command.
    fn trailer(&self) -> impl Iterator<Item = &[u8]> {
        let lines = self.tail.split_inclusive(|byte| *byte == b'\n').rev();
        lines.take_while(|line| line.starts_with(b"#"))
    }
}

/// Returns the length and the last bytes of a file.
fn read_tail(path: &Path) -> io::Result<(u64, Vec<u8>)> {
    let mut file = key_store().open(path)?;
    let mut tail = Vec::new();
    let len = file.len()?;
    file.seek(SeekFrom::Start(len.saturating_sub(TAIL_BYTES)))?;
    file.read_to_end(&mut tail)?;
    Ok((len, tail))
}

fn aof_path(settings: &Settings) -> PathBuf {
    Path::new(&settings.dir).join(&settings.appenddirname)
}

fn manifest_path(settings: &Settings) -> PathBuf {
    aof_path(settings).join(names(settings).manifest())
}

/// Returns `None` if there is no AOF.
fn fingerprint(settings: &Settings) -> anyhow::Result<Option<Fingerprint>> {
    let journal = Journal::open(Arc::new(directory(settings)), names(settings))?;
    let mut crc = 0;
    let mut paths = Vec::new();
    let mut tail = Vec::new();
    for part in journal.manifest().parts() {
        let path = aof_path(settings).join(&part.name);
        let (len, bytes) = read_tail(&path)?;
        crc = crc64(crc64(crc, format!("{} {len} ", part.name).as_bytes()), &bytes);
        paths.push(path);
        tail = bytes;
    }
    Ok((!paths.is_empty()).then(|| Fingerprint { hash: format!("{crc:016x}"), paths, tail }))
}

fn snapshot_path(settings: &Settings) -> PathBuf {
    Path::new(&settings.dir).join(&settings.dbfilename)
}

/// The annotation that names the snapshot on disk.
fn snapshot_line(settings: &Settings) -> Option<String> {
    let (len, tail) = read_tail(&snapshot_path(settings)).ok()?;
    Some(format!("{SAVED_PREFIX}{len}:{:016x}\r\n", crc64(0, &tail)))
}

/// The annotation for the end of the AOF, if the snapshot has all writes. Commands have stopped.
pub(super) fn saved_line(node: &Node) -> Option<String> {
    let has_saved = node.persistence.saves.state().count > 0;
    let is_current = has_saved && node.persistence.saves.unsaved_changes(node.stats.changes()) == 0;
    is_current.then(|| snapshot_line(&node.live.load().settings))?
}

/// The snapshot's label, if it names this AOF. Reads only the header.
fn label_for(settings: &Settings, aof: &Fingerprint) -> Option<String> {
    let limits = EncodingLimits::default();
    let mut reader =
        Reader::new(key_store().open(&snapshot_path(settings)).ok()?, &limits, ReadLimits::NONE);
    while let Ok(Event::Aux { name, value }) = reader.next_event() {
        if name == AUX.as_bytes() {
            return String::from_utf8(value).ok().filter(|label| label.starts_with(&aof.hash));
        }
    }
    None
}

/// Records that the writer has stopped appending, so that every later snapshot is newer.
pub(super) fn note_closed(node: &Node) {
    let settings = node.live.load().settings.clone();
    // An AOF that cannot be read here cannot be loaded either.
    let Ok(Some(aof)) = node.persistence.disk.aof.watch(|| fingerprint(&settings)) else { return };
    let mut outdated = AofState::of(node).outdated.lock();
    // What was known of this AOF before an attempt to restart it still holds.
    if !outdated.as_ref().is_some_and(|known| known.label.starts_with(&aof.hash)) {
        *outdated = Some(OutdatedAof { label: aof.hash, changes_min: 0 });
    }
}

/// Records an AOF in the directory of a node that has started with `appendonly no`, and warns if it
/// may have writes that the loaded snapshot lacks.
pub(crate) fn note_unused(node: &Node) {
    let settings = node.live.load().settings.clone();
    let Ok(Some(aof)) = fingerprint(&settings) else { return };
    if let Some(label) = label_for(&settings, &aof) {
        *AofState::of(node).outdated.lock() = Some(OutdatedAof { label, changes_min: 0 });
        return;
    }
    let is_saved = snapshot_line(&settings)
        .is_some_and(|saved| aof.trailer().any(|line| line == saved.as_bytes()));
    let mut label = aof.hash;
    if !is_saved {
        tracing::warn!(
            "the AOF in {} may be newer than the snapshot, and is not loaded because appendonly is no",
            settings.appenddirname
        );
        label.push_str(DIVERGED);
    }
    // Without a write, a start with the wrong setting can still be undone.
    let changes_min = node.stats.changes() + 1;
    *AofState::of(node).outdated.lock() = Some(OutdatedAof { label, changes_min });
}

/// Whether the snapshot is newer than the AOF, and must be loaded in its place.
///
/// # Errors
/// If each of them may have writes that the other lacks.
pub(super) fn is_superseded_by_snapshot(node: &Node, settings: &Settings) -> anyhow::Result<bool> {
    // Loading reports an unreadable AOF.
    let Ok(Some(aof)) = fingerprint(settings) else { return Ok(false) };
    let Some(label) = label_for(settings, &aof) else {
        protect_foreign_snapshot(settings, &aof)?;
        return Ok(false);
    };
    let Settings { dbfilename, appenddirname, .. } = settings;
    if label.ends_with(DIVERGED) {
        bail!(
            "{dbfilename} has writes that were made while appendonly was no, and the AOF in \
             {appenddirname} may have earlier ones that {dbfilename} lacks. Move the one that you do not \
             want out of {}",
            settings.dir
        );
    }
    tracing::warn!("{dbfilename} is newer than the AOF in {appenddirname}, and replaces it");
    *AofState::of(node).outdated.lock() = Some(OutdatedAof { label, changes_min: 0 });
    Ok(true)
}

/// Records that the node has saved a snapshot, by giving the AOF's manifest a later file time. If
/// the snapshot is newer than the AOF, its label says so.
pub(crate) async fn note_snapshot(node: &Node) {
    if node.persistence.aof.is_off() && AofState::of(node).outdated.lock().is_none() {
        return;
    }
    let settings = node.live.load().settings.clone();
    let touch = move || {
        let manifest = fs::File::open(manifest_path(&settings))?;
        manifest.set_modified(fs::metadata(snapshot_path(&settings))?.modified()?)?;
        manifest.sync_all()
    };
    // After a failure, the next start at worst takes the snapshot for another program's.
    let _best_effort = slotward_tasks::spawn_blocking(touch).await;
}

/// Protects a snapshot that Redis, an older version or an operator has put beside the AOF. They
/// leave no sign other than the files' times.
fn protect_foreign_snapshot(settings: &Settings, aof: &Fingerprint) -> anyhow::Result<()> {
    let modified = |path: &PathBuf| fs::metadata(path).and_then(|file| file.modified()).ok();
    let written_at = aof.paths.iter().chain([&manifest_path(settings)]).filter_map(modified).max();
    let saved_at = modified(&snapshot_path(settings));
    let is_later = saved_at > written_at;
    let Some(line) = snapshot_line(settings) else { return Ok(()) };
    let Settings { dir, dbfilename, appenddirname, .. } = settings;
    match aof.trailer().find(|line| line.starts_with(SAVED_PREFIX.as_bytes())) {
        Some(saved) if saved == line.as_bytes() => {}
        Some(_) if is_later => bail!(
            "{dbfilename} was replaced after the AOF in {appenddirname} was closed, and may be \
             newer. Move the one that you do not want out of {dir}"
        ),
        // The node has saved it since that shutdown.
        Some(_) if saved_at == modified(&manifest_path(settings)) => {}
        None if !is_later => {}
        // `mv` keeps an old backup's time. Redis saves a later snapshot whenever it shuts down.
        Some(_) | None => {
            let kept = loading::keep_copy(Path::new(dir), dbfilename, "unloaded")
                .with_context(|| format!("cannot keep {dbfilename} under another name"))?;
            tracing::warn!(
                "{dbfilename} may differ from the AOF, which is loaded. The snapshot is kept as \
                 {kept}. If it has the data that you want, start from it without {appenddirname}"
            );
        }
    }
    Ok(())
}

/// Keeps the AOF's files under another name if they may hold writes that the data set lacks. A new
/// base is about to replace them, and must not be installed if this fails.
pub(super) fn back_up_if_diverged(node: &Node) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    let label = AofState::of(node).outdated.lock().as_ref().map(|outdated| outdated.label.clone());
    let Some(hash) = label.as_ref().and_then(|label| label.strip_suffix(DIVERGED)) else {
        return Ok(());
    };
    let name = format!("{}.replaced-{hash}", settings.appenddirname);
    if !Path::new(&settings.dir).join(&name).is_dir() {
        copy_aof(&settings, &name).with_context(|| format!("cannot keep the old AOF as {name}"))?;
    }
    tracing::warn!("the old AOF was never loaded, and is kept as {name}");
    Ok(())
}

/// Copies the AOF to a directory beside it, which gets `name` only once it is complete.
fn copy_aof(settings: &Settings, name: &str) -> anyhow::Result<()> {
    let parent = Path::new(&settings.dir);
    let unfinished = parent.join(format!("temp-{name}"));
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished)?;
    }
    fs::create_dir(&unfinished)?;
    let mut paths = fingerprint(settings)?.map(|aof| aof.paths).unwrap_or_default();
    paths.push(manifest_path(settings));
    // A single-file AOF has no manifest.
    for path in paths.iter().filter(|path| path.exists()) {
        let copy = unfinished.join(path.file_name().unwrap_or_default());
        // Some file systems have no hard links.
        if fs::hard_link(path, &copy).is_err() {
            fs::copy(path, &copy)?;
            fs::File::open(&copy)?.sync_all()?;
        }
    }
    slotward_system::sync_directory(&unfinished)?;
    fs::rename(&unfinished, parent.join(name))?;
    for path in files_in(&parent.join(name), |name| !name.ends_with(".manifest"))? {
        key_store().track(&path)?;
    }
    Ok(slotward_system::sync_directory(parent)?)
}
