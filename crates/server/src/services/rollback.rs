//! The directory of rollback files: data that this node had to discard and that no other node is
//! known to have.
//!
//! ```text
//! rollback/<created, ms since 1970>-<reason>-<port>-<contents>.<aof or rdb>
//! ```
//!
//! `persistence/rollback.rs` writes them. **Invariant:** the size limit never removes the newest file.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_topology::Topology;
use slotward_types::UnixMillis;

/// Maximum size of a `SLOTWARD ROLLBACK READ` reply.
const READ_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of reports queued for the sentinels.
const PENDING_REPORTS_MAX: usize = 64;

/// One rollback file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RollbackFile {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) created: UnixMillis,
    /// `tail`, `diverged`, `slots` or `region`.
    pub(crate) reason: String,
}

/// The node's rollback file state.
#[derive(Debug, Default)]
pub(crate) struct Rollbacks {
    count: AtomicU32,
    /// Pending cluster history events: time and message.
    pending_reports: Mutex<Vec<(UnixMillis, String)>>,
    /// The last known topology of the epoch that the node's data belongs to. Used to identify
    /// writes that were part of a slot move.
    pub(crate) topology: ArcSwapOption<Topology>,
}

/// The rollback directory.
pub(crate) fn folder(settings: &Settings) -> PathBuf {
    Path::new(&settings.dir).join("rollback")
}

/// The files, oldest first.
pub(crate) fn list(settings: &Settings) -> io::Result<Vec<RollbackFile>> {
    let entries = match std::fs::read_dir(folder(settings)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let file = |entry: std::fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let (created, rest) =
            name.strip_suffix(".aof").or(name.strip_suffix(".rdb"))?.split_once('-')?;
        let (created, reason) =
            (UnixMillis(created.parse().ok()?), rest.split_once('-')?.0.to_owned());
        Some(RollbackFile { bytes: entry.metadata().ok()?.len(), created, reason, name })
    };
    let mut files: Vec<RollbackFile> = entries.filter_map(|entry| file(entry.ok()?)).collect();
    files.sort_by(|a, b| (a.created, &a.name).cmp(&(b.created, &b.name)));
    Ok(files)
}

/// The path of a listed file. Client input is never used as a path.
fn path_of(settings: &Settings, name: &str) -> io::Result<PathBuf> {
    let file = list(settings)?.into_iter().find(|file| file.name == name);
    let file = file.ok_or_else(|| io::Error::other("no such rollback file"))?;
    Ok(folder(settings).join(file.name))
}

/// Reads a chunk of a file at `offset`; empty at EOF.
pub(crate) fn read(settings: &Settings, name: &str, offset: u64) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (std::fs::File::open(path_of(settings, name)?)?, Vec::new());
    file.seek(SeekFrom::Start(offset))?;
    file.take(READ_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The number of oldest files that exceed the retention limits.
fn excess_count(
    files: &[RollbackFile],
    now: UnixMillis,
    seconds_max: u64,
    bytes_max: u64,
) -> usize {
    let is_old = |file: &&RollbackFile| {
        u64::try_from(now.0 - file.created.0).is_ok_and(|age| age / 1000 >= seconds_max)
    };
    let mut excess = files.iter().take_while(is_old).count();
    while excess + 1 < files.len()
        && files[excess..].iter().map(|file| file.bytes).sum::<u64>() > bytes_max
    {
        excess += 1;
    }
    excess
}

impl Rollbacks {
    /// The number of files at the last scan.
    pub(crate) fn count(&self) -> u32 {
        self.count.load(Ordering::Relaxed)
    }

    /// Removes a file.
    pub(crate) fn delete(&self, settings: &Settings, name: &str) -> io::Result<()> {
        std::fs::remove_file(path_of(settings, name)?)?;
        self.count.store(list(settings)?.len() as u32, Ordering::Relaxed);
        Ok(())
    }

    /// Removes files beyond the retention limits and updates the file count.
    pub(crate) fn prune(&self, settings: &Settings, now: UnixMillis) -> io::Result<()> {
        let files = list(settings)?;
        let excess =
            excess_count(&files, now, settings.rollback_max_age, settings.rollback_max_size);
        self.count.store((files.len() - excess) as u32, Ordering::Relaxed);
        for file in &files[..excess] {
            tracing::warn!(
                "removing the rollback file {}: rollback-max-age or rollback-max-size is exceeded",
                file.name
            );
            std::fs::remove_file(folder(settings).join(&file.name))?;
        }
        Ok(())
    }

    /// Queues reports for the cluster's history.
    pub(crate) fn report(&self, reports: Vec<(UnixMillis, String)>) {
        let mut pending_reports = self.pending_reports.lock();
        let spare = PENDING_REPORTS_MAX.saturating_sub(pending_reports.len());
        pending_reports.extend(reports.into_iter().take(spare));
    }

    /// Takes the queued reports.
    pub(crate) fn take_reports(&self) -> Vec<(UnixMillis, String)> {
        std::mem::take(&mut self.pending_reports.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_is_oldest_first_and_size_limit_keeps_the_newest() {
        let file = |seconds: i64| RollbackFile {
            name: String::new(),
            bytes: 100,
            created: UnixMillis(seconds * 1000),
            reason: String::new(),
        };
        let files = [file(10), file(20), file(30)];
        for (why, seconds_max, bytes_max, excess) in [
            ("within both limits", 100, 300, 0),
            ("one is too old", 25, 300, 1),
            ("all are too old", 5, 300, 3),
            ("two fit", 100, 250, 1),
            ("not even one fits", 100, 1, 2),
        ] {
            assert_eq!(
                excess_count(&files, UnixMillis(40_000), seconds_max, bytes_max),
                excess,
                "{why}"
            );
        }
    }
}
