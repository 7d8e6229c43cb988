//! A store backed by a local directory.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use slotward_persistence::{Disk, Replacement};
use slotward_system::{Directory, sync_directory};

use super::{Store, StoredObject, Upload};

/// Suffix of a file until it is complete. No finished backup file has it.
pub const UNFINISHED_SUFFIX: &str = ".unfinished";

/// A directory with one subdirectory per backup.
pub(super) struct DirectoryStore(PathBuf);

impl DirectoryStore {
    /// The store at this path, which need not exist yet.
    pub(super) fn new(path: &str) -> DirectoryStore {
        DirectoryStore(PathBuf::from(path))
    }
}

struct DirectoryUpload {
    file: Replacement,
    name: String,
    unfinished: PathBuf,
}

impl Write for DirectoryUpload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for DirectoryUpload {
    fn make_private(&self) {
        slotward_system::make_private(&self.unfinished);
    }

    fn finish(self: Box<Self>) -> anyhow::Result<()> {
        Ok(self.file.commit(&self.name)?)
    }
}

/// Durably creates a directory and its parents.
fn make_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() || path == Path::new("") {
        return Ok(());
    }
    let parent = path.parent().unwrap_or(Path::new(""));
    make_directory(parent)?;
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    sync_directory(parent)
}

impl Store for DirectoryStore {
    fn create(&self, name: &str, _bytes_expected: u64) -> anyhow::Result<Box<dyn Upload>> {
        let path = self.0.join(name);
        let context = || format!("cannot write {}", path.display());
        let directory = path.parent().expect("the path is inside the store");
        make_directory(directory).with_context(context)?;
        let name =
            path.file_name().and_then(|name| name.to_str()).with_context(context)?.to_owned();
        let disk: Arc<dyn Disk> = Arc::new(Directory::new(directory));
        let file = Replacement::begin(disk, &format!("{name}{UNFINISHED_SUFFIX}"))
            .with_context(context)?;
        Ok(Box::new(DirectoryUpload {
            file,
            unfinished: directory.join(format!("{name}{UNFINISHED_SUFFIX}")),
            name,
        }))
    }

    fn create_new(&self, name: &str, content: &[u8]) -> anyhow::Result<bool> {
        let path = self.0.join(name);
        let directory = path.parent().expect("the path is inside the store");
        let create = || {
            make_directory(directory)?;
            let mut file = File::create_new(&path)?;
            let written = file.write_all(content).and_then(|()| file.sync_all());
            written.inspect_err(|_| drop(fs::remove_file(&path)))?;
            sync_directory(directory)
        };
        match create() {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            created => {
                created.map(|()| true).with_context(|| format!("cannot write {}", path.display()))
            }
        }
    }

    fn open(&self, name: &str, from: u64) -> anyhow::Result<Option<Box<dyn Read + Send>>> {
        let path = self.0.join(name);
        let mut file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
        };
        file.seek(SeekFrom::Start(from))?;
        Ok(Some(Box::new(file)))
    }

    fn list(&self, prefix: &str) -> anyhow::Result<Vec<StoredObject>> {
        let mut found = Vec::new();
        let mut directories = vec![String::new()];
        while let Some(directory) = directories.pop() {
            let path = self.0.join(&directory);
            let entries = match fs::read_dir(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries.with_context(|| format!("cannot read {}", path.display()))?,
            };
            for entry in entries {
                let entry = entry?;
                let Ok(name) = entry.file_name().into_string() else { continue };
                let name = format!("{directory}{name}");
                let metadata = match entry.metadata() {
                    // A running backup has renamed it.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    metadata => metadata?,
                };
                if metadata.is_dir() {
                    let name = format!("{name}/");
                    if name != "lost+found/"
                        && (name.starts_with(prefix) || prefix.starts_with(&name))
                    {
                        directories.push(name);
                    }
                } else if name.starts_with(prefix) {
                    let age = metadata.modified().ok().and_then(|at| at.elapsed().ok());
                    found.push(StoredObject { name, bytes: metadata.len(), age });
                }
            }
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    fn remove(&self, name: &str) -> anyhow::Result<()> {
        let path = self.0.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("cannot remove {}", path.display()));
            }
            _ => {}
        }
        // Remove the backup's directory along with its last file.
        let _is_in_use = path.parent().map(fs::remove_dir);
        Ok(())
    }
}
