//! The private folder in which a restore works. It holds decrypted data.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

/// Exists once the target holds only what this restore has written.
const BEGUN: &str = "begun";

pub(in crate::backup) struct Scratch {
    path: PathBuf,
    /// Whether it stays after an error, for `--resume`.
    is_kept: bool,
    resumes: bool,
    _lock: File,
}

impl Scratch {
    /// A folder for this process alone.
    pub(in crate::backup) fn temporary(parent: Option<&Path>) -> anyhow::Result<Scratch> {
        Scratch::open(
            parent,
            &format!("{}-{}", std::process::id(), jiff::Timestamp::now().subsec_nanosecond()),
            false,
        )
    }

    /// The folder of the restore with this id.
    pub(super) fn open(parent: Option<&Path>, id: &str, resumes: bool) -> anyhow::Result<Scratch> {
        let parent = std::path::absolute(parent.map_or_else(std::env::temp_dir, Path::to_owned))?;
        let path = parent.join(format!("slotward-restore-{id}"));
        match fs::create_dir_all(&parent).and_then(|()| DirBuilder::new().mode(0o700).create(&path))
        {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && path.exists() => {}
            made => made.with_context(|| format!("cannot make {} (--scratch)", path.display()))?,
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
            "the same restore is running in {}",
            path.display()
        );
        Ok(Scratch { is_kept: resumes || path.join(BEGUN).exists(), path, resumes, _lock: lock })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// An empty folder for an engine.
    pub(super) fn work_folder(&self) -> anyhow::Result<PathBuf> {
        let folder = self.path.join("work");
        let _missing = fs::remove_dir_all(&folder);
        fs::create_dir(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
        Ok(folder)
    }

    /// Whether an earlier run has left this file, and it is to be used.
    pub(super) fn has_kept(&self, file: &Path) -> bool {
        self.resumes && file.exists()
    }

    pub(super) fn has_begun(&self) -> bool {
        self.has_kept(&self.path.join(BEGUN))
    }

    /// Forgets that the restore has begun, unless the target has one of these ids.
    pub(super) fn expect_target(&self, ids: &[String]) -> std::io::Result<()> {
        let path = self.path.join(BEGUN);
        if ids.contains(&fs::read_to_string(&path)?) { Ok(()) } else { fs::remove_file(path) }
    }

    pub(super) fn keep(&mut self) {
        self.is_kept = true;
    }

    pub(super) fn begin(&self, target: &str) -> anyhow::Result<()> {
        Ok(fs::write(self.path.join(BEGUN), target)?)
    }

    pub(super) fn finish(mut self) {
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
