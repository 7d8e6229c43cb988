//! A [`Disk`] backed by a real directory.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotward_persistence::{Disk, FileSink, FileSource};

use crate::replace::{
    DEFAULT_MODE, PRIVATE_MODE, directory_of, rename_over, resolve_symlinks, sync_directory,
};
use crate::writeback::{self, SharedFile};

/// Writeback is started after this many bytes. The kernel submits an fsync's dirty pages in one go,
/// stalling other threads: 32 MiB takes several milliseconds.
const WRITEBACK_BYTES: usize = 1 << 20;

/// A file system directory.
#[derive(Debug, Clone)]
pub struct Directory {
    path: PathBuf,
    /// The permissions of new files, before the umask is applied.
    mode: u32,
    holds_logs: bool,
}

impl Directory {
    /// Wraps an existing directory.
    pub fn new(path: impl AsRef<Path>) -> Directory {
        Directory { path: path.as_ref().to_owned(), mode: DEFAULT_MODE, holds_logs: false }
    }

    /// Like [`Directory::new`], but only the owner can read new files.
    pub fn private(path: impl AsRef<Path>) -> Directory {
        Directory { mode: PRIVATE_MODE, ..Directory::new(path) }
    }

    /// Like [`Directory::new`], for files that grow without end and are rarely read. Only their
    /// newest data stays in the page cache.
    pub fn for_logs(path: impl AsRef<Path>) -> Directory {
        Directory { holds_logs: true, ..Directory::new(path) }
    }

    /// The path of the directory.
    pub fn as_path(&self) -> &Path {
        &self.path
    }

    /// Splits a path into directory and file name, after resolving symbolic links.
    ///
    /// # Errors
    /// On a symbolic link loop, or if the name is missing or not UTF-8.
    pub fn split_path(file: &Path) -> io::Result<(Directory, String)> {
        let file = resolve_symlinks(file)?;
        let name = file.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidFilename,
                format!("{} is not a valid file name", file.display()),
            )
        })?;
        Ok((Directory::new(directory_of(&file)), name.to_owned()))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    fn sink(&self, file: File) -> Box<dyn FileSink> {
        Box::new(Sink { shared: SharedFile::new(file), is_log: self.holds_logs, dirty_bytes: 0 })
    }
}

impl Disk for Directory {
    fn create(&self, name: &str) -> io::Result<Box<dyn FileSink>> {
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(self.mode);
        Ok(self.sink(options.open(self.path(name))?))
    }

    fn append(&self, name: &str) -> io::Result<Box<dyn FileSink>> {
        let file = File::options().append(true).open(self.path(name))?;
        Ok(self.sink(file))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn FileSource>> {
        Ok(Box::new(Source(File::open(self.path(name))?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        rename_over(&self.path(from), &self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.extend(entry.file_name().into_string());
            }
        }
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self) -> io::Result<()> {
        sync_directory(&self.path)
    }
}

struct Sink {
    shared: Arc<SharedFile>,
    is_log: bool,
    /// Bytes written since writeback was last started.
    dirty_bytes: usize,
}

impl Sink {
    fn file(&self) -> &File {
        &self.shared.file
    }

    fn on_written(&mut self, bytes: usize) {
        self.dirty_bytes += bytes;
        if self.dirty_bytes < WRITEBACK_BYTES {
            return;
        }
        self.dirty_bytes = 0;
        if self.is_log { self.shared.write_behind() } else { writeback::start(self.file()) }
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file().write(bytes).inspect(|written| self.on_written(*written))
    }

    fn write_vectored(&mut self, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.file().write_vectored(parts).inspect(|written| self.on_written(*written))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl FileSink for Sink {
    fn sync(&mut self) -> io::Result<()> {
        self.file().sync_data()
    }

    fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        self.file().set_len(bytes)?;
        self.file().seek(SeekFrom::Start(bytes)).map(drop)
    }
}

struct Source(File);

impl Read for Source {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Seek for Source {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}

impl FileSource for Source {
    fn len(&self) -> io::Result<u64> {
        self.0.metadata().map(|data| data.len())
    }
}
