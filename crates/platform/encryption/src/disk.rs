//! A [`Disk`] that encrypts.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_persistence::{Disk, FileSink, FileSource};

use crate::format::{FileCipher, FileKind, damaged_header};
use crate::keys::KeySet;
use crate::open_file::{OpenFile, SharedFile};
use crate::reader::{Reader, TornFile};
use crate::store::{KeyStore, PathLock, canonical};

/// A directory whose new files get the current key of a [`KeyStore`].
#[derive(Clone)]
pub struct EncryptedDisk {
    pub(crate) inner: Arc<dyn Disk>,
    directory: PathBuf,
    pub(crate) store: Arc<KeyStore>,
    plaintext_suffix: Option<&'static str>,
}

impl EncryptedDisk {
    /// Wraps `inner`, which holds the files of `directory`.
    pub fn new(inner: Arc<dyn Disk>, directory: &Path, store: &Arc<KeyStore>) -> EncryptedDisk {
        let directory = directory.to_owned();
        EncryptedDisk { inner, directory, store: Arc::clone(store), plaintext_suffix: None }
    }

    /// Leaves the manifests of an AOF readable. They hold only file names.
    #[must_use]
    pub fn except_manifests(self) -> EncryptedDisk {
        EncryptedDisk { plaintext_suffix: Some(".manifest"), ..self }
    }

    fn is_exempt(&self, name: &str) -> bool {
        self.plaintext_suffix.is_some_and(|suffix| name.ends_with(suffix))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub(crate) fn lock(&self, name: &str) -> PathLock<'_> {
        self.store.lock(&self.path(name))
    }

    pub(crate) fn kind(&self, name: &str) -> io::Result<FileKind> {
        FileKind::read(&mut self.inner.open(name)?)
    }
}

/// The cipher of the file at `path`, if it needs one. Fails if `keys` do not allow reading it.
pub(crate) fn cipher_for(
    kind: &FileKind,
    keys: &KeySet,
    path: &Path,
) -> io::Result<Option<FileCipher>> {
    match kind {
        FileKind::Encrypted(header) => {
            Ok(Some(FileCipher::new(keys.key(header.key_id, path)?, header)))
        }
        FileKind::LostHeader if keys.has_keys() => Err(damaged_header()),
        FileKind::Plaintext | FileKind::LostHeader => {
            Ok(keys.allow_plaintext(path).map(|()| None)?)
        }
        // A crash leaves such files with any key, and no reader finds data in them.
        FileKind::Blank | FileKind::TornHeader => Ok(None),
    }
}

impl Disk for EncryptedDisk {
    fn create(&self, name: &str) -> io::Result<Box<dyn FileSink>> {
        if self.is_exempt(name) {
            return self.inner.create(name);
        }
        let lock = self.lock(name);
        let file = OpenFile::create(&self.inner, name, lock.keys.current_key())?;
        let file = Arc::new(Mutex::new(file));
        lock.record(lock.keys.current(), &[Arc::clone(&file)]);
        Ok(Box::new(SharedFile(file)))
    }

    fn append(&self, name: &str) -> io::Result<Box<dyn FileSink>> {
        if self.is_exempt(name) {
            return self.inner.append(name);
        }
        // Such a file has no key to continue with.
        if matches!(self.kind(name)?, FileKind::Blank | FileKind::TornHeader) {
            self.convert(name)?;
        }
        let lock = self.lock(name);
        if lock.keys.has_keys() {
            // An earlier run may have been killed just after it renamed a converted file. A power
            // cut must not bring back the old one once this one has new writes.
            self.inner.sync_dir()?;
        }
        let kind = self.kind(name)?;
        let cipher = cipher_for(&kind, &lock.keys, &self.path(name))?;
        let file = Arc::new(Mutex::new(OpenFile::append(&self.inner, name, cipher)?));
        let mut writers = lock.writers();
        writers.push(Arc::clone(&file));
        lock.record(kind.protection(), &writers);
        Ok(Box::new(SharedFile(file)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn FileSource>> {
        let mut source = self.inner.open(name)?;
        if self.is_exempt(name) {
            return Ok(source);
        }
        let kind = match source.rewind() {
            Ok(()) => FileKind::read(&mut source)?,
            // The start of a pipe cannot be read twice.
            Err(error) if error.kind() == io::ErrorKind::NotSeekable => {
                self.store.keys().allow_plaintext(&self.path(name))?;
                return Ok(source);
            }
            Err(error) => return Err(error),
        };
        match cipher_for(&kind, &self.store.keys(), &self.path(name))? {
            Some(cipher) => Ok(Box::new(Reader::new(source, cipher)?)),
            None if matches!(kind, FileKind::TornHeader) => Ok(Box::new(TornFile::default())),
            None => source.rewind().map(|()| source),
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if canonical(&self.path(from)) == canonical(&self.path(to)) {
            return self.inner.rename(from, to);
        }
        // Files move only from temporary names to final ones, so this order cannot deadlock.
        let old = self.lock(from);
        let new = self.lock(to);
        self.inner.rename(from, to)?;
        for writer in old.writers() {
            writer.lock().name = to.to_owned();
        }
        old.record_rename(&new);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let lock = self.lock(name);
        self.inner.remove(name)?;
        lock.forget();
        Ok(())
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.inner.names()
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.inner.sync_dir()
    }
}
