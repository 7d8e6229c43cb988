//! A sentinel's disk: real files, and what a power cut leaves of them.
//!
//! Only the log's segments lose data. All other files get their name after an fsync.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use slotward_commands::Random;
use tempfile::TempDir;

use crate::raft::SEGMENT_PREFIX;

/// A bug that the simulation must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plant {
    None,
    /// Entries are acknowledged once they are written.
    AcknowledgeBeforeFsync,
}

impl Plant {
    pub(super) const ALL: [Plant; 2] = [Plant::None, Plant::AcknowledgeBeforeFsync];
}

/// The files of a directory, by path.
pub(super) type Backup = BTreeMap<PathBuf, Vec<u8>>;

pub(super) struct Disk {
    dir: TempDir,
    /// The length of each file at its last fsync.
    synced: BTreeMap<PathBuf, usize>,
    /// The duration of a write.
    pub(super) latency: Duration,
    /// Whether the process is killed in its next fsync, which then has no effect.
    pub(super) kills_in_sync: bool,
    pub(super) has_killed: bool,
    pub(super) plant: Plant,
}

impl Disk {
    pub(super) fn new(plant: Plant) -> Disk {
        Disk {
            dir: TempDir::new().unwrap(),
            synced: BTreeMap::new(),
            latency: Duration::from_millis(1),
            kills_in_sync: false,
            has_killed: false,
            plant,
        }
    }

    pub(super) fn path(&self) -> PathBuf {
        // The path of a descriptor is canonical too.
        self.dir.path().canonicalize().unwrap()
    }

    /// Returns whether the fsync succeeds.
    pub(super) fn sync(&mut self, path: PathBuf) -> bool {
        self.has_killed |= std::mem::take(&mut self.kills_in_sync);
        if !self.has_killed {
            let len = fs::metadata(&path).unwrap().len();
            self.synced.insert(path, len as usize);
        }
        !self.has_killed
    }

    /// Loses a random part of what was not fsynced. The file is cut there, or has zeros.
    pub(super) fn cut_power(&mut self, random: &mut Random) {
        let is_segment = |path: &PathBuf| {
            path.file_name().unwrap().to_str().unwrap().starts_with(SEGMENT_PREFIX)
        };
        for (path, mut bytes) in self.backup().into_iter().filter(|(path, _)| is_segment(path)) {
            let synced = self.synced.get(&path).copied().unwrap_or(0).min(bytes.len());
            let kept = synced + random.below((bytes.len() - synced + 1) as u64) as usize;
            match random.below(3) {
                0 => bytes.truncate(synced),
                // A new file gets its length with its data.
                1 if synced > 0 => bytes[kept..].fill(0),
                _ => bytes.truncate(kept),
            }
            self.store(path, &bytes);
        }
    }

    pub(super) fn backup(&self) -> Backup {
        let paths = fs::read_dir(self.path()).unwrap().map(|entry| entry.unwrap().path());
        paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
    }

    /// Replaces all files.
    pub(super) fn restore(&mut self, backup: Backup) {
        self.backup().into_keys().for_each(|path| fs::remove_file(path).unwrap());
        self.synced.clear();
        backup.into_iter().for_each(|(path, bytes)| self.store(path, &bytes));
    }

    fn store(&mut self, path: PathBuf, bytes: &[u8]) {
        fs::write(&path, bytes).unwrap();
        self.synced.insert(path, bytes.len());
    }
}

#[test]
fn records_that_a_restart_has_read_survive_a_power_cut() {
    use super::seams::{self, Hardware};
    use crate::raft::wal::{Kind, Record, Wal};

    let hardware = Hardware::new(Plant::None);
    seams::set_current(Some(hardware.clone()));
    let dir = hardware.disk.lock().unwrap().path();
    let written = [Record { kind: Kind::Entry, index: 0, payload: vec![7; 100] }];
    Wal::open(&dir).unwrap().0.append(&written).unwrap();
    // Raft acknowledges an entry that it already has without writing it again.
    assert_eq!(Wal::open(&dir).unwrap().1, written);
    hardware.disk.lock().unwrap().cut_power(&mut Random::new(1));
    assert_eq!(Wal::open(&dir).unwrap().1, written);
    seams::set_current(None);
}
