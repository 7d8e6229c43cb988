//! The private working directory of a restore or a migration.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use slotward_encryption::{KeySet, KeyStore, key_store};

const PREFIX: &str = "slotward-restore-";
/// Marker file, created once the target holds only data written by this restore.
const STARTED_MARKER: &str = "begun";

/// Another process has locked the directory.
#[derive(Debug, thiserror::Error)]
#[error("the same restore is running in {}", .0.display())]
pub(crate) struct AlreadyRunning(pub(crate) PathBuf);

pub(crate) struct Scratch {
    path: PathBuf,
    /// Whether to keep the directory after an error, for `--resume`.
    is_kept: bool,
    resumes: bool,
    has_begun: bool,
    /// The keys of the snapshots in it.
    store: Arc<KeyStore>,
    _lock: File,
}

impl Scratch {
    /// Creates a directory private to this process.
    pub(crate) fn temporary(parent: Option<&Path>) -> anyhow::Result<Scratch> {
        Scratch::open(
            parent,
            &format!("{}-{}", std::process::id(), jiff::Timestamp::now().subsec_nanosecond()),
            false,
        )
    }

    /// Opens the directory of the restore with this ID.
    pub(crate) fn open(parent: Option<&Path>, id: &str, resumes: bool) -> anyhow::Result<Scratch> {
        let parent = std::path::absolute(parent.map_or_else(std::env::temp_dir, Path::to_owned))?;
        let path = parent.join(format!("{PREFIX}{id}"));
        match fs::create_dir_all(&parent).and_then(|()| DirBuilder::new().mode(0o700).create(&path))
        {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && path.exists() => {}
            made => {
                made.with_context(|| format!("cannot create {} (--scratch)", path.display()))?
            }
        }
        let found = fs::symlink_metadata(&path)?;
        ensure!(
            found.is_dir() && found.uid() == rustix::process::geteuid().as_raw(),
            "{} belongs to another user",
            path.display()
        );
        let lock = File::open(&path)?;
        ensure!(
            !matches!(lock.try_lock(), Err(fs::TryLockError::WouldBlock)),
            AlreadyRunning(path)
        );
        Ok(Scratch {
            is_kept: resumes || path.join(STARTED_MARKER).exists(),
            path,
            resumes,
            has_begun: false,
            store: Arc::clone(key_store()),
            _lock: lock,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn store(&self) -> &Arc<KeyStore> {
        &self.store
    }

    /// Encrypts new snapshots even without a key file, with a key that ends with this process.
    pub(crate) fn ensure_encrypted(&mut self) -> anyhow::Result<()> {
        if !self.store.is_enabled() {
            self.store = KeyStore::new(KeySet::generate()?.or_plaintext());
        }
        Ok(())
    }

    /// Creates an empty directory for a scratch node.
    pub(crate) fn work_directory(&self) -> anyhow::Result<PathBuf> {
        let directory = self.path.join("work");
        let _missing = fs::remove_dir_all(&directory);
        fs::create_dir(&directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
        Ok(directory)
    }

    /// Whether this file was left by an earlier run, with a key that this one has, and should be
    /// reused.
    pub(crate) fn can_reuse(&self, file: &Path) -> bool {
        self.resumes && self.store.open(file).is_ok()
    }

    /// Whether an earlier run has emptied the target.
    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// The id of an interrupted restore of this source, into a target with one of these replication ids.
    pub(crate) fn find_interrupted(
        parent: Option<&Path>,
        source: &str,
        ids: &[String],
    ) -> Option<String> {
        let entries = fs::read_dir(parent.map_or_else(std::env::temp_dir, Path::to_owned)).ok()?;
        entries.flatten().find_map(|entry| {
            let id = entry.file_name().to_str()?.strip_prefix(PREFIX)?.to_owned();
            (id.starts_with(source)
                && ids.contains(&fs::read_to_string(entry.path().join(STARTED_MARKER)).ok()?))
            .then_some(id)
        })
    }

    /// Marks this as the directory returned by [`Scratch::find_interrupted`].
    pub(crate) fn resumed(mut self) -> Scratch {
        self.has_begun = true;
        self
    }

    pub(crate) fn keep(&mut self) {
        self.is_kept = true;
    }

    pub(crate) fn mark_started(&self, target: &str) -> anyhow::Result<()> {
        Ok(fs::write(self.path.join(STARTED_MARKER), target)?)
    }

    pub(crate) fn finish(mut self) {
        self.is_kept = false;
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if !self.is_kept {
            let _remains = fs::remove_dir_all(&self.path);
        }
    }
}
