//! The files of a log, written in an order that survives crashes and failing disks.
//!
//! The manifest names only files that are there, and files are removed only when no manifest that a
//! crash could leave names them. A log that cannot be trusted any more (a sync failed) is left as it is
//! and begun anew beside: a new base, and an increment that has a temporary name until that is complete.

use std::io::{self, Write};
use std::sync::Arc;

use crate::aof::manifest::{BaseFormat, FileNames, Manifest, ManifestError, Part};
use crate::disk::{Disk, FileSink};
use crate::replace::Replacement;

/// The manifest could not be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum OpenError {
    #[error("can't read the AOF manifest: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
}

/// An append-only log on a disk.
pub struct Journal {
    disk: Arc<dyn Disk>,
    names: FileNames,
    /// As its file shows it.
    manifest: Manifest,
    /// Whether a crash leaves this manifest, too.
    is_certain: bool,
    open: Option<Increment>,
}

/// The increment that is written to.
struct Increment {
    sink: Box<dyn FileSink>,
    /// Its number; none while it has a temporary name.
    sequence: Option<u64>,
    bytes: u64,
    /// A sync failed, or half a write could not be taken back: nothing in it counts from there on.
    broken: bool,
}

fn broken() -> io::Error {
    io::Error::other("the file cannot be relied on since an earlier error")
}

impl Journal {
    /// The log of this name, as its manifest tells it; one without a manifest is empty.
    ///
    /// # Errors
    /// When there is a manifest that cannot be read or understood.
    pub fn open(disk: Arc<dyn Disk>, names: FileNames) -> Result<Journal, OpenError> {
        let manifest = match read(&*disk, &names.manifest()) {
            Ok(bytes) => Manifest::parse(&bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Manifest::default(),
            Err(error) => return Err(error.into()),
        };
        Ok(Journal { disk, names, manifest, is_certain: true, open: None })
    }

    /// Which files there are.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Says that the log begins with the single file of an older Redis, which is to be moved into the
    /// folder next: whenever that is interrupted, it can go on.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn take_over(&mut self) -> io::Result<()> {
        self.write_manifest(Manifest::of_old_style(&self.names))
    }

    /// Goes on in the last increment, or begins the first one after a base.
    ///
    /// # Errors
    /// When the disk fails.
    ///
    /// # Panics
    /// When there is neither: such a log is begun anew.
    pub fn resume(&mut self) -> io::Result<()> {
        assert!(!self.manifest.is_empty(), "a log without files has nothing to go on with");
        let Some(last) = self.manifest.increments.last().cloned() else {
            return self.begin_increment(&[]).map(|_first| ());
        };
        let bytes = self.disk.open(&last.name)?.len()?;
        let sink = self.disk.append(&last.name)?;
        self.open = Some(Increment { sink, sequence: Some(last.sequence), bytes, broken: false });
        Ok(())
    }

    /// Whether something can be appended.
    pub fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether what is appended now counts only once a base is complete.
    pub fn is_provisional(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.sequence.is_none())
    }

    /// Whether only beginning anew helps.
    pub fn is_broken(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.broken)
    }

    /// Bytes of the increment that is written to.
    pub fn increment_bytes(&self) -> u64 {
        self.open.as_ref().map_or(0, |open| open.bytes)
    }

    /// Appends whole commands.
    ///
    /// # Errors
    /// When not all of it could be written. What was is taken back then; the same bytes can be tried
    /// again, unless the log [is broken](Journal::is_broken).
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let open = self.open.as_mut().expect("a log is open while it is appended to");
        if open.broken {
            return Err(broken());
        }
        if let Err(error) = open.sink.write_all(bytes) {
            open.broken = open.sink.cut(open.bytes).is_err();
            return Err(error);
        }
        open.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Makes everything appended so far durable.
    ///
    /// # Errors
    /// When the disk fails; the log is broken from then on.
    pub fn sync(&mut self) -> io::Result<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        if open.broken {
            return Err(broken());
        }
        let synced = open.sink.sync();
        open.broken = synced.is_err();
        synced
    }

    /// Ends the present increment and begins the one that follows a snapshot which has just begun;
    /// `head` is its beginning. Gives its number, for [`Journal::install_base`].
    ///
    /// # Errors
    /// When the disk fails. The present increment goes on then, if it is not broken.
    pub fn begin_increment(&mut self, head: &[u8]) -> io::Result<u64> {
        // Behind it there may be no gap.
        self.sync()?;
        let part = self.manifest.next_increment(&self.names);
        self.make_way(&part.name)?;
        let mut sink = self.disk.create(&part.name)?;
        sink.write_all(head)?;
        sink.sync()?;
        self.disk.sync_names()?;
        let mut manifest = self.manifest.clone();
        manifest.increments.push(part.clone());
        // If this fails at its last step, both manifests may be what a crash leaves: the present
        // increment goes on, and an empty one behind it does no harm.
        self.write_manifest(manifest)?;
        let sequence = Some(part.sequence);
        self.open = Some(Increment { sink, sequence, bytes: head.len() as u64, broken: false });
        Ok(part.sequence)
    }

    /// Leaves the log as it is and begins a new one beside it, whose base is still to come.
    ///
    /// # Errors
    /// When the disk fails; nothing is open then.
    pub fn begin_anew(&mut self, head: &[u8]) -> io::Result<()> {
        self.close();
        let name = self.names.increment_temporary();
        self.make_way(&name)?;
        let mut sink = self.disk.create(&name)?;
        sink.write_all(head)?;
        self.open =
            Some(Increment { sink, sequence: None, bytes: head.len() as u64, broken: false });
        Ok(())
    }

    /// Closes the log. An increment without a base goes; one with a base is made durable.
    pub fn close(&mut self) {
        if let Some(mut open) = self.open.take() {
            if open.sequence.is_none() {
                // If it remains, the next one of this name empties it.
                let _remains = self.disk.remove(&self.names.increment_temporary());
            } else if !open.broken {
                // Nobody relies on what is new in it: who does has synced it.
                let _unknown = open.sink.sync();
            }
        }
    }

    /// What the next base is to be called. It has to be complete, durable and under this name when it
    /// is installed.
    pub fn next_base(&self, format: BaseFormat) -> Part {
        self.manifest.next_base(&self.names, format)
    }

    /// Number of the increment that is written to, if it has one.
    pub fn increment(&self) -> Option<u64> {
        self.open.as_ref().and_then(|open| open.sequence)
    }

    /// Puts a base in the place of everything before increment `from` (before the one that is written
    /// to, if that is provisional; of everything, if the log is closed).
    ///
    /// # Errors
    /// When the disk fails. What there was counts on; a provisional increment is broken.
    pub fn install_base(&mut self, base: Part, from: Option<u64>) -> io::Result<()> {
        let mut manifest = self.manifest.clone();
        if !self.is_provisional() {
            manifest.replace_base(base, from.unwrap_or(u64::MAX));
            return self.write_manifest(manifest);
        }
        let installed = self.install_provisional(manifest, base);
        if let Some(open) = &mut self.open {
            open.broken |= installed.is_err();
        }
        installed
    }

    fn install_provisional(&mut self, mut manifest: Manifest, base: Part) -> io::Result<()> {
        self.sync()?;
        let part = manifest.next_increment(&self.names);
        self.disk.rename(&self.names.increment_temporary(), &part.name)?;
        self.disk.sync_names()?;
        manifest.replace_base(base, u64::MAX);
        manifest.increments.push(part.clone());
        self.write_manifest(manifest)?;
        let open = self.open.as_mut().expect("a provisional increment is open");
        open.sequence = Some(part.sequence);
        Ok(())
    }

    /// The files that are not needed any more, whatever happens.
    pub fn removable(&self) -> &[Part] {
        if self.is_certain { &self.manifest.history } else { &[] }
    }

    /// Forgets files that are not needed any more. They have been removed.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn forget(&mut self, removed: &[Part]) -> io::Result<()> {
        let mut manifest = self.manifest.clone();
        manifest.history.retain(|part| !removed.contains(part));
        self.write_manifest(manifest)
    }

    /// Removes what an attempt that failed has left under a name: a file that was emptied after a failed
    /// sync may not be trusted like a new one.
    fn make_way(&self, name: &str) -> io::Result<()> {
        match self.disk.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn write_manifest(&mut self, next: Manifest) -> io::Result<()> {
        let name = self.names.manifest();
        let temporary = self.names.manifest_temporary();
        let written = self
            .make_way(&temporary)
            .and_then(|()| Replacement::begin(self.disk.clone(), &temporary))
            .and_then(|mut file| {
                file.write_all(next.render().as_bytes())?;
                file.commit(&name)
            });
        let is_there = written.is_ok()
            || read(&*self.disk, &name).is_ok_and(|bytes| bytes == next.render().as_bytes());
        if is_there {
            self.manifest = next;
            self.is_certain = written.is_ok();
        }
        written
    }
}

fn read(disk: &dyn Disk, name: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    disk.open(name)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}
