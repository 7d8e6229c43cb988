//! The keys in effect, and the files that need them.
//!
//! Whatever creates, replaces, renames or removes a file holds the lock on its path, and records the
//! outcome here. The state's own lock is never held during I/O, so a hung disk does not block `INFO`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, OnceLock, Weak};

use parking_lot::{Condvar, Mutex};

use crate::keys::{KeyError, KeySet, Protection};
use crate::open_file::OpenFile;
use crate::rekey::RekeyState;

/// The store of this process, which a node shares with its embedded sentinel. It starts without keys.
pub fn key_store() -> &'static Arc<KeyStore> {
    static STORE: LazyLock<Arc<KeyStore>> = LazyLock::new(Arc::default);
    &STORE
}

/// A set of keys that can be replaced, and the files that are stored with them.
#[derive(Default)]
pub struct KeyStore {
    state: Mutex<State>,
    unlocked: Condvar,
    pub(crate) rekey: Mutex<RekeyState>,
    /// Set once the key file is being watched.
    pub(crate) watcher: OnceLock<()>,
}

#[derive(Default)]
struct State {
    keys: Arc<KeySet>,
    /// What the key file listed when it was last read, or why it could not be read.
    key_file: Option<Result<Vec<Protection>, String>>,
    /// By canonical path.
    files: BTreeMap<PathBuf, KnownFile>,
    /// The locked paths, and the protection that each holder would give a new file.
    locked: BTreeMap<PathBuf, Protection>,
    last_version: u64,
}

struct KnownFile {
    protection: Protection,
    /// Changes when the file is replaced or opened for writing.
    version: u64,
    writers: Vec<Weak<Mutex<OpenFile>>>,
}

impl State {
    /// The files that exist or may be about to.
    fn uses(&self) -> impl Iterator<Item = (&PathBuf, Protection)> {
        let files = self.files.iter().map(|(path, file)| (path, file.protection));
        files.chain(self.locked.iter().map(|(path, protection)| (path, *protection)))
    }

    /// `keys`, and the keys in effect that files still need.
    fn with_needed(&self, mut keys: KeySet) -> KeySet {
        keys.retain_from(&self.keys, |protection| self.uses().any(|(_, used)| used == protection));
        keys
    }

    fn set_keys(&mut self, keys: KeySet) -> Result<(), KeyError> {
        let is_dropped = |protection| self.keys.lists(protection) && !keys.lists(protection);
        if let Some((file, protection)) = self.uses().find(|(_, used)| is_dropped(*used)) {
            return Err(KeyError::InUse { file: file.clone(), protection });
        }
        self.key_file = keys.path().map(|_| Ok(keys.without_retained().listed().collect()));
        self.keys = Arc::new(keys);
        Ok(())
    }

    fn key_file_problem(&self) -> Option<String> {
        let listed = match self.key_file.as_ref()? {
            Ok(listed) => listed,
            Err(error) => return Some(error.clone()),
        };
        // The next file gets the current key, even if none has it yet.
        let mut needed = self.uses().map(|(_, used)| used).chain([self.keys.current()]);
        let missing = needed.find(|used| self.keys.lists(*used) && !listed.contains(used))?;
        let path = self.keys.path()?.display();
        Some(format!("the encryption key file {path} lacks {missing}, which is in use"))
    }
}

impl KeyStore {
    /// A store with these keys.
    pub fn new(keys: KeySet) -> Arc<KeyStore> {
        let state = State { keys: Arc::new(keys), ..State::default() };
        Arc::new(KeyStore { state: Mutex::new(state), ..KeyStore::default() })
    }

    /// The keys in effect.
    pub fn keys(&self) -> Arc<KeySet> {
        Arc::clone(&self.state.lock().keys)
    }

    /// Whether new files are encrypted.
    pub fn is_enabled(&self) -> bool {
        self.keys().current() != Protection::Plaintext
    }

    /// Replaces the keys. Existing files keep theirs until they are converted.
    ///
    /// # Errors
    /// If a file needs a key that would be dropped. Nothing changes then.
    pub fn set_keys(&self, keys: KeySet) -> Result<(), KeyError> {
        self.state.lock().set_keys(keys)
    }

    /// Like [`KeyStore::set_keys`], but keeps the keys that files need, so that they can be
    /// converted. Decrypting them takes the old key in the file, as a sign that it is intended.
    pub(crate) fn set_keys_for_rekey(&self, keys: KeySet) -> Result<(), KeyError> {
        let mut state = self.state.lock();
        let keys = if keys.has_keys() { state.with_needed(keys) } else { keys };
        state.set_keys(keys)
    }

    /// Drops the keys that only [`KeyStore::set_keys_for_rekey`] has kept, unless files need them.
    pub(crate) fn drop_retained_keys(&self) {
        let mut state = self.state.lock();
        state.keys = Arc::new(state.with_needed(state.keys.without_retained()));
    }

    /// Records the content of the key file, unless `keys` have been replaced since it was read.
    pub(crate) fn record_key_file(&self, keys: &Arc<KeySet>, read: Result<KeySet, KeyError>) {
        let listed = read.map(|read| read.listed().collect()).map_err(|error| error.to_string());
        let mut state = self.state.lock();
        if Arc::ptr_eq(keys, &state.keys) {
            state.key_file = Some(listed);
        }
    }

    /// Why the process could not start again with its key file.
    pub(crate) fn key_file_problem(&self) -> Option<String> {
        self.state.lock().key_file_problem()
    }

    /// The fields of `INFO encryption`.
    pub fn info(&self) -> Vec<(String, String)> {
        // Before the files, so that the counts are final if no conversion is reported.
        let rekey = self.rekey.lock().clone();
        let state = self.state.lock();
        let current = state.keys.current();
        let mut counts: BTreeMap<Protection, u64> = state.keys.listed().map(|it| (it, 0)).collect();
        for file in state.files.values() {
            *counts.entry(file.protection).or_default() += 1;
        }
        let pending = state.files.values().filter(|file| file.protection != current).count();
        let key_file_problem = state.key_file_problem();
        let fields = [
            ("enabled", u8::from(current != Protection::Plaintext).to_string()),
            ("key_id", current.id()),
            ("pending_files", pending.to_string()),
            ("rekey_in_progress", u8::from(rekey.is_running).to_string()),
            ("rekeyed_bytes", rekey.bytes.to_string()),
            ("last_rekey_error", rekey.error.unwrap_or_default().replace(['\r', '\n'], " ")),
            ("key_file_ok", u8::from(key_file_problem.is_none()).to_string()),
            ("key_file_error", key_file_problem.unwrap_or_default().replace(['\r', '\n'], " ")),
        ];
        let fields = fields.map(|(name, value)| (format!("encryption_{name}"), value));
        let keys = counts.into_iter().enumerate().map(|(index, (protection, files))| {
            (format!("encryption_key{index}"), format!("id={},files={files}", protection.id()))
        });
        fields.into_iter().chain(keys).collect()
    }

    pub(crate) fn known_paths(&self) -> Vec<PathBuf> {
        self.state.lock().files.keys().cloned().collect()
    }

    /// The files that do not have the current key.
    pub(crate) fn pending_paths(&self) -> Vec<PathBuf> {
        let state = self.state.lock();
        let pending = state.uses().filter(|(_, used)| *used != state.keys.current());
        pending.map(|(path, _)| path.clone()).collect()
    }

    /// Locks a path. Take this before the lock of an [`OpenFile`].
    pub(crate) fn lock(&self, path: &Path) -> PathLock<'_> {
        let path = canonical(path);
        let mut state = self.state.lock();
        self.unlocked.wait_while(&mut state, |state| state.locked.contains_key(&path));
        let keys = Arc::clone(&state.keys);
        state.locked.insert(path.clone(), keys.current());
        PathLock { store: self, path, keys }
    }
}

/// The one spelling of the path of a file, which need not exist.
pub(crate) fn canonical(path: &Path) -> PathBuf {
    let resolve = || {
        let path = std::path::absolute(slotward_system::resolve_symlinks(path).ok()?).ok()?;
        Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
    };
    resolve().unwrap_or_else(|| path.to_owned())
}

/// The exclusive right to change which file a path refers to.
pub(crate) struct PathLock<'s> {
    store: &'s KeyStore,
    path: PathBuf,
    /// The current key of this set cannot be dropped while the lock is held.
    pub(crate) keys: Arc<KeySet>,
}

impl PathLock<'_> {
    /// The file's version, if it is known.
    pub(crate) fn version(&self) -> Option<u64> {
        self.store.state.lock().files.get(&self.path).map(|file| file.version)
    }

    pub(crate) fn writers(&self) -> Vec<Arc<Mutex<OpenFile>>> {
        let state = self.store.state.lock();
        let writers = state.files.get(&self.path).into_iter().flat_map(|file| &file.writers);
        writers.filter_map(Weak::upgrade).collect()
    }

    /// Records a new version of the file.
    pub(crate) fn record(&self, protection: Protection, writers: &[Arc<Mutex<OpenFile>>]) {
        let mut state = self.store.state.lock();
        state.last_version += 1;
        let writers = writers.iter().map(Arc::downgrade).collect();
        let file = KnownFile { protection, version: state.last_version, writers };
        state.files.insert(self.path.clone(), file);
    }

    /// Records what the file's header says.
    pub(crate) fn observe(&self, protection: Protection) {
        let known = self.store.state.lock().files.get(&self.path).map(|file| file.protection);
        if known != Some(protection) {
            self.record(protection, &self.writers());
        }
    }

    pub(crate) fn record_rename(&self, to: &PathLock<'_>) {
        let mut state = self.store.state.lock();
        match state.files.remove(&self.path) {
            Some(file) => state.files.insert(to.path.clone(), file),
            None => state.files.remove(&to.path),
        };
    }

    pub(crate) fn forget(&self) {
        self.store.state.lock().files.remove(&self.path);
    }
}

impl Drop for PathLock<'_> {
    fn drop(&mut self) {
        self.store.state.lock().locked.remove(&self.path);
        self.store.unlocked.notify_all();
    }
}
