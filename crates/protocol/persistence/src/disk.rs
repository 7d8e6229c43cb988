//! The file system abstraction used by this crate.

use std::io::{self, Read, Seek, Write};

/// A flat directory of files, without subdirectories.
pub trait Disk: Send + Sync {
    /// Creates a file, truncating any existing one.
    ///
    /// # Errors
    /// Any I/O error.
    fn create(&self, name: &str) -> io::Result<Box<dyn FileSink>>;

    /// Opens an existing file for appending.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the file does not exist.
    fn append(&self, name: &str) -> io::Result<Box<dyn FileSink>>;

    /// Opens an existing file for reading.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the file does not exist.
    fn open(&self, name: &str) -> io::Result<Box<dyn FileSource>>;

    /// Renames a file, replacing the destination.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the file does not exist.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// The names of all files, sorted.
    ///
    /// # Errors
    /// Any I/O error.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Makes creations, renames and removals durable.
    ///
    /// # Errors
    /// Any I/O error.
    fn sync_dir(&self) -> io::Result<()>;
}

/// A file open for appending. Writes may be short.
pub trait FileSink: Write + Send {
    /// Fsyncs the file. After an error its on-disk state is unknown, even if a retry succeeds, so
    /// it must no longer be trusted.
    ///
    /// # Errors
    /// Any I/O error.
    fn sync(&mut self) -> io::Result<()>;

    /// Truncates the file to this length. Writing continues from there.
    ///
    /// # Errors
    /// Any I/O error.
    fn truncate(&mut self, bytes: u64) -> io::Result<()>;
}

/// A file open for reading.
pub trait FileSource: Read + Seek + Send {
    /// The file size in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn len(&self) -> io::Result<u64>;

    /// The offset from which the file is known to be incomplete. The bytes from there on read as
    /// zeros, like those that a crash leaves in a file whose length was persisted before its data.
    fn torn_at(&self) -> Option<u64> {
        None
    }

    /// For a file that is not stored as it is read: the stored bytes that hold everything from
    /// `offset` on, and their position.
    ///
    /// # Errors
    /// Any I/O error.
    fn stored_from(&mut self, _offset: u64) -> io::Result<Option<(u64, &mut dyn Read)>> {
        Ok(None)
    }

    /// Whether the file is empty.
    ///
    /// # Errors
    /// Any I/O error.
    fn is_empty(&self) -> io::Result<bool> {
        self.len().map(|len| len == 0)
    }
}
