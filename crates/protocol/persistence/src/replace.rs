//! Atomic file replacement.

use std::io::{self, Write};
use std::sync::Arc;

use crate::disk::{Disk, FileSink};

/// Bytes between fsyncs. One fsync of a whole large file would hold up those of the AOF.
const SYNC_BYTES: usize = 32 << 20;

/// A temporary file that will replace another. A crash or error before [`Replacement::commit`]
/// leaves the old file. Dropping it uncommitted removes it.
pub struct Replacement {
    disk: Arc<dyn Disk>,
    sink: Option<Box<dyn FileSink>>,
    temp_name: String,
    unsynced_bytes: usize,
}

/// Removes a file left by a failed attempt. After a failed fsync, a truncated file is not as
/// trustworthy as a new one.
pub(crate) fn remove_leftover(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

impl Replacement {
    /// Begins a file under a temporary name.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn begin(disk: Arc<dyn Disk>, temp_name: &str) -> io::Result<Replacement> {
        remove_leftover(&*disk, temp_name)?;
        let sink = disk.create(temp_name)?;
        Ok(Replacement {
            disk,
            sink: Some(sink),
            temp_name: temp_name.to_owned(),
            unsynced_bytes: 0,
        })
    }

    /// Fsyncs the data written so far.
    ///
    /// # Errors
    /// On an I/O error. The replacement must then be dropped.
    pub fn sync(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        self.sink.as_mut().expect("sink is open until commit").sync()
    }

    /// Fsyncs the file, renames it to `name`, and fsyncs the directory.
    ///
    /// # Errors
    /// On an I/O error. The old file remains unless the directory fsync failed. In that case `name`
    /// is the new file, but a crash could leave either.
    pub fn commit(mut self, name: &str) -> io::Result<()> {
        // A file system may persist the rename before the data. Without this fsync, a crash could
        // replace the old file with an empty or partial one.
        self.sync()?;
        // Close before renaming: a network file system may defer work until close.
        self.sink = None;
        if let Err(error) = self.disk.rename(&self.temp_name, name) {
            self.remove();
            return Err(error);
        }
        // Until the directory is durable, a crash can undo the rename.
        self.disk.sync_dir()
    }

    fn remove(&self) {
        // A leftover is harmless: it is removed when the name is next used.
        let _result = self.disk.remove(&self.temp_name);
    }
}

impl Write for Replacement {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= SYNC_BYTES {
            self.sync()?;
        }
        let written = self.sink.as_mut().expect("sink is open until commit").write(bytes)?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if self.sink.take().is_some() {
            self.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{Fault, MemoryDisk};

    const NEW: &[u8] = b"the new content";

    fn replace(disk: &MemoryDisk) -> io::Result<()> {
        let mut file = Replacement::begin(Arc::new(disk.clone()), "temp")?;
        file.write_all(&NEW[..7])?;
        file.write_all(&NEW[7..])?;
        file.commit("kept")
    }

    fn with_old_file() -> MemoryDisk {
        let disk = MemoryDisk::new();
        disk.put("kept", b"old");
        disk
    }

    #[test]
    fn a_large_file_is_synced_as_it_grows() {
        let disk = MemoryDisk::new();
        let mut file = Replacement::begin(Arc::new(disk.clone()), "temp").unwrap();
        let mut calls_for = |len: usize| {
            let before = disk.calls();
            file.write_all(&vec![0; len]).unwrap();
            disk.calls() - before
        };
        assert_eq!([SYNC_BYTES, 1, 1].map(&mut calls_for), [1, 2, 1]);
    }

    #[test]
    fn any_failure_leaves_the_old_or_new_file() {
        let disk = with_old_file();
        replace(&disk).unwrap();
        let calls = disk.calls();
        assert!(calls >= 6, "create, two writes, sync, rename, sync of the names: {calls}");
        for failing in 0..calls {
            for fault in [Fault::Error(io::ErrorKind::StorageFull), Fault::Short] {
                for seed in 0..20 {
                    let disk = with_old_file();
                    disk.inject_fault(failing, fault);
                    let outcome = replace(&disk);
                    let now = disk.get("kept").unwrap();
                    assert!(now == b"old" || now == NEW, "call {failing}: {now:?}");
                    assert!(disk.get("temp").is_none(), "call {failing} left its file behind");
                    disk.crash(seed);
                    let after = disk.get("kept").unwrap();
                    assert!(after == b"old" || after == NEW, "call {failing}, a crash: {after:?}");
                    if outcome.is_ok() {
                        assert_eq!(after, NEW, "call {failing}: it had been committed");
                    }
                }
            }
        }
    }

    #[test]
    fn any_crash_leaves_the_old_or_new_file() {
        for halted in 0..8 {
            for seed in 0..20 {
                let disk = with_old_file();
                disk.inject_fault(halted, Fault::Halt);
                let committed = replace(&disk).is_ok();
                disk.crash(seed);
                let after = disk.get("kept").unwrap();
                assert!(after == NEW || (after == b"old" && !committed), "{halted}: {after:?}");
            }
        }
    }
}
