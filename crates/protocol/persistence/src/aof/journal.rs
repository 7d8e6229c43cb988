//! Manages the AOF's files, ordering writes to survive crashes and disk errors.
//!
//! The manifest lists only existing files, and a file is removed only when no manifest that could
//! survive a crash lists it. After a failed fsync the old AOF is left untouched and a new AOF is
//! started: a new base, and a *provisional* increment, which has a temporary name until the base is
//! complete.

use std::io::{self, IoSlice, Write};
use std::sync::Arc;

use crate::aof::checksum::Segment;
use crate::aof::manifest::{AofPart, BaseFormat, FileNames, Manifest, ManifestError};
use crate::cut::unused_name;
use crate::disk::{Disk, FileSink};
use crate::replace::{Replacement, remove_leftover};

/// A segment is sealed once it has this size, so that damage costs little of the file.
const SEGMENT_BYTES: u64 = 1 << 20;

/// A sequence number above that of any increment, for a base that replaces them all.
const AFTER_ALL_INCREMENTS: u64 = u64::MAX;

/// The manifest could not be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum OpenError {
    #[error("can't read the AOF manifest: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
}

/// A multi-part AOF on a disk.
pub struct Journal {
    disk: Arc<dyn Disk>,
    names: FileNames,
    /// The current contents of the manifest file.
    manifest: Manifest,
    /// Whether this manifest is known to survive a crash.
    is_manifest_durable: bool,
    open: Option<Increment>,
}

/// The increment open for appending.
struct Increment {
    sink: Box<dyn FileSink>,
    /// The sequence number; `None` while the file has a temporary name.
    sequence: Option<u64>,
    bytes: u64,
    /// An fsync failed, or a partial write could not be rolled back. Later contents are unreliable.
    broken: bool,
    /// The bytes that no checksum line covers yet.
    unsealed: Segment,
}

impl Increment {
    /// Writes the sealed `head` to a new file.
    fn create(
        sink: Box<dyn FileSink>,
        sequence: Option<u64>,
        head: &[u8],
    ) -> io::Result<Increment> {
        let mut increment =
            Increment { sink, sequence, bytes: 0, broken: false, unsealed: Segment::default() };
        increment.append(vec![IoSlice::new(head)], true)?;
        Ok(increment)
    }

    fn append(&mut self, parts: Vec<IoSlice<'_>>, must_seal: bool) -> io::Result<()> {
        if self.broken {
            return Err(broken());
        }
        // The checksum advances on a copy, so that it still matches the file if the write is rolled
        // back.
        let mut unsealed = self.unsealed;
        parts.iter().for_each(|part| unsealed.update(part));
        let is_due = must_seal || unsealed.bytes() >= SEGMENT_BYTES;
        let seal = if is_due { unsealed.seal() } else { String::new() };
        let mut parts = parts;
        parts.push(IoSlice::new(seal.as_bytes()));
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        if let Err(error) = write_all_vectored(&mut *self.sink, &mut parts) {
            // Part of a command may have been written. Anything appended after it would turn a torn
            // tail, which loading can drop, into corruption in the middle of the file.
            self.broken = self.sink.truncate(self.bytes).is_err();
            return Err(error);
        }
        self.bytes += bytes as u64;
        self.unsealed = unsealed;
        Ok(())
    }
}

fn write_all_vectored(sink: &mut dyn FileSink, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
    // Skips leading empty parts.
    IoSlice::advance_slices(&mut parts, 0);
    while !parts.is_empty() {
        match sink.write_vectored(parts) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => IoSlice::advance_slices(&mut parts, written),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn broken() -> io::Error {
    io::Error::other("the file is unreliable after an earlier error")
}

impl Journal {
    /// Opens the AOF by reading its manifest. A missing manifest means an empty AOF.
    ///
    /// # Errors
    /// If the manifest exists but cannot be read or parsed.
    pub fn open(disk: Arc<dyn Disk>, names: FileNames) -> Result<Journal, OpenError> {
        let mut manifest = match read(&*disk, &names.manifest()) {
            Ok(bytes) => Manifest::parse(&bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Manifest::default(),
            Err(error) => return Err(error.into()),
        };
        manifest.keep_live_files();
        Ok(Journal { disk, names, manifest, is_manifest_durable: true, open: None })
    }

    /// The current manifest.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Renames the files that the manifest should perhaps list, before new files take their names.
    /// Returns the new names. Call this before anything is written.
    ///
    /// A crash can leave such files, but so does a manifest that is lost or has lost a line. An
    /// unlisted base beside a listed one is that of an unfinished rewrite, and may be replaced.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn keep_unlisted_files(&self) -> io::Result<Vec<String>> {
        let mut kept = Vec::new();
        for name in self.disk.names()? {
            let may_be_needed = self.names.is_increment(&name)
                || (self.names.is_base(&name) && self.manifest.base.is_none());
            let mut listed = self.manifest.parts().chain(&self.manifest.history);
            if may_be_needed
                && !listed.any(|part| part.name == name)
                && !self.disk.open(&name)?.is_empty()?
            {
                let new_name = unused_name(&*self.disk, &format!("{name}.unlisted"))?;
                self.disk.rename(&name, &new_name)?;
                self.disk.sync_dir()?;
                kept.push(new_name);
            }
        }
        Ok(kept)
    }

    /// Records a pre-7 Redis single-file AOF as the base. The caller then moves the file into the
    /// directory; an interrupted upgrade can be resumed.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn adopt_legacy_file(&mut self) -> io::Result<()> {
        self.write_manifest(Manifest::for_legacy_file(&self.names))
    }

    /// Reopens the last increment, or starts the first one after a base. `unsealed` is the end of
    /// that increment, as it was loaded.
    ///
    /// # Errors
    /// When the disk fails.
    ///
    /// # Panics
    /// If the AOF has no files. An empty AOF needs a rewrite instead.
    pub fn resume(&mut self, unsealed: Segment) -> io::Result<()> {
        assert!(!self.manifest.is_empty(), "cannot resume an AOF without files");
        let Some(last) = self.manifest.increments.last().cloned() else {
            return self.begin_increment(&[]).map(|_first| ());
        };
        let bytes = self.disk.open(&last.name)?.len()?;
        let sink = self.disk.append(&last.name)?;
        let sequence = Some(last.sequence);
        self.open = Some(Increment { sink, sequence, bytes, broken: false, unsealed });
        Ok(())
    }

    /// Whether an increment is open for appending.
    pub fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether appended data becomes valid only once a base is installed.
    pub fn is_provisional(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.sequence.is_none())
    }

    /// Whether the AOF must be rewritten from scratch.
    pub fn is_broken(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.broken)
    }

    /// Size of the open increment, in bytes.
    pub fn increment_bytes(&self) -> u64 {
        self.open.as_ref().map_or(0, |open| open.bytes)
    }

    /// Appends whole commands.
    ///
    /// # Errors
    /// If the write fails. A partial write is rolled back, and the same bytes can be retried unless
    /// the AOF [is broken](Journal::is_broken).
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.append_vectored(vec![IoSlice::new(bytes)], false)
    }

    /// Like [`Journal::append`], for commands that are split into `parts`. With `must_seal`, the
    /// same write adds their checksum.
    ///
    /// # Errors
    /// As for [`Journal::append`]: all parts are rolled back.
    pub fn append_vectored(&mut self, parts: Vec<IoSlice<'_>>, must_seal: bool) -> io::Result<()> {
        self.open.as_mut().expect("append requires an open increment").append(parts, must_seal)
    }

    /// Appends the checksum of the bytes that have none yet.
    ///
    /// # Errors
    /// As for [`Journal::append`].
    pub fn seal(&mut self) -> io::Result<()> {
        self.open.as_mut().map_or(Ok(()), |open| open.append(Vec::new(), true))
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
        let result = open.sink.sync();
        // After a failed fsync, the kernel may drop the dirty pages and report success the next
        // time. No later fsync can vouch for this file.
        open.broken = result.is_err();
        result
    }

    /// Rotates to a new increment, starting with `head`, for the writes after a snapshot that has
    /// just begun. Returns its sequence number, for [`Journal::install_base`].
    ///
    /// # Errors
    /// On an I/O error. The current increment stays in use unless it is broken.
    pub fn begin_increment(&mut self, head: &[u8]) -> io::Result<u64> {
        self.seal()?;
        // Fsync first, so that a crash leaves no gap between increments. Loading accepts a torn
        // tail only in the last file.
        self.sync()?;
        let part = self.manifest.next_increment(&self.names);
        remove_leftover(&*self.disk, &part.name)?;
        let mut next = Increment::create(self.disk.create(&part.name)?, Some(part.sequence), head)?;
        // The file and its name must be durable before a manifest lists it, because loading fails
        // on a missing file. A crash before that leaves an unlisted file, which the next attempt
        // replaces.
        next.sink.sync()?;
        self.disk.sync_dir()?;
        let mut manifest = self.manifest.clone();
        manifest.increments.push(part.clone());
        // If the last step fails, a crash may leave either manifest. The current increment stays in
        // use, and a trailing empty increment is harmless.
        self.write_manifest(manifest)?;
        self.open = Some(next);
        Ok(part.sequence)
    }

    /// Starts a new AOF beside the existing one. Its base is installed later.
    ///
    /// The manifest does not list the new increment until then. These writes make sense only on top
    /// of the new base, and a crash must not replay them on top of the old files.
    ///
    /// # Errors
    /// On an I/O error. No increment is open afterwards.
    pub fn begin_provisional(&mut self, head: &[u8]) -> io::Result<()> {
        self.close();
        let name = self.names.increment_temporary();
        remove_leftover(&*self.disk, &name)?;
        self.open = Some(Increment::create(self.disk.create(&name)?, None, head)?);
        Ok(())
    }

    /// Closes the AOF. A provisional increment is removed; any other is fsynced.
    pub fn close(&mut self) {
        if let Some(mut open) = self.open.take() {
            if open.sequence.is_none() {
                // A leftover file is replaced when the name is next used.
                let _result = self.disk.remove(&self.names.increment_temporary());
            } else if !open.broken {
                // Best effort: callers that need durability have already fsynced.
                let _unknown = open.sink.sync();
            }
        }
    }

    /// The name of the next base. The file must be complete and durable under this name before it
    /// is installed.
    pub fn next_base(&self, format: BaseFormat) -> AofPart {
        self.manifest.next_base(&self.names, format)
    }

    /// Sequence number of the open increment, if it has one.
    pub fn open_sequence(&self) -> Option<u64> {
        self.open.as_ref().and_then(|open| open.sequence)
    }

    /// Installs a base that replaces all files before increment `from`, or before the provisional
    /// increment if one is open. If the AOF is closed, the base replaces all files.
    ///
    /// # Errors
    /// On an I/O error. The previous files remain valid; a provisional increment is marked broken.
    pub fn install_base(&mut self, base: AofPart, from: Option<u64>) -> io::Result<()> {
        let mut manifest = self.manifest.clone();
        if !self.is_provisional() {
            // Either manifest loads to the same data set: the new base holds what the replaced
            // files do, and both list the increments from `from` on.
            manifest.replace_base(base, from.unwrap_or(AFTER_ALL_INCREMENTS));
            return self.write_manifest(manifest);
        }
        let result = self.install_provisional(manifest, base);
        if let Some(open) = &mut self.open {
            // The increment may have been renamed already, so the installation cannot be repeated.
            open.broken |= result.is_err();
        }
        result
    }

    /// Replaces the whole AOF by `base` and the provisional increment.
    ///
    /// The manifest is the commit point, and is written last. A crash at any earlier step leaves
    /// the old manifest, whose files are untouched: the increment gets a name that follows theirs.
    fn install_provisional(&mut self, mut manifest: Manifest, base: AofPart) -> io::Result<()> {
        self.sync()?;
        let part = manifest.next_increment(&self.names);
        self.disk.rename(&self.names.increment_temporary(), &part.name)?;
        self.disk.sync_dir()?;
        manifest.replace_base(base, AFTER_ALL_INCREMENTS);
        manifest.increments.push(part.clone());
        self.write_manifest(manifest)?;
        let open = self.open.as_mut().expect("a provisional increment is open");
        open.sequence = Some(part.sequence);
        Ok(())
    }

    /// Obsolete files that are safe to remove even if a crash follows.
    ///
    /// Until the manifest is durable, a crash may bring back its predecessor, which still needs
    /// them.
    pub fn removable_files(&self) -> &[AofPart] {
        if self.is_manifest_durable { &self.manifest.history } else { &[] }
    }

    /// Drops removed files from the manifest's list of obsolete files.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn prune_history(&mut self, removed: &[AofPart]) -> io::Result<()> {
        let mut manifest = self.manifest.clone();
        manifest.history.retain(|part| !removed.contains(part));
        self.write_manifest(manifest)
    }

    fn write_manifest(&mut self, next: Manifest) -> io::Result<()> {
        let name = self.names.manifest();
        let temporary = self.names.manifest_temporary();
        let result = Replacement::begin(self.disk.clone(), &temporary).and_then(|mut file| {
            file.write_all(next.render().as_bytes())?;
            file.commit(&name)
        });
        // If only the fsync of the directory failed, the new manifest is in place, and a restart
        // without a crash would load it. Later changes must build on that one.
        let is_visible = result.is_ok()
            || read(&*self.disk, &name).is_ok_and(|bytes| bytes == next.render().as_bytes());
        if is_visible {
            self.manifest = next;
            self.is_manifest_durable = result.is_ok();
        }
        result
    }
}

fn read(disk: &dyn Disk, name: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    disk.open(name)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}
