//! Checks all files of a process at startup, and converts them in the background.
//!
//! Progress is not recorded anywhere: each file's header shows whether it is done.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use slotward_system::{Directory, sync_directory};

use crate::convert::CONVERSION_SUFFIX;
use crate::disk::cipher_for;
use crate::files::{files_in, split, unreadable};
use crate::format::FileKind;
use crate::keys::KeySet;
use crate::open_file::TRUNCATION_SUFFIX;
use crate::store::{KeyStore, canonical};

/// The most passes over files that change while they are copied, and the delay between two.
const PASSES_MAX: usize = 20;
const PASS_DELAY: Duration = Duration::from_millis(10);

/// The state of the background conversion.
#[derive(Clone, Default)]
pub(crate) struct RekeyState {
    pub(crate) is_running: bool,
    /// Whether it has been requested again since its last run began.
    is_requested: bool,
    /// The plaintext that has been copied since the process started.
    pub(crate) bytes: u64,
    pub(crate) error: Option<String>,
}

impl KeyStore {
    /// Takes the keys of a starting process, which owns those of `files` that exist. Call this before
    /// any of them is read or written.
    ///
    /// # Errors
    /// If a file needs a key that `keys` lack. Nothing has been changed then.
    pub fn start(&self, keys: KeySet, files: &[PathBuf]) -> io::Result<()> {
        self.set_keys(keys.clone())?;
        for path in files {
            match self.inspect(path) {
                // Damage is left to the file's reader, like the errors below.
                Ok(None | Some(FileKind::LostHeader)) => {}
                Ok(Some(kind)) => drop(cipher_for(&kind, &keys, path)?),
                Err(error) if error.kind() == ErrorKind::Unsupported => return Err(error),
                // Whether the process can do without this file is for its reader to decide.
                Err(error) => tracing::warn!("{error}"),
            }
        }
        self.remove_leftovers(files);
        if keys.has_keys() {
            tracing::info!("encryption at rest: new files use {}", keys.current());
        }
        match self.pending_paths().len() {
            0 => {}
            count => tracing::warn!(
                "{count} files do not use {} yet: run `slotward cluster rekey`",
                keys.current()
            ),
        }
        Ok(())
    }

    /// Records the key of a file that was not written through this store, such as a hard link.
    ///
    /// # Errors
    /// If its header cannot be read.
    pub fn track(&self, path: &Path) -> io::Result<()> {
        self.inspect(path).map(drop)
    }

    /// Reads and records a file's header. Returns `None` if there is no such file.
    fn inspect(&self, path: &Path) -> io::Result<Option<FileKind>> {
        let lock = self.lock(path);
        let read = || {
            // Opening a pipe would block.
            if !fs::metadata(path)?.is_file() {
                return Err(ErrorKind::NotFound.into());
            }
            FileKind::read(&mut File::open(path)?)
        };
        match read() {
            Ok(kind) => {
                lock.observe(kind.protection());
                Ok(Some(kind))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // If the file comes back, a conversion must still know about its writer.
                if lock.writers().is_empty() {
                    lock.forget();
                }
                Ok(None)
            }
            Err(error) => Err(unreadable(path, &error)),
        }
    }

    /// Removes the copies that a crash has left. They may hold plaintext, or have a retired key.
    fn remove_leftovers(&self, files: &[PathBuf]) {
        let own: BTreeSet<PathBuf> = files.iter().map(|path| canonical(path)).collect();
        for path in &own {
            let _read_only = slotward_system::remove_temp_file(path);
        }
        for directory in directories(&own) {
            let is_leftover = |name: &str| {
                let original = [CONVERSION_SUFFIX, TRUNCATION_SUFFIX]
                    .iter()
                    .find_map(|suffix| name.strip_prefix('.')?.strip_suffix(suffix));
                // Another process in this directory may be converting a file of its own.
                let original = original.map(|name| directory.join(name));
                original.is_some_and(|path| own.contains(&path) || !path.exists())
            };
            for path in files_in(directory, is_leftover).unwrap_or_default() {
                let _read_only = fs::remove_file(path);
            }
        }
    }

    /// Replaces the keys, and starts to convert `files` and all files written since the start.
    /// [`KeyStore::info`] reports the progress. Keys that `keys` lack stay in memory until no file
    /// needs them, which repairs an overwritten key file.
    ///
    /// # Errors
    /// If a header cannot be read, or a file needs a key and `keys` have none.
    pub fn start_rekey(self: &Arc<Self>, keys: KeySet, files: &[PathBuf]) -> io::Result<()> {
        // An operator may have added or removed files.
        for path in self.known_paths().iter().chain(files) {
            self.inspect(path)?;
        }
        self.set_keys_for_rekey(keys)?;
        let mut state = self.rekey.lock();
        state.is_requested = true;
        if !state.is_running {
            let store = Arc::clone(self);
            std::thread::Builder::new().name("rekey".into()).spawn(move || store.run_rekey())?;
            state.is_running = true;
        }
        Ok(())
    }

    fn run_rekey(self: &Arc<Self>) {
        let mut state = self.rekey.lock();
        while std::mem::take(&mut state.is_requested) {
            state.error = None;
            drop(state);
            let result = self.convert_all();
            self.drop_retained_keys();
            match &result {
                Ok(()) => tracing::info!("all files use {}", self.keys().current()),
                Err(error) => tracing::error!("{error}"),
            }
            state = self.rekey.lock();
            state.error = result.err();
        }
        state.is_running = false;
    }

    /// A file that fails does not keep the others from being converted.
    fn convert_all(self: &Arc<Self>) -> Result<(), String> {
        let mut errors = BTreeMap::new();
        for _ in 0..PASSES_MAX {
            let mut pending = self.pending_paths();
            pending.retain(|path| !errors.contains_key(path));
            if pending.is_empty() {
                break;
            }
            for path in pending {
                if let Err(error) = self.convert_file(&path) {
                    errors.insert(path, error.to_string());
                }
            }
            std::thread::sleep(PASS_DELAY);
        }
        if let Some(path) = self.pending_paths().first() {
            let cause = errors.get(path).map_or("it keeps changing", String::as_str);
            return Err(format!("cannot convert {}: {cause}", path.display()));
        }
        // The old key may be deleted next, so a crash must not bring back a file that was removed.
        for directory in directories(&self.known_paths()) {
            match sync_directory(directory) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(format!("cannot fsync {}: {error}", directory.display()));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn convert_file(self: &Arc<Self>, path: &Path) -> io::Result<()> {
        let (directory, name) = split(path)?;
        check_free_space(path)?;
        let modified = fs::metadata(path).and_then(|file| file.modified());
        // The copy gets the original's permissions when it is renamed.
        self.disk(Directory::private(directory)).convert(name)?;
        // Operators go by the age of a snapshot, and so does the warning about an outdated AOF.
        let _best_effort = modified.and_then(|time| File::open(path)?.set_modified(time));
        Ok(())
    }
}

fn directories<'p>(files: impl IntoIterator<Item = &'p PathBuf>) -> BTreeSet<&'p Path> {
    files.into_iter().filter_map(|path| path.parent()).collect()
}

/// A copy that filled the disk would make the node refuse writes.
fn check_free_space(path: &Path) -> io::Result<()> {
    let (Ok(file), Ok(disk)) = (fs::metadata(path), rustix::fs::statvfs(path)) else {
        return Ok(());
    };
    let needed = file.len() + file.len() / 8;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    // Some file systems report no size.
    if disk.f_blocks > 0 && free < needed {
        let cause = format!("its copy needs {needed} bytes of disk space, and {free} are free");
        return Err(io::Error::new(ErrorKind::StorageFull, cause));
    }
    Ok(())
}
