//! Converts one file to the current key, even while it is being written.
//!
//! The plaintext is copied to a temporary file, in rounds until little is left. Then the writer is
//! paused, the rest is copied, and the copy is fsynced and renamed over the file. A crash leaves
//! either file, and each has every write that was fsynced.

use std::io::{self, SeekFrom, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_persistence::{Disk, FileSink, FileSource};

use crate::disk::EncryptedDisk;
use crate::format::FileKind;
use crate::keys::KeySet;
use crate::open_file::OpenFile;
use crate::store::PathLock;

/// Ends the name of the copy.
pub(crate) const CONVERSION_SUFFIX: &str = ".rekey.tmp";
const CHUNK_BYTES: u64 = 256 << 10;
/// A long fsync of the copy would delay those of other files.
const SYNC_BYTES: u64 = 8 << 20;
/// The writer is paused once this much is left to copy. The amount doubles with each round, because
/// the copy may be little faster than the writer.
const PAUSE_BYTES_MIN: u64 = 256 << 10;
const PAUSE_BYTES_MAX: u64 = 16 << 20;

/// The file as it was when copying began. It may grow, but any other change makes the copy useless.
struct Original {
    version: Option<u64>,
    writer: Option<Arc<Mutex<OpenFile>>>,
    rollbacks: u64,
    keys: Arc<KeySet>,
}

impl Original {
    fn has_changed(&self, lock: &PathLock<'_>, writer: Option<&OpenFile>) -> bool {
        lock.version() != self.version
            || lock.keys.current() != self.keys.current()
            || writer.is_some_and(|writer| writer.rollbacks != self.rollbacks)
    }
}

impl EncryptedDisk {
    /// Stores a file with the current key. Gives up without an error if the file is replaced,
    /// removed or truncated meanwhile.
    ///
    /// # Errors
    /// If the file cannot be read, or its copy cannot be written. Its content is unchanged.
    pub fn convert(&self, name: &str) -> io::Result<()> {
        let Some(original) = self.begin_conversion(name)? else { return Ok(()) };
        let temp_name = format!(".{name}{CONVERSION_SUFFIX}");
        // After a failed fsync, a truncated file is not as trustworthy as a new one.
        match self.inner.remove(&temp_name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let copy = OpenFile::create(&self.inner, &temp_name, original.keys.current_key())?;
        let result = self.replace_by_copy(name, &original, copy);
        let _renamed = self.inner.remove(&temp_name);
        result
    }

    /// Returns `None` if there is nothing to convert.
    fn begin_conversion(&self, name: &str) -> io::Result<Option<Original>> {
        let lock = self.lock(name);
        let mut writers = lock.writers();
        let kind = match self.kind(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && writers.is_empty() => {
                lock.forget();
                return Ok(None);
            }
            kind => kind?,
        };
        lock.observe(kind.protection());
        if kind.protection() == lock.keys.current() && !matches!(kind, FileKind::TornHeader) {
            return Ok(None);
        }
        let writer = writers.pop();
        if !writers.is_empty() {
            return Err(io::Error::other("it has several writers"));
        }
        let rollbacks = writer.as_ref().map_or(0, |writer| writer.lock().rollbacks);
        let keys = Arc::clone(&lock.keys);
        Ok(Some(Original { version: lock.version(), writer, rollbacks, keys }))
    }

    fn replace_by_copy(
        &self,
        name: &str,
        original: &Original,
        mut copy: OpenFile,
    ) -> io::Result<()> {
        let mut copied = 0;
        let mut pause_bytes = PAUSE_BYTES_MIN;
        loop {
            // This outlives the locks: closing a replaced file frees its blocks, which takes time.
            let mut source;
            let lock = self.lock(name);
            let mut writer = original.writer.as_ref().map(|writer| writer.lock());
            if let Some(writer) = &mut writer {
                writer.repair()?;
            }
            if original.has_changed(&lock, writer.as_deref()) {
                return Ok(());
            }
            // No write is in progress, so the file ends with a whole one.
            source = self.open(name)?;
            let len = source.torn_at().unwrap_or(source.len()?);
            if len.saturating_sub(copied) > pause_bytes {
                drop(writer);
                drop(lock);
                self.copy_range(&mut *source, copied, len, &mut copy)?;
                copied = len;
                pause_bytes = PAUSE_BYTES_MAX.min(pause_bytes * 2);
                continue;
            }
            self.copy_range(&mut *source, copied, len, &mut copy)?;
            if source.torn_at().is_some() {
                copy.mark_torn()?;
            }
            self.inner.rename(&copy.name, name)?;
            match &mut writer {
                Some(writer) => writer.switch_to(copy)?,
                None => self.inner.sync_dir()?,
            }
            // Only now can no crash bring back the file that needs the old key.
            lock.record(original.keys.current(), original.writer.as_slice());
            return Ok(());
        }
    }

    /// Appends a range of `source` to `copy`, and fsyncs it.
    fn copy_range(
        &self,
        source: &mut dyn FileSource,
        from: u64,
        to: u64,
        copy: &mut OpenFile,
    ) -> io::Result<()> {
        let mut chunk = Vec::new();
        source.seek(SeekFrom::Start(from))?;
        for start in (from..to).step_by(CHUNK_BYTES as usize) {
            if start > from && (start - from).is_multiple_of(SYNC_BYTES) {
                copy.sync()?;
            }
            chunk.resize(CHUNK_BYTES.min(to - start) as usize, 0);
            source.read_exact(&mut chunk)?;
            copy.write_all(&chunk)?;
            self.store.rekey.lock().bytes += chunk.len() as u64;
        }
        copy.sync()
    }
}
