//! A file that is open for appending. Its writer shares it with [`crate::convert`], which can put
//! another file in its place between two calls.

use std::io::{self, IoSlice, Read, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_persistence::{Disk, FileSink, FileSource, Replacement};

use crate::format::{Boundary, FileCipher};
use crate::keys::MasterKey;
use crate::reader::Reader;
use crate::writer::FrameWriter;

/// Ends the name of the copy that a truncation makes.
pub(crate) const TRUNCATION_SUFFIX: &str = ".truncated.tmp";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Intact,
    /// The file has this length, but invalid bytes may follow its last frame.
    NeedsTruncation(u64),
    /// It is unknown which file a crash would leave, or what is in it.
    Poisoned,
}

pub(crate) struct OpenFile {
    /// The disk below the encryption.
    disk: Arc<dyn Disk>,
    pub(crate) name: String,
    sink: Box<dyn FileSink>,
    /// `None` if the file is not encrypted.
    frames: Option<Box<FrameWriter>>,
    condition: Condition,
    /// Counts the events after which bytes that were read earlier may no longer be in the file.
    pub(crate) rollbacks: u64,
}

impl OpenFile {
    pub(crate) fn create(
        disk: &Arc<dyn Disk>,
        name: &str,
        key: Option<&MasterKey>,
    ) -> io::Result<OpenFile> {
        let mut file = OpenFile::new(disk, name, disk.create(name)?);
        if let Some(key) = key {
            // Callers do not expect a file after an error. On a full disk, each retry would add one.
            let frames =
                FrameWriter::begin(key, &mut file.sink).inspect_err(|_| drop(disk.remove(name)))?;
            file.frames = Some(Box::new(frames));
        }
        Ok(file)
    }

    pub(crate) fn append(
        disk: &Arc<dyn Disk>,
        name: &str,
        cipher: Option<FileCipher>,
    ) -> io::Result<OpenFile> {
        let mut file = OpenFile::new(disk, name, disk.append(name)?);
        if let Some(cipher) = cipher {
            let reader = Reader::new(disk.open(name)?, cipher.clone())?;
            if reader.len()? > reader.valid_end().offset {
                file.condition = Condition::NeedsTruncation(reader.len()?);
            }
            file.frames = Some(Box::new(FrameWriter::resume(cipher, reader.valid_end())));
        }
        Ok(file)
    }

    fn new(disk: &Arc<dyn Disk>, name: &str, sink: Box<dyn FileSink>) -> OpenFile {
        OpenFile {
            disk: Arc::clone(disk),
            name: name.to_owned(),
            sink,
            frames: None,
            condition: Condition::Intact,
            rollbacks: 0,
        }
    }

    /// Ends the copy of a torn file with a torn tail, so that it does not pass as complete.
    pub(crate) fn mark_torn(&mut self) -> io::Result<()> {
        self.sink.write_all(&[0])?;
        self.sink.sync()
    }

    /// Continues in `copy`, which has just been renamed over this file.
    pub(crate) fn switch_to(&mut self, copy: OpenFile) -> io::Result<()> {
        self.frames = copy.frames;
        // This frees a descriptor for the steps that must not fail.
        drop(copy.sink);
        self.reopen()
    }

    /// Opens the file that has been renamed over this one.
    fn reopen(&mut self) -> io::Result<()> {
        // Until the rename is durable, a crash can bring back the old file, without later writes.
        self.condition = Condition::Poisoned;
        self.disk.sync_dir()?;
        self.sink = self.disk.append(&self.name)?;
        self.condition = Condition::Intact;
        Ok(())
    }

    /// Makes the stored file hold exactly what its writer expects.
    pub(crate) fn repair(&mut self) -> io::Result<()> {
        match self.condition {
            Condition::NeedsTruncation(bytes) => self.truncate(bytes),
            Condition::Intact | Condition::Poisoned => self.check_not_poisoned(),
        }
    }

    fn check_not_poisoned(&self) -> io::Result<()> {
        if self.condition == Condition::Poisoned {
            return Err(io::Error::other("the file is unreliable after an earlier error"));
        }
        Ok(())
    }

    /// Truncates the file at `boundary`, and appends `rest`.
    fn truncate_in_place(&mut self, boundary: Boundary, rest: &[u8]) -> io::Result<()> {
        let frames = self.frames.as_mut().expect("the file is encrypted");
        self.condition = Condition::Poisoned;
        self.sink.truncate(boundary.position)?;
        frames.end = boundary;
        frames.write_all(rest, &mut self.sink)?;
        self.condition = Condition::Intact;
        Ok(())
    }

    /// Like [`OpenFile::truncate_in_place`], but a crash cannot lose `rest`.
    fn truncate_by_copy(&mut self, boundary: Boundary, rest: &[u8]) -> io::Result<()> {
        let frames = self.frames.as_mut().expect("the file is encrypted");
        let temp_name = format!(".{}{TRUNCATION_SUFFIX}", self.name);
        let mut copy = Replacement::begin(Arc::clone(&self.disk), &temp_name)?;
        io::copy(&mut self.disk.open(&self.name)?.take(boundary.position), &mut copy)?;
        let mut new_frames = FrameWriter::resume(frames.cipher.clone(), boundary);
        new_frames.write_all(rest, &mut copy)?;
        copy.sync()?;
        self.condition = Condition::Poisoned;
        copy.commit(&self.name)?;
        **frames = new_frames;
        self.reopen()
    }
}

impl Write for OpenFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.frames.is_some() {
            return self.write_vectored(&[IoSlice::new(bytes)]);
        }
        self.check_not_poisoned()?;
        self.sink.write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.repair()?;
        let Some(frames) = &mut self.frames else { return self.sink.write_vectored(parts) };
        let result = frames.write(parts, &mut self.sink);
        if result.is_err() {
            self.condition = Condition::NeedsTruncation(frames.end.offset);
        }
        result
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

impl FileSink for OpenFile {
    fn sync(&mut self) -> io::Result<()> {
        self.check_not_poisoned()?;
        self.sink.sync()
    }

    fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        self.check_not_poisoned()?;
        self.rollbacks += 1;
        let Some(frames) = &self.frames else { return self.sink.truncate(bytes) };
        let (boundary, rest) = if bytes == frames.end.offset {
            (frames.end, Vec::new())
        } else {
            Reader::new(self.disk.open(&self.name)?, frames.cipher.clone())?.split_at(bytes)?
        };
        if rest.is_empty() {
            return self.truncate_in_place(boundary, &rest);
        }
        match self.truncate_by_copy(boundary, &rest) {
            // A node must restart even without room for a copy. After a crash, the frame belongs to
            // the interrupted write, so no fsynced byte is at risk.
            Err(error) if is_full(&error) && self.condition != Condition::Poisoned => {
                self.truncate_in_place(boundary, &rest)
            }
            result => result,
        }
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The writer's handle of an [`OpenFile`].
pub(crate) struct SharedFile(pub(crate) Arc<Mutex<OpenFile>>);

impl Write for SharedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.lock().write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.lock().flush()
    }
}

impl FileSink for SharedFile {
    fn sync(&mut self) -> io::Result<()> {
        self.0.lock().sync()
    }

    fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        self.0.lock().truncate(bytes)
    }
}
