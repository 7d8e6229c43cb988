//! Temporary files without a name.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_persistence::FileSource;

use crate::keys::MasterKey;
use crate::reader::{Reader, seek_target};
use crate::store::KeyStore;
use crate::writer::FrameWriter;

/// A file that is freed when it is closed. If encryption is on, it has a random key that exists only
/// in memory.
pub struct SpoolFile {
    file: Arc<File>,
    frames: Option<Mutex<FrameWriter>>,
}

impl SpoolFile {
    /// Creates the file at `path`, and unlinks it.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn create(path: &Path, store: &KeyStore) -> io::Result<SpoolFile> {
        let mut file = File::options().read(true).write(true).create_new(true).open(path)?;
        fs::remove_file(path)?;
        let mut frames = None;
        if store.is_enabled() {
            frames = Some(Mutex::new(FrameWriter::begin(&MasterKey::generate()?, &mut file)?));
        }
        Ok(SpoolFile { file: Arc::new(file), frames })
    }

    /// Appends all of `bytes`.
    ///
    /// # Errors
    /// Any I/O error. The file must then be dropped.
    pub fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let mut file = &*self.file;
        match &self.frames {
            Some(frames) => frames.lock().write_all(bytes, &mut file),
            None => file.write_all(bytes),
        }
    }

    /// Reads what has been appended so far. Each reader has its own offset.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn reader(&self) -> io::Result<Box<dyn FileSource>> {
        let len = self.file.metadata()?.len();
        let source = Box::new(Cursor { file: Arc::clone(&self.file), position: 0, len });
        let Some(frames) = &self.frames else { return Ok(source) };
        let cipher = frames.lock().cipher.clone();
        Ok(Box::new(Reader::new(source, cipher)?))
    }
}

struct Cursor {
    file: Arc<File>,
    position: u64,
    len: u64,
}

impl Read for Cursor {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(out, self.position)?;
        self.position += read as u64;
        Ok(read)
    }
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = seek_target(to, self.position, self.len)?;
        Ok(self.position)
    }
}

impl FileSource for Cursor {
    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }
}
