//! The directory of rollback files: data that this node had to discard and that no other node is
//! known to have.
//!
//! ```text
//! rollback/<created, ms since 1970>-<reason>-<port>-<contents>.<aof or rdb>
//! rollback/<that name>.replayed     empty; exists once a replay of the file has begun
//! ```
//!
//! `rollback.rs` writes them. **Invariant:** the size limit never removes the newest file.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_encryption::key_store;
use slotward_runtime::clock;
use slotward_topology::Topology;
use slotward_types::{Millis, UnixMillis};

/// Maximum size of a `SLOTWARD ROLLBACK READ` reply.
const READ_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of reports queued for the sentinels.
const PENDING_REPORTS_MAX: usize = 64;

/// A file expires only after this process has known it for this long, or for the whole retention
/// time if that is shorter. This leaves time to correct a clock that was wrong at startup.
const KNOWN_SECONDS_MIN: u64 = 24 * 3600;
const REPLAYED_SUFFIX: &str = ".replayed";

/// One rollback file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RollbackFile {
    /// The file's name.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written.
    pub created: UnixMillis,
    /// `tail`, `diverged`, `slots` or `region`.
    pub reason: String,
    /// When the last replay began.
    pub replayed: Option<UnixMillis>,
}

/// The node's rollback file state.
#[derive(Debug, Default)]
pub struct Rollbacks {
    count: AtomicU32,
    /// When this process first saw each file: by the wall clock, and by the monotonic one.
    first_seen: Mutex<BTreeMap<String, (UnixMillis, Millis)>>,
    /// Pending cluster history events: time and message.
    pending_reports: Mutex<Vec<(UnixMillis, String)>>,
    /// The last known topology of the epoch that the node's data belongs to. Used to identify
    /// writes that were part of a slot move.
    pub topology: ArcSwapOption<Topology>,
}

/// The rollback directory.
pub fn directory(settings: &Settings) -> PathBuf {
    Path::new(&settings.dir).join("rollback")
}

/// The files, oldest first.
pub fn list(settings: &Settings) -> io::Result<Vec<RollbackFile>> {
    let entries = match std::fs::read_dir(directory(settings)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let file = |entry: std::fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let (created, rest) =
            name.strip_suffix(".aof").or(name.strip_suffix(".rdb"))?.split_once('-')?;
        let created = UnixMillis(created.parse().ok()?);
        let reason = rest.split_once('-')?.0.to_owned();
        let replayed = replay_time(&marker_path(settings, &name));
        Some(RollbackFile { bytes: entry.metadata().ok()?.len(), created, reason, name, replayed })
    };
    let mut files: Vec<RollbackFile> = entries.filter_map(|entry| file(entry.ok()?)).collect();
    files.sort_by(|a, b| (a.created, &a.name).cmp(&(b.created, &b.name)));
    Ok(files)
}

fn marker_path(settings: &Settings, name: &str) -> PathBuf {
    directory(settings).join(format!("{name}{REPLAYED_SUFFIX}"))
}

fn replay_time(marker: &Path) -> Option<UnixMillis> {
    let modified = std::fs::metadata(marker).ok()?.modified().ok()?;
    let since_epoch = modified.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Some(UnixMillis(since_epoch.as_millis() as i64))
}

/// Records that a replay of the file begins.
pub fn mark_replayed(settings: &Settings, name: &str) -> io::Result<()> {
    path_of(settings, name)?;
    slotward_system::replace(&marker_path(settings, name), b"")
}

/// Removes a listed file and its marker.
fn remove(settings: &Settings, name: &str) -> io::Result<()> {
    key_store().remove(&path_of(settings, name)?)?;
    // Most files have none.
    let _absent = std::fs::remove_file(marker_path(settings, name));
    Ok(())
}

/// The path of a listed file. Client input is never used as a path.
fn path_of(settings: &Settings, name: &str) -> io::Result<PathBuf> {
    let file = list(settings)?.into_iter().find(|file| file.name == name);
    let file = file.ok_or_else(|| io::Error::other("no such rollback file"))?;
    Ok(directory(settings).join(file.name))
}

/// Reads a chunk of a file at `offset`; empty at EOF.
pub fn read(settings: &Settings, name: &str, offset: u64) -> io::Result<Vec<u8>> {
    let mut file = key_store().open_complete(&path_of(settings, name)?)?;
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(offset))?;
    file.take(READ_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Whether a file has exceeded `seconds_max`, by the wall clock and by the time that has passed
/// since the process saw it at `seen_at`. A jump of the clock alone therefore removes nothing.
fn is_expired(
    file: &RollbackFile,
    now: UnixMillis,
    (seen_at, known_for): (UnixMillis, Millis),
    seconds_max: u64,
) -> bool {
    let seconds_until = |time: UnixMillis| (time.0 - file.created.0).max(0).unsigned_abs() / 1000;
    let known_seconds = known_for.0 / 1000;
    seconds_until(now) >= seconds_max
        && seconds_until(seen_at) + known_seconds >= seconds_max
        && known_seconds >= seconds_max.min(KNOWN_SECONDS_MIN)
}

/// Whether the names differ only in their times, and in that the first has commands.
fn is_pair(writes: &RollbackFile, keys: &RollbackFile) -> bool {
    fn label<'f>(file: &'f RollbackFile, extension: &str) -> Option<&'f str> {
        Some(file.name.strip_suffix(extension)?.split_once('-')?.1)
    }
    label(writes, ".aof").is_some_and(|first| Some(first) == label(keys, ".rdb"))
}

/// The number of oldest files to remove: the `expired` ones, and those beyond the size limit.
fn excess_count(files: &[RollbackFile], expired: usize, bytes_max: u64) -> usize {
    // A region's lost writes and the keys of its replaced slots are two files of one rollback.
    let newest_count = match files {
        [.., writes, keys] if is_pair(writes, keys) => 2,
        _ => 1,
    };
    let mut excess = expired;
    while excess + newest_count < files.len()
        && files[excess..].iter().map(|file| file.bytes).sum::<u64>() > bytes_max
    {
        excess += 1;
    }
    excess
}

impl Rollbacks {
    /// The number of files at the last scan.
    pub fn count(&self) -> u32 {
        self.count.load(Ordering::Relaxed)
    }

    /// Removes a file.
    pub fn delete(&self, settings: &Settings, name: &str) -> io::Result<()> {
        remove(settings, name)?;
        self.count.store(list(settings)?.len() as u32, Ordering::Relaxed);
        Ok(())
    }

    /// Removes files beyond the retention limits and updates the file count.
    pub fn prune(&self, settings: &Settings, now: UnixMillis) -> io::Result<()> {
        let files = list(settings)?;
        let expired = self.count_expired(&files, now, settings.rollback_max_age);
        let excess = excess_count(&files, expired, settings.rollback_max_size);
        self.count.store((files.len() - excess) as u32, Ordering::Relaxed);
        for file in &files[..excess] {
            tracing::warn!(
                "removing the rollback file {}: rollback-max-age or rollback-max-size is exceeded",
                file.name
            );
            remove(settings, &file.name)?;
        }
        Ok(())
    }

    fn count_expired(&self, files: &[RollbackFile], now: UnixMillis, seconds_max: u64) -> usize {
        let mut first_seen = self.first_seen.lock();
        let uptime = clock::boot_now();
        let seen =
            |file: &RollbackFile| first_seen.get(&file.name).copied().unwrap_or((now, uptime));
        *first_seen = files.iter().map(|file| (file.name.clone(), seen(file))).collect();
        let expired = files.iter().take_while(|file| {
            let (seen_at, seen_uptime) = first_seen[&file.name];
            is_expired(file, now, (seen_at, uptime.since(seen_uptime)), seconds_max)
        });
        expired.count()
    }

    /// Queues reports for the cluster's history.
    pub fn report(&self, reports: Vec<(UnixMillis, String)>) {
        let mut pending_reports = self.pending_reports.lock();
        let spare = PENDING_REPORTS_MAX.saturating_sub(pending_reports.len());
        pending_reports.extend(reports.into_iter().take(spare));
    }

    /// Takes the queued reports.
    pub fn take_reports(&self) -> Vec<(UnixMillis, String)> {
        std::mem::take(&mut self.pending_reports.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn file() -> RollbackFile {
        let (name, reason) = Default::default();
        RollbackFile { name, bytes: 100, created: UnixMillis(0), reason, replayed: None }
    }

    #[test]
    fn size_limit_removes_the_oldest_and_keeps_the_newest() {
        let files = [file(), file(), file()];
        for (why, expired, bytes_max, excess) in [
            ("within both limits", 0, 300, 0),
            ("one is too old", 1, 300, 1),
            ("all are too old", 3, 300, 3),
            ("two fit", 0, 250, 1),
            ("not even one fits", 0, 1, 2),
        ] {
            assert_eq!(excess_count(&files, expired, bytes_max), excess, "{why}");
        }
    }

    #[test]
    fn a_large_data_set_does_not_displace_the_writes_of_its_own_rollback() {
        let excess = |names: [&str; 3]| {
            excess_count(&names.map(|name| RollbackFile { name: name.into(), ..file() }), 0, 1)
        };
        assert_eq!(excess(["1-tail-7-a.aof", "2-region-7-b.aof", "3-region-7-b.rdb"]), 1);
        assert_eq!(excess(["1-tail-7-a.aof", "2-region-7-b.aof", "3-region-7-c.rdb"]), 2);
    }

    #[test]
    fn a_clock_jump_expires_nothing() {
        let day = |number: u64| UnixMillis((number * DAY_MS) as i64);
        for (why, now, seen_at, known_days, want) in [
            ("a week has passed", 7, 0, 7, true),
            ("less has passed", 6, 0, 6, false),
            ("the clock jumps", 400, 0, 2, false),
            ("the clock is wrong at startup", 400, 400, 0, false),
            ("and is then corrected", 2, 400, 1, false),
            ("the node was down for long", 31, 30, 1, true),
        ] {
            let seen = (day(seen_at), Millis(known_days * DAY_MS));
            assert_eq!(is_expired(&file(), day(now), seen, 7 * 86_400), want, "{why}");
        }
    }
}
