//! A real folder as the [`Disk`] of the persistent formats.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use slotward_persistence::{Disk, FileSink, FileSource};

use crate::replace::{folder_of, follow, sync_folder, take_place};

/// The disk gets what is written in pieces of this size. What a sync finds to do is done by the kernel at one
/// go, for whom everybody waits: 32 MiB take it several milliseconds.
const PIECE_BYTES: usize = 1 << 20;

/// A folder of the file system.
#[derive(Debug, Clone)]
pub struct Folder(PathBuf);

impl Folder {
    /// The folder at this path, which exists.
    pub fn new(path: impl AsRef<Path>) -> Folder {
        Folder(path.as_ref().to_owned())
    }

    /// The folder that holds a file, and the file's name there. A symbolic link is followed.
    ///
    /// # Errors
    /// When links lead round in a circle, or the name is no text.
    pub fn of(file: &Path) -> io::Result<(Folder, String)> {
        let file = follow(file)?;
        let name = file.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidFilename,
                format!("{} names no file", file.display()),
            )
        })?;
        Ok((Folder(folder_of(&file).to_owned()), name.to_owned()))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

impl Disk for Folder {
    fn create(&self, name: &str) -> io::Result<Box<dyn FileSink>> {
        Ok(Box::new(OpenFile::new(File::create(self.path(name))?)))
    }

    fn append(&self, name: &str) -> io::Result<Box<dyn FileSink>> {
        let file = File::options().append(true).open(self.path(name))?;
        Ok(Box::new(OpenFile::new(file)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn FileSource>> {
        Ok(Box::new(OpenFile::new(File::open(self.path(name))?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        take_place(&self.path(from), &self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.extend(entry.file_name().into_string());
            }
        }
        names.sort();
        Ok(names)
    }

    fn sync_names(&self) -> io::Result<()> {
        sync_folder(&self.0)
    }
}

struct OpenFile {
    file: File,
    /// Written since the disk was last asked to begin.
    not_begun: usize,
}

impl OpenFile {
    fn new(file: File) -> OpenFile {
        OpenFile { file, not_begun: 0 }
    }

    /// Has the disk begin with what was written. That alone makes nothing durable.
    #[allow(unsafe_code)]
    fn begin_sync(&mut self) {
        self.not_begun = 0;
        // SAFETY: the descriptor is open, no memory is passed. An error comes again when the file is synced.
        unsafe { libc::sync_file_range(self.file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    }
}

impl Write for OpenFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.not_begun += written;
        if self.not_begun >= PIECE_BYTES {
            self.begin_sync();
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl FileSink for OpenFile {
    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn cut(&mut self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)?;
        self.file.seek(SeekFrom::Start(bytes)).map(drop)
    }
}

impl Read for OpenFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer)
    }
}

impl Seek for OpenFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

impl FileSource for OpenFile {
    fn len(&self) -> io::Result<u64> {
        self.file.metadata().map(|data| data.len())
    }
}
