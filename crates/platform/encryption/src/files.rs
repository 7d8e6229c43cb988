//! Encrypted files by path, in place of the functions of [`std::fs`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use slotward_persistence::{Disk, FileSink, FileSource};
use slotward_system::Directory;

use crate::disk::EncryptedDisk;
use crate::format::{FileKind, damaged_header};
use crate::store::KeyStore;
use crate::writer::FrameWriter;

impl KeyStore {
    /// Wraps a real directory.
    pub fn disk(self: &Arc<Self>, folder: Directory) -> EncryptedDisk {
        let directory = folder.as_path().to_owned();
        EncryptedDisk::new(Arc::new(folder), &directory, self)
    }

    /// Opens a file for reading.
    ///
    /// # Errors
    /// On an I/O error, or if its key is missing.
    pub fn open(self: &Arc<Self>, path: &Path) -> io::Result<Box<dyn FileSource>> {
        let (directory, name) = split(path)?;
        self.disk(Directory::new(directory)).open(name)
    }

    /// Creates a file, truncating any existing one.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn create(self: &Arc<Self>, path: &Path) -> io::Result<Box<dyn FileSink>> {
        let (directory, name) = split(path)?;
        self.disk(Directory::new(directory)).create(name)
    }

    /// Removes a file. After [`fs::remove_file`], a running conversion could bring it back.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn remove(self: &Arc<Self>, path: &Path) -> io::Result<()> {
        let (directory, name) = split(path)?;
        self.disk(Directory::new(directory)).remove(name)
    }

    /// Reads a file that [`KeyStore::replace`] has written.
    ///
    /// # Errors
    /// As for [`KeyStore::open`], and if the file is damaged or incomplete.
    pub fn read(self: &Arc<Self>, path: &Path) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open_complete(path)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Like [`KeyStore::read`], for text.
    ///
    /// # Errors
    /// As for [`KeyStore::read`], and if the text is not UTF-8.
    pub fn read_to_string(self: &Arc<Self>, path: &Path) -> io::Result<String> {
        io::read_to_string(self.open_complete(path)?)
    }

    /// Opens a file that no crash can tear, because it was fsynced before it got its name.
    ///
    /// # Errors
    /// As for [`KeyStore::open`], and if the file is incomplete.
    pub fn open_complete(self: &Arc<Self>, path: &Path) -> io::Result<Box<dyn FileSource>> {
        let file = self.open(path)?;
        let keys = self.keys();
        if keys.has_keys()
            && path.is_file()
            && matches!(FileKind::read(&mut fs::File::open(path)?)?, FileKind::Blank)
        {
            let may_be_empty = keys.allow_plaintext(path).is_ok();
            if !may_be_empty || !file.is_empty()? {
                return Err(damaged_header());
            }
        }
        let Some(offset) = file.torn_at() else { return Ok(file) };
        let cause = format!("the encrypted file is cut off after {offset} bytes");
        Err(io::Error::new(io::ErrorKind::InvalidData, cause))
    }

    /// Atomically and durably replaces a small file, which only its owner can read.
    ///
    /// # Errors
    /// As for [`slotward_system::replace_private`].
    pub fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let lock = self.lock(path);
        let mut encrypted = Vec::new();
        let stored = match lock.keys.current_key() {
            Some(key) => {
                FrameWriter::begin(key, &mut encrypted)?.write_all(bytes, &mut encrypted)?;
                &encrypted
            }
            None => bytes,
        };
        slotward_system::replace_private(path, stored)?;
        lock.record(lock.keys.current(), &[]);
        Ok(())
    }
}

/// The directory and the name of a file.
pub(crate) fn split(path: &Path) -> io::Result<(&Path, &str)> {
    let name = path.file_name().and_then(|name| name.to_str());
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    Ok((directory.unwrap_or(Path::new(".")), name.ok_or(io::ErrorKind::InvalidFilename)?))
}

/// The entries of a directory whose names match. A missing directory has none.
///
/// # Errors
/// If the directory cannot be read.
pub fn files_in(directory: &Path, matches: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    let entries = match fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => return Ok(Vec::new()),
        entries => entries.map_err(|error| unreadable(directory, &error))?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(&matches) {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}

pub(crate) fn unreadable(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))
}
