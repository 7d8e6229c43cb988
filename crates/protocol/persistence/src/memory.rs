//! An in-memory disk with fault injection.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read, Seek, SeekFrom, Write};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::disk::{Disk, FileSink, FileSource};

/// A fault injected into one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The call fails. A failed fsync loses its data although reads still return it, like the Linux
    /// page cache, which marks the failed pages clean.
    Error(io::ErrorKind),
    /// A short write. Other calls are unaffected.
    Short,
    /// The machine stops: this call and all later ones fail and change nothing, until
    /// [`MemoryDisk::crash`].
    Halt,
}

/// An in-memory directory. Clones share its state.
///
/// [`MemoryDisk::crash`] may lose unsynced state: a file's tail, torn at any point, and a suffix of
/// the directory changes.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Every file ever created; `names` indexes into this.
    files: Vec<Content>,
    names: BTreeMap<String, usize>,
    /// The durable directory entries; `unsynced` has the later changes.
    durable_names: BTreeMap<String, usize>,
    unsynced: Vec<NameChange>,
    calls: usize,
    faults: BTreeMap<usize, Fault>,
    halted: bool,
}

#[derive(Default)]
struct Content {
    bytes: Vec<u8>,
    /// The fsynced contents.
    durable: Vec<u8>,
    /// Whether an fsync failed. The data stays lost even if later fsyncs succeed.
    sync_failed: bool,
}

#[derive(Clone)]
enum NameChange {
    HardLink(String, usize),
    Unlink(String),
    Rename(String, String, usize),
}

impl State {
    /// Counts a call and applies its fault. Returns `true` for a short write.
    fn call(&mut self) -> io::Result<bool> {
        if self.halted {
            return Err(io::Error::other("the machine has stopped"));
        }
        let fault = self.faults.get(&self.calls).copied();
        self.calls += 1;
        match fault {
            None => Ok(false),
            Some(Fault::Short) => Ok(true),
            Some(Fault::Error(kind)) => Err(kind.into()),
            Some(Fault::Halt) => {
                self.halted = true;
                Err(io::Error::other("the machine stops"))
            }
        }
    }

    fn find(&self, name: &str) -> io::Result<usize> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn change(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced.push(change);
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, usize>) {
        match self {
            NameChange::HardLink(name, file) => _ = names.insert(name.clone(), *file),
            NameChange::Unlink(name) => _ = names.remove(name),
            NameChange::Rename(from, to, file) => {
                names.remove(from);
                names.insert(to.clone(), *file);
            }
        }
    }
}

impl MemoryDisk {
    /// Creates an empty directory.
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("lock is not poisoned")
    }

    /// Injects a fault into the call with this index. [`MemoryDisk::calls`] is the next index.
    pub fn inject_fault(&self, call: usize, fault: Fault) {
        self.state().faults.insert(call, fault);
    }

    /// Number of calls so far: creates, writes, fsyncs, truncates, renames and removes.
    pub fn calls(&self) -> usize {
        self.state().calls
    }

    /// Stores a file durably, without counting a call.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        let mut state = self.state();
        let file = state.files.len();
        state.files.push(Content {
            bytes: bytes.to_vec(),
            durable: bytes.to_vec(),
            sync_failed: false,
        });
        state.names.insert(name.to_owned(), file);
        state.durable_names.insert(name.to_owned(), file);
    }

    /// Returns a file's contents, without counting a call.
    pub fn get(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.state();
        state.names.get(name).map(|file| state.files[*file].bytes.clone())
    }

    /// Simulates a crash and reboot. The seed decides how much unsynced state survives. Clears all
    /// faults.
    pub fn crash(&self, seed: u64) {
        let mut state = self.state();
        let mut random = seed;
        let mut random_below = |limit: usize| {
            // SplitMix64.
            random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut word = random;
            word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            ((word ^ (word >> 31)) % limit as u64) as usize
        };
        let survivors = random_below(state.unsynced.len() + 1);
        let changes = std::mem::take(&mut state.unsynced);
        let mut names = std::mem::take(&mut state.durable_names);
        changes[..survivors].iter().for_each(|change| change.apply(&mut names));
        for file in &mut state.files {
            let is_append_only = file.bytes.starts_with(&file.durable) && !file.sync_failed;
            if is_append_only {
                let len =
                    file.durable.len() + random_below(file.bytes.len() - file.durable.len() + 1);
                // If the length was persisted before the data, the gap reads as zeros.
                let written = file.durable.len() + random_below(len - file.durable.len() + 1);
                file.durable = file.bytes[..written].to_vec();
                file.durable.resize(len, 0);
            }
            file.bytes = file.durable.clone();
            file.sync_failed = false;
        }
        state.names = names.clone();
        state.durable_names = names;
        state.faults.clear();
        state.halted = false;
    }
}

impl Disk for MemoryDisk {
    fn create(&self, name: &str) -> io::Result<Box<dyn FileSink>> {
        let mut state = self.state();
        state.call()?;
        let file = match state.find(name) {
            Ok(file) => file,
            Err(_) => {
                state.files.push(Content::default());
                let file = state.files.len() - 1;
                state.change(NameChange::HardLink(name.to_owned(), file));
                file
            }
        };
        state.files[file].bytes.clear();
        Ok(Box::new(MemoryFile { disk: self.clone(), file }))
    }

    fn append(&self, name: &str) -> io::Result<Box<dyn FileSink>> {
        let mut state = self.state();
        state.call()?;
        let file = state.find(name)?;
        Ok(Box::new(MemoryFile { disk: self.clone(), file }))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn FileSource>> {
        let state = self.state();
        let bytes = state.files[state.find(name)?].bytes.clone();
        Ok(Box::new(MemorySource(Cursor::new(bytes))))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        state.call()?;
        let file = state.find(from)?;
        state.change(NameChange::Rename(from.to_owned(), to.to_owned(), file));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.call()?;
        state.find(name)?;
        state.change(NameChange::Unlink(name.to_owned()));
        Ok(())
    }

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.state().names.keys().cloned().collect())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.state();
        state.call()?;
        state.unsynced.clear();
        state.durable_names = state.names.clone();
        Ok(())
    }
}

/// A file open for writing.
struct MemoryFile {
    disk: MemoryDisk,
    file: usize,
}

impl Write for MemoryFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.disk.state();
        let short = state.call()? && bytes.len() > 1;
        let len = if short { bytes.len() / 2 } else { bytes.len() };
        state.files[self.file].bytes.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl FileSink for MemoryFile {
    fn sync(&mut self) -> io::Result<()> {
        let mut state = self.disk.state();
        if let Err(error) = state.call() {
            let halted = state.halted;
            state.files[self.file].sync_failed |= !halted;
            return Err(error);
        }
        let file = &mut state.files[self.file];
        if !file.sync_failed {
            file.durable = file.bytes.clone();
        }
        Ok(())
    }

    fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.call()?;
        let len = usize::try_from(bytes).map_err(|_| io::ErrorKind::InvalidInput)?;
        state.files[self.file].bytes.truncate(len);
        Ok(())
    }
}

/// A read-only copy of a file's contents at open time.
struct MemorySource(Cursor<Vec<u8>>);

impl Read for MemorySource {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Seek for MemorySource {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}

impl FileSource for MemorySource {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.get_ref().len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_synced_data_is_sure_to_survive() {
        let (mut whole, mut nothing, mut torn) = (0, 0, 0);
        for seed in 0..200 {
            let disk = MemoryDisk::new();
            let mut file = disk.create("log").unwrap();
            file.write_all(b"safe").unwrap();
            file.sync().unwrap();
            disk.sync_dir().unwrap();
            file.write_all(b" and not").unwrap();
            disk.crash(seed);
            let after = disk.get("log").unwrap();
            assert!(after.starts_with(b"safe") && after.len() <= 12, "{after:?}");
            match after.len() {
                4 => nothing += 1,
                12 if after.ends_with(b"not") => whole += 1,
                _ => torn += 1,
            }
        }
        assert!(whole > 0 && nothing > 0 && torn > 0, "{whole} {nothing} {torn}");
    }

    #[test]
    fn retrying_a_failed_fsync_recovers_nothing() {
        let disk = MemoryDisk::new();
        let mut file = disk.create("log").unwrap();
        disk.sync_dir().unwrap();
        file.write_all(b"lost").unwrap();
        disk.inject_fault(disk.calls(), Fault::Error(io::ErrorKind::Other));
        assert!(file.sync().is_err());
        file.sync().unwrap();
        assert_eq!(disk.get("log").unwrap(), b"lost", "reading still shows it");
        disk.crash(1);
        assert_eq!(disk.get("log").unwrap(), b"");
    }
}
